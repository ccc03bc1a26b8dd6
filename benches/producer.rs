//! The cost of sending, compared with a bare loop that encodes the same records, computes the same checksums and writes
//! the same bytes with `pwrite`, in the same run and to the same kind of files.
//!
//! `cpu ns` is the sending thread's CPU time per record, and `user ns` is the part outside the kernel. On a shared
//! machine, these are more reliable than the rate.
//!
//! The settings are mode `os`, linger 5 ms and `segment.bytes` 32 MiB. B is the batch size: `16K`, `64K`, `256K` or
//! `1M`. Each sample uses a new log or new files, of which the first is created before the measurement starts.
//!
//! - `small_B`, `keyed_B`: one thread sends values of 100 bytes, without and with a key of 10 bytes, and ends with a
//!   `flush`.
//!   `append_batch` passes the same records to a `PartitionWriter` instead, about B bytes per call.
//! - `large_B`: the same with values of 1 KiB, also compared with `pwrite` of as many bytes in chunks of 1 MiB.
//! - `..._preallocated`: the same with `preallocate=true`, and with preallocated files for the baseline.
//! - `threads`: one thread, or 8 that share the producer, send values of 100 bytes to one partition or to one each.
//! - `lone_N`: one thread sends N bytes and waits for the acknowledgement, repeatedly.
//! - `gzip_B`, `snappy_B`, `lz4_B`, `zstd_B`: sends compressed log lines, compared with the codec's library alone.
//! - `modes`: sends values of 100 bytes with the default settings, in each durability mode.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

#[path = "producer/codec.rs"]
mod codec;
mod support;

use std::cell::LazyCell;
use std::thread;
use std::time::Duration;

use criterion::{Criterion, Throughput};
use thalweg::{Durability, ProducerConfig, ProducerRecord, TopicConfig};

use codec::Compress;
use support::bare::{Batch, Encoder, Files};
use support::cpu::Cpu;
use support::log::{Log, os};
use support::{Group, flush_page_cache, latencies, size};

const SEGMENT: usize = 32 << 20;
const BATCH_SIZES: [(&str, usize); 4] = [("16K", 16 << 10), ("64K", 64 << 10), ("256K", 256 << 10), ("1M", 1 << 20)];
/// An upper bound on the bytes of a record besides its value, including a key of 10 bytes.
const RECORD_OVERHEAD_MAX: usize = 24;
const COLUMNS: [&str; 2] = ["cpu ns", "user ns"];

fn main() {
    support::run(&[send, threads, lone, compressed, modes]);
}

/// Returns the number of 100-byte records in one sample, which fill more than one segment.
fn count() -> usize {
    size(350_000, 20_000)
}

/// Creates a log and warms it up with one record.
fn log(durability: Durability, preallocate: bool, config: ProducerConfig) -> Log {
    let topic = TopicConfig::new().durability(durability).preallocate(preallocate);
    let log = Log::new(topic.internal_segment_bytes(SEGMENT as u64), config);
    log.send(1, b"first");
    log.producer.flush().unwrap();
    log
}

fn config(batch_size: usize) -> ProducerConfig {
    ProducerConfig::new().batch_size(batch_size).linger(Duration::from_millis(5))
}

fn send(criterion: &mut Criterion) {
    let key = &b"0123456789"[..];
    for (kind, key, len) in [("small", None, 100), ("keyed", Some(key), 100), ("large", None, 1024)] {
        let is_large = len == 1024;
        let count = if is_large { size(48 << 10, 4 << 10) } else { count() };
        let work = match is_large {
            true => Throughput::BytesDecimal((count * len) as u64),
            false => Throughput::Elements(count as u64),
        };
        for ((size, batch_size), preallocate) in BATCH_SIZES.iter().flat_map(|size| [(size, false), (size, true)]) {
            let name = format!("{kind}_{size}{}", if preallocate { "_preallocated" } else { "" });
            let value = &vec![7; len];
            let encode = move |files: Option<Files>, cpu: &mut Cpu| {
                let mut encoder = Encoder::new(*batch_size, files);
                flush_page_cache();
                cpu.measure(count, || {
                    (0..count).for_each(|_| encoder.put(key, value));
                    encoder.flush();
                })
            };
            let mut cpu = Cpu::of_thread();
            let bare = move || encode(Some(Files::new(SEGMENT, preallocate)), &mut cpu);
            let mut group = Group::new(criterion, name, work.clone(), COLUMNS);
            if is_large {
                let (piece, mut cpu) = (vec![7; 1 << 20], Cpu::of_thread());
                group.bare("pwrite of 1 MiB", move || {
                    let mut files = Files::new(SEGMENT, preallocate);
                    flush_page_cache();
                    cpu.measure(count, || (0..count * len / piece.len()).for_each(|_| files.write(&piece)))
                });
                group.function("bare", bare);
            } else {
                group.bare("bare", bare);
            }
            if !preallocate {
                let mut cpu = Cpu::of_thread();
                group.function("encoding alone", || encode(None, &mut cpu));
            }
            let mut cpu = Cpu::of_thread();
            group.function("thalweg", || {
                let log = log(Durability::Os, preallocate, config(*batch_size));
                flush_page_cache();
                cpu.measure(count, || {
                    for _ in 0..count {
                        let record = ProducerRecord::new("t", value);
                        let record = if let Some(key) = key { record.key(key) } else { record };
                        log.producer.send(record).unwrap().detach();
                    }
                    log.producer.flush().unwrap();
                })
            });
            let mut cpu = Cpu::of_thread();
            group.function("append_batch", || {
                let log = log(Durability::Os, preallocate, config(*batch_size));
                let mut writer = log.broker.partition_writer(&log.name).unwrap();
                let record = ProducerRecord::new("t", value);
                let record = if let Some(key) = key { record.key(key) } else { record };
                let per_call = batch_size / (len + RECORD_OVERHEAD_MAX);
                flush_page_cache();
                cpu.measure(count, || {
                    for done in (0..count).step_by(per_call) {
                        writer.append_batch((0..per_call.min(count - done)).map(|_| record.clone())).unwrap();
                    }
                })
            });
            group.finish();
        }
    }
}

fn threads(criterion: &mut Criterion) {
    const THREADS: usize = 8;
    const BATCH_SIZE: usize = 64 << 10;
    let (value, count) = (&[7; 100], count() / THREADS * THREADS);
    let mut group = Group::new(criterion, "threads", Throughput::Elements(count as u64), COLUMNS);
    for (name, threads, partitions) in
        [("1 thread", 1, 1), ("8 threads, 1 partition", THREADS, 1), ("8 threads, 8 partitions", THREADS, THREADS)]
    {
        let mut cpu = Cpu::of_process();
        let sample = move || {
            let log = log(Durability::Os, false, config(BATCH_SIZE));
            log.broker.create_topic("many", partitions as i32, os().internal_segment_bytes(SEGMENT as u64)).unwrap();
            let send = |thread: usize, count| {
                let record = ProducerRecord::new("many", value).partition((thread % partitions) as i32);
                (0..count).for_each(|_| log.producer.send(record.clone()).unwrap().detach());
            };
            (0..partitions).for_each(|partition| send(partition, 1));
            log.producer.flush().unwrap();
            flush_page_cache();
            cpu.measure(count, || {
                thread::scope(|scope| {
                    (0..threads).for_each(|thread| _ = scope.spawn(move || send(thread, count / threads)))
                });
                log.producer.flush().unwrap();
            })
        };
        if threads == 1 { group.bare(name, sample) } else { group.function(name, sample) }
    }
    for (name, threads) in [("bare, 1 thread", 1), ("bare, 8 threads, 8 files", THREADS)] {
        let mut cpu = Cpu::of_process();
        group.function(name, || {
            let encoder = |_| Encoder::new(BATCH_SIZE, Some(Files::new(SEGMENT, false)));
            let mut encoders: Vec<_> = (0..threads).map(encoder).collect();
            flush_page_cache();
            let encode = |encoder: &mut Encoder| {
                (0..count / threads).for_each(|_| encoder.put(None, value));
                encoder.flush();
            };
            cpu.measure(count, || {
                thread::scope(|scope| encoders.iter_mut().for_each(|encoder| _ = scope.spawn(move || encode(encoder))));
            })
        });
    }
    group.finish();
}

fn lone(criterion: &mut Criterion) {
    for len in [100, 1024] {
        let (value, count) = (vec![7; len], size(2000, 50));
        for preallocate in [false, true] {
            let name = format!("lone_{len}{}", if preallocate { "_preallocated" } else { "" });
            let (value, mut encoder) = (&value, None);
            let mut group = Group::new(criterion, name, Throughput::Elements(count as u64), ["p50 us", "p99 us"]);
            group.bare("bare", move || {
                let encoder =
                    encoder.get_or_insert_with(|| Encoder::new(16 << 10, Some(Files::new(SEGMENT, preallocate))));
                latencies(count, || {
                    encoder.put(None, value);
                    encoder.flush();
                })
            });
            let log = LazyCell::new(|| log(Durability::Os, preallocate, config(16 << 10)));
            group.function("thalweg", || latencies(count, || log.append(value)));
            group.finish();
        }
    }
}

fn compressed(criterion: &mut Criterion) {
    let lines = &codec::log_lines(size(4 << 20, 1 << 20) / 125);
    let bytes: usize = lines.iter().map(String::len).sum();
    for (codec, library) in codec::built_in() {
        for (size, batch_size) in [BATCH_SIZES[0], BATCH_SIZES[2]] {
            let name = format!("{}_{size}", codec.name());
            let mut group =
                Group::new(criterion, name, Throughput::BytesDecimal(bytes as u64), ["cpu ns/B", "smaller by"]);
            let batches = LazyCell::new(|| batches(lines, batch_size));
            let (mut compress, mut cpu): (Compress, _) = (library(), Cpu::of_thread());
            group.bare("bare", move || {
                let (batches, mut stored) = (&*batches, 0);
                let (time, [cpu, _]) =
                    cpu.measure(bytes, || stored = batches.iter().map(|batch| compress(batch)).sum::<usize>());
                (time, [cpu, bytes as f64 / stored as f64])
            });
            let mut cpu = Cpu::of_thread();
            group.function("thalweg", || {
                let log = log(Durability::Os, false, config(batch_size).compression_type(codec));
                let (time, [cpu, _]) = cpu.measure(bytes, || {
                    lines.iter().for_each(|line| log.send(1, line.as_bytes()));
                    log.producer.flush().unwrap();
                });
                (time, [cpu, bytes as f64 / log.partition.size().unwrap() as f64])
            });
            group.finish();
        }
    }
}

/// Encodes `lines` into the uncompressed batch bodies that the producer would compress.
fn batches(lines: &[String], batch_size: usize) -> Vec<Vec<u8>> {
    let (mut batches, mut batch) = (Vec::new(), Batch::new(batch_size));
    for line in lines {
        let (mut body, size) = batch.sizes(None, line.as_bytes());
        if batch.is_too_full_for(size) {
            batches.push(batch.records().to_vec());
            batch.clear();
            body = batch.sizes(None, line.as_bytes()).0;
        }
        batch.push(None, line.as_bytes(), body);
    }
    batches.push(batch.records().to_vec());
    batches
}

fn modes(criterion: &mut Criterion) {
    let mut group = Group::new(criterion, "modes", Throughput::Elements(count() as u64), COLUMNS);
    for (name, durability, outstanding) in [
        ("os", Durability::Os, None),
        ("os, 16384 outstanding", Durability::Os, Some(16384)),
        ("interval", Durability::Interval, None),
        ("fsync", Durability::Fsync, None),
        ("fsync, 16384 outstanding", Durability::Fsync, Some(16384)),
    ] {
        let mut cpu = Cpu::of_process();
        let sample = move || {
            let log = log(durability, false, ProducerConfig::new());
            flush_page_cache();
            cpu.measure(count(), || log.stream(count(), &[7; 100], outstanding))
        };
        if name == "os" { group.bare(name, sample) } else { group.function(name, sample) }
    }
    group.finish();
}
