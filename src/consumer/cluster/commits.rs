//! Offset commits of the cluster consumer.

use std::time::Duration;

use super::{AssignedPartition, COMMIT_WAIT_MAX, ClusterConsumer, FetchPosition, now};
use crate::client::OffsetAndMetadata;
use crate::consumer::commit_ack::{AsyncCommit, CommitAck, InFlightCommit};
use crate::consumer::group_errors::CommitFailureCause;
use crate::consumer::notify::NotifyApplication;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, Ordering};
use crate::types::TopicPartition;
use crate::wait::{Completion, OneShot};

/// The pending result of a sent commit, or `None` if there were no offsets to send.
type SentCommit = Result<Option<Arc<OneShot<Result<()>>>>>;

impl ClusterConsumer {
    pub(in crate::consumer) fn commit_token(&self) -> (Option<i32>, u64) {
        (i32::try_from(self.generation.load(Ordering::Relaxed)).ok(), self.commits.count())
    }

    /// Returns the current positions as offsets to commit, after resolving pending seeks to the beginning or end.
    pub(super) fn consumed(&mut self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        let is_sought =
            |(_, state): &(&TopicPartition, &AssignedPartition)| matches!(state.position, FetchPosition::Reset(_));
        let sought: Vec<_> = self.partitions.iter().filter(is_sought).map(|(name, _)| name.clone()).collect();
        let _ = self.resolve(&sought); // unresolved partitions are skipped, and the next poll reports why
        let with_offset =
            |(name, state): (&TopicPartition, &AssignedPartition)| Some((name.clone(), state.offset()?.into()));
        self.partitions.iter().filter_map(with_offset).collect()
    }

    pub(in crate::consumer) fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        self.check_lookup_allowed()?;
        self.group()?;
        Ok(partitions.iter().cloned().zip(self.reader.committed(partitions)?).collect())
    }

    pub(in crate::consumer) fn commit_sync(&mut self) -> Result<()> {
        let consumed = self.consumed();
        self.commit_interruptibly(&consumed)
    }

    pub(in crate::consumer) fn commit_sync_offsets(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> Result<()> {
        self.commit_interruptibly(offsets)
    }

    pub(in crate::consumer) fn commit_uninterruptibly(&mut self) -> Result<()> {
        let consumed = self.consumed();
        self.commit_and_wait(&consumed, self.config.get_default_api_timeout(), false)
    }

    pub(in crate::consumer) fn commit_async(&mut self) -> CommitAck {
        let consumed = self.consumed();
        self.start_commit(consumed)
    }

    pub(in crate::consumer) fn commit_async_offsets(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> CommitAck {
        self.start_commit(offsets.to_vec())
    }

    pub(in crate::consumer) fn partitions_lost_error(&self) -> Error {
        let group = self.config.get_group_id().unwrap_or_default().to_owned();
        Error::new(ErrorKind::CommitFailed { group }).caused_by(CommitFailureCause::Lost)
    }

    fn commit_interruptibly(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        if let Err(woken) = self.check_wakeup() {
            drop(self.start_commit(offsets.to_vec())); // `close` waits for this commit
            return Err(woken);
        }
        self.commit_and_wait(offsets, self.config.get_default_api_timeout(), true)
    }

    /// Commits `offsets` and waits for the result. With `is_interruptible` (commits that the application requested), a
    /// consumer wake-up ends the wait. Otherwise the wake-up stays pending for the application's next call.
    pub(super) fn commit_and_wait(
        &mut self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        timeout: Duration,
        is_interruptible: bool,
    ) -> Result<()> {
        let Some(outcome) = self.send(offsets)? else {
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
                break Err(Error::new(ErrorKind::Timeout { what }));
            }
            if is_interruptible && !self.is_closing() && !self.is_in_callback && self.waiter.take_interruption() {
                let commit = AsyncCommit::new(
                    offsets.to_vec(),
                    Ok(InFlightCommit::Cluster(Arc::clone(&outcome))),
                    &self.is_closing,
                );
                self.commits.push(&commit);
                break Err(Error::new(ErrorKind::Wakeup));
            }
            self.waiter.wait_until(deadline);
        };
        outcome.unregister(&self.waiter);
        self.waiter.wake(); // the wait may have consumed a wake-up for new records
        self.report_commits();
        committed?;
        self.interceptors.on_commit(offsets);
        Ok(())
    }

    pub(super) fn start_commit(&mut self, offsets: Vec<(TopicPartition, OffsetAndMetadata)>) -> CommitAck {
        self.report_commits();
        let sent = self.send(&offsets);
        self.track_commit(offsets, sent)
    }

    fn track_commit(&mut self, offsets: Vec<(TopicPartition, OffsetAndMetadata)>, sent: SentCommit) -> CommitAck {
        let sent = sent.map(|sent| sent.map_or(InFlightCommit::Nothing, InFlightCommit::Cluster));
        let commit = AsyncCommit::new(offsets, sent, &self.is_closing);
        self.commits.push(&commit);
        CommitAck::new(commit)
    }

    fn send(&mut self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> SentCommit {
        self.reader.check_open()?;
        self.errors.check_fatal()?;
        self.group()?;
        if let Some((partition, offset)) = offsets.iter().find(|(_, offset)| offset.offset() < 0) {
            let reason = format!("cannot commit offset {}: it is negative", offset.offset());
            return Err(Error::illegal_argument(reason).in_partition(partition));
        }
        if offsets.is_empty() {
            return Ok(None);
        }
        self.commits.record_sent();
        let (sent_generation, generation) = (self.generation.load(Ordering::Acquire), Arc::clone(&self.generation));
        let sent =
            self.reader.commit(offsets, Box::new(move || generation.load(Ordering::Acquire) == sent_generation))?;
        self.last_commit = Some(Arc::clone(&sent));
        Ok(Some(sent))
    }

    pub(super) fn auto_commit_if_due(&mut self) {
        let Some(interval) = self.auto_commit.interval() else { return };
        if let Some(committed) = self.last_auto_commit.as_ref().and_then(|commit| commit.try_get()) {
            self.last_auto_commit = None;
            if committed.is_err() {
                self.auto_commit.mark_moved(); // otherwise the retry would wait for the next record
            }
        }
        let now = now();
        if self.auto_commit.next_due().is_none_or(|due| now < due) {
            return;
        }
        self.start_auto_commit();
        self.auto_commit.set_due(now + interval);
    }

    pub(super) fn start_auto_commit(&mut self) {
        let offsets = self.consumed();
        self.auto_commit.on_commit_result(false);
        if !offsets.is_empty() {
            self.report_commits();
            let sent = self.send(&offsets);
            self.auto_commit.on_commit_result(sent.is_err());
            self.last_auto_commit = sent.clone().ok().flatten();
            drop(self.track_commit(offsets, sent)); // a failure is logged
        }
    }

    /// Returns whether a rebalance must keep waiting for in-flight commits, which it does for at most [`COMMIT_WAIT_MAX`].
    /// Registers the consumer's waiter to be woken when they complete.
    pub(super) fn waits_for_commits(&mut self) -> bool {
        let Some(last) = &self.last_commit else { return false }; // commits complete in order
        let until = *self.commit_wait_deadline.get_or_insert_with(|| now() + COMMIT_WAIT_MAX);
        last.unregister(&self.waiter); // registered by the previous attempt
        last.register(&self.waiter);
        let waits = last.try_get().is_none() && now() < until;
        self.commit_wait_deadline = waits.then_some(until);
        waits
    }

    /// Waits up to `time` for in-flight commits, then increments the consumer's assignment generation. Commits that are
    /// still unsent then fail, because their partitions may now belong to another member.
    pub(super) fn end_generation(&mut self, time: Duration) {
        if let Some(last) = &self.last_commit {
            last.wait_until(Some(now() + time)); // commits complete in order
        }
        self.commit_wait_deadline = None;
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}
