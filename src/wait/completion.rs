//! The protocol for waiting on a result that another thread produces: register, check again, unregister.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::waiters::Waiter;
use crate::clock::{Clock, SystemClock};
use crate::sync::Arc;

/// A result that becomes available later, and that threads and tasks can wait for.
///
/// The producing side publishes the result and then wakes the registered waiters. The waiting side registers and then checks
/// again, so a result that arrives between the first check and the registration is not missed.
pub(crate) trait Completion {
    type Output;

    /// Returns the result if it is available.
    fn try_get(&self) -> Option<Self::Output>;

    /// Registers `waiter` to be woken when the result may be available. The caller must check again after this call.
    fn register(&self, waiter: &Arc<Waiter>);

    /// Removes all registrations of `waiter`.
    fn unregister(&self, waiter: &Arc<Waiter>);

    /// Blocks until the result is available. Returns `None` if `deadline` passes first.
    fn wait_until(&self, deadline: Option<Instant>) -> Option<Self::Output> {
        if let Some(output) = self.try_get() {
            return Some(output);
        }
        let waiter = Arc::<Waiter>::default();
        loop {
            self.register(&waiter);
            let output = self.try_get();
            let is_woken = output.is_none() && waiter.wait_until(deadline);
            self.unregister(&waiter);
            if !is_woken {
                return output.or_else(|| self.try_get());
            }
        }
    }

    /// Blocks until the result is available. Returns `None` if `timeout` expires first.
    fn wait_timeout(&self, timeout: Duration) -> Option<Self::Output> {
        self.wait_until(SystemClock.instant().checked_add(timeout))
    }

    /// Polls for the result from an async task. It registers `waiter` to wake the task of `context`, in place of any
    /// registration from an earlier poll, and then checks whether the result is available.
    ///
    /// The caller must [unregister](Completion::unregister) `waiter` when it stops polling. [`CompletionFuture`] does that.
    fn poll_with(&self, waiter: &Arc<Waiter>, context: &Context<'_>) -> Poll<Self::Output> {
        self.unregister(waiter);
        while waiter.poll(context.waker()) {} // Consume wake-ups that belong to earlier polls.
        self.register(waiter);
        self.try_get().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<C: Completion> Completion for Arc<C> {
    type Output = C::Output;

    fn try_get(&self) -> Option<C::Output> {
        C::try_get(self)
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        C::register(self, waiter);
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        C::unregister(self, waiter);
    }
}

/// A future that resolves to the result of a [`Completion`]. Dropping it unregisters the task.
#[derive(Debug)]
pub(crate) struct CompletionFuture<C: Completion> {
    completion: C,
    /// The waiter that wakes the polling task. It is allocated only when a poll finds that the result is not available
    /// yet.
    waiter: Option<Arc<Waiter>>,
}

impl<C: Completion> CompletionFuture<C> {
    pub(crate) fn new(completion: C) -> Self {
        CompletionFuture { completion, waiter: None }
    }

    pub(crate) fn completion(&self) -> &C {
        &self.completion
    }
}

impl<C: Completion + Unpin> Future for CompletionFuture<C> {
    type Output = C::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        let CompletionFuture { completion, waiter } = self.get_mut();
        match completion.try_get() {
            Some(output) => Poll::Ready(output),
            None => completion.poll_with(waiter.get_or_insert_default(), context),
        }
    }
}

impl<C: Completion> Drop for CompletionFuture<C> {
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiter {
            self.completion.unregister(waiter);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::sync::{AtomicBool, Ordering};
    use crate::wait::Waiters;

    #[derive(Default)]
    struct Flag {
        is_set: AtomicBool,
        /// Simulates a result that arrives just before the registration, and therefore wakes no waiter.
        is_set_by_register: bool,
        waiters: Waiters,
    }

    impl Completion for Flag {
        type Output = ();

        fn try_get(&self) -> Option<()> {
            self.is_set.load(Ordering::SeqCst).then_some(())
        }

        fn register(&self, waiter: &Arc<Waiter>) {
            self.is_set.fetch_or(self.is_set_by_register, Ordering::SeqCst);
            self.waiters.add(1, waiter);
        }

        fn unregister(&self, waiter: &Arc<Waiter>) {
            self.waiters.remove(waiter);
        }
    }

    fn poll(future: &mut CompletionFuture<Arc<Flag>>) -> Poll<()> {
        Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn result_arriving_just_before_waiter_registers_is_not_missed() {
        let racing = || Arc::new(Flag { is_set_by_register: true, ..Flag::default() });
        assert_eq!(racing().wait_until(None), Some(()));
        assert!(poll(&mut CompletionFuture::new(racing())).is_ready());
    }

    /// Covers a blocking wait that times out, and a future that is dropped.
    #[test]
    fn abandoned_wait_unregisters_its_waiter() {
        let flag = Arc::<Flag>::default();
        assert_eq!(flag.wait_timeout(Duration::ZERO), None);
        assert_eq!(flag.waiters.count(), 0);
        let mut future = CompletionFuture::new(Arc::clone(&flag));
        assert!(poll(&mut future).is_pending() && poll(&mut future).is_pending());
        assert_eq!(flag.waiters.count(), 1);
        drop(future);
        assert_eq!(flag.waiters.count(), 0);
    }

    #[test]
    fn blocked_thread_keeps_waiting_after_spurious_wake_up() {
        let flag = Flag::default();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| flag.wait_until(None));
            for is_set in [false, true] {
                while flag.waiters.count() == 0 && !waiting.is_finished() {
                    std::thread::yield_now();
                }
                flag.is_set.store(is_set, Ordering::SeqCst);
                flag.waiters.wake_all();
            }
            assert_eq!(waiting.join().unwrap(), Some(()));
        });
    }
}
