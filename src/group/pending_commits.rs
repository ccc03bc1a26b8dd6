//! Offset commits that have been appended but have not taken effect yet.

use std::collections::VecDeque;

use super::event::EventTime;
use super::machine::GroupStateMachine;
use super::pending_offsets::PendingTxnOffsets;
use super::record::CoordinatorRecord;
use crate::collections::{SortedMap, SortedSet};
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::types::{Offset, TopicPartition};

/// Offset commits that were appended to `__consumer_offsets` but are not durable yet, queued in log order for each of
/// its partitions.
///
/// If a partition's log fails, it is unknown whether its queued commits were stored. They stay queued, and the next
/// broker start loads whatever the log contains.
#[derive(Debug, Default)]
pub(super) struct CommitsAwaitingDurability {
    queue_by_offsets_partition: SortedMap<i32, CommitQueue>,
    /// Commits that wait for their transaction to end instead of for a sync.
    pub(super) transactional: PendingTxnOffsets,
}

#[derive(Debug)]
struct CommitQueue {
    partition: Arc<Partition>,
    records: VecDeque<(Offset, CoordinatorRecord)>,
}

impl CommitsAwaitingDurability {
    /// Takes records that were just appended to `partition`, each with its log offset, and applies or queues them. The
    /// offset [`Offset::MAX`] marks a record whose append failed.
    ///
    /// An offset commit is applied to `machine` immediately if it is already durable and no earlier record of the
    /// partition is queued. Otherwise it is queued. A membership record that was appended is applied immediately even
    /// if it is not durable. The caller must hold back any response that needs the record to be durable.
    pub(super) fn push(
        &mut self,
        partition: &Arc<Partition>,
        records: impl IntoIterator<Item = (Offset, CoordinatorRecord)>,
        machine: &mut GroupStateMachine,
        now: EventTime,
    ) {
        let number = partition.name().partition();
        let is_first = !self.queue_by_offsets_partition.contains_key(&number);
        let durable = if is_first { durable_end_offset(partition) } else { Offset::MIN }; // earlier queued records must be applied first
        for (offset, record) in records {
            self.transactional.remove_offsets_superseded_by(&record);
            let is_commit = matches!(record, CoordinatorRecord::OffsetCommit { .. });
            if offset < durable || !is_commit && offset < Offset::MAX {
                machine.apply(record, now);
                continue;
            }
            let queue = || CommitQueue { partition: Arc::clone(partition), records: VecDeque::new() };
            self.queue_by_offsets_partition.entry(number).or_insert_with(queue).records.push_back((offset, record));
        }
    }

    /// Applies the queued commits that have become durable to `machine`.
    pub(super) fn apply_durable_commits(&mut self, machine: &mut GroupStateMachine, now: impl FnOnce() -> EventTime) {
        if self.queue_by_offsets_partition.is_empty() {
            return;
        }
        let now = now();
        self.queue_by_offsets_partition.retain(|_, queue| {
            let durable = durable_end_offset(&queue.partition);
            while queue.records.front().is_some_and(|(offset, _)| *offset < durable)
                && let Some((_, record)) = queue.records.pop_front()
            {
                machine.apply(record, now);
            }
            !queue.records.is_empty()
        });
    }

    /// Returns a handle that waits for the last queued commit of `group` for any of `partitions`, or `None` if it has none.
    pub(super) fn last_pending_write_of_group(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Option<PendingWrite> {
        let partitions: SortedSet<_> = partitions.iter().collect();
        let is_of_group = |record: &CoordinatorRecord| {
            record
                .group_and_partition_of_commit()
                .is_some_and(|(name, partition)| name == group && partitions.contains(&partition))
        };
        self.queue_by_offsets_partition.values().find_map(|queue| {
            let (offset, _) = queue.records.iter().rev().find(|(_, record)| is_of_group(record))?;
            Some(PendingWrite::new(Arc::clone(&queue.partition), offset.saturating_add(1)))
        })
    }

    /// Returns the partitions for which `group` has pending commits.
    pub(super) fn partitions_of(&self, group: &str) -> impl Iterator<Item = TopicPartition> {
        self.groups_and_partitions().filter(move |(name, _)| *name == group).map(|(_, partition)| partition)
    }

    /// Returns the group and partition of each commit that has not taken effect, including those in open transactions.
    pub(super) fn groups_and_partitions(&self) -> impl Iterator<Item = (&str, TopicPartition)> {
        let records = self.queue_by_offsets_partition.values().flat_map(|queue| &queue.records);
        let transactional = self.transactional.keys().map(|(group, partition)| (group, partition.clone()));
        records.filter_map(|(_, record)| record.group_and_partition_of_commit()).chain(transactional)
    }
}

/// Returns the offset below which records meet the topic's durability setting, or `Offset::MIN` if the partition is
/// offline.
fn durable_end_offset(partition: &Partition) -> Offset {
    partition.log().map_or(Offset::MIN, |log| log.high_watermark())
}
