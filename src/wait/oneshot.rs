//! A value that one thread produces once, and that other threads and tasks wait for.

use std::time::Instant;

use super::completion::Completion;
use super::deadlines::Deadlines;
use super::waiters::Waiter;
use crate::sync::{Arc, Mutex};

/// A value that is set once. Any number of threads and tasks can wait for it or register callbacks.
pub(crate) struct OneShot<T>(Mutex<OneShotState<T>>);

struct OneShotState<T> {
    value: Option<T>,
    waiters: Vec<Arc<Waiter>>,
    callbacks: Vec<Callback<T>>,
}

type Callback<T> = Box<dyn FnOnce(T) + Send>;

impl<T> Default for OneShot<T> {
    fn default() -> Self {
        OneShot(Mutex::new(OneShotState { value: None, waiters: Vec::new(), callbacks: Vec::new() }))
    }
}

impl<T> std::fmt::Debug for OneShot<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OneShot").field("is_complete", &self.is_complete()).finish()
    }
}

impl<T> OneShot<T> {
    pub(crate) fn is_complete(&self) -> bool {
        self.0.lock().value.is_some()
    }
}

impl<T: Clone> OneShot<T> {
    /// Sets the value, runs the callbacks and wakes the waiters. Later calls have no effect.
    pub(crate) fn complete(&self, value: T) {
        let mut state = self.0.lock();
        if state.value.is_some() {
            return;
        }
        state.value = Some(value.clone());
        let (waiters, callbacks) = (std::mem::take(&mut state.waiters), std::mem::take(&mut state.callbacks));
        drop(state);
        callbacks.into_iter().for_each(|callback| callback(value.clone()));
        waiters.iter().for_each(|waiter| waiter.wake_catching_panic());
    }

    /// Runs `callback` on the thread that sets the value, or immediately if the value is already set.
    pub(crate) fn on_complete(&self, callback: Callback<T>) {
        let mut state = self.0.lock();
        match state.value.clone() {
            Some(value) => {
                drop(state);
                callback(value);
            }
            None => state.callbacks.push(callback),
        }
    }

    /// Waits for the value in an async task. Returns `None` if `deadline` passes first.
    pub(crate) async fn wait_async(&self, deadlines: &Deadlines, deadline: Option<Instant>) -> Option<T> {
        let waiter = Arc::<Waiter>::default();
        let _ticket = deadline.map(|at| deadlines.add(at, &waiter));
        self.register(&waiter);
        if self.try_get().is_none() {
            waiter.woken().await;
        }
        self.unregister(&waiter);
        self.try_get()
    }
}

impl<T: Clone> Completion for OneShot<T> {
    type Output = T;

    fn try_get(&self) -> Option<T> {
        self.0.lock().value.clone()
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        let mut state = self.0.lock();
        if state.value.is_none() {
            state.waiters.push(Arc::clone(waiter));
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.0.lock().waiters.retain(|other| !Arc::ptr_eq(other, waiter));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};
    use crate::sync::{AtomicU32, Ordering};

    #[test]
    fn waiters_and_callbacks_receive_the_first_value() {
        let (outcome, sum) = (Arc::<OneShot<u32>>::default(), Arc::<AtomicU32>::default());
        let add = |sum: &Arc<AtomicU32>| {
            let sum = Arc::clone(sum);
            Box::new(move |value| _ = sum.fetch_add(value, Ordering::Relaxed))
        };
        outcome.on_complete(add(&sum));
        assert_eq!(outcome.wait_until(Some(SystemClock.instant())), None);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| outcome.wait_until(None));
            outcome.complete(3);
            outcome.complete(4);
            assert_eq!(waiting.join().unwrap(), Some(3));
        });
        outcome.on_complete(add(&sum));
        assert_eq!((outcome.try_get(), sum.load(Ordering::Relaxed)), (Some(3), 6));
    }
}
