//! The response times and the memory of `thalweg ui` on a large directory, while its application runs and after it has closed.
//!
//! `cargo bench --manifest-path cli/Cargo.toml --bench ui`. The memory is reported on Linux only.

#![expect(clippy::unwrap_used, reason = "a panic is how a benchmark fails")]

#[path = "../tests/ui/client.rs"]
mod client;

use std::time::{Duration, Instant};

use client::{Ui, between, next_link};
use thalweg::queue::{End, JobId, QueueConfig};
use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

const WAITING_JOBS: usize = 1_000_000;
const DEAD_LETTERS: usize = 100_000;
const RETRYING_JOBS: usize = 50_000;
const PARTITIONS: i32 = 10_000;
const REQUESTS: usize = 21;

fn main() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let [dead, waiting] = fill_queue(&broker);
    fill_topic(&broker);
    let paths = [
        "/".to_owned(),
        "/topics".to_owned(),
        "/queues/mails".to_owned(),
        "/queues/mails?after=10000_1100000_0".to_owned(),
        "/queues/mails?state=retrying".to_owned(),
        "/queues/mails?state=dead".to_owned(),
        "/queues/mails?state=dead&after=0_100_0".to_owned(),
        format!("/queues/mails/jobs/{dead}"),
        format!("/queues/mails/jobs/{waiting}"),
        "/topics/mails".to_owned(),
        "/topics/mails?from=1h+ago".to_owned(),
        "/topics/mails?text=absent".to_owned(),
        "/topics/wide".to_owned(),
        "/topics/wide?text=absent".to_owned(),
        "/topics/wide?tab=partitions&page=150".to_owned(),
        "/groups/billing".to_owned(),
        "/groups/billing/reset?to=end".to_owned(),
        "/groups/billing/reset?to=1h+ago".to_owned(),
    ];
    measure("application running", dir.path(), &paths);
    broker.close().unwrap();
    measure("directory closed", dir.path(), &paths);
}

/// Returns the last dead job and the last waiting one.
fn fill_queue(broker: &Broker) -> [JobId; 2] {
    let queue = broker.queue_with("mails", QueueConfig::new().retry_backoff(Duration::from_secs(3600))).unwrap();
    let push = |count: usize| {
        let jobs =
            (1..count).map(|number| format!(r#"{{"to":"customer-{number}@example.com","text":"{}"}}"#, "x".repeat(50)));
        queue.push_all(jobs).unwrap().wait().unwrap();
        queue.job("last").push().wait().unwrap().id
    };
    let dead = push(DEAD_LETTERS);
    queue.work_until_empty(1, |_| End::Reject("550 no such mailbox".to_owned())).unwrap();
    push(RETRYING_JOBS);
    queue.run_due(|_| Err::<(), _>("421 try again later")).unwrap();
    [dead, push(WAITING_JOBS)]
}

fn fill_topic(broker: &Broker) {
    broker.create_topic("wide", PARTITIONS, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let records = (0..10 * PARTITIONS).map(|number| ProducerRecord::new("wide", "two pears").partition(number / 10));
    producer.send_all(records).unwrap().wait().unwrap();
    let offsets: Vec<_> = (0..PARTITIONS).map(|number| (TopicPartition::new("wide", number), 5.into())).collect();
    broker.alter_group_offsets("billing", &offsets).unwrap();
}

fn measure(title: &str, directory: &std::path::Path, paths: &[String]) {
    let started = Instant::now();
    let first = Ui::start(directory, &["--max-wait", "3s"]);
    first.page("/");
    println!("\n{title}: first page after {:.0?}", started.elapsed());
    first.page_with("/", "data-row=\"mails\"");
    println!("{title}: queues after {:.0?}", started.elapsed());
    drop(first);
    let started = Instant::now();
    let ui = Ui::start(directory, &[]);
    println!(
        "{title}: all figures after {:.0?}\n{:>8} {:>8} {:>8}  ms",
        started.elapsed(),
        "first",
        "median",
        "slowest"
    );
    for path in paths {
        let request = |_| {
            let started = Instant::now();
            let page = ui.page(path);
            assert!(!page.contains("notice error"), "{path}: {page}");
            started.elapsed().as_secs_f64() * 1e3
        };
        let mut times: Vec<_> = (0..REQUESTS).map(request).collect();
        let first = times[0];
        times.sort_by(f64::total_cmp);
        println!("{first:8.1} {:8.1} {:8.1}  {path}", times[REQUESTS / 2], times[REQUESTS - 1]);
    }
    let steps = std::iter::successors(Some("/topics/mails?text=absent".to_owned()), |path| next_link(&ui.page(path)));
    println!("searching all jobs takes {} requests", steps.count());
    if let Ok(status) = std::fs::read_to_string(format!("/proc/{}/status", ui.process.0.id())) {
        println!("memory without mapped files: {}", between(&status, "RssAnon:", "\n")[0].trim());
    }
}
