//! Waiters racing with threads that advance a partition's end. A lost wake-up is a deadlock, which loom detects.

use std::sync::atomic::AtomicUsize;
use std::task::{Wake, Waker};
use std::time::Instant;

use loom::thread;

use crate::sync::{Arc, AtomicI64, Flaw, Ordering};
use crate::waiters::{Waiter, Waiters};
use crate::{explore, explore_with};

/// The parts of a partition that waiters use.
pub(crate) struct Partition {
    pub(crate) end: AtomicI64,
    pub(crate) closed: AtomicI64,
    pub(crate) waiters: Waiters,
}

impl Partition {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Partition { end: AtomicI64::new(0), closed: AtomicI64::new(0), waiters: Waiters::default() })
    }

    /// Advances the end and wakes waiters. Like the real partition after an append, it reloads the end before waking.
    pub(crate) fn move_to(&self, end: i64) {
        self.end.fetch_max(end, Ordering::Release);
        if !Waiters::are_both_empty([&self.waiters, &self.waiters]) {
            self.waiters.wake(self.end());
        }
    }

    pub(crate) fn end(&self) -> i64 {
        self.end.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.closed.store(1, Ordering::Release);
        self.waiters.wake_all();
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire) == 1
    }

    /// Blocks until the end reaches `target`: checks, registers, checks again, and waits.
    fn wait_for(&self, target: i64, waiter: &Arc<Waiter>) {
        while self.end() < target {
            self.waiters.add(target, waiter);
            if self.end() < target {
                waiter.wait_until(None);
            }
            self.waiters.remove(waiter);
        }
    }
}

/// Counts how often a task is woken.
#[derive(Default)]
struct CountingWaker(AtomicUsize);

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl CountingWaker {
    fn is_woken(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

#[expect(clippy::disallowed_methods, reason = "the model has no clock, so any deadline will do")]
pub(crate) fn is_woken(waiter: &Waiter) -> bool {
    waiter.wait_until(Some(Instant::now()))
}

fn wait_while_end_advances() {
    let partition = Partition::new();
    let mover = Arc::clone(&partition);
    let mover = thread::spawn(move || mover.move_to(1));
    partition.wait_for(1, &Arc::new(Waiter::default()));
    mover.join().unwrap();
    assert!(Waiters::are_both_empty([&partition.waiters; 2]));
}

#[test]
fn waiter_is_woken_when_log_end_advances() {
    explore(wait_while_end_advances);
}

#[test]
#[should_panic(expected = "deadlock")]
fn negative_control_wakeup_is_lost_without_memory_fences() {
    explore_with(Flaw::NoFence, wait_while_end_advances);
}

#[test]
#[should_panic(expected = "deadlock")]
fn negative_control_wakeup_is_lost_unless_waiter_rechecks_log_end() {
    explore(|| {
        let partition = Partition::new();
        let mover = Arc::clone(&partition);
        let mover = thread::spawn(move || mover.move_to(1));
        let waiter = Arc::new(Waiter::default());
        if partition.end() < 1 {
            partition.waiters.add(1, &waiter);
            waiter.wait_until(None);
        }
        mover.join().unwrap();
    });
}

/// The end advances in two steps, and two waiters wait for different targets.
#[test]
fn each_waiter_is_woken_when_log_end_reaches_its_own_target() {
    explore(|| {
        let partition = Partition::new();
        let (mover, far) = (Arc::clone(&partition), Arc::clone(&partition));
        let mover = thread::spawn(move || (1..=2).for_each(|end| mover.move_to(end)));
        let far = thread::spawn(move || far.wait_for(2, &Arc::new(Waiter::default())));
        partition.wait_for(1, &Arc::new(Waiter::default()));
        mover.join().unwrap();
        far.join().unwrap();
    });
}

/// Two threads advance the end. The smaller value must not undo the larger one if it comes last.
#[test]
fn waiter_is_woken_when_two_threads_advance_log_end() {
    explore(|| {
        let partition = Partition::new();
        let movers = [1, 2].map(|end| {
            let mover = Arc::clone(&partition);
            thread::spawn(move || mover.move_to(end))
        });
        partition.wait_for(2, &Arc::new(Waiter::default()));
        movers.into_iter().for_each(|mover| mover.join().unwrap());
    });
}

/// Polls a waiter once. The task must either be ready or be woken later.
fn poll_once(check_again: bool) {
    let partition = Partition::new();
    let mover = Arc::clone(&partition);
    let mover = thread::spawn(move || mover.move_to(1));
    let (waiter, task) = (Arc::new(Waiter::default()), Arc::new(CountingWaker::default()));
    partition.waiters.add(1, &waiter);
    let is_ready = (check_again && 1 <= partition.end()) || waiter.poll(&Waker::from(Arc::clone(&task)));
    mover.join().unwrap();
    assert!(is_ready || task.is_woken(), "the task is never polled again");
}

#[test]
fn pending_async_task_is_woken_when_log_end_advances() {
    explore(|| poll_once(true));
}

#[test]
#[should_panic(expected = "never polled again")]
fn negative_control_async_task_hangs_unless_it_rechecks_log_end() {
    explore(|| poll_once(false));
}

#[test]
#[should_panic(expected = "never polled again")]
fn negative_control_async_task_hangs_without_memory_fences() {
    explore_with(Flaw::NoFence, || poll_once(true));
}

/// A task that is polled with a new waker must be woken through that one.
#[test]
fn most_recent_waker_is_woken() {
    explore(|| {
        let waiter = Arc::new(Waiter::default());
        let waking = Arc::clone(&waiter);
        let waking = thread::spawn(move || waking.wake());
        let tasks = [(); 2].map(|()| Arc::new(CountingWaker::default()));
        let is_ready = tasks.each_ref().map(|task| waiter.poll(&Waker::from(Arc::clone(task))));
        waking.join().unwrap();
        assert!(is_ready.contains(&true) || tasks[1].is_woken());
    });
}

/// A waiter that unregisters while the end advances must not make the remaining waiter miss its wake-up.
#[test]
fn unregistering_waiter_does_not_lose_other_wake_ups() {
    explore(|| {
        let partition = Partition::new();
        let (mover, other) = (Arc::clone(&partition), Arc::clone(&partition));
        let mover = thread::spawn(move || mover.move_to(2));
        let other = thread::spawn(move || {
            let waiter = Arc::new(Waiter::default());
            other.waiters.add(1, &waiter);
            other.waiters.remove(&waiter);
        });
        partition.wait_for(2, &Arc::new(Waiter::default()));
        mover.join().unwrap();
        other.join().unwrap();
        assert!(Waiters::are_both_empty([&partition.waiters; 2]));
    });
}

/// A reused waiter may get a spurious wake-up from its earlier registration, but must never miss one.
#[test]
fn reused_waiter_misses_no_wake_up() {
    explore(|| {
        let partition = Partition::new();
        let mover = Arc::clone(&partition);
        let mover = thread::spawn(move || (1..=2).for_each(|end| mover.move_to(end)));
        let waiter = Arc::new(Waiter::default());
        partition.waiters.add(1, &waiter);
        partition.waiters.remove(&waiter);
        partition.wait_for(2, &waiter);
        mover.join().unwrap();
    });
}

/// Waits for the partition to close. It checks before registering and, if `check_again` is set, afterwards too.
fn wait_for_close(check_again: bool) {
    let partition = Partition::new();
    let closer = Arc::clone(&partition);
    let closer = thread::spawn(move || closer.close());
    let waiter = Arc::new(Waiter::default());
    if !partition.is_closed() {
        partition.waiters.add_without_target(&waiter);
        if !(check_again && partition.is_closed()) {
            waiter.wait_until(None);
        }
    }
    closer.join().unwrap();
}

#[test]
fn closing_partition_wakes_concurrent_waiter() {
    explore(|| wait_for_close(true));
}

#[test]
#[should_panic(expected = "deadlock")]
fn negative_control_waiter_hangs_unless_it_rechecks_closed_flag() {
    explore(|| wait_for_close(false));
}

/// An interruption ends the current wait or the next one, and is reported exactly once.
#[test]
fn interrupt_of_waiter_is_reported_exactly_once() {
    explore(|| {
        let waiter = Arc::new(Waiter::default());
        let interrupting = Arc::clone(&waiter);
        let interrupting = thread::spawn(move || interrupting.interrupt());
        while !waiter.take_interruption() {
            waiter.wait_until(None);
        }
        interrupting.join().unwrap();
        assert!(!waiter.take_interruption());
    });
}
