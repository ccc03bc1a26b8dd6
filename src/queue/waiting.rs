//! The calls that explain and end the waits of jobs.

use super::browser::JobState;
use super::calls::{RunJobNow, RunJobsNow, WhyWaiting};
use super::queue::Queue;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::jobs::{JobId, JobStatus};
use crate::share::Wait;

impl Queue {
    /// Returns why the queue's next job is not running, or `None` if no job is waiting or retrying. The time does not depend on the
    /// backlog.
    ///
    /// ```
    /// use thalweg::queue::WaitReason;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mails = broker.queue("mails")?;
    /// mails.job("to: ann").push().wait()?;
    /// assert_eq!(mails.why_waiting()?.map(|wait| wait.reason), Some(WaitReason::NoWorker));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted, and [`Closed`](ErrorKind::Closed).
    /// An error of the storage is an [answer](super::WaitReason::Storage) instead.
    pub fn why_waiting(&self) -> Result<Option<Wait>> {
        self.call("the reason for a wait", WhyWaiting { queue: self.shared_name(), id: None })
    }

    /// Returns why a job is not running, or `None` if it is running or has ended. A key counts as busy once a worker has found that.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the id is of another queue, and the errors of
    /// [`why_waiting`](Queue::why_waiting).
    pub fn why_job_is_waiting(&self, id: impl Into<JobId>) -> Result<Option<Wait>> {
        self.call("the reason for a wait", WhyWaiting { queue: self.shared_name(), id: Some(id.into()) })
    }

    /// Makes a retrying or scheduled job due now, and returns its status. Any other job stays as it is. The change is durable when the
    /// call returns.
    ///
    /// The job keeps its id and its attempts, and still waits for a worker, its key, a pause and the rate limit.
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status), and for a scheduled job those of a [push](super::JobBuilder::push). After a disk error
    /// the job may or may not be due, and you can repeat the call.
    pub fn run_now(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        self.call("running a job now", RunJobNow { queue: self.shared_name(), id: id.into() })
    }

    /// Makes all jobs that are [`Retrying`](JobState::Retrying), or all that are [`Scheduled`](JobState::Scheduled), due like
    /// [`run_now`](Queue::run_now). Returns the number of those that were not due yet.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for any other state, and the errors of [`run_now`](Queue::run_now). Some jobs
    /// may be due after those.
    pub fn run_all_now(&self, state: JobState) -> Result<u64> {
        self.call("running jobs now", RunJobsNow { queue: self.shared_name(), state })
    }
}
