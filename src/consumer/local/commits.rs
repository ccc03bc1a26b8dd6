//! The commit state of a local consumer.

mod offsets;
mod retries;

use std::time::Instant;

pub(super) use self::offsets::CommitOffsets;
pub(super) use self::retries::CommitRetries;
use super::context::ConsumerContext;
use crate::consumer::auto_commit::AutoCommit;
use crate::consumer::commit_ack::{AsyncCommit, CommitAck, InFlightCommit, retriable_commit_failed};
use crate::consumer::pending_commits::PendingCommits;
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::PendingWrite;
use crate::wait::Completion;

/// A consumer's automatic commit schedule and its asynchronous commits.
pub(super) struct CommitState {
    pub(super) auto_commit: AutoCommit,
    pub(super) sent: PendingCommits,
    /// Whether the consumer is closing or closed. Shared with pending commits, whose errors then must not suggest
    /// polling again.
    is_closing: Arc<AtomicBool>,
    /// Held while this consumer is open with automatic commits enabled, so that the broker can count such consumers.
    _auto_commit_count_guard: Option<Arc<()>>,
}

/// Methods that collect the offsets to commit and track the commits that were sent.
impl CommitState {
    pub(super) fn new(context: &ConsumerContext) -> Self {
        let (engine, interval) = (&context.engine, context.config.auto_commit_interval_if_enabled());
        CommitState {
            auto_commit: AutoCommit::new(interval, engine.config.get_offsets_retention(), context.now()),
            sent: PendingCommits::default(),
            is_closing: Arc::default(),
            _auto_commit_count_guard: interval.map(|_| Arc::clone(&engine.auto_commit_consumer_refcount)),
        }
    }

    /// Tracks an asynchronous commit until its result has been reported, and returns its acknowledgement.
    pub(super) fn track_async_commit(
        &mut self,
        offsets: CommitOffsets,
        sent: Result<Option<PendingWrite>>,
    ) -> CommitAck {
        let sent = sent
            .map(|write| write.map_or(InFlightCommit::Nothing, InFlightCommit::Local))
            .map_err(retriable_commit_failed);
        let left_out = offsets.check_no_offsets_omitted().err().map(retriable_commit_failed);
        self.sent.track(AsyncCommit::new(offsets.into_list(), sent, left_out, &self.is_closing))
    }

    /// Returns an acknowledgement for the newest commit in flight.
    pub(super) fn newest_incomplete(&self) -> Option<CommitAck> {
        self.sent.newest_incomplete().map(|commit| CommitAck::new(Arc::clone(commit)))
    }

    /// Marks the consumer as closing: it will not be polled again.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Logs the errors of failed commits that were never reported to the application. These are commits that callbacks
    /// started while the consumer was closing, so no later call could return their errors.
    pub(super) fn close(&mut self) {
        for commit in self.sent.in_flight.drain(..) {
            if let Some(Err(error)) = commit.try_get() {
                tracing::warn!("a commit failed: {error}");
            }
        }
    }
}

/// Methods that schedule automatic commits.
impl CommitState {
    /// Returns whether an automatic commit should be attempted. After the broker is closed, every commit fails. A
    /// commit is then attempted only if some positions are uncommitted, so that the application learns that they were
    /// not saved.
    pub(super) fn should_auto_commit(&self, context: &ConsumerContext) -> bool {
        self.auto_commit.is_enabled()
            && (self.auto_commit.has_uncommitted_positions() || context.engine.check_open().is_ok())
    }

    /// Returns the current time if an automatic commit is due.
    pub(super) fn now_if_auto_commit_due(&self, context: &ConsumerContext) -> Option<Instant> {
        let (due, now) = (self.auto_commit.next_commit_deadline()?, context.now());
        (due <= now).then_some(now)
    }

    /// Schedules the next automatic commit after an attempt at `now`: a full interval later, or after the retry backoff
    /// if it failed.
    pub(super) fn on_auto_commit_attempt(&mut self, context: &ConsumerContext, now: Instant, has_failed: bool) {
        self.auto_commit.on_commit_result(has_failed);
        if has_failed {
            self.auto_commit.set_next_commit_at(now + context.config.initial_and_max_retry_backoff().0);
        } else {
            self.auto_commit.restart_interval(now);
        }
    }
}
