//! Running a blocking call of an async task on a timer thread, so that the task's executor is not blocked.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Instant;

use super::timer::{Timer, TimerTask};
use super::waiters::Waiter;
use crate::clock::Clock;
use crate::sync::{Arc, Mutex, Weak};

/// A queue of blocking calls, which a timer thread runs in order.
pub(crate) struct Offload {
    timer: Arc<Timer>,
    clock: Arc<dyn Clock>,
    /// `None` once the timer is about to stop.
    calls: Mutex<Option<VecDeque<Call>>>,
}

type Call = Box<dyn FnOnce() + Send>;

impl Offload {
    pub(crate) fn new(timer: &Arc<Timer>, clock: &Arc<dyn Clock>) -> Arc<Self> {
        let calls = Mutex::new(Some(VecDeque::new()));
        let offload = Arc::new(Offload { timer: Arc::clone(timer), clock: Arc::clone(clock), calls });
        let weak: Weak<Offload> = Arc::downgrade(&offload);
        timer.add(weak);
        offload
    }

    /// Runs `call` on the timer thread, or on this thread if there is none. It still runs if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> T {
        if !self.timer.has_thread() {
            return call();
        }
        let (result, waiter) = (Arc::new(Mutex::new(None)), Arc::<Waiter>::default());
        let (sent_result, sent_waiter) = (Arc::clone(&result), Arc::clone(&waiter));
        self.submit(Box::new(move || {
            let value = catch_unwind(AssertUnwindSafe(call));
            *sent_result.lock() = Some(value);
            sent_waiter.wake_catching_panic();
        }));
        loop {
            waiter.woken().await;
            if let Some(value) = result.lock().take() {
                return value.unwrap_or_else(|panic| resume_unwind(panic));
            }
        }
    }

    fn submit(&self, call: Call) {
        let mut calls = self.calls.lock();
        let Some(queued) = &mut *calls else {
            drop(calls);
            return call();
        };
        queued.push_back(call);
        drop(calls);
        self.timer.wake_at(self, self.clock.instant());
    }

    /// Runs the queued calls. Later ones run on the thread that submits them.
    pub(crate) fn close(&self) {
        let queued = self.calls.lock().take();
        queued.into_iter().flatten().for_each(|call| call());
    }
}

impl TimerTask for Offload {
    fn run(&self, _: Instant) -> Option<Instant> {
        let queued = self.calls.lock().as_mut().map(std::mem::take);
        queued.into_iter().flatten().for_each(|call| call());
        None
    }
}
