//! The time index, which maps timestamps to the offsets from which to search for them.

use super::entry_list::AppendOnlyEntryList;
use crate::types::Timestamp;

/// Size of an entry in the file, as in Kafka's `TimeIndex`.
pub(super) const ENTRY_LEN: usize = 12;

/// Number of newest time index entries that a lookup searches first, because most lookups are for recent timestamps.
/// Corresponds to the 8192-byte warm section of Kafka's `AbstractIndex`.
const WARM_SECTION_ENTRIES: usize = 8192 / ENTRY_LEN;

/// A list of (timestamp, relative offset) entries, as in Kafka's `TimeIndex`. Each entry holds the largest timestamp
/// that the segment had when the entry was added, and the last offset of the first batch with that timestamp.
/// Timestamps strictly increase.
#[derive(Debug, Default)]
pub(super) struct TimeIndex {
    timestamps: AppendOnlyEntryList,
    offsets: AppendOnlyEntryList,
}

impl TimeIndex {
    pub(super) fn heap_bytes(&self) -> u64 {
        self.timestamps.heap_bytes() + self.offsets.heap_bytes()
    }

    /// Appends an entry if its timestamp is larger than that of the last entry.
    pub(super) fn push(&self, timestamp: Timestamp, relative_offset: u32) {
        if self.last().is_none_or(|(last, _)| last < timestamp) {
            self.timestamps.push(timestamp as u64);
            self.offsets.push(u64::from(relative_offset));
        }
    }

    /// Returns the largest entry at or below `timestamp`. All batches that end before its offset have smaller
    /// timestamps.
    pub(super) fn lookup(&self, timestamp: Timestamp) -> Option<(Timestamp, u32)> {
        let below = |entry: u64| entry as Timestamp <= timestamp;
        let len = self.offsets.len();
        let warm = len.saturating_sub(1 + WARM_SECTION_ENTRIES);
        let found = match self.timestamps.get(warm) {
            Some(entry) if below(entry) => self.timestamps.partition_point(warm, len, below),
            _ => self.timestamps.partition_point(0, len.min(warm + 1), below),
        };
        self.entry(found.checked_sub(1)?)
    }

    /// Returns the last entry: the largest indexed timestamp and its relative offset.
    pub(super) fn last(&self) -> Option<(Timestamp, u32)> {
        self.entry(self.offsets.len().checked_sub(1)?)
    }

    /// Returns all entries in order.
    pub(super) fn entries(&self) -> impl Iterator<Item = (Timestamp, u32)> {
        (0..self.len()).filter_map(|position| self.entry(position))
    }

    fn entry(&self, position: usize) -> Option<(Timestamp, u32)> {
        Some((self.timestamps.get(position)? as Timestamp, self.offsets.get(position)? as u32))
    }

    /// Serializes the index in its file format.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.serialize_entries_from(0)
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    /// Serializes the entries in the file format, skipping the first `skip_count`.
    pub(super) fn serialize_entries_from(&self, skip_count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.offsets.len().saturating_sub(skip_count) * ENTRY_LEN);
        for (timestamp, offset) in self.timestamps.iter_from(skip_count).zip(self.offsets.iter_from(skip_count)) {
            bytes.extend_from_slice(&timestamp.to_be_bytes());
            bytes.extend_from_slice(&(offset as u32).to_be_bytes());
        }
        bytes
    }

    /// Parses an index file, or returns `None` if it is malformed.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (entries, []) = bytes.as_chunks::<ENTRY_LEN>() else { return None };
        let index = TimeIndex::default();
        for entry in entries {
            let timestamp = i64::from_be_bytes(*entry.first_chunk()?);
            let offset = u32::from_be_bytes(*entry.last_chunk()?);
            if offset > i32::MAX as u32 || index.last().is_some_and(|last| timestamp <= last.0 || offset < last.1) {
                return None;
            }
            index.push(timestamp, offset);
        }
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_index_ignores_timestamps_that_do_not_increase() {
        let index = TimeIndex::default();
        for (timestamp, offset) in [(5, 1), (5, 2), (4, 3), (6, 4)] {
            index.push(timestamp, offset);
        }
        assert_eq!(index.to_bytes().len(), 24);
        assert_eq!(index.last(), Some((6, 4)));
    }

    #[test]
    fn lookup_finds_largest_entry_at_or_below_timestamp() {
        for count in [0, 1, 2, 682, 683, 684, 2000u32] {
            let index = TimeIndex::default();
            let entries: Vec<_> = (0..count).map(|position| (i64::from(position) * 10, position * 3)).collect();
            entries.iter().for_each(|(timestamp, offset)| index.push(*timestamp, *offset));
            for target in (-5..i64::from(count) * 10 + 20).step_by(3) {
                let expected = entries.iter().rev().find(|(timestamp, _)| *timestamp <= target);
                assert_eq!(index.lookup(target), expected.copied(), "{count} entries, {target}");
            }
        }
    }

    #[test]
    fn time_index_round_trips_in_kafka_format() {
        let index = TimeIndex::default();
        index.push(1_700_000_000_000, 1);
        index.push(1_700_000_000_005, 7);
        let bytes = index.to_bytes();
        assert_eq!(bytes[..12], [0, 0, 1, 0x8b, 0xcf, 0xe5, 0x68, 0, 0, 0, 0, 1]);
        assert_eq!(TimeIndex::from_bytes(&bytes).unwrap().to_bytes(), bytes);
        assert!(TimeIndex::from_bytes(&bytes[..23]).is_none());
        assert!(TimeIndex::from_bytes(&[&bytes[12..], &bytes[..12]].concat()).is_none());
    }
}
