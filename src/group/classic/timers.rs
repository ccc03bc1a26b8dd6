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
    /// While the process is suspended, no member can send heartbeats. After such a pause, the caller must deliver the
    /// overdue heartbeats before it calls this.
    pub(in crate::group) fn expire(&mut self, now: EventTime) -> GroupEffects {
        let mut effects = GroupEffects::default();
        if self.next_deadline.is_none_or(|deadline| now.instant < deadline) {
            return effects;
        }
        let (phase, size) = (self.phase, self.members.len());
        let is_due = phase.deadline().is_some_and(|deadline| deadline <= now.instant);
        self.pending_members.retain(|_, deadline| now.instant < *deadline);
        for id in self.expired_members(is_due, now.instant) {
            self.remove(&id, &mut effects);
        }
        self.rebalance_after_removal(size, now, &mut effects);
        if is_due && self.phase == phase && effects.record.is_none() {
            self.on_phase_timeout(now, &mut effects);
        }
        self.rearm();
        effects
    }

    /// Returns when to call [`expire`](Self::expire) next. This may be earlier than the first timer, but never later.
    pub(in crate::group) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Returns the ids of the members to remove because of a timeout.
    ///
    /// `is_due` means that the current rebalance phase has timed out. In that case, members that have not sent
    /// `SyncGroup` are removed too, and members with a waiting `JoinGroup` request are kept, because they are about to
    /// get their response.
    fn expired_members(&self, is_due: bool, now: Instant) -> Vec<String> {
        let expired_members = self.members.iter().filter(|member| {
            let is_session_expired = member.deadline().is_some_and(|deadline| deadline <= now);
            match self.phase {
                ClassicPhase::PreparingRebalance { .. } => {
                    is_session_expired && !(is_due && member.awaiting_join.is_some())
                }
                _ => is_session_expired || is_due && !member.has_synced,
            }
        });
        expired_members.map(|member| member.id.clone()).collect()
    }

    /// Handles the timeout of the current phase. The initial rebalance delay is extended instead if members are still
    /// joining. Follows Kafka's `GroupMetadataManager.tryCompleteInitialRebalanceElseSchedule`.
    fn on_phase_timeout(&mut self, now: EventTime, effects: &mut GroupEffects) {
        match &mut self.phase {
            ClassicPhase::PreparingRebalance {
                join_deadline,
                initial_delay: Some(InitialRebalanceDelay { limit, has_grown: has_grown @ true }),
            } if now.instant < *limit => {
                *has_grown = false;
                *join_deadline = deadline_after(now.instant, self.config.initial_rebalance_delay).min(*limit);
            }
            ClassicPhase::PreparingRebalance { .. } => self.complete_join(now, effects),
            ClassicPhase::Stable { sync_deadline } => *sync_deadline = None,
            // In `CompletingRebalance`, the caller has already removed the members that did not sync, including the
            // leader.
            ClassicPhase::CompletingRebalance { .. } | ClassicPhase::Empty | ClassicPhase::Dead => {}
        }
    }

    /// Lowers `next_deadline` to cover a timer that was just started.
    pub(super) fn arm(&mut self, deadline: Instant) {
        self.next_deadline = Some(self.next_deadline.map_or(deadline, |next| next.min(deadline)));
    }

    /// Recomputes `next_deadline` from all timers, after some have been cancelled or postponed.
    pub(super) fn rearm(&mut self) {
        self.next_deadline = self.first_deadline();
    }

    /// Returns the exact earliest deadline of all timers.
    pub(super) fn first_deadline(&self) -> Option<Instant> {
        let sessions = self.members.iter().filter_map(ClassicGroupMember::deadline);
        sessions.chain(self.pending_members.values().copied()).chain(self.phase.deadline()).min()
    }
}

/// Returns `now + wait`, with `wait` capped at `i32::MAX` milliseconds (24 days) as in Kafka's configuration.
pub(super) fn deadline_after(now: Instant, wait: Duration) -> Instant {
    now + wait.min(Duration::from_millis(i32::MAX as u64))
}
