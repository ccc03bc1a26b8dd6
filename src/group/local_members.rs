//! The registry of in-process members, and the schedule of their heartbeat checks.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use super::member::{HEARTBEAT_SLACK, MemberLink};
use crate::sync::{Arc, Weak};

/// The in-process members, indexed by member id and by the time of their next check.
#[derive(Debug, Default)]
pub(super) struct LocalMembers {
    by_member: HashMap<String, Weak<MemberLink>>,
    /// The size of `by_member` at which the entries of dropped members are pruned.
    prune_at: usize,
    /// The scheduled checks, earliest first. Each member has at most one entry, whose time is also in its
    /// [`next_check`](MemberLink::next_check). The second part of the key is the address of the member's link.
    checks: BTreeMap<(Instant, usize), Weak<MemberLink>>,
}

/// The minimum value of `prune_at`.
const PRUNE_MIN: usize = 64;

impl LocalMembers {
    pub(super) fn insert(&mut self, member_id: String, link: &Arc<MemberLink>) {
        if self.prune_at <= self.by_member.len() {
            self.by_member.retain(|_, link| link.strong_count() > 0);
            self.prune_at = PRUNE_MIN.max(2 * self.by_member.len());
        }
        self.by_member.insert(member_id, Arc::downgrade(link));
    }

    pub(super) fn remove(&mut self, member_id: &str) {
        self.by_member.remove(member_id);
    }

    pub(super) fn get(&self, member_id: &str) -> Option<Arc<MemberLink>> {
        self.by_member.get(member_id)?.upgrade()
    }

    /// Schedules a member's next check for `at`, replacing any earlier schedule.
    pub(super) fn schedule_check(&mut self, link: &Arc<MemberLink>, at: Instant) {
        let address = Arc::as_ptr(link).addr();
        if let Some(former) = link.next_check.lock().replace(at) {
            self.checks.remove(&(former, address));
        }
        self.checks.insert((at, address), Arc::downgrade(link));
    }

    /// Removes and returns the members whose check is due at `now`. If there are any, members that are due within
    /// [`HEARTBEAT_SLACK`] are included.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Arc<MemberLink>> {
        if self.next_check().is_none_or(|next_check| now < next_check) {
            return Vec::new();
        }
        let later = self.checks.split_off(&(now + HEARTBEAT_SLACK, usize::MAX));
        let due = std::mem::replace(&mut self.checks, later);
        due.into_values().filter_map(|link| link.upgrade()).inspect(|link| *link.next_check.lock() = None).collect()
    }

    /// Returns the time of the earliest scheduled check.
    pub(super) fn next_check(&self) -> Option<Instant> {
        self.checks.first_key_value().map(|((at, _), _)| *at)
    }
}
