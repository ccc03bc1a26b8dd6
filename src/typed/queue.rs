//! A job queue that serializes and deserializes its jobs.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use super::{Producer, Record};
use crate::error::Result;
use crate::producer::{Ack, ScheduleAck};
use crate::queue::{Delivery, End, IntoEnd, JobRecord, Queue as RawQueue};
use crate::serialization::{BytesSerializer, Deserializer, DeserializerError, Serializer};
use crate::sync::Arc;
use crate::types::{RecordPart, Timestamp};

/// A [queue](crate::queue::Queue) whose jobs are of type `T`. For everything except adding and taking jobs, it
/// dereferences to the underlying queue.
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
/// mails.push(&Mail { to: "ann".to_owned() })?.wait()?;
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
    producer: Producer<[u8], T>,
    deserialize: Arc<JobDeserializer<T>>,
}

type JobDeserializer<T> = dyn Fn(&JobRecord) -> std::result::Result<T, DeserializerError> + Send + Sync;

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
        let raw = Arc::clone(queue.producer());
        deserializer.use_schemas(RecordPart::Value, &raw.schemas());
        let deserialize = move |job: &JobRecord| deserializer.deserialize(job.topic(), job.headers(), job.value());
        Queue {
            raw: queue,
            producer: Producer::new(raw, BytesSerializer, serializer),
            deserialize: Arc::new(deserialize),
        }
    }

    /// Adds a job. When [`wait`](Ack::wait) returns, the job is on disk.
    ///
    /// # Errors
    ///
    /// [`Serialization`](crate::ErrorKind::Serialization), and the errors of [`Queue::push`](RawQueue::push).
    pub fn push(&self, job: &T) -> Result<Ack> {
        self.producer.send(Record::new(self.raw.name(), job))
    }

    /// Adds a job with a key. See [`Queue::push_with_key`](RawQueue::push_with_key).
    ///
    /// # Errors
    ///
    /// The same as [`push`](Queue::push).
    pub fn push_with_key(&self, key: impl AsRef<[u8]>, job: &T) -> Result<Ack> {
        self.producer.send(Record::new(self.raw.name(), job).key(key.as_ref()))
    }

    /// Adds many jobs. Each gets its own acknowledgement, but they still share batches.
    ///
    /// # Errors
    ///
    /// The error of [`push`](Queue::push) for the first job that cannot be added. The jobs before it have been added.
    pub fn push_all<'a>(&self, jobs: impl IntoIterator<Item = &'a T>) -> Result<Vec<Ack>> {
        jobs.into_iter().map(|job| self.push(job)).collect()
    }

    /// Adds a job that workers receive after `delay`. See [`Queue::push_after`](RawQueue::push_after).
    ///
    /// # Errors
    ///
    /// [`Serialization`](crate::ErrorKind::Serialization), and the errors of
    /// [`Queue::push_after`](RawQueue::push_after).
    pub fn push_after(&self, delay: Duration, job: &T) -> Result<ScheduleAck> {
        self.push_at(self.raw.timestamp_after_delay(delay), job)
    }

    /// Adds a job that workers receive at `time`. See [`Queue::push_at`](RawQueue::push_at).
    ///
    /// # Errors
    ///
    /// The same as [`push_after`](Queue::push_after).
    pub fn push_at(&self, time: Timestamp, job: &T) -> Result<ScheduleAck> {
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

    fn handle<E: IntoEnd>(&self, delivery: &Delivery, handler: impl Fn(T, &Delivery) -> E) -> End {
        match (self.deserialize)(delivery) {
            Ok(value) => handler(value, delivery).into_end(),
            Err(error) => End::Reject(rejection_reason(&error)),
        }
    }

    fn deserialize_or_reject(&self, delivery: Delivery) -> Option<Job<T>> {
        match (self.deserialize)(&delivery) {
            Ok(value) => Some(Job { delivery, value }),
            Err(error) => {
                drop(delivery.reject(rejection_reason(&error)));
                None
            }
        }
    }
}

fn rejection_reason(error: &DeserializerError) -> String {
    format!("the job cannot be read: {error}")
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
    pub fn accept(self) -> crate::queue::ShareAck {
        self.delivery.accept()
    }

    /// Splits the job into its value and its delivery, which can then be acknowledged in any way.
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

#[cfg(feature = "serde")]
impl RawQueue {
    /// Returns a view of this queue whose jobs are values of type `T`, stored as JSON. Requires the feature `serde`.
    pub fn json<T>(self) -> Queue<T>
    where
        T: serde::Serialize + serde::de::DeserializeOwned + Send + Sync + 'static,
    {
        Queue::new(self, crate::serialization::JsonSerializer, crate::serialization::JsonDeserializer)
    }
}
