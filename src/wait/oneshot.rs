//! What becomes of something that others do.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use super::deadlines::Deadlines;
use super::waiters::Waiter;
use crate::sync::{Arc, Mutex};

/// Settled once, by whoever does the work. Any number may wait for it, and have functions called.
pub(crate) struct Outcome<T>(Mutex<OutcomeState<T>>);

struct OutcomeState<T> {
    settled: Option<T>,
    waiters: Vec<Arc<Waiter>>,
    callbacks: Vec<Callback<T>>,
}

type Callback<T> = Box<dyn FnOnce(T) + Send>;

impl<T> Default for Outcome<T> {
    fn default() -> Self {
        Outcome(Mutex::new(OutcomeState { settled: None, waiters: Vec::new(), callbacks: Vec::new() }))
    }
}

impl<T> std::fmt::Debug for Outcome<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outcome").field("is_settled", &self.0.lock().settled.is_some()).finish()
    }
}

impl<T: Clone> Outcome<T> {
    /// Says what has become of it. The first one who says so counts.
    pub(crate) fn settle(&self, value: T) {
        let mut state = self.0.lock();
        if state.settled.is_some() {
            return;
        }
        state.settled = Some(value.clone());
        let (waiters, callbacks) = (std::mem::take(&mut state.waiters), std::mem::take(&mut state.callbacks));
        drop(state);
        callbacks.into_iter().for_each(|callback| callback(value.clone()));
        waiters.iter().for_each(|waiter| waiter.wake_among_others());
    }

    /// What has become of it, if that is known.
    pub(crate) fn look(&self) -> Option<T> {
        self.0.lock().settled.clone()
    }

    /// Has `callback` called when it is known, on the thread that brings it about, or now.
    pub(crate) fn then(&self, callback: Callback<T>) {
        let mut state = self.0.lock();
        match state.settled.clone() {
            Some(value) => {
                drop(state);
                callback(value);
            }
            None => state.callbacks.push(callback),
        }
    }

    /// Has `waiter` woken when it is known. Look once more after this call.
    pub(crate) fn listen(&self, waiter: &Arc<Waiter>) {
        let mut state = self.0.lock();
        if state.settled.is_none() {
            state.waiters.push(Arc::clone(waiter));
        }
    }

    pub(crate) fn forget(&self, waiter: &Arc<Waiter>) {
        self.0.lock().waiters.retain(|other| !Arc::ptr_eq(other, waiter));
    }

    /// Blocks until it is known, or until `deadline`.
    pub(crate) fn wait(&self, deadline: Option<Instant>) -> Option<T> {
        let waiter = Arc::<Waiter>::default();
        self.listen(&waiter);
        while self.look().is_none() && waiter.wait_until(deadline) {}
        self.forget(&waiter);
        self.look()
    }

    /// The same for a task.
    pub(crate) async fn wait_async(&self, deadlines: &Deadlines, deadline: Option<Instant>) -> Option<T> {
        let waiter = Arc::<Waiter>::default();
        let _ticket = deadline.map(|at| deadlines.add(at, &waiter));
        self.listen(&waiter);
        poll_fn(
            |context| {
                if self.look().is_some() || waiter.poll(context.waker()) { Poll::Ready(()) } else { Poll::Pending }
            },
        )
        .await;
        self.forget(&waiter);
        self.look()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};
    use crate::sync::{AtomicU32, Ordering};

    #[test]
    fn everybody_learns_of_the_first_outcome() {
        let (outcome, sum) = (Arc::<Outcome<u32>>::default(), Arc::<AtomicU32>::default());
        let add = |sum: &Arc<AtomicU32>| {
            let sum = Arc::clone(sum);
            Box::new(move |value| _ = sum.fetch_add(value, Ordering::Relaxed))
        };
        outcome.then(add(&sum));
        assert_eq!(outcome.wait(Some(SystemClock.instant())), None);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| outcome.wait(None));
            outcome.settle(3);
            outcome.settle(4);
            assert_eq!(waiting.join().unwrap(), Some(3));
        });
        outcome.then(add(&sum));
        assert_eq!((outcome.look(), sum.load(Ordering::Relaxed)), (Some(3), 6));
    }
}
