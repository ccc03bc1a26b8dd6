//! The in-memory index of the current hour: the due time and offset of each unsent entry.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::id::ScheduledId;
use super::progress::DueTimeAndOffset;
use crate::cap::Cap;
use crate::collections::{SortedMap, SortedSet};
use crate::types::{Offset, Timestamp};

/// The maximum number of one hour's unsent scheduled records that are indexed in memory. Each takes 16 bytes.
pub(super) const MAX_ENTRIES_IN_MEMORY: Cap<usize> = Cap::new(4 << 20, 4);

/// An in-memory index of the current hour's unsent scheduled records. If there are too many, those with the latest due
/// times are evicted, and are found again later by rereading the hour's partition.
#[derive(Debug, Default)]
pub(super) struct UnsentEntries {
    pub(super) max_entries: usize,
    by_due_time: BinaryHeap<Reverse<DueTimeAndOffset>>,
    /// The due time of each record that was added after the timing wheel had already passed that time, keyed by offset.
    added_after_due_time: SortedMap<Offset, Timestamp>,
    cancelled: SortedSet<ScheduledId>,
    /// The lowest due time and offset that was evicted to limit memory use. Records that sort at or after it are not in
    /// this index.
    first_evicted_key: Option<DueTimeAndOffset>,
}

impl UnsentEntries {
    pub(super) fn new(max_entries: usize) -> Self {
        UnsentEntries { max_entries, ..UnsentEntries::default() }
    }

    pub(super) fn add(&mut self, key: DueTimeAndOffset) {
        if self.first_evicted_key.is_some_and(|first_evicted_key| first_evicted_key <= key) {
            return;
        }
        self.by_due_time.push(Reverse(key));
        if self.max_entries <= self.by_due_time.len() {
            self.evict_entries_due_last();
        }
    }

    pub(super) fn add_already_due_entry(&mut self, (time, offset): DueTimeAndOffset) {
        self.added_after_due_time.insert(offset, time);
    }

    pub(super) fn cancel(&mut self, id: ScheduledId) {
        if self.first_evicted_key.is_none_or(|(time, _)| id.at() <= time) {
            self.cancelled.insert(id);
        }
    }

    /// Returns whether a cancellation concerns a record that is due after `now`. That record may be in another slot.
    pub(super) fn has_cancellation_after(&self, now: Timestamp) -> bool {
        self.cancelled.iter().any(|id| now < id.at())
    }

    pub(super) fn is_cancelled(&self, id: &ScheduledId) -> bool {
        self.cancelled.contains(id)
    }

    /// Evicts the quarter of the entries with the latest due times. Evicting in bulk keeps the amortised cost per entry
    /// constant.
    fn evict_entries_due_last(&mut self) {
        let mut keys = std::mem::take(&mut self.by_due_time).into_vec();
        let kept = keys.len() / 4 * 3;
        let (_, Reverse(first), _) = keys.select_nth_unstable_by_key(kept, |Reverse(key)| *key);
        let first = *first;
        keys.truncate(kept);
        self.by_due_time = keys.into();
        self.first_evicted_key = Some(first);
        self.cancelled.retain(|id| id.at() <= first.0);
    }

    /// Returns whether the index holds no unsent record. Records that were evicted from memory are not considered.
    pub(super) fn is_empty(&self) -> bool {
        self.by_due_time.is_empty() && self.added_after_due_time.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.by_due_time.len() + self.added_after_due_time.len()
    }

    /// Returns whether the index is full of records that were already overdue when they were added. Such records cannot
    /// be evicted, so they must be sent before more records are added.
    pub(super) fn is_full(&self) -> bool {
        self.max_entries <= self.added_after_due_time.len()
    }

    /// Returns whether the hour's partition must be read again, because all remaining records were evicted from memory.
    /// If so, resets `first_evicted_key`.
    pub(super) fn take_slot_reread_request(&mut self) -> bool {
        self.by_due_time.is_empty() && self.first_evicted_key.take().is_some()
    }

    /// Removes and returns up to `count` entries that are due at `now`. Entries that were already overdue when they
    /// were added come first. It takes no further entry once `has_room_after` has returned false for the offset of one.
    pub(super) fn take_due(
        &mut self,
        now: Timestamp,
        count: usize,
        has_room_after: &mut dyn FnMut(Offset) -> bool,
    ) -> DueEntries {
        let (mut keys, mut has_room) = (Vec::new(), true);
        let mut late = self.added_after_due_time.iter().filter(|(_, time)| **time <= now).take(count);
        while has_room && let Some((offset, time)) = late.next() {
            keys.push((*time, *offset));
            has_room = has_room_after(*offset);
        }
        for (_, offset) in &keys {
            self.added_after_due_time.remove(offset);
        }
        let mut last = None;
        while has_room
            && keys.len() < count
            && let Some(Reverse(key)) = self.by_due_time.peek().copied().filter(|Reverse((time, _))| *time <= now)
        {
            self.by_due_time.pop();
            keys.push(key);
            last = Some(key);
            has_room = has_room_after(key.1);
        }
        DueEntries { keys, last_on_time_key: last }
    }

    /// Returns the lowest offset among the unsent entries that were already overdue when they were added.
    pub(super) fn first_late_entry_offset(&self) -> Option<Offset> {
        self.added_after_due_time.first_key_value().map(|(offset, _)| *offset)
    }

    /// Returns the lowest offset among the entries that are due at `now`, and were added after the wheel had passed their time.
    pub(super) fn first_due_late_entry_offset(&self, now: Timestamp) -> Option<Offset> {
        self.added_after_due_time.iter().find(|(_, time)| **time <= now).map(|(offset, _)| *offset)
    }

    /// Returns the earliest due time among all entries. It visits each late one.
    pub(super) fn earliest_due_time(&self) -> Option<Timestamp> {
        self.added_after_due_time.values().copied().chain(self.next_due_time()).min()
    }

    /// Returns the earliest due time among the entries, ignoring those that were already overdue when they were added.
    pub(super) fn next_due_time(&self) -> Option<Timestamp> {
        self.by_due_time.peek().map(|Reverse((time, _))| *time)
    }
}

/// The due entries to send next.
pub(super) struct DueEntries {
    pub(super) keys: Vec<DueTimeAndOffset>,
    /// The due time and offset of the last record in `keys` that was scheduled ahead of time. Records that were already
    /// overdue when they were added do not count.
    pub(super) last_on_time_key: Option<DueTimeAndOffset>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_added_after_their_due_time_are_sent_first() {
        let mut waiting = UnsentEntries::new(100);
        for key in [(30, 0), (10, 1), (20, 2), (10, 3), (90, 4)] {
            waiting.add(key);
        }
        for key in [(9, 6), (8, 5), (95, 7)] {
            waiting.add_already_due_entry(key);
        }
        let taken = waiting.take_due(50, 4, &mut |_| true);
        assert_eq!((taken.keys, taken.last_on_time_key), (vec![(8, 5), (9, 6), (10, 1), (10, 3)], Some((10, 3))));
        assert_eq!(waiting.take_due(50, 9, &mut |_| true).keys, [(20, 2), (30, 0)]);
        assert!(waiting.take_due(50, 9, &mut |_| true).keys.is_empty());
        assert_eq!(
            (waiting.next_due_time(), waiting.first_late_entry_offset()),
            (Some(90), Some(7)),
            "after the clock was set back"
        );
    }

    /// Rereads the hour as the wheel does, and checks that every entry is returned once, in order.
    #[test]
    fn scheduled_records_beyond_the_memory_limit_are_read_again_later() {
        let hour: Vec<DueTimeAndOffset> = (0..10_000).map(|offset| (offset * 7919 % 1000, offset)).collect();
        let mut waiting = UnsentEntries::new(1000);
        let (mut sent, mut reads, mut last) = (Vec::new(), 0, (Timestamp::MIN, 0));
        loop {
            reads += 1;
            for key in hour.iter().filter(|key| last < **key) {
                waiting.add(*key);
            }
            assert!(waiting.by_due_time.len() < 1000);
            sent.extend(waiting.take_due(Timestamp::MAX, usize::MAX, &mut |_| true).keys);
            last = *sent.last().unwrap();
            if !waiting.take_slot_reread_request() {
                break;
            }
        }
        let mut sorted = hour;
        sorted.sort_unstable();
        assert_eq!(sent, sorted);
        assert!((10..=14).contains(&reads), "{reads}");
    }
}
