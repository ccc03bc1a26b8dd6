//! Changes at chosen points of a cut.

use std::path::Path;

use super::FetchOptions;
use crate::broker::Broker;
use crate::client_types::ProducerRecord;
use crate::config::{BrokerConfig, CleanupPolicy, ProducerConfig, TopicConfig};
use crate::log::{CutInstant, DeletedSegments};
use crate::queue::QueueConfig;
use crate::sync::Arc;
use crate::sys::{Fault, OperationKind, SimulatedDisk};
use crate::types::{Durability, Offset, ReadMode, TopicPartition};

fn small() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os).internal_segment_bytes(500)
}

fn send(broker: &Broker, topic: &str, value: &str) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for _ in 0..30 {
        producer.send(ProducerRecord::new(topic, value).key("k").partition(0)).unwrap().wait().unwrap();
    }
}

fn records(broker: &Broker, topic: &str) -> Vec<(Offset, Vec<u8>)> {
    let partition = broker.partition(&TopicPartition::new(topic, 0)).unwrap();
    let (mut offset, mut found) = (partition.log_start().unwrap(), Vec::new());
    while offset < partition.high_watermark().unwrap() {
        let records = partition.fetch(offset, &FetchOptions::new()).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| (record.offset(), record.value().unwrap().to_vec())));
        offset = records.next_offset();
    }
    found
}

fn open(disk: &SimulatedDisk, dir: &Path, mode: ReadMode) -> Broker {
    disk.open_broker(dir, BrokerConfig::new().read_mode(mode)).unwrap()
}

/// Small appends in mode `os` go through a memory map, where the file system allows it.
#[test]
fn change_before_the_collection_is_in_the_cut_only_if_it_precedes_the_instant() {
    let changes: [fn(&Broker); 4] = [
        |broker| send(broker, "t", "new"),
        |broker| _ = broker.partition(&TopicPartition::new("t", 0)).unwrap().delete_records(60).unwrap(),
        |broker| assert!(0 < broker.compact_now().unwrap().records_removed),
        |broker| broker.delete_topic("t").unwrap(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (disk, dir, copy) = (SimulatedDisk::new(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (broker, config) = match number {
            0 => (Broker::open(dir.path()).unwrap(), small().internal_segment_bytes(1 << 20)),
            2 => (open(&disk, dir.path(), ReadMode::Mmap), small().cleanup_policy(CleanupPolicy::Compact)),
            _ => (open(&disk, dir.path(), ReadMode::Mmap), small()),
        };
        broker.create_topic("t", 1, config).unwrap();
        send(&broker, "t", "old");
        let (partition, instant) =
            (broker.partition(&TopicPartition::new("t", 0)).unwrap(), Arc::<CutInstant>::default());
        let log = partition.log().unwrap();
        let joined = log.join_cut(&instant);
        send(&broker, "t", "old");
        let size = log.size();
        instant.begin();
        change(&broker);
        let cut = log.collect_cut(joined).unwrap();
        let copied = log.write_backup(&cut, copy.path()).unwrap();
        assert_eq!((cut.end(), copied.copied_bytes + copied.linked_bytes), (60, size), "change {number}");
    }
}

/// The changes run on the thread that holds the cut, so the test also shows that none of them waits for it.
///
/// Defends D17.
#[test]
fn cut_is_unaffected_by_changes_during_the_copy() {
    const TOPICS: [&str; 6] = ["rolled", "trimmed", "expired", "compacted", "recreated", "jobs"];
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let (disk, dir, copy) = (SimulatedDisk::new(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let broker = open(&disk, dir.path(), mode);
        drop(broker.queue_with("jobs", QueueConfig::new().topic(small().retention_bytes(Some(0)))).unwrap());
        for topic in TOPICS {
            if topic != "jobs" {
                broker.create_topic(topic, 1, small()).unwrap();
            }
            send(&broker, topic, "old");
        }
        let (before, count) = (TOPICS.map(|topic| records(&broker, topic)), broker.topics().len());
        broker.close().unwrap();
        let broker = open(&disk, dir.path(), mode); // no segment is open now
        let report = broker.engine().topics.with_consistent_cut(DeletedSegments::Kept, &mut |cut| {
            send(&broker, "rolled", "new");
            broker.create_partitions("rolled", 2)?;
            broker.partition(&TopicPartition::new("trimmed", 0))?.delete_records(30)?;
            broker.alter_topic("expired", small().retention_bytes(Some(0)))?;
            broker.alter_topic("compacted", small().cleanup_policy(CleanupPolicy::Compact))?;
            broker.delete_topic("recreated")?;
            broker.create_topic("recreated", 1, small())?;
            send(&broker, "recreated", "new");
            broker.queue("jobs")?.run_due(|_| ())?;
            broker.compact_now()?;
            broker.enforce_retention()?;
            let producer = broker.producer(ProducerConfig::new().transactional_id("id"))?;
            producer.init_transactions()?; // creates a topic and a partition on demand
            producer.begin_transaction()?;
            producer.send(ProducerRecord::new("rolled", "new"))?.detach();
            producer.commit_transaction()?;
            cut.write_to(&disk, copy.path())
        });
        assert_eq!(report.unwrap().topics, count);
        let restored = open(&SimulatedDisk::new(), copy.path(), mode);
        for (topic, before) in TOPICS.iter().zip(before) {
            assert_ne!(records(&broker, topic), before, "{topic}");
            assert_eq!(records(&restored, topic), before, "{topic}");
        }
        assert_eq!(restored.topic("rolled").unwrap().partitions(), 1);
        assert_eq!(restored.queue("jobs").unwrap().run_due(|_| ()).unwrap(), 30);
    }
}

#[test]
fn cut_is_taken_again_if_a_deleted_segment_cannot_be_kept() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = open(&disk, dir.path(), ReadMode::Pread);
    broker.create_topic("t", 1, small()).unwrap();
    send(&broker, "t", "old");
    let mut attempts = 0;
    let report = broker.engine().topics.with_consistent_cut(DeletedSegments::Kept, &mut |cut| {
        attempts += 1;
        if attempts == 1 {
            disk.fail(Fault::of(OperationKind::Read).for_ever());
            let deleted = broker.delete_topic("t");
            disk.heal();
            deleted.or_else(|_| broker.delete_topic("t")).unwrap();
        }
        cut.write_to(&disk, tempfile::tempdir().unwrap().path())
    });
    assert_eq!((attempts, report.unwrap().topics), (2, 0));
}
