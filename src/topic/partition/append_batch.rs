//! Appending of batches that were encoded by a client or read from another log.

use super::Partition;
use crate::config::Acks;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{AppendInfo, Log, PooledDecompressor, ProducerBatch};
use crate::record::{BatchRejection, BatchStamp, ValidationRules, validate};
use crate::sync::Arc;
use crate::topic::admission::{Patience, SpaceRequest};
use crate::topic::topic_name::is_internal;
use crate::types::{Durability, Offset, Timestamp};

/// The result of [`Partition::append_batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendedBatch {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// The timestamp of all its records, if the topic uses `LogAppendTime`.
    pub log_append_time: Option<Timestamp>,
    /// Whether the same idempotent producer had already appended this batch. The offsets are then those of the original.
    pub is_duplicate: bool,
}

impl Partition {
    /// Appends one encoded batch, such as a batch that a mirror has read or a server has received.
    ///
    /// The batch must be in Kafka's format version 2 with base offset 0, as producers send it. Either all its records are
    /// appended, or none.
    ///
    /// The call always validates every record, and assigns the offsets. The batch is stored as it is if its codec matches the
    /// topic's `compression.type`. Otherwise it is recompressed. A job queue also removes the headers that start with
    /// `__job.`.
    ///
    /// With [`Acks::All`], the call returns when the records are as durable as the topic's [`Durability`] requires, and consumers
    /// can see them. Concurrent calls share one sync. With other values, it returns when the batch is in the log. The
    /// [high watermark](Partition::high_watermark) then shows when the batch is visible.
    ///
    /// ```
    /// use thalweg::{Acks, Broker, TopicConfig, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let broker = Broker::open(dir.path())?;
    /// broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let partition = broker.partition(&TopicPartition::new("orders", 0))?;
    /// // One record, key "k1", value "v1", as a Kafka client sends it.
    /// let batch = b"\0\0\0\0\0\0\0\0\0\0\0\x3c\xff\xff\xff\xff\x02\x6b\xa4\x8e\x85\0\0\0\0\0\0\
    ///     \0\0\x01\x8b\xcf\xe5\x68\0\0\0\x01\x8b\xcf\xe5\x68\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\
    ///     \0\0\0\x01\x14\0\0\0\x04k1\x04v1\0";
    /// let appended = partition.append_batch(batch, Acks::All)?;
    /// assert_eq!((appended.base_offset, appended.last_offset), (0, 0));
    /// assert_eq!(partition.high_watermark()?, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The batch is not in the log after these errors:
    ///
    /// - [`CorruptMessage`](ErrorKind::CorruptMessage) if it was corrupted in transit.
    /// - [`InvalidRecord`](ErrorKind::InvalidRecord) or [`InvalidTimestamp`](ErrorKind::InvalidTimestamp) if it violates the
    ///   format or the topic's rules. The error lists [the rejected records](Error::record_errors).
    /// - [`RecordTooLarge`](ErrorKind::RecordTooLarge) or [`UnsupportedCompression`](ErrorKind::UnsupportedCompression).
    /// - [`UnsupportedVersion`](ErrorKind::UnsupportedVersion) for a transactional batch, or a batch in an older format.
    /// - [`InvalidTopic`](ErrorKind::InvalidTopic) for an internal topic.
    /// - [`StoreFull`](ErrorKind::StoreFull), regardless of `store.full.policy`.
    /// - [`StorageFull`](ErrorKind::StorageFull) or [`Closed`](ErrorKind::Closed).
    /// - [`IllegalState`](ErrorKind::IllegalState) if the directory was opened read-only.
    ///
    /// The batch may be in the log after [`Storage`](ErrorKind::Storage) or [`Io`](ErrorKind::Io).
    pub fn append_batch(self: &Arc<Self>, batch: &[u8], acks: Acks) -> Result<AppendedBatch> {
        let waits = acks == Acks::All;
        let synced_by_caller = waits && self.requires_fsync(Durability::Os)?;
        self.log_if_batch_is_acceptable(batch.len())?; // reject it before paying for the copy
        let topics = self.flusher.reclaimer.topics(); // a read-only directory has none, and refuses the append itself
        topics.iter().filter(|_| self.flusher.reclaimer.is_behind()).for_each(|topics| topics.make_room());
        let appended = self.validate_and_append(&mut batch.to_vec(), false, None, |checked| {
            self.admit(checked)?;
            let mut append = || self.append(checked, Durability::Os, synced_by_caller);
            match &topics {
                Some(topics) => topics.retry_on_full_disk(append),
                None => append(),
            }
        })?;
        let end = appended.last_offset + 1;
        if waits && !self.meets_durability(end, Durability::Os)? {
            self.sync_to(end)?;
        } else if !waits {
            self.request_prompt_sync();
        }
        Ok(appended)
    }

    /// Validates `batch` and passes it to `append`. Unlike [`append_batch`](Partition::append_batch), this modifies the
    /// header in place and does not wait for a sync.
    ///
    /// `append` must have the store admit the batch, because it can get a rebuilt batch that is much larger.
    /// If `allow_transactional` is set, `append` must check that a transactional batch belongs to an open transaction.
    /// `max_decompressed_bytes` replaces the topic's limit on the decompressed size of the records.
    pub(crate) fn validate_and_append(
        &self,
        batch: &mut [u8],
        allow_transactional: bool,
        max_decompressed_bytes: Option<usize>,
        append: impl FnOnce(&mut [u8]) -> Result<AppendInfo>,
    ) -> Result<AppendedBatch> {
        let log = self.log_if_batch_is_acceptable(batch.len())?;
        let rules = ValidationRules::from_config(&log.config(), self.clock().now());
        let rules = ValidationRules {
            allows_transactional: allow_transactional,
            decompressed_bytes_max: max_decompressed_bytes.unwrap_or(rules.decompressed_bytes_max),
            ..rules
        };
        let rebuilt = validate(batch, &rules, &mut PooledDecompressor::take());
        let mut rebuilt = rebuilt.map_err(|rejection| self.rejection_to_error(rejection))?;
        let appended = append(rebuilt.as_deref_mut().unwrap_or(batch));
        self.wake_waiters();
        let appended = appended?;
        Ok(AppendedBatch {
            base_offset: appended.base_offset,
            last_offset: appended.end_offset - 1,
            log_append_time: appended.log_append_time,
            is_duplicate: appended.is_duplicate,
        })
    }

    /// Requests admission for an encoded batch for this partition.
    pub(crate) fn admit(self: &Arc<Self>, batch: &[u8]) -> Result<()> {
        let Some(topics) = self.flusher.reclaimer.topics() else { return Ok(()) };
        topics
            .admit(SpaceRequest::for_batch(self, batch), Patience::Free)
            .map_err(|refusal| refusal.report().in_partition(self.name()))
    }

    /// Returns where a repeated request was stored, if it was.
    pub(crate) fn find_stamped(&self, stamp: BatchStamp) -> Result<Option<ProducerBatch>> {
        if self.has_directory() { self.log()?.find_stamped(stamp, self.clock().now()) } else { Ok(None) }
    }

    /// Returns the log if it can accept an external batch of `size` bytes.
    fn log_if_batch_is_acceptable(&self, size: usize) -> Result<&Log> {
        if is_internal(self.name().topic()) {
            let reason = "the topic is an internal topic, which only the broker can write to";
            return Err(Error::invalid_topic(self.name().topic(), reason));
        }
        let log = self.log()?;
        self.check_can_receive_records()?;
        log.check_not_failed()?;
        let limit = log.config().get_max_message_bytes();
        if size <= limit { Ok(log) } else { Err(self.rejection_to_error(BatchRejection::TooLarge { size, limit })) }
    }

    #[cold]
    fn rejection_to_error(&self, rejection: BatchRejection) -> Error {
        let error = match rejection {
            BatchRejection::Corrupt(malformed) => {
                Error::new(ErrorKind::CorruptMessage { reason: malformed.to_string() })
            }
            BatchRejection::Malformed(malformed) => {
                let reason = "the batch does not conform to the record batch format";
                Error::new(ErrorKind::InvalidRecord { reason }).caused_by(malformed)
            }
            BatchRejection::NotAllowed(reason) => Error::new(ErrorKind::InvalidRecord { reason }),
            BatchRejection::Unsupported(feature) => Error::new(ErrorKind::UnsupportedVersion { feature }),
            BatchRejection::UnsupportedCompression(codec) => Error::new(ErrorKind::UnsupportedCompression { codec }),
            BatchRejection::TooLarge { size, limit } => Error::record_too_large(size, limit),
            BatchRejection::Records(bad) => {
                let by_time = bad.iter().find(|record| record.fault.is_timestamp_fault());
                let kind = match by_time {
                    Some(record) => {
                        ErrorKind::InvalidTimestamp { timestamp: record.timestamp, reason: record.fault.reason() }
                    }
                    None => ErrorKind::InvalidRecord { reason: "at least one record of the batch was rejected" },
                };
                Error::new(kind).with_record_errors(bad.iter().map(|record| (record.index, record.fault.reason())))
            }
        };
        error.in_partition(self.name())
    }
}
