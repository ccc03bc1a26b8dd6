//! The wait of missed runs for the starting program, which may declare another payload.

use std::time::{Duration, Instant};

use crate::collections::SortedMap;
use crate::sync::{Arc, LeafMutex, OnceLock};

const WAIT_AFTER_OPEN: Duration = Duration::from_secs(10);

/// A program can start its workers just before it declares its entries.
const WAIT_OF_IDLE_WORKER: Duration = Duration::from_secs(1);

/// The waits of all queues. No method blocks on the disk, so async workers can call them.
#[derive(Debug, Default)]
pub(crate) struct DeclarationWaits {
    /// When recovery ended.
    opened_at: OnceLock<Instant>,
    /// The queues that wait, each with the time at which a worker first found no job.
    queues: LeafMutex<SortedMap<Arc<str>, Option<Instant>>>,
}

impl DeclarationWaits {
    pub(super) fn add(&self, queue: &Arc<str>) {
        self.queues.lock().insert(Arc::clone(queue), None);
    }

    pub(super) fn remove(&self, queue: &str) {
        self.queues.lock().remove(queue);
    }

    pub(crate) fn on_opened(&self, now: Instant) {
        let _ = self.opened_at.set(now);
    }

    pub(crate) fn on_idle_worker(&self, queue: &str, now: impl FnOnce() -> Instant) {
        if let Some(idle_since) = self.queues.lock().get_mut(queue) {
            idle_since.get_or_insert_with(now);
        }
    }

    /// Returns whether `queue` still waits, although a worker has found no job.
    pub(crate) fn delays_worker(&self, queue: &str) -> bool {
        self.queues.lock().get(queue).is_some_and(Option::is_some)
    }

    /// Returns the rest of the wait, unless it has ended.
    pub(super) fn remaining(&self, queue: &str, now: Instant) -> Option<Duration> {
        let for_worker = self.queues.lock().get(queue)?.map(|idle_since| idle_since + WAIT_OF_IDLE_WORKER);
        let end = for_worker.into_iter().fold(*self.opened_at.get().unwrap_or(&now) + WAIT_AFTER_OPEN, Instant::min);
        (now < end).then(|| end - now)
    }
}
