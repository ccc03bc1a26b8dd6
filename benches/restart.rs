//! The time from an open to the first acknowledged record, after a process has ended without closing its broker.
//!
//! Each case runs once, so this does not use criterion. The count of flushes includes those of other programs on the same device.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::path::Path;
use std::process::{self, Command};
use std::time::Instant;
use std::{env, fs};

use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};

use support::log::os;
use support::{directory, flush_page_cache, size};

/// The environment variables that pass the case and the data directory to the process that is killed.
const CHILD_CASE: &str = "THALWEG_CHILD_CASE";
const CHILD_DIRECTORY: &str = "THALWEG_CHILD_DIRECTORY";

/// The position of the number of flushes in a block device's `stat` file.
const FLUSHES_FIELD: usize = 15;

struct Case {
    name: &'static str,
    partitions: i32,
    config: fn() -> TopicConfig,
    write: fn(&Broker),
}

fn cases() -> [Case; 3] {
    [
        Case {
            name: "1,000 partitions with writes",
            partitions: size(1000, 2),
            config: TopicConfig::new,
            write: |broker| commit_to_each(broker, size(1000, 2), 30),
        },
        Case {
            name: "10,000 partitions, 16 with writes",
            partitions: size(10_000, 16),
            config: TopicConfig::new,
            write: |broker| commit_to_each(broker, 16, size(100, 2)),
        },
        Case { name: "mode Os, 16 partitions, 10 GiB", partitions: 16, config: os, write: stream },
    ]
}

fn main() {
    if let (Ok(name), Some(directory)) = (env::var(CHILD_CASE), env::var_os(CHILD_DIRECTORY)) {
        let broker = Broker::open(directory).unwrap();
        cases().iter().filter(|case| case.name == name).for_each(|case| (case.write)(&broker));
        process::exit(0); // like a kill, this runs no destructor
    }
    for case in cases() {
        let directory = directory();
        let broker = Broker::open(directory.path()).unwrap();
        broker.create_topic("t", case.partitions, (case.config)()).unwrap();
        commit_to_each(&broker, case.partitions, 1);
        broker.close().unwrap();
        flush_page_cache();
        println!("{}", case.name);
        measure_open(directory.path());

        let mut child = Command::new(env::current_exe().unwrap());
        child.args(env::args().skip(1)).env(CHILD_CASE, case.name).env(CHILD_DIRECTORY, directory.path());
        assert!(child.status().unwrap().success());
        measure_open(directory.path());
    }
}

fn commit_to_each(broker: &Broker, partitions: i32, commits: usize) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for _ in 0..commits {
        for partition in 0..partitions {
            producer.send(ProducerRecord::new("t", &[7; 200]).partition(partition)).unwrap().detach();
        }
        producer.flush().unwrap();
    }
}

fn stream(broker: &Broker) {
    let (producer, count, started) =
        (broker.producer(ProducerConfig::new()).unwrap(), size(10 << 20, 100), Instant::now());
    for number in 0..count {
        producer.send(ProducerRecord::new("t", &[7; 1024]).partition(number / 64 % 16)).unwrap().detach();
    }
    println!("  written at {:.0} MB/s", f64::from(count) * 1024e-6 / started.elapsed().as_secs_f64());
}

fn measure_open(directory: &Path) {
    let (before, started) = (device_flushes(directory), Instant::now());
    let broker = Broker::open(directory).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "first").partition(0)).unwrap().wait().unwrap();
    let (took, after) = (started.elapsed(), device_flushes(directory));
    let flushes = after.zip(before).map_or("unknown".to_owned(), |(after, before)| (after - before).to_string());
    println!("  {took:.2?}, {flushes} flushes: {}", broker.recovery().to_string().lines().next().unwrap());
    drop(producer);
    broker.close().unwrap();
}

fn device_flushes(directory: &Path) -> Option<u64> {
    let device = rustix::fs::stat(directory).ok()?.st_dev;
    let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    fs::read_to_string(path).ok()?.split_whitespace().nth(FLUSHES_FIELD)?.parse().ok()
}
