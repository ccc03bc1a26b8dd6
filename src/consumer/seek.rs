//! Moving positions.

use super::consumer::{Consumer, on_side};
use crate::client::OffsetAndMetadata;
use crate::error::{Error, Result};
use crate::types::TopicPartition;

impl Consumer {
    /// Sets the offset at which the next poll reads `partition`. Seeking commits nothing.
    ///
    /// You can pass a plain offset, a [committed](Consumer::committed) offset, one of a poll's
    /// [next offsets](crate::ConsumerRecords::next_offsets), or an offset [found by time](Consumer::offsets_for_times). The next
    /// poll checks whether the offset exists.
    ///
    /// An [`OffsetAndMetadata`] can carry the leader epoch of the preceding record. If a crash has since lost that record, the
    /// next poll resumes at the first offset that changed. If the log does not know the epoch,
    /// [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) decides. If that policy is `None`, the poll fails with
    /// [`LogTruncation`](crate::ErrorKind::LogTruncation) instead.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// # let producer = broker.producer(ProducerConfig::new())?;
    /// # (0..5).try_for_each(|_| producer.send(ProducerRecord::new("orders", "a pear"))?.wait().map(drop))?;
    /// let partition = TopicPartition::new("orders", 0);
    /// let mut consumer = broker.consumer(ConsumerConfig::new())?;
    /// consumer.assign(&[partition.clone()])?;
    /// consumer.seek(&partition, 3)?;
    /// let records = consumer.poll(Duration::from_secs(1))?;
    /// assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [3, 4]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if the partition is not assigned.
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a negative offset.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) for an offset from an earlier topic with the same name.
    ///   Any offset fails this way if the topic was deleted and recreated since the last poll. Poll first in that case.
    pub fn seek(&mut self, partition: &TopicPartition, to: impl Into<OffsetAndMetadata>) -> Result<()> {
        let to = to.into();
        if to.offset() < 0 {
            return Err(Error::illegal_argument(format!("cannot seek to offset {}: it is negative", to.offset())));
        }
        on_side!(&mut self.side, seek(partition, to))
    }

    /// Seeks to the log start of these partitions, or of all assigned partitions if the list is empty.
    ///
    /// The log start is looked up when the position is next needed, not during this call.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if a partition is not assigned.
    /// - [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if a topic was deleted and recreated since the last poll.
    ///   Poll first in that case.
    ///
    /// No position changes after an error.
    pub fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, seek_to_beginning(partitions))
    }

    /// Seeks to the end of these partitions, or of all assigned partitions if the list is empty.
    ///
    /// The end is looked up at the next call of [`poll`](Consumer::poll) or [`position`](Consumer::position). Records that are
    /// sent before then are skipped.
    ///
    /// # Errors
    ///
    /// The same as [`seek_to_beginning`](Consumer::seek_to_beginning).
    pub fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, seek_to_end(partitions))
    }
}
