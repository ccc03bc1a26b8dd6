//! The records that a share group has missed.

use std::ops::Range;

use super::{SharePartition, SharePartitionState};
use crate::error::{Error, Result};
use crate::log::Log;
use crate::share::redrive_tracking_group_id;
use crate::share::settings::rules::GroupRules;
use crate::topic::Miss;
use crate::types::{MissCause, Offset};

impl SharePartition {
    /// Advances the start offset to the log start offset, and reports the deleted records that were unfinished.
    #[inline]
    pub(in crate::share) fn advance_to_log_start(&self, state: &mut SharePartitionState) -> Result<()> {
        if self.count_deleted_unfinished(state)? {
            self.partition.miss_reporter().log_due_warnings();
        }
        Ok(())
    }

    /// Like [`advance_to_log_start`](Self::advance_to_log_start), but the caller must log the due warnings. Returns whether the
    /// start has advanced.
    #[inline]
    pub(in crate::share) fn count_deleted_unfinished(&self, state: &mut SharePartitionState) -> Result<bool> {
        let log_start = self.partition.log_start()?;
        let is_overtaken = state.in_flight.start() < log_start;
        if is_overtaken {
            self.drop_deleted_records(state, log_start);
        }
        Ok(is_overtaken)
    }

    #[cold]
    fn drop_deleted_records(&self, state: &mut SharePartitionState, log_start: Offset) {
        let mut missed = state.in_flight.unfinished_ranges(0..log_start);
        // Retention holds the letters of such a topic, but deletes its other records, which no redrive has finished.
        let holds_letters = |log: &&Log| self.reader_name().is_none() && log.config().get_retention_share_hold();
        if let Some(log) = self.partition.opened_log().filter(holds_letters) {
            let parts = missed.into_iter().flat_map(|offsets| log.deleted_within(offsets));
            missed = parts.filter(|part| part.cause == MissCause::DeleteRecords).map(|part| part.offsets).collect();
        }
        for unfinished in missed {
            let count = self.partition.count_deleted_unread(self.reader_name(), unfinished);
            state.deleted_unfinished_count += count;
            state.has_unwritten_miss |= 0 < count;
        }
        self.advance_start(state, log_start); // schedules the timer
    }

    /// Writes a start offset that has passed missed records. Otherwise every later process would report them again.
    pub(super) fn write_start_after_miss(&self) -> Result<()> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.has_unwritten_miss) { self.unlock_and_write(state) } else { Ok(()) }
    }

    /// Reports records that are out of attempts, unless they get dead letters.
    #[cold]
    pub(super) fn report_exhausted(&self, rules: &GroupRules, offsets: Range<Offset>) {
        if rules.dead_letter_topic.is_none() {
            let miss = Miss::new(self.name(), self.reader_name(), offsets, MissCause::DeliveryLimit);
            self.partition.miss_reporter().report(miss);
        }
    }

    /// Reports records that the group gives up because of `error`.
    pub(super) fn report_dropped(&self, offsets: impl Iterator<Item = Offset>, cause: MissCause, error: &Error) {
        let reporter = self.partition.miss_reporter();
        for offset in offsets {
            let miss = Miss::new(self.name(), self.reader_name(), offset..offset + 1, cause);
            reporter.count(Miss { error: Some(error), ..miss });
        }
        reporter.log_due_warnings();
    }

    /// Reports that the result of the job at `offset` is not stored.
    pub(crate) fn report_dropped_result(&self, offset: Offset, error: &Error) {
        self.report_dropped(std::iter::once(offset), MissCause::ResultWithoutSpace, error);
    }

    /// Returns the name of the group, unless it is the engine's own group for handled dead letters.
    fn reader_name(&self) -> Option<&str> {
        let is_redrive_group = *self.group.name == *redrive_tracking_group_id(self.name().topic());
        if is_redrive_group { None } else { Some(&self.group.name) }
    }
}
