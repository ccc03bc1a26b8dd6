//! Costs that appear only at one size.

use std::sync::Arc;

use thalweg::simulation::SimulatedDisk;
use thalweg::{Broker, CleanupPolicy, ProducerRecord, TopicConfig, TopicPartition};

use crate::meter::{Count, DiskMeter};
use crate::workload::{broker_config, is_accepted};

fn open(directory: &tempfile::TempDir, limit: Option<u64>, topic: TopicConfig) -> Broker {
    let disk = SimulatedDisk::new();
    disk.set_observer(Some(Arc::new(DiskMeter)));
    let broker = disk.open_broker(directory.path(), broker_config().store_max_bytes(limit)).unwrap();
    broker.create_topic("t", 1, topic).unwrap();
    broker
}

#[test]
fn large_durable_records_are_written_once() {
    for len in [16 << 10, 64 << 10] {
        let directory = tempfile::tempdir().unwrap();
        let broker = open(&directory, None, TopicConfig::new());
        let (mut writer, before) =
            (broker.partition_writer(&TopicPartition::new("t", 0)).unwrap(), Count::WrittenBytes.total());
        for _ in 0..100 {
            writer.append(ProducerRecord::new("t", &vec![7; len])).unwrap();
        }
        let written = Count::WrittenBytes.total() - before;
        assert!(written < 110 * len as u64, "100 records of {len} bytes write {written}");
    }
}

/// Fills a table, and then writes `count` keys, for each of which it deletes the oldest ones until there is room. Returns the number of
/// deleted keys, and how many times the table was read meanwhile.
fn replace_keys_of_full_table(count: u32, len_of: fn(u32) -> usize) -> (u32, u64) {
    const LIMIT: u64 = 16 << 20;
    let directory = tempfile::tempdir().unwrap();
    let broker = open(&directory, Some(LIMIT), TopicConfig::new().cleanup_policy(CleanupPolicy::Compact));
    let mut writer = broker.partition_writer(&TopicPartition::new("t", 0)).unwrap();
    let mut send = |key: u32, is_tombstone: bool| {
        let (value, key) = (vec![7; len_of(key)], key.to_string());
        let record = if is_tombstone {
            ProducerRecord::tombstone("t", &key)
        } else {
            ProducerRecord::new("t", &value).key(&key)
        };
        is_accepted(writer.append(record).map(drop))
    };
    let full = (0..).find(|key| !send(*key, false)).unwrap();
    let (mut oldest, before) = (0, Count::ReadBytes.total());
    for key in full..full + count {
        while !send(key, false) {
            assert!(send(oldest, true));
            oldest += 1;
        }
        assert!(broker.stats().bytes < LIMIT + LIMIT / 32);
    }
    (oldest, (Count::ReadBytes.total() - before) / LIMIT)
}

#[test]
fn full_table_is_not_compacted_for_each_key_that_makes_room() {
    let (deleted, reads) = replace_keys_of_full_table(500, |_| 1000);
    assert!(deleted < 600 && reads < 10, "{deleted} deleted keys, and {reads} reads of the table");
}

#[test]
fn full_table_is_not_compacted_for_each_small_key_that_makes_room() {
    let (deleted, reads) = replace_keys_of_full_table(35, |key| if key < 2000 { 50 } else { 8000 });
    assert!(reads < u64::from(deleted) / 10, "{deleted} deleted keys, and {reads} reads of the table");
}
