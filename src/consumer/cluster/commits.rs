//! Offset commits of the cluster consumer.

use std::time::Duration;

use super::background::take_response;
use super::{ClusterConsumer, LateOffsets, REBALANCE_COMMIT_WAIT_MAX, now, with_offset};
use crate::client_types::OffsetAndMetadata;
use crate::consumer::commit_ack::{AsyncCommit, CommitAck, InFlightCommit};
use crate::consumer::notify::ApplicationCallbackRunner;
use crate::error::{Error, Result};
use crate::sync::{Arc, Ordering};
use crate::types::TopicPartition;
use crate::wait::{Completion, OneShot};

/// The pending result of a sent commit, or `None` if there were no offsets to send.
type CommitSendResult = Result<Option<Arc<OneShot<Result<()>>>>>;

impl ClusterConsumer {
    pub(in crate::consumer) fn commit_token(&self) -> (Option<i32>, u64) {
        (i32::try_from(self.generation.load(Ordering::Relaxed)).ok(), self.commits.total_sent)
    }

    /// Returns the current positions as offsets to commit, after resolving pending seeks to the beginning or end.
    pub(super) fn consumed_offsets(&mut self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        let _ = self.resolve_positions(&self.sought_partitions()); // unresolved partitions are skipped, and the next poll reports why
        self.known_offsets()
    }

    /// Returns the positions that need no lookup, as offsets to commit.
    fn known_offsets(&self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        self.partitions.iter().filter_map(with_offset).map(|(name, offset)| (name, offset.into())).collect()
    }

    pub(in crate::consumer) fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OffsetAndMetadata>>> {
        self.check_lookup_allowed()?;
        self.group()?;
        self.transport.committed(partitions)
    }

    pub(in crate::consumer) fn commit_sync(&mut self) -> Result<()> {
        let consumed = self.consumed_offsets();
        self.commit_sync_offsets(&consumed)
    }

    pub(in crate::consumer) fn commit_uninterruptibly(&mut self) -> Result<()> {
        let consumed = self.consumed_offsets();
        self.commit_and_wait(&consumed, self.config.get_default_api_timeout(), false)
    }

    pub(in crate::consumer) fn commit_async(&mut self) -> CommitAck {
        self.run_completed_commit_callbacks();
        let (late_offsets, offsets) = (self.offsets_of_pending_seeks(), self.known_offsets());
        let sent = self.send_commit(&offsets, late_offsets);
        self.track_commit(offsets, sent)
    }

    pub(in crate::consumer) fn commit_async_offsets(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> CommitAck {
        self.run_completed_commit_callbacks();
        let sent = self.send_commit(offsets, None);
        self.track_commit(offsets.to_vec(), sent)
    }

    pub(crate) fn commit_sync_offsets(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            drop(self.commit_async_offsets(offsets)); // `close` waits for this commit
            return Err(woken);
        }
        self.commit_and_wait(offsets, self.config.get_default_api_timeout(), true)
    }

    /// Commits `offsets` and waits for the result. If `is_interruptible` is set, a wake-up requested by the application
    /// ends the wait early. Otherwise such a wake-up stays pending and interrupts the application's next call.
    pub(super) fn commit_and_wait(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        timeout: Duration,
        is_interruptible: bool,
    ) -> Result<()> {
        let Some(outcome) = self.send_commit(offsets, None)? else {
            self.await_commits();
            return Ok(());
        };
        let deadline = now().checked_add(timeout);
        outcome.register(&self.waiter);
        let committed = loop {
            if let Some(committed) = outcome.try_get() {
                break committed;
            }
            if deadline.is_some_and(|deadline| deadline <= now()) {
                let what = format!("the cluster did not confirm a commit within {timeout:?}");
                break Err(Error::timeout(what));
            }
            if is_interruptible
                && !self.callbacks.is_in_callback
                && let Err(woken) = self.check_wakeup()
            {
                drop(self.track_commit(offsets.to_vec(), Ok(Some(Arc::clone(&outcome)))));
                break Err(woken);
            }
            self.waiter.wait_until(deadline);
        };
        outcome.unregister(&self.waiter);
        self.waiter.wake(); // the wait may have consumed a wake-up for new records
        self.run_completed_commit_callbacks();
        committed?;
        self.callbacks.interceptors.on_commit(offsets);
        Ok(())
    }

    fn track_commit(&mut self, offsets: Vec<(TopicPartition, OffsetAndMetadata)>, sent: CommitSendResult) -> CommitAck {
        let sent = sent.map(|sent| sent.map_or(InFlightCommit::Nothing, InFlightCommit::Cluster));
        self.commits.track(AsyncCommit::new(offsets, sent, None, &self.is_closing))
    }

    fn send_commit(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        late_offsets: Option<LateOffsets>,
    ) -> CommitSendResult {
        self.transport.check_open()?;
        self.fatal_error.clone().map_or(Ok(()), Err)?;
        self.group()?;
        if let Some((partition, offset)) = offsets.iter().find(|(_, offset)| offset.offset() < 0) {
            let reason = format!("cannot commit offset {}: it is negative", offset.offset());
            return Err(Error::illegal_argument(reason).in_partition(partition));
        }
        if offsets.is_empty() && late_offsets.is_none() {
            return Ok(None);
        }
        self.commits.total_sent += 1;
        let (sent_generation, generation) = (self.generation.load(Ordering::Acquire), Arc::clone(&self.generation));
        let sent = self.transport.commit(
            offsets,
            late_offsets,
            Box::new(move || generation.load(Ordering::Acquire) == sent_generation),
        )?;
        self.last_commit_result = Some(Arc::clone(&sent));
        Ok(Some(sent))
    }

    pub(super) fn auto_commit_if_due(&mut self) {
        if !self.auto_commit.is_enabled() {
            return;
        }
        if let Some(Err(_)) = take_response(&mut self.last_auto_commit_result) {
            self.auto_commit.mark_position_changed(); // otherwise the retry would wait for the next record
        }
        let now = now();
        if self.auto_commit.next_commit_deadline().is_none_or(|due| now < due) {
            return;
        }
        self.start_auto_commit();
        self.auto_commit.restart_interval(now);
    }

    pub(super) fn start_auto_commit(&mut self) {
        self.run_completed_commit_callbacks();
        let (late_offsets, offsets) = (self.offsets_of_pending_seeks(), self.known_offsets());
        self.auto_commit.on_commit_result(false);
        if !offsets.is_empty() || late_offsets.is_some() {
            let sent = self.send_commit(&offsets, late_offsets);
            self.auto_commit.on_commit_result(sent.is_err());
            self.last_auto_commit_result = sent.clone().ok().flatten();
            drop(self.track_commit(offsets, sent)); // a failure is logged
        }
    }

    /// Returns whether a rebalance must keep waiting for in-flight commits, which it does for at most [`REBALANCE_COMMIT_WAIT_MAX`].
    /// Registers the consumer's waiter to be woken when they complete.
    pub(super) fn must_keep_waiting_for_commits(&mut self) -> bool {
        let Some(last) = &self.last_commit_result else { return false }; // commits complete in order
        let until = *self.commit_wait_deadline.get_or_insert_with(|| now() + REBALANCE_COMMIT_WAIT_MAX);
        last.unregister(&self.waiter); // registered by the previous attempt
        last.register(&self.waiter);
        let waits = last.try_get().is_none() && now() < until;
        self.commit_wait_deadline = waits.then_some(until);
        waits
    }

    /// Waits up to `timeout` for in-flight commits, then increments the consumer's assignment generation. Commits that are
    /// still unsent then fail, because their partitions may now belong to another member.
    pub(super) fn await_commits_and_bump_generation(&mut self, timeout: Duration) {
        if let Some(last) = &self.last_commit_result {
            last.wait_timeout(timeout); // commits complete in order
        }
        self.commit_wait_deadline = None;
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}
