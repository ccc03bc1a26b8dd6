//! The thread that seals rolled segments, so that no commit waits for that.

use std::collections::VecDeque;

use crate::sync::{Arc, Condvar, Mutex};
use crate::topic::partition::Partition;

/// A task in the seal thread's queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::topic) enum SealTask {
    SealRolledSegments,
    /// Syncs the active segment too.
    Checkpoint,
}

type Request = (Arc<Partition>, SealTask);

/// The partitions that wait for the thread.
#[derive(Debug, Default)]
pub(crate) struct SealThread {
    /// `None` unless the thread is running.
    queue: Mutex<Option<VecDeque<Request>>>,
    changed: Condvar,
}

impl SealThread {
    /// Starts accepting requests. The caller must ensure that a thread serves them.
    pub(crate) fn start(&self) {
        *self.queue.lock() = Some(VecDeque::new());
    }

    /// Asks the thread to do `task` for `partition`. Returns false if it is not running.
    pub(in crate::topic) fn request(&self, partition: &Arc<Partition>, task: SealTask) -> bool {
        let is_queued =
            self.queue.lock().as_mut().map(|queue| queue.push_back((Arc::clone(partition), task))).is_some();
        self.changed.notify_one();
        is_queued
    }

    /// Blocks until there is a request. Returns `None` after [`stop`](SealThread::stop).
    pub(super) fn wait_for_request(&self) -> Option<Request> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(request) = queue.as_mut()?.pop_front() {
                return Some(request);
            }
            self.changed.wait(&mut queue);
        }
    }

    /// Discards the requests, because closing a log seals it anyway.
    pub(super) fn stop(&self) {
        let _discarded = self.queue.lock().take();
        self.changed.notify_all();
    }
}
