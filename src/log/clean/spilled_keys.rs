//! The keys of more records than there is memory for, in a file.
//!
//! Every key is hashed and goes to one of several parts, each of which has few enough for an [`OffsetMap`] of its own. So each
//! is written and read once, however many there are; a map of all that is filled several times would have the whole log read
//! each time. Records are known by their number, in the order of the log, since a cleaned log has few of its offsets.
//!
//! | memory | while keys are written | while they are compared |
//! |---|---|---|
//! | half | the blocks of all parts that are not full yet | |
//! | three eighths | | a bit for each record |
//! | three eighths | | the map of one part |
//!
//! The file has no name and is gone when it is closed.

use std::io;
use std::ops::Range;
use std::path::Path;

use zerocopy::IntoBytes;

use super::cleaner::CleaningMemory;
use super::offset_map::{KeyHasher, OffsetMap, SLOT_LEN, Slot, hash_of, slot_of};
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, free_bytes};
use crate::types::Offset;

/// Most parts, and most keys in a block: with more of them no more is gained.
const PARTS_MAX: usize = 512;
const BLOCK_MAX: usize = 1024;

/// Keys that are being written.
pub(super) struct SpilledKeys {
    file: Arc<dyn DiskFile>,
    hasher: KeyHasher,
    /// Keys of each part that are not in the file yet, with the number of their record: less than a block.
    waiting: Vec<Vec<Slot>>,
    /// Keys in a block.
    block_len: usize,
    /// The part of each block in the file.
    blocks: Vec<u16>,
    /// Records that have a number by now, and the most that can have one.
    count: u32,
    count_max: u32,
    /// The first number in each segment, by its base offset.
    segments: Vec<(Offset, u32)>,
    /// Most bytes of the file.
    bytes_max: u64,
    /// Bytes of the map of a part.
    map_bytes: usize,
    load_factor: f64,
}

/// Which records of a log have a later one with the same key.
#[derive(Debug)]
pub(super) struct Superseded {
    /// A bit for each number.
    bits: Vec<u64>,
    segments: Vec<(Offset, u32)>,
    count: u32,
}

impl SpilledKeys {
    /// Begins with none, in a file that has the name `path` for a moment.
    pub(super) fn create(disk: &dyn Disk, path: &Path, memory: CleaningMemory) -> io::Result<Self> {
        let slots = memory.bytes / 2 / SLOT_LEN;
        let parts = slots.clamp(1, PARTS_MAX);
        let (bits_bytes, map_bytes) = (memory.bytes / 8 * 3, memory.bytes / 8 * 3);
        // Twice as many would fit the maps, if every part had the same number of keys.
        let keys_max = (map_bytes / SLOT_LEN / 3) as f64 * memory.load_factor * parts as f64;
        let count_max = u32::try_from(bits_bytes.saturating_mul(8)).unwrap_or(u32::MAX - 1).min(keys_max as u32);
        let file = disk.open(path, OpenMode::Create)?;
        disk.remove_file(path)?;
        Ok(SpilledKeys {
            bytes_max: free_bytes(file.as_file()).map_or(u64::MAX, |free| free / 2), // the rest is for those who append meanwhile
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

    /// The records that follow are those of another segment.
    pub(super) fn begin_segment(&mut self, base: Offset) {
        self.segments.push((base, self.count));
    }

    /// Gives the next `count` records their numbers, and returns the first; `None` if there is no room for them.
    pub(super) fn number(&mut self, count: i32) -> Option<u32> {
        let first = self.count;
        let end = u32::try_from(count).ok().and_then(|count| first.checked_add(count));
        self.count = end.filter(|end| *end <= self.count_max)?;
        Some(first)
    }

    /// Takes note of the key of a record, which come in order.
    pub(super) fn put(&mut self, key: &[u8], number: u32) -> io::Result<()> {
        let hash = self.hasher.hash(key);
        let part = hash.part(self.waiting.len());
        let Some(waiting) = self.waiting.get_mut(part) else { return Ok(()) }; // there always is one
        if waiting.capacity() == 0 {
            waiting.reserve_exact(self.block_len);
        }
        waiting.push(slot_of(hash, number + 1));
        if waiting.len() == self.block_len { self.write(part) } else { Ok(()) }
    }

    /// Writes what waits of a part, as one block: what it lacks are empty slots.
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

    /// Compares them all. `pace` is told of the bytes that were written and read.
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
    /// Whether a later record has the same key as this one.
    pub(super) fn has(&self, number: u32) -> bool {
        self.bits.get(number as usize / 64).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// The numbers of the records in a segment; none if it was not looked at.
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

    /// Which of `keys` have a later one that is the same; `None` if there is no room for them.
    fn compare(keys: &[u32], memory: CleaningMemory) -> Option<Vec<bool>> {
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledKeys::create(&RealDisk::default(), &dir.path().join("keys"), memory).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "a crash leaves nothing");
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
    fn of_every_key_the_last_record_is_not_superseded() {
        for (count, bytes) in [(1000, 10_000), (20_000, 30_000), (300_000, 1 << 20)] {
            let keys: Vec<u32> = (0..count).map(|at: u64| (at * at % (count / 2)) as u32).collect();
            let last: HashMap<_, _> = keys.iter().enumerate().map(|(at, key)| (key, at)).collect();
            let expected: Vec<_> = keys.iter().enumerate().map(|(at, key)| last[key] != at).collect();
            assert!(compare(&keys, CleaningMemory { bytes, ..MEMORY }) == Some(expected), "{count} in {bytes}");
        }
    }

    #[test]
    fn no_more_memory_is_taken_than_was_allowed() {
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
        assert!(spilled.compare(|_| true).is_ok(), "and every part fits its map");
    }

    #[test]
    fn there_is_an_end_to_what_has_room() {
        let keys: Vec<u32> = (0..100_000).collect();
        for bytes in [0, 100, 1000, 20_000] {
            assert_eq!(compare(&keys, CleaningMemory { bytes, ..MEMORY }), None);
        }
    }
}
