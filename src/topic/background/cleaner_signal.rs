//! What wakes the thread that cleans before its time.

use std::time::Instant;

use crate::sync::{Condvar, Mutex};

/// The sleep of the thread that cleans, and what ends it.
#[derive(Debug, Default)]
pub(crate) struct Alarm {
    state: Mutex<AlarmState>,
    changed: Condvar,
}

/// How a pause ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    Over,
    /// Somebody wants to know whether there is more to do.
    Interrupted,
    /// There is no more to do.
    Stopped,
}

#[derive(Debug, Default)]
struct AlarmState {
    stopped: bool,
    /// Whether a compacted log got a finished segment since somebody [asked](Alarm::take_sealed).
    sealed: bool,
    /// Whether the present pause, or the next one, is to end at once.
    interrupted: bool,
}

impl Alarm {
    /// A compacted log has a finished segment more.
    pub(in crate::topic) fn note_sealed(&self) {
        self.state.lock().sealed = true;
        self.changed.notify_all();
    }

    /// Whether one has, since the last call.
    pub(crate) fn take_sealed(&self) -> bool {
        std::mem::take(&mut self.state.lock().sealed)
    }

    /// Sleeps until `at`, for ever without one, or until a log has a finished segment more. False: there is no more to do.
    pub(crate) fn sleep_until(&self, at: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        if !state.stopped && !state.sealed {
            match at {
                Some(at) => _ = self.changed.wait_until(&mut state, at),
                None => self.changed.wait(&mut state),
            }
        }
        !state.stopped
    }

    /// Sleeps until `at`, not at all without one, whatever logs get, unless that is [interrupted](Alarm::interrupt).
    pub(crate) fn pause_until(&self, at: Option<Instant>) -> Pause {
        let mut state = self.state.lock();
        if let Some(at) = at {
            self.changed.wait_while_until(&mut state, |state| !state.stopped && !state.interrupted, at);
        }
        match (state.stopped, std::mem::take(&mut state.interrupted)) {
            (true, _) => Pause::Stopped,
            (false, true) => Pause::Interrupted,
            (false, false) => Pause::Over,
        }
    }

    /// Somebody waits for the end of a compaction that he has forbidden.
    pub(in crate::topic) fn interrupt(&self) {
        self.state.lock().interrupted = true;
        self.changed.notify_all();
    }

    /// Ends all sleep from now on.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }
}
