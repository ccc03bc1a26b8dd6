//! The time to open a broker by data size, after a clean close and after a kill.
//!
//! There is one partition with segments of the default size, filled in mode `os`. Each size is opened several times
//! after a close, and after a child process was killed with SIGKILL while appending. `THALWEG_BENCH_OPEN_MB` lists the
//! sizes in MB. The default is `100 20000`, which needs 20 GB of disk space.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::env;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use thalweg::{Broker, ProducerConfig};

use support::log::{Log, os};
use support::{Group, Sample, directory, size};

/// The environment variable that passes the data directory to the child process that will be killed.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";
/// The number of MB that the child appends before it reports that it is ready to be killed.
const CHILD_MB: usize = 32;

fn main() {
    match env::var_os(CHILD) {
        Some(directory) => append_until_killed(Path::new(&directory)),
        None => support::run(&[open]),
    }
}

fn open(criterion: &mut Criterion) {
    let sizes = env::var("THALWEG_BENCH_OPEN_MB").unwrap_or_else(|_| size("100 20000", "1 10").to_owned());
    let sizes =
        sizes.split_whitespace().map(|size| size.parse().expect("THALWEG_BENCH_OPEN_MB must be a list of numbers"));
    let filled = |megabytes: usize| {
        let directory = LazyCell::new(move || {
            let directory = directory();
            append(&log(directory.path()), megabytes);
            directory
        });
        (format!("{megabytes} MB"), directory)
    };
    let directories: Vec<_> = sizes.map(filled).collect();
    for (name, is_killed) in [("after_close", false), ("after_kill", true)] {
        let mut group = Group::new(criterion, name, Throughput::Elements(1), ["segments", "MB scanned"]);
        for (number, (name, directory)) in directories.iter().enumerate() {
            let sample = move || {
                if is_killed {
                    kill_a_child(directory.path());
                }
                open_once(directory.path())
            };
            // The first size is the baseline for the others.
            if number == 0 { group.bare(name, sample) } else { group.function(name, sample) }
        }
        group.finish();
    }
}

fn log(directory: &Path) -> Log {
    Log::open(directory, os(), ProducerConfig::new().batch_size(1 << 20))
}

fn append(log: &Log, megabytes: usize) {
    let value = vec![7; 64 << 10];
    log.send(megabytes * 1_000_000 / value.len(), &value);
    log.producer.flush().unwrap();
}

/// Opens the broker once. Returns the time, the number of segments, and the MB that recovery scanned.
fn open_once(directory: &Path) -> Sample<2> {
    let started = Instant::now();
    let broker = Broker::open(directory).unwrap();
    let took = started.elapsed();
    let (segments, scanned) = (broker.recovery().partitions[0].segments, broker.recovery().scanned_bytes());
    broker.close().unwrap();
    (took, [segments as f64, scanned as f64 / 1e6])
}

fn kill_a_child(directory: &Path) {
    let mut child =
        Command::new(env::current_exe().unwrap()).env(CHILD, directory).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
    assert!(line.is_some_and(|line| line.unwrap() == "appended"));
    child.kill().unwrap();
    child.wait().unwrap();
}

fn append_until_killed(directory: &Path) -> ! {
    let log = log(directory);
    append(&log, CHILD_MB);
    println!("appended");
    loop {
        append(&log, 1);
        std::thread::park_timeout(Duration::from_millis(1));
    }
}
