//! What a share group knows of one partition: which records are free, in somebody's hands, waiting, or on their way to the
//! dead-letter topic. Whatever lies before the end and is none of that is done, so that only what is unfinished takes memory.
//!
//! No clock, no log, no lock. What must survive changes in two steps: it is marked as changing, which keeps everybody else from
//! it, and becomes what it is to be when that has been written, or stays what it was.

mod change;
mod locks;
mod plan;
mod ranges;
mod runs;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

pub(super) use self::change::{Change, Next};
pub(crate) use self::locks::Part;
pub(super) use self::plan::{Hold, Plan};
use self::runs::{Changing, Dead, Free, Held, Waiting};
use super::key_order::KeyOrder;
use super::spans::Spans;
use crate::types::Offset;

/// Microseconds since the broker was opened.
pub(super) type Micros = u64;

/// The records of a partition, as a group sees them.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight {
    /// The first offset that nobody has been given yet.
    end: Offset,
    free: Spans<Free>,
    /// Free ones whose last delivery ended with the process, and that may have been the cause.
    suspects: Spans<Free>,
    waiting: Spans<Waiting>,
    /// When those are free again: an entry for each, and for some that are not there any more.
    times: BinaryHeap<Reverse<(Micros, Offset)>>,
    held: Spans<Held>,
    /// When the locks of those end that are not changing.
    locks: BTreeSet<(Micros, Offset)>,
    dead: Spans<Dead>,
    keys: KeyOrder,
    /// Records that will be done when what is being written has been.
    leaving: i64,
    last_delivery: u64,
}

impl InFlight {
    /// Everything before `start` is done, and nothing else has been looked at.
    pub(super) fn new(start: Offset) -> Self {
        InFlight { end: start, ..InFlight::default() }
    }

    /// The first offset that is not done.
    pub(super) fn start(&self) -> Offset {
        let [held, dead] = [self.held.first().map(|(first, _)| first), self.dead.first().map(|(first, _)| first)];
        self.start_with(held, dead)
    }

    /// The same, once what is being written has been.
    pub(super) fn next_start(&self) -> Offset {
        let held = self.held.iter().find(|(_, held)| held.changing != Changing::Goes).map(|(first, _)| first);
        let dead = self.dead.iter().find(|(_, dead)| !dead.goes).map(|(first, _)| first);
        self.start_with(held, dead)
    }

    fn start_with(&self, held: Option<Offset>, dead: Option<Offset>) -> Offset {
        let [free, suspect] = [&self.free, &self.suspects].map(|free| free.first().map(|(first, _)| first));
        let waiting = self.waiting.first().map(|(first, _)| first);
        let all = [held, dead, free, suspect, waiting, self.keys.first()];
        all.into_iter().flatten().fold(self.end, Offset::min)
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Records from the start to the end that are done.
    pub(super) fn done_count(&self) -> i64 {
        self.end - self.start() - self.unfinished()
    }

    /// The same, once what is being written has been.
    pub(super) fn next_done_count(&self) -> i64 {
        self.end - self.next_start() - (self.unfinished() - self.leaving)
    }

    fn unfinished(&self) -> i64 {
        let free = self.free.len() + self.suspects.len();
        free + self.waiting_count() + self.held.len() + self.dead.len()
    }

    /// Records in somebody's hands.
    pub(super) fn held_count(&self) -> i64 {
        self.held.len()
    }

    /// Free records whose last delivery has not ended, as far as the log says.
    pub(super) fn cut_count(&self) -> i64 {
        self.free.iter().filter(|(_, free)| free.was_cut).map(|(first, free)| free.last - first + 1).sum()
    }

    /// Records that wait for a time, or for another one with the same key.
    pub(super) fn waiting_count(&self) -> i64 {
        self.waiting.len() + self.keys.len()
    }

    pub(super) fn dead_count(&self) -> i64 {
        self.dead.len()
    }

    /// Whether nothing is to be done with a record any more.
    pub(super) fn is_done(&self, offset: Offset) -> bool {
        let is_free = self.free.find(offset).is_some() || self.suspects.find(offset).is_some();
        let is_known = is_free || self.waiting.find(offset).is_some() || self.keys.is_behind(offset);
        offset < self.end && !is_known && self.held.find(offset).is_none() && self.dead.find(offset).is_none()
    }

    /// What waits: first and last offset, until when, deliveries.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Offset, Offset, Option<Micros>, i16)> + '_ {
        let by_time = self.waiting.iter().map(|(first, run)| (first, run.last, Some(run.until), run.count));
        by_time.chain(self.keys.iter().map(|(offset, count)| (offset, offset, None, count)))
    }

    /// Lets those go on that waited for the keys of records that are done.
    fn release_keys(&mut self, first: Offset, last: Offset) -> bool {
        if self.keys.is_idle() {
            return false;
        }
        let freed = self.keys.end_within(first, last);
        for (offset, count) in &freed {
            self.free.insert(*offset, Free { last: *offset, count: *count, was_cut: false });
        }
        !freed.is_empty()
    }

    fn wait(&mut self, first: Offset, waiting: Waiting) {
        self.times.push(Reverse((waiting.until, first)));
        self.waiting.insert(first, waiting);
    }

    /// Frees what has waited long enough. Returns whether there was any.
    pub(super) fn free_due(&mut self, now: Micros) -> bool {
        let mut frees = false;
        while let Some(Reverse((until, first))) = self.times.peek().copied().filter(|due| due.0.0 <= now) {
            self.times.pop();
            if self.waiting.find(first).is_some_and(|(at, waiting)| (at, waiting.until) == (first, until))
                && let Some(waiting) = self.waiting.remove(first)
            {
                self.free.insert(first, Free { last: waiting.last, count: waiting.count, was_cut: false });
                frees = true;
            }
        }
        frees
    }

    /// When something is to be done by the clock.
    pub(super) fn next_due(&self) -> Option<Micros> {
        let lock = self.locks.first().map(|(until, _)| *until);
        lock.into_iter().chain(self.times.peek().map(|Reverse((until, _))| *until)).min()
    }

    /// Everything below `to` is gone from the log. Returns how many records were not done.
    pub(super) fn raise(&mut self, to: Offset) -> i64 {
        if to <= self.start() {
            return 0;
        }
        let lost = self.unfinished() + (to - self.end).max(0);
        self.free.take(0, to - 1);
        self.suspects.take(0, to - 1);
        self.cut_waiting(to);
        self.waiting.take(0, to - 1);
        self.cut_held(to);
        for (first, held) in self.held.take(0, to - 1) {
            self.locks.remove(&(held.until, first));
            self.leaving -= if held.changing == Changing::Goes { held.last - first + 1 } else { 0 };
        }
        for (first, dead) in self.dead.take(0, to - 1) {
            self.leaving -= if dead.goes { dead.last - first + 1 } else { 0 };
        }
        for (offset, count) in self.keys.raise(to) {
            self.free.insert(offset, Free { last: offset, count, was_cut: false });
        }
        self.end = self.end.max(to);
        lost - self.unfinished()
    }

    fn cut_waiting(&mut self, at: Offset) {
        if let Some((_, behind)) = self.waiting.cut(at) {
            self.times.push(Reverse((behind.until, at)));
        }
    }

    /// The records that are not done, from `from` on: first and last offset of some.
    pub(super) fn unfinished_from(&self, from: Offset) -> Option<(Offset, Offset)> {
        let free = |free: &Spans<Free>| free.next_from(from).map(|(first, free)| (first, free.last));
        let waiting = self.waiting.next_from(from).map(|(first, waiting)| (first, waiting.last));
        let held = self.held.next_from(from).map(|(first, held)| (first, held.last));
        let dead = self.dead.next_from(from).map(|(first, dead)| (first, dead.last));
        let blocked = self.keys.next_from(from).map(|offset| (offset, offset));
        let next = [free(&self.free), free(&self.suspects), waiting, held, dead, blocked].into_iter().flatten().min();
        next.map(|(first, last)| (first.max(from), last))
    }

    /// A record turns out to have this key. It goes behind others of the same key that were looked at before, unless it is in
    /// somebody's hands or on its way to the dead letters.
    pub(super) fn claim(&mut self, offset: Offset, key: u64) {
        if self.held.find(offset).is_some() || self.dead.find(offset).is_some() {
            self.keys.lead(key, offset);
            return;
        }
        let free = self.free.find(offset).or_else(|| self.suspects.find(offset)).map(|(_, free)| free.count);
        let Some(count) = free.or_else(|| self.waiting.find(offset).map(|(_, waiting)| waiting.count)) else { return };
        if !self.keys.begin(key, offset, count) {
            self.free.take(offset, offset);
            self.suspects.take(offset, offset);
            self.cut_waiting(offset);
            self.cut_waiting(offset + 1);
            self.waiting.take(offset, offset);
        }
    }
}

#[cfg(test)]
#[path = "in_flight_tests.rs"]
mod tests;
