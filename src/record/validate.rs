//! Validation of batches that clients have encoded, before they are appended to a topic.
//!
//! The rules are those of Kafka's `LogValidator`. In addition, this checks for unknown attribute bits, negative
//! timestamps, and the offset deltas of uncompressed batches.

use super::batch::Batch;
use super::builder::{BatchBuilder, BatchFields, set_max_timestamp};
use super::compress::Decompressor;
use super::header::{
    Attributes, BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, MAGIC, MAGIC_OFFSET, SIZE_FIELD_MIN,
};
use super::malformed::Malformed;
use super::record::{Header, Record, RecordIter};
use crate::config::{TopicCompression, TopicConfig};
use crate::types::{JOB_HEADER_PREFIX, NO_TIMESTAMP, Timestamp, TimestampType, whole_millis};

/// The topic settings that a batch is validated against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValidationRules {
    /// Maximum batch size in bytes, both as received and as stored.
    pub(crate) max_message_bytes: usize,
    /// Whether every record needs a key.
    pub(crate) compacted: bool,
    /// See [`TopicConfig::reserves_job_headers`].
    pub(crate) reserves_job_headers: bool,
    /// Whether the topic stores create times or the log append time.
    pub(crate) timestamp_type: TimestampType,
    /// How far before `now` a timestamp may be, in milliseconds.
    pub(crate) timestamp_before_max_ms: Timestamp,
    /// How far after `now` a timestamp may be, in milliseconds.
    pub(crate) timestamp_after_max_ms: Timestamp,
    /// The current time. The clock is read once per append, so that all records are checked against the same time.
    pub(crate) now: Timestamp,
    /// The topic's `compression.type`.
    pub(crate) compression: TopicCompression,
    /// The compression level, if the topic's codec has levels.
    pub(crate) compression_level: Option<i32>,
    /// Maximum decompressed size of the records in bytes.
    pub(crate) decompressed_bytes_max: usize,
    /// Whether transactional batches are allowed. The caller must then verify the transaction with the coordinator.
    pub(crate) allows_transactional: bool,
}

impl ValidationRules {
    /// Returns the rules of a topic with `config` at time `now`.
    pub(crate) fn from_config(config: &TopicConfig, now: Timestamp) -> Self {
        let compression = config.get_compression_type();
        ValidationRules {
            max_message_bytes: config.get_max_message_bytes(),
            compacted: config.get_cleanup_policy().compacts(),
            reserves_job_headers: config.reserves_job_headers(),
            timestamp_type: config.get_message_timestamp_type(),
            timestamp_before_max_ms: whole_millis(config.get_message_timestamp_before_max()),
            timestamp_after_max_ms: whole_millis(config.get_message_timestamp_after_max()),
            now,
            compression,
            compression_level: match compression {
                TopicCompression::Codec(codec) => config.get_compression_level(codec),
                TopicCompression::Producer => None,
            },
            decompressed_bytes_max: config.max_decompressed_bytes(),
            allows_transactional: false,
        }
    }

    fn check_size(&self, size: usize) -> Result<(), BatchRejection> {
        let limit = self.max_message_bytes;
        if size <= limit { Ok(()) } else { Err(BatchRejection::TooLarge { size, limit }) }
    }

    fn timestamp_fault(&self, timestamp: Timestamp) -> Option<RecordFault> {
        match timestamp {
            NO_TIMESTAMP => None,
            ..NO_TIMESTAMP => Some(RecordFault::NegativeTimestamp),
            _ if self.timestamp_type == TimestampType::LogAppendTime => None, // the broker overrides it
            _ if self.timestamp_before_max_ms < self.now.saturating_sub(timestamp) => Some(RecordFault::TooOld),
            _ if self.timestamp_after_max_ms < timestamp.saturating_sub(self.now) => Some(RecordFault::TooFarAhead),
            _ => None,
        }
    }
}

/// The reason why a batch is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BatchRejection {
    /// The bytes were corrupted in transit, so a retry can help. Kafka: `CORRUPT_MESSAGE`.
    Corrupt(Malformed),
    /// The bytes arrived intact but violate the format. Kafka: `INVALID_RECORD`.
    Malformed(Malformed),
    /// The batch is well formed, but clients may not send it. Kafka: `INVALID_RECORD`.
    NotAllowed(&'static str),
    /// The batch uses an unsupported feature. Kafka: `UNSUPPORTED_FOR_MESSAGE_FORMAT` and others.
    Unsupported(&'static str),
    /// This build lacks the codec. Kafka: `UNSUPPORTED_COMPRESSION_TYPE`.
    UnsupportedCompression(u8),
    /// The batch is too large, as received or as it would be stored. Kafka: `MESSAGE_TOO_LARGE`.
    TooLarge {
        /// The batch size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The topic rejects these records, of which 1 to [`REPORTED_BAD_RECORDS_MAX`] are listed. Kafka: `INVALID_TIMESTAMP` if any
    /// fault concerns a timestamp, otherwise `INVALID_RECORD`.
    Records(Vec<BadRecord>),
}

/// A record that the topic rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadRecord {
    /// The index of the record in its batch.
    pub(crate) index: usize,
    /// The reason for the rejection.
    pub(crate) fault: RecordFault,
    /// The record's timestamp.
    pub(crate) timestamp: Timestamp,
}

/// The reason why a topic rejects a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordFault {
    NoKey,
    NegativeTimestamp,
    TooOld,
    TooFarAhead,
    LogAppendTimeFromClient,
}

impl RecordFault {
    pub(crate) fn is_timestamp_fault(self) -> bool {
        self != RecordFault::NoKey
    }

    pub(crate) fn reason(self) -> &'static str {
        match self {
            RecordFault::NoKey => "a compacted topic needs a key",
            RecordFault::NegativeTimestamp => {
                "the timestamp is negative; the only negative value allowed is -1, for no timestamp"
            }
            RecordFault::TooOld => "the timestamp is older than message.timestamp.before.max.ms allows",
            RecordFault::TooFarAhead => {
                "the timestamp is further in the future than message.timestamp.after.max.ms allows"
            }
            RecordFault::LogAppendTimeFromClient => "only the broker may set the timestamp type LogAppendTime",
        }
    }
}

/// Maximum number of records listed in a rejection. A small compressed batch can contain millions.
const REPORTED_BAD_RECORDS_MAX: usize = 100;

/// The smallest valid size field in the formats before version 2. Anything smaller, such as zeros, is corruption and
/// not an old format.
const LEGACY_FORMAT_SIZE_FIELD_MIN: i32 = 14;

/// Validates a client's batch and converts it to the form that the topic stores.
///
/// `Ok(None)` means that `bytes` can be stored; its timestamp type and maximum timestamp were corrected in place. If
/// the topic requires another codec, or does not store some of the headers, the re-encoded batch is returned. The log
/// still has to set the offsets, the leader epoch and the append time.
///
/// No input can cause a panic, or use more memory than a small multiple of the limits in `rules`.
pub(crate) fn validate(
    bytes: &mut [u8],
    rules: &ValidationRules,
    decompressor: &mut Decompressor,
) -> Result<Option<Vec<u8>>, BatchRejection> {
    let batch = parse_single_batch(bytes, rules)?;
    let source = check_header(&batch, rules)?;
    let record_bytes = batch
        .uncompressed_records_bytes(decompressor, rules.decompressed_bytes_max)
        .map_err(rejection_for_malformed_records)?;
    // `check_header` has verified that the record count equals the number of offsets in the batch. `check_records`
    // verifies that the offset deltas increase and stay in range. Together they prove that the deltas are 0, 1, 2 and
    // so on.
    batch.check_records(record_bytes).map_err(BatchRejection::Malformed)?;
    let max_timestamp = check_keys_and_timestamps(&batch, record_bytes, rules)?;
    let target = rules.compression.codec_to_store(source);
    let mut records = RecordIter::new(batch, record_bytes);
    if target != source || rules.reserves_job_headers && records.any(|record| has_job_header(&record)) {
        return recompress_batch(&batch, record_bytes, target, rules).map(Some);
    }
    set_max_timestamp(bytes, TimestampType::CreateTime, max_timestamp);
    Ok(None)
}

/// Parses `bytes` as exactly one batch with a valid CRC.
fn parse_single_batch<'a>(bytes: &'a [u8], rules: &ValidationRules) -> Result<Batch<'a>, BatchRejection> {
    const NOT_SINGLE_BATCH: BatchRejection =
        BatchRejection::NotAllowed("the produced data must be exactly one complete record batch");
    let Some(size) = bytes.get(8..).and_then(|rest| rest.first_chunk()) else { return Err(NOT_SINGLE_BATCH) };
    let size = i32::from_be_bytes(*size);
    let bad_size = Err(BatchRejection::Corrupt(Malformed::BadSize(size)));
    match bytes.get(MAGIC_OFFSET).map(|magic| *magic as i8) {
        _ if size < LEGACY_FORMAT_SIZE_FIELD_MIN => return bad_size,
        None => return Err(NOT_SINGLE_BATCH),
        Some(0 | 1) => return Err(BatchRejection::Unsupported("record batches with a format version (magic) below 2")),
        Some(MAGIC) if size < SIZE_FIELD_MIN => return bad_size,
        Some(MAGIC) if bytes.len() != LOG_OVERHEAD + size as usize => return Err(NOT_SINGLE_BATCH),
        Some(MAGIC) => {}
        Some(magic) => return Err(BatchRejection::Corrupt(Malformed::BadMagic(magic))),
    }
    rules.check_size(bytes.len())?;
    let Some(header) = BatchHeader::from_prefix_unchecked(bytes) else { return Err(NOT_SINGLE_BATCH) };
    if header.base_offset.get() != 0 {
        return Err(BatchRejection::NotAllowed(
            "the base offset of a produced batch must be 0, because the broker assigns offsets",
        ));
    }
    header.verify_crc(bytes).map_err(BatchRejection::Corrupt)?;
    // The CRC is valid, so any remaining error was made by the client and is not corruption.
    Batch::parse_first(bytes).map_err(BatchRejection::Malformed)?.ok_or(NOT_SINGLE_BATCH)
}

/// Rejects header values that clients may not send. Returns the batch's codec.
fn check_header(batch: &Batch<'_>, rules: &ValidationRules) -> Result<Compression, BatchRejection> {
    let attributes = batch.attributes();
    if attributes.bits() & !Attributes::CLIENT_BITS != 0 {
        let reason = if batch.is_control() {
            "only the broker may write control records"
        } else {
            "the batch has attribute bits set that clients may not set"
        };
        return Err(BatchRejection::NotAllowed(reason));
    }
    let codec = attributes.compression().map_err(BatchRejection::Malformed)?;
    if batch.record_count() == 0 || batch.record_count().checked_sub(1) != Some(batch.last_offset_delta()) {
        return Err(BatchRejection::NotAllowed(
            "the batch is empty, or its record count does not match its offset range",
        ));
    }
    if batch.producer_id().is_some() && (batch.base_sequence() < 0 || batch.producer_epoch() < 0) {
        return Err(BatchRejection::NotAllowed(
            "the batch has a producer id, but lacks a producer epoch or a sequence number",
        ));
    }
    if batch.is_transactional() && !rules.allows_transactional {
        return Err(BatchRejection::Unsupported("a transactional batch that is sent without a transactional.id"));
    }
    Ok(codec)
}

fn rejection_for_malformed_records(malformed: Malformed) -> BatchRejection {
    match malformed {
        Malformed::UnsupportedCompression(codec) => BatchRejection::UnsupportedCompression(codec),
        Malformed::BadCompression(_) => BatchRejection::Corrupt(malformed),
        other => BatchRejection::Malformed(other),
    }
}

/// Checks each record's key and timestamp against the topic's rules, and returns the largest timestamp.
fn check_keys_and_timestamps(
    batch: &Batch<'_>,
    record_bytes: &[u8],
    rules: &ValidationRules,
) -> Result<Timestamp, BatchRejection> {
    let mut bad = Vec::new();
    let mut max_timestamp = NO_TIMESTAMP;
    // If the batch is marked `LogAppendTime`, Kafka validates its records by the batch's maximum timestamp.
    let stamp = (batch.timestamp_type() == TimestampType::LogAppendTime).then(|| batch.max_timestamp());
    for (index, record) in RecordIter::with_create_time(*batch, record_bytes).enumerate() {
        let stamp_fault = stamp.and_then(|stamp| match rules.timestamp_type {
            TimestampType::CreateTime if stamp != NO_TIMESTAMP => rules.timestamp_fault(stamp),
            _ => Some(RecordFault::LogAppendTimeFromClient),
        });
        let timestamp = record.timestamp();
        let no_key = (rules.compacted && record.key().is_none()).then_some(RecordFault::NoKey);
        if let Some(fault) = no_key.or(stamp_fault).or_else(|| rules.timestamp_fault(timestamp)) {
            bad.push(BadRecord { index, fault, timestamp });
            if bad.len() == REPORTED_BAD_RECORDS_MAX {
                break;
            }
        }
        max_timestamp = max_timestamp.max(timestamp);
    }
    if bad.is_empty() { Ok(max_timestamp) } else { Err(BatchRejection::Records(bad)) }
}

fn is_job_header(header: &Header<'_>) -> bool {
    header.key_bytes().starts_with(JOB_HEADER_PREFIX.as_bytes())
}

fn has_job_header(record: &Record<'_>) -> bool {
    record.headers().any(|header| is_job_header(&header))
}

/// Re-encodes the batch's records with the codec `target`, and without the headers that the topic reserves.
fn recompress_batch(
    batch: &Batch<'_>,
    record_bytes: &[u8],
    target: Compression,
    rules: &ValidationRules,
) -> Result<Vec<u8>, BatchRejection> {
    if target == Compression::None {
        rules.check_size(HEADER_LEN + record_bytes.len())?; // check before copying
    }
    let mut builder = BatchBuilder::new();
    builder.begin(BatchFields {
        producer_id: batch.producer_id().unwrap_or(-1),
        producer_epoch: batch.producer_epoch(),
        base_sequence: batch.base_sequence(),
        transactional: batch.is_transactional(),
        ..BatchFields::default()
    });
    for (delta, record) in (0..).zip(RecordIter::with_create_time(*batch, record_bytes)) {
        if rules.reserves_job_headers && has_job_header(&record) {
            let kept = record.headers().filter(|header| !is_job_header(header));
            let kept: Vec<_> = kept.map(|header| (header.key(), header.value())).collect();
            let headers = kept.iter().map(|(name, value)| (&**name, *value));
            builder.push_at(delta, record.timestamp(), record.key(), record.value(), headers);
        } else {
            builder.push_record(delta, &record);
        }
    }
    let rebuilt = builder.finish(target, rules.compression_level).map_err(|malformed| match malformed {
        Malformed::TooLarge { limit } => BatchRejection::TooLarge { size: HEADER_LEN + record_bytes.len(), limit },
        other => rejection_for_malformed_records(other),
    })?;
    rules.check_size(rebuilt.len())?;
    Ok(rebuilt.to_vec())
}
