//! The offsets that a segment, or a file left by an interrupted segment replacement, contains according to its batches.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::segment::{Damage, ScanOffsets, SegmentEnd, find_batch_after, scan};
use crate::sys::{Disk, OpenMode};
use crate::types::{FilePos, Offset};

/// The result of scanning a file and verifying all its checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileContent {
    pub(super) base: Offset,
    /// End of the valid batches.
    pub(super) end: SegmentEnd,
    /// Number of records in the valid batches that end after the log start offset.
    pub(super) records: u64,
    /// The damage after the valid batches, unless the file ends there.
    pub(super) damage: Option<Damage>,
}

impl FileContent {
    pub(super) fn read(disk: &dyn Disk, path: &Path, base: Offset, log_start: Offset) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let len = FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX);
        let mut records = 0;
        let found = scan(&*file, 0..len, offsets_allowing_gaps(base, base), |_, batch| {
            if log_start < batch.next_offset() {
                records += u64::from(batch.record_count().unsigned_abs());
            }
        })?;
        let end = SegmentEnd { offset: found.next_offset, file_pos: found.valid_end };
        Ok(FileContent { base, end, records, damage: found.damage })
    }

    /// Returns the offset range that the file covers. Any offsets missing within it were removed by compaction.
    pub(super) fn range(&self) -> Range<Offset> {
        self.base..self.end.offset
    }
}

/// Returns the first offset in any of `ranges` that is contained in a valid batch of the file at `path`.
///
/// Batches after corrupt bytes count only below `durable_end`, because they could be the payload of a torn batch.
pub(super) fn first_offset_in(
    disk: &dyn Disk,
    path: &Path,
    base: Offset,
    ranges: &[Range<Offset>],
    durable_end: Offset,
) -> io::Result<Option<Offset>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX);
    let (mut from, mut limit, mut first) = (SegmentEnd { offset: base, file_pos: 0 }, Offset::MAX, None);
    loop {
        let found = scan(&*file, from.file_pos..len, offsets_allowing_gaps(base, from.offset), |_, batch| {
            let end = batch.next_offset().min(limit);
            let shared = |range: &Range<Offset>| (range.start.max(batch.base_offset())..range.end.min(end)).next();
            first = first.or_else(|| ranges.iter().find_map(shared));
        })?;
        if first.is_some() || matches!(found.damage, None | Some(Damage::Zeros)) {
            return Ok(first);
        }
        let Some(file_pos) = find_batch_after(&*file, found.valid_end..len, base, found.next_offset)? else {
            return Ok(None);
        };
        (from, limit) = (SegmentEnd { offset: found.next_offset, file_pos }, durable_end);
    }
}

/// Returns the parts of `range` that no range in `held` covers.
pub(super) fn uncovered(range: Range<Offset>, mut held: Vec<Range<Offset>>) -> Vec<Range<Offset>> {
    held.sort_unstable_by_key(|held| held.start);
    let (mut from, mut gaps) = (range.start, Vec::new());
    for held in held.into_iter().filter(|held| !held.is_empty()) {
        gaps.push(from..held.start.min(range.end));
        from = from.max(held.end);
    }
    gaps.push(from..range.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

pub(super) fn offsets_allowing_gaps(base: Offset, from: Offset) -> ScanOffsets {
    ScanOffsets { base, from, gaps_below: Offset::MAX }
}
