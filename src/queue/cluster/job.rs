//! A job on a cluster, and the records that continue it: its copies and its dead letter.
//!
//! A copy has the key, value and headers of its job, and further headers that handlers do not see. Their values are ASCII text.

use uuid::Uuid;

use super::retry_topic::RetryTopic;
use super::topics::QueueTopics;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::clock::{Clock, SystemClock};
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{JobId, QueueTag};
use crate::queue::content_bytes;
use crate::schedule::ScheduledId;
use crate::share::attempts::DeliveryCount;
use crate::share::{
    DEAD_LETTER_JOB_ID_HEADER, DEAD_LETTER_PREFIX, EMPTY_ORIGINAL_RECORD_HEADER, INNER_LETTER_PREFIX, JobLocation,
    Priority, nest_letter_headers,
};
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

const ID_HEADER: &str = "__retry.id";
/// The number of attempts that the job has used. A scheduled job that has never run lacks this header.
const ATTEMPTS_HEADER: &str = "__retry.attempts";
/// The number of further deliveries, which crashes have interrupted without using an attempt. It is omitted if that is 0.
const EXEMPT_HEADER: &str = "__retry.exempt";
const DUE_HEADER: &str = "__retry.due";
/// The timestamp of the job. That of a record in the retry topic is the start of its stay.
const TIMESTAMP_HEADER: &str = "__retry.timestamp";
const PROBE_HEADER: &str = "__retry.probe";

/// The longest reason in a dead letter, in bytes, and in one that had no room for its job.
const REASON_BYTES_MAX: usize = 4096;
const SHORT_REASON_BYTES_MAX: usize = 512;

/// An upper bound for what a batch and the headers of a copy add to a job, in bytes.
const COPY_OVERHEAD_BYTES: usize = 256;

/// An unfinished job, independent of where it is stored.
#[derive(Clone, Debug)]
pub(crate) struct PortableJob {
    /// The record as a handler sees it.
    pub(crate) record: ConsumedRecord,
    pub(crate) id: JobId,
    /// `None` if the job was never delivered.
    pub(crate) deliveries: Option<DeliveryCount>,
    pub(crate) due_at: Option<Timestamp>,
}

pub(super) fn tag_of(queue: &str) -> QueueTag {
    QueueTag::of(Uuid::from_fields(crc32fast::hash(queue.as_bytes()), 0, 0, &[0; 8]))
}

/// Returns the id of the job that was first stored at this position.
pub(crate) fn job_id_of(partition: &TopicPartition, offset: Offset, timestamp: Timestamp) -> JobId {
    let location = JobLocation { priority: Priority::Normal, partition: partition.partition(), offset };
    JobId::at(tag_of(partition.topic()), location, timestamp)
}

pub(in crate::queue) fn scheduled_job_id_of(queue: &str, id: ScheduledId) -> JobId {
    JobId::scheduled(tag_of(queue), id)
}

/// Returns the error for a feature that Kafka cannot provide.
pub(in crate::queue) fn unsupported(feature: &str) -> Error {
    Error::illegal_state(format!(
        "a queue on a Kafka cluster does not support {feature}: use a queue of a local broker"
    ))
}

/// Returns the id and the record of a new job that is due at `at`.
pub(crate) fn delayed_record(
    retry: &Arc<RetryTopic>,
    max_job_bytes: usize,
    job: &ProducerRecord<'_>,
    at: Timestamp,
) -> Result<(ScheduledId, OwnedRecord)> {
    if at < 0 {
        return Err(Error::illegal_argument(format!("cannot schedule a job for the negative time {at}")));
    }
    retry.check_delay(at)?;
    let topics = &retry.queue().topics;
    // The id is needed before the record has an offset, so it gets 48 random bits instead.
    let [slot, a, b, c, d, e, ..] = Uuid::new_v4().into_bytes();
    let scheduled = ScheduledId::new(at, slot.into(), Offset::from_be_bytes([0, 0, 0, a, b, c, d, e]));
    let OwnedRecord { key, value, headers, .. } = OwnedRecord::from(job);
    let partition = TopicPartition::new(Arc::clone(&topics.jobs), 0);
    let record = ConsumedRecord { partition, offset: 0, timestamp: at, key, value, headers };
    let job =
        PortableJob { record, id: scheduled_job_id_of(&topics.jobs, scheduled), deliveries: None, due_at: Some(at) };
    if max_job_bytes < job.size() {
        return Err(Error::new(ErrorKind::RecordTooLarge { size: job.size(), limit: max_job_bytes }));
    }
    Ok((scheduled, retry.copy(&job, None, at)))
}

/// Returns a record that is no job. The upgrade uses it to test a partition.
pub(super) fn probe_record(topic: &str, partition: i32) -> OwnedRecord {
    OwnedRecord::from(&ProducerRecord::new(topic, "").partition(partition).header(PROBE_HEADER, Some("")))
}

pub(super) fn is_probe(record: &ConsumedRecord) -> bool {
    matches!(&record.headers[..], [(name, _)] if name == PROBE_HEADER)
        && record.value.as_ref().is_none_or(Vec::is_empty)
}

/// Returns whether the queue reserves this header.
pub(crate) fn is_retry_header(name: &str) -> bool {
    [ID_HEADER, ATTEMPTS_HEADER, EXEMPT_HEADER, DUE_HEADER, TIMESTAMP_HEADER, PROBE_HEADER].contains(&name)
}

fn add_header(record: &mut OwnedRecord, name: impl Into<String>, value: impl ToString) {
    record.headers.push((name.into(), Some(value.to_string().into_bytes())));
}

impl PortableJob {
    /// Decodes a record of the queue's topic or of its retry topic. Any producer can write to them, so invalid headers are ignored.
    pub(super) fn decode(topics: &QueueTopics, mut record: ConsumedRecord) -> Self {
        let header = |name: &str| record.headers.iter().rfind(|(key, _)| key == name)?.1.as_deref();
        let number = |name: &str| str::from_utf8(header(name)?).ok()?.parse::<i64>().ok();
        let id = header(ID_HEADER).and_then(JobId::parse);
        let id = id.unwrap_or_else(|| job_id_of(&record.partition, record.offset, record.timestamp));
        let count = |name: &str| i16::try_from(number(name)?.max(0)).ok();
        let exempt = count(EXEMPT_HEADER).unwrap_or(0);
        let deliveries =
            count(ATTEMPTS_HEADER).map(|attempts| DeliveryCount { total: attempts.saturating_add(exempt), exempt });
        let due_at = number(DUE_HEADER).filter(|_| topics.is_retry(&record.partition));
        if due_at.is_some() {
            let (partition, offset) =
                id.first_location().map_or((0, record.offset), |first| (first.partition, first.offset));
            record.timestamp = number(TIMESTAMP_HEADER).unwrap_or(record.timestamp).max(-1);
            (record.partition, record.offset) = (TopicPartition::new(Arc::clone(&topics.jobs), partition), offset);
        }
        record.headers.retain(|(name, _)| !is_retry_header(name));
        PortableJob { record, id, deliveries, due_at }
    }

    /// Returns an upper bound for the size of the key, the value and the headers, in bytes.
    pub(crate) fn size(&self) -> usize {
        content_bytes(&self.record) + 10 * self.record.headers.len()
    }

    /// Returns whether the job has not entered the queue yet, unlike one that waits for a retry.
    pub(super) fn is_scheduled_after(&self, now: Timestamp) -> bool {
        self.deliveries.is_none() && Some(now) < self.due_at
    }

    fn with_id(&self, topic: &str, deliveries: Option<DeliveryCount>) -> OwnedRecord {
        let mut record = OwnedRecord::from(&ProducerRecord::forward(topic, &self.record));
        record.headers.retain(|(name, _)| !is_retry_header(name));
        add_header(&mut record, ID_HEADER, self.id);
        if let Some(count) = deliveries {
            add_header(&mut record, ATTEMPTS_HEADER, count.attempts());
            if 0 < count.exempt {
                add_header(&mut record, EXEMPT_HEADER, count.exempt);
            }
        }
        record
    }

    /// Returns the content of the record that continues the job at `due_at`. [`RetryTopic::copy`] adds its partition and its time.
    pub(super) fn copy(
        &self,
        topics: &QueueTopics,
        deliveries: Option<DeliveryCount>,
        due_at: Timestamp,
    ) -> OwnedRecord {
        let mut copy = self.with_id(&topics.retry, deliveries);
        add_header(&mut copy, DUE_HEADER, due_at);
        add_header(&mut copy, TIMESTAMP_HEADER, self.record.timestamp);
        copy
    }

    /// Returns the record that brings a migrated or redriven job into a queue whose topic has the settings `config`.
    pub(super) fn arrival(&self, retry: &Arc<RetryTopic>, config: &TopicConfig) -> OwnedRecord {
        let now = SystemClock.now();
        // A retention counts from the record's timestamp, which only a copy can keep elsewhere.
        let age = now.saturating_sub(self.record.timestamp).max(0).unsigned_abs().into();
        let would_expire = config.get_retention().is_some_and(|retention| retention.as_millis() / 2 < age);
        let fits = self.size() + COPY_OVERHEAD_BYTES <= config.get_max_message_bytes() && 0 <= self.record.timestamp;
        match self.due_at {
            None if fits && !would_expire => self.with_id(&retry.queue().topics.jobs, self.deliveries),
            due_at => retry.copy(self, self.deliveries, due_at.unwrap_or(self.record.timestamp.min(now))),
        }
    }

    /// Returns the job's dead letter, with the headers that a local broker writes.
    pub(super) fn dead_letter(&self, queue: &str, topic: &str, deliveries: i16, reason: &str) -> OwnedRecord {
        let mut letter = dead_letter_of(&self.record, queue, topic, deliveries, reason);
        add_header(&mut letter, DEAD_LETTER_JOB_ID_HEADER, self.id);
        if letter.key.is_none() && letter.value.is_none() {
            add_header(&mut letter, EMPTY_ORIGINAL_RECORD_HEADER, true);
        }
        letter
    }
}

/// Returns the dead letter that has only the position of `record`, which has no content.
pub(super) fn dead_letter_without_job(
    record: &ConsumedRecord,
    id: Option<JobId>,
    queue: &str,
    topic: &str,
    deliveries: i16,
    reason: &str,
) -> OwnedRecord {
    let reason = crate::share::shorten_failure_reason(reason, SHORT_REASON_BYTES_MAX);
    let mut letter = dead_letter_of(record, queue, topic, deliveries, &reason);
    id.into_iter().for_each(|id| add_header(&mut letter, DEAD_LETTER_JOB_ID_HEADER, id));
    letter
}

pub(super) fn dead_letter_of(
    record: &ConsumedRecord,
    queue: &str,
    topic: &str,
    deliveries: i16,
    reason: &str,
) -> OwnedRecord {
    let mut letter = OwnedRecord { timestamp: None, ..OwnedRecord::from(&ProducerRecord::forward(topic, record)) };
    let reason = crate::share::shorten_failure_reason(reason, REASON_BYTES_MAX);
    nest_letter_headers(&mut letter.headers, None);
    letter.headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX) || name.starts_with(INNER_LETTER_PREFIX));
    letter.headers.extend(origin_headers(record, queue, deliveries.into(), &reason));
    letter
}

/// Returns the headers of a dead letter that say where `record` came from, and why it failed.
pub(crate) fn origin_headers(
    record: &ConsumedRecord,
    group: &str,
    deliveries: i64,
    reason: &str,
) -> [(String, Option<Vec<u8>>); 7] {
    let origin = [
        ("topic", record.partition.topic().to_owned()),
        ("partition", record.partition.partition().to_string()),
        ("offset", record.offset.to_string()),
        ("group", group.to_owned()),
        ("delivery.count", deliveries.to_string()),
        ("message", reason.to_owned()),
        ("timestamp", record.timestamp.to_string()),
    ];
    origin.map(|(name, value)| (format!("{DEAD_LETTER_PREFIX}errors.{name}"), Some(value.into_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::DeadLetter;

    fn stored(OwnedRecord { topic, partition, timestamp, key, value, headers, .. }: OwnedRecord) -> ConsumedRecord {
        let partition = TopicPartition::new(topic, partition.unwrap_or(0));
        ConsumedRecord { partition, offset: 90, timestamp: timestamp.unwrap_or(0), key, value, headers }
    }

    fn job_with_header(name: &str, value: &[u8]) -> PortableJob {
        let headers = vec![(name.to_owned(), Some(value.to_vec()))];
        let record =
            ConsumedRecord { headers, timestamp: 5, ..ConsumedRecord::new(TopicPartition::new("mails", 3), 7) };
        PortableJob::decode(&QueueTopics::of("mails"), record)
    }

    #[test]
    fn copy_looks_like_its_original_to_a_handler() {
        let (topics, original) = (QueueTopics::of("mails"), job_with_header("trace", b"1"));
        let count = Some(DeliveryCount { total: 3, exempt: 1 });
        let record = stored(original.copy(&topics, count, 99));
        assert!(record.headers.contains(&("__retry.attempts".into(), Some("2".into()))), "earlier releases read this");
        let copy = PortableJob::decode(&topics, record);
        assert_eq!((original.deliveries, copy.deliveries, copy.due_at), (None, count, Some(99)));
        assert_eq!((copy.id, copy.record), (original.id, original.record));
    }

    #[test]
    fn invalid_attempts_header_counts_as_zero() {
        for (text, expected) in [(&b"-3"[..], 0), (b"\xff", 0), (b"", 0), (b"99999", 0), (b"32767", i16::MAX)] {
            assert_eq!(job_with_header(ATTEMPTS_HEADER, text).deliveries.unwrap_or_default().total, expected);
        }
    }

    #[test]
    fn dead_letter_parses_like_a_local_one() {
        let job = job_with_header("__dlq.errors.message", b"older");
        let letter = DeadLetter::new(stored(job.dead_letter("mails", "dlq.mails", 3, &"€".repeat(2000)))).unwrap();
        assert_eq!((letter.offset, letter.timestamp, letter.delivery_count), (7, 5, 3));
        assert_eq!(
            (letter.job_id(), letter.message),
            (Some(job.id), ["€".repeat(341), "€".repeat(1022)].join(" ... "))
        );
    }
}
