//! Rebalance listeners.

use std::error::Error as StdError;
use std::result;

use super::consumer::{Consumer, dispatch};
use super::group_errors::{CommitFailureCause, commit_failed};
use crate::client_types::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::{Offset, TopicPartition};

/// The result of a [`RebalanceListener`] method. An error becomes the source of the error that the consumer's call
/// returns.
pub type ListenerResult = result::Result<(), Box<dyn StdError + Send + Sync>>;

/// Callbacks for when partitions are assigned or revoked. Pass a listener to [`Consumer::subscribe_with`].
///
/// It is called inside `poll`, `unsubscribe` and `close`, on the calling thread. While it runs, no records of the
/// affected partitions are returned and the group waits, so it must finish within `max.poll.interval.ms`.
///
/// | | eager (`range`, `roundrobin`, `sticky`) | cooperative (`cooperative-sticky`) | [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer) |
/// |---|---|---|---|
/// | revoked | all partitions (even if there are none), before every join but the first | the partitions that move, once the new assignment is known; not called if there are none | as cooperative |
/// | assigned | all partitions of the new assignment (even if there are none) | the added partitions (even if there are none) | as cooperative |
/// | lost | all partitions, after the consumer was removed from its group | the same | the same |
///
/// If a method fails or panics, the consumer's call returns [`CallbackFailed`](ErrorKind::CallbackFailed). With the
/// classic protocol, the assignment still takes effect and the method is not called again for it. With
/// `GroupProtocol::Consumer`, the next poll calls it again for the remaining work: partitions to be revoked stay
/// assigned until the listener succeeds, and partitions that were already assigned are no longer reported as new.
///
/// ```
/// use std::collections::HashMap;
/// use thalweg::{ListenerResult, Rebalance, RebalanceListener, TopicPartition};
///
/// /// Resumes after the last offset that the application has stored, instead of at the committed offset.
/// struct ResumeFromStoredOffsets(HashMap<TopicPartition, i64>);
///
/// impl RebalanceListener for ResumeFromStoredOffsets {
///     fn on_partitions_assigned(
///         &mut self,
///         rebalance: &mut Rebalance<'_>,
///         partitions: &[TopicPartition],
///     ) -> ListenerResult {
///         for partition in partitions {
///             if let Some(last) = self.0.get(partition) {
///                 rebalance.seek(partition, last + 1)?;
///             }
///         }
///         Ok(())
///     }
/// }
/// ```
///
/// `on_partitions_revoked` is the last chance to commit before another member takes over. Commit only the offsets that
/// you have processed. [`commit_sync`](Rebalance::commit_sync) commits all records that polls returned, even if an
/// error kept the application from processing them.
pub trait RebalanceListener: Send {
    /// Called before these partitions are revoked. Their positions can still be committed.
    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        let _ = (rebalance, partitions);
        Ok(())
    }

    /// Called after these partitions were assigned, before any of their records is returned.
    fn on_partitions_assigned(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        let _ = (rebalance, partitions);
        Ok(())
    }

    /// Called after these partitions were lost. Other members may already own them, so commits are rejected. The
    /// default calls [`on_partitions_revoked`](RebalanceListener::on_partitions_revoked).
    fn on_partitions_lost(&mut self, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.on_partitions_revoked(rebalance, partitions)
    }
}

/// A listener that does nothing.
impl RebalanceListener for () {}

/// The subset of the consumer's methods that a [`RebalanceListener`] may use during a callback.
#[derive(Debug)]
pub struct Rebalance<'a> {
    consumer: &'a mut Consumer,
    /// Whether the callback is `on_partitions_lost`.
    is_lost: bool,
}

impl<'a> Rebalance<'a> {
    pub(super) fn new(consumer: &'a mut Consumer, is_lost: bool) -> Self {
        Rebalance { consumer, is_lost }
    }

    /// Returns the assigned partitions, sorted. They include partitions that are being revoked, but not lost ones.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.consumer.assignment()
    }

    /// Returns the offset at which the next poll reads `partition`.
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::position`].
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.consumer.position(partition)
    }

    /// Sets the position of `partition`, for example to resume at an offset that the application stored with its
    /// results.
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::seek`].
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()> {
        self.consumer.seek(partition, offset)
    }

    /// Returns the group's committed offsets, in the order of `partitions`.
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::committed`].
    pub fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        self.consumer.committed(partitions)
    }

    /// Commits the positions like [`Consumer::commit_sync`], except that a wake-up does not interrupt it.
    ///
    /// # Errors
    ///
    /// The errors of [`Consumer::commit_sync`], and [`CommitFailed`](ErrorKind::CommitFailed) inside
    /// [`on_partitions_lost`](RebalanceListener::on_partitions_lost).
    pub fn commit_sync(&mut self) -> Result<()> {
        self.check_not_lost()?;
        dispatch!(&mut self.consumer.backend, commit_uninterruptibly())
    }

    /// Commits exactly these offsets, and waits until they are durable.
    ///
    /// # Errors
    ///
    /// The errors of [`Consumer::commit_sync_offsets`] and of [`commit_sync`](Rebalance::commit_sync).
    pub fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.check_not_lost()?;
        self.consumer.commit_sync_offsets(offsets)
    }

    /// Fails inside `on_partitions_lost`. The lost partitions are already unassigned, so a commit would otherwise
    /// succeed without committing them.
    fn check_not_lost(&self) -> Result<()> {
        let group = dispatch!(&self.consumer.backend, group()).unwrap_or_default();
        if self.is_lost { Err(commit_failed(group.to_owned(), CommitFailureCause::Lost)) } else { Ok(()) }
    }
}

/// Identifies the listener method to call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerEvent {
    Revoked,
    Assigned,
    Lost,
}

impl ListenerEvent {
    pub(super) fn method_name(self) -> &'static str {
        match self {
            ListenerEvent::Revoked => "on_partitions_revoked",
            ListenerEvent::Assigned => "on_partitions_assigned",
            ListenerEvent::Lost => "on_partitions_lost",
        }
    }
}
