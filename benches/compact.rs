//! The cost of compaction, and the size of its result.
//!
//! - `clean`: compacts 512 MiB of 1 KiB records in one partition, with ten records for each random key on average.
//!   `bare` reads the same files with `pread`, computes checksums over batch-sized chunks, and writes as many bytes as
//!   compaction retains. It omits the final sync that compaction needs, which `bare, synced` includes.
//! - `while_compacting`: the throughput of 1 KiB appends in batches of 64 KiB with durability `os`, with and without
//!   compaction of another partition. It needs two idle cores.
//! - `offsets`: 1,000 groups commit 10 million offsets for 100 partitions. It measures the size of the offsets topic,
//!   and the time to open it.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::fs::{self, File};
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, ConsumerConfig, OffsetAndMetadata, ProducerConfig, ProducerRecord,
    TopicPartition,
};

use support::bare::{crc, read};
use support::log::{os, segments};
use support::{Group, directory, flush_page_cache, size, time};

fn main() {
    support::run(&[clean, while_compacting, offsets]);
}

fn open(directory: &Path) -> Broker {
    Broker::open_with(directory, BrokerConfig::new().log_cleaner_backoff(Duration::MAX)).unwrap()
}

/// Creates a partition with 1 KiB records, of which compaction retains a tenth. All of them are in closed segments.
fn fill(directory: &Path) {
    let (broker, records) = (open(directory), size(1_u64 << 19, 1 << 11));
    let config = os().cleanup_policy(CleanupPolicy::Compact).segment_age(Duration::from_secs(1000));
    broker.create_topic("t", 1, config).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let (mut value, mut random) = (vec![7; 1000], support::Random::default());
    for number in 0..records {
        value[..8].copy_from_slice(&number.to_le_bytes());
        let key = format!("key {:08}", random.below(records / 10));
        producer.send(ProducerRecord::new("t", &value).key(&key).timestamp(1_700_000_000_000)).unwrap().detach();
    }
    // This timestamp is late enough to roll the segment.
    producer.send(ProducerRecord::new("t", "v").key("k").timestamp(1_700_002_000_000)).unwrap().detach();
    producer.close().unwrap();
    broker.close().unwrap();
}

/// Copies a data directory and syncs the copy.
fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() { copy(&entry.path(), &to) } else { copy_file(&entry.path(), &to) }
    }
    flush_page_cache();
}

/// Copies a file with writes as large as those of a busy broker. The kernel then caches it in large pages, which makes
/// reading and deleting it faster. `fs::copy` would leave the smallest pages.
fn copy_file(from: &Path, to: &Path) {
    let (to, mut pos) = (File::create(to).unwrap(), 0);
    read(from, |piece| {
        for piece in piece.chunks(64 << 10) {
            to.write_all_at(piece, pos).unwrap();
            pos += piece.len() as u64;
        }
        true
    });
}

fn clean(criterion: &mut Criterion) {
    let directory = directory();
    let (template, work) = (directory.path().join("template"), directory.path().join("work"));
    let clean = || {
        copy(&template, &work);
        let (broker, started) = (open(&work), Instant::now());
        let cleaned = broker.compact_now().unwrap();
        let took = started.elapsed();
        broker.close().unwrap();
        (took, cleaned.bytes_written as f64)
    };
    // The total size in bytes, and the fraction that compaction retains.
    let filled = LazyCell::new(|| {
        fill(&template);
        let bytes = segments(&template).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>() as f64;
        let retained = clean().1 / bytes;
        assert!(retained < 0.5, "{retained}");
        (bytes, retained)
    });
    let read_and_write = |syncs| {
        let retained = filled.1;
        copy(&template, &work);
        (time(|| read_and_write(&work, retained, syncs)), [retained * 100.0])
    };
    let mut group = Group::new(criterion, "clean", Throughput::Bytes(size(1 << 29, 2 << 20)), ["% that stay"]);
    group.bare("bare", || read_and_write(false));
    group.function("bare, synced", || read_and_write(true));
    group.function("thalweg", || {
        let bytes = filled.0;
        let (took, written) = clean();
        (took, [written / bytes * 100.0])
    });
    group.finish();
}

/// Reads all segments, computes checksums, and writes the given fraction of each chunk.
fn read_and_write(directory: &Path, share: f64, syncs: bool) {
    const PIECE: usize = 1 << 20;
    let output = File::create(directory.join("t-0/output")).unwrap();
    let (mut written, mut kept) = (0, Vec::with_capacity(PIECE));
    for path in segments(directory) {
        read(&path, |piece| {
            piece.chunks(16 << 10).for_each(|batch| _ = black_box(crc(batch)));
            kept.extend_from_slice(&piece[..(piece.len() as f64 * share) as usize]);
            if kept.len() > PIECE * 8 / 10 {
                output.write_all_at(&kept, written).unwrap();
                written += kept.len() as u64;
                kept.clear();
            }
            true
        });
    }
    output.write_all_at(&kept, written).unwrap();
    if syncs {
        output.sync_data().unwrap();
    }
}

fn while_compacting(criterion: &mut Criterion) {
    let directory = directory();
    let (template, work) = (directory.path().join("template"), directory.path().join("work"));
    let filled = LazyCell::new(|| fill(&template));
    let (value, count) = (vec![7; 1000], size(300_000, 1000));
    let sample = |compacts: bool| {
        *filled;
        copy(&template, &work);
        let broker = open(&work);
        broker.create_topic("other", 1, os()).unwrap();
        let producer = broker.producer(ProducerConfig::new().batch_size(64 << 10)).unwrap();
        let append = |count: u64| {
            (0..count).for_each(|_| producer.send(ProducerRecord::new("other", &value)).unwrap().detach());
        };
        append(count / 3); // warm-up, not measured
        let has_ended = AtomicBool::new(false);
        let (each, took) = thread::scope(|scope| {
            let compacting = scope.spawn(|| {
                let took = time(|| {
                    if compacts {
                        broker.compact_now().unwrap();
                    } else {
                        thread::sleep(Duration::from_millis(size(500, 1)));
                    }
                });
                has_ended.store(true, Ordering::Relaxed);
                took
            });
            let (started, mut appended) = (Instant::now(), 0);
            while !has_ended.load(Ordering::Relaxed) {
                append(1000);
                appended += 1000;
            }
            (started.elapsed().as_secs_f64() / appended.max(1) as f64, compacting.join().unwrap())
        });
        producer.close().unwrap();
        broker.close().unwrap();
        (Duration::from_secs_f64(each * count as f64), [took.as_secs_f64() * 1e3])
    };
    let mut group = Group::new(criterion, "while_compacting", Throughput::Elements(count), ["for ms"]);
    group.bare("not compacting", || sample(false));
    group.function("compacting", || sample(true));
    group.finish();
}

/// The number of committing threads.
const THREADS: usize = 8;
/// The number of partitions for which each group commits.
const PARTITIONS: i32 = 100;

fn offsets(criterion: &mut Criterion) {
    let directory = directory();
    let committed = LazyCell::new(|| commit(directory.path(), size(1000, 3), size(100, 20)));
    let mut group = Group::new(criterion, "offsets", Throughput::Elements(1), []);
    group.function("open", || {
        *committed;
        let started = Instant::now();
        let broker = Broker::open(directory.path()).unwrap();
        let took = started.elapsed();
        drop(broker);
        (took, [])
    });
    if group.finish() {
        let broker = Broker::open(directory.path()).unwrap();
        broker.compact_now().unwrap();
        // This leaves the live offsets, plus at most one active segment for each partition.
        println!("  {:.1} MB compacted", megabytes(&broker));
    }
}

/// Commits offsets for all partitions, `commits` times for each of `groups` groups.
fn commit(directory: &Path, groups: usize, commits: usize) {
    let broker = Broker::open(directory).unwrap();
    broker.create_topic("t", PARTITIONS, os()).unwrap();
    let started = Instant::now();
    let largest = thread::scope(|scope| {
        let commit = |first: usize| {
            let broker = &broker;
            move || {
                let consumer =
                    |group| broker.consumer(ConsumerConfig::new().group_id(format!("group {group}"))).unwrap();
                let mut consumers: Vec<_> = (first..groups).step_by(THREADS).map(consumer).collect();
                for offset in 0..commits {
                    let committed = OffsetAndMetadata::new(offset as i64);
                    let offsets: Vec<_> =
                        (0..PARTITIONS).map(|number| (TopicPartition::new("t", number), committed.clone())).collect();
                    consumers.iter_mut().for_each(|consumer| consumer.commit_sync_offsets(&offsets).unwrap());
                }
            }
        };
        let threads: Vec<_> = (0..THREADS).map(|first| scope.spawn(commit(first))).collect();
        let mut largest = 0.0_f64;
        while threads.iter().any(|thread| !thread.is_finished()) {
            largest = largest.max(megabytes(&broker));
            thread::sleep(Duration::from_millis(50));
        }
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        largest
    });
    let (count, seconds) = (groups * commits * PARTITIONS as usize, started.elapsed().as_secs_f64());
    println!("  {count} offsets committed by {groups} groups in {seconds:.1} s: {largest:.1} MB at most");
    println!("  {:.1} MB in the end", megabytes(&broker));
    broker.close().unwrap();
}

/// Returns the size of the offsets topic in MB.
fn megabytes(broker: &Broker) -> f64 {
    let Some(topic) = broker.topics().into_iter().find(|topic| topic.is_internal()) else { return 0.0 };
    let partition = |number| broker.partition(&TopicPartition::new(topic.name(), number)).unwrap();
    (0..topic.partitions()).map(|number| partition(number).size().unwrap()).sum::<u64>() as f64 / 1e6
}
