//! The coordinator's timer task: heartbeats on behalf of in-process members, and group timeouts.

use std::time::Instant;

use super::GroupCoordinator;
use crate::group::member::{MemberSharedWithCoordinator, MemberTimerAction};
use crate::wait::TimerTask;

impl TimerTask for GroupCoordinator {
    /// Sends the due heartbeats of in-process members, and then handles expired group timeouts. In this order,
    /// suspending the whole process does not expire members that had no chance to send a heartbeat.
    fn run(&self, now: Instant) -> Option<Instant> {
        self.create_requested_partitions();
        self.check_liveness_of_local_members(now);
        self.expire_members(now);
        let next = self.state().machine.next_deadline();
        let next_check = self.in_process_members.lock().next_liveness_check_time(); // with no other lock held
        next.into_iter().chain(next_check).min()
    }
}

impl GroupCoordinator {
    /// Sends the due heartbeats of in-process members, and evicts those that have exceeded `max.poll.interval.ms`.
    pub(super) fn check_liveness_of_local_members(&self, now: Instant) {
        let due = self.in_process_members.lock().take_members_due_for_check(now);
        for link in due {
            if let Some(next) = self.heartbeat_or_evict_local_member(&link, now) {
                self.in_process_members.lock().schedule_liveness_check(&link, next); // no wake-up is needed: `run` returns the next deadline
            }
        }
    }

    /// Sends a heartbeat for an in-process member that is still polling, or removes one that has exceeded
    /// `max.poll.interval.ms`. Returns when to call this function for the member again.
    fn heartbeat_or_evict_local_member(&self, link: &MemberSharedWithCoordinator, now: Instant) -> Option<Instant> {
        let (due, next) = link.take_due_timer_action(now);
        let group = &link.settings.group;
        match due {
            MemberTimerAction::Nothing => {}
            MemberTimerAction::Heartbeat(member) => {
                if self.heartbeat(group, &member).is_err() {
                    link.notify(); // the member repeats the heartbeat itself and handles the error
                }
            }
            MemberTimerAction::Eviction(member) => {
                tracing::warn!(
                    group,
                    member = member.member_id,
                    "a consumer has not polled for max.poll.interval.ms and leaves its group: lower \
                     max.poll.records or raise max.poll.interval.ms"
                );
                // A static member stays until its session expires, as if its process had stopped.
                self.leave(group, &member, member.instance_id.is_some());
                link.notify();
            }
        }
        next
    }
}
