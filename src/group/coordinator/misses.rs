//! The records that consumer groups have missed, because they were deleted or because the group's offset has expired.
//!
//! A group has read a record if its consumer in this process has fetched it, or if its committed offset is beyond it.

use std::ops::Range;

use super::retention::is_mirror_to_cluster;
use super::{CoordinatorState, GroupCoordinator};
use crate::client_types::OffsetAndMetadata;
use crate::collections::{SharedSort, SortedSet};
use crate::group::group::offset_record;
use crate::group::record::{CommittedOffset, CoordinatorRecord};
use crate::log::DeletedRecords;
use crate::topic::{DeletedUnreadRanges, MIRROR_PREFIX, Partition, is_engine_group};
use crate::types::{MissCause, Offset, TopicPartition};

/// A committed offset that is about to expire.
pub(super) struct ExpiringCommit {
    group: String,
    partition: TopicPartition,
    committed: OffsetAndMetadata,
    /// See `Group::has_progress_in`.
    has_progress: bool,
}

/// The number of groups that a warning about expired offsets names.
const NAMED_GROUPS_MAX: usize = 8;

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
        let awaited = partition.log().map(|log| log.config().get_retention_groups().to_vec()).unwrap_or_default();
        let mut unread = self.state().machine.unread_by_group(partition.name(), offsets, unfetched, &awaited);
        unread.retain(|(group, _)| !group.starts_with(MIRROR_PREFIX) || is_mirror_to_cluster(group));
        unread
    }

    /// Notes beside each committed offset below the end of `deleted` how many of those offsets had no record. A later process could
    /// not tell, and would report them as missed. The caller must hold no lock.
    pub(crate) fn store_offsets_without_records(&self, partition: &Partition, deleted: &Range<Offset>) {
        let Ok(log) = partition.log() else { return };
        let count_from = |start: Offset| {
            let offsets = start.max(deleted.start)..deleted.end;
            let records: u64 = log.deleted_within(offsets.clone()).iter().map(|part| part.count).sum();
            u64::try_from(offsets.end - offsets.start).unwrap_or(0).saturating_sub(records)
        };
        if count_from(deleted.start) == 0 {
            return;
        }
        let names = Vec::from_iter(self.state().machine.groups_with_offset_in(partition.name()).map(str::to_owned));
        // After a failure, the next process reports too many records.
        let _ = self.append_records_for_each_group(&names, &|state, name, _| {
            let is_pending = || state.pending_commits.partitions_of(name).any(|pending| pending == *partition.name());
            let known = state.machine.group(name).and_then(|group| group.offset_in(partition));
            let updated = known.filter(|_| partition.exists() && !is_engine_group(name)).and_then(|known| {
                let count = Some(count_from(known.offset)).filter(|count| 0 < *count && !is_pending())?;
                Some(CommittedOffset {
                    offsets_without_records: known.offsets_without_records + count,
                    ..known.clone()
                })
            });
            Vec::from_iter(updated.map(|updated| offset_record(name, partition.name(), Some(updated))))
        });
    }

    /// Counts the records between each stored offset and the log start, which an earlier process has deleted. For a tool, they only
    /// appear in the description of the group. Call it once, at the open.
    pub(crate) fn report_offsets_below_log_start(&self, is_for_tool: bool) {
        let mut state = self.state();
        for name in state.machine.group_names().iter().filter(|name| !is_engine_group(name)) {
            let Some(group) = state.machine.group(name) else { continue };
            let mut gaps =
                Vec::from_iter(group.offsets.keys().filter(|key| group.has_progress_in(key)).filter_map(|key| {
                    let partition = self.topics.partition(key).ok()?;
                    let (committed, start) = (group.offset_in(&partition)?, partition.log().ok()?.log_start());
                    let missed = DeletedRecords::all(committed.offset..start, MissCause::Unknown);
                    (committed.offset < start)
                        .then(|| (partition, DeletedRecords { count: committed.missed_below(start), ..missed }))
                }));
            gaps.shared_sort_by(|(a, _), (b, _)| a.name().cmp(b.name()));
            for (partition, missed) in gaps {
                state.machine.add_deleted_unread(name, partition.name(), missed.count);
                partition.mark_as_reported(name, missed.offsets.clone());
                if !is_for_tool {
                    partition.count_removed_unread(name, missed);
                }
            }
        }
        drop(state);
        self.topics.layout().miss_reporter.log_due_warnings();
    }

    /// Logs those commits that have in fact been deleted, and reports their unread records.
    pub(super) fn report_expired_commits(&self, commits: Vec<ExpiringCommit>) {
        let mut groups = SortedSet::new();
        for ExpiringCommit { group, partition: name, committed, has_progress } in commits {
            let is_committed = self.state().machine.group(&group).is_some_and(|it| it.offsets.contains_key(&name));
            let Ok(partition) = self.topics.partition(&name) else { continue };
            let is_of_earlier_topic = committed.check_topic_not_recreated(&name, partition.topic_id()).is_err();
            if is_committed || is_of_earlier_topic || is_engine_group(&group) {
                continue;
            }
            if let Some(end) = partition.high_watermark().ok().filter(|_| has_progress) {
                partition.count_deleted_unread(Some(&group), committed.offset()..end);
                partition.count_skipped(Some(&group), committed.offset()..end, MissCause::OffsetExpiry);
            }
            groups.insert(group);
        }
        if !groups.is_empty() {
            let named = Vec::from_iter(groups.iter().take(NAMED_GROUPS_MAX));
            let others = groups.len() - named.len();
            let others = if others == 0 { String::new() } else { format!(" and of {others} other groups") };
            tracing::warn!(
                "offsets of the groups {named:?}{others} were unused for offsets.retention.minutes, and have expired; \
                 a consumer now starts there at its auto.offset.reset"
            );
        }
        self.topics.layout().miss_reporter.log_due_warnings();
    }
}

impl CoordinatorState {
    /// Returns the commits that the `tombstones` will delete.
    pub(super) fn commits_deleted_by(&self, tombstones: &[CoordinatorRecord]) -> Vec<ExpiringCommit> {
        let commit_of = |tombstone: &CoordinatorRecord| {
            let (group, partition) = tombstone.group_and_partition_of_commit()?;
            let known = self.machine.group(group)?;
            let committed = known.committed(&partition)?;
            let has_progress = known.has_progress_in(&partition);
            Some(ExpiringCommit { group: group.to_owned(), partition, committed, has_progress })
        };
        tombstones.iter().filter_map(commit_of).collect()
    }
}
