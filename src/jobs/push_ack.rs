//! The acknowledgement of a pushed job.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::id::JobId;
use super::tracker::Tracker;
use crate::error::{Error, Result};
use crate::schedule::ScheduleAck;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::topic::{DeferrableAppend, HandlerScope, PendingWrite};
use crate::wait::{Completion, CompletionFuture, Reply, ResultSource, Waiter};

/// The result of a push. It prints as the job's id, and the calls that take an id also accept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pushed {
    /// The id of the new job, or for a duplicate that of the job which holds the key.
    pub id: JobId,
    /// Whether nothing was stored, because another job holds the [unique](crate::queue::JobBuilder::unique) key.
    pub is_duplicate: bool,
}

impl From<Pushed> for JobId {
    fn from(pushed: Pushed) -> JobId {
        pushed.id
    }
}

impl fmt::Display for Pushed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

/// The acknowledgement of a job that was [pushed](crate::queue::JobBuilder::push).
///
/// You can `await` it, [`wait`](PushAck::wait) for it, [check it](PushAck::try_wait) without blocking, or
/// [`detach`](PushAck::detach) it. It resolves when the job is as durable as its queue requires. If the push has failed and
/// you drop this without reading the result, the error is logged.
#[derive(Debug)]
#[must_use = "the push may have failed: await this acknowledgement, or call `wait` or `detach`"]
pub struct PushAck {
    state: CompletionFuture<PushState>,
    is_result_returned_to_caller: AtomicBool,
}

type PushState = ResultSource<DeferrableAppend<PendingPush>, Pushed>;

/// A job that is in a log, but may not be durable yet.
#[derive(Debug)]
pub(crate) struct PendingPush {
    pushed: Pushed,
    write: PendingWrite,
    tracker: Arc<Tracker>,
    has_replaced_a_job: bool,
}

impl PendingPush {
    pub(super) fn new(tracker: &Arc<Tracker>, pushed: Pushed, write: PendingWrite, has_replaced_a_job: bool) -> Self {
        PendingPush { pushed, write, tracker: Arc::clone(tracker), has_replaced_a_job }
    }

    /// Returns `None` unless the job was stored in the schedule.
    pub(super) fn into_schedule_ack(self) -> Option<ScheduleAck> {
        Some(ScheduleAck::new(self.pushed.id.scheduled_id()?, self.write))
    }

    pub(crate) fn write(&self) -> &PendingWrite {
        &self.write
    }

    pub(crate) fn wait(&self) -> Result<Pushed> {
        self.write.wait()?;
        if self.has_replaced_a_job {
            let _ = self.tracker.complete_replacements(); // so that the new job can be taken now; the timer retries
        }
        Ok(self.pushed)
    }
}

impl Completion for PendingPush {
    type Output = Result<Pushed>;

    fn try_get(&self) -> Option<Result<Pushed>> {
        Some(self.write.try_get()?.map(|()| self.pushed))
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        self.write.register(waiter);
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.write.unregister(waiter);
    }
}

impl PushAck {
    pub(crate) fn new(state: Result<PendingPush>) -> Self {
        PushAck::from_append(DeferrableAppend::Done(state))
    }

    pub(crate) fn from_append(append: DeferrableAppend<PendingPush>) -> Self {
        let state = CompletionFuture::new(PushState::Local(append));
        PushAck { state, is_result_returned_to_caller: AtomicBool::new(false) }
    }

    pub(crate) fn from_reply(reply: Reply<Pushed>) -> Self {
        let state = CompletionFuture::new(PushState::Reply(reply));
        PushAck { state, is_result_returned_to_caller: AtomicBool::new(false) }
    }

    fn state_for_caller(&self) -> &PushState {
        self.is_result_returned_to_caller.store(true, Ordering::Relaxed);
        self.state.completion()
    }

    /// Blocks until the job is durable. The calling thread performs the fsync unless another thread is already syncing.
    ///
    /// # Errors
    ///
    /// The errors that [`push`](crate::queue::JobBuilder::push) lists.
    pub fn wait(self) -> Result<Pushed> {
        let result = match self.state_for_caller() {
            PushState::Local(append) => append.appended().and_then(|pending| pending.wait()),
            PushState::Reply(reply) => reply.wait(),
        };
        result.inspect_err(HandlerScope::note_error)
    }

    /// Blocks like [`wait`](PushAck::wait), but for at most `timeout`. The calling thread does not perform the fsync.
    ///
    /// A timeout does not undo the push, and you can wait again.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](PushAck::wait), and [`Timeout`](crate::ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<Pushed> {
        let result = self.state_for_caller().wait_timeout(timeout);
        result
            .unwrap_or_else(|| Err(Error::not_acknowledged_within("the job", timeout)))
            .inspect_err(HandlerScope::note_error)
    }

    /// Returns the result, or `None` if it is not known yet. The call does not block, and does not trigger an fsync.
    pub fn try_wait(&self) -> Option<Result<Pushed>> {
        Some(self.state_for_caller().try_get()?.inspect_err(HandlerScope::note_error))
    }

    /// Discards the acknowledgement, after completing a [deferred](crate::queue::JobBuilder::push) append.
    /// If the job was rejected, the error is logged.
    pub fn detach(self) {}
}

/// The future does not block on an fsync. The broker's background thread performs it.
impl Future for PushAck {
    type Output = Result<Pushed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let PushState::Local(append) = self.state_for_caller()
            && let Some(Ok(pending)) = append.try_appended()
            && !pending.tracker.context.timer.has_thread()
        {
            return Poll::Ready(pending.wait()); // in a simulation, no other thread would sync
        }
        Pin::new(&mut self.state).poll(context).map(|result| result.inspect_err(HandlerScope::note_error))
    }
}

impl Drop for PushAck {
    fn drop(&mut self) {
        let log = |error: &Error| tracing::warn!("a job was not pushed: {error}");
        match self.state.completion() {
            _ if self.is_result_returned_to_caller.load(Ordering::Relaxed) => {}
            PushState::Local(append) => _ = append.appended().inspect_err(log).inspect_err(HandlerScope::note_error),
            PushState::Reply(reply) => reply.log_failure(log),
        }
    }
}
