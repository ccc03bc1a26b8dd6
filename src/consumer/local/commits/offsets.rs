//! The offsets of one commit.

use crate::client_types::OffsetAndMetadata;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::{Partition, Topics};
use crate::types::TopicPartition;

/// The offsets to send in one commit. If the offsets are the consumer's current positions, this also holds a handle to
/// each partition that they were read from.
#[derive(Default)]
pub(crate) struct CommitOffsets {
    offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
    partitions: Vec<Arc<Partition>>,
    /// Whether the commit is allowed while the group rebalances. This is true for commits that the consumer or its
    /// rebalance listener makes, because they cover only partitions that the consumer still owns. Any other commit
    /// fails during a rebalance, and the application must poll first, as in Kafka.
    pub(crate) is_allowed_in_rebalance: bool,
    /// The error for the first offset that was left out because its topic is gone.
    deleted_topic_error: Option<Error>,
}

impl CommitOffsets {
    /// Wraps offsets that the application passed explicitly.
    pub(crate) fn explicit(offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Self {
        CommitOffsets { offsets: offsets.to_vec(), ..CommitOffsets::default() }
    }

    /// Wraps the consumer's current positions.
    pub(crate) fn from_consumed_positions(
        positions: Vec<(Arc<Partition>, OffsetAndMetadata)>,
        is_allowed_in_rebalance: bool,
    ) -> Self {
        let (offsets, partitions) =
            positions.into_iter().map(|(partition, offset)| ((partition.name().clone(), offset), partition)).unzip();
        CommitOffsets { offsets, partitions, is_allowed_in_rebalance, deleted_topic_error: None }
    }

    pub(crate) fn list(&self) -> &[(TopicPartition, OffsetAndMetadata)] {
        &self.offsets
    }

    pub(crate) fn into_list(self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        self.offsets
    }

    /// Returns the partitions that the offsets were read from. The slice is empty for explicit offsets.
    pub(crate) fn partitions(&self) -> &[Arc<Partition>] {
        &self.partitions
    }

    /// Marks the commit as automatic, and omits the offsets of deleted topics. Those offsets would fail the commit, and
    /// the consumer may never poll again to unassign their partitions.
    pub(crate) fn for_auto_commit(self) -> Self {
        CommitOffsets { is_allowed_in_rebalance: true, ..self.filter(&|partition| partition.check_exists().is_ok()) }
    }

    /// Removes the offsets of topics that were deleted or recreated, so that the remaining offsets can still be
    /// committed. `with_topic_ids` must hold the same offsets as `self`, each tagged with its topic id if that is
    /// known. Returns whether any offset was removed.
    pub(crate) fn omit_offsets_of_deleted_topics(
        &mut self,
        topics: &Topics,
        with_topic_ids: &[(TopicPartition, OffsetAndMetadata)],
    ) -> bool {
        let mut exists = Vec::with_capacity(with_topic_ids.len());
        for (index, (name, offset)) in with_topic_ids.iter().enumerate() {
            let checked = topics.get(name.topic()).and_then(|topic| {
                // Check that the partition exists only if the consumer has read from it. Otherwise a missing partition
                // of an existing topic means that the application passed a wrong number, and the commit should fail.
                offset.check_topic_not_recreated(name, topic.id())?;
                self.partitions.get(index).map_or(Ok(()), |partition| partition.check_exists())
            });
            exists.push(checked.is_ok());
            self.deleted_topic_error = self.deleted_topic_error.take().or(checked.err());
        }
        let (mut of_offsets, mut of_read) = (exists.iter(), exists.iter());
        self.offsets.retain(|_| of_offsets.next() == Some(&true));
        self.partitions.retain(|_| of_read.next() == Some(&true));
        exists.contains(&false)
    }

    /// Fails if any offsets were [omitted](CommitOffsets::omit_offsets_of_deleted_topics) because their topic was deleted or
    /// recreated. Returns the error for the first such offset.
    pub(crate) fn check_no_offsets_omitted(&self) -> Result<()> {
        self.deleted_topic_error.clone().map_or(Ok(()), Err)
    }

    /// Keeps only the offsets of the partitions that match the predicate.
    pub(crate) fn filter(self, is_wanted: &dyn Fn(&Partition) -> bool) -> Self {
        let wanted = self.offsets.into_iter().zip(self.partitions).filter(|(_, partition)| is_wanted(partition));
        let (offsets, partitions) = wanted.unzip();
        CommitOffsets { offsets, partitions, ..self }
    }
}
