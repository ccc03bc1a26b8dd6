//! The per-log state of compaction: its progress, its lock and its stop flag.

use std::thread::{self, ThreadId};

use super::finished_jobs::RewriteEstimateCache;
use super::progress::CompactionProgress;
use crate::sync::{AtomicBool, AtomicI64, AtomicU64, LockRank, Mutex, MutexGuard, Ordering, RankedGuard, RankedMutex};
use crate::types::Offset;

/// The compaction state of a log, which persists between runs.
#[derive(Debug)]
pub(in crate::log) struct CleanerState {
    /// All offsets below this one have been compacted. Set by the cleaner after it has replaced the last segment of a
    /// run.
    first_dirty_offset: AtomicI64,
    /// The offsets below this one are compacted regardless of the dirty ratio.
    requested_end: AtomicI64,
    /// `None` until its file has been read.
    progress: Mutex<Option<CompactionProgress>>,
    /// The records below this offset were removed from the first segment, or cannot be. It saves repeated attempts.
    trimmed_below: AtomicI64,
    /// See [`Log::bytes_per_compacted_record`](crate::log::Log::bytes_per_compacted_record). It is only an estimate.
    bytes_per_removed_record: AtomicU64,
    /// Whether compaction must stop. Set when the log is about to be closed or deleted, and never cleared.
    stopped: AtomicBool,
    /// Held for the duration of a compaction run.
    busy: RankedMutex<(), { LockRank::Cleaning as u8 }>,
    /// The thread that holds the compaction lock `busy`, or held it last.
    cleaner_thread: Mutex<Option<ThreadId>>,
    /// Cached estimates of how much space removing the finished jobs from each segment would free. Locked only by the
    /// thread that holds the compaction lock `busy`.
    rewrite_estimates: Mutex<RewriteEstimateCache>,
}

impl CleanerState {
    pub(in crate::log) fn new(offset: Offset) -> Self {
        CleanerState {
            first_dirty_offset: AtomicI64::new(offset),
            requested_end: AtomicI64::new(0),
            progress: Mutex::default(),
            trimmed_below: AtomicI64::new(0),
            bytes_per_removed_record: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            busy: RankedMutex::new(Mutex::new(())),
            cleaner_thread: Mutex::default(),
            rewrite_estimates: Mutex::default(),
        }
    }

    /// Returns the first offset that has not been compacted yet.
    pub(in crate::log) fn first_dirty_offset(&self) -> Offset {
        self.first_dirty_offset.load(Ordering::Acquire)
    }

    pub(super) fn set_first_dirty_offset(&self, offset: Offset) {
        self.first_dirty_offset.store(offset, Ordering::Release);
    }

    pub(in crate::log) fn request_below(&self, end: Offset) {
        self.requested_end.fetch_max(end, Ordering::Relaxed);
    }

    pub(in crate::log) fn bytes_per_removed_record(&self) -> u64 {
        self.bytes_per_removed_record.load(Ordering::Relaxed)
    }

    pub(super) fn record_removal(&self, bytes: u64, records: u64) {
        if let Some(average) = bytes.checked_div(records) {
            self.bytes_per_removed_record.store(average, Ordering::Relaxed);
        }
    }

    pub(super) fn requested_end(&self) -> Offset {
        self.requested_end.load(Ordering::Relaxed)
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Option<CompactionProgress>> {
        self.progress.lock()
    }

    pub(super) fn trimmed_below(&self) -> Offset {
        self.trimmed_below.load(Ordering::Relaxed)
    }

    pub(super) fn set_trimmed_below(&self, offset: Offset) {
        self.trimmed_below.store(offset, Ordering::Relaxed);
    }

    /// Waits for the current run to finish and takes the cleaning lock. Returns `None` if compaction has been stopped.
    pub(super) fn lock_unless_stopped(&self) -> Option<RankedGuard<'_, ()>> {
        self.begin_run(self.busy.lock())
    }

    /// Like [`lock_unless_stopped`](Self::lock_unless_stopped), but also returns `None` during another run.
    pub(super) fn try_lock_unless_stopped(&self) -> Option<RankedGuard<'_, ()>> {
        self.begin_run(self.busy.try_lock()?)
    }

    fn begin_run<'a>(&self, busy: RankedGuard<'a, ()>) -> Option<RankedGuard<'a, ()>> {
        *self.cleaner_thread.lock() = Some(thread::current().id());
        (!self.is_stopped()).then_some(busy)
    }

    pub(super) fn rewrite_estimates(&self) -> MutexGuard<'_, RewriteEstimateCache> {
        self.rewrite_estimates.lock()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Tells the current run to stop and prevents later ones, without waiting.
    pub(in crate::log) fn request_stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Like [`request_stop`](CleanerState::request_stop), but also waits for the current compaction run to stop.
    ///
    /// Does not wait if the calling thread is the one that is compacting, because that would deadlock. This can happen
    /// when the compacting thread wakes an async task, and the task's `Waker` drops the last handle of the broker.
    pub(in crate::log) fn stop(&self) {
        self.request_stop();
        let busy = self.busy.try_lock();
        if busy.is_none() && *self.cleaner_thread.lock() != Some(thread::current().id()) {
            drop(self.busy.lock());
        }
    }
}
