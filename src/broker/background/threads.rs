//! The broker's background threads.
//!
//! - `thalweg-flush` syncs appends that no caller waits for, and first writes the batches that leave with that sync.
//! - `thalweg-seal` syncs rolled segments and large unsynced tails, and writes their indexes and checkpoints.
//! - `thalweg-commit` syncs on behalf of waiting callers while the load is so high that syncs run back to back.
//! - `thalweg-journal` creates and grows the journal, syncs the segments that it covers, and removes it when it is idle.
//! - `thalweg-timer` completes expired fetches, and fails batches that time out waiting for the disk.
//! - `thalweg-linger` runs the timer tasks that may block on disk I/O: writing batches whose linger time has passed,
//!   and the timed work of groups, transactions and scheduled records. A spare one starts with the first task, and more while tasks are slow.
//! - `thalweg-unmap` unmaps large memory maps that are no longer used.
//! - `thalweg-metrics` publishes metrics, if they are enabled.
//! - `thalweg-clean` runs the periodic tasks: it checks that the data directory has not been replaced, enforces
//!   retention, compacts logs, updates checkpoints, and expires idle producers and old committed offsets.
//!
//! The threads `thalweg-files` are not among them: they [help one call](crate::sys::ParallelParts), and end with it. Nor is
//! `thalweg-ring`, which belongs to the disk, nor `thalweg-read-ahead` and `thalweg-release`, which end when no reader needs them.
//!
//! If a task panics, the task fails but its thread keeps running. A partition that the task was working on rejects
//! further appends. If the task that writes lingering producer batches panics, an unwritten batch waits until the timer
//! next fires for it, or until a caller waits for it.

use std::io;
use std::time::Duration;

use super::periodic_tasks::{CloseCause, PeriodicTasks};
use crate::broker::monitoring::publisher::Publisher;
use crate::cap::Cap;
use crate::clock::Clock;
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Arc, Mutex};
use crate::sys::OpenFiles;
use crate::topic::{CleanerSignal, DirectoryLayout, Flusher};
use crate::wait::Timer;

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

    /// Returns how long before its deadline `thalweg-flush` runs a flush.
    fn flush_lead_time(self) -> Duration {
        match self {
            BackgroundMode::Threads | BackgroundMode::Manual => Duration::ZERO,
            // Waiting for a deadline would advance the simulated clock, which belongs to the test.
            #[cfg(feature = "simulation")]
            BackgroundMode::FlushThreadOnly => Duration::from_secs(100 * 365 * 86_400),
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
    periodic_tasks: Option<Arc<PeriodicTasks>>,
    handles: Handles,
}

impl Threads {
    pub(in crate::broker) fn start(
        background: BackgroundMode,
        layout: &DirectoryLayout,
        timers: [Arc<Timer>; 2],
    ) -> io::Result<Self> {
        let DirectoryLayout { flusher, clock, disk, open_files, .. } = layout.clone();
        let mut threads = Threads {
            background,
            flusher,
            timers,
            open_files,
            metrics_signal: Arc::default(),
            periodic_tasks: None,
            handles: Handles::default(),
        };
        let (flusher, flush_clock) = (Arc::clone(&threads.flusher), Arc::clone(&clock));
        threads.spawn(FLUSH_THREAD, move || {
            while let Some(due) = flusher.wait_for_due_requests(|| flush_clock.instant() + background.flush_lead_time())
            {
                flusher.flush(&due, &*flush_clock);
            }
        })?;
        let flusher = Arc::clone(&threads.flusher);
        if background == BackgroundMode::Threads {
            flusher.sync_thread.start();
            flusher.seal_thread.start();
            flusher.enable_prompt_syncs();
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
    pub(in crate::broker) fn start_cleaner(&mut self, tasks: PeriodicTasks) -> io::Result<()> {
        let tasks = Arc::new(tasks);
        self.periodic_tasks = (self.background == BackgroundMode::Threads).then(|| Arc::clone(&tasks));
        self.spawn("thalweg-clean", move || tasks.run())
    }

    /// Runs the periodic tasks that a short life has missed. Without threads, their caller decides when they run.
    pub(in crate::broker) fn catch_up_before_close(&self, cause: CloseCause) {
        self.periodic_tasks.iter().for_each(|tasks| tasks.catch_up_before_close(cause));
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
                if !signal.wait_for_work_until(engine.clock.instant().checked_add(interval)) {
                    break;
                }
            }
            publisher.remove_files();
        })
    }

    fn spawn(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let run: Box<dyn FnOnce() + Send> = Box::new(run); // all threads share one instance of the generic code that starts them
        if self.background.runs_thread(name) {
            let handle = thread::spawn_named(name, run)?;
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
        match thread::spawn_named(LINGER_THREAD, move || pool.run(left)) {
            Ok(handle) => self.handles.lock().push(handle),
            Err(_) => *self.may_grow_by.lock() = left + 1, // until a later attempt succeeds, tasks take turns
        }
    }
}
