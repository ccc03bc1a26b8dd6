//! Conversion between the in-memory state and the offset ranges that the state log stores.

use std::ops::Range;

use super::delayed::DelayedRuns;
use super::lent::LENT;
use super::runs::{ArchivingOffsetRun, AvailableOffsetRun, DelayedOffsetRun, due_time};
use super::{DeliveryRange, DeliveryTime, InFlightRecords, Micros, StateAfterDelivery, StateChange};
use crate::collections::SharedSort;
use crate::share::run_map::{ConsecutiveOffsets, OffsetRunMap};
use crate::share::state::annotations::AnnotationMap;
use crate::share::state::record::{RecordState, StateRange};
use crate::types::{Offset, Timestamp};

impl InFlightRecords {
    /// Builds the state from the stored `ranges`, which must be sorted. Offsets between the ranges are available.
    /// `max_delay` caps the remaining delay of any record.
    pub(in crate::share) fn load(start: Offset, ranges: &[StateRange], now: DeliveryTime, max_delay: Micros) -> Self {
        let (mut state, mut delayed) = (InFlightRecords::new(start), OffsetRunMap::default());
        for range in ranges.iter().filter(|range| start <= range.last) {
            let (first, last, delivery_count) = (range.first.max(start), range.last, range.delivery_count);
            if state.end < first {
                state.available.insert(state.end, AvailableOffsetRun::new(first - 1, 0));
            }
            match (range.state, range.deliver_not_before) {
                (RecordState::Acknowledged | RecordState::Archived, _) => {}
                (RecordState::Archiving, _) => {
                    state.archiving.insert(first, ArchivingOffsetRun::new(last, delivery_count))
                }
                (_, None | Some(LENT)) => {
                    let was_interrupted_by_crash = 0 < delivery_count;
                    state
                        .available
                        .insert(first, AvailableOffsetRun { last, delivery_count, was_interrupted_by_crash });
                }
                (_, Some(..=0)) => state.available.insert(first, AvailableOffsetRun::new(last, delivery_count)),
                (_, Some(time)) => {
                    let wait = time.saturating_sub(now.wall).saturating_mul(1000).min(due_time(max_delay));
                    let due = due_time(now.monotonic).saturating_add(wait);
                    delayed.overwrite(first, DelayedOffsetRun { last, due, delivery_count });
                }
            }
            state.end = last + 1;
        }
        state.delayed = DelayedRuns::new(delayed);
        state.queue_due_retries_behind(None, now);
        state
    }

    /// Restores the stored annotations, without those outside the start offset and the end offset.
    pub(in crate::share) fn load_annotations(&mut self, annotations: AnnotationMap) {
        self.annotations = annotations;
        self.annotations.remove_range(0, self.start() - 1);
        self.annotations.remove_range(self.end, Offset::MAX);
    }

    /// Returns the ranges that record `changes` in the state log. Ranges that lie entirely below `start` are left out.
    pub(in crate::share) fn ranges_of_changes(changes: &[StateChange], start: Offset) -> Vec<StateRange> {
        let mut ranges: Vec<_> =
            changes.iter().map(StateChange::as_state_range).filter(|range| start <= range.last).collect();
        ranges.shared_sort_by_key(|range| range.first);
        merge_adjacent(ranges)
    }

    /// Returns the ranges that a snapshot has for `offsets`.
    pub(in crate::share) fn snapshot_ranges(&self, offsets: Range<Offset>, now: DeliveryTime) -> Vec<StateRange> {
        let offsets = &(offsets.start.max(self.start())..offsets.end.min(self.end));
        let free = self.available.clipped_to(offsets).chain(self.suspected_poison_records.clipped_to(offsets));
        let free = free.map(|(first, free)| {
            available(first, free.last, free.delivery_count, (!free.was_interrupted_by_crash).then_some(0))
        });
        let waiting =
            self.delayed.runs().clipped_to(offsets).map(|(first, run)| {
                available(first, run.last, run.delivery_count, Some(now.wall_time_of(run.due).max(0)))
            });
        // These are due. A time from a clock that was ahead would become a new delay after a restart.
        let ready =
            self.due_retries_and_unblocked.runs().clipped_to(offsets).map(|(first, run)| {
                available(first, run.last, run.delivery_count, Some(run.due_at.min(now.wall.max(1))))
            });
        let blocked = self.key_ordering.blocked().clipped_to(offsets);
        let blocked = blocked.map(|(first, run)| available(first, run.last, run.value, Some(0)));
        let held = self.acquired.clipped_to(offsets);
        let held =
            held.map(|(first, held)| available(first, held.last, held.delivery_count, held.is_lent.then_some(LENT)));
        let dead = self.archiving.clipped_to(offsets);
        let dead =
            dead.map(|(first, dead)| StateRange::new(first, dead.last, RecordState::Archiving, dead.delivery_count));
        let mut unfinished: Vec<_> = free.chain(waiting).chain(ready).chain(blocked).chain(held).chain(dead).collect();
        unfinished.shared_sort_by_key(|range| range.first);
        let (mut ranges, mut next) = (Vec::with_capacity(unfinished.len()), offsets.start);
        let done = |first, last| StateRange::new(first, last, RecordState::Acknowledged, 0);
        for range in unfinished {
            if next < range.first {
                ranges.push(done(next, range.first - 1));
            }
            next = range.last + 1;
            // Records that were never delivered need no entry.
            if (range.delivery_count, range.state, range.deliver_not_before) != (0, RecordState::Available, Some(0)) {
                ranges.push(range);
            }
        }
        if next < offsets.end {
            ranges.push(done(next, offsets.end - 1));
        }
        merge_adjacent(ranges)
    }
}

impl StateChange {
    fn as_state_range(&self) -> StateRange {
        match *self {
            StateChange::Acquired { part, count, is_lent, .. } => {
                available(part.first, part.last, count, is_lent.then_some(LENT))
            }
            StateChange::DeliveryEnded { part: DeliveryRange { first, last, .. }, count, next } => match next {
                StateAfterDelivery::Accepted => StateRange::new(first, last, RecordState::Acknowledged, count),
                StateAfterDelivery::Archived => StateRange::new(first, last, RecordState::Archived, count),
                StateAfterDelivery::Archiving => StateRange::new(first, last, RecordState::Archiving, count),
                StateAfterDelivery::Delayed { not_before, .. } => {
                    available(first, last, next.delivery_count(count), Some(not_before))
                }
                _ => available(first, last, next.delivery_count(count), Some(0)),
            },
            StateChange::DeadLettered { first, last, count } => {
                StateRange::new(first, last, RecordState::Archived, count)
            }
        }
    }
}

pub(super) fn available(
    first: Offset,
    last: Offset,
    delivery_count: i16,
    deliver_not_before: Option<Timestamp>,
) -> StateRange {
    StateRange { first, last, state: RecordState::Available, delivery_count, deliver_not_before }
}

/// Merges adjacent ranges that have the same state.
pub(in crate::share) fn merge_adjacent(mut ranges: Vec<StateRange>) -> Vec<StateRange> {
    ranges.dedup_by(|range, previous| {
        let can_merge = previous.last + 1 == range.first && previous.can_merge(range);
        if can_merge {
            previous.last = range.last;
        }
        can_merge
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_that_became_due_while_the_clock_was_ahead_is_due_after_a_restart() {
        let (ahead, corrected) = (DeliveryTime { monotonic: 0, wall: 9000 }, DeliveryTime { monotonic: 0, wall: 1000 });
        let before = InFlightRecords::load(0, &[available(0, 0, 1, Some(8000))], ahead, Micros::MAX);
        let after = InFlightRecords::load(0, &before.snapshot_ranges(0..i64::MAX, corrected), corrected, Micros::MAX);
        assert!(after.due_retries_and_unblocked.runs().find(0).is_some());
    }
}
