//! What is due, and when.
//!
//! An agenda is a heap: an entry cannot be moved or taken back. The [`Timer`](super::Timer), the groups and the locks of share
//! groups move their times again and again, so each of them has an ordered set. The waits of share groups and scheduled records
//! are no `Instant`s, and their heaps are built in one go from what a log says.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Instant;

/// Things by the time at which they are due.
#[derive(Debug)]
pub(crate) struct Agenda<T>(BinaryHeap<Reverse<Entry<T>>>);

#[derive(Debug)]
struct Entry<T> {
    at: Instant,
    thing: T,
}

impl<T> Agenda<T> {
    /// Adds what is due at `at`. Returns whether it is the next thing now.
    pub(crate) fn add(&mut self, at: Instant, thing: T) -> bool {
        let is_next = self.next().is_none_or(|next| at < next);
        self.0.push(Reverse(Entry { at, thing }));
        is_next
    }

    /// When the next thing is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.0.peek().map(|Reverse(next)| next.at)
    }

    /// Takes the next thing if it is due at `now`.
    pub(crate) fn take(&mut self, now: Instant) -> Option<T> {
        self.next().filter(|next| *next <= now)?;
        self.0.pop().map(|Reverse(due)| due.thing)
    }

    /// Takes everything, whenever it is due.
    #[cfg(feature = "simulation")]
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> {
        self.0.drain().map(|Reverse(due)| due.thing)
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&T) -> bool) {
        self.0.retain(|Reverse(due)| keeps(&due.thing));
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        Agenda(BinaryHeap::new())
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at
    }
}

impl<T> Eq for Entry<T> {}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.at.cmp(&other.at)
    }
}
