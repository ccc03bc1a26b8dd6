//! A hash map from record key to its latest offset.

use siphasher::sip128::{Hash128, SipHasher13};
use uuid::Uuid;
use zerocopy::IntoBytes;

use crate::sys::prefetch;
use crate::types::Offset;

/// A table entry: four words of the key's hash, then the offset relative to the map's first offset, plus one. An offset
/// word of 0 marks an empty slot.
pub(super) type Slot = [u32; 5];

/// Size of a slot in bytes.
pub(super) const SLOT_LEN: usize = size_of::<Slot>();

/// Minimum number of slots in the initial table, unless the memory limit allows fewer.
const SLOTS_MIN: usize = 1 << 10;

/// Number of keys that are inserted together, so that all their slots are prefetched before the first is probed.
const TOGETHER: usize = 16;

/// The latest offset of every key in a range of a log.
///
/// Keys are compared by a 128-bit hash with a random hash key per map, so that a producer cannot craft a collision. The
/// table uses open addressing. It starts small, and doubles as long as the old and new tables together fit the memory
/// limit. Most logs have few keys, so their table stays in the CPU cache.
#[derive(Debug)]
pub(super) struct OffsetMap {
    hasher: KeyHasher,
    /// The smallest offset that the map can store.
    first: Offset,
    slots: Vec<Slot>,
    /// Number of slots in the largest table that the memory limit allows.
    slots_max: usize,
    /// Maximum load factor of the largest table.
    load_factor: f64,
    entries: usize,
    /// Entries that have been added but not yet inserted into the table.
    waiting: Vec<(Hash, u32)>,
}

/// SipHash with a random hash key.
#[derive(Debug)]
pub(super) struct KeyHasher(SipHasher13);

impl KeyHasher {
    pub(super) fn new() -> Self {
        KeyHasher(SipHasher13::new_with_key(Uuid::new_v4().as_bytes()))
    }

    pub(super) fn hash(&self, key: &[u8]) -> Hash {
        let Hash128 { h1, h2 } = self.0.hash(key);
        Hash(h1, h2)
    }
}

/// The hash of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hash(u64, u64);

impl Hash {
    /// Maps the hash to one of `count` buckets, independently of its position in an [`OffsetMap`].
    pub(super) fn part(self, count: usize) -> usize {
        ((u128::from(self.1) * count as u128) >> 64) as usize
    }
}

/// The offset of the first key that did not fit into the map. All earlier keys are in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full(pub(super) Offset);

impl OffsetMap {
    /// Creates a map for offsets from `first` on. It uses at most `bytes` of memory, but always has space for one key.
    pub(super) fn new(first: Offset, bytes: usize, load_factor: f64) -> Self {
        // The last table is twice as large as the previous one, and both exist during rehashing.
        let slots_max = (bytes / SLOT_LEN / 3 * 2).max(2);
        let doublings = (slots_max / SLOTS_MIN).checked_ilog2().unwrap_or(0);
        let slots_max = slots_max >> doublings << doublings;
        OffsetMap {
            hasher: KeyHasher::new(),
            first,
            slots: vec![[0; 5]; slots_max >> doublings],
            slots_max,
            load_factor,
            entries: 0,
            waiting: Vec::with_capacity(TOGETHER),
        }
    }

    pub(super) fn hash(&self, key: &[u8]) -> Hash {
        self.hasher.hash(key)
    }

    /// Adds a key whose offset is larger than all earlier ones. Lookups may not see it until
    /// [`settle`](OffsetMap::settle) is called.
    pub(super) fn put(&mut self, key: &[u8], offset: Offset) -> Result<(), Full> {
        // An offset whose distance does not fit into a `u32` is left for the next run.
        let Some(relative) = u32::try_from(offset - self.first).ok().and_then(|relative| relative.checked_add(1))
        else {
            self.settle()?;
            return Err(Full(offset));
        };
        let hash = self.hash(key);
        if let Some(slot) = self.slots.get(self.home(hash)) {
            prefetch(slot.as_bytes());
        }
        self.waiting.push((hash, relative));
        if self.waiting.len() == TOGETHER { self.settle() } else { Ok(()) }
    }

    /// Inserts the pending entries into the table.
    pub(super) fn settle(&mut self) -> Result<(), Full> {
        let waiting = std::mem::take(&mut self.waiting);
        let settled = waiting.iter().try_for_each(|(hash, relative)| self.insert(*hash, *relative).map(drop));
        self.waiting = waiting;
        self.waiting.clear();
        settled
    }

    /// Stores the encoded offset `relative` for a hash. Returns the previous encoded offset, or 0 if the key is new.
    pub(super) fn insert(&mut self, hash: Hash, relative: u32) -> Result<u32, Full> {
        let place = self.find(hash);
        let former = self.slots.get(place).map_or(0, |slot| slot[4]);
        if former == 0 && !self.has_room() {
            if self.slots.len() >= self.slots_max {
                return Err(Full(self.offset_of(relative)));
            }
            self.grow();
            return self.insert(hash, relative);
        }
        self.entries += usize::from(former == 0);
        if let Some(slot) = self.slots.get_mut(place) {
            *slot = slot_of(hash, relative);
        }
        Ok(former)
    }

    fn has_room(&self) -> bool {
        const GROWING: f64 = 0.6; // the memory saved by a higher load is not worth the longer probes
        let load_factor = if self.slots.len() < self.slots_max { GROWING } else { self.load_factor };
        // One slot stays empty, so that probing terminates.
        let room = (self.slots.len() as f64 * load_factor) as usize;
        self.entries < room.clamp(1, self.slots.len() - 1)
    }

    fn grow(&mut self) {
        let len = (self.slots.len() * 2).min(self.slots_max);
        let former = std::mem::replace(&mut self.slots, vec![[0; 5]; len]);
        for slot in former.into_iter().filter(|slot| slot[4] != 0) {
            let place = self.find(hash_of(&slot));
            if let Some(free) = self.slots.get_mut(place) {
                *free = slot;
            }
        }
    }

    /// Returns the latest offset of the key with this hash, if the map contains it.
    pub(super) fn get(&self, hash: Hash) -> Option<Offset> {
        let slot = self.slots.get(self.find(hash))?;
        (slot[4] != 0).then(|| self.offset_of(slot[4]))
    }

    /// Returns all offsets in ascending order, relative to the map's first offset.
    pub(super) fn offsets(&self) -> Vec<u32> {
        let mut offsets = Vec::with_capacity(self.entries);
        offsets.extend(self.slots.iter().map(|slot| slot[4]).filter(|relative| *relative != 0).map(|at| at - 1));
        offsets.sort_unstable();
        offsets
    }

    fn offset_of(&self, relative: u32) -> Offset {
        self.first + Offset::from(relative) - 1
    }

    /// Returns the slot at which probing starts. The mapping preserves hash order, so rehashing writes the new table
    /// sequentially.
    fn home(&self, hash: Hash) -> usize {
        ((u128::from(hash.0) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the index of the slot that holds the hash, or of the empty slot where it would be inserted.
    fn find(&self, hash: Hash) -> usize {
        let mut at = self.home(hash);
        while self.slots.get(at).is_some_and(|slot| slot[4] != 0 && hash_of(slot) != hash) {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        at
    }
}

pub(super) fn slot_of(Hash(high, low): Hash, relative: u32) -> Slot {
    [(high >> 32) as u32, high as u32, (low >> 32) as u32, low as u32, relative]
}

pub(super) fn hash_of([a, b, c, d, _]: &Slot) -> Hash {
    let pair = |high: &u32, low: &u32| u64::from(*high) << 32 | u64::from(*low);
    Hash(pair(a, b), pair(c, d))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn offset_map_returns_latest_offset_of_each_key() {
        let (mut map, mut twin) = (OffsetMap::new(1000, 1 << 20, 0.9), HashMap::new());
        for offset in 0..50_000_i64 {
            let key = (offset * offset % 9973).to_be_bytes();
            map.put(&key, 1000 + offset).unwrap();
            twin.insert(key, 1000 + offset);
        }
        map.settle().unwrap();
        assert!(map.slots.len() < 20_000, "the table should grow only as far as needed");
        for key in (0..9973_i64).map(i64::to_be_bytes) {
            assert_eq!(map.get(map.hash(&key)), twin.get(&key).copied());
        }
        let mut offsets: Vec<_> = twin.values().map(|offset| (offset - 1000) as u32).collect();
        offsets.sort_unstable();
        assert_eq!(map.offsets(), offsets);
    }

    #[test]
    fn full_map_reports_first_rejected_offset_and_keeps_earlier_keys() {
        for bytes in [0, 100, 3000, 100_000, 1 << 20] {
            let mut map = OffsetMap::new(7, bytes, 0.9);
            let put = (7..).find_map(|offset: Offset| map.put(&offset.to_be_bytes(), offset).err());
            let Full(end) = put.unwrap();
            assert!(7 < end, "at least one key should fit");
            assert!(map.slots.len() * SLOT_LEN * 3 / 2 <= bytes.max(60), "{bytes}: {}", map.slots.len());
            assert!(end as usize >= bytes / SLOT_LEN / 2, "{bytes}: {end}");
            for offset in 7..end + 100 {
                let found = map.get(map.hash(&offset.to_be_bytes()));
                assert_eq!(found, (offset < end).then_some(offset));
            }
            assert_eq!(
                map.put(&7_i64.to_be_bytes(), end).and_then(|()| map.settle()),
                Ok(()),
                "a full map should still update a known key"
            );
        }
    }

    #[test]
    fn offset_beyond_u32_distance_is_rejected() {
        let (mut map, far) = (OffsetMap::new(7, 1 << 20, 0.9), 7 + Offset::from(u32::MAX));
        map.put(b"near", 8).unwrap();
        map.put(b"far", far - 1).unwrap();
        assert_eq!(map.put(b"too far", far), Err(Full(far)));
        assert_eq!([&b"near"[..], b"far"].map(|key| map.get(map.hash(key))), [Some(8), Some(far - 1)]);
    }
}
