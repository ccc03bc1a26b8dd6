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

    /// Returns whether a visible batch that overlaps `offsets` has a tombstone, or is malformed.
    pub(crate) fn has_tombstone_in(&self, offsets: Range<Offset>) -> Result<bool> {
        let (mut decompressor, mut is_found) = (Decompressor::default(), false);
        self.for_each_batch(offsets.start.max(self.log_start())..offsets.end, |batch| {
            is_found = is_found || has_record(batch, &mut decompressor, |value| value.is_none()) != Some(false);
        })?;
        Ok(is_found)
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
