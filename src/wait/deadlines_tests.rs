//! Tests with wakers that panic or that call back into the waiter.

#![allow(unsafe_code, reason = "only a raw waker can run code when it is cloned")]

use std::panic::panic_any;
use std::sync::mpsc;
use std::task::{RawWaker, RawWakerVTable, Wake, Waker};
use std::thread;
use std::time::Duration;

use super::*;
use crate::clock::{Clock, SystemClock};

struct PanickingWaker;

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        panic_any("the panic of this test");
    }
}

/// Two tasks are due at the same time and the first waker panics. The second task must still be woken.
#[test]
fn panicking_waker_does_not_prevent_other_wake_ups() {
    let (timer, clock) = (Arc::new(Timer::default()), SystemClock);
    let deadlines = Deadlines::new(&timer);
    let now = clock.instant();
    let (first, second) = (Arc::new(Waiter::default()), Arc::new(Waiter::default()));
    assert!(!first.poll(&Waker::from(Arc::new(PanickingWaker))));
    let _tickets = [deadlines.add(now, &first), deadlines.add(now, &second)];
    timer.run_due(&clock);
    timer.run_due(&clock); // runs again in case the timer was rescheduled
    assert!(second.wait_until(Some(now)), "the second waiter was due as well");
}

/// After a waker has panicked, the timer must still be scheduled for the later deadlines.
#[test]
fn later_deadlines_fire_after_a_waker_panics() {
    let (timer, clock) = (Arc::new(Timer::default()), SystemClock);
    let deadlines = Deadlines::new(&timer);
    let now = clock.instant();
    let (first, second, third) = (Arc::default(), Arc::default(), Arc::default());
    assert!(!Waiter::poll(&first, &Waker::from(Arc::new(PanickingWaker))));
    let later = now + Duration::from_millis(1);
    let _tickets = [deadlines.add(now, &first), deadlines.add(later, &second)];
    timer.run_due(&clock);
    let _ticket = deadlines.add(later + Duration::from_millis(1), &third);
    while clock.instant() < later + Duration::from_millis(1) {
        thread::yield_now();
    }
    timer.run_due(&clock);
    assert!(second.wait_until(Some(now)) && third.wait_until(Some(now)));
}

static REENTERED: Mutex<Option<Arc<Waiter>>> = Mutex::new(None);

const VTABLE: RawWakerVTable = RawWakerVTable::new(
    |data| {
        let waiter = REENTERED.lock().clone();
        waiter.inspect(|waiter| waiter.wake());
        RawWaker::new(data, &VTABLE)
    },
    |_| {},
    |_| {},
    |_| {},
);

/// Cloning a waker runs application code, which may call back into the waiter.
#[test]
fn no_lock_is_held_while_a_waker_is_cloned() {
    let (ended, has_ended) = mpsc::channel();
    thread::spawn(move || {
        let waiter = Arc::new(Waiter::default());
        *REENTERED.lock() = Some(Arc::clone(&waiter));
        // SAFETY: the vtable functions never use the data pointer, so it may be null.
        let waker = unsafe { Waker::from_raw(RawWaker::new(std::ptr::null(), &VTABLE)) };
        let _ = waiter.poll(&waker);
        ended.send(()).unwrap();
    });
    has_ended.recv_timeout(Duration::from_secs(20)).expect("a waker whose clone wakes the waiter must not deadlock");
}
