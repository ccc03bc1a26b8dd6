//! The registry of in-process members, and the schedule of their heartbeat checks.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use super::member::{EARLY_MAX, Link};
use crate::sync::{Arc, Weak};

/// The in-process members, indexed by member id and by the time of their next check.
#[derive(Debug, Default)]
pub(super) struct Links {
    by_member: HashMap<String, Weak<Link>>,
    /// The size of `by_member` at which the entries of dropped members are pruned.
    prune_at: usize,
    /// The scheduled checks, earliest first. Each member has at most one entry, whose time is also in its
    /// [`look_at`](Link::look_at). The second part of the key is the address of the member's link.
    looks: BTreeMap<(Instant, usize), Weak<Link>>,
}

/// The minimum value of `prune_at`.
const PRUNE_MIN: usize = 64;

impl Links {
    pub(super) fn insert(&mut self, member_id: String, link: &Arc<Link>) {
        if self.prune_at <= self.by_member.len() {
            self.by_member.retain(|_, link| link.strong_count() > 0);
            self.prune_at = PRUNE_MIN.max(2 * self.by_member.len());
        }
        self.by_member.insert(member_id, Arc::downgrade(link));
    }

    pub(super) fn remove(&mut self, member_id: &str) {
        self.by_member.remove(member_id);
    }

    pub(super) fn get(&self, member_id: &str) -> Option<Arc<Link>> {
        self.by_member.get(member_id)?.upgrade()
    }

    /// Schedules a member's next check for `at`, replacing any earlier schedule.
    pub(super) fn look_at(&mut self, link: &Arc<Link>, at: Instant) {
        let address = Arc::as_ptr(link).addr();
        if let Some(former) = link.look_at.lock().replace(at) {
            self.looks.remove(&(former, address));
        }
        self.looks.insert((at, address), Arc::downgrade(link));
    }

    /// Removes and returns the members whose check is due at `now`. If there are any, members that are due within
    /// [`EARLY_MAX`] are included.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Arc<Link>> {
        if self.next().is_none_or(|next| now < next) {
            return Vec::new();
        }
        let later = self.looks.split_off(&(now + EARLY_MAX, usize::MAX));
        let due = std::mem::replace(&mut self.looks, later);
        due.into_values().filter_map(|link| link.upgrade()).inspect(|link| *link.look_at.lock() = None).collect()
    }

    /// Returns the time of the earliest scheduled check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.looks.first_key_value().map(|((at, _), _)| *at)
    }
}
