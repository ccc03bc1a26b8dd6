//! Syncing of several partitions together, and the thread that takes over group commits under sustained load.

use crate::cap::Cap;
use crate::collections::ShortVec;
use crate::error::Result;
use crate::log::{Log, SyncLeader};
use crate::sync::{Arc, Condvar, Mutex};
use crate::sys::Disk;
use crate::topic::partition::{AfterSync, Partition};
use crate::types::Offset;
use crate::wait::PanicCounter;

/// Maximum number of partitions that are synced together.
const MAX_PARTITIONS_PER_COMBINED_SYNC: Cap<usize> = Cap::new(64, 2);

/// The work queue of the thread that runs fsyncs on behalf of waiting callers. Under sustained load, this thread runs
/// one group commit after another, so no caller has to be woken just to start the next fsync.
#[derive(Debug)]
pub(crate) struct SyncThread {
    state: Mutex<SyncThreadState>,
    changed: Condvar,
    /// Maximum number of partitions per combined sync. Each needs an open file for the duration of the sync.
    max_partitions_per_sync: usize,
    /// Catches and counts the panics of this thread and of other background threads.
    pub(crate) panics: PanicCounter,
}

#[derive(Debug, Default)]
struct SyncThreadState {
    partitions_to_sync: Vec<Arc<Partition>>,
    /// Whether the thread is running and accepts requests.
    is_running: bool,
}

impl SyncThread {
    /// Creates the queue for a broker that may have up to `max_open_files` files open.
    pub(in crate::topic) fn new(max_open_files: usize) -> Self {
        let max_partitions_per_sync = (max_open_files / 2).clamp(1, MAX_PARTITIONS_PER_COMBINED_SYNC.get()); // leaves half of the handles for concurrent writers
        SyncThread {
            state: Mutex::default(),
            changed: Condvar::new(),
            max_partitions_per_sync,
            panics: PanicCounter::default(),
        }
    }

    /// Asks the sync thread to run the next fsync of `partition` for the callers that are waiting for it. Returns false
    /// if the thread is not running.
    pub(in crate::topic) fn request(&self, partition: &Arc<Partition>) -> bool {
        let mut state = self.state.lock();
        if state.is_running {
            state.partitions_to_sync.push(Arc::clone(partition));
            self.changed.notify_one();
        }
        state.is_running
    }

    /// Starts accepting requests. The caller must ensure that a thread calls [`run`](SyncThread::run).
    pub(crate) fn start(&self) {
        self.state.lock().is_running = true;
    }

    /// The main loop of the sync thread. It first selects how to sync several files at once, such as with io_uring. It
    /// then syncs the requested partitions until `stop` is called and no accepted request is left.
    pub(crate) fn run(&self, disk: &dyn Disk) {
        self.panics.catch("the selection of a sync method", || {
            if let Some((method, Some(error))) = disk.sync_method() {
                tracing::warn!(
                    "io_uring is unavailable, so the broker falls back to {method} to sync several files at once: \
                 {error}"
                );
            }
        });
        let mut state = self.state.lock();
        while state.is_running || !state.partitions_to_sync.is_empty() {
            if state.partitions_to_sync.is_empty() {
                self.changed.wait(&mut state);
                continue;
            }
            let due = std::mem::take(&mut state.partitions_to_sync);
            drop(state);
            // Let the flush thread wake the partitions' waiters. If this thread woke them, a woken task could run here
            // and block on a sync that only this thread performs, which would deadlock.
            for due in due.chunks(self.max_partitions_per_sync) {
                self.sync_partitions_together(
                    due,
                    &Log::take_over_as_sync_leader,
                    &Partition::wake_waiters_on_flush_thread,
                );
            }
            state = self.state.lock();
        }
    }

    /// Makes [`request`](SyncThread::request) return false, and lets the thread exit once its queue is empty.
    pub(crate) fn stop(&self) {
        self.state.lock().is_running = false;
        self.changed.notify_all();
    }

    /// Syncs each partition at least up to its target offset, and returns the results in the same order. The caller
    /// must hold no lock.
    pub(crate) fn sync_to(&self, targets: &[(Arc<Partition>, Offset)]) -> ShortVec<Result<()>> {
        self.sync_to_with_callback(targets, &Partition::handle_sync_result)
    }

    /// Like [`sync_to`](SyncThread::sync_to), but passes the result of each sync to `after` instead of
    /// `Partition::handle_sync_result`.
    pub(crate) fn sync_to_with_callback(
        &self,
        targets: &[(Arc<Partition>, Offset)],
        after: &AfterSync<'_>,
    ) -> ShortVec<Result<()>> {
        Partition::try_sync_through_journal(targets, &after);
        for targets in targets.chunks(self.max_partitions_per_sync) {
            let needs_sync =
                |partition: &Partition, target| partition.log().is_ok_and(|log| log.durable_offset() < target);
            let unsynced = targets.iter().filter(|(partition, target)| needs_sync(partition, *target));
            let unsynced: Vec<_> = unsynced.map(|(partition, _)| Arc::clone(partition)).collect();
            if unsynced.len() < 2 {
                continue; // the loop below offers a single partition to the journal
            }
            self.sync_partitions_together(&unsynced, &Log::try_become_sync_leader, &|partition, synced| {
                _ = after(partition, synced)
            }); // the loop below reports errors from the logs
        }
        // Wait for the partitions that another thread was already syncing, and collect the result of every partition.
        targets.iter().map(|(partition, target)| partition.sync_to_with_callback(*target, &after)).collect()
    }

    /// Syncs several partitions together. Only one thread, the sync leader, may sync a log at a time, so a partition is
    /// skipped if `try_lead` cannot make this thread its leader.
    ///
    /// `on_done` is called for each partition that was not skipped, but only after this thread has stopped leading all
    /// of them. A task that `on_done` wakes may wait for another sync of any of these partitions. A panic marks the
    /// affected logs as failed.
    fn sync_partitions_together(
        &self,
        partitions: &[Arc<Partition>],
        try_lead: &dyn for<'a> Fn(&'a Log) -> Option<SyncLeader<'a>>,
        on_done: &dyn Fn(&Arc<Partition>, Result<()>),
    ) {
        let (mut started, mut panicked) = (Vec::with_capacity(partitions.len()), Vec::new());
        for partition in partitions {
            let Some(leadership) = partition.opened_log().and_then(&try_lead) else { continue };
            match self.panics.catch("the writing of queued batches", || partition.write_queued_batches()) {
                Some(()) => started.push((partition, leadership)),
                None => panicked.push(partition), // dropping its leadership fails the log
            }
        }
        let (partitions, leaderships): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        let mut ended = Vec::with_capacity(partitions.len());
        match self.panics.catch("a sync", || Log::sync_concurrently(&leaderships)) {
            Some(synced) => {
                for ((partition, leadership), synced) in partitions.into_iter().zip(leaderships).zip(synced) {
                    leadership.finish(&synced, || self.request(partition));
                    ended.push((partition, synced));
                }
            }
            None => {
                drop(leaderships);
                panicked.extend(partitions);
            }
        }
        for (partition, synced) in ended {
            on_done(partition, synced);
        }
        let failure = |partition: &Partition| partition.opened_log().map_or(Ok(()), Log::check_not_failed);
        for partition in panicked {
            on_done(partition, failure(partition));
        }
    }
}
