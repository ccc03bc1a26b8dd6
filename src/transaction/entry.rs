//! The in-memory state of one `transactional.id`, and its locking.

use std::cell::RefCell;
use std::time::Instant;

use super::record::{TransactionMetadata, TransactionState};
use super::state_log;
use crate::error::{Error, ErrorKind, Result};
use crate::record::ProducerEpoch;
use crate::sync::{Arc, Condvar, Mutex, MutexGuard};
use crate::topic::Partition;
use crate::types::Offset;

/// One `transactional.id`, with its state and its lock.
#[derive(Debug)]
pub(super) struct Entry {
    id: String,
    /// The partition of `__transaction_state` that stores the id's records.
    log: Arc<Partition>,
    known: Mutex<Known>,
    turn_ended: Condvar,
}

/// The mutable state of a `transactional.id`, protected by the id's lock.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) metadata: TransactionMetadata,
    /// The deadline at which the coordinator ends the transaction itself. `None` if no transaction is open.
    pub(super) due: Option<Instant>,
    /// The number of acknowledgements in `metadata` that are not yet in a state record.
    pub(super) unrecorded_acks: usize,
    /// The offset after the id's latest state record.
    recorded: Offset,
    is_taken: bool,
}

/// A guard for an exclusive operation on a transactional id that spans several syncs. It does not hold the id's lock.
/// While it exists, nothing can be added to the transaction.
pub(super) struct Turn<'a> {
    entry: &'a Entry,
    /// The partitions that the operation has synced. Their waiters are woken when the guard is dropped.
    synced: RefCell<Vec<Arc<Partition>>>,
}

impl Entry {
    pub(super) fn new(id: String, log: Arc<Partition>, metadata: TransactionMetadata) -> Arc<Self> {
        let recorded = log.log_end().unwrap_or(0);
        let known = Mutex::new(Known { metadata, due: None, unrecorded_acks: 0, recorded, is_taken: false });
        Arc::new(Entry { id, log, known, turn_ended: Condvar::new() })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Locks the id so that `producer` can add to its transaction. Fails if the producer is fenced, or if an exclusive
    /// operation or a prepared commit or abort is in progress.
    pub(super) fn lock_for(&self, producer: ProducerEpoch) -> Result<MutexGuard<'_, Known>> {
        let known = self.lock();
        self.check(&known, producer)?;
        if known.is_taken || known.metadata.state.is_prepared() { Err(self.concurrent()) } else { Ok(known) }
    }

    /// Fails unless `producer` is the current producer id and epoch of this transactional id.
    pub(super) fn check(&self, known: &Known, producer: ProducerEpoch) -> Result<()> {
        let present = known.metadata.producer;
        let kind = if known.metadata.former == Some(producer) {
            let reason =
                "it was open for longer than transaction.timeout.ms, or its records may not have survived a restart";
            ErrorKind::TransactionAbortable { reason }
        } else if producer.id != present.id || known.metadata.state == TransactionState::Dead {
            ErrorKind::InvalidProducerIdMapping { transactional_id: self.id.clone() }
        } else if producer.epoch != present.epoch || !(0..i16::MAX).contains(&producer.epoch) {
            ErrorKind::ProducerFenced { transactional_id: self.id.clone() }
        } else {
            return Ok(());
        };
        Err(Error::new(kind))
    }

    /// Starts an exclusive operation. Waits for the current one to finish until `deadline`, or without limit if that is
    /// `None`.
    pub(super) fn take_turn(&self, deadline: Option<Instant>) -> Result<Turn<'_>> {
        let mut known = self.lock();
        while known.is_taken {
            match deadline {
                None => self.turn_ended.wait(&mut known),
                Some(deadline) if self.turn_ended.wait_until(&mut known, deadline).timed_out() => {
                    return Err(self.concurrent());
                }
                Some(_) => {}
            }
        }
        known.is_taken = true;
        Ok(Turn { entry: self, synced: RefCell::default() })
    }

    /// Fails if the transaction has so many partitions that its state record would exceed the maximum batch size.
    pub(super) fn check_room(&self, metadata: &TransactionMetadata) -> Result<()> {
        state_log::check_room(&self.log, &self.id, metadata)
    }

    /// Applies `change` to the metadata: appends the state record first, and then updates memory.
    pub(super) fn record(&self, known: &mut Known, change: impl FnOnce(&mut TransactionMetadata)) -> Result<()> {
        known.metadata = self.append(known, change)?;
        Ok(())
    }

    /// Appends a state record with `change` applied, and returns the changed metadata. Does not update `metadata` in
    /// memory.
    pub(super) fn append(
        &self,
        known: &mut Known,
        change: impl FnOnce(&mut TransactionMetadata),
    ) -> Result<TransactionMetadata> {
        let mut changed = TransactionMetadata { updated: self.log.clock().now(), ..known.metadata.clone() };
        change(&mut changed);
        let value = (changed.state != TransactionState::Dead).then_some(&changed);
        known.recorded = state_log::append(&self.log, &self.id, value)?;
        known.unrecorded_acks = 0;
        Ok(changed)
    }

    /// Syncs the id's state records. The caller must not hold a lock.
    pub(super) fn sync(&self) -> Result<()> {
        let recorded = self.lock().recorded;
        self.log.sync_to_then(recorded, Partition::after_sync_under_lock)
    }

    pub(super) fn concurrent(&self) -> Error {
        Error::new(ErrorKind::ConcurrentTransactions { transactional_id: self.id.clone() })
    }
}

impl Turn<'_> {
    /// Defers waking the waiters of `partition` until the guard is dropped. Their callbacks may start a backup, which
    /// waits for commits.
    pub(super) fn wake_afterwards(&self, partition: &Arc<Partition>) {
        self.synced.borrow_mut().push(Arc::clone(partition));
    }
}

impl std::ops::Deref for Turn<'_> {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        self.entry
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.lock().is_taken = false;
        self.turn_ended.notify_all();
        self.synced.get_mut().iter().for_each(|partition| partition.wake_waiters());
    }
}
