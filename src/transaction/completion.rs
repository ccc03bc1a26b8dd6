//! Commit and abort of a transaction: requested by its producer, forced by a newer producer, or caused by the timeout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::coordinator::{EXPIRY_INTERVAL, TransactionCoordinator};
use super::entry::{Entry, Known, Turn};
use super::record::TransactionState::{CompleteAbort, CompleteCommit, Dead, Ongoing, PrepareAbort, PrepareCommit};
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression, ControlType, EndTransaction, ProducerEpoch};
use crate::sync::Arc;
use crate::topic::{OFFSETS_TOPIC, Partition};
use crate::types::{Durability, Offset, TopicPartition};
use crate::wait::Task;

/// The delay before the coordinator retries ending a transaction.
const RETRY_AFTER: Duration = Duration::from_secs(5);

impl TransactionCoordinator {
    /// Commits or aborts the producer's transaction. On success the outcome is durable and visible to readers. After an
    /// error the call can be retried. If the decision was already recorded, the timer completes it even without a
    /// retry.
    pub(crate) fn end(
        &self,
        id: &str,
        producer: ProducerEpoch,
        commits: bool,
        deadline: Option<Instant>,
    ) -> Result<()> {
        let entry = self.entry(id)?;
        let turn = entry.take_turn(deadline)?;
        let known = turn.lock();
        if !commits && known.metadata.former == Some(producer) {
            return Ok(()); // the coordinator has already aborted it
        }
        turn.check(&known, producer)?;
        let (state, partitions) = (known.metadata.state, known.metadata.partitions.clone());
        drop(known);
        let _committing = commits.then(|| self.begin_commit(&turn, deadline)).transpose()?;
        match (state, commits) {
            (Ongoing, true) => {
                self.sync_each(&turn, partitions, |partition| partition.log_end()).1?;
                turn.record(&mut turn.lock(), |metadata| metadata.state = PrepareCommit)?;
            }
            (Ongoing, false) => turn.record(&mut turn.lock(), |metadata| metadata.state = PrepareAbort)?,
            (PrepareCommit | CompleteCommit, true) | (PrepareAbort | CompleteAbort, false) => {}
            _ => return Err(Error::new(ErrorKind::InvalidTxnState { producer_id: producer.id })),
        }
        self.complete(&turn).inspect_err(|_| self.try_later(&turn))
    }

    /// Ends the transaction, if any, without its producer. A prepared transaction is completed as decided. An ongoing
    /// one is aborted with a bumped epoch, and `former` is then the only older epoch that may reinitialize.
    pub(super) fn take_away(
        &self,
        turn: &Turn<'_>,
        former: Option<ProducerEpoch>,
        deadline: Option<Instant>,
    ) -> Result<()> {
        let mut known = turn.lock();
        let state = known.metadata.state;
        if state == Ongoing {
            turn.record(&mut known, |metadata| {
                (metadata.state, metadata.former) = (PrepareAbort, former);
                metadata.producer.epoch = metadata.producer.epoch.saturating_add(1);
            })?;
        }
        drop(known);
        let _committing = (state == PrepareCommit).then(|| self.begin_commit(turn, deadline)).transpose()?;
        self.complete(turn)
    }

    /// Ends the transaction if its deadline has passed.
    pub(super) fn end_if_due(&self, entry: &Entry, now: Instant) -> Result<()> {
        let due = || {
            Some(entry.lock())
                .filter(|known| known.due.is_some_and(|due| due <= now))
                .map(|known| known.metadata.producer)
        };
        let Some(turn) = due().and_then(|_| entry.take_turn(Some(now)).ok()) else { return Ok(()) };
        let Some(producer) = due() else { return Ok(()) }; // the producer ended it in the meantime
        tracing::info!(
            "the coordinator is ending the transaction of transactional.id {} without its producer",
            entry.id()
        );
        self.take_away(&turn, Some(producer), Some(now)).inspect_err(|_| self.try_later(&turn))
    }

    /// Schedules a background retry for a transaction that could not be ended.
    pub(super) fn try_later(&self, turn: &Turn<'_>) {
        let due = self.clock.instant() + RETRY_AFTER;
        turn.lock().due = Some(due);
        self.timer.wake_at(self, due);
    }

    fn begin_commit(&self, entry: &Entry, deadline: Option<Instant>) -> Result<impl Sized + use<'_>> {
        match deadline {
            Some(deadline) => self.committing.try_read_until(deadline).ok_or_else(|| entry.concurrent()),
            None => Ok(self.committing.read()),
        }
    }

    /// Completes a prepared transaction: writes the markers and then the final state. Does nothing in other states. If
    /// one partition fails, the others still get their markers.
    fn complete(&self, turn: &Turn<'_>) -> Result<()> {
        let metadata = turn.lock().metadata.clone();
        if !metadata.state.is_prepared() {
            return Ok(());
        }
        turn.sync()?;
        let (producer, commits) = (metadata.producer, metadata.state == PrepareCommit);
        let has_offsets = |names: &BTreeSet<TopicPartition>| names.iter().any(|name| name.topic() == OFFSETS_TOPIC);
        let groups = self.groups.get().filter(|_| has_offsets(&metadata.partitions));
        let (left, marked) = self.sync_each(turn, metadata.partitions, |partition| mark(partition, producer, commits));
        if let Some(groups) = groups.filter(|_| !has_offsets(&left)) {
            groups.end_transaction(producer.id, commits);
        }
        turn.lock().metadata.partitions = left;
        marked?;
        let state = if commits { CompleteCommit } else { CompleteAbort };
        let complete = turn.append(&mut turn.lock(), |metadata| metadata.state = state)?;
        turn.sync()?;
        let mut known = turn.lock();
        (known.metadata, known.due) = (complete, None);
        known.metadata.acknowledged = None;
        Ok(())
    }

    /// Calls `prepare` on each partition, and syncs them together up to the offsets that it returns. Returns the
    /// partitions that failed and the first error. Deleted partitions are ignored.
    fn sync_each(
        &self,
        turn: &Turn<'_>,
        names: BTreeSet<TopicPartition>,
        prepare: impl Fn(&Arc<Partition>) -> Result<Offset>,
    ) -> (BTreeSet<TopicPartition>, Result<()>) {
        let (mut targets, mut failed) = (Vec::new(), Vec::new());
        for name in names {
            let prepared = self.topics.partition(&name).and_then(|partition| {
                self.topics.make(&partition)?; // a backup lacks offsets partitions that were created during the copy
                prepare(&partition).map(|end| (partition, end))
            });
            match prepared {
                Ok(target) => targets.push(target),
                Err(error) => failed.push((name, error)),
            }
        }
        let synced = self.topics.flusher().committer.sync_to_then(&targets, Partition::after_sync_under_lock);
        for ((partition, _), synced) in targets.iter().zip(synced) {
            turn.wake_afterwards(partition);
            failed.extend(synced.err().map(|error| (partition.name().clone(), error)));
        }
        failed.retain(|(_, error)| !matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }));
        let outcome = failed.first().map_or(Ok(()), |(_, error)| Err(error.clone()));
        (failed.into_iter().map(|(name, _)| name).collect(), outcome)
    }

    /// Removes a transactional id that has been idle for longer than its expiration time, not counting a recent jump of
    /// the wall clock.
    fn expire_if_idle(&self, entry: &Entry, now: Instant) -> Result<()> {
        let expiry_time = self.topics.expiry_time();
        let is_idle = |known: &Known| {
            let idle = u64::try_from(expiry_time.saturating_sub(known.metadata.updated)).unwrap_or(0);
            known.due.is_none() && known.metadata.state != Dead && self.idle_max <= Duration::from_millis(idle)
        };
        if !is_idle(&entry.lock()) {
            return Ok(());
        }
        let Ok(turn) = entry.take_turn(Some(now)) else { return Ok(()) };
        let mut known = turn.lock();
        if is_idle(&known) {
            turn.record(&mut known, |metadata| metadata.state = Dead)?;
            self.entries.lock().remove(entry.id());
        }
        Ok(())
    }
}

impl Task for TransactionCoordinator {
    fn run(&self, now: Instant) -> Option<Instant> {
        let look = |entry: &Arc<Entry>| {
            if let Err(error) = self.end_if_due(entry, now).and_then(|()| self.expire_if_idle(entry, now)) {
                tracing::warn!(
                    "cannot end the transaction of transactional.id {} or expire the id, will retry: {error}",
                    entry.id()
                );
            }
            match entry.lock().due {
                Some(due) if due <= now => now + RETRY_AFTER, // another thread is ending the transaction
                due => due.unwrap_or(now + EXPIRY_INTERVAL),
            }
        };
        self.all().iter().map(look).min()
    }
}

/// Appends the commit or abort marker of the producer's transaction to a partition, and returns the offset after it.
/// The caller must sync.
pub(super) fn mark(partition: &Arc<Partition>, producer: ProducerEpoch, commits: bool) -> Result<Offset> {
    let key = if commits { ControlType::Commit } else { ControlType::Abort }.to_key();
    let value = EndTransaction { coordinator_epoch: 0 }.to_value(); // the coordinator never changes
    let mut batch = BatchBuilder::new();
    batch.set_producer(producer.id, producer.epoch, -1);
    batch.set_transactional(true);
    batch.set_control(true);
    batch.push(partition.clock().now(), Some(&key), Some(&value), std::iter::empty());
    let batch = batch.finish(Compression::None, None);
    let batch = batch.map_err(|why| Error::illegal_state(format!("cannot build the transaction marker: {why}")))?;
    Ok(partition.append(batch, Durability::Fsync, true)?.end)
}
