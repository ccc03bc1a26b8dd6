//! Maps from offsets to what holds for all records from there to a last one.

use std::collections::BTreeMap;

use crate::types::Offset;

/// What holds for a run of records.
pub(super) trait Span: Clone {
    /// The last of them, inclusive.
    fn last(&self) -> Offset;

    fn up_to(self, last: Offset) -> Self;

    /// Whether both can be one, if they follow each other.
    fn joins(&self, other: &Self) -> bool;
}

/// Runs by their first offset, which do not overlap.
#[derive(Clone, Debug)]
pub(super) struct Spans<T> {
    runs: BTreeMap<Offset, T>,
    /// Records in all of them.
    len: i64,
}

impl<T> Default for Spans<T> {
    fn default() -> Self {
        Spans { runs: BTreeMap::new(), len: 0 }
    }
}

impl<T: Span> Spans<T> {
    /// Number of records.
    pub(super) fn len(&self) -> i64 {
        self.len
    }

    /// Number of runs.
    pub(super) fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn first(&self) -> Option<(Offset, T)> {
        self.runs.first_key_value().map(|(first, run)| (*first, run.clone()))
    }

    pub(super) fn last(&self) -> Option<(Offset, T)> {
        self.runs.last_key_value().map(|(first, run)| (*first, run.clone()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, T)> + '_ {
        self.runs.iter().map(|(first, run)| (*first, run.clone()))
    }

    /// The run that `offset` is in.
    pub(super) fn find(&self, offset: Offset) -> Option<(Offset, T)> {
        let (first, run) = self.runs.range(..=offset).next_back()?;
        (offset <= run.last()).then(|| (*first, run.clone()))
    }

    /// The first run that has something from `offset` on.
    pub(super) fn next_from(&self, offset: Offset) -> Option<(Offset, T)> {
        self.find(offset).or_else(|| self.runs.range(offset..).next().map(|(first, run)| (*first, run.clone())))
    }

    /// The run that begins at `first`, to be changed in everything but its length.
    pub(super) fn at(&mut self, first: Offset) -> Option<&mut T> {
        self.runs.get_mut(&first)
    }

    /// The runs that begin within these offsets: all of them, where [`cut`](Spans::cut) was called at both ends.
    pub(super) fn within(&self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, T)> + '_ {
        self.runs.range(first..=last).map(|(first, run)| (*first, run.clone()))
    }

    /// Has a run begin at `at`, if one goes over it. Returns the part before and the new one behind.
    pub(super) fn cut(&mut self, at: Offset) -> Option<(Offset, T)> {
        let (first, run) = self.runs.range_mut(..at).next_back().filter(|(_, run)| at <= run.last())?;
        let (first, behind) = (*first, run.clone());
        *run = behind.clone().up_to(at - 1);
        self.runs.insert(at, behind.clone());
        Some((first, behind))
    }

    /// Of runs that come in order: much faster, and in less memory, than one after the other.
    pub(super) fn in_order(runs: impl Iterator<Item = (Offset, T)>) -> Self {
        let (mut joined, mut len): (Vec<(Offset, T)>, _) = (Vec::new(), 0);
        for (first, run) in runs {
            len += run.last() - first + 1;
            match joined.last_mut() {
                Some((_, former)) if former.last() + 1 == first && former.joins(&run) => {
                    *former = former.clone().up_to(run.last());
                }
                _ => joined.push((first, run)),
            }
        }
        Spans { runs: joined.into_iter().collect(), len }
    }

    /// Whether nothing is at `offset` or behind it. Most runs come in their order: they need no search.
    fn all_before(&self, offset: Offset) -> bool {
        self.runs.last_key_value().is_none_or(|(_, run)| run.last() < offset)
    }

    /// Adds a run, and joins it with its neighbours where that changes nothing.
    pub(super) fn insert(&mut self, mut first: Offset, mut run: T) {
        self.len += run.last() - first + 1;
        let is_last = self.all_before(first);
        let before = if is_last { self.runs.last_key_value() } else { self.runs.range(..first).next_back() };
        if let Some((before, former)) = before
            && former.last() + 1 == first
            && former.joins(&run)
        {
            first = *before;
        }
        let behind = run.last() + 1;
        if !is_last && let Some(next) = self.runs.get(&behind).filter(|next| run.joins(next)).cloned() {
            self.runs.remove(&behind);
            run = run.up_to(next.last());
        }
        self.runs.insert(first, run);
    }

    /// Takes out the run that begins at `first`.
    pub(super) fn remove(&mut self, first: Offset) -> Option<T> {
        let run = self.runs.remove(&first)?;
        self.len -= run.last() - first + 1;
        Some(run)
    }

    fn remove_last(&mut self) -> Option<(Offset, T)> {
        let (first, run) = self.runs.pop_last()?;
        self.len -= run.last() - first + 1;
        Some((first, run))
    }

    /// Takes out what lies within these offsets.
    pub(super) fn take(&mut self, first: Offset, last: Offset) -> Vec<(Offset, T)> {
        if self.all_before(first) {
            return Vec::new();
        }
        if self.runs.last_key_value().is_some_and(|(only, run)| *only == first && run.last() <= last) {
            return self.remove_last().into_iter().collect(); // what was said last is often what changes next
        }
        self.cut(first);
        self.cut(last.saturating_add(1));
        let firsts: Vec<_> = self.runs.range(first..=last).map(|(first, _)| *first).collect();
        firsts.into_iter().filter_map(|first| Some((first, self.remove(first)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug)]
    struct Run {
        last: Offset,
        kind: u64,
    }

    impl Span for Run {
        fn last(&self) -> Offset {
            self.last
        }

        fn up_to(self, last: Offset) -> Self {
            Run { last, ..self }
        }

        fn joins(&self, other: &Self) -> bool {
            self.kind == other.kind
        }
    }

    #[test]
    fn runs_say_what_was_last_said_of_each_offset() {
        const END: Offset = 40;
        let mut seed: u64 = 1;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (seed >> 33) % end
        };
        for _ in 0..500 {
            let (mut runs, mut model) = (Spans::default(), BTreeMap::new());
            for _ in 0..30 {
                let (first, kind) = (below(30).cast_signed(), below(3));
                let last = first + below(10).cast_signed();
                runs.take(first, last);
                model.retain(|offset, _| *offset < first || last < *offset);
                if 0 < kind {
                    runs.insert(first, Run { last, kind });
                    model.extend((first..=last).map(|offset| (offset, kind)));
                }
                let single = model.iter().map(|(offset, kind)| (*offset, Run { last: *offset, kind: *kind }));
                for runs in [&runs, &Spans::in_order(single)] {
                    let found = (0..END).filter_map(|offset| Some((offset, runs.find(offset)?.1.kind)));
                    assert!(found.eq(model.iter().map(|(offset, kind)| (*offset, *kind))), "{runs:?}, {model:?}");
                    assert_eq!(runs.len(), model.len() as i64);
                }
            }
        }
    }
}
