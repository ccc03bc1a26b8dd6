//! Threads and tasks that wait for a counter, such as the end offset of a partition, to reach a target.
//!
//! The following protocol ensures that no wake-up is lost. A waiting thread checks the counter, calls
//! [`add`](Waiters::add), checks the counter again, and waits. A thread that advances the counter calls
//! [`wake`](Waiters::wake) afterwards. Both `add` and `wake` contain a memory fence. So either the waiting thread sees
//! the new counter value, or `wake` sees the new waiter. If no waiter's target has been reached, `wake` costs one fence
//! and one load.
//!
//! `tests/long/loom` model-checks this file.
//!
//! This module holds none of its locks during a wake-up, because a waker is application code and may call back into it.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Poll, Waker};
use std::time::Instant;

use crate::sync::{Arc, AtomicI64, AtomicUsize, Condvar, Mutex, Ordering, fence};
use crate::wait::wake_or_defer;

/// A thread or an async task that waits on one or more [`Waiters`] lists.
#[derive(Debug)]
pub(crate) struct Waiter {
    state: Mutex<WaiterState>,
    woken: Condvar,
    /// For a waiter that waits on several counters at once, such as the byte positions of several partitions: how much
    /// further they must advance in total before the waiter is woken. [`Waiters::wake`] decrements it.
    remaining_progress: AtomicI64,
    /// The number of entries for this waiter in all `Waiters` lists. `Waiters::remove` skips locking the list if it
    /// is 0. The waiting thread increments it, and it is decremented under a list's lock. A stale value can therefore
    /// only be too large, which costs an unnecessary scan of the list.
    registrations: AtomicUsize,
}

#[derive(Debug, Default)]
struct WaiterState {
    woken: bool,
    interrupted: bool,
    waker: Option<Waker>,
}

// The model checker's locks and atomics do not implement `Default`.
impl Default for Waiter {
    fn default() -> Self {
        Waiter {
            state: Mutex::new(WaiterState::default()),
            woken: Condvar::new(),
            remaining_progress: AtomicI64::new(0),
            registrations: AtomicUsize::new(0),
        }
    }
}

impl Waiter {
    /// Ends the current wait, or the next one if the waiter is not waiting.
    pub(crate) fn wake(&self) {
        self.update_state_and_wake(|_| {});
    }

    /// Wakes the waiter and sets the flag that [`take_interruption`](Waiter::take_interruption) returns. The waiting
    /// call must then return, even if its condition is not met.
    pub(crate) fn interrupt(&self) {
        self.update_state_and_wake(|state| state.interrupted = true);
    }

    /// Wakes the waiter and catches a panic of its waker, so that the caller can still wake other waiters.
    pub(crate) fn wake_catching_panic(&self) {
        let _ = catch_unwind(AssertUnwindSafe(|| self.wake()));
    }

    fn update_state_and_wake(&self, change: impl FnOnce(&mut WaiterState)) {
        let waker = {
            let mut state = self.state.lock();
            state.woken = true;
            change(&mut state);
            state.waker.take()
        };
        self.woken.notify_all();
        if let Some(waker) = waker {
            wake_or_defer(waker);
        }
    }

    /// Returns whether the waiter was interrupted since the last call, and clears the flag.
    pub(crate) fn take_interruption(&self) -> bool {
        std::mem::take(&mut self.state.lock().interrupted)
    }

    /// Blocks until [`wake`](Waiter::wake) is called or `deadline` passes. Consumes the wake-up, and returns whether
    /// there was one.
    pub(crate) fn wait_until(&self, deadline: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        while !state.woken {
            match deadline {
                None => self.woken.wait(&mut state),
                Some(deadline) if self.woken.wait_until(&mut state, deadline).timed_out() => break,
                Some(_) => {}
            }
        }
        std::mem::take(&mut state.woken)
    }

    /// Consumes a pending wake-up and returns `true`. Otherwise stores `waker` for the next wake-up and returns
    /// `false`.
    pub(crate) fn poll(&self, waker: &Waker) -> bool {
        let is_known = |state: &WaiterState| state.waker.as_ref().is_some_and(|known| known.will_wake(waker));
        let mut state = self.state.lock();
        let mut other = None;
        if !state.woken && !is_known(&state) {
            drop(state);
            other = Some(waker.clone()); // Application code, so it runs without the lock.
            state = self.state.lock();
            if !state.woken {
                std::mem::swap(&mut state.waker, &mut other);
            }
        }
        let is_woken = std::mem::take(&mut state.woken);
        drop(state);
        drop(other); // This may drop a task, whose destructor may call back into this waiter.
        is_woken
    }

    /// Waits for the next wake-up and consumes it. Returns immediately if a wake-up is pending.
    pub(crate) async fn woken(&self) {
        poll_fn(|context| if self.poll(context.waker()) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Drops the waker that [`poll`](Waiter::poll) stored.
    pub(crate) fn clear_waker(&self) {
        let waker = self.state.lock().waker.take();
        drop(waker); // Application code, so it runs without the lock.
    }

    /// Sets how far the counters of several `Waiters` lists must advance in total before this waiter is woken. See
    /// [`Waiters::add_with_cross_list_progress`].
    pub(crate) fn set_progress_needed_to_wake(&self, count: i64) {
        self.remaining_progress.store(count, Ordering::Relaxed); // The registrations that follow publish this store.
    }

    /// Subtracts `count` from `remaining_progress`. Returns `true` if this call brings it to zero or below, so that the
    /// waiter must be woken. Only one call returns `true`.
    fn record_progress(&self, count: i64) -> bool {
        let remaining = self.remaining_progress.fetch_sub(count, Ordering::AcqRel);
        0 < remaining && remaining <= count
    }
}

/// A list of threads and tasks, each waiting for the same increasing value to reach its own target. The value is called
/// the counter, and is for example the high watermark of a partition.
#[derive(Debug)]
pub(crate) struct Waiters {
    /// The smallest `wake_at_value` in `list`. `wake` reads it to avoid locking the list when no waiter is due. It is
    /// only written while `list` is locked.
    lowest_target: AtomicI64,
    /// The registered waiters, sorted by descending `wake_at_value`. `wake` pops the due ones from the end, and never
    /// visits the others.
    list: Mutex<Vec<WaiterEntry>>,
}

/// One registration of a waiter in a list.
#[derive(Debug)]
struct WaiterEntry {
    /// The value that the list's counter, such as a partition's high watermark, must reach for `Waiters::wake` to
    /// process this entry.
    wake_at_value: i64,
    /// If false, the waiter is woken when the counter reaches `wake_at_value`. If true, the waiter waits on several
    /// lists. The advance of this list's counter is then subtracted from `Waiter::remaining_progress`, and the waiter
    /// is woken only when that reaches zero.
    counts_progress_across_lists: bool,
    waiter: Arc<Waiter>,
}

/// The value of `Waiters::lowest_target` while the list has no waiters.
const EMPTY_LIST_TARGET: i64 = i64::MAX;

/// The `wake_at_value` of a waiter that only `wake_all` wakes. It is lower than [`EMPTY_LIST_TARGET`], so that a list
/// with such a waiter does not look empty.
const UNREACHABLE_TARGET: i64 = EMPTY_LIST_TARGET - 1;

impl Default for Waiters {
    fn default() -> Self {
        Waiters { lowest_target: AtomicI64::new(EMPTY_LIST_TARGET), list: Mutex::new(Vec::new()) }
    }
}

impl Waiters {
    /// Registers `waiter` to be woken when this list's counter reaches `target`. The caller must read the counter again
    /// before it waits, because the counter may have reached `target` just before this call.
    pub(crate) fn add(&self, target: i64, waiter: &Arc<Waiter>) {
        self.push(target, false, waiter);
    }

    /// Registers a waiter that waits for the combined progress of several lists, such as a fetch that needs `min_bytes`
    /// from several partitions. Any advance of this list's counter beyond `from` counts as progress. The waiter is
    /// woken when the sum over all its lists reaches the amount given to `Waiter::set_progress_needed_to_wake`.
    ///
    /// Before it waits, the caller must call [`wake`](Waiters::wake) on each list with the current value of that list's
    /// counter. Otherwise an advance from before the registration would not be counted.
    pub(crate) fn add_with_cross_list_progress(&self, from: i64, waiter: &Arc<Waiter>) {
        self.push(from.saturating_add(1), true, waiter);
    }

    /// Registers `waiter` to be woken only by [`wake_all`](Waiters::wake_all).
    pub(crate) fn add_without_target(&self, waiter: &Arc<Waiter>) {
        self.add(UNREACHABLE_TARGET, waiter);
    }

    fn push(&self, target: i64, counts_progress_across_lists: bool, waiter: &Arc<Waiter>) {
        let wake_at_value = target.min(UNREACHABLE_TARGET);
        let entry = WaiterEntry { wake_at_value, counts_progress_across_lists, waiter: Arc::clone(waiter) };
        let mut list = self.list.lock();
        entry.waiter.registrations.fetch_add(1, Ordering::Relaxed);
        insert_sorted(&mut list, entry);
        self.update_lowest_target(&list);
        drop(list);
        fence(Ordering::SeqCst);
    }

    /// Returns the lowest target in the list, unless it is empty.
    pub(crate) fn lowest_target(&self) -> Option<i64> {
        Some(self.lowest_target.load(Ordering::Relaxed)).filter(|target| *target != EMPTY_LIST_TARGET)
    }

    /// Removes all registrations of `waiter` from this list.
    pub(crate) fn remove(&self, waiter: &Arc<Waiter>) {
        if waiter.registrations.load(Ordering::Relaxed) == 0 {
            return; // The usual case after a wake-up, in which the lock is not needed.
        }
        let mut list = self.list.lock();
        let before = list.len();
        list.retain(|waiting| !Arc::ptr_eq(&waiting.waiter, waiter));
        if list.len() < before {
            waiter.registrations.fetch_sub(before - list.len(), Ordering::Relaxed);
            self.update_lowest_target(&list);
        }
    }

    /// Wakes the waiters whose target is at most `reached`, the new value of this list's counter (such as a high
    /// watermark). Call it after storing that value, with no lock held.
    pub(crate) fn wake(&self, reached: i64) {
        fence(Ordering::SeqCst);
        if self.lowest_target.load(Ordering::Relaxed) <= reached {
            self.wake_reached(reached);
        }
    }

    /// Returns whether neither list has a waiter. To skip `wake` safely, call this after advancing the values that the
    /// waiters wait for, such as the high watermark. Otherwise a waiter that registers in between would miss its
    /// wake-up.
    pub(crate) fn are_both_empty(lists: [&Waiters; 2]) -> bool {
        fence(Ordering::SeqCst);
        lists.iter().all(|list| list.lowest_target.load(Ordering::Relaxed) == EMPTY_LIST_TARGET)
    }

    /// Wakes all waiters regardless of their targets, for example after a failure or a shutdown.
    pub(crate) fn wake_all(&self) {
        fence(Ordering::SeqCst);
        let all = {
            let mut list = self.list.lock();
            let all = std::mem::take(&mut *list);
            self.update_lowest_target(&list);
            all.into_iter().map(WaiterEntry::into_waiter).collect()
        };
        wake_each(all);
    }

    #[cold]
    fn wake_reached(&self, reached: i64) {
        let mut woken = Vec::new();
        {
            let mut list = self.list.lock();
            let mut still_waiting = Vec::new();
            while let Some(mut waiting) = list.pop_if(|waiting| waiting.wake_at_value <= reached) {
                let progress = reached - (waiting.wake_at_value - 1);
                if waiting.counts_progress_across_lists && !waiting.waiter.record_progress(progress) {
                    waiting.wake_at_value = reached.saturating_add(1);
                    still_waiting.push(waiting);
                } else {
                    woken.push(waiting.into_waiter());
                }
            }
            still_waiting.into_iter().for_each(|part| insert_sorted(&mut list, part));
            self.update_lowest_target(&list);
        }
        wake_each(woken);
    }

    fn update_lowest_target(&self, list: &[WaiterEntry]) {
        self.lowest_target
            .store(list.last().map_or(EMPTY_LIST_TARGET, |waiting| waiting.wake_at_value), Ordering::Relaxed);
    }

    /// Locks the list, so that a test can block other threads.
    #[cfg(test)]
    pub(crate) fn lock_for_test(&self) -> impl Sized + '_ {
        self.list.lock()
    }

    /// Returns whether the list is sorted, and `lowest_target` equals the smallest `wake_at_value` in it.
    #[cfg(test)]
    pub(crate) fn is_sorted_and_consistent(&self) -> bool {
        let list = self.list.lock();
        let nearest = list.iter().map(|waiting| waiting.wake_at_value).min().unwrap_or(EMPTY_LIST_TARGET);
        list.is_sorted_by(|far, near| near.wake_at_value <= far.wake_at_value)
            && self.lowest_target.load(Ordering::Relaxed) == nearest
    }

    /// Returns the number of registrations in the list.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.list.lock().len()
    }
}

impl WaiterEntry {
    /// Returns the waiter of an entry that was removed from its list, and decrements its registration count.
    fn into_waiter(self) -> Arc<Waiter> {
        self.waiter.registrations.fetch_sub(1, Ordering::Relaxed); // The wake-up that follows publishes this.
        self.waiter
    }
}

/// Inserts an entry in sorted order. Entries with the same target are woken in the order of their registration.
fn insert_sorted(list: &mut Vec<WaiterEntry>, entry: WaiterEntry) {
    let at = list.partition_point(|other| entry.wake_at_value < other.wake_at_value);
    list.insert(at, entry);
}

fn wake_each(woken: Vec<Arc<Waiter>>) {
    woken.iter().for_each(|waiter| waiter.wake_catching_panic());
}
