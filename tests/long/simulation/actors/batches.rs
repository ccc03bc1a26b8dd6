//! A client that appends encoded batches as an idempotent producer, and repeats them as if their answers were lost.

use std::ops::Range;
use std::sync::Mutex;

use thalweg::scheduler::{reach, thread};
use thalweg::{Acks, Error, ErrorKind};

use super::Actors;
use super::producers::means_not_written;
use super::store_limit::is_store_full;
use crate::history::Moment;
use crate::models::Span;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::logs::Sent;
use crate::models::topics::{Place, STABLE, partition_name};
use crate::process::{Phase, lock};
use crate::random::{below, millis, one_in, pick};

/// The number of batches by which a partition recognizes a producer's repetition.
const REMEMBERED_BATCHES: usize = 5;

#[derive(Clone, Copy, Debug)]
struct Stamp {
    producer_id: i64,
    epoch: i16,
    sequence: i32,
}

const NO_STAMP: Stamp = Stamp { producer_id: -1, epoch: -1, sequence: -1 };

#[derive(Clone)]
pub(crate) struct EncodedBatch {
    place: Place,
    records: Range<usize>,
    bytes: Vec<u8>,
}

fn push_varint(to: &mut Vec<u8>, value: usize) {
    let mut zigzag = 2 * value;
    while 0x80 <= zigzag {
        to.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    to.push(zigzag as u8);
}

fn encode(stamp: Stamp, time: i64, records: &[(&str, String)]) -> Vec<u8> {
    let count = records.len() as i32;
    let mut checked =
        [&0_i16.to_be_bytes()[..], &(count - 1).to_be_bytes(), &time.to_be_bytes(), &time.to_be_bytes()].concat();
    checked.extend(
        [&stamp.producer_id.to_be_bytes()[..], &stamp.epoch.to_be_bytes(), &stamp.sequence.to_be_bytes()].concat(),
    );
    checked.extend(count.to_be_bytes());
    for (delta, (key, value)) in records.iter().enumerate() {
        let mut record = vec![0, 0]; // the attributes and the timestamp's delta
        push_varint(&mut record, delta);
        for part in [key, value.as_str()] {
            push_varint(&mut record, part.len());
            record.extend(part.bytes());
        }
        record.push(0); // no headers
        push_varint(&mut checked, record.len());
        checked.extend(record);
    }
    let step = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    let crc = !checked.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step));
    [&[0; 8][..], &(checked.len() as i32 + 9).to_be_bytes(), &[0xff; 4], &[2], &crc.to_be_bytes(), &checked].concat()
}

impl Actors<'_> {
    fn new_batch(&self, place: Place, count: usize, stamp: Stamp, sender: Moment) -> EncodedBatch {
        let (process, mut records, mut end) = (self.process, Vec::new(), 0);
        for _ in 0..count {
            let (key, padding, at) = ("k0".to_owned(), Some(pick(&[0, 40])), process.now());
            let sent = Sent { place, key, padding, sender, transaction: None, at, timestamp: timestamp() };
            end = process.models().logs.send(sent.clone()) + 1;
            records.push(("k0", sent.value(end - 1).unwrap()));
        }
        EncodedBatch { place, records: end - count..end, bytes: encode(stamp, timestamp(), &records) }
    }

    /// Appends a batch, which may be a repetition. The errors that `is_refusal` accepts mean that it is not stored.
    fn append(
        &self,
        batch: &EncodedBatch,
        acks: Acks,
        is_refusal: impl Fn(&ErrorKind) -> bool,
    ) -> Option<thalweg::Result<()>> {
        let (process, start, first) = (self.process, self.process.now(), batch.records.start);
        let stored_at = process.models().logs.certain_offset(first);
        let is_expected = |error: &Error| match error.kind() {
            ErrorKind::StoreFull { .. } => is_store_full(error, batch.bytes.len()),
            kind @ ErrorKind::InvalidTimestamp { .. } if !is_refusal(kind) => {
                process.clock().has_jumped_back_since(process.models().logs.sent(first).at)
            }
            kind => {
                let may_lack_topic = process.models().logs.topics.may_lack(batch.place.0, start);
                is_refusal(kind) || may_lack_topic && super::operator::is_missing_topic(kind)
            }
        };
        let what = format!("append a batch of {} from record#{first} on to {:?}", batch.records.len(), batch.place);
        let append = || self.broker.partition(&partition_name(batch.place))?.append_batch(&batch.bytes, acks);
        let appended = match process.try_call(Need::Append(batch.place), what, is_expected, append)? {
            Ok(appended) => appended,
            Err(error) => return Some(Err(error)),
        };
        assert!(stored_at.is_none() || appended.is_duplicate, "the repeated record#{first} is stored twice");
        let (now, models) = (process.now(), &mut *process.models());
        for (number, offset) in batch.records.clone().zip(appended.base_offset..) {
            models.logs.confirm_write(number, offset, now);
            if acks == Acks::All {
                models.logs.confirm(number, offset, false, now);
                models.confirm_append(number, offset, Span { start: models.logs.sent(number).at, end: now });
            }
        }
        Some(Ok(()))
    }

    fn reject(&self, batch: &EncodedBatch) {
        batch.records.clone().for_each(|number| self.process.models().logs.reject(number));
    }

    pub(super) fn append_batches(&self, _: usize) {
        while self.process.phase() == Phase::Running {
            self.append_as_new_producer();
            self.pause();
        }
    }

    /// Appends batches until one fails twice, after which its producer no longer knows its sequence number.
    fn append_as_new_producer(&self) -> Option<()> {
        let (process, sender, place) = (self.process, self.process.now(), self.random_place_in(STABLE));
        let mut stamp = Stamp { producer_id: (1 << 40) + sender.time.as_nanos() as i64, epoch: 0, sequence: 0 };
        let mut recent: Vec<EncodedBatch> = Vec::new();
        while process.phase() == Phase::Running {
            match below(if recent.is_empty() { 1 } else { 8 }) {
                0..4 => {
                    let batch = self.new_batch(place, 1 + below(3), stamp, sender);
                    process.keep_batch(batch.clone());
                    if let Err(first) = self.append(&batch, Acks::All, |_| false)?
                        && let Err(second) = self.append(&batch, Acks::All, |_| false)?
                    {
                        return (means_not_written(first.kind()) && means_not_written(second.kind()))
                            .then(|| self.reject(&batch));
                    }
                    stamp.sequence += batch.records.len() as i32;
                    recent.push(batch);
                    recent.drain(..recent.len().saturating_sub(REMEMBERED_BATCHES));
                }
                4 | 5 => self
                    .append(&recent[below(recent.len())], Acks::All, |_| false)?
                    .map_or((), |()| reach("a batch is repeated")),
                6 => {
                    let gap = Stamp { sequence: stamp.sequence + 1, ..stamp };
                    let old = Stamp { epoch: stamp.epoch - 1, ..stamp };
                    self.append_invalid(place, if 0 < stamp.epoch && one_in(2) { old } else { gap })?;
                }
                7 if one_in(3) => self.append_from_the_future(place)?,
                _ => (stamp.epoch, stamp.sequence, recent) = (stamp.epoch + 1, 0, Vec::new()),
            }
            self.pause();
        }
        Some(())
    }

    /// Checks that a batch is refused, because it skips a sequence number or has an old epoch.
    fn append_invalid(&self, place: Place, stamp: Stamp) -> Option<()> {
        let batch = self.new_batch(place, 1, stamp, self.process.now());
        self.reject(&batch);
        let is_refusal = |kind: &ErrorKind| {
            matches!(kind, ErrorKind::OutOfOrderSequence { .. } | ErrorKind::InvalidProducerEpoch { .. })
        };
        self.append(&batch, Acks::All, is_refusal).map(drop)
    }

    /// Checks that a batch is refused, because its time exceeds `message.timestamp.after.max.ms` by any clock of a run.
    fn append_from_the_future(&self, place: Place) -> Option<()> {
        let batch = self.new_batch(place, 1, NO_STAMP, self.process.now());
        self.reject(&batch);
        let record = ("k0", batch.records.start.to_string());
        let batch = EncodedBatch { bytes: encode(NO_STAMP, timestamp() + 30 * 86_400_000, &[record]), ..batch };
        self.append(&batch, Acks::All, |kind| matches!(kind, ErrorKind::InvalidTimestamp { .. })).map(drop)
    }

    /// Checks that a partition still recognizes the last batch of the previous process.
    pub(super) fn repeat_batch_of_earlier_process(&self) {
        let is_stored = |batch: &EncodedBatch| {
            let logs = &mut self.process.models().logs;
            let (offset, start) = (
                logs.certain_offset(batch.records.start),
                logs.log_start(batch.place).possible_values(|_| false).max(),
            );
            // On a full disk, records are deleted even if the snapshot of their producers cannot be written.
            offset.is_some() && (start <= offset || !self.process.faults().has_ever_lacked_space(batch.place))
        };
        if let Some(batch) = self.process.take_batch().filter(is_stored) {
            reach("a batch is repeated after a restart");
            self.append(&batch, Acks::All, |_| false);
        }
    }

    /// Appends to every partition of `topic` without waiting for a sync, and checks what a reader sees then.
    pub(super) fn append_and_read(&self, topic: usize) {
        for place in self.places().filter(|place| place.0 == topic) {
            for _ in 0..pick(&[1, 2, 6]) {
                self.append(&self.new_batch(place, 1, NO_STAMP, self.process.now()), Acks::Leader, |_| false);
            }
            let read = self.read_whole_log(place, false);
            read.inspect(|read| self.process.models().logs.check_read(read, self.process.now()));
        }
    }

    /// Appends a record to each of `places`, and tells the model how far the logs are visible then.
    pub(super) fn append_and_see(&self, places: &[Place]) {
        let acks = if places.len() == 1 { Acks::All } else { Acks::Leader };
        for place in places {
            self.append(&self.new_batch(*place, 1, NO_STAMP, self.process.now()), acks, |_| false);
        }
        self.see_ends();
    }

    /// Appends without a pause, to `only` or to one partition after another. It stops early if the load ends, or if `is_needed` says so.
    fn append_without_pause(&self, only: Option<Place>, is_needed: impl Fn() -> bool) {
        let (places, phase): (Vec<_>, _) = (self.places().collect(), self.process.phase());
        let acks = pick(&[Acks::Leader, Acks::Leader, Acks::All]);
        for _ in (0..30).take_while(|_| is_needed() && self.process.phase() == phase && phase < Phase::Closing) {
            let batch = self.new_batch(only.unwrap_or_else(|| pick(&places)), 1, NO_STAMP, self.process.now());
            self.append(&batch, acks, |_| false);
        }
    }

    /// Runs `task` beside a thread that appends without a pause, so that an append can fall between any two of its steps.
    pub(super) fn beside_appender<T>(&self, only: Option<Place>, task: impl FnOnce() -> T) -> T {
        let is_running = Mutex::new(self.process.plan.has_logs);
        thread::scope(|scope| {
            scope.spawn(|| self.append_without_pause(only, || *lock(&is_running)));
            let result = task();
            *lock(&is_running) = false;
            result
        })
    }

    /// Floods a log with unsynced records, and then makes them durable. A checkpoint or a roll can come in between.
    pub(super) fn flood(&self, _: usize) {
        self.repeat(|| {
            self.append_without_pause(Some(self.random_place()), || true);
            thread::sleep(millis(&[0, 100, 1100, 1100]));
            self.append_everywhere()
        });
    }
}
