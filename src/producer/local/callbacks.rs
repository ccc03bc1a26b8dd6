//! The application's completion callbacks, which run in send order within each partition.
//!
//! Each callback is queued with its `Ack`, which this module polls in place of a task. The first callback runs once its
//! `Ack` is ready, then the next. Only one thread runs callbacks at a time. Another thread that arrives meanwhile sets
//! a flag, so that the running thread checks again. Without callbacks, the cost is one atomic load.
//!
//! A callback that becomes due inside another callback is deferred until that one returns. Otherwise, callbacks that
//! send records with further callbacks would overflow the stack.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use super::accumulator::PartitionQueue;
use crate::client_types::RecordMetadata;
use crate::error::Result;
use crate::producer::ack::Ack;
use crate::sync::{Arc, AtomicUsize, Condvar, Mutex, MutexGuard, Ordering};

/// An application callback that receives a record's result.
pub(in crate::producer) type Callback = Box<dyn FnOnce(Result<RecordMetadata>) + Send>;

/// The callbacks of one partition.
#[derive(Debug, Default)]
pub(in crate::producer) struct Callbacks {
    /// Number of callbacks that are queued or running. Increased under the lock of `state`, and decreased after a
    /// callback has run. A thread that reads a stale 0 skips `run`, which is harmless because the thread that adds a
    /// callback calls `run` itself.
    count: AtomicUsize,
    state: Mutex<CallbackState>,
    /// Signalled whenever `CallbackState::running` changes.
    progressed: Condvar,
}

#[derive(Debug, Default)]
struct CallbackState {
    /// Sorted by send order.
    pending: VecDeque<PendingCallback>,
    /// The callback that a thread has taken from `pending`, to poll its `Ack` and run it.
    running: Option<SendOrder>,
    /// Tells that thread to check the queue again, because a record may have completed since it polled.
    needs_recheck: bool,
}

/// The sort key of a callback: the batch number, and the record's index in the batch.
type SendOrder = (u64, i32);

struct PendingCallback {
    send_order: SendOrder,
    ack: Ack,
    call: Callback,
}

impl std::fmt::Debug for PendingCallback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingCallback").field("send_order", &self.send_order).finish_non_exhaustive()
    }
}

/// Work that became due inside a callback, and is deferred until that callback returns.
enum DeferredWork {
    Run(Arc<PartitionQueue>),
    /// The callback of a record that was rejected before it reached a queue.
    Call(Box<dyn FnOnce()>),
}

thread_local! {
    static CALLBACK_DEPTH: Cell<usize> = const { Cell::new(0) };
    static DEFERRED_CALLBACK_WORK: RefCell<VecDeque<DeferredWork>> = const { RefCell::new(VecDeque::new()) };
    /// Whether this thread is currently running the work in `DEFERRED_CALLBACK_WORK`.
    static IS_RUNNING_DEFERRED: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread is inside a producer callback, where waiting for a record could deadlock.
pub(in crate::producer) fn is_in_callback() -> bool {
    CALLBACK_DEPTH.get() > 0
}

/// Runs an application callback, and then the work that it deferred. A panic is caught and logged.
fn call(work: impl FnOnce()) {
    call_leaving_deferred_work(work);
    if !is_in_callback() {
        run_deferred();
    }
}

fn call_leaving_deferred_work(work: impl FnOnce()) {
    // Logging and dropping the panic can run application code too, so they count as part of the callback.
    let _scope = CallbackScope::enter();
    if catch_unwind(AssertUnwindSafe(work)).is_err() {
        tracing::error!("a producer callback panicked");
    }
}

/// Marks this thread as being inside a callback until it is dropped.
struct CallbackScope(());

impl CallbackScope {
    fn enter() -> Self {
        CALLBACK_DEPTH.set(CALLBACK_DEPTH.get() + 1);
        CallbackScope(())
    }
}

impl Drop for CallbackScope {
    fn drop(&mut self) {
        CALLBACK_DEPTH.set(CALLBACK_DEPTH.get() - 1);
    }
}

/// Like [`call`], but if this thread is already inside a callback, defers `work` until that callback returns.
pub(in crate::producer) fn run_or_defer_callback(work: impl FnOnce() + 'static) {
    if !is_in_callback() {
        return call(work);
    }
    defer(DeferredWork::Call(Box::new(move || call(work))));
}

fn defer(what: DeferredWork) {
    let _ = DEFERRED_CALLBACK_WORK.try_with(|later| later.borrow_mut().push_back(what));
}

/// Returns whether [`run_deferred`] has anything to do.
fn has_deferred_work() -> bool {
    !IS_RUNNING_DEFERRED.get() && DEFERRED_CALLBACK_WORK.try_with(|later| !later.borrow().is_empty()) == Ok(true)
}

/// Runs this thread's deferred work, unless an outer call is already doing so.
fn run_deferred() {
    if IS_RUNNING_DEFERRED.replace(true) {
        return;
    }
    while let Ok(Some(next)) = DEFERRED_CALLBACK_WORK.try_with(|later| later.borrow_mut().pop_front()) {
        match next {
            DeferredWork::Run(queue) => queue.callbacks.run(&queue),
            DeferredWork::Call(call) => call(),
        }
    }
    IS_RUNNING_DEFERRED.set(false);
}

impl Callbacks {
    pub(in crate::producer) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Queues the callback `call` to receive the result of `ack`. The queue is kept sorted by `send_order`.
    pub(in crate::producer) fn add(&self, send_order: SendOrder, ack: Ack, call: Callback) {
        let mut state = self.state.lock();
        self.count.fetch_add(1, Ordering::AcqRel);
        let index = state.pending.partition_point(|other| other.send_order <= send_order);
        state.pending.insert(index, PendingCallback { send_order, ack, call });
    }

    /// Runs the callbacks whose records have completed, in order, unless another thread is doing so. The caller must
    /// hold no lock.
    pub(in crate::producer) fn run(&self, queue: &Arc<PartitionQueue>) {
        self.try_run(queue);
    }

    /// Like [`run`](Callbacks::run), but if another thread is running the callbacks, waits until `deadline` for it to
    /// finish those that are due. It does not wait for records that are sent later, or inside a callback.
    pub(in crate::producer) fn run_and_wait(&self, queue: &Arc<PartitionQueue>, deadline: Option<Instant>) {
        let mut last = None;
        while !self.try_run(queue) && !is_in_callback() {
            let mut state = self.state.lock();
            last = last.or_else(|| state.unfinished_ends().max());
            loop {
                if state.unfinished_ends().min().is_none_or(|first| last < Some(first)) {
                    return;
                }
                match deadline {
                    _ if state.running.is_none() => break,
                    None => self.progressed.wait(&mut state),
                    Some(deadline) if self.progressed.wait_until(&mut state, deadline).timed_out() => return,
                    Some(_) => {}
                }
            }
        }
    }

    /// Runs the callbacks that are due. Returns `false` if it leaves them to another thread or to an outer call.
    fn try_run(&self, queue: &Arc<PartitionQueue>) -> bool {
        while !self.is_empty() {
            let mut state = self.state.lock();
            if state.running.is_some() {
                state.needs_recheck = true;
                return false;
            }
            if is_in_callback() {
                defer(DeferredWork::Run(Arc::clone(queue)));
                return false;
            }
            self.run_until_work_is_deferred(state, &Waker::from(Arc::clone(queue)));
            if !has_deferred_work() {
                break;
            }
            run_deferred(); // other threads may take over this queue meanwhile, because this can take any time
        }
        true
    }

    /// Runs callbacks until the first one is not due, or one has deferred work.
    fn run_until_work_is_deferred<'a>(&'a self, mut state: MutexGuard<'a, CallbackState>, waker: &Waker) {
        while let Some(first) = state.pending.pop_front() {
            (state.running, state.needs_recheck) = (Some(first.send_order), false);
            drop(state);
            self.progressed.notify_all();
            let unresolved = catch_unwind(AssertUnwindSafe(|| self.run_if_resolved(first, waker)));
            state = self.state.lock();
            match unresolved {
                Ok(None) if has_deferred_work() => break,
                Ok(None) => {}
                Ok(Some(first)) => {
                    // Insert it before other callbacks for the same record, so that an interceptor's callback still
                    // runs before the application's.
                    let index = state.pending.partition_point(|other| other.send_order < first.send_order);
                    state.pending.insert(index, first);
                    if !state.needs_recheck {
                        break;
                    }
                }
                // Logging or dropping a callback's panic has panicked too. Dropping this one could do so again.
                Err(panic) => std::mem::forget(panic),
            }
        }
        state.running = None;
        drop(state);
        self.progressed.notify_all();
    }

    /// Runs the callback if its record has a result. Otherwise, registers `waker` and returns the callback.
    fn run_if_resolved(&self, mut pending: PendingCallback, waker: &Waker) -> Option<PendingCallback> {
        let Poll::Ready(outcome) = pending.ack.poll_without_flushing(&mut Context::from_waker(waker)) else {
            return Some(pending);
        };
        let PendingCallback { ack, call: callback, .. } = pending;
        drop(ack);
        call_leaving_deferred_work(|| callback(outcome));
        self.count.fetch_sub(1, Ordering::AcqRel);
        None
    }
}

impl CallbackState {
    /// Returns the running callback and both ends of the queue, which include the first and last unfinished callbacks.
    fn unfinished_ends(&self) -> impl Iterator<Item = SendOrder> {
        let ends = [self.pending.front(), self.pending.back()].into_iter().flatten();
        ends.map(|callback| callback.send_order).chain(self.running)
    }
}

impl Wake for PartitionQueue {
    fn wake(self: Arc<Self>) {
        self.callbacks.run(&self);
    }
}
