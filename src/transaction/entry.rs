//! The in-memory state of one `transactional.id`, and its locking.

use std::cell::RefCell;
use std::time::Instant;

use super::record::{TransactionMetadata, TransactionState};
use super::record_ends::RecordEnds;
use super::state_log;
use crate::collections::ShortVec;
use crate::error::{Error, ErrorKind, Result};
use crate::record::ProducerIdAndEpoch;
use crate::sync::{Arc, Condvar, Mutex, MutexGuard};
use crate::topic::Partition;
use crate::types::Offset;

/// One `transactional.id`, with its state and its lock.
#[derive(Debug)]
pub(super) struct TransactionEntry {
    pub(super) id: String,
    /// The partition of `__transaction_state` that stores the id's records.
    pub(super) state_log_partition: Arc<Partition>,
    state: Mutex<TransactionEntryState>,
    operation_ended: Condvar,
}

/// The mutable state of a `transactional.id`, protected by the id's lock.
#[derive(Debug)]
pub(super) struct TransactionEntryState {
    pub(super) metadata: TransactionMetadata,
    /// The deadline at which the coordinator ends the transaction itself. `None` if no transaction is open.
    pub(super) forced_end_deadline: Option<Instant>,
    /// The number of produce requests that were acknowledged since the last write to `__transaction_state`. So far,
    /// their offsets are recorded only in `metadata`.
    pub(super) acks_since_last_state_record: usize,
    /// Whether the id's latest state record is that of a staged commit which has succeeded.
    pub(super) is_last_state_record_staged: bool,
    /// An empty list, whose allocation the next staged commit uses.
    pub(super) spare_ends: RecordEnds,
    /// The offset after the id's latest state record.
    last_state_record_end_offset: Offset,
    is_exclusive_operation_running: bool,
}

/// Grants one thread exclusive use of a transactional id for an operation that waits for several fsyncs, such as a
/// commit. This guard does not hold the id's mutex, which the operation locks separately when it needs the state. While
/// this guard exists, nothing can be added to the transaction.
pub(super) struct ExclusiveOperation<'a> {
    entry: &'a TransactionEntry,
    /// The partitions that the operation has synced. Their waiters are woken when the guard is dropped.
    partitions_to_wake: RefCell<ShortVec<Arc<Partition>>>,
}

impl TransactionEntryState {
    pub(super) fn last_state_record_end_offset(&self) -> Offset {
        self.last_state_record_end_offset
    }
}

impl TransactionEntry {
    pub(super) fn new(id: String, state_log_partition: Arc<Partition>, metadata: TransactionMetadata) -> Arc<Self> {
        let last_state_record_end_offset = state_log_partition.log_end().unwrap_or(0);
        let state = Mutex::new(TransactionEntryState {
            metadata,
            forced_end_deadline: None,
            acks_since_last_state_record: 0,
            is_last_state_record_staged: false,
            spare_ends: RecordEnds::default(),
            last_state_record_end_offset,
            is_exclusive_operation_running: false,
        });
        Arc::new(TransactionEntry { id, state_log_partition, state, operation_ended: Condvar::new() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TransactionEntryState> {
        self.state.lock()
    }

    /// Locks the id so that `producer` can add to its transaction. Fails if the producer is fenced, or if an exclusive
    /// operation or a prepared commit or abort is in progress.
    pub(super) fn lock_for_producer(
        &self,
        producer: ProducerIdAndEpoch,
    ) -> Result<MutexGuard<'_, TransactionEntryState>> {
        let state = self.lock();
        self.check_producer(&state, producer)?;
        if state.is_exclusive_operation_running || state.metadata.state.is_prepared() {
            Err(self.concurrent_transactions_error())
        } else {
            Ok(state)
        }
    }

    /// Fails unless `producer` is the current producer id and epoch of this transactional id.
    pub(super) fn check_producer(&self, state: &TransactionEntryState, producer: ProducerIdAndEpoch) -> Result<()> {
        let current = state.metadata.producer;
        let kind = if state.metadata.previous_producer == Some(producer) {
            let reason = "the transaction was open for longer than transaction.timeout.ms, or its records may not have \
                 survived a restart";
            ErrorKind::TransactionAbortable { reason }
        } else if producer.id != current.id || state.metadata.state == TransactionState::Dead {
            ErrorKind::InvalidProducerIdMapping { transactional_id: self.id.clone() }
        } else if producer.epoch != current.epoch || !(0..i16::MAX).contains(&producer.epoch) {
            ErrorKind::ProducerFenced { transactional_id: self.id.clone() }
        } else {
            return Ok(());
        };
        Err(Error::new(kind))
    }

    /// Starts an exclusive operation. Waits for the current one to finish until `deadline`, or without limit if that is
    /// `None`.
    pub(super) fn begin_operation(&self, deadline: Option<Instant>) -> Result<ExclusiveOperation<'_>> {
        let mut state = self.lock();
        while state.is_exclusive_operation_running {
            match deadline {
                None => self.operation_ended.wait(&mut state),
                Some(deadline) if self.operation_ended.wait_until(&mut state, deadline).timed_out() => {
                    return Err(self.concurrent_transactions_error());
                }
                Some(_) => {}
            }
        }
        state.is_exclusive_operation_running = true;
        Ok(ExclusiveOperation { entry: self, partitions_to_wake: RefCell::default() })
    }

    /// Applies `change` to the metadata: appends the state record first, and then updates memory.
    pub(super) fn update(
        &self,
        state: &mut TransactionEntryState,
        change: impl FnOnce(&mut TransactionMetadata),
    ) -> Result<()> {
        state.metadata = self.append(state, change)?;
        Ok(())
    }

    /// Appends a state record with `change` applied, and returns the changed metadata. Does not update `metadata` in
    /// memory.
    pub(super) fn append(
        &self,
        state: &mut TransactionEntryState,
        change: impl FnOnce(&mut TransactionMetadata),
    ) -> Result<TransactionMetadata> {
        let mut changed =
            TransactionMetadata { update_time: self.state_log_partition.clock().now(), ..state.metadata.clone() };
        change(&mut changed);
        let value = (changed.state != TransactionState::Dead).then_some(&changed);
        state.last_state_record_end_offset = state_log::append(&self.state_log_partition, &self.id, value)?;
        (state.acks_since_last_state_record, state.is_last_state_record_staged) = (0, false);
        Ok(changed)
    }

    /// Appends the record of a staged commit that depends on `ends`. Unlike [`append`](Self::append), it does not copy the metadata.
    pub(super) fn append_staged(&self, state: &mut TransactionEntryState, ends: &mut RecordEnds) -> Result<()> {
        let metadata = &mut state.metadata;
        metadata.update_time = self.state_log_partition.clock().now();
        std::mem::swap(&mut metadata.staged_ends, ends);
        let appended = state_log::append(&self.state_log_partition, &self.id, Some(metadata));
        std::mem::swap(&mut metadata.staged_ends, ends);
        state.last_state_record_end_offset = appended?;
        (state.acks_since_last_state_record, state.is_last_state_record_staged) = (0, false);
        Ok(())
    }

    /// Syncs the id's state records. The caller must not hold a lock.
    pub(super) fn sync(&self) -> Result<()> {
        let last_state_record_end_offset = self.lock().last_state_record_end_offset;
        self.state_log_partition.sync_to_under_lock(last_state_record_end_offset)
    }

    pub(super) fn concurrent_transactions_error(&self) -> Error {
        Error::new(ErrorKind::ConcurrentTransactions { transactional_id: self.id.clone() })
    }
}

impl ExclusiveOperation<'_> {
    /// Wakes the waiters of `partition` later, when this operation is dropped. Waking them now could deadlock: their
    /// callbacks may shut the broker down, which waits for running commits.
    pub(super) fn wake_partition_waiters_on_drop(&self, partition: &Arc<Partition>) {
        self.partitions_to_wake.borrow_mut().push(Arc::clone(partition));
    }
}

impl std::ops::Deref for ExclusiveOperation<'_> {
    type Target = TransactionEntry;

    fn deref(&self) -> &TransactionEntry {
        self.entry
    }
}

impl Drop for ExclusiveOperation<'_> {
    fn drop(&mut self) {
        self.lock().is_exclusive_operation_running = false;
        self.operation_ended.notify_all();
        self.partitions_to_wake.get_mut().iter().for_each(|partition| partition.wake_waiters());
    }
}
