//! Offsets that were committed in transactions which have not ended.
//!
//! Of the records for one partition of one group, the last in the log counts that is in no transaction or in a committed one,
//! whatever the order of the markers. A replay and compaction find the same.

use std::collections::HashMap;

use super::record::CoordinatorRecord;
use crate::record::ProducerEpoch;
use crate::types::TopicPartition;

/// By group and partition: the producers and their records, in the order of the log.
#[derive(Debug, Default)]
pub(super) struct Pending(HashMap<(String, TopicPartition), Vec<(ProducerEpoch, CoordinatorRecord)>>);

impl Pending {
    /// Takes note of a record that was appended in a producer's transaction.
    pub(super) fn add(&mut self, producer: ProducerEpoch, record: CoordinatorRecord) {
        let Some((group, partition)) = record.committed_partition() else { return };
        let records = self.0.entry((group.to_owned(), partition)).or_default();
        records.retain(|(other, _)| other.id != producer.id);
        records.push((producer, record));
    }

    /// Takes note of a record that was appended in no transaction.
    pub(super) fn supersede(&mut self, record: &CoordinatorRecord) {
        if !self.0.is_empty()
            && let Some((group, partition)) = record.committed_partition()
        {
            self.0.remove(&(group.to_owned(), partition));
        }
    }

    /// Ends a producer's transaction. Returns the records that count from now on.
    pub(super) fn end(&mut self, producer_id: i64, commits: bool) -> Vec<CoordinatorRecord> {
        let mut counting = Vec::new();
        self.0.retain(|_, records| {
            match records.iter().position(|(producer, _)| producer.id == producer_id) {
                Some(at) if commits => counting.extend(records.drain(..=at).next_back().map(|(_, record)| record)),
                Some(at) => _ = records.remove(at),
                None => {}
            }
            !records.is_empty()
        });
        counting
    }

    /// Returns each record with its producer.
    pub(super) fn records(&self) -> impl Iterator<Item = &(ProducerEpoch, CoordinatorRecord)> {
        self.0.values().flatten()
    }

    /// Group and partition of each.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, &TopicPartition)> {
        self.0.keys().map(|(group, partition)| (group.as_str(), partition))
    }
}
