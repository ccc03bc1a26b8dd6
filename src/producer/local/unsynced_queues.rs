//! The partition queues whose records wait for an fsync, so that one waiter can sync all of them together.
//!
//! A queue lists itself when it gets such a record, and the next waiter empties the list. Each entry is thus handled
//! once, however many threads wait. The list is only an optimization: a waiter always syncs its own record, and the
//! linger timer and the flush thread take care of records that no thread waits for.

use super::accumulator::PartitionQueue;
use crate::collections::ShortVec;
use crate::sync::{Arc, Mutex, Weak};

/// The queues of a producer that have received a record for an fsync since a waiter last took them.
#[derive(Debug, Default)]
pub(super) struct UnsyncedQueues(Mutex<Vec<Weak<PartitionQueue>>>);

impl UnsyncedQueues {
    /// Adds a queue that is not in the list.
    pub(super) fn add(&self, queue: &Arc<PartitionQueue>) {
        let mut queues = self.0.lock();
        if queues.len() == queues.capacity() {
            queues.retain(|queue| queue.strong_count() > 0); // prune the queues of deleted topics before growing
        }
        queues.push(Arc::downgrade(queue));
    }

    /// Empties the list. Returns whether it contained `own`, and the other queues.
    pub(super) fn take(&self, own: &Arc<PartitionQueue>) -> (bool, ShortVec<Arc<PartitionQueue>>) {
        let (mut has_own, mut others) = (false, ShortVec::new());
        for queue in self.0.lock().drain(..) {
            if std::ptr::eq(queue.as_ptr(), Arc::as_ptr(own)) {
                has_own = true;
            } else {
                others.extend(queue.upgrade());
            }
        }
        (has_own, others)
    }
}
