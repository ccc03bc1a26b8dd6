//! Timeouts for async tasks, which have no thread of their own to block.

use std::time::Instant;

use super::due_queue::DueQueue;
use super::timer::{Timer, TimerTask};
use super::waiters::Waiter;
use crate::sync::{Arc, Mutex, Weak};

/// The deadlines of waiting tasks. The timer thread wakes each waiter when its deadline passes.
#[derive(Debug)]
pub(crate) struct Deadlines {
    timer: Arc<Timer>,
    state: Mutex<DeadlinesState>,
}

#[derive(Debug, Default)]
struct DeadlinesState {
    queue: DueQueue<Weak<DeadlineRegistration>>,
    /// When `queue` reaches this length, the entries of cancelled deadlines are removed from it. A deadline is
    /// cancelled by dropping its `DeadlineRegistration`.
    prune_at_len: usize,
}

/// A handle to a deadline in `Deadlines`. Dropping the handle cancels the wake-up at that deadline.
#[derive(Debug)]
pub(crate) struct DeadlineRegistration(Arc<Waiter>);

/// The lower bound for `prune_at_len`, the queue length at which cancelled deadlines are removed from the queue.
const PRUNE_THRESHOLD_MIN: usize = 64;

impl Deadlines {
    pub(crate) fn new(timer: &Arc<Timer>) -> Arc<Self> {
        let deadlines = Arc::new(Deadlines { timer: Arc::clone(timer), state: Mutex::default() });
        let weak: Weak<Deadlines> = Arc::downgrade(&deadlines);
        timer.add(weak);
        deadlines
    }

    /// Wakes `waiter` at the time `at`, unless the returned `DeadlineRegistration` is dropped first.
    #[must_use = "dropping the ticket cancels the deadline"]
    pub(crate) fn add(&self, at: Instant, waiter: &Arc<Waiter>) -> Arc<DeadlineRegistration> {
        let ticket = Arc::new(DeadlineRegistration(Arc::clone(waiter)));
        let mut state = self.state.lock();
        if state.queue.len() >= state.prune_at_len {
            state.queue.retain(|ticket| ticket.strong_count() > 0);
            state.prune_at_len = PRUNE_THRESHOLD_MIN.max(2 * state.queue.len());
        }
        let is_next = state.queue.add(at, Arc::downgrade(&ticket));
        drop(state);
        if is_next {
            self.timer.wake_at(self, at);
        }
        ticket
    }
}

impl TimerTask for Deadlines {
    fn run(&self, now: Instant) -> Option<Instant> {
        loop {
            let mut state = self.state.lock();
            // Most waits end early. Each of their deadlines would otherwise wake the timer thread.
            state.queue.discard_earliest_while(|ticket| ticket.strong_count() == 0);
            let Some(ticket) = state.queue.pop_if_due(now) else { return state.queue.next_due_time() };
            drop(state);
            if let Some(ticket) = ticket.upgrade() {
                ticket.0.wake_catching_panic();
            }
        }
    }
}

#[cfg(test)]
#[path = "deadlines_tests.rs"]
mod deadlines_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};
    use std::time::Duration;

    #[test]
    fn waiters_are_woken_at_their_deadlines_unless_cancelled() {
        let start = SystemClock.instant();
        let deadlines = Deadlines::new(&Arc::default());
        let (first, second) = (Arc::new(Waiter::default()), Arc::new(Waiter::default()));
        let _second = deadlines.add(start + Duration::from_secs(20), &second);
        let _first = deadlines.add(start + Duration::from_secs(10), &first);
        drop(deadlines.add(start + Duration::from_secs(5), &second)); // cancelled immediately
        let is_woken = |waiter: &Waiter| waiter.wait_until(Some(start));
        assert_eq!(deadlines.run(start + Duration::from_secs(9)), Some(start + Duration::from_secs(10)));
        assert!(!is_woken(&first) && !is_woken(&second));
        assert_eq!(deadlines.run(start + Duration::from_secs(10)), Some(start + Duration::from_secs(20)));
        assert!(is_woken(&first) && !is_woken(&second));
        assert_eq!(deadlines.run(start + Duration::from_secs(3600)), None);
        assert!(is_woken(&second));
    }

    #[test]
    fn timer_is_not_scheduled_for_cancelled_deadlines() {
        let (start, deadlines, waiter) = (SystemClock.instant(), Deadlines::new(&Arc::default()), Arc::default());
        let mut tickets: Vec<_> =
            (1..=10).map(|seconds| deadlines.add(start + Duration::from_secs(seconds), &waiter)).collect();
        tickets.drain(..9);
        assert_eq!(deadlines.run(start + Duration::from_secs(1)), Some(start + Duration::from_secs(10)));
    }

    #[test]
    fn cancelled_deadlines_are_pruned() {
        let (start, deadlines) = (SystemClock.instant(), Deadlines::new(&Arc::default()));
        let waiter = Arc::default();
        for _ in 0..100_000 {
            drop(deadlines.add(start + Duration::from_secs(3600), &waiter)); // like a fetcher that waits repeatedly
        }
        assert!(deadlines.state.lock().queue.len() < 1000);
    }
}
