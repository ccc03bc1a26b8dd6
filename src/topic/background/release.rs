//! The deletion of the records that the application has released, or that all groups of `retention.groups` have committed.

use super::reclaimer::GroupProgress;
use crate::error::Result;
use crate::log::{Log, SpoolMark};
use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::topic::topics::Topics;
use crate::types::{MissCause, Offset};

impl Topics {
    /// Deletes all released records, and returns the bytes freed. A failure is logged, and the next call tries again. The caller must
    /// hold no lock.
    pub(crate) fn delete_released_records(&self) -> u64 {
        self.delete_released_records_if(&|_, _| true)
    }

    /// Deletes the released records of the logs in which that frees space. Each deletion takes several syncs, which a writer that
    /// keeps meeting a full store must not pay for nothing.
    pub(super) fn delete_released_records_for_space(&self) {
        self.delete_released_records_if(&Log::can_free_records_below);
    }

    fn delete_released_records_if(&self, is_worthwhile: &dyn Fn(&Log, Offset) -> bool) -> u64 {
        let mut freed_bytes = 0;
        for topic in self.all() {
            let groups = self.group_progress().filter(|_| !topic.config().get_retention_groups().is_empty());
            for partition in topic.partitions() {
                let Ok(log) = partition.log() else { continue };
                if groups.is_none() && log.released_below().is_none() || log.check_not_failed().is_err() {
                    continue;
                }
                let log_start = log.log_start();
                let delete = || delete_released(partition, groups.as_deref(), is_worthwhile);
                let freed = self.try_to_free(partition, "delete the released records", delete);
                if freed.is_none() || log_start < log.log_start() {
                    partition.wake_all(); // fetches below the new log start must now fail
                }
                freed_bytes += freed.unwrap_or(0);
            }
        }
        freed_bytes
    }
}

fn delete_released(
    partition: &Arc<Partition>,
    groups: Option<&dyn GroupProgress>,
    is_worthwhile: &dyn Fn(&Log, Offset) -> bool,
) -> Result<u64> {
    let (log, now, mut freed_bytes) = (partition.log()?, partition.clock().now(), 0);
    let is_due = |before| log.log_start() < before && is_worthwhile(log, before);
    if let Some(before) = log.released_below() {
        log.mark_as_spool(SpoolMark::Release);
        if is_due(before) {
            freed_bytes += log.delete_released(before, MissCause::DeleteRecords, now)?;
        }
    }
    let Some(groups) = groups else { return Ok(freed_bytes) };
    let holders = groups.holders_of(partition)?;
    let Some((slowest, held_from)) = holders.iter().min_by_key(|(_, offset)| *offset) else { return Ok(freed_bytes) };
    partition.set_slowest_group(slowest);
    let before = log.high_watermark().min(*held_from);
    if is_due(before) {
        // A power cut must not take back a commit whose records are gone.
        holders.iter().try_for_each(|(group, _)| groups.sync_commits(group))?;
        // A reset or a new name can have been acknowledged during the syncs.
        let held_from = groups.holders_of(partition)?.into_iter().map(|(_, offset)| offset).min();
        freed_bytes += log.delete_released(before.min(held_from.unwrap_or(0)), MissCause::RetentionGroups, now)?;
    }
    Ok(freed_bytes)
}
