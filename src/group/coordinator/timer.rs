//! What the coordinator does by the clock: heartbeats for members in this process, and what groups wait no longer for.

use std::time::Instant;

use super::Coordinator;
use crate::group::member::{Due, Link};
use crate::wait::Task;

impl Task for Coordinator {
    /// Heartbeats come before deadlines are judged: after a pause of the whole process no member is taken for dead that was
    /// only kept from beating.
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
    /// Does what is due at `now` for the members in this process.
    pub(super) fn beat(&self, now: Instant) {
        let due = self.links.lock().take_due(now);
        for link in due {
            if let Some(next) = self.look_after(&link, now) {
                self.links.lock().look_at(&link, next); // the timer asks for the next when it is done
            }
        }
    }

    /// Beats for a member that polls, and has one leave that does not. When to look again.
    fn look_after(&self, link: &Link, now: Instant) -> Option<Instant> {
        let (due, next) = link.take_due(now);
        let group = &link.settings.group;
        match due {
            Due::Nothing => {}
            Due::Heartbeat(member) => {
                if self.heartbeat(group, &member).is_err() {
                    link.want(); // it asks itself, and finds out why
                }
            }
            Due::Eviction(member) => {
                tracing::warn!(
                    group,
                    member = member.member_id,
                    "a consumer has not polled for max.poll.interval.ms and leaves its group: process less between two \
                     polls (max.poll.records) or allow more time"
                );
                // A static member stays until its session ends, as if its process had stopped.
                self.leave(group, &member, member.instance_id.is_some());
                link.want();
            }
        }
        next
    }
}
