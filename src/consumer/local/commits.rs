//! The commit state of a local consumer.

mod offsets;
mod retries;

use std::time::Instant;

pub(super) use self::offsets::CommitOffsets;
pub(super) use self::retries::CommitRetries;
use super::context::ConsumerContext;
use super::positions::{Positions, is_recreated};
use super::subscription::Subscription;
use crate::consumer::auto_commit::AutoCommit;
use crate::consumer::commit_ack::{AsyncCommit, CommitAck, retriable_commit_failed};
use crate::consumer::pending_commits::PendingCommits;
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::PendingWrite;
use crate::wait::Completion;

/// A consumer's automatic commit schedule and its asynchronous commits.
pub(super) struct CommitState {
    auto: AutoCommit,
    sent: PendingCommits,
    /// Whether the consumer is closing or closed. Shared with pending commits, whose errors then must not suggest
    /// polling again.
    is_closing: Arc<AtomicBool>,
    /// A token that lets the broker count the open consumers with automatic commits.
    _committer: Option<Arc<()>>,
}

/// Collecting offsets and tracking sent commits.
impl CommitState {
    pub(super) fn new(context: &ConsumerContext) -> Self {
        let (engine, interval) = (context.engine(), context.config().get_auto_commit());
        CommitState {
            auto: AutoCommit::new(interval, engine.config.get_offsets_retention(), context.now()),
            sent: PendingCommits::default(),
            is_closing: Arc::default(),
            _committer: interval.map(|_| Arc::clone(&engine.auto_commit_consumers)),
        }
    }

    /// Returns the current positions as offsets to commit.
    ///
    /// For a group member, partitions of deleted topics are omitted, so that they cannot fail the commit before the
    /// group revokes them. Partitions of a recreated topic are included, so that commits report an error for them until
    /// the next poll.
    pub(super) fn consumed(
        &self,
        context: &ConsumerContext,
        subscription: &Subscription,
        positions: &mut Positions,
    ) -> CommitOffsets {
        let consumed =
            CommitOffsets::consumed(positions.consumed(context.config().get_auto_offset_reset()), self.is_closing());
        if !subscription.is_by_group() {
            return consumed;
        }
        consumed
            .filter(|partition| partition.check_exists().is_ok() || is_recreated(&context.engine().topics, partition))
    }

    /// Tracks an asynchronous commit until its result has been reported, and returns its acknowledgement.
    pub(super) fn track(&mut self, offsets: CommitOffsets, sent: Result<Option<PendingWrite>>) -> CommitAck {
        let sent = sent.map(Into::into).map_err(retriable_commit_failed);
        let left_out = offsets.check_complete().err().map(retriable_commit_failed);
        let commit = AsyncCommit::partial(offsets.into_list(), sent, left_out, &self.is_closing);
        self.sent.push(&commit);
        CommitAck::new(commit)
    }

    /// Counts a commit that was sent to the coordinator.
    pub(super) fn record_sent(&mut self) {
        self.sent.record_sent();
    }

    /// Returns the number of commits sent so far.
    pub(super) fn count(&self) -> u64 {
        self.sent.count()
    }

    /// Returns an acknowledgement for the newest commit in flight.
    pub(super) fn newest_incomplete(&self) -> Option<CommitAck> {
        self.sent.newest_incomplete().map(|commit| CommitAck::new(Arc::clone(commit)))
    }

    /// Returns the asynchronous commits, for [`NotifyApplication`](crate::consumer::notify::NotifyApplication) to report.
    pub(super) fn sent(&mut self) -> &mut PendingCommits {
        &mut self.sent
    }

    /// Marks the consumer as closing: it will not be polled again.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Logs the failures of commits that callbacks started while the consumer was closing. No later call could return
    /// these errors.
    pub(super) fn close(&mut self) {
        for commit in self.sent.take_all() {
            if let Some(Err(error)) = commit.try_get() {
                tracing::warn!("a commit failed: {error}");
            }
        }
    }
}

/// Automatic commits.
impl CommitState {
    /// Returns whether an automatic commit should be attempted. Once the broker is closed, every commit fails, so one
    /// is attempted only if positions are uncommitted and the application should see that error.
    pub(super) fn should_auto_commit(&self, context: &ConsumerContext) -> bool {
        self.auto.interval().is_some() && (self.auto.has_moved() || context.engine().check_open().is_ok())
    }

    /// Returns when the next automatic commit is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.auto.next_due()
    }

    /// Returns the current time if an automatic commit is due.
    pub(super) fn due_now(&self, context: &ConsumerContext) -> Option<Instant> {
        let (due, now) = (self.auto.next_due()?, context.now());
        (due <= now).then_some(now)
    }

    /// Schedules the next automatic commit after an attempt at `now`: a full interval later, or after the retry backoff
    /// if it failed.
    pub(super) fn on_auto_commit_attempt(&mut self, context: &ConsumerContext, now: Instant, has_failed: bool) {
        self.auto.on_commit_result(has_failed);
        if has_failed {
            self.auto.set_due(now + context.config().get_retry_backoff().0);
        } else {
            self.auto.restart(now);
        }
    }

    /// Makes the next automatic commit due immediately.
    pub(super) fn make_due(&mut self, now: Instant) {
        self.auto.set_due(now);
    }

    /// Schedules the next automatic commit a full interval after `now`.
    pub(super) fn restart(&mut self, now: Instant) {
        self.auto.restart(now);
    }

    /// Records that a position has changed.
    pub(super) fn mark_moved(&mut self) {
        self.auto.mark_moved();
    }

    /// Returns whether a position has changed since all positions were last committed.
    pub(super) fn has_moved(&self) -> bool {
        self.auto.has_moved()
    }

    /// Records the result of committing all positions.
    pub(super) fn on_commit_result(&mut self, has_failed: bool) {
        self.auto.on_commit_result(has_failed);
    }
}
