//! The offset index, which maps offsets to positions in the `.log` file.

use super::entry_list::AppendOnlyEntryList;
use crate::types::FilePos;

/// Size of an entry in the file, as in Kafka's `OffsetIndex`.
pub(super) const ENTRY_LEN: usize = 8;

/// An entry of the offset index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// Last offset of a batch, minus the segment's base.
    pub(super) relative_offset: u32,
    /// File position of the batch's first byte.
    pub(super) file_pos: FilePos,
}

impl IndexEntry {
    #[inline]
    fn unpack(entry: u64) -> Self {
        IndexEntry { relative_offset: offset_of(entry), file_pos: file_pos_of(entry) }
    }
}

/// A sparse index of (relative last offset, file position) pairs, one per indexed batch. Both fields strictly increase.
///
/// In memory, an entry is one word with the offset in the high half, so that it is read and written atomically.
#[derive(Debug, Default)]
pub(super) struct OffsetIndex {
    entries: AppendOnlyEntryList,
}

impl OffsetIndex {
    pub(super) fn heap_bytes(&self) -> u64 {
        self.entries.heap_bytes()
    }

    /// Appends an entry, unless its offset or file position is not greater than that of the last entry. Skipping an
    /// entry is harmless in a sparse index, but the entries must stay sorted.
    pub(super) fn push(&self, relative_offset: u32, file_pos: FilePos) {
        if self.last().is_none_or(|last| last.relative_offset < relative_offset && last.file_pos < file_pos) {
            self.entries.push(u64::from(relative_offset) << 32 | u64::from(file_pos));
        }
    }

    /// Returns the largest entry at or below `relative_offset`, from which a scan can start, and the entry after it.
    #[inline(always)]
    pub(super) fn lookup(&self, relative_offset: u32) -> (Option<IndexEntry>, Option<IndexEntry>) {
        let len = self.entries.len(); // read once: the writer may add entries concurrently
        let guess = self.interpolate_entry_index(relative_offset, len).unwrap_or(0);
        if (1..len).contains(&guess)
            && let Some([below, above]) = self.entries.adjacent_slots(guess - 1)
            && (offset_of(below)..offset_of(above)).contains(&relative_offset)
        {
            return (Some(IndexEntry::unpack(below)), Some(IndexEntry::unpack(above)));
        }
        self.search_from(guess, relative_offset)
    }

    /// Like [`lookup`](OffsetIndex::lookup), with a search that starts at the entry `guess`.
    #[inline(never)]
    fn search_from(&self, guess: usize, relative_offset: u32) -> (Option<IndexEntry>, Option<IndexEntry>) {
        let found = self.entries.partition_point_near(guess, |entry| offset_of(entry) <= relative_offset);
        (self.entry_before_index(found), self.entry_before_index(found + 1))
    }

    /// Estimates how many of the first `len` entries are at or below an offset, by linear interpolation. If records are
    /// of similar size, a search from this estimate touches few entries regardless of the index size.
    #[inline(always)]
    fn interpolate_entry_index(&self, relative_offset: u32, len: usize) -> Option<usize> {
        let last_index = len.checked_sub(1)?;
        let (first, last) = (offset_of(self.entries.slot(0)?), offset_of(self.entries.slot(last_index)?));
        let above_first = u64::from(relative_offset.checked_sub(first)?);
        Some((above_first * last_index as u64 / u64::from(last - first).max(1)) as usize + 1)
    }

    /// Returns the last entry whose batch starts at or before `file_pos`.
    pub(super) fn entry_at_or_before(&self, file_pos: FilePos) -> Option<IndexEntry> {
        self.entry_before_index(
            self.entries.partition_point(0, self.entries.len(), |entry| file_pos_of(entry) <= file_pos),
        )
    }

    /// Returns the first entry whose batch starts at or after `file_pos`.
    pub(super) fn entry_at_or_after(&self, file_pos: FilePos) -> Option<IndexEntry> {
        let before = self.entries.partition_point(0, self.entries.len(), |entry| file_pos_of(entry) < file_pos);
        self.entries.get(before).map(IndexEntry::unpack)
    }

    /// Returns the last entry.
    pub(super) fn last(&self) -> Option<IndexEntry> {
        self.entry_before_index(self.entries.len())
    }

    fn entry_before_index(&self, index: usize) -> Option<IndexEntry> {
        self.entries.get(index.checked_sub(1)?).map(IndexEntry::unpack)
    }

    /// Serializes the index in its file format.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.serialize_entries_from(0)
    }

    /// Serializes the entries in the file format, skipping the first `skip_count`.
    pub(super) fn serialize_entries_from(&self, skip_count: usize) -> Vec<u8> {
        self.entries.iter_from(skip_count).flat_map(u64::to_be_bytes).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Parses the index file of a `.log` file of `log_len` bytes. Returns `None` if it is malformed. The caller must
    /// still check that the last entry matches the log.
    pub(super) fn from_bytes(bytes: &[u8], log_len: FilePos) -> Option<Self> {
        let (entries, []) = bytes.as_chunks::<ENTRY_LEN>() else { return None };
        let index = OffsetIndex::default();
        for entry in entries {
            let entry = u64::from_be_bytes(*entry);
            if offset_of(entry) > i32::MAX as u32 || file_pos_of(entry) >= log_len {
                return None;
            }
            let len = index.entries.len();
            index.push(offset_of(entry), file_pos_of(entry));
            if index.entries.len() == len {
                return None; // the entries are not strictly increasing
            }
        }
        Some(index)
    }
}

fn offset_of(entry: u64) -> u32 {
    (entry >> 32) as u32
}

fn file_pos_of(entry: u64) -> FilePos {
    entry as FilePos
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index_of(entries: &[(u32, FilePos)]) -> OffsetIndex {
        let index = OffsetIndex::default();
        entries.iter().for_each(|(offset, file_pos)| index.push(*offset, *file_pos));
        index
    }

    /// A linear-search reference implementation of `lookup`.
    fn lookup_by_walking(entries: &[(u32, FilePos)], target: u32) -> Option<FilePos> {
        entries.iter().rev().find(|(offset, _)| *offset <= target).map(|(_, file_pos)| *file_pos)
    }

    #[test]
    fn lookup_finds_largest_entry_at_or_below_offset() {
        for count in [0, 1, 2, 1023, 1024, 1025, 1026, 5000] {
            let entries: Vec<_> = (0..count).map(|index| (index * 10 + 9, index * 4096 + 100)).collect();
            let index = index_of(&entries);
            for target in (0..count * 10 + 30).step_by(if count > 1000 { 7 } else { 1 }) {
                let (below, above) = index.lookup(target);
                let (found, next) = (below.map(|entry| entry.file_pos), above.map(|entry| entry.file_pos));
                assert_eq!(found, lookup_by_walking(&entries, target), "{count} entries, {target}");
                let above = entries.iter().find(|(offset, _)| target < *offset).map(|(_, file_pos)| *file_pos);
                assert_eq!(next, above, "{count} entries, above {target}");
            }
        }
    }

    #[test]
    fn index_lookup_by_file_position_finds_preceding_entry() {
        let index = index_of(&[(9, 100), (19, 5000), (29, 9000)]);
        let found = |pos| index.entry_at_or_before(pos).map_or(0, |entry| entry.file_pos);
        assert_eq!([0, 99, 100, 4999, 5000, 8999, 9000, 20_000].map(found), [0, 0, 100, 100, 5000, 5000, 9000, 9000]);
    }

    #[test]
    fn offset_index_round_trips_in_kafka_format() {
        let index = index_of(&[(9, 100), (19, 5000)]);
        let bytes = index.to_bytes();
        assert_eq!(bytes, [0, 0, 0, 9, 0, 0, 0, 100, 0, 0, 0, 19, 0, 0, 0x13, 0x88]);
        assert_eq!(
            OffsetIndex::from_bytes(&bytes, 6000).unwrap().last(),
            Some(IndexEntry { relative_offset: 19, file_pos: 5000 })
        );
    }

    #[test]
    fn malformed_offset_index_files_are_rejected() {
        let good = index_of(&[(9, 100), (19, 5000)]).to_bytes();
        assert!(OffsetIndex::from_bytes(&good[..15], 6000).is_none(), "not a whole number of entries");
        assert!(OffsetIndex::from_bytes(&good, 5000).is_none(), "position beyond the end of the log");
        assert!(OffsetIndex::from_bytes(&[good.clone(), vec![0; 8]].concat(), 6000).is_none(), "zero tail");
        let swapped = [&good[8..], &good[..8]].concat();
        assert!(OffsetIndex::from_bytes(&swapped, 6000).is_none(), "out of order");
        assert!(OffsetIndex::from_bytes(&[0xff; 8], 6000).is_none(), "negative");
    }

    #[test]
    fn index_lookup_is_safe_while_first_entry_is_added() {
        let indexes: Vec<OffsetIndex> = (0..200).map(|_| OffsetIndex::default()).collect();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for index in &indexes {
                    std::thread::park_timeout(std::time::Duration::from_micros(50)); // until the reader is in its loop
                    index.push(5, 100);
                }
            });
            for index in &indexes {
                let found = std::iter::repeat_with(|| index.lookup(7).0).flatten().next();
                assert_eq!(found, Some(IndexEntry { relative_offset: 5, file_pos: 100 }));
            }
        });
    }
}
