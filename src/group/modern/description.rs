//! The description of a KIP-848 group, for administrators.

use super::group::ConsumerProtocolGroup;
use crate::collections::SortedSet;
use crate::group::GroupState;
use crate::group::record::{ConsumerMember, TopicIdPartition};
use crate::sync::Arc;

/// A snapshot of a KIP-848 group, for administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerGroupDescription {
    pub(crate) state: GroupState,
    /// The group epoch, which grows with each change that requires a new target assignment.
    pub(crate) epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub(crate) target_assignment_epoch: i32,
    /// The name of the assignor that the group uses.
    pub(crate) assignor: String,
    /// The members, sorted by member id.
    pub(crate) members: Vec<ConsumerMemberDescription>,
}

/// A snapshot of a member of a KIP-848 group, for administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerMemberDescription {
    pub(crate) member_id: String,
    /// The member's metadata and subscription.
    pub(crate) metadata: Arc<ConsumerMember>,
    /// The member epoch. `None` for a static member that has left temporarily.
    pub(crate) epoch: Option<i32>,
    /// The partitions that the member owns, including those that it is revoking.
    pub(crate) assigned: SortedSet<TopicIdPartition>,
    /// The member's target assignment.
    pub(crate) target_partitions: SortedSet<TopicIdPartition>,
}

impl ConsumerProtocolGroup {
    /// Describes the group. Follows Kafka's `ConsumerGroup.asDescribedGroup`.
    pub(crate) fn describe(&self) -> ConsumerGroupDescription {
        let group = &self.persisted_state;
        let members = group.members.iter().map(|(member_id, member)| {
            let assignment = &member.assignment;
            ConsumerMemberDescription {
                member_id: member_id.to_string(),
                metadata: Arc::clone(&member.metadata),
                epoch: assignment.epoch,
                assigned: assignment.assigned.keys().chain(assignment.revoking.keys()).copied().collect(),
                target_partitions: group.target_of(member_id).collect(),
            }
        });
        ConsumerGroupDescription {
            state: group.state(),
            epoch: group.epoch(),
            target_assignment_epoch: group.target_epoch().epoch,
            assignor: group
                .preferred_assignor(&self.config)
                .map_or_else(String::new, |assignor| assignor.name().to_owned()),
            members: members.collect(),
        }
    }
}
