//! Conversion between the in-memory state and the offset ranges that the state log stores.

use std::cmp::Reverse;

use super::ready::ReadyQueue;
use super::runs::{Dead, Free, Waiting};
use super::{Change, ClockReading, InFlight, Micros, Next, Part};
use crate::share::run_map::Spans;
use crate::share::state::annotations::Note;
use crate::share::state::record::{RecordState, StateRange};
use crate::types::Offset;

impl InFlight {
    /// Builds the state from stored `ranges`, which must be sorted. Offsets between the ranges are available. `wait_max` caps the remaining delay of any record.
    pub(in crate::share) fn load(start: Offset, ranges: &[StateRange], now: ClockReading, wait_max: Micros) -> Self {
        let (mut free, mut due, mut waiting, mut dead) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut end = start;
        for range in ranges.iter().filter(|range| start <= range.last) {
            let (first, last, count) = (range.first.max(start), range.last, range.count);
            if end < first {
                free.push((end, Free { last: first - 1, count: 0, was_cut: false }));
            }
            match (range.state, range.not_before) {
                (RecordState::Acknowledged | RecordState::Archived, _) => {}
                (RecordState::Archiving, _) => dead.push((first, Dead { last, count, is_sent: false, goes: false })),
                (_, None) => free.push((first, Free { last, count, was_cut: 0 < count })),
                (_, Some(..=0)) => free.push((first, Free { last, count, was_cut: false })),
                (_, Some(time)) if time <= now.wall => due.push((time, first, last, count)),
                (_, Some(time)) => {
                    let wait =
                        u64::try_from(time.saturating_sub(now.wall)).unwrap_or(0).saturating_mul(1000).min(wait_max);
                    waiting.push((first, Waiting { last, until: now.monotonic.saturating_add(wait), count }));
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
            free: Spans::in_order(free.into_iter()),
            times: waiting.iter().map(|(first, waiting)| Reverse((waiting.until, *first))).collect(),
            waiting: Spans::in_order(waiting.into_iter()),
            dead: Spans::in_order(dead.into_iter()),
            ..InFlight::default()
        }
    }

    /// Adds the stored annotations of the records that are unfinished.
    pub(in crate::share) fn load_notes(&mut self, notes: Vec<Note>) {
        for note in notes {
            if let Some((first, _)) = self.unfinished_from(note.first).filter(|(first, _)| *first <= note.last) {
                self.notes.apply(Note { first, last: note.last.min(self.end - 1), ..note });
            }
        }
    }

    /// Returns the ranges that record `changes` in the state log. Ranges that lie entirely below `start` are left out.
    pub(in crate::share) fn ranges_of(changes: &[Change], start: Offset) -> Vec<StateRange> {
        let mut ranges: Vec<_> = changes.iter().map(Change::range).filter(|range| start <= range.last).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        join(ranges)
    }

    /// Returns the ranges of a full snapshot.
    pub(in crate::share) fn ranges(&self, now: ClockReading) -> Vec<StateRange> {
        let available = |first, last, count, not_before| StateRange {
            first,
            last,
            state: RecordState::Available,
            count,
            not_before,
        };
        let free = self.free.iter().chain(self.suspects.iter());
        let free = free.map(|(first, free)| available(first, free.last, free.count, (!free.was_cut).then_some(0)));
        let waiting = self.waiting.iter().map(|(first, run)| {
            let wait = i64::try_from(run.until.saturating_sub(now.monotonic) / 1000).unwrap_or(i64::MAX);
            available(first, run.last, run.count, Some(now.wall.saturating_add(wait).max(0)))
        });
        let ready = self.ready.runs().iter().map(|(first, run)| available(first, run.last, run.count, Some(run.since)));
        let blocked = self.keys.blocked().iter().map(|(first, run)| available(first, run.last, run.count, Some(0)));
        let held = self.held.iter().map(|(first, held)| available(first, held.last, held.count, None));
        let dead = self.dead.iter().map(|(first, dead)| StateRange {
            state: RecordState::Archiving,
            ..available(first, dead.last, dead.count, None)
        });
        let mut unfinished: Vec<_> = free.chain(waiting).chain(ready).chain(blocked).chain(held).chain(dead).collect();
        unfinished.sort_unstable_by_key(|range| range.first);
        let (mut ranges, mut next) = (Vec::with_capacity(unfinished.len()), self.start());
        let done = |first, last| StateRange { state: RecordState::Acknowledged, ..available(first, last, 0, None) };
        for range in unfinished {
            if next < range.first {
                ranges.push(done(next, range.first - 1));
            }
            next = range.last + 1;
            // Records that were never delivered need no entry.
            if (range.count, range.state, range.not_before) != (0, RecordState::Available, Some(0)) {
                ranges.push(range);
            }
        }
        if next < self.end {
            ranges.push(done(next, self.end - 1));
        }
        join(ranges)
    }
}

impl Change {
    fn range(&self) -> StateRange {
        let available = |part: &Part, count, not_before| StateRange {
            first: part.first,
            last: part.last,
            state: RecordState::Available,
            count,
            not_before,
        };
        match self {
            Change::Begun { part, count, .. } => available(part, *count, None),
            Change::Ended { part, count, next } => {
                let done = |state| StateRange { state, ..available(part, *count, None) };
                match next {
                    Next::Accepted => done(RecordState::Acknowledged),
                    Next::Archived => done(RecordState::Archived),
                    Next::Dead => done(RecordState::Archiving),
                    Next::Free => available(part, *count, Some(0)),
                    Next::GivenBack => available(part, count - 1, Some(0)),
                    Next::Waits { not_before, counts, .. } => {
                        available(part, count - i16::from(!counts), Some(*not_before))
                    }
                }
            }
            Change::Buried { first, last, count } => {
                StateRange { first: *first, last: *last, state: RecordState::Archived, count: *count, not_before: None }
            }
        }
    }
}

/// Merges adjacent ranges that have the same state.
fn join(ranges: Vec<StateRange>) -> Vec<StateRange> {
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
