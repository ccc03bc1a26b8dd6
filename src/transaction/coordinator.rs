//! The coordinator: gives ids to producers, and lets them add to their transactions.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::acknowledged::AcknowledgedRanges;
use super::entry::Entry;
use super::record::{TransactionMetadata, TransactionState};
use super::state_log;
use crate::clock::Clock;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Coordinator;
use crate::primitive::STRING_LEN_MAX;
use crate::record::ProducerEpoch;
use crate::sync::{Arc, Mutex, OnceLock, RwLock};
use crate::topic::Topics;
use crate::types::TopicPartition;
use crate::wait::{Task, Timer};

/// Time between two looks at idle ids, as in Kafka.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Keeps the transactions of a data directory.
#[derive(Debug)]
pub(crate) struct TransactionCoordinator {
    pub(super) topics: Arc<Topics>,
    /// Once they are read, which is after the transactions of the last process have ended.
    pub(super) groups: OnceLock<Arc<Coordinator>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) timer: Arc<Timer>,
    /// `transaction.max.timeout.ms`.
    pub(super) timeout_max: Duration,
    /// `transactional.id.expiration.ms`.
    pub(super) idle_max: Duration,
    pub(super) entries: Mutex<HashMap<String, Arc<Entry>>>,
    /// Partitions of the state that could not be replayed: their ids get the error.
    pub(super) failed: HashMap<i32, Error>,
    /// Read by who commits, written by who makes a backup.
    pub(super) committing: RwLock<()>,
}

impl TransactionCoordinator {
    /// Gives `id` to a producer: the one that had it is fenced, and its transaction ended. `known_as` is what a producer was that
    /// only wants a new epoch. Durable when it returns. Others who are at the id are waited for until `deadline`.
    pub(crate) fn init(
        &self,
        (id, timeout): (&str, Duration),
        known_as: Option<ProducerEpoch>,
        new_producer_id: impl Fn() -> Result<i64>,
        deadline: Option<Instant>,
    ) -> Result<ProducerEpoch> {
        let timeout_ms = i32::try_from(timeout.as_millis()).ok().filter(|ms| 0 < *ms && timeout <= self.timeout_max);
        let timeout_ms = timeout_ms.ok_or_else(|| Error::new(ErrorKind::InvalidTransactionTimeout))?;
        let entry = self.entry(id).or_else(|_| self.make_entry(id, &new_producer_id))?;
        let turn = entry.take_turn(deadline)?;
        {
            let known = turn.lock();
            let present = known.metadata.producer;
            if known.metadata.state == TransactionState::Dead {
                return Err(turn.concurrent()); // it has just expired, and the next call makes it anew
            }
            if 0 <= present.epoch && ![None, Some(present), known.metadata.former].contains(&known_as) {
                return Err(Error::new(ErrorKind::ProducerFenced { transactional_id: id.to_owned() }));
            }
        }
        self.take_away(&turn, known_as, deadline).inspect_err(|_| self.try_later(&turn))?;
        let present = turn.lock().metadata.producer;
        let producer = match present.epoch.saturating_add(1) {
            i16::MAX => ProducerEpoch { id: new_producer_id()?, epoch: 0 }, // the last epoch is kept for fencing
            epoch => ProducerEpoch { epoch, ..present },
        };
        let empty = TransactionMetadata::empty(producer, timeout_ms, self.clock.now());
        // The answer may get lost, and then it asks again as what it was.
        turn.record(&mut turn.lock(), |metadata| *metadata = TransactionMetadata { former: known_as, ..empty })?;
        turn.sync().map(|()| producer)
    }

    /// Adds partitions to the producer's transaction, which begins with the first. It waits for no sync: where a crash takes the
    /// record, the next open finds the transaction in the partitions.
    pub(crate) fn add(&self, id: &str, producer: ProducerEpoch, partitions: &[TopicPartition]) -> Result<()> {
        self.add_partitions(id, producer, partitions, false)
    }

    /// As [`add`](Self::add). If this begins the transaction, `is_resumable` decides whether it continues after a restart.
    pub(super) fn add_partitions(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[TopicPartition],
        is_resumable: bool,
    ) -> Result<()> {
        let entry = self.entry(id)?;
        let mut known = entry.lock_for(producer)?;
        if partitions.iter().all(|partition| known.metadata.partitions.contains(partition)) {
            return Ok(());
        }
        // A partition that takes no marker would keep the transaction from ending, and the id from beginning another.
        for partition in partitions.iter().filter_map(|name| self.topics.partition(name).ok()) {
            partition.log()?.check_failure()?;
        }
        let begins = known.metadata.state != TransactionState::Ongoing;
        let mut grown = TransactionMetadata { state: TransactionState::Ongoing, ..known.metadata.clone() };
        grown.partitions.extend(partitions.iter().cloned());
        entry.check_room(&grown)?;
        entry.record(&mut known, |metadata| {
            metadata.partitions = grown.partitions;
            if begins {
                (metadata.state, metadata.began) = (TransactionState::Ongoing, metadata.updated);
                metadata.former = None;
                metadata.acknowledged = is_resumable.then(AcknowledgedRanges::default);
            }
        })?;
        if begins {
            let due = self.clock.instant() + Duration::from_millis(known.metadata.timeout_ms.unsigned_abs().into());
            known.due = Some(due);
            self.timer.wake_at(self, due);
        }
        Ok(())
    }

    /// Calls `append` while the producer's transaction has `partition` and cannot end. It must neither sync nor wake anybody.
    pub(crate) fn within<T>(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partition: &TopicPartition,
        append: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let entry = self.entry(id)?;
        let known = entry.lock_for(producer)?;
        if !known.metadata.partitions.contains(partition) {
            return Err(Error::new(ErrorKind::InvalidTxnState { producer_id: producer.id }).in_partition(partition));
        }
        append()
    }

    /// Has the background abort the transaction of a producer that is gone, if it has one.
    pub(crate) fn abandon(&self, id: &str, producer: ProducerEpoch) {
        let Ok(entry) = self.entry(id) else { return };
        if let Ok(mut known) = entry.lock_for(producer)
            && let Some(due) = &mut known.due
        {
            *due = self.clock.instant();
            self.timer.wake_at(self, *due);
        }
    }

    /// Aborts abandoned transactions, and records all acknowledgements of those that stay open. Closing the topics syncs them.
    pub(crate) fn close(&self) {
        self.run(self.clock.instant());
        for entry in self.all() {
            let producer = entry.lock().metadata.producer;
            if let Ok(mut known) = entry.lock_for(producer)
                && 0 < known.unrecorded_acks
            {
                let _ = entry.record(&mut known, |_| {}); // the list may lag
            }
        }
    }

    /// Lets no transaction be committed until the result is dropped: a backup would have it in some partitions only.
    pub(crate) fn hold_commits(&self) -> impl Sized + '_ {
        self.committing.write()
    }

    pub(super) fn entry(&self, id: &str) -> Result<Arc<Entry>> {
        let unknown = || Error::new(ErrorKind::InvalidProducerIdMapping { transactional_id: id.to_owned() });
        self.entries.lock().get(id).cloned().ok_or_else(unknown)
    }

    pub(super) fn all(&self) -> Vec<Arc<Entry>> {
        self.entries.lock().values().cloned().collect()
    }

    fn make_entry(&self, id: &str, new_producer_id: impl Fn() -> Result<i64>) -> Result<Arc<Entry>> {
        if id.is_empty() || STRING_LEN_MAX < id.len() {
            let reason = format!("a transactional.id has 1 to {STRING_LEN_MAX} bytes, not {}", id.len());
            return Err(Error::illegal_argument(reason));
        }
        let log = state_log::partition_of(&self.topics, id)?;
        if let Some(error) = self.failed.get(&log.name().partition()) {
            return Err(error.clone());
        }
        let nobody = ProducerEpoch { id: new_producer_id()?, epoch: -1 };
        let entry = Entry::new(id.to_owned(), log, TransactionMetadata::empty(nobody, 0, self.clock.now()));
        self.timer.wake_at(self, self.clock.instant() + EXPIRY_INTERVAL);
        Ok(Arc::clone(self.entries.lock().entry(id.to_owned()).or_insert(entry)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;

    #[test]
    fn the_largest_transaction_can_be_aborted_without_its_producer() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let coordinator = &broker.engine().transactions;
        let init = |known_as| coordinator.init(("id", Duration::from_secs(60)), known_as, || Ok(1), None);
        let producer = init(None).unwrap();
        let long: Vec<_> = (0..4000).map(|number| TopicPartition::new(format!("{number:0249}"), 0)).collect();
        coordinator.add("id", producer, &long).unwrap();
        let mut next = 0;
        for count in (0..12).rev().map(|power| 1 << power) {
            let more: Vec<_> = (next..next + count).map(|number| TopicPartition::new("t", number)).collect();
            next += if coordinator.add("id", producer, &more).is_ok() { count } else { 0 };
        }
        assert!((1..4095).contains(&next), "the limit is reached, within one partition");
        init(Some(producer)).unwrap();
    }
}
