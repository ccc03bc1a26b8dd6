//! One `transactional.id` in memory.

use std::cell::RefCell;
use std::time::Instant;

use super::record::{TransactionMetadata, TransactionState};
use super::state_log;
use crate::error::{Error, ErrorKind, Result};
use crate::record::ProducerEpoch;
use crate::sync::{Arc, Condvar, Mutex, MutexGuard};
use crate::topic::Partition;
use crate::types::Offset;

/// A `transactional.id`.
#[derive(Debug)]
pub(super) struct Entry {
    id: String,
    /// Where its records go.
    log: Arc<Partition>,
    known: Mutex<Known>,
    turn_ended: Condvar,
}

/// What is known of it.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) metadata: TransactionMetadata,
    /// When the coordinator ends the transaction by itself; `None` if there is none.
    pub(super) due: Option<Instant>,
    /// Acknowledgements in `metadata` that its last record lacks.
    pub(super) unrecorded_acks: usize,
    /// The offset behind its last record.
    recorded: Offset,
    is_taken: bool,
}

/// The right to change an id over several syncs. Nothing is added to its transaction meanwhile.
pub(super) struct Turn<'a> {
    entry: &'a Entry,
    /// The partitions that were synced in it.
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

    /// Locks it for a producer that wants to add something.
    pub(super) fn lock_for(&self, producer: ProducerEpoch) -> Result<MutexGuard<'_, Known>> {
        let known = self.lock();
        self.check(&known, producer)?;
        if known.is_taken || known.metadata.state.is_prepared() { Err(self.concurrent()) } else { Ok(known) }
    }

    /// Refuses all but the producer that has the id.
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

    /// Waits for the turn until `deadline`, or for ever.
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

    /// Refuses a transaction whose end could not be recorded.
    pub(super) fn check_room(&self, metadata: &TransactionMetadata) -> Result<()> {
        state_log::check_room(&self.log, &self.id, metadata)
    }

    /// Makes a change, first in the log and then in memory.
    pub(super) fn record(&self, known: &mut Known, change: impl FnOnce(&mut TransactionMetadata)) -> Result<()> {
        known.metadata = self.append(known, change)?;
        Ok(())
    }

    /// Makes a change in the log alone, and returns what it says then.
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

    /// Makes its records durable. The caller holds no lock.
    pub(super) fn sync(&self) -> Result<()> {
        let recorded = self.lock().recorded;
        self.log.sync_to_then(recorded, Partition::after_sync_under_lock)
    }

    pub(super) fn concurrent(&self) -> Error {
        Error::new(ErrorKind::ConcurrentTransactions { transactional_id: self.id.clone() })
    }
}

impl Turn<'_> {
    /// Wakes those who wait at `partition` when the turn is over: their callbacks may make a backup, which waits for commits.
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
