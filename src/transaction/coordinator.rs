//! The transaction coordinator: `InitProducerId`, `AddPartitionsToTxn`, and the check on transactional appends.

use std::time::{Duration, Instant};

use super::acknowledged::AcknowledgedRanges;
use super::entry::{TransactionEntry, TransactionEntryState};
use super::record::{TransactionMetadata, TransactionState};
use super::state_log;
use crate::clock::Clock;
use crate::collections::{FastState, HashMap, ShortVec};
use crate::error::{Error, ErrorKind, Result};
use crate::group::GroupCoordinator;
use crate::primitive::STRING_LEN_MAX;
use crate::record::ProducerIdAndEpoch;
use crate::sync::{Arc, Mutex, OnceLock, RwLock};
use crate::topic::{TRANSACTION_STATE_TOPIC, Topics, partition_for_group};
use crate::types::TopicPartition;
use crate::wait::Timer;

/// The interval between checks for expired transactional ids, as in Kafka.
pub(super) const ID_EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The coordinator of all transactions in a data directory.
#[derive(Debug)]
pub(crate) struct TransactionCoordinator {
    pub(super) topics: Arc<Topics>,
    /// The group coordinator. It is set after the groups are loaded, which happens after transaction recovery.
    pub(super) groups: OnceLock<Arc<GroupCoordinator>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) timer: Arc<Timer>,
    /// The value of `transaction.max.timeout.ms`.
    pub(super) max_transaction_timeout: Duration,
    /// The value of `transactional.id.expiration.ms`.
    pub(super) id_expiration: Duration,
    pub(super) entries: Mutex<HashMap<String, Arc<TransactionEntry>, FastState>>,
    /// The partitions of `__transaction_state` that could not be replayed. Their transactional ids fail with the stored
    /// error.
    pub(super) failed_partitions: HashMap<i32, Error>,
    /// A commit holds this lock for reading and the shutdown holds it for writing, so the two never overlap.
    pub(super) commit_lock: RwLock<()>,
}

impl TransactionCoordinator {
    /// Initializes a producer for the transactional id `id`, like Kafka's `InitProducerId`. Fences the previous
    /// producer and ends its transaction. The new epoch is durable on return.
    ///
    /// `current_producer` is the current id and epoch of a producer that only wants to bump its epoch. Waits until `deadline`
    /// for other operations on the same transactional id.
    pub(crate) fn init_producer_id(
        &self,
        id: &str,
        timeout: Duration,
        current_producer: Option<ProducerIdAndEpoch>,
        new_producer_id: &dyn Fn() -> Result<i64>,
        deadline: Option<Instant>,
    ) -> Result<ProducerIdAndEpoch> {
        let timeout_ms =
            i32::try_from(timeout.as_millis()).ok().filter(|ms| 0 < *ms && timeout <= self.max_transaction_timeout);
        let timeout_ms = timeout_ms.ok_or_else(|| Error::new(ErrorKind::InvalidTransactionTimeout))?;
        let entry = self.entry(id).or_else(|_| self.create_entry(id, &new_producer_id))?;
        let operation = entry.begin_operation(deadline)?;
        {
            let guard = operation.lock();
            let current = guard.metadata.producer;
            if guard.metadata.state == TransactionState::Dead {
                return Err(operation.concurrent_transactions_error()); // the id has just expired; a retry recreates it
            }
            if 0 <= current.epoch
                && ![None, Some(current), guard.metadata.previous_producer].contains(&current_producer)
            {
                return Err(Error::new(ErrorKind::ProducerFenced { transactional_id: id.to_owned() }));
            }
            // A repeated request gets the epoch of the original, as in Kafka's `prepareIncrementProducerEpoch`. Another
            // bump would fence the producer if the original is the one that arrives late.
            let is_repeated = current_producer.is_some() && current_producer == guard.metadata.previous_producer;
            if is_repeated && guard.metadata.state == TransactionState::Empty {
                drop(guard);
                return operation.sync().map(|()| current);
            }
        }
        self.force_end(&operation, current_producer, deadline).inspect_err(|_| self.schedule_retry(&operation))?;
        let markers_synced = self.sync_commit_markers(&operation);
        let current = operation.lock().metadata.producer;
        let producer = match current.epoch.saturating_add(1) {
            // The last epoch is reserved for fencing. Recovery cannot rewrite the markers of an earlier producer id.
            i16::MAX => ProducerIdAndEpoch { id: markers_synced.and_then(|()| new_producer_id())?, epoch: 0 },
            epoch => ProducerIdAndEpoch { epoch, ..current },
        };
        let empty = TransactionMetadata::empty(producer, timeout_ms, self.clock.now());
        // Remember the old epoch: if the response is lost, the producer retries with it.
        operation.update(&mut operation.lock(), |metadata| {
            let committed_ends = std::mem::take(&mut metadata.committed_ends);
            *metadata = TransactionMetadata { previous_producer: current_producer, committed_ends, ..empty }
        })?;
        operation.sync().map(|()| producer)
    }

    /// Adds `partition` to the transaction of an in-process producer, and calls `append` like
    /// [`append_in_transaction`](Self::append_in_transaction). The first partition starts the transaction. Writes no state
    /// record, because recovery finds the transaction in the partitions' logs.
    pub(crate) fn add_partition_and_append<T>(
        &self,
        id: &str,
        producer: ProducerIdAndEpoch,
        partition: &TopicPartition,
        append: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let entry = self.entry(id)?;
        let mut guard = entry.lock_for_producer(producer)?;
        self.add_partitions(&entry, &mut guard, std::slice::from_ref(partition), false)?;
        append()
    }

    /// Adds partitions to the transaction of `entry`, whose lock is `guard`. If this call starts the transaction, `survives_restart`
    /// decides whether the transaction continues after a restart.
    pub(super) fn add_partitions(
        &self,
        entry: &TransactionEntry,
        guard: &mut TransactionEntryState,
        partitions: &[TopicPartition],
        survives_restart: bool,
    ) -> Result<()> {
        if partitions.iter().all(|partition| guard.metadata.partitions.contains(partition)) {
            return Ok(());
        }
        // Reject a partition whose log has failed, because no transaction marker can be appended to it. The transaction
        // could then never end, and its transactional id could never start another one.
        for name in partitions {
            self.topics.find_partition(name)?.map_or(Ok(()), |partition| partition.log()?.check_not_failed())?;
        }
        entry.state_log_partition.log()?.check_not_failed()?;
        let is_first = guard.metadata.state != TransactionState::Ongoing;
        let now = self.clock.now();
        let mark_ongoing = |metadata: &mut TransactionMetadata| {
            (metadata.state, metadata.update_time) = (TransactionState::Ongoing, now);
            if is_first {
                (metadata.start_time, metadata.previous_producer) = (now, None);
                metadata.acknowledged_ranges = survives_restart.then(AcknowledgedRanges::default);
            }
        };
        // A producer adds its partitions one by one, so a copy of the metadata for each would take quadratic time.
        let added: ShortVec<_> =
            partitions.iter().filter(|name| guard.metadata.partitions.insert((*name).clone())).collect();
        let mut stored = state_log::check_record_size(&entry.state_log_partition, &entry.id, &guard.metadata);
        match stored {
            Ok(()) if survives_restart => stored = entry.update(guard, mark_ongoing),
            Ok(()) => mark_ongoing(&mut guard.metadata),
            Err(_) => {}
        }
        stored.inspect_err(|_| added.iter().for_each(|name| _ = guard.metadata.partitions.remove(*name)))?;
        if is_first {
            let due = self.clock.instant() + Duration::from_millis(guard.metadata.timeout_ms.unsigned_abs().into());
            guard.forced_end_deadline = Some(due);
            self.timer.wake_at(self, due);
        }
        Ok(())
    }

    /// Checks that `partition` is in the producer's transaction, and calls `append` under the id's lock so that the
    /// transaction cannot end meanwhile. `append` must not sync or wake waiters.
    pub(crate) fn append_in_transaction<T>(
        &self,
        id: &str,
        producer: ProducerIdAndEpoch,
        partition: &TopicPartition,
        append: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let entry = self.entry(id)?;
        let guard = entry.lock_for_producer(producer)?;
        if !guard.metadata.partitions.contains(partition) {
            return Err(Error::new(ErrorKind::InvalidTxnState { producer_id: producer.id }).in_partition(partition));
        }
        append()
    }

    /// Schedules a background abort of the open transaction, if any, of a producer that was dropped or closed.
    pub(crate) fn schedule_abort_for_dropped_producer(&self, id: &str, producer: ProducerIdAndEpoch) {
        let Ok(entry) = self.entry(id) else { return };
        if let Ok(mut guard) = entry.lock_for_producer(producer)
            && let Some(due) = &mut guard.forced_end_deadline
        {
            *due = self.clock.instant();
            self.timer.wake_at(self, *due);
        }
    }

    /// Ends the transactions whose deadline has passed, including those of producers that were dropped or closed. One
    /// whose commit was already decided is committed, and the others are aborted. For transactions that stay open,
    /// appends state records with all offsets acknowledged so far. These records are synced when the topics are closed.
    pub(crate) fn close(&self) {
        self.check_entries(self.clock.instant(), None); // waits for an abort that the timer has begun
        for entry in self.all_entries() {
            let producer = entry.lock().metadata.producer;
            if let Ok(mut guard) = entry.lock_for_producer(producer)
                && 0 < guard.acks_since_last_state_record
            {
                let _ = entry.update(&mut guard, |_| {}); // on failure the acknowledged ranges lag, which is allowed
            }
        }
        self.finish_all_staged_commits(); // after an error, the next open completes the commit
    }

    /// Finishes the recovery of a backup that is being written. Fails unless every transaction in it has all its markers.
    pub(crate) fn end_all_in_backup(&self) -> Result<()> {
        self.failed_partitions.values().next().cloned().map_or(Ok(()), Err)?;
        for entry in self.all_entries() {
            let producer = entry.lock().metadata.producer;
            self.force_end(&entry.begin_operation(None)?, Some(producer), None)?; // recovery only logs its errors
            self.sync_commit_markers(&entry)?;
        }
        self.finish_all_staged_commits();
        Ok(())
    }

    pub(super) fn entry(&self, id: &str) -> Result<Arc<TransactionEntry>> {
        if let Some(entry) = self.entries.lock().get(id) {
            return Ok(Arc::clone(entry));
        }
        self.check_id_loaded(id)?;
        Err(Error::new(ErrorKind::InvalidProducerIdMapping { transactional_id: id.to_owned() }))
    }

    /// Fails if the partition that stores the state of `id` could not be replayed.
    pub(crate) fn check_id_loaded(&self, id: &str) -> Result<()> {
        let Some(topic) = self.topics.find(TRANSACTION_STATE_TOPIC)? else { return Ok(()) };
        self.failed_partitions.get(&partition_for_group(id, topic.partition_count())).cloned().map_or(Ok(()), Err)
    }

    /// Returns each partition of `__transaction_state` whose ids are unknown, with its error.
    pub(crate) fn unavailable_partitions(&self) -> impl Iterator<Item = (TopicPartition, Error)> {
        let errors = self.failed_partitions.iter();
        errors.map(|(number, error)| (TopicPartition::new(TRANSACTION_STATE_TOPIC, *number), error.clone()))
    }

    pub(super) fn all_entries(&self) -> Vec<Arc<TransactionEntry>> {
        self.entries.lock().values().cloned().collect()
    }

    fn create_entry(&self, id: &str, new_producer_id: &dyn Fn() -> Result<i64>) -> Result<Arc<TransactionEntry>> {
        if id.is_empty() || STRING_LEN_MAX < id.len() {
            let reason =
                format!("transactional.id must be 1 to {STRING_LEN_MAX} bytes long, but has {} bytes", id.len());
            return Err(Error::illegal_argument(reason));
        }
        self.check_id_loaded(id)?;
        let log = state_log::partition_of(&self.topics, id)?;
        let uninitialized = ProducerIdAndEpoch { id: new_producer_id()?, epoch: -1 };
        let entry =
            TransactionEntry::new(id.to_owned(), log, TransactionMetadata::empty(uninitialized, 0, self.clock.now()));
        self.timer.wake_at(self, self.clock.instant() + ID_EXPIRY_CHECK_INTERVAL);
        Ok(Arc::clone(self.entries.lock().entry(id.to_owned()).or_insert(entry)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;

    #[test]
    fn coordinator_can_abort_a_transaction_with_the_maximum_partition_count() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let coordinator = &broker.engine().transactions;
        let init = |current_producer| {
            coordinator.init_producer_id("id", Duration::from_secs(60), current_producer, &|| Ok(1), None)
        };
        let producer = init(None).unwrap();
        let long: Vec<_> = (0..4000).map(|number| TopicPartition::new(format!("{number:0249}"), 0)).collect();
        let entry = coordinator.entry("id").unwrap();
        let add = |names: &[TopicPartition]| coordinator.add_partitions(&entry, &mut entry.lock(), names, false);
        add(&long).unwrap();
        let mut next = 0;
        for count in (0..12).rev().map(|power| 1 << power) {
            let more: Vec<_> = (next..next + count).map(|number| TopicPartition::new("t", number)).collect();
            next += if add(&more).is_ok() { count } else { 0 };
        }
        assert!((1..4095).contains(&next), "the transaction must be within one partition of the size limit");
        init(Some(producer)).unwrap();
    }
}
