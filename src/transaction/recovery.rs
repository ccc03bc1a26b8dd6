//! Recovery of the transactions that the last process left unfinished.
//!
//! | state | action |
//! |---|---|
//! | prepared (commit or abort) | the markers are written |
//! | [staged](super::staged_commit) | committed if all its records have survived, otherwise aborted |
//! | open, of a remote producer | resumed until its timeout, as in Kafka |
//! | the same, but acknowledged records are missing or corrupt | aborted |
//! | the same, in a backup | aborted: the producer may have sent more records after the copy |
//! | open, of an in-process producer | aborted: the producer no longer exists |
//!
//! Recovery also scans the producer state of each partition for open transactions, because those of in-process producers
//! have no state record until they end.

use std::time::Duration;

use super::completion::append_marker;
use super::coordinator::TransactionCoordinator;
use super::entry::TransactionEntry;
use super::record::{TransactionMetadata, TransactionState};
use super::state_log;
use crate::clock::Clock;
use crate::collections::{HashMap, HashSet};
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::group::GroupCoordinator;
use crate::log::Log;
use crate::record::ProducerIdAndEpoch;
use crate::sync::{Arc, Mutex, OnceLock, RwLock, Weak};
use crate::topic::{ALL_PARTITIONS, Availability, Partition, TRANSACTION_STATE_TOPIC, Topics};
use crate::wait::Timer;

impl TransactionCoordinator {
    /// Replays `__transaction_state`, if it exists, and ends or resumes each transaction. With `is_backup`, none is
    /// resumed.
    ///
    /// A transaction that cannot be ended, or whose state is corrupt, only blocks `read_committed` readers of its
    /// partitions. A partition whose producer state cannot be read rejects appends.
    ///
    /// # Errors
    ///
    /// A transient read error, which the next open may not hit.
    pub(crate) fn open(
        topics: &Arc<Topics>,
        clock: &Arc<dyn Clock>,
        timer: &Arc<Timer>,
        settings: &BrokerConfig,
        is_backup: bool,
    ) -> Result<Arc<Self>> {
        let mut coordinator = TransactionCoordinator {
            topics: Arc::clone(topics),
            groups: OnceLock::new(),
            clock: Arc::clone(clock),
            timer: Arc::clone(timer),
            max_transaction_timeout: settings.get_transaction_max_timeout(),
            id_expiration: settings.get_transactional_id_expiration(),
            entries: Mutex::default(),
            failed_partitions: HashMap::default(),
            commit_lock: RwLock::default(),
        };
        match topics.find(TRANSACTION_STATE_TOPIC) {
            Ok(None) => return Ok(Arc::new(coordinator)),
            Ok(Some(topic)) => topic.logs().try_for_each(|(partition, log)| coordinator.replay(partition, log))?,
            Err(error) => _ = coordinator.failed_partitions.insert(ALL_PARTITIONS, error),
        }
        coordinator.recover(is_backup)?;
        Ok(Arc::new(coordinator))
    }

    /// Finishes startup after the groups are loaded. From now on, `groups` is notified when transactions end, and the
    /// timer enforces transaction timeouts.
    pub(crate) fn start(self: &Arc<Self>, groups: &Arc<GroupCoordinator>) {
        self.groups.get_or_init(|| Arc::clone(groups));
        let task: Weak<Self> = Arc::downgrade(self);
        self.timer.add(task);
        if !self.entries.lock().is_empty() {
            self.timer.wake_at(&**self, self.clock.instant());
        }
    }

    /// Returns the ids of the producers whose transactions are open and can still be committed.
    pub(crate) fn producer_ids_with_resumed_transaction(&self) -> HashSet<i64> {
        self.producer_ids_with_open_transaction(true).collect()
    }

    /// Returns whether a transaction may have to be aborted, but that decision could not be recorded.
    pub(crate) fn has_abort_missing_from_state_log(&self) -> bool {
        !self.failed_partitions.is_empty() || self.producer_ids_with_open_transaction(false).next().is_some()
    }

    fn producer_ids_with_open_transaction(&self, can_commit: bool) -> impl Iterator<Item = i64> {
        self.all_entries().into_iter().filter_map(move |entry| {
            let guard = entry.lock();
            let is_open = guard.metadata.state == TransactionState::Ongoing;
            (is_open && guard.metadata.previous_producer.is_none() == can_commit).then_some(guard.metadata.producer.id)
        })
    }

    fn replay(&mut self, partition: &Arc<Partition>, log: Availability<&Log>) -> Result<()> {
        match log.loaded().map(|_| state_log::replay(partition)) {
            Ok(Ok(replayed)) => {
                for (id, metadata) in
                    replayed.into_iter().filter(|(_, metadata)| metadata.state != TransactionState::Dead)
                {
                    self.entries
                        .get_mut()
                        .insert(id.clone(), TransactionEntry::new(id, Arc::clone(partition), metadata));
                }
            }
            Ok(Err(error)) if error.is_retriable() => return Err(error),
            Ok(Err(error)) | Err(error) => {
                log_recovery_failure(&error);
                self.failed_partitions.insert(partition.name().partition(), error);
            }
        }
        Ok(())
    }

    /// Ends or resumes every transaction that was open when the broker last stopped.
    ///
    /// An open transaction that belongs to no known transactional id is aborted only if all of `__transaction_state`
    /// could be read. Only then is it certain that its commit was not decided.
    fn recover(&self, is_backup: bool) -> Result<()> {
        let (entries, now) = (self.all_entries(), self.clock.instant());
        let by_producer = entries.iter().map(|entry| (entry.lock().metadata.producer.id, &**entry)).collect();
        for topic in self.topics.all() {
            topic.partitions().iter().try_for_each(|partition| {
                recover_open_transactions(partition, &by_producer, self.failed_partitions.is_empty())
            })?;
        }
        for entry in &entries {
            let mut guard = entry.lock();
            if guard.metadata.state == TransactionState::Ongoing {
                let time_left =
                    if is_backup { None } else { self.remaining_transaction_timeout(&entry.id, &guard.metadata)? };
                if time_left.is_none() {
                    // The transaction must be aborted. Setting `previous_producer` makes its producer's commit fail
                    // with `TransactionAbortable`, even if the abort cannot be written to the state log yet.
                    guard.metadata.previous_producer = Some(guard.metadata.producer);
                }
                guard.forced_end_deadline = Some(now + time_left.unwrap_or_default());
            } else if guard.metadata.state.is_prepared() {
                guard.forced_end_deadline = Some(now);
            }
            drop(guard);
            self.end_if_deadline_passed(entry, now, Some(now)).unwrap_or_else(|error| log_recovery_failure(&error));
        }
        Ok(())
    }

    /// Returns for how long an open transaction may continue, or `None` if it must be aborted.
    fn remaining_transaction_timeout(&self, id: &str, metadata: &TransactionMetadata) -> Result<Option<Duration>> {
        let Some(acknowledged) = &metadata.acknowledged_ranges else { return Ok(None) };
        if let Some(partition) = acknowledged.find_partition_with_lost_records(&self.topics, metadata.producer.id)? {
            tracing::error!(
                "aborting the open transaction of transactional.id {id}: {partition} has lost acknowledged records"
            );
            return Ok(None);
        }
        let age_ms = self.clock.now().saturating_sub(metadata.start_time).max(0); // the wall clock may have been set back
        let left_ms = i64::from(metadata.timeout_ms).saturating_sub(age_ms);
        Ok((0 < left_ms).then(|| Duration::from_millis(left_ms.unsigned_abs())))
    }
}

/// Finds the open transactions in the log of `partition`, and adds the partition to the metadata of each one's
/// transactional id.
///
/// In two cases, the transaction gets its marker here instead. It is aborted, unless its id lists it as committed.
///
/// - Its transactional id has prepared a commit that does not include this partition.
/// - It belongs to no known transactional id, and `is_state_log_fully_replayed` is set.
fn recover_open_transactions(
    partition: &Arc<Partition>,
    by_producer: &HashMap<i64, &TransactionEntry>,
    is_state_log_fully_replayed: bool,
) -> Result<()> {
    let Ok(log) = partition.log() else { return Ok(()) }; // the partition is offline, so it has no readers or writers
    let producers = match log.producers(partition.clock().now()) {
        Err(error) if !error.is_retriable() => {
            log_recovery_failure(&log.mark_failed(error)); // else a later commit marker would also commit the undetected records
            return Ok(());
        }
        producers => producers?,
    };
    for (id, state) in producers {
        let entry = by_producer.get(&id);
        let Some(first) = state
            .open_transaction_first_offset
            .filter(|first| entry.is_some() || log.is_transaction_not_imported(*first))
        else {
            continue;
        };
        log.resume_transaction(id, first);
        let is_committed =
            entry.is_some_and(|entry| entry.lock().metadata.committed_ends.lacks_marker_in(partition, id));
        if let Some(entry) = entry {
            let metadata = &mut entry.lock().metadata;
            if is_committed || state.epoch != metadata.producer.epoch || !metadata.partitions.contains(partition.name())
            {
                metadata.acknowledged_ranges = None; // the state does not describe this transaction
            }
            if !metadata.state.is_prepared() {
                metadata.state = TransactionState::Ongoing;
            }
            if metadata.state != TransactionState::PrepareCommit {
                metadata.producer.epoch = metadata.producer.epoch.max(state.epoch);
                metadata.partitions.insert(partition.name().clone());
            }
            if metadata.partitions.contains(partition.name()) {
                continue;
            }
        }
        if is_state_log_fully_replayed || entry.is_some() {
            let marked = append_marker(partition, ProducerIdAndEpoch { id, epoch: state.epoch }, is_committed);
            marked.and_then(|end| partition.sync_to(end)).unwrap_or_else(|error| log_recovery_failure(&error));
        }
    }
    Ok(())
}

fn log_recovery_failure(error: &Error) {
    tracing::error!(
        "transaction recovery failed, so transactions may stay open and block read_committed consumers: {error}"
    );
}
