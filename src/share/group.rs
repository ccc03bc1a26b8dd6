//! One share group: its settings, its members and its share-partitions.

use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::dead_letters::pending_deletions::PendingTopicDeletions;
use super::in_flight::{DeliveryTime, InFlightRecords, Micros};
use super::isolation::PoisonRecordIsolation;
use super::partition::{SharePartition, micros};
use super::queue::{QueueRegistry, RateLimiter};
use super::settings::rules::GroupRules;
use super::settings::stored::StoredSettings;
use super::state::log::{StateLog, StateWriter};
use super::state::record::{StateKey, Update};
use super::wakeups::{DeferredWakeups, PendingRuleChangeWrite};
use crate::clock::Clock;
use crate::collections::{RandomState, SortedMap};
use crate::config::{AutoOffsetReset, ShareConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{GroupCoordinator, TopicWithShareState};
use crate::log::OffsetSpec;
use crate::sync::{
    Arc, ArcSwapOption, AtomicBool, AtomicI64, AtomicU32, AtomicU64, Guard, LeafMutex, LockRank, Mutex, Ordering,
    Ranked, RwLock,
};
use crate::topic::{Partition, Topic, Topics};
use crate::types::{Offset, Timestamp, whole_millis};
use crate::wait::{Timer, Waiters, WakeDeferringMutex};

/// Services and state that all share groups of a broker use.
#[derive(Debug)]
pub(super) struct ShareContext {
    pub(super) topics: Arc<Topics>,
    pub(super) coordinator: Arc<GroupCoordinator>,
    pub(super) clock: Arc<dyn Clock>,
    /// The timer for tasks that may block on disk I/O.
    pub(super) timer: Arc<Timer>,
    pub(super) state_log: StateLog,
    /// The instant from which [`Micros`] values are measured.
    pub(super) opened_at: Instant,
    pub(super) last_member_number: LeafMutex<u32>,
    pub(super) settings: StoredSettings,
    pub(super) poison_record_isolation: PoisonRecordIsolation,
    pub(super) queues: QueueRegistry,
    pub(super) pending_topic_deletions: PendingTopicDeletions,
}

impl ShareContext {
    /// Allocates a number that identifies a member or share session as the owner of acquisition locks. It is never 0.
    pub(super) fn next_member_number(&self) -> u32 {
        let mut last = self.last_member_number.lock();
        *last = last.checked_add(1).unwrap_or(1);
        *last
    }

    pub(super) fn micros_since_open(&self, instant: Instant) -> Micros {
        micros(instant.saturating_duration_since(self.opened_at))
    }

    pub(super) fn read_clocks(&self) -> DeliveryTime {
        DeliveryTime { monotonic: self.micros_since_open(self.clock.instant()), wall: self.clock.now() }
    }

    pub(super) fn to_instant(&self, at: Micros) -> Instant {
        self.opened_at + Duration::from_micros(at)
    }
}

/// A topic's id and a partition's number.
pub(crate) type PartitionKey = (Uuid, i32);

pub(crate) fn partition_key(partition: &Partition) -> PartitionKey {
    (partition.topic_id(), partition.name().partition())
}

/// A share group (KIP-932), whose members consume the same partitions concurrently.
#[derive(Debug)]
pub(crate) struct ShareGroup {
    pub(super) name: Arc<str>,
    pub(super) context: Arc<ShareContext>,
    /// Hashes record keys for `share.order=key`.
    record_key_hasher: RandomState,
    /// The settings that apply to all members, or `None` until the first member has joined.
    rules: ArcSwapOption<GroupRules>,
    pub(super) members: Ranked<Mutex<GroupMembers>, { LockRank::Members as u8 }>,
    /// Keeps records from being acquired while the group's settings change. Members hold the read lock while they
    /// acquire records, and a settings change holds the write lock.
    rules_lock: Ranked<RwLock<()>, { LockRank::Rules as u8 }>,
    /// The queue's job timeout in microseconds. It is written under the `members` lock and read without it. A stale
    /// read only gives one delivery the previous timeout.
    job_timeout: AtomicU64,
    /// The share-partitions by topic id and partition number. A thread that adds entries holds `partition_creation_lock`.
    partitions: Ranked<RwLock<SortedMap<PartitionKey, Arc<SharePartition>>>, { LockRank::Leaf as u8 }>,
    partition_creation_lock: Ranked<WakeDeferringMutex<()>, { LockRank::AddingPartitions as u8 }>,
    /// Held while the list of topics with state is written, so that an older list cannot be written last.
    listing_lock: Ranked<WakeDeferringMutex<()>, { LockRank::Committing as u8 }>,
    /// The share-partitions whose deletion has failed. They are terminated, but their state may still be stored.
    undeleted_partitions: LeafMutex<Vec<Arc<SharePartition>>>,
    /// Whether a suspected poison record (one that may crash the process) is acquired. The group delivers one at a
    /// time.
    has_suspected_poison_record_in_flight: AtomicBool,
    /// A counter that is incremented whenever records become available, so that a waiting member can tell that it
    /// should try again.
    records_available_counter: AtomicI64,
    waiters: Waiters,
    delivery_watchers: Waiters,
    pub(super) rate_limiter: Ranked<Mutex<RateLimiter>, { LockRank::Branch as u8 }>,
    /// Counts the starts of a queue with priority levels, which decides whose turn it is. A stale value only repeats a turn.
    pub(super) priority_turn: AtomicU32,
}

/// The current members of a group, and the settings that they joined with.
#[derive(Debug, Default)]
pub(super) struct GroupMembers {
    pub(super) by_member_number: SortedMap<u32, MemberInfo>,
    /// The settings that were most recently applied by a member in this process, as opposed to a remote member.
    in_process_member_rules: Option<Arc<GroupRules>>,
    /// If the group belongs to a job queue, the settings with which that queue was most recently opened.
    queue_config: Option<ShareConsumerConfig>,
    /// Whether joins are rejected because the group is being reset or deleted.
    is_join_blocked: bool,
    /// Since when the group is known to have neither a member nor a topic with its name.
    unused_since: Option<Instant>,
}

/// Guard of an empty group. No member can join the group until the guard is dropped.
#[derive(Debug)]
pub(super) struct EmptyGroupGuard {
    pub(super) group: Arc<ShareGroup>,
    /// Whether the group was deleted. If so, dropping this guard does not allow members to join again.
    pub(super) is_deleted: bool,
}

impl Drop for EmptyGroupGuard {
    fn drop(&mut self) {
        self.group.members.lock().is_join_blocked = self.is_deleted;
    }
}

/// The details of a member that group descriptions show.
#[derive(Clone, Debug)]
pub(super) struct MemberInfo {
    pub(super) client_id: String,
    pub(super) topics: Vec<Arc<str>>,
    kind: MemberKind,
}

/// The kind of a member, which determines where its settings come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberKind {
    /// A share consumer in this process. Its settings must equal those of all other members in this process.
    Consumer,
    /// A `Queue` handle. If the same queue is opened again with other settings, this handle uses the new ones too.
    Queue,
    /// A `Queue` handle for a queue that has no stored settings. It applies no settings to the group until it takes a
    /// job. A handle that only pushes jobs therefore cannot change how other jobs are retried.
    UnconfiguredQueue,
    /// A member that joined through Kafka's wire protocol. If the group also has members in this process, their
    /// settings apply to it.
    #[cfg(feature = "server")]
    Remote,
}

impl GroupMembers {
    /// Returns since when each call has found the group unused, without a member having joined.
    pub(super) fn note_topic_missing(&mut self, is_unused: bool, now: Instant) -> Option<Instant> {
        self.unused_since = self.unused_since.or(Some(now)).filter(|_| is_unused);
        self.unused_since
    }

    fn has_member_of_kind(&self, kind: MemberKind) -> bool {
        self.by_member_number.values().any(|member| member.kind == kind)
    }

    fn has_in_process_member(&self) -> bool {
        self.has_member_of_kind(MemberKind::Consumer) || self.has_member_of_kind(MemberKind::Queue)
    }

    fn check_joinable(&self, group: &str) -> Result<()> {
        if self.is_join_blocked {
            return Err(Error::illegal_state(format!(
                "cannot use group {group} while it is being reset or deleted: try again"
            )));
        }
        Ok(())
    }
}

impl ShareGroup {
    pub(super) fn new(name: &str, context: &Arc<ShareContext>) -> Arc<Self> {
        Arc::new(ShareGroup {
            name: name.into(),
            context: Arc::clone(context),
            record_key_hasher: RandomState::default(),
            rules: ArcSwapOption::empty(),
            members: Ranked::default(),
            rules_lock: Ranked::default(),
            job_timeout: AtomicU64::new(micros(ShareConsumerConfig::new().get_max_poll_interval())),
            partitions: Ranked::default(),
            undeleted_partitions: Ranked::default(),
            listing_lock: Ranked::default(),
            partition_creation_lock: Ranked::default(),
            has_suspected_poison_record_in_flight: AtomicBool::new(false),
            records_available_counter: AtomicI64::new(0),
            waiters: Waiters::default(),
            delivery_watchers: Waiters::default(),
            rate_limiter: Ranked::default(),
            priority_turn: AtomicU32::new(0),
        })
    }

    /// Adds a member and returns its number. The settings of local members apply to remote members, regardless of which
    /// joined first.
    ///
    /// # Errors
    ///
    /// `IllegalState` if a local member's settings differ from those of the current members, or if the group is being
    /// reset or deleted. With `share.order=key`, also any error from reading the keys of unfinished records.
    pub(super) fn join(
        self: &Arc<Self>,
        config: &ShareConsumerConfig,
        kind: MemberKind,
        wakeups: &mut DeferredWakeups,
    ) -> Result<u32> {
        let (member_number, rule_changes) = {
            let mut members = self.members.lock();
            members.check_joinable(&self.name)?;
            members.unused_since = None;
            let mut rules = GroupRules::new(config);
            rules.is_for_queue = kind == MemberKind::Queue; // the queue's topic may not exist yet
            let rule_changes = match (kind, self.rules().filter(|_| members.has_in_process_member())) {
                (MemberKind::UnconfiguredQueue, _) => Vec::new(),
                #[cfg(feature = "server")]
                (MemberKind::Remote, Some(_)) => Vec::new(),
                (_, Some(current))
                    if kind == MemberKind::Consumer || members.has_member_of_kind(MemberKind::Consumer) =>
                {
                    current.check_joining_member_matches(&self.name, &rules).map(|()| Vec::new())?
                }
                _ => self.apply_rules(&members, rules)?,
            };
            if matches!(kind, MemberKind::Consumer | MemberKind::Queue) {
                members.in_process_member_rules = self.rules();
            }
            if kind == MemberKind::Queue {
                members.queue_config = Some(config.clone());
                self.job_timeout.store(micros(config.get_max_poll_interval()), Ordering::Relaxed);
            }
            let member_number = self.context.next_member_number();
            let client_id = config.get_client_id().to_owned();
            members.by_member_number.insert(member_number, MemberInfo { client_id, topics: Vec::new(), kind });
            (member_number, rule_changes)
        };
        wakeups.write_rule_changes(rule_changes);
        wakeups.wake_members(self); // the new member's settings may have raised the group's limits
        Ok(member_number)
    }

    /// Changes the member's kind from `UnconfiguredQueue` to `Queue`, before it takes its first job. If no other member
    /// in this process has applied settings, applies the queue's last known settings or else the defaults.
    pub(super) fn apply_default_queue_settings(&self, member_number: u32) -> Result<()> {
        let mut wakeups = DeferredWakeups::default(); // dropped after the lock
        let mut members = self.members.lock();
        if !members.has_in_process_member() {
            let config = members.queue_config.get_or_insert_with(|| ShareConsumerConfig::new().group_id(&*self.name));
            let rules = GroupRules::new(config);
            wakeups.write_rule_changes(self.apply_rules(&members, rules)?);
            members.in_process_member_rules = self.rules();
        }
        if let Some(member) = members.by_member_number.get_mut(&member_number) {
            member.kind = MemberKind::Queue;
        }
        Ok(())
    }

    /// Returns the queue's settings while one of its handles is open.
    pub(super) fn queue_config(&self) -> Option<ShareConsumerConfig> {
        let members = self.members.lock();
        members.queue_config.clone().filter(|_| members.has_member_of_kind(MemberKind::Queue))
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the job timeout in the queue's settings.
    pub(crate) fn job_timeout(&self) -> Duration {
        Duration::from_micros(self.job_timeout.load(Ordering::Relaxed))
    }

    /// Prevents changes to the group's settings until the guard is dropped. A thread may hold several guards.
    pub(super) fn read_lock_rules(&self) -> impl Sized + '_ {
        self.rules_lock.read_recursive()
    }

    /// Applies new settings to the group, and returns the resulting record state changes, which the caller must write
    /// to the share state log.
    ///
    /// No records can be acquired during this call. Under the new settings, an available record may have to wait for an
    /// earlier record with its key, or may become a suspected poison record.
    fn apply_rules(&self, members: &GroupMembers, mut rules: GroupRules) -> Result<Vec<PendingRuleChangeWrite>> {
        rules.is_for_queue |=
            self.context.topics.get(&self.name).is_ok_and(|topic| topic.config().get_retention_share_hold());
        if !members.by_member_number.is_empty()
            && self.rules().is_some_and(|current| current.settings_as_key_values == rules.settings_as_key_values)
        {
            return Ok(Vec::new());
        }
        let (_adopting, share_partitions, rules) = (self.rules_lock.write(), self.share_partitions(), Arc::new(rules));
        share_partitions.iter().try_for_each(|share| share.check_queue_is_readable())?;
        share_partitions.iter().try_for_each(|share| share.load_keys_of_unfinished_records(&rules))?;
        share_partitions.iter().try_for_each(|share| share.load_delivery_limits())?;
        self.rules.store(Some(Arc::clone(&rules)));
        Ok(share_partitions.into_iter().filter_map(|share| Some((share.apply_rules(&rules)?, share))).collect())
    }

    /// Blocks joins until the guard is dropped. Fails with `NonEmptyGroup` if the group has members.
    pub(super) fn block_joins(self: &Arc<Self>, must_be_empty: bool) -> Result<EmptyGroupGuard> {
        let mut members = self.members.lock();
        if must_be_empty && !members.by_member_number.is_empty() {
            return Err(Error::new(ErrorKind::NonEmptyGroup { group: self.name.to_string() }));
        }
        members.check_joinable(&self.name)?;
        members.is_join_blocked = true;
        Ok(EmptyGroupGuard { group: Arc::clone(self), is_deleted: false })
    }

    /// Fails for the remaining members of a deleted queue, which must not consume a new queue with its name.
    pub(super) fn check_not_deleted(&self) -> Result<()> {
        let deleted = || Error::unknown_group(&self.name);
        if self.members.lock().is_join_blocked { Err(deleted()) } else { Ok(()) }
    }

    pub(super) fn leave(&self, member_number: u32) {
        self.members.lock().by_member_number.remove(&member_number);
    }

    pub(super) fn rules(&self) -> Option<Arc<GroupRules>> {
        self.rules.load_full()
    }

    /// Like [`rules`](ShareGroup::rules), but changes no reference count. The guard is meant to be held briefly.
    pub(super) fn borrow_rules(&self) -> Guard<Option<Arc<GroupRules>>> {
        self.rules.load()
    }

    /// Hashes a record key. The hasher is randomly seeded, so producers cannot choose keys that collide.
    pub(super) fn hash_key(&self, key: &[u8]) -> u64 {
        self.record_key_hasher.hash_one(key)
    }

    pub(super) fn share_partitions(&self) -> Vec<Arc<SharePartition>> {
        self.partitions.read().values().cloned().collect()
    }

    /// Returns all share-partitions, after waiting for those that another thread is adding.
    pub(super) fn share_partitions_after_pending_creation(&self) -> Vec<Arc<SharePartition>> {
        let _adding = self.partition_creation_lock.lock();
        self.share_partitions()
    }

    pub(super) fn find(&self, partition: &Partition) -> Option<Arc<SharePartition>> {
        self.partitions.read().get(&partition_key(partition)).cloned()
    }

    pub(super) fn insert(&self, share: Arc<SharePartition>) {
        self.partitions.write().insert(partition_key(&share.partition), share);
    }

    /// Removes and returns the share-partitions that match the predicate, including those whose deletion has failed.
    pub(super) fn remove_matching(&self, predicate: &dyn Fn(&SharePartition) -> bool) -> Vec<Arc<SharePartition>> {
        let mut removed: Vec<_> = self.undeleted_partitions.lock().extract_if(.., |share| predicate(share)).collect();
        let mut partitions = self.partitions.write();
        let matching: Vec<_> = partitions.iter().filter(|(_, share)| predicate(share)).map(|(key, _)| *key).collect();
        removed.extend(matching.iter().filter_map(|key| partitions.remove(key)));
        removed
    }

    /// Keeps removed share-partitions whose state could not be deleted, so that a retry finds them.
    pub(super) fn keep_for_next_deletion(&self, removed: Vec<Arc<SharePartition>>) {
        self.undeleted_partitions.lock().extend(removed);
    }

    /// Returns the group's share-partitions for `topic`, and creates the missing ones. Their start offsets are durable
    /// on return.
    ///
    /// A new share-partition normally starts where `share.auto.offset.reset` says. It starts at the first record in two
    /// cases: if the partition was created after the member subscribed, which was at topic metadata version
    /// `subscribed_at_version`, or if the group already consumes other partitions of the topic.
    pub(super) fn ensure_share_partitions(
        self: &Arc<Self>,
        topic: &Topic,
        subscribed_at_version: u64,
    ) -> Result<Vec<Arc<SharePartition>>> {
        let partitions = topic.partitions();
        let mut share_partitions: Vec<_> = partitions.iter().filter_map(|partition| self.find(partition)).collect();
        if share_partitions.len() < partitions.len() {
            share_partitions = self.add_share_partitions(partitions, subscribed_at_version)?;
        }
        let fresh: Vec<_> = share_partitions.iter().filter(|share| !share.is_initialized()).collect();
        if !fresh.is_empty() {
            fresh.iter().try_for_each(|share| share.sync_state())?;
            self.write_topics_with_share_state()?;
            let with_records = fresh.iter().find(|share| share.partition.log_end().is_ok_and(|end| 0 < end));
            with_records.map_or(Ok(()), |share| share.restore_withdrawn_records())?;
            for share in &fresh {
                share.mark_initialized();
            }
        }
        Ok(share_partitions)
    }

    /// Returns the share-partitions for `partitions`, and creates the missing ones without syncing their state.
    pub(super) fn add_share_partitions(
        self: &Arc<Self>,
        partitions: &[Arc<Partition>],
        subscribed_at_version: u64,
    ) -> Result<Vec<Arc<SharePartition>>> {
        let _adding = self.partition_creation_lock.lock();
        let reset_policy = self.rules().map_or(AutoOffsetReset::Earliest, |rules| rules.auto_offset_reset);
        // The group already consumes the topic if it has an initialized share-partition for it. Uninitialized ones may
        // be left over from a subscription that failed, so they do not count.
        let consumes_topic =
            partitions.iter().any(|partition| self.find(partition).is_some_and(|share| share.is_initialized()));
        let mut share_partitions = Vec::new();
        for partition in partitions {
            if let Some(share) = self.find(partition) {
                share_partitions.push(share);
                continue;
            }
            let is_new = consumes_topic || subscribed_at_version < partition.added_in_topic_map_version();
            let reset_policy = if is_new { AutoOffsetReset::Earliest } else { reset_policy };
            let start = initial_start_offset(partition, reset_policy, self.context.clock.now())?;
            let key = StateKey::new(&self.name, partition);
            let (log, progress) =
                (self.context.state_log.partition(&key)?, self.context.state_log.initial_epochs(&key));
            let mut writer = StateWriter::new(key, log, progress);
            writer.append_snapshot(Update::starting_at(start), false, self.context.clock.now())?;
            let share = SharePartition::new(self, Arc::clone(partition), writer, InFlightRecords::new(start));
            let log = partition.log()?;
            self.insert(Arc::clone(&share));
            log.on_share_group_start(start); // after the insert, so that retention cannot miss this group
            share_partitions.push(share);
        }
        Ok(share_partitions)
    }

    /// Completes the list of topics with state, if a crash has separated it from that state.
    pub(super) fn list_unlisted_topics(&self) -> Result<()> {
        let listed = self.context.coordinator.topics_with_share_state(&self.name)?;
        let is_listed =
            |share: &Arc<SharePartition>| listed.iter().any(|topic| topic.topic_id == share.partition.topic_id());
        if self.share_partitions().iter().all(is_listed) { Ok(()) } else { self.write_topics_with_share_state() }
    }

    /// Records in `__consumer_offsets` which partitions the group has state for. Durable on return.
    pub(super) fn write_topics_with_share_state(&self) -> Result<()> {
        let _listing = self.listing_lock.lock();
        let mut topics = self.context.coordinator.topics_with_share_state(&self.name)?;
        topics.retain(|topic| self.context.state_log.has_preserved_state(&self.name, topic.topic_id));
        for share in self.share_partitions() {
            let (topic_id, name) = (share.partition.topic_id(), share.partition.name());
            match topics.iter_mut().rfind(|topic| topic.topic_id == topic_id) {
                Some(topic) if topic.partitions.last() >= Some(&name.partition()) => {} // listed with preserved state
                Some(topic) => topic.partitions.push(name.partition()),
                None => topics.push(TopicWithShareState {
                    topic_id,
                    name: name.topic().to_owned(),
                    partitions: vec![name.partition()],
                }),
            }
        }
        self.context.state_log.add_topics_with_lost_state(&self.name, &mut topics);
        self.context.coordinator.write_topics_with_share_state(&self.name, topics)
    }

    /// Returns whether a suspected poison record is currently acquired.
    pub(super) fn has_suspected_poison_record_in_flight(&self) -> bool {
        self.has_suspected_poison_record_in_flight.load(Ordering::Acquire)
    }

    /// Tries to take the group's permit for delivering a suspected poison record, which is a record that may crash the
    /// process. A group delivers only one such record at a time, so this returns false if the permit is already taken.
    pub(super) fn try_acquire_poison_delivery_permit(&self) -> bool {
        !self.has_suspected_poison_record_in_flight.swap(true, Ordering::AcqRel)
    }

    pub(super) fn release_poison_delivery_permit(&self) {
        self.context.poison_record_isolation.end_pause_after_delivery(self);
        self.has_suspected_poison_record_in_flight.store(false, Ordering::Release);
    }

    /// Returns the waiters that are woken when records become available.
    pub(super) fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// Returns the waiters that are woken when a running job is cancelled or released, or its workers begin to close.
    pub(crate) fn delivery_watchers(&self) -> &Waiters {
        &self.delivery_watchers
    }

    /// Returns a counter that increases whenever records become available.
    pub(super) fn records_available_counter(&self) -> i64 {
        self.records_available_counter.load(Ordering::Acquire)
    }

    /// Wakes the members that wait for available records. The caller must not hold a lock, because this runs wakers.
    pub(super) fn notify_available(&self) {
        self.wake_members();
        if self.context.poison_record_isolation.take_wake_request()
            && let Some(groups) = self.context.state_log.share_groups()
        {
            for group in groups.all() {
                group.wake_members();
            }
        }
    }

    fn wake_members(&self) {
        let availability_version = self.records_available_counter.fetch_add(1, Ordering::AcqRel) + 1;
        self.waiters.wake(availability_version);
    }
}

#[cfg(feature = "server")]
impl ShareGroup {
    /// Applies `rules` to the group if all of its members are remote.
    pub(super) fn apply_rules_if_all_members_remote(
        &self,
        rules: GroupRules,
        wakeups: &mut DeferredWakeups,
    ) -> Result<()> {
        let members = self.members.lock();
        if members.by_member_number.is_empty() || members.has_in_process_member() {
            return Ok(());
        }
        wakeups.write_rule_changes(self.apply_rules(&members, rules)?);
        Ok(())
    }

    /// Returns the settings that were most recently applied by a member in this process, and whether the group
    /// currently has such a member.
    pub(super) fn in_process_member_rules(&self) -> (Option<Arc<GroupRules>>, bool) {
        let members = self.members.lock();
        (members.in_process_member_rules.clone(), members.has_in_process_member())
    }
}

/// Returns the offset at which a new share-partition starts under the given reset policy.
fn initial_start_offset(partition: &Partition, reset_policy: AutoOffsetReset, now: Timestamp) -> Result<Offset> {
    match reset_policy {
        AutoOffsetReset::Earliest | AutoOffsetReset::None => partition.log_start(),
        AutoOffsetReset::Latest => partition.known_high_watermark(),
        AutoOffsetReset::ByDuration(age) => {
            let since = now.saturating_sub(whole_millis(age));
            let found = partition.list_offset(OffsetSpec::Timestamp(since))?;
            found.map_or_else(|| partition.high_watermark(), |found| Ok(found.offset))
        }
    }
}
