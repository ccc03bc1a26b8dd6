//! Who may speak as a member of a group.

use super::config::ModernConfig;
use super::draft::Draft;
use super::group_records::GroupRecords;
use crate::group::event::{ConsumerHeartbeat, Refusal};
use crate::group::record::{ConsumerGroupRecord, MemberAssignment};

impl Draft<'_> {
    /// Checks that the request makes sense and comes from whom it says. A static member that comes back as another takes
    /// over what it had.
    /// The order of the checks decides which error a member gets: it is Kafka's.
    pub(super) fn admit(&mut self, request: &ConsumerHeartbeat) -> Result<(), Refusal> {
        let config = self.surroundings.config;
        check_content(request, config)?;
        let group = self.group();
        let known = group.members.get(&*request.member_id);
        let Some(instance_id) = &request.instance_id else {
            check_size(group, known.is_some(), config)?;
            return match known {
                Some(member) => check_epoch(&member.assignment, request),
                None if request.member_epoch == 0 => Ok(()),
                None => Err(Refusal::UnknownMemberId),
            };
        };
        let Some((holder_id, holder)) = group.static_member(instance_id) else {
            check_size(group, known.is_some(), config)?;
            return if request.member_epoch == 0 { Ok(()) } else { Err(Refusal::UnknownMemberId) };
        };
        if request.member_epoch != 0 {
            return match **holder_id == *request.member_id {
                true => check_epoch(&holder.assignment, request),
                false => Err(Refusal::FencedInstanceId),
            };
        }
        if holder.assignment.epoch.is_some() {
            return Err(Refusal::UnreleasedInstanceId);
        }
        let holder_id = holder_id.to_string();
        self.replace(&holder_id, &request.member_id);
        Ok(())
    }

    /// Has a static member go on under another id. It has given up nothing, so that nobody else has to move.
    ///
    /// Rule: `GroupMetadataManager.replaceMember`.
    fn replace(&mut self, old_id: &str, new_id: &str) {
        let former = self.group().member(old_id);
        let target = self.group().targets.get(old_id).map(|target| (**target).clone()).unwrap_or_default();
        let assignment = MemberAssignment { epoch: Some(0), previous_epoch: Some(0), ..(*former.assignment).clone() };
        self.forget(old_id);
        let member_id = || new_id.to_owned();
        self.write(ConsumerGroupRecord::Member { member_id: member_id(), member: Some((*former.description).clone()) });
        self.write(ConsumerGroupRecord::Target { member_id: member_id(), partitions: Some(target) });
        self.write(ConsumerGroupRecord::Assignment { member_id: member_id(), assignment: Some(assignment) });
    }
}

/// Refuses what no member should send.
///
/// Rule: `GroupCoordinatorService.throwIfConsumerGroupHeartbeatRequestIsInvalid`.
fn check_content(request: &ConsumerHeartbeat, config: &ModernConfig) -> Result<(), Refusal> {
    let is_blank = |id: &Option<String>| id.as_ref().is_some_and(|id| id.trim().is_empty());
    let has_subscription = request.topics.is_some() || request.pattern.is_some();
    let is_joining = request.member_epoch == 0;
    for (is_wrong, reason) in [
        (request.member_id.trim().is_empty(), "a member has no id"),
        (is_blank(&request.instance_id), "a member has an empty instance id"),
        (is_blank(&request.rack_id), "a member has an empty rack"),
        (request.member_epoch < 0, "a member has a negative epoch"),
        (is_joining && request.rebalance_timeout.is_none(), "a member joins without a rebalance timeout"),
        (is_joining && !has_subscription, "a member joins without a subscription"),
        (is_joining && request.owned.as_ref().is_none_or(|owned| !owned.is_empty()), "a member joins with partitions"),
    ] {
        if is_wrong {
            return Err(Refusal::InvalidRequest { reason });
        }
    }
    match &request.assignor {
        Some(name) if config.assignors.iter().all(|assignor| assignor.name() != name) => {
            Err(Refusal::UnsupportedAssignor)
        }
        _ => Ok(()),
    }
}

fn check_size(group: &GroupRecords, is_known: bool, config: &ModernConfig) -> Result<(), Refusal> {
    match is_known || group.members.len() < config.size_max {
        true => Ok(()),
        false => Err(Refusal::GroupMaxSizeReached { limit: config.size_max }),
    }
}

/// A member that lost the last answer still names the epoch before it. That is let pass while it has nothing but what it was
/// given.
///
/// Rule: `GroupMetadataManager.throwIfConsumerGroupMemberEpochIsInvalid`.
fn check_epoch(assignment: &MemberAssignment, request: &ConsumerHeartbeat) -> Result<(), Refusal> {
    let received = Some(request.member_epoch);
    let has_only_assigned = || {
        let owned = request.owned.as_ref();
        owned.is_some_and(|owned| owned.iter().all(|partition| assignment.assigned.contains_key(partition)))
    };
    let is_late = received < assignment.epoch && received == assignment.previous_epoch && has_only_assigned();
    match request.member_epoch == 0 || received == assignment.epoch || is_late {
        true => Ok(()),
        false => Err(Refusal::FencedMemberEpoch),
    }
}
