//! The order in which the locks of a log must be taken.
//!
//! Each `RankedMutex` has a `LockRank`. A thread that holds one never waits for another of the same or an earlier rank,
//! which rules out deadlocks among them. With debug assertions, as in all tests, every acquisition is checked against
//! the ranked locks that the thread already holds.
//!
//! Plain mutexes, such as those of a segment's files and of the open transactions, have no rank and are not checked.

use std::ops::{Deref, DerefMut};

use crate::sync::{Mutex, MutexGuard};

/// The ranked locks of a log, in acquisition order. A thread holds the locks of only one log at a time, except that
/// closing takes the sealing locks of many logs, with `try_lock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LockRank {
    /// Held for the duration of a compaction run.
    Cleaning,
    /// Held while segments are deleted or replaced.
    Removing,
    /// Held while segments are sealed and the checkpoint is written.
    Sealing,
    /// Held for an append, and for any change of the segment list.
    Writing,
    /// Held briefly to join, create or close a group of threads that share one fsync.
    Grouping,
}

/// A mutex with a rank in the lock order.
#[derive(Debug)]
pub(super) struct RankedMutex<T> {
    rank: LockRank,
    lock: Mutex<T>,
}

impl<T> RankedMutex<T> {
    pub(super) fn new(rank: LockRank, content: T) -> Self {
        RankedMutex { rank, lock: Mutex::new(content) }
    }

    #[inline]
    pub(super) fn lock(&self) -> RankedGuard<'_, T> {
        let held = HeldLockRank::check_and_record(self.rank); // checked before blocking, which could deadlock
        RankedGuard { content: self.lock.lock(), _held: held }
    }

    /// Takes the lock if it is free. This never blocks, so it may be called in any order.
    pub(super) fn try_lock(&self) -> Option<RankedGuard<'_, T>> {
        let content = self.lock.try_lock()?;
        Some(RankedGuard { content, _held: HeldLockRank::record(self.rank) })
    }
}

/// The guard of a [`RankedMutex`], which releases the lock on drop.
#[derive(Debug)]
pub(super) struct RankedGuard<'a, T> {
    content: MutexGuard<'a, T>,
    _held: HeldLockRank,
}

impl<T> Deref for RankedGuard<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.content
    }
}

impl<T> DerefMut for RankedGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.content
    }
}

/// A token that records that this thread holds a lock. It is zero-sized without debug assertions.
#[derive(Debug)]
struct HeldLockRank {
    #[cfg(debug_assertions)]
    rank: LockRank,
}

#[cfg(debug_assertions)]
thread_local! {
    /// One bit for each rank whose lock this thread holds.
    static HELD_LOCK_RANKS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

#[cfg(debug_assertions)]
impl HeldLockRank {
    fn check_and_record(rank: LockRank) -> Self {
        let held = HELD_LOCK_RANKS.get();
        assert!(
            held >> rank as u32 == 0,
            "lock order violated: {rank:?} was requested by a thread that holds the ranks {held:#b}; see \
             `log::lock_order`"
        );
        HeldLockRank::record(rank)
    }

    fn record(rank: LockRank) -> Self {
        HELD_LOCK_RANKS.set(HELD_LOCK_RANKS.get() | 1 << rank as u32);
        HeldLockRank { rank }
    }
}

#[cfg(debug_assertions)]
impl Drop for HeldLockRank {
    fn drop(&mut self) {
        HELD_LOCK_RANKS.set(HELD_LOCK_RANKS.get() & !(1 << self.rank as u32));
    }
}

#[cfg(not(debug_assertions))]
impl HeldLockRank {
    #[inline]
    fn check_and_record(_rank: LockRank) -> Self {
        HeldLockRank {}
    }

    #[inline]
    fn record(_rank: LockRank) -> Self {
        HeldLockRank {}
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn out_of_order_lock_acquisition_panics() {
        let (first, second) = (RankedMutex::new(LockRank::Sealing, 1), RankedMutex::new(LockRank::Writing, 2));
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
