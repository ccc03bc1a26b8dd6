//! The order in which the locks of share groups, jobs, the schedule and logs must be taken.
//!
//! A thread that holds a ranked lock never waits for another of the same or an earlier [`LockRank`], which rules out deadlocks
//! among them. With debug assertions, as in all tests, every acquisition is checked against the ranks that the thread already
//! holds. An application's debug build checks only the locks of logs. Without debug assertions, a guard is only the guard of its lock.
//!
//! Plain locks, such as those of topics, of a segment's files and of the open transactions, have no rank and are not checked.

use std::ops::{Deref, DerefMut};

use super::{Mutex, MutexGuard, RwLock};

/// The ranks in acquisition order.
///
/// A thread holds the locks of only one log at a time, except that closing takes the sealing locks of many logs, with `try_lock`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LockRank {
    /// Held while a queue is opened, its settings are stored, or its remains are deleted. That can delete topics.
    AlteringSettings,
    /// Held while the schedule stores that the entries of a topic are dropped.
    StoringDeletion,
    /// Held while the schedule or a share group writes to `__consumer_offsets`.
    Committing,
    /// Held while finished jobs are deleted, which asks their trackers first.
    Reclaiming,
    /// A queue's recurring jobs.
    Recurring,
    /// The partitions of a share session, held during its fetch.
    #[cfg(feature = "server")]
    Session,
    /// A server's share group members. One that is dropped leaves its group.
    #[cfg(feature = "server")]
    RemoteMembers,
    /// The members of a share group.
    Members,
    /// Keeps the settings of a share group from changing during an acquisition.
    Rules,
    /// A share-partition's reader, held during an acquisition, which asks the tracker for admission.
    Acquiring,
    /// A queue's state machine, whose effects reach into share-partitions and the schedule.
    Tracker,
    /// Held while superseded share state is deleted.
    Pruning,
    /// Held while share-partitions are added to a group.
    AddingPartitions,
    /// Held while the running jobs of a record key are counted in all priority levels.
    KeyAdmission,
    /// A share-partition's writer of the state log.
    StateWriter,
    /// A share-partition's delivery state.
    DeliveryState,
    /// The position of the timing wheel.
    WheelPosition,
    /// The counts of overdue scheduled records.
    Overdue,
    /// Any other lock under which only leaves and the locks of a log are taken.
    Branch,
    /// Any lock under which only the locks of a log are taken.
    Leaf,
    /// Held for the duration of a log's compaction run. It is ordered only among the locks of logs: the cleaner runs the periodic
    /// tasks in the pauses of a run, and these take the earlier ranks.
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

/// A lock whose [`LockRank`] is part of its type.
#[derive(Debug, Default)]
pub(crate) struct Ranked<L, const RANK: u8>(L);

pub(crate) type RankedMutex<T, const RANK: u8> = Ranked<Mutex<T>, RANK>;

pub(crate) type LeafMutex<T> = RankedMutex<T, { LockRank::Leaf as u8 }>;

impl<L, const RANK: u8> Ranked<L, RANK> {
    pub(crate) fn new(lock: L) -> Self {
        Ranked(lock)
    }

    /// Checks the order, and then calls `lock`, which could otherwise deadlock.
    #[inline]
    pub(crate) fn lock_with<'a, G>(&'a self, lock: impl FnOnce(&'a L) -> G) -> WithRank<G> {
        WithRank { _held: HeldRank::check_and_record(RANK), guard: lock(&self.0) }
    }

    /// Takes the lock if it is free. `try_lock` must not block, so this may be called in any order.
    pub(crate) fn try_lock_with<'a, G>(&'a self, try_lock: impl FnOnce(&'a L) -> Option<G>) -> Option<WithRank<G>> {
        Some(WithRank { guard: try_lock(&self.0)?, _held: HeldRank::record(RANK) })
    }
}

impl<T, const RANK: u8> Ranked<Mutex<T>, RANK> {
    #[inline]
    pub(crate) fn lock(&self) -> RankedGuard<'_, T> {
        WithRank { _held: HeldRank::check_and_record(RANK), guard: self.0.lock() }
    }

    pub(crate) fn try_lock(&self) -> Option<RankedGuard<'_, T>> {
        self.try_lock_with(Mutex::try_lock)
    }
}

impl<T, const RANK: u8> Ranked<RwLock<T>, RANK> {
    pub(crate) fn read(&self) -> impl Deref<Target = T> {
        self.lock_with(RwLock::read)
    }

    /// Takes a read lock that this thread may hold already.
    pub(crate) fn read_recursive(&self) -> impl Deref<Target = T> {
        HeldRank::check_none_from(RANK + 1);
        WithRank { _held: HeldRank::record(RANK), guard: self.0.read_recursive() }
    }

    pub(crate) fn write(&self) -> impl DerefMut<Target = T> {
        self.lock_with(RwLock::write)
    }
}

/// The guard of a ranked lock. The rank is released first, because dropping `guard` can run deferred wakers.
#[derive(Debug)]
pub(crate) struct WithRank<G> {
    _held: HeldRank,
    /// The lock's own guard, for a condition variable.
    pub(crate) guard: G,
}

pub(crate) type RankedGuard<'a, T> = WithRank<MutexGuard<'a, T>>;

impl<T> RankedGuard<'_, T> {
    pub(crate) fn unlock_fair(self) {
        MutexGuard::unlock_fair(self.guard);
    }
}

impl<G: Deref> Deref for WithRank<G> {
    type Target = G::Target;

    #[inline]
    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for WithRank<G> {
    #[inline]
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

/// A token that records that this thread holds a lock. It is zero-sized without debug assertions.
#[derive(Debug)]
struct HeldRank {
    /// The bit that this token has set, or 0 if the thread held its rank already.
    #[cfg(debug_assertions)]
    bit: u32,
}

thread_local! {
    /// One bit for each rank whose lock this thread holds.
    static HELD_RANKS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

impl HeldRank {
    #[inline]
    fn check_none_from(rank: u8) {
        let ignored = match rank < LockRank::Cleaning as u8 {
            // An application's tracing subscriber can push a job while a later lock is held, even to another broker.
            true if !cfg!(any(test, feature = "_scheduler")) => return,
            true => 1 << LockRank::Cleaning as u8,
            false => 0,
        };
        debug_assert!(
            (HELD_RANKS.get() & !ignored) >> rank == 0,
            "lock order violated: rank {rank} was requested by a thread that holds the ranks {:#b}; see `sync::LockRank`",
            HELD_RANKS.get()
        );
    }

    #[inline]
    fn check_and_record(rank: u8) -> Self {
        HeldRank::check_none_from(rank);
        HeldRank::record(rank)
    }

    #[inline]
    #[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "only debug builds record ranks"))]
    fn record(rank: u8) -> Self {
        HeldRank {
            #[cfg(debug_assertions)]
            bit: 1 << rank & !HELD_RANKS.replace(HELD_RANKS.get() | 1 << rank),
        }
    }
}

#[cfg(debug_assertions)]
impl Drop for HeldRank {
    fn drop(&mut self) {
        HELD_RANKS.set(HELD_RANKS.get() & !self.bit);
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn out_of_order_lock_acquisition_panics() {
        let (first, second) = (
            RankedMutex::<_, { LockRank::Sealing as u8 }>::new(Mutex::new(1)),
            RankedMutex::<_, { LockRank::Writing as u8 }>::new(Mutex::new(2)),
        );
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

    #[test]
    fn recursive_read_keeps_its_rank_until_the_outer_guard_is_dropped() {
        let rules = Ranked::<RwLock<()>, { LockRank::Rules as u8 }>::default();
        let members = Ranked::<Mutex<()>, { LockRank::Members as u8 }>::default();
        let outer = rules.read_recursive();
        drop(rules.read_recursive());
        assert!(catch_unwind(AssertUnwindSafe(|| drop(members.lock()))).is_err());
        drop(outer);
        drop(members.lock());
    }

    #[test]
    fn compaction_may_pause_for_tasks_that_take_earlier_ranks() {
        let (cleaning, leaf) =
            (RankedMutex::<_, { LockRank::Cleaning as u8 }>::new(Mutex::new(())), LeafMutex::<()>::default());
        drop((cleaning.lock(), leaf.lock()));
        drop((leaf.lock(), cleaning.lock()));
    }

    #[test]
    fn code_that_runs_after_an_unlock_may_take_the_same_rank() {
        struct LocksOnDrop;
        impl Drop for LocksOnDrop {
            fn drop(&mut self) {
                drop(LeafMutex::<()>::default().lock());
            }
        }
        drop(LeafMutex::<()>::default().lock_with(|mutex| (mutex.lock(), LocksOnDrop)));
    }
}
