//! A mutex under which no waker runs.
//!
//! A waker may run its task inline, and that task may need the mutex. While a thread holds one of these mutexes, the wakers that
//! it would call are therefore queued, and run when it has released the last one. Blocked threads are still notified at once.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::task::Waker;

use super::contain_panic;
use crate::sync::{Mutex, MutexGuard, Ranked};

thread_local! {
    /// The number of [`WakeDeferringMutex`]es that this thread holds.
    static HELD_COUNT: Cell<usize> = const { Cell::new(0) };
    static DEFERRED: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Calls `waker` now, or when this thread has released its last [`WakeDeferringMutex`].
pub(crate) fn wake_or_defer(waker: Waker) {
    // The queue is gone in the destructor of another thread-local value.
    if HELD_COUNT.get() == 0 || DEFERRED.try_with(|_| ()).is_err() {
        waker.wake();
    } else {
        DEFERRED.with_borrow_mut(|deferred| deferred.push(waker));
    }
}

/// A mutex that defers the wake-ups of async tasks until it is released. Its holder must not wait for such a task.
#[derive(Debug, Default)]
pub(crate) struct WakeDeferringMutex<T>(Mutex<T>);

impl<T> WakeDeferringMutex<T> {
    pub(crate) fn new(content: T) -> Self {
        WakeDeferringMutex(Mutex::new(content))
    }

    pub(crate) fn lock(&self) -> WakeDeferringGuard<'_, T> {
        WakeDeferringGuard { content: self.0.lock(), _deferral: Deferral::begin() }
    }

    pub(crate) fn try_lock(&self) -> Option<WakeDeferringGuard<'_, T>> {
        Some(WakeDeferringGuard { content: self.0.try_lock()?, _deferral: Deferral::begin() })
    }
}

impl<T, const RANK: u8> Ranked<WakeDeferringMutex<T>, RANK> {
    pub(crate) fn lock(&self) -> impl DerefMut<Target = T> {
        self.lock_with(WakeDeferringMutex::lock)
    }
}

/// The guard of a [`WakeDeferringMutex`]. Its fields drop in order, so the mutex is free when the wakers run.
#[derive(Debug)]
pub(crate) struct WakeDeferringGuard<'a, T> {
    content: MutexGuard<'a, T>,
    _deferral: Deferral,
}

impl<T> Deref for WakeDeferringGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.content
    }
}

impl<T> DerefMut for WakeDeferringGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.content
    }
}

#[derive(Debug)]
struct Deferral;

impl Deferral {
    fn begin() -> Self {
        HELD_COUNT.set(HELD_COUNT.get() + 1);
        Deferral
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        HELD_COUNT.set(HELD_COUNT.get() - 1);
        if HELD_COUNT.get() == 0 {
            for waker in DEFERRED.try_with(RefCell::take).unwrap_or_default() {
                contain_panic(|| waker.wake()); // the other tasks must still be woken
            }
        }
    }
}
