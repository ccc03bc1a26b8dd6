//! Threads that commit, abort and abandon transactions, and that continue after they were fenced or have timed out.

use std::time::Duration;

use thalweg::scheduler::{elapsed, reach, thread};
use thalweg::{Acks, ConsumerConfig, Error, ErrorKind, OffsetAndMetadata, Producer};

use super::Actors;
use super::operator::is_missing_topic;
use super::producers::Sender;
use crate::executor::block_on;
use crate::history::{LATENESS_MAX, Moment};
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
    /// Opens a producer that fences all earlier ones with its id.
    fn take_over(&self, id: &str) -> Option<Producer> {
        let producer = self.open_producer(self.process.plan.transactional_config(id))?;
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

    fn begin<'p>(&self, producer: &'p Producer, start: Moment) -> Option<Sender<'p>> {
        let (number, timeout) =
            (self.process.models().logs.begin_transaction(), self.process.plan.times.transaction_timeout);
        let transaction = OpenTransaction { number, start, timeout, is_fenced: false };
        self.call_in(transaction, "begin", || producer.begin_transaction())?;
        Some(Sender { producer, acks: Acks::All, id: start, transaction: Some(transaction) })
    }

    /// Returns the producer for the next transaction.
    fn run_transaction(&self, producer: Producer, id: &str) -> Option<Producer> {
        let (process, sender) = (self.process, self.begin(&producer, self.process.now())?);
        let transaction @ OpenTransaction { number, start, timeout, .. } = sender.transaction?;
        for _ in 0..=below(4) {
            let (record, ack) = self.send(sender, self.random_place())?;
            if one_in(3) {
                record.confirm(process, || ack.wait())?;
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
        let is_overtaken = one_in(6);
        if is_overtaken {
            self.overtake_offset(sender, id)?;
        }
        if process.plan.sometimes(Feature::FencedProducers, 5) {
            return self.commit_after_takeover(sender, id);
        }
        if process.plan.sometimes(Feature::FencedProducers, 8) {
            return self.commit_after_timeout(sender).and(None);
        }
        if process.plan.sometimes(Feature::FencedProducers, 8) {
            self.send_until(sender, start.time + timeout - 2 * LATENESS_MAX)?;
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
        if is_overtaken {
            self.check_overtaken_offset(transaction, id)?;
        }
        Some(producer)
    }

    /// Adds an offset to the transaction, and then commits another one for the same partition outside it.
    fn overtake_offset(&self, sender: Sender<'_>, id: &str) -> Option<()> {
        let (group, transaction) = (format!("overtaken-{id}"), sender.transaction?);
        let offsets = |text| [(partition_name((STABLE, 0)), OffsetAndMetadata::new(0).with_metadata(text))];
        self.call_in(transaction, "overtake an offset of", || {
            let metadata = self.broker.consumer(ConsumerConfig::new().group_id(&group))?.group_metadata()?;
            sender.producer.send_offsets_to_transaction(&offsets("earlier"), &metadata)?;
            self.broker.alter_group_offsets(&group, &offsets("later"))
        })
    }

    /// Checks that the later of the two commits counts, however the transaction has ended.
    fn check_overtaken_offset(&self, transaction: OpenTransaction, id: &str) -> Option<()> {
        self.call_in(transaction, "read the overtaken offset of", || {
            let consumer = self.broker.consumer(ConsumerConfig::new().group_id(format!("overtaken-{id}")))?;
            let found = consumer.committed(&[partition_name((STABLE, 0))])?.remove(0).1;
            assert!(found.is_none_or(|it| it.metadata() == "later"), "D7: an earlier offset replaces a later commit");
            Ok(())
        })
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

    /// Keeps a transaction busy until the elapsed time `end`. Its records add partitions, which must not move its timeout.
    fn send_until(&self, sender: Sender<'_>, end: Duration) -> Option<()> {
        let step = sender.transaction?.timeout / 3;
        while !one_in(4) && elapsed() + 2 * step < end {
            thread::sleep(step);
            let (record, ack) = self.send(sender, self.random_place())?;
            record.confirm(self.process, || ack.wait())?;
        }
        thread::sleep(end.saturating_sub(elapsed()));
        Some(())
    }

    /// Lets a transaction time out after the load. During the load, most processes end before that.
    pub(super) fn check_transaction_timeout(&self) -> Option<()> {
        let (process, plan) = (self.process, &self.process.plan);
        (plan.has(Feature::Transactions) && plan.has(Feature::FencedProducers)).then_some(())?;
        let producer = self.take_over(TRANSACTIONAL_IDS[0])?;
        self.commit_after_timeout(self.begin(&producer, process.now())?)
    }

    /// Checks that a transaction cannot be committed after its timeout.
    fn commit_after_timeout(&self, sender: Sender<'_>) -> Option<()> {
        let (process, producer, transaction) = (self.process, sender.producer, sender.transaction?);
        let (record, ack) = self.send(sender, self.random_place())?;
        record.confirm(process, || ack.wait())?;
        let written = process.models().logs.written(record.number)?;
        let number = transaction.number;
        self.send_until(sender, written.time + transaction.timeout)?;
        process.sleep_until_free(written, transaction.timeout + LATENESS_MAX);
        let has_timed_out = transaction.timeout + LATENESS_MAX <= process.now().free_since(written)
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
