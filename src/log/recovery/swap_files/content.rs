//! Functions that read a segment file, or a file left by an interrupted segment replacement, to find out which offsets
//! it contains.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::collections::SharedSort;
use crate::segment::{Damage, ExpectedOffsets, SegmentEnd, find_valid_batch_after_damage, scan, scannable_len};
use crate::sys::{Disk, OpenMode};
use crate::types::Offset;

/// The result of scanning a file and verifying all its checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentFileScan {
    pub(super) base: Offset,
    /// End of the valid batches.
    pub(super) valid_end: SegmentEnd,
    /// Number of records in the valid batches that end after the log start offset.
    pub(super) record_count: u64,
    /// What is wrong with the bytes after the last valid batch. `None` if the file ends with that batch.
    pub(super) damage: Option<Damage>,
}

impl SegmentFileScan {
    pub(super) fn read(disk: &dyn Disk, path: &Path, base: Offset, log_start: Offset) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let len = scannable_len(&*file)?;
        let mut records = 0;
        let found = scan(&*file, 0..len, ExpectedOffsets::new(base, Offset::MAX), &mut |_, batch| {
            if log_start < batch.next_offset() {
                records += u64::from(batch.record_count().unsigned_abs());
            }
        })?;
        let end = found.end();
        Ok(SegmentFileScan { base, valid_end: end, record_count: records, damage: found.damage })
    }

    /// Returns the offset range that the file covers. Any offsets missing within it were removed by compaction.
    pub(super) fn offset_range(&self) -> Range<Offset> {
        self.base..self.valid_end.offset
    }
}

/// Returns the first offset in any of `ranges` that is contained in a valid batch of the file at `path`.
///
/// If the file is corrupt, the search continues with the valid batches after the corruption, but accepts only offsets
/// below `durable_end` from them. Otherwise record data inside a torn batch could be mistaken for a batch.
pub(super) fn first_stored_offset_in_ranges(
    disk: &dyn Disk,
    path: &Path,
    base: Offset,
    ranges: &[Range<Offset>],
    durable_end: Offset,
) -> io::Result<Option<Offset>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = scannable_len(&*file)?;
    let (mut from, mut limit, mut first) = (SegmentEnd::start_of(base), Offset::MAX, None);
    loop {
        let offsets = ExpectedOffsets::new(base, Offset::MAX).starting_at(from.offset);
        let found = scan(&*file, from.file_pos..len, offsets, &mut |_, batch| {
            let end = batch.next_offset().min(limit);
            let shared = |range: &Range<Offset>| (range.start.max(batch.base_offset())..range.end.min(end)).next();
            first = first.or_else(|| ranges.iter().find_map(shared));
        })?;
        if first.is_some() || matches!(found.damage, None | Some(Damage::Zeros)) {
            return Ok(first);
        }
        let Some(file_pos) = find_valid_batch_after_damage(&*file, found.valid_end..len, base, found.next_offset)?
        else {
            return Ok(None);
        };
        (from, limit) = (SegmentEnd { offset: found.next_offset, file_pos }, durable_end);
    }
}

/// Returns the parts of `range` that no range in `covered` covers.
pub(super) fn subtract_ranges(range: Range<Offset>, mut covered: Vec<Range<Offset>>) -> Vec<Range<Offset>> {
    covered.shared_sort_by_key(|covered| covered.start);
    let (mut from, mut gaps) = (range.start, Vec::new());
    for covered in covered.into_iter().filter(|covered| !covered.is_empty()) {
        gaps.push(from..covered.start.min(range.end));
        from = from.max(covered.end);
    }
    gaps.push(from..range.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}
