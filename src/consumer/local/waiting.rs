//! The state of a poll that waits, on a thread or in an async task.

mod watch;

use std::task::Context;
#[cfg(feature = "simulation")]
use std::time::{Duration, Instant};

pub(super) use self::watch::Watch;
#[cfg(feature = "simulation")]
use crate::consumer::mock_script::Script;
#[cfg(feature = "simulation")]
use crate::error::Result;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::wait::Waiter;

/// A consumer's waiter, and the events that its current poll is waiting for.
#[derive(Default)]
pub(super) struct Waiting {
    /// The waiter that every wake-up source signals.
    waiter: Arc<Waiter>,
    /// The registered wake-up sources while a poll waits. For a stream, they also stay registered between calls to
    /// `poll_next`.
    watch: Option<Watch>,
    /// Whether the current poll is async, and so must not block on the disk.
    is_task: bool,
    /// Present while a background thread creates the group's offsets partition. The flag is set when it has finished.
    prepared: Option<Arc<AtomicBool>>,
    /// The hooks of a `MockConsumer`, which replace other threads and real time.
    #[cfg(feature = "simulation")]
    script: Option<Arc<dyn Script>>,
}

impl Waiting {
    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Resets the state for a new poll, which counts as blocking until a task polls it.
    pub(super) fn begin(&mut self) {
        (self.is_task, self.prepared) = (false, None);
    }

    /// Drops the current watch. Call it when the conditions to wait for change, or a task would keep waiting for the
    /// old ones.
    pub(super) fn forget(&mut self) {
        self.watch = None;
    }

    /// Removes and returns the current watch, for a caller that must not drop it.
    pub(super) fn take(&mut self) -> Option<Watch> {
        self.watch.take()
    }

    #[cfg(feature = "async")]
    pub(super) fn is_waiting(&self) -> bool {
        self.watch.is_some()
    }

    /// Installs `watch` as the current watch.
    pub(super) fn wait_for(&mut self, watch: Watch) {
        self.watch = Some(watch);
    }

    /// Blocks the thread until it is woken or the watch's deadline passes.
    pub(super) fn block(&self) {
        self.waiter.wait_until(self.watch.as_ref().and_then(Watch::until));
    }

    /// Returns whether an async poll must keep waiting. If so, its task is registered for the next wake-up.
    pub(super) fn is_pending(&mut self, context: &Context<'_>) -> bool {
        self.is_task = true;
        self.watch.is_some() && !self.waiter.poll(context.waker())
    }

    /// Schedules a timer that wakes the task at the watch's deadline.
    pub(super) fn wake_in_time(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.wake_in_time();
        }
    }

    /// Returns whether the poll may join the group now. An async poll first calls `prepare` to create the group's files
    /// in the background, and must wait until that has finished.
    pub(super) fn is_prepared(&mut self, prepare: impl FnOnce(&Arc<Waiter>) -> Option<Arc<AtomicBool>>) -> bool {
        if !self.is_task {
            return true;
        }
        if self.prepared.is_none() {
            self.prepared = prepare(&self.waiter);
        }
        let is_over = self.prepared.as_ref().is_none_or(|over| over.load(Ordering::Acquire));
        if is_over {
            self.prepared = None;
        }
        is_over
    }

    /// Returns whether the group's files are being created in the background.
    pub(super) fn is_preparing(&self) -> bool {
        self.prepared.is_some()
    }
}

#[cfg(feature = "simulation")]
impl Waiting {
    pub(super) fn follow(&mut self, script: Arc<dyn Script>) {
        self.script = Some(script);
    }

    pub(super) fn begin_scripted_poll(&self, timeout: Duration) -> Result<Duration> {
        self.script.as_ref().map_or(Ok(timeout), |script| script.begin_poll(timeout))
    }

    /// Lets the mock script simulate a wait until `until`. Returns `false` if there is no script.
    pub(super) fn wait_by_script(&self, until: Option<Instant>) -> bool {
        let Some(script) = &self.script else { return false };
        if !self.waiter.wait_until(until) {
            script.pass_until(until);
        }
        true
    }
}
