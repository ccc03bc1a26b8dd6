//! The record of a job.

use std::fmt;

use super::builder::TRACEPARENT_HEADER;
use super::dead_letters::DeadLetter;
use crate::consumer::ConsumerRecord;
use crate::error::Result;
use crate::jobs::application_headers;
use crate::log::Records;
use crate::record::{Headers, Record};
use crate::schedule::encoding_error;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// The record of a job. It keeps the log's bytes alive without copying them.
#[derive(Clone)]
pub struct JobRecord {
    records: Records,
}

impl JobRecord {
    pub(super) fn new(records: Records) -> Self {
        JobRecord { records }
    }

    /// Encodes a record that has come from another process.
    pub(super) fn from_consumed(record: &ConsumedRecord) -> Result<Self> {
        let records =
            Records::from_consumed(&record.partition, std::slice::from_ref(record), record.offset.saturating_add(1));
        records.map(JobRecord::new).map_err(|malformed| encoding_error(&malformed, 0))
    }

    pub(super) fn record(&self) -> Option<Record<'_>> {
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

    /// Returns the record's offset. Unlike the job's [id](super::Delivery::id), it changes with a redrive.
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

    /// Returns the headers with which the job was pushed, in order.
    pub fn headers(&self) -> Headers<'_> {
        self.record().map_or_else(Headers::default, |record| application_headers(record.headers()))
    }

    /// Returns the W3C trace context in the header `traceparent`, if the job was pushed with one.
    pub fn traceparent(&self) -> Option<&str> {
        str::from_utf8(self.headers().get(TRACEPARENT_HEADER)?.value()?).ok()
    }

    /// Returns the job as a [dead letter](crate::manual::queue#dead-letters), for a worker of the queue `dlq.<queue>`. The letter
    /// has the original job's id and the reason of its last failure. Returns `None` for any other job.
    pub fn dead_letter(&self) -> Option<DeadLetter> {
        let mut letter = self.to_stored();
        crate::share::restore_letter_headers(&mut letter.headers);
        DeadLetter::new(letter)
    }

    /// Returns an owned copy of the record, for example for
    /// [`ProducerRecord::forward`](crate::ProducerRecord::forward).
    pub fn to_consumed(&self) -> ConsumedRecord {
        ConsumedRecord { headers: owned_headers(self.headers()), ..self.to_stored() }
    }

    /// Returns an owned copy of the record as it is stored, which includes the queue's own headers.
    pub(super) fn to_stored(&self) -> ConsumedRecord {
        match self.record() {
            Some(record) => to_consumed_record(self.topic_partition(), &record),
            None => ConsumedRecord::new(self.topic_partition().clone(), -1),
        }
    }
}

/// Copies a record into an owned [`ConsumedRecord`].
pub(crate) fn to_consumed_record(partition: &TopicPartition, record: &Record<'_>) -> ConsumedRecord {
    ConsumerRecord::new(partition, *record).into()
}

pub(crate) fn owned_headers(headers: Headers<'_>) -> Vec<(String, Option<Vec<u8>>)> {
    headers.map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec))).collect()
}

/// Returns the total length of a record's key, value and headers.
pub(crate) fn content_bytes(record: &ConsumedRecord) -> usize {
    let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + len(value));
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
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
