//! The signal that tells a handler to stop.

use std::time::Instant;

use super::delivery::Delivery;
use crate::share::DeliveryStanding;
use crate::sync::Arc;
use crate::wait::Waiter;

/// The reason why a handler should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopSignal {
    TimedOut,
    /// The delivery no longer holds its record.
    Released,
    Cancelled,
    Closing,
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
                let grace_end = self.lease().pool().clock().instant().checked_add(self.lease().cancel_grace());
                self.wait_for_signal(grace_end, |signal| matches!(signal, StopSignal::TimedOut | StopSignal::Released))
                    .await;
                StopSignal::Cancelled
            }
            Some(signal) => signal,
        }
    }

    fn stop_signal(&self) -> Option<StopSignal> {
        let lease = self.lease();
        if lease.deadline() <= lease.pool().clock().instant() {
            return Some(StopSignal::TimedOut);
        }
        match lease.standing() {
            DeliveryStanding::Lost => Some(StopSignal::Released),
            DeliveryStanding::CancelRequested => Some(StopSignal::Cancelled),
            DeliveryStanding::Acquired => lease.pool().gate().is_closing().then_some(StopSignal::Closing),
        }
    }

    /// Waits for a signal that `is_wanted` accepts, which must include `TimedOut`. Returns `None` if `until` passes first.
    async fn wait_for_signal(&self, until: Option<Instant>, is_wanted: fn(StopSignal) -> bool) -> Option<StopSignal> {
        let (pool, waiter) = (self.lease().pool(), Arc::<Waiter>::default());
        loop {
            let (_registration, deadline) = (pool.watchers().register(&waiter), self.lease().deadline());
            let _ticket = pool.deadlines().add(until.map_or(deadline, |until| until.min(deadline)), &waiter);
            let signal = self.stop_signal().filter(|signal| is_wanted(*signal));
            if signal.is_some() || until.is_some_and(|until| until <= pool.clock().instant()) {
                return signal;
            }
            waiter.woken().await;
        }
    }
}
