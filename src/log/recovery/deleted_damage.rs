//! Damage below the log start offset. No reader needs those batches, so a scan continues after them.

use std::io;
use std::ops::Range;

use crate::log::flush::checkpoint::Checkpoint;
use crate::segment::{ExpectedOffsets, SegmentEnd, find_valid_batch, find_valid_batch_after_damage};
use crate::sys::DiskFile;
use crate::types::{FilePos, Offset};

/// Returns where a scan continues after the damage at the start of `range`, if only deleted records lie in between.
pub(in crate::log) fn end_of_deleted_damage(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    checkpoint: Option<Checkpoint>,
) -> io::Result<Option<SegmentEnd>> {
    let (base, damaged) = (offsets.segment_base_offset, offsets.first_batch_offset);
    let Some(checkpoint) = checkpoint.filter(|checkpoint| damaged < checkpoint.log_start) else { return Ok(None) };
    let checkpointed = SegmentEnd { offset: checkpoint.log_end, file_pos: checkpoint.active_segment_size };
    let is_all_deleted = checkpoint.active_segment_base_offset == base && checkpointed.offset <= checkpoint.log_start;
    if is_all_deleted && range.start < checkpointed.file_pos && checkpointed.file_pos <= range.end {
        return Ok(Some(checkpointed));
    }
    let Some(file_pos) = find_valid_batch_after_damage(file, range.clone(), base, damaged + 1)? else {
        return Ok(None);
    };
    let next = find_valid_batch(file, file_pos..range.end, ExpectedOffsets::new(base, Offset::MAX), &|_, _| true)?;
    let next = next.map(|(_, batch)| SegmentEnd { offset: batch.base_offset(), file_pos });
    Ok(next.filter(|next| next.offset <= checkpoint.log_start))
}
