//! The rebalance of a classic group, from one generation to the next.

use std::time::Duration;

use super::effects::GroupEffects;
use super::group::ClassicGroup;
use super::member::ClassicGroupMember;
use super::phase::{ClassicPhase, InitialRebalanceDelay};
use super::timers::deadline_after;
use crate::group::GroupState;
use crate::group::event::{EventTime, GroupError, JoinGroupResponse, JoinedMember};

impl ClassicGroup {
    /// Starts or advances a rebalance after members or pending members were removed. `size_before_removal` is the number of members
    /// before the removal.
    pub(super) fn rebalance_after_removal(
        &mut self,
        size_before_removal: usize,
        now: EventTime,
        effects: &mut GroupEffects,
    ) {
        match self.state() {
            GroupState::PreparingRebalance => self.rebalance(now, effects),
            GroupState::CompletingRebalance | GroupState::Stable if self.members.len() < size_before_removal => {
                self.rebalance(now, effects);
            }
            _ => {}
        }
    }

    /// Starts a rebalance unless one is being prepared, and completes its join phase if all members have joined.
    pub(super) fn rebalance(&mut self, now: EventTime, effects: &mut GroupEffects) {
        let is_new = self.state() != GroupState::PreparingRebalance;
        if is_new {
            self.prepare_rebalance(now, effects);
        }
        // If the join timeout is zero, end the join phase right now instead of waiting for the timer.
        let is_expired = is_new && self.phase.deadline() == Some(now.instant);
        if is_expired || self.have_all_members_joined() {
            self.complete_join(now, effects);
        }
    }

    /// Enters `PreparingRebalance`, so that all members must rejoin. Follows Kafka's
    /// `GroupMetadataManager.prepareRebalance`.
    pub(super) fn prepare_rebalance(&mut self, now: EventTime, effects: &mut GroupEffects) {
        self.complete_awaiting_sync_requests(now, effects, &|_| Err(GroupError::RebalanceInProgress));
        let absent = self.members.iter().filter(|member| member.awaiting_join.is_none());
        effects.notified.extend(absent.map(|member| member.id.clone()));
        let rebalance_timeout = self.rebalance_timeout();
        let (wait, initial_wait) = match self.phase {
            ClassicPhase::Empty => {
                let delay = self.config.initial_rebalance_delay;
                let limit = deadline_after(now.instant, delay.max(rebalance_timeout));
                (delay, Some(InitialRebalanceDelay { latest_deadline: limit, has_new_member_joined: false }))
            }
            _ => (rebalance_timeout, None),
        };
        self.phase = ClassicPhase::PreparingRebalance {
            join_deadline: deadline_after(now.instant, wait),
            initial_delay: initial_wait,
        };
        self.state_timestamp = Some(now.timestamp);
        self.recompute_next_deadline();
    }

    /// Returns whether all members, including those that were only issued an id so far, have sent `JoinGroup`. Always
    /// false during the initial rebalance delay, because more members may still arrive.
    fn have_all_members_joined(&self) -> bool {
        let is_new = matches!(self.phase, ClassicPhase::PreparingRebalance { initial_delay: Some(_), .. });
        !is_new && self.members.awaiting_join_count() == self.members.len() && self.pending_members.is_empty()
    }

    /// Ends the join phase, and removes the dynamic members that have not joined. Follows Kafka's
    /// `GroupMetadataManager.completeClassicGroupJoin`.
    pub(super) fn complete_join(&mut self, now: EventTime, effects: &mut GroupEffects) {
        let late = self.members.iter().filter(|member| member.awaiting_join.is_none() && member.instance_id.is_none());
        for id in late.map(|member| member.id.clone()).collect::<Vec<_>>() {
            self.remove_member(&id, effects);
        }
        if self.members.is_empty() {
            effects.record = Some(self.empty_group_record(now));
        } else if let Some(leader) = self.elect_leader() {
            self.start_generation(leader, now, effects);
        } else {
            // Only static members are left, and none of them has rejoined. Static members stay in the group until their
            // sessions expire, so wait for another rebalance timeout.
            let join_deadline = now.instant + self.rebalance_timeout();
            self.phase = ClassicPhase::PreparingRebalance { join_deadline, initial_delay: None };
            self.recompute_next_deadline();
        }
    }

    /// Returns the current leader if it has joined, or else the first member that has.
    fn elect_leader(&self) -> Option<String> {
        let has_joined = |member: &&ClassicGroupMember| member.awaiting_join.is_some();
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader)).filter(has_joined);
        leader.or_else(|| self.members.iter().find(has_joined)).map(|member| member.id.clone())
    }

    fn start_generation(&mut self, leader: String, now: EventTime, effects: &mut GroupEffects) {
        self.generation = self.next_generation();
        self.protocol = self.members.choose_protocol(&leader);
        self.leader = Some(leader);
        self.phase = ClassicPhase::CompletingRebalance { sync_deadline: now.instant + self.rebalance_timeout() };
        self.state_timestamp = Some(now.timestamp);
        for member in self.members.iter_mut() {
            member.assignment.clear();
            member.has_synced = false;
            member.is_new = false;
            member.restart_session(now.instant);
        }
        for (id, request_id) in self.members.take_awaiting_joins() {
            effects.respond_to_join(request_id, Ok(self.join_response(id)));
        }
        self.recompute_next_deadline();
    }

    /// Builds a member's `JoinGroup` response for the current generation. Only the leader gets the member list.
    pub(super) fn join_response(&self, member_id: String) -> JoinGroupResponse {
        let is_leader = self.leader.as_ref() == Some(&member_id);
        let members = self.members.iter().map(|member| JoinedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(self.protocol.as_deref()).to_vec(),
        });
        JoinGroupResponse {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            members: if is_leader { members.collect() } else { vec![] },
            skip_assignment: false,
            member_id,
        }
    }

    /// Completes every waiting `SyncGroup` request with the result of `respond`, and restarts those members' sessions.
    pub(super) fn complete_awaiting_sync_requests(
        &mut self,
        now: EventTime,
        effects: &mut GroupEffects,
        respond: &dyn Fn(&ClassicGroupMember) -> Result<Vec<u8>, GroupError>,
    ) {
        for member in self.members.iter_mut() {
            if let Some(request_id) = member.awaiting_sync.take() {
                effects.respond_to_sync(request_id, respond(member));
                member.restart_session(now.instant);
            }
        }
    }

    /// Returns the next generation id. After `i32::MAX` it wraps to 1 and not to a negative number, because a negative
    /// generation in an offset commit means that the sender is not a member.
    pub(super) fn next_generation(&self) -> i32 {
        if (0..i32::MAX).contains(&self.generation) { self.generation + 1 } else { 1 }
    }

    /// Returns the longest rebalance timeout of any member. It limits both the join phase and the sync phase.
    fn rebalance_timeout(&self) -> Duration {
        self.members.iter().map(|member| member.rebalance_timeout).max().unwrap_or(Duration::ZERO)
    }
}
