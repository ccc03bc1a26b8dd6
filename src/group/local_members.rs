//! The registry of in-process members, and the schedule of their heartbeat checks.

use std::time::Instant;

use super::member::{MAX_HEARTBEAT_EARLINESS, MemberSharedWithCoordinator};
use crate::collections::{HashMap, SortedMap};
use crate::sync::{Arc, Weak};

/// The group members that run in this process, indexed by member id and by the time at which their next heartbeat or
/// poll timeout is due.
#[derive(Debug, Default)]
pub(super) struct InProcessMembers {
    by_member: HashMap<String, Weak<MemberSharedWithCoordinator>>,
    /// The size of `by_member` at which the entries of dropped members are pruned.
    prune_threshold_len: usize,
    /// The members, ordered by the time at which their next heartbeat or poll timeout is due. The `usize` is a
    /// sequence number, which makes the key unique. Each member has at most one entry, and its
    /// `next_liveness_check` field holds its key.
    scheduled_liveness_checks: SortedMap<(Instant, usize), Weak<MemberSharedWithCoordinator>>,
    checks_scheduled: usize,
}

/// Entries of dropped members are not pruned from `InProcessMembers` until it has at least this many entries.
const MIN_MEMBERS_BEFORE_PRUNING: usize = 64;

impl InProcessMembers {
    pub(super) fn insert(&mut self, member_id: String, link: &Arc<MemberSharedWithCoordinator>) {
        if self.prune_threshold_len <= self.by_member.len() {
            self.by_member.retain(|_, link| link.strong_count() > 0);
            self.prune_threshold_len = MIN_MEMBERS_BEFORE_PRUNING.max(2 * self.by_member.len());
        }
        self.by_member.insert(member_id, Arc::downgrade(link));
    }

    pub(super) fn remove(&mut self, member_id: &str) {
        self.by_member.remove(member_id);
    }

    pub(super) fn get(&self, member_id: &str) -> Option<Arc<MemberSharedWithCoordinator>> {
        self.by_member.get(member_id)?.upgrade()
    }

    /// Schedules the member's next heartbeat or poll timeout check for `at`, replacing the one that was scheduled
    /// before.
    pub(super) fn schedule_liveness_check(&mut self, link: &Arc<MemberSharedWithCoordinator>, at: Instant) {
        self.checks_scheduled += 1;
        let key = (at, self.checks_scheduled);
        if let Some(former) = link.next_liveness_check.lock().replace(key) {
            self.scheduled_liveness_checks.remove(&former);
        }
        self.scheduled_liveness_checks.insert(key, Arc::downgrade(link));
    }

    /// Unschedules and returns the members whose heartbeat or poll timeout is due at `now`. If there are any, the
    /// members that are due within the next `MAX_HEARTBEAT_EARLINESS` are returned too, so that heartbeats are batched.
    pub(super) fn take_members_due_for_check(&mut self, now: Instant) -> Vec<Arc<MemberSharedWithCoordinator>> {
        if self.next_liveness_check_time().is_none_or(|next_check| now < next_check) {
            return Vec::new();
        }
        let latest = now + MAX_HEARTBEAT_EARLINESS;
        std::iter::from_fn(|| self.scheduled_liveness_checks.pop_first_if(|(time, _)| *time <= latest))
            .filter_map(|(_, link)| link.upgrade())
            .inspect(|link| *link.next_liveness_check.lock() = None)
            .collect()
    }

    /// Returns the earliest time at which a member's heartbeat or poll timeout is due.
    pub(super) fn next_liveness_check_time(&self) -> Option<Instant> {
        self.scheduled_liveness_checks.first_key_value().map(|((at, _), _)| *at)
    }
}
