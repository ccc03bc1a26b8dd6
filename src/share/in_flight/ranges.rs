//! Conversion between the in-memory state and the offset ranges that the state log stores.

use std::cmp::Reverse;

use super::ready::ReadyQueue;
use super::runs::{ArchivingRun, AvailableRun, DelayedRun};
use super::{ClockReading, DeliveryRange, InFlight, Micros, NextState, StateChange};
use crate::share::run_map::RunMap;
use crate::share::state::annotations::Annotation;
use crate::share::state::record::{RecordState, StateRange};
use crate::types::Offset;

impl InFlight {
    /// Builds the state from the stored `ranges`, which must be sorted. Offsets between the ranges are available.
    /// `wait_max` caps the remaining delay of any record.
    pub(in crate::share) fn load(
        start: Offset,
        snapshot_ranges: &[StateRange],
        now: ClockReading,
        wait_max: Micros,
    ) -> Self {
        let (mut free, mut due, mut waiting, mut dead) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut end = start;
        for range in snapshot_ranges.iter().filter(|range| start <= range.last) {
            let (first, last, count) = (range.first.max(start), range.last, range.delivery_count);
            if end < first {
                free.push((end, AvailableRun { last: first - 1, delivery_count: 0, was_interrupted: false }));
            }
            match (range.state, range.not_before) {
                (RecordState::Acknowledged | RecordState::Archived, _) => {}
                (RecordState::Archiving, _) => dead.push((
                    first,
                    ArchivingRun { last, delivery_count: count, is_dead_letter_written: false, is_finishing: false },
                )),
                (_, None) => {
                    free.push((first, AvailableRun { last, delivery_count: count, was_interrupted: 0 < count }))
                }
                (_, Some(..=0)) => {
                    free.push((first, AvailableRun { last, delivery_count: count, was_interrupted: false }))
                }
                (_, Some(time)) if time <= now.wall => due.push((time, first, last, count)),
                (_, Some(time)) => {
                    let wait =
                        u64::try_from(time.saturating_sub(now.wall)).unwrap_or(0).saturating_mul(1000).min(wait_max);
                    waiting.push((
                        first,
                        DelayedRun { last, until: now.monotonic.saturating_add(wait), delivery_count: count },
                    ));
                }
            }
            end = last + 1;
        }
        due.sort_unstable();
        let mut ready = ReadyQueue::default();
        for (time, first, last, count) in due {
            ready.push_retry(first, last, count, time, None);
        }
        InFlight {
            end,
            ready,
            available: RunMap::from_sorted(free.into_iter()),
            due_times: waiting.iter().map(|(first, waiting)| Reverse((waiting.until, *first))).collect(),
            delayed: RunMap::from_sorted(waiting.into_iter()),
            archiving: RunMap::from_sorted(dead.into_iter()),
            ..InFlight::default()
        }
    }

    /// Restores the stored failure reasons and crash exemptions, for the records that are still unfinished.
    pub(in crate::share) fn load_annotations(&mut self, notes: Vec<Annotation>) {
        for note in notes {
            if let Some((first, _)) = self.unfinished_from(note.first).filter(|(first, _)| *first <= note.last) {
                self.annotations.apply(Annotation { first, last: note.last.min(self.end - 1), ..note });
            }
        }
    }

    /// Returns the ranges that record `changes` in the state log. Ranges that lie entirely below `start` are left out.
    pub(in crate::share) fn ranges_of_changes(changes: &[StateChange], start: Offset) -> Vec<StateRange> {
        let mut snapshot_ranges: Vec<_> =
            changes.iter().map(StateChange::to_state_range).filter(|range| start <= range.last).collect();
        snapshot_ranges.sort_unstable_by_key(|range| range.first);
        merge_adjacent(snapshot_ranges)
    }

    /// Returns the ranges of a full snapshot.
    pub(in crate::share) fn snapshot_ranges(&self, now: ClockReading) -> Vec<StateRange> {
        let available = |first, last, count, not_before| StateRange {
            first,
            last,
            state: RecordState::Available,
            delivery_count: count,
            not_before,
        };
        let free = self.available.iter().chain(self.poison_suspects.iter());
        let free = free.map(|(first, free)| {
            available(first, free.last, free.delivery_count, (!free.was_interrupted).then_some(0))
        });
        let waiting = self.delayed.iter().map(|(first, run)| {
            let wait = i64::try_from(run.until.saturating_sub(now.monotonic) / 1000).unwrap_or(i64::MAX);
            available(first, run.last, run.delivery_count, Some(now.wall.saturating_add(wait).max(0)))
        });
        let ready = self
            .ready
            .runs()
            .iter()
            .map(|(first, run)| available(first, run.last, run.delivery_count, Some(run.due_at)));
        let blocked =
            self.keys.blocked().iter().map(|(first, run)| available(first, run.last, run.delivery_count, Some(0)));
        let held = self.acquired.iter().map(|(first, held)| available(first, held.last, held.delivery_count, None));
        let dead = self.archiving.iter().map(|(first, dead)| StateRange {
            state: RecordState::Archiving,
            ..available(first, dead.last, dead.delivery_count, None)
        });
        let mut unfinished: Vec<_> = free.chain(waiting).chain(ready).chain(blocked).chain(held).chain(dead).collect();
        unfinished.sort_unstable_by_key(|range| range.first);
        let (mut snapshot_ranges, mut next) = (Vec::with_capacity(unfinished.len()), self.start());
        let done = |first, last| StateRange { state: RecordState::Acknowledged, ..available(first, last, 0, None) };
        for range in unfinished {
            if next < range.first {
                snapshot_ranges.push(done(next, range.first - 1));
            }
            next = range.last + 1;
            // Records that were never delivered need no entry.
            if (range.delivery_count, range.state, range.not_before) != (0, RecordState::Available, Some(0)) {
                snapshot_ranges.push(range);
            }
        }
        if next < self.end {
            snapshot_ranges.push(done(next, self.end - 1));
        }
        merge_adjacent(snapshot_ranges)
    }
}

impl StateChange {
    fn to_state_range(&self) -> StateRange {
        let available = |part: &DeliveryRange, count, not_before| StateRange {
            first: part.first,
            last: part.last,
            state: RecordState::Available,
            delivery_count: count,
            not_before,
        };
        match self {
            StateChange::Acquired { part, count, .. } => available(part, *count, None),
            StateChange::DeliveryEnded { part, count, next } => {
                let done = |state| StateRange { state, ..available(part, *count, None) };
                match next {
                    NextState::Accepted => done(RecordState::Acknowledged),
                    NextState::Archived => done(RecordState::Archived),
                    NextState::Archiving => done(RecordState::Archiving),
                    NextState::Available => available(part, *count, Some(0)),
                    NextState::AvailableUncounted => available(part, count - 1, Some(0)),
                    NextState::Delayed { not_before, counts_as_attempt: counts, .. } => {
                        available(part, count - i16::from(!counts), Some(*not_before))
                    }
                }
            }
            StateChange::DeadLettered { first, last, count } => StateRange {
                first: *first,
                last: *last,
                state: RecordState::Archived,
                delivery_count: *count,
                not_before: None,
            },
        }
    }
}

/// Merges adjacent ranges that have the same state.
fn merge_adjacent(ranges: Vec<StateRange>) -> Vec<StateRange> {
    let mut joined: Vec<StateRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match joined.last_mut() {
            Some(last)
                if last.last + 1 == range.first
                    && *last == StateRange { first: last.first, last: last.last, ..range } =>
            {
                last.last = range.last;
            }
            _ => joined.push(range),
        }
    }
    joined
}
