//! A queue that moves slow drops to a background thread.

use std::any::Any;

use crate::sync::{Arc, Condvar, Mutex};

/// Drops values on a background thread. Unmapping a gigabyte takes 13 ms, and the last reference to a segment may
/// belong to a reader that should not be delayed.
#[derive(Debug, Default)]
pub(crate) struct DropQueue {
    state: Mutex<DropQueueState>,
    changed: Condvar,
    /// Held while values that have left the queue are dropped.
    dropping: Mutex<()>,
}

#[derive(Debug, Default)]
struct DropQueueState {
    /// Values waiting to be dropped.
    pending: Vec<Arc<dyn Any + Send + Sync>>,
    /// Whether a background thread drains the queue.
    is_running: bool,
}

impl DropQueue {
    /// Queues `value` for the background thread, or drops it immediately if there is no such thread.
    pub(crate) fn defer_drop<T: Any + Send + Sync>(&self, value: Arc<T>) {
        let mut state = self.state.lock();
        if state.is_running {
            state.pending.push(value);
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Enables queueing. The caller must then run [`run`](DropQueue::run) on a thread.
    pub(crate) fn start(&self) {
        self.state.lock().is_running = true;
    }

    /// Drops queued values until [`stop`](DropQueue::stop) is called.
    pub(crate) fn run(&self) {
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| state.is_running && state.pending.is_empty());
            if state.pending.is_empty() {
                return;
            }
            drop(state);
            self.drop_pending();
        }
    }

    /// Returns once all values that were queued before the call are dropped.
    pub(crate) fn drop_pending(&self) {
        let _dropping = self.dropping.lock();
        let pending = std::mem::take(&mut self.state.lock().pending);
        drop(pending);
    }

    /// Makes [`run`](DropQueue::run) return once the queue is empty.
    pub(crate) fn stop(&self) {
        self.state.lock().is_running = false;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    struct DropReporter(Sender<ThreadId>);

    impl Drop for DropReporter {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn drop_is_deferred_only_while_background_thread_runs() {
        let (sender, receiver) = channel();
        let drop_queue = DropQueue::default();
        let throw = || drop_queue.defer_drop(Arc::new(DropReporter(sender.clone())));
        throw();
        assert_eq!(receiver.recv().unwrap(), thread::current().id());
        drop_queue.start();
        throw();
        thread::scope(|scope| {
            let collector = scope.spawn(|| drop_queue.run());
            throw();
            for _ in 0..2 {
                assert_eq!(receiver.recv().unwrap(), collector.thread().id());
            }
            drop_queue.stop();
        });
        throw();
        assert_eq!(receiver.recv().unwrap(), thread::current().id());
    }
}
