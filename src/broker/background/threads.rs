//! The broker's background threads.
//!
//! - `thalweg-flush` syncs appends that no caller waits for.
//! - `thalweg-seal` syncs rolled segments and large unsynced tails, and writes their indexes and checkpoints.
//! - `thalweg-commit` syncs on behalf of waiting callers while the load is so high that syncs run back to back.
//! - `thalweg-journal` creates and grows the journal, syncs the segments that it covers, and removes it when it is idle.
//! - `thalweg-timer` completes expired fetches, and fails batches that time out waiting for the disk.
//! - `thalweg-linger` runs the timer tasks that may block on disk I/O: writing batches whose linger time has passed,
//!   and the timed work of groups, transactions and scheduled records. A spare one starts with the first task, and more while tasks are slow.
//! - `thalweg-settle` syncs the data that a killed process left in the page cache, and then exits.
//! - `thalweg-unmap` unmaps large memory maps that are no longer used.
//! - `thalweg-metrics` publishes metrics, if they are enabled.
//! - `thalweg-clean` runs the periodic tasks: it checks that the data directory has not been replaced, enforces
//!   retention, compacts logs, updates checkpoints, and expires idle producers and old committed offsets.
//!
//! The threads `thalweg-files` are not among them: they [help one call](crate::sys::ParallelParts), and end with it. Nor is
//! `thalweg-ring`, which belongs to the disk, or `thalweg-read-ahead`, which ends when no reader needs it.
//!
//! If a task panics, the task fails but its thread keeps running. A partition that the task was working on rejects
//! further appends. If the task that writes lingering producer batches panics, an unwritten batch waits until the timer
//! next fires for it, or until a caller waits for it.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::{Duration, Instant};

use super::throttle::Throttle;
use crate::broker::monitoring::publisher::Publisher;
use crate::cap::Cap;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::group::GroupCoordinator;
use crate::log::SpaceReclaimUrgency;
use crate::share::ShareGroups;

use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Arc, Mutex};
use crate::sys::{Disk, OpenFiles};
use crate::topic::{CleanerSignal, Flusher, ThrottleSleepOutcome, Topics};
use crate::types::Timestamp;
use crate::wait::{PanicCounter, Timer};

/// How the broker's background work is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackgroundMode {
    /// Background threads run the work when it is due.
    Threads,
    /// No thread is started, and the caller runs the work explicitly. A restore runs none of it.
    Manual,
    /// Like `Manual`, but `thalweg-flush` runs, so that a task can await an acknowledgement.
    #[cfg(feature = "simulation")]
    FlushThreadOnly,
}

const FLUSH_THREAD: &str = "thalweg-flush";
const LINGER_THREAD: &str = "thalweg-linger";

/// The number of slow timer tasks that can run at a time. Each queue has up to three.
const LINGER_THREADS_MAX: Cap<usize> = Cap::new(256, 8);

type Handles = Arc<Mutex<Vec<JoinHandle<()>>>>;

impl BackgroundMode {
    #[cfg_attr(not(feature = "simulation"), expect(unused_variables, reason = "only a simulation omits threads"))]
    fn runs_thread(self, name: &str) -> bool {
        match self {
            BackgroundMode::Threads => true,
            BackgroundMode::Manual => false,
            #[cfg(feature = "simulation")]
            BackgroundMode::FlushThreadOnly => name == FLUSH_THREAD,
        }
    }
}

/// The handles of the background threads. Dropping this stops and joins them.
#[derive(Debug)]
pub(in crate::broker) struct Threads {
    background: BackgroundMode,
    flusher: Arc<Flusher>,
    timers: [Arc<Timer>; 2],
    open_files: Arc<OpenFiles>,
    /// Wakes the metrics thread at shutdown.
    metrics_signal: Arc<CleanerSignal>,
    handles: Handles,
}

impl Threads {
    pub(in crate::broker) fn start(
        background: BackgroundMode,
        flusher: Arc<Flusher>,
        timers: [Arc<Timer>; 2],
        clock: Arc<dyn Clock>,
        disk: Arc<dyn Disk>,
        open_files: Arc<OpenFiles>,
    ) -> io::Result<Self> {
        let metrics_signal = Arc::default();
        let mut threads =
            Threads { background, flusher, timers, open_files, metrics_signal, handles: Handles::default() };
        let (flusher, flush_clock) = (Arc::clone(&threads.flusher), Arc::clone(&clock));
        threads.spawn(FLUSH_THREAD, move || run_flusher(&flusher, &*flush_clock))?;
        let flusher = Arc::clone(&threads.flusher);
        if background == BackgroundMode::Threads {
            flusher.sync_thread.start();
            flusher.seal_thread.start();
        }
        threads.spawn("thalweg-commit", move || flusher.sync_thread.run(&*disk))?;
        let flusher = Arc::clone(&threads.flusher);
        threads.spawn("thalweg-seal", move || flusher.run_seal_thread())?;
        let flusher = Arc::clone(&threads.flusher);
        threads.spawn("thalweg-journal", move || {
            while flusher.journal.wait_for_maintenance() {
                flusher.maintain_journal();
            }
        })?;
        if background == BackgroundMode::Threads {
            threads.timers.iter().for_each(|timer| timer.mark_thread_started());
        }
        let ([timer, linger_timer], handles, timer_clock) =
            (threads.timers.clone(), Arc::clone(&threads.handles), Arc::clone(&clock));
        threads.spawn("thalweg-timer", move || timer.run(&*timer_clock))?;
        let pool = LingerPool { timer: linger_timer, clock, handles, may_grow_by: Mutex::new(0) };
        threads.spawn(LINGER_THREAD, move || Arc::new(pool).run(LINGER_THREADS_MAX.get() - 1))?;
        let open_files = Arc::clone(&threads.open_files);
        if background == BackgroundMode::Threads {
            open_files.drop_queue.start();
        }
        threads.spawn("thalweg-unmap", move || open_files.drop_queue.run())?;
        Ok(threads)
    }

    /// Starts `thalweg-clean`, which runs the periodic tasks for topics and groups.
    pub(in crate::broker) fn start_cleaner(
        &mut self,
        topics: Arc<Topics>,
        coordinator: Arc<GroupCoordinator>,
        shares: Arc<ShareGroups>,
        clock: Arc<dyn Clock>,
        schedule: TaskSchedule,
    ) -> io::Result<()> {
        let schedule = RefCell::new(schedule);
        let tasks = PeriodicTasks { topics, coordinator, shares, clock, schedule, clock_jumped_at: Cell::new(None) };
        self.spawn("thalweg-clean", move || tasks.run())
    }

    /// Starts the thread `thalweg-settle`, which syncs data that a killed process left unsynced, if any partition has
    /// such data.
    pub(in crate::broker) fn start_post_crash_sync_thread(&mut self, topics: &Arc<Topics>) -> io::Result<()> {
        let partitions = topics.partitions_unsynced_after_process_kill();
        if partitions.is_empty() {
            return Ok(());
        }
        let topics = Arc::clone(topics);
        self.spawn("thalweg-settle", move || {
            partitions.iter().for_each(|partition| topics.sync_data_left_by_killed_process(partition))
        })
    }

    /// Starts `thalweg-metrics`, which publishes the metrics every `interval`.
    pub(in crate::broker) fn start_metrics_publisher(
        &mut self,
        publisher: Publisher,
        interval: Duration,
    ) -> io::Result<()> {
        let signal = Arc::clone(&self.metrics_signal);
        self.spawn("thalweg-metrics", move || {
            let engine = publisher.engine();
            let panics = &engine.topics.flusher().sync_thread.panics;
            loop {
                panics.catch("metrics publishing", || publisher.publish());
                if !signal.wait_for_sealed_segment_until(engine.clock.instant().checked_add(interval)) {
                    break;
                }
            }
            publisher.remove_files();
        })
    }

    fn spawn(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        if self.background.runs_thread(name) {
            let handle = thread::Builder::new().name(name.to_owned()).spawn(run)?;
            self.handles.lock().push(handle);
        }
        Ok(())
    }
}

impl Drop for Threads {
    /// Stops the threads and waits for their current tasks to finish.
    fn drop(&mut self) {
        self.flusher.stop();
        for timer in &self.timers {
            timer.stop();
        }
        self.flusher.cleaner_signal.stop();
        self.metrics_signal.stop();
        self.open_files.drop_queue.stop();
        // A thread can add another one until it has been joined.
        for handle in std::iter::from_fn(|| self.handles.lock().pop()) {
            // A thread must not join itself. `drop` can run on one of the background threads, if an application's waker
            // holds the last reference to the broker.
            if handle.thread().id() != thread::current().id() {
                let _ = handle.join(); // the loops catch panics, so the result is always `Ok`
            }
        }
    }
}

/// The threads of the timer whose tasks may wait for the disk.
struct LingerPool {
    timer: Arc<Timer>,
    clock: Arc<dyn Clock>,
    handles: Handles,
    /// The number of further threads that are allowed. It is 0 while one is starting.
    may_grow_by: Mutex<usize>,
}

impl LingerPool {
    fn run(self: Arc<Self>, may_grow_by: usize) {
        *self.may_grow_by.lock() = may_grow_by;
        self.timer.run_in_pool(&*self.clock, &|| self.grow());
    }

    fn grow(self: &Arc<Self>) {
        let Some(left) = std::mem::take(&mut *self.may_grow_by.lock()).checked_sub(1) else { return };
        let pool = Arc::clone(self);
        match thread::Builder::new().name(LINGER_THREAD.to_owned()).spawn(move || pool.run(left)) {
            Ok(handle) => self.handles.lock().push(handle),
            Err(_) => *self.may_grow_by.lock() = left + 1, // until a later attempt succeeds, tasks take turns
        }
    }
}

fn run_flusher(flusher: &Flusher, clock: &dyn Clock) {
    while let Some(due) = flusher.wait_for_due_requests(|| clock.instant()) {
        flusher.flush(&due);
    }
}

/// The periodic maintenance tasks of `thalweg-clean`.
struct PeriodicTasks {
    topics: Arc<Topics>,
    coordinator: Arc<GroupCoordinator>,
    shares: Arc<ShareGroups>,
    clock: Arc<dyn Clock>,
    schedule: RefCell<TaskSchedule>,
    /// The time of the latest wall-clock jump, as seen by the previous call to `has_clock_jumped`.
    clock_jumped_at: Cell<Option<Timestamp>>,
}

impl PeriodicTasks {
    fn run(&self) {
        let signal = &self.topics.flusher().cleaner_signal;
        while signal.wait_for_sealed_segment_until(self.schedule.borrow().next_due_time()) {
            let has_sealed = signal.take_segment_sealed_flag();
            let due = self.schedule.borrow_mut().take_due(self.clock.instant(), has_sealed);
            self.run_due(due);
            if due.compaction {
                self.panic_counter().catch("log compaction", || self.compact());
            }
        }
    }

    /// Compacts logs until none needs it. That can take hours, so the other periodic tasks run in between whenever they
    /// are due.
    fn compact(&self) {
        let throttle = self.schedule.borrow().new_compaction_throttle();
        let should_continue = |bytes| {
            let mut now = self.clock.instant();
            let end = now + throttle.record_io_and_get_delay(bytes, now);
            loop {
                let next = self.schedule.borrow().next_due_time().map_or(end, |next| next.min(end));
                let pause = self.topics.flusher().cleaner_signal.throttle_until((now < end).then_some(next));
                if pause == ThrottleSleepOutcome::Stopped {
                    return false;
                }
                now = self.clock.instant();
                let due = self.schedule.borrow_mut().take_due(now, false);
                self.run_due(due);
                if pause == ThrottleSleepOutcome::Interrupted || end <= now {
                    return true;
                }
            }
        };
        while should_continue(0) && self.topics.compact_dirtiest_logs(&should_continue) {}
    }

    /// Runs the due tasks, except compaction. A task that fails or panics is retried at its next interval.
    fn run_due(&self, due: DueTasks) {
        if due.directory_check {
            self.topics.check_directory_not_replaced();
            self.topics.flusher().journal.tick();
            self.topics.pace_write_back();
            // Prune obsolete records from the share-group state topic. A busy queue writes many of them, and the next
            // open would have to replay them all.
            self.panic_counter().catch("share state pruning", || self.shares.prune_superseded_state());
            // If the disk is full or an append was rejected for lack of space, delete the records of completed queue
            // jobs. Some writers (producer batches, the server and the record scheduler) only retry a rejected append,
            // and rely on this task to free the space.
            if self.topics.disk_usage().take_rejected_append_flag() || self.topics.disk_space_reserve().is_disk_full() {
                self.panic_counter()
                    .catch("space reclamation", || _ = self.shares.delete_finished_records(SpaceReclaimUrgency::Full));
            }
        }
        if due.checkpoint {
            self.panic_counter().catch("log checkpointing", || self.topics.run_maintenance());
        }
        if due.retention {
            self.panic_counter().catch("retention enforcement", || {
                let _ = self.shares.delete_finished_records(SpaceReclaimUrgency::Routine);
                let _ = self.topics.enforce_retention();
                self.coordinator.report_records_deleted_before_consumed();
            });
        }
        if due.producer_expiry {
            let producer_expiration = self.schedule.borrow().producer_expiration;
            self.panic_counter().catch("producer expiration", || self.topics.expire_producers(producer_expiration));
        }
        // Also run `expire_offsets` right after the wall clock jumps, because that call rewrites existing offset
        // commits with the new time. If the process exited without rewriting them, the commits would look older than
        // they are and expire too early.
        if due.committed_offset_expiry || (due.directory_check && self.has_clock_jumped()) {
            let retention = self.schedule.borrow().offsets_retention;
            self.panic_counter().catch("offset expiration", || self.coordinator.expire_offsets(retention));
        }
    }

    /// Returns whether the wall clock has jumped since the previous call.
    fn has_clock_jumped(&self) -> bool {
        let jumped_at = self.topics.clock_jumped_at();
        self.clock_jumped_at.replace(jumped_at) != jumped_at && jumped_at.is_some()
    }

    fn panic_counter(&self) -> &PanicCounter {
        &self.topics.flusher().sync_thread.panics
    }
}

/// Interval between checks for idle producers, as in Kafka.
const PRODUCER_EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Interval between checks that no other directory has replaced the data directory at its path. Appends that need no
/// fsync can still succeed for up to this long after such a replacement.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The due times and settings of the periodic tasks. Each task has its own interval.
#[derive(Debug)]
pub(in crate::broker) struct TaskSchedule {
    directory: TaskInterval,
    checkpoint: TaskInterval,
    retention: TaskInterval,
    producer_expiry: TaskInterval,
    offsets: TaskInterval,
    compaction: TaskInterval,
    /// Whether compaction also becomes due whenever a segment is sealed.
    compacts_on_seal: bool,
    /// The limit for compaction I/O, counting both reads and writes.
    bytes_per_second: Option<u64>,
    /// How long the state of an idle producer is kept.
    producer_expiration: Duration,
    /// How long unused committed offsets are kept.
    offsets_retention: Duration,
}

/// The set of periodic tasks that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DueTasks {
    directory_check: bool,
    checkpoint: bool,
    retention: bool,
    producer_expiry: bool,
    committed_offset_expiry: bool,
    compaction: bool,
}

/// The interval and the next due time of one periodic task.
#[derive(Debug)]
struct TaskInterval {
    interval: Duration,
    /// `None` if the due time overflows `Instant`, so that the task never runs.
    next_due: Option<Instant>,
}

impl TaskSchedule {
    /// Creates a schedule in which each task is first due one interval after `now`.
    pub(in crate::broker) fn new(config: &BrokerConfig, now: Instant) -> Self {
        let every = |interval| TaskInterval { interval, next_due: now.checked_add(interval) };
        TaskSchedule {
            directory: every(DIRECTORY_CHECK_INTERVAL),
            checkpoint: every(config.get_checkpoint_interval()),
            retention: every(config.get_retention_check_interval()),
            producer_expiry: every(PRODUCER_EXPIRY_INTERVAL),
            offsets: every(config.get_offsets_retention_check_interval()),
            compaction: every(config.get_log_cleaner_backoff()),
            compacts_on_seal: config.has_background_compaction(),
            bytes_per_second: config.get_log_cleaner_io_max_bytes_per_second(),
            producer_expiration: config.get_producer_id_expiration(),
            offsets_retention: config.get_offsets_retention(),
        }
    }

    /// Returns the tasks that are due at `now`, and reschedules each for one interval after `now`. `has_sealed_segment` means
    /// that a compacted log has sealed a segment, which also makes compaction due, unless background compaction is
    /// disabled.
    fn take_due(&mut self, now: Instant, has_sealed_segment: bool) -> DueTasks {
        DueTasks {
            directory_check: self.directory.reschedule_if_due(now),
            checkpoint: self.checkpoint.reschedule_if_due(now),
            retention: self.retention.reschedule_if_due(now),
            producer_expiry: self.producer_expiry.reschedule_if_due(now),
            committed_offset_expiry: self.offsets.reschedule_if_due(now),
            compaction: self.compaction.reschedule_if_due(now) || (has_sealed_segment && self.compacts_on_seal),
        }
    }

    /// Creates the rate limiter for compaction I/O.
    fn new_compaction_throttle(&self) -> Throttle {
        Throttle::new(self.bytes_per_second)
    }

    /// Returns the earliest due time of any task.
    fn next_due_time(&self) -> Option<Instant> {
        let all = [
            &self.directory,
            &self.checkpoint,
            &self.retention,
            &self.producer_expiry,
            &self.offsets,
            &self.compaction,
        ];
        all.into_iter().filter_map(|every| every.next_due).min()
    }
}

impl TaskInterval {
    fn reschedule_if_due(&mut self, now: Instant) -> bool {
        let is_due = self.next_due.is_some_and(|next_due| next_due <= now);
        if is_due {
            self.next_due = now.checked_add(self.interval);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_periodic_task_has_its_own_interval() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(3 * second)
            .log_retention_check_interval(2 * second)
            .offsets_retention_check_interval(4 * second);
        let mut schedule = TaskSchedule::new(&config, start);
        let mut due = Vec::new();
        for tick in 0..=8 {
            due.push(schedule.take_due(start + tick * second, false));
            assert!(schedule.next_due_time().is_some_and(|next| start + tick * second < next));
        }
        let times = |is_due: fn(&DueTasks) -> bool| due.iter().map(|due| u8::from(is_due(due))).collect::<Vec<_>>();
        assert_eq!(times(|due| due.checkpoint), [0, 0, 0, 1, 0, 0, 1, 0, 0]);
        assert_eq!(times(|due| due.retention), [0, 0, 1, 0, 1, 0, 1, 0, 1]);
        assert_eq!(times(|due| due.producer_expiry), [0; 9]);
        assert_eq!(times(|due| due.committed_offset_expiry), [0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let late = schedule.take_due(start + 1000 * second, false);
        let all = DueTasks {
            directory_check: true,
            checkpoint: true,
            retention: true,
            producer_expiry: true,
            committed_offset_expiry: true,
            compaction: true,
        };
        assert_eq!(late, all, "overdue tasks should be due exactly once");
        assert_eq!(schedule.take_due(start + 1000 * second, false), DueTasks::default());
        let sealed = schedule.take_due(start + 1000 * second, true);
        assert_eq!(sealed, DueTasks { compaction: true, ..DueTasks::default() });
    }

    #[test]
    fn task_with_maximum_interval_is_never_due() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(Duration::MAX)
            .log_retention_check_interval(Duration::MAX)
            .offsets_retention_check_interval(Duration::MAX)
            .log_cleaner_backoff(Duration::MAX);
        let mut schedule = TaskSchedule::new(&config, start);
        let due = schedule.take_due(start + Duration::from_secs(24 * 3600), false);
        assert_eq!(due, DueTasks { directory_check: true, producer_expiry: true, ..DueTasks::default() });
        assert_eq!(
            schedule.take_due(start + Duration::from_secs(24 * 3600), true),
            DueTasks::default(),
            "background compaction is disabled"
        );
    }
}
