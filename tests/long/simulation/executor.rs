//! An executor for one future, with timers in virtual time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use thalweg::scheduler::locks::{Condvar, Mutex};
use thalweg::scheduler::now;

thread_local! {
    static TIMERS: RefCell<Vec<(Instant, Waker)>> = const { RefCell::new(Vec::new()) };
}

/// A flag for which one thread waits.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    pub(crate) fn set(&self) {
        *self.is_set.lock() = true;
        self.changed.notify_one();
    }

    /// Waits until the flag is set or `deadline` has passed, and clears it.
    pub(crate) fn wait(&self, deadline: Option<Instant>) {
        let mut is_set = self.is_set.lock();
        match deadline {
            Some(deadline) => _ = self.changed.wait_while_until(&mut is_set, |is_set| !*is_set, deadline),
            None => self.changed.wait_while(&mut is_set, |is_set| !*is_set),
        }
        *is_set = false;
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.set();
    }
}

pub(crate) fn block_on<F: IntoFuture>(future: F) -> F::Output {
    let (mut future, signal) = (pin!(future.into_future()), Arc::<Signal>::default());
    let waker = Waker::from(Arc::clone(&signal));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            TIMERS.take();
            return output;
        }
        signal.wait(TIMERS.with_borrow(|timers| timers.iter().map(|(due, _)| *due).min()));
        let due: Vec<_> = TIMERS.with_borrow_mut(|timers| timers.extract_if(.., |(due, _)| *due <= now()).collect());
        due.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

/// Returns the output of `future`, or `None` if `time` passes first.
pub(crate) async fn timeout<F: Future>(time: Duration, future: F) -> Option<F::Output> {
    let (due, mut future) = (now() + time, pin!(future));
    poll_fn(|context| {
        if due <= now() {
            return Poll::Ready(None);
        }
        TIMERS.with_borrow_mut(|timers| timers.push((due, context.waker().clone())));
        future.as_mut().poll(context).map(Some)
    })
    .await
}
