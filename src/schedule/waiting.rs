//! The in-memory index of the current hour: the due time and offset of each unsent entry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::id::ScheduledId;
use super::progress::EntryKey;
use crate::types::{Offset, Timestamp};

/// The maximum number of entries of an hour that are held in memory, at 16 bytes each.
pub(super) const IN_MEMORY_MAX: usize = 4 << 20;

/// An in-memory index of the current hour's unsent scheduled records. If there are too many, those with the latest due
/// times are evicted, and are found again later by rereading the hour's partition.
#[derive(Debug)]
pub(super) struct UnsentEntries {
    max: usize,
    due: BinaryHeap<Reverse<EntryKey>>,
    /// The entries that were added after the wheel had passed their due time, by offset.
    late: BTreeMap<Offset, Timestamp>,
    cancelled: BTreeSet<ScheduledId>,
    /// Entries at or after this key were evicted, and are not in memory.
    evicted_from: Option<EntryKey>,
}

impl UnsentEntries {
    pub(super) fn new(max: usize) -> Self {
        UnsentEntries {
            max,
            due: BinaryHeap::new(),
            late: BTreeMap::new(),
            cancelled: BTreeSet::new(),
            evicted_from: None,
        }
    }

    pub(super) fn add(&mut self, key: EntryKey) {
        if self.evicted_from.is_some_and(|evicted_from| evicted_from <= key) {
            return;
        }
        self.due.push(Reverse(key));
        if self.max <= self.due.len() {
            self.evict_latest();
        }
    }

    pub(super) fn add_late(&mut self, key: EntryKey) {
        let (time, offset) = key;
        self.late.insert(offset, time);
    }

    pub(super) fn cancel(&mut self, id: ScheduledId) {
        if self.evicted_from.is_none_or(|(time, _)| id.at() <= time) {
            self.cancelled.insert(id);
        }
    }

    pub(super) fn is_cancelled(&self, id: &ScheduledId) -> bool {
        self.cancelled.contains(id)
    }

    /// Evicts the quarter of the entries with the latest due times. Evicting in bulk keeps the amortised cost per entry
    /// constant.
    fn evict_latest(&mut self) {
        let mut keys = std::mem::take(&mut self.due).into_vec();
        let kept = keys.len() / 4 * 3;
        let (_, Reverse(first), _) = keys.select_nth_unstable_by_key(kept, |Reverse(key)| *key);
        let first = *first;
        keys.truncate(kept);
        self.due = keys.into();
        self.evicted_from = Some(first);
        self.cancelled.retain(|id| id.at() <= first.0);
    }

    /// Returns whether no entry is in memory.
    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty() && self.late.is_empty()
    }

    /// Returns whether the in-memory limit is reached by records that were already overdue when they were added. These
    /// must be sent before more of the hour's partition is read.
    pub(super) fn is_full(&self) -> bool {
        self.max <= self.late.len()
    }

    /// Returns whether the hour's partition must be read again, because all remaining records were evicted from memory.
    /// If so, resets `evicted_from`.
    pub(super) fn take_needs_reread(&mut self) -> bool {
        self.due.is_empty() && self.evicted_from.take().is_some()
    }

    /// Removes and returns up to `count` entries that are due at `now`. Entries that were already overdue when they
    /// were added come first.
    pub(super) fn take_due(&mut self, now: Timestamp, count: usize) -> DueEntries {
        let late = self.late.iter().filter(|(_, time)| **time <= now).take(count);
        let mut keys: Vec<_> = late.map(|(offset, time)| (*time, *offset)).collect();
        for (_, offset) in &keys {
            self.late.remove(offset);
        }
        let mut last = None;
        while keys.len() < count
            && let Some(Reverse(key)) = self.due.peek().copied().filter(|Reverse((time, _))| *time <= now)
        {
            self.due.pop();
            keys.push(key);
            last = Some(key);
        }
        DueEntries { keys, last }
    }

    /// Returns the lowest offset among the unsent entries that were already overdue when they were added.
    pub(super) fn first_late(&self) -> Option<Offset> {
        self.late.first_key_value().map(|(offset, _)| *offset)
    }

    /// Returns the earliest due time among the entries, ignoring those that were already overdue when they were added.
    pub(super) fn next_due_time(&self) -> Option<Timestamp> {
        self.due.peek().map(|Reverse((time, _))| *time)
    }
}

/// The due entries to send next.
pub(super) struct DueEntries {
    pub(super) keys: Vec<EntryKey>,
    /// The due time and offset of the last of these entries, ignoring those that were already overdue when they were
    /// added.
    pub(super) last: Option<EntryKey>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_entries_come_first_in_offset_order_and_the_rest_by_due_time() {
        let mut waiting = UnsentEntries::new(100);
        for key in [(30, 0), (10, 1), (20, 2), (10, 3), (90, 4)] {
            waiting.add(key);
        }
        for key in [(9, 6), (8, 5), (95, 7)] {
            waiting.add_late(key);
        }
        let taken = waiting.take_due(50, 4);
        assert_eq!((taken.keys, taken.last), (vec![(8, 5), (9, 6), (10, 1), (10, 3)], Some((10, 3))));
        assert_eq!(waiting.take_due(50, 9).keys, [(20, 2), (30, 0)]);
        assert!(waiting.take_due(50, 9).keys.is_empty());
        assert_eq!(
            (waiting.next_due_time(), waiting.first_late()),
            (Some(90), Some(7)),
            "after the clock was set back"
        );
    }

    /// Rereads the hour as the wheel does, and checks that every entry is returned once, in order.
    #[test]
    fn hour_with_more_entries_than_the_memory_limit_is_read_in_several_passes() {
        let hour: Vec<EntryKey> = (0..10_000).map(|offset| (offset * 7919 % 1000, offset)).collect();
        let mut waiting = UnsentEntries::new(1000);
        let (mut sent, mut reads, mut last) = (Vec::new(), 0, (Timestamp::MIN, 0));
        loop {
            reads += 1;
            for key in hour.iter().filter(|key| last < **key) {
                waiting.add(*key);
            }
            assert!(waiting.due.len() < 1000);
            sent.extend(waiting.take_due(Timestamp::MAX, usize::MAX).keys);
            last = *sent.last().unwrap();
            if !waiting.take_needs_reread() {
                break;
            }
        }
        let mut sorted = hour;
        sorted.sort_unstable();
        assert_eq!(sent, sorted);
        assert!((10..=14).contains(&reads), "{reads}");
    }
}
