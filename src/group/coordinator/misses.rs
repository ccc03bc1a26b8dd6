//! The records that consumer groups have missed, because they were deleted or because the group's offset has expired.
//!
//! A group has read a record if its consumer in this process has fetched it, or if its committed offset is beyond it.

use std::ops::Range;

use super::{CoordinatorState, GroupCoordinator};
use crate::client_types::OffsetAndMetadata;
use crate::group::record::CoordinatorRecord;
use crate::log::DeletedRecords;
use crate::topic::{DeletedUnreadRanges, MIRROR_PREFIX, Partition, is_engine_group};
use crate::types::{MissCause, Offset, TopicPartition};

/// A committed offset that is about to expire.
pub(super) struct ExpiringCommit {
    group: String,
    partition: TopicPartition,
    committed: OffsetAndMetadata,
}

impl GroupCoordinator {
    /// Counts the records at the `deleted` offsets that each group had not read. Returns whether any group reads the partition.
    /// The caller must log the due warnings.
    pub(crate) fn count_deleted_unread(&self, partition: &Partition, deleted: &Range<Offset>) -> bool {
        let unread = self.unread_by_group(partition, deleted, &partition.take_ranges_deleted_unread());
        for (group, ranges) in &unread {
            let count = ranges.iter().map(|range| partition.count_deleted_unread(Some(group), range.clone())).sum();
            self.state().machine.add_deleted_unread(group, partition.name(), count);
        }
        !unread.is_empty()
    }

    /// Counts the records that the cleaner has removed before each group had read them. The caller must log the due warnings.
    pub(crate) fn count_removed_unread(&self, partition: &Partition, removed: &DeletedRecords) {
        let unfetched = |(group, position)| (group, Vec::from_iter(Some(position..Offset::MAX)));
        let unfetched = partition.read_positions().into_iter().map(unfetched).collect();
        for (group, ranges) in self.unread_by_group(partition, &removed.offsets, &unfetched) {
            for unread in ranges.iter().filter_map(|range| removed.within(range)) {
                self.state().machine.add_deleted_unread(&group, partition.name(), unread.count);
                partition.count_removed_unread(&group, unread);
            }
        }
    }

    fn unread_by_group(
        &self,
        partition: &Partition,
        offsets: &Range<Offset>,
        unfetched: &DeletedUnreadRanges,
    ) -> Vec<(String, Vec<Range<Offset>>)> {
        let mut unread = self.state().machine.unread_by_group(partition.name(), offsets, unfetched);
        // A mirror from a cluster has no address in its group's name, and commits the offsets of the cluster.
        unread.retain(|(group, _)| !group.starts_with(MIRROR_PREFIX) || group.contains('@'));
        unread
    }

    /// Reports the unread records of those commits that have in fact been deleted.
    pub(super) fn report_expired_commits(&self, commits: Vec<ExpiringCommit>) {
        for ExpiringCommit { group, partition: name, committed } in commits {
            let is_committed = self.state().machine.group(&group).is_some_and(|it| it.offsets.contains_key(&name));
            let Ok(partition) = self.topics.partition(&name) else { continue };
            let is_of_earlier_topic = committed.check_topic_not_recreated(&name, partition.topic_id()).is_err();
            if is_committed || is_of_earlier_topic || is_engine_group(&group) {
                continue;
            }
            let Ok(end) = partition.high_watermark() else { continue };
            if partition.read_positions().contains_key(&*group) {
                continue; // a consumer with assigned partitions keeps its position
            }
            partition.count_deleted_unread(Some(&group), committed.offset()..end);
            partition.count_skipped(Some(&group), committed.offset()..end, MissCause::OffsetExpiry);
        }
        self.topics.layout().miss_reporter.log_due_warnings();
    }
}

impl CoordinatorState {
    /// Returns the commits that the `tombstones` will delete.
    pub(super) fn commits_deleted_by(&self, tombstones: &[CoordinatorRecord]) -> Vec<ExpiringCommit> {
        let commit_of = |tombstone: &CoordinatorRecord| {
            let (group, partition) = tombstone.group_and_partition_of_commit()?;
            let committed = self.machine.group(group)?.committed(&partition)?;
            Some(ExpiringCommit { group: group.to_owned(), partition, committed })
        };
        tombstones.iter().filter_map(commit_of).collect()
    }
}
