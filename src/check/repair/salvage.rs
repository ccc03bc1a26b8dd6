//! The search for the intact batches of a damaged segment.
//!
//! A valid checksum is not enough to keep a batch, for two reasons:
//!
//! - A record can contain a batch. [`SegmentSalvage::find_adjacent_valid_batches`] separates the segment's own batches from embedded ones.
//! - No checksum covers the base offset. [`SegmentSalvage::remove_conflicting_offset_ranges`] drops batches whose offsets contradict their neighbours'.
//!
//! If it is unclear whether a batch is genuine, the repair drops it. That is the safer mistake: the dropped bytes are
//! kept in a `.corrupt` file, but a wrong record that was delivered cannot be taken back.

use std::io;
use std::ops::{ControlFlow, Range};

use super::embedded::end_of_record_containing_batch;
use crate::collections::SortedMap;
use crate::record::{BatchHeader, Compression, Decompressor, HEADER_LEN, Malformed};
use crate::segment::{
    ExpectedOffsets, SegmentEnd, find_valid_batch_after_damage, nonzero_data_end, scan_until, scan_valid_prefix,
};
use crate::sys::DiskFile;
use crate::types::{FilePos, Offset};

/// The search for intact batches in one corrupt segment. It also uses the segment's offset index and its known end
/// offset to confirm the batches that it finds.
pub(super) struct SegmentSalvage<'a> {
    pub(super) file: &'a dyn DiskFile,
    pub(super) base: Offset,
    pub(super) len: FilePos,
    /// Below this offset, compaction may have left gaps.
    pub(super) compacted_below_offset: Offset,
    /// The exclusive upper bound of the segment's offsets, if it is known from the next segment's base offset or from
    /// the checkpoint.
    pub(super) known_end_offset: Option<Offset>,
    /// The offset index: the last offset of the batch at each position.
    pub(super) offset_index: SortedMap<FilePos, Offset>,
}

/// Intact batches that are adjacent in the file and have consecutive offsets.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConsecutiveBatches {
    pub(super) start: SegmentEnd,
    pub(super) end: SegmentEnd,
    /// Whether the offsets of these batches are confirmed by other evidence, such as an adjacent batch or an index
    /// entry. A base offset alone is unreliable, because no checksum covers it.
    are_offsets_corroborated: bool,
}

impl ConsecutiveBatches {
    fn len(&self) -> FilePos {
        self.end.file_pos - self.start.file_pos
    }
}

/// Batches with valid checksums that are adjacent in the file, whatever their offsets.
struct AdjacentValidBatches {
    bytes: Range<FilePos>,
    consecutive_ranges: Vec<ConsecutiveBatches>,
    /// Whether these batches are known to belong to the segment itself, and not to be bytes inside a record's value.
    is_known_not_inside_record: bool,
}

impl SegmentSalvage<'_> {
    /// Returns the intact batches to keep, grouped into sequences with consecutive offsets. The result is ordered by
    /// both file position and offset.
    pub(super) fn find_batches_to_keep(&self) -> io::Result<Vec<ConsecutiveBatches>> {
        let mut kept: Vec<AdjacentValidBatches> = Vec::new();
        let chains = self.find_adjacent_valid_batches()?;
        // Each `chain` is a sequence of adjacent valid batches. Go from the end of the file to its start, because the
        // decision to keep a chain depends on the next kept chain after it.
        for chain in chains.into_iter().rev() {
            if chain.is_known_not_inside_record || self.precedes_damaged_batch(&chain, kept.last())? {
                kept.push(chain);
            }
        }
        let runs = kept.into_iter().rev().flat_map(|chain| chain.consecutive_ranges);
        Ok(self.remove_conflicting_offset_ranges(&runs.filter(|run| self.is_within_segment(run)).collect::<Vec<_>>()))
    }

    /// Finds all sequences of adjacent batches with valid checksums. Skips sequences that lie inside a well-formed
    /// record, because those are only record content.
    fn find_adjacent_valid_batches(&self) -> io::Result<Vec<AdjacentValidBatches>> {
        let mut chains =
            vec![AdjacentValidBatches { is_known_not_inside_record: true, ..self.adjacent_valid_batches_at(0)? }];
        let mut damage = chains.last().map_or(0, |chain| chain.bytes.end);
        while damage < self.len {
            let framed = self.position_after_damaged_batch(damage)?;
            let found = match framed {
                Some(start) => Some(start),
                None => find_valid_batch_after_damage(self.file, damage..self.len, self.base, self.base)?,
            };
            let Some(start) = found else { break };
            let mut chain = self.adjacent_valid_batches_at(start)?;
            if let Some(first) = chain.consecutive_ranges.first_mut() {
                first.are_offsets_corroborated |= framed.is_some();
            }
            // Search the damaged bytes for a record that encloses the batch just found. If they start with a batch
            // header, skip that header, because its checksum and timestamps could be mistaken for the start of a
            // record.
            let is_header =
                chains.last().is_some_and(|last| last.is_known_not_inside_record && last.bytes.end == damage);
            let records = if is_header { damage.saturating_add(HEADER_LEN as FilePos) } else { damage };
            let size = FilePos::try_from(self.header_at(start)?.size()).unwrap_or(FilePos::MAX);
            // Compressed bytes can contain the start of a record with its uncompressed length, which reaches into later batches.
            let damaged = self.header_at(damage)?;
            let is_compressed = damaged.compression().is_ok_and(|codec| codec != Compression::None);
            let enclosing = if is_compressed && u64::from(damage) + damaged.size() as u64 == u64::from(start) {
                None
            } else {
                end_of_record_containing_batch(self.file, records, start..start.saturating_add(size), self.len)?
            };
            // If the batch lies inside a record, continue the search at the end of that record, where a real batch can
            // start. The next search skips the byte at `damage`, so set `damage` to the record's last byte.
            damage = enclosing.map_or(chain.bytes.end, |end| end - 1).max(start + 1);
            if enclosing.is_none() {
                chains.push(chain);
            }
        }
        Ok(chains)
    }

    /// Returns the position of the batch after the damaged batch at `file_pos`, using the length in the damaged batch's
    /// header. Returns `None` unless a valid batch starts there and continues the offsets in that header.
    fn position_after_damaged_batch(&self, file_pos: FilePos) -> io::Result<Option<FilePos>> {
        let header = self.header_at(file_pos)?;
        let Some(end) = batch_end_from_unvalidated_header(file_pos, &header).filter(|end| end.file_pos < self.len)
        else {
            return Ok(None);
        };
        let offsets = ExpectedOffsets::new(self.base, 0).starting_at(end.offset);
        let found = scan_until(self.file, end.file_pos..self.len, offsets, &mut |_, _| ControlFlow::Break(()))?;
        Ok((found.batch_count > 0).then_some(end.file_pos))
    }

    /// Reads the sequence of adjacent batches with valid checksums that starts at byte `start`. A batch with malformed
    /// records does not end the sequence, but is left out of the batches to keep.
    fn adjacent_valid_batches_at(&self, start: FilePos) -> io::Result<AdjacentValidBatches> {
        let mut chain = AdjacentValidBatches {
            bytes: start..start,
            consecutive_ranges: Vec::new(),
            is_known_not_inside_record: false,
        };
        let mut decompressor = Decompressor::default();
        loop {
            // `scan_until` stops at a batch whose offsets are lower than expected. To read past such a batch, start
            // another scan that expects the base offset in that batch's own header.
            let from = self.header_at(chain.bytes.end)?.base_offset();
            let offsets = ExpectedOffsets::new(from, Offset::MAX);
            let found = scan_valid_prefix(self.file, chain.bytes.end..self.len, offsets, &mut |file_pos, batch| {
                let is_indexed = self.offset_index.get(&file_pos) == Some(&batch.last_offset());
                chain.is_known_not_inside_record |= is_indexed;
                let records = batch.for_each_record(&mut decompressor, |_| ControlFlow::<()>::Continue(()));
                if matches!(records, Ok(_) | Err(Malformed::UnsupportedCompression(_))) {
                    let start = SegmentEnd { offset: batch.base_offset(), file_pos };
                    let end = SegmentEnd::after(file_pos, batch);
                    // Batches beyond the end of the segment are dropped, and must not take the earlier ones with them.
                    let passes_end =
                        self.known_end_offset.is_some_and(|limit| (start.offset..end.offset).contains(&limit));
                    match chain.consecutive_ranges.last_mut().filter(|run| run.end == start && !passes_end) {
                        Some(run) => (run.end, run.are_offsets_corroborated) = (end, true),
                        None => chain.consecutive_ranges.push(ConsecutiveBatches {
                            start,
                            end,
                            are_offsets_corroborated: is_indexed || self.is_first_or_last_batch(start, end),
                        }),
                    }
                }
            })?;
            if found.batch_count == 0 {
                chain.is_known_not_inside_record |= chain.bytes.end == self.len;
                return Ok(chain);
            }
            chain.bytes.end = found.valid_end;
        }
    }

    /// Returns whether the batch from `start` to `end` is the first or the last batch of the segment. Both its file
    /// position and its offset must match the segment's start or end.
    fn is_first_or_last_batch(&self, start: SegmentEnd, end: SegmentEnd) -> bool {
        start == SegmentEnd::start_of(self.base)
            || (end.file_pos == self.len && Some(end.offset) == self.known_end_offset)
    }

    /// Returns whether the bytes after the valid batches in `chain` look like a damaged batch. If they do, `chain` is
    /// taken to be real batches of the segment, and not bytes inside a record's value. `next` is the next sequence of
    /// valid batches that is kept.
    fn precedes_damaged_batch(
        &self,
        chain: &AdjacentValidBatches,
        next: Option<&AdjacentValidBatches>,
    ) -> io::Result<bool> {
        let Some(end) = chain.consecutive_ranges.last().map(|run| run.end.offset) else { return Ok(false) };
        let next_start = next
            .and_then(|next| next.consecutive_ranges.first())
            .filter(|run| run.are_offsets_corroborated)
            .map(|run| run.start.offset);
        if next_start.is_some_and(|next| next <= end) && chain.consecutive_ranges.len() == 1 {
            return Ok(false); // no offset is left for the damaged batch in between
        }
        let (file_pos, next_pos) = (chain.bytes.end, next.map_or(self.len, |next| next.bytes.start));
        let header = self.header_at(file_pos)?;
        let header_end = file_pos.saturating_add(HEADER_LEN as FilePos);
        // Check whether the header was overwritten with zeros. Allow non-zero bytes at the start of its first field,
        // the 8-byte base offset, because the zeros can begin in the middle of that field.
        let is_zeroed = header_end <= self.len && nonzero_data_end(self.file, file_pos, header_end)? < file_pos + 8;
        let is_framed =
            header.size() >= HEADER_LEN && u64::from(file_pos) + header.size() as u64 == u64::from(next_pos);
        let is_too_long_to_embed = chain.bytes.len() > MAX_BATCH_BYTES_INSIDE_RECORD;
        Ok(header.base_offset() == end || is_zeroed || is_framed || is_too_long_to_embed)
    }

    fn is_within_segment(&self, run: &ConsecutiveBatches) -> bool {
        let limit = self.known_end_offset.unwrap_or(Offset::MAX).min(self.base.saturating_add(Offset::from(i32::MAX)));
        let starts_late =
            run.start.file_pos == 0 && self.base < run.start.offset && self.compacted_below_offset <= self.base;
        self.base <= run.start.offset && run.end.offset <= limit && (run.are_offsets_corroborated || !starts_late)
    }

    /// Returns `runs` without the sequences of batches whose offsets conflict with a neighbouring sequence, for example
    /// by overlapping it. In the result, offsets increase with file position.
    fn remove_conflicting_offset_ranges(&self, runs: &[ConsecutiveBatches]) -> Vec<ConsecutiveBatches> {
        let mut kept: Vec<ConsecutiveBatches> = Vec::new();
        'runs: for (index, run) in runs.iter().enumerate() {
            while let Some(last) = kept.last().filter(|last| self.have_conflicting_offsets(last, run)) {
                let before = kept.iter().rev().nth(1).map_or(self.base, |before| before.end.offset);
                let after = runs.get(index + 1).map_or(Offset::MAX, |after| after.start.offset);
                let (keeps_last, keeps_run) = match (last.are_offsets_corroborated, run.are_offsets_corroborated) {
                    (true, true) => (last.len() >= run.len(), last.len() < run.len()),
                    (false, false) => {
                        let is_run_wrong = run.start.offset < before || after < run.end.offset;
                        let is_last_wrong = after < last.end.offset;
                        (is_run_wrong && !is_last_wrong, is_last_wrong && !is_run_wrong)
                    }
                    confirmed => confirmed,
                };
                if !keeps_last {
                    kept.pop();
                }
                if !keeps_run {
                    continue 'runs;
                }
            }
            kept.push(*run);
        }
        kept
    }

    /// Returns whether two sequences of batches cannot both have correct offsets. That is the case if `second` starts
    /// below the end of `first`, or if an unexplained offset gap separates them.
    fn have_conflicting_offsets(&self, first: &ConsecutiveBatches, second: &ConsecutiveBatches) -> bool {
        let skips_offsets = first.end.file_pos == second.start.file_pos
            && first.end.offset < second.start.offset
            && self.compacted_below_offset <= first.end.offset;
        second.start.offset < first.end.offset
            || (skips_offsets && !(first.are_offsets_corroborated && second.are_offsets_corroborated))
    }

    /// Estimates the offset after the last record in the unreadable bytes from `start` to the end of the file. The
    /// estimate errs on the high side.
    pub(super) fn estimate_end_offset(&self, mut start: SegmentEnd) -> io::Result<Offset> {
        let data_end = nonzero_data_end(self.file, start.file_pos, self.len)?;
        while start.file_pos < data_end {
            let header = self.header_at(start.file_pos)?;
            let end = u64::from(start.file_pos) + header.size() as u64;
            let count = Offset::from(header.record_count());
            if header.size() < HEADER_LEN || count <= 0 || count != Offset::from(header.last_offset_delta()) + 1 {
                return Ok(start.offset.saturating_add(self.max_records_in(start.file_pos..data_end)?));
            }
            start = SegmentEnd {
                offset: start.offset.saturating_add(count),
                file_pos: end.min(u64::from(self.len)) as FilePos,
            };
        }
        Ok(start.offset)
    }

    /// Returns how many records fit into `bytes`, which start with an unusable batch header. They are taken to be uncompressed
    /// only if the segment starts with intact batches, of which none is compressed.
    fn max_records_in(&self, bytes: Range<FilePos>) -> io::Result<Offset> {
        let offsets = ExpectedOffsets::new(self.base, Offset::MAX);
        let mut is_compressed = false;
        let intact = scan_valid_prefix(self.file, 0..bytes.start, offsets, &mut |_, batch| {
            is_compressed |= batch.compression() != Ok(Compression::None);
        })?;
        let record_bytes = if is_compressed || intact.batch_count == 0 { 1 } else { RECORD_BYTES_MIN };
        Ok(bytes.len().saturating_sub(HEADER_LEN).div_ceil(record_bytes).max(1) as Offset)
    }

    /// Reads the bytes at `file_pos` as a header, without any validation. Bytes past the end of the file are zeros.
    pub(super) fn header_at(&self, file_pos: FilePos) -> io::Result<BatchHeader> {
        let mut bytes = [0; HEADER_LEN];
        self.file.read_at(&mut bytes, u64::from(file_pos))?;
        BatchHeader::from_prefix_unchecked(&bytes).copied().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// The size of an uncompressed record without key, value and headers.
const RECORD_BYTES_MIN: usize = 7;

/// The largest sequence of batches, in bytes, that the repair suspects of being part of a record's value. A longer
/// sequence is taken to be real batches of the segment. The value is the default of `max.message.bytes`, rounded up.
const MAX_BATCH_BYTES_INSIDE_RECORD: usize = 2 << 20;

/// Returns the end of the batch according to the unvalidated header at `file_pos`.
fn batch_end_from_unvalidated_header(file_pos: FilePos, header: &BatchHeader) -> Option<SegmentEnd> {
    let offset = header.base_offset().checked_add(Offset::from(header.last_offset_delta()) + 1)?;
    let size = FilePos::try_from(header.size()).ok().filter(|size| *size >= HEADER_LEN as FilePos)?;
    Some(SegmentEnd { offset, file_pos: file_pos.checked_add(size)? })
}
