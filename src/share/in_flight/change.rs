//! Persistent state changes. Each is first marked as pending, and takes effect once it is written to the state log.

use super::runs::{Changing, Dead, Free, Held, Waiting};
use super::{InFlight, Micros, Part};
use crate::types::{Offset, Timestamp};

/// The state that records enter when their delivery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) enum Next {
    Accepted,
    /// Rejected or out of attempts, in a group without a dead-letter topic.
    Archived,
    Dead,
    /// Available again. The delivery counts towards the delivery limit.
    Free,
    /// Available again. The delivery does not count towards the delivery limit.
    GivenBack,
    /// Available again after a delay. `not_before` is the wall-clock due time that the state log stores.
    Waits {
        until: Micros,
        not_before: Timestamp,
        counts: bool,
    },
}

impl Next {
    /// Returns whether a record in this state is finished.
    pub(in crate::share) fn is_end(self) -> bool {
        matches!(self, Next::Accepted | Next::Archived)
    }
}

/// A state change that must be written to the state log.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) enum Change {
    Begun { part: Part, count: i16, was_cut: bool },
    Ended { part: Part, count: i16, next: Next },
    Buried { first: Offset, last: Offset, count: i16 },
}

impl InFlight {
    /// Marks the end of a delivery as pending, and returns the change to write. Returns `None` and changes nothing
    /// unless all records in `part` are still acquired by that delivery.
    pub(in crate::share) fn end_delivery(&mut self, part: Part, next: impl FnOnce(&Held) -> Next) -> Option<Change> {
        if !self.is_held(part) {
            return None;
        }
        self.cut_held(part.first);
        self.cut_held(part.last + 1);
        let runs = self.own(part);
        let next = next(&self.held.find(*runs.first()?)?.1);
        let changing = if next.is_end() { Changing::Goes } else { Changing::Stays };
        let mut count = 0;
        for first in runs {
            if let Some(held) = self.held.at(first) {
                held.changing = changing;
                held.has_handler = false;
                count = held.count;
                self.locks.remove(&(held.until, first));
            }
        }
        self.leaving += if changing == Changing::Goes { part.len } else { 0 };
        Some(Change::Ended { part, count, next })
    }

    /// Returns the next run of at most `max` archiving records: first offset, last offset, delivery count, and whether
    /// their dead letters are already written.
    pub(in crate::share) fn to_bury(&self, max: i64) -> Option<(Offset, Offset, i16, bool)> {
        let (first, dead) = self.dead.iter().find(|(_, dead)| !dead.goes)?;
        Some((first, dead.last.min(first + max - 1), dead.count, dead.is_sent))
    }

    /// Marks records whose dead letters are durable as pending archival, and returns the change to write.
    pub(in crate::share) fn bury(&mut self, first: Offset, last: Offset) -> Option<Change> {
        let mut count = None;
        for (first, dead) in self.dead.take(first, last) {
            self.leaving += dead.last - first + 1;
            count = Some(dead.count);
            self.dead.insert(first, Dead { is_sent: true, goes: true, ..dead });
        }
        count.map(|count| Change::Buried { first, last, count })
    }

    /// Applies a pending change if it was written, and rolls it back otherwise. Returns whether records have become
    /// available.
    pub(in crate::share) fn written(&mut self, change: &Change, is_written: bool) -> bool {
        match *change {
            Change::Begun { part, .. } if is_written => {
                for first in self.own(part) {
                    if let Some(held) = self.held.at(first) {
                        held.changing = Changing::Nothing;
                        self.locks.insert((held.until, first));
                    }
                }
                false
            }
            Change::Begun { part, count, was_cut } => {
                for first in self.own(part) {
                    if let Some(held) = self.held.remove(first) {
                        let list = if held.is_suspect { &mut self.suspects } else { &mut self.free };
                        list.insert(first, Free { last: held.last, count: count - 1, was_cut });
                    }
                }
                true
            }
            Change::Ended { part, next, .. } => {
                let mut frees = false;
                for first in self.own(part) {
                    let len = self.held.find(first).map_or(0, |(_, held)| held.last - first + 1);
                    self.leaving -= if next.is_end() { len } else { 0 };
                    if is_written {
                        frees |= self.held.remove(first).is_some_and(|held| self.become_next(first, held, next));
                    } else if let Some(held) = self.held.at(first) {
                        held.changing = Changing::Nothing;
                        self.locks.insert((held.until, first));
                    }
                }
                frees
            }
            Change::Buried { first, last, .. } => {
                let mut frees = false;
                for (first, dead) in self.dead.take(first, last) {
                    self.leaving -= dead.last - first + 1;
                    if is_written {
                        frees |= self.finish(first, dead.last);
                    } else {
                        self.dead.insert(first, Dead { goes: false, ..dead });
                    }
                }
                frees
            }
        }
    }

    fn become_next(&mut self, first: Offset, held: Held, next: Next) -> bool {
        let (last, count) = (held.last, held.count);
        match next {
            Next::Accepted | Next::Archived => self.finish(first, last),
            Next::Dead => {
                self.dead.insert(first, Dead { last, count, is_sent: false, goes: false });
                false
            }
            Next::Free => {
                self.free.insert(first, Free { last, count, was_cut: false });
                true
            }
            Next::GivenBack => {
                self.free.insert(first, Free { last, count: count - 1, was_cut: false });
                true
            }
            Next::Waits { until, counts, .. } => {
                self.wait(first, Waiting { last, until, count: count - i16::from(!counts) });
                false
            }
        }
    }
}
