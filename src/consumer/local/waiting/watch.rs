//! The wake-up sources of a poll that has nothing to return.

use std::time::Instant;

use crate::broker::Engine;
use crate::consumer::local::fetcher::FetchBelowMinBytes;
use crate::consumer::local::subscription::Subscription;
use crate::sync::Arc;
use crate::topic::{DelayedFetch, Partition};
use crate::wait::{DeadlineRegistration, Waiter};

/// The registrations that wake a waiting consumer when another poll attempt may succeed. Dropping this value
/// unregisters them.
#[derive(Debug)]
pub(crate) struct PollWakeups {
    engine: Arc<Engine>,
    /// The waiter's registrations with the partitions that the consumer reads.
    data_wakeup_registration: DelayedFetch<Arc<Partition>>,
    /// When to try again even without a wake-up, or `None` for never.
    pub(crate) deadline: Option<Instant>,
    /// The timer that wakes an async poll at `deadline`. A blocking poll uses a timed wait instead.
    deadline_timer: Option<Arc<DeadlineRegistration>>,
}

impl PollWakeups {
    /// Registers `waiter` to be woken when enough bytes have been appended to satisfy the fetch, when the broker's
    /// topic list changes, or when the broker closes. If one of these has already happened, `waiter` is woken
    /// immediately.
    pub(in crate::consumer::local) fn new(
        engine: &Arc<Engine>,
        waiter: &Arc<Waiter>,
        subscription: &Subscription,
        FetchBelowMinBytes { fetch_results: found, missing_bytes: missing }: &FetchBelowMinBytes,
        until: Option<Instant>,
    ) -> Self {
        // Do not wait on partitions that can get no more records.
        let waits = found.iter().filter(|(_, partition, _)| partition.check_can_receive_records().is_ok());
        let waits = waits.map(|(_, partition, fetched)| (Arc::clone(partition), Some(fetched)));
        let data_wakeup_registration = DelayedFetch::new(waiter, waits, *missing);
        engine.topics.topic_change_waiters().add_without_target(waiter);
        let is_outdated = subscription.is_outdated(engine.topics.topic_map_version());
        let is_deleted = found.iter().any(|(_, partition, _)| partition.check_exists().is_err());
        if engine.check_open().is_err() || is_outdated || is_deleted {
            waiter.wake();
        }
        PollWakeups { engine: Arc::clone(engine), data_wakeup_registration, deadline: until, deadline_timer: None }
    }

    /// Schedules a timer that wakes the waiter at the deadline.
    pub(super) fn schedule_deadline(&mut self) {
        self.deadline_timer =
            self.deadline.map(|until| self.engine.deadlines.add(until, self.data_wakeup_registration.waiter()));
    }
}

impl Drop for PollWakeups {
    fn drop(&mut self) {
        self.deadline_timer = None;
        self.engine.topics.topic_change_waiters().remove(self.data_wakeup_registration.waiter());
        self.data_wakeup_registration.waiter().clear_waker(); // an application's `Waker` would otherwise keep the task alive
    }
}
