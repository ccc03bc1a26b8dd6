//! The search for the batch that follows a corrupt one.
//!
//! A record can contain the bytes of a batch, so a valid checksum alone does not show where the next batch starts. The corrupt batch
//! must confirm the position: either its size leads there, or only its size is wrong and its checksum holds up to there. If more is
//! destroyed, the following batches must confirm it, by leading to a position at which a batch is known to end.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use super::end::SegmentEnd;
use super::reader::has_expected_base_offset;
use super::scan::ExpectedOffsets;
use crate::record::{Batch, BatchHeader, HEADER_LEN, crc32c_append};
use crate::sys::{DiskFile, read_into};
use crate::types::{FilePos, Offset};

/// The largest batch whose end is found after its size was corrupted.
const SEARCHED_BYTES_MAX: FilePos = 16 << 20;

const SEARCH_CHUNK_BYTES: FilePos = 64 << 10;

/// Returns a range of a segment's bytes.
type ReadRange<'a, 'b> = &'b dyn Fn(Range<FilePos>) -> io::Result<Cow<'a, [u8]>>;

/// A sequence of batches, of which some may be corrupt.
#[derive(Clone, Copy)]
pub(crate) struct DamagedBatches<'a, 'b> {
    pub(crate) read: ReadRange<'a, 'b>,
    pub(crate) len: FilePos,
    /// A position at which a batch is known to end. No interrupted write lies before it.
    pub(crate) known_end: Option<FilePos>,
    pub(crate) offset_gaps_allowed_below: Offset,
}

impl DamagedBatches<'_, '_> {
    /// Returns the first intact batch from `start` on that `is_wanted`. Returns `None` if a corrupt batch hides the rest.
    pub(crate) fn find_intact(
        self,
        mut start: SegmentEnd,
        is_wanted: &dyn Fn(FilePos, &BatchHeader) -> bool,
    ) -> io::Result<Option<(FilePos, BatchHeader)>> {
        while start.file_pos < self.len {
            let batch = self.intact_batch_at(start.file_pos)?;
            match batch.filter(|it| has_expected_base_offset(it, start.offset, self.offset_gaps_allowed_below)) {
                Some(batch) if is_wanted(start.file_pos, &batch) => return Ok(Some((start.file_pos, batch))),
                Some(batch) => start = SegmentEnd::after(start.file_pos, &batch),
                None => match self.batch_after(start)? {
                    Some(next) => start = next,
                    None => break,
                },
            }
        }
        Ok(None)
    }

    /// Returns the start of the intact batch that directly follows the corrupt one at `corrupt`, if that is certain.
    fn batch_after(self, corrupt: SegmentEnd) -> io::Result<Option<SegmentEnd>> {
        let Some(header) = self.header_at(corrupt.file_pos)? else { return Ok(None) };
        let size = FilePos::try_from(header.size()).ok().filter(|size| HEADER_LEN <= *size as usize);
        let by_size = match size.and_then(|size| corrupt.file_pos.checked_add(size)) {
            Some(file_pos) => self.start_of_later_batch(file_pos, corrupt)?,
            None => None,
        };
        // One wrong byte leaves at least one of these counts intact.
        let counts = [Offset::from(header.last_offset_delta()) + 1, header.record_count().into()];
        if by_size.is_some_and(|next| counts.contains(&(next.offset - corrupt.offset))) {
            return Ok(by_size);
        }
        match self.end_by_checksum(corrupt, &header)?.or(by_size) {
            None => self.start_of_chain_to_known_end(corrupt),
            found => Ok(found),
        }
    }

    /// Returns the first intact batch after `corrupt` from which consecutive batches lead to the known end, or beyond any record.
    fn start_of_chain_to_known_end(self, corrupt: SegmentEnd) -> io::Result<Option<SegmentEnd>> {
        let Some(known_end) = self.known_end.filter(|end| corrupt.file_pos < *end && *end <= self.len) else {
            return Ok(None);
        };
        let end = known_end.min(corrupt.file_pos.saturating_add(SEARCHED_BYTES_MAX));
        let mut from = corrupt.file_pos + 1;
        while let Some(start) = self.first_later_batch(from..end, corrupt)? {
            let mut next = start;
            while let Some(batch) = self.intact_batch_at(next.file_pos)?.filter(|_| next.file_pos < end)
                && has_expected_base_offset(&batch, next.offset, self.offset_gaps_allowed_below)
            {
                next = SegmentEnd::after(next.file_pos, &batch);
            }
            if (end..=known_end).contains(&next.file_pos) {
                return Ok(Some(start));
            }
            from = next.file_pos.max(start.file_pos + 1);
        }
        self.start_of_later_batch(known_end, corrupt)
    }

    /// Returns the first intact batch that starts in `range`, and whose offset can follow `earlier`.
    fn first_later_batch(self, range: Range<FilePos>, earlier: SegmentEnd) -> io::Result<Option<SegmentEnd>> {
        let mut checked_bytes_left = u64::from(SEARCHED_BYTES_MAX); // records that imitate headers must not multiply the work
        for chunk_start in range.clone().step_by(SEARCH_CHUNK_BYTES as usize) {
            let chunk_end = range.end.min(chunk_start.saturating_add(SEARCH_CHUNK_BYTES));
            let chunk = (self.read)(chunk_start..self.len.min(chunk_end.saturating_add(HEADER_LEN as FilePos - 1)))?;
            for (file_pos, bytes) in (chunk_start..).zip(chunk.windows(HEADER_LEN)) {
                let available = self.len.saturating_sub(file_pos) as usize;
                let Ok(Some(header)) = BatchHeader::parse_first(bytes, available) else { continue };
                if let Some(start) = self.start_of_later_batch(file_pos, earlier)? {
                    return Ok(Some(start));
                }
                let Some(left) = checked_bytes_left.checked_sub(header.size() as u64) else { return Ok(None) };
                checked_bytes_left = left;
            }
        }
        Ok(None)
    }

    /// Returns the start of the intact batch before which the checksum in `header` holds.
    fn end_by_checksum(self, corrupt: SegmentEnd, header: &BatchHeader) -> io::Result<Option<SegmentEnd>> {
        if !has_expected_base_offset(header, corrupt.offset, self.offset_gaps_allowed_below) || header.crc() == 0 {
            return Ok(None); // more than the size is wrong
        }
        let end = self.len.min(corrupt.file_pos.saturating_add(SEARCHED_BYTES_MAX));
        let (mut file_pos, mut crc) = (corrupt.file_pos + HEADER_LEN as FilePos, header.crc_of_header());
        while file_pos < end {
            let chunk = (self.read)(file_pos..end.min(file_pos.saturating_add(SEARCH_CHUNK_BYTES)))?;
            if chunk.is_empty() {
                break;
            }
            for byte in chunk.iter() {
                if crc == header.crc()
                    && let Some(next) = self.start_of_later_batch(file_pos, corrupt)?
                {
                    return Ok(Some(next));
                }
                crc = crc32c_append(crc, &[*byte]);
                file_pos += 1;
            }
        }
        Ok(None)
    }

    fn start_of_later_batch(self, file_pos: FilePos, earlier: SegmentEnd) -> io::Result<Option<SegmentEnd>> {
        let later = earlier.offset.saturating_add(1)..=earlier.offset.saturating_add(i32::MAX.into());
        let batch = self.intact_batch_at(file_pos)?.filter(|batch| later.contains(&batch.base_offset()));
        Ok(batch.map(|batch| SegmentEnd { offset: batch.base_offset(), file_pos }))
    }

    fn intact_batch_at(self, file_pos: FilePos) -> io::Result<Option<BatchHeader>> {
        let Some(header) = self.header_at(file_pos)? else { return Ok(None) };
        let end = FilePos::try_from(header.size()).ok().and_then(|size| file_pos.checked_add(size));
        let Some(end) = end.filter(|end| *end <= self.len) else { return Ok(None) };
        let bytes = (self.read)(file_pos..end)?;
        let is_intact = matches!(Batch::parse_first(&bytes), Ok(Some(batch)) if batch.verify_crc().is_ok());
        Ok(is_intact.then_some(header))
    }

    fn header_at(self, file_pos: FilePos) -> io::Result<Option<BatchHeader>> {
        let Some(end) = file_pos.checked_add(HEADER_LEN as FilePos).filter(|end| *end <= self.len) else {
            return Ok(None);
        };
        Ok(BatchHeader::from_prefix_unchecked(&(self.read)(file_pos..end)?).copied())
    }
}

/// Returns the start of the intact batch of `file` that directly follows the corrupt one at the start of `range`, if that is certain.
pub(crate) fn batch_after_corrupt_batch(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    known_end: Option<FilePos>,
) -> io::Result<Option<SegmentEnd>> {
    let read = |range: Range<FilePos>| {
        let mut bytes = Vec::new();
        read_into(file, range.start.into(), range.len(), &mut bytes).map(|()| Cow::Owned(bytes))
    };
    let offset_gaps_allowed_below = offsets.offset_gaps_allowed_below;
    let batches = DamagedBatches { read: &read, len: range.end, known_end, offset_gaps_allowed_below };
    batches.batch_after(SegmentEnd { offset: offsets.first_batch_offset, file_pos: range.start })
}

/// Returns whether the last offset of `batch` contradicts its number of records, although the log has no gaps there.
#[inline]
pub(crate) fn has_contradictory_last_offset(batch: &BatchHeader, gaps_below: Offset) -> bool {
    batch.last_offset_delta() != batch.record_count().wrapping_sub(1)
        && batch.record_count() != 0
        && gaps_below <= batch.base_offset()
}
