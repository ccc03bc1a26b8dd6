//! The result of a poll.

use std::ops::Deref;

use uuid::Uuid;

use crate::client_types::OffsetAndMetadata;
use crate::log::{Records, RecordsIter};
use crate::record::Record;
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// The records of one poll, grouped by partition.
///
/// They do not borrow from the consumer. You can keep them, or send them to another thread, while you continue to poll.
#[derive(Clone, Debug, Default)]
pub struct ConsumerRecords {
    /// The polled records, grouped by partition. An entry has no records if the poll only advanced that partition's
    /// position past batches that it skipped.
    pub(super) by_partition: Vec<(Records, PartitionRecordsMetadata)>,
}

/// Metadata about a partition's polled records that the records themselves do not carry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartitionRecordsMetadata {
    /// The leader epoch of the last record.
    pub(super) leader_epoch: Option<i32>,
    pub(super) topic_id: Option<Uuid>,
    /// The delivery count, if the records come from a share group.
    pub(super) delivery_count: Option<i16>,
}

impl ConsumerRecords {
    pub(super) fn push(&mut self, records: Records, origin: PartitionRecordsMetadata) {
        self.by_partition.push((records, origin));
    }

    /// Creates a poll result from records that a share group delivered. Each item is a set of records with their common
    /// delivery count.
    pub(crate) fn from_share_deliveries(parts: impl IntoIterator<Item = (Records, i16)>) -> Self {
        let origin =
            |count| PartitionRecordsMetadata { delivery_count: Some(count), ..PartitionRecordsMetadata::default() };
        ConsumerRecords { by_partition: parts.into_iter().map(|(records, count)| (records, origin(count))).collect() }
    }

    /// Returns whether the poll advanced any position, even without returning records.
    pub(super) fn has_advanced_any_position(&self) -> bool {
        !self.by_partition.is_empty()
    }

    /// Truncates each partition's records to the length that `count` returns for them.
    pub(crate) fn truncate_each_partition(&mut self, mut count: impl FnMut(&Records) -> usize) {
        for (records, _) in &mut self.by_partition {
            let count = count(records);
            if count < records.len() {
                *records = records.split_to(count);
            }
        }
        self.by_partition.retain(|(records, _)| !records.is_empty());
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.by_partition.iter().map(|(records, _)| records.len()).sum()
    }

    /// Returns whether the poll returned no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the partitions that have records. The records of each partition are in offset order.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &Records)> {
        let records = self.by_partition.iter().map(|(records, _)| records).filter(|records| !records.is_empty());
        records.map(|records| (records.partition(), records))
    }

    /// Returns the offsets to commit after these records are processed.
    ///
    /// Each offset follows the last record of its partition, and any skipped batches without application records after it. You
    /// can also [seek](crate::Consumer::seek) to these offsets later, to continue after these records.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// # broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
    /// # let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    /// # let mut consumer = broker.consumer(config)?;
    /// # consumer.subscribe(&["orders"])?;
    /// let records = consumer.poll(Duration::from_secs(1))?;
    /// // Process them, and then:
    /// consumer.commit_sync_offsets(&records.next_offsets())?;
    /// # consumer.close()
    /// # }
    /// ```
    pub fn next_offsets(&self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        let next = |(records, origin): &(Records, PartitionRecordsMetadata)| {
            let next = offset_to_commit(records.next_offset(), origin.leader_epoch);
            let partition = records.partition();
            let next = if let Some(topic_id) = origin.topic_id {
                next.with_source_topic_id(partition, topic_id)
            } else {
                next
            };
            (partition.clone(), next)
        };
        self.by_partition.iter().map(next).collect()
    }

    /// Iterates over all records, one partition after another. The order of the partitions is unspecified.
    #[inline]
    pub fn iter(&self) -> ConsumerRecordsIter<'_> {
        ConsumerRecordsIter { current: None, remaining: self.by_partition.iter() }
    }
}

impl<'a> IntoIterator for &'a ConsumerRecords {
    type Item = ConsumerRecord<'a>;
    type IntoIter = ConsumerRecordsIter<'a>;

    fn into_iter(self) -> ConsumerRecordsIter<'a> {
        self.iter()
    }
}

/// Iterator over [`ConsumerRecords`].
#[derive(Clone, Debug)]
pub struct ConsumerRecordsIter<'a> {
    /// The current partition, its remaining records and their delivery count.
    current: Option<(&'a TopicPartition, RecordsIter<'a>, Option<i16>)>,
    remaining: std::slice::Iter<'a, (Records, PartitionRecordsMetadata)>,
}

impl<'a> Iterator for ConsumerRecordsIter<'a> {
    type Item = ConsumerRecord<'a>;

    #[inline(always)] // like `RecordsIter::next`
    fn next(&mut self) -> Option<ConsumerRecord<'a>> {
        loop {
            if let Some((partition, records, delivery_count)) = &mut self.current
                && let Some(record) = records.next()
            {
                return Some(ConsumerRecord { partition, record, delivery_count: *delivery_count });
            }
            let (records, origin) = self.remaining.next()?;
            self.current = Some((records.partition(), records.iter(), origin.delivery_count));
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let current = self.current.as_ref().map_or(0, |(_, records, _)| records.len());
        let left = current + self.remaining.as_slice().iter().map(|(records, _)| records.len()).sum::<usize>();
        (left, Some(left))
    }
}

impl ExactSizeIterator for ConsumerRecordsIter<'_> {}

/// Builds the value to commit from the next offset to read and the leader epoch of the preceding record.
pub(super) fn offset_to_commit(offset: Offset, leader_epoch: Option<i32>) -> OffsetAndMetadata {
    OffsetAndMetadata::new(offset).with_leader_epoch(leader_epoch.unwrap_or(-1)) // a negative epoch means none
}

/// A record together with its partition. [`Record`] provides the key, the value and the other fields.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerRecord<'a> {
    partition: &'a TopicPartition,
    record: Record<'a>,
    delivery_count: Option<i16>,
}

impl<'a> ConsumerRecord<'a> {
    pub(crate) fn new(partition: &'a TopicPartition, record: Record<'a>) -> Self {
        ConsumerRecord { partition, record, delivery_count: None }
    }

    /// Returns the topic's name.
    pub fn topic(&self) -> &'a str {
        self.partition.topic()
    }

    /// Returns the partition's number.
    pub fn partition(&self) -> i32 {
        self.partition.partition()
    }

    /// Returns how often a [share group](crate::queue) has delivered the record, including this time. It is `None` for other
    /// consumers.
    pub fn delivery_count(&self) -> Option<i16> {
        self.delivery_count
    }

    /// Returns the topic and partition.
    pub fn topic_partition(&self) -> &'a TopicPartition {
        self.partition
    }
}

impl<'a> Deref for ConsumerRecord<'a> {
    type Target = Record<'a>;

    fn deref(&self) -> &Record<'a> {
        &self.record
    }
}

impl From<ConsumerRecord<'_>> for ConsumedRecord {
    fn from(record: ConsumerRecord<'_>) -> Self {
        let headers = record.headers().map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec)));
        let mut consumed = ConsumedRecord::new(record.partition.clone(), record.offset());
        consumed.timestamp = record.timestamp();
        consumed.key = record.key().map(<[u8]>::to_vec);
        consumed.value = record.value().map(<[u8]>::to_vec);
        consumed.headers = headers.collect();
        consumed
    }
}
