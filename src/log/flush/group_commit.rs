//! Group commit: one thread calls fsync for all threads that are waiting.
//!
//! A thread that needs a sync joins the waiting group, or creates one and becomes its leader. The leader waits until
//! the running sync has finished, closes its group, and syncs for all members. Threads that arrive meanwhile form the
//! next group. A single caller thus syncs without any thread handoff. When groups follow each other without a pause, a
//! dedicated sync thread can [take over](Log::take_over_as_sync_leader), because the device would be idle while the next leader wakes
//! up.
//!
//! The members of a group wake each other. They need no lock afterwards, because they only load the log's offsets.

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
    /// All records below this offset are durable. Raised by the sync leader after its fsync, and when the log start
    /// offset passes it. A stale value only makes a thread wait for data that is already durable.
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

    /// Waits for an fsync that starts after this call, performed by this thread or by another. The caller then reads
    /// the result from the log's offsets.
    ///
    /// If this thread leads the group, it calls `write` before the fsync, so that the fsync also covers what `write`
    /// appends. If the next group has formed afterwards, it calls `try_hand_off_next_sync`, which returns whether another thread will
    /// sync for that group.
    ///
    /// With a `target`, the running fsync suffices if it covers that offset.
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

    /// Becomes the sync leader, unless a sync is running or waiting to run, or the log has failed.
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

    /// Closes the waiting group if `matches` accepts it, and makes the caller its sync leader. Later threads form a new
    /// group.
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

    /// Returns whether a group is waiting for the next fsync to start.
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
    /// The only exception is a checkpoint that cannot be written for lack of disk space or file descriptors. The
    /// earlier segments are still durable then, and recovery finds them intact. That does not hold if they contain
    /// [damage](crate::log::recovery::unverified_tail), so in that case the sync fails.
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

    /// Handles the result of syncing the oldest segment that was not durable. On success, advances the high watermark
    /// and the durable offset.
    pub(super) fn on_synced(&self, log: &Log, segment: &Segment, synced: io::Result<SegmentEnd>) -> Result<()> {
        let end = synced.map_err(|error| log.on_sync_error(segment, error))?;
        // Publish the records first, because a thread that sees them as durable may fetch them.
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
    /// The group that was closed last. Its fsync is running or has finished.
    last_closed: Option<Arc<FsyncWaiterGroup>>,
}

/// A group of threads that wait for the same fsync. One of them, the leader, performs it.
#[derive(Debug, Default)]
struct FsyncWaiterGroup {
    /// Number of threads that wait in this group, excluding the leader that performs the fsync.
    waiting_thread_count: AtomicUsize,
    /// The offset below which this fsync makes records durable, set when it starts. A stale value costs one more fsync.
    sync_end_offset: AtomicI64,
    /// One-time signals that the fsync has finished. The waiting threads are spread over the signals, a few on each;
    /// see [`wait`](FsyncWaiterGroup::wait).
    sync_finished_signals: [OnceLock<()>; WAKEUP_SIGNAL_COUNT],
    /// The error of the fsync, for the threads that wait in this group. A retriable error is stored only here. A
    /// permanent error is also stored in the log.
    error: OnceLock<Error>,
    /// Set when the leader of the next group may stop waiting for this group. Either that leader can now start its own
    /// fsync, or another thread has performed the fsync on its behalf.
    next_leader_wakeup: OnceLock<()>,
}

/// Number of wake-up signals (slots) over which the threads that wait for one fsync are spread.
const WAKEUP_SIGNAL_COUNT: usize = 15;

/// Number of waiting threads that share one wake-up signal (slot). The last slot takes all remaining threads.
const THREADS_PER_WAKEUP_SIGNAL: usize = 8;

impl FsyncWaiterGroup {
    /// Joins the group and blocks until its fsync has finished.
    ///
    /// Waking a thread on an idle CPU takes longer than the work which that thread then does, so a single thread that
    /// woke all waiters would be the bottleneck. Instead the waiters are spread over signals (slots) that form a binary
    /// tree, and the first two waiters of each slot signal its two child slots.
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

/// The exclusive right to sync a log for one group. If it is dropped by a panic, the log fails and the waiting threads
/// are woken.
#[derive(Debug)]
pub(crate) struct SyncLeader<'a> {
    log: &'a Log,
    group: Arc<FsyncWaiterGroup>,
    /// The sync group before this one. If another thread took over this group's fsync, the group's original leader is
    /// still blocked on the `released` signal of the previous group.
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

    /// Records that the fsync is starting, and covers everything appended so far.
    pub(super) fn mark_sync_started(&self) {
        self.group.sync_end_offset.store(self.log.view.load().log_end(), Ordering::Relaxed);
    }

    /// Ends the sync and wakes the threads that waited for it. If other threads are already waiting for the next fsync,
    /// calls `try_hand_off_next_sync` to offer that fsync to another thread. If `try_hand_off_next_sync` returns `false`, wakes the leader of those
    /// waiting threads instead. Returns whether the next fsync was delegated.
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
