//! A record that a worker has acquired.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

#[cfg(feature = "kafka")]
use super::cluster::ClusterDelivery;
use super::end::{End, IntoEnd, failure_reason};
use super::ipc::IpcDelivery;
use super::job_record::JobRecord;
use super::local::LocalDelivery;
use super::source::Lease;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::jobs::JobId;
use crate::share::{Priority, ShareAck};

/// The maximum length of a job's progress, in bytes.
const MAX_PROGRESS_BYTES: usize = 256;

/// A record that a worker has acquired. No other worker receives it until the worker acknowledges it or its lock
/// expires.
///
/// Dropping a delivery without acknowledging it [fails](Delivery::fail) the record, so that it is retried. That
/// includes an early return with `?`, a panic and a cancelled task. The lock lasts for `max.poll.interval.ms`, and
/// [`renew`](Delivery::renew) restarts it. A [timeout, a cancellation or a close](super::StopCause) can override a failure.
#[derive(Debug)]
pub struct Delivery(pub(super) Acquired);

/// The variants are boxed, because a worker loop moves a delivery several times for each job.
#[derive(Debug)]
pub(super) enum Acquired {
    Local(Box<LocalDelivery>),
    Ipc(Box<IpcDelivery>),
    #[cfg(feature = "kafka")]
    Cluster(Box<ClusterDelivery>),
}

impl Delivery {
    pub(super) fn local(job: LocalDelivery) -> Self {
        Delivery(Acquired::Local(Box::new(job)))
    }

    pub(super) fn remote(job: IpcDelivery) -> Self {
        Delivery(Acquired::Ipc(Box::new(job)))
    }

    #[cfg(feature = "kafka")]
    pub(super) fn cluster(job: Box<ClusterDelivery>) -> Self {
        Delivery(Acquired::Cluster(job))
    }

    pub(super) fn lease(&self) -> &dyn Lease {
        match &self.0 {
            Acquired::Local(job) => &**job,
            Acquired::Ipc(job) => &**job,
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.lease(),
        }
    }

    /// Returns the job's id, which is the same in every delivery.
    ///
    /// A record of a share group that is not a queue has an id too, but there is no status for it.
    pub fn id(&self) -> JobId {
        self.lease().id()
    }

    /// Returns the job's priority.
    pub fn priority(&self) -> Priority {
        self.lease().priority()
    }

    /// Creates the `tracing` span of this delivery. It is called `job`, has the level `INFO`, and has the fields `queue`,
    /// `job.id`, `attempt` and `traceparent`.
    ///
    /// [`work`](super::Queue::work) and [`work_async`](super::Queue::work_async) run each handler in such a span.
    pub fn span(&self) -> tracing::Span {
        let lease = self.lease();
        tracing::info_span!(
            "job",
            queue = lease.pool().group_name(),
            job.id = %lease.id(),
            attempt = lease.delivery_count(),
            traceparent = self.traceparent()
        )
    }

    /// Sets the progress that the job's [status](super::Queue::status) shows, such as a percentage. It is kept in memory, and
    /// only for this attempt.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the text has more than 256 bytes, and
    /// [`IllegalState`](ErrorKind::IllegalState) if the record is not a job of a queue.
    pub fn set_progress(&self, progress: impl fmt::Display) -> Result<()> {
        let text = progress.to_string();
        check_progress_len(&text)?;
        self.lease().set_progress(text)
    }

    /// Sets the result that the job's [status](super::Queue::status) shows if this attempt succeeds. It is durable before the
    /// job counts as done, and is kept for [`outcome_retention`](super::QueueConfig::outcome_retention).
    ///
    /// If the disk or the store is full, nothing can be freed, and a small reserve is used up, the result is not stored, so that the
    /// queue can still be worked off. The job is then done without a result, which the broker logs and [counts](crate::admin::MissCause::ResultWithoutSpace).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if it is larger than `queue.result.max.bytes`, and
    /// [`IllegalState`](ErrorKind::IllegalState) if the record is not a job of a queue.
    pub fn set_result(&self, result: impl Into<Vec<u8>>) -> Result<()> {
        let result = result.into();
        check_result_len(&result, self.lease().max_result_bytes()?)?;
        self.lease().set_result(result);
        Ok(())
    }

    /// Returns how often the record has been delivered, including this delivery.
    pub fn delivery_count(&self) -> i16 {
        self.lease().delivery_count()
    }

    /// Returns whether a failure of this attempt makes the job dead, unless the workers are [closing](super::StopCause::Closing).
    /// The [delivery count](Delivery::delivery_count) does not show that, because a crash can raise it without using an attempt.
    /// It is always false if the directory's owner runs release 0.1.6 or older.
    pub fn is_last_attempt(&self) -> bool {
        self.lease().is_last_attempt()
    }

    /// Marks the job as done.
    ///
    /// The call blocks for an fsync if the job has a result or a window, or was cancelled. In a task, use
    /// [`end_async`](Delivery::end_async) for such jobs.
    pub fn accept(self) -> ShareAck {
        self.end(End::Accept)
    }

    /// Marks the job as failed. It is retried after a backoff that grows with each attempt, or moved to the dead-letter
    /// topic after the last attempt.
    ///
    /// `reason` is shown in descriptions and in the dead letter, shortened to 4 KiB. It includes the causes of an
    /// error, as described at [`End::from_error`], and survives a restart.
    pub fn fail(self, reason: impl fmt::Display) -> ShareAck {
        self.end(End::Fail(failure_reason(&reason)))
    }

    /// Redelivers the job after `delay`, without counting this delivery as an attempt. Use it when a service is busy,
    /// for example.
    pub fn postpone(self, delay: Duration) -> ShareAck {
        self.end(End::Postpone(delay))
    }

    /// Rejects a job that can never succeed. It moves to the dead-letter topic without further attempts.
    pub fn reject(self, reason: impl fmt::Display) -> ShareAck {
        self.end(End::Reject(failure_reason(&reason)))
    }

    /// Renews the job's lock, so that the worker has the full timeout again. A connected worker does not wait for an owner that is away.
    ///
    /// # Errors
    ///
    /// [`InvalidRecordState`](crate::ErrorKind::InvalidRecordState) if the lock has already expired. Another worker may
    /// have acquired the record.
    pub fn renew(&self) -> Result<()> {
        self.lease().renew()
    }

    /// Acknowledges the job with an [`End`], or with the `Result` of its work. It can block like [`accept`](Delivery::accept).
    pub fn end(self, end: impl IntoEnd) -> ShareAck {
        match self.0 {
            Acquired::Local(job) => job.end(end.into_end()),
            Acquired::Ipc(job) => job.end(end.into_end(), true),
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.end(end.into_end()),
        }
    }

    /// Acknowledges the job like [`end`](Delivery::end) and waits until that is durable, without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`ShareAck::wait`].
    pub async fn end_async(self, end: impl IntoEnd) -> Result<()> {
        let end = end.into_end();
        match self.0 {
            Acquired::Local(job) => job.end_async(end).await,
            Acquired::Ipc(job) => job.end(end, true).await,
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.end(end).await,
        }
    }

    /// Ends the job without blocking the task, and without asking for an fsync of the acknowledgement.
    pub(super) async fn submit_async(self, end: End) -> ShareAck {
        match self.0 {
            Acquired::Local(job) => job.submit_async(end).await,
            Acquired::Ipc(job) => job.end(end, false),
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.end(end),
        }
    }

    /// Makes a drop release the record without using an attempt. The job is not at fault if its task is dropped.
    pub(super) fn release_on_drop(&mut self) {
        match &mut self.0 {
            Acquired::Local(job) => job.release_on_drop(),
            Acquired::Ipc(job) => job.release_on_drop(),
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.release_on_drop(),
        }
    }
}

pub(super) fn check_progress_len(text: &str) -> Result<()> {
    if MAX_PROGRESS_BYTES < text.len() {
        let reason = format!("the progress of a job has {} bytes, but the limit is {MAX_PROGRESS_BYTES}", text.len());
        return Err(Error::illegal_argument(reason));
    }
    Ok(())
}

pub(super) fn check_result_len(result: &[u8], limit: usize) -> Result<()> {
    if limit < result.len() {
        let reason = format!("the result of a job has {} bytes, but queue.result.max.bytes is {limit}", result.len());
        return Err(Error::illegal_argument(reason));
    }
    Ok(())
}

impl Deref for Delivery {
    type Target = JobRecord;

    #[inline]
    fn deref(&self) -> &JobRecord {
        match &self.0 {
            Acquired::Local(job) => job.record(),
            Acquired::Ipc(job) => job.record(),
            #[cfg(feature = "kafka")]
            Acquired::Cluster(job) => job.record(),
        }
    }
}
