//! The locks of `parking_lot`, which wait in the scheduler if the calling thread is simulated.

#![allow(missing_docs, reason = "each item behaves like that of parking_lot with the same name")]

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::state::Event;
use super::turns::{announce_unlock, count_lock, is_active, step, wait_for, with_state};

#[derive(Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

#[derive(Default)]
pub(crate) struct RwLock<T> {
    inner: parking_lot::RwLock<T>,
    /// The simulated threads that wait to write. They keep new readers out, as they would in `inner`.
    waiting_writers: AtomicUsize,
}

#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

#[derive(Clone, Copy, Debug)]
pub struct WaitTimeoutResult(bool);

/// The guard of any lock. Its fields are dropped in order, so waiters are woken after the unlock.
#[derive(Debug)]
#[must_use]
pub struct Guard<G> {
    inner: G,
    unlock: UnlockAnnouncement,
}

pub type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;

#[derive(Debug)]
struct UnlockAnnouncement(usize);

impl Drop for UnlockAnnouncement {
    fn drop(&mut self) {
        announce_unlock(self.0);
    }
}

pub(super) fn address<T>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}

impl<G> Guard<G> {
    fn new<L>(lock: &L, inner: G) -> Self {
        Guard { inner, unlock: UnlockAnnouncement(address(lock)) }
    }

    /// Blocks a simulated thread until `try_lock` succeeds.
    pub(super) fn acquire<L>(lock: &L, try_lock: impl Fn() -> Option<G>) -> Self {
        loop {
            match try_lock() {
                Some(inner) => return Guard::new(lock, inner),
                None => _ = wait_for(Event::Unlock(address(lock)), None),
            }
        }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

impl<T> MutexGuard<'_, T> {
    pub(crate) fn unlock_fair(guard: Self) {
        parking_lot::MutexGuard::unlock_fair(guard.inner);
    }
}

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Mutex(parking_lot::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        if !step() {
            return Guard::new(self, self.0.lock());
        }
        count_lock();
        Guard::acquire(self, || self.0.try_lock())
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        step();
        Some(Guard::new(self, self.0.try_lock()?))
    }

    pub(crate) fn try_lock_until(&self, deadline: Instant) -> Option<MutexGuard<'_, T>> {
        if !is_active() {
            return Some(Guard::new(self, self.0.try_lock_until(deadline)?));
        }
        loop {
            let guard = self.try_lock();
            if guard.is_some() || wait_for(Event::Unlock(address(self)), Some(deadline)) {
                return guard;
            }
        }
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T: fmt::Debug> fmt::Debug for Mutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: fmt::Debug> fmt::Debug for RwLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Mutex::new(value)
    }
}

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        RwLock { inner: parking_lot::RwLock::new(value), waiting_writers: AtomicUsize::new(0) }
    }

    fn try_read_after_writers(&self) -> Option<parking_lot::RwLockReadGuard<'_, T>> {
        self.inner.try_read().filter(|_| self.waiting_writers.load(Ordering::Relaxed) == 0)
    }

    pub(crate) fn read(&self) -> Guard<parking_lot::RwLockReadGuard<'_, T>> {
        if step() {
            Guard::acquire(self, || self.try_read_after_writers())
        } else {
            Guard::new(self, self.inner.read())
        }
    }

    pub(crate) fn try_read(&self) -> Option<Guard<parking_lot::RwLockReadGuard<'_, T>>> {
        step();
        Some(Guard::new(self, self.try_read_after_writers()?))
    }

    pub(crate) fn try_read_until(&self, deadline: Instant) -> Option<Guard<parking_lot::RwLockReadGuard<'_, T>>> {
        if !is_active() {
            return Some(Guard::new(self, self.inner.try_read_until(deadline)?));
        }
        loop {
            let guard = self.try_read();
            if guard.is_some() || wait_for(Event::Unlock(address(self)), Some(deadline)) {
                return guard;
            }
        }
    }

    pub(crate) fn read_recursive(&self) -> Guard<parking_lot::RwLockReadGuard<'_, T>> {
        if step() {
            Guard::acquire(self, || self.inner.try_read())
        } else {
            Guard::new(self, self.inner.read_recursive())
        }
    }

    pub(crate) fn write(&self) -> Guard<parking_lot::RwLockWriteGuard<'_, T>> {
        if !step() {
            return Guard::new(self, self.inner.write());
        }
        self.waiting_writers.fetch_add(1, Ordering::Relaxed);
        let guard = Guard::acquire(self, || self.inner.try_write());
        self.waiting_writers.fetch_sub(1, Ordering::Relaxed);
        guard
    }
}

impl Condvar {
    pub const fn new() -> Self {
        Condvar(parking_lot::Condvar::new())
    }

    pub fn notify_one(&self) -> bool {
        if step() { self.notify_simulated(1) == 1 } else { self.0.notify_one() }
    }

    pub fn notify_all(&self) -> usize {
        if step() { self.notify_simulated(usize::MAX) } else { self.0.notify_all() }
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        if step() { _ = self.wait_simulated(guard, None) } else { self.0.wait(&mut guard.inner) }
    }

    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, mut condition: impl FnMut(&mut T) -> bool) {
        while condition(guard) {
            self.wait(guard);
        }
    }

    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> WaitTimeoutResult {
        WaitTimeoutResult(if step() {
            self.wait_simulated(guard, Some(deadline))
        } else {
            self.0.wait_until(&mut guard.inner, deadline).timed_out()
        })
    }

    pub fn wait_while_until<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
        deadline: Instant,
    ) -> WaitTimeoutResult {
        let mut result = WaitTimeoutResult(false);
        while !result.timed_out() && condition(guard) {
            result = self.wait_until(guard, deadline);
        }
        result
    }

    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitTimeoutResult {
        self.wait_until(guard, deadline_after(timeout))
    }

    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) -> WaitTimeoutResult {
        self.wait_while_until(guard, condition, deadline_after(timeout))
    }

    fn notify_simulated(&self, count: usize) -> usize {
        with_state(|state| state.wake(Event::Notification(address(self)), count))
    }

    fn wait_simulated<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Option<Instant>) -> bool {
        let (mutex, mutex_address) = (parking_lot::MutexGuard::mutex(&guard.inner), guard.unlock.0);
        parking_lot::MutexGuard::unlocked(&mut guard.inner, || {
            announce_unlock(mutex_address);
            let has_timed_out = wait_for(Event::Notification(address(self)), deadline);
            while mutex.is_locked() {
                wait_for(Event::Unlock(mutex_address), None);
            }
            has_timed_out
        })
    }
}

fn deadline_after(timeout: Duration) -> Instant {
    (if is_active() { super::now() } else { Instant::now() }) + timeout.min(Duration::from_secs(u32::MAX.into()))
}

impl WaitTimeoutResult {
    pub fn timed_out(self) -> bool {
        self.0
    }
}
