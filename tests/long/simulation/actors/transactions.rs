//! Threads that commit, abort and abandon transactions, and that continue after they were fenced or have timed out.

use std::time::Duration;

use thalweg::scheduler::{reach, thread};
use thalweg::{Acks, ConsumerConfig, Error, ErrorKind, OffsetAndMetadata, Producer};

use super::Actors;
use super::operator::is_missing_topic;
use super::producers::Sender;
use crate::executor::block_on;
use crate::history::Moment;
use crate::models::faults::Need;
use crate::models::logs::Transaction;
use crate::models::topics::{CHANGING, STABLE, partition_name};
use crate::plan::Feature;
use crate::process::Process;
use crate::random::{below, one_in, pause};

/// The transactional ids, which are also the names of the groups whose offsets they commit.
pub(super) const TRANSACTIONAL_IDS: [&str; 2] = ["txn-0", "txn-1"];

#[derive(Clone, Copy)]
pub(super) struct OpenTransaction {
    pub(super) number: usize,
    start: Moment,
    timeout: Duration,
    is_fenced: bool,
}

impl OpenTransaction {
    /// Returns whether something that has happened since the transaction began explains `error`.
    pub(super) fn is_expected(&self, process: &Process, error: &Error) -> bool {
        // As in Kafka, a transaction times out by the wall clock.
        let may_have_timed_out = self.start.time + self.timeout <= process.now().time
            || process.clock().has_jumped_forward_since(self.start);
        let may_lack_topic = process.models().logs.topics.may_lack(CHANGING, self.start);
        process.explains(error, Need::Transactions, self.start)
            || match error.kind() {
                ErrorKind::ProducerFenced { .. } | ErrorKind::InvalidProducerEpoch { .. } => self.is_fenced,
                ErrorKind::TransactionAbortable { .. } => may_have_timed_out || may_lack_topic || self.is_fenced,
                kind => is_missing_topic(kind) && may_lack_topic,
            }
    }
}

impl Actors<'_> {
    fn transaction_timeout(&self) -> Duration {
        Duration::from_secs(if self.process.plan.has(Feature::FencedProducers) { 3 } else { 60 })
    }

    /// Opens a producer that fences all earlier ones with its id.
    fn take_over(&self, id: &str) -> Option<Producer> {
        let timeout = self.transaction_timeout().as_millis().to_string();
        let producer = self.open_producer(&[("transactional.id", id), ("transaction.timeout.ms", &timeout)])?;
        self.process
            .call(Need::Transactions, "initialize transactions", || producer.init_transactions())
            .map(|()| producer)
    }

    /// Runs transactions. After an error, a new producer with the same id takes over.
    pub(super) fn transact(&self, actor: usize) {
        let (id, mut current) = (TRANSACTIONAL_IDS[actor], None);
        self.repeat(|| {
            let producer = current.take().or_else(|| self.take_over(id))?;
            current = self.run_transaction(producer, id);
            self.see_ends();
            current.as_ref().map(drop)
        });
    }

    fn call_in(
        &self,
        transaction: OpenTransaction,
        what: &str,
        call: impl FnOnce() -> thalweg::Result<()>,
    ) -> Option<()> {
        let is_expected = |error: &Error| transaction.is_expected(self.process, error);
        self.process.try_call(Need::Nothing, format!("{what} txn#{}", transaction.number), is_expected, call)?.ok()
    }

    /// Returns the producer for the next transaction.
    fn run_transaction(&self, producer: Producer, id: &str) -> Option<Producer> {
        let (process, start, timeout) = (self.process, self.process.now(), self.transaction_timeout());
        let number = process.models().logs.begin_transaction();
        let transaction = OpenTransaction { number, start, timeout, is_fenced: false };
        let sender = Sender { producer: &producer, acks: Acks::All, id: start, transaction: Some(transaction) };
        self.call_in(transaction, "begin", || producer.begin_transaction())?;
        let mut first_written = None;
        for _ in 0..=below(4) {
            let (record, ack) = self.send(sender, self.random_place())?;
            if one_in(3) {
                record.confirm(process, || ack.wait())?;
                first_written.get_or_insert(process.now());
                pause(1);
            }
        }
        if one_in(2) {
            let offsets = [(partition_name((STABLE, 0)), OffsetAndMetadata::new(0).with_metadata(number.to_string()))];
            process.models().logs.add_offsets(number, id, process.now());
            self.call_in(transaction, "add offsets to", || {
                let group = self.broker.consumer(ConsumerConfig::new().group_id(id))?.group_metadata()?;
                producer.send_offsets_to_transaction(&offsets, &group)
            })?;
        }
        if process.plan.sometimes(Feature::FencedProducers, 5) {
            return match first_written.filter(|_| one_in(3)) {
                Some(written) => self.commit_after_timeout(&producer, transaction, written).and(None),
                None => self.commit_after_takeover(sender, id),
            };
        }
        match below(8) {
            7 => return None,
            choice if choice < process.plan.abort_eighths => {
                self.call_in(transaction, "abort", || producer.abort_transaction())?
            }
            _ => {
                process.models().logs.set_transaction(number, Transaction::InDoubt);
                let commit = || {
                    if one_in(4) {
                        block_on(producer.commit_transaction_async())
                    } else {
                        producer.commit_transaction()
                    }
                };
                self.call_in(transaction, "commit", commit)?;
                process.models().logs.set_transaction(number, Transaction::Committed(process.now()));
            }
        }
        Some(producer)
    }

    /// Lets a new producer take over, and checks that the old one can commit nothing. Returns the new one.
    fn commit_after_takeover(&self, sender: Sender<'_>, id: &str) -> Option<Producer> {
        let successor = self.take_over(id)?;
        let transaction = OpenTransaction { is_fenced: true, ..sender.transaction? };
        if one_in(2) {
            self.send(Sender { transaction: Some(transaction), ..sender }, self.random_place());
        }
        let is_committed =
            self.call_in(transaction, "commit the fenced", || sender.producer.commit_transaction()).is_some();
        assert!(!is_committed, "a fenced producer has committed txn#{}", transaction.number);
        reach("a fenced producer is refused");
        Some(successor)
    }

    /// Checks that a transaction whose first record was stored at `written` cannot be committed after its timeout.
    fn commit_after_timeout(&self, producer: &Producer, transaction: OpenTransaction, written: Moment) -> Option<()> {
        let (process, number) = (self.process, transaction.number);
        thread::sleep(transaction.timeout + Duration::from_secs(2));
        let has_timed_out = transaction.timeout + Duration::from_secs(1) < process.now().free_since(written)
            && !process.clock().has_jumped_since(transaction.start)
            && !process.is_disturbed(Need::Transactions, transaction.start);
        if has_timed_out {
            reach("a transaction times out");
            let is_committed = self.call_in(transaction, "commit the late", || producer.commit_transaction()).is_some();
            assert!(!is_committed, "txn#{number} is committed after transaction.timeout.ms");
        }
        Some(())
    }

    /// Checks that the offsets of transactions were committed together with their records.
    pub(super) fn audit_transactional_offsets(&self) -> Option<()> {
        for group in TRANSACTIONAL_IDS {
            let start = self.process.now();
            let committed = self.process.call(Need::Offsets, format!("read the offset of {group}"), || {
                let consumer = self.broker.consumer(ConsumerConfig::new().group_id(group))?;
                let committed = consumer.committed(&[partition_name((STABLE, 0))])?;
                Ok(committed[0].1.as_ref().map(|offset| offset.metadata().parse().unwrap()))
            })?;
            let logs = &mut self.process.models().logs;
            logs.check_transactional_offset(group, committed, start);
            committed.inspect(|number| logs.confirm_commit(*number, self.process.now()));
        }
        Some(())
    }
}
