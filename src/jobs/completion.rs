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
use crate::wait::{Completion, CompletionFuture, Offload, Offloaded, Reply, ResultSource, Waiter};

/// The end of a job, from [`Queue::finished`](crate::queue::Queue::finished).
///
/// You can `await` it, [`wait`](JobCompletion::wait) for it, or [check it](JobCompletion::try_wait) without blocking. It
/// resolves to a [finished](JobStatus::is_finished) status. Dropping it does not affect the job.
#[derive(Debug)]
#[must_use = "this does nothing unless you await it or call `wait`"]
pub struct JobCompletion {
    id: JobId,
    job: CompletionFuture<ResultSource<WatchedJob, JobStatus>>,
    /// The call that builds the queue's index, while a task waits for it.
    indexing: Option<(Arc<Offload>, Offloaded<Result<()>>)>,
}

#[derive(Debug)]
struct WatchedJob {
    tracker: Arc<Tracker>,
    id: JobId,
}

impl Completion for WatchedJob {
    type Output = Result<JobStatus>;

    fn try_get(&self) -> Option<Result<JobStatus>> {
        self.tracker.final_status(self.id).transpose()
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        self.tracker.add_waiter(self.id, waiter);
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        self.tracker.remove_waiter(self.id, waiter);
    }
}

impl JobCompletion {
    pub(crate) fn new(tracker: Result<Arc<Tracker>>, id: JobId) -> Self {
        let source = match tracker {
            Ok(tracker) => ResultSource::Local(WatchedJob { tracker, id }),
            Err(error) => ResultSource::Reply(Reply::ready(Err(error))),
        };
        JobCompletion { id, job: CompletionFuture::new(source), indexing: None }
    }

    pub(crate) fn from_reply(reply: Reply<JobStatus>, id: JobId) -> Self {
        JobCompletion { id, job: CompletionFuture::new(ResultSource::Reply(reply)), indexing: None }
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
        let ended = self.job.completion().wait_timeout(timeout);
        ended.unwrap_or_else(|| Err(Error::timeout(format!("job {} has not ended within {timeout:?}", self.id))))
    }

    /// Returns the result, or `None` if the job has not ended yet.
    pub fn try_wait(&self) -> Option<Result<JobStatus>> {
        self.job.completion().try_get()
    }
}

impl Future for JobCompletion {
    type Output = Result<JobStatus>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let (ResultSource::Local(WatchedJob { tracker, id }), None) = (self.job.completion(), &self.indexing) {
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
