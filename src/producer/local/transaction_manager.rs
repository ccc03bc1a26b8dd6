//! The client side of transactions for a local producer.

use std::num::NonZeroU64;

use super::callbacks::is_in_callback;
use super::producer::LocalProducer;
use super::producer_core::Shared;
use crate::client::{ConsumerGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{MemberIdentity, Refusal, TransactionalCommit};
use crate::producer::transactions::{Step, has_failed, not_transactional};
use crate::record::ProducerEpoch;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering, RwLock};
use crate::types::TopicPartition;

/// The number of the transaction in which a send started, or `None` for a non-transactional producer.
pub(in crate::producer) type SentIn = Option<NonZeroU64>;

/// The transaction state of a producer with a `transactional.id`.
#[derive(Debug)]
pub(in crate::producer) struct Transactional {
    id: String,
    /// Held during each transactional call of the application. It is only ever acquired with `try_lock`.
    stepping: Mutex<()>,
    /// Read-locked while a batch is appended, so that no append can happen between two transactions.
    phase: RwLock<(Phase, ProducerEpoch)>,
    /// Counts phase changes, and so identifies the open transaction. It is incremented under the write lock of `phase`,
    /// before the queues are drained. Senders compare it under a queue's lock, so no record can be added after the
    /// drain.
    number: AtomicU64,
    /// The first error of the current transaction. A fatal error replaces it and is permanent.
    failure: Mutex<Option<Error>>,
    /// Whether the transaction has been registered with the coordinator. Set under the read lock of `phase`, and read
    /// after a phase change.
    has_partitions: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Uninitialized,
    Ready,
    Open,
    /// The transaction accepts no more records, and its batches are being written.
    Flushing,
    Committing,
    Aborting,
}

impl LocalProducer {
    pub(in crate::producer) fn transact(&self, step: Step<'_>) -> Result<()> {
        let shared = self.shared();
        shared.check_open()?;
        let transactional = shared.transactional.as_ref().ok_or_else(not_transactional)?;
        let Some(_stepping) = transactional.stepping.try_lock().filter(|_| !is_in_callback()) else {
            return Err(Error::illegal_state(
                "transaction methods must not be called concurrently, or from a producer callback",
            ));
        };
        let began = shared.engine.clock.instant();
        let outcome = transactional.step(shared, step);
        shared.stats.note_step(step, shared.engine.clock.instant().saturating_duration_since(began));
        outcome.inspect_err(|error| {
            if is_fatal(error) {
                transactional.note_failure(error);
            }
        })
    }
}

impl Transactional {
    pub(in crate::producer) fn new(id: &str) -> Self {
        Transactional {
            id: id.to_owned(),
            stepping: Mutex::default(),
            phase: RwLock::new((Phase::Uninitialized, ProducerEpoch { id: -1, epoch: -1 })),
            number: AtomicU64::new(0),
            failure: Mutex::default(),
            has_partitions: AtomicBool::new(false),
        }
    }

    /// Returns the current producer id and epoch.
    pub(in crate::producer) fn producer(&self) -> ProducerEpoch {
        self.phase.read().1
    }

    /// Returns the open transaction's number. Fails if no transaction is open, or if it has already failed.
    pub(super) fn check_send(&self) -> Result<SentIn> {
        self.check_fatal()?;
        match self.phase.read().0 {
            Phase::Open => self.check_failure().map(|()| NonZeroU64::new(self.number.load(Ordering::SeqCst))),
            phase => Err(out_of_order(phase)),
        }
    }

    /// Returns whether the given transaction has stopped accepting records.
    #[cold]
    pub(in crate::producer) fn is_over(&self, sent_in: SentIn) -> bool {
        sent_in != NonZeroU64::new(self.number.load(Ordering::SeqCst))
    }

    /// Fails the transaction of a record that was rejected before it reached a batch. If that transaction has already
    /// ended, returns an error instead, so that a later transaction is not affected.
    pub(super) fn note_refusal(&self, sent_in: SentIn, error: &Error) -> Result<()> {
        let _phase = self.phase.read();
        if self.is_over(sent_in) {
            return Err(too_late());
        }
        self.note_failure(error);
        Ok(())
    }

    /// Adds `partition` to the transaction, and runs `append` as part of it.
    pub(in crate::producer) fn append<T>(
        &self,
        shared: &Shared,
        producer: ProducerEpoch,
        partition: &TopicPartition,
        append: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let phase = self.phase.read();
        match *phase {
            (Phase::Open | Phase::Flushing, present) if present == producer => {}
            (Phase::Open | Phase::Flushing | Phase::Aborting, _) => {
                return Err(Error::new(ErrorKind::TransactionAborted));
            }
            (phase, _) => return Err(out_of_order(phase)),
        }
        let coordinator = &shared.engine.transactions;
        coordinator.add(&self.id, producer, std::slice::from_ref(partition))?;
        self.has_partitions.store(true, Ordering::Relaxed);
        coordinator.within(&self.id, producer, partition, append)
    }

    /// Records an error that prevents the transaction from committing. Call it before the error becomes visible to any
    /// other thread.
    pub(super) fn note_failure(&self, error: &Error) {
        let mut failure = self.failure.lock();
        if is_fatal(error) || (failure.is_none() && *error.kind() != ErrorKind::TransactionAborted) {
            *failure = Some(error.clone());
        }
    }

    /// Tells the coordinator that the producer is shutting down, so that consumers need not wait for its open
    /// transaction to time out.
    pub(super) fn abandon(&self, shared: &Shared) {
        shared.engine.transactions.abandon(&self.id, self.producer());
    }

    fn step(&self, shared: &Shared, step: Step<'_>) -> Result<()> {
        self.check_fatal()?;
        let phase = self.phase.read().0;
        match (step, phase) {
            (Step::Init, Phase::Uninitialized) => self.init(shared, None),
            (Step::Begin, Phase::Ready) => {
                *self.failure.lock() = None;
                self.has_partitions.store(false, Ordering::Relaxed);
                self.enter(Phase::Open);
                Ok(())
            }
            (Step::SendOffsets(offsets, group), Phase::Open) => {
                self.check_failure()?;
                self.send_offsets(shared, offsets, group).inspect_err(|error| self.note_failure(error))
            }
            (Step::Commit, Phase::Open | Phase::Flushing) => self.flush(shared).and_then(|()| self.end(shared, true)),
            (Step::Commit, Phase::Committing) => self.end(shared, true),
            // The coordinator rejects the abort if it has already decided to commit.
            (Step::Abort, Phase::Committing) => self.end(shared, false).and_then(|()| self.renew(shared)),
            (Step::Abort, Phase::Open | Phase::Flushing | Phase::Aborting) => self.abort(shared),
            _ => Err(out_of_order(phase)),
        }
    }

    fn init(&self, shared: &Shared, known_as: Option<ProducerEpoch>) -> Result<()> {
        let timeout = shared.config.get_transaction_timeout();
        let producer = shared.engine.transactions.init(
            &self.id,
            timeout,
            known_as,
            || shared.new_producer_id(),
            shared.deadline(),
        )?;
        *self.phase.write() = (Phase::Ready, producer);
        Ok(())
    }

    /// Gets a new producer epoch, which aborts the open transaction. The old epoch may have been fenced by a timeout,
    /// and the write of an expired batch may still be in flight.
    fn renew(&self, shared: &Shared) -> Result<()> {
        self.enter(Phase::Aborting);
        self.init(shared, Some(self.producer()))
    }

    fn send_offsets(
        &self,
        shared: &Shared,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        of: &ConsumerGroupMetadata,
    ) -> Result<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        let commit =
            TransactionalCommit { group: &of.group_id, member: member_of(of)?, may_be_nameless: false, offsets };
        let (groups, producer) = (&shared.engine.coordinator, self.producer());
        let partition = groups.offsets_partition(commit.group)?;
        self.append(shared, producer, partition.name(), || {
            groups.commit_in_transaction(producer, &partition, &commit).map(drop).map_err(|refusal| match refusal {
                Refusal::Unwritten(error) => error,
                Refusal::FencedInstanceId => Error::new(ErrorKind::FencedInstanceId { group: of.group_id.clone() }),
                refusal => Error::new(ErrorKind::CommitFailed { group: of.group_id.clone() })
                    .caused_by(Error::illegal_state(refusal.to_string())),
            })
        })
    }

    /// Writes the records of a transaction before its commit. The coordinator syncs them, together with the
    /// transaction's offsets.
    fn flush(&self, shared: &Shared) -> Result<()> {
        self.enter(Phase::Flushing);
        self.check_failure()?;
        settle_all(shared)?;
        // A concurrent close removes the queues before it fails their batches, so they can appear to be drained.
        shared.check_open()?;
        self.check_failure()?;
        self.enter(Phase::Committing);
        Ok(())
    }

    fn abort(&self, shared: &Shared) -> Result<()> {
        self.enter(Phase::Aborting);
        settle_all(shared)?;
        if self.has_partitions.load(Ordering::Relaxed) || self.failure.lock().is_some() {
            return self.renew(shared);
        }
        self.enter(Phase::Ready);
        Ok(())
    }

    fn end(&self, shared: &Shared, commits: bool) -> Result<()> {
        if self.has_partitions.load(Ordering::Relaxed) {
            shared.engine.transactions.end(&self.id, self.producer(), commits, shared.deadline())?;
        }
        for queue in shared.queues.all() {
            queue.callbacks.run(&queue);
        }
        self.enter(Phase::Ready);
        Ok(())
    }

    fn enter(&self, phase: Phase) {
        let mut present = self.phase.write();
        present.0 = phase;
        self.number.fetch_add(1, Ordering::SeqCst);
    }

    fn check_fatal(&self) -> Result<()> {
        self.failure.lock().as_ref().filter(|error| is_fatal(error)).map_or(Ok(()), |error| Err(error.clone()))
    }

    fn check_failure(&self) -> Result<()> {
        let Some(error) = self.failure.lock().clone() else { return Ok(()) };
        if is_fatal(&error) || matches!(error.kind(), ErrorKind::TransactionAbortable { .. }) {
            return Err(error);
        }
        Err(has_failed(error))
    }
}

/// Blocks until every batch is written or has failed, for at most `max.block.ms`.
fn settle_all(shared: &Shared) -> Result<()> {
    if shared.settle(&shared.queues.all(), shared.deadline()) {
        return Ok(());
    }
    let what = "the records of the transaction were not written within max.block.ms; try again".to_owned();
    Err(Error::new(ErrorKind::Timeout { what }))
}

fn member_of(consumer: &ConsumerGroupMetadata) -> Result<Option<MemberIdentity>> {
    match (consumer.member_id.clone(), consumer.generation_id) {
        _ if consumer.group_id.is_empty() => Err(Error::new(ErrorKind::InvalidGroupId)),
        _ if consumer.of_cluster.0.is_some() => Err(Error::illegal_argument(
            "a local broker's transaction cannot commit the offsets of a Kafka cluster's consumer",
        )),
        (Some(member_id), Some(generation)) => {
            Ok(Some(MemberIdentity { member_id, generation, instance_id: consumer.group_instance_id.clone() }))
        }
        (None, None) => Ok(None),
        _ => Err(Error::illegal_argument("group metadata must have both a generation and a member id, or neither")),
    }
}

fn is_fatal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::ProducerFenced { .. } | ErrorKind::InvalidProducerIdMapping { .. })
}

/// Returns the error for a send whose transaction ended while the send was in progress.
pub(super) fn too_late() -> Error {
    Error::illegal_state(
        "the transaction ended before the record was added: let every send return before you commit or abort",
    )
}

fn out_of_order(phase: Phase) -> Error {
    Error::illegal_state(match phase {
        Phase::Uninitialized => "the producer has a transactional.id: call init_transactions first",
        Phase::Ready => "no transaction is open: call begin_transaction first",
        Phase::Open => "a transaction is open: commit or abort it first",
        Phase::Flushing | Phase::Committing => "the transaction is being committed: if that failed, commit or abort it",
        Phase::Aborting => "the transaction is being aborted: if that failed, abort it again",
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::broker::Broker;
    use crate::client::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};
    use crate::producer::producer::ProducerBackend;

    #[test]
    fn commit_racing_with_close_commits_nothing() {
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
        let shared = match &producer.backend {
            ProducerBackend::Local(local) => local.shared(),
            #[cfg(feature = "kafka")]
            ProducerBackend::Cluster(_) => unreachable!(),
        };
        // Simulate a close that has got this far after the commit checked that the producer is open.
        shared.close();
        let _queues = shared.queues.take_all();
        let committed = shared.transactional.as_ref().unwrap().step(shared, Step::Commit);
        assert_eq!(*committed.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(broker.partition(&TopicPartition::new("t", 0)).unwrap().last_stable_offset().unwrap(), 0);
    }
}
