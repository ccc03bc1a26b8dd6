//! Appends that must sync first, for example to create a partition, although their caller may be an async task.
//!
//! A call that returns an acknowledgement cannot know whether that will be awaited. It therefore leaves such an append to a timer
//! thread. Later appends for the same topic are queued after it, until none is left. A caller that blocks on the acknowledgement,
//! or drops it without having waited, completes the append itself. A detached record thus survives the process.

use super::HandlerScope;
use crate::cap::Cap;
use crate::clock::Clock;
use crate::collections::SortedMap;
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, Mutex, OnceLock, Ordering};
use crate::sys::ForkGuard;
use crate::wait::{Completion, Offload, OneShot, Timer, Waiter};

/// A caller that finds this many appends queued for its topic waits for them, because they hold their records in memory.
const QUEUED_MAX: Cap<usize> = Cap::new(1024, 2);

/// The deferred appends of a broker.
pub(crate) struct DeferredAppends {
    timer: Arc<Timer>,
    clock: Arc<dyn Clock>,
    /// `None` if the timer has no thread, or is about to stop.
    by_topic: Mutex<Option<SortedMap<String, Arc<Offload>>>>,
    /// Whether `by_topic` has entries, written under its lock. Only appends that are concurrent can read a stale `false`.
    has_any: AtomicBool,
}

impl DeferredAppends {
    pub(crate) fn new(timer: &Arc<Timer>, clock: &Arc<dyn Clock>) -> Self {
        let by_topic = Mutex::new(timer.has_thread().then(SortedMap::new));
        DeferredAppends {
            timer: Arc::clone(timer),
            clock: Arc::clone(clock),
            by_topic,
            has_any: AtomicBool::new(false),
        }
    }

    /// Returns the unfinished appends for `topic`, which a new one must not overtake.
    pub(crate) fn unfinished(&self, topic: &str) -> Option<Arc<Offload>> {
        let mut locked = self.has_any.load(Ordering::Acquire).then(|| self.by_topic.lock())?;
        let by_topic = locked.as_mut()?;
        by_topic.retain(|_, appends| 0 < appends.unfinished_count());
        self.has_any.store(!by_topic.is_empty(), Ordering::Release);
        by_topic.get(topic).cloned()
    }

    /// Blocks until the earlier appends for `topic` have happened.
    pub(crate) fn finish(&self, topic: &str) {
        self.unfinished(topic).inspect(|appends| appends.finish_calls());
    }

    /// Queues `append`, or runs it now if no other thread would.
    pub(crate) fn defer<T: Send + Sync + 'static>(
        &self,
        topic: &str,
        append: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> DeferrableAppend<T> {
        if self.unfinished(topic).is_some_and(|appends| QUEUED_MAX.get() <= appends.unfinished_count()) {
            self.finish(topic);
        }
        let mut locked = self.by_topic.lock();
        let Some(by_topic) = &mut *locked else {
            drop(locked);
            return DeferrableAppend::Done(append());
        };
        let offload = by_topic.entry(topic.to_owned()).or_insert_with(|| Offload::new(&self.timer, &self.clock));
        self.has_any.store(true, Ordering::Release);
        let slot = Arc::new(AppendSlot { result: OnceLock::new(), is_set: OneShot::default() });
        let (sent, timer) = (Arc::clone(&slot), Arc::clone(&self.timer));
        offload.run(move || {
            // Any thread that finishes the queue can run this. The acknowledgement notes an error for the handler that has pushed.
            let result = timer.panics.catch("a deferred append", || HandlerScope::without_notes(append));
            let _ = sent.result.set(result.unwrap_or_else(|| Err(Error::storage("the append panicked"))));
            sent.is_set.complete(());
        });
        let (offload, fork_guard) = (Arc::clone(offload), ForkGuard::current());
        DeferrableAppend::Deferred(QueuedAppend { slot, offload, fork_guard, had_waiter: AtomicBool::new(false) })
    }

    /// Completes all appends. Later ones are not deferred.
    pub(crate) fn close(&self) {
        let by_topic = self.by_topic.lock().take();
        by_topic.into_iter().flatten().for_each(|(_, appends)| appends.close());
    }
}

/// The result of an append that may not have happened yet. As a [`Completion`], it includes the wait for durability.
#[derive(Debug)]
pub(crate) enum DeferrableAppend<T> {
    Done(Result<T>),
    Deferred(QueuedAppend<T>),
}

#[derive(Debug)]
pub(crate) struct QueuedAppend<T> {
    slot: Arc<AppendSlot<T>>,
    offload: Arc<Offload>,
    fork_guard: ForkGuard,
    /// Whether a task or a timed wait has registered. Dropping then must not block. Only the drop reads it.
    had_waiter: AtomicBool,
}

#[derive(Debug)]
struct AppendSlot<T> {
    result: OnceLock<Result<T>>,
    is_set: OneShot<()>,
}

impl<T> QueuedAppend<T> {
    fn finish(&self) {
        if self.slot.result.get().is_none() && self.fork_guard.is_current() {
            self.offload.finish_calls();
        }
    }
}

impl<T> Drop for QueuedAppend<T> {
    fn drop(&mut self) {
        if !self.had_waiter.load(Ordering::Relaxed) {
            self.finish();
        }
    }
}

impl<T> DeferrableAppend<T> {
    /// Returns the result of the append if it has happened.
    pub(crate) fn try_appended(&self) -> Option<Result<&T>> {
        let result = match self {
            DeferrableAppend::Done(result) => result,
            DeferrableAppend::Deferred(queued) => queued.slot.result.get()?,
        };
        Some(result.as_ref().map_err(Error::clone))
    }

    /// Blocks until the append has happened, and returns its result.
    pub(crate) fn appended(&self) -> Result<&T> {
        if let DeferrableAppend::Deferred(queued) = self {
            queued.finish();
        }
        self.try_appended()
            .unwrap_or_else(|| Err(Error::illegal_state("cannot wait for an append of the parent process")))
    }
}

impl<T: Completion<Output = Result<U>>, U> Completion for DeferrableAppend<T> {
    type Output = Result<U>;

    fn try_get(&self) -> Option<Result<U>> {
        self.try_appended()?.map_or_else(|error| Some(Err(error)), T::try_get)
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        if let DeferrableAppend::Deferred(queued) = self {
            queued.had_waiter.store(true, Ordering::Relaxed);
            queued.slot.is_set.register(waiter);
        }
        if let Some(Ok(appended)) = self.try_appended() {
            appended.register(waiter);
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        if let DeferrableAppend::Deferred(queued) = self {
            queued.slot.is_set.unregister(waiter);
        }
        if let Some(Ok(appended)) = self.try_appended() {
            appended.unregister(waiter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::error::ErrorKind;
    use crate::jobs::PushAck;

    /// Returns deferred appends that only their callers run.
    fn deferred_appends() -> DeferredAppends {
        let timer = Arc::<Timer>::default();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        timer.mark_thread_started();
        DeferredAppends::new(&timer, &clock)
    }

    fn refuse<T>() -> Result<T> {
        Err(Error::new(ErrorKind::StorageFull)).inspect_err(HandlerScope::note_error)
    }

    fn has_noted_refusal(handler: impl FnOnce()) -> bool {
        let mut scope = HandlerScope::default();
        scope.enter(handler);
        let mut reason = String::new();
        scope.add_refusal_to(&mut reason);
        !reason.is_empty()
    }

    #[test]
    fn handler_that_runs_the_append_of_another_thread_ignores_its_refusal() {
        let appends = deferred_appends();
        let foreign = appends.defer("t", refuse::<()>);
        assert!(!has_noted_refusal(|| appends.finish("t")));
        assert!(foreign.try_appended().unwrap().is_err());
    }

    #[test]
    fn handler_notes_the_refusal_of_its_detached_push_whichever_thread_has_run_it() {
        let appends = deferred_appends();
        assert!(has_noted_refusal(|| PushAck::from_append(appends.defer("t", refuse)).detach()));
        let ack = PushAck::from_append(appends.defer("t", refuse));
        appends.finish("t");
        assert!(has_noted_refusal(|| ack.detach()));
    }
}
