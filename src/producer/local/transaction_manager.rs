//! The transactions of a producer whose broker is in this process.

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

/// The transaction in which a send began; `None` for a producer that has no transactions.
pub(in crate::producer) type SentIn = Option<NonZeroU64>;

/// What a producer with a `transactional.id` knows of its transactions.
#[derive(Debug)]
pub(in crate::producer) struct Transactional {
    id: String,
    /// Held for a step of the application. Nobody waits for it.
    stepping: Mutex<()>,
    /// Read while a batch is appended, so that none comes between two transactions.
    phase: RwLock<(Phase, ProducerEpoch)>,
    /// Counts the phases entered, and so names an open transaction. Raised while `phase` is written, before the queues are
    /// emptied; compared under a queue's lock, so that no record gets in behind that.
    number: AtomicU64,
    /// The first thing that failed in the transaction. One that is fatal stays.
    failure: Mutex<Option<Error>>,
    /// Whether the coordinator knows of the transaction. Set while `phase` is read, looked at after it was written.
    has_partitions: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Uninitialized,
    Ready,
    Open,
    /// No more records are taken, and those that were are written.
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
            return Err(Error::illegal_state("a transaction is led by one call at a time, and by no callback"));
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

    /// As whom it writes now.
    pub(in crate::producer) fn producer(&self) -> ProducerEpoch {
        self.phase.read().1
    }

    /// Refuses a record outside a transaction, and in one that has failed.
    pub(super) fn check_send(&self) -> Result<SentIn> {
        self.check_fatal()?;
        match self.phase.read().0 {
            Phase::Open => self.check_failure().map(|()| NonZeroU64::new(self.number.load(Ordering::SeqCst))),
            phase => Err(out_of_order(phase)),
        }
    }

    /// Whether that transaction takes no more records.
    #[cold]
    pub(in crate::producer) fn is_over(&self, sent_in: SentIn) -> bool {
        sent_in != NonZeroU64::new(self.number.load(Ordering::SeqCst))
    }

    /// A record got into no batch. That fails its own transaction and no later one; an error if it is too late for that.
    pub(super) fn note_refusal(&self, sent_in: SentIn, error: &Error) -> Result<()> {
        let _phase = self.phase.read();
        if self.is_over(sent_in) {
            return Err(too_late());
        }
        self.note_failure(error);
        Ok(())
    }

    /// Has `append` write to `partition` as a part of the transaction.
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

    /// Keeps the transaction from being committed. To be called before anybody else can learn of the error.
    pub(super) fn note_failure(&self, error: &Error) {
        let mut failure = self.failure.lock();
        if is_fatal(error) || (failure.is_none() && *error.kind() != ErrorKind::TransactionAborted) {
            *failure = Some(error.clone());
        }
    }

    /// The producer ends: readers are not to wait for the timeout of what it leaves open.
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
            // The coordinator refuses it if the commit is decided.
            (Step::Abort, Phase::Committing) => self.end(shared, false).and_then(|()| self.renew(shared)),
            (Step::Abort, Phase::Open | Phase::Flushing | Phase::Aborting) => self.abort(shared),
            _ => Err(out_of_order(phase)),
        }
    }

    fn init(&self, shared: &Shared, known_as: Option<ProducerEpoch>) -> Result<()> {
        let id = (&*self.id, shared.config.get_transaction_timeout());
        let producer = shared.engine.transactions.init(id, known_as, || shared.new_producer_id(), shared.deadline())?;
        *self.phase.write() = (Phase::Ready, producer);
        Ok(())
    }

    /// Goes on in a new epoch, which aborts what is open. The old one may be over by a timeout, and a batch that was given up may
    /// still be on its way.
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

    /// Writes the records of a transaction that is to be committed. The coordinator syncs them, together with its offsets.
    fn flush(&self, shared: &Shared) -> Result<()> {
        self.enter(Phase::Flushing);
        self.check_failure()?;
        settle_all(shared)?;
        // A close takes the queues away before their batches fail, so they can look settled.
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
        shared.queues.all().iter().for_each(|queue| queue.callbacks.run(queue));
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

/// Waits until every batch is written or has failed.
fn settle_all(shared: &Shared) -> Result<()> {
    if shared.settle(&shared.queues.all(), shared.deadline()) {
        return Ok(());
    }
    let what = "the records of the transaction were not written within max.block.ms; call again".to_owned();
    Err(Error::new(ErrorKind::Timeout { what }))
}

fn member_of(consumer: &ConsumerGroupMetadata) -> Result<Option<MemberIdentity>> {
    match (consumer.member_id.clone(), consumer.generation_id) {
        _ if consumer.group_id.is_empty() => Err(Error::new(ErrorKind::InvalidGroupId)),
        _ if consumer.of_cluster.0.is_some() => {
            Err(Error::illegal_argument("the offsets of a cluster's consumer cannot be in a transaction of a broker"))
        }
        (Some(member_id), Some(generation)) => {
            Ok(Some(MemberIdentity { member_id, generation, instance_id: consumer.group_instance_id.clone() }))
        }
        (None, None) => Ok(None),
        _ => Err(Error::illegal_argument("group metadata has a generation and a member id, or neither")),
    }
}

fn is_fatal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::ProducerFenced { .. } | ErrorKind::InvalidProducerIdMapping { .. })
}

/// The error of a send that the end of its transaction has overtaken.
pub(super) fn too_late() -> Error {
    Error::illegal_state("the transaction was ended without the record: let every send return before a commit or abort")
}

fn out_of_order(phase: Phase) -> Error {
    Error::illegal_state(match phase {
        Phase::Uninitialized => "the producer has a transactional.id: call init_transactions first",
        Phase::Ready => "the producer is between two transactions: call begin_transaction first",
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
    use crate::producer::producer::Side;

    #[test]
    fn a_commit_that_a_close_overtakes_commits_nothing() {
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
        let shared = match &producer.side {
            Side::Local(local) => local.shared(),
            #[cfg(feature = "kafka")]
            Side::Cluster(_) => unreachable!(),
        };
        // The commit has found the producer open, and the close has come as far as this.
        shared.close();
        let _queues = shared.queues.take_all();
        let committed = shared.transactional.as_ref().unwrap().step(shared, Step::Commit);
        assert_eq!(*committed.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(broker.partition(&TopicPartition::new("t", 0)).unwrap().last_stable_offset().unwrap(), 0);
    }
}
