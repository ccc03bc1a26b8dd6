//! Acquisition locks: which member and delivery own a record, and when the lock expires.

use super::runs::{Changing, Held};
use super::{InFlight, Micros};
#[cfg(feature = "server")]
use crate::share::run_map::Span;
use crate::types::Offset;

/// A range of the records that one delivery has acquired. Acknowledgements and renewals refer to such ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    /// The number of records. It is less than the width of the range if the offsets have gaps.
    pub(crate) len: i64,
    pub(crate) delivery: u64,
}

impl InFlight {
    /// Returns the runs of acquired records with their first offsets.
    pub(in crate::share) fn held(&self) -> impl Iterator<Item = (Offset, Held)> + '_ {
        self.held.iter()
    }

    /// Returns when the record at `offset` was acquired, or `None` if it is not acquired.
    pub(in crate::share) fn since(&self, offset: Offset) -> Option<Micros> {
        self.held.find(offset).map(|(_, held)| held.since)
    }

    /// Returns how many deliveries of acquired records count towards the delivery limit.
    pub(in crate::share) fn attempts_of_held(&self, part: Part) -> i16 {
        self.held.find(part.first).map_or(0, |(_, held)| self.attempts(part.first, part.last, held.count))
    }

    /// Returns the delivery and the key of an acquired record that a handler in this process is running.
    pub(in crate::share) fn handler(&self, offset: Offset) -> Option<(Held, Option<u64>)> {
        let (_, held) = self.held.find(offset).filter(|(_, held)| held.has_handler)?;
        Some((held, self.keys.key_of(offset)))
    }

    /// Returns whether all records in `part` are still acquired by its delivery and have no pending change.
    pub(in crate::share) fn is_held(&self, part: Part) -> bool {
        let from = self.held.find(part.first).map_or(part.first, |(first, _)| first);
        let own = self.held.within(from, part.last);
        let own = own.filter(|(_, held)| held.delivery == part.delivery && held.changing == Changing::Nothing);
        let len = own.map(|(first, held)| held.last.min(part.last) - first.max(part.first) + 1).sum::<i64>();
        0 < len && len == part.len
    }

    /// Returns `part` without the records below the start offset, which may have been deleted since the delivery.
    pub(in crate::share) fn rest_of(&self, part: Part) -> Part {
        let first = self.start();
        if first <= part.first {
            return part;
        }
        let own = self.held.within(first, part.last).filter(|(_, held)| held.delivery == part.delivery);
        Part { first, len: own.map(|(first, held)| held.last.min(part.last) - first + 1).sum(), ..part }
    }

    /// Returns the ranges that `member` has acquired, or those of all members for `None`. Ranges with a pending change
    /// are left out.
    pub(in crate::share) fn held_by(&self, member: Option<u32>) -> Vec<Part> {
        let held = self.held.iter().filter(|(_, held)| held.changing == Changing::Nothing);
        let held = held.filter(|(_, held)| member.is_none_or(|member| held.member == member));
        held.map(|(first, held)| part_of(first, held)).collect()
    }

    /// Returns the ranges that `member` has acquired from `first` to `last`, inclusive.
    #[cfg(feature = "server")]
    pub(in crate::share) fn held_within(
        &self,
        member: u32,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = Part> + '_ {
        let held = self.held.within(self.held.find(first).map_or(first, |(from, _)| from), last);
        let own = held.filter(move |(_, held)| held.member == member && held.changing == Changing::Nothing);
        own.map(move |(from, held)| part_of(from.max(first), held.up_to(held.last.min(last))))
    }

    /// Sets the lock expiry of `part` to `until`. Returns false if the records are no longer acquired by its delivery.
    pub(in crate::share) fn renew(&mut self, part: Part, until: Micros) -> bool {
        if !self.is_held(part) {
            return false;
        }
        self.cut_held(part.first);
        self.cut_held(part.last + 1);
        for first in self.own(part) {
            if let Some(held) = self.held.at(first) {
                self.locks.remove(&(held.until, first));
                held.until = until;
                self.locks.insert((until, first));
            }
        }
        true
    }

    /// Extends every acquisition lock by `by` microseconds.
    pub(in crate::share) fn extend_locks(&mut self, by: Micros) {
        for (until, first) in std::mem::take(&mut self.locks) {
            let later = until.saturating_add(by);
            if let Some(held) = self.held.at(first) {
                held.until = later;
            }
            self.locks.insert((later, first));
        }
    }

    /// Returns the ranges whose acquisition locks have expired.
    pub(in crate::share) fn expired(&self, now: Micros) -> Vec<Part> {
        let due = self.locks.iter().take_while(|(until, _)| *until <= now);
        due.filter_map(|(_, first)| Some(part_of(*first, self.held.find(*first)?.1))).collect()
    }

    /// Returns the first offset of each run within `part` that its delivery owns.
    pub(super) fn own(&self, part: Part) -> Vec<Offset> {
        let runs = self.held.within(part.first, part.last);
        runs.filter(|(_, held)| held.delivery == part.delivery).map(|(first, _)| first).collect()
    }

    pub(super) fn cut_held(&mut self, at: Offset) {
        if let Some((_, behind)) = self.held.cut(at)
            && behind.changing == Changing::Nothing
        {
            self.locks.insert((behind.until, at));
        }
    }
}

fn part_of(first: Offset, held: Held) -> Part {
    Part { first, last: held.last, len: held.last - first + 1, delivery: held.delivery }
}
