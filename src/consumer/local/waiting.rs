//! The state of a poll that waits, on a thread or in an async task.

mod watch;

use std::task::{Context, Poll};
#[cfg(feature = "simulation")]
use std::time::{Duration, Instant};

pub(super) use self::watch::PollWakeups;
use crate::cap::Cap;
#[cfg(feature = "simulation")]
use crate::consumer::mock_script::MockScript;
use crate::error::Result;
use crate::sync::Arc;
use crate::wait::{Offload, Offloaded, Waiter};

/// How often an async poll leaves syncs to another thread. Its timeout does not apply meanwhile, so another consumer that keeps
/// committing the same partitions could otherwise delay it forever.
const DEFERRALS_PER_POLL_MAX: Cap<u32> = Cap::new(16, 1);

/// A consumer's waiter, and the events that its current poll is waiting for.
#[derive(Default)]
pub(super) struct PollWaitState {
    /// The waiter that every wake-up source signals.
    waiter: Arc<Waiter>,
    /// The registered wake-up sources while a poll waits. For a stream, they also stay registered between calls to
    /// `poll_next`.
    wakeups: Option<PollWakeups>,
    /// Whether the current poll is async, and so must not block on the disk.
    is_async: bool,
    /// The syncs that another thread performs for an async poll, which may have been cancelled since.
    deferred_steps: Option<Offloaded<Result<()>>>,
    /// The number of deferrals since the poll began or last waited for something else.
    deferral_count: u32,
    has_requested_offsets_partition: bool,
    /// The hooks of a `MockConsumer`, which replace other threads and real time.
    #[cfg(feature = "simulation")]
    pub(super) mock_script: Option<Arc<dyn MockScript>>,
}

impl PollWaitState {
    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Resets the state for a new poll. The poll is treated as a blocking one until an async task drives it.
    pub(super) fn reset(&mut self) {
        (self.is_async, self.deferral_count) = (false, 0);
    }

    /// Drops the current wake-up registrations. Call this when the conditions to wait for change; otherwise an async
    /// poll would keep waiting for the old conditions.
    pub(super) fn clear_wakeups(&mut self) {
        self.wakeups = None;
    }

    /// Removes and returns the current wake-up registrations without unregistering them, so that the caller can leak
    /// them.
    pub(super) fn take_wakeups(&mut self) -> Option<PollWakeups> {
        self.wakeups.take()
    }

    #[cfg(feature = "async")]
    pub(super) fn is_waiting(&self) -> bool {
        self.wakeups.is_some() || self.has_deferred_steps()
    }

    /// Stores the wake-up registrations that the current poll waits on.
    pub(super) fn set_wakeups(&mut self, wakeups: PollWakeups) {
        (self.wakeups, self.deferral_count) = (Some(wakeups), 0);
    }

    /// Blocks the thread until the consumer's waiter is woken, or until the deadline of the registered `PollWakeups`.
    pub(super) fn block(&self) {
        self.waiter.wait_until(self.wakeups.as_ref().and_then(|wakeups| wakeups.deadline));
    }

    /// Returns whether an async poll must keep waiting. If so, its task is registered for the next wake-up.
    pub(super) fn must_async_poll_keep_waiting(&mut self, context: &Context<'_>) -> bool {
        self.is_async = true;
        self.wakeups.is_some() && !self.waiter.poll(context.waker())
    }

    /// Schedules a timer that wakes the async poll at the deadline of the registered `PollWakeups`.
    pub(super) fn schedule_deadline(&mut self) {
        if let Some(wakeups) = &mut self.wakeups {
            wakeups.schedule_deadline();
        }
    }

    pub(super) fn is_async(&self) -> bool {
        self.is_async
    }

    /// Returns true once, in the first async poll.
    pub(super) fn must_request_offsets_partition(&mut self) -> bool {
        self.is_async && !std::mem::replace(&mut self.has_requested_offsets_partition, true)
    }

    /// Runs `call` with the waiter. In an async poll, `offload` runs its blocking steps afterwards, and the attempt must end if there
    /// [were any](PollWaitState::has_deferred_steps).
    pub(super) fn defer_steps_if_async<T>(&mut self, offload: &Offload, call: impl FnOnce(&Waiter) -> T) -> T {
        if !self.is_async || DEFERRALS_PER_POLL_MAX.get() <= self.deferral_count {
            return call(&self.waiter);
        }
        let (result, steps) = offload.defer_blocking_steps(|| call(&self.waiter));
        if steps.is_some() {
            (self.deferred_steps, self.deferral_count) = (steps, self.deferral_count + 1);
        }
        result
    }

    pub(super) fn has_deferred_steps(&self) -> bool {
        self.is_async && self.deferred_steps.is_some()
    }

    pub(super) fn poll_deferred_steps(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        Offloaded::poll_slot(&mut self.deferred_steps, context).map(|result| result.unwrap_or(Ok(())))
    }
}

#[cfg(feature = "simulation")]
impl PollWaitState {
    pub(super) fn begin_mock_poll(&self, timeout: Duration) -> Result<Duration> {
        self.mock_script.as_ref().map_or(Ok(timeout), |script| script.begin_poll(timeout))
    }

    /// Lets the mock script simulate a wait until `until`. Returns `false` if there is no script.
    pub(super) fn simulate_wait_if_mocked(&self, until: Option<Instant>) -> bool {
        let Some(script) = &self.mock_script else { return false };
        if !self.waiter.wait_until(until) {
            script.advance_clock_to(until);
        }
        true
    }
}
