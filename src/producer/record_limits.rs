//! The checks that a producer applies to each record before it adds the record to a batch.

use crate::client_types::ProducerRecord;
use crate::config::{ProducerConfig, TopicCompression, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::record::BatchBuilder;
use crate::sync::Arc;
use crate::sys::fit_default_in_memory;
use crate::types::{Compression, Timestamp, TimestampType, whole_millis};

/// A size limit in bytes, and the name of the setting that imposes it.
pub(super) type SizeLimit = (usize, &'static str);

/// Returns `buffer.memory` in bytes. Its default shrinks under a memory limit, but keeps room for two of the largest records.
pub(crate) fn buffer_bytes_max(config: &ProducerConfig) -> usize {
    let bytes_of = |config: &ProducerConfig| usize::try_from(config.get_buffer_memory()).unwrap_or(usize::MAX);
    let configured = bytes_of(config);
    let fitted = fit_default_in_memory(configured, bytes_of(&ProducerConfig::new()));
    fitted.max(config.get_max_request_size().saturating_mul(2)).min(configured)
}

/// The limits that a record must meet for a topic.
#[derive(Debug)]
pub(super) struct RecordLimits {
    topic: Arc<str>,
    /// The limit for a batch with a single record.
    size: SizeLimit,
    needs_key: bool,
    /// See [`TopicConfig::reserves_job_headers`].
    reserves_job_headers: bool,
    /// How many milliseconds a timestamp may be in the past and in the future. `None` with `LogAppendTime`.
    timestamp_before_and_after_max_ms: Option<(Timestamp, Timestamp)>,
}

impl RecordLimits {
    /// Combines the settings of the topic `name` and of a producer with `other_limits`.
    pub(super) fn new(
        name: &Arc<str>,
        topic: &TopicConfig,
        producer: &ProducerConfig,
        other_limits: impl IntoIterator<Item = SizeLimit>,
    ) -> Self {
        let timestamps = (topic.get_message_timestamp_type() == TimestampType::CreateTime).then(|| {
            (
                whole_millis(topic.get_message_timestamp_before_max()),
                whole_millis(topic.get_message_timestamp_after_max()),
            )
        });
        // With compression, an oversized record may still fit, so the log checks the size instead.
        let is_compressed = stored_compression(producer, topic).0 != Compression::None;
        let batch_max = (!is_compressed).then(|| (batch_size_max(topic), "max.message.bytes or segment.bytes"));
        let request_max = (producer.get_max_request_size(), "max.request.size");
        let limits = batch_max.into_iter().chain([request_max]).chain(other_limits);
        RecordLimits {
            topic: Arc::clone(name),
            size: limits.min_by_key(|(limit, _)| *limit).unwrap_or(request_max),
            needs_key: topic.get_cleanup_policy().compacts(),
            reserves_job_headers: topic.reserves_job_headers(),
            timestamp_before_and_after_max_ms: timestamps,
        }
    }

    /// Returns whether every record needs a key.
    pub(super) fn needs_key(&self) -> bool {
        self.needs_key
    }

    /// See [`TopicConfig::reserves_job_headers`].
    pub(super) fn reserves_job_headers(&self) -> bool {
        self.reserves_job_headers
    }

    /// Returns whether `record` has headers that the topic does not store.
    #[inline(always)]
    pub(super) fn must_remove_job_headers(&self, record: &ProducerRecord<'_>) -> bool {
        self.reserves_job_headers && !record.headers.is_empty() && record.has_job_headers()
    }

    /// Returns whether `record` is valid as it is if it fits into a batch of [`batch_size_max`](Self::batch_size_max)
    /// bytes, and gets the current time as its timestamp.
    #[inline(always)]
    pub(super) fn needs_only_size_check(&self, record: &ProducerRecord<'_>) -> bool {
        record.timestamp.is_none() && (!self.needs_key || record.key.is_some()) && !self.must_remove_job_headers(record)
    }

    /// Validates a record, and returns an upper bound on its size as a batch of one. Records are validated individually,
    /// so that an invalid record does not fail a whole batch.
    pub(super) fn validate_record_and_estimate_size(
        &self,
        record: &ProducerRecord<'_>,
        timestamp: Timestamp,
        now: Timestamp,
    ) -> Result<usize> {
        if self.needs_key && record.key.is_none() {
            return Err(self.rejection(ErrorKind::InvalidRecord { reason: "a compacted topic needs a key" }, ""));
        }
        if let Some((before, after)) = self.timestamp_before_and_after_max_ms
            && timestamp != now
        {
            check_timestamp(timestamp, now, before, after).map_err(|kind| self.rejection(kind, ""))?;
        }
        let size_max = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers());
        if size_max > self.batch_size_max() {
            self.check_exact_size(record, timestamp)?;
        }
        Ok(size_max)
    }

    #[cold]
    fn check_exact_size(&self, record: &ProducerRecord<'_>, timestamp: Timestamp) -> Result<()> {
        let size = BatchBuilder::single_record_batch_size(timestamp, record.key, record.value, record.get_headers());
        let (limit, setting) = self.size;
        if size <= limit { Ok(()) } else { Err(self.rejection(ErrorKind::RecordTooLarge { size, limit }, setting)) }
    }

    /// Returns the size in bytes of the largest batch that may be sent, before compression.
    pub(super) fn batch_size_max(&self) -> usize {
        self.size.0
    }

    /// Builds the error for a rejected record. It names the topic and the violated setting, because no partition has
    /// been chosen yet.
    #[cold]
    fn rejection(&self, kind: ErrorKind, setting: &str) -> Error {
        let by = if setting.is_empty() { "" } else { ", limited by " };
        Error::new(kind).caused_by(Error::illegal_argument(format!("rejected for topic {}{by}{setting}", self.topic)))
    }
}

/// Returns the codec and the level with which a topic stores the batches of a producer.
pub(super) fn stored_compression(producer: &ProducerConfig, topic: &TopicConfig) -> (Compression, Option<i32>) {
    let compression = topic.get_compression_type().codec_to_store(producer.get_compression_type());
    let level = match topic.get_compression_type() {
        TopicCompression::Producer => producer.get_compression_level(compression),
        TopicCompression::Codec(codec) => topic.get_compression_level(codec),
    };
    (compression, level)
}

/// Returns the size in bytes of the largest batch that the topic's logs accept.
pub(super) fn batch_size_max(topic: &TopicConfig) -> usize {
    topic.get_max_message_bytes().min(usize::try_from(topic.get_segment_bytes()).unwrap_or(usize::MAX))
}

fn check_timestamp(
    timestamp: Timestamp,
    now: Timestamp,
    before: Timestamp,
    after: Timestamp,
) -> std::result::Result<(), ErrorKind> {
    let reason = if now.saturating_sub(timestamp) > before {
        "the timestamp is older than message.timestamp.before.max.ms allows"
    } else if timestamp.saturating_sub(now) > after {
        "the timestamp is further in the future than message.timestamp.after.max.ms allows"
    } else {
        return Ok(());
    };
    Err(ErrorKind::InvalidTimestamp { timestamp, reason })
}
