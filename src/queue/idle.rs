//! Worker threads without a job. One of them watches the log; when it leaves, the next one does. So a new record wakes one worker, and not
//! all.

use std::collections::VecDeque;

use crate::sync::{Arc, Mutex};
use crate::wait::Waiter;

/// The idle workers of a pool, the one that watches first.
#[derive(Debug, Default)]
pub(super) struct Idle(Mutex<VecDeque<Arc<Waiter>>>);

/// A place among them. Dropping it gives it up.
#[derive(Debug)]
pub(super) struct Place<'a> {
    idle: &'a Idle,
    waiter: Arc<Waiter>,
}

impl Idle {
    pub(super) fn enter(&self, waiter: &Arc<Waiter>) -> Place<'_> {
        self.0.lock().push_back(Arc::clone(waiter));
        Place { idle: self, waiter: Arc::clone(waiter) }
    }

    /// There is something else to know for everybody.
    pub(super) fn wake_all(&self) {
        let all: Vec<_> = self.0.lock().iter().cloned().collect();
        all.iter().for_each(|waiter| waiter.wake_among_others());
    }
}

impl Place<'_> {
    /// Whether it is this worker that watches.
    pub(super) fn is_first(&self) -> bool {
        self.idle.0.lock().front().is_some_and(|first| Arc::ptr_eq(first, &self.waiter))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let next = {
            let mut idle = self.idle.0.lock();
            let was_first = idle.front().is_some_and(|first| Arc::ptr_eq(first, &self.waiter));
            idle.retain(|waiter| !Arc::ptr_eq(waiter, &self.waiter));
            idle.front().filter(|_| was_first).cloned()
        };
        if let Some(next) = next {
            next.wake_among_others(); // it looks for what came with this one's, and watches
        }
    }
}
