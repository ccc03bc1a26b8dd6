//! Records that are deleted or skipped before the application has finished with them.

mod groups;
mod queues;
mod spools;
mod truth;

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::simulation::Background;
use thalweg::{Broker, ProducerRecord, TopicConfig};

use crate::jobs::world::{DAY, World};
use crate::support::{no_fsync, producer, tp};

/// Opens a broker with the topic `t`, which has one partition.
fn world_with(topic: TopicConfig) -> World {
    let w = World::new();
    w.broker.create_topic("t", 1, topic).unwrap();
    w
}

/// A topic that keeps its records for a day, which is shorter than the life of an idle group's offsets.
fn one_day() -> TopicConfig {
    no_fsync().retention(Some(DAY))
}

/// Sends `count` records of 100 bytes to `t-0`, each in its own batch.
fn send(broker: &Broker, count: usize) {
    let producer = producer(broker);
    for _ in 0..count {
        producer.send(ProducerRecord::new("t", &[7; 100]).partition(0)).unwrap().wait().unwrap();
    }
}

fn commit(broker: &Broker, group: &str, offset: i64) {
    broker.alter_group_offsets(group, &[(tp(0), offset.into())]).unwrap();
}

/// Lets `time` pass, and runs all periodic tasks.
fn pass(w: &World, time: Duration) {
    w.advance(time);
    Background::of(&w.broker).run().unwrap();
}

/// Returns `topic/group`, the cause and the count of all missed records.
fn missed(broker: &Broker) -> Vec<(String, MissCause, u64)> {
    let stats = broker.stats();
    assert_eq!(stats.missed_record_count, stats.missed_records.iter().map(|missed| missed.count).sum::<u64>());
    let entries = stats.missed_records.into_iter();
    entries.map(|it| (format!("{}/{}", it.topic, it.group.unwrap_or_default()), it.cause, it.count)).collect()
}

fn entry(topic_and_group: &str, cause: MissCause, count: u64) -> (String, MissCause, u64) {
    (topic_and_group.to_owned(), cause, count)
}

#[track_caller]
fn assert_one_warning(warnings: &[String], parts: &[&str]) {
    assert!(warnings.len() == 1 && parts.iter().all(|part| warnings[0].contains(part)), "{warnings:#?}");
}
