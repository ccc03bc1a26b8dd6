//! The rate and the memory of a queue on Apache Kafka, compared with a plain `rdkafka` consumer.
//!
//! ```text
//! cargo bench -p thalweg-cli --bench cluster_queue
//! ```
//!
//! Kafka runs on the same machine: see `tests/kafka/README.md`. Each side runs in a process of its own, and is timed from its first
//! record on. The consumer waits for a commit after every 32 records.

#![expect(clippy::unwrap_used, reason = "a panic is how a benchmark fails")]
#![expect(clippy::print_stdout, reason = "prints the benchmark's results")]

#[path = "../tests/kafka/mod.rs"]
mod kafka;

use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kafka::Kafka;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use thalweg::kafka::Cluster;

const ROUNDS: usize = 5;
const WORKERS: usize = 32;
const JOBS_PER_ROUND: usize = 200_000;
const JOB: [u8; 100] = [b'x'; 100];

fn main() {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [side, address, topic] if side == "queue" => report(work(address, topic)),
        [side, address, topic] if side == "consumer" => report(consume(address, topic)),
        [argument] if argument == "--bench" => Kafka::start().iter().for_each(|kafka| compare(&kafka.address())),
        _ => {}
    }
}

fn compare(address: &str) {
    let fill = |topic: &str, jobs: usize| {
        let queue = Cluster::connect(address).unwrap().queue(topic).unwrap();
        (0..jobs / 10_000)
            .for_each(|_| drop(queue.push_all(std::iter::repeat_n(JOB, 10_000)).unwrap().wait().unwrap()));
    };
    let run = |side: &str, topic: &str| -> (u64, u64) {
        let output = Command::new(std::env::current_exe().unwrap()).args([side, address, topic]).output().unwrap();
        let (rate, memory) = str::from_utf8(&output.stdout).unwrap().trim().split_once(' ').unwrap();
        (rate.parse().unwrap(), memory.parse().unwrap())
    };
    let mut rounds = [Vec::new(), Vec::new()];
    for topic in (0..ROUNDS).map(|round| format!("jobs-{round}")) {
        fill(&topic, JOBS_PER_ROUND);
        rounds[0].push(run("queue", &topic));
        rounds[1].push(run("consumer", &topic));
    }
    let [(queue, memory), (consumer, _)] = rounds.map(|mut rounds| *rounds.select_nth_unstable(ROUNDS / 2).1);
    println!(
        "jobs per second, median of {ROUNDS} rounds: queue {queue}, consumer {consumer}, ratio {}%",
        100 * queue / consumer
    );
    fill("backlog", 10 * JOBS_PER_ROUND);
    println!(
        "peak memory: {memory} KiB with a backlog of {JOBS_PER_ROUND}, {} KiB with ten times as many",
        run("queue", "backlog").1
    );
}

/// Prints the rate, and the peak resident memory in KiB if the system reports it.
fn report(time: Duration) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    println!("{:.0} {}", JOBS_PER_ROUND as f64 / time.as_secs_f64(), peak.unwrap_or("0"));
}

fn work(address: &str, topic: &str) -> Duration {
    let queue = Cluster::connect(address).unwrap().queue(topic).unwrap();
    let (count, began, time) = (AtomicUsize::new(1), OnceLock::new(), OnceLock::new());
    let handler = |_: &_| {
        let began = began.get_or_init(Instant::now);
        if count.fetch_add(1, Ordering::Relaxed) == JOBS_PER_ROUND {
            time.set(began.elapsed()).unwrap();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| queue.work(WORKERS, handler).unwrap());
        let time = *time.wait();
        queue.close(Duration::from_secs(10)).unwrap();
        time
    })
}

fn consume(address: &str, topic: &str) -> Duration {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", address)
        .set("group.id", format!("plain-{topic}"))
        .set("fetch.queue.backoff.ms", "10");
    let consumer: BaseConsumer =
        config.set("enable.auto.commit", "false").set("auto.offset.reset", "earliest").create().unwrap();
    consumer.subscribe(&[topic]).unwrap();
    let began = OnceLock::new();
    for (count, message) in (1..=JOBS_PER_ROUND).zip(consumer.iter()) {
        began.get_or_init(Instant::now);
        if count % WORKERS == 0 {
            consumer.commit_message(&message.unwrap(), CommitMode::Sync).unwrap();
        }
    }
    began.wait().elapsed()
}
