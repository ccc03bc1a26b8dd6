//! The owner of the decision which disk space to free next.
//!
//! | occasion | what is freed | by whom |
//! |---|---|---|
//! | a log rolls beyond `retention.bytes` | its oldest segments | the cleaner thread, or the writers if it falls behind |
//! | a retention check, or a close that catches up on one | finished jobs, and segments by size and by age | the cleaner or the closing thread |
//! | a retention check once a week | all finished and deleted data, however little it is | the same |
//! | once a second, a retention check, and every close | [released records](super::release) | the cleaner or the closing thread |
//! | the store or the disk is full | the steps below | the thread that needs the space, and the cleaner thread |
//!
//! When space is short, the steps run in this order, which is that of their cost, until one has freed enough:
//!
//! 1. Remove the finished jobs of queues, and delete the released records and the segments that retention gives up.
//! 2. Trim the first segments of the logs, starting with the one that frees most.
//! 3. Compact the logs in which that is [worth its cost](super::compaction_requests).
//!
//! Only then may [admission](crate::topic::admission) give up outcomes, refuse a record, or [evict](super::eviction) live ones.
//!
//! An application must be able to read expired records, or to change its settings, before the first retention check. Until then,
//! records expire by age only when a writer lacks space.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use super::compaction_requests::{CompactionRequests, Shortage};
use crate::cap::Cap;
use crate::collections::SharedSort;
use crate::config::BrokerConfig;
use crate::error::{ErrorKind, Result};
use crate::log::{Log, SpaceReclaimUrgency};
use crate::random::random_u64;
use crate::sync::native::AtomicBool as NativeAtomicBool;
use crate::sync::{Arc, AtomicBool, Mutex, OnceLock, Ordering, Weak};
use crate::topic::admission::SpaceGoal;
use crate::topic::partition::Partition;
use crate::topic::topic_name::is_internal;
use crate::topic::topics::Topics;
use crate::types::Offset;

/// How much to free on a full disk, whose free space is unknown.
const FULL_DISK_TARGET_BYTES: u64 = 4 << 20;

/// A disk with less free space at the open may refuse the first batch.
const FULL_AT_OPEN_BYTES_MAX: Cap<u64> = Cap::new(1 << 20, 512);

/// The logs are not searched again within this time, unless they have changed.
const SEARCH_REUSE_TIME: Duration = Duration::from_millis(100);

/// How long a writer compacts or waits for compaction even if it has no time, since the alternative is to refuse its record.
const WRITER_COMPACTION_TIME: Duration = Duration::from_secs(1);

/// Problems with freeing space are logged at most this often, because every refused record can meet them again.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The time between two retention checks that remove all finished data from the files. Each rewrites at most the live data.
const ERASURE_INTERVAL: Cap<Duration> = Cap::new(Duration::from_secs(7 * 24 * 3600), Duration::from_secs(3));

/// A backlog counts as moving while the deletions of its records are at most this far apart.
const DELETION_PAUSE_MAX: Duration = Duration::from_secs(5);

/// An attempt to give up outcomes may find an earlier compaction unfinished, or free less than it has estimated.
const OUTCOME_ROUNDS_MAX: usize = 3;

/// Which state of ended jobs a full store may give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OutcomeScope {
    /// The outcomes of dead jobs, whose letters say the same.
    Deaths,
    Outcomes,
    /// All outcomes, and after them the windows of unique keys.
    OutcomesAndKeys,
}

/// The layer that knows which records of queues are finished. Its calls can wake tasks, so the caller must hold no lock.
pub(crate) trait QueueSpace: Send + Sync {
    /// Deletes superseded state, and the finished records of the queues that `is_included` accepts when their turn comes. Returns the
    /// bytes of records freed, and the first error.
    fn delete_finished_records(
        &self,
        urgency: SpaceReclaimUrgency,
        is_included: &dyn Fn(&Log) -> bool,
    ) -> (u64, Result<()>);

    /// Does the same for a writer that lacks space, with less delay for the workers.
    fn reclaim_for_writer(&self, urgency: SpaceReclaimUrgency);

    /// Deletes and reports the oldest outcomes in `scope`, if `wanted_bytes` is not 0 once it is this call's turn. Returns whether a
    /// compaction of their topic has been requested, and would free space.
    fn give_up_outcomes(&self, scope: OutcomeScope, wanted_bytes: &dyn Fn() -> u64) -> Result<bool>;

    /// Returns whether a deletion has had to omit the queues, and should be repeated.
    fn has_omitted_queues(&self) -> bool;

    /// Discards the buffered records that keep the space of removed segments.
    fn unpin_removed_segments(&self);
}

/// The layer that knows what consumer groups have committed. The caller must hold no lock.
pub(crate) trait GroupProgress: Send + Sync {
    /// Returns the groups of `retention.groups` and the mirrors of `partition`, each with the first offset that it still needs.
    fn holders_of(&self, partition: &Partition) -> Result<Vec<(String, Offset)>>;

    /// Makes the commits of `group` survive a power cut.
    fn sync_commits(&self, group: &str) -> Result<()>;
}

/// The state behind [`Topics::reclaim_for_writer`] and its relatives. It frees nothing until it is [attached](Topics::attach_reclaimer).
#[derive(Debug, Default)]
pub(crate) struct SpaceReclaimer {
    context: OnceLock<ReclaimContext>,
    /// The partitions that have rolled beyond `retention.bytes`. Each stays here until its deletion has finished.
    oversized: Mutex<VecDeque<Weak<Partition>>>,
    /// Held while `oversized` is worked off.
    deleting: Mutex<()>,
    /// Whether one of those partitions has rolled again, so that writers must help. Reading a stale value delays that by a batch.
    is_behind: NativeAtomicBool,
    /// Whether an append has found the disk full since the last search.
    has_found_disk_full: AtomicBool,
    last_full_disk: Mutex<Option<Instant>>,
    /// Whether the store has refused a write since the cleaner thread last looked.
    has_refused_write: AtomicBool,
    /// Whether the disk had no room for a batch at the open, and no writer has searched for space since.
    was_full_at_open: NativeAtomicBool,
    /// Whether a retention check has run in this process.
    has_checked_retention: AtomicBool,
    /// Held while the logs are searched for space. No waiter is woken meanwhile, because a woken task may need space too.
    search: Mutex<SearchHistory>,
    last_warning: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct ReclaimContext {
    topics: Weak<Topics>,
    queues: Weak<dyn QueueSpace>,
    groups: Weak<dyn GroupProgress>,
    /// Whether retention and compaction may run without being asked for.
    applies_retention: bool,
    compacts: bool,
}

#[derive(Debug, Default)]
struct SearchHistory {
    /// The time of the last search if it has freed too little, and the counts of changes to the logs and the topics that it has seen.
    last_search: Option<(Instant, [u64; 2])>,
    compaction_requests: CompactionRequests,
    /// The store's count of deletions at the last search.
    deletion_count: u64,
    /// The times of the last two searches that have found new deletions, the later one last.
    deletions_seen_at: [Option<Instant>; 2],
}

impl SearchHistory {
    /// Notes the store's count of deletions, and returns whether more of them are to be expected soon.
    fn expects_deletions(&mut self, count: u64, now: Instant) -> bool {
        if std::mem::replace(&mut self.deletion_count, count) != count {
            self.deletions_seen_at = [self.deletions_seen_at[1], Some(now)];
        }
        let [Some(earlier), Some(later)] = self.deletions_seen_at else { return false };
        later <= earlier + DELETION_PAUSE_MAX && now <= later + DELETION_PAUSE_MAX
    }
}

impl SpaceReclaimer {
    /// Returns whether writers must help retention before they append more.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Queues a partition that has rolled, if that lets retention delete a segment. Returns whether it has.
    pub(in crate::topic) fn on_rolled(&self, partition: &Arc<Partition>, log: &Log) -> bool {
        if !self.applies_retention() || !log.has_excess_segment() {
            return false;
        }
        let (is_far_beyond, partition) = (log.is_far_beyond_retention_bytes(), Arc::downgrade(partition));
        let mut oversized = self.oversized.lock();
        // The first entry may be in progress, and have missed this roll.
        let (is_first, is_waiting) = (
            oversized.front().is_some_and(|first| first.ptr_eq(&partition)),
            oversized.iter().skip(1).any(|other| other.ptr_eq(&partition)),
        );
        if is_far_beyond && (is_first || is_waiting) {
            self.is_behind.store(true, Ordering::Relaxed);
        }
        oversized.extend((!is_waiting).then_some(partition));
        true
    }

    /// Records that an append has failed because the disk is full.
    pub(in crate::topic) fn on_disk_full(&self, now: Instant) {
        self.has_found_disk_full.store(true, Ordering::Relaxed);
        *self.last_full_disk.lock() = Some(now);
    }

    pub(in crate::topic) fn last_full_disk(&self) -> Option<Instant> {
        *self.last_full_disk.lock()
    }

    /// Records that the store has refused a write, so that the cleaner thread frees space for the next one.
    pub(in crate::topic) fn on_refusal(&self) {
        self.has_refused_write.store(true, Ordering::Relaxed);
    }

    /// Returns the topics, for a partition that needs space. There are none for a read-only broker.
    pub(in crate::topic) fn topics(&self) -> Option<Arc<Topics>> {
        self.context.get()?.topics.upgrade()
    }

    fn queues(&self) -> Option<Arc<dyn QueueSpace>> {
        self.context.get()?.queues.upgrade()
    }

    fn compacts(&self) -> bool {
        self.context.get().is_some_and(|context| context.compacts)
    }

    fn applies_retention(&self) -> bool {
        self.context.get().is_some_and(|context| context.applies_retention)
    }
}

impl Topics {
    fn reclaimer(&self) -> &SpaceReclaimer {
        &self.flusher().reclaimer
    }

    pub(super) fn group_progress(&self) -> Option<Arc<dyn GroupProgress>> {
        self.reclaimer().context.get()?.groups.upgrade()
    }

    /// Lets the reclaimer work. With the settings of a tool, it frees only what the application has finished or deleted.
    pub(crate) fn attach_reclaimer(
        self: &Arc<Self>,
        queues: Weak<dyn QueueSpace>,
        groups: Weak<dyn GroupProgress>,
        config: &BrokerConfig,
        opened_at: Instant,
    ) {
        let _ = self.reclaimer().context.set(ReclaimContext {
            topics: Arc::downgrade(self),
            queues,
            groups,
            applies_retention: config.has_background_retention() && !config.is_for_tool(),
            compacts: config.has_background_compaction() && !config.is_for_tool(),
        });
        self.compaction.on_opened(opened_at);
        let is_full = self.measure_free_disk_space().is_some_and(|bytes| bytes < FULL_AT_OPEN_BYTES_MAX.get());
        self.reclaimer().was_full_at_open.store(is_full, Ordering::Relaxed);
    }

    /// Lets the size of segments follow the free space, which other programs change too. Call it about once a second. Returns
    /// the free bytes, if they are known.
    pub(crate) fn measure_free_disk_space(&self) -> Option<u64> {
        let free_bytes = self.layout.disk.free_bytes(&self.layout.dir);
        self.disk_usage().set_free_disk_bytes(free_bytes);
        free_bytes
    }

    /// Returns whether a writer should call [`make_room`](Topics::make_room) before it appends.
    pub(crate) fn needs_room(&self) -> bool {
        let reclaimer = self.reclaimer();
        self.disk_space_reserve().is_disk_full()
            || reclaimer.is_behind()
            || reclaimer.was_full_at_open.load(Ordering::Relaxed)
    }

    /// Frees space if the disk is full, or if the writers have outpaced retention. The caller must hold no lock.
    pub(crate) fn make_room(&self) {
        if self.reclaimer().is_behind() {
            let _hurry = self.pacer().hurry();
            self.delete_segments_of_oversized_logs(None);
        }
        // A program that exits at its first error would never get as far as the cleaner thread.
        let was_full_at_open = &self.reclaimer().was_full_at_open;
        if was_full_at_open.load(Ordering::Relaxed) && was_full_at_open.swap(false, Ordering::Relaxed) {
            self.disk_space_reserve().mark_depleted();
        }
        if self.disk_space_reserve().is_disk_full() {
            self.reclaim_for_full_disk();
        }
    }

    /// Runs `append`. If the disk is full, frees space and runs it once more. The caller must hold no lock.
    pub(crate) fn retry_on_full_disk<T>(&self, mut append: impl FnMut() -> Result<T>) -> Result<T> {
        match append() {
            Err(error) if *error.kind() == ErrorKind::StorageFull => {
                self.reclaim_for_full_disk();
                append()
            }
            appended => appended,
        }
    }

    fn reclaim_for_full_disk(&self) {
        self.reclaim_for_writer(SpaceGoal::below_limit(self.disk_usage(), 0), SpaceReclaimUrgency::Full, None);
    }

    /// Frees data that was given up, for a writer that has found the disk or the store full. It waits until `deadline` for a
    /// compaction that can help, or briefly without one. The caller must hold no lock.
    ///
    /// Errors are only logged, because the writer reports the lack of space itself.
    #[cold]
    pub(in crate::topic) fn reclaim_for_writer(
        &self,
        goal: SpaceGoal<'_>,
        urgency: SpaceReclaimUrgency,
        deadline: Option<Instant>,
    ) {
        let was_disk_full = self.disk_space_reserve().is_disk_full();
        self.reclaimer().queues().inspect(|queues| queues.reclaim_for_writer(urgency));
        self.search_logs(goal, was_disk_full, true);
        self.run_requested_compactions(goal, was_disk_full, deadline);
    }

    /// Frees all that was given up and keeps the store above its limit. Unless it `may_compact`, it leaves that step to the cleaner
    /// thread. The caller must hold no lock.
    pub(in crate::topic) fn reclaim_for_accepted_work(&self, may_compact: bool) {
        let goal = SpaceGoal::below_limit(self.disk_usage(), 0);
        self.reclaimer().queues().inspect(|queues| queues.reclaim_for_writer(SpaceReclaimUrgency::Critical));
        self.search_logs(goal, false, false);
        if may_compact {
            self.run_requested_compactions(goal, false, None);
        }
    }

    /// Gives up outcomes while `wanted_bytes` is not 0. Unless it `may_compact`, it leaves the rest to the cleaner thread. The caller must
    /// hold no lock.
    pub(in crate::topic) fn reclaim_outcomes(
        &self,
        scope: OutcomeScope,
        wanted_bytes: &dyn Fn() -> u64,
        may_compact: bool,
    ) {
        // Without compaction, their tombstones would only take more space.
        let Some(queues) = self.reclaimer().queues().filter(|_| self.reclaimer().compacts()) else { return };
        for _ in (0..OUTCOME_ROUNDS_MAX).take_while(|_| 0 < wanted_bytes()) {
            let _hurry = self.pacer().hurry();
            match queues.give_up_outcomes(scope, wanted_bytes) {
                Ok(true) => self.flusher().cleaner_signal.notify_segment_sealed(),
                Ok(false) => return,
                Err(error) => return self.warn_about_space(format_args!("cannot give up outcomes of jobs: {error}")),
            }
            if !may_compact {
                return;
            }
            // A second run removes the tombstones.
            let deadline = self.layout.clock.instant() + WRITER_COMPACTION_TIME;
            self.compact_until(deadline, deadline, &|| 0 < wanted_bytes());
        }
    }

    /// Runs or awaits the compactions that a search has requested, until `goal` is met.
    pub(super) fn run_requested_compactions(&self, goal: SpaceGoal<'_>, is_disk_full: bool, deadline: Option<Instant>) {
        let has_space = || goal.is_met();
        if has_space() && !is_disk_full {
            return;
        }
        let requested = self.partitions_whose_log(&Log::awaits_requested_compaction);
        if requested.is_empty() || !self.reclaimer().compacts() {
            return;
        }
        let is_needed = || {
            (is_disk_full || !has_space())
                && requested.iter().any(|partition| partition.log().is_ok_and(Log::awaits_requested_compaction))
        };
        let (_hurry, now) = (self.pacer().hurry(), self.layout.clock.instant());
        let soonest = now + WRITER_COMPACTION_TIME;
        let deadline = deadline.filter(|_| !is_disk_full).map_or(soonest, |deadline| deadline.max(soonest));
        // On a full disk, the writer may get by without the compaction.
        self.compact_until(deadline, if is_disk_full { now } else { deadline }, &is_needed);
        if !is_disk_full && is_needed() {
            self.warn_about_space(format_args!(
                "the store is full and compaction has not freed space in time, so store.full.policy applies; raise \
                 store.max.bytes if this recurs"
            ));
        }
    }

    /// Logs a problem with freeing space, unless one was logged within [`WARNING_INTERVAL`].
    fn warn_about_space(&self, problem: fmt::Arguments<'_>) {
        let (now, mut last) = (self.layout.clock.instant(), self.reclaimer().last_warning.lock());
        if last.is_none_or(|last| last + WARNING_INTERVAL <= now) {
            *last = Some(now);
            drop(last);
            tracing::warn!("{problem}");
        }
    }

    /// Runs one step that frees space in `partition`, and logs its error. The next search or retention check tries again.
    pub(super) fn try_to_free<T>(
        &self,
        partition: &Arc<Partition>,
        what: &str,
        step: impl FnOnce() -> Result<T>,
    ) -> Option<T> {
        let outcome = self.catch_partition_panic(partition, step);
        // Calls that use a partition report that it is unavailable or deleted.
        if let (Err(error), Ok(_)) = (&outcome, partition.log()) {
            self.warn_about_space(format_args!("cannot {what} of {} to free space: {error}", partition.name()));
        }
        outcome.ok()
    }

    /// Runs the steps for the logs, but only requests the compaction. `is_for_writer` says that a record depends on the result.
    fn search_logs(&self, goal: SpaceGoal<'_>, is_disk_full: bool, is_for_writer: bool) {
        let (reclaimer, usage, mut changed) = (self.reclaimer(), self.disk_usage(), Vec::new());
        let is_disk_full = reclaimer.has_found_disk_full.swap(false, Ordering::Relaxed) || is_disk_full;
        let is_short = || is_disk_full || !goal.is_met();
        if !is_short() {
            return;
        }
        let _hurry = self.pacer().hurry();
        self.delete_released_records_for_space();
        let mut history = reclaimer.search.lock();
        let (now, changes) = (self.layout.clock.instant(), [usage.change_count(), self.topic_map_version()]);
        let is_repeated = |(at, seen): (Instant, _)| seen == changes && now < at + SEARCH_REUSE_TIME;
        if !is_short() || history.last_search.is_some_and(is_repeated) {
            return;
        }
        let for_disk = usage.bytes().saturating_sub(if is_disk_full { FULL_DISK_TARGET_BYTES } else { 0 });
        let bytes_to_keep = usage.bytes().saturating_sub(goal.excess_bytes()).min(for_disk);
        let has_enough = || goal.is_met() && (!is_disk_full || usage.bytes() <= for_disk);
        let partitions = self.all_partitions();
        self.current_time_for_retention(); // passes the current expiry time to the logs
        let expires_by_age = is_for_writer || reclaimer.has_checked_retention.load(Ordering::Relaxed);
        self.delete_expired_segments(&partitions, expires_by_age, &mut changed);
        let is_moving = history.expects_deletions(usage.deletion_count(), now);
        if !has_enough() {
            let tolerated_bytes = if is_moving { self.tolerated_deleted_bytes(bytes_to_keep) } else { 0 };
            self.trim_logs(&partitions, bytes_to_keep, tolerated_bytes, &mut changed);
        }
        if !has_enough() {
            self.request_compactions(
                &partitions,
                is_disk_full,
                goal.wanted_bytes(),
                &mut history.compaction_requests,
                &mut changed,
            );
        }
        history.last_search = (expires_by_age && !has_enough()).then(|| (self.layout.clock.instant(), changes));
        drop(history);
        if is_disk_full {
            self.unpin_removed_segments();
            self.layout.open_files.drop_queue.drop_pending(); // a mapped file keeps its space
            self.disk_space_reserve().reacquire_available_space();
        }
        changed.iter().for_each(|partition| partition.wake_all());
    }

    fn delete_expired_segments(&self, partitions: &[Arc<Partition>], by_age: bool, changed: &mut Vec<Arc<Partition>>) {
        for partition in partitions.iter().filter(|_| self.reclaimer().applies_retention()) {
            let delete = || partition.log()?.enforce_retention(self.layout.clock.now(), by_age);
            if self.try_to_free(partition, "delete segments", delete).is_none_or(|removed| 0 < removed.segments) {
                changed.push(Arc::clone(partition));
            }
        }
    }

    fn trim_logs(
        &self,
        partitions: &[Arc<Partition>],
        bytes_to_keep: u64,
        tolerated_bytes: u64,
        changed: &mut Vec<Arc<Partition>>,
    ) {
        let by_size = self.reclaimer().applies_retention();
        let gain_of = |partition: &Arc<Partition>| partition.log().map_or(0, |log| log.trimmable_bytes(by_size));
        // The owners of internal topics expect no offset gaps in them.
        let candidates = partitions.iter().filter(|partition| !is_internal(partition.name().topic()));
        let mut gains: Vec<_> = candidates.map(|it| (gain_of(it), it)).filter(|(gain, _)| 0 < *gain).collect();
        gains.shared_sort_by_key(|(gain, _)| Reverse(*gain));
        let is_all_deleted =
            gains.iter().all(|(gain, it)| it.log().is_ok_and(|log| log.trimmable_bytes(false) == *gain));
        let total_gain: u64 = gains.iter().map(|(gain, _)| gain).sum();
        if is_all_deleted && total_gain <= tolerated_bytes {
            return;
        }
        for (_, partition) in gains.into_iter().take_while(|_| bytes_to_keep < self.disk_usage().bytes()) {
            let trim = || partition.log()?.trim_first_segment(by_size, self.layout.clock.now());
            self.try_to_free(partition, "trim the first segment", trim);
            changed.push(Arc::clone(partition));
        }
    }

    /// Returns how many deleted bytes may wait for the deletion of their segments, which take a sixteenth of the store. A backlog that
    /// moves through a full store would otherwise be copied again and again. No large write or live record has to give way to them.
    fn tolerated_deleted_bytes(&self, bytes_to_keep: u64) -> u64 {
        let tolerated = |limit: u64| if limit.saturating_sub(bytes_to_keep) <= limit / 16 { limit / 16 } else { 0 };
        let limit = self
            .disk_usage()
            .limit_bytes()
            .filter(|_| !self.drops_oldest() && !self.disk_space_reserve().is_disk_full());
        limit.map_or(0, tolerated)
    }

    fn request_compactions(
        &self,
        partitions: &[Arc<Partition>],
        is_disk_full: bool,
        wanted_bytes: u64,
        requests: &mut CompactionRequests,
        changed: &mut Vec<Arc<Partition>>,
    ) {
        if !self.reclaimer().compacts() {
            return;
        }
        let evictable_bytes = if self.drops_oldest() { self.eviction_split().evictable_bytes } else { 0 };
        let shortage = match is_disk_full {
            true => Shortage::Disk { has_reserve: self.disk_space_reserve().can_spare(0) },
            false => Shortage::Store { evictable_bytes, wanted_bytes },
        };
        for partition in requests.select(partitions, shortage, self.layout.clock.instant()) {
            let request = || partition.log().and_then(|log| log.request_compaction().and(log.sync_to(log.log_end())));
            self.try_to_free(partition, "start a compaction", request);
            if is_disk_full {
                self.compaction.end_backoff(partition.name()); // an earlier run may have had more to copy
            }
            changed.push(Arc::clone(partition));
            self.flusher().cleaner_signal.notify_segment_sealed();
        }
        self.admit_ahead_of_compaction(requests.expected_gain());
    }

    /// Does the work that writers have left to the cleaner thread. Call it when they signal that, and about once a second.
    pub(crate) fn reclaim_in_background(&self) {
        self.delete_segments_of_oversized_logs(None);
        let (reclaimer, usage) = (self.reclaimer(), self.disk_usage());
        let Some(queues) = reclaimer.queues() else { return };
        let is_disk_full = self.disk_space_reserve().is_disk_full();
        // Some writers only retry a rejected append: producer batches, the record scheduler and the mirror.
        let was_rejected = reclaimer.has_refused_write.swap(false, Ordering::Relaxed);
        let has_failed_writer = was_rejected || reclaimer.has_found_disk_full.load(Ordering::Relaxed);
        if has_failed_writer || is_disk_full {
            let _ = queues.delete_finished_records(SpaceReclaimUrgency::Full, &|_| true);
            let headroom = usage.limit_bytes().filter(|_| was_rejected).map_or(0, |limit| limit / 20);
            self.search_logs(SpaceGoal::below_limit(usage, headroom), is_disk_full, has_failed_writer);
        } else if queues.has_omitted_queues() {
            let _ = queues.delete_finished_records(SpaceReclaimUrgency::Routine, &|_| true);
        }
        self.admit_progress_in_background();
    }

    /// Deletes the segments beyond `retention.bytes` of the logs that have rolled, until `deadline`.
    pub(crate) fn delete_segments_of_oversized_logs(&self, deadline: Option<Instant>) {
        let (reclaimer, mut changed) = (self.reclaimer(), Vec::new());
        let deleting = reclaimer.deleting.lock();
        let count = reclaimer.oversized.lock().len();
        for _ in (0..count).take_while(|_| self.is_before(deadline)) {
            let first = reclaimer.oversized.lock().front().and_then(Weak::upgrade);
            if let Some(partition) = first {
                let delete = || partition.log()?.enforce_retention(self.layout.clock.now(), false);
                self.try_to_free(&partition, "delete segments", delete);
                changed.push(partition);
            }
            reclaimer.oversized.lock().pop_front();
        }
        reclaimer.is_behind.store(false, Ordering::Relaxed);
        drop(deleting);
        changed.iter().for_each(|partition| partition.wake_all());
    }

    /// Runs a retention check, and continues after a failure. Returns the bytes freed and the first error.
    pub(crate) fn enforce_retention(&self) -> (u64, Result<()>) {
        self.enforce_retention_until(None)
    }

    /// Like [`enforce_retention`](Topics::enforce_retention), but starts on no partition after `deadline`.
    pub(crate) fn enforce_retention_until(&self, deadline: Option<Instant>) -> (u64, Result<()>) {
        let reclaimer = self.reclaimer();
        reclaimer.has_checked_retention.store(true, Ordering::Relaxed);
        let (finished, freeing) = self.delete_finished_records_until(SpaceReclaimUrgency::Routine, deadline);
        let released = self.delete_released_records();
        let (removed, deleting) = self.apply_retention(self.all_partitions(), deadline);
        // An erasure comes last, because it may take all the time that a close has.
        let is_erasure_due = ERASURE_INTERVAL.get() <= self.time_since_erasure();
        let (erased, erasing) = if is_erasure_due { self.erase(deadline) } else { (0, Ok(())) };
        self.layout.open_files.forget_dropped();
        (finished + released + removed + erased, freeing.and(deleting).and(erasing))
    }

    fn delete_finished_records_until(
        &self,
        urgency: SpaceReclaimUrgency,
        deadline: Option<Instant>,
    ) -> (u64, Result<()>) {
        let queues = self.reclaimer().queues();
        queues.map_or((0, Ok(())), |queues| queues.delete_finished_records(urgency, &|_| self.is_before(deadline)))
    }

    /// Removes all finished jobs, and the records below the start of each log, unless `deadline` passes. Returns the bytes freed.
    fn erase(&self, deadline: Option<Instant>) -> (u64, Result<()>) {
        let (mut freed, outcome) = self.delete_finished_records_until(SpaceReclaimUrgency::Erasure, deadline);
        let mut partitions = self.all_partitions();
        partitions.retain(|partition| !is_internal(partition.name().topic())); // their owners erase them
        for partition in partitions.iter().take_while(|_| self.is_before(deadline)) {
            let erase = || partition.log()?.erase_deleted_records(self.layout.clock.now());
            let erased = self.try_to_free(partition, "erase the deleted records", erase);
            freed += erased.unwrap_or(0);
            partition.wake_all();
        }
        if self.is_before(deadline) && !self.reclaimer().queues().is_some_and(|queues| queues.has_omitted_queues()) {
            self.record_erasure();
        }
        (freed, outcome)
    }

    /// Deletes the finished jobs of the queues that keep none. That needs no delay after the open.
    pub(crate) fn delete_finished_jobs(&self) {
        let keeps_none = |log: &Log| has_retention_within(log, Duration::ZERO);
        if let Some(queues) = self.reclaimer().queues() {
            let _ = queues.delete_finished_records(SpaceReclaimUrgency::Routine, &keeps_none); // the next check tries again
        }
    }

    /// Returns whether this process has appended records to one of the application's topics.
    pub(crate) fn has_appended_records(&self) -> bool {
        let is_written = |log: &Log| log.has_records_of_this_process() && !is_internal(log.partition().topic());
        self.all_partitions().iter().any(|partition| partition.log().is_ok_and(is_written))
    }

    /// Applies retention to the logs whose `retention.ms` is at most `time`, and which have records of an earlier process.
    pub(crate) fn enforce_short_retention(&self, time: Duration, deadline: Option<Instant>) {
        let is_due =
            |log: &Log| has_retention_within(log, time) && !log.is_job_queue() && log.has_records_of_earlier_process();
        let _ = self.apply_retention(self.partitions_whose_log(&is_due), deadline); // the next close tries again
    }

    fn apply_retention(&self, partitions: Vec<Arc<Partition>>, deadline: Option<Instant>) -> (u64, Result<()>) {
        let (mut removed, mut outcome) = (0, Ok(()));
        self.current_time_for_retention(); // passes the current expiry time to the logs
        // Closes that run out of time must not all omit the same partitions.
        let start = deadline.map_or(0, |_| random_u64() as usize % partitions.len().max(1));
        let in_turn = partitions.iter().cycle().skip(start).take(partitions.len());
        for partition in in_turn.take_while(|_| self.is_before(deadline)) {
            match self.catch_partition_panic(partition, || partition.enforce_retention()) {
                Ok(bytes) => removed += bytes,
                // Ignore the error of a partition that failed to open or was deleted. It has no segments to remove, and
                // calls that use the partition return the error.
                Err(_) if partition.log().is_err() => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        (removed, outcome)
    }

    /// Makes the library's own buffers let go of removed segments. Call it about once a second.
    pub(crate) fn unpin_removed_segments(&self) {
        if 0 < self.disk_usage().deleted_space_in_use(self.layout.clock.now()).bytes {
            self.layout.fetch_limits.buffers.unpin_removed_segments();
            self.reclaimer().queues().inspect(|queues| queues.unpin_removed_segments());
        }
    }

    /// Returns whether `deadline` has not passed, or there is none.
    pub(crate) fn is_before(&self, deadline: Option<Instant>) -> bool {
        deadline.is_none_or(|deadline| self.layout.clock.instant() < deadline)
    }

    pub(in crate::topic) fn all_partitions(&self) -> Vec<Arc<Partition>> {
        self.all().iter().flat_map(|topic| topic.partitions.iter().cloned()).collect()
    }

    /// Returns the partitions whose log is open and matches.
    pub(in crate::topic) fn partitions_whose_log(&self, matches: &dyn Fn(&Log) -> bool) -> Vec<Arc<Partition>> {
        let mut partitions = self.all_partitions();
        partitions.retain(|partition| partition.log().is_ok_and(matches));
        partitions
    }
}

fn has_retention_within(log: &Log, time: Duration) -> bool {
    log.config().get_retention().is_some_and(|retention| retention <= time)
}
