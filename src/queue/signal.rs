//! The signal that tells a handler to stop.

use std::time::Instant;

use super::delivery::Delivery;
use crate::share::DeliveryStanding;
use crate::sync::Arc;
use crate::wait::{Waiter, Waiters};

/// The reason why a handler should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopSignal {
    TimedOut,
    /// The delivery no longer holds its record.
    Released,
    Cancelled,
    Closing,
}

/// The registration of a waiter, which ends when this is dropped.
pub(super) struct Registration<'a>(&'a Waiters, &'a Arc<Waiter>);

impl<'a> Registration<'a> {
    pub(super) fn new(list: &'a Waiters, waiter: &'a Arc<Waiter>) -> Self {
        list.add_without_target(waiter);
        Registration(list, waiter)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

impl Delivery {
    /// Returns whether the handler should stop: the job was [cancelled](super::Queue::cancel), its time limit has passed, or
    /// its workers or the broker are closing.
    ///
    /// A handler that stops early during a close should return [`End::Postpone`](super::End::Postpone), so that it uses no
    /// attempt. For a cancelled job, any end but success has the same effect.
    pub fn is_cancelled(&self) -> bool {
        self.stop_signal().is_some()
    }

    /// Waits until [`is_cancelled`](Delivery::is_cancelled) is true.
    pub async fn cancelled(&self) {
        self.wait_for_signal(None, |_| true).await;
    }

    /// Waits until an async handler has had its time, and returns why.
    pub(super) async fn wait_until_handler_must_be_dropped(&self) -> StopSignal {
        match self.wait_for_signal(None, |signal| signal != StopSignal::Closing).await {
            Some(StopSignal::Cancelled) | None => {
                let grace_end = self.pool().engine.clock.instant().checked_add(self.pool().cancel_grace());
                self.wait_for_signal(grace_end, |signal| matches!(signal, StopSignal::TimedOut | StopSignal::Released))
                    .await;
                StopSignal::Cancelled
            }
            Some(signal) => signal,
        }
    }

    fn stop_signal(&self) -> Option<StopSignal> {
        if self.deadline() <= self.pool().engine.clock.instant() {
            return Some(StopSignal::TimedOut);
        }
        match self.standing() {
            DeliveryStanding::Lost => Some(StopSignal::Released),
            DeliveryStanding::CancelRequested => Some(StopSignal::Cancelled),
            DeliveryStanding::Acquired => self.pool().is_closing().then_some(StopSignal::Closing),
        }
    }

    /// Waits for a signal that `is_wanted` accepts, which must include `TimedOut`. Returns `None` if `until` passes first.
    async fn wait_for_signal(&self, until: Option<Instant>, is_wanted: fn(StopSignal) -> bool) -> Option<StopSignal> {
        let (engine, waiter) = (&self.pool().engine, Arc::<Waiter>::default());
        loop {
            let _registration = Registration::new(self.watchers(), &waiter);
            let _ticket =
                engine.deadlines.add(until.map_or(self.deadline(), |until| until.min(self.deadline())), &waiter);
            let signal = self.stop_signal().filter(|signal| is_wanted(*signal));
            if signal.is_some() || until.is_some_and(|until| until <= engine.clock.instant()) {
                return signal;
            }
            waiter.woken().await;
        }
    }
}
