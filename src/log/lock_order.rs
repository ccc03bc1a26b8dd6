//! The order in which the locks of a log must be taken.
//!
//! A thread that holds a lock never takes an earlier one, which rules out deadlocks. With debug assertions, as in all
//! tests, every acquisition is checked against the locks that the thread already holds.

use std::ops::{Deref, DerefMut};

use crate::sync::{Mutex, MutexGuard};

/// The locks of a log, in acquisition order. A thread holds the locks of only one log at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// Held for the duration of a compaction run.
    Cleaning,
    /// Held during a backup, and while compaction replaces segments.
    Copying,
    /// Held while segments are deleted or replaced.
    Removing,
    /// Held while segments are sealed and the checkpoint is written.
    Sealing,
    /// Held for an append, and for any change of the segment list.
    Writing,
    /// Held briefly to join, create or close a group commit.
    Grouping,
}

/// A mutex with a rank in the lock order.
#[derive(Debug)]
pub(super) struct Ordered<T> {
    place: Place,
    lock: Mutex<T>,
}

impl<T> Ordered<T> {
    pub(super) fn new(place: Place, content: T) -> Self {
        Ordered { place, lock: Mutex::new(content) }
    }

    #[inline]
    pub(super) fn lock(&self) -> OrderedGuard<'_, T> {
        let held = Held::after_all(self.place); // checked before blocking, which could deadlock
        OrderedGuard { content: self.lock.lock(), _held: held }
    }

    /// Takes the lock if it is free. This never blocks, so it may be called in any order.
    pub(super) fn try_lock(&self) -> Option<OrderedGuard<'_, T>> {
        let content = self.lock.try_lock()?;
        Some(OrderedGuard { content, _held: Held::note(self.place) })
    }
}

/// The guard of an [`Ordered`] lock, which releases it on drop.
#[derive(Debug)]
pub(super) struct OrderedGuard<'a, T> {
    content: MutexGuard<'a, T>,
    _held: Held,
}

impl<T> Deref for OrderedGuard<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.content
    }
}

impl<T> DerefMut for OrderedGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.content
    }
}

/// A token that records that this thread holds a lock. It is zero-sized without debug assertions.
#[derive(Debug)]
struct Held {
    #[cfg(debug_assertions)]
    place: Place,
}

#[cfg(debug_assertions)]
thread_local! {
    /// One bit for each rank whose lock this thread holds.
    static HELD: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

#[cfg(debug_assertions)]
impl Held {
    fn after_all(place: Place) -> Self {
        let held = HELD.get();
        assert!(
            held >> place as u32 == 0,
            "lock order violated: {place:?} was requested by a thread that holds the ranks {held:#b}; see \
             `log::lock_order`"
        );
        Held::note(place)
    }

    fn note(place: Place) -> Self {
        HELD.set(HELD.get() | 1 << place as u32);
        Held { place }
    }
}

#[cfg(debug_assertions)]
impl Drop for Held {
    fn drop(&mut self) {
        HELD.set(HELD.get() & !(1 << self.place as u32));
    }
}

#[cfg(not(debug_assertions))]
impl Held {
    #[inline]
    fn after_all(_place: Place) -> Self {
        Held {}
    }

    #[inline]
    fn note(_place: Place) -> Self {
        Held {}
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn out_of_order_lock_acquisition_panics() {
        let (first, second) = (Ordered::new(Place::Sealing, 1), Ordered::new(Place::Writing, 2));
        for _ in 0..2 {
            let (sealing, writing) = (first.lock(), second.lock());
            assert_eq!(*sealing + *writing, 3);
            drop(sealing);
            drop(writing);
        }
        let reversed = catch_unwind(AssertUnwindSafe(|| {
            let _writing = second.lock();
            drop(first.lock());
        }));
        assert!(reversed.is_err());
        let twice = catch_unwind(AssertUnwindSafe(|| {
            let _sealing = first.lock();
            drop(first.lock());
        }));
        assert!(twice.is_err(), "locking twice would deadlock");
        let _writing = second.lock();
        assert!(first.try_lock().is_some(), "try_lock should be allowed in any order");
    }
}
