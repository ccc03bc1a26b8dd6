//! Sticky assignment for groups whose members subscribe to different topics.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use super::pool::Topic;
use super::{Claims, Pool};

/// Returns an owner for each partition, such that few partitions move and no single move to another subscriber could
/// improve the balance. Unowned partitions are assigned topic by topic, ordered by `key` and then by topic name.
///
/// Only the last step picks specific partitions. The earlier steps decide how many partitions of each topic a member
/// gets, so two members never swap partitions of the same topic. Follows Kafka's
/// `AbstractStickyAssignor.GeneralAssignmentBuilder` and `UniformHeterogeneousAssignmentBuilder`.
pub(super) fn share_out<K: Ord>(pool: &Pool<'_>, claims: &Claims, key: fn(&Topic<'_>) -> K) -> Vec<Option<usize>> {
    let mut loads = vec![0; pool.members().len()];
    let mut shares: Vec<_> = pool.topics().iter().map(|topic| Shares::new(topic, claims, &mut loads)).collect();
    shares.sort_by_key(|shares| key(shares.topic));
    shares.iter_mut().for_each(|shares| shares.give_out_free(&mut loads));
    // This terminates, because each move makes the members' loads more even.
    while shares.iter_mut().fold(false, |has_moved, shares| shares.level(&mut loads) | has_moved) {}
    let mut owners = vec![None; pool.partition_count()];
    shares.into_iter().for_each(|shares| shares.choose(claims, &mut owners));
    owners
}

/// The number of partitions of one topic that each of its subscribers gets.
struct Shares<'p> {
    topic: &'p Topic<'p>,
    /// The partition counts, in the order of `topic.subscribers`.
    counts: Vec<usize>,
}

impl<'p> Shares<'p> {
    /// Starts from the subscribers' previous partitions, and adds them to `loads`, the partition count of each member
    /// over all topics.
    fn new(topic: &'p Topic<'p>, claims: &Claims, loads: &mut [usize]) -> Self {
        let mut counts = vec![0; topic.subscribers.len()];
        for partition in topic.partitions() {
            if let Some(place) = place_of_owner(topic, claims, partition) {
                counts[place] += 1;
                loads[topic.subscribers[place]] += 1;
            }
        }
        Shares { topic, counts }
    }

    /// Assigns each unowned partition to the least loaded subscriber.
    fn give_out_free(&mut self, loads: &mut [usize]) {
        let subscribers = self.topic.subscribers.iter().enumerate();
        let mut by_load: BinaryHeap<_> = subscribers.map(|(place, member)| Reverse((loads[*member], place))).collect();
        for _ in self.counts.iter().sum()..self.topic.count {
            if let Some(mut least) = by_load.peek_mut() {
                let Reverse((load, place)) = &mut *least;
                *load += 1;
                loads[self.topic.subscribers[*place]] = *load;
                self.counts[*place] += 1;
            }
        }
    }

    /// Moves partitions from the most loaded to the least loaded subscribers while that improves the balance. Returns
    /// whether any partition moved.
    fn level(&mut self, loads: &mut [usize]) -> bool {
        let mut takers: BTreeSet<_> =
            self.topic.subscribers.iter().enumerate().map(|(place, member)| (loads[*member], place)).collect();
        let mut givers: BTreeSet<_> = takers.iter().copied().filter(|(_, place)| 0 < self.counts[*place]).collect();
        let mut has_moved = false;
        while let (Some(&(most, giver)), Some(&(least, taker))) = (givers.last(), takers.first())
            && least + 1 < most
        {
            self.counts[giver] -= 1;
            self.counts[taker] += 1;
            for (place, before, load) in [(giver, most, most - 1), (taker, least, least + 1)] {
                loads[self.topic.subscribers[place]] = load;
                takers.remove(&(before, place));
                takers.insert((load, place));
                givers.remove(&(before, place));
                if 0 < self.counts[place] {
                    givers.insert((load, place));
                }
            }
            has_moved = true;
        }
        has_moved
    }

    /// Turns the counts into specific partitions. A member keeps its previous partitions, lowest numbers first. The
    /// rest are assigned round-robin to the members that are still below their count.
    fn choose(mut self, claims: &Claims, owners: &mut [Option<usize>]) {
        let owners = &mut owners[self.topic.partitions()];
        for (partition, owner) in self.topic.partitions().zip(owners.iter_mut()) {
            let keeper = place_of_owner(self.topic, claims, partition).filter(|place| 0 < self.counts[*place]);
            if let Some(place) = keeper {
                self.counts[place] -= 1;
                *owner = Some(self.topic.subscribers[place]);
            }
        }
        let subscribers = self.topic.subscribers.iter().copied();
        let mut takers: VecDeque<_> = subscribers.zip(self.counts).filter(|(_, count)| 0 < *count).collect();
        for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
            // The counts add up to the partition count, so a member is always available.
            let Some((member, count)) = takers.pop_front() else { break };
            *owner = Some(member);
            if 1 < count {
                takers.push_back((member, count - 1));
            }
        }
    }
}

/// Returns the index in `topic.subscribers` of the partition's previous owner.
fn place_of_owner(topic: &Topic<'_>, claims: &Claims, partition: usize) -> Option<usize> {
    topic.subscribers.binary_search(&claims.owner(partition)?).ok()
}
