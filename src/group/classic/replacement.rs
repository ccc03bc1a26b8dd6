//! The replacement of a static member that rejoins without its member id. It gets a new id and keeps its assignment.

use super::effects::GroupEffects;
use super::group::ClassicGroup;
use super::member::ClassicGroupMember;
use crate::collections::HashSet;
use crate::group::GroupState;
use crate::group::event::{EventTime, GroupError, JoinGroup, RequestId};
use crate::group::protocol::{Assignment, Subscription};
use crate::group::record::GroupMetadata;
use crate::sync::Arc;

/// A static member that rejoined a stable group, while its new member id is being written to the log.
#[derive(Clone, Debug)]
pub(super) struct StaticMemberReplacement {
    /// The returning member's `JoinGroup` request, which gets its response once the write has finished.
    request_id: RequestId,
    new_member_id: String,
    supports_skip_assignment: bool,
    /// The member's state under its old member id. It is put back into the group if the new id cannot be written.
    predecessor: ClassicGroupMember,
    /// The member id of the group leader before the static member got its new id.
    previous_leader_id: Option<String>,
}

impl ClassicGroup {
    /// Replaces the static member `old_id` with the joining member, and fences the old id. No rebalance is needed if
    /// the group is stable, the subscribed topics are unchanged, the same assignor would be chosen, and the old member
    /// had no partitions to revoke.
    ///
    /// Follows Kafka's `GroupMetadataManager.updateStaticMemberThenRebalanceOrCompleteJoin`. Kafka also skips the
    /// rebalance if the topics have changed or a revocation is pending, which can leave partitions unread.
    pub(super) fn replace_static_member(
        &mut self,
        request_id: RequestId,
        old_id: &str,
        request: JoinGroup,
        now: EventTime,
        effects: &mut GroupEffects,
    ) {
        let Some(mut predecessor) = self.members.remove(old_id) else { return };
        predecessor.dismiss(GroupError::FencedInstanceId, effects);
        let (id, leader) = (request.new_member_id.clone(), self.leader.clone());
        if leader.as_deref() == Some(old_id) {
            self.leader = Some(id.clone());
        }
        let supports_skip_assignment = request.supports_skip_assignment;
        let member = ClassicGroupMember::new_static_replacement(&predecessor, request, now.instant);
        self.lower_next_deadline_to(member.session_deadline);
        let has_same_topics = self.subscribed_topics(&member) == self.subscribed_topics(&predecessor);
        self.members.insert(member);
        let is_settled = self.state() == GroupState::Stable && !self.has_partitions_to_revoke(&predecessor);
        if is_settled && has_same_topics && self.is_chosen_protocol_unchanged() {
            effects.record = Some(self.metadata());
            self.replacement = Some(StaticMemberReplacement {
                request_id,
                new_member_id: id,
                supports_skip_assignment,
                predecessor,
                previous_leader_id: leader,
            });
        } else {
            self.members.store_awaiting_join(&id, request_id);
            self.rebalance(now, effects);
        }
    }

    /// Returns the topics that a member subscribes to, or `None` if its metadata is not a consumer subscription.
    fn subscribed_topics(&self, member: &ClassicGroupMember) -> Option<Vec<Arc<str>>> {
        Some(Subscription::decode(member.metadata(self.protocol.as_deref())).ok()?.topics)
    }

    /// Returns whether a member has joined with partitions that its assignment lacks. A cooperative assignor gives those to no one
    /// until the member rejoins, and a successor would have no reason to do that.
    fn has_partitions_to_revoke(&self, member: &ClassicGroupMember) -> bool {
        let Ok(subscription) = Subscription::decode(member.metadata(self.protocol.as_deref())) else { return false };
        // A member that the leader has omitted has no bytes to decode, and must revoke everything.
        let assignment = Assignment::decode(&member.assignment);
        let assigned: HashSet<_> = assignment.iter().flat_map(|assignment| &assignment.partitions).collect();
        subscription.owned_partitions.iter().any(|partition| !assigned.contains(partition))
    }

    fn is_chosen_protocol_unchanged(&self) -> bool {
        let chosen = self.leader.as_ref().and_then(|leader| self.members.choose_protocol(leader));
        chosen == self.protocol
    }

    /// Finishes giving a returning static member its new member id, after the group metadata record with that id was
    /// written. If the write failed, restores the old member id and fails the `JoinGroup` request.
    pub(super) fn complete_static_member_replacement(
        &mut self,
        record: &GroupMetadata,
        outcome: Result<(), GroupError>,
        now: EventTime,
        effects: &mut GroupEffects,
    ) {
        let Some(replacement) = self.replacement.take() else { return };
        if let Err(error) = outcome {
            self.members.remove(&replacement.new_member_id);
            self.members.insert(replacement.predecessor);
            self.leader = replacement.previous_leader_id;
            return effects.respond_to_join(replacement.request_id, Err(error));
        }
        self.apply(record, now);
        let mut joined = self.join_response(replacement.new_member_id);
        if replacement.supports_skip_assignment {
            joined.skip_assignment = joined.leader == joined.member_id;
        } else {
            // The client does not support `skip_assignment` (KIP-814). Report the leader's previous member id, so that
            // the client does not consider itself the leader and compute a new assignment.
            joined.leader = replacement.previous_leader_id.unwrap_or_default();
            joined.members.clear();
        }
        effects.respond_to_join(replacement.request_id, Ok(joined));
    }
}
