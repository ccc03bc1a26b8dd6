//! Per-key ordering (`share.order=key`): a record is blocked until all earlier records with its key are finished.

use std::collections::{HashMap, VecDeque};

use crate::share::run_map::{OffsetRun, RunMap};
use crate::types::Offset;

/// Tracks the unfinished records of each key. The first one is the key's *head*, and blocks the others. Keys are
/// identified by their hashes, so a collision reduces parallelism but never breaks the order.
///
/// Blocked records are stored as runs of consecutive offsets, so a burst of one key takes constant memory.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyOrder {
    queues: HashMap<u64, KeyQueue>,
    /// For each key's first unfinished record, the key hash, by the record's offset.
    heads: HashMap<Offset, u64>,
    /// The blocked records of all keys.
    blocked: RunMap<BlockedRun>,
    /// The total number of blocked offset ranges in `queues`.
    run_count: usize,
}

#[derive(Clone, Debug)]
struct KeyQueue {
    head: Offset,
    /// The first and last offset of each range of consecutive blocked records with this key, in order.
    blocked: VecDeque<(Offset, Offset)>,
}

/// Consecutive blocked records.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockedRun {
    pub(super) last: Offset,
    /// The delivery count so far.
    pub(super) delivery_count: i16,
}

impl OffsetRun for BlockedRun {
    fn last(&self) -> Offset {
        self.last
    }

    fn with_last(self, last: Offset) -> Self {
        BlockedRun { last, ..self }
    }

    fn can_merge(&self, other: &Self) -> bool {
        self.delivery_count == other.delivery_count
    }
}

impl KeyOrder {
    /// Returns whether the record at `offset` may be delivered. If not, it is blocked until [`finish_head`](KeyOrder::finish_head) returns it.
    pub(super) fn admit_or_block(&mut self, key: u64, offset: Offset, count: i16) -> bool {
        let Some(queue) = self.queues.get_mut(&key) else {
            self.queues.insert(key, KeyQueue { head: offset, blocked: VecDeque::new() });
            self.heads.insert(offset, key);
            return true;
        };
        if queue.head != offset {
            let index = queue.blocked.partition_point(|(first, _)| *first < offset);
            match index.checked_sub(1).and_then(|before| queue.blocked.get_mut(before)) {
                Some((_, last)) if *last + 1 == offset => *last = offset,
                _ => {
                    queue.blocked.insert(index, (offset, offset));
                    self.run_count += 1;
                }
            }
            self.blocked.insert(offset, BlockedRun { last: offset, delivery_count: count });
        }
        queue.head == offset
    }

    /// Registers the in-flight record at `offset` as the first unfinished record of `key`, unless the key already has
    /// one.
    pub(super) fn set_head_if_absent(&mut self, key: u64, offset: Offset) {
        if !self.queues.contains_key(&key) {
            self.admit_or_block(key, offset, 0);
        }
    }

    /// Finishes the record at `offset`, which is the first unfinished one of its key. Returns the offset and delivery
    /// count of the next record with that key, which is now unblocked.
    pub(super) fn finish_head(&mut self, offset: Offset) -> Option<(Offset, i16)> {
        let key = self.heads.remove(&offset)?;
        let queue = self.queues.get_mut(&key)?;
        let Some((next, last)) = queue.blocked.pop_front() else {
            self.queues.remove(&key);
            return None;
        };
        if next < last {
            queue.blocked.push_front((next + 1, last));
        } else {
            self.run_count -= 1;
        }
        queue.head = next;
        self.heads.insert(next, key);
        Some((next, self.blocked.remove_range(next, next).first().map_or(0, |(_, run)| run.delivery_count)))
    }

    /// Finishes each record from `first` to `last` that is the first unfinished one of its key. Returns the offsets and
    /// delivery counts of the records that this unblocks.
    pub(super) fn finish_heads_within(&mut self, first: Offset, last: Offset) -> Vec<(Offset, i16)> {
        let len = usize::try_from(last.saturating_sub(first)).unwrap_or(0);
        if len <= self.heads.len() {
            return (first..=last).filter_map(|offset| self.finish_head(offset)).collect();
        }
        let ended: Vec<_> = self.heads.keys().filter(|offset| (first..=last).contains(*offset)).copied().collect();
        ended.into_iter().filter_map(|offset| self.finish_head(offset)).collect()
    }

    /// Drops the records below `to`. Returns the offsets and delivery counts of the records that this unblocks, in
    /// offset order.
    pub(super) fn advance_start(&mut self, to: Offset) -> Vec<(Offset, i16)> {
        if !self.blocked.remove_range(0, to - 1).is_empty() {
            for queue in self.queues.values_mut() {
                queue.blocked.retain_mut(|(first, last)| {
                    *first = to.max(*first);
                    to <= *last
                });
            }
            self.run_count = self.queues.values().map(|queue| queue.blocked.len()).sum();
        }
        let ended: Vec<_> = self.heads.keys().filter(|offset| **offset < to).copied().collect();
        let mut heads: Vec<_> = ended.into_iter().filter_map(|offset| self.finish_head(offset)).collect();
        heads.sort_unstable();
        heads
    }

    /// Returns whether no key has an unfinished record.
    pub(super) fn is_idle(&self) -> bool {
        self.heads.is_empty()
    }

    /// Returns the key hash of the record at `offset`, if that record is the first unfinished one of its key.
    pub(super) fn key_of(&self, offset: Offset) -> Option<u64> {
        self.heads.get(&offset).copied()
    }

    /// Returns the offset of the first unfinished record with the key hash `key`.
    pub(super) fn head_of(&self, key: u64) -> Option<Offset> {
        self.queues.get(&key).map(|queue| queue.head)
    }

    pub(super) fn blocked(&self) -> &RunMap<BlockedRun> {
        &self.blocked
    }

    /// Returns the number of offset ranges in which the blocked records are stored, which determines the memory use.
    pub(super) fn run_count(&self) -> usize {
        self.run_count
    }

    /// Returns each blocked record with its delivery count.
    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, i16)> + '_ {
        self.blocked.iter().flat_map(|(first, run)| (first..=run.last).map(move |offset| (offset, run.delivery_count)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn records_of_one_key_are_unblocked_in_offset_order() {
        let mut order = KeyOrder::default();
        assert!(
            order.admit_or_block(1, 5, 0)
                && order.admit_or_block(2, 6, 0)
                && !order.admit_or_block(1, 9, 3)
                && !order.admit_or_block(1, 7, 0)
        );
        assert!(order.admit_or_block(1, 5, 1), "the head of a key can be redelivered");
        assert!(order.iter().eq([(7, 0), (9, 3)]));
        assert_eq!([order.finish_head(6), order.finish_head(5)], [None, Some((7, 0))]);
        assert!(order.admit_or_block(1, 7, 0) && !order.admit_or_block(1, 11, 0));
        assert_eq!(order.advance_start(8), [(9, 3)]);
        assert_eq!([order.finish_head(9), order.finish_head(11)], [Some((11, 0)), None]);
        assert!(order.is_idle() && order.blocked().len() == 0 && order.run_count() == 0 && order.queues.is_empty());
    }

    #[test]
    fn consecutive_blocked_records_with_one_key_are_stored_as_a_single_offset_range() {
        let mut order = KeyOrder::default();
        assert_eq!((0..100_000).filter(|offset| order.admit_or_block(1, *offset, 0)).count(), 1);
        assert_eq!((order.blocked().len(), order.blocked().run_count(), order.run_count()), (99_999, 1, 1));
        assert_eq!([order.finish_head(0), order.finish_head(1)], [Some((1, 0)), Some((2, 0))]);
    }

    /// Compares with a model that lists all unfinished records, in which only the first record of each key may be
    /// delivered.
    #[test]
    fn random_completions_unblock_the_first_record_of_each_key() {
        let mut seed = 1_u64;
        let mut random = |end: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % end
        };
        let (mut order, mut unfinished) = (KeyOrder::default(), BTreeMap::<Offset, u64>::new());
        let is_head = |unfinished: &BTreeMap<Offset, u64>, offset| {
            unfinished.get(&offset).is_some_and(|key| unfinished.range(..offset).all(|(_, other)| other != key))
        };
        for offset in 0..1000 {
            let key = random(6);
            unfinished.insert(offset, key);
            assert_eq!(order.admit_or_block(key, offset, 7), is_head(&unfinished, offset));
            while random(8) < 4 && !unfinished.is_empty() {
                let from = offset - random(40) as Offset;
                let Some((&done, &key)) = unfinished.range(from..).next() else { break };
                if !is_head(&unfinished, done) {
                    continue; // a blocked record cannot be finished
                }
                unfinished.remove(&done);
                let next = unfinished.iter().find(|(_, other)| **other == key).map(|(next, _)| (*next, 7));
                assert_eq!(order.finish_head(done), next);
            }
            if random(200) == 0 {
                let to = offset - random(30) as Offset;
                let before: Vec<_> = unfinished
                    .keys()
                    .copied()
                    .filter(|offset| to <= *offset && !is_head(&unfinished, *offset))
                    .collect();
                unfinished = unfinished.split_off(&to);
                let mut freed = order.advance_start(to);
                freed.sort_unstable();
                assert!(
                    freed.into_iter().eq(before.into_iter().filter(|at| is_head(&unfinished, *at)).map(|at| (at, 7)))
                );
            }
            let blocked = unfinished.keys().filter(|offset| !is_head(&unfinished, **offset)).map(|offset| (*offset, 7));
            assert!(order.iter().eq(blocked.collect::<Vec<_>>()));
        }
        assert!(order.queues.len() <= 6 && order.heads.len() == order.queues.len());
    }
}
