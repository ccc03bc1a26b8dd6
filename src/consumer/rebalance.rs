//! The application's part in a rebalance.

use std::error::Error as StdError;
use std::result;

use super::consumer::Consumer;
use crate::client::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::{Offset, TopicPartition};

/// What a [`RebalanceListener`] returns: any error ends up as the source of that of the call.
pub type ListenerResult = result::Result<(), Box<dyn StdError + Send + Sync>>;

/// Is told when partitions come and go. Given to [`Consumer::subscribe_with`].
///
/// It is called inside `poll`, `unsubscribe` and `close`, on the thread that calls them. While it runs, no records of the
/// partitions in question are returned, and the group waits: it has to end within `max.poll.interval.ms`.
///
/// | | eager (`range`, `roundrobin`, `sticky`) | cooperative (`cooperative-sticky`) | [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer) |
/// |---|---|---|---|
/// | revoked | all partitions, before joining anew, also if there are none; not before the first join | those that go, when the new assignment is there; never none | as cooperative |
/// | assigned | all partitions of the new assignment, also if there are none | those that are new, also if there are none | as cooperative |
/// | lost | all partitions, after the consumer was put out of its group | the same | the same |
///
/// An error, or a panic, is returned by the call as [`CallbackFailed`](ErrorKind::CallbackFailed); the assignment stands all
/// the same, and the function is not called again for it. With `GroupProtocol::Consumer` the next poll calls it again, with what
/// is left to do: partitions that are to be revoked are here until the listener agrees, and of those that were assigned none is
/// new any more.
///
/// ```
/// use std::collections::HashMap;
/// use thalweg::{ListenerResult, Rebalance, RebalanceListener, TopicPartition};
///
/// /// Goes on where the results end that the application has stored, and not where the group has committed.
/// struct GoOnBehindResults(HashMap<TopicPartition, i64>);
///
/// impl RebalanceListener for GoOnBehindResults {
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
/// `on_partitions_revoked` is the last chance to commit before somebody else goes on. Commit the offsets that were processed
/// there: [`commit_sync`](Rebalance::commit_sync) has those of all records that were returned, also where an error has kept the
/// application from processing them.
pub trait RebalanceListener: Send {
    /// These partitions are about to go to others. Their positions can still be committed.
    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        let _ = (rebalance, partitions);
        Ok(())
    }

    /// These partitions are here now; none of their records has been returned yet.
    fn on_partitions_assigned(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        let _ = (rebalance, partitions);
        Ok(())
    }

    /// These partitions are gone already, and somebody else may have them: a commit would be refused. Calls
    /// [`on_partitions_revoked`](RebalanceListener::on_partitions_revoked) unless it is written otherwise.
    fn on_partitions_lost(&mut self, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.on_partitions_revoked(rebalance, partitions)
    }
}

/// Does nothing.
impl RebalanceListener for () {}

/// The consumer, as far as a [`RebalanceListener`] may use it: for as long as the call takes.
#[derive(Debug)]
pub struct Rebalance<'a> {
    consumer: &'a mut Consumer,
    /// Whether the partitions in question are lost.
    is_lost: bool,
}

impl<'a> Rebalance<'a> {
    pub(super) fn new(consumer: &'a mut Consumer, is_lost: bool) -> Self {
        Rebalance { consumer, is_lost }
    }

    /// The partitions that the consumer has, sorted: those that are being revoked included, those that are lost not.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.consumer.assignment()
    }

    /// As [`Consumer::position`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.consumer.position(partition)
    }

    /// As [`Consumer::seek`]: how an application that keeps offsets with its results goes on where it was.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()> {
        self.consumer.seek(partition, offset)
    }

    /// As [`Consumer::committed`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        self.consumer.committed(partitions)
    }

    /// As [`Consumer::commit_sync`], but that no wake-up ends it.
    ///
    /// # Errors
    ///
    /// As there. [`CommitFailed`](ErrorKind::CommitFailed) in
    /// [`on_partitions_lost`](RebalanceListener::on_partitions_lost).
    pub fn commit_sync(&mut self) -> Result<()> {
        self.check_not_lost()?;
        self.consumer.commit_kept()
    }

    /// As [`Consumer::commit_sync_offsets`].
    ///
    /// # Errors
    ///
    /// As there, and as [`commit_sync`](Rebalance::commit_sync).
    pub fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.check_not_lost()?;
        self.consumer.commit_sync_offsets(offsets)
    }

    /// The partitions are gone from the assignment by then: there would be nothing to commit, and no refusal.
    fn check_not_lost(&self) -> Result<()> {
        if self.is_lost { Err(self.consumer.lost()) } else { Ok(()) }
    }
}

/// Which function of a listener is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Revoked,
    Assigned,
    Lost,
}

impl Event {
    pub(super) fn function(self) -> &'static str {
        match self {
            Event::Revoked => "on_partitions_revoked",
            Event::Assigned => "on_partitions_assigned",
            Event::Lost => "on_partitions_lost",
        }
    }
}
