//! Records in somebody's hands: whose they are, and until when.

use super::runs::{Changing, Held};
use super::{InFlight, Micros};
#[cfg(feature = "server")]
use crate::share::spans::Span;
use crate::types::Offset;

/// Records of one delivery that end, or of which something else is said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) first: Offset,
    /// Inclusive.
    pub(crate) last: Offset,
    /// Number of records; there may be holes between them.
    pub(crate) len: i64,
    pub(crate) delivery: u64,
}

impl InFlight {
    /// What is in somebody's hands.
    pub(in crate::share) fn held(&self) -> impl Iterator<Item = (Offset, Held)> + '_ {
        self.held.iter()
    }

    /// When a record came into the hands in which it is.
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

    /// Whether all of these records are in the hands of their delivery, and nothing is being written of them.
    pub(in crate::share) fn is_held(&self, part: Part) -> bool {
        let from = self.held.find(part.first).map_or(part.first, |(first, _)| first);
        let own = self.held.within(from, part.last);
        let own = own.filter(|(_, held)| held.delivery == part.delivery && held.changing == Changing::Nothing);
        let len = own.map(|(first, held)| held.last.min(part.last) - first.max(part.first) + 1).sum::<i64>();
        0 < len && len == part.len
    }

    /// What is left of records whose first ones have been deleted.
    pub(in crate::share) fn rest_of(&self, part: Part) -> Part {
        let first = self.start();
        if first <= part.first {
            return part;
        }
        let own = self.held.within(first, part.last).filter(|(_, held)| held.delivery == part.delivery);
        Part { first, len: own.map(|(first, held)| held.last.min(part.last) - first + 1).sum(), ..part }
    }

    /// What a member has in its hands, or everybody.
    pub(in crate::share) fn held_by(&self, member: Option<u32>) -> Vec<Part> {
        let held = self.held.iter().filter(|(_, held)| held.changing == Changing::Nothing);
        let held = held.filter(|(_, held)| member.is_none_or(|member| held.member == member));
        held.map(|(first, held)| part_of(first, held)).collect()
    }

    /// What a member has in its hands of the records from `first` to `last`.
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

    /// Has the locks of records begin anew.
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

    /// Has all locks end later.
    pub(in crate::share) fn extend_locks(&mut self, by: Micros) {
        for (until, first) in std::mem::take(&mut self.locks) {
            let later = until.saturating_add(by);
            if let Some(held) = self.held.at(first) {
                held.until = later;
            }
            self.locks.insert((later, first));
        }
    }

    /// The deliveries whose locks have ended.
    pub(in crate::share) fn expired(&self, now: Micros) -> Vec<Part> {
        let due = self.locks.iter().take_while(|(until, _)| *until <= now);
        due.filter_map(|(_, first)| Some(part_of(*first, self.held.find(*first)?.1))).collect()
    }

    /// The runs of a delivery, by their first offsets.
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
