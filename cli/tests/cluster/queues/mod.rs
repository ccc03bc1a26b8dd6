//! The queue contract. Every check in `checks` runs on an embedded broker, on thalweg's server and, if it is installed, on Apache
//! Kafka. Those in `attempts`, and the `CHECKS` of `processes`, also run behind the local socket. The others need a cluster.

mod attempts;
mod checks;
mod failover;
mod losses;
mod migration;
mod on_cluster;
mod on_server;
mod outages;
mod processes;
mod readme;
mod soak;
mod space;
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
    run_concurrently::<dyn Store>(&broker, &[checks::CHECKS, attempts::CHECKS].concat());
    broker.close().unwrap();
    // Only one process can own a directory.
    let dirs = processes::CHECKS.iter().map(|_| tempfile::tempdir().unwrap()).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        for ((name, check), dir) in processes::CHECKS.iter().zip(&dirs) {
            scope.spawn(|| check(&WorkerTarget::Owner(dir.path()), name));
        }
    });
}

#[test]
fn local_socket_meets_the_queue_contract() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    run_concurrently::<dyn Store>(&attempts::Connected(Broker::connect(dir.path()).unwrap()), attempts::CHECKS);
    let target = WorkerTarget::Directory(dir.path());
    processes::killed_worker_loses_no_job(&broker, &target);
    // The search for a crashing job belongs to the whole broker.
    processes::CHECKS.iter().for_each(|(name, check)| check(&target, name));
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
        for (name, check) in processes::CHECKS {
            scope.spawn(|| check(&WorkerTarget::Cluster(address), name));
        }
        run_concurrently::<dyn Store>(&cluster, checks::CHECKS);
        run_concurrently::<dyn Store>(&cluster, attempts::CHECKS);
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
