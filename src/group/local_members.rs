//! The registry of in-process members, and the schedule of their heartbeat checks.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use super::member::{MAX_HEARTBEAT_EARLINESS, MemberSharedWithCoordinator};
use crate::sync::{Arc, Weak};

/// The in-process members, indexed by member id and by the time of their next check.
#[derive(Debug, Default)]
pub(super) struct InProcessMembers {
    by_member: HashMap<String, Weak<MemberSharedWithCoordinator>>,
    /// The size of `by_member` at which the entries of dropped members are pruned.
    prune_threshold_len: usize,
    /// The scheduled checks, earliest first. Each member has at most one entry, whose time is also in its
    /// [`next_liveness_check`](MemberSharedWithCoordinator::next_liveness_check). The second part of the key is the address of the member's link.
    scheduled_liveness_checks: BTreeMap<(Instant, usize), Weak<MemberSharedWithCoordinator>>,
}

/// The minimum value of `prune_threshold_len`.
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

    /// Schedules a member's next check for `at`, replacing any earlier schedule.
    pub(super) fn schedule_liveness_check(&mut self, link: &Arc<MemberSharedWithCoordinator>, at: Instant) {
        let address = Arc::as_ptr(link).addr();
        if let Some(former) = link.next_liveness_check.lock().replace(at) {
            self.scheduled_liveness_checks.remove(&(former, address));
        }
        self.scheduled_liveness_checks.insert((at, address), Arc::downgrade(link));
    }

    /// Removes and returns the members whose check is due at `now`. If there are any, members that are due within
    /// [`MAX_HEARTBEAT_EARLINESS`] are included.
    pub(super) fn take_members_due_for_check(&mut self, now: Instant) -> Vec<Arc<MemberSharedWithCoordinator>> {
        if self.next_liveness_check_time().is_none_or(|next_check| now < next_check) {
            return Vec::new();
        }
        let later = self.scheduled_liveness_checks.split_off(&(now + MAX_HEARTBEAT_EARLINESS, usize::MAX));
        let due = std::mem::replace(&mut self.scheduled_liveness_checks, later);
        due.into_values()
            .filter_map(|link| link.upgrade())
            .inspect(|link| *link.next_liveness_check.lock() = None)
            .collect()
    }

    /// Returns the time of the earliest scheduled check.
    pub(super) fn next_liveness_check_time(&self) -> Option<Instant> {
        self.scheduled_liveness_checks.first_key_value().map(|((at, _), _)| *at)
    }
}
