//! The state of the idempotent producers of a log, and the validation of their batches.
//!
//! A retried batch has the same sequence numbers as the original. The last five batches of each producer are kept,
//! because a producer has at most five in flight. A duplicate of one of them is acknowledged with the original offsets,
//! and is not written. This module does no I/O; see [`manager`](super::manager) for that.
//!
//! Follows Kafka's `ProducerStateManager`, `ProducerAppendInfo` and `ProducerStateEntry`.

use crate::collections::{FastState, HashMap, SharedSort};
use crate::error::ErrorKind;
use crate::record::{BatchHeader, BatchStamp};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp};

/// Number of recent batches that are kept per producer for duplicate detection.
pub(crate) const RECENT_BATCHES_MAX: usize = 5;

/// The value of `coordinator_epoch` for a producer for which no commit or abort marker has been written.
pub(in crate::log) const NO_COORDINATOR_EPOCH: i32 = -1;

/// The metadata of an appended batch, kept for duplicate detection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerBatch {
    /// Sequence number of the batch's last record. It is -1 for a batch of transactional offset commits, which has no
    /// sequence numbers.
    pub(crate) last_sequence: i32,
    /// The last offset minus the base offset. Never negative.
    pub(crate) offset_delta: i32,
    pub(crate) last_offset: Offset,
    /// The largest record timestamp, or the append time if the topic uses `LogAppendTime`.
    pub(crate) timestamp: Timestamp,
}

impl ProducerBatch {
    fn from_header(header: &BatchHeader) -> Self {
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
    pub(crate) fn end_offset(&self) -> Offset {
        self.last_offset.saturating_add(1)
    }
}

/// The state of one producer id in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerState {
    pub(crate) epoch: i16,
    /// Number of valid entries in `recent_batches`.
    recent_batch_count: u8,
    /// Epoch of the transaction coordinator that wrote this producer's last commit or abort marker.
    pub(crate) coordinator_epoch: i32,
    /// The producer's most recent batches, newest last. Only the first `recent_batch_count` entries are valid.
    recent_batches: [ProducerBatch; RECENT_BATCHES_MAX],
    /// Timestamp of the producer's last batch or marker.
    pub(crate) last_timestamp: Timestamp,
    /// Wall-clock time of the producer's last append. Idle producers expire based on this time, because producers can
    /// choose any record timestamp.
    pub(crate) last_append_time: Timestamp,
    /// First offset of the producer's open transaction, if any.
    pub(crate) open_transaction_first_offset: Option<Offset>,
}

impl ProducerState {
    /// Creates the state of a producer with no known batches.
    pub(crate) fn new(epoch: i16, now: Timestamp) -> Self {
        ProducerState {
            epoch,
            recent_batch_count: 0,
            coordinator_epoch: NO_COORDINATOR_EPOCH,
            recent_batches: [ProducerBatch::default(); RECENT_BATCHES_MAX],
            last_timestamp: NO_TIMESTAMP,
            last_append_time: now,
            open_transaction_first_offset: None,
        }
    }

    /// Returns the recent batches, newest last.
    pub(crate) fn recent_batches(&self) -> &[ProducerBatch] {
        self.recent_batches.get(..usize::from(self.recent_batch_count)).unwrap_or_default()
    }

    /// Adds `batch` to the recent batches, evicting the oldest if there are already five.
    pub(crate) fn push(&mut self, batch: ProducerBatch) {
        if usize::from(self.recent_batch_count) == RECENT_BATCHES_MAX {
            self.recent_batches.copy_within(1.., 0);
            self.recent_batch_count -= 1;
        }
        if let Some(free) = self.recent_batches.get_mut(usize::from(self.recent_batch_count)) {
            *free = batch;
            self.recent_batch_count += 1;
        }
    }

    /// Returns the sequence number that the next batch must start with.
    fn next_sequence(&self) -> i32 {
        self.recent_batches().last().map_or(0, |last| last.last_sequence.wrapping_add(1) & i32::MAX)
    }

    /// Updates the epoch and the timestamps for a batch or marker. A new epoch clears the recent batches.
    fn update_epoch(&mut self, epoch: i16, timestamp: Timestamp, now: Timestamp) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.recent_batch_count = 0;
        }
        (self.last_timestamp, self.last_append_time) = (timestamp, now);
    }

    /// Updates the state for an appended batch.
    pub(in crate::log) fn record_append(&mut self, header: &BatchHeader, now: Timestamp) {
        self.update_epoch(header.producer_epoch(), header.max_timestamp(), now);
        self.push(ProducerBatch::from_header(header));
        if header.is_transactional() {
            self.open_transaction_first_offset.get_or_insert(header.base_offset());
        }
    }

    fn check_sequence(&self, producer_id: i64, header: &BatchHeader) -> SequenceCheck {
        let (epoch, current) = (header.producer_epoch(), self.epoch);
        let (first, last) = (header.base_sequence(), header.last_sequence());
        if epoch == current {
            let is_same = |batch: &&ProducerBatch| batch.last_sequence == last && batch.first_sequence() == first;
            if let Some(batch) = self.recent_batches().iter().find(is_same) {
                return SequenceCheck::Duplicate(*batch);
            }
        }
        if epoch < current {
            return SequenceCheck::Reject(ErrorKind::InvalidProducerEpoch { producer_id, epoch, current });
        }
        let expected = if current < epoch { 0 } else { self.next_sequence() };
        if first != expected && !(BatchStamp::is_stamp_id(producer_id) && expected < first) {
            return SequenceCheck::Reject(ErrorKind::OutOfOrderSequence { producer_id, sequence: first, expected });
        }
        if self.open_transaction_first_offset.is_some() && !header.is_transactional() {
            return SequenceCheck::Reject(ErrorKind::InvalidTxnState { producer_id });
        }
        SequenceCheck::Append
    }
}

/// The last batch of a producer, whose header compaction must retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastProducerBatch {
    /// Last offset of the producer's newest data batch. It is `None` if the producer has no data batch in its current
    /// epoch, only a commit or abort marker.
    pub(crate) last_data_offset: Option<Offset>,
    pub(crate) epoch: i16,
}

/// The result of validating a batch against its producer's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    Append,
    /// The batch duplicates this earlier batch.
    Duplicate(ProducerBatch),
    Reject(ErrorKind),
}

/// The state of all producers of a log, by producer id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProducerStates {
    by_id: HashMap<i64, ProducerState, FastState>,
}

impl ProducerStates {
    /// Validates a batch before it is appended. The state does not change until [`record_append`](Self::record_append) is called.
    ///
    /// Follows Kafka's `ProducerAppendInfo`: it checks the epoch, then for a duplicate, then the sequence number.
    pub(crate) fn check_sequence(&self, header: &BatchHeader) -> SequenceCheck {
        let Some(producer_id) = header.producer_id() else { return SequenceCheck::Append };
        if header.is_control() {
            return SequenceCheck::Append; // markers come from the coordinator, and have no sequence
        }
        if header.base_sequence() < 0 {
            return SequenceCheck::Reject(ErrorKind::InvalidRecord {
                reason: "a batch with a producer id must have a sequence number",
            });
        }
        self.by_id.get(&producer_id).map_or(SequenceCheck::Append, |state| state.check_sequence(producer_id, header))
    }

    /// Returns the batch with this stamp, if it is the last batch of its producer id.
    pub(in crate::log) fn find_stamped(&self, stamp: BatchStamp) -> Option<ProducerBatch> {
        let last = self.by_id.get(&stamp.producer_id)?.recent_batches().last()?;
        (last.first_sequence() == stamp.sequence).then_some(*last)
    }

    /// Returns the state of the batch's producer in the common case: the batch is not transactional, and has the
    /// current epoch and the next sequence number. `check_sequence` would accept such a batch. Returns `None` in all
    /// other cases.
    pub(in crate::log) fn state_if_next_in_sequence(&mut self, header: &BatchHeader) -> Option<&mut ProducerState> {
        let state = self.by_id.get_mut(&header.producer_id()?)?;
        let is_next = header.producer_epoch() == state.epoch && header.base_sequence() == state.next_sequence();
        let is_plain =
            !header.is_transactional() && !header.is_control() && state.open_transaction_first_offset.is_none();
        (is_next && is_plain).then_some(state)
    }

    /// Updates the producer's state for a data batch that was appended or replayed from the log, without validating it.
    /// Ignores commit and abort markers, which [`end_transaction`](Self::end_transaction) handles.
    pub(crate) fn record_append(&mut self, header: &BatchHeader, now: Timestamp) {
        let Some(producer_id) = header.producer_id().filter(|_| !header.is_control()) else { return };
        let state = self.by_id.entry(producer_id);
        state.or_insert_with(|| ProducerState::new(header.producer_epoch(), now)).record_append(header, now);
    }

    /// Updates the state for a marker, which ends its producer's transaction.
    pub(crate) fn end_transaction(&mut self, header: &BatchHeader, coordinator_epoch: i32, now: Timestamp) {
        let Some(producer_id) = header.producer_id() else { return };
        let state = self.by_id.entry(producer_id);
        let state = state.or_insert_with(|| ProducerState::new(header.producer_epoch(), now));
        state.update_epoch(header.producer_epoch(), header.max_timestamp(), now);
        state.coordinator_epoch = coordinator_epoch;
        state.open_transaction_first_offset = None;
    }

    /// Inserts a producer's state from a snapshot, unless the producer is already known.
    pub(crate) fn restore(&mut self, producer_id: i64, state: ProducerState) {
        self.by_id.entry(producer_id).or_insert(state);
    }

    /// Drops the producers that have been idle for at least `idle_ms` milliseconds at `now` and have no open transaction.
    /// Returns their number.
    pub(crate) fn expire(&mut self, now: Timestamp, idle_ms: i64) -> usize {
        let count = self.by_id.len();
        self.by_id.retain(|_, state| {
            state.open_transaction_first_offset.is_some() || now.saturating_sub(state.last_append_time) < idle_ms
        });
        let expired = count - self.by_id.len();
        if expired > 0 && self.by_id.len() < self.by_id.capacity() / 4 {
            self.by_id.shrink_to_fit();
        }
        expired
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    #[cfg(feature = "server")]
    pub(crate) fn contains(&self, producer_id: i64) -> bool {
        self.by_id.contains_key(&producer_id)
    }

    /// Returns the last batch of each producer.
    pub(crate) fn last_batches(&self) -> HashMap<i64, LastProducerBatch, FastState> {
        let last_of = |state: &ProducerState| LastProducerBatch {
            last_data_offset: state.recent_batches().last().map(|batch| batch.last_offset),
            epoch: state.epoch,
        };
        self.by_id.iter().map(|(id, state)| (*id, last_of(state))).collect()
    }

    /// Returns all producers, sorted by id.
    pub(crate) fn sorted_by_id(&self) -> Vec<(i64, &ProducerState)> {
        let mut sorted: Vec<_> = self.by_id.iter().map(|(id, state)| (*id, state)).collect();
        sorted.shared_sort_by_key(|(id, _)| *id);
        sorted
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::record::{Batch, BatchBuilder, Compression, assign_offsets};

    /// The header fields of a test batch.
    #[derive(Clone, Copy, Debug)]
    struct TestBatch {
        id: i64,
        epoch: i16,
        sequence: i32,
        count: i32,
        offset: Offset,
        transactional: bool,
    }

    fn test_batch(epoch: i16, sequence: i32, count: i32) -> TestBatch {
        TestBatch { id: 7, epoch, sequence, count, offset: 0, transactional: false }
    }

    impl TestBatch {
        fn with_header<T>(&self, inspect: impl FnOnce(&BatchHeader) -> T) -> T {
            let mut builder = BatchBuilder::new();
            builder.set_producer(self.id, self.epoch, self.sequence);
            builder.set_transactional(self.transactional);
            for record in 0..self.count {
                builder.push(1000 + i64::from(record), None, Some(b"v"), std::iter::empty());
            }
            let bytes = builder.finish(Compression::None, None).unwrap();
            assign_offsets(bytes, self.offset, 0);
            inspect(&Batch::parse_first(bytes).unwrap().unwrap())
        }
    }

    fn check(states: &ProducerStates, batch: TestBatch) -> SequenceCheck {
        batch.with_header(|header| states.check_sequence(header))
    }

    fn record_append(states: &mut ProducerStates, batch: TestBatch) {
        batch.with_header(|header| states.record_append(header, 5000));
    }

    /// Appends `batch`, which must be accepted.
    fn append(states: &mut ProducerStates, batch: TestBatch) {
        assert_eq!(check(states, batch), SequenceCheck::Append, "{batch:?}");
        record_append(states, batch);
    }

    fn out_of_order(sequence: i32, expected: i32) -> SequenceCheck {
        SequenceCheck::Reject(ErrorKind::OutOfOrderSequence { producer_id: 7, sequence, expected })
    }

    /// Creates a state with `count` batches of ten records each, at offsets 100, 110 and so on.
    fn with_batches(count: i32) -> ProducerStates {
        let mut states = ProducerStates::default();
        for index in 0..count {
            append(&mut states, TestBatch { offset: Offset::from(100 + index * 10), ..test_batch(3, index * 10, 10) });
        }
        states
    }

    #[test]
    fn duplicates_of_last_five_batches_return_original_offsets() {
        let states = with_batches(7);
        for index in 2..7 {
            let SequenceCheck::Duplicate(batch) = check(&states, test_batch(3, index * 10, 10)) else {
                panic!("batch {index}")
            };
            let base = Offset::from(100 + index * 10);
            assert_eq!((batch.base_offset(), batch.end_offset(), batch.timestamp), (base, base + 10, 1009));
        }
        for index in 0..2 {
            assert_eq!(
                check(&states, test_batch(3, index * 10, 10)),
                out_of_order(index * 10, 70),
                "only the last five batches are kept"
            );
        }
    }

    #[test]
    fn batch_with_partly_overlapping_sequences_is_rejected() {
        let states = with_batches(3);
        for (sequence, count) in [(20, 9), (20, 11), (21, 9), (10, 20), (19, 11)] {
            assert_eq!(check(&states, test_batch(3, sequence, count)), out_of_order(sequence, 30));
        }
    }

    #[test]
    fn old_producer_epoch_is_rejected_even_for_retried_batch() {
        let states = with_batches(3);
        let rejected =
            |epoch| SequenceCheck::Reject(ErrorKind::InvalidProducerEpoch { producer_id: 7, epoch, current: 3 });
        for sequence in [0, 20, 30] {
            assert_eq!(check(&states, test_batch(2, sequence, 10)), rejected(2));
        }
    }

    #[test]
    fn unknown_producer_may_start_at_any_sequence() {
        let mut states = ProducerStates::default();
        append(&mut states, test_batch(5, 12345, 2));
        assert_eq!(check(&states, test_batch(5, 12347, 1)), SequenceCheck::Append);
        assert_eq!(check(&states, TestBatch { id: 8, ..test_batch(0, 99, 1) }), SequenceCheck::Append);
    }

    #[test]
    fn new_producer_epoch_restarts_sequence_numbers_at_zero() {
        let mut states = with_batches(3);
        assert_eq!(check(&states, test_batch(4, 30, 10)), out_of_order(30, 0));
        assert_eq!(check(&states, test_batch(4, 20, 10)), out_of_order(20, 0));
        append(&mut states, TestBatch { offset: 500, ..test_batch(4, 0, 10) });
        assert!(
            matches!(check(&states, test_batch(4, 0, 10)), SequenceCheck::Duplicate(batch) if batch.base_offset() == 500)
        );
        assert_eq!(check(&states, test_batch(4, 20, 10)), out_of_order(20, 10));
    }

    #[test]
    fn gap_in_sequence_numbers_is_rejected() {
        let states = with_batches(3);
        assert_eq!(check(&states, test_batch(3, 30, 1)), SequenceCheck::Append);
        for sequence in [29, 31, 1000, i32::MAX] {
            assert_eq!(check(&states, test_batch(3, sequence, 1)), out_of_order(sequence, 30));
        }
    }

    #[test]
    fn sequence_wraps_from_i32_max_to_zero() {
        let mut states = ProducerStates::default();
        append(&mut states, test_batch(0, i32::MAX - 1, 2));
        assert_eq!(check(&states, test_batch(0, 1, 1)), out_of_order(1, 0));
        append(&mut states, TestBatch { offset: 2, ..test_batch(0, 0, 1) });
        assert!(
            matches!(check(&states, test_batch(0, i32::MAX - 1, 2)), SequenceCheck::Duplicate(batch) if batch.base_offset() == 0)
        );
        // The sequence wraps in the middle of a batch.
        let mut states = ProducerStates::default();
        append(&mut states, TestBatch { offset: 40, ..test_batch(0, i32::MAX - 1, 5) });
        assert!(
            matches!(check(&states, test_batch(0, i32::MAX - 1, 5)), SequenceCheck::Duplicate(batch) if batch.end_offset() == 45)
        );
        assert_eq!(check(&states, test_batch(0, 4, 1)), out_of_order(4, 3));
        append(&mut states, TestBatch { offset: 45, ..test_batch(0, 3, 1) });
    }

    #[test]
    fn non_transactional_batch_during_open_transaction_is_rejected() {
        let mut states = ProducerStates::default();
        append(&mut states, TestBatch { transactional: true, ..test_batch(1, 0, 1) });
        let rejected = SequenceCheck::Reject(ErrorKind::InvalidTxnState { producer_id: 7 });
        assert_eq!(check(&states, test_batch(1, 1, 1)), rejected);
        assert_eq!(check(&states, test_batch(1, 5, 1)), out_of_order(5, 1), "the sequence should be checked first");
        append(&mut states, TestBatch { transactional: true, offset: 1, ..test_batch(1, 1, 1) });
        TestBatch { offset: 2, ..test_batch(1, -1, 1) }.with_header(|header| states.end_transaction(header, 9, 6000));
        append(&mut states, TestBatch { offset: 3, ..test_batch(1, 2, 1) });
        assert_eq!(states.by_id[&7].coordinator_epoch, 9);
    }

    #[test]
    fn batch_with_producer_id_requires_sequence_number() {
        let states = with_batches(1);
        assert!(matches!(check(&states, test_batch(3, -1, 1)), SequenceCheck::Reject(ErrorKind::InvalidRecord { .. })));
        assert_eq!(check(&states, TestBatch { id: -1, ..test_batch(-1, -1, 1) }), SequenceCheck::Append);
    }

    #[test]
    fn idle_producers_expire_unless_transaction_is_open() {
        let mut states = with_batches(1); // last append at time 5000
        record_append(&mut states, TestBatch { id: 8, transactional: true, ..test_batch(0, 0, 1) });
        TestBatch { id: 9, ..test_batch(0, 0, 1) }.with_header(|header| states.record_append(header, 5001));
        assert_eq!(states.expire(5999, 1000), 0);
        assert_eq!(states.expire(6000, 1000), 1);
        assert_eq!(states.sorted_by_id().iter().map(|(id, _)| *id).collect::<Vec<_>>(), [8, 9]);
        assert_eq!(
            check(&states, test_batch(0, 555, 1)),
            SequenceCheck::Append,
            "an expired producer should be unknown"
        );
        assert_eq!(states.expire(i64::MAX, 1000), 1);
        assert_eq!(states.expire(0, 1000), 0, "nothing should expire when the clock goes back");
    }

    #[test]
    fn replayed_batches_are_applied_without_validation() {
        let mut states = with_batches(3);
        record_append(&mut states, TestBatch { offset: 900, ..test_batch(3, 77, 1) });
        record_append(&mut states, TestBatch { offset: 901, ..test_batch(1, 5, 1) });
        assert_eq!(check(&states, test_batch(1, 6, 1)), SequenceCheck::Append);
    }

    /// A naive model of the check, which searches all batches that were ever appended.
    fn naive(appended: &[TestBatch], batch: TestBatch) -> &'static str {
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
            let (mut states, mut appended) = (ProducerStates::default(), Vec::<TestBatch>::new());
            for (id, epoch, pick, count, restarts) in steps {
                let newest = appended.iter().rev().find(|other: &&TestBatch| other.id == id);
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
                let batch = TestBatch { id, epoch, sequence, count, offset, transactional: false };
                let result = check(&states, batch);
                let expected = naive(&appended, batch);
                let given = match &result {
                    SequenceCheck::Append => "append",
                    SequenceCheck::Duplicate(_) => "duplicate",
                    SequenceCheck::Reject(ErrorKind::InvalidProducerEpoch { .. }) => "fenced",
                    SequenceCheck::Reject(_) => "out of order",
                };
                prop_assert_eq!(given, expected, "{:?} after {:?}", batch, appended);
                if let SequenceCheck::Duplicate(original) = result {
                    let first = appended.iter().rev().find(|other| {
                        (other.id, other.epoch, other.sequence, other.count) == (id, epoch, sequence, count)
                    });
                    prop_assert_eq!(Some(original.base_offset()), first.map(|first| first.offset));
                }
                if result == SequenceCheck::Append {
                    record_append(&mut states, batch);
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
