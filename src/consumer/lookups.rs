//! The public lookups of topics and offsets, which work for unassigned partitions too.

use super::consumer::{Consumer, dispatch};
use crate::client_types::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::topic::TopicDescription;
use crate::types::{Offset, Timestamp, TopicPartition};

/// The offset and timestamp of a record that [`Consumer::offsets_for_times`] found. You can [seek](Consumer::seek) to it
/// directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    offset: Offset,
    timestamp: Timestamp,
    leader_epoch: Option<i32>,
}

impl OffsetAndTimestamp {
    pub(super) fn new(offset: Offset, timestamp: Timestamp, leader_epoch: Option<i32>) -> Self {
        OffsetAndTimestamp { offset, timestamp, leader_epoch }
    }

    /// Returns the record's offset.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the record's timestamp, in milliseconds.
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// Returns the leader epoch in which the record was appended, if it is known.
    pub fn leader_epoch(&self) -> Option<i32> {
        self.leader_epoch
    }
}

impl From<OffsetAndTimestamp> for OffsetAndMetadata {
    fn from(found: OffsetAndTimestamp) -> Self {
        OffsetAndMetadata::new(found.offset)
    }
}

impl Consumer {
    /// Finds the first record of each partition, in offset order, whose timestamp is at least the given one (in milliseconds).
    ///
    /// The results are in the order of the arguments, with `None` if there is no such record. Positions do not change.
    ///
    /// This example rereads all records since a point in time, for example after a bug or an outage:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 2, TopicConfig::new())?;
    /// # let producer = broker.producer(ProducerConfig::new())?;
    /// # for (partition, timestamp) in [(0, 1000), (0, 2000), (0, 3000), (1, 1000)] {
    /// #     let record = ProducerRecord::new("orders", "a pear").partition(partition).timestamp(timestamp);
    /// #     producer.send(record)?.wait()?;
    /// # }
    /// # let mut consumer = broker.consumer(ConsumerConfig::new())?;
    /// # consumer.assign(&[TopicPartition::new("orders", 0), TopicPartition::new("orders", 1)])?;
    /// # let outage = 1500;
    /// let since: Vec<_> = consumer.assignment().into_iter().map(|partition| (partition, outage)).collect();
    /// for (partition, found) in consumer.offsets_for_times(&since)? {
    ///     match found {
    ///         Some(record) => consumer.seek(&partition, record)?,
    ///         None => consumer.seek_to_end(&[partition])?, // no newer records
    ///     }
    /// }
    /// let records = consumer.poll(Duration::from_secs(1))?;
    /// assert_eq!(records.iter().map(|record| record.timestamp()).collect::<Vec<_>>(), [2000, 3000]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) for a negative timestamp.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if a partition does not exist.
    /// - [`CorruptRecord`](ErrorKind::CorruptRecord) if the search has to read a corrupt batch.
    /// - [`Wakeup`](ErrorKind::Wakeup) or [`Closed`](ErrorKind::Closed).
    pub fn offsets_for_times(
        &self,
        times: &[(TopicPartition, Timestamp)],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndTimestamp>)>> {
        if let Some((partition, time)) = times.iter().find(|(_, time)| *time < 0) {
            let reason = format!("cannot look up timestamp {time}: it is negative");
            return Err(Error::illegal_argument(reason).in_partition(partition));
        }
        let found = dispatch!(&self.backend, offsets_for_times(times))?;
        Ok(times.iter().map(|(partition, _)| partition.clone()).zip(found).collect())
    }

    /// Returns the first readable offset of each partition, in the given order. Positions do not change.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), [`Wakeup`](ErrorKind::Wakeup),
    /// [`Closed`](ErrorKind::Closed), or the error from reading a partition.
    pub fn beginning_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        Ok(partitions.iter().cloned().zip(dispatch!(&self.backend, beginning_offsets(partitions))?).collect())
    }

    /// Returns the readable end (exclusive) of each partition, in the given order. Positions do not change.
    ///
    /// This is the offset of the next record that will become readable. At
    /// [`ReadCommitted`](crate::IsolationLevel::ReadCommitted), it is the start of the oldest open transaction, if there is one.
    ///
    /// # Errors
    ///
    /// The same as [`beginning_offsets`](Consumer::beginning_offsets).
    pub fn end_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        Ok(partitions.iter().cloned().zip(dispatch!(&self.backend, end_offsets(partitions))?).collect())
    }

    /// Returns the partitions of a topic, sorted by number. The list is empty if the topic does not exist.
    ///
    /// # Errors
    ///
    /// [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed), or the error from opening an existing topic.
    pub fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        dispatch!(&self.backend, partitions_for(topic))
    }

    /// Describes all topics, including internal ones, sorted by name.
    /// On a cluster, a topic shows default settings if the consumer may not read its real ones.
    ///
    /// # Errors
    ///
    /// [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed).
    pub fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        dispatch!(&self.backend, list_topics())
    }
}
