//! A record that a worker has acquired.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use super::deliveries::WorkerPool;
use super::end::{End, failure_reason};
use crate::consumer::ConsumerRecord;
use crate::error::Result;
use crate::log::Records;
use crate::record::{Headers, Record};
use crate::share::{
    AckAction, AcquiredRecords, BatchedStateWrite, DeferredWakeups, DeliveryRange, ShareAck, SharePartition,
};
use crate::sync::Arc;
use crate::topic::PendingWrite;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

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
    is_outcome_submitted: bool,
}

/// The record of a job. It keeps the log's bytes alive without copying them.
#[derive(Clone)]
pub struct JobRecord {
    records: Records,
}

impl Delivery {
    pub(super) fn new(pool: &Arc<WorkerPool>, acquired: AcquiredRecords) -> Self {
        let AcquiredRecords { share_partition, records, range, delivery_count, .. } = acquired;
        Delivery {
            pool: Arc::clone(pool),
            share_partition,
            range,
            delivery_count,
            record: JobRecord { records },
            is_outcome_submitted: false,
        }
    }

    /// Returns how often the record has been delivered, including this delivery.
    pub fn delivery_count(&self) -> i16 {
        self.delivery_count
    }

    /// Marks the job as done.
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
        self.share_partition.renew_lock(self.range, self.pool.lock_duration())
    }

    /// Acknowledges the job with the given outcome.
    pub fn end(mut self, end: End) -> ShareAck {
        ShareAck::new(self.submit_and_write_outcome(end))
    }

    fn submit_and_write_outcome(&mut self, end: End) -> Result<Option<PendingWrite>> {
        let mut wakeups = DeferredWakeups::default();
        self.submit_outcome(end, &mut wakeups)?.map(|round| self.write_outcome(&round, &mut wakeups)).transpose()
    }

    /// Ends the job in memory. The outcome takes effect once the caller has passed the result to `write_outcome`.
    pub(super) fn submit_outcome(
        &mut self,
        end: End,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<Arc<BatchedStateWrite>>> {
        self.is_outcome_submitted = true;
        let action = match end {
            End::Accept => AckAction::Accept,
            End::Fail(reason) => AckAction::Fail(reason),
            End::Postpone(delay) => AckAction::Postpone(delay),
            End::Reject(reason) => AckAction::Reject(reason),
        };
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
        self.record.records = acquired.records;
        self.is_outcome_submitted = false;
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_outcome_submitted {
            let reason = if std::thread::panicking() { "the worker panicked" } else { "the worker dropped it" };
            // If the broker is closed, it has already released the record.
            let _ = self.submit_and_write_outcome(End::Fail(reason.to_owned()));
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

impl JobRecord {
    fn record(&self) -> Option<Record<'_>> {
        self.records.iter().next() // there is exactly one
    }

    /// Returns the record's topic and partition.
    pub fn topic_partition(&self) -> &TopicPartition {
        self.records.partition()
    }

    /// Returns the record's topic.
    pub fn topic(&self) -> &str {
        self.records.partition().topic()
    }

    /// Returns the record's offset. Together with the topic and partition, it identifies the job across deliveries.
    pub fn offset(&self) -> Offset {
        self.record().map_or(-1, |record| record.offset())
    }

    /// Returns when the job was sent, or the time for which it was scheduled, in milliseconds since the Unix epoch.
    pub fn timestamp(&self) -> Timestamp {
        self.record().map_or(-1, |record| record.timestamp())
    }

    /// Returns the key, or `None` if the record has none.
    pub fn key(&self) -> Option<&[u8]> {
        self.record()?.key()
    }

    /// Returns the value, or an empty slice if the value is null.
    pub fn value(&self) -> &[u8] {
        self.record().and_then(|record| record.value()).unwrap_or_default()
    }

    /// Returns the value as text. Invalid UTF-8 is replaced with U+FFFD.
    pub fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(self.value())
    }

    /// Returns whether the value is not null.
    pub fn has_value(&self) -> bool {
        self.record().is_some_and(|record| record.value().is_some())
    }

    /// Returns the headers in order.
    pub fn headers(&self) -> Headers<'_> {
        self.record().map_or_else(Headers::default, |record| record.headers())
    }

    /// Returns an owned copy of the record, for example for
    /// [`ProducerRecord::forward`](crate::ProducerRecord::forward).
    pub fn to_consumed(&self) -> ConsumedRecord {
        match self.record() {
            Some(record) => to_consumed_record(self.topic_partition(), &record),
            None => ConsumedRecord::new(self.topic_partition().clone(), -1),
        }
    }
}

/// Copies a record into an owned [`ConsumedRecord`].
pub(super) fn to_consumed_record(partition: &TopicPartition, record: &Record<'_>) -> ConsumedRecord {
    ConsumerRecord::new(partition, *record).into()
}

/// Prints the record's position and size, but not its content.
impl fmt::Debug for JobRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobRecord")
            .field("partition", &format_args!("{}", self.topic_partition()))
            .field("offset", &self.offset())
            .field("value_len", &self.value().len())
            .finish_non_exhaustive()
    }
}
