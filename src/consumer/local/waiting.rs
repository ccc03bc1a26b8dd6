//! The state of a poll that waits, on a thread or in an async task.

mod watch;

use std::task::Context;
#[cfg(feature = "simulation")]
use std::time::{Duration, Instant};

pub(super) use self::watch::PollWakeups;
#[cfg(feature = "simulation")]
use crate::consumer::mock_script::MockScript;
#[cfg(feature = "simulation")]
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::wait::Waiter;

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
    /// `Some` while a background thread creates the offsets topic partition for this group. The thread sets the flag
    /// when it has finished.
    offsets_partition_created: Option<Arc<AtomicBool>>,
    /// The hooks of a `MockConsumer`, which replace other threads and real time.
    #[cfg(feature = "simulation")]
    mock_script: Option<Arc<dyn MockScript>>,
}

impl PollWaitState {
    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Resets the state for a new poll. The poll is treated as a blocking one until an async task drives it.
    pub(super) fn reset(&mut self) {
        (self.is_async, self.offsets_partition_created) = (false, None);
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
        self.wakeups.is_some()
    }

    /// Stores the wake-up registrations that the current poll waits on.
    pub(super) fn set_wakeups(&mut self, wakeups: PollWakeups) {
        self.wakeups = Some(wakeups);
    }

    /// Blocks the thread until the consumer's waiter is woken, or until the deadline of the registered `PollWakeups`.
    pub(super) fn block(&self) {
        self.waiter.wait_until(self.wakeups.as_ref().and_then(PollWakeups::deadline));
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

    /// Returns whether the poll may join the group now. Joining needs the group's partition of the offsets topic, and
    /// an async poll must not block while it is created. So an async poll calls `prepare` to create the partition in
    /// the background, and gets `false` until that has finished. A blocking poll always gets `true`.
    pub(super) fn ensure_offsets_partition_ready(
        &mut self,
        prepare: impl FnOnce(&Arc<Waiter>) -> Option<Arc<AtomicBool>>,
    ) -> bool {
        if !self.is_async {
            return true;
        }
        if self.offsets_partition_created.is_none() {
            self.offsets_partition_created = prepare(&self.waiter);
        }
        let is_done = self.offsets_partition_created.as_ref().is_none_or(|done| done.load(Ordering::Acquire));
        if is_done {
            self.offsets_partition_created = None;
        }
        is_done
    }

    /// Returns whether the group's partition of the offsets topic is being created in the background.
    pub(super) fn is_creating_offsets_partition(&self) -> bool {
        self.offsets_partition_created.is_some()
    }
}

#[cfg(feature = "simulation")]
impl PollWaitState {
    pub(super) fn set_mock_script(&mut self, script: Arc<dyn MockScript>) {
        self.mock_script = Some(script);
    }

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
