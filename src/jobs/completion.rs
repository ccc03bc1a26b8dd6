//! Waiting for the end of a job.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::id::JobId;
use super::status::JobStatus;
use super::tracker::Tracker;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::wait::{Completion, CompletionFuture, Waiter};

/// The end of a job, from [`Queue::finished`](crate::queue::Queue::finished).
///
/// You can `await` it, [`wait`](JobCompletion::wait) for it, or [check it](JobCompletion::try_wait) without blocking. It
/// resolves to a [finished](JobStatus::is_finished) status. Dropping it does not affect the job.
#[derive(Debug)]
#[must_use = "this does nothing unless you await it or call `wait`"]
pub struct JobCompletion(CompletionFuture<WatchedJob>);

#[derive(Debug)]
struct WatchedJob {
    tracker: Result<Arc<Tracker>>,
    id: JobId,
}

impl Completion for WatchedJob {
    type Output = Result<JobStatus>;

    fn try_get(&self) -> Option<Result<JobStatus>> {
        self.tracker.as_ref().map_err(Error::clone).and_then(|tracker| tracker.final_status(self.id)).transpose()
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        if let Ok(tracker) = &self.tracker {
            tracker.add_waiter(self.id, waiter);
        }
    }

    fn unregister(&self, waiter: &Arc<Waiter>) {
        if let Ok(tracker) = &self.tracker {
            tracker.remove_waiter(self.id, waiter);
        }
    }
}

impl JobCompletion {
    pub(crate) fn new(tracker: Result<Arc<Tracker>>, id: JobId) -> Self {
        JobCompletion(CompletionFuture::new(WatchedJob { tracker, id }))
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
    /// The errors of [`wait`](JobCompletion::wait), and [`Timeout`](ErrorKind::Timeout) if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<JobStatus> {
        let job = self.0.completion();
        job.wait_timeout(timeout).unwrap_or_else(|| {
            Err(Error::new(ErrorKind::Timeout { what: format!("job {} has not ended within {timeout:?}", job.id) }))
        })
    }

    /// Returns the result, or `None` if the job has not ended yet.
    pub fn try_wait(&self) -> Option<Result<JobStatus>> {
        self.0.completion().try_get()
    }
}

impl Future for JobCompletion {
    type Output = Result<JobStatus>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}
