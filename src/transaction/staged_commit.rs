//! The commit of an in-process producer, which waits for one round of syncs. It follows CockroachDB's parallel commits.
//!
//! 1. The coordinator appends a *staged* state record. It lists where the transaction's records end in each partition.
//! 2. That record and the transaction's records are synced together. The transaction is committed as soon as all of them
//!    are durable, in whichever order they reach the disk.
//! 3. The markers are appended and published to readers. They become durable with the next sync of their partitions.
//!
//! # Invariants
//!
//! - A commit marker is appended only after the commit is durable. No reader, backup or Kafka broker can therefore find a
//!   marker of a transaction that a crash aborts.
//! - Until a marker is known to be durable, every state record of the id lists its partition as *committed*. A later state
//!   record can thus reach the disk before the marker.
//! - An abort marker is appended only after a durable `PrepareAbort` has replaced the staged record.
//! - A staged record is written only while [older releases are locked out](state_log::lock_out_older_releases).
//!
//! # After a crash
//!
//! | the producer's open transaction in a partition | outcome |
//! |---|---|
//! | starts below the end that is listed as committed | committed |
//! | starts below the staged end, and all staged records have survived | committed |
//! | starts below the staged end, and an unavailable partition may have lost records | stays open |
//! | any other | aborted |
//!
//! Recovery appends the lost markers before any record, so an offset that readers saw as a marker is a marker again.

use super::completion::{Marker, append_marker, has_offsets};
use super::coordinator::TransactionCoordinator;
use super::entry::{ExclusiveOperation, TransactionEntry};
use super::record::TransactionState::{CompleteCommit, PrepareCommit};
use super::record_ends::RecordEnds;
use super::state_log;
use crate::cap::Cap;
use crate::collections::{ShortVec, SortedSet};
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, Timestamp};

/// The most partitions that a state record lists as staged, and as committed. Both lists then fit into one batch, even with
/// the longest topic names.
const MAX_LISTED_PARTITIONS: Cap<usize> = Cap::new(1024, 3);

/// A commit whose staged record has been appended.
pub(super) struct StagedCommit {
    ends: RecordEnds,
    /// The offset to which each partition of the transaction must be synced, followed by that of the state log.
    sync_targets: ShortVec<(Arc<Partition>, Offset)>,
}

impl TransactionCoordinator {
    /// Commits an ongoing transaction with one round of syncs. Returns `false` if it must be committed step by step
    /// instead. The caller holds the commit lock.
    ///
    /// If a marker cannot be appended, the transaction is left in the state `PrepareCommit`. After an error it is still
    /// `Ongoing` and can be aborted, but a crash before that may commit it.
    pub(super) fn try_staged_commit(&self, operation: &ExclusiveOperation<'_>) -> Result<bool> {
        let Some(StagedCommit { mut ends, mut sync_targets }) = self.stage(operation)? else { return Ok(false) };
        self.sync_targets(operation, &sync_targets).into_iter().next().map_or(Ok(()), |(_, error)| Err(error))?;
        sync_targets.pop();

        let mut guard = operation.lock();
        guard.is_last_state_record_staged = true;
        guard.metadata.committed_ends.append(&mut ends);
        guard.spare_ends = ends;
        let (metadata, now) = (&mut guard.metadata, self.clock.now());
        (metadata.state, metadata.update_time) = (PrepareCommit, now);
        let (producer, had_offsets) = (metadata.producer, has_offsets(&metadata.partitions));
        Marker::with(producer, true, now, |marker| {
            for (partition, _) in &sync_targets {
                if let Ok(marker_end) = publish_commit_marker(partition, marker, now) {
                    metadata.committed_ends.set_marker_end(partition.name(), marker_end);
                    metadata.partitions.remove(partition.name());
                }
            }
        });
        if let Some(groups) = self.groups.get().filter(|_| had_offsets && !has_offsets(&metadata.partitions)) {
            groups.end_transaction(producer.id, true);
        }
        if metadata.partitions.is_empty() {
            metadata.state = CompleteCommit;
            guard.forced_end_deadline = None;
        }
        Ok(true)
    }

    /// Appends the staged record. Returns `None` if the producer is remote, if the transaction is too large, or if one of its
    /// partitions is deleted, has failed or has none of its records.
    pub(super) fn stage(&self, operation: &ExclusiveOperation<'_>) -> Result<Option<StagedCommit>> {
        let mut guard = operation.lock();
        let metadata = &mut guard.metadata;
        let producer_id = metadata.producer.id;
        metadata.committed_ends.remove_durably_marked(&self.topics, producer_id);
        if metadata.acknowledged_ranges.is_some()
            || MAX_LISTED_PARTITIONS.get() < metadata.partitions.len().max(metadata.committed_ends.len())
        {
            return Ok(None);
        }
        let (mut ends, mut sync_targets) = (std::mem::take(&mut guard.spare_ends), ShortVec::new());
        let metadata = &guard.metadata;
        for name in &metadata.partitions {
            let Ok(partition) = self.topics.partition(name) else { return Ok(None) };
            let log = partition.log().ok().filter(|log| log.check_not_failed().is_ok());
            let found = log.and_then(|log| Some((log.open_transaction_end_offset(producer_id)?, log.log_end())));
            let Some((records_end, log_end)) = found else { return Ok(None) };
            ends.insert(&partition, records_end);
            sync_targets.push((partition, log_end));
        }
        drop(guard);
        if state_log::lock_out_older_releases(&self.topics, &operation.state_log_partition).is_err() {
            return Ok(None);
        }
        let mut guard = operation.lock();
        operation.append_staged(&mut guard, &mut ends)?;
        sync_targets.push((Arc::clone(&operation.state_log_partition), guard.last_state_record_end_offset()));
        Ok(Some(StagedCommit { ends, sync_targets }))
    }

    /// Decides a staged commit that recovery has found, and appends the commit markers that were lost. The id stays
    /// `Ongoing` if it has anything to abort. Does nothing if its last state record was not staged.
    ///
    /// # Errors
    ///
    /// The error of a partition without which the commit cannot be decided.
    pub(super) fn recover_staged_commit(&self, operation: &ExclusiveOperation<'_>) -> Result<()> {
        let guard = operation.lock();
        let (producer, mut staged) = (guard.metadata.producer, guard.metadata.staged_ends.clone());
        drop(guard);
        if staged.is_empty() {
            return Ok(());
        }
        let is_committed = operation.sync().and_then(|()| staged.have_all_survived(&self.topics, producer.id));

        let mut guard = operation.lock();
        let metadata = &mut guard.metadata;
        if let Ok(is_committed) = is_committed {
            metadata.staged_ends = RecordEnds::default();
            if is_committed {
                metadata.committed_ends.append(&mut staged);
            }
        }
        let committed = &metadata.committed_ends;
        let unmarked =
            committed.partitions(&self.topics).flatten().filter(|it| committed.lacks_marker_in(it, producer.id));
        let unmarked: SortedSet<_> = unmarked.map(|partition| partition.name().clone()).collect();
        drop(guard);
        // A partition that fails here keeps its open transaction, so `complete` tries its marker again.
        let _ = self.sync_partitions(operation, unmarked, &|partition| append_marker(partition, producer, true));

        let is_committed = is_committed?;
        let mut guard = operation.lock();
        guard.metadata.partitions.retain(|name| {
            let first = |partition: Arc<Partition>| partition.log().ok()?.open_transaction_first_offset(producer.id);
            self.topics.partition(name).ok().and_then(first).is_some()
        });
        if is_committed && guard.metadata.partitions.is_empty() {
            (guard.metadata.state, guard.metadata.previous_producer) = (CompleteCommit, None);
            (guard.forced_end_deadline, guard.is_last_state_record_staged) = (None, true);
        }
        Ok(())
    }

    /// Syncs the markers of the id's staged commits, so that its state records need not list them any more. The caller must
    /// not hold the id's lock.
    ///
    /// # Errors
    ///
    /// Fails if a marker is still not durable.
    pub(super) fn sync_commit_markers(&self, entry: &TransactionEntry) -> Result<()> {
        let unsynced = || {
            let metadata = &mut entry.lock().metadata;
            metadata.committed_ends.remove_durably_marked(&self.topics, metadata.producer.id);
            metadata.committed_ends.partitions(&self.topics).collect::<Vec<_>>()
        };
        let with_log_end = |partition: Arc<Partition>| partition.log_end().ok().map(|end| (partition, end));
        let targets: Vec<_> = unsynced().into_iter().flatten().filter_map(with_log_end).collect();
        let sync_thread = &self.topics.flusher().sync_thread;
        let synced = sync_thread.sync_to_with_callback(&targets, &Partition::handle_sync_result_under_lock);
        let Some(partition) = unsynced().into_iter().next() else { return Ok(()) };
        partition?.log()?.check_not_failed()?;
        synced.into_iter().find(Result::is_err).unwrap_or_else(|| Err(entry.concurrent_transactions_error()))
    }

    /// Finishes the id's staged commits in the background: syncs their markers and, unless the next transaction has begun,
    /// records `CompleteCommit`. Returns whether recovery no longer depends on a staged record.
    pub(super) fn finish_staged_commits(&self, entry: &TransactionEntry) -> bool {
        if self.sync_commit_markers(entry).is_err() {
            return false;
        }
        let producer = entry.lock().metadata.producer;
        if let Ok(mut guard) = entry.lock_for_producer(producer)
            && guard.is_last_state_record_staged
            && guard.metadata.state == CompleteCommit
        {
            let update_time = guard.metadata.update_time; // the id expires by the time of its last use
            let appended = entry.update(&mut guard, |metadata| metadata.update_time = update_time);
            drop(guard);
            let _ = appended.and_then(|()| entry.sync()); // the staged record is just as valid
        }
        entry.lock().metadata.staged_ends.is_empty()
    }

    /// Finishes all staged commits, and lets older releases use the state log again if that succeeds. Takes the
    /// commit lock for writing.
    pub(super) fn finish_all_staged_commits(&self) {
        let _no_commits = self.commit_lock.write();
        let unfinished = self.all_entries().iter().filter(|entry| !self.finish_staged_commits(entry)).count();
        if unfinished == 0
            && self.failed_partitions.is_empty()
            && let Err(error) = state_log::admit_older_releases(&self.topics)
        {
            tracing::warn!(
                "older releases cannot use transactions in this directory until it is closed again: {error}"
            );
        }
    }
}

/// Appends the marker of a durable commit and shows the transaction to readers, without waiting for a sync. Returns the offset
/// after the marker.
fn publish_commit_marker(partition: &Arc<Partition>, marker: &mut Marker<'_>, now: Timestamp) -> Result<Offset> {
    let appended = partition.append_at(marker.batch()?, now)?;
    partition.log()?.publish_commit(appended.base_offset);
    Ok(appended.end_offset)
}
