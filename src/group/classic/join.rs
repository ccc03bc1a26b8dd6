//! The handling of `JoinGroup` requests, from new and from existing members.

use std::collections::HashSet;

use super::effects::Effects;
use super::group::ClassicGroup;
use super::member::Member;
use super::members::subscription_len;
use super::phase::{ClassicState, Phase};
use super::timers::after;
use crate::group::event::{CallId, JoinGroup, Now, Protocol, Refusal};

/// The classification of a valid `JoinGroup` request.
enum Admission {
    /// A new member, which gets this id.
    New(String),
    /// A new member that must repeat its request with the id it is issued (KIP-394).
    Announced,
    /// An existing member with this id, which rejoins.
    Known(String),
    /// A static member that returns without a member id. It replaces the member with this id.
    Successor(String),
}

impl ClassicGroup {
    /// Handles a `JoinGroup` request. The response is deferred until the next generation starts, unless the request
    /// changes nothing.
    ///
    /// Follows Kafka's `GroupMetadataManager.classicGroupJoin`.
    pub(in crate::group) fn join(&mut self, call: CallId, mut request: JoinGroup, now: Now) -> Effects {
        let mut effects = Effects::default();
        drop_repeated(&mut request.protocols);
        match self.admit(&request) {
            Ok(Admission::New(id)) => self.add(call, id, request, now, &mut effects),
            Ok(Admission::Known(id)) => self.join_again(call, &id, request, now, &mut effects),
            Ok(Admission::Successor(of)) => self.replace(call, &of, request, now, &mut effects),
            Ok(Admission::Announced) => {
                let deadline = after(now.instant, request.session_timeout);
                self.pending.insert(request.fresh_id.clone(), deadline);
                self.arm(deadline);
                effects.joined(call, Err(Refusal::MemberIdRequired { member_id: request.fresh_id }));
            }
            Err(refusal) => {
                let is_full =
                    matches!(refusal, Refusal::GroupMaxSizeReached { .. } | Refusal::SubscriptionsTooLarge { .. });
                if let Some(id) = request.member_id.as_ref().filter(|_| is_full) {
                    self.turn_away(id, now, &mut effects);
                }
                effects.joined(call, Err(refusal));
            }
        }
        effects
    }

    /// Validates and classifies a `JoinGroup` request. The checks are in Kafka's order.
    fn admit(&self, request: &JoinGroup) -> Result<Admission, Refusal> {
        let (state, instance_id) = (self.state(), request.instance_id.as_deref());
        if state == ClassicState::Dead {
            return Err(Refusal::CoordinatorNotAvailable);
        }
        if !(self.config.session_timeout_min..=self.config.session_timeout_max).contains(&request.session_timeout) {
            return Err(Refusal::InvalidSessionTimeout);
        }
        let holder = instance_id.and_then(|instance_id| self.members.static_id(instance_id));
        if !self.has_room(request.member_id.as_deref().or(holder)) {
            return Err(Refusal::GroupMaxSizeReached { limit: self.config.size_max });
        }
        if !self.is_consistent(request) {
            return Err(Refusal::InconsistentGroupProtocol);
        }
        self.check_subscriptions(request.member_id.as_deref().or(holder), request)?;
        match (&request.member_id, instance_id, holder) {
            (None, Some(_), Some(holder)) => Ok(Admission::Successor(holder.to_owned())),
            (None, None, _) if request.requires_known_member_id => Ok(Admission::Announced),
            (None, ..) => Ok(Admission::New(request.fresh_id.clone())),
            // Only dynamic members can be pending: static members are never asked to rejoin with an id.
            (Some(id), None, _) if self.pending.contains_key(id) => Ok(Admission::New(id.clone())),
            (Some(id), ..) => self.members.check(id, instance_id).map(|()| Admission::Known(id.clone())),
        }
    }

    /// Returns whether `group.max.size` admits the member `id`, or a new member if `id` is `None`. During
    /// `PreparingRebalance`, only members that have joined count, so an oversized group keeps those that join first.
    fn has_room(&self, id: Option<&str>) -> bool {
        let (member, size_max) = (id.and_then(|id| self.members.get(id)), self.config.size_max);
        match self.state() {
            ClassicState::Empty | ClassicState::Dead => true,
            ClassicState::PreparingRebalance => {
                member.is_some_and(|member| member.joining.is_some()) || self.members.joining() < size_max
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                member.is_some() || self.members.len() < size_max
            }
        }
    }

    /// Fails if the group's metadata record would be too large with the subscription in `request`. `id` is the joining
    /// member, or `None` if it is new. Kafka detects this only after the assignment, and then no member gets any
    /// partitions.
    fn check_subscriptions(&self, id: Option<&str>, request: &JoinGroup) -> Result<(), Refusal> {
        let former = id.and_then(|id| self.members.get(id)).map_or(0, |member| subscription_len(&member.protocols));
        let own = subscription_len(&request.protocols);
        let (len, limit) = (self.members.subscriptions_len() - former + own, self.config.subscriptions_len_max);
        if own <= former || len <= limit { Ok(()) } else { Err(Refusal::SubscriptionsTooLarge { len, limit }) }
    }

    /// Returns whether the request has the group's protocol type and an assignor that all members support. Follows
    /// Kafka's `ClassicGroup.supportsProtocols`.
    fn is_consistent(&self, request: &JoinGroup) -> bool {
        if self.state() == ClassicState::Empty {
            return !request.protocol_type.is_empty() && !request.protocols.is_empty();
        }
        request.protocol_type == self.protocol_type && self.members.have_in_common(&request.protocols)
    }

    fn add(&mut self, call: CallId, id: String, request: JoinGroup, now: Now, effects: &mut Effects) {
        if self.members.is_empty() {
            self.protocol_type.clone_from(&request.protocol_type);
            self.leader = Some(id.clone());
        }
        if let Phase::PreparingRebalance { initial_wait: Some(initial_wait), .. } = &mut self.phase {
            initial_wait.has_grown = true;
        }
        self.pending.remove(&id);
        let member = Member::new(id.clone(), request, now.instant);
        self.arm(member.session_end);
        self.members.insert(member);
        self.members.park_join(&id, call);
        self.rebalance(now, effects);
    }

    /// Handles the `JoinGroup` request of an existing member. The leader of a stable group always triggers a rebalance,
    /// because it may have seen changes that the coordinator cannot. A follower with unchanged metadata has only lost
    /// its response, and gets it again. Follows Kafka's `GroupMetadataManager.classicGroupJoinExistingMember`.
    fn join_again(&mut self, call: CallId, id: &str, request: JoinGroup, now: Now, effects: &mut Effects) {
        let is_leader = self.leader.as_deref() == Some(id);
        let is_settled = match self.state() {
            ClassicState::CompletingRebalance => true,
            ClassicState::Stable => !is_leader,
            _ => false,
        };
        let member = self.members.get_mut(id).filter(|member| is_settled && member.protocols == request.protocols);
        if let Some(member) = member {
            let session_end = member.restart_session(now.instant);
            self.arm(session_end);
            return effects.joined(call, Ok(self.joined(id.to_owned())));
        }
        self.members.update(id, request);
        if let Some(before) = self.members.park_join(id, call) {
            // The new request supersedes the member's earlier one.
            effects.joined(before, Err(Refusal::RebalanceInProgress));
        }
        self.rebalance(now, effects);
    }

    /// Removes a member or pending member whose join was rejected because the group is full, for example because it
    /// rejoined too late after the size limit was lowered.
    fn turn_away(&mut self, id: &str, now: Now, effects: &mut Effects) {
        self.pending.remove(id);
        let size = self.members.len();
        self.remove(id, effects);
        self.get_on(size, now, effects);
    }
}

/// Removes assignors with duplicate names, keeping the first of each.
fn drop_repeated(protocols: &mut Vec<Protocol>) {
    let mut names = HashSet::new();
    protocols.retain(|protocol| names.insert(protocol.name.clone()));
}
