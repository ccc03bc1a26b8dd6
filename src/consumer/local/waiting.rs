//! The state of a poll that waits, on a thread or in an async task.

mod watch;

use std::task::Context;
#[cfg(feature = "simulation")]
use std::time::{Duration, Instant};

pub(super) use self::watch::PollWatch;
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
    watch: Option<PollWatch>,
    /// Whether the current poll is async, and so must not block on the disk.
    is_async: bool,
    /// Present while a background thread creates the group's offsets partition. The flag is set when it has finished.
    prepared: Option<Arc<AtomicBool>>,
    /// The hooks of a `MockConsumer`, which replace other threads and real time.
    #[cfg(feature = "simulation")]
    script: Option<Arc<dyn MockScript>>,
}

impl PollWaitState {
    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Resets the state for a new poll. The poll is treated as a blocking one until an async task drives it.
    pub(super) fn reset(&mut self) {
        (self.is_async, self.prepared) = (false, None);
    }

    /// Drops the current wake-up registrations. Call this when the conditions to wait for change; otherwise an async
    /// poll would keep waiting for the old conditions.
    pub(super) fn clear_watch(&mut self) {
        self.watch = None;
    }

    /// Removes and returns the current wake-up registrations without unregistering them, so that the caller can leak
    /// them.
    pub(super) fn take_watch(&mut self) -> Option<PollWatch> {
        self.watch.take()
    }

    #[cfg(feature = "async")]
    pub(super) fn is_waiting(&self) -> bool {
        self.watch.is_some()
    }

    /// Stores the wake-up registrations that the current poll waits on.
    pub(super) fn set_watch(&mut self, watch: PollWatch) {
        self.watch = Some(watch);
    }

    /// Blocks the thread until it is woken or the watch's deadline passes.
    pub(super) fn block(&self) {
        self.waiter.wait_until(self.watch.as_ref().and_then(PollWatch::until));
    }

    /// Returns whether an async poll must keep waiting. If so, its task is registered for the next wake-up.
    pub(super) fn is_pending(&mut self, context: &Context<'_>) -> bool {
        self.is_async = true;
        self.watch.is_some() && !self.waiter.poll(context.waker())
    }

    /// Schedules a timer that wakes the task at the watch's deadline.
    pub(super) fn schedule_deadline(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.schedule_deadline();
        }
    }

    /// Returns whether the poll may join the group now. An async poll first calls `prepare` to create the group's files
    /// in the background, and must wait until that has finished.
    pub(super) fn is_prepared(&mut self, prepare: impl FnOnce(&Arc<Waiter>) -> Option<Arc<AtomicBool>>) -> bool {
        if !self.is_async {
            return true;
        }
        if self.prepared.is_none() {
            self.prepared = prepare(&self.waiter);
        }
        let is_done = self.prepared.as_ref().is_none_or(|done| done.load(Ordering::Acquire));
        if is_done {
            self.prepared = None;
        }
        is_done
    }

    /// Returns whether the group's files are being created in the background.
    pub(super) fn is_preparing(&self) -> bool {
        self.prepared.is_some()
    }
}

#[cfg(feature = "simulation")]
impl PollWaitState {
    pub(super) fn set_script(&mut self, script: Arc<dyn MockScript>) {
        self.script = Some(script);
    }

    pub(super) fn begin_scripted_poll(&self, timeout: Duration) -> Result<Duration> {
        self.script.as_ref().map_or(Ok(timeout), |script| script.begin_poll(timeout))
    }

    /// Lets the mock script simulate a wait until `until`. Returns `false` if there is no script.
    pub(super) fn wait_by_script(&self, until: Option<Instant>) -> bool {
        let Some(script) = &self.script else { return false };
        if !self.waiter.wait_until(until) {
            script.advance_clock_to(until);
        }
        true
    }
}
