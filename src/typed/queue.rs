//! A job queue that serializes and deserializes its jobs.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::time::Duration;

use super::{Producer, Record};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::ListedJob;
#[cfg(feature = "cron")]
use crate::jobs::Recurrence;
use crate::producer::{Ack, ScheduleAck};
use crate::queue::{AsyncWorkers, Delivery, End, IntoEnd, JobBuilder, JobInfo, Queue as RawQueue, ShareAck};
use crate::record::Headers;
use crate::serialization::{BytesSerializer, Deserializer, DeserializerError, Serializer};
use crate::sync::Arc;
use crate::types::{RecordPart, Timestamp};

/// A [queue](crate::queue::Queue) whose jobs are of type `T`. For the calls that involve no payload, it
/// dereferences to the underlying queue. Clones refer to the same queue.
///
/// A job that cannot be deserialized as a `T` is rejected with the error as its reason, and the next job is taken.
///
/// ```
/// # #[cfg(feature = "serde")]
/// # fn main() -> thalweg::Result<()> {
/// use std::time::Duration;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Mail {
///     to: String,
/// }
///
/// # let dir = tempfile::tempdir().unwrap();
/// let broker = thalweg::Broker::open(dir.path())?;
/// let mails = broker.queue("mails")?.json::<Mail>(); // with feature `serde`
/// mails.job(&Mail { to: "ann".to_owned() }).push().wait()?;
/// let mail = mails.take(Duration::from_secs(1))?.expect("a job was pushed");
/// assert_eq!(mail.value().to, "ann");
/// mail.accept().wait()?;
/// # broker.close()
/// # }
/// # #[cfg(not(feature = "serde"))]
/// # fn main() {}
/// ```
pub struct Queue<T> {
    raw: RawQueue,
    producer: Arc<Producer<[u8], T>>,
    deserialize: Arc<JobDeserializer<T>>,
}

type JobDeserializer<T> = dyn Fn(&str, Headers<'_>, &[u8]) -> std::result::Result<T, DeserializerError> + Send + Sync;

/// A deserialized job that a worker has acquired. It dereferences to its [`Delivery`].
#[derive(Debug)]
pub struct Job<T> {
    delivery: Delivery,
    value: T,
}

impl<T: 'static> Queue<T> {
    /// Wraps `queue` with a serializer and a deserializer for its jobs.
    pub fn new(
        queue: RawQueue,
        serializer: impl Serializer<T> + 'static,
        mut deserializer: impl Deserializer<T, Kept = T> + 'static,
    ) -> Self {
        let raw = Arc::clone(queue.shared_producer());
        deserializer.use_schemas(RecordPart::Value, &raw.schemas());
        let deserialize =
            move |topic: &str, headers: Headers<'_>, value: &[u8]| deserializer.deserialize(topic, headers, value);
        Queue {
            raw: queue,
            producer: Arc::new(Producer::new(raw, BytesSerializer, serializer)),
            deserialize: Arc::new(deserialize),
        }
    }

    /// Starts a job with options. See [`Queue::job`](RawQueue::job). An error of the serializer is reported by the push.
    pub fn job(&self, job: &T) -> JobBuilder<'_> {
        JobBuilder::new(&self.raw, self.producer.serialize(Record::new(self.raw.name(), job)))
    }

    /// Declares a recurring job with a cron expression. See [`Queue::cron`](RawQueue::cron).
    ///
    /// # Errors
    ///
    /// The same as [`recurring`](Queue::recurring).
    #[cfg(feature = "cron")]
    pub fn cron(&self, name: &str, expression: &str, time_zone: &str, job: &T) -> Result<()> {
        self.recurring(name, Recurrence::cron(expression).time_zone(time_zone), job)
    }

    /// Declares a recurring job. See [`Queue::recurring`](RawQueue::recurring).
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization), and the errors of [`Queue::recurring`](RawQueue::recurring).
    #[cfg(feature = "cron")]
    pub fn recurring(&self, name: &str, recurrence: Recurrence, job: &T) -> Result<()> {
        let record = self.producer.serialize(Record::new(self.raw.name(), job))?;
        self.raw.declare_recurring(name, recurrence, record)
    }

    /// Returns the first `max` scheduled jobs. See [`Queue::scheduled_jobs`](RawQueue::scheduled_jobs).
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if a job is not a `T`, and the errors of the underlying call.
    pub fn scheduled_jobs(&self, max: usize) -> Result<Vec<JobInfo<T>>> {
        self.raw.list_jobs(true, max, |job| self.deserialize_listed(job))
    }

    /// Returns the first `max` unfinished jobs. See [`Queue::unfinished_jobs`](RawQueue::unfinished_jobs).
    ///
    /// # Errors
    ///
    /// The same as [`scheduled_jobs`](Queue::scheduled_jobs).
    pub fn unfinished_jobs(&self, max: usize) -> Result<Vec<JobInfo<T>>> {
        self.raw.list_jobs(false, max, |job| self.deserialize_listed(job))
    }

    fn deserialize_listed(&self, job: ListedJob<'_>) -> Result<JobInfo<T>> {
        let value = (self.deserialize)(self.raw.name(), job.headers, job.value).map_err(|source| {
            Error::new(ErrorKind::Serialization { reason: format!("the payload of job {}", job.id) })
                .caused_by_boxed(source)
        })?;
        Ok(JobInfo::new(job, value))
    }

    /// Adds a job. When [`wait`](Ack::wait) returns, the job is on disk. Prefer [`job(..).push()`](Queue::job).
    ///
    /// # Errors
    ///
    /// [`Serialization`](crate::ErrorKind::Serialization), and the errors of [`Queue::push`](RawQueue::push).
    #[doc(hidden)]
    pub fn push(&self, job: &T) -> Result<Ack> {
        self.raw.note_push();
        self.raw.finish_deferred_pushes();
        self.producer.send(Record::new(self.raw.name(), job))
    }

    /// Adds a job with a key. Prefer [`job(..).key(..).push()`](JobBuilder::key).
    ///
    /// # Errors
    ///
    /// The same as [`push`](Queue::push).
    #[doc(hidden)]
    pub fn push_with_key(&self, key: impl AsRef<[u8]>, job: &T) -> Result<Ack> {
        self.raw.note_push();
        self.raw.finish_deferred_pushes();
        self.producer.send(Record::new(self.raw.name(), job).key(key.as_ref()))
    }

    /// Adds many jobs. Each gets its own acknowledgement, but they still share batches.
    ///
    /// # Errors
    ///
    /// The error of [`Producer::send`] for the first job that cannot be added. The jobs before it have been added.
    pub fn push_all<'a>(&self, jobs: impl IntoIterator<Item = &'a T>) -> Result<Vec<Ack>> {
        jobs.into_iter().map(|job| self.push(job)).collect()
    }

    /// Adds a job that workers receive after `delay`. Prefer [`job(..).delay(..).push()`](JobBuilder::delay).
    ///
    /// # Errors
    ///
    /// [`Serialization`](crate::ErrorKind::Serialization), and the errors of
    /// [`Queue::push_after`](RawQueue::push_after).
    #[doc(hidden)]
    pub fn push_after(&self, delay: Duration, job: &T) -> Result<ScheduleAck> {
        self.push_at(self.raw.timestamp_after_delay(delay), job)
    }

    /// Adds a job that workers receive at `time`. Prefer [`job(..).due_at(..).push()`](JobBuilder::due_at).
    ///
    /// # Errors
    ///
    /// The same as [`push_after`](Queue::push_after).
    #[doc(hidden)]
    pub fn push_at(&self, time: Timestamp, job: &T) -> Result<ScheduleAck> {
        self.raw.note_push();
        self.producer.schedule(Record::new(self.raw.name(), job), time)
    }

    /// Waits up to `timeout` for the next job, and deserializes it. See [`Queue::take`](RawQueue::take).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::take`](RawQueue::take).
    pub fn take(&self, timeout: Duration) -> Result<Option<Job<T>>> {
        while let Some(delivery) = self.raw.take(timeout)? {
            if let Some(job) = self.deserialize_or_reject(delivery) {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Waits asynchronously for the next job, and deserializes it. See [`Queue::take_async`](RawQueue::take_async).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::take_async`](RawQueue::take_async).
    pub async fn take_async(&self) -> Result<Option<Job<T>>> {
        while let Some(delivery) = self.raw.take_async().await? {
            if let Some(job) = self.deserialize_or_reject(delivery) {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Runs `handler` with each deserialized job and its delivery. See [`Queue::work`](RawQueue::work).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::work`](RawQueue::work).
    pub fn work<E: IntoEnd>(&self, workers: usize, handler: impl Fn(T, &Delivery) -> E + Sync) -> Result<()> {
        self.raw.work(workers, |delivery| self.handle(delivery, &handler))
    }

    /// Runs jobs like [`work`](Queue::work) until none is left. See
    /// [`Queue::work_until_empty`](RawQueue::work_until_empty).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::work_until_empty`](RawQueue::work_until_empty).
    pub fn work_until_empty<E: IntoEnd>(
        &self,
        workers: usize,
        handler: impl Fn(T, &Delivery) -> E + Sync,
    ) -> Result<()> {
        self.raw.work_until_empty(workers, |delivery| self.handle(delivery, &handler))
    }

    /// Runs an async `handler` with each deserialized job and its delivery. See [`Queue::work_async`](RawQueue::work_async).
    pub fn work_async<H, E>(
        &self,
        concurrency: usize,
        handler: H,
    ) -> AsyncWorkers<impl Future<Output = ()> + use<T, H, E>>
    where
        H: AsyncFn(T, &Delivery) -> E,
        E: IntoEnd,
    {
        let this = self.clone();
        self.raw.work_async(concurrency, async move |delivery: &Delivery| this.handle_async(delivery, &handler).await)
    }

    /// Runs `handler` for each job that can start now. See [`Queue::run_due`](RawQueue::run_due).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::run_due`](RawQueue::run_due).
    pub fn run_due<E: IntoEnd>(&self, mut handler: impl FnMut(T, &Delivery) -> E) -> Result<usize> {
        self.raw.run_due(|delivery| self.handle(delivery, &mut handler))
    }

    /// Runs an async `handler` for each job that can start now. See [`Queue::run_due`](RawQueue::run_due).
    ///
    /// # Errors
    ///
    /// The same as [`Queue::run_due`](RawQueue::run_due).
    pub async fn run_due_async<E: IntoEnd>(&self, handler: impl AsyncFn(T, &Delivery) -> E) -> Result<usize> {
        self.raw.run_due_async(async |delivery: &Delivery| self.handle_async(delivery, &handler).await).await
    }

    fn handle<E: IntoEnd>(&self, delivery: &Delivery, handler: impl FnOnce(T, &Delivery) -> E) -> End {
        self.deserialize_delivery(delivery).map_or_else(End::Reject, |value| handler(value, delivery).into_end())
    }

    async fn handle_async<H: AsyncFn(T, &Delivery) -> E, E: IntoEnd>(&self, delivery: &Delivery, handler: &H) -> End {
        let value = match self.deserialize_delivery(delivery) {
            Ok(value) => value,
            Err(reason) => return End::Reject(reason),
        };
        handler(value, delivery).await.into_end()
    }

    /// Returns the job's value, or the reason for rejecting it. All priority levels share the schemas of the queue's own topic.
    fn deserialize_delivery(&self, delivery: &Delivery) -> std::result::Result<T, String> {
        let value = (self.deserialize)(self.raw.name(), delivery.headers(), delivery.value());
        value.map_err(|error| format!("the job cannot be read: {error}"))
    }

    fn deserialize_or_reject(&self, delivery: Delivery) -> Option<Job<T>> {
        match self.deserialize_delivery(&delivery) {
            Ok(value) => Some(Job { delivery, value }),
            Err(reason) => {
                drop(delivery.reject(reason));
                None
            }
        }
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Queue {
            raw: self.raw.clone(),
            producer: Arc::clone(&self.producer),
            deserialize: Arc::clone(&self.deserialize),
        }
    }
}

impl<T> Deref for Queue<T> {
    type Target = RawQueue;

    fn deref(&self) -> &RawQueue {
        &self.raw
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("raw", &self.raw).finish_non_exhaustive()
    }
}

impl<T> Job<T> {
    /// Returns the deserialized job.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Marks the job as done. See [`Delivery::accept`].
    pub fn accept(self) -> ShareAck {
        self.delivery.accept()
    }

    /// Marks the job as failed. See [`Delivery::fail`].
    pub fn fail(self, reason: impl fmt::Display) -> ShareAck {
        self.delivery.fail(reason)
    }

    /// Redelivers the job after `delay`. See [`Delivery::postpone`].
    pub fn postpone(self, delay: Duration) -> ShareAck {
        self.delivery.postpone(delay)
    }

    /// Rejects a job that can never succeed. See [`Delivery::reject`].
    pub fn reject(self, reason: impl fmt::Display) -> ShareAck {
        self.delivery.reject(reason)
    }

    /// Acknowledges the job with an [`End`], or with the `Result` of its work. See [`Delivery::end`].
    pub fn end(self, end: impl IntoEnd) -> ShareAck {
        self.delivery.end(end)
    }

    /// Acknowledges the job without blocking the task. See [`Delivery::end_async`].
    ///
    /// # Errors
    ///
    /// The same as [`Delivery::end_async`].
    pub fn end_async<E: IntoEnd>(self, end: E) -> impl Future<Output = Result<()>> + use<T, E> {
        self.delivery.end_async(end.into_end())
    }

    /// Splits the job into its value and its delivery.
    pub fn into_parts(self) -> (T, Delivery) {
        (self.value, self.delivery)
    }
}

impl<T> Deref for Job<T> {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}
