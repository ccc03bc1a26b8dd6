//! Waiting for the end of a job.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::id::JobId;
use super::status::JobStatus;
use super::tracker::Tracker;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::wait::{Completion, CompletionFuture, Offload, Offloaded, Reply, Waiter};

/// The end of a job, from [`Queue::finished`](crate::queue::Queue::finished).
///
/// You can `await` it, [`wait`](JobCompletion::wait) for it, or [check it](JobCompletion::try_wait) without blocking. It
/// resolves to a [finished](JobStatus::is_finished) status. Dropping it does not affect the job.
#[derive(Debug)]
#[must_use = "this does nothing unless you await it or call `wait`"]
pub struct JobCompletion {
    job: CompletionFuture<WatchedJob>,
    /// The call that builds the queue's index, while a task waits for it.
    indexing: Option<(Arc<Offload>, Offloaded<Result<()>>)>,
}

#[derive(Debug)]
struct WatchedJob {
    source: StatusSource,
    id: JobId,
}

#[derive(Debug)]
enum StatusSource {
    Local(Arc<Tracker>),
    /// The owner of the directory reports the end, or the result is already known.
    Reply(Reply<JobStatus>),
}

impl Completion for WatchedJob {
    type Output = Result<JobStatus>;

    fn try_get(&self) -> Option<Result<JobStatus>> {
        match &self.source {
            StatusSource::Local(tracker) => tracker.final_status(self.id).transpose(),
            StatusSource::Reply(reply) => reply.try_get(),
        }
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        match &self.source {
            StatusSource::Local(tracker) => tracker.add_waiter(self.id, waiter),
            StatusSource::Reply(reply) => reply.register(waiter),
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        match &self.source {
            StatusSource::Local(tracker) => tracker.remove_waiter(self.id, waiter),
            StatusSource::Reply(reply) => reply.unregister(waiter),
        }
    }
}

impl JobCompletion {
    pub(crate) fn new(tracker: Result<Arc<Tracker>>, id: JobId) -> Self {
        let source = tracker.map_or_else(|error| StatusSource::Reply(Reply::ready(Err(error))), StatusSource::Local);
        JobCompletion { job: CompletionFuture::new(WatchedJob { source, id }), indexing: None }
    }

    pub(crate) fn from_reply(reply: Reply<JobStatus>, id: JobId) -> Self {
        JobCompletion {
            job: CompletionFuture::new(WatchedJob { source: StatusSource::Reply(reply), id }),
            indexing: None,
        }
    }

    /// Blocks until the job has ended. For a dead job, that includes storing its dead letter.
    ///
    /// # Errors
    ///
    /// The errors of [`Queue::status`](crate::queue::Queue::status), also if the broker is closed or the queue is deleted
    /// during the wait.
    pub fn wait(self) -> Result<JobStatus> {
        self.wait_timeout(Duration::MAX)
    }

    /// Blocks like [`wait`](JobCompletion::wait), but for at most `timeout`. You can wait again afterwards.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](JobCompletion::wait), and [`Timeout`](crate::ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<JobStatus> {
        let job = self.job.completion();
        let ended = match &job.source {
            StatusSource::Local(_) => job.wait_timeout(timeout),
            StatusSource::Reply(reply) => reply.wait_timeout(timeout),
        };
        ended.unwrap_or_else(|| Err(Error::timeout(format!("job {} has not ended within {timeout:?}", job.id))))
    }

    /// Returns the result, or `None` if the job has not ended yet.
    pub fn try_wait(&self) -> Option<Result<JobStatus>> {
        self.job.completion().try_get()
    }
}

impl Future for JobCompletion {
    type Output = Result<JobStatus>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let (WatchedJob { source: StatusSource::Local(tracker), id }, None) = (self.job.completion(), &self.indexing)
        {
            self.indexing = tracker.prepare_lookup_in_background(*id);
        }
        if let Some((_, indexing)) = &mut self.indexing {
            let indexed = ready!(Pin::new(indexing).poll(context));
            self.indexing = None;
            indexed?;
        }
        Pin::new(&mut self.job).poll(context)
    }
}
