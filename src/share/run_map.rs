//! A run-length encoded map from offsets to values.

use std::collections::BTreeMap;

use crate::types::Offset;

/// A value that applies to a run of consecutive offsets, and stores the run's last offset.
pub(super) trait ConsecutiveOffsets: Clone {
    /// Returns the last offset of the run, inclusive.
    fn last(&self) -> Offset;

    fn with_last(self, last: Offset) -> Self;

    /// Returns whether two runs can be merged if they are adjacent.
    fn can_merge(&self, other: &Self) -> bool;
}

/// A run of offsets that all have the same value. Adjacent runs with equal values are merged.
#[derive(Clone, Debug)]
pub(super) struct ValueRun<T> {
    pub(super) last: Offset,
    pub(super) value: T,
}

impl<T: Clone + PartialEq> ConsecutiveOffsets for ValueRun<T> {
    fn last(&self) -> Offset {
        self.last
    }

    fn with_last(self, last: Offset) -> Self {
        ValueRun { last, ..self }
    }

    fn can_merge(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

/// A map of non-overlapping runs, keyed by their first offsets.
#[derive(Clone, Debug)]
pub(super) struct OffsetRunMap<T> {
    runs: BTreeMap<Offset, T>,
    /// The total number of offsets in all runs.
    offset_count: i64,
}

impl<T> Default for OffsetRunMap<T> {
    fn default() -> Self {
        OffsetRunMap { runs: BTreeMap::new(), offset_count: 0 }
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
        self.runs.first_key_value().map(|(first, run)| (*first, run.clone()))
    }

    pub(super) fn first_offset(&self) -> Option<Offset> {
        self.runs.first_key_value().map(|(first, _)| *first)
    }

    pub(super) fn last_offset(&self) -> Option<Offset> {
        self.runs.last_key_value().map(|(_, run)| run.last())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, T)> + '_ {
        self.runs.iter().map(|(first, run)| (*first, run.clone()))
    }

    /// Returns the run that contains `offset`, with its first offset.
    pub(super) fn find(&self, offset: Offset) -> Option<(Offset, T)> {
        // Most lookups are for the start of a run, and an exact search is cheaper than a range search.
        let (first, run) = self.runs.get_key_value(&offset).or_else(|| self.runs.range(..offset).next_back())?;
        (offset <= run.last()).then(|| (*first, run.clone()))
    }

    /// Returns the first and last offset of the first run that ends at or after `offset`.
    pub(super) fn first_range_from(&self, offset: Offset) -> Option<(Offset, Offset)> {
        let containing = self.find(offset).map(|(first, run)| (first, run.last()));
        containing.or_else(|| self.runs.range(offset..).next().map(|(first, run)| (*first, run.last())))
    }

    /// Returns the run that starts at `first` and ends at `last`.
    pub(super) fn get_exact(&self, first: Offset, last: Offset) -> Option<&T> {
        self.runs.get(&first).filter(|run| run.last() == last)
    }

    /// Returns the run that starts at `first`. The caller must not change its last offset.
    pub(super) fn get_mut(&mut self, first: Offset) -> Option<&mut T> {
        self.runs.get_mut(&first)
    }

    /// Returns the runs (offset ranges) whose first offset lies between `first` and `last`, inclusive. To include
    /// partly overlapping runs, [split](OffsetRunMap::split_at) at both ends first.
    pub(super) fn runs_starting_within(&self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, T)> + '_ {
        self.runs.range(first..=last).map(|(first, run)| (*first, run.clone()))
    }

    /// Like [`runs_starting_within`](OffsetRunMap::runs_starting_within). The caller must not change the last offset of
    /// a run.
    pub(super) fn runs_starting_within_mut(
        &mut self,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = (Offset, &mut T)> {
        self.runs.range_mut(first..=last).map(|(first, run)| (*first, run))
    }

    /// Returns the runs that contain any offset from `first` to `last`, inclusive, in descending order.
    pub(super) fn runs_overlapping(&self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, &T)> {
        self.runs.range(..=last).rev().take_while(move |(_, run)| first <= run.last()).map(|(first, run)| (*first, run))
    }

    /// Splits the run that spans `offset`, so that a new run starts there. Returns the new run.
    pub(super) fn split_at(&mut self, offset: Offset) -> Option<T> {
        let (_, run) = self.runs.range_mut(..offset).next_back().filter(|(_, run)| offset <= run.last())?;
        let tail = run.clone();
        *run = tail.clone().with_last(offset - 1);
        self.runs.insert(offset, tail.clone());
        Some(tail)
    }

    /// Builds a map from sorted runs. This is much faster and uses less memory than inserting them one at a time.
    pub(super) fn from_sorted(runs: impl Iterator<Item = (Offset, T)>) -> Self {
        let (mut joined, mut len): (Vec<(Offset, T)>, _) = (Vec::new(), 0);
        for (first, run) in runs {
            len += run.last() - first + 1;
            match joined.last_mut() {
                Some((_, previous)) if previous.last() + 1 == first && previous.can_merge(&run) => {
                    *previous = previous.clone().with_last(run.last());
                }
                _ => joined.push((first, run)),
            }
        }
        OffsetRunMap { runs: joined.into_iter().collect(), offset_count: len }
    }

    /// Returns whether all runs end before `offset`. Most runs are inserted in order, and this check saves them a
    /// search.
    fn all_runs_end_before(&self, offset: Offset) -> bool {
        self.runs.last_key_value().is_none_or(|(_, run)| run.last() < offset)
    }

    /// Inserts a run, and merges it with adjacent runs that have the same value.
    pub(super) fn insert(&mut self, mut first: Offset, mut run: T) {
        self.offset_count += run.last() - first + 1;
        let is_last = self.all_runs_end_before(first);
        let before = if is_last { self.runs.last_key_value() } else { self.runs.range(..first).next_back() };
        if let Some((before, previous)) = before
            && previous.last() + 1 == first
            && previous.can_merge(&run)
        {
            first = *before;
        }
        let after = run.last() + 1;
        if !is_last && let Some(next) = self.runs.get(&after).filter(|next| run.can_merge(next)).cloned() {
            self.runs.remove(&after);
            run = run.with_last(next.last());
        }
        self.runs.insert(first, run);
    }

    /// Removes and returns the run that starts at `first`.
    pub(super) fn remove(&mut self, first: Offset) -> Option<T> {
        let run = self.runs.remove(&first)?;
        self.offset_count -= run.last() - first + 1;
        Some(run)
    }

    fn remove_last(&mut self) -> Option<(Offset, T)> {
        let (first, run) = self.runs.pop_last()?;
        self.offset_count -= run.last() - first + 1;
        Some((first, run))
    }

    /// Removes the offsets from `first` to `last`, inclusive, and returns the removed runs.
    pub(super) fn remove_range(&mut self, first: Offset, last: Offset) -> Vec<(Offset, T)> {
        if self.all_runs_end_before(first) {
            return Vec::new();
        }
        if self.runs.last_key_value().is_some_and(|(only, run)| *only == first && run.last() <= last) {
            return self.remove_last().into_iter().collect(); // fast path: the last run often changes next
        }
        self.split_at(first);
        self.split_at(last.saturating_add(1));
        let firsts: Vec<_> = self.runs.range(first..=last).map(|(first, _)| *first).collect();
        firsts.into_iter().filter_map(|first| Some((first, self.remove(first)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_length_encoded_map_behaves_like_a_plain_map() {
        const END: Offset = 40;
        let mut seed: u64 = 1;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (seed >> 33) % end
        };
        for _ in 0..500 {
            let (mut runs, mut model) = (OffsetRunMap::default(), BTreeMap::new());
            for _ in 0..30 {
                let (first, kind) = (below(30).cast_signed(), below(3));
                let last = first + below(10).cast_signed();
                runs.remove_range(first, last);
                model.retain(|offset, _| *offset < first || last < *offset);
                if 0 < kind {
                    runs.insert(first, ValueRun { last, value: kind });
                    model.extend((first..=last).map(|offset| (offset, kind)));
                }
                let single = model.iter().map(|(offset, kind)| (*offset, ValueRun { last: *offset, value: *kind }));
                for runs in [&runs, &OffsetRunMap::from_sorted(single)] {
                    let found = (0..END).filter_map(|offset| Some((offset, runs.find(offset)?.1.value)));
                    assert!(found.eq(model.iter().map(|(offset, kind)| (*offset, *kind))), "{runs:?}, {model:?}");
                    assert_eq!(runs.offset_count(), model.len() as i64);
                }
            }
        }
    }
}
