//! Sets of jobs, by the log and the offset at which they were first stored.

use std::ops::Range;

use crate::collections::SharedSort;
use crate::jobs::id::Source;
use crate::types::Offset;

/// Sorted ranges of offsets that do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::jobs) struct PositionSet(Vec<(Source, Range<Offset>)>);

impl FromIterator<(Source, Range<Offset>)> for PositionSet {
    fn from_iter<I: IntoIterator<Item = (Source, Range<Offset>)>>(ranges: I) -> Self {
        let mut set = PositionSet(ranges.into_iter().filter(|(_, range)| !range.is_empty()).collect());
        set.0.shared_sort_by_key(|(source, range)| (*source, range.start));
        set.close_gaps(0);
        set
    }
}

impl PositionSet {
    pub(in crate::jobs) fn iter(&self) -> impl ExactSizeIterator<Item = (Source, Range<Offset>)> + '_ {
        self.0.iter().cloned()
    }

    pub(super) fn contains(&self, (source, offset): (Source, Offset)) -> bool {
        let next = self.0.partition_point(|(other, range)| (*other, range.end) <= (source, offset));
        self.0.get(next).is_some_and(|(other, range)| *other == source && range.start <= offset)
    }

    /// Adds positions until the set has at most `count` gaps, starting with the smallest ones.
    pub(super) fn widen_to(&mut self, count: usize) {
        let neighbours = self.iter().zip(self.iter().skip(1)).filter(|(a, b)| a.0 == b.0);
        let mut gaps: Vec<_> = neighbours.map(|(a, b)| b.1.start.saturating_sub(a.1.end)).collect();
        gaps.shared_sort();
        self.close_gaps(gaps.into_iter().nth_back(count).unwrap_or(0));
    }

    /// Returns the `count` longest ranges.
    pub(super) fn longest(mut self, count: usize) -> Self {
        self.0.shared_sort_by_key(|(_, range)| range.start.saturating_sub(range.end));
        self.iter().take(count).collect()
    }

    fn close_gaps(&mut self, len_max: Offset) {
        self.0.dedup_by(|(source, next), (other, range)| {
            let is_near = source == other && next.start.saturating_sub(range.end) <= len_max;
            range.end = if is_near { range.end.max(next.end) } else { range.end };
            is_near
        });
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_drop_the_shortest_ranges_or_close_the_smallest_gaps_of_one_source() {
        let mut set =
            PositionSet::from_iter([(1, 21..30), (0, 20..21), (0, 2..5), (0, 0..2), (0, 3..4), (0, 6..8), (2, 7..7)]);
        assert!((0..30).filter(|offset| set.contains((0, *offset))).eq([0, 1, 2, 3, 4, 6, 7, 20]));
        assert_eq!(set.clone().longest(2).0, [(0, 0..5), (1, 21..30)]);
        set.widen_to(1);
        assert_eq!(set.0, [(0, 0..8), (0, 20..21), (1, 21..30)]);
    }
}
