//! Conversion between the in-memory state and the offset ranges that the state log stores.

use std::cmp::Reverse;

use super::lent::LENT;
use super::ready::ReadyQueue;
use super::runs::{ArchivingOffsetRun, AvailableOffsetRun, DelayedOffsetRun};
use super::{ClockReading, DeliveryRange, InFlightRecords, Micros, StateAfterDelivery, StateChange};
use crate::share::run_map::OffsetRunMap;
use crate::share::state::annotations::Annotation;
use crate::share::state::record::{RecordState, StateRange};
use crate::types::{Offset, Timestamp};

impl InFlightRecords {
    /// Builds the state from the stored `ranges`, which must be sorted. Offsets between the ranges are available.
    /// `max_delay` caps the remaining delay of any record.
    pub(in crate::share) fn load(start: Offset, ranges: &[StateRange], now: ClockReading, max_delay: Micros) -> Self {
        let (mut free, mut due, mut waiting, mut dead) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut end = start;
        for range in ranges.iter().filter(|range| start <= range.last) {
            let (first, last, count) = (range.first.max(start), range.last, range.delivery_count);
            if end < first {
                free.push((end, AvailableOffsetRun::new(first - 1, 0)));
            }
            match (range.state, range.deliver_not_before) {
                (RecordState::Acknowledged | RecordState::Archived, _) => {}
                (RecordState::Archiving, _) => dead.push((first, ArchivingOffsetRun::new(last, count))),
                (_, None | Some(LENT)) => free.push((
                    first,
                    AvailableOffsetRun { last, delivery_count: count, was_interrupted_by_crash: 0 < count },
                )),
                (_, Some(..=0)) => free.push((first, AvailableOffsetRun::new(last, count))),
                (_, Some(time)) if time <= now.wall => due.push((time, first, last, count)),
                (_, Some(time)) => {
                    let wait =
                        u64::try_from(time.saturating_sub(now.wall)).unwrap_or(0).saturating_mul(1000).min(max_delay);
                    let available_at = now.monotonic.saturating_add(wait);
                    waiting.push((first, DelayedOffsetRun { last, available_at, delivery_count: count }));
                }
            }
            end = last + 1;
        }
        due.sort_unstable();
        let mut ready = ReadyQueue::default();
        for (time, first, last, count) in due {
            ready.push_retry(first, last, count, time, None);
        }
        InFlightRecords {
            end,
            due_retries_and_unblocked: ready,
            available: OffsetRunMap::from_sorted(free.into_iter()),
            due_times: waiting.iter().map(|(first, waiting)| Reverse((waiting.available_at, *first))).collect(),
            delayed: OffsetRunMap::from_sorted(waiting.into_iter()),
            archiving: OffsetRunMap::from_sorted(dead.into_iter()),
            ..InFlightRecords::default()
        }
    }

    /// Restores the stored annotations of the records that are still unfinished. An annotation is a failure reason, or
    /// a count of deliveries that are exempt from the delivery limit.
    pub(in crate::share) fn load_annotations(&mut self, annotations: Vec<Annotation>) {
        for note in annotations {
            if let Some((first, _)) =
                self.first_unfinished_range_from(note.first).filter(|(first, _)| *first <= note.last)
            {
                self.annotations.apply(Annotation { first, last: note.last.min(self.end - 1), ..note });
            }
        }
    }

    /// Returns the ranges that record `changes` in the state log. Ranges that lie entirely below `start` are left out.
    pub(in crate::share) fn ranges_of_changes(changes: &[StateChange], start: Offset) -> Vec<StateRange> {
        let mut ranges: Vec<_> =
            changes.iter().map(StateChange::as_state_range).filter(|range| start <= range.last).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        merge_adjacent(ranges)
    }

    /// Returns the ranges of a full snapshot.
    pub(in crate::share) fn snapshot_ranges(&self, now: ClockReading) -> Vec<StateRange> {
        let free = self.available.iter().chain(self.suspected_poison_records.iter());
        let free = free.map(|(first, free)| {
            available(first, free.last, free.delivery_count, (!free.was_interrupted_by_crash).then_some(0))
        });
        let waiting = self.delayed.iter().map(|(first, run)| {
            let wait = i64::try_from(run.available_at.saturating_sub(now.monotonic) / 1000).unwrap_or(i64::MAX);
            available(first, run.last, run.delivery_count, Some(now.wall.saturating_add(wait).max(0)))
        });
        // These are due. A time from a clock that was ahead would become a new delay after a restart.
        let ready =
            self.due_retries_and_unblocked.runs().iter().map(|(first, run)| {
                available(first, run.last, run.delivery_count, Some(run.due_at.min(now.wall.max(1))))
            });
        let blocked =
            self.key_ordering.blocked().iter().map(|(first, run)| available(first, run.last, run.value, Some(0)));
        let held = self
            .acquired
            .iter()
            .map(|(first, held)| available(first, held.last, held.delivery_count, held.is_lent.then_some(LENT)));
        let dead = self
            .archiving
            .iter()
            .map(|(first, dead)| StateRange::new(first, dead.last, RecordState::Archiving, dead.delivery_count));
        let mut unfinished: Vec<_> = free.chain(waiting).chain(ready).chain(blocked).chain(held).chain(dead).collect();
        unfinished.sort_unstable_by_key(|range| range.first);
        let (mut ranges, mut next) = (Vec::with_capacity(unfinished.len()), self.start());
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
        if next < self.end {
            ranges.push(done(next, self.end - 1));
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
                StateAfterDelivery::Available => available(first, last, count, Some(0)),
                StateAfterDelivery::AvailableUncounted => available(first, last, count - 1, Some(0)),
                StateAfterDelivery::Suspected { raises_count } => {
                    available(first, last, count - i16::from(!raises_count), Some(0))
                }
                StateAfterDelivery::Delayed { not_before, counts_as_attempt, .. } => {
                    available(first, last, count - i16::from(!counts_as_attempt), Some(not_before))
                }
            },
            StateChange::DeadLettered { first, last, count } => {
                StateRange::new(first, last, RecordState::Archived, count)
            }
        }
    }
}

fn available(first: Offset, last: Offset, delivery_count: i16, deliver_not_before: Option<Timestamp>) -> StateRange {
    StateRange { first, last, state: RecordState::Available, delivery_count, deliver_not_before }
}

/// Merges adjacent ranges that have the same state.
fn merge_adjacent(mut ranges: Vec<StateRange>) -> Vec<StateRange> {
    ranges.dedup_by(|range, previous| {
        let can_merge = previous.last + 1 == range.first
            && *previous == StateRange { first: previous.first, last: previous.last, ..*range };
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
        let (ahead, corrected) = (ClockReading { monotonic: 0, wall: 9000 }, ClockReading { monotonic: 0, wall: 1000 });
        let before = InFlightRecords::load(0, &[available(0, 0, 1, Some(8000))], ahead, Micros::MAX);
        let after = InFlightRecords::load(0, &before.snapshot_ranges(corrected), corrected, Micros::MAX);
        assert!(after.due_retries_and_unblocked.runs().find(0).is_some());
    }
}
