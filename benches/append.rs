//! Append throughput and latency, compared with bare system calls on the same file system.
//!
//! - `send_N_bytes`: one producer in mode `os` sends all records and flushes once. `bare` writes the same number of
//!   value bytes with `pwrite`, in chunks of 64 KiB.
//! - `waited_N_bytes`: sends one record at a time in mode `os`, and waits for each. `bare` calls `pwrite` for each batch.
//! - `durable_1024_bytes`: sends one record at a time and waits for each. `bare` calls `pwrite` and `fdatasync` for the
//!   same number of bytes on a growing file.
//!
//! The `preallocated` variants use `preallocate=true`.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::fs::File;
use std::os::unix::fs::FileExt;

use criterion::{Criterion, Throughput};
use thalweg::{ProducerConfig, TopicConfig};

use support::log::{Log, os};
use support::{Group, directory, latencies, size, time};

fn main() {
    support::run(&[sends, waited_sends, durable]);
}

fn sends(criterion: &mut Criterion) {
    for len in [100, 1024] {
        let count = size(32 << 20, 64 << 10) / len;
        let mut group = Group::new(criterion, format!("send_{len}_bytes"), Throughput::Elements(count as u64), []);
        group.bare("bare", || {
            let (directory, piece) = (directory(), vec![7; 64 << 10]);
            let file = File::create(directory.path().join("x")).unwrap();
            let write = || {
                for pos in (0..len * count).step_by(piece.len()) {
                    file.write_all_at(&piece[..piece.len().min(len * count - pos)], pos as u64).unwrap();
                }
            };
            (time(write), [])
        });
        for batch_size in [16 << 10, 256 << 10] {
            for (name, preallocate) in [("thalweg", false), ("thalweg_preallocated", true)] {
                group.function(format!("{name}_batch_{batch_size}"), || {
                    let log = Log::new(os().preallocate(preallocate), ProducerConfig::new().batch_size(batch_size));
                    log.append(&[7]); // opens the segment
                    let value = vec![7; len];
                    let send = || {
                        log.send(count, &value);
                        log.producer.flush().unwrap();
                    };
                    (time(send), [])
                });
            }
        }
        group.finish();
    }
}

fn waited_sends(criterion: &mut Criterion) {
    const BATCH_OVERHEAD: usize = 70;
    for len in [100, 1024] {
        let (count, batch) = (size(50_000, 100), vec![7; len + BATCH_OVERHEAD]);
        let mut group = Group::new(criterion, format!("waited_{len}_bytes"), Throughput::Elements(count), []);
        group.bare("bare", || {
            let directory = directory();
            let file = File::create(directory.path().join("x")).unwrap();
            (time(|| (0..count).for_each(|at| file.write_all_at(&batch, at * batch.len() as u64).unwrap())), [])
        });
        group.function("thalweg", || {
            let log = Log::new(os(), ProducerConfig::new());
            log.append(&[7]); // opens the segment
            (time(|| (0..count).for_each(|_| log.append(&batch[..len]))), [])
        });
        group.finish();
    }
}

fn durable(criterion: &mut Criterion) {
    let (value, count) = ([7; 1024], size(100, 10));
    let directory = directory();
    let (file, mut pos) = (File::create(directory.path().join("x")).unwrap(), 0);
    let mut group =
        Group::new(criterion, "durable_1024_bytes", Throughput::Elements(count as u64), ["p50 us", "p99 us"]);
    group.bare("bare", || {
        latencies(count, || {
            file.write_all_at(&value, pos).unwrap();
            file.sync_data().unwrap();
            pos += value.len() as u64;
        })
    });
    for (name, preallocate) in [("thalweg", false), ("thalweg_preallocated", true)] {
        let log = LazyCell::new(|| Log::new(TopicConfig::new().preallocate(preallocate), ProducerConfig::new()));
        group.function(name, || latencies(count, || log.append(&value)));
    }
    group.finish();
}
