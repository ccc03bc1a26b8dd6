//! Group commit: one thread calls fsync for all threads that are waiting.
//!
//! The threads that share one fsync form a group. A thread that needs a sync joins the group that is waiting, or
//! creates one and becomes its leader. The leader waits until the running fsync has finished, stops admitting threads
//! to its group, and calls fsync for all of them. Threads that arrive meanwhile form the next group. A single caller
//! thus syncs without involving another thread.
//!
//! If fsyncs follow each other without a pause, a dedicated sync thread can [perform the next
//! one](Log::take_over_as_sync_leader) in place of its leader. Otherwise the device would be idle while that leader
//! wakes up.
//!
//! After the fsync, the threads of a group wake each other. They need no lock then, because they only read the log's
//! offsets.

use std::io;

use crate::error::{Error, Result};
use crate::log::lock_order::{LockRank, RankedMutex};
use crate::log::log::Log;
use crate::segment::{Segment, SegmentEnd};
use crate::sync::{Arc, AtomicI64, AtomicUsize, OnceLock, Ordering};
use crate::sys::SyncPoint;
use crate::types::Offset;

/// The durable offset of a log, and the groups of threads that are waiting for an fsync.
#[derive(Debug)]
pub(in crate::log) struct GroupCommit {
    /// All records below this offset are durable. It is raised after each fsync, and also when the log start offset
    /// moves beyond it. Reading a stale value only makes a thread wait for data that is already durable.
    durable_offset: AtomicI64,
    groups: RankedMutex<FsyncWaiterGroups>,
}

impl GroupCommit {
    /// Creates the sync state of a log that is durable below offset `durable`.
    pub(in crate::log) fn new(durable: Offset) -> Self {
        GroupCommit {
            durable_offset: AtomicI64::new(durable),
            groups: RankedMutex::new(LockRank::Grouping, FsyncWaiterGroups::default()),
        }
    }

    /// Returns the offset below which all records are known to be durable.
    #[inline]
    pub(in crate::log) fn durable_offset(&self) -> Offset {
        self.durable_offset.load(Ordering::Acquire)
    }

    /// Raises the durable offset to a new log start offset, because deleted records need no sync.
    pub(super) fn advance_durable_offset_to_log_start(&self, log_start: Offset) {
        self.durable_offset.fetch_max(log_start, Ordering::Release);
    }

    /// Blocks until every record below `target` is durable and, with durability `fsync`, visible.
    ///
    /// # Errors
    ///
    /// `Storage` if this sync or an earlier one failed. A failed sync is never retried, because the kernel may have
    /// dropped the dirty pages, and a second fsync would report success for lost data. `Io` if file descriptors ran
    /// out; the records are then still in the log, and can become durable later.
    pub(in crate::log) fn sync_to(&self, log: &Log, target: Offset) -> Result<()> {
        let target = target.min(log.view.load().log_end()); // only appended records can be synced
        while self.durable_offset() < target {
            self.join_and_wait_for_sync(log, Some(target), || {}, || false)?;
        }
        Ok(())
    }

    /// Waits for an fsync that starts after this call. All threads that arrive before it starts share that fsync. One
    /// of them performs it, unless it is handed off to the sync thread. Afterwards, the caller checks the log's durable
    /// offset to see which records are durable.
    ///
    /// If `target` is given and the fsync that is already running covers that offset, this waits only for the running
    /// fsync.
    ///
    /// The two callbacks are used only if this thread performs the fsync. It calls `write` just before the fsync, so
    /// that the fsync also covers what `write` appends. After the fsync, if other threads are already waiting for the
    /// next one, it calls `try_hand_off_next_sync`. That callback returns whether a different thread will perform the
    /// next fsync.
    ///
    /// # Errors
    ///
    /// The errors of [`sync_to`](Log::sync_to).
    pub(in crate::log) fn join_and_wait_for_sync(
        &self,
        log: &Log,
        target: Option<Offset>,
        write: impl FnOnce(),
        try_hand_off_next_sync: impl FnOnce() -> bool,
    ) -> Result<()> {
        log.check_not_failed()?;
        let mut groups = self.groups.lock();
        let covers = |group: &&Arc<FsyncWaiterGroup>| {
            let is_running = group.next_leader_wakeup.get().is_none()
                && group.sync_finished_signals.first().is_some_and(|ended| ended.get().is_none());
            is_running && target.is_some_and(|target| target <= group.sync_end_offset.load(Ordering::Relaxed))
        };
        if let Some(group) =
            groups.last_closed.as_ref().filter(covers).or(groups.waiting_for_next_sync.as_ref()).cloned()
        {
            drop(groups);
            return group.wait();
        }
        let group = Arc::new(FsyncWaiterGroup::default());
        groups.waiting_for_next_sync = Some(Arc::clone(&group));
        let previous = groups.last_closed.clone();
        drop(groups);
        if let Some(previous) = previous {
            previous.next_leader_wakeup.wait();
        }
        let Some(leader) = self.close_waiting_group_and_lead(log, |forming| Arc::ptr_eq(forming, &group)) else {
            group.wake_waiting_threads(); // another thread took the group over and has synced it
            return group.outcome();
        };
        write();
        let outcome = leader.sync();
        leader.finish(&outcome, try_hand_off_next_sync);
        outcome
    }

    /// Acquires the exclusive right to perform the log's next fsync. Returns `None` if an fsync is running or about to
    /// run, or if the log has failed.
    pub(in crate::log) fn try_become_sync_leader<'a>(&self, log: &'a Log) -> Option<SyncLeader<'a>> {
        let mut groups = self.groups.lock();
        let is_running = groups.last_closed.as_ref().is_some_and(|group| group.next_leader_wakeup.get().is_none());
        if is_running || groups.waiting_for_next_sync.is_some() || log.fatal_error.get().is_some() {
            return None;
        }
        let group = Arc::<FsyncWaiterGroup>::default();
        let previous = groups.last_closed.replace(Arc::clone(&group));
        Some(SyncLeader { log, group, previous_group: previous, is_finished: false })
    }

    /// Makes the caller the sync leader of the group of threads that is waiting for the next fsync. Used when the
    /// previous leader has handed that fsync over to the caller.
    pub(in crate::log) fn take_over_as_sync_leader<'a>(&self, log: &'a Log) -> Option<SyncLeader<'a>> {
        self.close_waiting_group_and_lead(log, |_| true)
    }

    /// Makes the caller responsible for the fsync of the threads that are waiting for the next one, if `matches`
    /// accepts their group. No more threads can join that group afterwards; later threads form a new one.
    fn close_waiting_group_and_lead<'a>(
        &self,
        log: &'a Log,
        matches: impl FnOnce(&Arc<FsyncWaiterGroup>) -> bool,
    ) -> Option<SyncLeader<'a>> {
        let mut groups = self.groups.lock();
        let group = groups.waiting_for_next_sync.take_if(|forming| matches(forming))?;
        let previous = groups.last_closed.replace(Arc::clone(&group));
        Some(SyncLeader { log, group, previous_group: previous, is_finished: false })
    }

    /// Returns whether any thread is waiting for the next fsync to start.
    #[cfg(test)]
    pub(in crate::log) fn has_threads_waiting_for_sync(&self) -> bool {
        self.groups.lock().waiting_for_next_sync.is_some()
    }

    /// Returns whether all appended records are durable and visible, so that a sync has nothing to do.
    pub(super) fn is_all_durable(&self, log: &Log) -> bool {
        let end = log.view.load().log_end();
        end <= self.durable_offset() && end <= log.high_watermark()
    }

    /// Syncs everything written so far, oldest segment first, and advances the durable offset and the high watermark.
    /// Only the sync leader calls this.
    ///
    /// Before any record in a new segment is declared durable, the earlier segments are sealed and checkpointed.
    /// Recovery relies on this: if a segment after the recovery point is torn, no record in a later segment was ever
    /// acknowledged as durable.
    ///
    /// There is one exception. If the checkpoint cannot be written for lack of disk space or file descriptors, the sync
    /// continues without it. That is safe because the earlier segments have been synced, so recovery will find them
    /// intact. It is not safe if data from a killed process was [found to be
    /// damaged](crate::log::recovery::unverified_tail), so in that case the sync fails.
    fn sync_written_segments(&self, log: &Log) -> Result<()> {
        log.unverified_tail.verify_on_disk(log)?;
        let view = log.view.load_full();
        if log.checkpointer.recovery_point() < view.active().base() {
            let sealed = log.seal_rolled_segments();
            log.check_not_failed()?;
            if log.unverified_tail.is_damaged() {
                sealed?;
            }
        }
        for segment in view.segments_from(self.durable_offset()) {
            self.on_synced(log, segment, segment.sync(SyncPoint::Commit))?;
        }
        Ok(())
    }

    /// Handles the result of an fsync of `segment`. On success, advances the high watermark and the durable offset to
    /// the synced end. All earlier segments must already be durable.
    pub(super) fn on_synced(&self, log: &Log, segment: &Segment, synced: io::Result<SegmentEnd>) -> Result<()> {
        let end = synced.map_err(|error| log.on_sync_error(segment, error))?;
        // Advance the high watermark before the durable offset. A thread that sees the new durable offset may fetch the
        // records immediately, and they must be visible by then.
        segment.advance_visible_end(end);
        self.durable_offset.fetch_max(end.offset, Ordering::Release);
        Ok(())
    }
}

/// The sync groups (threads that share one fsync) of one log: the group that waits for the next fsync, and the group
/// whose fsync started last.
#[derive(Debug, Default)]
struct FsyncWaiterGroups {
    /// The group that is waiting for the next fsync, which new threads join.
    waiting_for_next_sync: Option<Arc<FsyncWaiterGroup>>,
    /// The group of threads whose fsync started most recently. That fsync is running or has finished.
    last_closed: Option<Arc<FsyncWaiterGroup>>,
}

/// A group of threads that wait for the same fsync. One of them, the leader, performs it.
#[derive(Debug, Default)]
struct FsyncWaiterGroup {
    /// Number of threads that wait in this group, excluding the leader that performs the fsync.
    waiting_thread_count: AtomicUsize,
    /// The log end offset when this group's fsync started. The fsync makes all records below it durable. A thread that
    /// reads a stale value merely waits for one more fsync.
    sync_end_offset: AtomicI64,
    /// One-time signals that the fsync has finished. The waiting threads are spread over the signals, a few on each;
    /// see [`wait`](FsyncWaiterGroup::wait).
    sync_finished_signals: [OnceLock<()>; WAKEUP_SIGNAL_COUNT],
    /// The error of this group's fsync, if it failed. A retriable error is stored only here. A permanent error is also
    /// stored in `Log::fatal_error`.
    error: OnceLock<Error>,
    /// Wakes the thread that is to perform the next fsync (the leader of the next group). It is set when this group's
    /// fsync has finished. If the next fsync was handed off to another thread, it is set only once that fsync has
    /// finished too.
    next_leader_wakeup: OnceLock<()>,
}

/// Number of wake-up signals over which the threads that wait for one fsync are spread, so that they can be woken in
/// parallel.
const WAKEUP_SIGNAL_COUNT: usize = 15;

/// Number of threads that wait on the same wake-up signal for an fsync to finish. All threads in excess wait on the
/// last signal.
const THREADS_PER_WAKEUP_SIGNAL: usize = 8;

impl FsyncWaiterGroup {
    /// Joins the group and blocks until its fsync has finished.
    ///
    /// Waking a thread on an idle CPU is slow, so a single thread that woke all waiters would be the bottleneck. The
    /// waiters are therefore spread over several signals, which form a binary tree. When a signal fires, its first two
    /// waiters each fire one of its two child signals.
    fn wait(&self) -> Result<()> {
        let number = self.waiting_thread_count.fetch_add(1, Ordering::Relaxed);
        let slot = (number / THREADS_PER_WAKEUP_SIGNAL).min(WAKEUP_SIGNAL_COUNT - 1);
        if let Some(wait_slot) = self.sync_finished_signals.get(slot) {
            wait_slot.wait();
        }
        let next = match number % THREADS_PER_WAKEUP_SIGNAL {
            0 => self.sync_finished_signals.get(2 * slot + 1),
            1 => self.sync_finished_signals.get(2 * slot + 2),
            _ => None,
        };
        next.map(|next| next.set(()));
        self.outcome()
    }

    /// Returns the result of the fsync, for the threads that waited for it.
    fn outcome(&self) -> Result<()> {
        self.error.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Wakes the first few threads that wait for the fsync. They in turn wake the remaining waiters.
    fn wake_waiting_threads(&self) {
        self.sync_finished_signals.first().map(|first| first.set(()));
    }
}

/// The exclusive right to perform one fsync of a log, on behalf of all threads that wait for it. If it is dropped
/// without a call to `finish`, as after a panic, the log is marked as failed and the waiting threads are woken.
#[derive(Debug)]
pub(crate) struct SyncLeader<'a> {
    log: &'a Log,
    group: Arc<FsyncWaiterGroup>,
    /// The group of threads that shared the previous fsync. If the current fsync was handed off to another thread, the
    /// thread that would have performed it is still blocked on `next_leader_wakeup` of that previous group. Dropping
    /// the `SyncLeader` wakes it.
    previous_group: Option<Arc<FsyncWaiterGroup>>,
    is_finished: bool,
}

impl<'a> SyncLeader<'a> {
    pub(super) fn log(&self) -> &'a Log {
        self.log
    }

    /// Makes all records that have been appended so far durable.
    ///
    /// # Errors
    ///
    /// The errors of [`Log::sync_to`].
    pub(crate) fn sync(&self) -> Result<()> {
        self.log.check_not_failed()?;
        self.mark_sync_started();
        let log = self.log;
        if log.group_commit.is_all_durable(log) { Ok(()) } else { log.group_commit.sync_written_segments(log) }
    }

    /// Stores the current log end offset as the offset up to which the upcoming fsync makes records durable.
    pub(super) fn mark_sync_started(&self) {
        self.group.sync_end_offset.store(self.log.view.load().log_end(), Ordering::Relaxed);
    }

    /// Publishes the `outcome` of the fsync, and wakes the threads that waited for it.
    ///
    /// If other threads are already waiting for the next fsync, calls `try_hand_off_next_sync` to offer that fsync to
    /// another thread. If the callback returns `false`, one of the waiting threads is woken to perform it. Returns
    /// whether the next fsync was handed off.
    pub(crate) fn finish(mut self, outcome: &Result<()>, try_hand_off_next_sync: impl FnOnce() -> bool) -> bool {
        if let Err(error) = outcome {
            let _ = self.group.error.set(error.clone()); // a group has only one sync leader
        }
        let next_has_formed = {
            let groups = self.log.group_commit.groups.lock();
            if groups.waiting_for_next_sync.is_none() {
                let _ = self.group.next_leader_wakeup.set(()); // under the lock, so that a later thread does not wait
            }
            groups.waiting_for_next_sync.is_some()
        };
        let is_delegated = next_has_formed && try_hand_off_next_sync();
        if next_has_formed && !is_delegated {
            let _ = self.group.next_leader_wakeup.set(());
        }
        self.is_finished = true;
        is_delegated
    }
}

impl Drop for SyncLeader<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.log.mark_failed(Error::storage(
                "a sync panicked, so the partition accepts no more writes; open the broker again",
            ));
            let _ = self.group.next_leader_wakeup.set(());
        }
        let members = self.group.waiting_thread_count.load(Ordering::Relaxed); // earlier members wake those that join later
        let released = self.previous_group.as_ref().is_some_and(|previous| previous.next_leader_wakeup.set(()).is_ok());
        if !released || members <= THREADS_PER_WAKEUP_SIGNAL {
            self.group.wake_waiting_threads();
        } // else the original leader wakes the members, so that this thread can serve the next group
    }
}
