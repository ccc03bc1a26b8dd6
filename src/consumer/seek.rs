//! Moving positions.

use super::consumer::{Consumer, on_side};
use crate::client::OffsetAndMetadata;
use crate::error::{Error, Result};
use crate::types::TopicPartition;

impl Consumer {
    /// Has the next poll read `partition` from an offset on, which may also be what was [committed](Consumer::committed),
    /// what a poll has said to [go on with](crate::ConsumerRecords::next_offsets), or what was [found by
    /// time](Consumer::offsets_for_times). Nothing is committed by it. Whether there is such an offset shows at the next poll.
    ///
    /// An [`OffsetAndMetadata`] with a leader epoch says what the offset was found behind. If a crash has taken those records
    /// since, the next poll goes on at the first offset that is not what it was; or, if the epoch is not one of this log,
    /// where [`auto_offset_reset`](crate::ConsumerConfig::auto_offset_reset) leads; or it fails with
    /// [`LogTruncation`](crate::ErrorKind::LogTruncation) if that is `None`.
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
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if the partition is not assigned,
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a negative offset,
    /// [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) for one that was found in an earlier topic of the name, and
    /// for any if the topic was deleted and made anew since the last poll: poll first.
    pub fn seek(&mut self, partition: &TopicPartition, to: impl Into<OffsetAndMetadata>) -> Result<()> {
        let to = to.into();
        if to.offset() < 0 {
            return Err(Error::illegal_argument(format!("cannot seek to offset {}: it is negative", to.offset())));
        }
        on_side!(&mut self.side, seek(partition, to))
    }

    /// Has the next poll read these partitions from their first record on; all assigned ones if there are none in the list.
    /// The first record is the one that is first by then.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](crate::ErrorKind::IllegalState) if one of them is not assigned,
    /// [`InconsistentTopicId`](crate::ErrorKind::InconsistentTopicId) if its topic was deleted and made anew since the last poll:
    /// poll first. Then none is moved.
    pub fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, seek_to_beginning(partitions))
    }

    /// Has these partitions return what comes from now on; all assigned ones if there are none in the list. "Now" is the next
    /// [`poll`](Consumer::poll), or the next time that the [`position`](Consumer::position) is asked for: what is sent
    /// before is passed over.
    ///
    /// # Errors
    ///
    /// As [`seek_to_beginning`](Consumer::seek_to_beginning).
    pub fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        on_side!(&mut self.side, seek_to_end(partitions))
    }
}
