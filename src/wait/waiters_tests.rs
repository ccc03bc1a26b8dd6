//! Tests of waiter lists, on one thread and with two racing threads.

use std::task::Waker;
use std::time::{Duration, Instant};

use super::waiters::{Waiter, Waiters};
use crate::sync::{Arc, AtomicI64, Mutex, Ordering};

#[test]
fn only_waiters_whose_target_is_reached_are_woken() {
    let waiters = Waiters::default();
    let (near, far) = (Arc::new(Waiter::default()), Arc::new(Waiter::default()));
    waiters.add(5, &near);
    waiters.add(9, &far);
    waiters.wake(4);
    assert_eq!(waiters.count(), 2);
    waiters.wake(6);
    assert!(is_woken(&near));
    assert!(!is_woken(&far));
    waiters.wake_all();
    assert!(is_woken(&far));
    assert!(Waiters::are_both_empty([&waiters; 2]));
}

#[test]
fn removed_waiter_is_not_woken() {
    let waiters = Waiters::default();
    let waiter = Arc::new(Waiter::default());
    waiters.add(1, &waiter);
    waiters.add(2, &waiter);
    waiters.remove(&waiter);
    waiters.wake_all();
    assert!(!is_woken(&waiter));
}

#[test]
fn progress_on_two_waiter_lists_adds_up_to_one_wakeup() {
    let (a, b) = (Waiters::default(), Waiters::default());
    let waiter = Arc::new(Waiter::default());
    waiter.set_progress_needed_to_wake(100);
    a.add_with_cross_list_progress(1000, &waiter);
    b.add_with_cross_list_progress(50, &waiter);
    a.wake(1000); // no progress
    b.wake(40); // The reader's position is beyond the visible end.
    a.wake(1060);
    a.wake(1060);
    b.wake(89);
    assert!(!is_woken(&waiter));
    b.wake(90);
    assert!(is_woken(&waiter));
    a.wake(2000);
    assert!(!is_woken(&waiter), "once");
    assert_eq!((a.count(), b.count()), (1, 0));
}

#[test]
fn waiter_without_target_is_woken_only_by_wake_all() {
    let waiters = Waiters::default();
    let waiter = Arc::new(Waiter::default());
    waiters.add_without_target(&waiter);
    waiters.wake(i64::MAX - 2);
    assert!(
        !is_woken(&waiter) && !Waiters::are_both_empty([&waiters; 2]),
        "the list must not be idle, because its waiter must be notified of a failure"
    );
    waiters.wake_all();
    assert!(is_woken(&waiter));
}

#[test]
fn reading_a_waiters_interrupt_flag_clears_it() {
    let waiter = Waiter::default();
    waiter.interrupt();
    assert!(is_woken(&waiter) && waiter.take_interruption() && !waiter.take_interruption());
    waiter.wake();
    assert!(is_woken(&waiter) && !waiter.take_interruption());
}

/// Two threads alternate, and each round ends only when the wake-up arrives.
#[test]
fn waiter_racing_with_wake_never_misses_a_wakeup() {
    const ROUNDS: i64 = 100_000;
    let (waiters, end) = (Waiters::default(), AtomicI64::new(0));
    let seen = AtomicI64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..ROUNDS {
                // Spinning keeps the race tight. Yielding keeps it short if the threads share a processor.
                for spins in (0_u64..).take_while(|_| seen.load(Ordering::Acquire) < round) {
                    if spins < 1000 { std::hint::spin_loop() } else { std::thread::yield_now() }
                }
                end.store(round + 1, Ordering::Release);
                waiters.wake(round + 1);
            }
        });
        let waiter = Arc::new(Waiter::default());
        for round in 0..ROUNDS {
            if end.load(Ordering::Acquire) <= round {
                waiters.add(round + 1, &waiter);
                if end.load(Ordering::Acquire) <= round && !waiter.wait_until(Some(deadline(Duration::from_secs(60)))) {
                    seen.store(ROUNDS, Ordering::Release); // lets the other thread end
                    panic!("lost in round {round}");
                }
                waiters.remove(&waiter);
            }
            seen.store(round + 1, Ordering::Release);
        }
    });
}

fn is_woken(waiter: &Waiter) -> bool {
    waiter.wait_until(Some(deadline(Duration::ZERO)))
}

#[expect(clippy::disallowed_methods, reason = "a bound for a test that would otherwise hang")]
fn deadline(after: Duration) -> Instant {
    Instant::now() + after
}

#[test]
fn waiters_with_equal_targets_are_woken_in_registration_order() {
    struct OrderRecorder(usize, Arc<Mutex<Vec<usize>>>);
    impl std::task::Wake for OrderRecorder {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }
    let (waiters, order) = (Waiters::default(), Arc::new(Mutex::new(Vec::new())));
    for (number, target) in [7, 5, 7, 5, 7].into_iter().enumerate() {
        let waiter = Arc::new(Waiter::default());
        assert!(!waiter.poll(&Waker::from(Arc::new(OrderRecorder(number, Arc::clone(&order))))));
        waiters.add(target, &waiter);
    }
    waiters.wake(7);
    assert_eq!(*order.lock(), [1, 3, 0, 2, 4]);
}

#[test]
fn waiter_list_stays_sorted_by_target_value() {
    let waiters = Waiters::default();
    let added: Vec<_> = (0..200_i64).map(|number| (number * 77 % 100, Arc::new(Waiter::default()))).collect();
    let cumulative = Arc::new(Waiter::default());
    for (target, waiter) in &added {
        waiters.add(*target, waiter);
        waiters.add_with_cross_list_progress(*target, &cumulative);
    }
    cumulative.set_progress_needed_to_wake(i64::MAX);
    for reached in 0..100 {
        added.iter().filter(|(target, _)| *target == reached + 3).for_each(|(_, waiter)| waiters.remove(waiter));
        waiters.wake(reached);
        assert!(waiters.is_sorted_and_consistent());
    }
    let (woken, removed): (Vec<_>, Vec<_>) = added.iter().partition(|(target, _)| *target < 3);
    assert!(woken.iter().all(|(_, waiter)| is_woken(waiter)));
    assert!(removed.iter().all(|(_, waiter)| !is_woken(waiter)));
    waiters.remove(&cumulative);
    assert!(waiters.count() == 0 && Waiters::are_both_empty([&waiters; 2]));
}
