//! Ending a wait from another thread.

use super::waiters::Waiter;
use crate::sync::Arc;

/// Ends the call in which a [`Consumer`](crate::Consumer) or a [`Fetcher`](crate::fetch::Fetcher) waits, from any thread or task. Made by
/// [`Consumer::waker`](crate::Consumer::waker) and [`Fetcher::waker`](crate::fetch::Fetcher::waker).
#[derive(Clone, Debug)]
pub struct Waker {
    waiter: Arc<Waiter>,
}

impl Waker {
    pub(crate) fn new(waiter: &Arc<Waiter>) -> Self {
        Waker { waiter: Arc::clone(waiter) }
    }

    /// Ends the call that waits, or the next one that would: once, however often this was called before. It takes a lock, so a
    /// signal handler has to leave it to a thread.
    ///
    /// A fetcher returns what there is. A consumer's call fails with [`Wakeup`](crate::ErrorKind::Wakeup), and no record is lost
    /// by that: a poll that has records for the application returns them, and the next one fails.
    pub fn wake(&self) {
        self.waiter.interrupt();
    }
}
