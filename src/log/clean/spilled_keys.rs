//! Deduplication through a temporary file, for logs whose keys do not fit into memory.
//!
//! Key hashes are distributed over buckets, each small enough for its own [`OffsetMap`]. Every hash is thus written and
//! read once, whereas refilling a single map would read the whole log each time. Records are identified by their
//! ordinal in the log, because the offsets of a compacted log are sparse.
//!
//! | memory | while keys are written | while they are compared |
//! |---|---|---|
//! | half | the partly filled block of each bucket | |
//! | three eighths | | one bit per record |
//! | three eighths | | the map of one bucket |
//!
//! The file is unlinked right after it is created, so closing it frees its space.

use std::io;
use std::ops::Range;
use std::path::Path;

use zerocopy::IntoBytes;

use super::cleaner::CleanerMemoryLimit;
use super::offset_map::{KeyHasher, OffsetMap, OffsetMapSlot, SLOT_BYTES, encode_slot, key_hash_of_slot};
use crate::cap::Cap;
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, create_file, free_bytes};
use crate::types::Offset;

/// Maximum number of hash buckets in the temporary key file. Raising this limit or `KEYS_PER_BLOCK_MAX` gains nothing.
const BUCKETS_MAX: Cap<usize> = Cap::new(512, 4);
const KEYS_PER_BLOCK_MAX: Cap<usize> = Cap::new(1024, 1);

/// The writer of the temporary file of key hashes.
pub(super) struct SpilledKeys {
    file: Arc<dyn DiskFile>,
    hasher: KeyHasher,
    /// For each hash bucket, the key hashes and record ordinals that are buffered in memory. A buffer is written to the
    /// file as soon as it holds `keys_per_block` entries.
    unwritten_by_bucket: Vec<Vec<OffsetMapSlot>>,
    /// Number of keys per block.
    keys_per_block: usize,
    /// For each block of keys in the file, in file order, the index of the hash bucket that it belongs to.
    bucket_of_each_block: Vec<u16>,
    /// Number of records that have been given an ordinal (a consecutive number in log order). At most
    /// `record_count_max`.
    record_count: u32,
    record_count_max: u32,
    /// For each scanned segment, its base offset and the ordinal (the consecutive number in log order) of its first
    /// record.
    first_ordinal_by_segment: Vec<(Offset, u32)>,
    /// Maximum size of the file in bytes.
    file_bytes_max: u64,
    /// Memory limit in bytes for the `OffsetMap` that deduplicates the keys of one hash bucket.
    offset_map_bytes_max: usize,
    load_factor: f64,
}

/// The set of records for which a later record has the same key.
#[derive(Debug)]
pub(super) struct SupersededRecords {
    /// One bit per record, in log order. A bit is set if a later record has the same key.
    bitmap: Vec<u64>,
    first_ordinal_by_segment: Vec<(Offset, u32)>,
    record_count: u32,
}

impl SpilledKeys {
    /// Creates an empty temporary file at `path`, and unlinks it.
    pub(super) fn create(disk: &dyn Disk, path: &Path, memory: CleanerMemoryLimit) -> io::Result<Self> {
        let slots = memory.dedupe_buffer_bytes / 2 / SLOT_BYTES;
        let buckets = slots.clamp(1, BUCKETS_MAX.get());
        let (bits_bytes, offset_map_bytes_max) =
            (memory.dedupe_buffer_bytes / 8 * 3, memory.dedupe_buffer_bytes / 8 * 3);
        // Allow only half as many keys as the offset maps of all buckets could hold together, because keys are spread
        // unevenly over the buckets.
        let keys_max = (offset_map_bytes_max / SLOT_BYTES / 3) as f64 * memory.load_factor * buckets as f64;
        let record_count_max = u32::try_from(bits_bytes.saturating_mul(8)).unwrap_or(u32::MAX - 1).min(keys_max as u32);
        let file = create_file(disk, path)?;
        disk.remove_file(path)?;
        Ok(SpilledKeys {
            file_bytes_max: free_bytes(file.as_file()).map_or(u64::MAX, |free| free / 2), // leaves space for concurrent appends
            file,
            hasher: KeyHasher::new(),
            unwritten_by_bucket: vec![Vec::new(); buckets],
            keys_per_block: (slots / buckets).clamp(1, KEYS_PER_BLOCK_MAX.get()),
            bucket_of_each_block: Vec::new(),
            record_count: 0,
            record_count_max,
            first_ordinal_by_segment: Vec::new(),
            offset_map_bytes_max,
            load_factor: memory.load_factor,
        })
    }

    /// Notes that the keys added from now on come from the segment with base offset `base`.
    pub(super) fn begin_segment(&mut self, base: Offset) {
        self.first_ordinal_by_segment.push((base, self.record_count));
    }

    /// Assigns consecutive numbers (ordinals) to the next `count` records, and returns the first of these numbers.
    /// Returns `None` if the total would exceed `record_count_max`.
    pub(super) fn assign_record_ordinals(&mut self, count: i32) -> Option<u32> {
        let first = self.record_count;
        let end = u32::try_from(count).ok().and_then(|count| first.checked_add(count));
        self.record_count = end.filter(|end| *end <= self.record_count_max)?;
        Some(first)
    }

    /// Adds the key of the record with the given ordinal. Records must be added in log order.
    pub(super) fn put(&mut self, key: &[u8], ordinal: u32) -> io::Result<()> {
        let hash = self.hasher.hash(key);
        let bucket = hash.bucket_index(self.unwritten_by_bucket.len());
        let Some(pending) = self.unwritten_by_bucket.get_mut(bucket) else { return Ok(()) }; // the index is always in range
        if pending.capacity() == 0 {
            pending.reserve_exact(self.keys_per_block);
        }
        pending.push(encode_slot(hash, ordinal + 1));
        if pending.len() == self.keys_per_block { self.write_bucket_block(bucket) } else { Ok(()) }
    }

    /// Writes the pending keys of a bucket as one block, padded with empty slots.
    fn write_bucket_block(&mut self, bucket: usize) -> io::Result<()> {
        let Some(pending) = self.unwritten_by_bucket.get_mut(bucket).filter(|pending| !pending.is_empty()) else {
            return Ok(());
        };
        pending.resize(self.keys_per_block, [0; 5]);
        let pos = (self.bucket_of_each_block.len() * self.keys_per_block * SLOT_BYTES) as u64;
        if self.file_bytes_max < pos + pending.as_bytes().len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_at(pending.as_bytes(), pos)?;
        self.bucket_of_each_block.push(bucket as u16);
        pending.clear();
        Ok(())
    }

    /// Reads the key hashes back from the temporary file, one hash bucket at a time, and returns the records for which
    /// a later record has the same key. Calls `throttle` with the number of bytes of I/O, and fails if it returns
    /// `false`.
    pub(super) fn find_superseded_records(
        mut self,
        mut throttle: impl FnMut(usize) -> bool,
    ) -> io::Result<SupersededRecords> {
        let buckets = self.unwritten_by_bucket.len();
        (0..buckets).try_for_each(|bucket| self.write_bucket_block(bucket))?;
        self.unwritten_by_bucket = Vec::new();
        let mut bits = vec![0_u64; self.record_count.div_ceil(64) as usize];
        let mut block: Vec<OffsetMapSlot> = vec![[0; 5]; self.keys_per_block];
        for bucket in 0..buckets {
            let mut last = OffsetMap::new(0, self.offset_map_bytes_max, self.load_factor);
            let blocks = self.bucket_of_each_block.iter().enumerate().filter(|(_, of)| usize::from(**of) == bucket);
            for (index, _) in blocks {
                let bytes = block.as_mut_bytes();
                if !throttle(2 * bytes.len()) {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                if self.file.read_at(bytes, index as u64 * bytes.len() as u64)? < bytes.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                for slot in block.iter().filter(|slot| slot[4] != 0) {
                    let previous =
                        last.insert(key_hash_of_slot(slot), slot[4]).map_err(|_| io::ErrorKind::OutOfMemory)?;
                    if let Some(ordinal) = previous.checked_sub(1)
                        && let Some(word) = bits.get_mut(ordinal as usize / 64)
                    {
                        *word |= 1 << (ordinal % 64);
                    }
                }
            }
        }
        Ok(SupersededRecords {
            bitmap: bits,
            first_ordinal_by_segment: self.first_ordinal_by_segment,
            record_count: self.record_count,
        })
    }
}

impl SupersededRecords {
    /// Returns whether a later record has the same key as the record with this ordinal.
    pub(super) fn contains(&self, ordinal: u32) -> bool {
        self.bitmap.get(ordinal as usize / 64).is_some_and(|word| word >> (ordinal % 64) & 1 == 1)
    }

    /// Returns the ordinals (consecutive numbers in log order) of the records in the segment with base offset `base`.
    /// The range is empty if the keys of that segment were not scanned.
    pub(super) fn record_ordinals_of_segment(&self, base: Offset) -> Range<u32> {
        let index = self.first_ordinal_by_segment.partition_point(|(known, _)| *known < base);
        let first = self
            .first_ordinal_by_segment
            .get(index)
            .filter(|(known, _)| *known == base)
            .map_or(self.record_count, |(_, first)| *first);
        first..self.first_ordinal_by_segment.get(index + 1).map_or(self.record_count, |(_, next)| *next).max(first)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::super::tests::MEMORY;
    use super::*;
    use crate::search_size::search_size;
    use crate::sys::RealDisk;

    /// Returns for each of `keys` whether it occurs again later, or `None` if the keys exceed the limit.
    fn compare(keys: &[u32], memory: CleanerMemoryLimit) -> Option<Vec<bool>> {
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledKeys::create(&RealDisk::default(), &dir.path().join("keys"), memory).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the spill file should be unlinked");
        for (index, keys) in keys.chunks(100).enumerate() {
            spilled.begin_segment(index as Offset * 1000);
            let first = spilled.assign_record_ordinals(keys.len() as i32)?;
            keys.iter().zip(first..).for_each(|(key, number)| spilled.put(&key.to_be_bytes(), number).unwrap());
        }
        let superseded = spilled.find_superseded_records(|_| true).ok()?;
        let segments = (0..keys.len().div_ceil(100) as Offset)
            .flat_map(|index| superseded.record_ordinals_of_segment(index * 1000));
        Some(segments.map(|number| superseded.contains(number)).collect())
    }

    #[test]
    fn spill_file_finds_records_superseded_by_same_key() {
        for (count, bytes) in [(1000, 10_000), (20_000, 30_000), (search_size(30_000, 300_000), 1 << 20)] {
            let keys: Vec<u32> = (0..count).map(|index: u64| (index * index % (count / 2)) as u32).collect();
            let last: HashMap<_, _> = keys.iter().enumerate().map(|(index, key)| (key, index)).collect();
            let expected: Vec<_> = keys.iter().enumerate().map(|(index, key)| last[key] != index).collect();
            assert!(
                compare(&keys, CleanerMemoryLimit { dedupe_buffer_bytes: bytes, ..MEMORY }) == Some(expected),
                "{count} in {bytes}"
            );
        }
    }

    #[test]
    fn spilling_keys_to_disk_stays_within_memory_limit() {
        let memory =
            CleanerMemoryLimit { dedupe_buffer_bytes: MEMORY.dedupe_buffer_bytes / search_size(2, 1), ..MEMORY };
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledKeys::create(&RealDisk::default(), &dir.path().join("keys"), memory).unwrap();
        while let Some(number) = spilled.assign_record_ordinals(1) {
            spilled.put(&number.to_be_bytes(), number).unwrap();
        }
        assert!(spilled.record_count > search_size(1_000_000, 2_000_000), "{}", spilled.record_count);
        let pending: usize = spilled.unwritten_by_bucket.iter().map(|pending| pending.capacity() * SLOT_BYTES).sum();
        let blocks = spilled.bucket_of_each_block.capacity() * size_of::<u16>();
        assert!(pending + blocks <= memory.dedupe_buffer_bytes, "{pending} + {blocks}");
        let (map, bits) = (spilled.offset_map_bytes_max, spilled.record_count as usize / 8);
        assert!(
            map + bits + blocks + spilled.keys_per_block * SLOT_BYTES <= memory.dedupe_buffer_bytes,
            "{map} + {bits} + {blocks}"
        );
        assert!(spilled.find_superseded_records(|_| true).is_ok(), "every bucket should fit into its map");
    }

    #[test]
    fn spill_file_rejects_more_keys_than_memory_limit_allows() {
        let keys: Vec<u32> = (0..100_000).collect();
        for bytes in [0, 100, 1000, 20_000] {
            assert_eq!(compare(&keys, CleanerMemoryLimit { dedupe_buffer_bytes: bytes, ..MEMORY }), None);
        }
    }
}
