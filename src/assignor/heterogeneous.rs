//! Sticky assignment for groups whose members subscribe to different topics.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use super::pool::SubscribedTopic;
use super::{IndexedAssignmentInput, OwnershipClaims};
use crate::collections::SharedSort;

/// Returns the index of the member that gets each partition. Few partitions change owner. In the result, moving a
/// single partition to another subscriber of its topic cannot improve the balance.
///
/// The algorithm first decides how many partitions of each topic each member gets, and only then picks the partitions.
/// Two members therefore never swap partitions of the same topic. Partitions without an owner are distributed topic by
/// topic, ordered by `topic_sort_key` and then by topic name.
///
/// Follows Kafka's `AbstractStickyAssignor.GeneralAssignmentBuilder` and `UniformHeterogeneousAssignmentBuilder`.
pub(super) fn assign_owners<K: Ord>(
    pool: &IndexedAssignmentInput<'_>,
    claims: &OwnershipClaims,
    topic_sort_key: fn(&SubscribedTopic<'_>) -> K,
) -> Vec<Option<usize>> {
    let mut partitions_per_member = vec![0; pool.members().len()];
    let mut quotas: Vec<_> =
        pool.topics().iter().map(|topic| TopicQuotas::new(topic, claims, &mut partitions_per_member)).collect();
    quotas.shared_sort_by_key(|quotas| topic_sort_key(quotas.topic));
    quotas.iter_mut().for_each(|quotas| quotas.assign_unowned(&mut partitions_per_member));
    // This loop terminates, because each partition that it moves makes the members' partition counts more even.
    while quotas.iter_mut().fold(false, |has_moved, quotas| quotas.balance(&mut partitions_per_member) | has_moved) {}
    let mut owners = vec![None; pool.partition_count()];
    quotas.into_iter().for_each(|quotas| quotas.choose_partitions(claims, &mut owners));
    owners
}

/// The number of partitions of one topic that each of its subscribers gets.
struct TopicQuotas<'p> {
    topic: &'p SubscribedTopic<'p>,
    /// How many of the topic's partitions each subscriber gets, in the order of `topic.subscriber_indexes`.
    partitions_per_subscriber: Vec<usize>,
}

impl<'p> TopicQuotas<'p> {
    /// Sets each subscriber's quota to the number of the topic's partitions that it owned before. Adds these numbers to
    /// `partitions_per_member`, which holds each member's partition count over all topics.
    fn new(topic: &'p SubscribedTopic<'p>, claims: &OwnershipClaims, partitions_per_member: &mut [usize]) -> Self {
        let mut partitions_per_subscriber = vec![0; topic.subscriber_indexes.len()];
        for partition in topic.partition_indexes() {
            if let Some(index) = previous_owner_subscriber_index(topic, claims, partition) {
                partitions_per_subscriber[index] += 1;
                partitions_per_member[topic.subscriber_indexes[index]] += 1;
            }
        }
        TopicQuotas { topic, partitions_per_subscriber }
    }

    /// Assigns each unowned partition to the least loaded subscriber.
    fn assign_unowned(&mut self, partitions_per_member: &mut [usize]) {
        let subscribers = self.topic.subscriber_indexes.iter().enumerate();
        let mut by_load: BinaryHeap<_> =
            subscribers.map(|(index, member)| Reverse((partitions_per_member[*member], index))).collect();
        for _ in self.partitions_per_subscriber.iter().sum()..self.topic.partition_count {
            if let Some(mut least) = by_load.peek_mut() {
                let Reverse((load, index)) = &mut *least;
                *load += 1;
                partitions_per_member[self.topic.subscriber_indexes[*index]] = *load;
                self.partitions_per_subscriber[*index] += 1;
            }
        }
    }

    /// Moves partitions from the most loaded to the least loaded subscribers while that improves the balance. Returns
    /// whether any partition moved.
    fn balance(&mut self, partitions_per_member: &mut [usize]) -> bool {
        let mut takers: BTreeSet<_> = self
            .topic
            .subscriber_indexes
            .iter()
            .enumerate()
            .map(|(index, member)| (partitions_per_member[*member], index))
            .collect();
        let mut givers: BTreeSet<_> =
            takers.iter().copied().filter(|(_, index)| 0 < self.partitions_per_subscriber[*index]).collect();
        let mut has_moved = false;
        while let (Some(&(most, giver)), Some(&(least, taker))) = (givers.last(), takers.first())
            && least + 1 < most
        {
            self.partitions_per_subscriber[giver] -= 1;
            self.partitions_per_subscriber[taker] += 1;
            for (index, before, load) in [(giver, most, most - 1), (taker, least, least + 1)] {
                partitions_per_member[self.topic.subscriber_indexes[index]] = load;
                takers.remove(&(before, index));
                takers.insert((load, index));
                givers.remove(&(before, index));
                if 0 < self.partitions_per_subscriber[index] {
                    givers.insert((load, index));
                }
            }
            has_moved = true;
        }
        has_moved
    }

    /// Picks as many partitions of the topic for each subscriber as its quota specifies, and stores the result in
    /// `owners`. A member keeps its previous partitions, lowest numbers first. The remaining partitions are assigned
    /// round-robin to the members that are still below their quota.
    fn choose_partitions(mut self, claims: &OwnershipClaims, owners: &mut [Option<usize>]) {
        let owners = &mut owners[self.topic.partition_indexes()];
        for (partition, owner) in self.topic.partition_indexes().zip(owners.iter_mut()) {
            let keeper = previous_owner_subscriber_index(self.topic, claims, partition)
                .filter(|index| 0 < self.partitions_per_subscriber[*index]);
            if let Some(index) = keeper {
                self.partitions_per_subscriber[index] -= 1;
                *owner = Some(self.topic.subscriber_indexes[index]);
            }
        }
        let subscribers = self.topic.subscriber_indexes.iter().copied();
        let mut takers: VecDeque<_> =
            subscribers.zip(self.partitions_per_subscriber).filter(|(_, count)| 0 < *count).collect();
        for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
            // The subscribers' quotas add up to the topic's partition count, so `takers` is never empty here.
            let Some((member, count)) = takers.pop_front() else { break };
            *owner = Some(member);
            if 1 < count {
                takers.push_back((member, count - 1));
            }
        }
    }
}

/// Returns the position of the partition's previous owner in `topic.subscriber_indexes`.
fn previous_owner_subscriber_index(
    topic: &SubscribedTopic<'_>,
    claims: &OwnershipClaims,
    partition: usize,
) -> Option<usize> {
    topic.subscriber_indexes.binary_search(&claims.previous_owner(partition)?).ok()
}
