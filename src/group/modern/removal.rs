//! Removal of members from a KIP-848 group, and deletion of the group.

use super::draft::PendingGroupUpdate;
use super::group::ConsumerProtocolGroup;
use crate::collections::SortedSet;
use crate::group::event::{GroupError, LeavingMember};
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord, MemberAssignment, TargetAssignmentEpoch};
use crate::sync::Arc;

impl ConsumerProtocolGroup {
    /// Resolves the member id of a member that is to be removed. A static member can be identified by its instance id
    /// alone.
    ///
    /// Follows Kafka's `GroupMetadataManager.consumerGroupLeave` and `classicGroupLeaveToConsumerGroup`.
    pub(crate) fn find_member(&self, leaving: &LeavingMember) -> Result<String, GroupError> {
        let member_id = leaving.member_id.as_deref();
        let Some(instance_id) = &leaving.instance_id else {
            let known = member_id.filter(|member_id| self.persisted_state.members.contains_key(*member_id));
            return known.map(str::to_owned).ok_or(GroupError::UnknownMemberId);
        };
        let (holder_id, _) = self.persisted_state.static_member(instance_id).ok_or(GroupError::UnknownMemberId)?;
        match member_id.is_none_or(|member_id| *member_id == **holder_id) {
            true => Ok(holder_id.to_string()),
            false => Err(GroupError::FencedInstanceId),
        }
    }

    /// Returns tombstones for all records of the group. Follows Kafka's `ConsumerGroup.createGroupTombstoneRecords`.
    /// The group should be empty. Used to delete it, or to convert it to a classic group.
    pub(crate) fn tombstones(&self) -> Vec<CoordinatorRecord> {
        let group = &self.persisted_state;
        let member_ids: SortedSet<_> = group.members.keys().chain(group.target_assignment_by_member.keys()).collect();
        let pattern_tombstone =
            |pattern: &Arc<str>| ConsumerGroupRecord::Pattern { pattern: pattern.to_string(), topics: None };
        let mut records: Vec<_> = member_ids.into_iter().flat_map(|member_id| member_tombstones(member_id)).collect();
        records.extend(group.patterns.keys().map(pattern_tombstone));
        if group.has_legacy_partition_metadata_record {
            records.push(ConsumerGroupRecord::PartitionMetadata { has_value: false });
        }
        // The group epoch is deleted last, because the group exists for as long as that record does.
        records.extend([ConsumerGroupRecord::TargetAssignmentEpoch(None), ConsumerGroupRecord::Epoch(None)]);
        records
            .into_iter()
            .map(|record| CoordinatorRecord::ConsumerGroup { group: self.name.clone(), record })
            .collect()
    }
}

impl PendingGroupUpdate<'_> {
    /// Removes members and bumps the group epoch. Follows Kafka's `GroupMetadataManager.consumerGroupFenceMembers`.
    pub(super) fn remove(&mut self, member_ids: &[String]) {
        if member_ids.is_empty() {
            return;
        }
        member_ids.iter().for_each(|member_id| self.delete_member(member_id));
        self.maybe_bump_epoch(true);
        if self.group().members.is_empty() {
            // The group is now empty. Clear the timestamp of its target assignment, so that the next member to join
            // gets partitions without waiting for `group.consumer.assignment.interval.ms`.
            let epoch = TargetAssignmentEpoch { epoch: self.group().epoch(), timestamp: None };
            self.add_record(ConsumerGroupRecord::TargetAssignmentEpoch(Some(epoch)));
        }
    }

    /// Marks a static member as having left temporarily. It keeps its partitions until its session expires.
    ///
    /// Follows Kafka's `GroupMetadataManager.consumerGroupStaticMemberGroupLeave`.
    pub(super) fn leave_temporarily(&mut self, member_id: &str) {
        let mut assignment = MemberAssignment::clone(&self.group().member(member_id).assignment);
        assignment.epoch = None;
        assignment.revoking.clear();
        assignment.assigned.values_mut().for_each(|epoch| *epoch = 0);
        let member_id = member_id.to_owned();
        self.add_record(ConsumerGroupRecord::Assignment { member_id, assignment: Some(assignment) });
    }

    /// Adds tombstones for all records of a member.
    pub(super) fn delete_member(&mut self, member_id: &str) {
        member_tombstones(member_id).into_iter().for_each(|record| self.add_record(record));
    }
}

fn member_tombstones(member_id: &str) -> [ConsumerGroupRecord; 3] {
    let member_id = || member_id.to_owned();
    [
        ConsumerGroupRecord::Assignment { member_id: member_id(), assignment: None },
        ConsumerGroupRecord::Target { member_id: member_id(), partitions: None },
        ConsumerGroupRecord::Member { member_id: member_id(), member: None },
    ]
}
