//! A record that a worker has acquired.

use std::fmt;
use std::ops::Deref;
use std::time::{Duration, Instant};

use super::deliveries::WorkerPool;
use super::end::{End, IntoEnd, failure_reason};
use super::job_record::JobRecord;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::jobs::{JobId, Tracker};
use crate::share::{
    AckAction, AcquiredRecords, BatchedStateWrite, DeferredWakeups, DeliveryRange, DeliveryStanding, JobLocation,
    Priority, ShareAck, SharePartition,
};
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::topic::PendingWrite;
use crate::wait::{CompletionFuture, Waiters};

/// The maximum length of a job's progress, in bytes.
const MAX_PROGRESS_BYTES: usize = 256;

/// A record that a worker has acquired. No other worker receives it until the worker acknowledges it or its lock
/// expires.
///
/// Dropping a delivery without acknowledging it [fails](Delivery::fail) the record, so that it is retried. That
/// includes an early return with `?`, a panic and a cancelled task. The lock lasts for `max.poll.interval.ms`, and
/// [`renew`](Delivery::renew) restarts it.
#[derive(Debug)]
pub struct Delivery {
    pool: Arc<WorkerPool>,
    share_partition: Arc<SharePartition>,
    range: DeliveryRange,
    delivery_count: i16,
    record: JobRecord,
    /// When the time limit ends, in microseconds since the broker was opened. Only `renew` changes it.
    deadline: AtomicU64,
    reports: Mutex<HandlerReports>,
    is_outcome_submitted: bool,
    /// Whether dropping the delivery releases the record without using an attempt, instead of failing it.
    is_released_on_drop: bool,
}

/// What the handler has reported during one delivery.
#[derive(Debug, Default)]
struct HandlerReports {
    result: Option<Vec<u8>>,
    has_progress: bool,
}

impl Delivery {
    pub(super) fn new(pool: &Arc<WorkerPool>, acquired: AcquiredRecords) -> Self {
        let AcquiredRecords { share_partition, records, range, delivery_count, lock_expiry, .. } = acquired;
        Delivery {
            pool: Arc::clone(pool),
            share_partition,
            range,
            delivery_count,
            record: JobRecord::new(records),
            deadline: AtomicU64::new(lock_expiry),
            reports: Mutex::default(),
            is_outcome_submitted: false,
            is_released_on_drop: false,
        }
    }

    /// Returns the job's id, which is the same in every delivery.
    ///
    /// A record of a share group that is not a queue has an id too, but there is no status for it.
    pub fn id(&self) -> JobId {
        let (topic_id, location) = match self.share_partition.queue_location(self.range.first) {
            Some((queue, location)) => (queue.topic_id(), location),
            None => {
                let partition = self.topic_partition().partition();
                (
                    self.share_partition.topic_id(),
                    JobLocation { priority: Priority::Normal, partition, offset: self.range.first },
                )
            }
        };
        JobId::of_record_if_any(topic_id, location, self.record.record().as_ref())
    }

    /// Returns the job's priority.
    pub fn priority(&self) -> Priority {
        self.share_partition
            .queue_location(self.range.first)
            .map_or(Priority::Normal, |(_, location)| location.priority)
    }

    /// Creates the `tracing` span of this delivery. It is called `job`, has the level `INFO`, and has the fields `queue`,
    /// `job.id`, `attempt` and `traceparent`.
    ///
    /// [`work`](super::Queue::work) and [`work_async`](super::Queue::work_async) run each handler in such a span.
    pub fn span(&self) -> tracing::Span {
        let (queue, attempt) = (self.pool.group_name(), self.delivery_count);
        tracing::info_span!("job", queue, job.id = %self.id(), attempt, traceparent = self.traceparent())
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
        if MAX_PROGRESS_BYTES < text.len() {
            let reason =
                format!("the progress of a job has {} bytes, but the limit is {MAX_PROGRESS_BYTES}", text.len());
            return Err(Error::illegal_argument(reason));
        }
        self.tracker()?.0.set_progress(self.id(), self.range.delivery_id, text);
        self.reports.lock().has_progress = true;
        Ok(())
    }

    /// Sets the result that the job's [status](super::Queue::status) shows if this attempt succeeds. It is durable before the
    /// job counts as done, and is kept for [`outcome_retention`](super::QueueConfig::outcome_retention).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if it is larger than `queue.result.max.bytes`, and
    /// [`IllegalState`](ErrorKind::IllegalState) if the record is not a job of a queue.
    pub fn set_result(&self, result: impl Into<Vec<u8>>) -> Result<()> {
        let (result, limit) = (result.into(), self.tracker()?.0.limits().max_result_bytes);
        if limit < result.len() {
            let reason =
                format!("the result of a job has {} bytes, but queue.result.max.bytes is {limit}", result.len());
            return Err(Error::illegal_argument(reason));
        }
        self.reports.lock().result = Some(result);
        Ok(())
    }

    fn tracker(&self) -> Result<(Arc<Tracker>, JobLocation)> {
        let found = self.share_partition.queue_location(self.range.first);
        let found =
            found.and_then(|(queue, location)| Some((self.pool.engine.jobs.tracker_of_controls(queue)?, location)));
        found.ok_or_else(|| {
            Error::illegal_state(format!("{} is not the topic of a queue, or that queue was deleted", self.topic()))
        })
    }

    /// Returns how often the record has been delivered, including this delivery.
    pub fn delivery_count(&self) -> i16 {
        self.delivery_count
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
    /// `reason` is shown in descriptions and in the dead letter, truncated to 4 KiB. It includes the causes of an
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

    /// Renews the job's lock, so that the worker has the full timeout again.
    ///
    /// # Errors
    ///
    /// [`InvalidRecordState`](crate::ErrorKind::InvalidRecordState) if the lock has already expired. Another worker may
    /// have acquired the record.
    pub fn renew(&self) -> Result<()> {
        let deadline = self.share_partition.renew_lock(self.range, self.pool.lock_duration())?;
        self.deadline.store(deadline, Ordering::Relaxed);
        Ok(())
    }

    /// Acknowledges the job with an [`End`], or with the `Result` of its work. It can block like [`accept`](Delivery::accept).
    pub fn end(mut self, end: impl IntoEnd) -> ShareAck {
        let (action, stored) = self.prepare_end(end.into_end());
        ShareAck::new(stored.and(self.submit_and_write_outcome(action)))
    }

    /// Acknowledges the job like [`end`](Delivery::end) and waits until that is durable, without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`ShareAck::wait`].
    pub async fn end_async(self, end: impl IntoEnd) -> Result<()> {
        let (end, has_threads) = (end.into_end(), self.pool.engine.linger_timer.has_thread());
        let ack = self.submit_async(end).await;
        if has_threads { ack.await } else { ack.wait() } // in a simulation, no other thread would sync
    }

    /// Ends the job without blocking the task on an fsync.
    pub(super) async fn submit_async(mut self, end: End) -> ShareAck {
        let engine = Arc::clone(&self.pool.engine);
        let success = self.success_to_record(&end);
        // On a full disk, a write of the group's state can prune that state. Creating the store syncs too.
        if !engine.linger_timer.has_thread()
            || engine.topics.disk_space_reserve().is_disk_full()
            || success.as_ref().is_some_and(|(tracker, _)| tracker.lacks_store())
        {
            return engine.offload.run(move || self.end(end)).await;
        }
        let stored = match success.map(|(tracker, location)| self.record_success(&tracker, location)) {
            Some(Ok(write)) => CompletionFuture::new(write).await,
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        let action = self.finish_attempt(end, &stored);
        ShareAck::new(stored.and(self.submit_and_write_outcome(action)))
    }

    /// Stores what must be durable before the job is acknowledged. If that fails, so does the job, and the error is returned.
    pub(super) fn prepare_end(&mut self, end: End) -> (AckAction, Result<()>) {
        let stored = match self.success_to_record(&end) {
            Some((tracker, location)) => self.record_success(&tracker, location).and_then(|write| write.wait()),
            None => Ok(()),
        };
        (self.finish_attempt(end, &stored), stored)
    }

    /// Returns the job's tracker if `end` is a success that it must store, and no later attempt has taken over the job.
    fn success_to_record(&mut self, end: &End) -> Option<(Arc<Tracker>, JobLocation)> {
        let has_result = self.reports.get_mut().result.is_some();
        let (queue, _) = self.share_partition.queue_location(self.range.first)?;
        if !matches!(end, End::Accept) || !has_result && !queue.reports_finished() {
            return None;
        }
        let found =
            self.tracker().ok().filter(|(tracker, location)| has_result || tracker.must_record_success(*location));
        found.filter(|_| self.share_partition.can_accept(self.range, self.delivery_count))
    }

    fn record_success(&mut self, tracker: &Tracker, location: JobLocation) -> Result<PendingWrite> {
        let result = self.reports.get_mut().result.take();
        tracker.record_success(self.id(), location, result.as_deref())
    }

    /// Converts the end of the handler to an acknowledgement, and logs a failure.
    fn finish_attempt(&mut self, end: End, stored: &Result<()>) -> AckAction {
        self.clear_reports();
        let action = match (end, stored) {
            (_, Err(error)) => AckAction::Fail(format!("the job succeeded, but its outcome cannot be stored: {error}")),
            (End::Accept, _) => AckAction::Accept,
            (End::Fail(reason), _) => AckAction::Fail(reason),
            (End::Postpone(delay), _) => AckAction::Postpone(delay),
            (End::Reject(reason), _) => AckAction::Reject(reason),
        };
        if let AckAction::Fail(reason) | AckAction::Reject(reason) = &action
            && self.pool.engine.check_open().is_ok()
            && self.standing() != DeliveryStanding::CancelRequested
        {
            let (queue, attempt) = (self.pool.group_name(), self.delivery_count);
            tracing::warn!(queue, job.id = %self.id(), attempt, reason = reason.as_str(), "a job has failed");
        }
        action
    }

    fn clear_reports(&mut self) {
        if std::mem::take(self.reports.get_mut()).has_progress
            && self.pool.engine.check_not_forked().is_ok()
            && let Ok((tracker, _)) = self.tracker()
        {
            tracker.clear_progress(self.id(), self.range.delivery_id);
        }
    }

    fn submit_and_write_outcome(&mut self, action: AckAction) -> Result<Option<PendingWrite>> {
        let mut wakeups = DeferredWakeups::default();
        self.submit_outcome(action, &mut wakeups)?.map(|round| self.write_outcome(&round, &mut wakeups)).transpose()
    }

    /// Ends the job in memory. The outcome takes effect once the caller has passed the result to `write_outcome`.
    pub(super) fn submit_outcome(
        &mut self,
        action: AckAction,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<Arc<BatchedStateWrite>>> {
        self.is_outcome_submitted = true;
        self.share_partition.end_single_delivery(self.range, self.delivery_count, action, wakeups)
    }

    pub(super) fn write_outcome(
        &self,
        round: &BatchedStateWrite,
        wakeups: &mut DeferredWakeups,
    ) -> Result<PendingWrite> {
        self.share_partition.write_state_changes_deferring(round, wakeups)
    }

    pub(super) fn is_outcome_submitted(&self) -> bool {
        self.is_outcome_submitted
    }

    /// Turns this ended delivery into the worker's next one. The pool keeps counting it as one active delivery.
    pub(super) fn replace_record(&mut self, acquired: AcquiredRecords) {
        self.share_partition = acquired.share_partition;
        self.range = acquired.range;
        self.delivery_count = acquired.delivery_count;
        self.record = JobRecord::new(acquired.records);
        *self.deadline.get_mut() = acquired.lock_expiry;
        self.is_outcome_submitted = false;
    }

    /// Makes a drop release the record without using an attempt. The job is not at fault if its task is dropped.
    pub(super) fn release_on_drop(&mut self) {
        self.is_released_on_drop = true;
    }

    pub(super) fn pool(&self) -> &WorkerPool {
        &self.pool
    }

    pub(super) fn deadline(&self) -> Instant {
        self.share_partition.to_instant(self.deadline.load(Ordering::Relaxed))
    }

    pub(super) fn standing(&self) -> DeliveryStanding {
        self.share_partition.standing_of(self.range)
    }

    pub(super) fn watchers(&self) -> &Waiters {
        self.share_partition.delivery_watchers()
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_outcome_submitted {
            let action = if self.is_released_on_drop {
                self.clear_reports();
                AckAction::ReleaseUncounted
            } else {
                let reason = if std::thread::panicking() { "the worker panicked" } else { "the worker dropped it" };
                self.finish_attempt(End::Fail(reason.to_owned()), &Ok(()))
            };
            let _ = self.submit_and_write_outcome(action); // if the broker is closed, it has already released the record
        }
        self.pool.on_delivery_ended();
    }
}

impl Deref for Delivery {
    type Target = JobRecord;

    fn deref(&self) -> &JobRecord {
        &self.record
    }
}
