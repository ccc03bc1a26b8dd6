//! The rebalance of a classic group, from one generation to the next.

use std::time::Duration;

use super::effects::Effects;
use super::group::ClassicGroup;
use super::member::Member;
use super::phase::{ClassicState, InitialWait, Phase};
use super::timers::after;
use crate::group::event::{Joined, JoinedMember, Now, Refusal};

impl ClassicGroup {
    /// Starts or advances a rebalance after members or pending members were removed. `size` is the number of members
    /// before the removal.
    pub(super) fn get_on(&mut self, size: usize, now: Now, effects: &mut Effects) {
        match self.state() {
            ClassicState::PreparingRebalance => self.rebalance(now, effects),
            ClassicState::CompletingRebalance | ClassicState::Stable if self.members.len() < size => {
                self.rebalance(now, effects);
            }
            _ => {}
        }
    }

    /// Starts a rebalance unless one is being prepared, and completes its join phase if all members have joined.
    pub(super) fn rebalance(&mut self, now: Now, effects: &mut Effects) {
        let is_new = self.state() != ClassicState::PreparingRebalance;
        if is_new {
            self.prepare(now, effects);
        }
        // A join timeout of zero must complete here, without waiting for the next timer run.
        let is_over = is_new && self.phase.deadline() == Some(now.instant);
        if is_over || self.has_everybody_joined() {
            self.complete_join(now, effects);
        }
    }

    /// Enters `PreparingRebalance`, so that all members must rejoin. Follows Kafka's
    /// `GroupMetadataManager.prepareRebalance`.
    pub(super) fn prepare(&mut self, now: Now, effects: &mut Effects) {
        self.answer_syncs(now, effects, |_| Err(Refusal::RebalanceInProgress));
        let absent = self.members.iter().filter(|member| member.joining.is_none());
        effects.notified.extend(absent.map(|member| member.id.clone()));
        let rebalance_timeout = self.rebalance_timeout();
        let (wait, initial_wait) = match self.phase {
            Phase::Empty => {
                let delay = self.config.initial_rebalance_delay;
                let limit = after(now.instant, delay.max(rebalance_timeout));
                (delay, Some(InitialWait { limit, has_grown: false }))
            }
            _ => (rebalance_timeout, None),
        };
        self.phase = Phase::PreparingRebalance { join_deadline: after(now.instant, wait), initial_wait };
        self.since = Some(now.timestamp);
        self.rearm();
    }

    /// Returns whether all members and pending members have joined. Always false during the initial rebalance delay,
    /// which waits for unknown members.
    fn has_everybody_joined(&self) -> bool {
        let is_new = matches!(self.phase, Phase::PreparingRebalance { initial_wait: Some(_), .. });
        !is_new && self.members.joining() == self.members.len() && self.pending.is_empty()
    }

    /// Ends the join phase, and removes the dynamic members that have not joined. Follows Kafka's
    /// `GroupMetadataManager.completeClassicGroupJoin`.
    pub(super) fn complete_join(&mut self, now: Now, effects: &mut Effects) {
        let late = self.members.iter().filter(|member| member.joining.is_none() && member.instance_id.is_none());
        for id in late.map(|member| member.id.clone()).collect::<Vec<_>>() {
            self.remove(&id, effects);
        }
        if self.members.is_empty() {
            effects.record = Some(self.emptied(now));
        } else if let Some(leader) = self.elect_leader() {
            self.begin_generation(leader, now, effects);
        } else {
            // Only static members are left, and none has joined. They stay until their sessions expire, so keep
            // waiting.
            let join_deadline = now.instant + self.rebalance_timeout();
            self.phase = Phase::PreparingRebalance { join_deadline, initial_wait: None };
            self.rearm();
        }
    }

    /// Returns the current leader if it has joined, or else the first member that has.
    fn elect_leader(&self) -> Option<String> {
        let has_joined = |member: &&Member| member.joining.is_some();
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader)).filter(has_joined);
        leader.or_else(|| self.members.iter().find(has_joined)).map(|member| member.id.clone())
    }

    fn begin_generation(&mut self, leader: String, now: Now, effects: &mut Effects) {
        self.generation = self.next_generation();
        self.protocol = self.members.choose_protocol(&leader);
        self.leader = Some(leader);
        self.phase = Phase::CompletingRebalance { sync_deadline: now.instant + self.rebalance_timeout() };
        self.since = Some(now.timestamp);
        for member in self.members.iter_mut() {
            member.assignment.clear();
            member.has_synced = false;
            member.is_new = false;
            member.restart_session(now.instant);
        }
        for (id, call) in self.members.take_joins() {
            effects.joined(call, Ok(self.joined(id)));
        }
        self.rearm();
    }

    /// Builds a member's `JoinGroup` response for the current generation. Only the leader gets the member list.
    pub(super) fn joined(&self, member_id: String) -> Joined {
        let is_leader = self.leader.as_ref() == Some(&member_id);
        Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            members: if is_leader {
                self.members.iter().map(|member| self.introduce(member)).collect()
            } else {
                vec![]
            },
            skip_assignment: false,
            member_id,
        }
    }

    fn introduce(&self, member: &Member) -> JoinedMember {
        JoinedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(self.protocol.as_deref()).to_vec(),
        }
    }

    /// Completes every waiting `SyncGroup` request with the result of `respond`, and restarts those members' sessions.
    pub(super) fn answer_syncs(
        &mut self,
        now: Now,
        effects: &mut Effects,
        answer: impl Fn(&Member) -> Result<Vec<u8>, Refusal>,
    ) {
        for member in self.members.iter_mut() {
            if let Some(call) = member.syncing.take() {
                effects.synced(call, answer(member));
                member.restart_session(now.instant);
            }
        }
    }

    /// Returns the next generation id. It wraps to 1, because a negative generation in a commit means "not a member".
    pub(super) fn next_generation(&self) -> i32 {
        if (0..i32::MAX).contains(&self.generation) { self.generation + 1 } else { 1 }
    }

    /// Returns the longest rebalance timeout of any member. It limits both the join phase and the sync phase.
    fn rebalance_timeout(&self) -> Duration {
        self.members.iter().map(|member| member.rebalance_timeout).max().unwrap_or(Duration::ZERO)
    }
}
