//! The history of a log's deletions, from which higher layers find the records that their readers have missed.
//!
//! The history is only in memory. The cause of a deletion by an earlier process is [unknown](MissCause::Unknown).

use std::ops::Range;

use super::record_spans::RecordSpans;
use crate::log::log::Log;
use crate::types::{MissCause, Offset};

/// The number of deletions that are remembered after they have been checked. Consecutive ones with the same cause count as one.
const CHECKED_DELETIONS_MAX: usize = 16;

/// Records that were deleted for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedRecords {
    /// The offsets of the records. The last offset had one of them.
    pub(crate) offsets: Range<Offset>,
    /// An upper bound on the number of records.
    pub(crate) count: u64,
    pub(crate) cause: MissCause,
}

impl DeletedRecords {
    /// Describes the deletion of all records at `offsets`.
    pub(crate) fn all(offsets: Range<Offset>, cause: MissCause) -> Self {
        let count = u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0);
        DeletedRecords { offsets, count, cause }
    }

    /// Returns the part that lies within `offsets`, unless it is empty.
    pub(crate) fn within(&self, offsets: &Range<Offset>) -> Option<Self> {
        let part = Self::all(self.offsets.start.max(offsets.start)..self.offsets.end.min(offsets.end), self.cause);
        let count = part.count.min(self.count);
        (0 < count).then_some(DeletedRecords { count, ..part })
    }
}

/// The deletions of a log that have not been compared with its readers yet.
#[derive(Debug)]
pub(crate) struct UncheckedDeletions {
    /// The offsets by which the log start has advanced.
    pub(crate) from_start: Range<Offset>,
    /// The records that the cleaner has removed above the log start, without those that a newer record has superseded.
    pub(crate) by_cleaner: Vec<DeletedRecords>,
}

/// An advance of the log start, from the end of the previous one.
#[derive(Debug)]
struct Advance {
    offsets: Range<Offset>,
    records: RecordSpans,
    cause: MissCause,
}

#[derive(Debug, Default)]
pub(super) struct DeletionHistory {
    /// Sorted and adjacent. An advance is added before it is attempted, so the last one can reach beyond the log start.
    advances: Vec<Advance>,
    /// The log start at the last check, or `None` before the first deletion.
    checked_below: Option<Offset>,
    removed_by_cleaner: Vec<DeletedRecords>,
}

impl DeletionHistory {
    fn begin_advance(&mut self, advance: Advance) {
        let start = advance.offsets.start;
        self.checked_below.get_or_insert(start);
        self.advances.retain(|earlier| earlier.offsets.start < start); // the others have failed
        let Some(last) = self.advances.last_mut() else { return self.advances.push(advance) };
        last.offsets.end = start;
        last.records.truncate(start);
        if last.cause != advance.cause {
            return self.advances.push(advance);
        }
        last.offsets.end = advance.offsets.end;
        last.records.append(advance.records);
    }

    fn deleted_within(&self, offsets: &Range<Offset>) -> Vec<DeletedRecords> {
        let known_from = self.advances.first().map_or(Offset::MAX, |first| first.offsets.start);
        let unknown = DeletedRecords::all(0..known_from, MissCause::Unknown);
        let known = self.advances.iter().filter_map(|advance| {
            let (offsets, count) = advance.records.within(offsets)?;
            Some(DeletedRecords { offsets, count, cause: advance.cause })
        });
        unknown.within(offsets).into_iter().chain(known).collect()
    }

    fn take_unchecked(&mut self, log_start: Offset) -> UncheckedDeletions {
        let checked_below = self.checked_below.replace(log_start).unwrap_or(log_start);
        let checked = self.advances.partition_point(|advance| advance.offsets.end <= checked_below);
        self.advances.drain(..checked.saturating_sub(CHECKED_DELETIONS_MAX));
        UncheckedDeletions {
            from_start: checked_below..log_start,
            by_cleaner: std::mem::take(&mut self.removed_by_cleaner),
        }
    }
}

impl Log {
    /// Notes why the log start is about to advance to `to`. A reader that sees the new start then also finds the cause.
    pub(super) fn note_advance_of_start(&self, to: Offset, cause: MissCause) {
        let offsets = self.log_start()..to;
        let records = self.record_spans(offsets.clone());
        self.retention.history.lock().begin_advance(Advance { offsets, records, cause });
        self.context.disk_usage.request_deletion_check(self.partition());
    }

    /// Notes that the cleaner has removed records which no newer record supersedes.
    pub(in crate::log) fn note_removal_by_cleaner(&self, removed: &DeletedRecords) {
        if let Some(removed) = removed.within(&(self.log_start()..Offset::MAX)) {
            self.retention.history.lock().removed_by_cleaner.push(removed);
            self.context.disk_usage.request_deletion_check(self.partition());
        }
    }

    /// Returns the records within `offsets` that are below the log start, in order.
    pub(crate) fn deleted_within(&self, offsets: Range<Offset>) -> Vec<DeletedRecords> {
        let deleted = offsets.start..offsets.end.min(self.log_start());
        self.retention.history.lock().deleted_within(&deleted)
    }

    /// Returns the deletions since the previous call.
    pub(crate) fn take_unchecked_deletions(&self) -> UncheckedDeletions {
        let mut history = self.retention.history.lock();
        let log_start = self.log_start();
        if history.advances.last().is_some_and(|last| log_start < last.offsets.end) {
            self.context.disk_usage.request_deletion_check(self.partition()); // that advance may still be running
        }
        history.take_unchecked(log_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::MissCause::{DeleteRecords, DropOldest, RetentionMs, Unknown};

    fn advance(history: &mut DeletionHistory, offsets: Range<Offset>, cause: MissCause) {
        history.begin_advance(Advance { records: RecordSpans::full(offsets.clone()), offsets, cause });
    }

    #[test]
    fn deleted_offsets_are_split_by_cause() {
        let mut history = DeletionHistory::default();
        advance(&mut history, 10..20, RetentionMs);
        advance(&mut history, 20..30, RetentionMs);
        advance(&mut history, 30..40, DropOldest);
        let expected = [(5..10, Unknown), (10..30, RetentionMs), (30..35, DropOldest)];
        let expected = expected.map(|(offsets, cause)| DeletedRecords::all(offsets, cause));
        assert_eq!(history.deleted_within(&(5..35)), expected);
        assert_eq!(history.take_unchecked(40).from_start, 10..40);
        assert!(history.take_unchecked(40).from_start.is_empty());
    }

    #[test]
    fn failed_advance_is_replaced_by_the_next_one() {
        let mut history = DeletionHistory::default();
        advance(&mut history, 0..10, RetentionMs);
        advance(&mut history, 10..50, RetentionMs);
        advance(&mut history, 10..20, DeleteRecords);
        let expected = [DeletedRecords::all(0..10, RetentionMs), DeletedRecords::all(10..20, DeleteRecords)];
        assert_eq!(history.deleted_within(&(0..50)), expected);
    }

    #[test]
    fn history_forgets_only_deletions_that_were_checked() {
        let mut history = DeletionHistory::default();
        for start in 0..100 {
            advance(&mut history, start..start + 1, if start % 2 == 0 { DeleteRecords } else { DropOldest });
        }
        let unchecked = history.take_unchecked(100).from_start;
        assert_eq!(history.deleted_within(&unchecked).len(), 100);
        history.take_unchecked(100);
        assert_eq!(history.advances.len(), CHECKED_DELETIONS_MAX);
    }
}
