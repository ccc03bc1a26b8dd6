//! The queue of idle worker threads. Only the first worker in the queue waits for new records. When it leaves the
//! queue, the next worker takes over. A new record therefore wakes one worker instead of all.

use std::collections::VecDeque;

use crate::sync::{Arc, Mutex};
use crate::wait::Waiter;

/// The idle workers of a pool. The first one waits on the log for new records.
#[derive(Debug, Default)]
pub(in crate::queue) struct IdleWorkers(Mutex<VecDeque<Arc<Waiter>>>);

/// A worker's entry in the idle queue. Dropping it removes the worker from the queue.
#[derive(Debug)]
pub(super) struct IdleWorkerGuard<'a> {
    idle: &'a IdleWorkers,
    waiter: Arc<Waiter>,
}

impl IdleWorkers {
    pub(super) fn register_idle_worker(&self, waiter: &Arc<Waiter>) -> IdleWorkerGuard<'_> {
        self.0.lock().push_back(Arc::clone(waiter));
        IdleWorkerGuard { idle: self, waiter: Arc::clone(waiter) }
    }

    /// Wakes all idle workers, so that they notice that the pool is closing.
    pub(super) fn wake_all(&self) {
        let all: Vec<_> = self.0.lock().iter().cloned().collect();
        for waiter in &all {
            waiter.wake_catching_panic();
        }
    }
}

impl IdleWorkerGuard<'_> {
    /// Returns whether this worker is first in the queue of idle workers, which makes it the one that waits for new
    /// records.
    pub(super) fn is_first_idle_worker(&self) -> bool {
        self.idle.0.lock().front().is_some_and(|first| Arc::ptr_eq(first, &self.waiter))
    }
}

impl Drop for IdleWorkerGuard<'_> {
    fn drop(&mut self) {
        let next = {
            let mut idle = self.idle.0.lock();
            let Some(index) = idle.iter().position(|waiter| Arc::ptr_eq(waiter, &self.waiter)) else { return };
            idle.remove(index);
            idle.front().filter(|_| index == 0).cloned()
        };
        if let Some(next) = next {
            next.wake_catching_panic(); // it checks for more records, then waits on the log
        }
    }
}
