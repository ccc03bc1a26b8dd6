//! The wake-up sources of a poll that has nothing to return.

use std::time::Instant;

use crate::broker::Engine;
use crate::consumer::local::fetcher::Short;
use crate::consumer::local::subscription::Subscription;
use crate::sync::Arc;
use crate::topic::{Parked, Partition};
use crate::wait::{Ticket, Waiter};

/// The registrations that wake a consumer when another poll attempt may succeed. Dropping the watch unregisters them.
#[derive(Debug)]
pub(crate) struct Watch {
    engine: Arc<Engine>,
    /// The waiter's registrations with the partitions that the consumer reads.
    parked: Parked<Arc<Partition>>,
    /// When to try again even without a wake-up, or `None` for never.
    until: Option<Instant>,
    /// The timer for `until` in an async poll. A blocking poll uses a timed wait instead.
    ticket: Option<Arc<Ticket>>,
}

impl Watch {
    /// Registers `waiter` to be woken when the missing bytes have been appended, when the topic list changes, or when
    /// the broker closes. If that has already happened, it is woken immediately.
    pub(in crate::consumer::local) fn new(
        engine: &Arc<Engine>,
        waiter: &Arc<Waiter>,
        subscription: &Subscription,
        Short { found, missing }: &Short,
        until: Option<Instant>,
    ) -> Self {
        // Do not wait on partitions that can get no more records.
        let waits = found.iter().filter(|(_, partition, _)| partition.check_goes_on().is_ok());
        let waits = waits.map(|(_, partition, fetched)| (Arc::clone(partition), Some(fetched)));
        let parked = Parked::new(waiter, waits, *missing);
        engine.topics.waiters().add_for_all(waiter);
        let is_outdated = subscription.is_outdated(engine.topics.version());
        let is_gone = found.iter().any(|(_, partition, _)| partition.check_exists().is_err());
        if engine.check_open().is_err() || is_outdated || is_gone {
            waiter.wake();
        }
        Watch { engine: Arc::clone(engine), parked, until, ticket: None }
    }

    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Schedules a timer that wakes the waiter at the deadline.
    pub(super) fn wake_in_time(&mut self) {
        self.ticket = self.until.map(|until| self.engine.deadlines.add(until, self.parked.waiter()));
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.ticket = None;
        self.engine.topics.waiters().remove(self.parked.waiter());
        self.parked.waiter().forget_task(); // an application's `Waker` would otherwise keep the task alive
    }
}
