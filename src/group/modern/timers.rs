//! The session and rebalance timers of the members of a KIP-848 group.

use std::time::{Duration, Instant};

use super::group_records::PersistedGroupState;
use crate::collections::HashMap;
use crate::group::record::{ConsumerGroupRecord, MemberState};

/// For each member, the time of its last heartbeat and the start of its pending revocation. These times are not stored,
/// so all timers start again after a restart.
#[derive(Debug, Default)]
pub(super) struct SessionTimers {
    members: HashMap<String, MemberTimer>,
}

#[derive(Debug)]
struct MemberTimer {
    last_heartbeat: Instant,
    /// Whether the member is known to be dead, so that its session expires immediately.
    is_known_dead: bool,
    /// The time at which the member was asked to revoke partitions that it still owns.
    revoking_since: Option<Instant>,
}

impl SessionTimers {
    /// Restarts a member's session timer.
    pub(super) fn restart_session_timer(&mut self, member_id: &str, now: Instant) {
        if let Some(timer) = self.members.get_mut(member_id) {
            timer.last_heartbeat = now;
        }
    }

    /// Restarts all timers. The sessions of members for which `is_member_dead` returns true expire immediately.
    pub(super) fn restart(&mut self, now: Instant, is_member_dead: impl Fn(&str) -> bool) {
        for (member_id, timer) in &mut self.members {
            let revoking_since = timer.revoking_since.map(|_| now);
            *timer = MemberTimer { last_heartbeat: now, is_known_dead: is_member_dead(member_id), revoking_since };
        }
    }

    /// Starts or stops the timers that `record` affects.
    pub(super) fn apply(&mut self, record: &ConsumerGroupRecord, now: Instant) {
        match record {
            ConsumerGroupRecord::Member { member_id, member: None } => _ = self.members.remove(member_id),
            ConsumerGroupRecord::Member { member_id, member: Some(_) } => _ = self.timer(member_id, now),
            ConsumerGroupRecord::Assignment { member_id, assignment: Some(assignment) } => {
                let is_revoking = assignment.state == MemberState::UnrevokedPartitions && assignment.epoch.is_some();
                self.timer(member_id, now).revoking_since = is_revoking.then_some(now);
            }
            _ => {}
        }
    }

    fn timer(&mut self, member_id: &str, now: Instant) -> &mut MemberTimer {
        let timer = MemberTimer { last_heartbeat: now, is_known_dead: false, revoking_since: None };
        self.members.entry(member_id.to_owned()).or_insert(timer)
    }

    /// Returns each member's deadline: the earlier of its session timeout and its rebalance timeout.
    pub(super) fn deadlines<'t>(
        &'t self,
        group: &'t PersistedGroupState,
        session_timeout: Duration,
    ) -> impl Iterator<Item = (&'t str, Instant)> {
        self.members.iter().map(move |(member_id, timer)| {
            let session_end = timer.last_heartbeat + if timer.is_known_dead { Duration::ZERO } else { session_timeout };
            let revocation_end = timer.revoking_since.map(|since| since + group.rebalance_timeout(member_id));
            (&**member_id, revocation_end.map_or(session_end, |end| end.min(session_end)))
        })
    }
}
