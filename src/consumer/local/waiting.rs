//! How a consumer waits: on its thread or as a task, for what, and for how long.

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

/// What a consumer waits with, and what for.
#[derive(Default)]
pub(super) struct Waiting {
    /// What ends its waits.
    waiter: Arc<Waiter>,
    /// What wakes it, while it waits: for a task, also between two polls of a stream.
    watch: Option<Watch>,
    /// Whether a task polls, which must not wait for the disk.
    is_task: bool,
    /// Becomes true when the group can be joined without making files for it.
    prepared: Option<Arc<AtomicBool>>,
    /// What a test double does in the place of other threads and of time.
    #[cfg(feature = "simulation")]
    script: Option<Arc<dyn Script>>,
}

impl Waiting {
    pub(super) fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// A poll begins, on a thread as far as is known.
    pub(super) fn begin(&mut self) {
        (self.is_task, self.prepared) = (false, None);
    }

    /// What it waits for is about to change: a task would wait on for what was.
    pub(super) fn forget(&mut self) {
        self.watch = None;
    }

    /// As [`forget`](Waiting::forget), for who has to let go of the watch in another way.
    pub(super) fn take(&mut self) -> Option<Watch> {
        self.watch.take()
    }

    #[cfg(feature = "async")]
    pub(super) fn is_waiting(&self) -> bool {
        self.watch.is_some()
    }

    /// Waits for `watch` from now on.
    pub(super) fn wait_for(&mut self, watch: Watch) {
        self.watch = Some(watch);
    }

    /// Blocks the thread until there is a reason to look again.
    pub(super) fn block(&self) {
        self.waiter.wait_until(self.watch.as_ref().and_then(Watch::until));
    }

    /// Whether a task has to go on waiting. It is woken when there is a reason to look again.
    pub(super) fn is_pending(&mut self, context: &Context<'_>) -> bool {
        self.is_task = true;
        self.watch.is_some() && !self.waiter.poll(context.waker())
    }

    /// Has the task woken when it is time, too.
    pub(super) fn wake_in_time(&mut self) {
        self.watch.iter_mut().for_each(Watch::wake_in_time);
    }

    /// Whether the group can be joined without waiting for the disk to make files, which `prepare` has begun for a task.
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

    /// Whether that is under way.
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

    /// Waits as far as the script has something happen, or has the time pass. False without a script.
    pub(super) fn wait_by_script(&self, until: Option<Instant>) -> bool {
        let Some(script) = &self.script else { return false };
        if !self.waiter.wait_until(until) {
            script.pass_until(until);
        }
        true
    }
}
