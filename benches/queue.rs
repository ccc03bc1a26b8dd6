//! The cost of a job queue: delivering records, and persisting their acknowledgements.
//!
//! There is one partition with records of 100 bytes.
//!
//! - `poll`: a share consumer polls 500 records at a time in mode `os`, and accepts them implicitly or one by one.
//!   `bare` computes the checksums of the same batches and skips from record to record.
//! - `one_by_one`: threads take a record and accept it without waiting, in mode `os`. `work` uses the library's worker
//!   loop. `bare` increments a counter under a lock, and writes 200 bytes of state with `pwrite`.
//! - `durable_N`: N threads take a record, accept it, and wait until that is durable. `bare` is a group commit of as
//!   many bytes.
//! - `push`: one thread waits for a job, and another pushes it and waits until it is durable. `acquired us` is the time
//!   from then until the worker has the job, or 0 if it has the job earlier. `bare` appends to a file, syncs it, and
//!   wakes a thread. It needs two idle cores.
//! - `open`: the time to open a broker whose group has a million unfinished records, alternating with finished ones.
//!   `bare` is a broker with the same records and no group. The group's
//!   memory and disk use are printed afterwards.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

#[allow(dead_code, reason = "this benchmark uses only part of the module")]
#[path = "durability/group_commit.rs"]
mod group_commit;
mod support;

use std::cell::LazyCell;
use std::env;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;
use thalweg::queue::{
    AcknowledgeType, AcknowledgementMode, Deliveries, Delivery, QueueConfig, ShareConsumer, ShareConsumerConfig,
};
use thalweg::{Broker, BrokerConfig, Durability, OffsetReset, ProducerConfig, ProducerRecord, TopicPartition};

use group_commit::{GROUP_FILE_LEN, ParkingLot, leader};
use support::bare::{FileContent, batch_of, prepare, walk};
use support::cpu::Cpu;
use support::log::os;
use support::wake_ups::{Appender, wake_ups};
use support::{Group, directory, percentiles, resident, size, time};

const VALUE: [u8; 100] = [7; 100];
/// The approximate size in bytes of one update to a group's state.
const STATE_LEN: usize = 200;

fn main() {
    if env::var_os(CHILD).is_some() {
        return memory();
    }
    support::run(&[poll, one_by_one, durable, push, open]);
}

/// A broker with one filled topic in mode `os`.
struct FilledBroker {
    broker: Broker,
    name: TopicPartition,
    _directory: TempDir,
}

impl FilledBroker {
    fn new(count: usize, durability: Durability) -> Self {
        let directory = directory();
        let config = BrokerConfig::new().share_coordinator_state_topic_durability(durability);
        let broker = Broker::open_with(directory.path(), config.fetch_max_bytes(i32::MAX as usize)).unwrap();
        broker.create_topic("t", 1, os()).unwrap();
        fill(&broker, "t", count);
        FilledBroker { broker, name: TopicPartition::new("t", 0), _directory: directory }
    }

    /// Resets the group to the first record, and returns its only member.
    fn consumer(&self, mode: AcknowledgementMode) -> ShareConsumer {
        let config = ShareConsumerConfig::new().group_id("g").share_acknowledgement_mode(mode);
        let open = || self.broker.share_consumer(config.clone()).unwrap();
        drop(open());
        let partitions = std::slice::from_ref(&self.name);
        self.broker.reset_share_group_offsets("g", partitions, OffsetReset::Earliest).unwrap();
        let mut consumer = open();
        consumer.subscribe(&["t"]).unwrap();
        consumer
    }

    fn jobs(&self) -> Deliveries {
        self.consumer(AcknowledgementMode::Implicit).into_deliveries()
    }

    fn backlog(&self) -> i64 {
        self.broker.share_group("g").unwrap().partitions[0].backlog.unwrap()
    }
}

fn fill(broker: &Broker, topic: &str, count: usize) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    (0..count).for_each(|_| producer.send(ProducerRecord::new(topic, &VALUE)).unwrap().detach());
    producer.flush().unwrap();
}

fn poll(criterion: &mut Criterion) {
    let count = size(500_000, 2000);
    let filled = LazyCell::new(|| FilledBroker::new(count, Durability::Os));
    let slices = LazyCell::new(|| {
        let options = thalweg::FetchOptions::new().max_bytes(i32::MAX as usize).max_partition_bytes(i32::MAX as usize);
        filled.broker.partition(&filled.name).unwrap().fetch(0, &options).unwrap().slices().collect::<Vec<_>>()
    });
    let bytes = count * VALUE.len();
    let mut group = Group::new(criterion, "poll", Throughput::Elements(count as u64), ["cpu ns", "user ns"]);
    let mut cpu = Cpu::of_thread();
    group.bare("bare", move || {
        let slices = &*slices;
        cpu.measure(count, || {
            assert_eq!(slices.iter().map(|slice| walk(slice, VALUE.len())).sum::<usize>(), bytes);
        })
    });
    for (name, mode) in [
        ("accepted by the next poll", AcknowledgementMode::Implicit),
        ("accepted one by one", AcknowledgementMode::Explicit),
    ] {
        let mut cpu = Cpu::of_thread();
        group.function(name, || {
            let mut consumer = filled.consumer(mode);
            let sample = cpu.measure(count, || {
                let mut seen = 0;
                while seen < bytes {
                    for record in &consumer.poll(Duration::ZERO).unwrap() {
                        seen += record.value().unwrap().len();
                        if mode == AcknowledgementMode::Explicit {
                            consumer.acknowledge(&record, AcknowledgeType::Accept).unwrap();
                        }
                    }
                }
                consumer.commit_sync().unwrap();
            });
            assert_eq!(filled.backlog(), 0);
            sample
        });
    }
    group.finish();
}

/// Runs `work` a total of `count` times, spread over `threads` threads, and returns the elapsed time.
fn run_on_threads(threads: usize, count: usize, work: &(dyn Fn() + Sync)) -> Duration {
    let barrier = &Barrier::new(threads + 1);
    thread::scope(|scope| {
        let works = |_| {
            scope.spawn(move || {
                barrier.wait();
                (0..count / threads).for_each(|_| work());
            })
        };
        let workers: Vec<_> = (0..threads).map(works).collect();
        barrier.wait();
        time(|| workers.into_iter().for_each(|worker| worker.join().unwrap()))
    })
}

fn one_by_one(criterion: &mut Criterion) {
    let count = size(40_000, 80);
    let directory = directory();
    let file = LazyCell::new(|| Mutex::new((File::create(directory.path().join("bare")).unwrap(), 0)));
    let write = |(file, next): &mut (File, u64)| {
        file.write_all_at(&[7; STATE_LEN], *next * STATE_LEN as u64).unwrap();
        *next += 1;
    };
    let filled = LazyCell::new(|| FilledBroker::new(count, Durability::Os));
    let columns = ["cpu ns", "user ns"];
    let mut group = Group::new(criterion, "one_by_one", Throughput::Elements(count as u64), columns);
    let mut cpu = Cpu::of_process();
    group.bare("bare, 1 thread", || {
        let file = &*file;
        cpu.measure(count, || _ = run_on_threads(1, count, &|| write(&mut file.lock())))
    });
    for threads in [1, 8] {
        let mut cpu = Cpu::of_process();
        group.function(format!("take and accept, {threads} threads"), || {
            let jobs = filled.jobs();
            let accept = || drop(jobs.take(Duration::ZERO).unwrap().unwrap().accept());
            let sample = cpu.measure(count, || _ = run_on_threads(threads, count, &accept));
            assert_eq!(filled.backlog(), 0);
            sample
        });
        let mut cpu = Cpu::of_process();
        group.function(format!("work, {threads} threads"), || {
            let jobs = filled.jobs();
            let done = AtomicUsize::new(0);
            let sample = cpu.measure(count, || {
                thread::scope(|scope| {
                    let work = || jobs.work(|_| _ = done.fetch_add(1, Ordering::Relaxed));
                    let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
                    while done.load(Ordering::Relaxed) < count {
                        thread::sleep(Duration::from_millis(1));
                    }
                    jobs.close(Duration::from_secs(60)).unwrap();
                    workers.into_iter().for_each(|worker| worker.join().unwrap().unwrap());
                });
            });
            assert_eq!(filled.backlog(), 0);
            sample
        });
    }
    group.finish();
}

fn durable(criterion: &mut Criterion) {
    for (threads, count) in [(1, 300), (8, 1600), (64, 6400)] {
        let (directory, count) = (directory(), size(count, 64));
        let append = LazyCell::new(|| {
            leader::<ParkingLot>(prepare(directory.path(), FileContent::Zeros, size(GROUP_FILE_LEN, 0)))
        });
        let filled = LazyCell::new(|| FilledBroker::new(count, Durability::Fsync));
        let mut group = Group::new(criterion, format!("durable_{threads}"), Throughput::Elements(count as u64), []);
        group.bare("bare", || {
            let append = &*append;
            (run_on_threads(threads, count, &|| append(&[7; STATE_LEN])), [])
        });
        group.function("take, accept and wait", || {
            let jobs = filled.jobs();
            let accept = || jobs.take(Duration::ZERO).unwrap().unwrap().accept().wait().unwrap();
            let took = run_on_threads(threads, count, &accept);
            assert_eq!(filled.backlog(), 0);
            (took, [])
        });
        group.finish();
    }
}

fn push(criterion: &mut Criterion) {
    let count = size(200, 10);
    let (directory, batch) = (directory(), batch_of(&VALUE));
    let file = LazyCell::new(|| prepare(directory.path(), FileContent::Zeros, 1 << 20));
    let (end, moved) = (Mutex::new(0), Condvar::new());
    let columns = ["acquired us", "p99 us", "push us"];
    let mut group = Group::new(criterion, "push", Throughput::Elements(count as u64), columns);
    group.bare("bare", || {
        let (begin, file) = (*end.lock(), &*file);
        let append = || {
            file.write_all_at(&batch, 0).unwrap();
            file.sync_data().unwrap();
            *end.lock() += 1;
            moved.notify_all();
        };
        delivery_latency(count, &append, &|round| moved.wait_while(&mut end.lock(), |end| *end <= begin + round))
    });
    for (name, durability) in [("fsync", Durability::Fsync), ("os", Durability::Os)] {
        let opened = LazyCell::new(|| {
            let directory = support::directory();
            let broker = Broker::open(directory.path()).unwrap();
            let queue = broker.queue_with("jobs", QueueConfig::new().durability(durability)).unwrap();
            (queue, broker, directory)
        });
        group.function(name, || {
            let queue = &opened.0;
            let push = || drop(queue.push(VALUE).unwrap().wait().unwrap());
            let take = |_| drop(queue.take(Duration::from_secs(60)).unwrap().unwrap().accept());
            delivery_latency(count, &push, &take)
        });
    }
    group.finish();
}

/// Measures like [`wake_ups`], but reports p50 and p99 of the time from the end of an append until `wait` returns.
fn delivery_latency(count: usize, append: &dyn Fn(), wait: &(dyn Fn(usize) + Sync)) -> support::Sample<3> {
    let (mut appended, returned) = (Vec::new(), Mutex::new(Vec::new()));
    let append = &mut || {
        append();
        appended.push(Instant::now());
    };
    let (took, [.., push]) = wake_ups(count, Appender::Sleeps, append, &|round| {
        wait(round);
        returned.lock().push(Instant::now());
    });
    let returned = returned.into_inner();
    let times =
        returned.into_iter().zip(appended).map(|(returned, appended)| returned.saturating_duration_since(appended));
    let [p50, p99] = percentiles(times.collect());
    (took, [p50, p99, push])
}

/// The environment variable that makes the process measure memory use. That needs a fresh process.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

fn open(criterion: &mut Criterion) {
    let count = size(1_000_000, 100);
    let directory = directory();
    let prepared = |name: &str, has_group: bool| {
        let directory = directory.path().join(name);
        let broker = Broker::open(&directory).unwrap();
        broker.create_topic("t", 1, os()).unwrap();
        fill(&broker, "t", 2 * count);
        if has_group {
            let jobs = high_limit_workers(&broker);
            for _ in 0..count {
                take(&jobs).accept();
                take(&jobs).postpone(DAY);
            }
        }
        broker.close().unwrap();
        directory
    };
    let sample = |directory: &Path| {
        let mut broker = None;
        let took = time(|| broker = Some(Broker::open(directory).unwrap()));
        broker.unwrap().close().unwrap();
        (took, [])
    };
    let without = LazyCell::new(|| prepared("bare", false));
    let mut group = Group::new(criterion, "open", Throughput::Elements(1), []);
    group.bare("bare", || sample(&without));
    let with = LazyCell::new(|| prepared("group", true));
    group.function(format!("a group, {count} unfinished"), || sample(&with));
    if group.finish() {
        println!("  {} bytes of __share_group_state", state_len(&with));
        let child = Command::new(env::current_exe().unwrap()).args(env::args().skip(1)).env(CHILD, "").status();
        assert!(child.unwrap().success());
    }
}

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns the workers of a group with high limits for acquired and waiting records.
fn high_limit_workers(broker: &Broker) -> Deliveries {
    let config = ShareConsumerConfig::new().group_id("g").share_partition_max_record_locks(100_000);
    let mut consumer = broker.share_consumer(config.share_partition_max_waiting_records(10_000_000)).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer.into_deliveries()
}

fn take(jobs: &Deliveries) -> Delivery {
    jobs.try_take().unwrap().unwrap()
}

fn state_len(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let partitions = entries.filter(|entry| entry.file_name().to_str().unwrap().starts_with("__share_group_state-"));
    let files = partitions.flat_map(|partition| fs::read_dir(partition.path()).unwrap());
    files.map(|file| file.unwrap().metadata().unwrap()).map(|file| file.blocks() * 512).sum()
}

/// Prints the memory that one waiting record and one acquired record use.
fn memory() {
    let count = size(100_000, 100);
    let filled = FilledBroker::new(3 * count, Durability::Os);
    let jobs = high_limit_workers(&filled.broker);
    (0..count).for_each(|_| drop(take(&jobs).accept())); // warm-up: allocates the fixed-size state
    let before = resident();
    (0..count).for_each(|_| drop(take(&jobs).postpone(DAY)));
    let waiting = resident();
    let held: Vec<_> = (0..count).map(|_| take(&jobs)).collect();
    let acquired = resident();
    for (what, bytes) in [("waits", waiting.saturating_sub(before)), ("is acquired", acquired.saturating_sub(waiting))]
    {
        println!("  {} bytes of memory for a record that {what}", bytes / count as u64);
    }
    drop(held);
}
