//! Validation of a time index against the batch headers of its segment.
//!
//! A time index entry asserts that no earlier batch has a timestamp as large as its own. An index that has lost entries
//! still looks well formed, but lookups then skip records, and retention can delete the segment too early.
//!
//! The writer adds time index entries only together with offset index entries. So only those parts of the segment are
//! read that have offset index entries but no time index entry.

use std::cmp::Reverse;
use std::io;

use super::headers::{HeaderReader, treat_corruption_as_none};
use super::indexes::Indexes;
use crate::collections::SharedSort;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// Limits how much of a segment is read to verify its time index when the index is loaded, in bytes. Two parts are
/// always checked and do not count: the batches before the first index entry, and the longest stretch of batches
/// between two entries.
const TIME_INDEX_CHECK_BUDGET_BYTES: u64 = 256 << 10;

/// Consecutive batches of a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchSpan {
    /// Position of the first batch.
    pub(super) start_position: FilePos,
    /// An offset in the last batch, relative to the segment's base.
    pub(super) last_relative_offset: u32,
}

impl BatchSpan {
    /// Returns whether the time index entry `entry` is correct for these batches. It must hold their largest timestamp,
    /// and an offset in the first batch with that timestamp. If `entry` is `None`, returns whether none of the batches
    /// has a timestamp.
    pub(super) fn max_timestamp_matches_entry(
        self,
        entry: Option<(Timestamp, u32)>,
        base: Offset,
        headers: &mut HeaderReader<'_>,
    ) -> io::Result<bool> {
        let absolute = |relative| base.saturating_add(Offset::from(relative));
        let (largest, offset) = entry.map_or((NO_TIMESTAMP, None), |(time, relative)| (time, Some(absolute(relative))));
        let (mut file_pos, mut is_found) = (self.start_position, offset.is_none());
        while let Some(batch) = treat_corruption_as_none(headers.header_at(file_pos))? {
            if largest < batch.max_timestamp() {
                return Ok(false);
            }
            if !is_found && largest == batch.max_timestamp() {
                is_found = offset.is_some_and(|offset| (batch.base_offset()..=batch.last_offset()).contains(&offset));
                if !is_found {
                    return Ok(false);
                }
            }
            if absolute(self.last_relative_offset) <= batch.last_offset() {
                return Ok(is_found);
            }
            file_pos += batch.size() as FilePos;
        }
        // A corrupt batch header ended the comparison early, so accept the time index. A rebuild could not read
        // the batches after that header either.
        Ok(true)
    }
}

/// Returns whether no entry is missing from the time index before its last entry.
///
/// To limit I/O, this checks only part of the segment. It checks the batches before the first entry, and then the
/// stretches of batches between two entries, longest first, until it has read [`TIME_INDEX_CHECK_BUDGET_BYTES`]. The
/// longest come first because lost entries are usually adjacent, and leave a long stretch without an entry. The
/// `verify` command checks the whole segment.
pub(super) fn is_time_index_complete(
    indexes: &Indexes,
    base: Offset,
    headers: &mut HeaderReader<'_>,
) -> io::Result<bool> {
    let position = |relative| indexes.offsets.lookup(relative).0.map_or(0, |entry| entry.file_pos);
    let mut entries = indexes.times.entries();
    let first = entries.next();
    let through = first.map_or_else(|| indexes.offsets.last().map_or(0, |last| last.relative_offset), |first| first.1);
    if !(BatchSpan { start_position: 0, last_relative_offset: through })
        .max_timestamp_matches_entry(first, base, headers)?
    {
        return Ok(false);
    }
    let (mut from, mut spans) = (position(through), Vec::new());
    for entry in entries {
        let to = position(entry.1);
        // The writer adds a time index entry with every offset index entry, unless the largest timestamp has not
        // changed. So time index entries can be missing between `from` and `to` only if the offset index has an entry
        // in between.
        if indexes.offsets.entry_at_or_after(from.saturating_add(1)).is_some_and(|next| next.file_pos < to) {
            spans.push((to - from, BatchSpan { start_position: from, last_relative_offset: entry.1 }, entry));
        }
        from = to;
    }
    spans.shared_sort_by_key(|(len, span, _)| Reverse((*len, span.start_position)));
    let mut checked = 0;
    for (number, (len, span, entry)) in spans.into_iter().enumerate() {
        if number > 0 {
            checked += u64::from(len);
        }
        if TIME_INDEX_CHECK_BUDGET_BYTES < checked {
            break;
        }
        if !span.max_timestamp_matches_entry(Some(entry), base, headers)? {
            return Ok(false);
        }
    }
    Ok(true)
}
