//! The records of a partition that a reader has missed.
//!
//! Both the deletion and the reader that runs into it look for such records, because either can come first, and a crash can
//! separate them. Within one process, each offset is counted once for each reader.

use std::ops::Range;

use super::Partition;
use crate::collections::{HashMap, SharedSort};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{DeletedRecords, SpoolMark};
use crate::topic::missed_records::{Miss, MissReporter};
use crate::types::{MissCause, Offset, OnCorruption};

/// The number of readers, and of ranges for each, whose reported offsets are remembered. Beyond that, one can be counted again.
const READERS_MAX: usize = 1000;
const RANGES_PER_READER_MAX: usize = 16;

const SPOOL_NOTE: &str = "the partition counts as a spool since a call of delete_records; if the application does not delete \
    what it has finished with, remove the file thalweg-spool from the partition's directory";

/// The deleted offsets that were reported for each group. The key `None` stands for all readers without a group.
#[derive(Debug, Default)]
pub(super) struct ReportedOffsets(HashMap<Option<String>, Vec<Range<Offset>>>);

impl ReportedOffsets {
    /// Adds `offsets`, and returns the parts of them that are new.
    fn insert(&mut self, group: Option<&str>, offsets: Range<Offset>) -> Vec<Range<Offset>> {
        if READERS_MAX < self.0.len() {
            self.0.clear();
        }
        let reported = self.0.entry(group.map(str::to_owned)).or_default();
        let mut new = Vec::new();
        let mut next = offsets.start;
        for range in reported.iter() {
            new.push(next..range.start.min(offsets.end));
            next = next.max(range.end);
        }
        new.push(next..offsets.end);
        new.retain(|range| !range.is_empty());
        reported.extend(new.iter().cloned());
        reported.shared_sort_by_key(|range| range.start);
        reported.dedup_by(|later, earlier| {
            let is_adjacent = earlier.end == later.start;
            if is_adjacent {
                earlier.end = later.end;
            }
            is_adjacent
        });
        reported.drain(..reported.len().saturating_sub(RANGES_PER_READER_MAX));
        new
    }
}

impl Partition {
    pub(crate) fn miss_reporter(&self) -> &MissReporter {
        &self.miss_reporter
    }

    /// Counts the records in `unread` that are below the log start as missed by `group`. Returns their number, including those
    /// that were counted before. The caller must log the due warnings.
    pub(crate) fn count_deleted_unread(&self, group: Option<&str>, unread: Range<Offset>) -> u64 {
        let Some(log) = self.opened_log() else { return 0 };
        let deleted = log.deleted_within(unread);
        let is_spool = group.is_none() && !deleted.is_empty() && log.spool_mark() == Some(SpoolMark::DeleteRecords);
        for part in &deleted {
            let new = self.reported_offsets.lock().insert(group, part.offsets.clone());
            for DeletedRecords { offsets, count, cause } in new.into_iter().flat_map(|new| log.deleted_within(new)) {
                let note = is_spool.then_some(SPOOL_NOTE);
                self.miss_reporter.count(Miss { count, note, ..Miss::new(&self.name, group, offsets, cause) });
            }
        }
        deleted.iter().map(|part| part.count).sum()
    }

    /// Keeps the deleted `offsets` from being counted for `group`, because the caller knows more about them than the log.
    pub(crate) fn mark_as_reported(&self, group: &str, offsets: Range<Offset>) {
        self.reported_offsets.lock().insert(Some(group), offsets);
    }

    /// Reports those of `offsets` that `drop-oldest` has deleted in this process. The application needs them, but may give them up.
    #[cfg(feature = "kafka")]
    pub(crate) fn report_evicted(&self, offsets: Range<Offset>) {
        let Some(log) = self.opened_log() else { return };
        for part in log.deleted_within(offsets).into_iter().filter(|part| part.cause == MissCause::DropOldest) {
            self.count_deleted_unread(None, part.offsets);
        }
        self.miss_reporter.log_due_warnings();
    }

    /// Counts records that the cleaner has removed as missed by `group`. The caller must log the due warnings.
    pub(crate) fn count_removed_unread(&self, group: &str, removed: DeletedRecords) {
        let miss = Miss::new(&self.name, Some(group), removed.offsets, removed.cause);
        self.miss_reporter.count(Miss { count: removed.count, ..miss });
    }

    /// Counts the records in `offsets` that are still in the log as missed by `group`. The caller must log the due warnings.
    pub(crate) fn count_skipped(&self, group: Option<&str>, offsets: Range<Offset>, cause: MissCause) {
        if let Some((offsets, count)) = self.opened_log().and_then(|log| log.records_within(offsets)) {
            self.miss_reporter.count(Miss { count, ..Miss::new(&self.name, group, offsets, cause) });
        }
    }

    /// Records the loss of the corrupt batch that `error` names, and returns the offset after it. Returns the error instead if it is of
    /// another kind, or unless the topic has `on.corruption=skip`.
    pub(crate) fn record_skipped_corruption(&self, group: Option<&str>, error: Error) -> Result<Offset> {
        let skips = self.log().is_ok_and(|log| log.config().get_on_corruption() == OnCorruption::Skip);
        let (&ErrorKind::CorruptRecord { offset, .. }, Some(next), true) =
            (error.kind(), error.next_readable_offset(), skips)
        else {
            return Err(error);
        };
        self.miss_reporter
            .report(Miss { error: Some(&error), ..Miss::new(&self.name, group, offset..next, MissCause::Corruption) });
        if let Some((topics, file)) = self.flusher.reclaimer.topics().zip(error.file()) {
            let what =
                format!("on.corruption=skip has made a consumer pass the corrupt offsets {offset} to {}", next - 1);
            // On a full disk, the reader must still continue, and the warning has to suffice.
            let _ = topics.layout().loss_recorder().record_once(file, &what);
        }
        Ok(next)
    }

    /// Reports that a reader continues at the end of `skipped`, because its position at the start of them is no longer valid.
    pub(crate) fn report_reset_position(&self, group: Option<&str>, skipped: Range<Offset>) {
        self.count_deleted_unread(group, skipped.clone());
        self.count_skipped(group, skipped, MissCause::AutoOffsetReset);
        self.miss_reporter.log_due_warnings();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offset_is_new_once_for_each_reader() {
        let mut reported = ReportedOffsets::default();
        let mut insert = |group, offsets| {
            Vec::from_iter(reported.insert(group, offsets).into_iter().map(|range| (range.start, range.end)))
        };
        assert_eq!(insert(Some("g"), 10..20), [(10, 20)]);
        assert_eq!(insert(Some("g"), 30..40), [(30, 40)]);
        assert_eq!(insert(Some("g"), 12..18), []);
        assert_eq!(insert(Some("g"), 5..45), [(5, 10), (20, 30), (40, 45)]);
        assert_eq!(insert(Some("g"), 0..45), [(0, 5)]);
        assert_eq!(insert(None, 0..45), [(0, 45)]);
    }
}
