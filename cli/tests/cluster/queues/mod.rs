//! The queue contract. Every check in `checks` runs on an embedded broker, on thalweg's server and, if it is installed, on Apache
//! Kafka. The `CHECKS` of `on_cluster` and `migration` and the checks in `processes` run on the last two. Of `processes`, only the
//! killed worker and the job that crashes its process also run on a directory.

mod checks;
mod migration;
mod on_cluster;
mod on_server;
mod processes;
mod soak;
mod truncation;
mod upgrade;

use std::path::Path;
use std::time::{Duration, Instant};

use processes::WorkerTarget;
use thalweg::kafka::Cluster;
use thalweg::queue::{Delivery, Queue, QueueConfig};
use thalweg::{AutoOffsetReset, Broker, ConsumedRecord, ConsumerConfig, Store, TopicPartition};

use crate::kafka::Kafka;

const TIMEOUT: Duration = Duration::from_secs(90);

/// The name of a check's queue, and the check.
type Check<S> = (&'static str, fn(&S, &str));

#[test]
fn embedded_broker_meets_the_queue_contract() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    run_concurrently::<dyn Store>(&broker, checks::CHECKS);
    processes::killed_worker_loses_no_job(&broker, &WorkerTarget::Directory(dir.path()));
    broker.close().unwrap();
    processes::job_that_crashes_its_process_dies_alone(&WorkerTarget::Owner(dir.path()), "poison");
}

#[test]
fn thalweg_server_meets_the_queue_contract() {
    let server = thalweg::testing::server().unwrap();
    check_cluster(&server.bootstrap_servers().to_string());
}

#[test]
fn apache_kafka_meets_the_queue_contract() {
    let Some(kafka) = Kafka::start() else { return };
    check_cluster(&kafka.address());
}

fn check_cluster(address: &str) {
    let cluster = Cluster::connect(address).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| run_concurrently(address, processes::CLUSTER_CHECKS));
        run_concurrently::<dyn Store>(&cluster, checks::CHECKS);
        run_concurrently(&cluster, on_cluster::CHECKS);
        run_concurrently(address, migration::CHECKS);
    });
}

/// Runs the checks at the same time, because they mostly wait.
fn run_concurrently<S: Sync + ?Sized>(store: &S, checks: &[Check<S>]) {
    let failed: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = checks.iter().map(|(name, check)| (name, scope.spawn(|| check(store, name)))).collect();
        threads.into_iter().filter_map(|(name, thread)| thread.join().is_err().then_some(name)).collect()
    });
    assert!(failed.is_empty(), "{failed:?}");
}

/// Replaces the directory `to` with a copy of `from`.
fn copy_directory(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()));
        } else if entry.path().is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn config() -> QueueConfig {
    QueueConfig::new().retry_backoff(Duration::ZERO)
}

#[track_caller]
fn take(queue: &Queue) -> Delivery {
    queue.take(TIMEOUT).unwrap().expect("no job arrived")
}

/// Asserts that no job is left, after the queue has delivered one.
#[track_caller]
fn assert_drained(queue: &Queue) {
    let job = queue.take(Duration::from_secs(1)).unwrap();
    assert!(job.is_none(), "{:?}", job.map(|job| job.text().into_owned()));
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Waits for the first dead letter of a queue.
fn dead_letter(store: &dyn Store, queue: &str) -> ConsumedRecord {
    let topic = format!("dlq.{queue}");
    wait_until("the dead-letter topic", || store.topic(&topic).is_ok());
    let mut consumer = store.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
    consumer.assign(&[TopicPartition::new(topic, 0)]).unwrap();
    let mut letter = None;
    wait_until("a dead letter", || {
        letter = consumer.poll(Duration::from_millis(200)).unwrap().iter().next().map(ConsumedRecord::from);
        letter.is_some()
    });
    letter.unwrap()
}

#[track_caller]
fn header(record: &ConsumedRecord, name: &str) -> String {
    let (_, value) = record.headers.iter().find(|(key, _)| key == name).unwrap_or_else(|| panic!("no header {name}"));
    String::from_utf8(value.clone().unwrap()).unwrap()
}
