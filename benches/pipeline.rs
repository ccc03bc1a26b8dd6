//! A log's main job with default settings: one thread sends keyed records without waiting, while a consumer group reads each record
//! once it is durable.
//!
//! - `full_rate`: the sender never pauses. This is a criterion benchmark.
//! - `retention`: 20 GiB pass through a topic that keeps 4 GiB. After each tenth, a bare loop writes and syncs as many bytes
//!   in files, and deletes its oldest ones.
//! - `catch_up`: at a tenth of the rate, a second group reads 2 GiB from the start, which are not in the page cache. For
//!   comparison, a plain `read` of the same files follows.
//!
//! Name one of the last two to run it, because they do not use criterion: `cargo bench -p thalweg-benches --bench pipeline -- catch_up`.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use rustix::fs::{Advice, fadvise};
use tempfile::TempDir;
use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use support::{Group, directory, is_test, percentiles, size};

const TOPIC: &str = "t";

/// The sender of a paced run sends the records that are due, and then sleeps for this time.
const PACING_INTERVAL: Duration = Duration::from_micros(200);

/// The latency of one in this many records is kept.
const SAMPLING: u64 = 64;

/// How long the latency is measured beside a late reader. It must outlast that reader, because a device may throttle only late in a read.
const CATCH_UP_SECONDS: f64 = 5.0;

fn main() {
    let runs: [(&str, fn()); 2] = [("retention", retention), ("catch_up", catch_up)];
    let named: Vec<_> = runs.iter().filter(|(name, _)| is_test() || std::env::args().any(|it| it == *name)).collect();
    named.iter().for_each(|(_, run)| run());
    if named.is_empty() || is_test() {
        support::run(&[full_rate]);
    }
}

fn full_rate(criterion: &mut Criterion) {
    for (partitions, len) in [(1, 100), (1, 1000), (16, 100), (16, 1000), (size(256, 20), 300)] {
        let count = size(200_000_000, 100_000) / len as u64;
        let name = format!("full_rate/{partitions}_partitions_{len}_bytes");
        let mut group = Group::new(criterion, name, Throughput::Elements(count), []);
        group.function("thalweg", || (Pipeline::new(partitions, len, TopicConfig::new()).run(count, None).time, []));
        group.finish();
    }
}

fn retention() {
    let (partitions, len, tenth) = (16, 1000, size(2 << 30, 100_000) / 1000);
    let config = TopicConfig::new().retention_bytes(Some((4 << 30) / partitions as u64));
    let mut pipeline = Pipeline::new(partitions, len, config);
    let bare_directory = directory();
    for number in 0..10 {
        let rate = tenth as f64 / pipeline.run(tenth, None).time.as_secs_f64();
        let bare_time = support::time(|| write_files(bare_directory.path(), number, tenth * len as u64));
        let bare_rate = tenth as f64 / bare_time.as_secs_f64();
        let mebibytes = pipeline.broker.stats().bytes >> 20;
        println!("{rate:.0} records/s, {:.2} of the bare loop, {mebibytes} MiB in the directory", rate / bare_rate);
    }
}

/// Writes `bytes` to the files of one round, and deletes those of the round before the previous one.
fn write_files(directory: &Path, round: u64, bytes: u64) {
    const FILES: u64 = 16;
    let (piece, path) =
        (vec![7; size(4 << 20, 1000)], |round: u64, file: u64| directory.join(format!("{round}-{file}")));
    for number in 0..FILES {
        let mut file = File::create(path(round, number)).unwrap();
        for _ in 0..bytes / FILES / piece.len() as u64 {
            file.write_all(&piece).and_then(|()| file.sync_data()).unwrap();
        }
        round.checked_sub(2).inspect(|old| fs::remove_file(path(*old, number)).unwrap());
    }
}

fn catch_up() {
    let (len, backlog) = (1000, size(2 << 30, 100_000) / 1000);
    let mut pipeline = Pipeline::new(16, len, TopicConfig::new());
    let rate = backlog as f64 / pipeline.run(backlog, None).time.as_secs_f64() / 10.0;
    for round in 0..size(5, 1) {
        let [p50, p99] = pipeline.run(size((CATCH_UP_SECONDS * rate) as u64, 100), Some(rate)).latencies_ms();
        pipeline = pipeline.reopened_with_cold_cache();
        let mut late = subscribe(&pipeline.broker, &format!("late-{round}"));
        let beside_group = pipeline.run_beside(rate, move || read(&mut late, backlog, |_| {}));
        pipeline = pipeline.reopened_with_cold_cache();
        let files = pipeline.files();
        let beside_read = pipeline.run_beside(rate, move || read_files(&files, backlog * len as u64));
        println!("{rate:.0} records/s: p50 / p99 {p50:.1} / {p99:.1} ms alone");
        for (name, (run, time)) in [("a group", beside_group), ("a plain read", beside_read)] {
            let [p50, p99] = run.latencies_ms();
            println!("  {p50:.1} / {p99:.1} ms beside {name} that takes {time:.1?}");
        }
    }
}

/// Reads the first `bytes` of the files, taken together.
fn read_files(paths: &[PathBuf], mut bytes: u64) {
    for file in paths.iter().filter_map(|path| File::open(path).ok()) {
        bytes -= io::copy(&mut BufReader::with_capacity(1 << 20, file).take(bytes), &mut io::sink()).unwrap();
    }
}

/// A topic, and a consumer that has read all of it.
struct Pipeline {
    consumer: Consumer,
    broker: Broker,
    value_len: usize,
    directory: TempDir,
}

struct Run {
    /// The time until the last record was polled and committed.
    time: Duration,
    /// Empty unless the sender was paced.
    latencies: Vec<Duration>,
}

impl Run {
    /// Returns p50 and p99.
    fn latencies_ms(self) -> [f64; 2] {
        percentiles(self.latencies).map(|micros| micros / 1000.0)
    }
}

impl Pipeline {
    fn new(partitions: i32, value_len: usize, config: TopicConfig) -> Self {
        let directory = directory();
        let broker = Broker::open(directory.path()).unwrap();
        broker.create_topic(TOPIC, partitions, config).unwrap();
        Pipeline { consumer: join(&broker), broker, value_len, directory }
    }

    /// Returns the files of all partitions.
    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.directory.path()).unwrap().flatten();
        let partitions = entries.filter_map(|entry| fs::read_dir(entry.path()).ok());
        partitions.flatten().flatten().map(|file| file.path()).collect()
    }

    fn reopened_with_cold_cache(self) -> Self {
        let files = self.files();
        let Pipeline { consumer, broker, value_len, directory } = self;
        consumer.close().unwrap();
        broker.close().unwrap(); // mapped pages cannot be evicted
        for file in files.iter().filter_map(|path| File::open(path).ok()) {
            fadvise(file, 0, None, Advice::DontNeed).unwrap();
        }
        let broker = Broker::open(directory.path()).unwrap();
        Pipeline { consumer: join(&broker), broker, value_len, directory }
    }

    /// Runs at `rate`. Once the pipeline is under way, another thread does `work`. Also returns the time of that work.
    fn run_beside(&mut self, rate: f64, work: impl FnOnce() + Send) -> (Run, Duration) {
        self.run(size((0.5 * rate) as u64, 100), Some(rate));
        thread::scope(|scope| {
            let working = scope.spawn(|| support::time(work));
            (self.run(size((CATCH_UP_SECONDS * rate) as u64, 100), Some(rate)), working.join().unwrap())
        })
    }

    /// Sends and polls `count` records, at `rate` records per second or else without pause. A record's key is its number.
    fn run(&mut self, count: u64, rate: Option<f64>) -> Run {
        let (producer, value) = (self.broker.producer(ProducerConfig::new()).unwrap(), vec![7; self.value_len]);
        let (mut latencies, began) = (Vec::new(), Instant::now());
        let send = || {
            let mut due = if rate.is_some() { 0 } else { count };
            for number in 0..count {
                while let Some(rate) = rate.filter(|_| due <= number) {
                    thread::sleep(PACING_INTERVAL);
                    due = (began.elapsed().as_secs_f64() * rate) as u64;
                }
                producer.send(ProducerRecord::new(TOPIC, &value).key(&number.to_be_bytes())).unwrap().detach();
            }
            producer.flush().unwrap();
        };
        thread::scope(|scope| {
            scope.spawn(send);
            read(&mut self.consumer, count, |number| {
                if let Some(rate) = rate.filter(|_| number % SAMPLING == 0) {
                    latencies.push(began.elapsed().saturating_sub(Duration::from_secs_f64(number as f64 / rate)));
                }
            });
        });
        Run { time: began.elapsed(), latencies }
    }
}

fn subscribe(broker: &Broker, group: &str) -> Consumer {
    let config = ConsumerConfig::new().group_id(group).auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&[TOPIC]).unwrap();
    consumer
}

/// Returns a member of the live group that has its partitions. The group must have no record to read.
fn join(broker: &Broker) -> Consumer {
    let mut consumer = subscribe(broker, "live");
    while consumer.assignment().is_empty() {
        consumer.poll(Duration::from_millis(10)).unwrap();
    }
    consumer
}

/// Polls at least `count` records, passes their numbers to `visit`, and commits.
fn read(consumer: &mut Consumer, count: u64, mut visit: impl FnMut(u64)) {
    let mut polled = 0;
    while polled < count {
        let records = consumer.poll(Duration::from_secs(60)).unwrap();
        assert!(!records.is_empty(), "retention has overtaken the consumer");
        records.iter().for_each(|record| visit(u64::from_be_bytes(record.key().unwrap().try_into().unwrap())));
        polled += records.len() as u64;
    }
    consumer.commit_sync().unwrap();
}
