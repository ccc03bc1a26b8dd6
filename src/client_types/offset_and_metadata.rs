//! The offset, leader epoch and metadata that are committed for a partition.

use std::hash::{Hash, Hasher};

use uuid::Uuid;

use crate::error::{Error, ErrorKind, Result};
use crate::types::{Offset, TopicPartition};

/// A position to commit: the offset of the next record to read, with optional application metadata.
///
/// ```
/// use thalweg::OffsetAndMetadata;
///
/// let last_read = 41;
/// let position = OffsetAndMetadata::new(last_read + 1).with_metadata("file 7, line 3");
/// assert_eq!(position.offset(), 42);
/// assert_eq!(OffsetAndMetadata::from(42).metadata(), "");
/// ```
///
/// A value returned by this crate, for example by [`next_offsets`](crate::ConsumerRecords::next_offsets), also
/// remembers its topic's id. It is rejected if the topic has since been deleted and recreated.
#[derive(Clone, Debug)]
pub struct OffsetAndMetadata {
    offset: Offset,
    leader_epoch: Option<i32>,
    metadata: String,
    /// The partition and topic id that the offset was obtained from, if known. Comparisons ignore it, so that an offset
    /// that the application stored and restored equals the original.
    source_partition_and_topic_id: Option<(TopicPartition, Uuid)>,
}

impl OffsetAndMetadata {
    /// Creates a position. `offset` is the next record to read, one more than the last processed record. Committing a
    /// negative offset fails.
    pub fn new(offset: Offset) -> Self {
        OffsetAndMetadata { offset, leader_epoch: None, metadata: String::new(), source_partition_and_topic_id: None }
    }

    /// Sets the leader epoch of the last processed record. A consumer that [resumes](crate::Consumer::seek) from this
    /// position uses it to detect that a crash has lost that record. A negative epoch means none.
    pub fn with_leader_epoch(mut self, leader_epoch: i32) -> Self {
        self.leader_epoch = (0 <= leader_epoch).then_some(leader_epoch);
        self
    }

    /// Sets a string that is stored and returned with the offset. The commit fails if it is longer than
    /// `offset.metadata.max.bytes`, which is 4096 by default.
    pub fn with_metadata(mut self, metadata: impl Into<String>) -> Self {
        self.metadata = metadata.into();
        self
    }

    /// Removes the id of the topic that the offset was read from. Used when an administrator sets a group's offsets,
    /// because those may come from another data directory, where topic ids differ.
    pub(crate) fn without_source_topic_id(self) -> Self {
        OffsetAndMetadata { source_partition_and_topic_id: None, ..self }
    }

    /// Records the partition and topic id that the offset was obtained from.
    pub(crate) fn with_source_topic_id(mut self, partition: &TopicPartition, topic_id: Uuid) -> Self {
        self.source_partition_and_topic_id = Some((partition.clone(), topic_id));
        self
    }

    /// Returns whether the topic id that the offset was obtained from is known.
    pub(crate) fn has_source_topic_id(&self) -> bool {
        self.source_partition_and_topic_id.is_some()
    }

    pub(crate) fn source_partition_and_topic_id(&self) -> &Option<(TopicPartition, Uuid)> {
        &self.source_partition_and_topic_id
    }

    /// Fails if `partition`'s topic was deleted and recreated after this offset was obtained from it. `topic_id` is the
    /// topic's current id. An offset that was obtained from a topic with a different name is accepted, because one
    /// topic may be a copy of the other.
    pub(crate) fn check_topic_not_recreated(&self, partition: &TopicPartition, topic_id: Uuid) -> Result<()> {
        match &self.source_partition_and_topic_id {
            Some((origin, id)) if *id != topic_id && origin.topic() == partition.topic() => {
                let topic = partition.topic().to_owned();
                Err(Error::new(ErrorKind::InconsistentTopicId { topic }).in_partition(partition))
            }
            _ => Ok(()),
        }
    }

    /// Returns the offset of the next record to read.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the leader epoch of the last processed record, if it was set.
    pub fn leader_epoch(&self) -> Option<i32> {
        self.leader_epoch
    }

    /// Returns the metadata string, which is empty by default.
    pub fn metadata(&self) -> &str {
        &self.metadata
    }
}

impl PartialEq for OffsetAndMetadata {
    fn eq(&self, other: &Self) -> bool {
        (self.offset, self.leader_epoch, &self.metadata) == (other.offset, other.leader_epoch, &other.metadata)
    }
}

impl Eq for OffsetAndMetadata {}

impl Hash for OffsetAndMetadata {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.offset, self.leader_epoch, &self.metadata).hash(state);
    }
}

impl From<Offset> for OffsetAndMetadata {
    fn from(offset: Offset) -> Self {
        OffsetAndMetadata::new(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_getters_return_the_values_that_were_set() {
        let position = OffsetAndMetadata::new(7).with_leader_epoch(3).with_metadata("here");
        assert_eq!((position.offset(), position.leader_epoch(), position.metadata()), (7, Some(3), "here"));
        assert_eq!(OffsetAndMetadata::from(7).with_leader_epoch(-1), OffsetAndMetadata::new(7));
    }

    /// The topic id that detects the recreation is ignored when offsets are compared for equality.
    #[test]
    fn offset_from_deleted_topic_is_rejected_for_recreated_topic() {
        let (old, new) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let partition = TopicPartition::new("t", 0);
        let found = OffsetAndMetadata::new(7).with_source_topic_id(&partition, old);
        assert_eq!(found, 7.into());
        let is_of = |offset: &OffsetAndMetadata, id| offset.check_topic_not_recreated(&partition, id).is_ok();
        assert!(is_of(&found, old) && !is_of(&found, new) && is_of(&OffsetAndMetadata::new(7), new));
        assert!(found.check_topic_not_recreated(&TopicPartition::new("copy of t", 0), new).is_ok());
    }
}
