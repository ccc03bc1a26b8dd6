//! Threads that send records, with a shared producer or their own.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::scheduler::reach;
use thalweg::{Ack, Acks, Durability, Error, ErrorKind, Producer, ProducerConfig, ProducerRecord, RecordMetadata};

use super::Actors;
use super::operator::is_missing_topic;
use super::store_limit::is_store_full;
use super::transactions::OpenTransaction;
use crate::allowances::Allowance;
use crate::executor::block_on;
use crate::history::{LATENESS_MAX, Moment};
use crate::models::Span;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::has_reached_since;
use crate::models::logs::Sent;
use crate::models::read::NUMBER_HEADER;
use crate::models::topics::{CHANGING, Place, TOPICS};
use crate::plan::{Feature, Plan};
use crate::process::{Phase, Process, lock};
use crate::random::{below, one_in, pick};

/// The longest time for which a failed batch keeps later ones waiting: the largest `retry.backoff.max.ms`, with its jitter.
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(1200);

/// The records of one thread whose callbacks have not run yet.
type PendingCallbacks = Mutex<BTreeSet<(Place, usize)>>;

/// How a thread sends.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) producer: &'a Producer,
    pub(super) acks: Acks,
    /// Identifies the thread with this producer.
    pub(super) id: Moment,
    pub(super) transaction: Option<OpenTransaction>,
}

/// A record whose result has not been seen yet.
#[derive(Clone, Copy)]
pub(super) struct Unconfirmed {
    pub(super) number: usize,
    place: Place,
    acks: Acks,
    requested: Durability,
    sent_at: Moment,
    /// When `send` has returned.
    accepted_at: Moment,
    is_large: bool,
    bytes_max: usize,
    transaction: Option<OpenTransaction>,
}

impl Unconfirmed {
    /// Returns whether something that has happened since the record was sent explains `error`.
    fn is_expected(&self, process: &Process, error: &Error) -> bool {
        let may_lack_topic = || process.models().logs.topics.may_lack(self.place.0, self.sent_at);
        process.explains(error, Need::Append(self.place), self.sent_at)
            || self.transaction.is_some_and(|transaction| transaction.is_expected(process, error))
            || match error.kind() {
                ErrorKind::RecordTooLarge { size, limit } => self.is_large && limit < size && *limit < 32_000,
                ErrorKind::StoreFull { .. } => is_store_full(error, self.bytes_max),
                ErrorKind::Timeout { .. } => may_lack_topic(),
                kind => is_missing_topic(kind) && may_lack_topic(),
            }
    }

    pub(super) fn confirm(
        self,
        process: &Process,
        result: impl FnOnce() -> thalweg::Result<RecordMetadata>,
    ) -> Option<()> {
        let Unconfirmed { number, acks, .. } = self;
        let result = || result().map(|metadata| (metadata.offset, metadata.durability));
        let is_expected = |error: &Error| self.is_expected(process, error);
        let result = process.try_call(Need::Nothing, format!("await record#{number}"), is_expected, result)?;
        let (now, models) = (process.now(), &mut *process.models());
        match result {
            Ok((offset, _)) if acks == Acks::None => {
                assert!(offset == -1, "record#{number} has an offset despite acks=0")
            }
            Ok((offset, _)) if acks == Acks::Leader => models.logs.confirm_write(number, offset, now),
            Ok((offset, reported)) => {
                let of_topic = self.transaction.is_none().then(|| models.logs.durability_of(models.logs.sent(number)));
                let promised = of_topic.max(Some(self.requested));
                assert!(promised <= Some(reported), "D5: record#{number} is only as durable as {reported}");
                models.logs.confirm(number, offset, reported == Durability::Fsync, now);
                models.confirm_append(number, offset, Span { start: self.sent_at, end: now });
            }
            Err(error) if means_not_written(error.kind()) => models.logs.reject(number),
            Err(_) => {}
        }
        Some(())
    }

    fn confirm_in_callback(self, process: &Arc<Process>, ack: Ack, pending: &Arc<PendingCallbacks>) {
        let (process, pending, Unconfirmed { place, number, .. }) = (Arc::clone(process), Arc::clone(pending), self);
        let registered = process.now();
        lock(&pending).insert((place, number));
        ack.on_complete(move |result| {
            // A topic that is created again has new partitions, with an order of their own.
            let earlier = lock(&pending).range((place, 0)..(place, number)).next().map(|(_, earlier)| *earlier);
            let may_lack_topic = |number| {
                let logs = &process.models().logs;
                logs.topics.may_lack(place.0, logs.sent(number).at)
            };
            assert!(earlier.is_none_or(may_lack_topic), "the callback of record#{number} overtakes an earlier one");
            let may_follow_retry =
                0 < process.faults().count_within(Need::Append(place), RETRY_BACKOFF_MAX, self.sent_at);
            let is_delayed =
                process.is_disturbed(Need::Everything, self.sent_at) || may_follow_retry || may_lack_topic(number);
            let (times, waited) = (process.plan.times, process.now().free_since(self.accepted_at.max(registered)));
            // A producer looks for expired batches eight times per timeout.
            let has_not_expired = waited < times.delivery_timeout * 9 / 8 + LATENESS_MAX;
            assert!(
                waited < times.linger_max + LATENESS_MAX
                    || Phase::Closing <= process.phase()
                    || Allowance::LateRecordAfterFault.applies(is_delayed && has_not_expired),
                "record#{number} has waited for {waited:?}"
            );
            self.confirm(&process, || result);
            lock(&pending).remove(&(place, number));
        });
    }
}

pub(super) fn means_not_written(kind: &ErrorKind) -> bool {
    use ErrorKind::{BufferExhausted, Closed, RecordTooLarge, StorageFull, StoreFull};
    match kind {
        ErrorKind::Timeout { what } => !what.contains("may be in the log"),
        ErrorKind::IllegalState { .. } | ErrorKind::IllegalArgument { .. } => {
            panic!("a valid record fails with {kind:?}")
        }
        StorageFull | StoreFull { .. } | Closed | BufferExhausted { .. } | RecordTooLarge { .. } => true,
        _ => false,
    }
}

/// Returns the error of a record that has never entered a batch, and so has no place in the order of its partition's callbacks.
fn unless_refused(ack: Ack) -> thalweg::Result<Ack> {
    match ack.try_wait() {
        Some(Err(error)) if matches!(error.kind(), ErrorKind::RecordTooLarge { .. } | ErrorKind::StoreFull { .. }) => {
            Err(error)
        }
        _ => Ok(ack),
    }
}

impl Actors<'_> {
    pub(super) fn open_producer(&self, config: ProducerConfig) -> Option<Producer> {
        let defaults = ProducerConfig::new().to_properties();
        let properties = Vec::from_iter(config.to_properties().into_iter().filter(|it| !defaults.contains(it)));
        let what = format!("open a producer with {properties:?}");
        self.process.open(Need::Append((CHANGING, -1)), &what, || self.broker.producer(config))
    }

    pub(super) fn send(&self, sender: Sender<'_>, place: Place) -> Option<(Unconfirmed, Ack)> {
        let requested = if sender.acks == Acks::All && one_in(8) { Durability::Fsync } else { Durability::Os };
        self.send_with(sender, place, requested)
    }

    pub(super) fn send_with(
        &self,
        sender: Sender<'_>,
        place: Place,
        requested: Durability,
    ) -> Option<(Unconfirmed, Ack)> {
        let (process, plan, Sender { producer, acks, transaction, .. }) = (self.process, &self.process.plan, sender);
        let is_large =
            transaction.is_none() && process.phase() == Phase::Running && plan.sometimes(Feature::LargeRecords, 12);
        let padding = if is_large { pick(&[2500, 10_000]) } else { pick(&[0, 40, 300]) };
        let sent = Sent {
            place,
            key: format!("k{}", below(plan.record_keys)),
            padding: (is_large || !plan.sometimes(Feature::Tombstones, 4)).then_some(padding),
            sender: sender.id,
            transaction: transaction.map(|transaction| transaction.number),
            at: process.now(),
            timestamp: timestamp(),
        };
        let number = process.models().logs.send(sent.clone());

        let (value, header) = (sent.value(number), number.to_string());
        let record = match &value {
            Some(value) => ProducerRecord::new(TOPICS[place.0], value).key(&sent.key),
            None => ProducerRecord::tombstone(TOPICS[place.0], &sent.key).header(NUMBER_HEADER, Some(&header)),
        };
        let record = record.partition(place.1).durability(requested);
        let (sent_at, accepted_at, mut ack) = (sent.at, sent.at, None);
        let bytes_max = sent.bytes_max();
        let unconfirmed =
            Unconfirmed { number, place, acks, requested, sent_at, accepted_at, is_large, bytes_max, transaction };
        let send = || if one_in(4) { block_on(producer.send_async(record)) } else { producer.send(record) };
        let what = format!("send record#{number} with {} and {:?} to {place:?}", sent.key, sent.padding);
        let result = process.try_call(
            Need::Nothing,
            what,
            |error| unconfirmed.is_expected(process, error),
            || {
                self.with_store_limit(place.0, bytes_max, value.is_none(), || {
                    send().and_then(unless_refused).map(|sent| ack = Some(sent))
                })
            },
        )?;
        let accepted_at = process.now();
        let (blocked, max_block) = (accepted_at.free_since(sent.at), plan.times.max_block);
        let may_have_compacted = || self.may_have_waited_for_compaction(blocked - max_block);
        assert!(
            blocked < max_block + LATENESS_MAX || Allowance::LateSendAfterCompaction.applies(may_have_compacted()),
            "record#{number} exceeds max.block.ms"
        );
        if let Err(error) = result {
            let has_waited = sent.at.time + max_block <= accepted_at.time;
            let is_timeout = matches!(error.kind(), ErrorKind::BufferExhausted { .. } | ErrorKind::Timeout { .. });
            assert!(has_waited || !is_timeout, "record#{number} fails before max.block.ms: {error}");
            matches!(error.kind(), ErrorKind::RecordTooLarge { .. }).then(|| reach("a record is too large"));
            process.models().logs.reject(number);
        }
        Some((Unconfirmed { accepted_at, ..unconfirmed }, ack?))
    }

    pub(super) fn send_and_confirm(&self, place: Place) -> Option<()> {
        let (producer, id) = (self.producer.as_ref()?, self.process.now());
        let (record, ack) = self.send(Sender { producer, acks: Acks::All, id, transaction: None }, place)?;
        record.confirm(self.process, || ack.wait())
    }

    /// Appends a durable record to every partition. Any later work could repair what an interruption has left, so a branch follows.
    pub(crate) fn append_everywhere(&self) -> Option<()> {
        let (producer, id) = (self.producer.as_ref()?, self.process.now());
        let sender = Sender { producer, acks: Acks::All, id, transaction: None };
        let sent: Vec<_> = self.places().filter_map(|place| self.send_with(sender, place, Durability::Fsync)).collect();
        for (record, ack) in sent {
            record.confirm(self.process, || ack.wait());
        }
        self.process.world().branches().on_rare_event("first appends", Feature::PowerCuts);
        Some(())
    }

    pub(super) fn produce(&self, _: usize) {
        // Other threads of a shared producer can hide a lost wake-up.
        let setting = one_in(2).then(Plan::weaker_producer_setting);
        let own =
            one_in(2).then(|| self.open_producer(self.process.plan.producer_config(setting.as_slice()))).flatten();
        let (process, producer) = (self.process, own.as_ref().or(self.producer.as_ref()).unwrap());
        let acks = match setting.filter(|_| own.is_some()) {
            Some(("acks", "0")) => Acks::None,
            Some(("acks", _)) => Acks::Leader,
            _ => Acks::All,
        };
        let (sender, flushes) = (Sender { producer, acks, id: process.now(), transaction: None }, one_in(2));
        let pending_callbacks = Arc::<PendingCallbacks>::default();
        self.repeat(|| {
            let common_place = one_in(2).then(|| self.random_place());
            let place = || common_place.unwrap_or_else(|| self.random_place());
            let sent: Vec<_> = (0..pick(&[1, 1, 2, 5])).filter_map(|_| self.send(sender, place())).collect();
            for (record, ack) in sent {
                match below(6) {
                    0 => ack.detach(),
                    1 => record.confirm(process, || block_on(ack))?,
                    2 | 3 => record.confirm(process, || ack.wait())?,
                    _ => record.confirm_in_callback(process, ack, &pending_callbacks),
                }
            }
            if flushes && one_in(2) {
                let flush = || if one_in(4) { block_on(producer.flush_async()) } else { producer.flush() };
                process.call(Need::Everything, "flush", flush)?;
                assert!(lock(&pending_callbacks).is_empty(), "flush has returned before a callback has run");
            } else if one_in(8) {
                self.wait_for_callbacks(&pending_callbacks);
            }
            Some(())
        });
        self.wait_for_callbacks(&pending_callbacks);
        process.call(Need::Everything, "flush", || producer.flush());
        own.iter().filter(|_| process.phase() == Phase::Settling).for_each(|own| self.check_buffer_is_freed(own));
    }

    pub(super) fn check_buffer_is_freed(&self, producer: &Producer) {
        self.wait_until_none(|| {
            let stats = producer.stats();
            if 0 < stats.record_retry_total {
                reach("a batch is retried");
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
            let sender = Sender { producer, acks: Acks::All, id: self.process.now(), transaction: None };
            let Some((record, ack)) = self.send(sender, place) else {
                // The store can have freed space since. `with_store_limit` has judged the refusal.
                let was_refused = has_reached_since("a full store refuses a record", sender.id);
                assert!(self.may_lack_room_for_job() || was_refused, "D11: a send fails after the faults");
                continue;
            };
            record.confirm(self.process, || Ok(ack.wait().expect("D11: an append fails after the faults")));
        }
    }
}
