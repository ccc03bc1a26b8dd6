//! Simulation of a stalled disk.

use crate::sync::{Arc, Condvar, Mutex};

/// A guard that blocks one kind of operation until it is dropped. See
/// [`SimulatedDisk::hold_writes`](super::SimulatedDisk::hold_writes).
#[derive(Debug)]
#[must_use = "the blocked operations resume as soon as this guard is dropped"]
pub struct Held(Arc<Gate>);

/// Blocks the simulated disk's writes or its syncs while a test keeps it closed.
#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct GateState {
    /// Number of guards that keep the gate closed.
    blocking_guard_count: usize,
    waiting_thread_count: usize,
}

impl Gate {
    /// Closes the gate until the returned guard is dropped.
    pub(super) fn close(self: &Arc<Self>) -> Held {
        self.state.lock().blocking_guard_count += 1;
        Held(Arc::clone(self))
    }

    /// Blocks while the gate is closed. The caller must hold no other lock of the disk, so that other operations can
    /// continue.
    pub(super) fn wait_until_open(&self) {
        let mut state = self.state.lock();
        if state.blocking_guard_count == 0 {
            return;
        }
        state.waiting_thread_count += 1;
        self.changed.notify_all();
        while state.blocking_guard_count > 0 {
            self.changed.wait(&mut state);
        }
        state.waiting_thread_count -= 1;
    }
}

impl Held {
    /// Waits until at least `count` operations are blocked.
    pub fn wait_for(&self, count: usize) {
        let mut state = self.0.state.lock();
        while state.waiting_thread_count < count {
            self.0.changed.wait(&mut state);
        }
    }

    /// Returns the number of operations that are currently blocked.
    pub fn waiting(&self) -> usize {
        self.0.state.lock().waiting_thread_count
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.state.lock().blocking_guard_count -= 1;
        self.0.changed.notify_all();
    }
}
