//! A hash map from record key to its latest offset.

use siphasher::sip128::{Hash128, SipHasher13};
use zerocopy::IntoBytes;

use crate::random::random_uuid;
use crate::sys::prefetch;
use crate::types::Offset;

/// One slot of the hash table in `OffsetMap`. The first four words are the hash of a record key. The last word is
/// `offset - base_offset + 1`, or 0 if the slot is empty.
pub(super) type OffsetMapSlot = [u32; 5];

/// Size of a slot in bytes.
pub(super) const SLOT_BYTES: usize = size_of::<OffsetMapSlot>();

/// Minimum number of slots in the initial table, unless the memory limit allows fewer.
const INITIAL_SLOTS_MIN: usize = 1 << 10;

/// Number of keys that are inserted together, so that all their slots are prefetched before the first is probed.
const KEYS_PER_INSERT_BATCH: usize = 16;

/// The latest offset of every key in a range of a log.
///
/// Keys are compared by a 128-bit hash with a random hash key per map, so that a producer cannot craft a collision. The
/// table uses open addressing. It starts small, and doubles as long as the old and new tables together fit the memory
/// limit. Most logs have few keys, so their table stays in the CPU cache.
#[derive(Debug)]
pub(super) struct OffsetMap {
    hasher: KeyHasher,
    /// The smallest offset that the map can store.
    base_offset: Offset,
    slots: Vec<OffsetMapSlot>,
    /// Number of slots in the largest table that the memory limit allows.
    slots_max: usize,
    /// The load factor up to which the table is filled once it has reached its maximum size.
    load_factor: f64,
    entry_count: usize,
    /// Entries that have been added but not yet inserted into the table.
    pending_inserts: Vec<(KeyHash, u32)>,
}

/// SipHash with a random hash key.
#[derive(Debug)]
pub(super) struct KeyHasher(SipHasher13);

impl KeyHasher {
    pub(super) fn new() -> Self {
        KeyHasher(SipHasher13::new_with_key(random_uuid().as_bytes()))
    }

    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        let Hash128 { h1, h2 } = self.0.hash(key);
        KeyHash(h1, h2)
    }
}

/// The hash of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyHash(u64, u64);

impl KeyHash {
    /// Maps the hash to one of `count` buckets. It uses different bits of the hash than [`OffsetMap`] does to choose a
    /// slot.
    pub(super) fn bucket_index(self, count: usize) -> usize {
        ((u128::from(self.1) * count as u128) >> 64) as usize
    }
}

/// The offset of the first key that did not fit into the map. All earlier keys are in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffsetMapFull(pub(super) Offset);

impl OffsetMap {
    /// Creates a map for offsets from `first` on. It uses at most `bytes` of memory, but always has space for one key.
    pub(super) fn new(first: Offset, bytes: usize, load_factor: f64) -> Self {
        // The largest table gets two thirds of the memory, because during rehashing it coexists with the previous
        // table, which is half its size.
        let slots_max = (bytes / SLOT_BYTES / 3 * 2).max(2);
        let doublings = (slots_max / INITIAL_SLOTS_MIN).checked_ilog2().unwrap_or(0);
        let slots_max = slots_max >> doublings << doublings;
        OffsetMap {
            hasher: KeyHasher::new(),
            base_offset: first,
            slots: vec![[0; 5]; slots_max >> doublings],
            slots_max,
            load_factor,
            entry_count: 0,
            pending_inserts: Vec::with_capacity(KEYS_PER_INSERT_BATCH),
        }
    }

    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// Adds a key whose offset is larger than all earlier ones. Lookups may not see it until
    /// [`flush_pending`](OffsetMap::flush_pending) is called.
    pub(super) fn put(&mut self, key: &[u8], offset: Offset) -> Result<(), OffsetMapFull> {
        // An offset that is too far above the map's first offset to fit into a `u32` is left for the next compaction
        // run.
        let Some(relative) = u32::try_from(offset - self.base_offset).ok().and_then(|relative| relative.checked_add(1))
        else {
            self.flush_pending()?;
            return Err(OffsetMapFull(offset));
        };
        let hash = self.hash(key);
        if let Some(slot) = self.slots.get(self.probe_start_index(hash)) {
            prefetch(slot.as_bytes());
        }
        self.pending_inserts.push((hash, relative));
        if self.pending_inserts.len() == KEYS_PER_INSERT_BATCH { self.flush_pending() } else { Ok(()) }
    }

    /// Inserts the pending entries into the table.
    pub(super) fn flush_pending(&mut self) -> Result<(), OffsetMapFull> {
        let pending = std::mem::take(&mut self.pending_inserts);
        let result = pending.iter().try_for_each(|(hash, relative)| self.insert(*hash, *relative).map(drop));
        self.pending_inserts = pending;
        self.pending_inserts.clear();
        result
    }

    /// Inserts a key's hash with its offset, which `relative` encodes as `offset - base_offset + 1`. Returns the key's
    /// previous offset in the same encoding, or 0 if the key is new.
    pub(super) fn insert(&mut self, hash: KeyHash, relative: u32) -> Result<u32, OffsetMapFull> {
        let index = self.find_slot_index(hash);
        let previous = self.slots.get(index).map_or(0, |slot| slot[4]);
        if previous == 0 && !self.has_capacity() {
            if self.slots.len() >= self.slots_max {
                return Err(OffsetMapFull(self.absolute_offset(relative)));
            }
            self.grow();
            return self.insert(hash, relative);
        }
        self.entry_count += usize::from(previous == 0);
        if let Some(slot) = self.slots.get_mut(index) {
            *slot = encode_slot(hash, relative);
        }
        Ok(previous)
    }

    fn has_capacity(&self) -> bool {
        const GROWTH_LOAD_FACTOR: f64 = 0.6; // the memory saved by a higher load is not worth the longer probes
        let load_factor = if self.slots.len() < self.slots_max { GROWTH_LOAD_FACTOR } else { self.load_factor };
        // One slot stays empty, so that probing terminates.
        let capacity = (self.slots.len() as f64 * load_factor) as usize;
        self.entry_count < capacity.clamp(1, self.slots.len() - 1)
    }

    fn grow(&mut self) {
        let len = (self.slots.len() * 2).min(self.slots_max);
        let previous = std::mem::replace(&mut self.slots, vec![[0; 5]; len]);
        for slot in previous.into_iter().filter(|slot| slot[4] != 0) {
            let index = self.find_slot_index(key_hash_of_slot(&slot));
            if let Some(free) = self.slots.get_mut(index) {
                *free = slot;
            }
        }
    }

    /// Returns the latest offset of the key with this hash, if the map contains it.
    pub(super) fn get(&self, hash: KeyHash) -> Option<Offset> {
        let slot = self.slots.get(self.find_slot_index(hash))?;
        (slot[4] != 0).then(|| self.absolute_offset(slot[4]))
    }

    /// Returns all offsets in ascending order, relative to the map's first offset.
    pub(super) fn sorted_relative_offsets(&self) -> Vec<u32> {
        let mut offsets = Vec::with_capacity(self.entry_count);
        offsets.extend(self.slots.iter().map(|slot| slot[4]).filter(|relative| *relative != 0).map(|at| at - 1));
        offsets.sort_unstable();
        offsets
    }

    fn absolute_offset(&self, relative: u32) -> Offset {
        self.base_offset + Offset::from(relative) - 1
    }

    /// Returns the slot at which probing starts. The mapping preserves hash order, so rehashing writes the new table
    /// sequentially.
    fn probe_start_index(&self, hash: KeyHash) -> usize {
        ((u128::from(hash.0) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the index of the slot that holds the hash, or of the empty slot where it would be inserted.
    fn find_slot_index(&self, hash: KeyHash) -> usize {
        let mut index = self.probe_start_index(hash);
        while self.slots.get(index).is_some_and(|slot| slot[4] != 0 && key_hash_of_slot(slot) != hash) {
            index = if index + 1 == self.slots.len() { 0 } else { index + 1 };
        }
        index
    }
}

pub(super) fn encode_slot(KeyHash(high, low): KeyHash, relative: u32) -> OffsetMapSlot {
    [(high >> 32) as u32, high as u32, (low >> 32) as u32, low as u32, relative]
}

pub(super) fn key_hash_of_slot([a, b, c, d, _]: &OffsetMapSlot) -> KeyHash {
    let pair = |high: &u32, low: &u32| u64::from(*high) << 32 | u64::from(*low);
    KeyHash(pair(a, b), pair(c, d))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn offset_map_returns_latest_offset_of_each_key() {
        let (mut map, mut model) = (OffsetMap::new(1000, 1 << 20, 0.9), HashMap::new());
        for offset in 0..50_000_i64 {
            let key = (offset * offset % 9973).to_be_bytes();
            map.put(&key, 1000 + offset).unwrap();
            model.insert(key, 1000 + offset);
        }
        map.flush_pending().unwrap();
        assert!(map.slots.len() < 20_000, "the table should grow only as far as needed");
        for key in (0..9973_i64).map(i64::to_be_bytes) {
            assert_eq!(map.get(map.hash(&key)), model.get(&key).copied());
        }
        let mut offsets: Vec<_> = model.values().map(|offset| (offset - 1000) as u32).collect();
        offsets.sort_unstable();
        assert_eq!(map.sorted_relative_offsets(), offsets);
    }

    #[test]
    fn full_offset_map_reports_first_offset_that_did_not_fit() {
        for bytes in [0, 100, 3000, 100_000, 1 << 20] {
            let mut map = OffsetMap::new(7, bytes, 0.9);
            let put = (7..).find_map(|offset: Offset| map.put(&offset.to_be_bytes(), offset).err());
            let OffsetMapFull(end) = put.unwrap();
            assert!(7 < end, "at least one key should fit");
            assert!(map.slots.len() * SLOT_BYTES * 3 / 2 <= bytes.max(60), "{bytes}: {}", map.slots.len());
            assert!(end as usize >= bytes / SLOT_BYTES / 2, "{bytes}: {end}");
            for offset in 7..end + 100 {
                let found = map.get(map.hash(&offset.to_be_bytes()));
                assert_eq!(found, (offset < end).then_some(offset));
            }
            assert_eq!(
                map.put(&7_i64.to_be_bytes(), end).and_then(|()| map.flush_pending()),
                Ok(()),
                "a full map should still update a known key"
            );
        }
    }

    #[test]
    fn offset_map_rejects_relative_offset_that_overflows_u32() {
        let (mut map, far) = (OffsetMap::new(7, 1 << 20, 0.9), 7 + Offset::from(u32::MAX));
        map.put(b"near", 8).unwrap();
        map.put(b"far", far - 1).unwrap();
        assert_eq!(map.put(b"too far", far), Err(OffsetMapFull(far)));
        assert_eq!([&b"near"[..], b"far"].map(|key| map.get(map.hash(key))), [Some(8), Some(far - 1)]);
    }
}
