//! Running a blocking call of an async task on a timer thread, so that the task's executor is not blocked.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::Instant;

use super::deferral::WakeDeferringMutex;
use super::timer::{Timer, TimerTask};
use super::waiters::Waiter;
use crate::clock::Clock;
use crate::error::Result;
use crate::sync::{Arc, Mutex, Weak};

/// A queue of blocking calls, which a timer thread runs in order.
pub(crate) struct Offload {
    timer: Arc<Timer>,
    clock: Arc<dyn Clock>,
    has_thread: bool,
    state: Mutex<OffloadState>,
    /// Held from taking a call until it has returned. It is locked before `state`.
    running: WakeDeferringMutex<()>,
}

#[derive(Default)]
struct OffloadState {
    queued: VecDeque<Call<()>>,
    /// The number of calls that are queued or running.
    unfinished: usize,
    /// The thread that holds `running`. A callback or a log subscriber on it may wait for a later call.
    runner: Option<ThreadId>,
    /// Set once the timer is about to stop.
    is_closed: bool,
}

type Call<T> = Box<dyn FnOnce() -> T + Send>;

thread_local! {
    /// Whether the thread is inside [`Offload::defer_blocking_steps`].
    static IS_DEFERRING: Cell<bool> = const { Cell::new(false) };
    static DEFERRED_STEPS: RefCell<Vec<Call<Result<()>>>> = const { RefCell::new(Vec::new()) };
}

/// Returns whether [`run_blocking_step`] would defer its step.
pub(crate) fn is_deferring_blocking_steps() -> bool {
    IS_DEFERRING.get()
}

/// Runs a step that can sync, in code that blocking and async calls share. Inside [`Offload::defer_blocking_steps`], it returns
/// `Ok` before the step has run.
pub(crate) fn run_blocking_step(step: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    if !IS_DEFERRING.get() {
        return step();
    }
    DEFERRED_STEPS.with_borrow_mut(|steps| steps.push(Box::new(step)));
    Ok(())
}

impl Offload {
    pub(crate) fn new(timer: &Arc<Timer>, clock: &Arc<dyn Clock>) -> Arc<Self> {
        let ((state, running), has_thread) = (Default::default(), timer.has_thread());
        let offload =
            Arc::new(Offload { timer: Arc::clone(timer), clock: Arc::clone(clock), has_thread, state, running });
        let weak: Weak<Offload> = Arc::downgrade(&offload);
        timer.add(weak);
        offload
    }

    /// Starts `call` on the timer thread, or runs it on this thread if there is none. It still runs if the future is dropped.
    pub(crate) fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> Offloaded<T> {
        let shared = Arc::new((Mutex::new(None), Waiter::default()));
        let sent = Arc::clone(&shared);
        self.submit(Box::new(move || {
            let value = catch_unwind(AssertUnwindSafe(call));
            *sent.0.lock() = Some(value);
            sent.1.wake_catching_panic();
        }));
        Offloaded(shared)
    }

    /// Runs `call` on this thread, and then starts its [blocking steps](run_blocking_step), if it had any.
    pub(crate) fn defer_blocking_steps<T>(&self, call: impl FnOnce() -> T) -> (T, Option<Offloaded<Result<()>>>) {
        let can_defer = self.has_thread && DEFERRED_STEPS.try_with(|_| ()).is_ok(); // not while the thread exits
        let was_deferring = IS_DEFERRING.replace(can_defer);
        let result = catch_unwind(AssertUnwindSafe(call));
        IS_DEFERRING.set(was_deferring);
        let steps = DEFERRED_STEPS.try_with(RefCell::take).ok().filter(|steps| !steps.is_empty());
        let started = steps.map(|steps| self.run(|| steps.into_iter().map(|step| step()).fold(Ok(()), Result::and)));
        (result.unwrap_or_else(|panic| resume_unwind(panic)), started)
    }

    fn submit(&self, call: Call<()>) {
        let mut state = self.state.lock();
        if state.is_closed || !self.has_thread {
            drop(state);
            return call();
        }
        state.queued.push_back(call);
        state.unfinished += 1;
        drop(state);
        self.timer.wake_at(self, self.clock.instant());
    }

    /// Returns the number of calls that are queued or running.
    pub(crate) fn unfinished_count(&self) -> usize {
        self.state.lock().unfinished
    }

    /// Blocks until all earlier calls have returned. This thread runs those that no other thread has started.
    pub(crate) fn finish_calls(&self) {
        let this_thread = Some(thread::current().id());
        let state = self.state.lock();
        let (count, is_nested) = (state.unfinished, state.runner == this_thread);
        drop(state);
        for _ in 0..count {
            let _running = (!is_nested).then(|| self.running.lock());
            let mut state = self.state.lock();
            let Some(call) = state.queued.pop_front() else { return };
            let outer_runner = std::mem::replace(&mut state.runner, this_thread);
            drop(state);
            self.timer.panics.catch("an offloaded call", call); // dropping an unused result can panic
            let mut state = self.state.lock();
            (state.unfinished, state.runner) = (state.unfinished - 1, outer_runner);
        }
    }

    /// Finishes the queued calls. Later ones run on the thread that submits them.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.finish_calls();
    }
}

impl TimerTask for Offload {
    fn run(&self, _: Instant) -> Option<Instant> {
        self.finish_calls();
        None
    }
}

impl fmt::Debug for Offload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Offload").finish_non_exhaustive()
    }
}

/// The result of a call that an [`Offload`] has started. Polling it resumes the call's panic.
#[derive(Debug)]
pub(crate) struct Offloaded<T>(Arc<(Mutex<Option<thread::Result<T>>>, Waiter)>);

impl<T> Offloaded<T> {
    /// Polls the call in `slot`, and removes it once it has returned. An empty slot is ready.
    pub(crate) fn poll_slot(slot: &mut Option<Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let Some(mut call) = slot.take() else { return Poll::Ready(None) };
        let polled = Pin::new(&mut call).poll(context);
        *slot = polled.is_pending().then_some(call);
        polled.map(Some)
    }
}

impl<T> Future for Offloaded<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let (result, waiter) = &*self.0;
        while waiter.poll(context.waker()) {}
        let value = result.lock().take();
        value.map_or(Poll::Pending, |value| Poll::Ready(value.unwrap_or_else(|panic| resume_unwind(panic))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::wait::block_on;

    #[test]
    fn call_can_finish_a_later_call_of_its_own_queue() {
        let (timer, clock) = (Arc::<Timer>::default(), Arc::new(SystemClock) as Arc<dyn Clock>);
        timer.mark_thread_started();
        let offload = Offload::new(&timer, &clock);
        let own = Arc::clone(&offload);
        let outer = offload.run(move || {
            let inner = own.run(|| 7);
            own.finish_calls();
            block_on(inner)
        });
        offload.finish_calls();
        assert_eq!((block_on(outer), offload.unfinished_count()), (7, 0));
    }
}
