//! Sticky assignment for groups whose members subscribe to different topics.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use super::pool::SubscribedTopic;
use super::{OwnershipClaims, PartitionPool};

/// Returns an owner for each partition, such that few partitions move and no single move to another subscriber could
/// improve the balance. Unowned partitions are assigned topic by topic, ordered by `key` and then by topic name.
///
/// Only the last step picks specific partitions. The earlier steps decide how many partitions of each topic a member
/// gets, so two members never swap partitions of the same topic. Follows Kafka's
/// `AbstractStickyAssignor.GeneralAssignmentBuilder` and `UniformHeterogeneousAssignmentBuilder`.
pub(super) fn assign_owners<K: Ord>(
    pool: &PartitionPool<'_>,
    claims: &OwnershipClaims,
    key: fn(&SubscribedTopic<'_>) -> K,
) -> Vec<Option<usize>> {
    let mut loads = vec![0; pool.members().len()];
    let mut quotas: Vec<_> = pool.topics().iter().map(|topic| TopicQuotas::new(topic, claims, &mut loads)).collect();
    quotas.sort_by_key(|quotas| key(quotas.topic));
    quotas.iter_mut().for_each(|quotas| quotas.assign_unowned(&mut loads));
    // This terminates, because each move makes the members' loads more even.
    while quotas.iter_mut().fold(false, |has_moved, quotas| quotas.balance(&mut loads) | has_moved) {}
    let mut owners = vec![None; pool.partition_count()];
    quotas.into_iter().for_each(|quotas| quotas.choose_partitions(claims, &mut owners));
    owners
}

/// The number of partitions of one topic that each of its subscribers gets.
struct TopicQuotas<'p> {
    topic: &'p SubscribedTopic<'p>,
    /// The partition counts, in the order of `topic.subscribers`.
    counts: Vec<usize>,
}

impl<'p> TopicQuotas<'p> {
    /// Sets each subscriber's quota to the number of the topic's partitions that it owned before. Adds these numbers to
    /// `loads`, which holds each member's partition count over all topics.
    fn new(topic: &'p SubscribedTopic<'p>, claims: &OwnershipClaims, loads: &mut [usize]) -> Self {
        let mut counts = vec![0; topic.subscribers.len()];
        for partition in topic.partitions() {
            if let Some(index) = owner_index(topic, claims, partition) {
                counts[index] += 1;
                loads[topic.subscribers[index]] += 1;
            }
        }
        TopicQuotas { topic, counts }
    }

    /// Assigns each unowned partition to the least loaded subscriber.
    fn assign_unowned(&mut self, loads: &mut [usize]) {
        let subscribers = self.topic.subscribers.iter().enumerate();
        let mut by_load: BinaryHeap<_> = subscribers.map(|(index, member)| Reverse((loads[*member], index))).collect();
        for _ in self.counts.iter().sum()..self.topic.count {
            if let Some(mut least) = by_load.peek_mut() {
                let Reverse((load, index)) = &mut *least;
                *load += 1;
                loads[self.topic.subscribers[*index]] = *load;
                self.counts[*index] += 1;
            }
        }
    }

    /// Moves partitions from the most loaded to the least loaded subscribers while that improves the balance. Returns
    /// whether any partition moved.
    fn balance(&mut self, loads: &mut [usize]) -> bool {
        let mut takers: BTreeSet<_> =
            self.topic.subscribers.iter().enumerate().map(|(index, member)| (loads[*member], index)).collect();
        let mut givers: BTreeSet<_> = takers.iter().copied().filter(|(_, index)| 0 < self.counts[*index]).collect();
        let mut has_moved = false;
        while let (Some(&(most, giver)), Some(&(least, taker))) = (givers.last(), takers.first())
            && least + 1 < most
        {
            self.counts[giver] -= 1;
            self.counts[taker] += 1;
            for (index, before, load) in [(giver, most, most - 1), (taker, least, least + 1)] {
                loads[self.topic.subscribers[index]] = load;
                takers.remove(&(before, index));
                takers.insert((load, index));
                givers.remove(&(before, index));
                if 0 < self.counts[index] {
                    givers.insert((load, index));
                }
            }
            has_moved = true;
        }
        has_moved
    }

    /// Turns the counts into specific partitions. A member keeps its previous partitions, lowest numbers first. The
    /// rest are assigned round-robin to the members that are still below their count.
    fn choose_partitions(mut self, claims: &OwnershipClaims, owners: &mut [Option<usize>]) {
        let owners = &mut owners[self.topic.partitions()];
        for (partition, owner) in self.topic.partitions().zip(owners.iter_mut()) {
            let keeper = owner_index(self.topic, claims, partition).filter(|index| 0 < self.counts[*index]);
            if let Some(index) = keeper {
                self.counts[index] -= 1;
                *owner = Some(self.topic.subscribers[index]);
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
fn owner_index(topic: &SubscribedTopic<'_>, claims: &OwnershipClaims, partition: usize) -> Option<usize> {
    topic.subscribers.binary_search(&claims.owner(partition)?).ok()
}
