//! One partition, written to by one thread.

use super::local::accumulator::ALONE_MAX;
use super::local::cached_clock;
use super::local::producer::LocalProducer;
use super::local::topic_queues::{TopicQueue, batch_limits};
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
    /// For all that takes more than a store.
    producer: LocalProducer,
    name: TopicPartition,
    target: Option<Target>,
    /// Where records are encoded.
    builder: BatchBuilder,
}

/// The partition, as the topics of one version have it.
#[derive(Debug)]
struct Target {
    version: u64,
    partition: Arc<Partition>,
    /// What the topic refuses.
    queues: Arc<TopicQueue>,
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
            PartitionWriter { producer, name: partition.clone(), target: None, builder: BatchBuilder::new() };
        writer.find_target()?;
        Ok(writer)
    }
}

impl PartitionWriter {
    /// Appends a record, and returns its offset when it is as durable as its topic promises, and as it
    /// [asks for](ProducerRecord::durability).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a record of another topic or partition; those of
    /// [`send`](Producer::send) and [`wait`](crate::Ack::wait).
    #[inline]
    pub fn append(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        if *record.topic != *self.name.topic() || record.partition.is_some_and(|number| number != self.name.partition())
        {
            return Err(self.is_for_another(&record));
        }
        match self.store(&record) {
            Some(offset) => Ok(offset),
            None => self.append_slowly(record),
        }
    }

    /// The partition that it writes to.
    pub fn partition(&self) -> &TopicPartition {
        &self.name
    }

    /// Appends a record if it can be stored at once.
    #[inline]
    fn store(&mut self, record: &ProducerRecord<'_>) -> Option<Offset> {
        let PartitionWriter { producer, target, builder, .. } = self;
        let (shared, target) = (producer.shared(), target.as_ref()?);
        let is_simple = record.timestamp.is_none() && record.durability == Durability::Os;
        if !is_simple || target.version != shared.engine.topics.version() {
            return None;
        }
        let now = cached_clock::now(&*shared.engine.clock);
        target.queues.check(record, now, now).ok().filter(|size| *size <= ALONE_MAX)?;
        builder.clear();
        builder.push_within(usize::MAX, now, (record.key, record.value), &record.headers)?;
        let offset = target.partition.try_store(builder.finish(Compression::None, None).ok()?, now)?;
        if !target.partition.has_nobody_waiting() {
            target.partition.wake_waiters();
        }
        Some(offset)
    }

    #[inline(never)]
    fn append_slowly(&mut self, record: ProducerRecord<'_>) -> Result<Offset> {
        let target = self.target.take(); // after an error nothing is stored before this way has worked again
        let sent = self.producer.send(record.partition(self.name.partition()))?.wait()?;
        self.target = target;
        let _ = self.find_target(); // the record is in the log, whatever comes of this
        Ok(sent.offset)
    }

    /// Finds the partition in the present topics. There is no target while what is stored has to be compressed or synced, or
    /// needs room in a store with a limit.
    fn find_target(&mut self) -> Result<()> {
        let shared = self.producer.shared();
        let topics = &shared.engine.topics;
        let version = topics.version(); // before the look
        if self.target.as_ref().is_some_and(|target| target.version == version) {
            return Ok(());
        }
        self.target = None;
        let queues = shared.queues.find(shared, self.name.topic())?;
        let topic = topics.get(self.name.topic())?;
        let partition = Arc::clone(topic.partition(self.name.partition())?);
        let is_plain = batch_limits(shared, topic.config()).compression == Compression::None;
        if is_plain && topic.config().get_durability() == Durability::Os && topics.usage().limit().is_none() {
            self.target = Some(Target { version, partition, queues });
        }
        Ok(())
    }

    #[cold]
    fn is_for_another(&self, record: &ProducerRecord<'_>) -> Error {
        let number = record.partition.unwrap_or(self.name.partition());
        let wanted = TopicPartition::new(record.topic, number);
        Error::illegal_argument(format!("a writer of {} cannot append to {wanted}", self.name))
    }
}
