//! Computation of a group's target assignment.

use std::time::Duration;

use super::draft::PendingGroupUpdate;
use super::group_records::{ConsumerGroupMember, PersistedGroupState};
use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::collections::{HashMap, SortedMap, SortedSet};
use crate::group::record::{ConsumerGroupRecord, TargetAssignmentEpoch, TopicIdPartition};
use crate::sync::Arc;
use crate::types::{Timestamp, TopicPartition};

impl PersistedGroupState {
    /// Returns the time until a new target assignment may be computed, or `None` if none is needed.
    ///
    /// Follows KIP-1263 and Kafka's `GroupMetadataManager.canComputeNextTargetAssignment`. If the wall clock was set
    /// back, there is no wait.
    pub(super) fn time_until_next_assignment(&self, interval: Duration, now: Timestamp) -> Option<Duration> {
        let last = self.target_epoch();
        if self.members.is_empty() || self.epoch() <= last.epoch {
            return None;
        }
        let since = last.timestamp.and_then(|timestamp| u64::try_from(now.saturating_sub(timestamp)).ok());
        Some(since.map_or(Duration::ZERO, |since| interval.saturating_sub(Duration::from_millis(since))))
    }
}

impl PendingGroupUpdate<'_> {
    /// Computes a new target assignment if the current one belongs to an older group epoch and the assignment interval
    /// has passed.
    ///
    /// Follows Kafka's `TargetAssignmentBuilder`.
    pub(super) fn maybe_update_target_assignment(&mut self) {
        let (config, now) = (self.config, self.now.timestamp);
        if self.group().time_until_next_assignment(config.min_assignment_interval, now) != Some(Duration::ZERO) {
            return;
        }
        let Some(assignor) = self.group().preferred_assignor(config) else { return };
        for (member_id, partitions) in self.assign(&**assignor) {
            self.add_record(ConsumerGroupRecord::Target { member_id, partitions: Some(partitions) });
        }
        let timestamp = Some(now).filter(|now| 0 < *now);
        let epoch = TargetAssignmentEpoch { epoch: self.group().epoch(), timestamp };
        self.add_record(ConsumerGroupRecord::TargetAssignmentEpoch(Some(epoch)));
    }

    /// Runs the assignor. Returns the members whose target changes, each with its new target.
    fn assign(&self, assignor: &dyn PartitionAssignor) -> Vec<(String, SortedSet<TopicIdPartition>)> {
        let group = self.group();
        let find = |name: &str| Some((Arc::from(name), self.topics.find(name)?));
        let topics: SortedMap<Arc<str>, _> = group.topics().into_iter().filter_map(find).collect();
        // Assignors use topic names, and records use topic ids.
        let name_by_id: HashMap<_, _> = topics.iter().map(|(name, topic)| (topic.id, Arc::clone(name))).collect();
        let with_name = |TopicIdPartition { topic_id, partition }| {
            Some(TopicPartition::new(Arc::clone(name_by_id.get(&topic_id)?), partition))
        };
        let with_id = |name: &TopicPartition| {
            Some(TopicIdPartition { topic_id: topics.get(name.topic())?.id, partition: name.partition() })
        };

        // Most members have the same subscription, so reuse the previous member's topic list.
        let (mut last, mut names): (Option<&ConsumerGroupMember>, Vec<Arc<str>>) = Default::default();
        let members = group.members.iter().map(|(member_id, member)| {
            if last.replace(member).is_none_or(|last| !last.has_same_subscription(member)) {
                names = group.topics_of(member).into_iter().map(Arc::from).collect();
            }
            // The current target is passed as the owned partitions, so that the assignment is sticky.
            let target = group.target_of(member_id).filter_map(with_name);
            MemberSubscription {
                member_id: member_id.to_string(),
                instance_id: member.metadata.instance_id.clone(),
                topics: names.clone(),
                owned_partitions: target.collect(),
                generation: None,
                rack: member.metadata.rack_id.clone(),
                user_data: None,
            }
        });
        let members: Vec<_> = members.collect();
        let partition_counts = topics.iter().map(|(name, topic)| (Arc::clone(name), topic.partition_count)).collect();
        let mut assigned = assignor.assign(&partition_counts, &members).into_iter();
        let targets = members.into_iter().map(|member| {
            let partitions = assigned.next().unwrap_or_default();
            (member.member_id, partitions.iter().filter_map(with_id).collect())
        });
        targets
            .filter(|(member_id, new)| {
                group.target_assignment_by_member.get(&**member_id).is_none_or(|old| **old != *new)
            })
            .collect()
    }
}
