//! A queue that moves slow drops to a background thread.

use std::any::Any;
use std::fmt;

use crate::sync::{Arc, Condvar, Mutex};

/// Drops values on a background thread. Unmapping a gigabyte takes 13 ms, and the last reference to a segment may
/// belong to a reader that should not be delayed.
#[derive(Default)]
pub(crate) struct Garbage {
    state: Mutex<GarbageState>,
    changed: Condvar,
}

#[derive(Default)]
struct GarbageState {
    /// Values waiting to be dropped.
    heap: Vec<Arc<dyn Any + Send + Sync>>,
    /// Whether a background thread drains the queue.
    is_collected: bool,
}

impl Garbage {
    /// Queues `last` for the background thread, or drops it immediately if there is no such thread.
    pub(crate) fn throw<T: Any + Send + Sync>(&self, last: Arc<T>) {
        let mut state = self.state.lock();
        if state.is_collected {
            state.heap.push(last);
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Enables queueing. The caller must then run [`collect`](Garbage::collect) on a thread.
    pub(crate) fn start(&self) {
        self.state.lock().is_collected = true;
    }

    /// Drops queued values until [`stop`](Garbage::stop) is called.
    pub(crate) fn collect(&self) {
        let mut state = self.state.lock();
        loop {
            let heap = std::mem::take(&mut state.heap);
            if heap.is_empty() {
                if !state.is_collected {
                    return;
                }
                self.changed.wait(&mut state);
                continue;
            }
            drop(state);
            drop(heap);
            state = self.state.lock();
        }
    }

    /// Makes [`collect`](Garbage::collect) return once the queue is empty.
    pub(crate) fn stop(&self) {
        self.state.lock().is_collected = false;
        self.changed.notify_all();
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Garbage").field("heap", &self.state.lock().heap.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    struct Dropped(Sender<ThreadId>);

    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn values_are_dropped_by_background_thread_or_else_by_caller() {
        let (sender, receiver) = channel();
        let garbage = Garbage::default();
        let throw = || garbage.throw(Arc::new(Dropped(sender.clone())));
        throw();
        assert_eq!(receiver.recv().unwrap(), thread::current().id());
        garbage.start();
        throw();
        thread::scope(|scope| {
            let collector = scope.spawn(|| garbage.collect());
            throw();
            for _ in 0..2 {
                assert_eq!(receiver.recv().unwrap(), collector.thread().id());
            }
            garbage.stop();
        });
        throw();
        assert_eq!(receiver.recv().unwrap(), thread::current().id());
    }
}
