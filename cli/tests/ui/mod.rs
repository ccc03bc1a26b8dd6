//! Tests of `thalweg ui`. The application is a broker in the test's process.

mod access;
mod agreement;
mod browser;
pub(crate) mod client;
mod directory;
mod outage;
mod pages;
#[cfg(unix)]
mod proxy;
mod webdriver;

use std::time::Duration;

use thalweg::queue::{JobId, Queue};
use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

fn application() -> (tempfile::TempDir, Broker) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    (dir, broker)
}

#[track_caller]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Pushes a job and rejects it, and waits until it is a dead letter. No other job may be waiting.
fn kill_job(queue: &Queue, payload: impl AsRef<[u8]>, reason: &str) -> JobId {
    let id = queue.job(payload).push().wait().unwrap().id;
    queue.take(Duration::from_secs(30)).unwrap().unwrap().reject(reason).wait().unwrap();
    queue.finished(id).wait().unwrap();
    id
}

/// Creates the topic `orders` with two partitions of `count` records each, which the group `billing` has read.
fn fill_orders(broker: &Broker, count: i64) {
    broker.create_topic("orders", 2, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..2 * count {
        let (key, value) = (format!("customer-{}", number % 7), format!(r#"{{"order":{number},"item":"pears"}}"#));
        producer.send(ProducerRecord::new("orders", &value).key(&key).partition((number % 2) as i32)).unwrap().detach();
    }
    producer.close().unwrap();
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing")).unwrap();
    consumer.commit_sync_offsets(&[0, 1].map(|number| (TopicPartition::new("orders", number), count.into()))).unwrap();
}

fn committed(broker: &Broker, group: &str) -> Vec<i64> {
    broker.group(group).unwrap().offsets.iter().map(|offset| offset.committed.as_ref().unwrap().offset()).collect()
}
