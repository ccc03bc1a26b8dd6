//! Explicit and automatic offset commits of the local consumer.

use std::time::Duration;

use super::LocalConsumer;
use crate::client::OffsetAndMetadata;
use crate::consumer::commit_ack::CommitAck;
use crate::consumer::group_errors::{Why, commit_failed};
use crate::consumer::local::commits::{Offsets, Retries};
use crate::consumer::notify::Tells;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Refusal;
use crate::topic::PendingWrite;
use crate::types::TopicPartition;

/// Commits that the application requests.
impl LocalConsumer {
    /// Returns the generation or member epoch of the current assignment, and the number of commits sent so far.
    pub(crate) fn commit_token(&self) -> (Option<i32>, u64) {
        (self.membership.generation(), self.commits.count())
    }

    pub(crate) fn commit_sync(&mut self) -> Result<()> {
        let consumed = self.consumed();
        self.commit_unless_woken(consumed)
    }

    pub(crate) fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.commit_unless_woken(Offsets::given(offsets))
    }

    pub(crate) fn commit_async(&mut self) -> CommitAck {
        let consumed = self.consumed();
        self.commit_and_go_on(consumed)
    }

    pub(crate) fn commit_async_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> CommitAck {
        self.commit_and_go_on(Offsets::given(offsets))
    }

    /// Commits the current positions for a rebalance listener, and waits.
    pub(crate) fn commit_uninterruptibly(&mut self) -> Result<()> {
        let consumed = self.consumed().for_listener();
        self.commit_and_wait(consumed, self.setup.config().get_default_api_timeout())
    }

    /// Commits and waits. If a wake-up is pending, starts the commit without waiting and returns `Wakeup`. Automatic
    /// commits must not use this, because they must neither fail on a wake-up nor consume it.
    fn commit_unless_woken(&mut self, offsets: Offsets) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            // If the commit fails, the caller gets that error instead, so restore the wake-up for the next call.
            self.begin_commit(offsets).inspect_err(|_| self.waiting.waiter().interrupt())?;
            return Err(woken);
        }
        let began = self.setup.now();
        let committed = self.commit_and_wait(offsets, self.setup.config().get_default_api_timeout());
        self.counters.group.note_commit_sync(self.setup.now().saturating_duration_since(began));
        committed
    }

    fn commit_and_go_on(&mut self, mut offsets: Offsets) -> CommitAck {
        self.tell_commits();
        let sent = self.membership.check_not_fenced().and_then(|()| self.send(&mut offsets, false));
        self.commits.keep(offsets, sent)
    }

    /// Returns the error for a commit of partitions that were lost.
    pub(crate) fn partitions_lost_error(&self) -> Error {
        commit_failed(self.setup.group_name().to_owned(), Why::Lost)
    }
}

/// Automatic commits.
impl LocalConsumer {
    /// Commits the records that earlier polls returned, if an automatic commit is due.
    pub(super) fn auto_commit_if_due(&mut self) {
        let Some(now) = self.commits.due_now(&self.setup) else { return };
        let mut offsets = self.consumed().kept();
        let has_failed = !offsets.list().is_empty()
            && self.send(&mut offsets, false).map(|recorded| self.commits.keep(offsets, Ok(recorded))).is_err_and(
                |error| {
                    tracing::warn!("an automatic commit failed: {error}");
                    // Also retry while joining, because the group can reach its next generation before its members
                    // know.
                    error.is_retriable() || self.membership.is_joining()
                },
            );
        self.commits.note_tried(&self.setup, now, has_failed);
    }

    /// Starts an automatic commit before a manual assignment replaces the partitions. The removed partitions would
    /// otherwise never be committed.
    pub(super) fn commit_before_assign(&mut self) {
        if !self.commits.has_moved() {
            return;
        }
        let committed = self.auto_commit_async();
        self.commits.note_committed(committed.is_err()); // matters for the partitions that stay assigned
        if let Err(error) = committed {
            tracing::warn!("the automatic commit before assigning other partitions failed: {error}");
        }
    }

    /// Makes an automatic commit before partitions are revoked. It is not retried, because the other members are
    /// waiting.
    pub(super) fn commit_before_rebalance(&mut self) {
        if let Err(error) = self.commit_all(Duration::ZERO) {
            tracing::warn!("the automatic commit before a rebalance failed: {error}");
        }
    }

    /// Commits the current positions if automatic commits are on, retrying for up to `timeout`. The commit is durable
    /// on success.
    pub(super) fn commit_all(&mut self, timeout: Duration) -> Result<()> {
        if !self.commits.has_to_commit(&self.setup) {
            return Ok(());
        }
        let kept = self.consumed().kept();
        self.commit_and_wait(kept, timeout)
    }

    /// Starts a commit of the current positions if automatic commits are on, without waiting for it.
    pub(super) fn auto_commit_async(&mut self) -> Result<Option<CommitAck>> {
        if !self.commits.has_to_commit(&self.setup) {
            return Ok(None);
        }
        let kept = self.consumed().kept();
        self.begin_commit(kept).map(Some)
    }
}

/// Sending commits to the coordinator.
impl LocalConsumer {
    fn consumed(&mut self) -> Offsets {
        self.commits.consumed(&self.setup, &self.subscription, &mut self.positions)
    }

    /// Commits and waits, retrying for up to `timeout`. Retrying is safe, because no newer commit can be sent while the
    /// caller blocks.
    fn commit_and_wait(&mut self, mut offsets: Offsets, timeout: Duration) -> Result<()> {
        self.membership.check_not_fenced()?;
        let mut retries = Retries::new(&self.setup, timeout);
        let committed = loop {
            let committed = match self.send(&mut offsets, true) {
                Ok(Some(recorded)) => recorded.wait(),
                Ok(None) => {
                    self.await_commits();
                    return offsets.check_complete();
                }
                Err(error) => Err(error),
            };
            let is_wakeable = !self.commits.is_closing() && !*self.callbacks.is_telling();
            match committed {
                Err(error) if retries.wait(self.setup.engine(), &mut self.waiting, is_wakeable, &error) => {}
                committed => break committed,
            }
        };
        self.tell_commits(); // earlier commits are now durable too
        committed?;
        self.callbacks.interceptors().on_commit(offsets.list());
        offsets.check_complete()
    }

    /// Sends a commit that [`close`](crate::Consumer::close) waits for.
    fn begin_commit(&mut self, mut offsets: Offsets) -> Result<CommitAck> {
        self.tell_commits();
        self.membership.check_not_fenced()?;
        let recorded = self.send(&mut offsets, false)?;
        Ok(self.commits.keep(offsets, Ok(recorded)))
    }

    /// Sends a commit to the coordinator. An empty commit is not sent and succeeds, so that a consumer without
    /// partitions can commit after every poll. Follows Kafka's `ConsumerCoordinator.commitOffsetsSync`.
    ///
    /// Offsets of deleted topics are removed from `offsets`, which keeps the error for the caller to report.
    fn send(&mut self, offsets: &mut Offsets, is_awaited: bool) -> Result<Option<PendingWrite>> {
        let LocalConsumer { setup, subscription, positions, membership, commits, counters, .. } = self;
        setup.engine().check_open().map_err(|error| match error.kind() {
            ErrorKind::Closed => error.caused_by(Why::BrokerClosed),
            _ => error,
        })?;
        setup.group()?;
        if offsets.list().is_empty() {
            return Ok(None);
        }
        let (topics, began) = (&setup.engine().topics, setup.now());
        // The coordinator rejects the whole commit if a topic was deleted, so retry without that topic. Every iteration
        // has fewer offsets.
        let sent = loop {
            let named = positions.in_their_topics(offsets.list());
            let sent = membership.commit(setup, subscription, offsets, &named, is_awaited);
            if !matches!(sent, Err(Refusal::Unwritten(_))) {
                break sent;
            }
            let named = named.into_owned();
            if !offsets.leave_out_deleted(topics, &named) {
                break sent;
            }
            if offsets.list().is_empty() {
                commits.note_sent();
                return Ok(None);
            }
        };
        commits.note_sent();
        counters.group.note_commit(setup.now().saturating_duration_since(began));
        let is_last = offsets.is_kept() || commits.is_closing();
        sent.map(Some).map_err(|refusal| membership.commit_refused(setup, subscription, &refusal, is_last))
    }
}
