//! Committing: what a consumer asks for, what it does by itself, and what becomes of it.

use std::time::Duration;

use super::commit_ack::{Commit, CommitAck, retriable_commit_failed};
use super::consumer::{Consumer, on_side};
use super::local::LocalConsumer;
use super::membership::Membership;
use super::refusals::Why;
use super::telling::Tells;
use crate::client::OffsetAndMetadata;
use crate::error::{ErrorKind, Result};
use crate::group::{Recorded, Refusal};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

/// Offsets to commit, with the partitions that they were found in, if they were.
pub(super) struct Offsets {
    offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
    read: Vec<Arc<Partition>>,
    /// Whether the consumer commits by itself, which it may while the group shares out: what it keeps then is its own. The
    /// application is told to poll first, as in Kafka.
    is_kept: bool,
}

impl Offsets {
    fn given(offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Self {
        Offsets { offsets: offsets.to_vec(), read: Vec::new(), is_kept: false }
    }

    /// What the consumer commits of them by itself.
    fn kept(self) -> Self {
        Offsets { is_kept: true, ..self.only(|partition| partition.check_exists().is_ok()) }
    }

    /// Those of these partitions.
    fn only(self, is_wanted: impl Fn(&Partition) -> bool) -> Self {
        let wanted = self.offsets.into_iter().zip(self.read).filter(|(_, partition)| is_wanted(partition));
        let (offsets, read) = wanted.unzip();
        Offsets { offsets, read, is_kept: self.is_kept }
    }
}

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

impl LocalConsumer {
    /// The generation of the group that the assignment belongs to, or its epoch, and the number of commits sent.
    pub(super) fn moment(&self) -> (Option<i32>, u64) {
        (self.generation(), self.commits.count())
    }

    pub(super) fn commit_sync(&mut self) -> Result<()> {
        let consumed = self.consumed();
        self.commit_unless_woken(consumed)
    }

    pub(super) fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.commit_unless_woken(Offsets::given(offsets))
    }

    pub(super) fn commit_async(&mut self) -> CommitAck {
        let consumed = self.consumed();
        self.commit_and_go_on(consumed)
    }

    pub(super) fn commit_async_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> CommitAck {
        self.commit_and_go_on(Offsets::given(offsets))
    }

    pub(super) fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        self.engine.check_open()?;
        self.check_wakeup()?;
        self.wait_until_stable(partitions)?;
        let committed = self.engine.coordinator.committed(self.group()?, partitions)?;
        Ok(partitions.iter().cloned().zip(committed).collect())
    }

    /// What polls have returned, and where the application has moved to since. Deleted topics keep no member of a group from
    /// committing the others, however long it takes the group to take them away; one that was [made anew](super::renewal) does,
    /// until the next poll.
    fn consumed(&mut self) -> Offsets {
        self.find_sought();
        let positions = self.subscription.positions().into_iter();
        let (offsets, read) =
            positions.map(|(partition, offset)| ((partition.name().clone(), offset), partition)).unzip();
        let consumed = Offsets { offsets, read, is_kept: self.is_closing() };
        if !self.subscription.is_by_group() {
            return consumed;
        }
        consumed.only(|partition| partition.check_exists().is_ok() || self.is_made_anew(partition))
    }

    /// For the application's commits only: what the consumer commits by itself must neither fail by a wake-up nor take it.
    fn commit_unless_woken(&mut self, offsets: Offsets) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            // Who is told that it was refused is not told of the wake-up, which ends the next call.
            self.begin_commit(offsets).inspect_err(|_| self.waiting.waiter().interrupt())?;
            return Err(woken);
        }
        let began = self.engine.clock.instant();
        let committed = self.commit_and_wait(offsets, self.config.get_default_api_timeout());
        self.counters.group.counted.commit_sync_time += self.engine.clock.instant().saturating_duration_since(began);
        committed
    }

    /// Commits, and tries for as long as `timeout`. Nothing newer can come in between: the caller waits.
    fn commit_and_wait(&mut self, offsets: Offsets, timeout: Duration) -> Result<()> {
        self.failures.check_fatal()?;
        let mut retries = self.retries(timeout);
        let committed = loop {
            let committed = match self.send(&offsets, true) {
                Ok(Some(recorded)) => recorded.wait(),
                Ok(None) => {
                    self.await_commits();
                    return Ok(());
                }
                Err(error) => Err(error),
            };
            match committed {
                Err(error) if self.wait_to_retry(&mut retries, &error) => {}
                committed => break committed,
            }
        };
        self.tell_commits(); // those before this one are as durable
        committed?;
        self.interceptors.on_commit(&offsets.offsets);
        Ok(())
    }

    fn commit_and_go_on(&mut self, offsets: Offsets) -> CommitAck {
        self.tell_commits();
        let sent = self.failures.check_fatal().and_then(|()| self.send(&offsets, false));
        let sent = sent.map(Into::into).map_err(retriable_commit_failed);
        let commit = Commit::new(offsets.offsets, sent, &self.is_closing);
        self.commits.push(&commit);
        CommitAck::new(commit)
    }

    /// Sends a commit that [`close`](Consumer::close) waits for.
    fn begin_commit(&mut self, offsets: Offsets) -> Result<CommitAck> {
        self.tell_commits();
        self.failures.check_fatal()?;
        let recorded = self.send(&offsets, false)?;
        let commit = Commit::new(offsets.offsets, Ok(recorded.into()), &self.is_closing);
        self.commits.push(&commit);
        Ok(CommitAck::new(commit))
    }

    /// Has the coordinator take a commit. It is not asked where there is nothing to commit, so that a consumer that has no
    /// partitions for the moment may commit after each poll. Rule: `ConsumerCoordinator.commitOffsetsSync`.
    fn send(&mut self, Offsets { offsets, read, is_kept }: &Offsets, is_awaited: bool) -> Result<Option<Recorded>> {
        self.engine.check_open().map_err(|error| match error.kind() {
            ErrorKind::Closed => error.caused_by(Why::BrokerClosed),
            _ => error,
        })?;
        let group = self.group()?;
        if offsets.is_empty() {
            return Ok(None);
        }
        let offsets = &*self.subscription.in_their_topics(offsets);
        let began = self.engine.clock.instant();
        let is_subscribed = self.subscription.is_by_group();
        let sent = match &self.membership {
            Some(membership) => membership.commit(offsets, read, is_awaited, *is_kept),
            None if is_subscribed => Err(Refusal::UnknownMemberId),
            None => self.engine.coordinator.commit(group, None, offsets, read, is_awaited, false),
        };
        self.commits.note_sent();
        self.counters.group.counted.commits.note(self.engine.clock.instant().saturating_duration_since(began));
        sent.map(Some).map_err(|refusal| self.commit_refused(&refusal, *is_kept))
    }

    /// Commits what earlier polls have returned, if commits are automatic and one is due.
    pub(super) fn auto_commit_if_due(&mut self) {
        let Some(interval) = self.auto_commit.interval() else { return };
        let now = self.engine.clock.instant();
        if self.auto_commit.next_due().is_none_or(|due| now < due) {
            return;
        }
        let offsets = self.kept();
        let has_failed = !offsets.offsets.is_empty()
            && self
                .send(&offsets, false)
                .map(|recorded| {
                    let commit = Commit::new(offsets.offsets, Ok(recorded.into()), &self.is_closing);
                    self.commits.push(&commit);
                })
                .is_err_and(|error| {
                    tracing::warn!("an automatic commit failed: {error}");
                    // A group can be at its next generation before its members know.
                    error.is_retriable() || self.membership.as_ref().is_some_and(Membership::is_joining)
                });
        self.auto_commit.note_committed(has_failed);
        self.auto_commit.set_due(now + if has_failed { self.config.get_retry_backoff().0 } else { interval });
    }

    /// Commits before the application assigns itself other partitions: nobody would commit for those that go, and who comes
    /// back to them goes on where they were left.
    pub(super) fn commit_before_assign(&mut self) {
        if !self.auto_commit.has_moved() {
            return;
        }
        let committed = self.auto_commit_async();
        self.auto_commit.note_committed(committed.is_err()); // for those that stay
        if let Err(error) = committed {
            tracing::warn!("what was read before other partitions were assigned could not be committed: {error}");
        }
    }

    /// Commits what polls have returned, if commits are automatic, and tries for as long as `timeout`. Durable when it returns.
    pub(super) fn commit_all(&mut self, timeout: Duration) -> Result<()> {
        if !self.has_to_commit() {
            return Ok(());
        }
        let kept = self.kept();
        self.commit_and_wait(kept, timeout)
    }

    /// The same, without waiting.
    pub(super) fn auto_commit_async(&mut self) -> Result<Option<CommitAck>> {
        if !self.has_to_commit() {
            return Ok(None);
        }
        let kept = self.kept();
        self.begin_commit(kept).map(Some)
    }

    /// Whether commits are automatic. A broker that was closed takes none, which is an error only where one is missing.
    fn has_to_commit(&self) -> bool {
        self.auto_commit.interval().is_some() && (self.auto_commit.has_moved() || self.engine.check_open().is_ok())
    }

    /// Commits what polls have returned, for a listener. It may be the last chance: a topic that was made anew is told of after
    /// the others are committed.
    pub(super) fn commit_kept(&mut self) -> Result<()> {
        let consumed = self.consumed();
        let made_anew = consumed.read.iter().find(|partition| self.is_made_anew(partition)).cloned();
        self.commit_and_wait(consumed.kept(), self.config.get_default_api_timeout())?;
        made_anew.map_or(Ok(()), |partition| self.check_same_topic(partition.name()))
    }

    /// Commits before partitions go to others, who wait for it: it is tried once.
    pub(super) fn commit_before_rebalance(&mut self) {
        if let Err(error) = self.commit_all(Duration::ZERO) {
            tracing::warn!("what was read before a rebalance could not be committed: {error}");
        }
    }

    /// What polls have returned of partitions that the consumer keeps, but for topics that were deleted: where no further poll
    /// comes in between, they would keep the others from being committed.
    fn kept(&mut self) -> Offsets {
        self.consumed().kept()
    }
}
