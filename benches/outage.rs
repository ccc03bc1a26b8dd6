//! A queue with default settings during an outage: 100,000 or a million jobs fail, while 1,000 healthy jobs a second arrive.
//!
//! A child process runs these phases, and is then killed:
//!
//! 1. The healthy jobs run alone.
//! 2. The failing jobs are pushed together, and each fails with a reason that has its number. No latency is measured until each has
//!    failed once, because a queue starts new jobs in order.
//! 3. They are retried after 1 s and 16 s, which keeps the workers busy. The third failure asks for a retry in an hour.
//! 4. All failing jobs wait.
//!
//! The parent then opens the directory, runs all waiting jobs now, and compares their rate with that of as many new jobs.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

#[path = "../tests/heap/allocator.rs"]
mod allocator;
mod support;

use std::env;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use support::{directory, is_test, percentiles, size, time};
use thalweg::Broker;
use thalweg::queue::{Delivery, End, JobState, PushAck, Queue};

/// Tells the child process the number of failing jobs and its directory.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

const TICK: Duration = Duration::from_millis(1);
const JOB_BYTES: usize = 100;

fn main() {
    match env::var(CHILD).ok().as_ref().and_then(|value| value.split_once(' ')) {
        Some((count, dir)) => run_outage(count.parse().unwrap(), dir),
        None => size(&[100_000, 1_000_000][..], &[200]).iter().for_each(|count| measure(*count)),
    }
}

/// The workers never block, so they leave one core to the pushes and their syncs.
fn workers() -> usize {
    let cores = thread::available_parallelism().unwrap().get();
    (cores - 1).clamp(1, 4)
}

fn measure(count: usize) {
    let dir = directory();
    let mut child = Command::new(env::current_exe().unwrap())
        .args(env::args().skip(1))
        .env(CHILD, format!("{count} {}", dir.path().display()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let report = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    child.kill().and_then(|()| child.wait()).unwrap();

    let start = Instant::now();
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue("hooks").unwrap();
    queue.job("first").push().wait().unwrap();
    queue.take(Duration::from_secs(60)).unwrap().unwrap().accept();
    let open = start.elapsed();

    let retried = time(|| {
        assert_eq!(queue.run_all_now(JobState::Retrying).unwrap(), count as u64);
        queue.work_until_empty(workers(), |_| ()).unwrap();
    });
    queue.push_all(vec![[b'f'; JOB_BYTES]; count]).unwrap().wait().unwrap();
    let fresh = time(|| queue.work_until_empty(workers(), |_| ()).unwrap());
    let [retried, fresh] = [retried, fresh].map(|time| count as f64 / time.as_secs_f64());
    println!(
        "{count} failing jobs: {report}; first job {open:.2?} after a kill; run now {retried:.0}/s, fresh {fresh:.0}/s"
    );
    broker.close().unwrap();
}

/// What the handler has seen.
struct Observed {
    start: Instant,
    latencies: Mutex<Vec<Duration>>,
    /// The number of jobs that wait for an hour.
    parked: AtomicUsize,
}

impl Observed {
    fn handle(&self, job: &Delivery) -> End {
        if let Ok(micros) = job.text().trim().parse() {
            self.latencies.lock().push(self.start.elapsed() - Duration::from_micros(micros));
            return End::Accept;
        }
        let reason = format!(
            "error sending request for url (https://api.example.org/v2/events/{}): tcp connect error: Connection refused (os error 111)",
            job.offset()
        );
        if job.delivery_count() < size(3, 1) {
            return End::Fail(reason);
        }
        self.parked.fetch_add(1, Relaxed);
        End::RetryAfter(Duration::from_secs(3600), reason)
    }

    /// Pushes a healthy job at each tick while `step` returns true. Returns the p50 and p99 from the time at which a push was due to its start.
    fn latencies_while(&self, queue: &Queue, step: impl Fn(u32) -> bool) -> String {
        let (start, mut ticks) = (Instant::now(), 0);
        thread::scope(|scope| {
            // Another thread waits for the syncs, so that the jobs arrive at a steady rate.
            let (sender, acks) = mpsc::channel::<PushAck>();
            scope.spawn(move || acks.into_iter().for_each(|ack| _ = ack.wait().unwrap()));
            while step(ticks) || ticks == 0 {
                ticks += 1;
                sleep((TICK * ticks).saturating_sub(start.elapsed()));
                let due = start + TICK * ticks - self.start;
                sender.send(queue.job(format!("{:JOB_BYTES$}", due.as_micros())).push()).unwrap();
            }
        });
        while self.latencies.lock().len() < ticks as usize {
            sleep(TICK);
        }
        let [p50, p99] = percentiles(std::mem::take(&mut *self.latencies.lock()));
        format!("{p50:.0} / {p99:.0} µs")
    }
}

fn run_outage(count: usize, dir: &str) {
    let broker = Broker::open(dir).unwrap();
    let queue = broker.queue("hooks").unwrap();
    let seen = Observed { start: Instant::now(), latencies: Mutex::default(), parked: AtomicUsize::new(0) };
    let ticks = if is_test() { 10 } else { 15_000 };
    thread::scope(|scope| {
        scope.spawn(|| queue.work(workers(), |job| seen.handle(job)).unwrap());
        let alone = seen.latencies_while(&queue, |tick| tick < ticks);
        let heap_before = allocator::bytes_in_use();
        // Another handle takes its send buffers with it.
        broker.queue("hooks").unwrap().push_all(vec![[b'x'; JOB_BYTES]; count]).unwrap().wait().unwrap();
        seen.latencies_while(&queue, |_| false);
        let failing = seen.latencies_while(&queue, |_| seen.parked.load(Relaxed) < count);
        let least_heap = AtomicUsize::new(usize::MAX); // without that of a background task
        let waiting = seen.latencies_while(&queue, |tick| {
            least_heap.fetch_min(allocator::bytes_in_use(), Relaxed);
            tick < ticks
        });
        let heap = least_heap.into_inner().saturating_sub(heap_before) / count;
        println!(
            "p50 / p99 {alone} alone, {failing} during retries, {waiting} while they wait; {heap} bytes of heap each"
        );
    });
}
