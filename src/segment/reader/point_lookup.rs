//! The lookup of one batch in a mapped segment, for point reads.
//!
//! A point read waits for main memory most of the time. So the lookup estimates from the index which bytes it will
//! need, and prefetches them before it reads any. The cache misses then overlap instead of occurring one by one.

use super::SegmentReader;
use crate::record::{Batch, BatchHeader};
use crate::segment::end::SegmentEnd;
use crate::segment::headers::skip_batches;
use crate::segment::offset_index::IndexEntry;
use crate::segment::resync::has_contradictory_last_offset;
use crate::sys::prefetch_lines;
use crate::types::{FilePos, Offset};

impl SegmentReader {
    /// Returns the file position of the batch before `end` that contains `offset`, and the batch. Returns `None` if the
    /// segment is not mapped, or if an offset gap, an invalid header or a wrong index entry is in the way.
    /// [`find_batch`](SegmentReader::find_batch) handles those cases, and otherwise finds the same batch.
    #[inline(always)]
    pub(crate) fn find_intact_batch(&self, offset: Offset, end: SegmentEnd) -> Option<(FilePos, Batch<'_>)> {
        let bytes = self.mapped(0..end.file_pos)?;
        let relative = u32::try_from(offset.checked_sub(self.base())?).ok()?;
        let (below, above) = self.indexes().ok()?.offsets.lookup(relative);
        // An entry holds the last offset of its batch, so `below` may point to the requested batch.
        if let Some(above) = above.filter(|_| below.is_none_or(|below| below.relative_offset < relative)) {
            if self.has_large_batches_between(below, above) {
                if let Some(below) = below {
                    prefetch_record(bytes, below, above, relative);
                }
                let batch = self.indexed_batch(bytes, above)?;
                if batch.base_offset() <= offset {
                    return Some((above.file_pos, batch));
                }
            } else if let Some(below) = below {
                prefetch_headers(bytes, below, above, relative);
            }
        }
        let mut start = self.start_boundary();
        if let Some(below) = below {
            let batch = self.indexed_batch(bytes, below)?;
            if below.relative_offset == relative {
                return Some((below.file_pos, batch));
            }
            start = SegmentEnd::after(below.file_pos, &batch);
        }
        let (found, _) = skip_batches(bytes, start, offset);
        let (batch, _) = Batch::parse_expected(bytes.get(found.file_pos as usize..)?, found.offset)?;
        let is_plausible = !has_contradictory_last_offset(&batch, self.context.offset_gaps_allowed_below);
        (offset <= batch.last_offset() && is_plausible).then_some((found.file_pos, batch))
    }

    /// Returns the batch that `entry` points to, if its header is valid and confirms the entry.
    #[inline(always)]
    fn indexed_batch<'a>(&self, bytes: &'a [u8], entry: IndexEntry) -> Option<Batch<'a>> {
        let bytes = bytes.get(entry.file_pos as usize..)?;
        let (batch, _) = Batch::parse_expected(bytes, BatchHeader::from_prefix_unchecked(bytes)?.base_offset())?;
        let is_plausible = !has_contradictory_last_offset(&batch, self.context.offset_gaps_allowed_below);
        (batch.last_offset() - self.base() == Offset::from(entry.relative_offset) && is_plausible).then_some(batch)
    }
}

/// Prefetches the batch headers that a lookup of the relative offset `relative` will scan, starting at the index entry
/// `below`. Does nothing if `below` and the next entry `above` are far apart, because the batches are then large and
/// few.
#[inline(always)]
pub(super) fn prefetch_headers(bytes: &[u8], below: IndexEntry, above: IndexEntry, relative: u32) {
    const PREFETCH_BYTES_MAX: FilePos = 8192;
    if above.file_pos - below.file_pos <= PREFETCH_BYTES_MAX {
        let (mut done, len) = (0, estimate_distance(below, above, relative - below.relative_offset + 1));
        while done < len {
            prefetch_lines::<4>(bytes.as_ptr().wrapping_add(below.file_pos as usize).wrapping_add(done));
            done += 256;
        }
    }
}

/// Prefetches the header of the large batch at `above`, and 1 KiB around the place where it probably has the record
/// with the relative offset `relative`, which is greater than that of `below`.
#[inline(always)]
fn prefetch_record(bytes: &[u8], below: IndexEntry, above: IndexEntry, relative: u32) {
    let batch = bytes.as_ptr().wrapping_add(above.file_pos as usize);
    prefetch_lines::<2>(batch);
    let middle =
        estimate_distance(below, above, (relative - below.relative_offset).wrapping_mul(2).wrapping_sub(1)) / 2;
    prefetch_lines::<16>(batch.wrapping_add(middle.saturating_sub(512)));
}

/// Estimates how many bytes `count` offsets take, if all offsets between two index entries take the same number.
#[inline(always)]
fn estimate_distance(below: IndexEntry, above: IndexEntry, count: u32) -> usize {
    let offsets = u64::from(above.relative_offset - below.relative_offset).max(1);
    (u64::from(above.file_pos - below.file_pos) * u64::from(count) / offsets) as usize
}
