//! What can be asked about topics and partitions, whether they are assigned or not.

use super::consumer::{Consumer, on_side};
use crate::client::OffsetAndMetadata;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::topic::TopicDescription;
use crate::types::{Offset, Timestamp, TopicPartition};

/// A record that was found by its time: [`Consumer::offsets_for_times`]. It can be [sought](Consumer::seek) as it is.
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

    /// The record's offset.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// The record's timestamp, in milliseconds.
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// The leader epoch in which the record was appended, if that is known.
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
    /// The first record, in offset order, with this timestamp (milliseconds) or a later one, for each partition; `None` where
    /// there is none. The answers are in the order of the questions. Positions stay as they are.
    ///
    /// To read again what came since a moment in the past, after a bug or an outage:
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
    ///         None => consumer.seek_to_end(&[partition])?, // nothing came since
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
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for a negative timestamp,
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), [`CorruptRecord`](ErrorKind::CorruptRecord) where
    /// batches do not hold that have to be looked at, [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed).
    pub fn offsets_for_times(
        &self,
        times: &[(TopicPartition, Timestamp)],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndTimestamp>)>> {
        if let Some((partition, time)) = times.iter().find(|(_, time)| *time < 0) {
            let reason = format!("cannot look for timestamp {time}: it is negative");
            return Err(Error::illegal_argument(reason).in_partition(partition));
        }
        on_side!(&self.side, offsets_for_times(times))
    }

    /// The first offset that can be read, for each of these partitions, in their order. Positions stay as they are.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), [`Wakeup`](ErrorKind::Wakeup),
    /// [`Closed`](ErrorKind::Closed), and why a partition cannot be read.
    pub fn beginning_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        on_side!(&self.side, beginning_offsets(partitions))
    }

    /// The end (exclusive) of what can be read, for each of these partitions, in their order: the offset of the next record.
    /// Positions stay as they are.
    ///
    /// At [`ReadCommitted`](crate::IsolationLevel::ReadCommitted) it is where the oldest open transaction begins, if there is one.
    ///
    /// # Errors
    ///
    /// As [`beginning_offsets`](Consumer::beginning_offsets).
    pub fn end_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        on_side!(&self.side, end_offsets(partitions))
    }

    /// The partitions of a topic, by number; none if there is no such topic.
    ///
    /// # Errors
    ///
    /// [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed), and why a topic that is there could not be opened.
    pub fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        on_side!(&self.side, partitions_for(topic))
    }

    /// All topics, by name, internal ones included.
    ///
    /// # Errors
    ///
    /// [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed).
    pub fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        on_side!(&self.side, list_topics())
    }
}
