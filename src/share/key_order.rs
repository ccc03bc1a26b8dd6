//! Which records wait for another one with the same key.

use std::collections::{BTreeMap, HashMap, VecDeque};

use crate::types::Offset;

/// Of the records with the same key one has the turn: the first that is not done. Keys are known by their hashes: two that have the
/// same wait for each other, which costs time and no order.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyOrder {
    queues: HashMap<u64, Queue>,
    /// The key of each record that has the turn.
    turns: HashMap<Offset, u64>,
    /// All that are behind one, with their deliveries.
    behind: BTreeMap<Offset, i16>,
}

#[derive(Clone, Debug)]
struct Queue {
    turn: Offset,
    behind: VecDeque<Offset>,
}

impl KeyOrder {
    /// Whether the record at `offset` may be handed out. If not, it is behind another one until [`end`](KeyOrder::end) returns it.
    pub(super) fn begin(&mut self, key: u64, offset: Offset, count: i16) -> bool {
        let Some(queue) = self.queues.get_mut(&key) else {
            self.queues.insert(key, Queue { turn: offset, behind: VecDeque::new() });
            self.turns.insert(offset, key);
            return true;
        };
        if queue.turn != offset {
            let at = queue.behind.partition_point(|other| *other < offset);
            queue.behind.insert(at, offset);
            self.behind.insert(offset, count);
        }
        queue.turn == offset
    }

    /// Gives the record at `offset`, which nobody can take, the turn, unless another one has it.
    pub(super) fn lead(&mut self, key: u64, offset: Offset) {
        if !self.queues.contains_key(&key) {
            self.begin(key, offset, 0);
        }
    }

    /// The record at `offset` is done. Returns the one whose turn it is then, and that is free.
    pub(super) fn end(&mut self, offset: Offset) -> Option<(Offset, i16)> {
        let key = self.turns.remove(&offset)?;
        let next = self.queues.get_mut(&key).and_then(|queue| {
            queue.turn = queue.behind.pop_front()?;
            Some(queue.turn)
        });
        match next {
            Some(next) => {
                self.turns.insert(next, key);
                Some((next, self.behind.remove(&next).unwrap_or(0)))
            }
            None => {
                self.queues.remove(&key);
                None
            }
        }
    }

    /// The records within these offsets are done or gone, however few of them there are. Returns those whose turn it is then.
    pub(super) fn end_within(&mut self, first: Offset, last: Offset) -> Vec<(Offset, i16)> {
        let len = usize::try_from(last.saturating_sub(first)).unwrap_or(0);
        if len <= self.turns.len() {
            return (first..=last).filter_map(|offset| self.end(offset)).collect();
        }
        let ended: Vec<_> = self.turns.keys().filter(|offset| (first..=last).contains(*offset)).copied().collect();
        ended.into_iter().filter_map(|offset| self.end(offset)).collect()
    }

    /// The records below `to` are gone. Returns those whose turn it is now.
    pub(super) fn raise(&mut self, to: Offset) -> Vec<(Offset, i16)> {
        let kept = self.behind.split_off(&to);
        let gone = std::mem::replace(&mut self.behind, kept);
        let mut freed = Vec::new();
        if !gone.is_empty() {
            self.queues.values_mut().for_each(|queue| queue.behind.retain(|offset| to <= *offset));
        }
        let ended: Vec<_> = self.turns.keys().filter(|offset| **offset < to).copied().collect();
        ended.into_iter().for_each(|offset| freed.extend(self.end(offset)));
        freed
    }

    /// Whether no key is in use.
    pub(super) fn is_idle(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn is_behind(&self, offset: Offset) -> bool {
        self.behind.contains_key(&offset)
    }

    /// Returns the first blocked offset at or after `from`.
    pub(super) fn next_from(&self, from: Offset) -> Option<Offset> {
        self.behind.range(from..).next().map(|(offset, _)| *offset)
    }

    /// Number of records behind others.
    pub(super) fn len(&self) -> i64 {
        i64::try_from(self.behind.len()).unwrap_or(i64::MAX)
    }

    /// The first of them.
    pub(super) fn first(&self) -> Option<Offset> {
        self.behind.first_key_value().map(|(offset, _)| *offset)
    }

    /// Those behind others, with their deliveries.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, i16)> + '_ {
        self.behind.iter().map(|(offset, count)| (*offset, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_a_key_goes_first_and_the_others_in_their_order() {
        let mut order = KeyOrder::default();
        assert!(order.begin(1, 5, 0) && order.begin(2, 6, 0) && !order.begin(1, 9, 3) && !order.begin(1, 7, 0));
        assert!(order.begin(1, 5, 1), "tried again");
        assert_eq!((order.len(), order.first()), (2, Some(7)));
        assert_eq!([order.end(6), order.end(5)], [None, Some((7, 0))]);
        assert!(order.begin(1, 7, 0) && !order.begin(1, 11, 0));
        assert_eq!(order.raise(8), [(9, 3)]);
        assert_eq!([order.end(9), order.end(11)], [Some((11, 0)), None]);
        assert!(order.is_idle() && order.len() == 0 && order.queues.is_empty());
    }

    /// The same as a list of all records that were looked at: of each key the first that is not done may go on.
    #[test]
    fn whatever_is_done_the_next_one_is_the_first_of_its_key() {
        let mut seed = 1_u64;
        let mut random = |end: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % end
        };
        let (mut order, mut open) = (KeyOrder::default(), BTreeMap::<Offset, u64>::new());
        let has_turn = |open: &BTreeMap<Offset, u64>, offset| {
            open.get(&offset).is_some_and(|key| open.range(..offset).all(|(_, other)| other != key))
        };
        for offset in 0..1000 {
            let key = random(6);
            open.insert(offset, key);
            assert_eq!(order.begin(key, offset, 7), has_turn(&open, offset));
            while random(8) < 4 && !open.is_empty() {
                let from = offset - random(40) as Offset;
                let Some((&done, &key)) = open.range(from..).next() else { break };
                if !has_turn(&open, done) {
                    continue; // nobody has it
                }
                open.remove(&done);
                let next = open.iter().find(|(_, other)| **other == key).map(|(next, _)| (*next, 7));
                assert_eq!(order.end(done), next);
            }
            if random(200) == 0 {
                let to = offset - random(30) as Offset;
                let before: Vec<_> =
                    open.keys().copied().filter(|offset| to <= *offset && !has_turn(&open, *offset)).collect();
                open = open.split_off(&to);
                let mut freed = order.raise(to);
                freed.sort_unstable();
                assert!(freed.into_iter().eq(before.into_iter().filter(|at| has_turn(&open, *at)).map(|at| (at, 7))));
            }
            let behind = open.keys().filter(|offset| !has_turn(&open, **offset)).map(|offset| (*offset, 7));
            assert!(order.iter().eq(behind.collect::<Vec<_>>()));
        }
        assert!(order.queues.len() <= 6 && order.turns.len() == order.queues.len());
    }
}
