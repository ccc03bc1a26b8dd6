//! Changes that must survive: each is marked first, and takes effect when it has been written.

use super::runs::{Changing, Dead, Free, Held, Waiting};
use super::{InFlight, Micros, Part};
use crate::types::{Offset, Timestamp};

/// What becomes of records whose delivery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) enum Next {
    Accepted,
    /// Given up, and nobody wants a dead letter.
    Archived,
    Dead,
    /// Free, with the same number of deliveries.
    Free,
    /// Free, and the delivery does not count.
    GivenBack,
    /// Free at a later time, which the log has to know as well.
    Waits {
        until: Micros,
        not_before: Timestamp,
        counts: bool,
    },
}

impl Next {
    /// Whether the record is done then.
    pub(in crate::share) fn is_end(self) -> bool {
        matches!(self, Next::Accepted | Next::Archived)
    }
}

/// A change that is to be written.
#[derive(Clone, Copy, Debug)]
pub(in crate::share) enum Change {
    Begun { part: Part, count: i16, was_cut: bool },
    Ended { part: Part, count: i16, next: Next },
    Buried { first: Offset, last: Offset, count: i16 },
}

impl InFlight {
    /// Marks records as ending. `None`, without effect, unless all of them are in the hands of this delivery. Those below the start
    /// are done, whatever was said of them.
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

    /// Records on their way to the dead-letter topic, at most `max` of them: first, last, deliveries, and whether they are there.
    pub(in crate::share) fn to_bury(&self, max: i64) -> Option<(Offset, Offset, i16, bool)> {
        let (first, dead) = self.dead.iter().find(|(_, dead)| !dead.goes)?;
        Some((first, dead.last.min(first + max - 1), dead.count, dead.is_sent))
    }

    /// The dead letters are there, which is to be written.
    pub(in crate::share) fn bury(&mut self, first: Offset, last: Offset) -> Option<Change> {
        let mut count = None;
        for (first, dead) in self.dead.take(first, last) {
            self.leaving += dead.last - first + 1;
            count = Some(dead.count);
            self.dead.insert(first, Dead { is_sent: true, goes: true, ..dead });
        }
        count.map(|count| Change::Buried { first, last, count })
    }

    /// What was to be written has been, or not. Returns whether records have become free.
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
