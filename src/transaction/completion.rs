//! Commit and abort of a transaction: requested by its producer, forced by a newer producer, or caused by the timeout.

use std::time::{Duration, Instant};

use super::coordinator::{ID_EXPIRY_CHECK_INTERVAL, TransactionCoordinator};
use super::entry::{ExclusiveOperation, TransactionEntry, TransactionEntryState};
use super::record::TransactionMetadata;
use super::record::TransactionState::{CompleteAbort, CompleteCommit, Dead, Ongoing, PrepareAbort, PrepareCommit};
use crate::collections::SortedSet;
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression, ControlType, EndTransaction, ProducerIdAndEpoch, ScratchBatch};
use crate::sync::Arc;
use crate::topic::{OFFSETS_TOPIC, Partition};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};
use crate::wait::TimerTask;

/// The delay before the coordinator retries ending a transaction.
const END_TRANSACTION_RETRY_DELAY: Duration = Duration::from_secs(5);

impl TransactionCoordinator {
    /// Commits or aborts the producer's transaction. On success the outcome is durable and visible to readers. After an
    /// error the call can be retried. If the decision was already recorded, the timer completes it even without a
    /// retry.
    pub(crate) fn end(
        &self,
        id: &str,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        deadline: Option<Instant>,
    ) -> Result<()> {
        let entry = self.entry(id)?;
        let operation = entry.begin_operation(deadline)?;
        let guard = operation.lock();
        if !is_commit && guard.metadata.previous_producer == Some(producer) {
            drop(guard);
            return operation.sync(); // the coordinator has already aborted it
        }
        let (checked, state) = (operation.check_producer(&guard, producer), guard.metadata.state);
        drop(guard);
        if checked.is_err() && state == PrepareAbort {
            operation.sync()?; // until the abort is durable, a crash can still complete a staged commit that has failed
        }
        checked?;
        let _committing = is_commit.then(|| self.acquire_commit_lock(&operation, deadline)).transpose()?;
        match (state, is_commit) {
            (Ongoing, true) if self.try_staged_commit(&operation)? => {}
            (Ongoing, true) => {
                let partitions = operation.lock().metadata.partitions.clone();
                let end = |partition: &Arc<Partition>| Ok(partition.availability().loaded()?.log_end());
                self.sync_partitions(&operation, partitions, &end).1?;
                self.prepare(&operation, |metadata| metadata.state = PrepareCommit)?;
            }
            (Ongoing, false) => self.prepare(&operation, |metadata| metadata.state = PrepareAbort)?,
            (PrepareCommit | CompleteCommit, true) | (PrepareAbort | CompleteAbort, false) => {}
            _ => return Err(Error::new(ErrorKind::InvalidTxnState { producer_id: producer.id })),
        }
        self.complete(&operation).inspect_err(|_| self.schedule_retry(&operation))
    }

    /// Ends the transaction, if any, without a request from its producer. If its commit or abort was already decided,
    /// that decision is carried out. An ongoing transaction is aborted, and the producer epoch is bumped.
    ///
    /// After such an abort, all older epochs are fenced, except that `previous_producer` may still call
    /// `InitProducerId`.
    pub(super) fn force_end(
        &self,
        operation: &ExclusiveOperation<'_>,
        previous_producer: Option<ProducerIdAndEpoch>,
        deadline: Option<Instant>,
    ) -> Result<()> {
        self.recover_staged_commit(operation)?;
        let state = operation.lock().metadata.state;
        if state == Ongoing {
            self.prepare(operation, |metadata| {
                (metadata.state, metadata.previous_producer) = (PrepareAbort, previous_producer);
                metadata.producer.epoch = metadata.producer.epoch.saturating_add(1);
            })?;
        }
        let _committing =
            (state == PrepareCommit).then(|| self.acquire_commit_lock(operation, deadline)).transpose()?;
        self.complete(operation)
    }

    /// Appends the state record with the decision to commit or abort, which `decide` makes.
    fn prepare(&self, operation: &ExclusiveOperation<'_>, decide: impl FnOnce(&mut TransactionMetadata)) -> Result<()> {
        let _ = self.sync_commit_markers(operation); // the record lists those that fail
        operation.update(&mut operation.lock(), decide)
    }

    /// Ends the transaction if its deadline has passed. It waits for another operation on the id until `wait_until`, or without
    /// limit if that is `None`.
    pub(super) fn end_if_deadline_passed(
        &self,
        entry: &TransactionEntry,
        now: Instant,
        wait_until: Option<Instant>,
    ) -> Result<()> {
        let due = || {
            Some(entry.lock())
                .filter(|guard| guard.forced_end_deadline.is_some_and(|due| due <= now))
                .map(|guard| guard.metadata.producer)
        };
        let Some(operation) = due().and_then(|_| entry.begin_operation(wait_until).ok()) else { return Ok(()) };
        let Some(producer) = due() else { return Ok(()) }; // the producer ended it in the meantime
        tracing::info!(
            "the coordinator is ending the transaction of transactional.id {} without its producer",
            entry.id
        );
        self.force_end(&operation, Some(producer), Some(now)).inspect_err(|_| self.schedule_retry(&operation))
    }

    /// Schedules a background retry for a transaction that could not be ended.
    pub(super) fn schedule_retry(&self, operation: &ExclusiveOperation<'_>) {
        let due = self.clock.instant() + END_TRANSACTION_RETRY_DELAY;
        operation.lock().forced_end_deadline = Some(due);
        self.timer.wake_at(self, due);
    }

    fn acquire_commit_lock(&self, entry: &TransactionEntry, deadline: Option<Instant>) -> Result<impl Sized + use<'_>> {
        match deadline {
            Some(deadline) => {
                self.commit_lock.try_read_until(deadline).ok_or_else(|| entry.concurrent_transactions_error())
            }
            None => Ok(self.commit_lock.read()),
        }
    }

    /// Completes a prepared transaction: writes the markers and then the final state. Does nothing in other states. If
    /// one partition fails, the others still get their markers.
    fn complete(&self, operation: &ExclusiveOperation<'_>) -> Result<()> {
        let prepared = Some(operation.lock()).filter(|guard| guard.metadata.state.is_prepared());
        let Some(metadata) = prepared.map(|guard| guard.metadata.clone()) else { return Ok(()) };
        operation.sync()?;
        let (producer, is_commit) = (metadata.producer, metadata.state == PrepareCommit);
        let groups = self.groups.get().filter(|_| has_offsets(&metadata.partitions));
        let (unmarked, marked) = self.sync_partitions(operation, metadata.partitions, &|partition| {
            // After a crash, the open transaction in a partition can be an earlier one whose commit marker was lost.
            let is_commit = is_commit || metadata.committed_ends.lacks_marker_in(partition, producer.id);
            append_marker(partition, producer, is_commit)
        });
        if let Some(groups) = groups.filter(|_| !has_offsets(&unmarked)) {
            groups.end_transaction(producer.id, is_commit);
        }
        operation.lock().metadata.partitions = unmarked;
        marked?;
        let state = if is_commit { CompleteCommit } else { CompleteAbort };
        let completed = operation.append(&mut operation.lock(), |metadata| metadata.state = state)?;
        if !is_commit || completed.acknowledged_ranges.is_none() {
            operation.sync()?; // a remote producer syncs this record when it starts its next transaction
        }
        let mut guard = operation.lock();
        (guard.metadata, guard.forced_end_deadline) = (completed, None);
        guard.metadata.acknowledged_ranges = None;
        Ok(())
    }

    /// Calls `prepare` on each partition, and syncs them together up to the offsets that it returns. Returns the
    /// partitions that failed and the first error. Deleted partitions are ignored.
    pub(super) fn sync_partitions(
        &self,
        operation: &ExclusiveOperation<'_>,
        names: SortedSet<TopicPartition>,
        prepare: &dyn Fn(&Arc<Partition>) -> Result<Offset>,
    ) -> (SortedSet<TopicPartition>, Result<()>) {
        let (mut targets, mut failed) = (Vec::new(), Vec::new());
        for name in names {
            let prepared = self.topics.partition(&name).and_then(|partition| {
                self.topics.create_partition(&partition)?; // an offsets partition may lack its directory, as in older backups
                prepare(&partition).map(|end| (partition, end))
            });
            match prepared {
                Ok(target) => targets.push(target),
                Err(error) => failed.push((name, error)),
            }
        }
        failed.retain(|(_, error)| !error.is_unknown_topic());
        failed.extend(self.sync_targets(operation, &targets));
        let outcome = failed.first().map_or(Ok(()), |(_, error)| Err(error.clone()));
        (failed.into_iter().map(|(name, _)| name).collect(), outcome)
    }

    /// Syncs the partitions together, and returns those that failed. Deleted partitions are ignored.
    pub(super) fn sync_targets(
        &self,
        operation: &ExclusiveOperation<'_>,
        targets: &[(Arc<Partition>, Offset)],
    ) -> Vec<(TopicPartition, Error)> {
        let synced =
            self.topics.flusher().sync_thread.sync_to_with_callback(targets, &Partition::handle_sync_result_under_lock);
        let mut failed = Vec::new();
        for ((partition, _), synced) in targets.iter().zip(synced) {
            operation.wake_partition_waiters_on_drop(partition);
            failed.extend(
                synced.err().filter(|error| !error.is_unknown_topic()).map(|error| (partition.name().clone(), error)),
            );
        }
        failed
    }

    /// Removes a transactional id that has been unused for longer than `transactional.id.expiration.ms`. A recent jump
    /// of the wall clock does not count as time in which it was unused.
    fn expire_if_idle(&self, entry: &TransactionEntry, now: Instant) -> Result<()> {
        let expiry_time = self.topics.current_time_for_retention();
        let is_idle = |guard: &TransactionEntryState| {
            let idle = u64::try_from(expiry_time.saturating_sub(guard.metadata.update_time)).unwrap_or(0);
            guard.forced_end_deadline.is_none()
                && guard.metadata.state != Dead
                && guard.metadata.committed_ends.is_empty()
                && self.id_expiration <= Duration::from_millis(idle)
        };
        if !is_idle(&entry.lock()) {
            return Ok(());
        }
        let Ok(operation) = entry.begin_operation(Some(now)) else { return Ok(()) };
        let mut guard = operation.lock();
        if is_idle(&guard) {
            operation.update(&mut guard, |metadata| metadata.state = Dead)?;
            self.entries.lock().remove(&entry.id);
        }
        Ok(())
    }

    /// Does the work that is due for each transactional id, and returns when more will be.
    pub(super) fn check_entries(&self, now: Instant, wait_until: Option<Instant>) -> Option<Instant> {
        let check_entry = |entry: &Arc<TransactionEntry>| {
            self.finish_staged_commits(entry);
            let ended = self.end_if_deadline_passed(entry, now, wait_until);
            if let Err(error) = ended.and_then(|()| self.expire_if_idle(entry, now)) {
                tracing::warn!(
                    "cannot end the transaction of transactional.id {} or expire the id, will retry: {error}",
                    entry.id
                );
            }
            match entry.lock().forced_end_deadline {
                Some(due) if due <= now => now + END_TRANSACTION_RETRY_DELAY, // another thread is ending the transaction
                due => due.unwrap_or(now + ID_EXPIRY_CHECK_INTERVAL),
            }
        };
        self.all_entries().iter().map(check_entry).min()
    }
}

impl TimerTask for TransactionCoordinator {
    fn run(&self, now: Instant) -> Option<Instant> {
        self.check_entries(now, Some(now))
    }
}

pub(super) fn has_offsets(partitions: &SortedSet<TopicPartition>) -> bool {
    partitions.iter().any(|name| name.topic() == OFFSETS_TOPIC)
}

/// Appends the commit or abort marker of the producer's transaction to a partition, and returns the offset after it.
/// The caller must sync.
pub(super) fn append_marker(
    partition: &Arc<Partition>,
    producer: ProducerIdAndEpoch,
    is_commit: bool,
) -> Result<Offset> {
    Marker::with(producer, is_commit, partition.clock().now(), |marker| {
        Ok(partition.append(marker.batch()?, Durability::Fsync, true)?.end_offset)
    })
}

/// A commit or abort marker, which can be appended to several partitions.
pub(super) struct Marker<'a>(&'a mut BatchBuilder);

impl Marker<'_> {
    /// Builds a marker, and passes it to `append`.
    pub(super) fn with<T>(
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        now: Timestamp,
        append: impl FnOnce(&mut Marker<'_>) -> T,
    ) -> T {
        let key = if is_commit { ControlType::Commit } else { ControlType::Abort }.to_key();
        let value = EndTransaction { coordinator_epoch: 0 }.to_value(); // the coordinator never changes
        ScratchBatch::with(|ScratchBatch { builder, .. }| {
            builder.set_producer(producer.id, producer.epoch, -1);
            builder.set_transactional(true);
            builder.set_control(true);
            builder.push(now, Some(&key), Some(&value), std::iter::empty());
            append(&mut Marker(builder))
        })
    }

    /// Returns the batch for one append. Each call writes its header again, because an append changes that.
    pub(super) fn batch(&mut self) -> Result<&mut [u8]> {
        let batch = self.0.finish(Compression::None, None);
        batch.map_err(|why| Error::illegal_state(format!("cannot build the transaction marker: {why}")))
    }
}
