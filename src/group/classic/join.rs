//! The handling of `JoinGroup` requests, from new and from existing members.

use super::effects::GroupEffects;
use super::group::ClassicGroup;
use super::member::ClassicGroupMember;
use super::members::max_subscription_bytes;
use super::phase::ClassicPhase;
use super::timers::deadline_after;
use crate::collections::HashSet;
use crate::group::GroupState;
use crate::group::event::{EventTime, GroupError, JoinGroup, Protocol, RequestId};

/// The classification of a valid `JoinGroup` request.
enum JoinKind {
    /// A new member, which gets this id.
    New(String),
    /// A new member that must repeat its request with the id it is issued (KIP-394).
    NeedsMemberId,
    /// An existing member with this id, which rejoins.
    Existing(String),
    /// A static member that returns without a member id. It replaces the member with this id.
    StaticReplacement(String),
}

impl ClassicGroup {
    /// Handles a `JoinGroup` request. The response is deferred until the next generation starts, unless the request
    /// changes nothing.
    ///
    /// Follows Kafka's `GroupMetadataManager.classicGroupJoin`.
    pub(in crate::group) fn join(
        &mut self,
        request_id: RequestId,
        mut request: JoinGroup,
        now: EventTime,
    ) -> GroupEffects {
        let mut effects = GroupEffects::default();
        dedup_protocols(&mut request.protocols);
        match self.classify_join(&request) {
            Ok(JoinKind::New(id)) => self.add_member(request_id, id, request, now, &mut effects),
            Ok(JoinKind::Existing(id)) => self.rejoin(request_id, &id, request, now, &mut effects),
            Ok(JoinKind::StaticReplacement(old_id)) => {
                self.replace_static_member(request_id, &old_id, request, now, &mut effects)
            }
            Ok(JoinKind::NeedsMemberId) => {
                let deadline = deadline_after(now.instant, request.session_timeout);
                self.pending_members.insert(request.new_member_id.clone(), deadline);
                self.lower_next_deadline_to(deadline);
                effects.respond_to_join(
                    request_id,
                    Err(GroupError::MemberIdRequired { member_id: request.new_member_id }),
                );
            }
            Err(error) => {
                let is_full =
                    matches!(error, GroupError::GroupMaxSizeReached { .. } | GroupError::SubscriptionsTooLarge { .. });
                if let Some(id) = request.member_id.as_ref().filter(|_| is_full) {
                    self.remove_rejected_member(id, now, &mut effects);
                }
                effects.respond_to_join(request_id, Err(error));
            }
        }
        effects
    }

    /// Validates a `JoinGroup` request and determines whether it comes from a new or an existing member. Validation
    /// follows Kafka's order, so that clients get the same error.
    fn classify_join(&self, request: &JoinGroup) -> Result<JoinKind, GroupError> {
        let (state, instance_id) = (self.state(), request.instance_id.as_deref());
        if state == GroupState::Dead {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        if !(self.config.session_timeout_min..=self.config.session_timeout_max).contains(&request.session_timeout) {
            return Err(GroupError::InvalidSessionTimeout);
        }
        let holder = instance_id.and_then(|instance_id| self.members.static_member_id(instance_id));
        if !self.has_capacity_for_member(request.member_id.as_deref().or(holder)) {
            return Err(GroupError::GroupMaxSizeReached { limit: self.config.size_max });
        }
        if !self.supports_protocols(request) {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        self.check_subscription_size(request.member_id.as_deref().or(holder), request)?;
        match (&request.member_id, instance_id, holder) {
            (None, Some(_), Some(holder)) => Ok(JoinKind::StaticReplacement(holder.to_owned())),
            (None, None, _) if request.requires_known_member_id => Ok(JoinKind::NeedsMemberId),
            (None, ..) => Ok(JoinKind::New(request.new_member_id.clone())),
            // A new member that was issued an id now repeats its join with that id. This applies only to dynamic
            // members, because static members are admitted in one step.
            (Some(id), None, _) if self.pending_members.contains_key(id) => Ok(JoinKind::New(id.clone())),
            (Some(id), ..) => self.members.validate_member(id, instance_id).map(|()| JoinKind::Existing(id.clone())),
        }
    }

    /// Returns whether the member `id`, or a new member if `id` is `None`, fits within `group.max.size`. During
    /// `PreparingRebalance`, only members that have already rejoined are counted. A group that is too large therefore
    /// keeps the members that rejoin first.
    fn has_capacity_for_member(&self, id: Option<&str>) -> bool {
        let (member, size_max) = (id.and_then(|id| self.members.get(id)), self.config.size_max);
        match self.phase {
            ClassicPhase::Empty | ClassicPhase::Dead => true,
            ClassicPhase::PreparingRebalance { .. } => {
                member.is_some_and(|member| member.awaiting_join.is_some())
                    || self.members.awaiting_join_count() < size_max
            }
            ClassicPhase::CompletingRebalance { .. } | ClassicPhase::Stable { .. } => {
                member.is_some() || self.members.len() < size_max
            }
        }
    }

    /// Fails if adding the subscription in `request` would make the group metadata record too large. `id` is the
    /// joining member, or `None` if it is new.
    ///
    /// Kafka detects an oversized record only when it writes the assignment, which then fails for all members.
    fn check_subscription_size(&self, id: Option<&str>, request: &JoinGroup) -> Result<(), GroupError> {
        let former =
            id.and_then(|id| self.members.get(id)).map_or(0, |member| max_subscription_bytes(&member.protocols));
        let own = max_subscription_bytes(&request.protocols);
        let (len, limit) = (self.members.total_subscription_bytes() - former + own, self.config.subscriptions_len_max);
        if own <= former || len <= limit { Ok(()) } else { Err(GroupError::SubscriptionsTooLarge { len, limit }) }
    }

    /// Returns whether the request has the group's protocol type and an assignor that all members support. Follows
    /// Kafka's `ClassicGroup.supportsProtocols`.
    fn supports_protocols(&self, request: &JoinGroup) -> bool {
        if self.state() == GroupState::Empty {
            return !request.protocol_type.is_empty() && !request.protocols.is_empty();
        }
        request.protocol_type == self.protocol_type && self.members.all_members_support_any(&request.protocols)
    }

    fn add_member(
        &mut self,
        request_id: RequestId,
        id: String,
        request: JoinGroup,
        now: EventTime,
        effects: &mut GroupEffects,
    ) {
        if self.members.is_empty() {
            self.protocol_type.clone_from(&request.protocol_type);
            self.leader = Some(id.clone());
        }
        if let ClassicPhase::PreparingRebalance { initial_delay: Some(initial_wait), .. } = &mut self.phase {
            initial_wait.has_new_member_joined = true;
        }
        self.pending_members.remove(&id);
        let member = ClassicGroupMember::new(id.clone(), request, now.instant);
        self.lower_next_deadline_to(member.session_deadline);
        self.members.insert(member);
        self.members.store_awaiting_join(&id, request_id);
        self.rebalance(now, effects);
    }

    /// Handles the `JoinGroup` request of an existing member.
    ///
    /// In a stable group, a request from the leader always triggers a rebalance, because the leader may have seen
    /// changes that the coordinator cannot see. If a follower rejoins with unchanged metadata, it has presumably lost
    /// the previous response, so that response is sent again.
    ///
    /// Follows Kafka's `GroupMetadataManager.classicGroupJoinExistingMember`.
    fn rejoin(
        &mut self,
        request_id: RequestId,
        id: &str,
        request: JoinGroup,
        now: EventTime,
        effects: &mut GroupEffects,
    ) {
        let is_leader = self.leader.as_deref() == Some(id);
        let can_resend_response = match self.state() {
            GroupState::CompletingRebalance => true,
            GroupState::Stable => !is_leader,
            _ => false,
        };
        let member =
            self.members.get_mut(id).filter(|member| can_resend_response && member.protocols == request.protocols);
        if let Some(member) = member {
            let session_end = member.restart_session(now.instant);
            self.lower_next_deadline_to(session_end);
            return effects.respond_to_join(request_id, Ok(self.join_response(id.to_owned())));
        }
        self.members.update(id, request);
        if let Some(superseded) = self.members.store_awaiting_join(id, request_id) {
            // The member already had a `JoinGroup` request waiting. Fail that one, because the new request replaces it.
            effects.respond_to_join(superseded, Err(GroupError::RebalanceInProgress));
        }
        self.rebalance(now, effects);
    }

    /// Removes a member from the group after its join was rejected because the group is full. This happens, for
    /// example, if `group.max.size` was lowered and other members rejoined first.
    fn remove_rejected_member(&mut self, id: &str, now: EventTime, effects: &mut GroupEffects) {
        self.pending_members.remove(id);
        let size = self.members.len();
        self.remove_member(id, effects);
        self.rebalance_after_removal(size, now, effects);
    }
}

/// Removes assignors with duplicate names, keeping the first of each.
fn dedup_protocols(protocols: &mut Vec<Protocol>) {
    let mut names = HashSet::<_>::default();
    protocols.retain(|protocol| names.insert(protocol.name.clone()));
}
