//! The state of the idempotent producers of a log, and the validation of their batches.
//!
//! A retried batch has the same sequence numbers as the original. The last five batches of each producer are kept,
//! because a producer has at most five in flight. A duplicate of one of them is acknowledged with the original offsets,
//! and is not written. This module does no I/O; see [`manager`](super::manager) for that.
//!
//! Follows Kafka's `ProducerStateManager`, `ProducerAppendInfo` and `ProducerStateEntry`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use foldhash::fast::RandomState;

use crate::error::ErrorKind;
use crate::record::BatchHeader;
use crate::types::{NO_TIMESTAMP, Offset, Timestamp};

/// Number of recent batches that are kept per producer for duplicate detection.
pub(crate) const BATCHES_MAX: usize = 5;

/// The coordinator epoch of a producer for which no marker has been written.
pub(in crate::log) const NO_COORDINATOR_EPOCH: i32 = -1;

/// The metadata of an appended batch, kept for duplicate detection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerBatch {
    /// Sequence number of the last record, or -1 for a group coordinator's batch, which has none.
    pub(crate) last_sequence: i32,
    /// The last offset minus the base offset. Never negative.
    pub(crate) offset_delta: i32,
    pub(crate) last_offset: Offset,
    /// The largest record timestamp, or the append time if the topic uses `LogAppendTime`.
    pub(crate) timestamp: Timestamp,
}

impl ProducerBatch {
    fn of(header: &BatchHeader) -> Self {
        ProducerBatch {
            last_sequence: header.last_sequence(),
            offset_delta: header.last_offset_delta(),
            last_offset: header.last_offset(),
            timestamp: header.max_timestamp(),
        }
    }

    /// Returns the sequence number of the first record.
    pub(crate) fn first_sequence(&self) -> i32 {
        // Sequence numbers wrap from 2^31 - 1 to 0.
        if self.last_sequence < 0 { -1 } else { self.last_sequence.wrapping_sub(self.offset_delta) & i32::MAX }
    }

    /// Returns the offset of the first record.
    pub(crate) fn base_offset(&self) -> Offset {
        self.last_offset.saturating_sub(Offset::from(self.offset_delta))
    }

    /// Returns the offset after the last record.
    pub(crate) fn end(&self) -> Offset {
        self.last_offset.saturating_add(1)
    }
}

/// The state of one producer id in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerState {
    pub(crate) epoch: i16,
    /// Number of valid entries in `batches`.
    count: u8,
    /// Epoch of the coordinator that wrote the last marker.
    pub(crate) coordinator_epoch: i32,
    /// The recent batches, newest last. Only the first `count` are valid.
    batches: [ProducerBatch; BATCHES_MAX],
    /// Timestamp of the producer's last batch or marker.
    pub(crate) last_timestamp: Timestamp,
    /// Wall-clock time of the producer's last append. Expiry uses this, because record timestamps are arbitrary.
    pub(crate) seen: Timestamp,
    /// First offset of the producer's open transaction, if any.
    pub(crate) transaction_start: Option<Offset>,
}

impl ProducerState {
    /// Creates the state of a producer with no known batches.
    pub(crate) fn new(epoch: i16, now: Timestamp) -> Self {
        ProducerState {
            epoch,
            count: 0,
            coordinator_epoch: NO_COORDINATOR_EPOCH,
            batches: [ProducerBatch::default(); BATCHES_MAX],
            last_timestamp: NO_TIMESTAMP,
            seen: now,
            transaction_start: None,
        }
    }

    /// Returns the recent batches, newest last.
    pub(crate) fn batches(&self) -> &[ProducerBatch] {
        self.batches.get(..usize::from(self.count)).unwrap_or_default()
    }

    /// Adds `batch` to the recent batches, evicting the oldest if there are already five.
    pub(crate) fn push(&mut self, batch: ProducerBatch) {
        if usize::from(self.count) == BATCHES_MAX {
            self.batches.copy_within(1.., 0);
            self.count -= 1;
        }
        if let Some(free) = self.batches.get_mut(usize::from(self.count)) {
            *free = batch;
            self.count += 1;
        }
    }

    /// Returns the sequence number that the next batch must start with.
    fn next_sequence(&self) -> i32 {
        self.batches().last().map_or(0, |last| last.last_sequence.wrapping_add(1) & i32::MAX)
    }

    /// Updates the epoch and the timestamps for a batch or marker. A new epoch clears the recent batches.
    fn enter(&mut self, epoch: i16, timestamp: Timestamp, now: Timestamp) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.count = 0;
        }
        (self.last_timestamp, self.seen) = (timestamp, now);
    }

    /// Updates the state for an appended batch.
    pub(in crate::log) fn note(&mut self, header: &BatchHeader, now: Timestamp) {
        self.enter(header.producer_epoch(), header.max_timestamp(), now);
        self.push(ProducerBatch::of(header));
        if header.is_transactional() {
            self.transaction_start.get_or_insert(header.base_offset());
        }
    }

    fn check(&self, producer_id: i64, header: &BatchHeader) -> Check {
        let (epoch, current) = (header.producer_epoch(), self.epoch);
        let (first, last) = (header.base_sequence(), header.last_sequence());
        if epoch == current {
            let is_same = |batch: &&ProducerBatch| batch.last_sequence == last && batch.first_sequence() == first;
            if let Some(batch) = self.batches().iter().find(is_same) {
                return Check::Duplicate(*batch);
            }
        }
        if epoch < current {
            return Check::Refuse(ErrorKind::InvalidProducerEpoch { producer_id, epoch, current });
        }
        let expected = if current < epoch { 0 } else { self.next_sequence() };
        if first != expected {
            return Check::Refuse(ErrorKind::OutOfOrderSequence { producer_id, sequence: first, expected });
        }
        if self.transaction_start.is_some() && !header.is_transactional() {
            return Check::Refuse(ErrorKind::InvalidTxnState { producer_id });
        }
        Check::Append
    }
}

/// The last batch of a producer, whose header compaction must retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastOfProducer {
    /// Last offset of the producer's newest batch, or `None` if its current epoch has only a marker.
    pub(crate) data_offset: Option<Offset>,
    pub(crate) epoch: i16,
}

/// The result of validating a batch against its producer's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Append,
    /// The batch duplicates this earlier batch.
    Duplicate(ProducerBatch),
    Refuse(ErrorKind),
}

/// The state of all producers of a log, by producer id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProducerStates {
    by_id: HashMap<i64, ProducerState, RandomState>,
}

impl ProducerStates {
    /// Validates a batch before it is appended. The state does not change until [`note`](Self::note) is called.
    ///
    /// Follows Kafka's `ProducerAppendInfo`: it checks the epoch, then for a duplicate, then the sequence number.
    pub(crate) fn check(&self, header: &BatchHeader) -> Check {
        let Some(producer_id) = header.producer_id() else { return Check::Append };
        if header.is_control() {
            return Check::Append; // markers come from the coordinator, and have no sequence
        }
        if header.base_sequence() < 0 {
            return Check::Refuse(ErrorKind::InvalidRecord {
                reason: "a batch with a producer id must have a sequence number",
            });
        }
        self.by_id.get(&producer_id).map_or(Check::Append, |state| state.check(producer_id, header))
    }

    /// Returns the producer's state if the batch is non-transactional and has the current epoch and the next sequence
    /// number, so that [`check`](Self::check) would accept it.
    #[inline]
    pub(in crate::log) fn expecting(&mut self, header: &BatchHeader) -> Option<&mut ProducerState> {
        let state = self.by_id.get_mut(&header.producer_id()?)?;
        let is_next = header.producer_epoch() == state.epoch && header.base_sequence() == state.next_sequence();
        let is_plain = !header.is_transactional() && !header.is_control() && state.transaction_start.is_none();
        (is_next && is_plain).then_some(state)
    }

    /// Updates the state for a batch that was appended or found in the log, without validating it. Markers go to
    /// [`end_transaction`](Self::end_transaction) instead.
    pub(crate) fn note(&mut self, header: &BatchHeader, now: Timestamp) {
        let Some(producer_id) = header.producer_id().filter(|_| !header.is_control()) else { return };
        let state = self.by_id.entry(producer_id);
        state.or_insert_with(|| ProducerState::new(header.producer_epoch(), now)).note(header, now);
    }

    /// Updates the state for a marker, which ends its producer's transaction.
    pub(crate) fn end_transaction(&mut self, header: &BatchHeader, coordinator_epoch: i32, now: Timestamp) {
        let Some(producer_id) = header.producer_id() else { return };
        let state = self.by_id.entry(producer_id);
        let state = state.or_insert_with(|| ProducerState::new(header.producer_epoch(), now));
        state.enter(header.producer_epoch(), header.max_timestamp(), now);
        state.coordinator_epoch = coordinator_epoch;
        state.transaction_start = None;
    }

    /// Inserts a producer's state from a snapshot, unless the producer is already known.
    pub(crate) fn restore(&mut self, producer_id: i64, state: ProducerState) {
        if let Entry::Vacant(vacant) = self.by_id.entry(producer_id) {
            vacant.insert(state);
        }
    }

    /// Drops the producers that have been idle for at least `limit` milliseconds at `now` and have no open transaction.
    /// Returns their number.
    pub(crate) fn expire(&mut self, now: Timestamp, limit: i64) -> usize {
        let count = self.by_id.len();
        self.by_id.retain(|_, state| state.transaction_start.is_some() || now.saturating_sub(state.seen) < limit);
        let forgotten = count - self.by_id.len();
        if forgotten > 0 && self.by_id.len() < self.by_id.capacity() / 4 {
            self.by_id.shrink_to_fit();
        }
        forgotten
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the last batch of each producer.
    pub(crate) fn last_of_each(&self) -> HashMap<i64, LastOfProducer, RandomState> {
        let last_of = |state: &ProducerState| LastOfProducer {
            data_offset: state.batches().last().map(|batch| batch.last_offset),
            epoch: state.epoch,
        };
        self.by_id.iter().map(|(id, state)| (*id, last_of(state))).collect()
    }

    /// Returns all producers, sorted by id.
    pub(crate) fn sorted(&self) -> Vec<(i64, &ProducerState)> {
        let mut sorted: Vec<_> = self.by_id.iter().map(|(id, state)| (*id, state)).collect();
        sorted.sort_unstable_by_key(|(id, _)| *id);
        sorted
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::record::{Batch, BatchBuilder, Compression, assign};

    /// The header fields of a test batch.
    #[derive(Clone, Copy, Debug)]
    struct Sent {
        id: i64,
        epoch: i16,
        sequence: i32,
        count: i32,
        offset: Offset,
        transactional: bool,
    }

    fn sent(epoch: i16, sequence: i32, count: i32) -> Sent {
        Sent { id: 7, epoch, sequence, count, offset: 0, transactional: false }
    }

    impl Sent {
        fn with_header<T>(&self, look: impl FnOnce(&BatchHeader) -> T) -> T {
            let mut builder = BatchBuilder::new();
            builder.set_producer(self.id, self.epoch, self.sequence);
            builder.set_transactional(self.transactional);
            for record in 0..self.count {
                builder.push(1000 + i64::from(record), None, Some(b"v"), std::iter::empty());
            }
            let bytes = builder.finish(Compression::None, None).unwrap();
            assign(bytes, self.offset, 0);
            look(&Batch::first(bytes).unwrap().unwrap())
        }
    }

    fn check(states: &ProducerStates, batch: Sent) -> Check {
        batch.with_header(|header| states.check(header))
    }

    fn note(states: &mut ProducerStates, batch: Sent) {
        batch.with_header(|header| states.note(header, 5000));
    }

    /// Appends `batch`, which must be accepted.
    fn append(states: &mut ProducerStates, batch: Sent) {
        assert_eq!(check(states, batch), Check::Append, "{batch:?}");
        note(states, batch);
    }

    fn out_of_order(sequence: i32, expected: i32) -> Check {
        Check::Refuse(ErrorKind::OutOfOrderSequence { producer_id: 7, sequence, expected })
    }

    /// Creates a state with `count` batches of ten records each, at offsets 100, 110 and so on.
    fn with_batches(count: i32) -> ProducerStates {
        let mut states = ProducerStates::default();
        for at in 0..count {
            append(&mut states, Sent { offset: Offset::from(100 + at * 10), ..sent(3, at * 10, 10) });
        }
        states
    }

    #[test]
    fn duplicates_of_last_five_batches_return_original_offsets() {
        let states = with_batches(7);
        for at in 2..7 {
            let Check::Duplicate(batch) = check(&states, sent(3, at * 10, 10)) else { panic!("batch {at}") };
            let base = Offset::from(100 + at * 10);
            assert_eq!((batch.base_offset(), batch.end(), batch.timestamp), (base, base + 10, 1009));
        }
        for at in 0..2 {
            assert_eq!(
                check(&states, sent(3, at * 10, 10)),
                out_of_order(at * 10, 70),
                "only the last five batches are kept"
            );
        }
    }

    #[test]
    fn partially_overlapping_batch_is_out_of_order_not_duplicate() {
        let states = with_batches(3);
        for (sequence, count) in [(20, 9), (20, 11), (21, 9), (10, 20), (19, 11)] {
            assert_eq!(check(&states, sent(3, sequence, count)), out_of_order(sequence, 30));
        }
    }

    #[test]
    fn lower_epoch_is_fenced_even_for_duplicate_sequences() {
        let states = with_batches(3);
        let refused = |epoch| Check::Refuse(ErrorKind::InvalidProducerEpoch { producer_id: 7, epoch, current: 3 });
        for sequence in [0, 20, 30] {
            assert_eq!(check(&states, sent(2, sequence, 10)), refused(2));
        }
    }

    #[test]
    fn unknown_producer_may_start_at_any_sequence() {
        let mut states = ProducerStates::default();
        append(&mut states, sent(5, 12345, 2));
        assert_eq!(check(&states, sent(5, 12347, 1)), Check::Append);
        assert_eq!(check(&states, Sent { id: 8, ..sent(0, 99, 1) }), Check::Append);
    }

    #[test]
    fn higher_epoch_must_start_at_zero_and_clears_recent_batches() {
        let mut states = with_batches(3);
        assert_eq!(check(&states, sent(4, 30, 10)), out_of_order(30, 0));
        assert_eq!(check(&states, sent(4, 20, 10)), out_of_order(20, 0));
        append(&mut states, Sent { offset: 500, ..sent(4, 0, 10) });
        assert!(matches!(check(&states, sent(4, 0, 10)), Check::Duplicate(batch) if batch.base_offset() == 500));
        assert_eq!(check(&states, sent(4, 20, 10)), out_of_order(20, 10));
    }

    #[test]
    fn next_sequence_is_accepted_and_gap_is_rejected() {
        let states = with_batches(3);
        assert_eq!(check(&states, sent(3, 30, 1)), Check::Append);
        for sequence in [29, 31, 1000, i32::MAX] {
            assert_eq!(check(&states, sent(3, sequence, 1)), out_of_order(sequence, 30));
        }
    }

    #[test]
    fn sequence_wraps_from_i32_max_to_zero() {
        let mut states = ProducerStates::default();
        append(&mut states, sent(0, i32::MAX - 1, 2));
        assert_eq!(check(&states, sent(0, 1, 1)), out_of_order(1, 0));
        append(&mut states, Sent { offset: 2, ..sent(0, 0, 1) });
        assert!(
            matches!(check(&states, sent(0, i32::MAX - 1, 2)), Check::Duplicate(batch) if batch.base_offset() == 0)
        );
        // The sequence wraps in the middle of a batch.
        let mut states = ProducerStates::default();
        append(&mut states, Sent { offset: 40, ..sent(0, i32::MAX - 1, 5) });
        assert!(matches!(check(&states, sent(0, i32::MAX - 1, 5)), Check::Duplicate(batch) if batch.end() == 45));
        assert_eq!(check(&states, sent(0, 4, 1)), out_of_order(4, 3));
        append(&mut states, Sent { offset: 45, ..sent(0, 3, 1) });
    }

    #[test]
    fn non_transactional_batch_during_open_transaction_is_rejected() {
        let mut states = ProducerStates::default();
        append(&mut states, Sent { transactional: true, ..sent(1, 0, 1) });
        let refused = Check::Refuse(ErrorKind::InvalidTxnState { producer_id: 7 });
        assert_eq!(check(&states, sent(1, 1, 1)), refused);
        assert_eq!(check(&states, sent(1, 5, 1)), out_of_order(5, 1), "the sequence should be checked first");
        append(&mut states, Sent { transactional: true, offset: 1, ..sent(1, 1, 1) });
        Sent { offset: 2, ..sent(1, -1, 1) }.with_header(|header| states.end_transaction(header, 9, 6000));
        append(&mut states, Sent { offset: 3, ..sent(1, 2, 1) });
        assert_eq!(states.by_id[&7].coordinator_epoch, 9);
    }

    #[test]
    fn missing_sequence_is_rejected_only_with_producer_id() {
        let states = with_batches(1);
        assert!(matches!(check(&states, sent(3, -1, 1)), Check::Refuse(ErrorKind::InvalidRecord { .. })));
        assert_eq!(check(&states, Sent { id: -1, ..sent(-1, -1, 1) }), Check::Append);
    }

    #[test]
    fn idle_producers_expire_unless_transaction_is_open() {
        let mut states = with_batches(1); // last append at time 5000
        note(&mut states, Sent { id: 8, transactional: true, ..sent(0, 0, 1) });
        Sent { id: 9, ..sent(0, 0, 1) }.with_header(|header| states.note(header, 5001));
        assert_eq!(states.expire(5999, 1000), 0);
        assert_eq!(states.expire(6000, 1000), 1);
        assert_eq!(states.sorted().iter().map(|(id, _)| *id).collect::<Vec<_>>(), [8, 9]);
        assert_eq!(check(&states, sent(0, 555, 1)), Check::Append, "an expired producer should be unknown");
        assert_eq!(states.expire(i64::MAX, 1000), 1);
        assert_eq!(states.expire(0, 1000), 0, "nothing should expire when the clock goes back");
    }

    #[test]
    fn replayed_batches_are_applied_without_validation() {
        let mut states = with_batches(3);
        note(&mut states, Sent { offset: 900, ..sent(3, 77, 1) });
        note(&mut states, Sent { offset: 901, ..sent(1, 5, 1) });
        assert_eq!(check(&states, sent(1, 6, 1)), Check::Append);
    }

    /// A naive model of the check, which searches all batches that were ever appended.
    fn naive(appended: &[Sent], batch: Sent) -> &'static str {
        let ours: Vec<_> = appended.iter().filter(|other| other.id == batch.id).collect();
        let Some(newest) = ours.last() else { return "append" };
        let epoch = newest.epoch;
        let of_epoch = ours.iter().rev().take_while(|other| other.epoch == epoch).take(5);
        if of_epoch
            .clone()
            .any(|other| (other.epoch, other.sequence, other.count) == (batch.epoch, batch.sequence, batch.count))
        {
            return "duplicate";
        }
        let next = (i64::from(newest.sequence) + i64::from(newest.count)) % (1 << 31);
        match batch.epoch.cmp(&epoch) {
            std::cmp::Ordering::Less => "fenced",
            std::cmp::Ordering::Greater if batch.sequence == 0 => "append",
            std::cmp::Ordering::Equal if i64::from(batch.sequence) == next => "append",
            _ => "out of order",
        }
    }

    proptest! {
        #[test]
        fn sequence_check_matches_naive_model(steps in vec((0..3_i64, 0..3_i16, 0..12_u8, 1..4_i32, any::<bool>()), 1..120)) {
            let (mut states, mut appended) = (ProducerStates::default(), Vec::<Sent>::new());
            for (id, epoch, pick, count, restarts) in steps {
                let newest = appended.iter().rev().find(|other: &&Sent| other.id == id);
                let next = newest.map_or(0, |newest| newest.sequence.wrapping_add(newest.count) & i32::MAX);
                // Picks the next sequence, a duplicate, a sequence near the wrap, a gap, or a restart at zero.
                let back = appended.iter().rev().filter(|other| other.id == id).nth(usize::from(pick));
                let (epoch, sequence, count) = match (pick, back, newest) {
                    (0..=2, _, Some(newest)) => (newest.epoch, next, count),
                    (3..=8, Some(back), _) => (back.epoch, back.sequence, back.count),
                    (9, _, _) => (epoch, i32::MAX - 2, count),
                    (10, _, _) => (epoch, next.saturating_add(1), count),
                    _ => (epoch, 0, count),
                };
                let offset = appended.last().map_or(0, |last| last.offset + Offset::from(last.count));
                let batch = Sent { id, epoch, sequence, count, offset, transactional: false };
                let answer = check(&states, batch);
                let expected = naive(&appended, batch);
                let given = match &answer {
                    Check::Append => "append",
                    Check::Duplicate(_) => "duplicate",
                    Check::Refuse(ErrorKind::InvalidProducerEpoch { .. }) => "fenced",
                    Check::Refuse(_) => "out of order",
                };
                prop_assert_eq!(given, expected, "{:?} after {:?}", batch, appended);
                if let Check::Duplicate(original) = answer {
                    let first = appended.iter().rev().find(|other| {
                        (other.id, other.epoch, other.sequence, other.count) == (id, epoch, sequence, count)
                    });
                    prop_assert_eq!(Some(original.base_offset()), first.map(|first| first.offset));
                }
                if answer == Check::Append {
                    note(&mut states, batch);
                    appended.push(batch);
                }
                if restarts {
                    let bytes = crate::log::producer::snapshot::encode_snapshot(&states);
                    states = ProducerStates::default();
                    for entry in crate::log::parse_snapshot(&bytes).unwrap() {
                        states.restore(entry.producer_id, entry.state);
                    }
                }
            }
        }
    }
}
