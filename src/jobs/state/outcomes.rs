//! The outcomes of a queue in memory. Results and failures stay in the store.
//!
//! Jobs with neighbouring positions have similar times and store offsets, so sorted blocks hold the differences as varints. An entry
//! takes about eight bytes, and half of that once it has expired.

use crate::cap::Cap;
use crate::collections::{SharedSort, SortedMap};
use crate::jobs::id::{JobId, QueueTag, Source};
use crate::jobs::store::record::OutcomeKind;
use crate::record::{read_varlong, write_varlong};
use crate::types::{Offset, Timestamp};

const BLOCK_ENTRIES_MAX: Cap<usize> = Cap::new(128, 3);

/// This many changes are merged into the blocks together.
const RECENT_MAX: Cap<usize> = Cap::new(128, 2);

/// Sizes in the store are rounded to this many bytes, which is about a batch with an outcome but no result.
pub(super) const SIZE_UNIT: usize = 128;

type Key = (Source, Offset, Timestamp);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) kind: OutcomeKind,
    /// `None` once a cancellation has expired, and only keeps its job from running again.
    pub(super) stored: Option<Stored>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    /// The time by the [steady clock](super::clock).
    pub(super) ended_at: Timestamp,
    pub(super) offset: Offset,
    /// The size of the result or failure, in [units](SIZE_UNIT).
    pub(super) detail_units: i64,
}

#[derive(Debug, Default)]
pub(super) struct OutcomeTable {
    queue: QueueTag,
    /// The blocks, by their last keys.
    blocks: SortedMap<Key, Box<[u8]>>,
    recent: SortedMap<Key, Option<Entry>>,
}

fn key_of(id: JobId) -> Key {
    let (timestamp, source, offset) = id.parts();
    (source, offset, timestamp)
}

impl OutcomeTable {
    pub(super) fn new(queue: QueueTag) -> Self {
        OutcomeTable { queue, ..OutcomeTable::default() }
    }

    pub(super) fn queue(&self) -> QueueTag {
        self.queue
    }

    pub(super) fn get(&self, id: JobId) -> Option<Entry> {
        let key = key_of(id);
        self.recent.get(&key).copied().unwrap_or_else(|| {
            let (found, entry) = decode(self.blocks.range(key..).next()?.1).find(|(other, _)| key <= *other)?;
            (found == key).then_some(entry)
        })
    }

    pub(super) fn set(&mut self, id: JobId, entry: Option<Entry>) {
        self.recent.insert(key_of(id), entry);
        if RECENT_MAX.get() <= self.recent.len() {
            self.merge_recent();
        }
    }

    /// Returns all entries, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (JobId, Entry)> + '_ {
        let merged =
            self.blocks.values().flat_map(|block| decode(block)).filter(|(key, _)| !self.recent.contains_key(key));
        let all = merged.chain(self.recent.iter().filter_map(|(key, entry)| Some((*key, (*entry)?))));
        all.filter_map(|((source, offset, time), entry)| {
            Some((JobId::from_parts(self.queue, time, source, offset)?, entry))
        })
    }

    pub(super) fn merge_recent(&mut self) {
        let mut recent = std::mem::take(&mut self.recent).into_iter().peekable();
        while let Some(&(first, _)) = recent.peek() {
            // Taking the block before too keeps deletions from leaving small blocks.
            let before = self.blocks.range(..first).next_back().map(|(key, _)| *key);
            let last = self.blocks.range(first..).next().map(|(key, _)| *key);
            let mut entries: Vec<_> =
                std::iter::from_fn(|| recent.next_if(|(key, _)| last.is_none_or(|last| *key <= last))).collect();
            for block in before.iter().chain(&last).filter_map(|key| self.blocks.remove(key)) {
                entries.extend(decode(&block).map(|(key, entry)| (key, Some(entry))));
            }
            entries.shared_sort_by_key(|(key, _)| *key);
            entries.dedup_by_key(|(key, _)| *key);
            let entries: Vec<_> = entries.into_iter().filter_map(|(key, entry)| Some((key, entry?))).collect();
            let len = entries.len().div_ceil(entries.len().div_ceil(BLOCK_ENTRIES_MAX.get()).max(1)).max(1);
            self.blocks.extend(entries.chunks(len).filter_map(|block| Some((block.last()?.0, encode(block)))));
        }
    }
}

/// Each entry has three fields, and three more unless it has expired. The first combines the source, the kind and that fact.
fn encode(entries: &[(Key, Entry)]) -> Box<[u8]> {
    let (mut bytes, mut previous) = (Vec::with_capacity(16 * entries.len()), [0_i64; 6]);
    for &((source, offset, timestamp), Entry { kind, stored }) in entries {
        let tag = i64::from(source) << 4 | (kind as i64) << 1 | i64::from(stored.is_some());
        let rest = stored.into_iter().flat_map(|stored| [stored.ended_at, stored.offset, stored.detail_units]);
        for (field, previous) in [tag, offset, timestamp].into_iter().chain(rest).zip(&mut previous) {
            write_varlong(field.wrapping_sub(std::mem::replace(previous, field)), &mut bytes);
        }
    }
    bytes.as_slice().into()
}

fn decode(mut bytes: &[u8]) -> impl Iterator<Item = (Key, Entry)> + '_ {
    let [mut tag, mut offset, mut timestamp, mut ended_at, mut stored_at, mut units] = [0_i64; 6];
    std::iter::from_fn(move || {
        let mut read = |field: &mut i64| {
            *field = field.wrapping_add(read_varlong(&mut bytes).ok()?);
            Some(*field)
        };
        let key = ((read(&mut tag)? >> 4) as Source, read(&mut offset)?, read(&mut timestamp)?);
        let stored = match tag & 1 {
            0 => None,
            _ => Some(Stored {
                ended_at: read(&mut ended_at)?,
                offset: read(&mut stored_at)?,
                detail_units: read(&mut units)?,
            }),
        };
        Some((key, Entry { kind: *OutcomeKind::ALL.get((tag >> 1 & 7) as usize)?, stored }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_behaves_like_a_map_and_shrinks_with_its_entries() {
        let (queue, mut seed) = (QueueTag::of(uuid::Uuid::nil()), 1_i64);
        let mut next = || {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            seed.rotate_left(31)
        };
        let (mut table, mut model) = (OutcomeTable::new(queue), SortedMap::new());
        let ids: Vec<_> = (0..1024)
            .flat_map(|_| JobId::from_parts(queue, next(), (next() & 3) as u16 * 10_000, next() & 255))
            .collect();
        for kind in OutcomeKind::ALL.into_iter().cycle().take(8000) {
            let id = ids[(next() & 1023) as usize];
            assert_eq!(table.get(id), model.remove(&id));
            let stored = Stored { ended_at: next(), offset: next(), detail_units: next() };
            let stored = (next() < 0).then_some(stored);
            model.extend((next() & 3 != 0).then_some((id, Entry { kind, stored })));
            table.set(id, model.get(&id).copied());
        }
        assert_eq!(SortedMap::from_iter(table.iter()), model);
        ids[20..].iter().for_each(|id| table.set(*id, None));
        table.merge_recent();
        assert_eq!(table.blocks.len(), 1);
    }
}
