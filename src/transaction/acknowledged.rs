//! The records that were acknowledged to a remote producer in its open transaction.
//!
//! Such records are synced before the response, so neither a kill nor a power cut loses them. A failing device or a repair still
//! can. The next open therefore compares this list with the logs before it lets the transaction continue.
//!
//! The list is a header of the transaction's state record, and its presence marks the transaction as resumable. It is written after
//! the sync of the records and is not synced itself: it may lag behind the acknowledgements, but never runs ahead of the logs.
//!
//! ```text
//! [i32 index among the transaction's partitions, sorted by name  uuid topic id  i64 first offset  i64 end offset]
//! ```

use std::ops::Range;

use uuid::Uuid;

use crate::collections::{SortedMap, SortedSet};
use crate::error::Result;
use crate::primitive::{Encoding, Reader, Writer};
use crate::topic::Topics;
use crate::types::{Offset, TopicPartition};

/// The name of the record header that holds the acknowledged ranges.
pub(super) const ACKNOWLEDGED_RANGES_HEADER: &str = "thalweg.acknowledged";

/// The encoded size of one partition's entry in the header, in bytes.
const ENCODED_PARTITION_ENTRY_BYTES: usize = 36;

/// The records that were acknowledged to a producer in its open transaction. For each partition, holds the topic id and
/// the offset range from the transaction's first record to its last acknowledged one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AcknowledgedRanges(SortedMap<TopicPartition, (Uuid, Range<Offset>)>);

impl AcknowledgedRanges {
    /// Records that `offsets` of the partition `name` were acknowledged to the producer. The records must already be
    /// durable. Returns false if these offsets were already recorded.
    pub(super) fn extend(&mut self, name: &TopicPartition, topic_id: Uuid, offsets: Range<Offset>) -> bool {
        let is_listed = self.0.get(name).is_some_and(|(id, listed)| *id == topic_id && offsets.end <= listed.end);
        if !is_listed {
            self.0.insert(name.clone(), (topic_id, offsets));
        }
        !is_listed
    }

    /// Returns a partition that no longer has all the listed records. Records of deleted topics do not count as lost.
    ///
    /// # Errors
    ///
    /// A read error that may not recur, such as a lack of file handles.
    pub(super) fn find_partition_with_lost_records(
        &self,
        topics: &Topics,
        producer_id: i64,
    ) -> Result<Option<&TopicPartition>> {
        for (name, (topic_id, offsets)) in &self.0 {
            let Some(partition) = topics.partition(name).ok().filter(|found| found.topic_id() == *topic_id) else {
                continue;
            };
            // Skip an offline partition. The transaction cannot commit while the partition is offline. It comes back
            // online only at a later broker start, which then looks for lost records in it.
            let Ok(log) = partition.log() else { continue };
            match log.is_open_transaction_intact(producer_id, offsets.clone()) {
                Ok(true) => {}
                Err(error) if error.is_transient_io() => return Err(error),
                Ok(false) | Err(_) => return Ok(Some(name)),
            }
        }
        Ok(None)
    }

    /// Encodes the acknowledged offset ranges as the value of a record header. Partitions that do not fit into
    /// `len_max` bytes are left out.
    pub(super) fn encode(&self, partitions: &SortedSet<TopicPartition>, len_max: usize) -> Vec<u8> {
        let mut header = Vec::new();
        let mut writer = Writer::new(&mut header, Encoding::Classic);
        let listed = (0..).zip(partitions).filter_map(|(index, name)| Some((index, self.0.get(name)?)));
        for (index, (topic_id, offsets)) in listed.take(len_max / ENCODED_PARTITION_ENTRY_BYTES) {
            writer.i32(index);
            writer.uuid(*topic_id);
            writer.i64(offsets.start);
            writer.i64(offsets.end);
        }
        header
    }

    /// Decodes the acknowledged offset ranges from the value of a record header. Returns `None` if the value is
    /// malformed.
    pub(super) fn decode(header: &[u8], partitions: &SortedSet<TopicPartition>) -> Option<Self> {
        let names: Vec<_> = partitions.iter().collect();
        let entries = header.chunks(ENCODED_PARTITION_ENTRY_BYTES).map(|entry| {
            let mut reader = Reader::new(entry);
            let name = *names.get(usize::try_from(reader.i32().ok()?).ok()?)?;
            Some((name.clone(), (reader.uuid().ok()?, reader.i64().ok()?..reader.i64().ok()?)))
        });
        entries.collect::<Option<_>>().map(AcknowledgedRanges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_offsets_round_trip_through_a_record_header() {
        let names: SortedSet<_> = (0..3).map(|number| TopicPartition::new("t", number)).collect();
        let entry = |number| (TopicPartition::new("t", number), (Uuid::from_u128(7), 5..9));
        let ranges = AcknowledgedRanges([entry(0), entry(2)].into_iter().collect());
        let header = ranges.encode(&names, usize::MAX);
        assert_eq!(AcknowledgedRanges::decode(&header, &names).as_ref(), Some(&ranges));
        let shortened = ranges.encode(&names, header.len() - 1);
        assert_eq!(
            AcknowledgedRanges::decode(&shortened, &names),
            Some(AcknowledgedRanges([entry(0)].into_iter().collect()))
        );
        assert_eq!(AcknowledgedRanges::decode(&header[..header.len() - 1], &names), None);
        assert_eq!(AcknowledgedRanges::decode(&header, &SortedSet::new()), None);
    }
}
