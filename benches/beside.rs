//! The slowdown that a concurrent reader causes for a writer, compared with the same reads without the engine.
//!
//! One thread appends records of 64 KiB, one per batch, with durability `os`. The benchmark needs two idle cores.
//!
//! - `cached`: the writer's throughput while another thread reads older, cached segments of the partition as fast as it
//!   can. The reader fetches, verifies checksums and sums all bytes. `bare` does the same on mapped slices that it
//!   obtained in advance.
//! - `cold`: the latency of one append every 100 us, while another thread reads older segments from disk. `bare` reads
//!   the files with `pread`, 1 MiB at a time.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::fs::File;
use std::hint::{black_box, spin_loop};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use rustix::fs::{Advice, fadvise};
use thalweg::{FetchOptions, Offset, Partition};

use support::bare::{crc_and_sum, read, sum};
use support::log::{Log, no_linger, os, segments};
use support::{Group, directory, flush_page_cache, percentiles, size, time};

fn main() {
    support::run(&[cached, cold]);
}

/// The size of a batch in bytes.
const RECORD: usize = 64 << 10;
const SEGMENT: u64 = 64 << 20;
static VALUE: [u8; RECORD - 100] = [7; RECORD - 100];

#[derive(Clone, Copy)]
enum Reader {
    Absent,
    Engine,
    Bare,
}

fn open(directory: &Path) -> Log {
    Log::open(directory, os().segment_bytes(SEGMENT), no_linger())
}

fn cached(criterion: &mut Criterion) {
    let (directory, written) = (directory(), size(1 << 10, 1 << 7));
    let log = LazyCell::new(|| {
        let log = open(directory.path());
        log.send(2 * written, &VALUE);
        log
    });
    let sample = |reader| {
        let log = &*log;
        let range = log.partition.log_start().unwrap()..log.end();
        flush_page_cache();
        scan(&log.partition, range.clone(), &AtomicBool::new(false), false); // takes the page faults before the measurement
        let slices = log.slices();
        let read = |ended: &AtomicBool| match reader {
            Reader::Absent => 0,
            Reader::Engine => scan(&log.partition, range.clone(), ended, true),
            Reader::Bare => {
                let pieces = slices.iter().flat_map(|slice| slice.chunks(RECORD)).cycle();
                let pieces = pieces.take_while(|_| !ended.load(Ordering::Relaxed));
                pieces.map(|piece| (black_box(crc_and_sum(piece, RECORD)), piece.len()).1).sum()
            }
        };
        let measured = with_concurrent_reader(read, || time(|| log.send(written, &VALUE)));
        drop(slices);
        // Free old segments, so that the next writes reuse their pages. Pages that were unused for long can be slow to
        // allocate.
        log.partition.delete_records(range.start + written as Offset).unwrap();
        measured
    };
    let work = Throughput::Bytes((written * RECORD) as u64);
    let mut group = Group::new(criterion, "cached", work, ["read GB/s"]);
    group.bare("bare", || sample(Reader::Bare));
    group.function("nobody reads", || sample(Reader::Absent));
    group.function("a fetching reader", || sample(Reader::Engine));
    group.finish();
}

fn cold(criterion: &mut Criterion) {
    let (directory, records, appends) = (directory(), size(4 << 10, 1 << 8), size(1500, 10));
    let filled = LazyCell::new(|| open(directory.path()).send(records, &VALUE));
    let sample = |reader| {
        *filled;
        evict(directory.path());
        let log = open(directory.path());
        let files: Vec<PathBuf> =
            segments(directory.path()).into_iter().take((records * RECORD).div_ceil(SEGMENT as usize)).collect();
        let read = |ended: &AtomicBool| match reader {
            Reader::Absent => 0,
            Reader::Engine => scan(&log.partition, 0..records as Offset, ended, false),
            Reader::Bare => {
                let mut bytes = 0;
                for path in &files {
                    read(path, |piece| {
                        black_box(crc_and_sum(piece, RECORD));
                        bytes += piece.len();
                        !ended.load(Ordering::Relaxed)
                    });
                }
                bytes
            }
        };
        let mut latencies = Vec::with_capacity(appends);
        let (time, [rate]) = with_concurrent_reader(read, || {
            let mut due = Instant::now();
            for _ in 0..appends {
                while Instant::now() < due {
                    spin_loop();
                }
                due += Duration::from_micros(100);
                latencies.push(time(|| log.send(1, &VALUE)));
            }
            latencies.iter().sum()
        });
        let [p50, p99] = percentiles(latencies);
        (time, [rate, p50, p99])
    };
    let mut group =
        Group::new(criterion, "cold", Throughput::Elements(appends as u64), ["read GB/s", "p50 us", "p99 us"]);
    group.bare("bare", || sample(Reader::Bare));
    group.function("nobody reads", || sample(Reader::Absent));
    group.function("a fetching reader", || sample(Reader::Engine));
    group.finish();
}

/// Runs `read` on another thread until `write` returns. Returns the duration that `write` reports, and the reader's
/// throughput in GB/s.
fn with_concurrent_reader(
    read: impl FnOnce(&AtomicBool) -> usize + Send,
    write: impl FnOnce() -> Duration,
) -> (Duration, [f64; 1]) {
    let ended = &AtomicBool::new(false);
    thread::scope(|scope| {
        let reader = scope.spawn(move || {
            let started = Instant::now();
            read(ended) as f64 / 1e9 / started.elapsed().as_secs_f64()
        });
        let took = write();
        ended.store(true, Ordering::Relaxed);
        (took, [reader.join().unwrap()])
    })
}

/// Reads a range of offsets until `ended` is set, in a loop if `repeats` is set. Returns the number of bytes read.
fn scan(partition: &Partition, range: Range<Offset>, ended: &AtomicBool, repeats: bool) -> usize {
    let (options, mut bytes, mut offset) = (FetchOptions::new(), 0, range.start);
    while !ended.load(Ordering::Relaxed) && offset < range.end {
        let fetched = partition.fetch(offset, &options).unwrap();
        let records = fetched.decode(true).unwrap();
        black_box(records.iter().map(|record| sum(record.value().unwrap())).fold(0, u64::wrapping_add));
        bytes += fetched.len();
        offset = records.next_offset();
        if repeats && range.end <= offset {
            offset = range.start;
        }
    }
    bytes
}

/// Evicts the segment files from the page cache. They must not be mapped.
fn evict(directory: &Path) {
    for path in segments(directory) {
        let file = File::open(path).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}
