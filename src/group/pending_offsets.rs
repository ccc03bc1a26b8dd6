//! Offsets that were committed in transactions that are still open.
//!
//! The committed offset of a group and partition is the last commit record in the log, ignoring records of open and
//! aborted transactions. The order in which the transactions commit does not matter. Replay and compaction follow the
//! same rule.

use smallvec::SmallVec;

use super::record::CoordinatorRecord;
use crate::collections::{FastState, HashMap};
use crate::record::ProducerIdAndEpoch;
use crate::types::TopicPartition;

/// The commit records for one group and partition in log order, each with the producer that wrote it.
type PendingRecords = SmallVec<[(ProducerIdAndEpoch, CoordinatorRecord); 1]>;

/// The offset commits of open transactions, by group and then by partition. No inner map or list is empty.
#[derive(Debug, Default)]
pub(super) struct PendingTxnOffsets(HashMap<String, HashMap<TopicPartition, PendingRecords, FastState>, FastState>);

impl PendingTxnOffsets {
    /// Adds a record that was appended in a producer's transaction, replacing that producer's earlier one for the same
    /// key.
    pub(super) fn add(&mut self, producer: ProducerIdAndEpoch, record: CoordinatorRecord) {
        let Some((group, partition)) = record.group_and_partition_of_commit() else { return };
        let records = self.0.entry(group.to_owned()).or_default().entry(partition).or_default();
        records.retain(|(other, _)| other.id != producer.id);
        records.push((producer, record));
    }

    /// Drops the offsets that open transactions have committed for the same group and partition as `record`. That
    /// record is not transactional and comes later in the log, so it overrides them.
    pub(super) fn remove_offsets_superseded_by(&mut self, record: &CoordinatorRecord) {
        if !self.0.is_empty()
            && let Some((group, partition)) = record.group_and_partition_of_commit()
            && let Some(partitions) = self.0.get_mut(group)
        {
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.0.remove(group);
            }
        }
    }

    /// Ends a producer's transaction. Returns the records that take effect, which is none for an abort.
    pub(super) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) -> SmallVec<[CoordinatorRecord; 1]> {
        let mut effective = SmallVec::new();
        let mut end = |records: &mut PendingRecords| {
            match records.iter().position(|(producer, _)| producer.id == producer_id) {
                Some(index) if is_commit => {
                    effective.extend(records.drain(..=index).next_back().map(|(_, record)| record))
                }
                Some(index) => _ = records.remove(index),
                None => {}
            }
            !records.is_empty()
        };
        self.0.retain(|_, partitions| {
            partitions.retain(|_, records| end(records));
            !partitions.is_empty()
        });
        effective
    }

    /// Returns each record with its producer.
    pub(super) fn records(&self) -> impl Iterator<Item = &(ProducerIdAndEpoch, CoordinatorRecord)> {
        self.0.values().flat_map(HashMap::values).flatten()
    }

    /// Returns each group and partition that has a pending offset.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, &TopicPartition)> {
        self.0.iter().flat_map(|(group, partitions)| partitions.keys().map(|partition| (group.as_str(), partition)))
    }

    /// Returns the size with which the pending offsets count toward the server's limit. Visits each of them.
    #[cfg(feature = "server")]
    pub(super) fn offset_bytes(&self) -> usize {
        let bytes = |(_, record): &(_, CoordinatorRecord)| match record {
            CoordinatorRecord::OffsetCommit { group, topic, committed: Some(committed), .. } => {
                super::machine::counted_offset_bytes(group, topic, &committed.metadata)
            }
            _ => 0,
        };
        self.records().map(bytes).sum()
    }

    /// Returns each group that has a pending offset.
    #[cfg(feature = "server")]
    pub(super) fn groups(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    #[cfg(feature = "server")]
    pub(super) fn has_group(&self, group: &str) -> bool {
        self.0.contains_key(group)
    }
}
