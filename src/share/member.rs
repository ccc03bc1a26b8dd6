//! A member of a share group: its subscription, and the choice of the partition to acquire from next.

use std::collections::BTreeSet;

use super::group::{MemberKind, ShareGroup};
use super::partition::{Acquired, SharePartition, Want};
use crate::config::ShareTopicOrder;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering};
use crate::topic::check_topic_name;
use crate::wait::Waiter;

/// A member of a share group, usable from any number of threads. Dropping it leaves the group.
#[derive(Debug)]
pub(crate) struct ShareMember {
    pub(crate) group: Arc<ShareGroup>,
    pub(crate) number: u32,
    order: ShareTopicOrder,
    /// Whether this member is a queue handle without known settings. Cleared by its first acquisition; a stale value
    /// only repeats the configuration, which is harmless.
    is_unconfigured: AtomicBool,
    wanted: Mutex<Arc<Wanted>>,
    /// The index of the partition that the next acquisition tries first, for round-robin order.
    turn: AtomicUsize,
}

/// A member's subscribed topics, and the share-partitions that they were last resolved to.
#[derive(Debug, Default)]
struct Wanted {
    topics: Vec<Arc<str>>,
    /// The version of the broker's topic list at the time of the subscription. `resolved_version` is the version at the
    /// last resolution.
    since: u64,
    seen: u64,
    /// The share-partitions in tiers of decreasing priority. Partitions within a tier are served round-robin.
    shares: Vec<Vec<Arc<SharePartition>>>,
}

impl ShareMember {
    pub(super) fn new(group: Arc<ShareGroup>, number: u32, kind: MemberKind, order: ShareTopicOrder) -> Self {
        let is_unconfigured = AtomicBool::new(kind == MemberKind::UnconfiguredQueue);
        ShareMember { group, number, order, is_unconfigured, wanted: Mutex::default(), turn: AtomicUsize::new(0) }
    }

    /// Removes this member from its group.
    pub(crate) fn leave(&self) {
        self.group.leave(self.number);
    }

    /// Replaces the subscription. The start offsets of partitions that are new to the group are durable on return.
    pub(crate) fn subscribe(&self, topics: &[&str]) -> Result<()> {
        let rules = self.group.rules();
        for topic in topics {
            check_topic_name(topic)?;
            if rules.as_ref().and_then(|rules| rules.dead_letters.as_deref()) == Some(*topic) {
                let group = &self.group.name;
                return Err(Error::illegal_state(format!(
                    "group {group} cannot subscribe to its own dead-letter topic {topic}, because failed \
                     records would loop forever: use another group"
                )));
            }
        }
        let mut seen = BTreeSet::new();
        let topics: Vec<Arc<str>> =
            topics.iter().filter(|topic| seen.insert(**topic)).map(|topic| (*topic).into()).collect();
        let since = self.group.shared.topics.version();
        self.group.shared.topics.tell_missing(&topics);
        if let Some(info) = self.group.members.lock().by_number.get_mut(&self.number) {
            info.topics.clone_from(&topics);
        }
        let wanted = self.find(topics, since)?;
        *self.wanted.lock() = Arc::new(wanted);
        self.group.tell_free(); // waiting consumers must check the new topics
        Ok(())
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        !self.wanted.lock().topics.is_empty()
    }

    /// Returns the subscribed topics.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.wanted.lock().topics.clone()
    }

    fn find(&self, topics: Vec<Arc<str>>, since: u64) -> Result<Wanted> {
        let seen = self.group.shared.topics.version();
        let mut shares: Vec<Vec<_>> = Vec::new();
        for name in &topics {
            let topic = match self.group.shared.topics.get(name) {
                Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => continue, // not created yet
                topic => topic?,
            };
            let found = self.group.share(&topic, since)?;
            match shares.last_mut().filter(|_| self.order == ShareTopicOrder::Rotate) {
                Some(others) => others.extend(found),
                None => shares.push(found),
            }
        }
        Ok(Wanted { topics, since, seen, shares })
    }

    /// Returns the subscription, and resolves it again if the broker's topics have changed.
    fn wanted(&self) -> Result<Arc<Wanted>> {
        let wanted = Arc::clone(&self.wanted.lock());
        if wanted.seen == self.group.shared.topics.version() {
            return Ok(wanted);
        }
        let found = Arc::new(self.find(wanted.topics.clone(), wanted.since)?);
        let mut current = self.wanted.lock();
        if Arc::ptr_eq(&current, &wanted) {
            *current = Arc::clone(&found);
        }
        Ok(found)
    }

    /// Returns the current share-partitions of the subscribed topics.
    #[cfg(feature = "server")]
    pub(super) fn shares(&self) -> Result<Vec<Arc<SharePartition>>> {
        Ok(self.wanted()?.shares.concat())
    }

    /// Acquires records from the next partition that has any available.
    ///
    /// # Errors
    ///
    /// Returns the first partition's error, but only if no other partition has records.
    pub(crate) fn acquire(&self, want: Want) -> Result<Option<Acquired>> {
        if self.is_unconfigured.load(Ordering::Acquire) {
            self.group.configure_queue(self.number)?;
            self.is_unconfigured.store(false, Ordering::Release);
        }
        let (wanted, mut failed) = (self.wanted()?, None);
        for shares in &wanted.shares {
            let turn = self.turn.load(Ordering::Relaxed);
            for at in 0..shares.len() {
                let at = (turn + at) % shares.len();
                let Some(share) = shares.get(at) else { continue };
                match share.acquire(want) {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        self.turn.store(at + 1, Ordering::Relaxed);
                        return Ok(Some(acquired));
                    }
                    Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
                    Err(error) => _ = failed.get_or_insert(error),
                }
            }
        }
        failed.map_or(Ok(None), Err)
    }

    /// Registers `waiter` to be woken when more records may be available. To avoid a lost wake-up, try to acquire once
    /// more after this call, and only then wait.
    pub(crate) fn watch(&self, waiter: &Arc<Waiter>) -> Result<Watch> {
        let (wanted, group) = (self.wanted()?, Arc::clone(&self.group));
        group.waiters().add(group.freed() + 1, waiter);
        group.shared.topics.waiters().add_for_all(waiter);
        for share in wanted.shares.iter().flatten() {
            let end = share.state.lock().in_flight.end();
            share.partition.waiters().add(end + 1, waiter);
        }
        if wanted.seen != group.shared.topics.version() {
            waiter.wake();
        }
        Ok(Watch { group, wanted, waiter: Arc::clone(waiter) })
    }

    /// Wakes the waiters that [`watch`](ShareMember::watch) has registered.
    pub(crate) fn wake_watchers(&self) {
        self.group.tell_free();
    }

    /// Releases all records that this member has acquired, and returns their number.
    pub(crate) fn give_back(&self, counts: bool) -> Result<u64> {
        let (mut len, mut outcome) = (0, Ok(()));
        for share in self.group.shares() {
            match share.give_back(Some(self.number), counts) {
                Ok(some) => len += some,
                Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome.map(|()| len)
    }
}

impl Drop for ShareMember {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The registration of a waiter for available records. Dropping it unregisters the waiter.
#[derive(Debug)]
pub(crate) struct Watch {
    group: Arc<ShareGroup>,
    wanted: Arc<Wanted>,
    waiter: Arc<Waiter>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.group.waiters().remove(&self.waiter);
        self.group.shared.topics.waiters().remove(&self.waiter);
        for share in self.wanted.shares.iter().flatten() {
            share.partition.waiters().remove(&self.waiter);
        }
    }
}
