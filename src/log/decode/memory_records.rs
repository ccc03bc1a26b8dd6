//! [`Records`] that are built in memory instead of being read from a local log.

use super::records::Records;
use crate::record::{BatchBuilder, Compression, Malformed, assign_offsets};
#[cfg(feature = "kafka")]
use crate::types::Timestamp;
use crate::types::{ConsumedRecord, Offset, TopicPartition};

impl Records {
    /// Encodes `records` as if they had been fetched, with `next_offset` as the position after them. Each record gets
    /// its own batch, because the offsets may be in any order.
    ///
    /// # Errors
    ///
    /// `TooLarge` for a record of 2 GiB, or for records of 4 GiB together.
    pub(crate) fn from_consumed(
        partition: &TopicPartition,
        records: &[ConsumedRecord],
        next_offset: Offset,
    ) -> Result<Self, Malformed> {
        let (mut builder, mut bytes) = (BatchBuilder::new(), Vec::new());
        for record in records {
            let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
            builder.clear();
            builder.push(record.timestamp, record.key.as_deref(), record.value.as_deref(), headers);
            let batch = builder.finish(Compression::None, None)?;
            assign_offsets(batch, record.offset, NO_LEADER_EPOCH);
            bytes.extend_from_slice(batch);
        }
        Records::from_batches(partition.clone(), bytes, records.len(), next_offset)
    }
}

/// A builder for the records of one partition that arrive one at a time from a Kafka cluster.
#[cfg(feature = "kafka")]
#[derive(Debug)]
pub(crate) struct ReceivedRecordsBuilder {
    partition: TopicPartition,
    base_offset: Offset,
    next_offset: Offset,
    count: usize,
    batch: BatchBuilder,
}

#[cfg(feature = "kafka")]
impl ReceivedRecordsBuilder {
    /// Creates an empty builder whose first record will have offset `base`.
    pub(crate) fn new(partition: TopicPartition, base: Offset) -> Self {
        ReceivedRecordsBuilder { partition, base_offset: base, next_offset: base, count: 0, batch: BatchBuilder::new() }
    }

    pub(crate) fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Returns whether a record with this offset can be appended next.
    pub(crate) fn can_append_offset(&self, offset: Offset) -> bool {
        self.next_offset <= offset && offset - self.base_offset <= Offset::from(i32::MAX)
    }

    /// Appends a record whose offset [`can_append_offset`](ReceivedRecordsBuilder::can_append_offset) has accepted.
    pub(crate) fn push(
        &mut self,
        offset: Offset,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) {
        let delta = i32::try_from(offset - self.base_offset).unwrap_or(i32::MAX);
        self.batch.push_at(delta, timestamp, key, value, headers.iter().copied());
        (self.next_offset, self.count) = (offset + 1, self.count + 1);
    }

    /// Returns the records as if they had been fetched from a log.
    ///
    /// # Errors
    ///
    /// `TooLarge` for 2 GiB or more.
    pub(crate) fn finish(mut self) -> Result<Records, Malformed> {
        let batch = self.batch.finish(Compression::None, None)?;
        assign_offsets(batch, self.base_offset, NO_LEADER_EPOCH);
        Records::from_batches(self.partition, batch.to_vec(), self.count, self.next_offset)
    }
}

/// The leader epoch of a batch that was never appended to a log.
const NO_LEADER_EPOCH: i32 = -1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_built_in_memory_read_like_fetched_records() {
        let partition = TopicPartition::new("t", 1);
        let made: Vec<_> = [7, 3, 3, i64::MAX - 1]
            .into_iter()
            .enumerate()
            .map(|(number, offset)| {
                let mut record = ConsumedRecord::new(partition.clone(), offset);
                record.timestamp = number as i64 - 1;
                record.key = (number != 1).then(|| vec![7; number * 100]);
                record.value = (number != 2).then(Vec::new);
                record.headers = vec![("h".to_owned(), None); number];
                record
            })
            .collect();
        let mut records = Records::from_consumed(&partition, &made, 9).unwrap();
        let is_same = |records: &Records, made: &[ConsumedRecord]| {
            assert_eq!((records.len(), records.iter().count()), (made.len(), made.len()));
            for (record, made) in records.iter().zip(made) {
                assert_eq!((record.offset(), record.timestamp()), (made.offset, made.timestamp));
                assert_eq!((record.key(), record.value()), (made.key.as_deref(), made.value.as_deref()));
                assert_eq!(record.headers().filter(|header| header.key() == "h").count(), made.headers.len());
            }
        };
        is_same(&records, &made);
        let first = records.split_to(1);
        is_same(&first, &made[..1]);
        is_same(&records, &made[1..]);
        assert_eq!(records.next_offset(), 9);
        let key = records.iter().nth(1).unwrap().key().unwrap();
        assert_eq!(records.share(key).unwrap(), vec![7; 200]);
        assert!(Records::from_consumed(&partition, &[], 9).unwrap().iter().next().is_none());
    }
}
