//! A record in a worker's hands.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use super::deliveries::Pool;
use super::end::{End, describe};
use crate::consumer::ConsumerRecord;
use crate::error::Result;
use crate::log::Records;
use crate::record::{Headers, Record};
use crate::share::{Acquired, Part, ShareAck, SharePartition, Verdict};
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// A record that one worker has, until it says what becomes of it. Nobody else gets it meanwhile.
///
/// Dropping it, also by `?`, a panic or a task that is cancelled, [fails](Delivery::fail) it, so that none is forgotten. It
/// belongs to the worker for `max.poll.interval.ms`, which [`renew`](Delivery::renew) begins anew.
#[derive(Debug)]
pub struct Delivery {
    pool: Arc<Pool>,
    share: Arc<SharePartition>,
    part: Part,
    count: i16,
    record: JobRecord,
    is_ended: bool,
}

/// A record that owns what it shows: the bytes stay where they are in the log.
#[derive(Clone)]
pub struct JobRecord {
    records: Records,
}

impl Delivery {
    pub(super) fn new(pool: &Arc<Pool>, acquired: Acquired) -> Self {
        let Acquired { share, records, part, count, .. } = acquired;
        Delivery { pool: Arc::clone(pool), share, part, count, record: JobRecord { records }, is_ended: false }
    }

    /// How often the record has been delivered, this time included.
    pub fn delivery_count(&self) -> i16 {
        self.count
    }

    /// Marks the job as done.
    pub fn accept(self) -> ShareAck {
        self.end(End::Accept)
    }

    /// The job failed. It is tried again after a while, which grows with each try, or put aside after the last one. `reason` is
    /// shown in descriptions and in the dead letter, of which it is at most 4 KiB. It includes the causes of an error, as
    /// described at [`End::from_error`], and survives a restart.
    pub fn fail(self, reason: impl fmt::Display) -> ShareAck {
        self.end(End::Fail(describe(&reason)))
    }

    /// The job is to come again after `delay`, and this was no try: for a service that is busy, say.
    pub fn postpone(self, delay: Duration) -> ShareAck {
        self.end(End::Postpone(delay))
    }

    /// The job can never be done. It is put aside at once.
    pub fn reject(self, reason: impl fmt::Display) -> ShareAck {
        self.end(End::Reject(describe(&reason)))
    }

    /// Has the time for the job begin anew.
    ///
    /// # Errors
    ///
    /// [`InvalidRecordState`](crate::ErrorKind::InvalidRecordState) if it was over: somebody else may have the record.
    pub fn renew(&self) -> Result<()> {
        self.share.renew(self.part, self.pool.lock())
    }

    /// Says what becomes of it.
    pub fn end(mut self, end: End) -> ShareAck {
        ShareAck::new(self.mark(end).and_then(|round| round.map(|round| self.share.write(&round)).transpose()))
    }

    /// The same, to be written with what the worker does next.
    pub(super) fn end_later(mut self, end: End) -> impl FnOnce() {
        let marked = self.mark(end);
        move || drop(ShareAck::new(marked.and_then(|round| round.map(|round| self.share.write(&round)).transpose())))
    }

    fn mark(&mut self, end: End) -> Result<Option<Arc<crate::share::Round>>> {
        self.is_ended = true;
        let verdict = match end {
            End::Accept => Verdict::Accept,
            End::Fail(reason) => Verdict::Fail(reason),
            End::Postpone(delay) => Verdict::Postpone(delay),
            End::Reject(reason) => Verdict::Reject(reason),
        };
        self.share.end_one(self.part, self.count, verdict)
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_ended {
            let reason = if std::thread::panicking() { "the worker panicked" } else { "the worker dropped it" };
            // Where the broker is closed it has been given back.
            if let Ok(Some(round)) = self.mark(End::Fail(reason.to_owned())) {
                let _ = self.share.write(&round);
            }
        }
        self.pool.note_end();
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
        self.records.iter().next() // there is one
    }

    /// Topic and partition.
    pub fn topic_partition(&self) -> &TopicPartition {
        self.records.partition()
    }

    /// The topic.
    pub fn topic(&self) -> &str {
        self.records.partition().topic()
    }

    /// Its number within the partition. With topic and partition it names the job, in every delivery.
    pub fn offset(&self) -> Offset {
        self.record().map_or(-1, |record| record.offset())
    }

    /// When it was sent, or for when it was scheduled: milliseconds since 1970.
    pub fn timestamp(&self) -> Timestamp {
        self.record().map_or(-1, |record| record.timestamp())
    }

    /// The key, if it has one.
    pub fn key(&self) -> Option<&[u8]> {
        self.record()?.key()
    }

    /// The value; empty if it has none.
    pub fn value(&self) -> &[u8] {
        self.record().and_then(|record| record.value()).unwrap_or_default()
    }

    /// The value as text, with a mark in the place of what is not UTF-8.
    pub fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(self.value())
    }

    /// Whether it has a value at all.
    pub fn has_value(&self) -> bool {
        self.record().is_some_and(|record| record.value().is_some())
    }

    /// The headers, in their order.
    pub fn headers(&self) -> Headers<'_> {
        self.record().map_or_else(Headers::default, |record| record.headers())
    }

    /// A copy that owns its bytes, such as [`ProducerRecord::forward`](crate::ProducerRecord::forward) takes.
    pub fn to_consumed(&self) -> ConsumedRecord {
        match self.record() {
            Some(record) => copy_of(self.topic_partition(), &record),
            None => ConsumedRecord::new(self.topic_partition().clone(), -1),
        }
    }
}

/// A copy of a record that owns its bytes.
pub(super) fn copy_of(partition: &TopicPartition, record: &Record<'_>) -> ConsumedRecord {
    ConsumerRecord::new(partition, *record).into()
}

/// Says where it is, not what is in it.
impl fmt::Debug for JobRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobRecord")
            .field("partition", &format_args!("{}", self.topic_partition()))
            .field("offset", &self.offset())
            .field("value_len", &self.value().len())
            .finish_non_exhaustive()
    }
}
