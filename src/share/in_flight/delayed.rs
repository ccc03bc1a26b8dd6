//! The records that wait for a time, by offset and by due time.
//!
//! A queue can have millions of them, so the index by time does not list each one. It divides the offsets into sections of a few
//! dozen runs, and lists the earliest run of each.

use super::runs::{DelayedOffsetRun, DueTime};
use crate::cap::Cap;
use crate::collections::{SortedMap, SortedSet};
use crate::share::run_map::OffsetRunMap;
use crate::types::Offset;

/// The number of runs with which a section starts. It is divided when it has grown by a third.
const SECTION_RUNS: Cap<usize> = Cap::new(48, 2);

#[derive(Clone, Debug, Default)]
pub(super) struct DelayedRuns {
    runs: OffsetRunMap<DelayedOffsetRun>,
    /// The sections by their lowest offset. A run belongs to the section of its first offset.
    sections: SortedMap<Offset, Section>,
    /// The [`earliest`](Section::earliest) run of each section.
    earliest_runs: SortedSet<(DueTime, Offset)>,
}

#[derive(Clone, Copy, Debug)]
struct Section {
    /// The due time and the first offset of the run that is due first.
    earliest: (DueTime, Offset),
    /// An estimate of the number of runs.
    run_count: usize,
}

impl DelayedRuns {
    /// Indexes `runs` in one pass.
    pub(super) fn new(runs: OffsetRunMap<DelayedOffsetRun>) -> Self {
        let mut delayed = DelayedRuns { runs, ..DelayedRuns::default() };
        delayed.add_sections(Offset::MIN, Offset::MAX);
        delayed
    }

    pub(super) fn runs(&self) -> &OffsetRunMap<DelayedOffsetRun> {
        &self.runs
    }

    /// Returns the due time and the first offset of the run that is due first.
    pub(super) fn earliest(&self) -> Option<(DueTime, Offset)> {
        self.earliest_runs.first().copied()
    }

    pub(super) fn insert(&mut self, first: Offset, run: DelayedOffsetRun) {
        self.runs.insert(first, run);
        self.index((run.due, first));
    }

    /// Removes and returns the run that starts at `first`.
    pub(super) fn remove(&mut self, first: Offset) -> Option<DelayedOffsetRun> {
        let run = self.runs.remove(first)?;
        self.unindex(first);
        Some(run)
    }

    /// Removes the offsets from `first` to `last`, inclusive, and returns the removed runs.
    pub(super) fn remove_range(&mut self, first: Offset, last: Offset) -> Vec<(Offset, DelayedOffsetRun)> {
        for offset in [first, last.saturating_add(1)] {
            if let Some(tail) = self.runs.split_at(offset) {
                self.index((tail.due, offset));
            }
        }
        let removed = self.runs.remove_range(first, last);
        removed.iter().for_each(|(first, _)| self.unindex(*first));
        removed
    }

    fn index(&mut self, run: (DueTime, Offset)) {
        let Some((&start, section)) = self.sections.floor_mut(&run.1) else {
            return self.add_section(Offset::MIN, Section { earliest: run, run_count: 1 });
        };
        section.run_count += 1;
        if run < section.earliest {
            self.earliest_runs.remove(&std::mem::replace(&mut section.earliest, run));
            self.earliest_runs.insert(run);
        }
        if SECTION_RUNS.get() * 4 / 3 < section.run_count {
            self.rebuild_section(start);
        }
    }

    fn unindex(&mut self, first: Offset) {
        match self.sections.floor_mut(&first) {
            Some((&start, section)) if section.earliest.1 == first => self.rebuild_section(start),
            Some((_, section)) => section.run_count = section.run_count.saturating_sub(1),
            None => {}
        }
    }

    fn add_section(&mut self, start: Offset, section: Section) {
        self.sections.insert(start, section);
        self.earliest_runs.insert(section.earliest);
    }

    /// Replaces the section at `start` with as many as its runs need.
    fn rebuild_section(&mut self, start: Offset) {
        let Some(old) = self.sections.remove(&start) else { return };
        self.earliest_runs.remove(&old.earliest);
        let last = self.sections.range(start..).next().map_or(Offset::MAX, |(next, _)| next - 1);
        self.add_sections(start, last);
    }

    fn add_sections(&mut self, mut start: Offset, last: Offset) {
        loop {
            let mut runs = self.runs.runs_starting_within(start, last).map(|(first, run)| (run.due, first));
            let mut run_count = 0;
            let Some(earliest) = runs.by_ref().take(SECTION_RUNS.get()).inspect(|_| run_count += 1).min() else {
                return;
            };
            let next = runs.next();
            drop(runs);
            self.add_section(start, Section { earliest, run_count });
            let Some((_, first)) = next else { return };
            start = first;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earliest_run_is_found_after_any_change() {
        let mut seed: u64 = 1;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            ((seed >> 33) % end).cast_signed()
        };
        let mut delayed = DelayedRuns::default();
        for step in 0..20_000 {
            let first = below(3000);
            let last = first + if below(300) == 0 { below(500) } else { below(3) };
            delayed.remove_range(first, last);
            if step % 3000 == 2999 {
                delayed = DelayedRuns::new(delayed.runs);
            }
            match (below(4), delayed.earliest()) {
                (0, Some((_, first))) => assert!(delayed.remove(first).is_some()),
                _ => delayed.insert(first, DelayedOffsetRun { last, due: step + below(5000), delivery_count: 1 }),
            }
            assert_eq!(delayed.earliest(), delayed.runs.iter().map(|(first, run)| (run.due, first)).min());
        }
        assert!((2..delayed.runs.run_count() / 4).contains(&delayed.sections.len()));
    }
}
