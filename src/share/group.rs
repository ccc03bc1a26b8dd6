//! A share group: its rules, its members, and the partitions that it shares.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::in_flight::{InFlight, Micros};
use super::isolation::Isolation;
use super::rules::Rules;
use super::share_partition::{Round, SharePartition, micros};
use super::state_log::{StateLog, StateWriter};
use super::state_record::StateKey;
use super::stored_settings::StoredSettings;
use crate::clock::Clock;
use crate::config::{AutoOffsetReset, ShareConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{Coordinator, SharedTopic};
use crate::log::OffsetSpec;
use crate::sync::{Arc, ArcSwapOption, AtomicBool, AtomicI64, AtomicU64, Mutex, Ordering, RwLock};
use crate::topic::{Partition, Topic, Topics};
use crate::types::{Offset, Timestamp};
use crate::wait::{Timer, Waiters};

/// What the share groups of a broker use.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) topics: Arc<Topics>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) clock: Arc<dyn Clock>,
    /// For work that may take as long as the disk likes.
    pub(super) timer: Arc<Timer>,
    pub(super) log: StateLog,
    /// What [`Micros`] count from.
    pub(super) opened: Instant,
    pub(super) last_number: Mutex<u32>,
    pub(super) settings: StoredSettings,
    pub(super) isolation: Isolation,
}

impl Shared {
    /// A number for somebody who takes records. 0 is nobody's.
    pub(super) fn next_number(&self) -> u32 {
        let mut last = self.last_number.lock();
        *last = last.checked_add(1).unwrap_or(1);
        *last
    }

    pub(super) fn micros(&self, instant: Instant) -> Micros {
        micros(instant.saturating_duration_since(self.opened))
    }

    pub(super) fn instant(&self, at: Micros) -> Instant {
        self.opened + Duration::from_micros(at)
    }
}

/// A group whose members share records.
#[derive(Debug)]
pub(crate) struct ShareGroup {
    pub(super) name: Arc<str>,
    pub(super) shared: Arc<Shared>,
    /// Tells keys from each other.
    pub(super) hasher: RandomState,
    /// Those of the members; `None` until the first one has come.
    rules: ArcSwapOption<Rules>,
    pub(super) members: Mutex<Members>,
    /// Written by who changes the rules, behind `members`; read by members while they take records.
    adopting: RwLock<()>,
    /// The time limit of a job in the queue's settings. Written under `members`; a stale value affects one delivery.
    job_time_limit: AtomicU64,
    /// By topic and number. Whoever adds some holds `adding`.
    partitions: RwLock<BTreeMap<(Uuid, i32), Arc<SharePartition>>>,
    adding: Mutex<()>,
    /// Whether a record is in somebody's hands that may end the process: there is one at a time.
    has_suspect: AtomicBool,
    /// Raised when records have become free; those who wait for that.
    freed: AtomicI64,
    waiters: Waiters,
}

/// Who is in the group.
#[derive(Debug, Default)]
pub(super) struct Members {
    pub(super) by_number: BTreeMap<u32, MemberInfo>,
    /// Those that local members had last.
    local_rules: Option<Arc<Rules>>,
    /// The settings that the queue's handles have had last.
    queue_config: Option<ShareConsumerConfig>,
    /// Whether nobody is let in, since somebody changes what members must not see change.
    is_kept_empty: bool,
}

/// A group that nobody is in, and that nobody can join before this is dropped.
#[derive(Debug)]
pub(super) struct Empty {
    pub(super) group: Arc<ShareGroup>,
    /// Whether the group is gone, so that nobody can join it afterwards either.
    pub(super) is_deleted: bool,
}

impl Drop for Empty {
    fn drop(&mut self) {
        self.group.members.lock().is_kept_empty = self.is_deleted;
    }
}

/// A member, for descriptions.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberInfo {
    pub(super) client_id: String,
    pub(super) topics: Vec<Arc<str>>,
    kind: MemberKind,
}

/// Where the settings of a member come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberKind {
    /// A local share consumer. Its settings must equal those of all other local members.
    #[default]
    Consumer,
    /// The handle of a queue. It follows the queue's settings when another handle changes them.
    Queue,
    /// The handle of a queue whose settings are unknown. It applies none until it takes a job, so that pushing changes no other job.
    UnconfiguredQueue,
    /// A member that joined through the server. The settings of local members apply to it.
    #[cfg(feature = "server")]
    Remote,
}

impl Members {
    fn has(&self, kind: MemberKind) -> bool {
        self.by_number.values().any(|member| member.kind == kind)
    }

    fn has_local(&self) -> bool {
        self.has(MemberKind::Consumer) || self.has(MemberKind::Queue)
    }

    fn check_not_kept_empty(&self, group: &str) -> Result<()> {
        if self.is_kept_empty {
            return Err(Error::illegal_state(format!("group {group} is being reset or deleted: try again")));
        }
        Ok(())
    }
}

impl ShareGroup {
    pub(super) fn new(name: &str, shared: &Arc<Shared>) -> Arc<Self> {
        Arc::new(ShareGroup {
            name: name.into(),
            shared: Arc::clone(shared),
            hasher: RandomState::new(),
            rules: ArcSwapOption::empty(),
            members: Mutex::default(),
            adopting: RwLock::default(),
            job_time_limit: AtomicU64::new(micros(ShareConsumerConfig::new().get_max_poll_interval())),
            partitions: RwLock::default(),
            adding: Mutex::default(),
            has_suspect: AtomicBool::new(false),
            freed: AtomicI64::new(0),
            waiters: Waiters::default(),
        })
    }

    /// Takes a member in. Returns its number. The rules of local members hold for remote ones, whoever came first.
    ///
    /// # Errors
    ///
    /// `IllegalState` if a local member has other rules than those that are there, or the group is being reset or deleted, and with
    /// `share.order=key` why keys could not be read.
    pub(super) fn join(&self, config: &ShareConsumerConfig, kind: MemberKind) -> Result<u32> {
        let (number, begun) = {
            let mut members = self.members.lock();
            members.check_not_kept_empty(&self.name)?;
            let rules = Rules::new(config);
            let begun = match (kind, self.rules().filter(|_| members.has_local())) {
                (MemberKind::UnconfiguredQueue, _) => Vec::new(),
                #[cfg(feature = "server")]
                (MemberKind::Remote, Some(_)) => Vec::new(),
                (_, Some(former)) if kind == MemberKind::Consumer || members.has(MemberKind::Consumer) => {
                    former.check_same(&self.name, &rules).map(|()| Vec::new())?
                }
                _ => self.adopt(&members, rules)?,
            };
            if matches!(kind, MemberKind::Consumer | MemberKind::Queue) {
                members.local_rules = self.rules();
            }
            if kind == MemberKind::Queue {
                members.queue_config = Some(config.clone());
                self.job_time_limit.store(micros(config.get_max_poll_interval()), Ordering::Relaxed);
            }
            let number = self.shared.next_number();
            let client_id = config.get_client_id().to_owned();
            members.by_number.insert(number, MemberInfo { client_id, topics: Vec::new(), kind });
            (number, begun)
        };
        write_begun(&begun);
        self.tell_free(); // the limits may have been raised
        Ok(number)
    }

    /// Makes an unconfigured queue handle a regular one. The defaults apply unless a local member has set other rules.
    pub(super) fn configure_queue(&self, number: u32) -> Result<()> {
        let mut members = self.members.lock();
        let mut begun = Vec::new();
        if !members.has_local() {
            let config = members.queue_config.get_or_insert_with(|| ShareConsumerConfig::new().group_id(&*self.name));
            let rules = Rules::new(config);
            begun = self.adopt(&members, rules)?;
            members.local_rules = self.rules();
        }
        if let Some(member) = members.by_number.get_mut(&number) {
            member.kind = MemberKind::Queue;
        }
        drop(members);
        write_begun(&begun);
        Ok(())
    }

    /// Returns the queue's settings while one of its handles is open.
    pub(super) fn queue_config(&self) -> Option<ShareConsumerConfig> {
        let members = self.members.lock();
        members.queue_config.clone().filter(|_| members.has(MemberKind::Queue))
    }

    /// Returns the time limit of a job in the queue's settings.
    pub(crate) fn job_time_limit(&self) -> Duration {
        Duration::from_micros(self.job_time_limit.load(Ordering::Relaxed))
    }

    /// Keeps the rules from changing until the guard is dropped. A thread may hold several guards.
    pub(super) fn keep_rules(&self) -> impl Sized + '_ {
        self.adopting.read_recursive()
    }

    /// Works by these rules from now on. No member acquires records meanwhile, because a record may turn out to be blocked by
    /// its key, or to be a suspect.
    fn adopt(&self, members: &Members, rules: Rules) -> Result<Vec<Begun>> {
        if !members.by_number.is_empty() && self.rules().is_some_and(|former| former.settings == rules.settings) {
            return Ok(Vec::new());
        }
        let (_adopting, shares, rules) = (self.adopting.write(), self.shares(), Arc::new(rules));
        shares.iter().try_for_each(|share| share.look_at_keys(&rules))?;
        self.rules.store(Some(Arc::clone(&rules)));
        Ok(shares.into_iter().filter_map(|share| Some((share.begin(&rules)?, share))).collect())
    }

    /// Keeps members out, if there are none.
    pub(super) fn keep_empty(self: &Arc<Self>) -> Result<Empty> {
        let mut members = self.members.lock();
        if !members.by_number.is_empty() {
            return Err(Error::new(ErrorKind::NonEmptyGroup { group: self.name.to_string() }));
        }
        members.check_not_kept_empty(&self.name)?;
        members.is_kept_empty = true;
        Ok(Empty { group: Arc::clone(self), is_deleted: false })
    }

    pub(super) fn leave(&self, number: u32) {
        self.members.lock().by_number.remove(&number);
    }

    pub(super) fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.load_full()
    }

    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    pub(super) fn shares(&self) -> Vec<Arc<SharePartition>> {
        self.partitions.read().values().cloned().collect()
    }

    /// The same, with those that are just being added.
    pub(super) fn settled_shares(&self) -> Vec<Arc<SharePartition>> {
        let _adding = self.adding.lock();
        self.shares()
    }

    pub(super) fn find(&self, partition: &Partition) -> Option<Arc<SharePartition>> {
        self.partitions.read().get(&(partition.topic_id(), partition.name().partition())).cloned()
    }

    pub(super) fn insert(&self, share: Arc<SharePartition>) {
        let key = (share.partition.topic_id(), share.partition.name().partition());
        self.partitions.write().insert(key, share);
    }

    /// Takes out what `goes` says.
    pub(super) fn remove(&self, goes: impl Fn(&SharePartition) -> bool) -> Vec<Arc<SharePartition>> {
        let mut partitions = self.partitions.write();
        let gone: Vec<_> = partitions.iter().filter(|(_, share)| goes(share)).map(|(key, _)| *key).collect();
        gone.iter().filter_map(|key| partitions.remove(key)).collect()
    }

    /// The partitions of a topic as the group shares them. Those that it has never had begin where its rules say; what came after
    /// `since`, a version of the broker's topics, and what was added to a topic that it has, at the first record. Durable when it
    /// returns.
    pub(super) fn share(self: &Arc<Self>, topic: &Topic, since: u64) -> Result<Vec<Arc<SharePartition>>> {
        let partitions = topic.partitions();
        let mut shares: Vec<_> = partitions.iter().filter_map(|partition| self.find(partition)).collect();
        if shares.len() < partitions.len() {
            shares = self.add(partitions, since)?;
        }
        let fresh: Vec<_> = shares.iter().filter(|share| !share.is_begun()).collect();
        if !fresh.is_empty() {
            fresh.iter().try_for_each(|share| share.sync_beginning())?;
            self.record_topics()?;
            fresh.iter().for_each(|share| share.note_begun());
        }
        Ok(shares)
    }

    /// Adds those of a topic's partitions that the group has not.
    pub(super) fn add(self: &Arc<Self>, partitions: &[Arc<Partition>], since: u64) -> Result<Vec<Arc<SharePartition>>> {
        let _adding = self.adding.lock();
        let begins = self.rules().map_or(AutoOffsetReset::Earliest, |rules| rules.begins);
        // Those of a subscription that failed do not count.
        let has_some = partitions.iter().any(|partition| self.find(partition).is_some_and(|share| share.is_begun()));
        let mut shares = Vec::new();
        for partition in partitions {
            if let Some(share) = self.find(partition) {
                shares.push(share);
                continue;
            }
            let is_new = has_some || since < partition.came_with();
            let begins = if is_new { AutoOffsetReset::Earliest } else { begins };
            let start = first_offset(partition, begins, self.shared.clock.now())?;
            let key = self.key_of(partition);
            let (log, place) = (self.shared.log.partition(&key)?, self.shared.log.first_place(&key));
            let mut writer = StateWriter::new(key, log, place);
            writer.snapshot((Some(start), Vec::new(), 0), &[], false, self.shared.clock.now())?;
            let share = SharePartition::new(self, Arc::clone(partition), writer, InFlight::new(start));
            let log = partition.log()?;
            self.insert(Arc::clone(&share));
            log.note_share_begins(start); // behind that: see `ShareGroups::note_done`
            shares.push(share);
        }
        Ok(shares)
    }

    pub(super) fn key_of(&self, partition: &Partition) -> StateKey {
        let (group, topic_id) = (self.name.to_string(), partition.topic_id());
        StateKey { group, topic_id, partition: partition.name().partition() }
    }

    /// Writes down which partitions have state.
    pub(super) fn record_topics(&self) -> Result<()> {
        let mut topics: Vec<SharedTopic> = Vec::new();
        for share in self.shares() {
            let (topic_id, name) = (share.partition.topic_id(), share.partition.name());
            match topics.last_mut().filter(|last| last.topic_id == topic_id) {
                Some(last) => last.partitions.push(name.partition()),
                None => topics.push(SharedTopic {
                    topic_id,
                    name: name.topic().to_owned(),
                    partitions: vec![name.partition()],
                }),
            }
        }
        self.shared.log.add_lost_topics(&self.name, &mut topics);
        self.shared.coordinator.record_shared_topics(&self.name, topics)
    }

    /// Whether a record that may end the process is in somebody's hands.
    pub(super) fn has_suspect(&self) -> bool {
        self.has_suspect.load(Ordering::Acquire)
    }

    pub(super) fn claim_suspect(&self) -> bool {
        !self.has_suspect.swap(true, Ordering::AcqRel)
    }

    pub(super) fn release_suspect(&self) {
        self.shared.isolation.leave(self);
        self.has_suspect.store(false, Ordering::Release);
    }

    /// Those who wait for records that are free again.
    pub(super) fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// How often records have become free.
    pub(super) fn freed(&self) -> i64 {
        self.freed.load(Ordering::Acquire)
    }

    /// Records have become free. The caller holds no lock.
    pub(super) fn tell_free(&self) {
        self.wake_members();
        if self.shared.isolation.take_wake_request()
            && let Some(groups) = self.shared.log.owner()
        {
            groups.all().iter().for_each(|group| group.wake_members());
        }
    }

    fn wake_members(&self) {
        let freed = self.freed.fetch_add(1, Ordering::AcqRel) + 1;
        self.waiters.wake(freed);
    }
}

#[cfg(feature = "server")]
impl ShareGroup {
    /// Has the members work by these rules, if all are remote.
    pub(super) fn follow(&self, rules: Rules) -> Result<()> {
        let members = self.members.lock();
        if members.by_number.is_empty() || members.has_local() {
            return Ok(());
        }
        let begun = self.adopt(&members, rules)?;
        drop(members);
        write_begun(&begun);
        Ok(())
    }

    /// The rules that local members had last, and whether one of them is there.
    pub(super) fn local_rules(&self) -> (Option<Arc<Rules>>, bool) {
        let members = self.members.lock();
        (members.local_rules.clone(), members.has_local())
    }
}

/// What new rules have changed in a partition.
type Begun = (Arc<Round>, Arc<SharePartition>);

/// What cannot be written now, the timer tries again.
fn write_begun(begun: &[Begun]) {
    begun.iter().for_each(|(round, share)| drop(share.write(round)));
}

/// Where a group begins.
pub(super) fn first_offset(partition: &Partition, begins: AutoOffsetReset, now: Timestamp) -> Result<Offset> {
    match begins {
        AutoOffsetReset::Earliest | AutoOffsetReset::None => partition.log_start(),
        AutoOffsetReset::Latest => partition.high_watermark(),
        AutoOffsetReset::ByDuration(age) => {
            let since = now.saturating_sub(Timestamp::try_from(age.as_millis()).unwrap_or(Timestamp::MAX));
            let found = partition.list_offset(OffsetSpec::Timestamp(since))?;
            found.map_or_else(|| partition.high_watermark(), |found| Ok(found.offset))
        }
    }
}
