//! Validation of KIP-848 heartbeats: the request's fields, the member's identity and epoch, and the group size.

use super::config::ConsumerProtocolConfig;
use super::draft::PendingGroupUpdate;
use crate::group::event::{ConsumerHeartbeat, GroupError};
use crate::group::record::{ConsumerGroupRecord, MemberAssignment};

impl PendingGroupUpdate<'_> {
    /// Validates a heartbeat and the identity of its sender. A static member that rejoins under a new member id takes
    /// over its previous state.
    ///
    /// Validation follows Kafka's order, so that an invalid request gets the same error as from Kafka.
    pub(super) fn validate_and_admit_member(&mut self, request: &ConsumerHeartbeat) -> Result<(), GroupError> {
        let config = self.config;
        validate_fields(request, config)?;
        let group = self.group();
        let known = group.members.get(&*request.member_id);
        let Some((holder_id, holder)) = request.instance_id.as_ref().and_then(|id| group.static_member(id)) else {
            return match known {
                None if config.max_group_size <= group.members.len() => {
                    Err(GroupError::GroupMaxSizeReached { limit: config.max_group_size })
                }
                Some(member) if request.instance_id.is_none() => check_epoch(&member.assignment, request),
                _ if request.member_epoch == 0 => Ok(()),
                _ => Err(GroupError::UnknownMemberId),
            };
        };
        if request.member_epoch != 0 {
            return match **holder_id == *request.member_id {
                true => check_epoch(&holder.assignment, request),
                false => Err(GroupError::FencedInstanceId),
            };
        }
        if holder.assignment.epoch.is_some() {
            return Err(GroupError::UnreleasedInstanceId);
        }
        let holder_id = holder_id.to_string();
        self.replace_static_member(&holder_id, &request.member_id);
        Ok(())
    }

    /// Moves a static member to a new member id. It keeps all its partitions, so no other member is affected.
    ///
    /// Follows Kafka's `GroupMetadataManager.replaceMember`.
    fn replace_static_member(&mut self, old_id: &str, new_id: &str) {
        let former = self.group().member(old_id);
        let target = self.group().target_of(old_id).collect();
        let assignment = MemberAssignment { epoch: Some(0), previous_epoch: Some(0), ..(*former.assignment).clone() };
        self.delete_member(old_id);
        let member_id = || new_id.to_owned();
        self.add_record(ConsumerGroupRecord::Member {
            member_id: member_id(),
            member: Some((*former.metadata).clone()),
        });
        self.add_record(ConsumerGroupRecord::Target { member_id: member_id(), partitions: Some(target) });
        self.add_record(ConsumerGroupRecord::Assignment { member_id: member_id(), assignment: Some(assignment) });
    }
}

/// Rejects a heartbeat with malformed fields or an unknown assignor.
///
/// Follows Kafka's `GroupCoordinatorService.throwIfConsumerGroupHeartbeatRequestIsInvalid`.
fn validate_fields(request: &ConsumerHeartbeat, config: &ConsumerProtocolConfig) -> Result<(), GroupError> {
    let is_blank = |id: &Option<String>| id.as_ref().is_some_and(|id| id.trim().is_empty());
    let has_subscription = request.topics.is_some() || request.pattern.is_some();
    let is_joining = request.member_epoch == 0;
    for (is_wrong, reason) in [
        (request.member_id.trim().is_empty(), "the member id must not be empty"),
        (is_blank(&request.instance_id), "group.instance.id must not be empty"),
        (is_blank(&request.rack_id), "client.rack must not be empty"),
        (request.member_epoch < 0, "the member epoch must not be negative"),
        (is_joining && request.rebalance_timeout.is_none(), "a joining member must send a rebalance timeout"),
        (is_joining && !has_subscription, "a joining member must send a subscription"),
        (
            is_joining && request.owned_partitions.as_ref().is_none_or(|owned| !owned.is_empty()),
            "a joining member must send an empty list of owned partitions",
        ),
    ] {
        if is_wrong {
            return Err(GroupError::InvalidRequest { reason });
        }
    }
    match &request.assignor {
        Some(name) if config.assignors.iter().all(|assignor| assignor.name() != name) => {
            Err(GroupError::UnsupportedAssignor)
        }
        _ => Ok(()),
    }
}

/// Rejects a heartbeat whose member epoch is not the current one. The previous epoch is accepted too, because the
/// member may have missed the last response. In that case, all partitions that the member reports as owned must still
/// be assigned to it.
///
/// Follows Kafka's `GroupMetadataManager.throwIfConsumerGroupMemberEpochIsInvalid`.
fn check_epoch(assignment: &MemberAssignment, request: &ConsumerHeartbeat) -> Result<(), GroupError> {
    let received = Some(request.member_epoch);
    let has_only_assigned = || {
        let owned = request.owned_partitions.as_ref();
        owned.is_some_and(|owned| owned.iter().all(|partition| assignment.assigned.contains_key(partition)))
    };
    let missed_last_response =
        received < assignment.epoch && received == assignment.previous_epoch && has_only_assigned();
    match request.member_epoch == 0 || received == assignment.epoch || missed_last_response {
        true => Ok(()),
        false => Err(GroupError::FencedMemberEpoch),
    }
}
