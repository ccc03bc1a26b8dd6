//! Committing: what the application asks for, and what the consumer does by itself.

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

/// What the application asks for.
impl LocalConsumer {
    /// The generation of the group that the assignment belongs to, or its epoch, and the number of commits sent.
    pub(crate) fn moment(&self) -> (Option<i32>, u64) {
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

    /// Commits what polls have returned, for a listener.
    pub(crate) fn commit_kept(&mut self) -> Result<()> {
        let consumed = self.consumed().for_listener();
        self.commit_and_wait(consumed, self.setup.config().get_default_api_timeout())
    }

    /// For the application's commits only: what the consumer commits by itself must neither fail by a wake-up nor take it.
    fn commit_unless_woken(&mut self, offsets: Offsets) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            // Who is told that it was refused is not told of the wake-up, which ends the next call.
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

    /// Why a commit is refused after the partitions were lost.
    pub(crate) fn lost(&self) -> Error {
        commit_failed(self.setup.group_name().to_owned(), Why::Lost)
    }
}

/// What the consumer does by itself.
impl LocalConsumer {
    /// Commits what earlier polls have returned, if commits are automatic and one is due.
    pub(super) fn auto_commit_if_due(&mut self) {
        let Some(now) = self.commits.due_now(&self.setup) else { return };
        let mut offsets = self.consumed().kept();
        let has_failed = !offsets.list().is_empty()
            && self.send(&mut offsets, false).map(|recorded| self.commits.keep(offsets, Ok(recorded))).is_err_and(
                |error| {
                    tracing::warn!("an automatic commit failed: {error}");
                    // A group can be at its next generation before its members know.
                    error.is_retriable() || self.membership.is_joining()
                },
            );
        self.commits.note_tried(&self.setup, now, has_failed);
    }

    /// Commits before the application assigns itself other partitions: nobody would commit for those that go, and who comes
    /// back to them goes on where they were left.
    pub(super) fn commit_before_assign(&mut self) {
        if !self.commits.has_moved() {
            return;
        }
        let committed = self.auto_commit_async();
        self.commits.note_committed(committed.is_err()); // for those that stay
        if let Err(error) = committed {
            tracing::warn!("what was read before other partitions were assigned could not be committed: {error}");
        }
    }

    /// Commits before partitions go to others, who wait for it: it is tried once.
    pub(super) fn commit_before_rebalance(&mut self) {
        if let Err(error) = self.commit_all(Duration::ZERO) {
            tracing::warn!("what was read before a rebalance could not be committed: {error}");
        }
    }

    /// Commits what polls have returned, if commits are automatic, and tries for as long as `timeout`. Durable when it returns.
    pub(super) fn commit_all(&mut self, timeout: Duration) -> Result<()> {
        if !self.commits.has_to_commit(&self.setup) {
            return Ok(());
        }
        let kept = self.consumed().kept();
        self.commit_and_wait(kept, timeout)
    }

    /// The same, without waiting.
    pub(super) fn auto_commit_async(&mut self) -> Result<Option<CommitAck>> {
        if !self.commits.has_to_commit(&self.setup) {
            return Ok(None);
        }
        let kept = self.consumed().kept();
        self.begin_commit(kept).map(Some)
    }
}

/// The way to the group.
impl LocalConsumer {
    fn consumed(&mut self) -> Offsets {
        self.commits.consumed(&self.setup, &self.subscription, &mut self.positions)
    }

    /// Commits, and tries for as long as `timeout`. Nothing newer can come in between: the caller waits.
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
        self.tell_commits(); // those before this one are as durable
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

    /// Has the coordinator take a commit. It is not asked where there is nothing to commit, so that a consumer that has no
    /// partitions for the moment may commit after each poll. Rule: `ConsumerCoordinator.commitOffsetsSync`.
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
        // The coordinator refuses the whole commit if a topic is gone. Each repetition has fewer offsets.
        let sent = loop {
            let named = positions.in_their_topics(offsets.list());
            let sent = membership.commit(setup, subscription, (offsets, &named), is_awaited);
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
