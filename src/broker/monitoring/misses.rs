//! The comparison of deleted records with the progress of their readers.
//!
//! A deletion holds locks under which no group may be asked, so it only notes its offsets and its cause. The comparison follows in
//! the cleaner thread, at the close, and before any call that returns the counts.

use std::ops::Range;

use crate::broker::Engine;
use crate::error::Result;
use crate::log::{Log, SpoolMark};
use crate::topic::{Partition, is_internal};
use crate::types::{MissCause, Offset};

impl Engine {
    /// Deletes records for a remote caller, and reports the unread ones at once. A remote reader's next commit would hide the gap.
    pub(crate) fn delete_records_once(&self, partition: &Partition, before: Offset) -> Result<Offset> {
        let log_start = partition.delete_records_once(before);
        self.report_missed_records();
        log_start
    }

    /// Counts and logs the records that were deleted unread since the last call. The caller must hold no lock.
    pub(crate) fn report_missed_records(&self) {
        if self.check_not_forked().is_err() {
            return; // a thread of the parent may have held the locks at the fork
        }
        let checking = self.deletion_check.lock();
        let names = self.topics.disk_usage().take_partitions_with_deletions();
        let readers = std::cell::LazyCell::new(|| self.share_groups.readers());
        let mut checked = Vec::new();
        for partition in names.iter().filter_map(|name| self.topics.partition(name).ok()) {
            let Ok(log) = partition.log() else { continue };
            let deletions = log.take_unchecked_deletions();
            if is_internal(partition.name().topic()) {
                continue;
            }
            for removed in &deletions.by_cleaner {
                self.coordinator.count_removed_unread(&partition, removed);
            }
            let has_consumer_group = self.coordinator.count_deleted_unread(&partition, &deletions.from_start);
            let has_share_group = readers.count_deleted_unfinished(&partition);
            let tracking = if has_consumer_group || has_share_group {
                Tracking::Groups
            } else if readers.is_dead_letter_topic(partition.name().topic(), &log.config()) {
                Tracking::DeadLetters
            } else {
                Tracking::Nothing
            };
            count_misses_without_group(&partition, log, deletions.from_start.clone(), tracking);
            checked.push((partition, deletions.from_start));
        }
        drop(checking);
        for (partition, deleted) in &checked {
            self.coordinator.store_offsets_without_records(partition, deleted); // its sync can wake tasks
        }
        self.topics.layout().miss_reporter.log_due_warnings();
    }
}

/// The source from which the broker learns the application's progress in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tracking {
    Groups,
    /// No dead letter of the partition was ever redriven or discarded.
    DeadLetters,
    Nothing,
}

/// Counts the `deleted` records that the application has not finished with, although no group says so.
fn count_misses_without_group(partition: &Partition, log: &Log, deleted: Range<Offset>, tracking: Tracking) {
    let is_spool = || match log.spool_mark().filter(|_| !log.config().get_retention_share_hold()) {
        Some(SpoolMark::Release) => true,
        Some(SpoolMark::DeleteRecords) => tracking != Tracking::Groups,
        None => false,
    };
    for part in log.deleted_within(deleted.start.max(log.released_below().unwrap_or(0))..deleted.end) {
        let is_missed = match part.cause {
            MissCause::DeleteRecords => false,
            // The topic's retention has promised to keep these records.
            MissCause::DropOldest => tracking != Tracking::Groups || is_spool(),
            _ => tracking == Tracking::DeadLetters || is_spool(),
        };
        if is_missed {
            partition.count_deleted_unread(None, part.offsets);
        }
    }
}
