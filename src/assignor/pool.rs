//! The input of an assignor, with partitions and members mapped to dense indexes.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::client_types::MemberSubscription;
use crate::collections::{FastState, HashMap, SharedSort};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// The subscribed partitions and the members of a group, both identified by index.
///
/// Partitions are indexed in order of topic name and partition number. Members are indexed in the order that the
/// assignor requests. An assignment is therefore a list with one owner for each partition index.
#[derive(Debug)]
pub(super) struct IndexedAssignmentInput<'p> {
    /// Each member's subscription, paired with its position in the list that was passed to the assignor.
    members: Vec<(usize, &'p MemberSubscription)>,
    topics: Vec<SubscribedTopic<'p>>,
    topic_index_by_name: HashMap<&'p str, usize, FastState>,
}

/// A topic that exists and has subscribers.
#[derive(Debug)]
pub(super) struct SubscribedTopic<'p> {
    name: &'p Arc<str>,
    /// The index of the topic's partition 0 in the list of all subscribed partitions. The topic's other partitions
    /// follow it consecutively.
    first_partition_index: usize,
    /// The number of partitions, at least 1.
    pub(super) partition_count: usize,
    /// The indexes of the subscribed members, in ascending order. Never empty.
    pub(super) subscriber_indexes: Vec<usize>,
}

impl SubscribedTopic<'_> {
    /// Returns the indexes of the topic's partitions in the list of all subscribed partitions.
    pub(super) fn partition_indexes(&self) -> Range<usize> {
        self.first_partition_index..self.first_partition_index + self.partition_count
    }
}

impl<'p> IndexedAssignmentInput<'p> {
    pub(super) fn new(
        partition_counts: &'p BTreeMap<Arc<str>, i32>,
        members: &'p [MemberSubscription],
        sort_key: fn(&MemberSubscription) -> (bool, &str),
    ) -> Self {
        let mut members: Vec<_> = members.iter().enumerate().collect();
        members.shared_sort_by(|(_, one), (_, other)| sort_key(one).cmp(&sort_key(other)));
        let mut subscribers: HashMap<&str, Vec<usize>, FastState> = HashMap::default();
        for (member, (_, subscription)) in members.iter().enumerate() {
            for topic in &subscription.topics {
                let subscribers = subscribers.entry(topic).or_default();
                if subscribers.last() != Some(&member) {
                    subscribers.push(member);
                }
            }
        }
        let mut first = 0;
        let mut topics = Vec::new();
        for (name, count) in partition_counts {
            let count = usize::try_from(*count).unwrap_or(0);
            if let Some(subscribers) = subscribers.remove(&**name).filter(|_| 0 < count) {
                topics.push(SubscribedTopic {
                    name,
                    first_partition_index: first,
                    partition_count: count,
                    subscriber_indexes: subscribers,
                });
                first += count;
            }
        }
        let topic_index_by_name = topics.iter().enumerate().map(|(number, topic)| (&**topic.name, number)).collect();
        IndexedAssignmentInput { members, topics, topic_index_by_name }
    }

    /// Returns the subscriptions in order of member index.
    pub(super) fn members(&self) -> impl ExactSizeIterator<Item = &'p MemberSubscription> {
        self.members.iter().map(|(_, member)| *member)
    }

    /// Returns the topics, sorted by name.
    pub(super) fn topics(&self) -> &[SubscribedTopic<'p>] {
        &self.topics
    }

    pub(super) fn partition_count(&self) -> usize {
        self.topics.last().map_or(0, |topic| topic.partition_indexes().end)
    }

    /// Returns whether all members subscribe to the same topics, ignoring topics that do not exist.
    pub(super) fn has_equal_subscriptions(&self) -> bool {
        self.topics.iter().all(|topic| topic.subscriber_indexes.len() == self.members.len())
    }

    /// Returns the index of `partition` in the list of all subscribed partitions, or `None` if it does not exist or no
    /// member subscribes to its topic.
    pub(super) fn partition_index(&self, partition: &TopicPartition) -> Option<usize> {
        let topic = &self.topics[*self.topic_index_by_name.get(partition.topic())?];
        let number = usize::try_from(partition.partition()).ok()?;
        (number < topic.partition_count).then_some(topic.first_partition_index + number)
    }

    /// Converts an index in the list of all subscribed partitions to the partition number within its topic.
    pub(super) fn partition_number_in_topic(&self, partition: usize) -> usize {
        let next_topic = self.topics.partition_point(|topic| topic.first_partition_index <= partition);
        partition - self.topics[next_topic - 1].first_partition_index
    }

    /// Converts the owner of each partition into a partition list for each member, in the caller's order of members.
    pub(super) fn partitions_by_member(&self, owners: &[Option<usize>]) -> Vec<Vec<TopicPartition>> {
        let mut assignment = vec![Vec::new(); self.members.len()];
        for topic in &self.topics {
            for (owner, partition) in owners[topic.partition_indexes()].iter().zip(0..) {
                if let Some(owner) = *owner {
                    let (position, _) = self.members[owner];
                    assignment[position].push(TopicPartition::new(Arc::clone(topic.name), partition));
                }
            }
        }
        assignment
    }
}

/// Orders static members first, by instance id, and then the other members by member id. Follows Kafka's
/// `AbstractPartitionAssignor.MemberInfo`.
pub(super) fn static_members_first(member: &MemberSubscription) -> (bool, &str) {
    (member.instance_id.is_none(), member.instance_id.as_ref().unwrap_or(&member.member_id))
}

/// Orders members by member id, like Kafka's `AbstractStickyAssignor`, which ignores instance ids.
pub(super) fn by_member_id(member: &MemberSubscription) -> (bool, &str) {
    (true, &member.member_id) // the key of a dynamic member
}
