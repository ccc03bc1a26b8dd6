//! The result of a request to another process.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use super::completion::Completion;
use super::deadlines::Deadlines;
use super::oneshot::OneShot;
use super::waiters::Waiter;
use crate::error::{Error, Result};
use crate::sync::Arc;

thread_local! {
    static COMPLETES_REPLIES: Cell<bool> = const { Cell::new(false) };
}

/// Marks this thread as one that completes replies. It runs the application's callbacks, which must not wait for a reply.
pub(crate) fn forbid_waiting_for_replies() {
    COMPLETES_REPLIES.set(true);
}

/// Fails if blocking this thread until a reply arrives could deadlock.
pub(crate) fn check_may_wait_for_replies() -> Result<()> {
    if COMPLETES_REPLIES.get() {
        return Err(Error::illegal_state(
            "cannot wait for another process inside a callback, because that would deadlock",
        ));
    }
    Ok(())
}

/// A result that a connection's thread delivers.
pub(crate) struct Reply<T> {
    result: Arc<OneShot<Result<T>>>,
    /// Withdraws the request if the reply is dropped before its result has arrived.
    cancel: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl<T: Clone> Reply<T> {
    /// Returns a reply, and the slot for its result.
    pub(crate) fn pending() -> (Self, Arc<OneShot<Result<T>>>) {
        let result = Arc::<OneShot<_>>::default();
        (Reply { result: Arc::clone(&result), cancel: None }, result)
    }

    pub(crate) fn ready(result: Result<T>) -> Self {
        let (reply, slot) = Reply::pending();
        slot.complete(result);
        reply
    }

    pub(crate) fn cancel_on_drop(mut self, cancel: impl FnOnce() + Send + Sync + 'static) -> Self {
        self.cancel = Some(Box::new(cancel));
        self
    }

    /// Blocks until the result has arrived.
    pub(crate) fn wait(&self) -> Result<T> {
        loop {
            if let Some(result) = self.wait_timeout(Duration::MAX) {
                return result;
            }
        }
    }

    /// Waits for the result in an async task. Returns `None` if `deadline` passes first.
    pub(crate) async fn wait_async(&self, deadlines: &Deadlines, deadline: Instant) -> Option<Result<T>> {
        self.result.wait_async(deadlines, Some(deadline)).await
    }

    /// Passes an error to `log` when it arrives, for a caller that will not read the result.
    pub(crate) fn log_failure(&self, log: fn(&Error))
    where
        T: 'static,
    {
        self.result.on_complete(Box::new(move |result| result.as_ref().err().map_or((), log)));
    }
}

impl<T: Clone> Completion for Reply<T> {
    type Output = Result<T>;

    fn try_get(&self) -> Option<Result<T>> {
        self.result.try_get()
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        self.result.register(waiter);
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.result.unregister(waiter);
    }

    fn wait_timeout(&self, timeout: Duration) -> Option<Result<T>> {
        match check_may_wait_for_replies() {
            Ok(()) => self.result.wait_timeout(timeout),
            Err(error) => self.try_get().or(Some(Err(error))),
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        if let Some(cancel) = self.cancel.take().filter(|_| !self.result.is_complete()) {
            cancel();
        }
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").field("is_complete", &self.result.is_complete()).finish()
    }
}

/// The source of a result that either this process or another one produces.
#[derive(Debug)]
pub(crate) enum ResultSource<L, T = ()> {
    Local(L),
    /// Another process or a cluster reports the result, or it is already known.
    Reply(Reply<T>),
}

impl<L: Completion<Output = Result<T>>, T: Clone> Completion for ResultSource<L, T> {
    type Output = Result<T>;

    fn try_get(&self) -> Option<Result<T>> {
        match self {
            ResultSource::Local(local) => local.try_get(),
            ResultSource::Reply(reply) => reply.try_get(),
        }
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        match self {
            ResultSource::Local(local) => local.register(waiter),
            ResultSource::Reply(reply) => reply.register(waiter),
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        match self {
            ResultSource::Local(local) => local.unregister(waiter),
            ResultSource::Reply(reply) => reply.unregister(waiter),
        }
    }

    fn wait_timeout(&self, timeout: Duration) -> Option<Result<T>> {
        match self {
            ResultSource::Local(local) => local.wait_timeout(timeout),
            ResultSource::Reply(reply) => reply.wait_timeout(timeout), // fails on the thread that delivers replies
        }
    }
}
