//! The timers of a classic group: session, join and sync timeouts.

use std::time::{Duration, Instant};

use super::effects::GroupEffects;
use super::group::ClassicGroup;
use super::member::ClassicGroupMember;
use super::phase::{ClassicPhase, InitialRebalanceDelay};
use crate::group::event::EventTime;

impl ClassicGroup {
    /// Runs the timers that are due: removes members whose sessions have expired, and ends a join or sync phase that
    /// has timed out.
    ///
    /// While the process is suspended, no member can send heartbeats. When it resumes, the caller must process the
    /// overdue heartbeats before it calls this function, or live members would be removed.
    pub(in crate::group) fn run_due_timers(&mut self, now: EventTime) -> GroupEffects {
        let mut effects = GroupEffects::default();
        if self.next_deadline.is_none_or(|deadline| now.instant < deadline) {
            return effects;
        }
        let (phase, size) = (self.phase, self.members.len());
        let is_due = phase.deadline().is_some_and(|deadline| deadline <= now.instant);
        self.pending_members.retain(|_, deadline| now.instant < *deadline);
        for id in self.expired_members(is_due, now.instant) {
            self.remove_member(&id, &mut effects);
        }
        self.rebalance_after_removal(size, now, &mut effects);
        if is_due && self.phase == phase && effects.record.is_none() {
            self.on_phase_timeout(now, &mut effects);
        }
        self.recompute_next_deadline();
        effects
    }

    /// Returns when to call `run_due_timers` next. This may be earlier than the group's first timeout, but never later.
    pub(in crate::group) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Returns the ids of the members to remove because of a timeout.
    ///
    /// `has_phase_timed_out` means that the current rebalance phase has timed out. In that case, members that have not sent
    /// `SyncGroup` are removed too, and members with a waiting `JoinGroup` request are kept, because they are about to
    /// get their response.
    fn expired_members(&self, has_phase_timed_out: bool, now: Instant) -> Vec<String> {
        let expired = self.members.iter().filter(|member| {
            let is_session_expired = member.active_session_deadline().is_some_and(|deadline| deadline <= now);
            match self.phase {
                ClassicPhase::PreparingRebalance { .. } => {
                    is_session_expired && !(has_phase_timed_out && member.awaiting_join.is_some())
                }
                _ => is_session_expired || has_phase_timed_out && !member.has_synced,
            }
        });
        expired.map(|member| member.id.clone()).collect()
    }

    /// Handles the timeout of the current phase. The initial rebalance delay is extended instead if members are still
    /// joining. Follows Kafka's `GroupMetadataManager.tryCompleteInitialRebalanceElseSchedule`.
    fn on_phase_timeout(&mut self, now: EventTime, effects: &mut GroupEffects) {
        match &mut self.phase {
            ClassicPhase::PreparingRebalance {
                join_deadline,
                initial_delay:
                    Some(InitialRebalanceDelay { latest_deadline: limit, has_new_member_joined: has_grown @ true }),
            } if now.instant < *limit => {
                *has_grown = false;
                *join_deadline = deadline_after(now.instant, self.config.initial_rebalance_delay).min(*limit);
            }
            ClassicPhase::PreparingRebalance { .. } => self.complete_join(now, effects),
            ClassicPhase::Stable { sync_deadline } => *sync_deadline = None,
            // Nothing is left to do for a timeout in `CompletingRebalance`. The caller has already removed the members
            // that did not send `SyncGroup`, including the leader.
            ClassicPhase::CompletingRebalance { .. } | ClassicPhase::Empty | ClassicPhase::Dead => {}
        }
    }

    /// Moves `next_deadline` to `deadline` if that is earlier. Called whenever a timer is started.
    pub(super) fn lower_next_deadline_to(&mut self, deadline: Instant) {
        self.next_deadline = Some(self.next_deadline.map_or(deadline, |next| next.min(deadline)));
    }

    /// Recomputes `next_deadline` from all timers, after some have been cancelled or postponed.
    pub(super) fn recompute_next_deadline(&mut self) {
        self.next_deadline = self.earliest_timer_deadline();
    }

    /// Returns the exact earliest deadline of all timers.
    pub(super) fn earliest_timer_deadline(&self) -> Option<Instant> {
        let sessions = self.members.iter().filter_map(ClassicGroupMember::active_session_deadline);
        sessions.chain(self.pending_members.values().copied()).chain(self.phase.deadline()).min()
    }
}

/// Returns `now + wait`, with `wait` capped at `i32::MAX` milliseconds (24 days) as in Kafka's configuration.
pub(super) fn deadline_after(now: Instant, wait: Duration) -> Instant {
    now + wait.min(Duration::from_millis(i32::MAX as u64))
}
