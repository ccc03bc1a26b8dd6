//! A replacement for the crate's `sync` module, built on loom's primitives, with flaws that can be switched on.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::Instant;

// Use the standard `Arc`. It is not under test, and loom's panics on drop while a deadlock is being reported.
pub(crate) use std::sync::Arc;
pub(crate) use std::sync::atomic::Ordering;

/// A deliberate weakening of the primitives, for negative controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Nothing,
    /// Fences do nothing.
    NoFence,
    /// Every memory ordering is `Relaxed`.
    Relaxed,
}

thread_local! {
    /// A thread-local is enough, because loom runs all threads of a scenario on the calling OS thread.
    static FLAW: Cell<Flaw> = const { Cell::new(Flaw::Nothing) };
}

pub(crate) fn set_flaw(flaw: Flaw) {
    FLAW.set(flaw);
}

fn flawed(order: Ordering) -> Ordering {
    if FLAW.get() == Flaw::Relaxed { Ordering::Relaxed } else { order }
}

pub(crate) fn fence(order: Ordering) {
    if FLAW.get() != Flaw::NoFence {
        loom::sync::atomic::fence(order);
    }
}

macro_rules! atomic {
    ($name:ident, $value:ty) => {
        #[derive(Debug)]
        pub(crate) struct $name(loom::sync::atomic::$name);

        impl $name {
            pub(crate) fn new(value: $value) -> Self {
                $name(loom::sync::atomic::$name::new(value))
            }

            pub(crate) fn load(&self, order: Ordering) -> $value {
                self.0.load(flawed(order))
            }

            #[allow(dead_code, reason = "not every type needs every method")]
            pub(crate) fn store(&self, value: $value, order: Ordering) {
                self.0.store(value, flawed(order));
            }

            #[allow(dead_code, reason = "as above")]
            pub(crate) fn fetch_add(&self, value: $value, order: Ordering) -> $value {
                self.0.fetch_add(value, flawed(order))
            }

            #[allow(dead_code, reason = "as above")]
            pub(crate) fn fetch_max(&self, value: $value, order: Ordering) -> $value {
                self.0.fetch_max(value, flawed(order))
            }

            #[allow(dead_code, reason = "as above")]
            pub(crate) fn fetch_sub(&self, value: $value, order: Ordering) -> $value {
                self.0.fetch_sub(value, flawed(order))
            }
        }
    };
}

atomic!(AtomicI64, i64);
atomic!(AtomicU64, u64);
atomic!(AtomicUsize, usize);

#[derive(Debug)]
pub(crate) struct AtomicBool(loom::sync::atomic::AtomicBool);

impl AtomicBool {
    pub(crate) fn new(value: bool) -> Self {
        AtomicBool(loom::sync::atomic::AtomicBool::new(value))
    }

    pub(crate) fn load(&self, order: Ordering) -> bool {
        self.0.load(flawed(order))
    }

    pub(crate) fn store(&self, value: bool, order: Ordering) {
        self.0.store(value, flawed(order));
    }

    pub(crate) fn swap(&self, value: bool, order: Ordering) -> bool {
        self.0.swap(value, flawed(order))
    }
}

#[derive(Debug)]
pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

pub(crate) struct MutexGuard<'a, T> {
    mutex: &'a loom::sync::Mutex<T>,
    /// This is `None` only while a [`Condvar`] is waiting with the guard.
    held: Option<loom::sync::MutexGuard<'a, T>>,
}

impl<T> Drop for MutexGuard<'_, T> {
    /// After a failure, the suspended threads unwind outside the model, where an unlock would abort the process.
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::mem::forget(self.held.take());
        }
    }
}

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Mutex(loom::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard { mutex: &self.0, held: Some(self.0.lock().unwrap()) }
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().ok().map(|guard| MutexGuard { mutex: &self.0, held: Some(guard) })
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.held.as_ref().unwrap()
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.held.as_mut().unwrap()
    }
}

/// Works as loom's does, but owns no guard while it waits, which a reported deadlock would drop outside the model.
#[derive(Debug)]
pub(crate) struct Condvar {
    /// Each operation changes this, so that loom tries them in every order. It adds no happens-before relation.
    operations: loom::sync::atomic::AtomicUsize,
    waiting: std::sync::Mutex<Vec<loom::thread::Thread>>,
}

/// The result of a wait with a deadline.
pub(crate) struct WaitTimeoutResult;

impl WaitTimeoutResult {
    pub(crate) fn timed_out(&self) -> bool {
        true
    }
}

impl Condvar {
    pub(crate) fn new() -> Self {
        Condvar { operations: loom::sync::atomic::AtomicUsize::new(0), waiting: std::sync::Mutex::default() }
    }

    pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.waiting.lock().unwrap().push(loom::thread::current());
        guard.held = None;
        loom::thread::park();
        guard.held = Some(guard.mutex.lock().unwrap());
    }

    /// Times out immediately, because the model has no clock.
    pub(crate) fn wait_until<T>(&self, _: &mut MutexGuard<'_, T>, _: Instant) -> WaitTimeoutResult {
        WaitTimeoutResult
    }

    pub(crate) fn notify_all(&self) {
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.waiting.lock().unwrap().drain(..).for_each(|thread| thread.unpark());
    }
}
