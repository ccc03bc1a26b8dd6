//! The table of the keys that unique and replaceable jobs hold.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};
use uuid::Uuid;

use super::headers::{JobKey, KeyMode};
use super::id::{JobId, QueueTag};
use crate::types::{Offset, Timestamp};

/// A 96-bit hash of a key. It is keyed with the queue's random topic id, so the callers of a push cannot choose keys
/// that collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash([u32; 3]);

impl KeyHash {
    pub(super) fn new(queue: Uuid, key: &[u8]) -> Self {
        let mut hasher = SipHasher13::new_with_key(queue.as_bytes());
        hasher.write(key);
        let hash = hasher.finish128();
        KeyHash([hash.h1 as u32, (hash.h1 >> 32) as u32, hash.h2 as u32])
    }

    pub(super) fn from_words(words: [u32; 3]) -> Self {
        KeyHash(words)
    }

    pub(super) fn words(self) -> [u32; 3] {
        self.0
    }
}

/// The job that holds a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) id: JobId,
    /// The end of the job's window, once the job is done.
    pub(super) held_until: Option<Timestamp>,
}

/// A [`Holder`] in 24 bytes, which keeps a key with its share of the B-tree below 64 bytes.
#[derive(Clone, Copy, Debug)]
struct PackedHolder {
    timestamp: Timestamp,
    offset: Offset,
    /// The source of the id in the low 16 bits, and the end of the window or 0 in the others.
    source_and_window_end: u64,
}

/// The latest end of a window that [`PackedHolder`] can store. It is in the year 10889.
const WINDOW_END_MAX: Timestamp = (1 << 48) - 1;

impl PackedHolder {
    fn new(holder: Holder) -> Self {
        let (timestamp, source, offset) = holder.id.parts();
        let window_end = holder.held_until.map_or(0, |until| until.clamp(1, WINDOW_END_MAX)).cast_unsigned();
        PackedHolder { timestamp, offset, source_and_window_end: window_end << 16 | u64::from(source) }
    }

    fn held_until(self) -> Option<Timestamp> {
        Some((self.source_and_window_end >> 16).cast_signed()).filter(|until| *until != 0)
    }

    fn unpack(self, queue: QueueTag) -> Option<Holder> {
        let id = JobId::from_parts(queue, self.timestamp, self.source_and_window_end as u16, self.offset)?;
        Some(Holder { id, held_until: self.held_until() })
    }
}

/// A job that a newer one has replaced, and whose cancellation is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replacement {
    pub(super) replaced: JobId,
    pub(super) successor: JobId,
    pub(super) hash: KeyHash,
}

/// The keys of one queue. An entry can outlive its job for a moment, so the tracker checks the holder before it relies on one.
#[derive(Debug)]
pub(super) struct KeyTable {
    queue: QueueTag,
    holders: BTreeMap<KeyHash, PackedHolder>,
    /// The replaced jobs that are still running or not cancelled yet. No job with their key starts meanwhile.
    predecessors: BTreeSet<(KeyHash, JobId)>,
    pending_replacements: BTreeMap<JobId, Replacement>,
    /// The replaced jobs whose cancellation a failed log leaves to the next open.
    stalled_replacements: BTreeSet<JobId>,
    /// The sequence numbers of the holders that a redrive has brought back.
    redriven: BTreeMap<JobId, i64>,
    /// No window ends before this time.
    next_window_end: Option<Timestamp>,
}

impl KeyTable {
    pub(super) fn new(queue: QueueTag) -> Self {
        KeyTable {
            queue,
            holders: BTreeMap::new(),
            predecessors: BTreeSet::new(),
            pending_replacements: BTreeMap::new(),
            stalled_replacements: BTreeSet::new(),
            redriven: BTreeMap::new(),
            next_window_end: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.holders.len()
    }

    pub(super) fn holder(&self, hash: KeyHash) -> Option<Holder> {
        self.holders.get(&hash)?.unpack(self.queue)
    }

    /// Sets the holder of a key, and returns the previous one.
    pub(super) fn insert(&mut self, hash: KeyHash, holder: Holder) -> Option<Holder> {
        self.next_window_end = self.next_window_end.into_iter().chain(holder.held_until).min();
        self.holders.insert(hash, PackedHolder::new(holder))?.unpack(self.queue)
    }

    /// Removes the finished job `id` from a key, unless it holds the key for a window. Returns the job that may start
    /// now because `id` was its last predecessor.
    pub(super) fn release(&mut self, hash: KeyHash, id: JobId) -> Option<JobId> {
        if self.holder(hash) == Some(Holder { id, held_until: None }) {
            self.holders.remove(&hash);
        }
        self.redriven.remove(&id);
        self.complete_replacement(id);
        let was_last = self.predecessors.remove(&(hash, id)) && self.predecessors_of(hash).next().is_none();
        self.holder(hash).filter(|_| was_last).map(|holder| holder.id)
    }

    /// Removes all keys except those that are held for a window, so that they can be rebuilt from the jobs.
    pub(super) fn retain_windows(&mut self) {
        self.holders.retain(|_, holder| holder.held_until().is_some());
        self.redriven.clear();
    }

    pub(super) fn mark_redriven(&mut self, id: JobId, key: JobKey) {
        self.redriven.insert(id, key.sequence);
    }

    /// Returns whether a dead job with `key` takes the place of `holder`, which is the case for a redriven older version.
    pub(super) fn redrive_replaces(&self, holder: JobId, key: JobKey) -> bool {
        key.mode == KeyMode::Replace && self.redriven.get(&holder).is_some_and(|sequence| *sequence < key.sequence)
    }

    /// Returns the keys that are held for a window which has ended at `now`.
    pub(super) fn ended_windows(&self, now: Timestamp) -> Vec<KeyHash> {
        let ended = self.holders.iter().filter(|(_, holder)| holder.held_until().is_some_and(|until| until <= now));
        ended.map(|(hash, _)| *hash).collect()
    }

    /// Removes keys whose windows have ended.
    pub(super) fn remove_windows(&mut self, hashes: &[KeyHash]) {
        for hash in hashes {
            self.holders.remove(hash);
        }
        self.next_window_end = self.holders.values().filter_map(|holder| holder.held_until()).min();
    }

    pub(super) fn next_window_end(&self) -> Option<Timestamp> {
        self.next_window_end
    }

    pub(super) fn add_replacement(&mut self, replacement: Replacement) {
        self.predecessors.insert((replacement.hash, replacement.replaced));
        self.pending_replacements.insert(replacement.replaced, replacement);
    }

    pub(super) fn pending_replacements(&self) -> impl Iterator<Item = Replacement> + '_ {
        self.pending_replacements.values().copied()
    }

    pub(super) fn is_being_replaced(&self, id: JobId) -> bool {
        self.pending_replacements.contains_key(&id) || self.is_replacement_stalled(id)
    }

    pub(super) fn is_replacement_stalled(&self, replaced: JobId) -> bool {
        self.stalled_replacements.contains(&replaced)
    }

    pub(super) fn stall_replacement(&mut self, replaced: JobId) {
        self.stalled_replacements.extend(self.pending_replacements.remove(&replaced).map(|_| replaced));
    }

    /// Records that the cancellation of a replaced job is durable. It stays a predecessor until it is released.
    pub(super) fn complete_replacement(&mut self, replaced: JobId) {
        self.pending_replacements.remove(&replaced);
        self.stalled_replacements.remove(&replaced);
    }

    pub(super) fn predecessors_of(&self, hash: KeyHash) -> impl Iterator<Item = JobId> + '_ {
        let first = JobId::from_parts(self.queue, Timestamp::MIN, 0, 0);
        let from_hash = first.into_iter().flat_map(move |first| self.predecessors.range((hash, first)..));
        from_hash.take_while(move |(other, _)| *other == hash).map(|(_, id)| *id)
    }

    pub(super) fn all_predecessors(&self) -> Vec<(KeyHash, JobId)> {
        self.predecessors.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash is stored with each window, so it must be the same in every release and on every platform.
    #[test]
    fn key_hash_is_stable_and_depends_on_the_queue() {
        let hash = |queue| KeyHash::new(Uuid::from_u128(queue), b"welcome:42").words();
        assert_eq!(hash(1), [1_852_419_292, 1_767_500_508, 805_907_877]);
        assert_ne!(hash(1), hash(2));
    }

    #[test]
    fn holder_survives_packing_and_a_far_window_end_saturates() {
        let queue = QueueTag::of(Uuid::max());
        let id = JobId::from_parts(queue, -1, 30_255, Offset::MAX - 1).unwrap();
        let repack = |held_until| PackedHolder::new(Holder { id, held_until }).unpack(queue).unwrap();
        for held_until in [None, Some(1), Some(1_700_000_000_000)] {
            assert_eq!(repack(held_until), Holder { id, held_until });
        }
        assert_eq!(repack(Some(Timestamp::MAX)).held_until, Some(WINDOW_END_MAX));
    }
}
