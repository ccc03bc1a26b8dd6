//! The calls that inspect, cancel and pause the jobs of a queue.

use super::job_record::owned_headers;
use super::queue::Queue;
use crate::client::RecordMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::jobs::{JobCompletion, JobId, JobStatus, ListedJob};
use crate::schedule::ScheduledId;
use crate::share::Priority;
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::wait::CompletionFuture;

/// A job with its content, from [`Queue::scheduled_jobs`] or [`Queue::unfinished_jobs`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInfo<T = Vec<u8>> {
    /// The job's id.
    pub id: JobId,
    /// Its status when it was listed.
    pub status: JobStatus,
    /// Its priority.
    pub priority: Priority,
    /// The key of its record, if it has one.
    pub key: Option<Vec<u8>>,
    /// Its payload.
    pub value: T,
    /// Its headers, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl<T> JobInfo<T> {
    pub(crate) fn new(job: ListedJob<'_>, value: T) -> Self {
        let ListedJob { id, status, priority, key, headers, .. } = job;
        JobInfo { id, status, priority, key: key.map(<[u8]>::to_vec), value, headers: owned_headers(headers) }
    }
}

impl Queue {
    /// Returns the status of a job. The time does not depend on the backlog, and the call does not wait for a sync.
    ///
    /// The exception is the first time that a queue needs the id of a scheduled job. That call indexes its jobs.
    ///
    /// ```
    /// use thalweg::queue::JobStatus;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let exports = broker.queue("exports")?;
    /// let id = exports.job("all orders").push().wait()?.id;
    /// assert_eq!(exports.status(id)?, JobStatus::Waiting);
    /// exports.run_due(|job| job.set_result("orders.csv"))?;
    /// assert_eq!(exports.status(id)?, JobStatus::Done { result: Some(b"orders.csv".to_vec()) });
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) if the id is of another queue.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted.
    /// - [`Closed`](ErrorKind::Closed), or an error from reading the job's state.
    pub fn status(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        self.tracker()?.status(id.into())
    }

    /// Returns the end of a job, which you can `await` or wait for. If the job has already ended, it is ready at once.
    ///
    /// Like [`status`](Queue::status), it can block once to index the queue. A job from [`job`](Queue::job) never needs that.
    pub fn finished(&self, id: impl Into<JobId>) -> JobCompletion {
        JobCompletion::new(self.tracker(), id.into())
    }

    /// Cancels a job, and returns its resulting status. The cancellation is durable when the call returns.
    ///
    /// | the job is | effect |
    /// |---|---|
    /// | scheduled, waiting or retrying | It never runs again. |
    /// | running | Its handler is [signalled](super::Delivery::is_cancelled). If that still succeeds, the job is done. Any other end makes it cancelled. |
    /// | done, dead, cancelled or unknown | Nothing changes. |
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status). After a disk error the job may or may not be cancelled, and you can repeat
    /// the call.
    pub fn cancel(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        let (tracker, id) = (self.tracker()?, id.into());
        tracker.begin_cancel(id)?.as_ref().map_or(Ok(()), PendingWrite::wait)?;
        tracker.status(id)
    }

    /// Cancels a job like [`cancel`](Queue::cancel), without blocking the task. If the future is dropped, the job may or may
    /// not be cancelled.
    ///
    /// # Errors
    ///
    /// The same as [`cancel`](Queue::cancel).
    pub async fn cancel_async(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        let (tracker, id) = (self.tracker()?, id.into());
        if !self.engine().linger_timer.has_thread() {
            return self.cancel(id);
        }
        let offloaded = Arc::clone(&tracker);
        if let Some(write) = self.engine().offload.run(move || offloaded.begin_cancel(id)).await? {
            CompletionFuture::new(write).await?;
        }
        self.engine().offload.run(move || tracker.status(id)).await // withdrawing the job can sync
    }

    /// Returns the id of a job from the acknowledgement of [`push`](Queue::push), or of any other send to the queue's topic.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the record was sent to another topic, or with `acks=0`. Also the
    /// errors of [`status`](Queue::status).
    pub fn job_id(&self, sent: &RecordMetadata) -> Result<JobId> {
        self.tracker()?.id_of_sent(sent)
    }

    /// Returns the id of a job from the acknowledgement of [`push_after`](Queue::push_after) or [`push_at`](Queue::push_at).
    ///
    /// A queue keeps track of its scheduled jobs from the first time that it needs the id of one. A scheduled job that has
    /// finished before then is unknown.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the record was scheduled for another topic. Also the errors of
    /// [`status`](Queue::status).
    pub fn scheduled_job_id(&self, scheduled: ScheduledId) -> Result<JobId> {
        self.tracker()?.id_of_scheduled(scheduled)
    }

    /// Returns the first `max` jobs that have not entered the queue yet, earliest first.
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status).
    pub fn scheduled_jobs(&self, max: usize) -> Result<Vec<JobInfo>> {
        self.tracker()?.list_scheduled(max, copy_job)
    }

    /// Returns the first `max` jobs that are waiting, running or retrying: by priority, and then in the order of arrival.
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status).
    pub fn unfinished_jobs(&self, max: usize) -> Result<Vec<JobInfo>> {
        self.tracker()?.list_unfinished(max, copy_job)
    }

    /// Stops all workers of the queue from starting jobs, including those in other processes, until [`resume`](Queue::resume).
    ///
    /// Running jobs finish, and pushes continue. The call blocks until the change is durable.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted, and
    /// [`Closed`](ErrorKind::Closed). After a disk error the change may or may not be stored, and you can repeat the call.
    pub fn pause(&self) -> Result<()> {
        self.tracker()?.set_paused(true)
    }

    /// Lets the workers of a [paused](Queue::pause) queue start jobs again. The call blocks until the change is durable.
    ///
    /// # Errors
    ///
    /// The same as [`pause`](Queue::pause).
    pub fn resume(&self) -> Result<()> {
        self.tracker()?.set_paused(false)
    }

    /// Returns whether the queue is [paused](Queue::pause).
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted, and
    /// [`Closed`](ErrorKind::Closed).
    pub fn is_paused(&self) -> Result<bool> {
        Ok(self.tracker()?.is_paused())
    }
}

fn copy_job(job: ListedJob<'_>) -> Result<JobInfo> {
    let value = job.value.to_vec();
    Ok(JobInfo::new(job, value))
}
