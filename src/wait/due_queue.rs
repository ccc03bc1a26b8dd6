//! A priority queue of items ordered by their due time.
//!
//! The queue is a binary heap, so a single entry cannot be rescheduled or removed cheaply. Code that reschedules often,
//! such as the [`Timer`](super::Timer), consumer groups and the record locks of share groups, uses ordered sets
//! instead. Retry delays and scheduled records also have their own heaps, because their due times are not `Instant`s
//! and they are loaded in bulk from the log.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::time::Instant;

/// A min-heap of items keyed by the instant at which they are due.
#[derive(Debug)]
pub(crate) struct DueQueue<T>(BinaryHeap<DueEntry<T>>);

#[derive(Debug)]
struct DueEntry<T> {
    at: Instant,
    item: T,
}

impl<T> DueQueue<T> {
    /// Adds an item that is due at `at`. Returns whether it is now the earliest one.
    pub(crate) fn add(&mut self, at: Instant, item: T) -> bool {
        let is_next = self.next_due_time().is_none_or(|next| at < next);
        self.0.push(DueEntry { at, item });
        is_next
    }

    /// Returns the due time of the earliest item.
    pub(crate) fn next_due_time(&self) -> Option<Instant> {
        self.0.peek().map(|next| next.at)
    }

    /// Removes and returns the earliest item if it is due at `now`.
    pub(crate) fn pop_if_due(&mut self, now: Instant) -> Option<T> {
        self.next_due_time().filter(|next| *next <= now)?;
        self.0.pop().map(|due| due.item)
    }

    /// Removes the earliest items for as long as `predicate` accepts them.
    pub(crate) fn discard_earliest_while(&mut self, predicate: impl Fn(&T) -> bool) {
        while self.0.peek().is_some_and(|next| predicate(&next.item)) {
            self.0.pop();
        }
    }

    /// Removes all items, whether or not they are due.
    #[cfg(feature = "simulation")]
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> {
        self.0.drain().map(|due| due.item)
    }

    pub(crate) fn retain(&mut self, mut predicate: impl FnMut(&T) -> bool) {
        self.0.retain(|due| predicate(&due.item));
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl<T> Default for DueQueue<T> {
    fn default() -> Self {
        DueQueue(BinaryHeap::new())
    }
}

impl<T> PartialEq for DueEntry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at
    }
}

impl<T> Eq for DueEntry<T> {}

impl<T> PartialOrd for DueEntry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for DueEntry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.at.cmp(&self.at) // reversed, so that the earliest entry is at the top of the heap
    }
}
