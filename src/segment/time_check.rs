//! Validation of a time index against the batch headers of its segment.
//!
//! An entry claims that no earlier batch has a timestamp as large as its own. An index that has lost entries still
//! looks well formed, but lookups then skip records, and retention can delete the segment too early. Entries can only
//! be missing where the offset index has entries and the time index has none, so only those spans are read.

use std::cmp::Reverse;
use std::io;

use super::headers::{HeaderReader, treat_corruption_as_none};
use super::indexes::Indexes;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// Bytes of a segment whose batch headers are compared with the time index when the indexes are loaded. The batches
/// before the first entry, and those in the longest interval between entries, are checked in addition.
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
    /// Returns whether `entry` names the first batch with the largest timestamp of the span. `None` claims that no batch has a
    /// timestamp.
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
        // The remaining batches are corrupt, so accept the index. Rebuilding it would only lose the entries that let
        // readers skip past the corruption.
        Ok(true)
    }
}

/// Returns whether no entry is missing from the time index before its last entry.
///
/// Checks the batches before the first entry, and then the spans of batches between entries, longest first, until
/// [`TIME_INDEX_CHECK_BUDGET_BYTES`] is used up. Lost entries are consecutive, so they leave a long span. The `verify` command
/// checks all spans.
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
        // changed. So time entries can be missing only from a span that contains offset entries.
        if indexes.offsets.entry_at_or_after(from.saturating_add(1)).is_some_and(|next| next.file_pos < to) {
            spans.push((to - from, BatchSpan { start_position: from, last_relative_offset: entry.1 }, entry));
        }
        from = to;
    }
    spans.sort_unstable_by_key(|(len, span, _)| Reverse((*len, span.start_position)));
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
