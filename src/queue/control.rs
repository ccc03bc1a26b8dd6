//! The calls that inspect, cancel and pause the jobs of a queue.

use super::calls::{
    AwaitJob, CancelJob, GetIdOfScheduled, GetIdOfSent, GetJobStatus, GetPaused, ListJobs, PurgeQueue, SetPaused,
    list_jobs, tracker,
};
#[cfg(feature = "kafka")]
use super::cluster::{job_id_of, scheduled_job_id_of, unsupported};
use super::job_record::{JobRecord, owned_headers};
use super::queue::{Backend, Queue};
use crate::broker::Broker;
use crate::client_types::RecordMetadata;
use crate::collections::SortedMap;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::jobs::{JobCompletion, JobId, JobStatus, ListedJob};
use crate::schedule::ScheduledId;
use crate::share::Priority;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, TopicPartition};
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

impl Broker {
    /// Deletes a queue with its jobs, results, keys, recurring entries, dead letters, settings and group. That is durable on return.
    ///
    /// Running handlers are signalled, and the workers of open handles fail with `GroupIdNotFound`. Pushes fail until a queue with
    /// this name is created again; to work on that, open a new handle. A dead-letter topic that others use too, or that is not `dlq.<name>`, only loses this queue's letters.
    ///
    /// A queue keeps its topic while another queue sends its letters there, or while it has letters that were neither redriven nor
    /// discarded. The call then deletes only the group, the settings and the queue's own letters. Its jobs, results, keys, pause and
    /// recurring entries stay with the topic, and pushes succeed.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// broker.queue("tenant-7")?.job("job").push().wait()?;
    /// broker.delete_queue("tenant-7")?;
    /// assert!(broker.groups().is_empty());
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if nothing is left of such a queue.
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) if the name is that of an ordinary topic or share group. The group of a queue
    ///   counts as one if the queue has neither its topic nor stored settings.
    /// - The errors of [`delete_topic`](Broker::delete_topic). After those or a crash, repeat the call to delete the rest.
    pub fn delete_queue(&self, name: &str) -> Result<()> {
        let engine = self.engine();
        engine.check_topic_is_mutable(name)?;
        engine.share_groups.delete_queue(name, |topic| engine.delete_topic(topic))
    }
}

impl Queue {
    /// Returns the status of a job. The time does not depend on the backlog, and the call does not wait for a sync.
    ///
    /// There are two exceptions. The first time that a queue needs the id of a scheduled job, the call indexes its jobs. And it waits
    /// for the result of a handler that has succeeded after losing its job. [On a cluster](crate::manual::cluster#queues), it makes requests.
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
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) if the id is of another queue. On a cluster, such a job is unknown.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted.
    /// - [`Closed`](ErrorKind::Closed), or an error from reading the job's state.
    /// - The error of an [unavailable partition](crate::manual::engine#missing-job-state) that the answer depends on.
    pub fn status(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = self.backend() {
            return cluster.status(id.into());
        }
        self.call("the status of a job", GetJobStatus { queue: self.shared_name(), id: id.into() })
    }

    /// Returns the end of a job, which you can `await` or wait for. If the job has already ended, it is ready at once.
    ///
    /// Unless it is awaited, it can block once to index the queue. A job from [`job`](Queue::job) never needs that.
    pub fn finished(&self, id: impl Into<JobId>) -> JobCompletion {
        let call = AwaitJob { queue: self.shared_name(), id: id.into() };
        match self.backend() {
            Backend::Local(engine) => call.serve(engine),
            Backend::Ipc(client) => JobCompletion::from_reply(client.start_long_poll(&call), call.id),
            #[cfg(feature = "kafka")]
            Backend::Cluster(cluster) => cluster.finished(call.id),
        }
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
    /// the call. A job that succeeds during such a call can later be reported as cancelled.
    pub fn cancel(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        self.call("cancellation", CancelJob { queue: self.shared_name(), id: id.into() })
    }

    /// Cancels a job like [`cancel`](Queue::cancel), without blocking the task. If the future is dropped, the job may or may
    /// not be cancelled.
    ///
    /// # Errors
    ///
    /// The same as [`cancel`](Queue::cancel).
    pub async fn cancel_async(&self, id: impl Into<JobId>) -> Result<JobStatus> {
        let id = id.into();
        let engine = match self.backend() {
            Backend::Local(engine) if engine.linger_timer.has_thread() => engine,
            Backend::Local(_) => return self.cancel(id),
            #[cfg(feature = "kafka")]
            Backend::Cluster(_) => return self.cancel(id),
            Backend::Ipc(client) => {
                return CompletionFuture::new(client.start(&CancelJob { queue: self.shared_name(), id })).await;
            }
        };
        let tracker = tracker(engine, self.name())?;
        let offloaded = Arc::clone(&tracker);
        if let Some(write) = engine.offload.run(move || offloaded.begin_cancel(id)).await? {
            CompletionFuture::new(write).await?;
        }
        engine.offload.run(move || tracker.status(id)).await // withdrawing the job can sync
    }

    /// Returns the id of a job from the acknowledgement of [`push_all`](Queue::push_all), or of any other send to the queue's topic.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the record was sent to another topic, or with `acks=0`. Also the
    /// errors of [`status`](Queue::status).
    pub fn job_id(&self, sent: &RecordMetadata) -> Result<JobId> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(_) = self.backend() {
            let is_of_queue = sent.partition.topic() == self.name() && 0 <= sent.offset;
            let id = is_of_queue.then(|| job_id_of(&sent.partition, sent.offset, sent.timestamp));
            return id.ok_or_else(|| {
                crate::error::Error::illegal_argument("the record was sent to another topic, or with acks=0")
            });
        }
        self.call("job_id", GetIdOfSent { queue: self.shared_name(), sent: sent.clone() })
    }

    /// Returns the ids of several jobs like [`job_id`](Queue::job_id). On a connection, it needs one request per partition.
    ///
    /// # Errors
    ///
    /// The same as [`job_id`](Queue::job_id).
    pub fn job_ids(&self, sent: &[RecordMetadata]) -> Result<Vec<JobId>> {
        let (mut firsts, is_remote) = (SortedMap::new(), matches!(self.backend(), Backend::Ipc(_)));
        let ids = sent.iter().map(|sent| {
            let derived =
                firsts.get(&sent.partition).and_then(|first: &JobId| first.in_same_log(sent.timestamp, sent.offset));
            if let Some(id) = derived.filter(|_| is_remote) {
                return Ok(id);
            }
            self.job_id(sent).inspect(|id| _ = firsts.insert(&sent.partition, *id))
        });
        ids.collect()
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
    #[doc(hidden)]
    pub fn scheduled_job_id(&self, scheduled: ScheduledId) -> Result<JobId> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(_) = self.backend() {
            return Ok(scheduled_job_id_of(self.name(), scheduled));
        }
        self.call("delayed jobs", GetIdOfScheduled { queue: self.shared_name(), scheduled })
    }

    /// Returns the first `max` jobs that have not entered the queue yet, earliest first.
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status).
    pub fn scheduled_jobs(&self, max: usize) -> Result<Vec<JobInfo>> {
        self.list_jobs(true, max, copy_job)
    }

    /// Returns the first `max` jobs that are waiting, running or retrying: by priority, and then in the order of arrival.
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status).
    pub fn unfinished_jobs(&self, max: usize) -> Result<Vec<JobInfo>> {
        self.list_jobs(false, max, copy_job)
    }

    /// Converts the first `max` scheduled or unfinished jobs.
    pub(crate) fn list_jobs<T>(
        &self,
        is_scheduled: bool,
        max: usize,
        convert: impl Fn(ListedJob<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        let listed = match self.backend() {
            Backend::Local(engine) => return list_jobs(&*tracker(engine, self.name())?, is_scheduled, max, convert),
            Backend::Ipc(client) => client.call(&ListJobs { queue: self.shared_name(), is_scheduled, max })?,
            #[cfg(feature = "kafka")]
            Backend::Cluster(_) => return Err(unsupported("listing jobs")),
        };
        let convert = |JobInfo { id, status, priority, key, value, headers }: JobInfo| {
            // A deserializer takes the headers in their stored form.
            let partition = TopicPartition::new(self.shared_name(), 0);
            let record = JobRecord::from_consumed(&ConsumedRecord { headers, ..ConsumedRecord::new(partition, 0) })?;
            convert(ListedJob { id, status, priority, key: key.as_deref(), value: &value, headers: record.headers() })
        };
        listed.into_iter().map(convert).collect()
    }

    /// Removes all scheduled, waiting, retrying and running jobs of every priority, and returns their number.
    ///
    /// The purge is durable when the call returns. The jobs' status becomes [`Unknown`](JobStatus::Unknown). A running handler is
    /// [signalled](super::Delivery::is_cancelled), and holds its key until it returns, which a job from `take` does not. A job
    /// that is pushed during the call may stay.
    ///
    /// Settings, a pause, recurring entries, dead letters, results and the windows of keys stay. Other groups can still read the records.
    /// A dead job whose letter cannot be written because the disk or the store is full is removed with a warning.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mails = broker.queue("mails")?;
    /// mails.job("now").push().wait()?;
    /// mails.job("later").delay(Duration::from_secs(60)).push().wait()?;
    /// assert_eq!(mails.purge()?, 2);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The errors of [`status`](Queue::status). After an error or a crash, only some jobs may be gone, and you can repeat the call.
    /// If a remaining job succeeds instead, its status can become `Unknown`. [`IllegalState`](crate::ErrorKind::IllegalState) if a dead job waits
    /// for its letter in a group without stored settings, until a worker starts. Any other error of such a letter, such as a refusal
    /// by the settings of its topic, or a failed sync of that topic until the broker is opened again.
    pub fn purge(&self) -> Result<u64> {
        self.finish_deferred_pushes();
        self.shared_producer().write_open_batches();
        self.call("purging", PurgeQueue { queue: self.shared_name() })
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
        self.call("pausing", SetPaused { queue: self.shared_name(), is_paused: true })
    }

    /// Lets the workers of a [paused](Queue::pause) queue start jobs again. The call blocks until the change is durable.
    ///
    /// # Errors
    ///
    /// The same as [`pause`](Queue::pause).
    pub fn resume(&self) -> Result<()> {
        self.call("pausing", SetPaused { queue: self.shared_name(), is_paused: false })
    }

    /// Returns whether the queue is [paused](Queue::pause).
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted, and
    /// [`Closed`](ErrorKind::Closed).
    pub fn is_paused(&self) -> Result<bool> {
        self.call("pausing", GetPaused { queue: self.shared_name() })
    }
}

pub(super) fn copy_job(job: ListedJob<'_>) -> Result<JobInfo> {
    let value = job.value.to_vec();
    Ok(JobInfo::new(job, value))
}
