//! Tombstones, which need a little space before they free any. A full store or disk admits them within a reserve.

use std::ops::{ControlFlow, Range};

use crate::error::Result;
use crate::log::log::Log;
use crate::record::{Batch, Decompressor};
use crate::types::Offset;

impl Log {
    /// Returns whether all records of an encoded batch are tombstones that free space in this log. In an internal topic that is not
    /// compacted, they cancel scheduled records.
    pub(crate) fn only_deletes(&self, batch: &[u8]) -> bool {
        let has_tombstones =
            self.config().get_cleanup_policy().compacts() || self.partition().topic().starts_with("__");
        let Some(batch) = Batch::parse_first(batch).ok().flatten().filter(|_| has_tombstones) else { return false };
        has_record(&batch, &mut Decompressor::default(), |value| value.is_some()) == Some(false)
    }

    /// Counts the tombstones in the visible batches that overlap `offsets`. A malformed batch counts as one.
    pub(crate) fn count_tombstones_in(&self, offsets: Range<Offset>) -> Result<u64> {
        let (mut decompressor, mut count) = (Decompressor::default(), 0);
        self.for_each_batch(offsets.start.max(self.log_start())..offsets.end, |batch| {
            let counted = batch.for_each_record(&mut decompressor, |record| {
                count += u64::from(record.value().is_none());
                ControlFlow::<()>::Continue(())
            });
            count += u64::from(counted.is_err());
        })?;
        Ok(count)
    }

    /// Returns how many bytes the latest compaction has freed for each record that it has removed, or 0 if that is unknown.
    pub(crate) fn bytes_per_compacted_record(&self) -> u64 {
        self.cleaner_state.bytes_per_removed_record()
    }
}

/// Returns whether the value of any record matches, or `None` if the batch is malformed.
fn has_record(batch: &Batch<'_>, decompressor: &mut Decompressor, matches: fn(Option<&[u8]>) -> bool) -> Option<bool> {
    let found = batch.for_each_record(decompressor, |record| match matches(record.value()) {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    });
    found.ok().map(|found| found.is_some())
}
