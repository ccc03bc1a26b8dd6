//! A member of a share group: its subscription, and the choice of the partition to acquire from next.

use std::task::Poll;

use super::group::{MemberKind, ShareGroup};
use super::partition::{AcquireRequest, AcquiredRecords, SharePartition, StagedAcquisition};
use super::queue::{JobLocation, Priority};
use super::wakeups::DeferredWakeups;
use crate::collections::SortedSet;
use crate::config::ShareTopicOrder;
use crate::error::{Error, Result};
use crate::record::Record;
use crate::sync::{Arc, AtomicBool, AtomicUsize, LeafMutex, Ordering, Ranked};
use crate::topic::{SpaceRequest, check_topic_name, none_if_unknown};
use crate::wait::{Offload, Waiter};

/// A member of a share group, usable from any number of threads. Dropping it leaves the group.
#[derive(Debug)]
pub(crate) struct ShareMember {
    pub(crate) group: Arc<ShareGroup>,
    pub(crate) member_number: u32,
    topic_order: ShareTopicOrder,
    /// Whether this member is a handle to a job queue, which also consumes the topics of the queue's priority levels.
    is_queue_handle: bool,
    /// Whether this member is a handle to a job queue that has no stored settings. Its first attempt to acquire a
    /// record clears this flag. Before that, it applies the queue's last known settings or the defaults, unless another
    /// member in this process has applied settings. Reading a stale `true` only repeats that step, which is harmless.
    is_queue_handle_without_settings: AtomicBool,
    subscription: LeafMutex<Arc<ResolvedSubscription>>,
    /// The index of the partition that the next acquisition tries first, for round-robin order.
    next_partition: AtomicUsize,
}

/// A member's subscribed topics, and the share-partitions that they were last resolved to.
#[derive(Debug, Default)]
struct ResolvedSubscription {
    topics: Vec<Arc<str>>,
    /// The topic metadata version at which the member subscribed. That version increases whenever a topic is created,
    /// altered or deleted.
    metadata_version_at_subscribe: u64,
    metadata_version_at_resolve: u64,
    /// The share-partitions in tiers of decreasing priority. Partitions within a tier are served round-robin.
    partitions_by_priority: Vec<Vec<Arc<SharePartition>>>,
    /// Whether the tiers are the levels in [`Priority::ALL`], of which the lower ones get a minimum share.
    has_priority_levels: bool,
}

impl ShareMember {
    pub(super) fn new(
        group: Arc<ShareGroup>,
        member_number: u32,
        kind: MemberKind,
        topic_order: ShareTopicOrder,
    ) -> Self {
        let is_queue_handle_without_settings = AtomicBool::new(kind == MemberKind::UnconfiguredQueue);
        ShareMember {
            group,
            member_number,
            topic_order,
            is_queue_handle: matches!(kind, MemberKind::Queue | MemberKind::UnconfiguredQueue),
            is_queue_handle_without_settings,
            subscription: Ranked::default(),
            next_partition: AtomicUsize::new(0),
        }
    }

    /// Removes this member from its group.
    pub(crate) fn leave(&self) {
        self.group.leave(self.member_number);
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
        let mut seen = SortedSet::new();
        let topics: Vec<Arc<str>> =
            topics.iter().filter(|topic| seen.insert(**topic)).map(|topic| (*topic).into()).collect();
        let since = self.group.context.topics.topic_map_version();
        self.group.context.topics.warn_about_missing_topics(&topics);
        if let Some(info) = self.group.members.lock().by_member_number.get_mut(&self.member_number) {
            info.topics.clone_from(&topics);
        }
        let subscription = self.resolve_subscription(topics, since)?;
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

    fn resolve_subscription(&self, topics: Vec<Arc<str>>, subscribed_at_version: u64) -> Result<ResolvedSubscription> {
        let seen = self.group.context.topics.topic_map_version();
        self.group.check_not_deleted()?;
        let mut share_partitions: Vec<Vec<_>> = Vec::new();
        let resolve = |name: &str| match self.group.context.topics.find(name)? {
            None => Ok(Vec::new()), // not created yet
            Some(topic) => self.group.ensure_share_partitions(&topic, subscribed_at_version),
        };
        for name in &topics {
            let found = resolve(name)?;
            match share_partitions.last_mut().filter(|_| self.topic_order == ShareTopicOrder::Rotate) {
                Some(others) => others.extend(found),
                None => share_partitions.push(found),
            }
        }
        let mut has_priority_levels = false;
        if self.is_queue_handle && share_partitions.iter().any(|tier| !tier.is_empty()) {
            let [high, low] = [Priority::High, Priority::Low].map(|level| resolve(&level.topic_of(&self.group.name)));
            let (high, low) = (high?, low?);
            has_priority_levels = !high.is_empty() || !low.is_empty();
            if has_priority_levels {
                share_partitions = vec![high, share_partitions.concat(), low];
            }
        }
        Ok(ResolvedSubscription {
            topics,
            metadata_version_at_subscribe: subscribed_at_version,
            metadata_version_at_resolve: seen,
            partitions_by_priority: share_partitions,
            has_priority_levels,
        })
    }

    /// Returns the subscription, and resolves it again if the broker's topics have changed.
    fn subscription(&self) -> Result<Arc<ResolvedSubscription>> {
        let subscription = Arc::clone(&self.subscription.lock());
        if subscription.metadata_version_at_resolve == self.group.context.topics.topic_map_version() {
            return Ok(subscription);
        }
        let found = Arc::new(
            self.resolve_subscription(subscription.topics.clone(), subscription.metadata_version_at_subscribe)?,
        );
        let mut current = self.subscription.lock();
        if Arc::ptr_eq(&current, &subscription) {
            *current = Arc::clone(&found);
        }
        Ok(found)
    }

    /// Returns the current share-partitions of the subscribed topics.
    #[cfg(feature = "server")]
    pub(super) fn share_partitions(&self) -> Result<Vec<Arc<SharePartition>>> {
        Ok(self.subscription()?.partitions_by_priority.concat())
    }

    /// Acquires records from the next partition that has any available.
    ///
    /// # Errors
    ///
    /// Returns the first partition's error, but only if no other partition has records.
    pub(crate) fn acquire(&self, request: AcquireRequest) -> Result<Option<AcquiredRecords>> {
        self.apply_missing_settings()?;
        self.group.context.topics.admit_accepted_work(SpaceRequest::PROGRESS);
        let acquire = |share: &Arc<SharePartition>| share.acquire(request, &mut DeferredWakeups::default());
        self.try_partitions_in_turn(&*self.subscription()?, acquire)
    }

    /// Works like [`acquire`](Self::acquire) for a short time. The result is pending if many records had to be passed over. The caller
    /// must then yield and call again, because nothing wakes it.
    pub(crate) fn acquire_briefly(&self, request: AcquireRequest) -> Result<Poll<Option<AcquiredRecords>>> {
        const STEPS_MAX: usize = 4;
        self.apply_missing_settings()?;
        let acquire = |share: &Arc<SharePartition>| {
            for _ in 0..STEPS_MAX {
                let Some(staged) = share.stage_acquisition(request)? else { return Ok(None) };
                if let Some(acquired) = staged.write(&mut DeferredWakeups::default())? {
                    return Ok(Some(Poll::Ready(acquired)));
                }
            }
            Ok(Some(Poll::Pending))
        };
        let found = self.try_partitions_in_turn(&*self.subscription()?, acquire)?;
        Ok(found.map_or(Poll::Ready(None), |found| found.map(|acquired| Some(*acquired))))
    }

    /// Implements [`SharePartition::reclaim`] for the job at `location` of this member's queue.
    pub(crate) fn reclaim(
        &self,
        location: JobLocation,
        delivery_count: i16,
        may_be_held: bool,
        request: AcquireRequest,
        is_same_job: impl FnOnce(uuid::Uuid, &Record<'_>) -> bool,
    ) -> Result<Option<AcquiredRecords>> {
        self.apply_missing_settings()?;
        for share in self.subscription()?.partitions_by_priority.iter().flatten() {
            if let Some((queue, _)) = share.queue_location(location.offset).filter(|(_, at)| *at == location) {
                let is_same_job = |record: &Record<'_>| is_same_job(queue.topic_id(), record);
                return share.reclaim(location.offset, delivery_count, may_be_held, request, is_same_job);
            }
        }
        Ok(None)
    }

    fn apply_missing_settings(&self) -> Result<()> {
        if self.is_queue_handle_without_settings.load(Ordering::Acquire) {
            self.group.apply_default_queue_settings(self.member_number)?;
            self.is_queue_handle_without_settings.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Lets `offload` do the syncs that the next acquisition needs. That acquisition reports any error.
    pub(crate) async fn prepare_acquisition(self: &Arc<Self>, offload: &Offload) {
        if self.acquisition_may_sync() {
            let this = Arc::clone(self);
            let prepare = move || {
                this.group.context.prune_state_if_disk_full();
                this.group.context.topics.admit_accepted_work(SpaceRequest::PROGRESS);
                let _ = this.apply_missing_settings().and_then(|()| this.subscription());
            };
            offload.run(prepare).await;
        }
    }

    /// Returns whether resolving the subscription may have to store a start offset.
    fn has_new_partitions(&self) -> bool {
        let levels = [Priority::High, Priority::Low].map(|level| Arc::from(&*level.topic_of(&self.group.name)));
        let is_new = |partition: &Arc<_>| !self.group.find(partition).is_some_and(|share| share.is_initialized());
        self.topics().iter().chain(&levels).any(|name| match self.group.context.topics.find(name) {
            Ok(topic) => topic.is_some_and(|topic| topic.partitions().iter().any(is_new)),
            Err(_) => true,
        })
    }

    fn acquisition_may_sync(&self) -> bool {
        self.is_queue_handle_without_settings.load(Ordering::Acquire)
            || self.must_resolve_subscription() && self.has_new_partitions()
            || self.group.context.topics.disk_space_reserve().is_disk_full()
            || !self.group.context.topics.try_admit(SpaceRequest::PROGRESS)
    }

    /// Returns whether the broker's topics have changed, so that the next use of the subscription may have to sync.
    pub(crate) fn must_resolve_subscription(&self) -> bool {
        self.subscription.lock().metadata_version_at_resolve != self.group.context.topics.topic_map_version()
    }

    /// Returns whether the next [`acquire`](ShareMember::acquire) may have to wait for the disk.
    pub(crate) fn acquisition_may_block(&self) -> bool {
        let subscription = Arc::clone(&self.subscription.lock());
        self.acquisition_may_sync()
            || self.must_resolve_subscription()
            || subscription.partitions_by_priority.iter().flatten().any(|share| share.next_uncached_offset().is_some())
    }

    /// Resolves the subscription, and loads the next records into the page cache. The next acquisition reports any error.
    pub(crate) fn prefetch(&self) {
        let subscription = self.subscription().unwrap_or_default();
        for share in subscription.partitions_by_priority.iter().flatten() {
            share.prefetch();
        }
    }

    /// Stages an acquisition from the next partition that has records available. Unlike `acquire`, this neither syncs
    /// nor wakes a task. It therefore returns `None` if the subscription must be resolved again, and also after an
    /// error. Only for members that have acquired records before.
    pub(crate) fn try_stage_acquisition(&self, request: AcquireRequest) -> Option<StagedAcquisition> {
        let (subscription, topics) = (Arc::clone(&self.subscription.lock()), &self.group.context.topics);
        if subscription.metadata_version_at_resolve != topics.topic_map_version()
            || !topics.try_admit(SpaceRequest::PROGRESS)
        {
            return None;
        }
        self.try_partitions_in_turn(&subscription, |share| share.stage_acquisition(request)).ok()?
    }

    /// Calls `acquire` for the partitions of `subscription` by priority and round-robin, until it returns a value.
    fn try_partitions_in_turn<T>(
        &self,
        subscription: &ResolvedSubscription,
        acquire: impl Fn(&Arc<SharePartition>) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let mut failed = None;
        let tiers = &subscription.partitions_by_priority;
        let turn = subscription.has_priority_levels.then_some(&self.group.priority_turn);
        let first_tier = turn.map_or(0, |turn| Priority::first_index_for_turn(turn.load(Ordering::Relaxed)));
        let other_tiers = (0..tiers.len()).filter(|tier| *tier != first_tier);
        for share_partitions in std::iter::once(first_tier).chain(other_tiers).filter_map(|tier| tiers.get(tier)) {
            let first_index = self.next_partition.load(Ordering::Relaxed);
            for index in 0..share_partitions.len() {
                let index = (first_index + index) % share_partitions.len();
                let Some(share) = share_partitions.get(index) else { continue };
                match acquire(share) {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        self.next_partition.store(index + 1, Ordering::Relaxed);
                        if let Some(turn) = turn {
                            turn.fetch_add(1, Ordering::Relaxed);
                        }
                        return Ok(Some(acquired));
                    }
                    Err(error) if error.is_unknown_topic() => {}
                    Err(error) => _ = failed.get_or_insert(error),
                }
            }
        }
        failed.map_or(Ok(None), Err)
    }

    /// Registers `waiter` to be woken when more records may be available. To avoid a lost wake-up, try to acquire once
    /// more after this call, and only then wait.
    pub(crate) fn watch_for_available_records(&self, waiter: &Arc<Waiter>) -> Result<AvailabilityWatch> {
        let (subscription, group) = (self.subscription()?, Arc::clone(&self.group));
        group.waiters().add(group.records_available_counter() + 1, waiter);
        group.context.topics.topic_change_waiters().add_without_target(waiter);
        for share in subscription.partitions_by_priority.iter().flatten() {
            let end = share.state.lock().in_flight.end();
            share.partition.waiters().add(end + 1, waiter);
        }
        if subscription.metadata_version_at_resolve != group.context.topics.topic_map_version() {
            waiter.wake();
        }
        Ok(AvailabilityWatch { group, subscription, waiter: Arc::clone(waiter) })
    }

    /// Wakes the waiters that [`watch_for_available_records`](ShareMember::watch_for_available_records) has registered.
    pub(crate) fn wake_watchers(&self) {
        self.group.notify_available();
    }

    /// Releases all records that this member has acquired, and returns their number.
    pub(crate) fn release_all(&self, counts_as_attempt: bool) -> Result<u64> {
        let (mut len, mut outcome) = (0, Ok(()));
        for share in self.group.share_partitions() {
            match none_if_unknown(share.release_all(Some(self.member_number), counts_as_attempt)) {
                Ok(released) => len += released.unwrap_or(0),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        self.group.delivery_watchers().wake_all();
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
        self.group.context.topics.topic_change_waiters().remove(&self.waiter);
        for share in self.subscription.partitions_by_priority.iter().flatten() {
            share.partition.waiters().remove(&self.waiter);
        }
    }
}
