//! Opening: every transaction of the last process is ended.
//!
//! What was decided is carried out, and the rest is aborted. Kafka lets the rest go on, since replicas have its records. Here a
//! power cut can have taken some of them without their producer knowing, and a producer in the same process is gone anyway.
//!
//! The partitions are asked which transactions are open in them: the state may not have come to say so.

use std::collections::HashMap;

use super::coordinator::TransactionCoordinator;
use super::ending::mark;
use super::entry::Entry;
use super::record::TransactionState;
use super::state_log;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::group::Coordinator;
use crate::record::ProducerEpoch;
use crate::sync::{Arc, Mutex, OnceLock, RwLock, Weak};
use crate::topic::{Partition, TRANSACTION_STATE_TOPIC, Timer, Topics};

impl TransactionCoordinator {
    /// Replays `__transaction_state`, if it is there, and ends all transactions. One that cannot be ended, or whose state is
    /// damaged, holds back the readers of its partitions and harms nothing else. A partition whose producers cannot be read
    /// takes no appends.
    ///
    /// # Errors
    ///
    /// Why something could not be read that the next open can read.
    pub(crate) fn open(
        topics: &Arc<Topics>,
        clock: &Arc<dyn Clock>,
        timer: &Arc<Timer>,
        settings: &BrokerConfig,
    ) -> Result<Arc<Self>> {
        let mut coordinator = TransactionCoordinator {
            topics: Arc::clone(topics),
            groups: OnceLock::new(),
            clock: Arc::clone(clock),
            timer: Arc::clone(timer),
            timeout_max: settings.get_transaction_max_timeout(),
            idle_max: settings.get_transactional_id_expiration(),
            entries: Mutex::default(),
            failed: HashMap::new(),
            committing: RwLock::default(),
        };
        match topics.get(TRANSACTION_STATE_TOPIC) {
            Ok(topic) => {
                topic.partitions().iter().try_for_each(|partition| coordinator.replay(partition))?;
                coordinator.end_all(coordinator.failed.is_empty())?;
            }
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
            Err(_) => coordinator.end_all(false)?,
        }
        Ok(Arc::new(coordinator))
    }

    /// The groups are read: from now on they are told of ends, and the timer looks after transactions.
    pub(crate) fn begin(self: &Arc<Self>, groups: &Arc<Coordinator>) {
        self.groups.get_or_init(|| Arc::clone(groups));
        let task: Weak<Self> = Arc::downgrade(self);
        self.timer.add(task);
        if !self.entries.lock().is_empty() {
            self.timer.wake_at(&**self, self.clock.instant());
        }
    }

    fn replay(&mut self, partition: &Arc<Partition>) -> Result<()> {
        match state_log::replay(partition) {
            Ok(known) => {
                for (id, metadata) in known.into_iter().filter(|(_, metadata)| metadata.state != TransactionState::Dead)
                {
                    self.entries.get_mut().insert(id.clone(), Entry::new(id, Arc::clone(partition), metadata));
                }
            }
            Err(error) if partition.log().is_ok() && matches!(error.kind(), ErrorKind::Io { .. }) => return Err(error),
            Err(error) => {
                not_ended(&error);
                self.failed.insert(partition.name().partition(), error);
            }
        }
        Ok(())
    }

    /// `knows_all` says that a transaction which no id has was not decided.
    fn end_all(&self, knows_all: bool) -> Result<()> {
        let (entries, now) = (self.all(), self.clock.instant());
        let by_producer = entries.iter().map(|entry| (entry.lock().metadata.producer.id, &**entry)).collect();
        for topic in self.topics.all() {
            topic.partitions().iter().try_for_each(|partition| find_open(partition, &by_producer, knows_all))?;
        }
        for entry in &entries {
            let state = entry.lock().metadata.state;
            entry.lock().due = (state == TransactionState::Ongoing || state.is_prepared()).then_some(now);
            self.end_if_due(entry, now).unwrap_or_else(|error| not_ended(&error));
        }
        Ok(())
    }
}

/// Gives each transaction that is open in a partition to its id, and aborts those that have none.
fn find_open(partition: &Arc<Partition>, by_producer: &HashMap<i64, &Entry>, knows_all: bool) -> Result<()> {
    let Ok(log) = partition.log() else { return Ok(()) }; // nobody reads or writes it
    let producers = match log.producers(partition.clock().now()) {
        Err(error) if !error.is_retriable() => {
            not_ended(&log.fail(error)); // a later commit would take along what was not found
            return Ok(());
        }
        producers => producers?,
    };
    for (id, state) in producers {
        let entry = by_producer.get(&id);
        let Some(first) = state.transaction_start.filter(|first| entry.is_some() || log.is_written_here(*first)) else {
            continue;
        };
        log.resume_transaction(id, first);
        if let Some(entry) = entry {
            let metadata = &mut entry.lock().metadata;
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
        if knows_all || entry.is_some() {
            let marked = mark(partition, ProducerEpoch { id, epoch: state.epoch }, false);
            marked.and_then(|end| partition.sync_to(end)).unwrap_or_else(|error| not_ended(&error));
        }
    }
    Ok(())
}

fn not_ended(error: &Error) {
    tracing::error!("transactions may stay open, and hold back readers of committed records: {error}");
}
