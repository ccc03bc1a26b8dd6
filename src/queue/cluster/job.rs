//! A job on a cluster, and the records that continue it: its copy in the queue, and its dead letter.
//!
//! A copy has the key, value, timestamp and headers of its original, and then two headers that handlers do not see: the job's
//! id, and the number of attempts that it has used. Both are ASCII text.

use uuid::Uuid;

use super::transport::FetchedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::Error;
use crate::jobs::{JobId, QueueTag};
use crate::share::{
    DEAD_LETTER_JOB_ID_HEADER, DEAD_LETTER_PREFIX, EMPTY_ORIGINAL_RECORD_HEADER, JobLocation, Priority,
};
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

const ID_HEADER: &str = "__retry.id";
const ATTEMPTS_HEADER: &str = "__retry.attempts";

/// The longest reason in a dead letter, in bytes.
const REASON_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Job {
    /// The record without the headers of a copy.
    pub(super) record: ConsumedRecord,
    pub(super) id: JobId,
    /// The attempts that have failed or were interrupted before this delivery.
    pub(super) used_attempts: i16,
    is_readable: bool,
}

/// Returns the id of the job that was first stored at this position.
pub(in crate::queue) fn job_id_of(partition: &TopicPartition, offset: Offset, timestamp: Timestamp) -> JobId {
    // librdkafka does not report a topic's id.
    let name_hash = crc32fast::hash(partition.topic().as_bytes());
    let queue = QueueTag::of(Uuid::from_fields(name_hash, 0, 0, &[0; 8]));
    JobId::at(queue, JobLocation { priority: Priority::Normal, partition: partition.partition(), offset }, timestamp)
}

/// Returns the error for a feature that Kafka cannot provide.
pub(in crate::queue) fn unsupported(feature: &str) -> Error {
    Error::illegal_state(format!(
        "a queue on a Kafka cluster does not support {feature}: use a queue of a local broker"
    ))
}

impl Job {
    pub(super) fn new(fetched: FetchedRecord) -> Self {
        let FetchedRecord { mut record, delivery_count, corruption } = fetched;
        let header = |name: &str| record.headers.iter().rfind(|(key, _)| key == name)?.1.as_deref();
        let id = header(ID_HEADER).and_then(JobId::parse);
        let id = id.unwrap_or_else(|| job_id_of(&record.partition, record.offset, record.timestamp));
        let attempts = header(ATTEMPTS_HEADER).and_then(|text| str::from_utf8(text).ok()?.parse::<i16>().ok());
        let used_attempts = attempts.unwrap_or(0).max(0).saturating_add(delivery_count.max(1) - 1);
        record.headers.retain(|(key, _)| key != ID_HEADER && key != ATTEMPTS_HEADER);
        Job { record, id, used_attempts, is_readable: corruption.is_none() }
    }

    /// Returns the record that puts the job back into its queue.
    pub(super) fn copy(&self, used_attempts: i16) -> ConsumedRecord {
        let mut copy = self.record.clone();
        let added = [(ID_HEADER, self.id.to_string()), (ATTEMPTS_HEADER, used_attempts.to_string())];
        copy.headers.extend(added.map(|(name, value)| (name.to_owned(), Some(value.into_bytes()))));
        copy
    }

    /// Returns the job's dead letter, with the headers that a local broker writes.
    pub(super) fn dead_letter(&self, used_attempts: i16, reason: &str) -> ConsumedRecord {
        let mut letter = ConsumedRecord { timestamp: SystemClock.now(), ..self.record.clone() };
        let is_empty = self.is_readable && letter.key.is_none() && letter.value.is_none();
        let reason_len = (0..=REASON_BYTES_MAX.min(reason.len())).rfind(|len| reason.is_char_boundary(*len));
        let origin = [
            ("topic", self.record.partition.topic().to_owned()),
            ("partition", self.record.partition.partition().to_string()),
            ("offset", self.record.offset.to_string()),
            ("group", self.record.partition.topic().to_owned()),
            ("delivery.count", used_attempts.to_string()),
            ("message", reason.get(..reason_len.unwrap_or(0)).unwrap_or_default().to_owned()),
            ("timestamp", self.record.timestamp.to_string()),
        ];
        let added = origin.into_iter().map(|(name, value)| (format!("{DEAD_LETTER_PREFIX}errors.{name}"), value));
        let added = added.chain(self.is_readable.then(|| (DEAD_LETTER_JOB_ID_HEADER.to_owned(), self.id.to_string())));
        let added = added.chain(is_empty.then(|| (EMPTY_ORIGINAL_RECORD_HEADER.to_owned(), "true".to_owned())));
        letter.headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
        letter.headers.extend(added.map(|(name, value)| (name, Some(value.into_bytes()))));
        letter
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::DeadLetter;

    fn fetch(record: ConsumedRecord, offset: Offset, delivery_count: i16) -> Job {
        Job::new(FetchedRecord { record: ConsumedRecord { offset, ..record }, delivery_count, corruption: None })
    }

    fn record_with_header(name: &str, value: &[u8]) -> ConsumedRecord {
        let headers = vec![(name.to_owned(), Some(value.to_vec()))];
        ConsumedRecord { headers, timestamp: 5, ..ConsumedRecord::new(TopicPartition::new("mails", 0), 0) }
    }

    #[test]
    fn copy_keeps_the_id_and_adds_interrupted_deliveries_to_its_attempts() {
        let original = fetch(record_with_header("trace", b"1"), 7, 1);
        let copy = fetch(original.copy(2), 90, 3);
        assert_eq!((original.used_attempts, copy.used_attempts), (0, 4));
        assert_eq!((copy.id, &copy.record.headers), (original.id, &original.record.headers));
    }

    #[test]
    fn invalid_attempts_header_counts_as_zero_and_a_large_one_saturates() {
        for (text, expected) in [(&b"-3"[..], 1), (b"\xff", 1), (b"", 1), (b"99999", 1), (b"32767", i16::MAX)] {
            assert_eq!(fetch(record_with_header(ATTEMPTS_HEADER, text), 0, 2).used_attempts, expected);
        }
    }

    #[test]
    fn dead_letter_parses_like_a_local_one() {
        let job = fetch(record_with_header("__dlq.errors.message", b"older"), 7, 1);
        let letter = DeadLetter::new(job.dead_letter(3, &"€".repeat(2000))).unwrap();
        assert_eq!((letter.offset, letter.timestamp, letter.delivery_count), (7, 5, 3));
        assert_eq!((letter.job_id(), letter.message), (Some(job.id), "€".repeat(1365)));
    }
}
