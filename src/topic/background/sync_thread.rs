//! Syncing of several partitions together, and the thread that takes over group commits under sustained load.

use crate::error::Result;
use crate::log::{Log, Turn};
use crate::sync::{Arc, Condvar, Mutex};
use crate::sys::Disk;
use crate::topic::partition::Partition;
use crate::types::Offset;
use crate::wait::Panics;

/// Maximum number of partitions that are synced together.
const TOGETHER_MAX: usize = 64;

/// The work queue of the thread that syncs on behalf of waiting callers. While commit groups follow each other without
/// a pause, this thread stays the sync leader, so no caller has to be woken between two syncs.
#[derive(Debug)]
pub(crate) struct Committer {
    state: Mutex<CommitterState>,
    changed: Condvar,
    /// Maximum number of partitions per combined sync. Each needs an open file for the duration of the sync.
    together: usize,
    /// Catches and counts the panics of this thread and of other background threads.
    pub(crate) panics: Panics,
}

#[derive(Debug, Default)]
struct CommitterState {
    due: Vec<Arc<Partition>>,
    /// Whether the thread is running and accepts requests.
    is_running: bool,
}

impl Committer {
    /// Creates the queue for a broker that may have up to `handles_max` files open.
    pub(in crate::topic) fn new(handles_max: usize) -> Self {
        let together = (handles_max / 2).clamp(1, TOGETHER_MAX); // leaves half of the handles for concurrent writers
        Committer { state: Mutex::default(), changed: Condvar::new(), together, panics: Panics::default() }
    }

    /// Asks the thread to lead the next sync for the commit group that waits in `partition`. Returns false if the
    /// thread is not running.
    pub(in crate::topic) fn request(&self, partition: &Arc<Partition>) -> bool {
        let mut state = self.state.lock();
        if state.is_running {
            state.due.push(Arc::clone(partition));
            self.changed.notify_one();
        }
        state.is_running
    }

    /// Starts accepting requests. The caller must ensure that a thread calls [`run`](Committer::run).
    pub(crate) fn start(&self) {
        self.state.lock().is_running = true;
    }

    /// Runs the thread: selects the method for combined syncs, then serves requests until [`stop`](Committer::stop).
    /// Requests accepted before the stop are still served.
    pub(crate) fn run(&self, disk: &dyn Disk) {
        self.panics.catch("the selection of a sync method", || {
            if let Some((method, Some(refusal))) = disk.sync_method() {
                tracing::warn!("io_uring is unavailable, so files are synced together with {method}: {refusal}");
            }
        });
        let mut state = self.state.lock();
        while state.is_running || !state.due.is_empty() {
            if state.due.is_empty() {
                self.changed.wait(&mut state);
                continue;
            }
            let due = std::mem::take(&mut state.due);
            drop(state);
            // Wake waiters on another thread. A woken task could run inline and wait for a sync that only this thread
            // will perform.
            for due in due.chunks(self.together) {
                self.sync(due, Log::take_over, Partition::wake_in_background);
            }
            state = self.state.lock();
        }
    }

    /// Makes [`request`](Committer::request) return false, and lets the thread exit once its queue is empty.
    pub(crate) fn stop(&self) {
        self.state.lock().is_running = false;
        self.changed.notify_all();
    }

    /// Syncs each partition at least up to its target offset, and returns the results in the same order. The caller
    /// must hold no lock.
    pub(crate) fn sync_to(&self, targets: &[(Arc<Partition>, Offset)]) -> Vec<Result<()>> {
        self.sync_to_then(targets, Partition::after_sync)
    }

    /// Like [`sync_to`](Committer::sync_to), but calls `after` instead of the default handler after each sync.
    pub(crate) fn sync_to_then(
        &self,
        targets: &[(Arc<Partition>, Offset)],
        after: impl Fn(&Arc<Partition>, Result<()>) -> Result<()>,
    ) -> Vec<Result<()>> {
        for targets in targets.chunks(self.together).filter(|targets| targets.len() > 1) {
            let is_behind = |partition: &Partition, target| partition.log().is_ok_and(|log| log.durable() < target);
            let behind = targets.iter().filter(|(partition, target)| is_behind(partition, *target));
            let behind: Vec<_> = behind.map(|(partition, _)| Arc::clone(partition)).collect();
            self.sync(&behind, Log::try_turn, |partition, synced| _ = after(partition, synced)); // the loop below reports errors from the logs
        }
        // Wait for the partitions where another thread was the sync leader, and collect the errors of the others.
        targets.iter().map(|(partition, target)| partition.sync_to_then(*target, &after)).collect()
    }

    /// Syncs together all partitions for which `try_lead` acquires sync leadership. Calls `on_done` for each only after
    /// all leaderships are released, because a woken task may wait for any of these partitions. A panic fails the logs
    /// involved.
    fn sync(
        &self,
        partitions: &[Arc<Partition>],
        try_lead: impl for<'a> Fn(&'a Log) -> Option<Turn<'a>>,
        end: impl Fn(&Arc<Partition>, Result<()>),
    ) {
        let (mut begun, mut panicked) = (Vec::with_capacity(partitions.len()), Vec::new());
        for partition in partitions {
            let Some(turn) = partition.opened().and_then(&try_lead) else { continue };
            match self.panics.catch("the writing of queued batches", || partition.write_queued()) {
                Some(()) => begun.push((partition, turn)),
                None => panicked.push(partition), // dropping its leadership fails the log
            }
        }
        let (partitions, turns): (Vec<_>, Vec<_>) = begun.into_iter().unzip();
        let mut ended = Vec::with_capacity(partitions.len());
        match self.panics.catch("a sync", || Log::sync_together(&turns)) {
            Some(synced) => {
                for ((partition, turn), synced) in partitions.into_iter().zip(turns).zip(synced) {
                    turn.end(&synced, || self.request(partition));
                    ended.push((partition, synced));
                }
            }
            None => {
                drop(turns);
                panicked.extend(partitions);
            }
        }
        for (partition, synced) in ended {
            end(partition, synced);
        }
        let failure = |partition: &Partition| partition.opened().map_or(Ok(()), Log::check_failure);
        for partition in panicked {
            end(partition, failure(partition));
        }
    }
}
