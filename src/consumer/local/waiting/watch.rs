//! The wake-up sources of a poll that has nothing to return.

use std::time::Instant;

use crate::broker::Engine;
use crate::consumer::local::fetcher::InsufficientFetch;
use crate::consumer::local::subscription::Subscription;
use crate::sync::Arc;
use crate::topic::{DelayedFetch, Partition};
use crate::wait::{DeadlineTicket, Waiter};

/// The registrations that wake a consumer when another poll attempt may succeed. Dropping the watch unregisters them.
#[derive(Debug)]
pub(crate) struct PollWatch {
    engine: Arc<Engine>,
    /// The waiter's registrations with the partitions that the consumer reads.
    parked: DelayedFetch<Arc<Partition>>,
    /// When to try again even without a wake-up, or `None` for never.
    until: Option<Instant>,
    /// The timer for `until` in an async poll. A blocking poll uses a timed wait instead.
    ticket: Option<Arc<DeadlineTicket>>,
}

impl PollWatch {
    /// Registers `waiter` to be woken when the missing bytes have been appended, when the topic list changes, or when
    /// the broker closes. If that has already happened, it is woken immediately.
    pub(in crate::consumer::local) fn new(
        engine: &Arc<Engine>,
        waiter: &Arc<Waiter>,
        subscription: &Subscription,
        InsufficientFetch { found, missing }: &InsufficientFetch,
        until: Option<Instant>,
    ) -> Self {
        // Do not wait on partitions that can get no more records.
        let waits = found.iter().filter(|(_, partition, _)| partition.check_active().is_ok());
        let waits = waits.map(|(_, partition, fetched)| (Arc::clone(partition), Some(fetched)));
        let parked = DelayedFetch::new(waiter, waits, *missing);
        engine.topics.waiters().add_without_target(waiter);
        let is_outdated = subscription.is_outdated(engine.topics.version());
        let is_deleted = found.iter().any(|(_, partition, _)| partition.check_exists().is_err());
        if engine.check_open().is_err() || is_outdated || is_deleted {
            waiter.wake();
        }
        PollWatch { engine: Arc::clone(engine), parked, until, ticket: None }
    }

    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Schedules a timer that wakes the waiter at the deadline.
    pub(super) fn schedule_deadline(&mut self) {
        self.ticket = self.until.map(|until| self.engine.deadlines.add(until, self.parked.waiter()));
    }
}

impl Drop for PollWatch {
    fn drop(&mut self) {
        self.ticket = None;
        self.engine.topics.waiters().remove(self.parked.waiter());
        self.parked.waiter().clear_waker(); // an application's `Waker` would otherwise keep the task alive
    }
}
