//! Two conditions of a large log: a restart after a kill, and a consumer that catches up from the disk.
//!
//! A queue grows to each size in `THALWEG_BENCH_LOG_GIB`, which is `1 10` by default. The arguments `restart` and `cold` select one part.
//!
//! - **restart** kills a process that pushes jobs in a loop, and measures the time from the start of the open to the first
//!   acknowledged push. With a worker, the process uses the journal.
//! - **cold** evicts the log from the page cache. A consumer then reads it during 2,000 durable pushes a second to another queue. The
//!   baseline is a sequential `read` of the same files during the same pushes.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

mod support;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::fs::{Advice, fadvise};
use support::{directory, flush_page_cache, size};
use thalweg::queue::{Queue, QueueConfig};
use thalweg::{Broker, ConsumerConfig, Durability, ProducerConfig, ProducerRecord, TopicPartition};

const QUEUE: &str = "jobs";
const JOB: [u8; 1000] = [7; 1000];
const PUSHES_AHEAD: usize = 100;
const PUSH_INTERVAL: Duration = Duration::from_micros(500);

/// The argument that makes the process run [`push_until_killed`]. The index of a load and the data directory follow it.
const CHILD: &str = "--push-until-killed";

/// The name, the durability, and whether a worker runs.
const LOADS: [(&str, Durability, bool); 3] = [
    ("Fsync", Durability::Fsync, false),
    ("Fsync with a worker", Durability::Fsync, true),
    ("Os", Durability::Os, false),
];

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [flag, load, dir] = &arguments[..]
        && flag == CHILD
    {
        push_until_killed(load.parse().unwrap(), Path::new(dir));
    }
    let is_skipped_for = |other: &str| arguments.iter().any(|argument| argument == other);
    let sizes = env::var("THALWEG_BENCH_LOG_GIB").unwrap_or_else(|_| size("1 10", "0.001").to_owned());
    let dir = directory();
    for gibibytes in sizes.split_whitespace() {
        let bytes = (gibibytes.parse::<f64>().unwrap() * f64::from(1 << 30)) as u64;
        grow(dir.path(), bytes);
        println!("{gibibytes} GiB");
        if !is_skipped_for("restart") {
            compare_cold_reads(dir.path());
        }
        if !is_skipped_for("cold") {
            (0..LOADS.len()).for_each(|load| measure_restarts(load, dir.path(), bytes));
        }
    }
}

fn open_queue(broker: &Broker, durability: Durability) -> Queue {
    broker.queue_with(QUEUE, QueueConfig::new().durability(durability)).unwrap()
}

fn grow(dir: &Path, bytes: u64) {
    let broker = Broker::open(dir).unwrap();
    open_queue(&broker, Durability::Os);
    let (log, producer) = (broker.partition(&TopicPartition::new(QUEUE, 0)), broker.producer(ProducerConfig::new()));
    let (log, producer) = (log.unwrap(), producer.unwrap());
    while log.size().unwrap() < bytes {
        (0..1000).for_each(|_| producer.send(ProducerRecord::new(QUEUE, &JOB)).unwrap().detach());
    }
    producer.close().unwrap();
    broker.close().unwrap();
    flush_page_cache();
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints a line after the first acknowledgement. In mode `Os`, pauses keep the rate near that of the disk.
fn push_until_killed(load: usize, dir: &Path) -> ! {
    let ((_, durability, has_worker), broker) = (LOADS[load], Broker::open(dir).unwrap());
    let queue = open_queue(&broker, durability);
    queue.push(JOB).unwrap().wait().unwrap();
    println!("pushed");
    thread::scope(|scope| {
        if has_worker {
            scope.spawn(|| {
                loop {
                    if let Some(job) = queue.take(Duration::from_secs(1)).unwrap() {
                        job.accept().wait().unwrap();
                    }
                }
            });
        }
        loop {
            let acks: Vec<_> = (0..PUSHES_AHEAD).map(|_| queue.push(JOB).unwrap()).collect();
            acks.into_iter().for_each(|ack| _ = ack.wait().unwrap());
            if durability == Durability::Os {
                thread::sleep(PUSH_INTERVAL);
            }
        }
    })
}

/// After each restart, the oldest jobs are deleted until about `bytes` remain.
fn measure_restarts(load: usize, dir: &Path, bytes: u64) {
    let (name, durability, _) = LOADS[load];
    let restart = |run: u32| {
        let mut child = Command::new(env::current_exe().unwrap());
        let mut child = child.arg(CHILD).arg(load.to_string()).arg(dir).stdout(Stdio::piped()).spawn().unwrap();
        assert!(BufReader::new(child.stdout.take().unwrap()).lines().next().is_some());
        thread::sleep(Duration::from_millis(size(1500, 20) + 130 * u64::from(run)));
        child.kill().unwrap();
        child.wait().unwrap();
        let began = Instant::now();
        let broker = Broker::open(dir).unwrap();
        open_queue(&broker, durability).push(JOB).unwrap().wait().unwrap();
        let millis = began.elapsed().as_secs_f64() * 1e3;
        let log = broker.partition(&TopicPartition::new(QUEUE, 0)).unwrap();
        log.delete_records((log.high_watermark().unwrap() - bytes as i64 / JOB.len() as i64).max(0)).unwrap();
        broker.close().unwrap();
        millis
    };
    let times: Vec<_> = (0..size(5, 1)).map(restart).collect();
    let longest = times.iter().copied().fold(0.0, f64::max);
    println!("  restart, {name}: median {:.0} ms, longest {longest:.0} ms", median(times));
}

fn compare_cold_reads(dir: &Path) {
    let runs: Vec<_> = (0..size(3, 1)).map(|_| [consume, read_files].map(|read| read_cold(dir, read))).collect();
    let both = |part: usize| [0, 1].map(|side| median(runs.iter().map(|pair| pair[side][part]).collect()));
    let ([rate, bare_rate], [p99, bare_p99]) = (both(0), both(1));
    let ratio = median(runs.iter().map(|[ours, bare]| ours[0] / bare[0]).collect());
    println!(
        "  cold, consumer / read: {rate:.0} / {bare_rate:.0} MB/s, ratio {ratio:.2}; push p99 {p99:.2} / {bare_p99:.2} ms"
    );
}

/// Returns the rate of `read` in MB/s, and the 99th percentile of the pushes in milliseconds, from the times at which they were due.
fn read_cold(dir: &Path, read: fn(&Broker, &Path)) -> [f64; 2] {
    let broker = Broker::open(dir).unwrap();
    let (other, mut bytes) = (broker.queue("other").unwrap(), 0);
    for file in segments(dir).iter().map(|path| File::open(path).unwrap()) {
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        bytes += file.metadata().unwrap().len();
    }
    let (is_over, (sender, receiver), began) = (AtomicBool::new(false), mpsc::channel(), Instant::now());
    let (is_over, other) = (&is_over, &other);
    let push = move || {
        for due in (0..).map(|number| began + PUSH_INTERVAL * number) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            sender.send((due, other.push(JOB).unwrap())).unwrap();
            if is_over.load(Ordering::Relaxed) {
                return;
            }
        }
    };
    let (time, mut latencies) = thread::scope(|scope| {
        scope.spawn(push);
        let wait = |(due, ack): (Instant, thalweg::Ack)| ack.wait().map(|_| due.elapsed()).unwrap();
        let waiter = scope.spawn(move || receiver.into_iter().map(wait).collect::<Vec<_>>());
        read(&broker, dir);
        is_over.store(true, Ordering::Relaxed);
        (began.elapsed(), waiter.join().unwrap())
    });
    broker.close().unwrap();
    latencies.sort_unstable();
    [bytes as f64 / 1e6 / time.as_secs_f64(), latencies[(latencies.len() - 1) * 99 / 100].as_secs_f64() * 1e3]
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join(format!("{QUEUE}-0"))).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    paths.sort_unstable();
    paths
}

fn consume(broker: &Broker, _: &Path) {
    let name = TopicPartition::new(QUEUE, 0);
    let (log, mut consumer) = (broker.partition(&name).unwrap(), broker.consumer(ConsumerConfig::new()).unwrap());
    consumer.assign(std::slice::from_ref(&name)).unwrap();
    consumer.seek(&name, log.log_start().unwrap()).unwrap();
    let mut left = log.log_end().unwrap() - log.log_start().unwrap();
    while left > 0 {
        for record in consumer.poll(Duration::from_secs(1)).unwrap().iter() {
            assert_eq!(record.value().map(<[u8]>::len), Some(JOB.len()));
            left -= 1;
        }
    }
}

fn read_files(_: &Broker, dir: &Path) {
    let mut buffer = vec![0; 1 << 20];
    for mut file in segments(dir).iter().map(|path| File::open(path).unwrap()) {
        while file.read(&mut buffer).unwrap() > 0 {}
    }
}
