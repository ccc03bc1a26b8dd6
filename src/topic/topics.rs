//! The registry of all topics in a data directory.

use std::time::{Duration, Instant};

use super::JournalReplay;
use super::admission::Admission;
use super::background::clock_jump::ClockJumpDetector;
use super::background::compaction::CompactionManager;
use super::background::flusher::Flusher;
use super::directory::layout::DirectoryLayout;
use super::directory::load::{RepairLog, TopicLoader};
use super::directory::report::RecoveryReport;
use super::directory::restores::RestoreHistory;
use super::directory::topic_file::TopicFile;
use super::partition::Partition;
use super::topic::Topic;
use super::topic_map::TopicMap;
use crate::cap::Cap;
use crate::collections::{HashMap, HashSet, SharedSort, SortedSet};
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::log::{LastShutdown, Log, PossibleLoss};
use crate::sync::{Arc, AtomicU64, AtomicUsize, Ordering, RwLock};
use crate::sys::{IoPacer, SyncMethod, SyncStats};
use crate::types::{Timestamp, TopicPartition};
use crate::wait::{Deadlines, Waiters, WakeDeferringMutex};

/// The maximum number of partitions in one topic.
pub const MAX_PARTITIONS: i32 = 10_000;

/// The number of logs with little new data that one round of maintenance checkpoints. Each costs three syncs.
const QUIET_CHECKPOINTS_MAX: Cap<usize> = Cap::new(256, 2);

/// The registry of all topics in a data directory.
#[derive(Debug)]
pub(crate) struct Topics {
    pub(super) layout: DirectoryLayout,
    pub(super) compaction: CompactionManager,
    pub(super) admission: Admission,
    /// The index of the partition at which the next round of those checkpoints begins. A stale value only changes their order.
    next_quiet_checkpoint: AtomicUsize,
    pub(crate) restores: RestoreHistory,
    has_crashed: bool,
    clock_jump_detector: ClockJumpDetector,
    pub(super) by_name: RwLock<TopicMap>,
    /// The errors of topics whose topic file could not be read. These topics cannot be used, and their names cannot be
    /// reused.
    pub(super) unreadable_topics: HashMap<String, Error>,
    /// Held while a topic is created, altered or deleted, and while a cut begins. On-demand creation does not take it.
    pub(super) admin: WakeDeferringMutex<TopicAdminState>,
    /// Held while a topic or a partition is created on first use, and while a topic is altered. It is a separate lock
    /// so that creation on first use need not wait for `admin`, which can be held for a long time. If both locks are
    /// needed, `admin` is locked first.
    pub(super) on_demand_creation: WakeDeferringMutex<OnDemandCreationState>,
    /// Counts topic creations, alterations and deletions. It is incremented after each update of `by_name`. A stale
    /// value is harmless: it is the same as reading just before the update.
    topic_map_version: AtomicU64,
    /// The bytes that had been appended to all logs at the last update of their modification times.
    appended_bytes_at_touch: AtomicU64,
    /// The threads and tasks that are waiting for a topic to be created, altered or deleted.
    topic_change_waiters: Waiters,
}

/// The state that topic creation, alteration and deletion share.
#[derive(Debug, Default)]
pub(super) struct TopicAdminState {
    /// Set at shutdown, after which all changes fail.
    pub(super) closed: bool,
    /// Deleted topics whose cleanup is unfinished, by name. Their names cannot be reused yet.
    pub(super) deletions: HashMap<String, PendingDeletion>,
    /// For each topic name, the numbers `n` of the directories `<topic>-<n>` that may exist but are not partitions of
    /// the topic. Such directories were found when the broker was opened, or were left by a failed attempt to add
    /// partitions. Tracking them here saves topic changes from listing the data directory.
    pub(super) stray_partition_dirs: HashMap<String, SortedSet<i32>>,
}

/// The state of on-demand partition creation.
#[derive(Debug, Default)]
pub(super) struct OnDemandCreationState {
    /// Set at shutdown, after which no more partition directories can be created on demand.
    closed: bool,
    /// The names of the topics that `Topics::create` is creating, or whose deletion has not finished. Creation on first
    /// use must not touch the files of these topics.
    reserved_names: HashSet<String>,
}

impl OnDemandCreationState {
    pub(super) fn reserve_name(&mut self, name: &str) {
        self.reserved_names.insert(name.to_owned());
    }

    pub(super) fn release_name(&mut self, name: &str) {
        self.reserved_names.remove(name);
    }

    /// Fails if another operation is creating or deleting the topic `name`.
    pub(super) fn check_name_is_not_reserved(&self, name: &str) -> Result<()> {
        if !self.reserved_names.contains(name) {
            return Ok(());
        }
        Err(Error::illegal_state(format!("topic {name} is being created or deleted; retry when that has finished")))
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed { Err(Error::closed()) } else { Ok(()) }
    }
}

/// A topic deletion that is committed but whose cleanup is unfinished.
#[derive(Clone, Debug)]
pub(super) struct PendingDeletion {
    pub(super) file: TopicFile,
    /// The error of the last cleanup attempt, or `None` if there has been none.
    pub(super) error: Option<Error>,
}

impl Topics {
    pub(crate) fn layout(&self) -> &DirectoryLayout {
        &self.layout
    }

    /// Opens every topic in the directory. A topic or partition that fails does not affect the others, and its error is
    /// returned when it is accessed. `previous_exit` is how the last process ended.
    ///
    /// Topics with an interrupted deletion are not visible, but their names stay reserved until
    /// [`finish_pending_deletions`](Topics::finish_pending_deletions).
    pub(crate) fn open(
        layout: DirectoryLayout,
        config: &BrokerConfig,
        previous_exit: LastShutdown,
        replay: JournalReplay,
        repair: RepairLog,
    ) -> Result<(Self, RecoveryReport)> {
        let TopicLoader { topics, unreadable: unreadable_topics, admin, mut report, .. } =
            TopicLoader::run(&layout, previous_exit, replay, repair)?;
        let (clock_jump_detector, damaged) = ClockJumpDetector::open(&layout.dir, &layout.disk, &*layout.clock);
        // The `wall-clock` file is not always synced, so a crash can corrupt it. Report its corruption only after a
        // clean shutdown.
        report.damaged_files.extend(damaged.filter(|_| previous_exit == LastShutdown::Close));
        let has_crashed = !matches!(previous_exit, LastShutdown::Close | LastShutdown::Kill);
        let restores = RestoreHistory::open(&layout, &topics, has_crashed)?;
        report.failed.extend(restores.error());
        let topics = Topics {
            restores,
            has_crashed,
            clock_jump_detector,
            layout,
            compaction: CompactionManager::new(config),
            admission: Admission::new(config),
            next_quiet_checkpoint: AtomicUsize::new(0),
            by_name: RwLock::new(topics),
            unreadable_topics,
            admin: WakeDeferringMutex::new(admin),
            on_demand_creation: WakeDeferringMutex::default(),
            topic_map_version: AtomicU64::new(0),
            appended_bytes_at_touch: AtomicU64::new(0),
            topic_change_waiters: Waiters::default(),
        };
        topics.current_time_for_retention(); // passes it to the logs before anything can expire
        topics.start_accounting();
        Ok((topics, report))
    }

    /// Returns the topic with this name. Fails if it does not exist or its topic file is unreadable.
    pub(crate) fn get(&self, name: &str) -> Result<Arc<Topic>> {
        if let Some(topic) = self.by_name.read().get(name) {
            return Ok(Arc::clone(topic));
        }
        Err(self.unreadable_topics.get(name).cloned().unwrap_or_else(|| Error::unknown_topic(name)))
    }

    /// Returns the topic with this id, if it exists.
    #[cfg(feature = "server")]
    pub(crate) fn find_by_id(&self, id: uuid::Uuid) -> Option<Arc<Topic>> {
        self.by_name.read().find_by_id(id).cloned()
    }

    /// Returns the sums over all topics, in constant time.
    #[cfg(feature = "server")]
    pub(crate) fn totals(&self) -> super::TopicTotals {
        self.by_name.read().totals()
    }

    /// Returns the path of the data directory.
    #[cfg(feature = "server")]
    pub(crate) fn dir(&self) -> &std::path::Path {
        &self.layout.dir
    }

    /// Reads the possible losses that are on record. Another process can clear them at any time.
    pub(crate) fn possible_losses(&self) -> Vec<PossibleLoss> {
        PossibleLoss::read_all(&*self.layout.disk, &self.layout.dir)
    }

    /// Returns whether all topic files could be read. If not, a topic that is missing from the registry may still
    /// exist.
    pub(crate) fn are_all_readable(&self) -> bool {
        self.unreadable_topics.is_empty()
    }

    /// Returns the partition with this topic name and number.
    pub(crate) fn partition(&self, name: &TopicPartition) -> Result<Arc<Partition>> {
        if let Some(topic) = self.by_name.read().get(name.topic()) {
            return topic.partition(name.partition()).cloned();
        }
        self.get(name.topic())?.partition(name.partition()).cloned()
    }

    /// Returns the readable topics, sorted by name. An answer or a decision that depends on all topics needs
    /// [`matching`](Topics::matching) instead.
    pub(crate) fn all(&self) -> Vec<Arc<Topic>> {
        let mut topics: Vec<_> = self.by_name.read().values().cloned().collect();
        topics.shared_sort_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// Returns a counter that increases whenever a topic is created, altered or deleted.
    pub(crate) fn topic_map_version(&self) -> u64 {
        self.topic_map_version.load(Ordering::Acquire)
    }

    /// Returns the list of threads and tasks that wait for a topic to be created, altered or deleted. Every such change
    /// wakes all of them.
    pub(crate) fn topic_change_waiters(&self) -> &Waiters {
        &self.topic_change_waiters
    }

    /// Inserts or replaces the topic with this name, or removes it if `topic` is `None`. Then increments
    /// `topic_map_version`.
    ///
    /// The caller holds the `admin` or `on_demand_creation` lock, and must wake `topic_change_waiters` afterwards.
    pub(super) fn update_topic_map(&self, name: &str, topic: Option<&Arc<Topic>>) {
        let previous = match topic {
            Some(topic) => self.by_name.write().insert(Arc::clone(topic)),
            None => self.by_name.write().remove(name),
        };
        if let Some(previous) = previous {
            previous.mark_snapshot_outdated();
        }
        let version = self.topic_map_version.fetch_add(1, Ordering::AcqRel) + 1;
        if let Some(topic) = topic {
            for partition in &topic.partitions {
                partition.mark_added_to_topic_map(version);
            }
        }
    }

    /// Returns whether the previous process has ended in a way that can lose the page cache, or this is a backup.
    pub(crate) fn may_have_lost_unsynced_writes(&self) -> bool {
        self.has_crashed || self.restores.is_just_restored()
    }

    /// Returns the time that retention and expiry must use as "now". This is the wall clock, except after a recent
    /// forward jump of that clock, when it is the time before the jump. The same time is also passed to all logs.
    pub(crate) fn current_time_for_retention(&self) -> Timestamp {
        let expiry_time = self.clock_jump_detector.check(&*self.layout.clock).expiry_time;
        self.layout.usage.set_retention_clock_limit(expiry_time);
        expiry_time
    }

    /// Returns the wall time of the latest forward clock jump from which the retention period of committed offsets
    /// restarts. Returns `None` if there was no such jump within the last day of uptime.
    pub(crate) fn clock_jumped_at(&self) -> Option<Timestamp> {
        let state = self.clock_jump_detector.check(&*self.layout.clock);
        self.layout.usage.set_retention_clock_limit(state.expiry_time);
        state.offset_retention_restart
    }

    /// Returns the time since all periodic tasks that delete data had last run, as of the open.
    pub(crate) fn time_since_maintenance(&self) -> Duration {
        self.clock_jump_detector.time_since_maintenance()
    }

    pub(super) fn time_since_erasure(&self) -> Duration {
        self.clock_jump_detector.time_since_erasure(self.current_time_for_retention())
    }

    pub(super) fn record_erasure(&self) {
        self.clock_jump_detector.record_erasure(self.current_time_for_retention());
    }

    /// Stores that those tasks have all run within the last `time`.
    pub(crate) fn record_maintenance(&self, time: Duration) {
        self.clock_jump_detector.record_maintenance(&*self.layout.clock, time);
    }

    /// Returns the number of consumer positions that were reset because they were past the log end.
    pub(crate) fn resets_past_log_end_count(&self) -> u64 {
        self.layout.fetch_limits.resets_past_log_end_count.load(Ordering::Relaxed)
    }

    /// Returns the service that wakes waiters at their deadlines, or `None` if there is no timer thread.
    pub(crate) fn async_wait_deadlines(&self) -> Option<&Arc<Deadlines>> {
        self.layout.fetch_limits.async_wait_deadlines.as_ref()
    }

    /// Removes the marker file `thalweg.running` and prevents any further file from being opened, because the data
    /// directory is about to be unlocked.
    pub(crate) fn close_files(&self) {
        self.layout.open_files.running_marker.remove();
        self.layout.open_files.close();
    }

    /// Returns the queue for background flushes and combined syncs.
    pub(crate) fn flusher(&self) -> &Flusher {
        &self.layout.flusher
    }

    /// Returns the mechanism that is used to sync several files at once. If it is a fallback, also returns the error
    /// that made io_uring unavailable.
    pub(crate) fn sync_method(&self) -> Option<(SyncMethod, Option<&std::io::Error>)> {
        self.layout.disk.sync_method()
    }

    /// Returns the statistics of sync durations.
    pub(crate) fn sync_stats(&self) -> SyncStats {
        self.layout.open_files.sync_times.stats()
    }

    /// Returns whether fetches can be expected to borrow from memory maps. Otherwise they may copy, which takes memory
    /// and can block.
    #[cfg(feature = "server")]
    pub(crate) fn fetches_use_mmap(&self) -> bool {
        self.layout.open_files.reads_use_mmap()
    }

    /// Returns the number of files that are currently open for writing.
    pub(crate) fn open_file_count(&self) -> usize {
        self.layout.open_files.handles.len()
    }

    /// Checks whether another directory has taken the place of the data directory at its path, or a partition has lost its active
    /// segment. If so, all further writes there fail with an error that says so.
    pub(crate) fn check_directory_not_replaced(&self) {
        if self.layout.disk.check_ownership().is_ok() {
            for partition in self.partitions_whose_log(&Log::has_lost_active_segment) {
                partition.fail(Log::LOST_SEGMENT_MESSAGE);
            }
        }
    }

    /// Runs the periodic maintenance of every partition. Failures are retried by the next call.
    pub(crate) fn run_maintenance(&self) {
        let _ = self.layout.disk_space_reserve.reacquire(); // refill the reserve, in case disk space has been freed
        let partitions = self.all_partitions();
        for partition in &partitions {
            let _ = self.catch_partition_panic(partition, || partition.run_maintenance());
        }
        let first = self.next_quiet_checkpoint.load(Ordering::Relaxed);
        let in_turn = partitions.iter().enumerate().cycle().skip(first).take(partitions.len());
        let due =
            in_turn.filter(|(_, partition)| partition.log().is_ok_and(Log::has_synced_records_after_recovery_point));
        for (index, partition) in due.take(QUIET_CHECKPOINTS_MAX.get()) {
            if self.catch_partition_panic(partition, || partition.log()?.checkpoint_now()).is_err() {
                partition.wake_all(); // the log may have failed permanently
            }
            self.next_quiet_checkpoint.store(index + 1, Ordering::Relaxed);
        }
    }

    /// Rolls the segments that are due by the wall clock, until `deadline`. Failures are retried by the next call.
    pub(crate) fn roll_by_wall_clock(&self, deadline: Option<Instant>) {
        for partition in self.all_partitions().iter().take_while(|_| self.is_before(deadline)) {
            let roll = |log: &Log| match log.roll_if_due_by_wall_clock(self.layout.clock.now())? {
                true => log.seal_rolled_segments(),
                false => Ok(()),
            };
            let _ = self.catch_partition_panic(partition, || partition.log().and_then(roll));
        }
    }

    /// Returns the pacer of the broker's background I/O.
    pub(crate) fn pacer(&self) -> &IoPacer {
        &self.layout.open_files.pacer
    }

    /// Advances the pacer's time, and has logs with much unsynced data checkpointed while there are commits. The kernel would write
    /// that data in one burst. Call it about once a second.
    pub(crate) fn pace_write_back(&self) {
        if self.pacer().is_pacing() {
            for partition in self.all().iter().flat_map(|topic| &topic.partitions) {
                if partition.log().is_ok_and(Log::has_much_unsynced_data) {
                    partition.request_checkpoint();
                }
            }
        }
        self.pacer().tick();
    }

    /// Makes the modification times of the active segments reflect their mapped appends. Call it about once a second.
    pub(crate) fn update_modification_times(&self) {
        let appended_bytes = self.layout.usage.total_appended_bytes();
        if self.appended_bytes_at_touch.swap(appended_bytes, Ordering::Relaxed) == appended_bytes {
            return;
        }
        for topic in self.all() {
            topic
                .partitions
                .iter()
                .filter_map(|partition| partition.log().ok())
                .for_each(Log::update_modification_time);
        }
    }

    /// Removes from every partition the idempotent producers that have been idle for at least `idle_max`.
    pub(crate) fn expire_producers(&self, idle_max: Duration) {
        let expiry_time = self.current_time_for_retention();
        for partition in &self.all_partitions() {
            let _ = self.catch_partition_panic(partition, || partition.expire_producers(expiry_time, idle_max));
        }
    }

    /// Makes further appends to all existing partitions fail with `Closed`, so that the next cut has their last records.
    pub(crate) fn end_appends(&self) {
        self.all_partitions().iter().filter_map(|partition| partition.log().ok()).for_each(Log::end_appends);
    }

    /// Closes every partition, and rejects further topic changes. Continues after a failure, and returns the first
    /// error.
    pub(crate) fn close(&self) -> Result<()> {
        self.admin.lock().closed = true;
        self.on_demand_creation.lock().closed = true;
        let topics = self.all();
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let ends = partitions.clone().filter_map(|partition| Some((Arc::clone(partition), partition.log_end().ok()?)));
        self.flusher().sync_thread.sync_to(&ends.collect::<Vec<_>>()); // closing each partition reports the same errors
        let outcome = Partition::close_together(&partitions.map(Arc::as_ref).collect::<Vec<_>>());
        self.topic_change_waiters.wake_all();
        if cfg!(any(test, feature = "_scheduler")) && outcome.is_ok() {
            self.check_accounting();
        }
        outcome
    }

    /// Returns whether the close has left any log with producers, but without a snapshot of them.
    pub(crate) fn lacks_producer_snapshot(&self) -> bool {
        self.all_partitions().iter().any(|partition| partition.log().is_ok_and(Log::lacks_producer_snapshot))
    }

    /// Runs background work for one partition. A panic fails that partition, so that it rejects appends, and is
    /// returned as an error.
    pub(super) fn catch_partition_panic<T>(&self, partition: &Partition, run: impl FnOnce() -> Result<T>) -> Result<T> {
        self.flusher().sync_thread.panics.catch("partition maintenance", run).unwrap_or_else(|| {
            let reason = "background maintenance panicked, so the partition rejects appends; reopen the broker";
            partition.fail(reason);
            Err(Error::storage(reason).in_partition(partition.name()))
        })
    }
}
