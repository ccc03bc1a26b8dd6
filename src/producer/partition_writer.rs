//! A single-threaded, synchronous writer for one partition.

use std::ops::Range;

use super::local::accumulator::{BatchLimits, append_unbatched, encoding_error, push_record};
use super::local::producer::LocalProducer;
use super::local::sending::negative_error;
use super::local::topic_queues::{TopicPartitionQueues, batch_limits};
#[cfg(doc)]
use super::producer::Producer;
use crate::broker::Broker;
use crate::client_types::ProducerRecord;
use crate::config::ProducerConfig;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::record::{BatchBuilder, HEADER_LEN};
use crate::sync::Arc;
use crate::topic::{Partition, SpaceRequest};
use crate::types::{Compression, Durability, Offset, Timestamp, TopicPartition};

/// Appends records to one partition from one thread, and waits for each record or batch. [`Broker::partition_writer`] creates
/// a writer.
///
/// It works like [`send`](Producer::send) followed by [`wait`](crate::Ack::wait) on a dedicated producer, without the cost of
/// sharing between threads. This matters in topics with [`Durability::Os`], where appends do not wait for the disk. Other writers
/// can use the same partition.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// use thalweg::{Broker, ProducerRecord, TopicConfig, TopicPartition};
///
/// let broker = Broker::open(dir.path())?;
/// broker.create_topic("events", 4, TopicConfig::new())?;
/// let mut writer = broker.partition_writer(&TopicPartition::new("events", 3))?;
/// let offset = writer.append(ProducerRecord::new("events", "started"))?;
/// assert_eq!(offset, 0);
/// # broker.close()
/// # }
/// ```
#[derive(Debug)]
pub struct PartitionWriter {
    /// The producer that sends a record if it cannot be copied directly into the memory-mapped log.
    producer: LocalProducer,
    name: TopicPartition,
    target: WriterTarget,
    /// Whether a record may be copied directly into the log. An error disables that until a send succeeds.
    is_healthy: bool,
    /// The buffer in which records are encoded.
    builder: BatchBuilder,
}

/// The partition that a writer appends to. It must be looked up again whenever the broker's topic list changes.
#[derive(Debug)]
struct WriterTarget {
    topic_list_version: u64,
    partition: Arc<Partition>,
    /// The topic's limits, for validating records.
    queues: Arc<TopicPartitionQueues>,
    limits: BatchLimits,
    /// Whether the topic needs neither compression nor syncs, and the store has no size limit.
    allows_direct_append: bool,
}

impl WriterTarget {
    fn look_up(producer: &LocalProducer, name: &TopicPartition) -> Result<Self> {
        let core = producer.core();
        let topics = &core.engine.topics;
        let topic_list_version = topics.topic_map_version(); // read first, so that a concurrent change invalidates it
        let queues = core.queues.find(core, name.topic())?;
        let topic = topics.get(name.topic())?;
        let partition = Arc::clone(topic.partition(name.partition())?);
        let limits = batch_limits(core, topic.config());
        let allows_direct_append = limits.compression == Compression::None
            && limits.durability == Durability::Os
            && topics.disk_usage().limit_bytes().is_none();
        Ok(WriterTarget { topic_list_version, partition, queues, limits, allows_direct_append })
    }
}

impl Broker {
    /// Creates a writer for one partition.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), [`InvalidTopic`](crate::ErrorKind::InvalidTopic)
    /// for an internal topic, or [`Closed`](crate::ErrorKind::Closed).
    pub fn partition_writer(&self, partition: &TopicPartition) -> Result<PartitionWriter> {
        self.engine().check_open()?;
        // The writer has one batch at a time, so only the topic limits its size.
        let config = ProducerConfig::new().max_request_size(i32::MAX as usize).buffer_memory(u32::MAX.into());
        let producer = LocalProducer::new(self.engine(), config);
        let target = WriterTarget::look_up(&producer, partition)?;
        Ok(PartitionWriter {
            producer,
            name: partition.clone(),
            target,
            is_healthy: true,
            builder: BatchBuilder::new(),
        })
    }
}

impl PartitionWriter {
    /// Appends a record and returns its offset. The record is then as durable as its topic and its [own
    /// durability](ProducerRecord::durability) require. The topic's `max.message.bytes` limits its size.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a record of another topic or partition, and the
    /// errors of [`send`](Producer::send) and [`wait`](crate::Ack::wait).
    #[inline]
    pub fn append(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        self.check_destination(&record)?;
        match self.try_append_fast(&record) {
            Some(offset) => Ok(offset),
            None => self.append_via_producer(record),
        }
    }

    /// Appends records as one batch, and returns their consecutive offsets. They are then as durable as their topic and
    /// their [own durability](ProducerRecord::durability) require. Either all records are appended, or none.
    ///
    /// This is the fastest way to append: the call locks the log and reads the clock once for all records. Batches of
    /// 64 KiB or more give the highest rate. The topic's `max.message.bytes` limits the batch as it is stored,
    /// and the batch must fit into one segment. Without records, the call returns an empty range at the end of the log.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// use thalweg::{Broker, ProducerRecord, TopicConfig, TopicPartition};
    ///
    /// let broker = Broker::open(dir.path())?;
    /// broker.create_topic("events", 1, TopicConfig::new())?;
    /// let mut writer = broker.partition_writer(&TopicPartition::new("events", 0))?;
    /// let offsets = writer.append_batch(["one", "two", "three"].map(|line| ProducerRecord::new("events", line)))?;
    /// assert_eq!(offsets, 0..3);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Unlike [`append`](PartitionWriter::append), the call neither retries a failed write nor waits for a missing topic.
    /// No record is in the log after these errors:
    ///
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a record of another topic or partition, or with a
    ///   negative timestamp.
    /// - [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge) if the batch is too large. Its cause says how many records
    ///   fit.
    /// - [`InvalidRecord`](crate::ErrorKind::InvalidRecord) or [`InvalidTimestamp`](crate::ErrorKind::InvalidTimestamp)
    ///   if the topic rejects a record.
    /// - [`StorageFull`](crate::ErrorKind::StorageFull) or [`StoreFull`](crate::ErrorKind::StoreFull). With
    ///   `store.full.policy=block`, the call first waits up to 60 seconds for space.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) or [`Closed`](crate::ErrorKind::Closed).
    ///
    /// The records may be in the log after [`Storage`](crate::ErrorKind::Storage) or [`Io`](crate::ErrorKind::Io).
    pub fn append_batch<'a>(&mut self, records: impl IntoIterator<Item = ProducerRecord<'a>>) -> Result<Range<Offset>> {
        if !self.is_healthy {
            self.producer.flush()?; // a record of a failed call may still be queued, and must not be overtaken
        }
        let now = self.begin_batch()?;
        self.is_healthy = true;
        let mut requested = Durability::Os;
        for record in records {
            self.add_to_batch(&record, now)?;
            requested = requested.max(record.durability);
        }
        self.write_batch(requested)
    }

    /// Returns the partition that this writer appends to.
    pub fn partition(&self) -> &TopicPartition {
        &self.name
    }

    /// Tries to append a record on the fast path, by copying it into the mapped log. Returns `None` if the slow path is
    /// needed.
    fn try_append_fast(&mut self, record: &ProducerRecord<'_>) -> Option<Offset> {
        let PartitionWriter { producer, target, builder, is_healthy, .. } = self;
        let engine = &producer.core().engine;
        let is_possible = *is_healthy
            && target.allows_direct_append
            && target.queues.limits.needs_only_size_check(record)
            && record.durability == Durability::Os
            && target.topic_list_version == engine.topics.topic_map_version();
        if !is_possible {
            return None;
        }
        let now = producer.core().now();
        builder.clear();
        let offset =
            append_unbatched(&target.partition, builder, record, now, now, target.queues.limits.batch_size_max())?;
        if !target.partition.has_nothing_to_notify() {
            target.partition.wake_waiters();
        }
        Some(offset)
    }

    #[inline(never)]
    fn append_via_producer(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        self.is_healthy = false;
        let sent = self.producer.send(&record.partition(self.name.partition()))?.wait()?;
        self.is_healthy = self.refresh_target().is_ok(); // the record is in the log, so an error is not returned
        Ok(sent.offset)
    }

    /// Starts an empty batch, and returns the current time.
    fn begin_batch(&mut self) -> Result<Timestamp> {
        self.producer.core().check_open()?;
        self.refresh_target()?;
        self.builder.clear();
        Ok(self.producer.core().now())
    }

    /// Validates a record and encodes it into the batch.
    fn add_to_batch(&mut self, record: &ProducerRecord<'_>, now: Timestamp) -> Result<()> {
        self.check_destination(record)?;
        let (queues, timestamp) = (&self.target.queues, record.timestamp.unwrap_or(now));
        if timestamp < 0 {
            return Err(negative_error("timestamp", timestamp));
        }
        if !queues.limits.needs_only_size_check(record) {
            if queues.limits.must_remove_job_headers(record) {
                return self.add_to_batch(&record.without_job_headers(), now);
            }
            queues.limits.validate_record_and_estimate_size(record, timestamp, now)?;
        }
        if push_record(&mut self.builder, queues.limits.batch_size_max(), timestamp, record).is_some() {
            return Ok(());
        }
        let size = BatchBuilder::single_record_batch_size_max(record.key, record.value, record.get_headers());
        let (size, limit) = (self.builder.len() + size - HEADER_LEN, queues.limits.batch_size_max());
        let reason = format!(
            "only {} of these records fit into one batch, which the topic's max.message.bytes and segment.bytes \
             limit",
            self.builder.count()
        );
        let error = Error::record_too_large(size, limit).in_partition(&self.name);
        Err(error.caused_by(Error::illegal_argument(reason)))
    }

    /// Appends the batch, and waits until it is as durable as its topic and `requested` require.
    fn write_batch(&mut self, requested: Durability) -> Result<Range<Offset>> {
        let (core, WriterTarget { partition, limits, .. }) = (self.producer.core(), &self.target);
        if self.builder.is_empty() {
            return partition.log_end().map(|end| end..end);
        }
        let batch = self.builder.finish(limits.compression, limits.level).map_err(encoding_error)?;
        core.engine.topics.make_room();
        let request = SpaceRequest::for_batch(partition, batch);
        if !core.engine.topics.try_admit(request) {
            core.admit_until(core.max_block_deadline(), request)?;
        }
        let needs_fsync = partition.requires_fsync(requested)?;
        let appended = core.engine.topics.retry_on_full_disk(|| partition.append(batch, requested, needs_fsync));
        partition.wake_waiters();
        let appended = appended?;
        if needs_fsync || !partition.meets_durability(appended.end_offset, requested)? {
            partition.sync_to(appended.end_offset)?;
        }
        Ok(appended.base_offset..appended.end_offset)
    }

    /// Looks up the partition again if the topic list has changed.
    fn refresh_target(&mut self) -> Result<()> {
        if self.target.topic_list_version != self.producer.core().engine.topics.topic_map_version() {
            self.target = WriterTarget::look_up(&self.producer, &self.name)?;
        }
        Ok(())
    }

    fn check_destination(&self, record: &ProducerRecord<'_>) -> Result<()> {
        let is_own_partition = record.partition.is_none_or(|number| number == self.name.partition());
        if is_own_partition && record.topic == self.name.topic() {
            Ok(())
        } else {
            Err(self.wrong_partition_error(record))
        }
    }

    #[cold]
    fn wrong_partition_error(&self, record: &ProducerRecord<'_>) -> Error {
        let number = record.partition.unwrap_or(self.name.partition());
        let requested = TopicPartition::new(record.topic, number);
        Error::illegal_argument(format!("a writer for partition {} cannot append to {requested}", self.name))
    }
}
