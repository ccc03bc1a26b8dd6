//! The waiting protocol of group commit: one thread calls fsync for all threads that are waiting.
//!
//! The threads that share one fsync form a group. A thread that needs a sync joins the group that is waiting, or
//! creates one and becomes its leader. The leader waits until the running fsync has finished, stops admitting threads
//! to its group, and calls fsync for all of them. Threads that arrive meanwhile form the next group. A single caller
//! thus syncs without involving another thread.
//!
//! If fsyncs follow each other without a pause, a dedicated sync thread can [perform the next
//! one](SyncGroups::take_over) in place of its leader. Otherwise the device would be idle while that leader
//! wakes up.
//!
//! After the fsync, the threads of a group wake each other. They need no lock then, because they only read how far the
//! data is durable.

use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicI64, AtomicUsize, LockRank, OnceLock, Ordering, RankedMutex, count_rare_path};

/// The threads that wait for the fsyncs of one log, or of the journal.
#[derive(Debug, Default)]
pub(in crate::log) struct SyncGroups(RankedMutex<FsyncWaiterGroups, { LockRank::Grouping as u8 }>);

/// The result of [`SyncGroups::join`].
pub(in crate::log) enum SyncTurn<'a> {
    /// The calling thread must perform the fsync.
    Lead(GroupLeader<'a>),
    /// Another thread has performed the fsync, with this result.
    Done(Result<()>),
}

impl SyncGroups {
    /// Waits until an fsync that starts after this call has finished, or until the caller must perform it. If the fsync
    /// that is already running covers the position `target`, this waits only for that one.
    pub(in crate::log) fn join(&self, target: Option<i64>) -> SyncTurn<'_> {
        let mut groups = self.0.lock();
        let covers = |group: &&Arc<FsyncWaiterGroup>| {
            let is_running = group.next_leader_wakeup.get().is_none()
                && group.sync_finished_signals.first().is_some_and(|ended| ended.get().is_none());
            is_running && target.is_some_and(|target| target <= group.sync_end.load(Ordering::Relaxed))
        };
        if let Some(group) =
            groups.last_closed.as_ref().filter(covers).or(groups.waiting_for_next_sync.as_ref()).cloned()
        {
            drop(groups);
            return SyncTurn::Done(group.wait());
        }
        let group = Arc::new(FsyncWaiterGroup::default());
        groups.waiting_for_next_sync = Some(Arc::clone(&group));
        let previous = groups.last_closed.clone();
        drop(groups);
        if let Some(previous) = previous {
            previous.next_leader_wakeup.wait();
        }
        match self.close_waiting_group_and_lead(|forming| Arc::ptr_eq(forming, &group)) {
            Some(leader) => SyncTurn::Lead(leader),
            None => {
                count_rare_path("a sync is taken over", || true);
                group.wake_waiting_threads(); // another thread took the group over and has synced it
                SyncTurn::Done(group.outcome())
            }
        }
    }

    /// Acquires the exclusive right to perform the next fsync. Returns `None` if an fsync is running or about to run.
    pub(in crate::log) fn try_lead(&self) -> Option<GroupLeader<'_>> {
        let mut groups = self.0.lock();
        if groups.is_syncing() || groups.waiting_for_next_sync.is_some() {
            return None;
        }
        let group = Arc::<FsyncWaiterGroup>::default();
        let previous_group = groups.last_closed.replace(Arc::clone(&group));
        Some(GroupLeader { groups: self, group, previous_group, is_finished: false })
    }

    /// Makes the caller the leader of the group that is waiting for the next fsync. Used when the previous leader has
    /// handed that fsync over to the caller.
    pub(in crate::log) fn take_over(&self) -> Option<GroupLeader<'_>> {
        self.close_waiting_group_and_lead(|_| true)
    }

    /// Makes the caller responsible for the fsync of the threads that are waiting for the next one, if `matches`
    /// accepts their group. No more threads can join that group afterwards; later threads form a new one.
    fn close_waiting_group_and_lead(
        &self,
        matches: impl FnOnce(&Arc<FsyncWaiterGroup>) -> bool,
    ) -> Option<GroupLeader<'_>> {
        let mut groups = self.0.lock();
        let group = groups.waiting_for_next_sync.take_if(|forming| matches(forming))?;
        let previous_group = groups.last_closed.replace(Arc::clone(&group));
        Some(GroupLeader { groups: self, group, previous_group, is_finished: false })
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.0.lock().is_syncing()
    }

    /// Returns whether any thread is waiting for the next fsync to start.
    #[cfg(test)]
    pub(in crate::log) fn has_waiting_threads(&self) -> bool {
        self.0.lock().waiting_for_next_sync.is_some()
    }
}

/// The group that waits for the next fsync, and the group whose fsync started last.
#[derive(Debug, Default)]
struct FsyncWaiterGroups {
    /// The group that is waiting for the next fsync, which new threads join.
    waiting_for_next_sync: Option<Arc<FsyncWaiterGroup>>,
    /// The group of threads whose fsync started most recently. That fsync is running or has finished.
    last_closed: Option<Arc<FsyncWaiterGroup>>,
}

impl FsyncWaiterGroups {
    fn is_syncing(&self) -> bool {
        self.last_closed.as_ref().is_some_and(|group| group.next_leader_wakeup.get().is_none())
    }
}

/// A group of threads that wait for the same fsync. One of them, the leader, performs it.
#[derive(Debug, Default)]
struct FsyncWaiterGroup {
    /// Number of threads that wait in this group, excluding the leader that performs the fsync.
    waiting_thread_count: AtomicUsize,
    /// The position up to which this group's fsync makes data durable. A thread that reads a stale value merely waits
    /// for one more fsync.
    sync_end: AtomicI64,
    /// One-time signals that the fsync has finished. The waiting threads are spread over the signals, a few on each;
    /// see [`wait`](FsyncWaiterGroup::wait).
    sync_finished_signals: [OnceLock<()>; WAKEUP_SIGNAL_COUNT],
    /// The error of this group's fsync, if it failed.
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

/// The exclusive right to perform one fsync on behalf of a group. Dropping it wakes the group.
#[derive(Debug)]
pub(in crate::log) struct GroupLeader<'a> {
    groups: &'a SyncGroups,
    group: Arc<FsyncWaiterGroup>,
    /// The group of threads that shared the previous fsync. If the current fsync was handed off to another thread, the
    /// thread that would have performed it is still blocked on `next_leader_wakeup` of that previous group. Dropping
    /// the leader wakes it.
    previous_group: Option<Arc<FsyncWaiterGroup>>,
    is_finished: bool,
}

impl GroupLeader<'_> {
    /// Stores the position up to which the upcoming fsync makes data durable.
    pub(in crate::log) fn mark_sync_started(&self, end: i64) {
        self.group.sync_end.store(end, Ordering::Relaxed);
    }

    /// Publishes the `outcome` of the fsync.
    ///
    /// If other threads are already waiting for the next fsync, calls `try_hand_off_next_sync` to offer that fsync to
    /// another thread. If the callback returns `false`, one of the waiting threads is woken to perform it. Returns
    /// whether the next fsync was handed off.
    pub(in crate::log) fn finish(
        &mut self,
        outcome: &Result<()>,
        try_hand_off_next_sync: impl FnOnce() -> bool,
    ) -> bool {
        if let Err(error) = outcome {
            let _ = self.group.error.set(error.clone()); // a group has only one sync leader
        }
        let next_has_formed = {
            let groups = self.groups.0.lock();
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

    /// Returns whether [`finish`](GroupLeader::finish) was called. After a panic it was not.
    pub(in crate::log) fn is_finished(&self) -> bool {
        self.is_finished
    }
}

impl Drop for GroupLeader<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = self.group.next_leader_wakeup.set(());
        }
        let members = self.group.waiting_thread_count.load(Ordering::Relaxed); // earlier members wake those that join later
        let released = self.previous_group.as_ref().is_some_and(|previous| previous.next_leader_wakeup.set(()).is_ok());
        if !released || members <= THREADS_PER_WAKEUP_SIGNAL {
            self.group.wake_waiting_threads();
        } // else the original leader wakes the members, so that this thread can serve the next group
    }
}
