//! A list that one writer appends to while readers search it without a lock.

use crate::sync::{AtomicU64, AtomicUsize, OnceLock, Ordering};

/// Number of slots in the first chunk. Chunk `k` has 2^k times as many, so the list can hold 2^31 entries, more than
/// any segment needs.
const FIRST_CHUNK_LEN: usize = 256;
const CHUNK_COUNT: usize = 24;

/// An append-only list of `u64`. It is stored in chunks that double in size and never move, so reads need no lock and
/// appends copy nothing.
#[derive(Debug, Default)]
pub(super) struct AppendOnlyEntryList {
    chunks: [OnceLock<Box<[AtomicU64]>>; CHUNK_COUNT],
    /// Number of entries that readers may access. The writer stores it with release ordering after writing an entry,
    /// and readers load it with acquire ordering. A reader with a stale value misses only the newest index entries, and
    /// merely scans a little more of the segment.
    len: AtomicUsize,
}

impl AppendOnlyEntryList {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Returns the size of the allocated chunks in bytes.
    pub(super) fn heap_bytes(&self) -> u64 {
        let slots = self.len().checked_sub(1).map_or(0, |last| 2 * chunk_len(last) - FIRST_CHUNK_LEN);
        (slots * size_of::<u64>()) as u64
    }

    /// Returns the entry at `index`.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<u64> {
        if index < self.len() { self.slot(index) } else { None }
    }

    /// Returns the content of a slot, which is an entry only if `index` is below a length that the caller has loaded.
    #[inline(always)]
    pub(super) fn slot(&self, index: usize) -> Option<u64> {
        let (chunk, slot) = chunk_and_index_of(index);
        Some(self.chunks.get(chunk)?.get()?.get(slot)?.load(Ordering::Relaxed))
    }

    /// Like [`slot`](Self::slot), for the slots at `index` and after it. Returns `None` if they are in different chunks.
    #[inline(always)]
    pub(super) fn adjacent_slots(&self, index: usize) -> Option<[u64; 2]> {
        let (chunk, slot) = chunk_and_index_of(index);
        let slots = self.chunks.get(chunk)?.get()?.get(slot..)?.first_chunk()?;
        Some(slots.each_ref().map(|slot| slot.load(Ordering::Relaxed)))
    }

    /// Appends an entry. Only one thread may call this at a time. If the list is full, the entry is dropped. That is
    /// harmless, because the list backs a sparse segment index, which works without it.
    pub(super) fn push(&self, entry: u64) {
        let index = self.len.load(Ordering::Relaxed);
        let (chunk, slot) = chunk_and_index_of(index);
        let Some(chunk) = self.chunks.get(chunk) else { return };
        let chunk = chunk.get_or_init(|| (0..chunk_len(index)).map(|_| AtomicU64::new(0)).collect());
        if let Some(slot) = chunk.get(slot) {
            slot.store(entry, Ordering::Relaxed);
            self.len.store(index + 1, Ordering::Release);
        }
    }

    /// Iterates over the entries in order, skipping the first `skip_count`.
    pub(super) fn iter_from(&self, skip_count: usize) -> impl Iterator<Item = u64> + '_ {
        (skip_count..self.len()).map_while(|index| self.get(index))
    }

    /// Returns the number of leading entries that satisfy `before`, using an exponential search that starts at index
    /// `guess`.
    #[inline]
    pub(super) fn partition_point_near(&self, guess: usize, before: impl Fn(u64) -> bool) -> usize {
        let (len, is_before) = (self.len(), |index| self.get(index).is_some_and(&before));
        // Invariant: `before` is true below `low`, and false from `high` onward.
        let (mut low, mut high, mut step) = (guess.min(len), guess.min(len), 1);
        while 0 < low && !is_before(low - 1) {
            (low, high, step) = (low.saturating_sub(step), low - 1, 2 * step);
        }
        while high < len && is_before(high) {
            (low, high, step) = (high + 1, (high + step).min(len), 2 * step);
        }
        self.partition_point(low, high, before)
    }

    /// Returns the number of leading entries that satisfy `before`, using a binary search in `low..high`.
    #[inline]
    pub(super) fn partition_point(&self, mut low: usize, mut high: usize, before: impl Fn(u64) -> bool) -> usize {
        while low < high {
            let middle = low + (high - low) / 2;
            match self.get(middle) {
                Some(entry) if before(entry) => low = middle + 1,
                _ => high = middle,
            }
        }
        low
    }
}

/// Returns the number of the chunk that holds entry `index`, and the entry's position within that chunk. Chunk `k`
/// starts at entry `FIRST_CHUNK_LEN * (2^k - 1)`.
#[inline]
fn chunk_and_index_of(index: usize) -> (usize, usize) {
    let shifted = index + FIRST_CHUNK_LEN;
    let bit = (shifted | FIRST_CHUNK_LEN).ilog2();
    ((bit - FIRST_CHUNK_LEN.ilog2()) as usize, shifted & !(1 << bit))
}

fn chunk_len(index: usize) -> usize {
    FIRST_CHUNK_LEN << chunk_and_index_of(index).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_returned_in_push_order() {
        let list = AppendOnlyEntryList::default();
        for index in 0..10_000 {
            assert_eq!(list.get(index as usize), None);
            list.push(index * 3);
        }
        assert!(list.iter_from(0).eq((0..10_000).map(|index| index * 3)));
    }

    #[test]
    fn consecutive_list_indexes_map_to_consecutive_chunk_slots() {
        let mut expected = (0, 0);
        for index in 0..100_000 {
            assert_eq!(chunk_and_index_of(index), expected, "{index}");
            expected.1 += 1;
            if expected.1 == FIRST_CHUNK_LEN << expected.0 {
                expected = (expected.0 + 1, 0);
            }
        }
    }

    #[test]
    fn partition_point_agrees_with_standard_library() {
        let list = AppendOnlyEntryList::default();
        let reference: Vec<u64> = (0..1000).map(|index| index * 2).collect();
        reference.iter().for_each(|entry| list.push(*entry));
        for target in 0..2100 {
            let found = list.partition_point(0, list.len(), |entry| entry < target);
            assert_eq!(found, reference.partition_point(|entry| *entry < target));
            for guess in [0, 1, found.saturating_sub(3), found, found + 5, 999, 1000, 5000] {
                assert_eq!(list.partition_point_near(guess, |entry| entry < target), found, "guess {guess}");
            }
        }
    }

    #[test]
    fn concurrent_reader_sees_only_fully_written_entries() {
        let list = AppendOnlyEntryList::default();
        std::thread::scope(|scope| {
            scope.spawn(|| (0..200_000).for_each(|index| list.push(index + 1)));
            scope.spawn(|| {
                while list.len() < 200_000 {
                    let len = list.len();
                    if len > 0 {
                        assert_eq!(list.get(len - 1), Some(len as u64));
                    }
                }
            });
        });
    }
}
