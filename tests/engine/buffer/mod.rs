//! A partition as a buffer or a write-ahead log.

mod release;
mod retention_groups;
mod room;
mod sync;

use std::sync::Arc;

use thalweg::simulation::Background;
use thalweg::{Broker, Partition, ProducerRecord, TopicConfig};

use crate::jobs::world::World;
use crate::support::tp;

/// Opens a broker with the topic `t`, which has one partition.
fn world_with(topic: TopicConfig) -> World {
    let w = World::new();
    w.broker.create_topic("t", 1, topic).unwrap();
    w
}

fn log(broker: &Broker) -> Arc<Partition> {
    broker.partition(&tp(0)).unwrap()
}

/// Appends `count` records of 1000 bytes, each in its own batch.
fn append(broker: &Broker, count: usize) {
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    for _ in 0..count {
        writer.append_batch([ProducerRecord::new("t", &[7; 1000])]).unwrap();
    }
}

/// Appends records of 1000 bytes until the store refuses one, and returns the error.
fn fill(broker: &Broker) -> thalweg::Error {
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    (0..10_000).find_map(|_| writer.append_batch([ProducerRecord::new("t", &[7; 1000])]).err()).unwrap()
}

/// Runs the periodic tasks, and returns the log start.
fn start_after_maintenance(broker: &Broker) -> i64 {
    Background::of(broker).run().unwrap();
    log(broker).log_start().unwrap()
}
