//! A member of a share group: its subscription, and the choice of the partition to acquire from next.

use std::collections::BTreeSet;

use super::group::{MemberKind, ShareGroup};
use super::partition::{AcquireRequest, AcquiredRecords, SharePartition};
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
    /// Whether this member belongs to a queue whose settings are not stored. The member's first acquisition applies
    /// settings and clears the flag. Reading a stale `true` only applies them again, which is harmless.
    is_unconfigured: AtomicBool,
    subscription: Mutex<Arc<ResolvedSubscription>>,
    /// The index of the partition that the next acquisition tries first, for round-robin order.
    next_partition: AtomicUsize,
}

/// A member's subscribed topics, and the share-partitions that they were last resolved to.
#[derive(Debug, Default)]
struct ResolvedSubscription {
    topics: Vec<Arc<str>>,
    /// The change counter of the broker's topic list when the member subscribed. `resolved_version` is the counter when
    /// the topics were last resolved to share-partitions.
    subscribed_version: u64,
    resolved_version: u64,
    /// The share-partitions in tiers of decreasing priority. Partitions within a tier are served round-robin.
    tiers: Vec<Vec<Arc<SharePartition>>>,
}

impl ShareMember {
    pub(super) fn new(group: Arc<ShareGroup>, number: u32, kind: MemberKind, order: ShareTopicOrder) -> Self {
        let is_unconfigured = AtomicBool::new(kind == MemberKind::UnconfiguredQueue);
        ShareMember {
            group,
            number,
            order,
            is_unconfigured,
            subscription: Mutex::default(),
            next_partition: AtomicUsize::new(0),
        }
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
            if rules.as_ref().and_then(|rules| rules.dead_letter_topic.as_deref()) == Some(*topic) {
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
        let since = self.group.context.topics.version();
        self.group.context.topics.warn_about_missing(&topics);
        if let Some(info) = self.group.members.lock().by_number.get_mut(&self.number) {
            info.topics.clone_from(&topics);
        }
        let subscription = self.resolve(topics, since)?;
        *self.subscription.lock() = Arc::new(subscription);
        self.group.notify_available(); // waiting consumers must check the new topics
        Ok(())
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        !self.subscription.lock().topics.is_empty()
    }

    /// Returns the subscribed topics.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.subscription.lock().topics.clone()
    }

    fn resolve(&self, topics: Vec<Arc<str>>, since: u64) -> Result<ResolvedSubscription> {
        let seen = self.group.context.topics.version();
        let mut share_partitions: Vec<Vec<_>> = Vec::new();
        for name in &topics {
            let topic = match self.group.context.topics.get(name) {
                Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => continue, // not created yet
                topic => topic?,
            };
            let found = self.group.ensure_share_partitions(&topic, since)?;
            match share_partitions.last_mut().filter(|_| self.order == ShareTopicOrder::Rotate) {
                Some(others) => others.extend(found),
                None => share_partitions.push(found),
            }
        }
        Ok(ResolvedSubscription { topics, subscribed_version: since, resolved_version: seen, tiers: share_partitions })
    }

    /// Returns the subscription, and resolves it again if the broker's topics have changed.
    fn subscription(&self) -> Result<Arc<ResolvedSubscription>> {
        let subscription = Arc::clone(&self.subscription.lock());
        if subscription.resolved_version == self.group.context.topics.version() {
            return Ok(subscription);
        }
        let found = Arc::new(self.resolve(subscription.topics.clone(), subscription.subscribed_version)?);
        let mut current = self.subscription.lock();
        if Arc::ptr_eq(&current, &subscription) {
            *current = Arc::clone(&found);
        }
        Ok(found)
    }

    /// Returns the current share-partitions of the subscribed topics.
    #[cfg(feature = "server")]
    pub(super) fn share_partitions(&self) -> Result<Vec<Arc<SharePartition>>> {
        Ok(self.subscription()?.tiers.concat())
    }

    /// Acquires records from the next partition that has any available.
    ///
    /// # Errors
    ///
    /// Returns the first partition's error, but only if no other partition has records.
    pub(crate) fn acquire(&self, request: AcquireRequest) -> Result<Option<AcquiredRecords>> {
        if self.is_unconfigured.load(Ordering::Acquire) {
            self.group.configure_queue(self.number)?;
            self.is_unconfigured.store(false, Ordering::Release);
        }
        let (subscription, mut failed) = (self.subscription()?, None);
        for share_partitions in &subscription.tiers {
            let first_index = self.next_partition.load(Ordering::Relaxed);
            for index in 0..share_partitions.len() {
                let index = (first_index + index) % share_partitions.len();
                let Some(share) = share_partitions.get(index) else { continue };
                match share.acquire(request) {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        self.next_partition.store(index + 1, Ordering::Relaxed);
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
    pub(crate) fn watch(&self, waiter: &Arc<Waiter>) -> Result<AvailabilityWatch> {
        let (subscription, group) = (self.subscription()?, Arc::clone(&self.group));
        group.waiters().add(group.availability_version() + 1, waiter);
        group.context.topics.waiters().add_without_target(waiter);
        for share in subscription.tiers.iter().flatten() {
            let end = share.state.lock().in_flight.end();
            share.partition.waiters().add(end + 1, waiter);
        }
        if subscription.resolved_version != group.context.topics.version() {
            waiter.wake();
        }
        Ok(AvailabilityWatch { group, subscription, waiter: Arc::clone(waiter) })
    }

    /// Wakes the waiters that [`watch`](ShareMember::watch) has registered.
    pub(crate) fn wake_watchers(&self) {
        self.group.notify_available();
    }

    /// Releases all records that this member has acquired, and returns their number.
    pub(crate) fn release_all(&self, counts_as_attempt: bool) -> Result<u64> {
        let (mut len, mut outcome) = (0, Ok(()));
        for share in self.group.share_partitions() {
            match share.release_all(Some(self.number), counts_as_attempt) {
                Ok(released) => len += released,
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
pub(crate) struct AvailabilityWatch {
    group: Arc<ShareGroup>,
    subscription: Arc<ResolvedSubscription>,
    waiter: Arc<Waiter>,
}

impl Drop for AvailabilityWatch {
    fn drop(&mut self) {
        self.group.waiters().remove(&self.waiter);
        self.group.context.topics.waiters().remove(&self.waiter);
        for share in self.subscription.tiers.iter().flatten() {
            share.partition.waiters().remove(&self.waiter);
        }
    }
}
