//! Handling of assigned partitions whose topic is deleted and recreated.
//!
//! A consumer's state for a partition is tied to the topic's id, not its name. The next poll treats the new partition
//! as newly assigned: it starts at the committed offset or by the reset policy, and is not paused.
//!
//! Until that poll, the consumer still refers to the old partition. Seeking, pausing, resuming and `position` then fail
//! with `InconsistentTopicId`, because the poll would discard their effect. A commit covers the other partitions, and
//! reports this one unless it is automatic.
//!
//! If the topic was deleted and not recreated, its offsets cannot be confused with new ones, so group members just
//! leave it out of their commits.

use super::{PartitionState, Position, Positions};
use crate::error::{Error, ErrorKind, Result};
use crate::topic::{Partition, Topics};
use crate::types::TopicPartition;

impl Positions {
    /// Replaces each assigned partition whose topic was deleted and recreated with the new topic's partition. Also
    /// discards the positions that were saved for previously assigned partitions of deleted topics.
    pub(crate) fn replace_partitions_of_recreated_topics(&mut self, topics: &Topics) {
        let find = |name: &TopicPartition| topics.partition(name).ok();
        for state in self.partitions.iter_mut().filter(|state| state.is_deleted()) {
            if let Some(partition) = find(state.partition().name()) {
                tracing::info!(partition = %partition.name(), "the topic was deleted and recreated; reading the new topic");
                *state =
                    PartitionState::new(partition, self.group.as_ref(), self.isolation_level, Position::Unknown, false);
                self.has_unannounced_positions = self.group.is_some();
            }
        }
        self.former_positions.remove_deleted(find);
    }

    /// Fails with `InconsistentTopicId` if the topic of an assigned partition was recreated.
    pub(crate) fn check_topic_not_recreated(&self, topics: &Topics, name: &TopicPartition) -> Result<()> {
        if is_recreated(topics, self.get(name)?.partition()) {
            let topic = name.topic().to_owned();
            return Err(Error::new(ErrorKind::InconsistentTopicId { topic }).in_partition(name));
        }
        Ok(())
    }
}

/// Returns whether `partition` was deleted and a new partition with the same name exists.
pub(crate) fn is_recreated(topics: &Topics, partition: &Partition) -> bool {
    partition.check_exists().is_err() && topics.partition(partition.name()).is_ok()
}
