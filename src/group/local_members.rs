//! The members in this process, and when somebody has to look after each of them.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use super::member::{EARLY_MAX, Link};
use crate::sync::{Arc, Weak};

/// Members in this process. Who is due is found without asking the others.
#[derive(Debug, Default)]
pub(super) struct Links {
    by_member: HashMap<String, Weak<Link>>,
    /// Number at which those are looked for that are gone without having left.
    prune_at: usize,
    /// Those to be looked after, the next first: one place for each, as its [`look_at`](Link::look_at) says. The second part
    /// of the key is the link's address.
    looks: BTreeMap<(Instant, usize), Weak<Link>>,
}

/// Least of `prune_at`.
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

    /// Has a member looked after at `at`, and not at another time.
    pub(super) fn look_at(&mut self, link: &Arc<Link>, at: Instant) {
        let address = Arc::as_ptr(link).addr();
        if let Some(former) = link.look_at.lock().replace(at) {
            self.looks.remove(&(former, address));
        }
        self.looks.insert((at, address), Arc::downgrade(link));
    }

    /// The members to look after at `now`, and those that are soon to be. They are not in the list any more.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Arc<Link>> {
        if self.next().is_none_or(|next| now < next) {
            return Vec::new();
        }
        let later = self.looks.split_off(&(now + EARLY_MAX, usize::MAX));
        let due = std::mem::replace(&mut self.looks, later);
        due.into_values().filter_map(|link| link.upgrade()).inspect(|link| *link.look_at.lock() = None).collect()
    }

    /// When the next of them is to be looked after.
    pub(super) fn next(&self) -> Option<Instant> {
        self.looks.first_key_value().map(|((at, _), _)| *at)
    }
}
