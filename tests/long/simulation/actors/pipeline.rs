//! Loops that consume the first topic, and copy each record's number to the fourth topic in a transaction with their offsets.
//!
//! Exactly once means that the committed copies never repeat a number, and that they have all numbers in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thalweg::scheduler::{reach, thread};
use thalweg::{
    Consumer, ConsumerConfig, Error, ErrorKind, OffsetAndMetadata, Producer, ProducerRecord, TopicPartition,
};

use super::Actors;
use super::store_limit::is_store_full;
use crate::allowances::Allowance;
use crate::history::Moment;
use crate::models::faults::Need;
use crate::models::read::Seen;
use crate::models::topics::{COPIES, STABLE, TOPICS};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{millis, one_in, pick};

const GROUP: &str = "copiers";

const COPY_BYTES_MAX: usize = 100;

/// The numbers of the records of a poll, and the offsets that follow them.
type Polled = (Vec<usize>, Vec<(TopicPartition, OffsetAndMetadata)>);

impl Actors<'_> {
    pub(super) fn copy_records(&self, actor: usize) {
        while self.process.phase() < Phase::Closing {
            self.copy_until_error(&format!("copier-{actor}"));
            // Each attempt leaves the tombstones of a member, and a full store may never have room for the copies.
            let is_futile = self.process.phase() == Phase::Settling && self.may_lack_room_for_copies();
            thread::sleep(millis(if is_futile { &[30_000] } else { &[10, 500] }));
        }
    }

    /// Copies are new data, and nothing deletes their input.
    fn may_lack_room_for_copies(&self) -> bool {
        self.has_store_limit() && self.note_store_usage(self.broker.stats().bytes + 2000)
    }

    /// Makes a call of the loop whose transaction has begun at `since`. Other members can make it fail at any time.
    fn call_in_loop<T>(&self, since: Moment, what: &str, call: impl FnOnce() -> thalweg::Result<T>) -> Option<T> {
        let (process, mut value) = (self.process, None);
        let is_expected = |error: &Error| {
            process.explains(error, Need::Transactions, since)
                || match error.kind() {
                    ErrorKind::CommitFailed { .. } | ErrorKind::RebalanceInProgress { .. } => true,
                    ErrorKind::GroupMaxSizeReached { .. } => process.plan.group_size_max == 2,
                    ErrorKind::StoreFull { .. } => is_store_full(error, COPY_BYTES_MAX),
                    ErrorKind::TransactionAbortable { .. } => {
                        self.may_lack_room_for_copies() || process.clock().has_jumped_forward_since(since)
                    }
                    _ => false,
                }
        };
        process.try_call(Need::Nothing, what, is_expected, || call().map(|it| value = Some(it)))?.ok().and(value)
    }

    fn open_copier(&self, since: Moment) -> Option<Consumer> {
        let config = ConsumerConfig::from_properties([
            ("group.id", GROUP),
            ("group.protocol", self.process.plan.group_protocol),
            ("isolation.level", "read_committed"),
            ("auto.offset.reset", "earliest"),
            ("enable.auto.commit", "false"),
            ("max.poll.records", pick(&["3", "500"])),
        ]);
        self.call_in_loop(since, "join the copiers", || {
            let mut consumer = self.broker.consumer(config?)?;
            consumer.subscribe(&[TOPICS[STABLE]]).map(|()| consumer)
        })
    }

    fn poll_input(&self, consumer: &mut Consumer, since: Moment, timeout: Duration) -> Option<Polled> {
        self.call_in_loop(since, "poll the input", || {
            let polled = consumer.poll(timeout)?;
            Ok((polled.iter().map(|record| Seen::new(&record).number).collect(), polled.next_offsets()))
        })
    }

    fn copy_until_error(&self, id: &str) -> Option<()> {
        let (process, since) = (self.process, self.process.now());
        let producer = self.open_producer(process.plan.producer_config(&[("transactional.id", id)]))?;
        self.call_in_loop(since, "initialize the copier", || producer.init_transactions())?;
        let (mut consumer, mut early) = (self.open_copier(since)?, None);
        while process.phase() < Phase::Closing {
            let timeout = millis(if process.phase() == Phase::Settling { &[20_000] } else { &[300, 2000] });
            let polled = early.take().or_else(|| self.poll_input(&mut consumer, since, timeout))?;
            if polled.0.is_empty() {
                continue;
            }
            self.send_copies(&producer, &consumer, &polled, since)?;
            if process.phase() == Phase::Running && one_in(4) {
                // The new member must wait for the offsets of the open transaction.
                self.call_in_loop(since, "leave the copiers", || consumer.close())?;
                consumer = self.open_copier(since)?;
                early = Some(self.poll_input(&mut consumer, since, Duration::from_millis(500))?);
                reach("a consumer starts during a transaction");
            }
            if process.phase() == Phase::Running && one_in(8) {
                return self.call_in_loop(since, "abort the copies", || producer.abort_transaction());
            }
            self.call_in_loop(since, "commit the copies", || producer.commit_transaction())?;
            self.pause();
        }
        Some(())
    }

    fn send_copies(&self, producer: &Producer, consumer: &Consumer, polled: &Polled, since: Moment) -> Option<()> {
        let (numbers, offsets) = polled;
        if self.has_store_limit() {
            self.note_store_usage(self.broker.stats().bytes + 100 * numbers.len() as u64);
        }
        let what = numbers.iter().fold("copy the input".to_owned(), |what, number| format!("{what} record#{number}"));
        self.call_in_loop(since, &what, || {
            producer.begin_transaction()?;
            for number in numbers {
                producer.send(ProducerRecord::new(TOPICS[COPIES], &number.to_string()).partition(0))?.detach();
            }
            producer.send_offsets_to_transaction(offsets, &consumer.group_metadata()?)
        })
    }

    /// Checks that no record was copied twice, and returns the numbers of the copies.
    pub(super) fn audit_copies(&self) -> Option<BTreeSet<usize>> {
        self.broker.topic(TOPICS[COPIES]).ok()?;
        let (process, mut copied) = (self.process, BTreeMap::new());
        for copy in self.read_whole_log((COPIES, 0), true)?.records {
            let Some(first) = copied.insert(copy.number, copy.timestamp) else { continue };
            // The loop starts again from the beginning once its offsets have expired.
            let may_be_old = process.plan.times.offset_retention.as_millis() / 2
                < first.abs_diff(copy.timestamp).into()
                || process.clock().has_jumped_since(Moment::default());
            let may_repeat = process.plan.has(Feature::ShortOffsetRetention) && may_be_old;
            assert!(
                Allowance::CopyAfterExpiredOffset.applies(may_repeat),
                "D25: record#{} was copied twice",
                copy.number
            );
        }
        Some(copied.into_keys().collect())
    }

    pub(super) fn settle_copies(&self) {
        for place in self.places().filter(|place| place.0 == STABLE && self.process.plan.has(Feature::Pipeline)) {
            let input = self.read_whole_log(place, true).unwrap();
            self.wait_until_none(|| {
                let copied = self.audit_copies().unwrap();
                let skipped = input.numbers().find(|number| !copied.contains(number))?;
                (!self.may_lack_room_for_copies()).then(|| format!("D25: record#{skipped} was not copied"))
            });
        }
    }
}
