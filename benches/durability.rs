//! The cost of durable appends, compared with bare system calls for the same bytes in the same run.
//!
//! - `lone`: one thread appends 1 KiB and waits for the acknowledgement, repeatedly.
//! - `group_N`: N threads do the same on one partition.
//! - `dirty_N`: N partitions get one record of 4 KiB each, and one `flush` waits for all. The baseline also writes and
//!   syncs.
//! - `stream_B`: one thread sends 128 MiB in records of 1 KiB and batches of size B, and ends with a `flush`.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

#[path = "durability/group_commit.rs"]
mod group_commit;
mod support;

use std::cell::LazyCell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use rustix::fs::syncfs;
use thalweg::{Broker, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use group_commit::{Append, GROUP_FILE_LEN, ParkingLot, Std, committer, leader};
use support::bare::{FileContent, batch_of, prepare};
use support::log::Log;
use support::{Group, Sample, directory, flush_page_cache, latencies, percentiles, size, time};

fn main() {
    support::run(&[lone, group, dirty, stream]);
}

const VALUE: [u8; 1024] = [7; 1024];

fn durable(preallocate: bool) -> Log {
    Log::new(TopicConfig::new().preallocate(preallocate), ProducerConfig::new())
}

fn lone(criterion: &mut Criterion) {
    let (directory, batch, count) = (directory(), batch_of(&VALUE), size(100, 10));
    let bare = |content| {
        let (file, mut pos) = (prepare(directory.path(), content, count * batch.len()), 0);
        latencies(count, || {
            file.write_all_at(&batch, pos).unwrap();
            file.sync_data().unwrap();
            pos += batch.len() as u64;
        })
    };
    let mut group = Group::new(criterion, "lone", Throughput::Elements(count as u64), ["p50 us", "p99 us"]);
    group.bare("bare, zeros", || bare(FileContent::Zeros));
    group.function("bare, fallocated", || bare(FileContent::Fallocated));
    group.function("bare, growing", || bare(FileContent::Growing));
    for (name, preallocate) in [("thalweg", false), ("thalweg, preallocate", true)] {
        let log = LazyCell::new(|| durable(preallocate));
        group.function(name, || latencies(count, || log.append(&VALUE)));
    }
    group.finish();
}

fn group(criterion: &mut Criterion) {
    for (threads, each) in [(1, 300), (8, 150), (64, 60)] {
        let (directory, batch, each) = (directory(), batch_of(&VALUE), size(each, 3));
        let bare = |open: fn(File) -> Append| {
            let (directory, batch) = (directory.path(), &batch);
            let append = LazyCell::new(move || open(prepare(directory, FileContent::Zeros, size(GROUP_FILE_LEN, 0))));
            move || {
                let append = &*append;
                append_concurrently(threads, each, &|_| append(batch))
            }
        };
        let work = Throughput::Elements((threads * each) as u64);
        let mut group = Group::new(criterion, format!("group_{threads}"), work, ["p50 us", "p99 us"]);
        group.bare("bare, leader, parking_lot", bare(leader::<ParkingLot>));
        group.function("bare, leader, std", bare(leader::<Std>));
        group.function("bare, committer, parking_lot", bare(committer::<ParkingLot>));
        group.function("bare, committer, std", bare(committer::<Std>));
        for (name, count) in [("thalweg, shared producer", 1), ("thalweg, a producer each", threads)] {
            let log = LazyCell::new(|| durable(false));
            let producer = |_| log.broker.producer(ProducerConfig::new()).unwrap();
            let producers = LazyCell::new(|| (0..count).map(producer).collect::<Vec<_>>());
            group.function(name, || {
                let producers = &*producers;
                append_concurrently(threads, each, &|thread| {
                    producers[thread % count].send(ProducerRecord::new("t", &VALUE)).unwrap().wait().unwrap();
                })
            });
        }
        group.finish();
    }
}

/// Runs `threads` threads that each append `each` records in sequence. Returns the total time, and the p50 and p99
/// latency.
fn append_concurrently(threads: usize, each: usize, append: &(dyn Fn(usize) + Sync)) -> Sample<2> {
    let barrier = &Barrier::new(threads);
    let appends = |thread| {
        barrier.wait();
        let started = Instant::now();
        let latencies: Vec<_> = (0..each).map(|_| time(|| append(thread))).collect();
        (started, Instant::now(), latencies)
    };
    let threads = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|thread| scope.spawn(move || appends(thread))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    let started = threads.iter().map(|thread| thread.0).min().unwrap();
    let ended = threads.iter().map(|thread| thread.1).max().unwrap();
    (ended - started, percentiles(threads.into_iter().flat_map(|thread| thread.2).collect()))
}

fn dirty(criterion: &mut Criterion) {
    /// The number of batches that fit in a baseline file. After that, writes wrap around to its start.
    const FILE_BATCHES: usize = 64;
    let value = [7; 4096];
    for count in [8, 64] {
        let (directory, batch) = (directory(), batch_of(&value));
        let bare = |sync: fn(&[File])| {
            let (directory, batch) = (directory.path(), &batch);
            let file = move |_| prepare(directory, FileContent::Zeros, FILE_BATCHES * batch.len());
            let (files, mut samples) = (LazyCell::new(move || (0..count).map(file).collect::<Vec<_>>()), 0);
            move || {
                let (files, pos) = (&*files, samples % FILE_BATCHES * batch.len());
                samples += 1;
                let write_and_sync = || {
                    files.iter().for_each(|file| file.write_all_at(batch, pos as u64).unwrap());
                    sync(files);
                };
                (time(write_and_sync), [])
            }
        };
        let mut group = Group::new(criterion, format!("dirty_{count}"), Throughput::Elements(count as u64), []);
        group.bare("bare, one by one", bare(sync_each));
        group.function(
            "bare, 8 threads",
            bare(|files| {
                thread::scope(|scope| {
                    files.chunks(files.len() / 8).for_each(|files| _ = scope.spawn(move || sync_each(files)));
                });
            }),
        );
        group.function("bare, syncfs", bare(|files| syncfs(&files[0]).unwrap()));
        let broker = LazyCell::new(|| {
            let broker = Broker::open(directory.path().join("thalweg")).unwrap();
            broker.create_topic("t", count, TopicConfig::new()).unwrap();
            broker
        });
        let producer =
            LazyCell::new(|| broker.producer(ProducerConfig::new().linger(Duration::from_secs(60))).unwrap());
        group.function("thalweg", || {
            let producer = &*producer;
            let flush = || {
                for partition in 0..count {
                    producer.send(ProducerRecord::new("t", &value).partition(partition)).unwrap().detach();
                }
                producer.flush().unwrap();
            };
            (time(flush), [])
        });
        group.finish();
    }
}

fn sync_each(files: &[File]) {
    files.iter().for_each(|file| file.sync_data().unwrap());
}

fn stream(criterion: &mut Criterion) {
    let (count, piece) = (size(128 << 10, 4 << 10), vec![7; 1 << 20]);
    let bytes = count * VALUE.len();
    for (name, batch_size) in [("stream_64K", 64 << 10), ("stream_1M", 1 << 20)] {
        let directory = directory();
        let file = LazyCell::new(|| prepare(directory.path(), FileContent::Zeros, bytes));
        let bare = |syncs_each: bool| {
            let file = &*file;
            flush_page_cache();
            let write = || {
                for pos in (0..bytes).step_by(piece.len()) {
                    file.write_all_at(&piece, pos as u64).unwrap();
                    if syncs_each {
                        file.sync_data().unwrap();
                    }
                }
                file.sync_data().unwrap();
            };
            (time(write), [])
        };
        let mut group = Group::new(criterion, name, Throughput::BytesDecimal(bytes as u64), []);
        group.bare("bare, one sync", || bare(false));
        group.function("bare, a sync each MiB", || bare(true));
        for (name, durability, outstanding) in [
            ("thalweg, os", Durability::Os, None),
            ("thalweg, interval", Durability::Interval, None),
            ("thalweg, fsync", Durability::Fsync, Some(16384)),
            ("thalweg, fsync, detached", Durability::Fsync, None),
        ] {
            let log = LazyCell::new(|| {
                Log::new(TopicConfig::new().durability(durability), ProducerConfig::new().batch_size(batch_size))
            });
            group.function(name, || {
                let log = &*log;
                flush_page_cache();
                let took = time(|| log.stream(count, &VALUE, outstanding));
                log.partition.delete_records(log.end()).unwrap();
                (took, [])
            });
        }
        group.finish();
    }
}
