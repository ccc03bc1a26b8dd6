//! Tests of an hour that has more scheduled records than fit in memory.

use std::time::Duration;

use super::id::ScheduledId;
use super::schedule::topic_config;
use crate::broker::Broker;
use crate::client_types::ProducerRecord;
use crate::config::{BrokerConfig, ProducerConfig, TopicConfig};
use crate::search_size::search_size;
use crate::simulation::{Background, SimulatedDisk};
use crate::topic::SCHEDULE_TOPIC;
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

fn run_timers(broker: &Broker) {
    for _ in 0..200 {
        Background::of(broker).run_timers();
    }
}

/// Returns the timestamps of all records in topic `t`.
fn sent_timestamps(broker: &Broker) -> Vec<Timestamp> {
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let (mut offset, mut found): (Offset, _) = (0, Vec::new());
    while offset < partition.high_watermark().unwrap() {
        let records = partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| record.timestamp()));
        offset = records.next_offset();
    }
    found
}

#[test]
fn scheduled_records_stay_in_order_beyond_the_memory_limit() {
    let count: i64 = search_size(700, 2000);
    for is_reopened in [false, true] {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let mut broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        broker.engine().schedule.set_max_entries_in_memory(150);
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let start = disk.clock().timestamp() + 1000;
        let add = |number: i64| {
            let at = start + number * 7919 % count;
            let ack = producer.schedule(ProducerRecord::new("t", "v"), at).unwrap();
            (at, ack.wait().unwrap())
        };
        let ids: Vec<_> = (0..count).map(add).collect();
        run_timers(&broker);
        let (cancelled, kept): (Vec<_>, Vec<_>) = ids.into_iter().partition(|(at, _)| at % 10 == 0);
        assert!(cancelled.iter().all(|(_, id)| broker.cancel_scheduled(*id).unwrap()));
        drop(producer);
        if is_reopened {
            assert_eq!(*broker.topic(SCHEDULE_TOPIC).unwrap().config(), topic_config());
            broker.close().unwrap();
            broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
            assert_eq!(
                *broker.topic(SCHEDULE_TOPIC).unwrap().config(),
                topic_config(),
                "the settings are unchanged after reopening"
            );
            broker.engine().schedule.set_max_entries_in_memory(150);
        }
        disk.clock().advance(Duration::from_millis(1500));
        run_timers(&broker);
        disk.clock().advance(Duration::from_secs(2));
        run_timers(&broker);
        let mut expected: Vec<_> = kept.into_iter().map(|(at, _)| at).collect();
        expected.sort_unstable();
        assert_eq!(sent_timestamps(&broker), expected);
    }
}

/// Sets the clock back, and schedules more records than fit in memory for a time that the wheel has already passed.
/// Returns their ids. One record was sent before.
fn fill_index_with_late_records(disk: &SimulatedDisk, broker: &Broker) -> Vec<ScheduledId> {
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    broker.engine().schedule.set_max_entries_in_memory(5);
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let schedule = |value: &[u8], at| producer.schedule(ProducerRecord::new("t", value), at).unwrap().wait().unwrap();
    schedule(b"v", disk.clock().timestamp() + 100_000);
    disk.clock().advance(Duration::from_secs(100));
    run_timers(broker);
    disk.clock().set_wall_clock(-60_000);
    disk.clock().advance(Duration::from_secs(1));
    run_timers(broker);
    // The records are large, so that the wheel needs several fetches for them.
    let (value, start) = (vec![7; 200_000], disk.clock().timestamp() + 10_000);
    (0..20).map(|number| schedule(&value, start + number)).collect()
}

#[test]
fn cancellation_after_more_late_records_than_fit_in_memory_takes_effect() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let mut ids = fill_index_with_late_records(&disk, &broker);
    for index in [19, 10, 0] {
        assert!(broker.cancel_scheduled(ids.remove(index)).unwrap());
    }
    disk.clock().advance(Duration::from_secs(20));
    run_timers(&broker);
    assert_eq!(sent_timestamps(&broker)[1..], ids.iter().map(ScheduledId::at).collect::<Vec<_>>());
}

#[test]
fn wheel_resumes_when_the_late_records_that_fill_its_index_become_due() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let mut ids = fill_index_with_late_records(&disk, &broker);
    disk.clock().advance(Duration::from_secs(1));
    run_timers(&broker);
    assert_eq!(sent_timestamps(&broker).len(), 1);
    assert!(broker.cancel_scheduled(ids.remove(0)).unwrap());
    disk.clock().advance(Duration::from_secs(20));
    run_timers(&broker);
    assert_eq!(sent_timestamps(&broker)[1..], ids.iter().map(ScheduledId::at).collect::<Vec<_>>());
}
