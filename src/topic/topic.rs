//! The in-memory state of a topic, and its public description.

use std::error::Error as StdError;
use std::fmt;

use uuid::Uuid;

use super::directory::topic_file::{TopicFile, TopicState};
use super::partition::Partition;
use super::topic_name::is_internal;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, Ordering};

/// An immutable snapshot of a topic's settings and partitions. A change creates a new snapshot that shares the existing
/// partitions.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(super) name: Arc<str>,
    pub(super) id: Uuid,
    pub(super) config: Arc<TopicConfig>,
    pub(super) partitions: Vec<Arc<Partition>>,
    /// Whether the topic was changed or deleted after this snapshot was taken. The flag is set once, after the snapshot
    /// is replaced or removed in `Topics::by_name`. A stale `false` is harmless: it is the same as reading just before
    /// the change.
    is_outdated_snapshot: AtomicBool,
}

impl Topic {
    pub(super) fn new(
        name: Arc<str>,
        id: Uuid,
        config: impl Into<Arc<TopicConfig>>,
        partitions: Vec<Arc<Partition>>,
    ) -> Self {
        Topic { name, id, config: config.into(), partitions, is_outdated_snapshot: AtomicBool::new(false) }
    }

    /// Returns a new snapshot of this topic with different settings.
    pub(super) fn with_config(&self, config: Arc<TopicConfig>) -> Self {
        Topic::new(Arc::clone(&self.name), self.id, config, self.partitions.clone())
    }

    /// Returns a new snapshot of this topic with the partitions `added` appended.
    pub(super) fn with_added_partitions(&self, added: Vec<Arc<Partition>>) -> Self {
        let partitions = self.partitions.iter().cloned().chain(added).collect();
        Topic::new(Arc::clone(&self.name), self.id, Arc::clone(&self.config), partitions)
    }

    /// Returns the topic file that describes this topic.
    pub(super) fn to_topic_file(&self) -> TopicFile {
        let materialized = self.partitions.iter().filter(|partition| partition.belongs_in_topic_file());
        let all_materialized = self.partitions.iter().all(|partition| partition.belongs_in_topic_file());
        TopicFile {
            state: TopicState::Live,
            id: self.id,
            partitions: self.partition_count(),
            partitions_with_directory: if all_materialized {
                None
            } else {
                Some(materialized.map(|partition| partition.name().partition()).collect())
            },
            config: TopicConfig::clone(&self.config),
        }
    }

    /// Marks this snapshot as outdated, after the topic map has replaced or removed it.
    pub(super) fn mark_snapshot_outdated(&self) {
        self.is_outdated_snapshot.store(true, Ordering::Release);
    }

    /// Returns whether the topic has been neither changed nor deleted since this snapshot.
    pub(crate) fn is_current_snapshot(&self) -> bool {
        !self.is_outdated_snapshot.load(Ordering::Acquire)
    }

    /// Returns whether the topic was deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.partitions.first().is_some_and(|partition| partition.check_exists().is_err())
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the topic id, which distinguishes this topic from others that had the same name.
    pub(crate) fn id(&self) -> Uuid {
        self.id
    }

    pub(crate) fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// Returns all partitions, indexed by partition number.
    pub(crate) fn partitions(&self) -> &[Arc<Partition>] {
        &self.partitions
    }

    pub(crate) fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX) // bounded by MAX_PARTITIONS
    }

    /// Returns the partition with this number, or `UnknownTopicOrPartition`.
    pub(crate) fn partition(&self, number: i32) -> Result<&Arc<Partition>> {
        let found = usize::try_from(number).ok().and_then(|number| self.partitions.get(number));
        found.ok_or_else(|| unknown_partition_error(&self.name, number, self.partition_count()))
    }

    /// Returns the public description of the topic.
    pub(crate) fn describe(&self) -> TopicDescription {
        TopicDescription::new(Arc::clone(&self.name), self.id, self.partition_count(), self.config().clone())
    }
}

/// Returns the error for a partition `number` that is out of range in a topic with `count` partitions.
#[cold]
pub(crate) fn unknown_partition_error(topic: &str, number: i32, count: i32) -> Error {
    let kind = ErrorKind::UnknownTopicOrPartition { topic: topic.to_owned(), partition: Some(number) };
    Error::new(kind).caused_by(PartitionCountHint(count))
}

/// The source of an unknown-partition error, which states the topic's partition count.
#[derive(Debug)]
struct PartitionCountHint(i32);

impl fmt::Display for PartitionCountHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the topic's partition count is {}, and partitions are numbered from 0", self.0)
    }
}

impl StdError for PartitionCountHint {}

/// A snapshot of a topic's identity and settings.
#[derive(Clone, Debug)]
pub struct TopicDescription {
    name: Arc<str>,
    id: Uuid,
    partitions: i32,
    config: TopicConfig,
}

impl TopicDescription {
    pub(crate) fn new(name: Arc<str>, id: Uuid, partitions: i32, config: TopicConfig) -> Self {
        TopicDescription { name, id, partitions, config }
    }

    /// Returns the topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the topic id, which distinguishes this topic from earlier ones with the same name. Kafka displays these
    /// 16 bytes as base64.
    pub fn id(&self) -> [u8; 16] {
        *self.id.as_bytes()
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> i32 {
        self.partitions
    }

    /// Returns the topic's settings.
    pub fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// Returns whether this is an internal topic, which only the broker writes to.
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }
}
