//! Per-key ordering (`share.order=key`): a record is blocked while `share.key.concurrency` earlier records with its key
//! are unfinished. With a limit above one, a record that waits for a retry or for another job does not count, because such a
//! limit promises no order. If its key is busy when it is due, it joins the end of the line, so that retries cannot starve other records.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::collections::HashMap;
use crate::share::run_map::{OffsetRunMap, ValueRun};
use crate::types::Offset;

/// Tracks the unfinished records of each key. The first ones, up to the concurrency limit, are the key's *heads*, and
/// block the others. Keys are identified by their hashes, so a collision reduces parallelism but never breaks the order.
///
/// Blocked records are stored as runs of consecutive offsets, so a burst of one key takes constant memory.
#[derive(Clone, Debug, Default)]
pub(super) struct PerKeyOrdering {
    queue_by_key_hash: HashMap<u64, KeyQueue>,
    /// The concurrency limit minus one.
    extra_heads: usize,
    /// Maps the offset of each head to the hash of its key.
    key_hash_by_head: HashMap<Offset, u64>,
    /// The records that wait for an earlier record with the same key, over all keys, with their delivery counts.
    blocked: OffsetRunMap<ValueRun<i16>>,
    /// The total number of blocked offset ranges in `queue_by_key_hash`.
    blocked_offset_run_count: usize,
}

#[derive(Clone, Debug, Default)]
struct KeyQueue {
    heads: Vec<Offset>,
    /// The first and last offset of each range of consecutive blocked records with this key, in the order of their turns.
    blocked_offset_runs: VecDeque<(Offset, Offset)>,
}

/// Where a blocked record joins the line of its key. With a limit of one, its offset decides that instead.
#[derive(Clone, Copy)]
enum Place {
    Front,
    End,
}

impl PerKeyOrdering {
    /// Returns true if the record at `offset` may be delivered, because it is or becomes a head of its key. Otherwise
    /// stores the record as blocked until earlier records with that key have finished.
    pub(super) fn admit_or_block_behind_same_key(&mut self, key: u64, offset: Offset, delivery_count: i16) -> bool {
        let is_blocked = self.would_block(key, offset);
        if is_blocked {
            self.block(key, offset, delivery_count, Place::End);
        } else {
            self.add_head(key, offset);
        }
        !is_blocked
    }

    fn block(&mut self, key: u64, offset: Offset, delivery_count: i16, place: Place) {
        let is_in_offset_order = self.retries_keep_their_turn();
        let runs = &mut self.queue_by_key_hash.entry(key).or_default().blocked_offset_runs;
        let index = match place {
            _ if is_in_offset_order => runs.partition_point(|(first, _)| *first < offset),
            Place::Front => 0,
            Place::End => runs.len(),
        };
        match index.checked_sub(1).and_then(|before| runs.get_mut(before)) {
            Some((_, last)) if *last + 1 == offset => *last = offset,
            _ => {
                runs.insert(index, (offset, offset));
                self.blocked_offset_run_count += 1;
            }
        }
        self.blocked.insert(offset, ValueRun { last: offset, value: delivery_count });
    }

    /// Registers the record at `offset` as a head of `key`, even beyond the limit.
    pub(super) fn add_head(&mut self, key: u64, offset: Offset) {
        if self.key_hash_by_head.insert(offset, key).is_none() {
            self.queue_by_key_hash.entry(key).or_default().heads.push(offset);
        }
    }

    /// Takes the turn from the record at `offset` if it is a head, and its key has more heads than the limit.
    pub(super) fn remove_head_if_surplus(&mut self, offset: Offset) {
        if self.key_hash_at_offset(offset).is_some_and(|key| self.extra_heads + 1 < self.heads_of(key).len()) {
            self.finish_and_unblock_next(offset); // the other heads fill the limit, so this unblocks nothing
        }
    }

    /// Blocks the last heads of each key that exceeds the limit, and returns their offsets. Only those can be blocked for which
    /// `delivery_count_if_waiting` has a value.
    pub(super) fn block_surplus_heads(
        &mut self,
        delivery_count_if_waiting: impl Fn(Offset) -> Option<i16>,
    ) -> Vec<Offset> {
        let mut surplus = Vec::new();
        for (key, queue) in &mut self.queue_by_key_hash {
            let mut excess = queue.heads.len().saturating_sub(self.extra_heads + 1);
            queue.heads.sort_unstable_by_key(|head| Reverse(*head));
            queue.heads.retain(|head| {
                let Some(count) = delivery_count_if_waiting(*head).filter(|_| 0 < excess) else { return true };
                excess -= 1;
                surplus.push((*head, *key, count));
                false
            });
        }
        surplus.sort_unstable();
        for &(offset, key, count) in surplus.iter().rev() {
            self.key_hash_by_head.remove(&offset);
            self.block(key, offset, count, Place::Front);
        }
        surplus.into_iter().map(|(offset, ..)| offset).collect()
    }

    /// Returns whether the record at `offset` must wait for other records with its key.
    pub(super) fn would_block(&self, key: u64, offset: Offset) -> bool {
        self.extra_heads < self.heads_of(key).len() && !self.key_hash_by_head.contains_key(&offset)
    }

    /// Returns whether a record of `key` below `offset` is blocked. A retry can be, if it was overtaken.
    pub(super) fn has_blocked_record_before(&self, key: u64, offset: Offset) -> bool {
        let first_run = self.queue_by_key_hash.get(&key).and_then(|queue| queue.blocked_offset_runs.front());
        first_run.is_some_and(|(first, _)| *first < offset)
    }

    /// Registers the in-flight record at `offset` as a head of `key`, unless the key has reached its limit.
    pub(super) fn add_head_if_allowed(&mut self, key: u64, offset: Offset) {
        if !self.would_block(key, offset) {
            self.add_head(key, offset);
        }
    }

    /// Sets the maximum number of heads of a key. Returns the offsets and delivery counts of the records that a higher
    /// limit unblocks, in offset order. A lower limit leaves the existing heads as they are.
    pub(super) fn set_concurrency(&mut self, limit: usize) -> Vec<(Offset, i16)> {
        let mut unblocked = Vec::new();
        let previous = std::mem::replace(&mut self.extra_heads, limit.saturating_sub(1));
        if previous < self.extra_heads {
            for key in self.queue_by_key_hash.keys().copied().collect::<Vec<_>>() {
                unblocked.extend(std::iter::from_fn(|| self.unblock_next(key)));
            }
            unblocked.sort_unstable();
        } else if 0 < previous && self.retries_keep_their_turn() {
            for queue in self.queue_by_key_hash.values_mut() {
                queue.blocked_offset_runs.make_contiguous().sort_unstable();
            }
        }
        unblocked
    }

    /// Finishes the record at `offset`, if it is a head. Returns the offset and delivery count of the next record with
    /// that key, which is now unblocked.
    pub(super) fn finish_and_unblock_next(&mut self, offset: Offset) -> Option<(Offset, i16)> {
        let key = self.key_hash_by_head.remove(&offset)?;
        let queue = self.queue_by_key_hash.get_mut(&key)?;
        queue.heads.retain(|head| *head != offset);
        if queue.heads.is_empty() && queue.blocked_offset_runs.is_empty() {
            self.queue_by_key_hash.remove(&key);
            return None;
        }
        self.unblock_next(key)
    }

    /// Makes the first blocked record of `key` a head, if the limit allows it.
    fn unblock_next(&mut self, key: u64) -> Option<(Offset, i16)> {
        let queue = self.queue_by_key_hash.get_mut(&key).filter(|queue| queue.heads.len() <= self.extra_heads)?;
        let (next, last) = queue.blocked_offset_runs.pop_front()?;
        if next < last {
            queue.blocked_offset_runs.push_front((next + 1, last));
        } else {
            self.blocked_offset_run_count -= 1;
        }
        queue.heads.push(next);
        self.key_hash_by_head.insert(next, key);
        Some((next, self.blocked.remove_range(next, next).first().map_or(0, |(_, run)| run.value)))
    }

    /// Finishes each record from `first` to `last` that is a head of its key. Returns the offsets and
    /// delivery counts of the records that this unblocks.
    pub(super) fn finish_range_and_unblock_next(&mut self, first: Offset, last: Offset) -> Vec<(Offset, i16)> {
        let len = usize::try_from(last.saturating_sub(first)).unwrap_or(0);
        if len <= self.key_hash_by_head.len() {
            return (first..=last).filter_map(|offset| self.finish_and_unblock_next(offset)).collect();
        }
        let ended: Vec<_> =
            self.key_hash_by_head.keys().filter(|offset| (first..=last).contains(*offset)).copied().collect();
        ended.into_iter().filter_map(|offset| self.finish_and_unblock_next(offset)).collect()
    }

    /// Drops the records below `to`. Returns the offsets and delivery counts of the records that this unblocks, in
    /// offset order.
    pub(super) fn advance_start(&mut self, to: Offset) -> Vec<(Offset, i16)> {
        if !self.blocked.remove_range(0, to - 1).is_empty() {
            for queue in self.queue_by_key_hash.values_mut() {
                queue.blocked_offset_runs.retain_mut(|(first, last)| {
                    *first = to.max(*first);
                    to <= *last
                });
            }
            self.blocked_offset_run_count =
                self.queue_by_key_hash.values().map(|queue| queue.blocked_offset_runs.len()).sum();
        }
        let mut heads = self.finish_range_and_unblock_next(0, to - 1);
        heads.sort_unstable();
        heads
    }

    /// Returns whether a record that waits for a retry stays a head of its key.
    pub(super) fn retries_keep_their_turn(&self) -> bool {
        self.extra_heads == 0
    }

    /// Returns whether no key has an unfinished record.
    pub(super) fn has_no_unfinished_records(&self) -> bool {
        self.key_hash_by_head.is_empty()
    }

    /// Returns the key hash of the record at `offset`, if that record is a head.
    pub(super) fn key_hash_at_offset(&self, offset: Offset) -> Option<u64> {
        self.key_hash_by_head.get(&offset).copied()
    }

    /// Returns the offsets of the heads of `key`.
    pub(super) fn heads_of(&self, key: u64) -> &[Offset] {
        self.queue_by_key_hash.get(&key).map_or(&[], |queue| &queue.heads)
    }

    /// Returns the blocked records with their delivery counts.
    pub(super) fn blocked(&self) -> &OffsetRunMap<ValueRun<i16>> {
        &self.blocked
    }

    /// Returns the number of offset ranges in which the blocked records are stored, which determines the memory use.
    pub(super) fn blocked_offset_run_count(&self) -> usize {
        self.blocked_offset_run_count
    }

    /// Returns each blocked record with its delivery count.
    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, i16)> + '_ {
        self.blocked.iter().flat_map(|(first, run)| (first..=run.last).map(move |offset| (offset, run.value)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::SeededRandom;

    #[test]
    fn records_of_one_key_are_unblocked_in_offset_order() {
        let mut order = PerKeyOrdering::default();
        assert!(
            order.admit_or_block_behind_same_key(1, 5, 0)
                && order.admit_or_block_behind_same_key(2, 6, 0)
                && !order.admit_or_block_behind_same_key(1, 9, 3)
                && !order.admit_or_block_behind_same_key(1, 7, 0)
        );
        assert!(order.admit_or_block_behind_same_key(1, 5, 1), "the head of a key can be redelivered");
        assert!(order.iter().eq([(7, 0), (9, 3)]));
        assert_eq!([order.finish_and_unblock_next(6), order.finish_and_unblock_next(5)], [None, Some((7, 0))]);
        assert!(order.admit_or_block_behind_same_key(1, 7, 0) && !order.admit_or_block_behind_same_key(1, 11, 0));
        assert_eq!(order.advance_start(8), [(9, 3)]);
        assert_eq!([order.finish_and_unblock_next(9), order.finish_and_unblock_next(11)], [Some((11, 0)), None]);
        assert!(
            order.has_no_unfinished_records()
                && order.blocked().offset_count() == 0
                && order.blocked_offset_run_count() == 0
                && order.queue_by_key_hash.is_empty()
        );
    }

    #[test]
    fn concurrency_limit_can_be_raised_and_lowered_while_records_are_blocked() {
        let mut order = PerKeyOrdering::default();
        order.set_concurrency(2);
        assert_eq!((0..8).filter(|offset| order.admit_or_block_behind_same_key(1, *offset, 0)).count(), 2);
        assert_eq!(order.finish_and_unblock_next(1), Some((2, 0)));
        assert_eq!(order.set_concurrency(4), [(3, 0), (4, 0)]);
        assert_eq!(order.set_concurrency(1), []);
        assert_eq!([0, 2, 3, 4].map(|head| order.finish_and_unblock_next(head)), [None, None, None, Some((5, 0))]);
    }

    #[test]
    fn retry_joins_the_end_of_the_line_until_the_limit_drops_to_one() {
        let mut order = PerKeyOrdering::default();
        order.set_concurrency(2);
        let admitted = [10, 11, 12, 5, 14, 3].map(|offset| order.admit_or_block_behind_same_key(1, offset, 0));
        assert_eq!(admitted, [true, true, false, false, false, false]);
        assert_eq!(order.finish_and_unblock_next(10), Some((12, 0)));
        order.set_concurrency(1);
        let next = [11, 12, 3, 5].map(|head| order.finish_and_unblock_next(head).map(|(offset, _)| offset));
        assert_eq!(next, [None, Some(3), Some(5), Some(14)]);
    }

    #[test]
    fn consecutive_records_with_one_key_are_stored_as_one_range() {
        let mut order = PerKeyOrdering::default();
        assert_eq!((0..100_000).filter(|offset| order.admit_or_block_behind_same_key(1, *offset, 0)).count(), 1);
        assert_eq!(
            (order.blocked().offset_count(), order.blocked().run_count(), order.blocked_offset_run_count()),
            (99_999, 1, 1)
        );
        assert_eq!([order.finish_and_unblock_next(0), order.finish_and_unblock_next(1)], [Some((1, 0)), Some((2, 0))]);
    }

    /// Compares with a model that lists all unfinished records, in which only the first record of each key may be
    /// delivered.
    #[test]
    fn finishing_a_record_unblocks_the_next_one_with_its_key() {
        let mut random = SeededRandom::new(1, 0);
        let (mut order, mut unfinished) = (PerKeyOrdering::default(), BTreeMap::<Offset, u64>::new());
        let is_head = |unfinished: &BTreeMap<Offset, u64>, offset| {
            unfinished.get(&offset).is_some_and(|key| unfinished.range(..offset).all(|(_, other)| other != key))
        };
        for offset in 0..1000 {
            let key = random.below(6) as u64;
            unfinished.insert(offset, key);
            assert_eq!(order.admit_or_block_behind_same_key(key, offset, 7), is_head(&unfinished, offset));
            while random.chance(4) && !unfinished.is_empty() {
                let from = offset - random.below(40) as Offset;
                let Some((&done, &key)) = unfinished.range(from..).next() else { break };
                if !is_head(&unfinished, done) {
                    continue; // a blocked record cannot be finished
                }
                unfinished.remove(&done);
                let next = unfinished.iter().find(|(_, other)| **other == key).map(|(next, _)| (*next, 7));
                assert_eq!(order.finish_and_unblock_next(done), next);
            }
            if random.below(200) == 0 {
                let to = offset - random.below(30) as Offset;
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
        assert!(order.queue_by_key_hash.len() <= 6 && order.key_hash_by_head.len() == order.queue_by_key_hash.len());
    }
}
