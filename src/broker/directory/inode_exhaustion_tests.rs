//! Tests that space can be reclaimed on a file system that has run out of inodes.

use std::path::Path;
use std::time::Duration;

use crate::broker::Broker;
use crate::broker::background::threads::BackgroundMode;
use crate::client_types::ProducerRecord;
use crate::clock::SystemClock;
use crate::config::{BrokerConfig, CleanupPolicy, ConsumerConfig, ProducerConfig, TopicConfig};
use crate::error::ErrorKind;
use crate::sync::Arc;
use crate::sys::{Faults, FaultyDisk};
use crate::topic::OFFSETS_TOPIC;
use crate::types::TopicPartition;

const RECORDS: i64 = 40;

fn open(dir: &Path) -> (Broker, Arc<Faults>) {
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    // Background threads would take and free inodes at unpredictable times, and apply retention after a full disk.
    let config = BrokerConfig::new().log_cleaner_backoff(Duration::MAX);
    let clock = Arc::new(SystemClock);
    (Broker::open_configured(dir, Arc::new(disk), clock, config, BackgroundMode::Manual).unwrap(), faults)
}

/// Creates the topics `deleted` and `compacted`, each with several segments and a committed offset.
fn prepare(broker: &Broker) {
    let config = TopicConfig::new().internal_segment_bytes(1000);
    broker.engine().topics.create(OFFSETS_TOPIC, 1, config.clone()).unwrap();
    broker.create_topic("deleted", 2, config.clone()).unwrap();
    let compacted = config.cleanup_policy(CleanupPolicy::Compact).min_cleanable_dirty_ratio(0.0);
    broker.create_topic("compacted", 1, compacted).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for topic in ["deleted", "compacted"] {
        for _ in 0..RECORDS {
            let record = ProducerRecord::new(topic, &[7; 100]).key("k").partition(0);
            producer.send(record).unwrap().wait().unwrap();
        }
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        consumer.commit_sync_offsets(&[(TopicPartition::new(topic, 0), 7.into())]).unwrap();
    }
}

/// Exhausts the inodes, runs `free`, and asserts that a topic can be created afterwards.
fn assert_frees_inodes(free: impl Fn(&Broker)) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, faults) = open(dir.path());
    prepare(&broker);
    broker.flush_manually(); // seals the rolled segments
    *faults.inodes_left.lock() = Some(0);
    let create = || broker.create_topic("new", 1, TopicConfig::new());
    for _ in 0..20 {
        assert_eq!(
            create().unwrap_err().kind(),
            &ErrorKind::StorageFull,
            "topic creation must not use the reserved inodes"
        );
    }
    free(&broker);
    create().unwrap();
    broker.close().unwrap();
    *faults.inodes_left.lock() = None;
    let (broker, _) = open(dir.path());
    assert!(broker.recovery().is_whole() && broker.topic("new").is_ok(), "{}", broker.recovery());
}

#[test]
fn topic_deletion_works_without_free_inodes() {
    assert_frees_inodes(|broker| broker.delete_topic("deleted").unwrap());
}

#[test]
fn record_deletion_works_without_free_inodes() {
    assert_frees_inodes(|broker| {
        let partition = broker.partition(&TopicPartition::new("deleted", 0)).unwrap();
        assert_eq!(partition.delete_records(RECORDS).unwrap(), RECORDS);
        assert_eq!(partition.log().unwrap().size(), 0);
    });
}

#[test]
fn retention_works_without_free_inodes() {
    assert_frees_inodes(|broker| {
        // Changing the settings also creates a file.
        let config = TopicConfig::new().internal_segment_bytes(1000).retention_bytes(Some(0));
        broker.alter_topic("deleted", config).unwrap();
        assert!(broker.enforce_retention().unwrap() > 100 * RECORDS as u64);
    });
}

#[test]
fn compaction_works_without_free_inodes() {
    assert_frees_inodes(|broker| assert!(broker.compact_now().unwrap().records_removed > 0));
}
