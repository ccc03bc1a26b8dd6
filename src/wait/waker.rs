//! Interrupting a blocked call from another thread.

use super::waiters::Waiter;
use crate::sync::Arc;

/// Interrupts a waiting call of a [`Consumer`](crate::Consumer) or a [`Fetcher`](crate::fetch::Fetcher) from any thread
/// or task. Returned by [`Consumer::waker`](crate::Consumer::waker) and
/// [`Fetcher::waker`](crate::fetch::Fetcher::waker).
#[derive(Clone, Debug)]
pub struct Waker {
    waiter: Arc<Waiter>,
}

impl Waker {
    pub(crate) fn new(waiter: &Arc<Waiter>) -> Self {
        Waker { waiter: Arc::clone(waiter) }
    }

    /// Interrupts the call that is waiting, or else the next call that would wait. Several calls in a row cause one
    /// interruption. This takes a lock, so do not call it from a signal handler.
    ///
    /// A fetcher returns the records that are available. A consumer's call fails with
    /// [`Wakeup`](crate::ErrorKind::Wakeup). No record is lost: a poll that already has records returns them, and the
    /// next poll fails.
    pub fn wake(&self) {
        self.waiter.interrupt();
    }
}
