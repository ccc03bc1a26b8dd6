//! Regression tests: minimized scripts that the model tests once failed on.

use std::time::Duration;

use thalweg::simulation::Survival;
use thalweg::{Broker, Compression, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::runner::compact;
use super::runner::compact::script::{Op, RecordSpec, Setup};
use super::runner::directory::Directory;
use super::runner::op::{FUTURE, PAST};
use crate::search_size::search_size;

/// Retention deletes by size first, and then by age starting from the oldest remaining segment.
#[test]
fn time_retention_applies_after_size_retention() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(1000).retention_bytes(Some(2500));
    let config = config.message_timestamp_after_max(Duration::MAX);
    broker.create_topic("t", 1, config).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for timestamp in [FUTURE, PAST, FUTURE, FUTURE] {
        let record = ProducerRecord::new("t", &[7; 800]).timestamp(timestamp);
        producer.send(record).unwrap().wait().unwrap();
    }
    broker.enforce_retention().unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    assert_eq!(partition.log_start().unwrap(), 2, "the first segment should be deleted by size, the second by age");
}

/// A sync must make records visible before it reports them as durable.
#[test]
fn flushed_records_are_visible() {
    let directory = Directory::create();
    let broker = Broker::open(directory.dir()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600)).batch_size(100)).unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    for end in 1..=search_size(3000, 20_000) {
        producer.send(ProducerRecord::new("t", &[7; 100])).unwrap().detach(); // fills a batch, so the background thread syncs it
        (0..end % 3000).for_each(|_| std::hint::spin_loop()); // vary the delay to race with that sync
        producer.flush().unwrap();
        assert_eq!(partition.high_watermark().unwrap(), end);
    }
}

/// The first open deletes the empty file of the next segment, and the second power cut brings it back.
#[test]
fn log_recovers_when_checkpoint_names_segment_newer_than_active_segment() {
    let deleted =
        |keys: &[u8]| Op::Send { records: keys.iter().map(|key| RecordSpec { key: *key, value: None }).collect() };
    let mut third = vec![RecordSpec { key: 0, value: None }; 6];
    third[1] = RecordSpec { key: 1, value: Some(0) };
    let cut = |back, seed| Op::Cut { back, survival: Survival::Some, seed };
    let ops = [
        deleted(&[0; 3]),
        Op::Compact,
        Op::Compact,
        deleted(&[0; 6]),
        Op::Compact,
        Op::Send { records: third },
        Op::Compact,
        deleted(&[0; 5]),
        Op::Send { records: vec![RecordSpec { key: 0, value: None }, RecordSpec { key: 0, value: Some(10) }] },
        Op::Compact,
        cut(42, 101),
        deleted(&[0]),
        Op::Compact,
        cut(0, 25),
    ];
    let (durability, compression) = (Durability::Interval, Compression::None);
    compact::run(&Setup { durability, segment_bytes: 300, compression, deletes: true }, &ops);
}
