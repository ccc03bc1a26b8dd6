//! A run-length encoded map from offsets to values.

mod chunks;

use std::ops::Range;

use self::chunks::{Chunks, Position};
use crate::types::Offset;

/// A value that applies to a run of consecutive offsets, and stores the run's last offset.
pub(super) trait ConsecutiveOffsets: Clone {
    /// Returns the last offset of the run, inclusive.
    fn last(&self) -> Offset;

    fn with_last(self, last: Offset) -> Self;

    /// Returns whether two runs can be merged if they are adjacent.
    fn can_merge(&self, _other: &Self) -> bool {
        false
    }
}

/// Implements [`ConsecutiveOffsets`] for a struct with a field `last`. Adjacent runs are merged if the listed fields are equal, and
/// never if there is no list.
macro_rules! consecutive_offsets {
    ($run:ident $(<$value:ident>)? $(, merged_by($($field:ident),+))?) => {
        impl$(<$value: Clone + PartialEq>)? $crate::share::run_map::ConsecutiveOffsets for $run$(<$value>)? {
            fn last(&self) -> Offset {
                self.last
            }

            fn with_last(self, last: Offset) -> Self {
                Self { last, ..self }
            }

            $(fn can_merge(&self, other: &Self) -> bool {
                $(self.$field == other.$field)&&+
            })?
        }
    };
}
pub(super) use consecutive_offsets;

/// A run of offsets that all have the same value. Adjacent runs with equal values are merged.
#[derive(Clone, Debug)]
pub(super) struct ValueRun<T> {
    pub(super) last: Offset,
    pub(super) value: T,
}

consecutive_offsets!(ValueRun<T>, merged_by(value));

/// A map of non-overlapping runs, keyed by their first offsets.
#[derive(Clone, Debug)]
pub(super) struct OffsetRunMap<T> {
    runs: Chunks<(Offset, T)>,
    /// The total number of offsets in all runs.
    offset_count: i64,
}

impl<T> Default for OffsetRunMap<T> {
    fn default() -> Self {
        OffsetRunMap { runs: Chunks::default(), offset_count: 0 }
    }
}

impl<T: ConsecutiveOffsets> OffsetRunMap<T> {
    /// Returns the total number of offsets in all runs.
    pub(super) fn offset_count(&self) -> i64 {
        self.offset_count
    }

    pub(super) fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn first(&self) -> Option<(Offset, T)> {
        self.runs.first().cloned()
    }

    pub(super) fn first_offset(&self) -> Option<Offset> {
        self.runs.first().map(|(first, _)| *first)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, T)> + '_ {
        self.runs.iter_from(Position::FIRST).cloned()
    }

    /// Returns the position of the first run that ends at or after `offset`.
    fn position_from(&self, offset: Offset) -> Position {
        self.runs.partition_point(|(_, run)| run.last() < offset)
    }

    /// Returns the run that contains `offset`, with its first offset.
    pub(super) fn find(&self, offset: Offset) -> Option<(Offset, T)> {
        self.runs.get(self.position_from(offset)).filter(|(first, _)| *first <= offset).cloned()
    }

    /// Returns the first and last offset of the first run that ends at or after `offset`.
    pub(super) fn first_range_from(&self, offset: Offset) -> Option<(Offset, Offset)> {
        self.runs.get(self.position_from(offset)).map(|(first, run)| (*first, run.last()))
    }

    /// Returns the run that starts at `first` and ends at `last`.
    pub(super) fn get_exact(&self, first: Offset, last: Offset) -> Option<&T> {
        let (found, run) = self.runs.get(self.position_from(first))?;
        (*found == first && run.last() == last).then_some(run)
    }

    /// Returns the run that starts at `first`. The caller must not change its last offset.
    pub(super) fn get_mut(&mut self, first: Offset) -> Option<&mut T> {
        let (found, run) = self.runs.get_mut(self.position_from(first))?;
        (*found == first).then_some(run)
    }

    /// Returns the runs (offset ranges) whose first offset lies between `first` and `last`, inclusive. To include
    /// partly overlapping runs, [split](OffsetRunMap::split_at) at both ends first.
    pub(super) fn runs_starting_within(&self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, T)> + '_ {
        let start = self.runs.partition_point(|(other, _)| *other < first);
        self.runs.iter_from(start).take_while(move |(other, _)| *other <= last).cloned()
    }

    /// Like [`runs_starting_within`](OffsetRunMap::runs_starting_within). The caller must not change the last offset of
    /// a run.
    pub(super) fn runs_starting_within_mut(
        &mut self,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = (Offset, &mut T)> {
        let start = self.runs.partition_point(|(other, _)| *other < first);
        self.runs.iter_mut_from(start).map_while(move |(other, run)| (*other <= last).then_some((*other, run)))
    }

    /// Returns the runs that contain any offset from `first` to `last`, inclusive.
    pub(super) fn runs_overlapping(&self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, &T)> {
        self.runs
            .iter_from(self.position_from(first))
            .map_while(move |(other, run)| (*other <= last).then_some((*other, run)))
    }

    /// Returns the parts of the runs that lie within `offsets`.
    pub(super) fn clipped_to(&self, offsets: &Range<Offset>) -> impl Iterator<Item = (Offset, T)> + use<'_, T> {
        let (start, last) = (offsets.start, offsets.end - 1);
        let runs = self.runs_overlapping(start, last).take_while(move |_| start <= last);
        runs.map(move |(first, run)| (first.max(start), run.clone().with_last(run.last().min(last))))
    }

    /// Adds the parts of the runs that lie within `offsets` to `ranges`.
    pub(super) fn list_ranges(&self, offsets: &Range<Offset>, ranges: &mut Vec<Range<Offset>>) {
        ranges.extend(self.clipped_to(offsets).map(|(first, run)| first..run.last() + 1));
    }

    /// Returns the end of the longest range from `start` that has at most `count` runs, which must be at least 1.
    pub(super) fn end_of_runs_from(&self, start: Offset, count: usize) -> Offset {
        self.runs.iter_from(self.position_from(start)).nth(count).map_or(Offset::MAX, |(first, _)| *first)
    }

    /// Splits the run that spans `offset`, so that a new run starts there. Returns the new run.
    pub(super) fn split_at(&mut self, offset: Offset) -> Option<T> {
        let position = self.position_from(offset);
        let (first, tail) = self.runs.get_mut(position).filter(|(first, _)| *first < offset)?;
        let (head_first, tail) = (std::mem::replace(first, offset), tail.clone());
        self.runs.insert(position, (head_first, tail.clone().with_last(offset - 1)));
        Some(tail)
    }

    /// Inserts a run, and merges it with adjacent runs that have the same value.
    pub(super) fn insert(&mut self, first: Offset, mut run: T) {
        self.offset_count += run.last() - first + 1;
        let mut position = self.position_from(first);
        if let Some((_, next)) =
            self.runs.get(position).filter(|(at, next)| run.last() + 1 == *at && run.can_merge(next))
        {
            run = run.with_last(next.last());
            self.runs.remove(position);
            position = self.position_from(first);
        }
        let previous = self.runs.before_mut(position);
        match previous.filter(|(_, previous)| previous.last() + 1 == first && previous.can_merge(&run)) {
            Some((_, previous)) => *previous = run,
            None => self.runs.insert(position, (first, run)),
        }
    }

    /// Sets the offsets of a run, whatever they were. It is fastest for the runs that a replay has: those after all others, and those
    /// that replace exactly one.
    pub(super) fn overwrite(&mut self, first: Offset, run: T) {
        let last = run.last();
        if self
            .runs
            .last_mut()
            .is_none_or(|(_, end)| end.last() + 1 < first || end.last() < first && !end.can_merge(&run))
        {
            self.offset_count += last - first + 1;
            return self.runs.push((first, run));
        }
        let position = self.position_from(first);
        let has_equal_neighbor = self.runs.before_mut(position).is_some_and(|(_, other)| other.can_merge(&run))
            || self.runs.iter_from(position).nth(1).is_some_and(|(_, other)| other.can_merge(&run));
        match self.runs.get_mut(position) {
            Some((start, old)) if (*start, old.last()) == (first, last) && !has_equal_neighbor => *old = run,
            _ => {
                self.remove_range(first, last);
                self.insert(first, run);
            }
        }
    }

    /// Removes and returns the run that starts at `first`.
    pub(super) fn remove(&mut self, first: Offset) -> Option<T> {
        let position = self.position_from(first);
        self.runs.get(position).filter(|(found, _)| *found == first)?;
        let (_, run) = self.runs.remove(position)?;
        self.offset_count -= run.last() - first + 1;
        Some(run)
    }

    /// Removes the offsets from `first` to `last`, inclusive, and returns the removed runs.
    pub(super) fn remove_range(&mut self, first: Offset, last: Offset) -> Vec<(Offset, T)> {
        if self.runs.len() == 0 { Vec::new() } else { self.remove_range_of_some(first, last) }
    }

    fn remove_range_of_some(&mut self, first: Offset, last: Offset) -> Vec<(Offset, T)> {
        let mut removed = Vec::new();
        while let Some((start, end)) = self.first_range_from(first).filter(|(start, _)| first.max(*start) <= last) {
            if start < first {
                self.split_at(first);
            }
            if last < end {
                self.split_at(last + 1);
            }
            removed.extend(self.remove(first.max(start)).map(|run| (first.max(start), run)));
            if last <= end {
                break;
            }
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn run_length_encoded_map_behaves_like_a_plain_map() {
        let mut seed: u64 = 1;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            ((seed >> 33) % end).cast_signed()
        };
        // The second size has several chunks.
        for (rounds, steps, offsets, len_max) in [(500, 30, 30, 10), (2, 1000, 700, 3)] {
            for _ in 0..rounds {
                let (mut runs, mut model) = (OffsetRunMap::default(), BTreeMap::new());
                for _ in 0..steps {
                    let (first, kind) = (below(offsets), below(3));
                    let last = first + if below(100) == 0 { below(offsets / 3) } else { below(len_max) };
                    let is_overwritten = 0 < kind && below(2) == 0;
                    match is_overwritten {
                        true => runs.overwrite(first, ValueRun { last, value: kind }),
                        false => _ = runs.remove_range(first, last),
                    }
                    model.retain(|offset, _| *offset < first || last < *offset);
                    if 0 < kind {
                        if !is_overwritten {
                            runs.insert(first, ValueRun { last, value: kind });
                        }
                        model.extend((first..=last).map(|offset| (offset, kind)));
                    }
                    let single = model.iter().map(|(offset, kind)| (*offset, ValueRun { last: *offset, value: *kind }));
                    let mut rebuilt = OffsetRunMap::default();
                    single.for_each(|(first, run)| rebuilt.insert(first, run));
                    assert_eq!(runs.run_count(), rebuilt.run_count());
                    for runs in [&runs, &rebuilt] {
                        let found =
                            (0..2 * offsets as Offset).filter_map(|offset| Some((offset, runs.find(offset)?.1.value)));
                        assert!(found.eq(model.iter().map(|(offset, kind)| (*offset, *kind))), "{runs:?}, {model:?}");
                        assert_eq!(runs.offset_count(), model.len() as i64);
                    }
                    let window = first / 2..last;
                    let clipped = runs.clipped_to(&window).flat_map(|(first, run)| first..=run.last);
                    assert!(clipped.eq(model.range(window).map(|(offset, _)| *offset)));
                }
            }
        }
    }
}
