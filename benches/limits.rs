//! Disk use and memory with default settings, apart from the one limit that each row names.
//!
//! The arguments `retention`, `shipper`, `runs`, `memory`, `cold` and `full` select rows. `THALWEG_BENCH_LOG_GIB` is the size of the data, 10 by
//! default. The row `retention` is meant for a `THALWEG_BENCH_DIR` on a file system of 256 MiB, and `cold` for a control group with a
//! memory limit of 64 MiB.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

#[path = "limits/full_store.rs"]
mod full_store;
mod support;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use rustix::fs::{Advice, fadvise};
use support::{Random, directory, percentiles, resident, size, time};
use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

const MIB: u64 = 1 << 20;
const TOPIC: &str = "events";
const LINE: [u8; 1024] = [b'x'; 1024];

/// Runs in a directory, with about the given number of bytes.
type Row = fn(&Path, u64);

fn main() {
    let gibibytes = env::var("THALWEG_BENCH_LOG_GIB").map_or(size(10.0, 0.005), |text| text.parse::<f64>().unwrap());
    let rows: [(_, Row); 6] = [
        ("retention", retention),
        ("shipper", shipper),
        ("runs", runs),
        ("memory", memory),
        ("cold", cold),
        ("full", full_store::compare),
    ];
    let is_named = |name: &str| env::args().any(|argument| argument == name);
    let runs_all = !rows.iter().any(|(name, _)| is_named(name));
    for (name, row) in rows.iter().filter(|(name, _)| runs_all || is_named(name)) {
        print!("{name}: ");
        row(directory().path(), (gibibytes * f64::from(1 << 30)) as u64);
    }
}

/// Returns the allocated bytes of all files below `path`.
fn disk_use(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_use(&entry.path()));
    path.metadata().map_or(0, |metadata| 512 * metadata.blocks()) + below.sum::<u64>()
}

/// Returns a number from a file of `/proc/self`.
fn counter(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(Path::new("/proc/self").join(file)).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Sends `bytes` at full speed, and panics if a record fails.
fn send(broker: &Broker, config: ProducerConfig, bytes: u64) {
    let producer = broker.producer(config).unwrap();
    for _ in 0..bytes / MIB {
        let acks: Vec<_> = (0..1024).map(|_| producer.send(ProducerRecord::new(TOPIC, &LINE)).unwrap()).collect();
        producer.flush().unwrap();
        acks.into_iter().for_each(|ack| _ = ack.wait().unwrap());
    }
}

fn consume(broker: &Broker, partitions: i32, bytes: u64) {
    let mut consumer = broker.consumer(ConsumerConfig::new()).unwrap();
    let names: Vec<_> = (0..partitions).map(|number| TopicPartition::new(TOPIC, number)).collect();
    consumer.assign(&names).unwrap();
    consumer.seek_to_beginning(&names).unwrap();
    let mut left = bytes / MIB * 1024;
    while 0 < left {
        left -= consumer.poll(Duration::from_secs(10)).unwrap().iter().count() as u64;
    }
}

fn retention(dir: &Path, bytes: u64) {
    let (broker, is_done) = (Broker::open(dir).unwrap(), AtomicBool::new(false));
    broker.create_topic(TOPIC, 1, TopicConfig::new().retention_bytes(Some(64 * MIB))).unwrap();
    thread::scope(|scope| {
        let peak = scope.spawn(|| {
            let samples = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
            samples.inspect(|_: &u64| thread::sleep(Duration::from_millis(2))).map(|_| disk_use(dir)).max()
        });
        let took = time(|| send(&broker, ProducerConfig::new(), bytes));
        is_done.store(true, Ordering::Relaxed);
        let (rate, peak) = ((bytes / MIB) as f64 / took.as_secs_f64(), peak.join().unwrap().unwrap_or(0));
        println!("{rate:.0} MiB/s, and at most {} MiB on disk for a limit of 64", peak / MIB);
    });
}

/// Deletes all but the last ten lines after each MiB.
fn shipper(dir: &Path, bytes: u64) {
    let broker = Broker::open_with(dir, BrokerConfig::new().store_max_bytes(Some(16 * MIB))).unwrap();
    broker.create_topic(TOPIC, 1, TopicConfig::new()).unwrap();
    let (producer, mut shipped) = (broker.producer(ProducerConfig::new()).unwrap(), 0);
    let log = broker.partition(&TopicPartition::new(TOPIC, 0)).unwrap();
    let took = time(|| {
        for round in 1..=(bytes / MIB) as i64 {
            (0..1024).for_each(|_| producer.send(ProducerRecord::new(TOPIC, &LINE)).unwrap().detach());
            producer.flush().unwrap();
            assert_eq!((log.log_start().unwrap(), log.high_watermark().unwrap()), (shipped, 1024 * round));
            shipped = log.delete_records(1024 * round - 10).unwrap();
        }
    });
    println!("{:.0} MiB/s, with no line refused or lost", (bytes / MIB) as f64 / took.as_secs_f64());
}

/// Compares programs that send 1 MiB and exit, with a `retention.bytes` of 16 MiB and without a limit.
fn runs(dir: &Path, _: u64) {
    let (mut closes, mut peaks, count) = ([Vec::new(), Vec::new()], [0; 2], size(1000, 4));
    for run in 0..count {
        for (index, limit) in [Some(16 * MIB), None].into_iter().enumerate() {
            let broker = Broker::open(dir.join(index.to_string())).unwrap();
            broker.create_topic_if_missing(TOPIC, 1, TopicConfig::new().retention_bytes(limit)).unwrap();
            send(&broker, ProducerConfig::new(), MIB);
            closes[index].push(time(|| broker.close().unwrap()));
        }
        peaks[2 * run / count] = peaks[2 * run / count].max(disk_use(&dir.join("0")) / MIB);
    }
    let [with, without] = closes.map(percentiles);
    println!(
        "peaks of {peaks:?} MiB in the two halves; p50 and p99 of a close in µs: {with:.0?}, without a limit {without:.0?}"
    );
}

fn memory(dir: &Path, bytes: u64) {
    for bytes in [bytes / 5, 2 * bytes] {
        let data = tempfile::tempdir_in(dir).unwrap();
        let broker = Broker::open(data.path()).unwrap();
        broker.create_topic(TOPIC, 1, TopicConfig::new()).unwrap();
        send(&broker, ProducerConfig::new().batch_size(4300), bytes);
        consume(&broker, 1, bytes);
        let (heap, page_tables) = (resident() / MIB, counter("status", "VmPTE:") / 1024);
        print!("{heap} MiB of heap and {page_tables} of page tables for {} MiB; ", bytes / MIB);
    }
    println!();
}

fn cold(dir: &Path, bytes: u64) {
    const PARTITIONS: i32 = 16;
    const POINT_READS: u64 = 200;
    let bytes = bytes / 10;
    let reopen_cold = |broker: Broker| {
        broker.close().unwrap();
        let logs = (0..PARTITIONS).flat_map(|number| fs::read_dir(dir.join(format!("{TOPIC}-{number}"))).unwrap());
        logs.for_each(|entry| fadvise(File::open(entry.unwrap().path()).unwrap(), 0, None, Advice::DontNeed).unwrap());
        (Broker::open(dir).unwrap(), counter("io", "read_bytes:"))
    };
    let broker = Broker::open(dir).unwrap();
    broker.create_topic(TOPIC, PARTITIONS, TopicConfig::new()).unwrap();
    send(&broker, ProducerConfig::new(), bytes);
    let (broker, before) = reopen_cold(broker);
    consume(&broker, PARTITIONS, bytes);
    print!(
        "a consumer reads {:.2} times the log",
        (counter("io", "read_bytes:") - before) as f64 / broker.stats().bytes as f64
    );
    let ((broker, before), mut random) = (reopen_cold(broker), Random::default());
    for number in (0..PARTITIONS).cycle().take(POINT_READS as usize) {
        let log = broker.partition(&TopicPartition::new(TOPIC, number)).unwrap();
        let offset = random.below(log.log_end().unwrap().max(1) as u64) as i64;
        log.fetch(offset, &FetchOptions::new().max_bytes(0)).unwrap().decode(true).unwrap();
    }
    println!(", and a point read {} KiB", (counter("io", "read_bytes:") - before) / POINT_READS / 1024);
}
