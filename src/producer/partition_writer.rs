//! A single-threaded, synchronous writer for one partition.

use super::local::accumulator::UNBATCHED_APPEND_BYTES_MAX;
use super::local::cached_clock;
use super::local::producer::LocalProducer;
use super::local::topic_queues::{TopicPartitionQueues, batch_limits};
#[cfg(doc)]
use super::producer::Producer;
use crate::broker::Broker;
use crate::client::ProducerRecord;
use crate::config::ProducerConfig;
use crate::error::{Error, Result};
use crate::record::BatchBuilder;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Compression, Durability, Offset, TopicPartition};

/// Appends records to one partition from one thread, and waits for each. [`Broker::partition_writer`] creates a writer.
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
    cached_lookup: Option<CachedPartitionLookup>,
    /// The buffer in which the fast path encodes records.
    builder: BatchBuilder,
}

/// The partition that the fast path appends to. It must be looked up again whenever the broker's topic list changes.
#[derive(Debug)]
struct CachedPartitionLookup {
    topic_list_version: u64,
    partition: Arc<Partition>,
    /// The topic's limits, for validating records.
    queues: Arc<TopicPartitionQueues>,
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
        let producer = LocalProducer::new(self.engine(), ProducerConfig::new());
        let mut writer =
            PartitionWriter { producer, name: partition.clone(), cached_lookup: None, builder: BatchBuilder::new() };
        writer.refresh_cached_lookup()?;
        Ok(writer)
    }
}

impl PartitionWriter {
    /// Appends a record and returns its offset. The record is then as durable as its topic and its [own
    /// durability](ProducerRecord::durability) require.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a record of another topic or partition, and the
    /// errors of [`send`](Producer::send) and [`wait`](crate::Ack::wait).
    #[inline]
    pub fn append(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        if *record.topic != *self.name.topic() || record.partition.is_some_and(|number| number != self.name.partition())
        {
            return Err(self.wrong_partition_error(&record));
        }
        match self.try_append_fast(&record) {
            Some(offset) => Ok(offset),
            None => self.append_via_producer(record),
        }
    }

    /// Returns the partition that this writer appends to.
    pub fn partition(&self) -> &TopicPartition {
        &self.name
    }

    /// Tries to append a record on the fast path, by copying it into the mapped log. Returns `None` if the slow path is
    /// needed.
    #[inline]
    fn try_append_fast(&mut self, record: &ProducerRecord<'_>) -> Option<Offset> {
        let PartitionWriter { producer, cached_lookup: target, builder, .. } = self;
        let (core, target) = (producer.core(), target.as_ref()?);
        let is_simple = record.timestamp.is_none() && record.durability == Durability::Os;
        if !is_simple || target.topic_list_version != core.engine.topics.topic_map_version() {
            return None;
        }
        let now = cached_clock::now(&*core.engine.clock);
        target
            .queues
            .validate_record_and_estimate_size(record, now, now)
            .ok()
            .filter(|size| *size <= UNBATCHED_APPEND_BYTES_MAX)?;
        builder.clear();
        builder.push_if_fits(usize::MAX, now, record.key, record.value, &record.headers)?;
        let offset = target.partition.try_append_mapped(builder.finish(Compression::None, None).ok()?, now)?;
        if !target.partition.has_nothing_to_notify() {
            target.partition.wake_waiters();
        }
        Some(offset)
    }

    #[inline(never)]
    fn append_via_producer(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        let target = self.cached_lookup.take(); // an error disables the fast path until a send succeeds
        let sent = self.producer.send(record.partition(self.name.partition()))?.wait()?;
        self.cached_lookup = target;
        let _ = self.refresh_cached_lookup(); // the record is in the log, so an error here is ignored
        Ok(sent.offset)
    }

    /// Looks up the partition in the current topic list, and enables the fast path if possible. It stays disabled if
    /// the topic needs compression or syncs, or if the store has a size limit.
    fn refresh_cached_lookup(&mut self) -> Result<()> {
        let core = self.producer.core();
        let topics = &core.engine.topics;
        let version = topics.topic_map_version(); // read first, so that a concurrent change invalidates the target
        if self.cached_lookup.as_ref().is_some_and(|target| target.topic_list_version == version) {
            return Ok(());
        }
        self.cached_lookup = None;
        let queues = core.queues.find(core, self.name.topic())?;
        let topic = topics.get(self.name.topic())?;
        let partition = Arc::clone(topic.partition(self.name.partition())?);
        let is_uncompressed = batch_limits(core, topic.config()).compression == Compression::None;
        if is_uncompressed
            && topic.config().get_durability() == Durability::Os
            && topics.disk_usage().limit_bytes().is_none()
        {
            self.cached_lookup = Some(CachedPartitionLookup { topic_list_version: version, partition, queues });
        }
        Ok(())
    }

    #[cold]
    fn wrong_partition_error(&self, record: &ProducerRecord<'_>) -> Error {
        let number = record.partition.unwrap_or(self.name.partition());
        let requested = TopicPartition::new(record.topic, number);
        Error::illegal_argument(format!("a writer for partition {} cannot append to {requested}", self.name))
    }
}
