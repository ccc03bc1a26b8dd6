//! The public commit methods of `Consumer`.

use super::commit_ack::CommitAck;
use super::consumer::{Consumer, dispatch};
use crate::client_types::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::TopicPartition;

impl Consumer {
    /// Commits the positions of all assigned partitions, which covers all records that polls have returned.
    ///
    /// The commit is durable when the call returns. Concurrent commits share one sync. The results of earlier
    /// [`commit_async`](Consumer::commit_async) calls are reported before this call returns.
    ///
    /// After a transient error, such as a full disk, the call retries for up to
    /// [`default_api_timeout`](crate::ConsumerConfig::default_api_timeout).
    ///
    /// # Errors
    ///
    /// - [`InvalidGroupId`](ErrorKind::InvalidGroupId) without a `group.id`.
    /// - [`CommitFailed`](ErrorKind::CommitFailed) if the consumer is no longer a member of its group, or never joined a group
    ///   that has members. Other consumers own the partitions, and the offsets are unchanged.
    /// - [`RebalanceInProgress`](ErrorKind::RebalanceInProgress) during a rebalance. Poll, then commit again.
    /// - [`FencedInstanceId`](ErrorKind::FencedInstanceId) if a newer consumer has the same `group.instance.id`.
    /// - [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if a topic was deleted and recreated since the last poll. The
    ///   other topics are committed. After the next poll, commits cover the new topic.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if a manually assigned partition was deleted. The other
    ///   topics are committed.
    /// - The error from writing to the offsets topic.
    /// - [`Wakeup`](ErrorKind::Wakeup) interrupts the wait, but not the commit. The commit continues as with
    ///   [`commit_async`](Consumer::commit_async), and [`close`](Consumer::close) waits for it.
    pub fn commit_sync(&mut self) -> Result<()> {
        dispatch!(&mut self.backend, commit_sync())
    }

    /// Commits exactly these offsets. Each is the offset of the next record to read. They are durable when the call returns.
    ///
    /// As in Kafka, an offset may be lower than the committed one, or belong to a partition that another member now owns. A late
    /// commit of records read before a rebalance can therefore undo that member's commit. Records are then delivered twice after
    /// a restart. To avoid this, commit only partitions in the current [`assignment`](Consumer::assignment), and commit the
    /// others in [`on_partitions_revoked`](crate::RebalanceListener::on_partitions_revoked).
    ///
    /// # Errors
    ///
    /// The errors of [`commit_sync`](Consumer::commit_sync), [`IllegalArgument`](ErrorKind::IllegalArgument) for a negative
    /// offset, [`OffsetMetadataTooLarge`](ErrorKind::OffsetMetadataTooLarge), and
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) for a partition that its topic does not have. None of the
    /// offsets is committed in these cases. If a whole topic is missing or was recreated, the call commits the other topics and
    /// then reports that one, as in Kafka.
    pub fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        dispatch!(&mut self.backend, commit_sync_offsets(offsets))
    }

    /// Commits the positions of all assigned partitions without waiting for the disk.
    ///
    /// The [`CommitAck`] reports the result. If you do not check it, a failure is logged.
    ///
    /// The commit is never retried, because a retry could undo a newer commit. [`AsyncCommitter`](crate::AsyncCommitter) retries
    /// when that is safe.
    pub fn commit_async(&mut self) -> CommitAck {
        dispatch!(&mut self.backend, commit_async())
    }

    /// Commits exactly these offsets without waiting for the disk, like [`commit_async`](Consumer::commit_async).
    pub fn commit_async_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> CommitAck {
        dispatch!(&mut self.backend, commit_async_offsets(offsets))
    }

    /// Returns the group's committed offsets, in the order of `partitions`.
    ///
    /// A partition without a committed offset has `None`. The partitions do not need to be assigned.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId), [`Wakeup`](ErrorKind::Wakeup), or the error from reading the group's
    /// records.
    pub fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        Ok(partitions.iter().cloned().zip(dispatch!(&self.backend, committed(partitions))?).collect())
    }
}
