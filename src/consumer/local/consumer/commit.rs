//! Explicit and automatic offset commits of the local consumer.

use std::time::Duration;

use super::LocalConsumer;
use crate::client_types::OffsetAndMetadata;
use crate::consumer::commit_ack::CommitAck;
use crate::consumer::group_errors::CommitFailureCause;
use crate::consumer::local::commits::{CommitOffsets, CommitRetries};
use crate::consumer::local::positions::is_recreated;
use crate::consumer::notify::ApplicationCallbackRunner;
use crate::error::{ErrorKind, Result};
use crate::group::GroupError;
use crate::topic::PendingWrite;
use crate::types::TopicPartition;

/// Commits that the application requests.
impl LocalConsumer {
    /// Returns the generation or member epoch of the current assignment, and the number of commits sent so far.
    pub(crate) fn commit_token(&self) -> (Option<i32>, u64) {
        (self.membership.generation(), self.commits.sent.total_sent)
    }

    pub(crate) fn commit_sync(&mut self) -> Result<()> {
        let consumed = self.consumed_offsets();
        self.commit_interruptibly(consumed)
    }

    pub(crate) fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.commit_interruptibly(CommitOffsets::explicit(offsets))
    }

    pub(crate) fn commit_async(&mut self) -> CommitAck {
        let consumed = self.consumed_offsets();
        self.start_async_commit(consumed)
    }

    pub(crate) fn commit_async_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> CommitAck {
        self.start_async_commit(CommitOffsets::explicit(offsets))
    }

    /// Commits the current positions for a rebalance listener, and waits.
    pub(crate) fn commit_uninterruptibly(&mut self) -> Result<()> {
        let mut consumed = self.consumed_offsets();
        consumed.is_allowed_in_rebalance = true;
        self.commit_and_wait(consumed, self.context.config.get_default_api_timeout())
    }

    /// Commits `offsets` and waits for the result. If the application has requested a wake-up, this only starts the
    /// commit and returns the `Wakeup` error. Automatic commits must not use this method, because a wake-up must stay
    /// pending until it can interrupt a call of the application.
    fn commit_interruptibly(&mut self, offsets: CommitOffsets) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            // `check_wakeup` has consumed the wake-up request. If starting the commit fails, that error is returned
            // instead of `Wakeup`, so request the wake-up again for the application's next call.
            self.try_start_commit(offsets).inspect_err(|_| self.poll_wait.waiter().interrupt())?;
            return Err(woken);
        }
        let started = self.context.now();
        let committed = self.commit_and_wait(offsets, self.context.config.get_default_api_timeout());
        self.counters.group.metrics.commit_sync_time += self.context.now().saturating_duration_since(started);
        committed
    }

    fn start_async_commit(&mut self, mut offsets: CommitOffsets) -> CommitAck {
        self.run_completed_commit_callbacks();
        let sent = self.membership.check_not_fenced().and_then(|()| self.send_commit(&mut offsets, false));
        self.commits.track_async_commit(offsets, sent)
    }
}

/// Automatic commits.
impl LocalConsumer {
    /// Commits the records that earlier polls returned, if an automatic commit is due.
    pub(super) fn auto_commit_if_due(&mut self) {
        let Some(now) = self.commits.now_if_auto_commit_due(&self.context) else { return };
        let mut offsets = self.consumed_offsets().for_auto_commit();
        let has_failed = !offsets.list().is_empty()
            && self
                .send_commit(&mut offsets, false)
                .map(|write| self.commits.track_async_commit(offsets, Ok(write)))
                .is_err_and(|error| {
                    tracing::warn!("an automatic commit failed: {error}");
                    // While the consumer is joining its group, retry even a non-retriable error. The commit may have
                    // been rejected only because the group moved to a generation that the consumer has not seen yet.
                    error.is_retriable() || self.membership.is_joining()
                });
        self.commits.on_auto_commit_attempt(&self.context, now, has_failed);
    }

    /// Starts an automatic commit before a manual assignment replaces the partitions. The removed partitions would
    /// otherwise never be committed.
    pub(super) fn commit_before_assign(&mut self) {
        if !self.commits.auto_commit.has_uncommitted_positions() {
            return;
        }
        let committed = self.auto_commit_async();
        self.commits.auto_commit.on_commit_result(committed.is_err()); // matters for the partitions that stay assigned
        if let Err(error) = committed {
            tracing::warn!("the automatic commit before assigning other partitions failed: {error}");
        }
    }

    /// Makes an automatic commit before partitions are revoked. It is not retried, because the other members are
    /// waiting. An async poll does not wait for its sync: the next owner of a partition does, before it reads the offset.
    pub(super) fn commit_before_rebalance(&mut self) {
        let committed = if self.poll_wait.is_async() && self.context.engine.linger_timer.has_thread() {
            self.auto_commit_async().map(drop)
        } else {
            self.auto_commit_sync(Duration::ZERO)
        };
        if let Err(error) = committed {
            tracing::warn!("the automatic commit before a rebalance failed: {error}");
        }
    }

    /// Commits the current positions if automatic commits are on, retrying for up to `timeout`. The commit is durable
    /// on success.
    pub(super) fn auto_commit_sync(&mut self, timeout: Duration) -> Result<()> {
        if !self.commits.should_auto_commit(&self.context) {
            return Ok(());
        }
        let offsets = self.consumed_offsets().for_auto_commit();
        self.commit_and_wait(offsets, timeout)
    }

    /// Starts a commit of the current positions if automatic commits are on, without waiting for it.
    pub(super) fn auto_commit_async(&mut self) -> Result<Option<CommitAck>> {
        if !self.commits.should_auto_commit(&self.context) {
            return Ok(None);
        }
        let offsets = self.consumed_offsets().for_auto_commit();
        self.try_start_commit(offsets).map(Some)
    }
}

/// Sending commits to the coordinator.
impl LocalConsumer {
    /// Returns the current positions as offsets to commit.
    ///
    /// If the consumer is a group member, partitions of deleted topics are omitted. Otherwise they would fail every
    /// commit until the group revokes them. Partitions of a topic that was deleted and recreated are not omitted, so
    /// commits report an error for them until the next poll.
    fn consumed_offsets(&mut self) -> CommitOffsets {
        let positions = self.positions.consumed_offsets(self.context.config.get_auto_offset_reset());
        let consumed = CommitOffsets::from_consumed_positions(positions, self.commits.is_closing());
        if !self.subscription.is_group_managed() {
            return consumed;
        }
        consumed.filter(&|partition| {
            partition.check_exists().is_ok() || is_recreated(&self.context.engine.topics, partition)
        })
    }

    /// Commits and waits, retrying for up to `timeout`. Retrying is safe, because no newer commit can be sent while the
    /// caller blocks.
    fn commit_and_wait(&mut self, mut offsets: CommitOffsets, timeout: Duration) -> Result<()> {
        self.membership.check_not_fenced()?;
        let mut retries = CommitRetries::new(&self.context, timeout);
        let committed = loop {
            let committed = match self.send_commit(&mut offsets, true) {
                Ok(Some(write)) => write.wait(),
                Ok(None) => {
                    self.await_commits();
                    return offsets.check_no_offsets_omitted();
                }
                Err(error) => Err(error),
            };
            let is_wakeable = !self.commits.is_closing() && !self.callbacks.is_in_callback;
            match committed {
                Err(error)
                    if retries.wait_before_retry(&self.context.engine, &mut self.poll_wait, is_wakeable, &error) => {}
                committed => break committed,
            }
        };
        self.run_completed_commit_callbacks(); // if this commit succeeded, the earlier ones are durable too
        committed?;
        self.callbacks.interceptors.on_commit(offsets.list());
        offsets.check_no_offsets_omitted()
    }

    /// Starts an asynchronous commit, and tracks it so that [`close`](crate::Consumer::close) waits for its result.
    fn try_start_commit(&mut self, mut offsets: CommitOffsets) -> Result<CommitAck> {
        self.run_completed_commit_callbacks();
        self.membership.check_not_fenced()?;
        let write = self.send_commit(&mut offsets, false)?;
        Ok(self.commits.track_async_commit(offsets, Ok(write)))
    }

    /// Sends a commit to the coordinator. An empty commit is not sent and succeeds, so that a consumer without
    /// partitions can commit after every poll. Follows Kafka's `ConsumerCoordinator.commitOffsetsSync`.
    ///
    /// Offsets of deleted topics are removed from `offsets`, which keeps the error for the caller to report.
    fn send_commit(&mut self, offsets: &mut CommitOffsets, is_awaited: bool) -> Result<Option<PendingWrite>> {
        let LocalConsumer { context, subscription, positions, membership, commits, counters, .. } = self;
        context.engine.check_open().map_err(|error| match error.kind() {
            ErrorKind::Closed => error.caused_by(CommitFailureCause::BrokerClosed),
            _ => error,
        })?;
        context.group()?;
        if offsets.list().is_empty() {
            return Ok(None);
        }
        let (topics, started) = (&context.engine.topics, context.now());
        // The coordinator rejects the whole commit if any of its topics was deleted. In that case, remove the deleted
        // topics' offsets and try again. The loop ends because each retry has fewer offsets.
        let sent = loop {
            let with_topic_ids = positions.with_topic_ids(offsets.list());
            let sent = membership.commit(context, subscription, offsets, &with_topic_ids, is_awaited);
            if !matches!(sent, Err(GroupError::Unwritten(_))) {
                break sent;
            }
            let with_topic_ids = with_topic_ids.into_owned();
            if !offsets.omit_offsets_of_deleted_topics(topics, &with_topic_ids) {
                break sent;
            }
            if offsets.list().is_empty() {
                commits.sent.total_sent += 1;
                return Ok(None);
            }
        };
        commits.sent.total_sent += 1;
        counters.group.metrics.commits.record(context.now().saturating_duration_since(started));
        let is_final = offsets.is_allowed_in_rebalance || commits.is_closing();
        sent.map(Some).map_err(|error| membership.on_commit_rejected(context, subscription, &error, is_final))
    }
}
