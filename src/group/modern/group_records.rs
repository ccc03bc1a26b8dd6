//! The persistent state of a KIP-848 group, as built from its records.

use std::time::Duration;

use super::config::ConsumerProtocolConfig;
use crate::client_types::PartitionAssignor;
use crate::collections::{SortedMap, SortedSet};
use crate::group::GroupState;
use crate::group::record::{
    ConsumerGroupRecord, ConsumerMember, GroupEpoch, MemberAssignment, ResolvedPattern, TargetAssignmentEpoch,
    TopicIdPartition,
};
use crate::sync::Arc;
use crate::types::duration_from_millis;

/// The state of a KIP-848 group, as built from its records in `__consumer_offsets`. For each record key, only the last
/// record matters. The order of different keys does not, because compaction can change it.
///
/// Cloning copies the maps but shares the values in them.
#[derive(Clone, Debug, Default)]
pub(super) struct PersistedGroupState {
    epoch: Option<GroupEpoch>,
    target_epoch: Option<TargetAssignmentEpoch>,
    /// Whether `__consumer_offsets` still has a partition metadata record for this group, as Kafka wrote before version
    /// 4.1. That record must be deleted with a tombstone.
    pub(super) has_legacy_partition_metadata_record: bool,
    /// The number of members that subscribe to each topic by name. It avoids scanning all members, which is slow with
    /// many members and topics.
    subscriber_count_by_topic: Arc<SortedMap<Arc<str>, usize>>,
    pub(super) members: SortedMap<Arc<str>, ConsumerGroupMember>,
    /// The target assignment of each member, by member id.
    pub(super) target_assignment_by_member: SortedMap<Arc<str>, Arc<SortedSet<TopicIdPartition>>>,
    pub(super) patterns: SortedMap<Arc<str>, Arc<ResolvedPattern>>,
}

/// A member of a KIP-848 group.
#[derive(Clone, Debug, Default)]
pub(super) struct ConsumerGroupMember {
    /// The member's metadata and subscription.
    pub(super) metadata: Arc<ConsumerMember>,
    /// The member's current assignment.
    pub(super) assignment: Arc<MemberAssignment>,
}

impl ConsumerGroupMember {
    /// Returns whether `other` subscribes to the same topics and pattern.
    pub(super) fn has_same_subscription(&self, other: &ConsumerGroupMember) -> bool {
        let (own, other) = (&self.metadata, &other.metadata);
        own.topics == other.topics && own.pattern == other.pattern
    }
}

impl PersistedGroupState {
    /// Applies a record. Follows Kafka's `GroupMetadataManager.replay`.
    pub(super) fn apply(&mut self, record: ConsumerGroupRecord) {
        match record {
            ConsumerGroupRecord::Epoch(epoch) => self.epoch = epoch,
            ConsumerGroupRecord::TargetAssignmentEpoch(epoch) => self.target_epoch = epoch,
            ConsumerGroupRecord::PartitionMetadata { has_value } => {
                self.has_legacy_partition_metadata_record = has_value
            }
            ConsumerGroupRecord::Member { member_id, member: Some(description) } => {
                self.update_subscriber_counts(&self.member(&member_id).metadata, &description.topics);
                self.members.entry(member_id.into()).or_default().metadata = Arc::new(description);
            }
            ConsumerGroupRecord::Member { member_id, member: None } => {
                if let Some(member) = self.members.remove(&*member_id) {
                    self.update_subscriber_counts(&member.metadata, &SortedSet::new());
                }
            }
            ConsumerGroupRecord::Assignment { member_id, assignment: Some(assignment) } => {
                self.members.entry(member_id.into()).or_default().assignment = Arc::new(assignment);
            }
            ConsumerGroupRecord::Assignment { member_id, assignment: None } => {
                if let Some(member) = self.members.get_mut(&*member_id) {
                    member.assignment = Arc::default();
                }
            }
            ConsumerGroupRecord::Target { member_id, partitions } => {
                insert_or_remove(&mut self.target_assignment_by_member, member_id, partitions)
            }
            ConsumerGroupRecord::Pattern { pattern, topics } => insert_or_remove(&mut self.patterns, pattern, topics),
        }
    }

    /// Returns whether the group has no live records.
    pub(super) fn has_no_records(&self) -> bool {
        self.epoch.is_none()
            && self.target_epoch.is_none()
            && !self.has_legacy_partition_metadata_record
            && self.members.is_empty()
            && self.target_assignment_by_member.is_empty()
            && self.patterns.is_empty()
    }

    /// Returns the group epoch. It is 1 for a new group, so the first change makes it 2.
    pub(super) fn epoch(&self) -> i32 {
        self.epoch.map_or(FIRST_EPOCH, |epoch| epoch.epoch)
    }

    pub(super) fn metadata_hash(&self) -> i64 {
        self.epoch.map_or(0, |epoch| epoch.metadata_hash)
    }

    /// Returns the group epoch for which the target assignment was computed, with the time of that computation.
    pub(super) fn target_epoch(&self) -> TargetAssignmentEpoch {
        self.target_epoch.unwrap_or(TargetAssignmentEpoch { epoch: FIRST_EPOCH, timestamp: None })
    }

    /// Derives the group's state from its epochs and members. Follows Kafka's `ConsumerGroup.maybeUpdateGroupState`.
    pub(super) fn state(&self) -> GroupState {
        let target_epoch = self.target_epoch().epoch;
        if self.members.is_empty() {
            GroupState::Empty
        } else if target_epoch < self.epoch() {
            GroupState::Assigning
        } else if self.members.values().all(|member| member.assignment.is_reconciled_to(target_epoch)) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Returns a member's state, or the initial state if it is not in the group.
    pub(super) fn member(&self, member_id: &str) -> ConsumerGroupMember {
        self.members.get(member_id).cloned().unwrap_or_default()
    }

    /// Returns the partitions in a member's target assignment.
    pub(super) fn target_of(&self, member_id: &str) -> impl Iterator<Item = TopicIdPartition> {
        self.target_assignment_by_member.get(member_id).into_iter().flat_map(|target| &**target).copied()
    }

    /// Returns the member with this `group.instance.id`, and its member id.
    pub(super) fn static_member(&self, instance_id: &str) -> Option<(&Arc<str>, &ConsumerGroupMember)> {
        self.members.iter().find(|(_, member)| member.metadata.instance_id.as_deref() == Some(instance_id))
    }

    /// Returns how long the member may take to revoke partitions.
    pub(super) fn rebalance_timeout(&self, member_id: &str) -> Duration {
        duration_from_millis(self.member(member_id).metadata.rebalance_timeout_ms.unwrap_or(0))
    }

    /// Returns the topics that the member subscribes to, by name or by pattern.
    pub(super) fn topics_of<'s>(&'s self, member: &'s ConsumerGroupMember) -> SortedSet<&'s str> {
        let pattern = member.metadata.pattern.as_deref().and_then(|pattern| self.patterns.get(pattern));
        let matching = pattern.into_iter().flat_map(|resolved| &resolved.topics);
        member.metadata.topics.iter().chain(matching).map(String::as_str).collect()
    }

    /// Returns the topics that any member subscribes to.
    pub(super) fn topics(&self) -> SortedSet<&str> {
        let patterns = self.members.values().filter_map(|member| member.metadata.pattern.as_deref());
        let patterns: SortedSet<_> = patterns.collect();
        let matching = patterns.into_iter().filter_map(|pattern| self.patterns.get(pattern));
        let matching = matching.flat_map(|resolved| &resolved.topics).map(String::as_str);
        self.subscriber_count_by_topic.keys().map(|topic| &**topic).chain(matching).collect()
    }

    /// Updates the per-topic subscriber counts when a member's subscribed names change from those of `former` to
    /// `topics`.
    fn update_subscriber_counts(&mut self, former: &ConsumerMember, topics: &SortedSet<String>) {
        if former.topics == *topics {
            return;
        }
        let subscriber_count_by_topic = Arc::make_mut(&mut self.subscriber_count_by_topic);
        for topic in topics {
            match subscriber_count_by_topic.get_mut(&**topic) {
                Some(count) => *count += 1,
                None => _ = subscriber_count_by_topic.insert(topic.as_str().into(), 1),
            }
        }
        for topic in &former.topics {
            match subscriber_count_by_topic.get_mut(&**topic) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = subscriber_count_by_topic.remove(&**topic),
            }
        }
    }

    /// Returns whether a member other than `member_id` owns the partition or is still revoking it.
    pub(super) fn is_owned_by_other_member(&self, partition: &TopicIdPartition, member_id: &str) -> bool {
        let others = self.members.iter().filter(|(other, _)| ***other != *member_id);
        let mut held = others.map(|(_, member)| &member.assignment);
        held.any(|held| held.assigned.contains_key(partition) || held.revoking.contains_key(partition))
    }

    /// Returns the configured assignor that most members request. Ties go to the first one in
    /// `group.consumer.assignors`.
    ///
    /// Follows Kafka's `ConsumerGroup.computePreferredServerAssignor`, in which hash map order decides ties.
    pub(super) fn preferred_assignor<'c>(
        &self,
        config: &'c ConsumerProtocolConfig,
    ) -> Option<&'c Arc<dyn PartitionAssignor>> {
        let votes = |assignor: &&Arc<dyn PartitionAssignor>| {
            let requested = self.members.values().map(|member| member.metadata.assignor.as_deref());
            requested.filter(|name| *name == Some(assignor.name())).count()
        };
        config.assignors.iter().rev().max_by_key(votes) // the last maximum after `rev` is the first in the list
    }
}

fn insert_or_remove<T>(map: &mut SortedMap<Arc<str>, Arc<T>>, key: String, value: Option<T>) {
    match value {
        Some(value) => _ = map.insert(key.into(), Arc::new(value)),
        None => _ = map.remove(&*key),
    }
}

/// The group epoch and target assignment epoch of a new group. It is not 0, because a member sends epoch 0 to join.
const FIRST_EPOCH: i32 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_topics_are_the_union_of_member_subscriptions() {
        let mut group = PersistedGroupState::default();
        for (member_id, topics) in
            [("a", Some("st")), ("b", Some("t")), ("a", Some("ut")), ("a", Some("")), ("c", None), ("b", None)]
        {
            let topics = topics.map(|topics| topics.chars().map(String::from).collect());
            let member = topics.map(|topics| ConsumerMember { topics, ..ConsumerMember::default() });
            group.apply(ConsumerGroupRecord::Member { member_id: member_id.to_owned(), member });
            let of_members: SortedSet<_> = group.members.values().flat_map(|member| group.topics_of(member)).collect();
            assert_eq!(group.topics(), of_members, "after {member_id}");
        }
        assert!(group.subscriber_count_by_topic.is_empty());
    }
}
