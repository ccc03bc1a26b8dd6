//! The signal that wakes the cleaner thread before its next scheduled task.

use std::time::Instant;

use crate::sync::{Condvar, Mutex};

/// An interruptible sleep for a background thread. It ends early when a segment is sealed, when space is needed, on an interrupt, or at
/// shutdown.
#[derive(Debug, Default)]
pub(crate) struct CleanerSignal {
    state: Mutex<CleanerSignalState>,
    changed: Condvar,
}

/// The reason why `CleanerSignal::throttle_until`, the sleep that limits the rate of compaction I/O, returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThrottleSleepOutcome {
    Elapsed,
    /// The running compaction should check whether it has been cancelled.
    Interrupted,
    /// The broker is shutting down.
    Stopped,
}

#[derive(Debug, Default)]
struct CleanerSignalState {
    stopped: bool,
    /// Whether a compacted log has sealed a segment since the last call to [`CleanerSignal::take_segment_sealed_flag`].
    segment_sealed: bool,
    /// Whether the reclaimer has got work since the last call to [`CleanerSignal::take_space_request`].
    is_space_requested: bool,
    /// Whether the current or next call to `throttle_until` should return immediately.
    interrupted: bool,
}

impl CleanerSignal {
    /// Wakes the cleaner because a compacted log has sealed a segment.
    pub(in crate::topic) fn notify_segment_sealed(&self) {
        self.state.lock().segment_sealed = true;
        self.changed.notify_all();
    }

    /// Returns whether a compacted log has sealed a segment since the previous call.
    pub(crate) fn take_segment_sealed_flag(&self) -> bool {
        std::mem::take(&mut self.state.lock().segment_sealed)
    }

    /// Wakes the cleaner because the reclaimer has work.
    pub(crate) fn request_space(&self) {
        self.state.lock().is_space_requested = true;
        self.changed.notify_all();
    }

    /// Returns whether the reclaimer has got work since the previous call.
    pub(crate) fn take_space_request(&self) -> bool {
        std::mem::take(&mut self.state.lock().is_space_requested)
    }

    /// Sleeps until `deadline`, or indefinitely if it is `None`, but wakes early when there is work. Returns
    /// false at shutdown.
    pub(crate) fn wait_for_work_until(&self, deadline: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        if !state.stopped && !state.segment_sealed && !state.is_space_requested {
            match deadline {
                Some(deadline) => _ = self.changed.wait_until(&mut state, deadline),
                None => self.changed.wait(&mut state),
            }
        }
        !state.stopped
    }

    /// Sleeps until `deadline` to limit the rate of compaction I/O, or returns immediately if `deadline` is `None`.
    /// A sealed segment does not end this sleep.
    pub(crate) fn throttle_until(&self, deadline: Option<Instant>) -> ThrottleSleepOutcome {
        let mut state = self.state.lock();
        if let Some(deadline) = deadline {
            let sleeps =
                |state: &mut CleanerSignalState| !state.stopped && !state.interrupted && !state.is_space_requested;
            self.changed.wait_while_until(&mut state, sleeps, deadline);
        }
        match (state.stopped, std::mem::take(&mut state.interrupted)) {
            (true, _) => ThrottleSleepOutcome::Stopped,
            (false, true) => ThrottleSleepOutcome::Interrupted,
            (false, false) => ThrottleSleepOutcome::Elapsed,
        }
    }

    /// Makes the current or next call to `throttle_until` return, so that a cancelled compaction stops promptly.
    pub(crate) fn interrupt(&self) {
        self.state.lock().interrupted = true;
        self.changed.notify_all();
    }

    /// Ends all current and future sleeps, for shutdown.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }
}
