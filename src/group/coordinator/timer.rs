//! The coordinator's timer task: heartbeats on behalf of in-process members, and group timeouts.

use std::time::Instant;

use super::GroupCoordinator;
use crate::group::member::{MemberSharedWithCoordinator, MemberTimerAction};
use crate::wait::TimerTask;

impl TimerTask for GroupCoordinator {
    /// Sends the due heartbeats of in-process members, and then handles expired group timeouts. In this order,
    /// suspending the whole process does not expire members that had no chance to send a heartbeat.
    fn run(&self, now: Instant) -> Option<Instant> {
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

#[cfg(feature = "simulation")]
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::clock::Clock;
    use crate::config::{BrokerConfig, ConsumerConfig, GroupProtocol, TopicConfig};
    use crate::simulation::{Background, Fault, OperationKind, SimulatedDisk};
    use crate::wait::TimerTask;

    #[test]
    fn timer_waits_before_it_retries_a_failed_expiry() {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = disk.open_broker(dir.path(), BrokerConfig::new().offsets_topic_num_partitions(1)).unwrap();
        let config = ConsumerConfig::new().group_id("g").group_protocol(GroupProtocol::Consumer);
        let mut consumer = broker.consumer(config).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        consumer.poll(Duration::ZERO).unwrap();
        Background::of(&broker).stop_heartbeats(&consumer);
        broker.create_topic("t", 1, TopicConfig::new()).unwrap(); // the group has more to write than the expiry
        disk.fail(Fault::of(OperationKind::Write).for_ever());
        disk.clock().advance(Duration::from_secs(60));
        let now = disk.clock().instant();
        let next = broker.engine().coordinator.run(now);
        assert_eq!(broker.group("g").unwrap().members.len(), 1);
        assert!(next.is_some_and(|next| now < next), "{next:?} at {now:?}");
    }
}
