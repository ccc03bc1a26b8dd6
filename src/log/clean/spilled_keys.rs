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

use super::cleaner::CleaningMemory;
use super::offset_map::{KeyHasher, OffsetMap, SLOT_LEN, Slot, hash_of, slot_of};
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, free_bytes};
use crate::types::Offset;

/// Maximum number of buckets, and of keys per block. Larger values gain nothing.
const PARTS_MAX: usize = 512;
const BLOCK_MAX: usize = 1024;

/// The writer of the temporary file of key hashes.
pub(super) struct SpilledKeys {
    file: Arc<dyn DiskFile>,
    hasher: KeyHasher,
    /// For each bucket, the hashes and ordinals that have not been written yet. Always less than a block.
    waiting: Vec<Vec<Slot>>,
    /// Number of keys per block.
    block_len: usize,
    /// The bucket of each block in the file.
    blocks: Vec<u16>,
    /// Number of ordinals assigned so far. It cannot exceed `count_max`.
    count: u32,
    count_max: u32,
    /// The base offset and first ordinal of each segment.
    segments: Vec<(Offset, u32)>,
    /// Maximum size of the file in bytes.
    bytes_max: u64,
    /// Memory limit in bytes for the map of one bucket.
    map_bytes: usize,
    load_factor: f64,
}

/// The set of records for which a later record has the same key.
#[derive(Debug)]
pub(super) struct Superseded {
    /// One bit per record ordinal.
    bits: Vec<u64>,
    segments: Vec<(Offset, u32)>,
    count: u32,
}

impl SpilledKeys {
    /// Creates an empty temporary file at `path`, and unlinks it.
    pub(super) fn create(disk: &dyn Disk, path: &Path, memory: CleaningMemory) -> io::Result<Self> {
        let slots = memory.bytes / 2 / SLOT_LEN;
        let parts = slots.clamp(1, PARTS_MAX);
        let (bits_bytes, map_bytes) = (memory.bytes / 8 * 3, memory.bytes / 8 * 3);
        // The maps could hold twice as many keys if the buckets were filled evenly.
        let keys_max = (map_bytes / SLOT_LEN / 3) as f64 * memory.load_factor * parts as f64;
        let count_max = u32::try_from(bits_bytes.saturating_mul(8)).unwrap_or(u32::MAX - 1).min(keys_max as u32);
        let file = disk.open(path, OpenMode::Create)?;
        disk.remove_file(path)?;
        Ok(SpilledKeys {
            bytes_max: free_bytes(file.as_file()).map_or(u64::MAX, |free| free / 2), // leaves space for concurrent appends
            file,
            hasher: KeyHasher::new(),
            waiting: vec![Vec::new(); parts],
            block_len: (slots / parts).clamp(1, BLOCK_MAX),
            blocks: Vec::new(),
            count: 0,
            count_max,
            segments: Vec::new(),
            map_bytes,
            load_factor: memory.load_factor,
        })
    }

    /// Records that the following records belong to the segment at `base`.
    pub(super) fn begin_segment(&mut self, base: Offset) {
        self.segments.push((base, self.count));
    }

    /// Assigns ordinals to the next `count` records and returns the first, or `None` if that exceeds the limit.
    pub(super) fn number(&mut self, count: i32) -> Option<u32> {
        let first = self.count;
        let end = u32::try_from(count).ok().and_then(|count| first.checked_add(count));
        self.count = end.filter(|end| *end <= self.count_max)?;
        Some(first)
    }

    /// Adds the key of the record with ordinal `number`. Records must be added in log order.
    pub(super) fn put(&mut self, key: &[u8], number: u32) -> io::Result<()> {
        let hash = self.hasher.hash(key);
        let part = hash.part(self.waiting.len());
        let Some(waiting) = self.waiting.get_mut(part) else { return Ok(()) }; // the index is always in range
        if waiting.capacity() == 0 {
            waiting.reserve_exact(self.block_len);
        }
        waiting.push(slot_of(hash, number + 1));
        if waiting.len() == self.block_len { self.write(part) } else { Ok(()) }
    }

    /// Writes the pending keys of a bucket as one block, padded with empty slots.
    fn write(&mut self, part: usize) -> io::Result<()> {
        let Some(waiting) = self.waiting.get_mut(part).filter(|waiting| !waiting.is_empty()) else { return Ok(()) };
        waiting.resize(self.block_len, [0; 5]);
        let pos = (self.blocks.len() * self.block_len * SLOT_LEN) as u64;
        if self.bytes_max < pos + waiting.as_bytes().len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_at(waiting.as_bytes(), pos)?;
        self.blocks.push(part as u16);
        waiting.clear();
        Ok(())
    }

    /// Reads each bucket back to find the superseded records. Reports the bytes written and read to `throttle`.
    pub(super) fn compare(mut self, mut pace: impl FnMut(usize) -> bool) -> io::Result<Superseded> {
        let parts = self.waiting.len();
        (0..parts).try_for_each(|part| self.write(part))?;
        self.waiting = Vec::new();
        let mut bits = vec![0_u64; self.count.div_ceil(64) as usize];
        let mut block: Vec<Slot> = vec![[0; 5]; self.block_len];
        for part in 0..parts {
            let mut last = OffsetMap::new(0, self.map_bytes, self.load_factor);
            let blocks = self.blocks.iter().enumerate().filter(|(_, of)| usize::from(**of) == part);
            for (at, _) in blocks {
                let bytes = block.as_mut_bytes();
                if !pace(2 * bytes.len()) {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                if self.file.read_at(bytes, at as u64 * bytes.len() as u64)? < bytes.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                for slot in block.iter().filter(|slot| slot[4] != 0) {
                    let former = last.insert(hash_of(slot), slot[4]).map_err(|_| io::ErrorKind::OutOfMemory)?;
                    if let Some(number) = former.checked_sub(1)
                        && let Some(word) = bits.get_mut(number as usize / 64)
                    {
                        *word |= 1 << (number % 64);
                    }
                }
            }
        }
        Ok(Superseded { bits, segments: self.segments, count: self.count })
    }
}

impl Superseded {
    /// Returns whether a later record has the same key as the record with this ordinal.
    pub(super) fn has(&self, number: u32) -> bool {
        self.bits.get(number as usize / 64).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// Returns the ordinals of the records in the segment at `base`. The range is empty if the segment was not scanned.
    pub(super) fn numbers(&self, base: Offset) -> Range<u32> {
        let at = self.segments.partition_point(|(known, _)| *known < base);
        let first = self.segments.get(at).filter(|(known, _)| *known == base).map_or(self.count, |(_, first)| *first);
        first..self.segments.get(at + 1).map_or(self.count, |(_, next)| *next).max(first)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::super::tests::MEMORY;
    use super::*;
    use crate::sys::RealDisk;

    /// Returns for each of `keys` whether it occurs again later, or `None` if the keys exceed the limit.
    fn compare(keys: &[u32], memory: CleaningMemory) -> Option<Vec<bool>> {
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledKeys::create(&RealDisk::default(), &dir.path().join("keys"), memory).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the spill file should be unlinked");
        for (at, keys) in keys.chunks(100).enumerate() {
            spilled.begin_segment(at as Offset * 1000);
            let first = spilled.number(keys.len() as i32)?;
            keys.iter().zip(first..).for_each(|(key, number)| spilled.put(&key.to_be_bytes(), number).unwrap());
        }
        let superseded = spilled.compare(|_| true).ok()?;
        let segments = (0..keys.len().div_ceil(100) as Offset).flat_map(|at| superseded.numbers(at * 1000));
        Some(segments.map(|number| superseded.has(number)).collect())
    }

    #[test]
    fn all_but_latest_record_of_each_key_are_superseded() {
        for (count, bytes) in [(1000, 10_000), (20_000, 30_000), (300_000, 1 << 20)] {
            let keys: Vec<u32> = (0..count).map(|at: u64| (at * at % (count / 2)) as u32).collect();
            let last: HashMap<_, _> = keys.iter().enumerate().map(|(at, key)| (key, at)).collect();
            let expected: Vec<_> = keys.iter().enumerate().map(|(at, key)| last[key] != at).collect();
            assert!(compare(&keys, CleaningMemory { bytes, ..MEMORY }) == Some(expected), "{count} in {bytes}");
        }
    }

    #[test]
    fn spilling_stays_within_memory_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledKeys::create(&RealDisk::default(), &dir.path().join("keys"), MEMORY).unwrap();
        while let Some(number) = spilled.number(1) {
            spilled.put(&number.to_be_bytes(), number).unwrap();
        }
        assert!(spilled.count > 2_000_000, "{}", spilled.count);
        let waiting: usize = spilled.waiting.iter().map(|waiting| waiting.capacity() * SLOT_LEN).sum();
        let blocks = spilled.blocks.capacity() * size_of::<u16>();
        assert!(waiting + blocks <= MEMORY.bytes, "{waiting} + {blocks}");
        let (map, bits) = (spilled.map_bytes, spilled.count as usize / 8);
        assert!(map + bits + blocks + spilled.block_len * SLOT_LEN <= MEMORY.bytes, "{map} + {bits} + {blocks}");
        assert!(spilled.compare(|_| true).is_ok(), "every bucket should fit into its map");
    }

    #[test]
    fn too_many_keys_for_memory_limit_are_rejected() {
        let keys: Vec<u32> = (0..100_000).collect();
        for bytes in [0, 100, 1000, 20_000] {
            assert_eq!(compare(&keys, CleaningMemory { bytes, ..MEMORY }), None);
        }
    }
}
