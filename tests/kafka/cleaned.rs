//! Compacts transactional logs that Kafka wrote, and compares the result with a model of compaction.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, IsolationLevel, Offset, ProducerConfig, ProducerRecord, Severity,
    TopicConfig, TopicPartition, verify,
};

use super::compare::{Row, is_codec_left_out, read};

/// The header fields of a batch that the format determines after compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) attributes: i16,
    /// The first record's timestamp, unless the batch has a delete horizon.
    pub(crate) base_timestamp: Option<i64>,
    /// The delete horizon: the time from which tombstones and markers may be removed.
    pub(crate) horizon: Option<i64>,
    pub(crate) max_timestamp: i64,
    pub(crate) producer_id: i64,
    pub(crate) producer_epoch: i16,
    pub(crate) base_sequence: i32,
    pub(crate) record_count: i32,
}

const CODEC: i16 = 0b111;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;
const HAS_HORIZON: i16 = 1 << 6;

impl Header {
    fn read(bytes: &[u8]) -> Self {
        fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
            bytes[at..at + N].try_into().unwrap()
        }
        let base_offset = i64::from_be_bytes(field(bytes, 0));
        let attributes = i16::from_be_bytes(field(bytes, 21));
        let (has_horizon, time) = (attributes & HAS_HORIZON != 0, i64::from_be_bytes(field(bytes, 27)));
        Header {
            base_offset,
            last_offset: base_offset + Offset::from(i32::from_be_bytes(field(bytes, 23))),
            attributes,
            base_timestamp: (!has_horizon).then_some(time),
            horizon: has_horizon.then_some(time),
            max_timestamp: i64::from_be_bytes(field(bytes, 35)),
            producer_id: i64::from_be_bytes(field(bytes, 43)),
            producer_epoch: i16::from_be_bytes(field(bytes, 51)),
            base_sequence: i32::from_be_bytes(field(bytes, 53)),
            record_count: i32::from_be_bytes(field(bytes, 57)),
        }
    }

    /// Returns the fields that compaction must preserve as long as the batch exists.
    fn identity(&self) -> impl PartialEq + use<> {
        let flags = self.attributes & !(CODEC | HAS_HORIZON);
        let producer = (self.producer_id, self.producer_epoch, self.base_sequence);
        (self.base_offset, self.last_offset, flags, producer)
    }

    fn is_due(&self, now: i64) -> bool {
        self.horizon.is_some_and(|horizon| horizon <= now)
    }

    fn is_marker(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    fn is_in_transaction(&self) -> bool {
        self.attributes & (TRANSACTIONAL | CONTROL) == TRANSACTIONAL
    }
}

/// Returns the batch headers of each segment in a partition's directory, by the segment's base offset.
pub(crate) fn segments(dir: &Path) -> BTreeMap<Offset, Vec<Header>> {
    let mut segments = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        let Some(base) = name.strip_suffix(".log") else { continue };
        let (bytes, mut headers) = (fs::read(&path).unwrap(), Vec::new());
        let mut rest = &bytes[..];
        while rest.len() > 12 && rest[8..12] != [0; 4] {
            headers.push(Header::read(rest));
            rest = &rest[12 + u32::from_be_bytes(rest[8..12].try_into().unwrap()) as usize..];
        }
        segments.insert(base.parse().unwrap(), headers);
    }
    segments
}

/// The contents of a partition at one moment.
struct PartitionSnapshot {
    name: TopicPartition,
    uncommitted: Vec<Row>,
    committed: Vec<Row>,
    headers: Vec<Header>,
    /// The base offset of the active segment, which is never compacted.
    active: Offset,
}

impl PartitionSnapshot {
    fn capture(broker: &Broker, dir: &Path, name: &TopicPartition) -> Self {
        let start = broker.partition(name).unwrap().log_start().unwrap();
        let rows = |level| read(broker, name, level, start, 700).unwrap();
        let segments = segments(&dir.join(name.to_string()));
        PartitionSnapshot {
            name: name.clone(),
            uncommitted: rows(IsolationLevel::ReadUncommitted),
            committed: rows(IsolationLevel::ReadCommitted),
            active: *segments.keys().last().unwrap(),
            headers: segments.into_values().flatten().collect(),
        }
    }

    /// Returns the batch that contains `offset`.
    fn batch(&self, offset: Offset) -> &Header {
        let index_after = self.headers.partition_point(|header| header.base_offset <= offset);
        &self.headers[index_after - 1]
    }

    /// Returns the records that a compaction at `now` must retain.
    fn compacted(&self, now: i64) -> Vec<Row> {
        let counted = self.uncommitted.iter().filter(|(offset, row)| *offset < self.active && outcome(row) == "counts");
        let latest: BTreeMap<_, _> = counted.map(|(offset, row)| (key(row), *offset)).collect();
        let is_retained = |(offset, row): &&Row| match outcome(row) {
            _ if self.active <= *offset => true,
            "counts" => {
                let is_latest = key(row) != NULL && latest[key(row)] == *offset;
                is_latest && (value(row) != NULL || !self.batch(*offset).is_due(now))
            }
            outcome => outcome == "open",
        };
        self.uncommitted.iter().filter(is_retained).cloned().collect()
    }

    /// Returns the marker that ends the transaction of `batch`.
    fn marker_of(&self, batch: &Header) -> Option<&Header> {
        let ends = |other: &&Header| other.is_marker() && other.producer_id == batch.producer_id;
        self.headers.iter().filter(|other| batch.base_offset < other.base_offset).find(ends)
    }

    /// Asserts that `after` is a correct result of compacting this partition at `now`.
    fn check(&self, after: &PartitionSnapshot, now: i64) {
        let name = &self.name;
        assert_eq!(after.uncommitted, self.compacted(now), "{name}");
        for rows in [&self.uncommitted, &after.uncommitted, &after.committed] {
            assert_eq!(values(rows), values(&self.committed), "{name}");
        }
        assert!(after.headers.is_sorted_by_key(|header| header.base_offset), "{name}");
        for remaining in &after.headers {
            let batch = self.batch(remaining.base_offset);
            assert!(remaining.identity() == batch.identity(), "{name}: {remaining:?} of {batch:?}");
            assert!(remaining.record_count <= batch.record_count, "{name}: {remaining:?} of {batch:?}");
            // A marker must outlive its transaction's batches. Unlike Kafka, the engine does not also await its delete horizon.
            if remaining.is_in_transaction()
                && let Some(marker) = self.marker_of(remaining)
            {
                assert_eq!(after.batch(marker.base_offset).base_offset, marker.base_offset, "{name}: {marker:?}");
                assert_eq!(after.batch(marker.base_offset).record_count, 1, "{name}: {marker:?}");
            }
        }
    }

    /// Returns the number of markers that remain although their transactions have no batches left.
    fn obsolete_markers(&self) -> usize {
        let ended = self.headers.iter().filter(|batch| batch.is_in_transaction());
        let needed: Vec<_> = ended.filter_map(|batch| self.marker_of(batch)).collect();
        let markers = self.headers.iter().filter(|batch| batch.is_marker() && batch.record_count > 0);
        markers.filter(|marker| marker.base_offset < self.active && !needed.contains(marker)).count()
    }
}

/// Compacts every topic in a copy of a Kafka directory repeatedly, while time advances and records are appended.
/// Returns the number of records removed.
pub(crate) fn compact(dir: &Path) -> usize {
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(dir, BrokerConfig::new()).unwrap();
    let names = enable_compaction(&broker);
    let snapshot = || names.iter().map(|name| PartitionSnapshot::capture(&broker, dir, name)).collect::<Vec<_>>();
    let count = |partitions: &[PartitionSnapshot]| partitions.iter().map(|log| log.uncommitted.len()).sum::<usize>();
    let mut removed = 0;
    // The first round sets the delete horizons, the second is before they expire, and the third is after. The fourth
    // passes the horizons that Kafka set. Markers are removed after their transactions, which for the last batch of a
    // segment can take until that segment is merged with others.
    let waits = [Duration::ZERO, DAY - Duration::from_secs(60), DAY, 7000 * DAY].into_iter().chain([DAY; 12]);
    for (round, wait) in waits.enumerate() {
        disk.clock().advance(wait);
        send(&broker, &names, round);
        let before = snapshot();
        let cleaned = broker.compact_now().unwrap();
        let after = snapshot();
        for (before, after) in before.iter().zip(&after) {
            before.check(after, disk.clock().timestamp());
        }
        let removed_now = count(&before) - count(&after);
        assert!(removed_now <= cleaned.records_removed as usize);
        removed += removed_now;
        if round > 3 && after.iter().all(|partition| partition.obsolete_markers() == 0) {
            broker.close().unwrap();
            let found = verify(dir).unwrap();
            assert!(found.worst().is_none_or(|worst| worst == Severity::Note), "{found}"); // the fixture omits some files
            return removed;
        }
    }
    panic!("obsolete markers were never removed");
}

/// Enables compaction for all topics that this build can decode, and returns their partitions.
fn enable_compaction(broker: &Broker) -> Vec<TopicPartition> {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).durability(Durability::Os);
    let config = config.internal_segment_bytes(SEGMENT_BYTES as u64).delete_retention(DAY);
    let topics = broker.topics().into_iter().filter(|topic| !topic.name().starts_with("__")); // skips Kafka's internal topics
    let mut names: Vec<_> = topics.map(|topic| TopicPartition::new(topic.name(), 0)).collect();
    names.retain(|name| {
        let start = broker.partition(name).unwrap().log_start().unwrap();
        let readable = read(broker, name, IsolationLevel::ReadUncommitted, start, 1 << 20);
        !readable.is_err_and(|error| is_codec_left_out(&error))
    });
    for name in names.iter() {
        _ = broker.alter_topic(name.topic(), config.clone()).unwrap();
    }
    names
}

/// Sends records that supersede earlier ones to each partition, and makes it roll.
fn send(broker: &Broker, names: &[TopicPartition], round: usize) {
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    for topic in names.iter().map(TopicPartition::topic) {
        let send = |record: ProducerRecord<'_>| producer.send(record.partition(0)).unwrap().detach();
        send(ProducerRecord::new(topic, &format!("again {round}")).key("key-1"));
        send(ProducerRecord::tombstone(topic, &format!("key-{}", 2 + round % 3)));
        // Each filler gets its own segment, so everything before it can be compacted.
        for _ in 0..2 {
            send(ProducerRecord::new(topic, &"x".repeat(SEGMENT_BYTES - 200)).key("filler"));
        }
    }
    producer.close().unwrap();
}

/// Returns the last committed value of every key.
fn values(rows: &[Row]) -> BTreeMap<&str, &str> {
    let counted = rows.iter().filter(|(_, row)| outcome(row) == "counts" && key(row) != NULL);
    let mut values: BTreeMap<_, _> = counted.map(|(_, row)| (key(row), value(row))).collect();
    values.retain(|_, value| *value != NULL);
    values
}

const DAY: Duration = Duration::from_secs(24 * 3600);
const SEGMENT_BYTES: usize = 1500;

/// The representation of null in a row.
const NULL: &str = "\\N";

fn key(row: &str) -> &str {
    row.split('\t').nth(3).unwrap()
}

fn value(row: &str) -> &str {
    row.split('\t').nth(4).unwrap()
}

/// Returns the transaction outcome that the sender recorded in the row: `aborted`, `open`, or otherwise `counts`.
fn outcome(row: &str) -> &str {
    ["aborted", "open"].into_iter().find(|outcome| row.contains(&format!("outcome={outcome}"))).unwrap_or("counts")
}
