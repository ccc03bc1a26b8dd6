//! Detection of segments that compaction merged into an earlier one, and whose deletion a power cut has undone.
//!
//! Such a segment would hide the rest of the merged one, because a reader looks for an offset in the last segment that begins at or
//! before it.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use super::content::scan_offsets_allowing_gaps;
use crate::record::BatchHeader;
use crate::segment::{SegmentFile, end_offset, scan_until, segment_path};
use crate::sys::{Disk, OpenMode, is_out_of_handles};
use crate::types::{FilePos, Offset};

/// Returns those of the sorted `bases` whose segments lie inside an earlier segment. Only segments below `gaps_below` can have been
/// compacted.
pub(super) fn find_superseded_segments(
    disk: &dyn Disk,
    dir: &Path,
    bases: &[Offset],
    gaps_below: Offset,
) -> io::Result<Vec<Offset>> {
    let (mut found, mut rest) = (Vec::new(), bases);
    while let [base, later @ ..] = rest
        && later.first().is_some_and(|next| *next < gaps_below)
    {
        let count = match count_segments_replaced_by(disk, dir, *base, later) {
            Err(error) if is_out_of_handles(&error) => return Err(error),
            count => count.unwrap_or(0), // reading the segment reports the error, and the others stay available
        };
        let (inside, after) = later.split_at(count);
        found.extend_from_slice(inside);
        rest = after;
    }
    Ok(found)
}

/// Counts the segments at the start of `later_bases` that the segment at `base` has replaced.
fn count_segments_replaced_by(disk: &dyn Disk, dir: &Path, base: Offset, later_bases: &[Offset]) -> io::Result<usize> {
    // Compaction keeps the last batch of the segments that it merges, so a merged segment ends exactly where another
    // segment begins.
    let Some(end) = end_offset(disk, dir, base)? else { return Ok(0) };
    let Ok(count) = later_bases.binary_search(&end) else { return Ok(0) };
    let Some(last_inside) = count.checked_sub(1).and_then(|at| later_bases.get(at)) else { return Ok(0) };
    // No checksum covers a base offset, so a corrupt one can make the segment merely look as if it covered later
    // segments. Detect that by comparing its last batch with the later segment's batch at the same offset.
    let Some(merged) = batch_ending_at(disk, dir, base, end)? else { return Ok(0) };
    let is_merged = match batch_ending_at(disk, dir, *last_inside, end)? {
        Some(old) => {
            old.base_offset() == merged.base_offset()
                && (old.crc() == merged.crc()
                    || merged.record_count() < old.record_count()
                    || merged.delete_horizon().is_some())
        }
        None => end_offset(disk, dir, *last_inside)?.is_some_and(|old_end| old_end <= merged.base_offset()),
    };
    Ok(if is_merged { count } else { 0 })
}

/// Returns the header of the batch that ends at `end`, if it and all batches before it in the segment are valid.
fn batch_ending_at(disk: &dyn Disk, dir: &Path, base: Offset, end: Offset) -> io::Result<Option<BatchHeader>> {
    let file = disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read)?;
    let (len, mut found) = (FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX), None);
    scan_until(&*file, 0..len, scan_offsets_allowing_gaps(base, base), |_, batch| {
        if batch.next_offset() != end {
            return ControlFlow::Continue(());
        }
        let header: &BatchHeader = batch;
        found = Some(*header);
        ControlFlow::Break(())
    })?;
    Ok(found)
}
