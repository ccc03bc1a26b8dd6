//! The cost of job ids, cancellation and unique keys, with a backlog of 100,000 and of a million jobs of 100 bytes.
//!
//! Status and cancellation should not depend on the backlog. A plain job should need no memory while it waits, and a unique
//! key at most 64 bytes. Memory is measured in a new process, so that it cannot reuse what another sample has freed.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

mod support;

use std::cell::LazyCell;
use std::env;
use std::process::Command;
use std::time::Duration;

use criterion::{Criterion, Throughput};
use support::{Group, Random, Sample, directory, latencies, resident, size, time};
use tempfile::TempDir;
use thalweg::queue::{JobId, JobStatus, Queue, QueueConfig};
use thalweg::{Broker, Durability};

const JOB: [u8; 100] = [7; 100];

/// Tells a child process to measure memory. Its value is the number of jobs, negative for jobs without keys.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

fn main() {
    match env::var(CHILD) {
        Ok(count) => print_memory_per_job(count.parse().unwrap()),
        Err(_) => support::run(&[status, cancel, memory]),
    }
}

fn backlog_sizes() -> [usize; 2] {
    size([100_000, 1_000_000], [300, 600])
}

/// A queue with waiting jobs. It is in mode `Os`, so that it fills quickly. A cancellation is synced regardless.
struct Backlog {
    queue: Queue,
    _broker: Broker,
    _dir: TempDir,
}

impl Backlog {
    fn new() -> Self {
        let dir = directory();
        let broker = Broker::open(dir.path()).unwrap();
        let config = QueueConfig::new().durability(Durability::Os).max_unique_keys(2_000_000);
        Backlog { queue: broker.queue_with("jobs", config).unwrap(), _broker: broker, _dir: dir }
    }

    fn with_jobs(count: usize) -> (Self, Vec<JobId>) {
        let backlog = Backlog::new();
        let ids = (0..count).map(|_| backlog.push(None)).collect();
        (backlog, ids)
    }

    fn push(&self, key: Option<usize>) -> JobId {
        let job = self.queue.job(JOB);
        if let Some(key) = key { job.unique(format!("welcome:{key}")) } else { job }.push().wait().unwrap().id
    }
}

fn status(criterion: &mut Criterion) {
    let calls = size(10_000, 10);
    let mut group = Group::new(criterion, "status", Throughput::Elements(calls as u64), ["p50 µs", "p99 µs"]);
    let sampler = |count: usize| {
        let (backlog, mut random) = (LazyCell::new(move || Backlog::with_jobs(count)), Random::default());
        move || {
            let (backlog, ids) = &*backlog;
            let id = |random: &mut Random| ids[random.below(count as u64) as usize];
            latencies(calls, || assert_eq!(backlog.queue.status(id(&mut random)).unwrap(), JobStatus::Waiting))
        }
    };
    let [small, large] = backlog_sizes();
    group.bare(format!("{small} jobs"), sampler(small));
    group.function(format!("{large} jobs"), sampler(large));
    group.finish();
}

fn cancel(criterion: &mut Criterion) {
    let calls = size(100, 3);
    let mut group = Group::new(criterion, "cancel", Throughput::Elements(calls as u64), ["p50 µs", "p99 µs"]);
    let sampler = |count: usize| {
        let (backlog, mut position) = (LazyCell::new(move || Backlog::with_jobs(count)), 0);
        move || {
            let (backlog, ids) = &*backlog;
            latencies(calls, || {
                position = (position + 7919) % count; // a prime, so that no job is cancelled twice
                assert_eq!(backlog.queue.cancel(ids[position]).unwrap(), JobStatus::Cancelled);
            })
        }
    };
    let [small, large] = backlog_sizes();
    group.bare(format!("{small} jobs"), sampler(small));
    group.function(format!("{large} jobs"), sampler(large));
    group.finish();
}

/// Measures the rate of pushes, and the memory that each waiting job takes.
fn memory(criterion: &mut Criterion) {
    for count in backlog_sizes() {
        let work = Throughput::Elements(count as u64);
        let mut group = Group::new(criterion, format!("push {count}"), work, ["bytes per job"]);
        group.function("plain", || measure_in_child(-(count as isize)));
        group.function("unique", || measure_in_child(count as isize));
        group.finish();
    }
}

fn measure_in_child(count: isize) -> Sample<1> {
    let output = Command::new(env::current_exe().unwrap()).env(CHILD, count.to_string()).output().unwrap();
    let (seconds, bytes) = str::from_utf8(&output.stdout).unwrap().trim().split_once(' ').unwrap();
    (Duration::from_secs_f64(seconds.parse().unwrap()), [bytes.parse().unwrap()])
}

fn print_memory_per_job(count: isize) {
    let backlog = Backlog::new();
    let push = |number: usize| backlog.push((count > 0).then_some(number));
    push(usize::MAX); // creates the topics and buffers
    let before = resident();
    let elapsed = time(|| (0..count.unsigned_abs()).for_each(|number| _ = push(number)));
    println!("{} {}", elapsed.as_secs_f64(), resident().saturating_sub(before) as f64 / count.unsigned_abs() as f64);
}
