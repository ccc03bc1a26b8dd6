//! The cost of many partitions: the time to create, append to, close and open them, and their memory, file handles and
//! maps.
//!
//! Criterion measures each step with 20 partitions. All steps then run once with 10,000 partitions,
//! to report memory, file handles and maps. The process limits are not changed. In that run, the
//! steps after the close use a fresh process, so that earlier allocations do not distort its memory use.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, TopicPartition};

use support::log::os;
use support::{Group, directory, resident, size};

/// The environment variable that passes the data directory to the second process.
const CHILD_DIRECTORY: &str = "THALWEG_CHILD_DIRECTORY";

const STEPS: [&str; 8] = [
    "create",
    "append the first record to each",
    "append another record to each",
    "close",
    "open after a close",
    "read each",
    "close after reading",
    "open after a kill",
];

fn main() {
    match env::var_os(CHILD_DIRECTORY) {
        Some(directory) => {
            let broker = reopen(Path::new(&directory), partition_count(), &mut report());
            println!("{}", broker.recovery().to_string().lines().next().unwrap());
        }
        None => support::run(&[partitions]),
    }
}

/// Returns the number of partitions for the run that measures memory.
fn partition_count() -> i32 {
    size(10_000, 2)
}

fn partitions(criterion: &mut Criterion) {
    let few = size(20, 2);
    let mut group = Group::new(criterion, "partitions", Throughput::Elements(few as u64), []);
    for step in STEPS {
        group.function(step, || {
            let (directory, mut took) = (directory(), None);
            let mut report = |name: &str, time: Duration| took = took.or((name == step).then_some(time));
            fill(directory.path(), few, &mut report);
            if !STEPS[..4].contains(&step) {
                reopen(directory.path(), few, &mut report);
            }
            (took.unwrap(), [])
        });
    }
    if group.finish() {
        let limits = fs::read_to_string("/proc/self/limits").unwrap();
        println!("{}", limits.lines().find(|line| line.starts_with("Max open files")).unwrap());
        println!("vm.max_map_count {}", fs::read_to_string("/proc/sys/vm/max_map_count").unwrap().trim());
        let directory = directory();
        fill(directory.path(), partition_count(), &mut report());
        let arguments = env::args().skip(1);
        let second =
            Command::new(env::current_exe().unwrap()).args(arguments).env(CHILD_DIRECTORY, directory.path()).status();
        assert!(second.unwrap().success());
    }
}

/// Creates the partitions, appends to them and closes the broker, and reports the time of each step.
fn fill(directory: &Path, count: i32, report: &mut dyn FnMut(&str, Duration)) {
    let broker = Broker::open(directory).unwrap();
    step(STEPS[0], report, || broker.create_topic("t", count, os()).unwrap());
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for name in &STEPS[1..3] {
        step(name, report, || {
            for partition in 0..count {
                producer.send(ProducerRecord::new("t", &[7; 100]).partition(partition)).unwrap().detach();
            }
            producer.flush().unwrap();
        });
    }
    drop(producer);
    step(STEPS[3], report, || broker.close().unwrap());
}

fn reopen(directory: &Path, count: i32, report: &mut dyn FnMut(&str, Duration)) -> Broker {
    let broker = step(STEPS[4], report, || Broker::open(directory).unwrap());
    step(STEPS[5], report, || {
        for number in 0..count {
            let partition = broker.partition(&TopicPartition::new("t", number)).unwrap();
            let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
            assert_eq!(records.len(), 2);
        }
    });
    step(STEPS[6], report, || broker.close().unwrap());
    fs::remove_file(directory.join(".kafka_cleanshutdown")).unwrap();
    step(STEPS[7], report, || Broker::open(directory).unwrap())
}

fn step<T>(name: &str, report: &mut dyn FnMut(&str, Duration), work: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let value = work();
    report(name, started.elapsed());
    value
}

/// Returns a function that prints a step's time, the memory growth since this call, and the open file handles and maps.
fn report() -> impl FnMut(&str, Duration) {
    let before = resident();
    move |name, took| {
        let handles = fs::read_dir("/proc/self/fd").unwrap().count();
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let maps = maps.lines().filter(|line| line.ends_with(".log")).count();
        let bytes = resident().saturating_sub(before) / partition_count() as u64;
        let millis = took.as_secs_f64() * 1e3;
        println!("  {name}: {millis:.0} ms; {bytes} bytes of memory a partition, {handles} file handles, {maps} maps");
    }
}
