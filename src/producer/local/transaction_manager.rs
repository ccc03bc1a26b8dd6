//! The client side of transactions for a local producer.

use std::num::NonZeroU64;

use super::callbacks::is_in_callback;
use super::producer::LocalProducer;
use super::producer_core::ProducerCore;
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{GroupError, MemberIdentity, TransactionalCommit};
use crate::producer::transactions::{
    TxnOperation, TxnPhase, check_no_failure, is_fatal, not_transactional_error, wrong_phase_error,
};
use crate::record::ProducerIdAndEpoch;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering, RwLock};
use crate::types::TopicPartition;

/// The number of the transaction in which a send started, or `None` for a non-transactional producer.
pub(in crate::producer) type TxnNumber = Option<NonZeroU64>;

/// The transaction state of a producer with a `transactional.id`.
#[derive(Debug)]
pub(in crate::producer) struct TransactionManager {
    id: String,
    /// Held during each transactional call of the application. It is only ever acquired with `try_lock`.
    operation_lock: Mutex<()>,
    /// Read-locked while a batch is appended, so that no append can happen between two transactions.
    phase: RwLock<(TxnPhase, ProducerIdAndEpoch)>,
    /// A counter of phase changes, whose value identifies the open transaction.
    ///
    /// The counter is incremented under the write lock of `phase`, before the partition queues are drained to end a
    /// transaction. A sender reads the counter when its send starts, and compares it again while holding the lock of
    /// the partition queue. So a record cannot be added to a queue after that queue was drained.
    number: AtomicU64,
    /// The first error of the current transaction. A fatal error replaces it and is permanent.
    failure: Mutex<Option<Error>>,
    /// Whether the transaction has been registered with the coordinator. Set under the read lock of `phase`, and read
    /// after a phase change.
    has_partitions: AtomicBool,
}

impl LocalProducer {
    pub(in crate::producer) fn transact(&self, step: TxnOperation<'_>) -> Result<()> {
        let core = self.core();
        core.check_open()?;
        let transactional = core.transactional.as_ref().ok_or_else(not_transactional_error)?;
        let Some(_guard) = transactional.operation_lock.try_lock().filter(|_| !is_in_callback()) else {
            return Err(Error::illegal_state(
                "transaction methods must not be called concurrently, or from a producer callback",
            ));
        };
        let started = core.engine.clock.instant();
        let outcome = transactional.run_operation(core, step);
        core.stats.record_txn_operation(step, core.engine.clock.instant().saturating_duration_since(started));
        outcome.inspect_err(|error| {
            if is_fatal(error) {
                transactional.record_failure(error);
            }
        })
    }
}

impl TransactionManager {
    pub(in crate::producer) fn new(id: &str) -> Self {
        TransactionManager {
            id: id.to_owned(),
            operation_lock: Mutex::default(),
            phase: RwLock::new((TxnPhase::Uninitialized, ProducerIdAndEpoch { id: -1, epoch: -1 })),
            number: AtomicU64::new(0),
            failure: Mutex::default(),
            has_partitions: AtomicBool::new(false),
        }
    }

    /// Returns the current producer id and epoch.
    pub(in crate::producer) fn producer_id_and_epoch(&self) -> ProducerIdAndEpoch {
        self.phase.read().1
    }

    /// Returns the open transaction's number. Fails if no transaction is open, or if it has already failed.
    pub(super) fn check_can_send(&self) -> Result<TxnNumber> {
        self.check_fatal()?;
        match self.phase.read().0 {
            TxnPhase::Open => {
                self.check_transaction_not_failed().map(|()| NonZeroU64::new(self.number.load(Ordering::SeqCst)))
            }
            phase => Err(wrong_phase_error(phase)),
        }
    }

    /// Returns whether the given transaction has stopped accepting records.
    #[cold]
    pub(in crate::producer) fn has_ended(&self, txn: TxnNumber) -> bool {
        txn != NonZeroU64::new(self.number.load(Ordering::SeqCst))
    }

    /// Fails the transaction of a record that was rejected before it reached a batch. If that transaction has already
    /// ended, returns an error instead, so that a later transaction is not affected.
    pub(super) fn on_record_rejected(&self, txn: TxnNumber, error: &Error) -> Result<()> {
        let _phase = self.phase.read();
        if self.has_ended(txn) {
            return Err(transaction_ended_error());
        }
        self.record_failure(error);
        Ok(())
    }

    /// Adds `partition` to the transaction, and runs `append` as part of it.
    pub(in crate::producer) fn append<T>(
        &self,
        core: &ProducerCore,
        producer: ProducerIdAndEpoch,
        partition: &TopicPartition,
        append: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let phase = self.phase.read();
        match *phase {
            (TxnPhase::Open | TxnPhase::Flushing, current) if current == producer => {}
            (TxnPhase::Open | TxnPhase::Flushing | TxnPhase::Aborting, _) => {
                return Err(Error::new(ErrorKind::TransactionAborted));
            }
            (phase, _) => return Err(wrong_phase_error(phase)),
        }
        core.engine.transactions.add_partition_and_append(&self.id, producer, partition, || {
            self.has_partitions.store(true, Ordering::Relaxed);
            append()
        })
    }

    /// Records an error that prevents the transaction from committing. Call it before the error becomes visible to any
    /// other thread.
    pub(super) fn record_failure(&self, error: &Error) {
        let mut failure = self.failure.lock();
        if is_fatal(error) || (failure.is_none() && *error.kind() != ErrorKind::TransactionAborted) {
            *failure = Some(error.clone());
        }
    }

    /// Tells the coordinator that the producer is shutting down, so that consumers need not wait for its open
    /// transaction to time out.
    pub(super) fn notify_coordinator_of_shutdown(&self, core: &ProducerCore) {
        core.engine.transactions.schedule_abort_for_dropped_producer(&self.id, self.producer_id_and_epoch());
    }

    fn run_operation(&self, core: &ProducerCore, operation: TxnOperation<'_>) -> Result<()> {
        self.check_fatal()?;
        let phase = self.phase.read().0;
        match (operation, phase) {
            (TxnOperation::Init, TxnPhase::Uninitialized) => self.init(core, None),
            (TxnOperation::Begin, TxnPhase::Ready) => {
                *self.failure.lock() = None;
                self.has_partitions.store(false, Ordering::Relaxed);
                self.set_phase(TxnPhase::Open);
                Ok(())
            }
            (TxnOperation::SendOffsets(offsets, group), TxnPhase::Open) => {
                self.check_transaction_not_failed()?;
                self.send_offsets(core, offsets, group).inspect_err(|error| self.record_failure(error))
            }
            (TxnOperation::Commit, TxnPhase::Open | TxnPhase::Flushing) => {
                self.flush(core).and_then(|()| self.end(core, true))
            }
            (TxnOperation::Commit, TxnPhase::Committing) => self.end(core, true),
            // The coordinator rejects the abort if it has already decided to commit.
            (TxnOperation::Abort, TxnPhase::Committing) => self.end(core, false).and_then(|()| self.bump_epoch(core)),
            (TxnOperation::Abort, TxnPhase::Open | TxnPhase::Flushing | TxnPhase::Aborting) => self.abort(core),
            _ => Err(wrong_phase_error(phase)),
        }
    }

    fn init(&self, core: &ProducerCore, current: Option<ProducerIdAndEpoch>) -> Result<()> {
        let timeout = core.config.get_transaction_timeout();
        let producer = core.engine.transactions.init_producer_id(
            &self.id,
            timeout,
            current,
            &|| core.new_producer_id(),
            core.max_block_deadline(),
        )?;
        *self.phase.write() = (TxnPhase::Ready, producer);
        Ok(())
    }

    /// Gets a new producer epoch, which aborts the open transaction. The old epoch cannot be reused for two reasons.
    /// The coordinator may have fenced it after a transaction timeout. Also, a batch that exceeded its delivery timeout
    /// may still be being written with that epoch.
    fn bump_epoch(&self, core: &ProducerCore) -> Result<()> {
        self.set_phase(TxnPhase::Aborting);
        self.init(core, Some(self.producer_id_and_epoch()))
    }

    fn send_offsets(
        &self,
        core: &ProducerCore,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        let commit = TransactionalCommit {
            group: &group.group_id,
            member: group_member_identity(group)?,
            allows_commit_without_member_id: false,
            offsets,
        };
        let (groups, producer) = (&core.engine.coordinator, self.producer_id_and_epoch());
        let partition = groups.offsets_partition(commit.group)?;
        self.append(core, producer, partition.name(), || {
            groups.commit_in_transaction(producer, &partition, &commit).map(drop).map_err(|refusal| match refusal {
                GroupError::Unwritten(error) => error,
                GroupError::FencedInstanceId => {
                    Error::new(ErrorKind::FencedInstanceId { group: group.group_id.clone() })
                }
                refusal => Error::new(ErrorKind::CommitFailed { group: group.group_id.clone() })
                    .caused_by(Error::illegal_state(refusal.to_string())),
            })
        })
    }

    /// Writes the records of a transaction before its commit. The coordinator syncs them, together with the
    /// transaction's offsets.
    fn flush(&self, core: &ProducerCore) -> Result<()> {
        self.set_phase(TxnPhase::Flushing);
        self.check_transaction_not_failed()?;
        write_all_and_wait(core)?;
        core.check_open()?; // a concurrent `close` abandons the transaction
        self.check_transaction_not_failed()?;
        self.set_phase(TxnPhase::Committing);
        Ok(())
    }

    fn abort(&self, core: &ProducerCore) -> Result<()> {
        self.set_phase(TxnPhase::Aborting);
        write_all_and_wait(core)?;
        if self.has_partitions.load(Ordering::Relaxed) || self.failure.lock().is_some() {
            return self.bump_epoch(core);
        }
        self.set_phase(TxnPhase::Ready);
        Ok(())
    }

    fn end(&self, core: &ProducerCore, is_commit: bool) -> Result<()> {
        let deadline = core.max_block_deadline();
        if self.has_partitions.load(Ordering::Relaxed) {
            core.engine.transactions.end(&self.id, self.producer_id_and_epoch(), is_commit, deadline)?;
        }
        for queue in core.queues.all() {
            queue.callbacks.run_and_wait(&queue, deadline);
        }
        self.set_phase(TxnPhase::Ready);
        Ok(())
    }

    fn set_phase(&self, phase: TxnPhase) {
        let mut current = self.phase.write();
        current.0 = phase;
        self.number.fetch_add(1, Ordering::SeqCst);
    }

    fn check_fatal(&self) -> Result<()> {
        self.failure.lock().as_ref().filter(|error| is_fatal(error)).map_or(Ok(()), |error| Err(error.clone()))
    }

    fn check_transaction_not_failed(&self) -> Result<()> {
        let failure = self.failure.lock().clone();
        check_no_failure(failure)
    }
}

/// Blocks until every batch is written or has failed, for at most `max.block.ms`.
fn write_all_and_wait(core: &ProducerCore) -> Result<()> {
    if core.write_and_wait(&core.queues.all(), core.max_block_deadline()) {
        return Ok(());
    }
    Err(Error::timeout("the records of the transaction were not written within max.block.ms; try again"))
}

fn group_member_identity(consumer: &ConsumerGroupMetadata) -> Result<Option<MemberIdentity>> {
    match (consumer.member_id.clone(), consumer.generation_id) {
        _ if consumer.group_id.is_empty() => Err(Error::new(ErrorKind::InvalidGroupId)),
        _ if consumer.cluster_metadata.0.is_some() => Err(Error::illegal_argument(
            "a local broker's transaction cannot commit the offsets of a Kafka cluster's consumer",
        )),
        (Some(member_id), Some(generation)) => {
            Ok(Some(MemberIdentity { member_id, generation, instance_id: consumer.group_instance_id.clone() }))
        }
        (None, None) => Ok(None),
        _ => Err(Error::illegal_argument("group metadata must have both a generation and a member id, or neither")),
    }
}

/// Returns the error for a send whose transaction ended while the send was in progress.
#[cold]
pub(super) fn transaction_ended_error() -> Error {
    Error::illegal_state(
        "the transaction ended before the record was added: let every send return before you commit or abort",
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};
    use crate::producer::producer::ProducerBackend;

    #[test]
    fn send_that_began_in_an_aborted_transaction_does_not_join_a_batch_of_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let config = ProducerConfig::new().transactional_id("id").linger(Duration::from_secs(60));
        let producer = broker.producer(config).unwrap();
        let ProducerBackend::Local(local) = &*producer.backend else { unreachable!() };
        let core = local.core();
        let record = ProducerRecord::new("t", "value");
        producer.init_transactions().unwrap();
        producer.begin_transaction().unwrap();
        let aborted = core.check_can_send().unwrap();
        producer.abort_transaction().unwrap();
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", "opens a batch")).unwrap().detach();

        let is_added = |txn| core.queues.all()[0].try_push(core, &record, txn, core.now(), usize::MAX).is_some();
        assert!(!is_added(aborted));
        assert!(is_added(core.check_can_send().unwrap()));
    }

    #[test]
    fn transaction_commit_fails_if_producer_closes_concurrently() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let config = ProducerConfig::new().transactional_id("id").linger(Duration::from_secs(60));
        let producer = broker.producer(config).unwrap();
        producer.init_transactions().unwrap();
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", "written")).unwrap().detach();
        producer.flush().unwrap();
        producer.send(ProducerRecord::new("t", "in memory")).unwrap().detach();
        let core = match &*producer.backend {
            ProducerBackend::Local(local) => local.core(),
            ProducerBackend::Transport(_) => unreachable!(),
        };
        // Simulate a close that has got this far after the commit checked that the producer is open.
        core.close();
        let _queues = core.queues.take_all();
        let committed = core.transactional.as_ref().unwrap().run_operation(core, TxnOperation::Commit);
        assert_eq!(*committed.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(broker.partition(&TopicPartition::new("t", 0)).unwrap().last_stable_offset().unwrap(), 0);
    }
}
