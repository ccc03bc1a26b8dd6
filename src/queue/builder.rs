//! The builder for a job with options.

use std::fmt;
use std::time::Duration;

use super::calls::{PushJob, tracker_for_push};
#[cfg(feature = "kafka")]
use super::cluster::unsupported;
use super::queue::{Backend, Queue};
use crate::client_types::{OwnedRecord, ProducerRecord};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::jobs::{KeyMode, NewJob, PushAck};
use crate::share::{ATTEMPTS_HEADER, Priority};
use crate::sync::{Arc, Ordering};
use crate::topic::WriteKind;
use crate::types::{IntoTimestamp, Timestamp, whole_millis};

/// The name of the header with a W3C trace context.
pub(super) const TRACEPARENT_HEADER: &str = "traceparent";

/// A job with its options, from [`Queue::job`]. Nothing is stored until [`push`](JobBuilder::push).
///
/// ```
/// use std::time::Duration;
/// use thalweg::queue::Priority;
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = thalweg::Broker::open(dir.path())?;
/// let mails = broker.queue("mails")?;
/// let first = mails.job("to: ann").unique("welcome:42").priority(Priority::High).push().wait()?;
/// let second = mails.job("to: ann").unique("welcome:42").push().wait()?;
/// assert!(second.is_duplicate && second.id == first.id);
///
/// // Reindexes once, five seconds after the last edit.
/// mails.job("document 7").replace("reindex:7").delay(Duration::from_secs(5)).push().wait()?;
/// # broker.close()
/// # }
/// ```
#[must_use = "a job is not stored until you call `push`"]
pub struct JobBuilder<'a> {
    queue: &'a Queue,
    /// The record, or the error of its serializer.
    record: Result<OwnedRecord>,
    priority: Priority,
    due_at: Option<Timestamp>,
    job_key: Option<(Vec<u8>, KeyMode)>,
    max_attempts: Option<i32>,
}

impl Queue {
    /// Starts a job with options, such as a delay, a priority or a unique key. Its push returns the job's id.
    pub fn job(&self, payload: impl AsRef<[u8]>) -> JobBuilder<'_> {
        JobBuilder::new(self, Ok(OwnedRecord::from(&ProducerRecord::new("", &payload))))
    }
}

impl<'a> JobBuilder<'a> {
    pub(crate) fn new(queue: &'a Queue, record: Result<OwnedRecord>) -> Self {
        queue.note_push();
        JobBuilder { queue, record, priority: Priority::Normal, due_at: None, job_key: None, max_attempts: None }
    }

    /// Sets the record's key, which [`one_at_a_time_by_key`](super::QueueConfig::one_at_a_time_by_key) and
    /// [`concurrency_per_key`](super::QueueConfig::concurrency_per_key) use. It does not make the job unique.
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        if let Ok(record) = &mut self.record {
            record.key = Some(key.as_ref().to_vec());
        }
        self
    }

    /// Adds a header. Names that start with `__job.` are reserved, and for a delayed job also those with `__schedule.`.
    pub fn header(mut self, name: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        if let Ok(record) = &mut self.record {
            record.headers.push((name.into(), Some(value.as_ref().to_vec())));
        }
        self
    }

    /// Sets a W3C trace context as the header `traceparent`, in place of a copied one. The handler gets it from
    /// [`traceparent`](super::JobRecord::traceparent), and the job's span has it as a field.
    pub fn traceparent(mut self, context: impl AsRef<str>) -> Self {
        if let Ok(record) = &mut self.record {
            record.headers.retain(|(name, _)| name != TRACEPARENT_HEADER);
        }
        self.header(TRACEPARENT_HEADER, context.as_ref())
    }

    /// Sets the priority. The default is [`Normal`](Priority::Normal).
    pub fn priority(mut self, priority: Priority) -> Self {
        self.priority = priority;
        self
    }

    /// Gives this job `count` attempts, instead of the queue's [`max_attempts`](super::QueueConfig::max_attempts). The range is 1 to
    /// 32767. The job keeps that limit through a redrive.
    pub fn max_attempts(mut self, count: i32) -> Self {
        self.max_attempts = Some(count);
        self
    }

    /// Schedules the job for `delay` from now.
    pub fn delay(self, delay: Duration) -> Self {
        let due_at = self.queue.timestamp_after_delay(delay);
        self.at(due_at)
    }

    /// Schedules the job for `time`, which is a `SystemTime` or a [`Timestamp`]. A time in the past is due immediately.
    ///
    /// The broker's clock decides. That of a `TestBroker` starts in 2023, so a test uses [`delay`](JobBuilder::delay), or
    /// `due_at(broker.now() + millis)`, instead of `SystemTime::now()`.
    pub fn due_at(self, time: impl IntoTimestamp) -> Self {
        self.at(time.into_timestamp())
    }

    /// The older form of [`due_at`](JobBuilder::due_at).
    #[doc(hidden)]
    pub fn at(mut self, time: Timestamp) -> Self {
        self.due_at = Some(time);
        self
    }

    /// Stores nothing if a scheduled, waiting, running or retrying job has this key, of 1 to 1024 bytes.
    ///
    /// The push then returns the id of that job as a [duplicate](super::Pushed::is_duplicate), once that job is durable.
    pub fn unique(self, key: impl AsRef<[u8]>) -> Self {
        self.unique_for(key, Duration::ZERO)
    }

    /// Makes the job [unique](JobBuilder::unique), and lets it hold its key for `window` after it is done. A job that is
    /// dead or cancelled frees its key at once.
    pub fn unique_for(mut self, key: impl AsRef<[u8]>, window: Duration) -> Self {
        let window_ms = whole_millis(window);
        self.job_key = Some((key.as_ref().to_vec(), KeyMode::Unique { window_ms }));
        self
    }

    /// Cancels the job that has this key, of 1 to 1024 bytes, and takes its place. With a [delay](JobBuilder::delay), this
    /// is debouncing.
    ///
    /// If that job is running, it is not interrupted, but it is not retried either. This job starts after it has ended.
    /// The keys are the same as those of [`unique`](JobBuilder::unique). A job has one, so the last call wins.
    pub fn replace(mut self, key: impl AsRef<[u8]>) -> Self {
        self.job_key = Some((key.as_ref().to_vec(), KeyMode::Replace));
        self
    }

    /// Appends the job, and returns its acknowledgement. `await` that, or call [`wait`](PushAck::wait) on it.
    ///
    /// An append needs a sync when a feature is first used (a priority, a key, or an hour of the schedule), and to delete
    /// finished jobs when the disk or the store is full. It is then deferred to a background thread, so that a task is not
    /// blocked, and later pushes follow it in order. Detaching or dropping the acknowledgement without having waited blocks until
    /// the job is appended. So do a [`Queue::push_all`] that follows it, and a push that finds 1024 others deferred.
    /// The push does not wait for further space, even if `store.full.policy` is `block`.
    ///
    /// On a cluster, a push is deferred in the same way while 32 MiB of jobs are on their way. If there is no room for a minute, it fails
    /// with [`BufferExhausted`](ErrorKind::BufferExhausted) or [`Timeout`](ErrorKind::Timeout).
    ///
    /// # Errors
    ///
    /// The acknowledgement reports all errors. After these, no job was stored:
    ///
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) for an empty or oversized key, a reserved header, a negative time, or attempts out of range.
    ///   On a cluster, also for a delay that reaches the retention of the retry topic.
    /// - [`IllegalState`](ErrorKind::IllegalState) for a new key if the queue holds `queue.unique.max.keys` keys.
    /// - [`InvalidTopic`](ErrorKind::InvalidTopic) for a priority if the queue's name has more than 233 characters.
    /// - [`Serialization`](ErrorKind::Serialization) or [`RecordTooLarge`](ErrorKind::RecordTooLarge).
    /// - [`StorageFull`](ErrorKind::StorageFull), [`StoreFull`](ErrorKind::StoreFull), [`Closed`](ErrorKind::Closed), or
    ///   [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the queue was deleted.
    ///
    /// After [`Storage`](ErrorKind::Storage) or [`Io`](ErrorKind::Io), the job may be stored.
    pub fn push(self) -> PushAck {
        let JobBuilder { queue, record, priority, due_at, job_key: key, max_attempts } = self;
        let record = match record.and_then(|record| with_max_attempts(record, max_attempts)) {
            Ok(record) => record,
            Err(error) => return PushAck::new(Err(error)),
        };
        if record.key.is_some() {
            queue.producer.write_open_batches(); // an earlier `push_with_key` must not be overtaken
        }
        match queue.backend() {
            Backend::Local(engine) => {
                let tracker = match tracker_for_push(engine, queue.name()) {
                    Ok(tracker) => tracker,
                    Err(error) => return PushAck::new(Err(error)),
                };
                let job = new_job(&record, priority, due_at, key.as_ref());
                if engine.deferred_appends.unfinished(queue.name()).is_none() && !tracker.push_may_sync(&job) {
                    return PushAck::new(tracker.push(job));
                }
                let (count, added) =
                    (Arc::clone(&queue.deferred_pushes), usize::from(due_at.is_none() && priority == Priority::Normal));
                count.fetch_add(added, Ordering::Relaxed);
                let kind = job.kind;
                PushAck::from_append(engine.deferred_appends.defer(queue.name(), move || {
                    let pushed = tracker.push(NewJob { kind, ..new_job(&record, priority, due_at, key.as_ref()) });
                    count.fetch_sub(added, Ordering::Release);
                    pushed
                }))
            }
            Backend::Ipc(client) => {
                let request = |stamp| PushJob { queue: queue.shared_name(), record, priority, due_at, key, stamp };
                PushAck::from_reply(client.start_stamped(request))
            }
            #[cfg(feature = "kafka")]
            Backend::Cluster(cluster) => {
                let pushed = match priority {
                    Priority::High | Priority::Low => Err(unsupported("priorities")),
                    _ if key.is_some() => Err(unsupported("unique and replaceable jobs")),
                    _ if max_attempts.is_some() => Err(unsupported("the attempts of a single job")),
                    _ => cluster.push(record, due_at),
                };
                pushed.map_or_else(|error| PushAck::new(Err(error)), PushAck::from_reply)
            }
        }
    }
}

fn with_max_attempts(mut record: OwnedRecord, count: Option<i32>) -> Result<OwnedRecord> {
    let Some(count) = count else { return Ok(record) };
    if !(1..=i16::MAX.into()).contains(&count) {
        return Err(Error::illegal_argument(format!("cannot give a job {count} attempts: pass 1 to {}", i16::MAX)));
    }
    record.headers.insert(0, (ATTEMPTS_HEADER.to_owned(), Some(count.to_string().into_bytes())));
    Ok(record)
}

pub(super) fn new_job<'a>(
    record: &'a OwnedRecord,
    priority: Priority,
    due_at: Option<Timestamp>,
    key: Option<&'a (Vec<u8>, KeyMode)>,
) -> NewJob<'a> {
    let key = key.map(|(key, mode)| (key.as_slice(), *mode));
    NewJob { record: record.as_record(), priority, due_at, key, stamp: None, kind: WriteKind::of_new_data() }
}

/// Prints the options, but not the payload.
impl fmt::Debug for JobBuilder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobBuilder")
            .field("queue", &self.queue.name())
            .field("priority", &self.priority)
            .field("due_at", &self.due_at)
            .finish_non_exhaustive()
    }
}
