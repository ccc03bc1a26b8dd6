//! Threads that share a producer, and threads with transactions.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use thalweg::{
    Ack, Acks, ConsumerConfig, Durability, ErrorKind, OffsetAndMetadata, Producer, ProducerConfig, ProducerRecord,
    RecordMetadata,
};

use super::Actors;
use super::operator::{TOPICS, is_deleted, partition_name};
use crate::executor::block_on;
use crate::history::Moment;
use crate::models::logs::{Place, Sent, Transaction};
use crate::plan::Feature;
use crate::process::{Phase, Process, lock};
use crate::random::{below, one_in, pause, pick};

/// The records of one thread whose callbacks have not run yet.
type PendingCallbacks = Mutex<BTreeSet<(Place, usize)>>;

/// A record whose result has not been seen yet.
#[derive(Clone, Copy)]
struct Unconfirmed {
    number: usize,
    place: Place,
    acks: Acks,
    durability: Durability,
    may_be_refused: bool,
}

impl Unconfirmed {
    fn confirm(self, process: &Process, result: impl FnOnce() -> thalweg::Result<RecordMetadata>) -> Option<()> {
        let Unconfirmed { number, acks, durability, may_be_refused, .. } = self;
        let result = || result().map(|metadata| (metadata.offset, metadata.durability));
        match process.try_call(format!("await record#{number}"), |kind| may_be_refused && is_deleted(kind), result)? {
            Ok((offset, _)) if acks == Acks::None => {
                assert!(offset == -1, "record#{number} has an offset despite acks=0")
            }
            Ok((offset, _)) if acks == Acks::Leader => {
                process.models().logs.confirm_write(number, offset, process.now())
            }
            Ok((offset, reported)) => {
                assert!(durability <= reported, "D5: record#{number} is only as durable as {reported}");
                process.models().logs.confirm(number, offset, reported == Durability::Fsync, process.now());
            }
            Err(error) if means_not_written(error.kind()) => process.models().logs.reject(number),
            Err(_) => {}
        }
        Some(())
    }

    fn confirm_in_callback(self, process: &Arc<Process>, ack: Ack, pending: &Arc<PendingCallbacks>) {
        let (process, pending, Unconfirmed { place, number, .. }) = (Arc::clone(process), Arc::clone(pending), self);
        lock(&pending).insert((place, number));
        ack.on_complete(move |result| {
            // A topic that is created again has new partitions, with an order of their own.
            let is_in_order = self.may_be_refused || lock(&pending).range((place, 0)..(place, number)).next().is_none();
            assert!(is_in_order, "the callback of record#{number} overtakes an earlier one");
            self.confirm(&process, || result);
            lock(&pending).remove(&(place, number));
        });
    }
}

fn means_not_written(kind: &ErrorKind) -> bool {
    match kind {
        ErrorKind::Timeout { what } => !what.contains("may be in the log"),
        ErrorKind::IllegalState { .. } | ErrorKind::IllegalArgument { .. } => {
            panic!("a valid record fails with {kind:?}")
        }
        ErrorKind::StorageFull | ErrorKind::Closed | ErrorKind::BufferExhausted { .. } => true,
        _ => false,
    }
}

impl Actors<'_> {
    pub(super) fn open_producer(&self, setting: Option<(&str, &str)>) -> Option<Producer> {
        let mut properties = vec![
            ("linger.ms", pick(&["0", "5", "200"])),
            ("batch.size", pick(&["0", "100", "500", "500"])),
            ("buffer.memory", pick(&["2000", "1000000"])),
            ("compression.type", pick(&["none", "none", "lz4", "snappy"])),
            ("request.timeout.ms", "5000"),
            ("delivery.timeout.ms", "10000"),
            ("max.block.ms", "10000"),
        ];
        properties.extend(setting);
        let config = ProducerConfig::from_properties(properties.iter().copied()).unwrap();
        self.process.open(&format!("open a producer with {properties:?}"), || self.broker.producer(config))
    }

    /// As in Kafka, a transaction times out by the wall clock.
    fn may_abort_transactions(&self) -> bool {
        self.process.plan.has_any(&[Feature::DeletedTopics, Feature::ClockJumps, Feature::Suspends])
    }

    fn send(
        &self,
        producer: &Producer,
        acks: Acks,
        place: Place,
        sender: Moment,
        transaction: Option<usize>,
    ) -> Option<(Unconfirmed, Ack)> {
        let process = self.process;
        let (key, padding) = (format!("k{}", below(4)), pick(&[0, 40, 300]));
        let sent = Sent { place, key, padding, sender, transaction, at: process.now() };
        let number = process.models().logs.send(sent.clone());

        let (value, requested) =
            (sent.value(number), if acks == Acks::All && one_in(8) { Durability::Fsync } else { Durability::Os });
        let record =
            ProducerRecord::new(TOPICS[place.0], &value).key(&sent.key).partition(place.1).durability(requested);
        let may_be_refused = if transaction.is_some() {
            self.may_abort_transactions()
        } else {
            place.0 == 1 && process.plan.has(Feature::DeletedTopics)
        };
        let mut ack = None;
        let send = || if one_in(4) { block_on(producer.send_async(record)) } else { producer.send(record) };
        let what = format!("send record#{number} with {} to {place:?}", sent.key);
        process
            .try_call(what, |kind| may_be_refused && is_deleted(kind), || send().map(|sent| ack = Some(sent)))?
            .inspect_err(|_| process.models().logs.reject(number))
            .ok()?;
        let durability =
            if transaction.is_some() { requested } else { requested.max(process.plan.topic_durability[place.0]) };
        Some((Unconfirmed { number, place, acks, durability, may_be_refused }, ack?))
    }

    pub(super) fn send_and_confirm(&self, place: Place) -> Option<()> {
        let (record, ack) = self.send(self.producer.as_ref()?, Acks::All, place, self.process.now(), None)?;
        record.confirm(self.process, || ack.wait())
    }

    pub(super) fn produce(&self, _: usize) {
        // Other threads of a shared producer can hide a lost wake-up.
        let setting = one_in(2).then(|| pick(&[("acks", "0"), ("acks", "1"), ("enable.idempotence", "false")]));
        let own = one_in(2).then(|| self.open_producer(setting)).flatten();
        let (process, producer) = (self.process, own.as_ref().or(self.producer.as_ref()).unwrap());
        let acks = match setting.filter(|_| own.is_some()) {
            Some(("acks", "0")) => Acks::None,
            Some(("acks", _)) => Acks::Leader,
            _ => Acks::All,
        };
        let flushes = one_in(2);
        let (sender, pending_callbacks) = (process.now(), Arc::<PendingCallbacks>::default());
        self.repeat(|| {
            let common_place = one_in(2).then(|| self.random_place());
            let place = || common_place.unwrap_or_else(|| self.random_place());
            let sent: Vec<_> =
                (0..pick(&[1, 1, 2, 5])).filter_map(|_| self.send(producer, acks, place(), sender, None)).collect();
            for (record, ack) in sent {
                match below(6) {
                    0 => ack.detach(),
                    1 => record.confirm(process, || block_on(ack))?,
                    2 | 3 => record.confirm(process, || ack.wait())?,
                    _ => record.confirm_in_callback(process, ack, &pending_callbacks),
                }
            }
            if flushes && one_in(2) {
                process.call("flush", || producer.flush())?;
                assert!(lock(&pending_callbacks).is_empty(), "flush has returned before a callback has run");
            } else if one_in(8) {
                self.wait_for_callbacks(&pending_callbacks);
            }
            Some(())
        });
        self.wait_for_callbacks(&pending_callbacks);
        process.call("flush", || producer.flush());
        own.iter().filter(|_| process.phase() == Phase::Settling).for_each(|own| self.check_buffer_is_freed(own));
    }

    pub(super) fn check_buffer_is_freed(&self, producer: &Producer) {
        self.wait_until_none(|| {
            let stats = producer.stats();
            if 0 < stats.record_retry_total {
                thalweg::scheduler::reach("a batch is retried");
            }
            (stats.buffer_available_bytes != stats.buffer_total_bytes)
                .then(|| format!("buffer memory is in use: {stats:?}"))
        });
    }

    /// Waits without a flush, which would hide a lost wake-up.
    fn wait_for_callbacks(&self, pending: &PendingCallbacks) {
        let is_pending = || !lock(pending).is_empty() && self.process.phase() < Phase::Closing;
        self.wait_until_none(|| is_pending().then(|| "a callback has not run".to_owned()));
    }

    pub(super) fn check_appends_resume(&self, producer: &Producer) {
        for place in self.places() {
            let (record, ack) = self
                .send(producer, Acks::All, place, self.process.now(), None)
                .expect("D11: a send fails after the faults");
            record.confirm(self.process, || Ok(ack.wait().expect("D11: an append fails after the faults")));
        }
    }

    /// Runs transactions. After an error, a new producer with the same id takes over.
    pub(super) fn transact(&self, actor: usize) {
        let (process, id) = (self.process, format!("txn-{actor}"));
        let take_over = || {
            let producer = self.open_producer(Some(("transactional.id", &id)))?;
            process.call("initialize transactions", || producer.init_transactions()).map(|()| producer)
        };
        let mut current = None;
        self.repeat(|| {
            let producer = current.take().or_else(take_over)?;
            self.run_transaction(&producer, &id)?;
            current = Some(producer);
            Some(())
        });
    }

    fn run_transaction(&self, producer: &Producer, group: &str) -> Option<()> {
        let (process, sender) = (self.process, self.process.now());
        let number = process.models().logs.begin_transaction();
        let call = |what: &str, call: &dyn Fn() -> thalweg::Result<()>| {
            let is_expected = |kind: &ErrorKind| self.may_abort_transactions() && is_deleted(kind);
            process.try_call(format!("{what} txn#{number}"), is_expected, call)?.ok()
        };
        call("begin", &|| producer.begin_transaction())?;
        for _ in 0..=below(4) {
            let (record, ack) = self.send(producer, Acks::All, self.random_place(), sender, Some(number))?;
            if one_in(3) {
                record.confirm(process, || ack.wait())?;
                pause();
            }
        }
        if one_in(2) {
            let offsets = [(partition_name((0, 0)), OffsetAndMetadata::new(0).with_metadata(number.to_string()))];
            process.models().logs.add_offsets(number, group);
            call("add offsets to", &|| {
                let group = self.broker.consumer(ConsumerConfig::new().group_id(group))?.group_metadata()?;
                producer.send_offsets_to_transaction(&offsets, &group)
            })?;
        }
        match below(8) {
            0 => None,
            1 | 2 => call("abort", &|| producer.abort_transaction()),
            _ => {
                process.models().logs.set_transaction(number, Transaction::InDoubt);
                call("commit", &|| producer.commit_transaction())?;
                process.models().logs.set_transaction(number, Transaction::Committed(process.now()));
                Some(())
            }
        }
    }

    /// Checks that the offsets of transactions were committed together with their records.
    pub(super) fn audit_transactional_offsets(&self) -> Option<()> {
        for group in ["txn-0", "txn-1"] {
            let committed = self.process.call(format!("read the offset of {group}"), || {
                let committed = self
                    .broker
                    .consumer(ConsumerConfig::new().group_id(group))?
                    .committed(&[partition_name((0, 0))])?;
                Ok(committed[0].1.as_ref().map(|offset| offset.metadata().parse().unwrap()))
            })?;
            self.process.models().logs.check_transactional_offset(group, committed, self.process.now());
        }
        Some(())
    }
}
