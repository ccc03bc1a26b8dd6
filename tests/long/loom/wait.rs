//! A stand-in for the crate's `wait` module, with only what the included files need.

pub(crate) use crate::waiters::Waiter;

/// No scenario holds a mutex that defers wakers.
pub(crate) fn wake_or_defer(waker: std::task::Waker) {
    waker.wake();
}
