//! How a transaction ends: by its producer, by the next one, or by the clock.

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

/// Time after which the coordinator tries again to end a transaction.
const RETRY_AFTER: Duration = Duration::from_secs(5);

impl TransactionCoordinator {
    /// Commits or aborts the producer's transaction. When it returns, that is durable and readers see it. After an error the same
    /// call may follow; what was decided by then, the background finishes in any case.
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
            return Ok(()); // the coordinator has done it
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

    /// Ends the transaction, if there is one, without its producer: as it was decided, else by an abort in a new epoch, which
    /// `former` alone may go on from.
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

    /// Ends the transaction if its time has come.
    pub(super) fn end_if_due(&self, entry: &Entry, now: Instant) -> Result<()> {
        let due = || {
            Some(entry.lock())
                .filter(|known| known.due.is_some_and(|due| due <= now))
                .map(|known| known.metadata.producer)
        };
        let Some(turn) = due().and_then(|_| entry.take_turn(Some(now)).ok()) else { return Ok(()) };
        let Some(producer) = due() else { return Ok(()) }; // its producer was faster
        tracing::info!("the transaction of {} is ended without its producer", entry.id());
        self.take_away(&turn, Some(producer), Some(now)).inspect_err(|_| self.try_later(&turn))
    }

    /// Has the background end what could not be ended now.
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

    /// Carries out what is decided, if anything is. A partition that fails keeps no other from its marker.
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

    /// Syncs partitions together, each up to the offset that `prepare` returns. Returns those that failed, and the first error.
    /// Those that were deleted need nothing.
    fn sync_each(
        &self,
        turn: &Turn<'_>,
        names: BTreeSet<TopicPartition>,
        prepare: impl Fn(&Arc<Partition>) -> Result<Offset>,
    ) -> (BTreeSet<TopicPartition>, Result<()>) {
        let (mut targets, mut failed) = (Vec::new(), Vec::new());
        for name in names {
            let prepared = self.topics.partition(&name).and_then(|partition| {
                self.topics.make(&partition)?; // a backup lacks one of offsets that was made while it was being copied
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

    /// Forgets an id that has been idle for too long, not counting a recent jump of the wall clock.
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
                tracing::warn!("what is due for the transactional.id {} is tried again: {error}", entry.id());
            }
            match entry.lock().due {
                Some(due) if due <= now => now + RETRY_AFTER, // somebody else is at it
                due => due.unwrap_or(now + EXPIRY_INTERVAL),
            }
        };
        self.all().iter().map(look).min()
    }
}

/// Appends the marker that ends the producer's transaction in a partition, and returns the offset behind it. The caller syncs.
pub(super) fn mark(partition: &Arc<Partition>, producer: ProducerEpoch, commits: bool) -> Result<Offset> {
    let key = if commits { ControlType::Commit } else { ControlType::Abort }.to_key();
    let value = EndTransaction { coordinator_epoch: 0 }.to_value(); // there is never another coordinator
    let mut batch = BatchBuilder::new();
    batch.set_producer(producer.id, producer.epoch, -1);
    batch.set_transactional(true);
    batch.set_control(true);
    batch.push(partition.clock().now(), Some(&key), Some(&value), std::iter::empty());
    let batch = batch.finish(Compression::None, None);
    let batch = batch.map_err(|why| Error::illegal_state(format!("the marker cannot be written: {why}")))?;
    Ok(partition.append(batch, Durability::Fsync, true)?.end)
}
