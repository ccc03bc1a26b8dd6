//! The signal that tells a handler to stop.

use std::time::{Duration, Instant};

use super::delivery::Delivery;
use super::end::End;
use super::source::Lease;
use crate::share::attempts::Setback;
use crate::share::{DeliveryStanding, TIMEOUT_REASON};
use crate::sync::Arc;
use crate::wait::Waiter;

/// The reason why a handler should stop, from [`Delivery::stop_cause`]. Each variant says what any end but success then means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopCause {
    /// The job's time limit has passed. The attempt counts, even if the handler postpones the job.
    TimedOut,
    /// The delivery no longer holds its job, for example because the broker has closed. Its end is ignored.
    Released,
    /// The job was [cancelled](super::Queue::cancel). It is not retried.
    Cancelled,
    /// The workers are closing. After an error, the job is delivered again, and no attempt is used. `Reject` and `RetryAfter` count.
    Closing,
}

/// Returns what the `end` of a handler counts as, by the rules of [`StopCause`]. Logs a failure that does not count.
pub(super) fn effective_end(lease: &dyn Lease, end: End) -> End {
    match end {
        End::Postpone(_) if Setback::Returned { has_timed_out: has_timed_out(lease) }.uses_attempt() => {
            End::Fail(TIMEOUT_REASON.to_owned())
        }
        End::Fail(reason) if lease.pool().gate().is_closing() && !has_timed_out(lease) => {
            lease.log_failure(&reason);
            End::Postpone(Duration::ZERO)
        }
        end => end,
    }
}

fn has_timed_out(lease: &dyn Lease) -> bool {
    lease.deadline() <= lease.pool().clock().instant()
}

impl Delivery {
    /// Returns whether the handler should stop: the job was [cancelled](super::Queue::cancel), its time limit has passed, or
    /// its workers or the broker are closing.
    ///
    /// A handler that stops early should return an error. That is right for every [cause](StopCause).
    pub fn is_cancelled(&self) -> bool {
        self.stop_cause().is_some()
    }

    /// Waits until [`is_cancelled`](Delivery::is_cancelled) is true.
    pub async fn cancelled(&self) {
        self.wait_for_signal(None, |_| true).await;
    }

    /// Waits until an async handler has had its time, and returns why.
    pub(super) async fn wait_until_handler_must_be_dropped(&self) -> StopCause {
        match self.wait_for_signal(None, |signal| signal != StopCause::Closing).await {
            Some(StopCause::Cancelled) | None => {
                let grace_end = self.lease().pool().clock().instant().checked_add(self.lease().cancel_grace());
                self.wait_for_signal(grace_end, |signal| matches!(signal, StopCause::TimedOut | StopCause::Released))
                    .await;
                StopCause::Cancelled
            }
            Some(signal) => signal,
        }
    }

    /// Returns why [`is_cancelled`](Delivery::is_cancelled) is true, or `None` if it is not. Of several causes, it returns the
    /// first that [`StopCause`] lists.
    pub fn stop_cause(&self) -> Option<StopCause> {
        let lease = self.lease();
        if has_timed_out(lease) {
            return Some(StopCause::TimedOut);
        }
        match lease.standing() {
            DeliveryStanding::Lost => Some(StopCause::Released),
            DeliveryStanding::CancelRequested => Some(StopCause::Cancelled),
            DeliveryStanding::Acquired => lease.pool().gate().is_closing().then_some(StopCause::Closing),
        }
    }

    /// Waits for a signal that `is_wanted` accepts, which must include `TimedOut`. Returns `None` if `until` passes first.
    async fn wait_for_signal(&self, until: Option<Instant>, is_wanted: fn(StopCause) -> bool) -> Option<StopCause> {
        let (pool, waiter) = (self.lease().pool(), Arc::<Waiter>::default());
        loop {
            let (_registration, deadline) = (pool.watchers().register(&waiter), self.lease().deadline());
            let _ticket = pool.deadlines().add(until.map_or(deadline, |until| until.min(deadline)), &waiter);
            let signal = self.stop_cause().filter(|signal| is_wanted(*signal));
            if signal.is_some() || until.is_some_and(|until| until <= pool.clock().instant()) {
                return signal;
            }
            waiter.woken().await;
        }
    }
}
