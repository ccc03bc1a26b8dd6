//! Committing, as the application asks for it.

use super::commit_ack::CommitAck;
use super::consumer::{Consumer, on_side};
use crate::client::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::TopicPartition;

impl Consumer {
    /// Commits the positions of all assigned partitions: everything that polls have returned. Durable when it returns, and
    /// one sync serves all who commit at the same time. What earlier [`commit_async`](Consumer::commit_async) calls have
    /// brought is told before it returns.
    ///
    /// Where the disk refuses for a reason that can pass, such as a lack of room, it tries again for
    /// [`default_api_timeout`](crate::ConsumerConfig::default_api_timeout).
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId); [`CommitFailed`](ErrorKind::CommitFailed) if the consumer is not in its
    /// group any more, or was never and the group has members: others have its partitions, and the offsets are as they were;
    /// [`RebalanceInProgress`](ErrorKind::RebalanceInProgress): poll, then commit again;
    /// [`FencedInstanceId`](ErrorKind::FencedInstanceId) if a newer consumer has its `group.instance.id`;
    /// [`InconsistentTopicId`](ErrorKind::InconsistentTopicId) if a topic was deleted and made anew since the last poll: poll,
    /// then commit again, which is about the others and the new one;
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if one of them was assigned by hand and deleted, and what
    /// the log of the group answers. [`Wakeup`](ErrorKind::Wakeup) ends the wait, not the commit, which goes on as by
    /// [`commit_async`](Consumer::commit_async): [`close`](Consumer::close) waits for it.
    pub fn commit_sync(&mut self) -> Result<()> {
        on_side!(&mut self.side, commit_sync())
    }

    /// Commits these offsets, each that of the next record to read, and nothing else. Durable when it returns.
    ///
    /// They are taken as they are, as Kafka does: also below what is committed, and for partitions that another member has by
    /// now. Who is late with what it read before a rebalance takes that member's commit back, and after a restart records come
    /// twice: commit what is in the [`assignment`](Consumer::assignment), and the rest in
    /// [`on_partitions_revoked`](crate::RebalanceListener::on_partitions_revoked).
    ///
    /// # Errors
    ///
    /// As [`commit_sync`](Consumer::commit_sync); [`IllegalArgument`](ErrorKind::IllegalArgument) for a negative offset,
    /// [`OffsetMetadataTooLarge`](ErrorKind::OffsetMetadataTooLarge),
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition). Then none of them is committed.
    pub fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        on_side!(&mut self.side, commit_sync_offsets(offsets))
    }

    /// Commits the positions of all assigned partitions without waiting for the disk. What comes of it the [`CommitAck`]
    /// tells; without a look at that, a failure is logged.
    ///
    /// It never tries again: a newer commit may have come before that, which the old one would undo.
    /// [`AsyncCommitter`](crate::AsyncCommitter) tries again where that is safe.
    pub fn commit_async(&mut self) -> CommitAck {
        on_side!(&mut self.side, commit_async())
    }

    /// As [`commit_async`](Consumer::commit_async), for these offsets and nothing else.
    pub fn commit_async_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> CommitAck {
        on_side!(&mut self.side, commit_async_offsets(offsets))
    }

    /// What the group has committed for these partitions, in their order; `None` where it has nothing. They need not be
    /// assigned.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId), [`Wakeup`](ErrorKind::Wakeup), or why the group's records could not be read.
    pub fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        on_side!(&self.side, committed(partitions))
    }
}
