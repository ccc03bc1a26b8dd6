//! The two indexes of a segment, and the rule that decides which batches get entries.

use super::offset_index::OffsetIndex;
use super::time_index::TimeIndex;
use crate::record::BatchHeader;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// The offset index and the time index of one segment.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    pub(super) offsets: OffsetIndex,
    pub(super) times: TimeIndex,
}

impl Indexes {
    pub(super) fn heap_bytes(&self) -> u64 {
        self.offsets.heap_bytes() + self.times.heap_bytes()
    }
}

/// The state that a segment's writer needs to decide when the next index entry is due.
#[derive(Debug)]
pub(crate) struct Indexer {
    /// The value of `index.interval.bytes`: the bytes of batches between two index entries.
    index_interval_bytes: u32,
    /// Bytes since the start of the last indexed batch, or since the start of the file.
    bytes_since_last_entry: u64,
    /// The segment's largest timestamp so far, and the last offset of the first batch with that timestamp. The offset
    /// is relative to the segment's base offset.
    max_timestamp_and_offset: (Timestamp, u32),
}

impl Indexer {
    /// Creates the indexer of an empty segment.
    pub(crate) fn new(interval: u32) -> Self {
        Indexer {
            index_interval_bytes: interval,
            bytes_since_last_entry: 0,
            max_timestamp_and_offset: (NO_TIMESTAMP, 0),
        }
    }

    /// Creates an indexer that continues `indexes`, for a segment of `len` bytes.
    pub(crate) fn resume(interval: u32, indexes: &Indexes, len: FilePos) -> Self {
        let last_indexed = indexes.offsets.last().map_or(0, |entry| entry.file_pos);
        Indexer {
            index_interval_bytes: interval,
            bytes_since_last_entry: u64::from(len.saturating_sub(last_indexed)),
            max_timestamp_and_offset: indexes.times.last().unwrap_or((NO_TIMESTAMP, 0)),
        }
    }

    /// Processes a batch that was appended at `file_pos` to the segment with base offset `base`, and adds index entries
    /// if they are due.
    ///
    /// As in Kafka's `LogSegment.append`, an entry is due if more than the interval was written **before** this batch.
    /// The first batch therefore never has one.
    #[inline(always)]
    pub(crate) fn index_batch(&mut self, base: Offset, file_pos: FilePos, batch: &BatchHeader, indexes: &Indexes) {
        let relative = relative_last_offset(base, batch);
        self.update_largest_timestamp(base, batch);
        if self.bytes_since_last_entry > u64::from(self.index_interval_bytes) {
            // Add the time index entry before the offset index entry. Readers load the offset index first, and rely on
            // the time index being at least as up to date.
            self.add_time_entry(indexes);
            indexes.offsets.push(relative, file_pos);
            self.bytes_since_last_entry = 0;
        }
        self.bytes_since_last_entry += batch.size() as u64;
    }

    /// Makes an entry due for the next batch, because no scan from an earlier entry can reach that batch.
    pub(super) fn force_next_entry(&mut self) {
        self.bytes_since_last_entry = u64::from(self.index_interval_bytes) + 1;
    }

    /// Updates the largest timestamp with that of `batch`.
    pub(super) fn update_largest_timestamp(&mut self, base: Offset, batch: &BatchHeader) {
        if batch.max_timestamp() > self.max_timestamp_and_offset.0 {
            self.max_timestamp_and_offset = (batch.max_timestamp(), relative_last_offset(base, batch));
        }
    }

    /// Returns the segment's largest timestamp so far, and the last offset of the first batch with that timestamp,
    /// relative to the segment's base offset. Returns `None` if no batch has a timestamp.
    pub(super) fn max_timestamp_and_offset(&self) -> Option<(Timestamp, u32)> {
        Some(self.max_timestamp_and_offset).filter(|(timestamp, _)| NO_TIMESTAMP < *timestamp)
    }

    /// Adds a time index entry for the largest timestamp so far, unless it exists. Every sealed segment ends with such
    /// an entry.
    pub(crate) fn add_time_entry(&self, indexes: &Indexes) {
        if self.max_timestamp_and_offset.0 > NO_TIMESTAMP {
            indexes.times.push(self.max_timestamp_and_offset.0, self.max_timestamp_and_offset.1);
        }
    }
}

/// Returns the last offset of `batch` relative to the segment's base. Segments are rolled before this exceeds
/// `i32::MAX`.
fn relative_last_offset(base: Offset, batch: &BatchHeader) -> u32 {
    (batch.last_offset() - base) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Batch, BatchBuilder, Compression, assign_offsets};

    /// Appends batches of equal size with these timestamps and returns the indexes.
    fn index_batches(interval: u32, timestamps: &[Timestamp]) -> (Indexes, FilePos) {
        let (indexes, mut indexer, mut file_pos) = (Indexes::default(), Indexer::new(interval), 0);
        let mut builder = BatchBuilder::new();
        let mut size = 0;
        for (offset, timestamp) in timestamps.iter().enumerate() {
            builder.clear();
            builder.push(*timestamp, None, Some(&[0; 39]), std::iter::empty());
            let bytes = builder.finish(Compression::None, None).unwrap();
            assign_offsets(bytes, offset as Offset, 0);
            let batch = Batch::parse_first(bytes).unwrap().unwrap();
            size = batch.size() as FilePos;
            indexer.index_batch(0, file_pos, &batch, &indexes);
            file_pos += size;
        }
        indexer.add_time_entry(&indexes);
        (indexes, size)
    }

    #[test]
    fn zero_index_interval_indexes_all_batches_after_the_first() {
        let (indexes, size) = index_batches(0, &[10, 20, 30]);
        assert_eq!(indexes.offsets.to_bytes().len(), 2 * 8);
        let position_of = |offset| indexes.offsets.lookup(offset).0.map(|entry| entry.file_pos);
        assert_eq!((position_of(0), position_of(1)), (None, Some(size)));
    }

    #[test]
    fn index_entry_is_added_only_after_index_interval_bytes() {
        let (_, size) = index_batches(0, &[1]);
        let (exactly, _) = index_batches(size, &[1, 2, 3]);
        assert_eq!(
            exactly.offsets.last().map(|entry| entry.relative_offset),
            Some(2),
            "only the third batch is more than one interval from the start"
        );
        let (below, _) = index_batches(size - 1, &[1, 2, 3]);
        assert_eq!(below.offsets.to_bytes().len(), 2 * 8);
    }

    #[test]
    fn time_index_ends_with_largest_timestamp_of_segment() {
        let (indexes, _) = index_batches(0, &[10, 30, 20, 25]);
        assert_eq!(indexes.times.last(), Some((30, 1)));
        let (one, _) = index_batches(1 << 20, &[10, 30, 20]);
        assert_eq!((one.offsets.last(), one.times.last()), (None, Some((30, 1))));
    }

    #[test]
    fn records_without_timestamp_leave_the_time_index_empty() {
        let (indexes, _) = index_batches(0, &[NO_TIMESTAMP, NO_TIMESTAMP]);
        assert_eq!(indexes.times.last(), None);
    }
}
