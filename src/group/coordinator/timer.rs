//! The coordinator's timer task: heartbeats on behalf of in-process members, and group timeouts.

use std::time::Instant;

use super::Coordinator;
use crate::group::member::{Due, Link};
use crate::wait::Task;

impl Task for Coordinator {
    /// Runs everything that is due. Heartbeats are sent before timeouts are checked, so that a pause of the whole
    /// process does not expire members that had no chance to send one.
    fn run(&self, now: Instant) -> Option<Instant> {
        self.make_what_is_awaited();
        self.beat(now);
        self.expire_members(now);
        let next = self.state().machine.next_deadline();
        let next_look = self.links.lock().next(); // with no other lock held
        next.into_iter().chain(next_look).min()
    }
}

impl Coordinator {
    /// Sends the due heartbeats of in-process members, and evicts those that have exceeded `max.poll.interval.ms`.
    pub(super) fn beat(&self, now: Instant) {
        let due = self.links.lock().take_due(now);
        for link in due {
            if let Some(next) = self.look_after(&link, now) {
                self.links.lock().look_at(&link, next); // no wake-up is needed: `run` returns the next deadline
            }
        }
    }

    /// Sends a heartbeat for a member that is still polling, or removes a member that is not. Returns the time of the
    /// next check.
    fn look_after(&self, link: &Link, now: Instant) -> Option<Instant> {
        let (due, next) = link.take_due(now);
        let group = &link.settings.group;
        match due {
            Due::Nothing => {}
            Due::Heartbeat(member) => {
                if self.heartbeat(group, &member).is_err() {
                    link.want(); // the member repeats the heartbeat itself and handles the error
                }
            }
            Due::Eviction(member) => {
                tracing::warn!(
                    group,
                    member = member.member_id,
                    "a consumer has not polled for max.poll.interval.ms and leaves its group: lower \
                     max.poll.records or raise max.poll.interval.ms"
                );
                // A static member stays until its session expires, as if its process had stopped.
                self.leave(group, &member, member.instance_id.is_some());
                link.want();
            }
        }
        next
    }
}
