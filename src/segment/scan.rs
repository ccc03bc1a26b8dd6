//! The validating scan over the batches of a `.log` file, used by recovery and index rebuilding.

use std::io;
use std::ops::{ControlFlow, Range};

use super::end::SegmentEnd;
use super::reader::{bad_offsets_error, has_expected_base_offset};
use super::segment::SegmentContext;
use crate::cap::Cap;
use crate::record::{Batch, BatchHeader, HEADER_LEN, Malformed};
use crate::sys::{DiskFile, SECTOR_BYTES, read_into};
use crate::types::{FilePos, Offset};

/// Size of a read: large enough for sequential throughput, and small enough to stay in the CPU cache.
const READ_CHUNK_BYTES: Cap<usize> = Cap::new(256 * 1024, 512);

/// Maximum size in bytes of a batch that is appended by copying it into a writable memory map. For larger batches, a
/// `pwrite` call is cheaper.
pub(crate) const MAPPED_APPEND_BYTES_MAX: FilePos = 16 * 1024;

/// The result of a scan.
#[derive(Clone, Debug)]
pub(crate) struct ScanResult {
    /// The end of the last valid batch. Everything before it was checked, including CRCs.
    pub(crate) valid_end: FilePos,
    /// The offset after the last valid batch.
    pub(crate) next_offset: Offset,
    /// Number of valid batches.
    pub(crate) batch_count: u64,
    /// Why the scan stopped before the end of the file; `None` if it did not.
    pub(crate) damage: Option<Damage>,
    /// The position after which the file has only zeros. It is never before `valid_end`, even if the last valid batch
    /// ends in zeros. It can lie inside an invalid batch.
    pub(crate) nonzero_data_end: FilePos,
}

impl ScanResult {
    /// Returns the end of the valid batches.
    pub(crate) fn end(&self) -> SegmentEnd {
        SegmentEnd { offset: self.next_offset, file_pos: self.valid_end }
    }
}

/// The offsets that the batches of a scanned segment may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedOffsets {
    /// The segment's base offset.
    pub(crate) segment_base_offset: Offset,
    /// The expected base offset of the first scanned batch.
    pub(crate) first_batch_offset: Offset,
    /// Offset gaps are allowed below this offset.
    pub(crate) offset_gaps_allowed_below: Offset,
}

impl SegmentEnd {
    /// Returns the boundary at the start of the segment with the base offset `base`.
    #[inline]
    pub(crate) fn start_of(base: Offset) -> Self {
        Self { offset: base, file_pos: 0 }
    }

    /// Returns the end of `batch`, which starts at `file_pos`.
    #[inline]
    pub(crate) fn after(file_pos: FilePos, batch: &BatchHeader) -> Self {
        SegmentEnd { offset: batch.next_offset(), file_pos: file_pos + batch.size() as FilePos }
    }
}

impl ExpectedOffsets {
    /// Expects the batches of the segment with this base offset, from its start.
    pub(crate) fn new(base: Offset, offset_gaps_allowed_below: Offset) -> Self {
        Self { segment_base_offset: base, first_batch_offset: base, offset_gaps_allowed_below }
    }

    /// Expects the first scanned batch at another offset.
    pub(crate) fn starting_at(self, first_batch_offset: Offset) -> Self {
        Self { first_batch_offset, ..self }
    }
}

impl SegmentContext {
    /// Returns the offsets that a scan of this segment from the batch at `from` may find.
    pub(crate) fn expected_offsets(&self, from: Offset) -> ExpectedOffsets {
        ExpectedOffsets::new(self.base, self.offset_gaps_allowed_below).starting_at(from)
    }
}

/// What a scan found instead of the next valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// An interrupted append. The file ends inside the batch, or the batch runs into preallocated zeros, or its size
    /// field is still zero after an interrupted [mapped append](crate::sys::WriteMap).
    Torn,
    /// Only zeros up to the end of the file: space that was allocated but never written.
    Zeros,
    /// The bytes are not a valid batch, or differ from the batch that was written.
    Malformed(Malformed),
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Damage::Torn => f.write_str("the file ends within a batch"),
            Damage::Zeros => f.write_str("zeros"),
            Damage::Malformed(malformed) => malformed.fmt(f),
        }
    }
}

/// Scans the batches in a byte range of `file`, validates their size, CRC and offsets, and calls `visit` with each
/// batch and its position. Uses `pread` instead of a map, so that a failing device causes an error and not a signal.
///
/// The first batch must start at `offsets.first_batch_offset`, and each batch must start where the previous one ends,
/// except where `offsets` allows gaps. No offset may be more than `i32::MAX` above the segment's base offset.
pub(crate) fn scan(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    visit: &mut dyn FnMut(FilePos, &Batch<'_>),
) -> io::Result<ScanResult> {
    let end = range.end;
    let mut result = scan_valid_prefix(file, range, offsets, visit)?;
    let Some(damage) = result.damage else { return Ok(result) };
    result.nonzero_data_end = nonzero_data_end(file, result.valid_end, end)?;
    if result.nonzero_data_end == result.valid_end {
        result.damage = Some(Damage::Zeros);
    } else if damage == Damage::Malformed(Malformed::BadSize(0))
        && result.nonzero_data_end - result.valid_end <= MAPPED_APPEND_BYTES_MAX
        || matches!(damage, Damage::Malformed(_)) && ends_in_preallocated_tail(file, &result)?
    {
        result.damage = Some(Damage::Torn);
    }
    Ok(result)
}

/// Like [`scan`], but does not examine the bytes after the first invalid batch. `nonzero_data_end` is set to the end of the
/// range, and zeros are reported like any other invalid bytes.
pub(crate) fn scan_valid_prefix(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    visit: &mut dyn FnMut(FilePos, &Batch<'_>),
) -> io::Result<ScanResult> {
    scan_until(file, range, offsets, &mut |file_pos, batch| {
        visit(file_pos, batch);
        ControlFlow::Continue(())
    })
}

/// Like [`scan_valid_prefix`], but stops after the batch for which `visit` returns `Break`, and reports no damage in that
/// case.
pub(crate) fn scan_until(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    visit: &mut dyn FnMut(FilePos, &Batch<'_>) -> ControlFlow<()>,
) -> io::Result<ScanResult> {
    let Range { start: from, end } = range;
    let mut result = ScanResult {
        valid_end: from,
        next_offset: offsets.first_batch_offset,
        batch_count: 0,
        damage: None,
        nonzero_data_end: end,
    };
    let mut chunk = Vec::new();
    while result.valid_end < end {
        let left = end - result.valid_end;
        read_chunk(file, result.valid_end, left.min(READ_CHUNK_BYTES.get() as FilePos), &mut chunk)?;
        let mut bytes = chunk.as_slice();
        if bytes.is_empty() {
            result.damage = Some(Damage::Torn); // the file has shrunk
            break;
        }
        if let Some(size) = declared_batch_size(bytes).filter(|size| bytes.len() < *size && *size <= left as usize) {
            read_chunk(file, result.valid_end, size as FilePos, &mut chunk)?;
            bytes = chunk.as_slice();
        }
        let outcome = scan_chunk(bytes, offsets, &mut result, visit);
        if let ControlFlow::Break(damage) = outcome {
            result.damage = damage;
            break;
        }
    }
    Ok(result)
}

/// Like [`scan_valid_prefix`], for bytes in memory. An incomplete batch after a complete one is not damage.
pub(crate) fn scan_bytes(
    bytes: &[u8],
    offsets: ExpectedOffsets,
    mut visit: impl FnMut(FilePos, &Batch<'_>),
) -> ScanResult {
    let (next_offset, nonzero_data_end) = (offsets.first_batch_offset, bytes.len() as FilePos);
    let mut result = ScanResult { valid_end: 0, next_offset, batch_count: 0, damage: None, nonzero_data_end };
    let outcome = scan_chunk(bytes, offsets, &mut result, &mut |file_pos, batch| {
        visit(file_pos, batch);
        ControlFlow::Continue(())
    });
    ScanResult { damage: outcome.break_value().flatten(), ..result }
}

/// Scans the complete batches in one chunk. Returns `Continue` if the next batch extends beyond the chunk,
/// `Break(Some)` on an invalid or torn batch, and `Break(None)` if `visit` breaks.
fn scan_chunk(
    mut bytes: &[u8],
    offsets: ExpectedOffsets,
    result: &mut ScanResult,
    visit: &mut dyn FnMut(FilePos, &Batch<'_>) -> ControlFlow<()>,
) -> ControlFlow<Option<Damage>> {
    let before = result.batch_count;
    while !bytes.is_empty() {
        let batch = match parse_and_verify_batch(bytes, offsets, result.next_offset) {
            Ok(Some(batch)) => batch,
            Ok(None) if result.batch_count > before => return ControlFlow::Continue(()),
            Ok(None) => return ControlFlow::Break(Some(Damage::Torn)),
            Err(malformed) => return ControlFlow::Break(Some(Damage::Malformed(malformed))),
        };
        let visited = visit(result.valid_end, &batch);
        result.valid_end += batch.size() as FilePos;
        result.next_offset = batch.next_offset();
        result.batch_count += 1;
        bytes = bytes.get(batch.size()..).unwrap_or_default();
        if visited.is_break() {
            return ControlFlow::Break(None);
        }
    }
    ControlFlow::Continue(())
}

/// Returns whether a complete batch with a valid CRC starts anywhere in `range` after its first byte. `range` starts at
/// an invalid batch. If a valid one follows, the invalid batch is corrupt, and not just an interrupted last write.
pub(crate) fn has_valid_batch_after_damage(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    base: Offset,
    expected: Offset,
) -> io::Result<bool> {
    Ok(!matches!(
        search_for_valid_batch(file, range, base, expected, BATCH_SEARCH_READ_BYTES_MAX)?,
        BatchSearchResult::Nothing
    ))
}

/// Maximum number of bytes that are read to verify CRCs while searching for a valid batch after a corrupt one. Without
/// a limit, a producer could make the search very slow with record data that looks like batch headers. If the limit is
/// reached, the search assumes that a valid batch follows.
const BATCH_SEARCH_READ_BYTES_MAX: u64 = 64 << 20;

/// The result of a search for a valid batch.
enum BatchSearchResult {
    Found(FilePos),
    Nothing,
    GaveUp,
}

/// Returns the position of the first complete batch with a valid CRC in `range`, after its first byte. The batch must
/// belong to the segment at `base` and have no offset below `expected`.
///
/// Tests every position for a plausible header, and verifies the CRC only at those.
pub(crate) fn find_valid_batch_after_damage(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    base: Offset,
    expected: Offset,
) -> io::Result<Option<FilePos>> {
    match search_for_valid_batch(file, range, base, expected, u64::MAX)? {
        BatchSearchResult::Found(file_pos) => Ok(Some(file_pos)),
        BatchSearchResult::Nothing | BatchSearchResult::GaveUp => Ok(None),
    }
}

fn search_for_valid_batch(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    base: Offset,
    expected: Offset,
    bytes_max: u64,
) -> io::Result<BatchSearchResult> {
    let Range { start: from, end } = range;
    let (mut chunk, mut candidate) = (Vec::new(), Vec::new());
    let (mut position, mut bytes_left) = (from + 1, bytes_max);
    while position < end {
        read_chunk(file, position, (end - position).min(READ_CHUNK_BYTES.get() as FilePos), &mut chunk)?;
        for (ahead, header) in chunk.windows(HEADER_LEN).enumerate() {
            let start = position + ahead as FilePos;
            let Some(size) = batch_size_if_header_plausible(header, base, expected).filter(|size| *size <= end - start)
            else {
                continue;
            };
            let Some(left) = bytes_left.checked_sub(u64::from(size)) else { return Ok(BatchSearchResult::GaveUp) };
            bytes_left = left;
            read_chunk(file, start, size, &mut candidate)?;
            let offsets = ExpectedOffsets::new(base, Offset::MAX);
            if matches!(parse_and_verify_batch(&candidate, offsets, expected), Ok(Some(_))) {
                return Ok(BatchSearchResult::Found(start));
            }
        }
        let Some(walked) = chunk.len().checked_sub(HEADER_LEN - 1).filter(|walked| *walked > 0) else { break };
        position += walked as FilePos;
    }
    Ok(BatchSearchResult::Nothing)
}

/// Returns the batch size that `header` declares, if the bytes look like a batch header of the segment at `base` with
/// offsets from `expected` on. It rejects as many false matches as possible, because the caller reads and checksums a
/// whole batch for each match.
fn batch_size_if_header_plausible(header: &[u8], base: Offset, expected: Offset) -> Option<FilePos> {
    if header.get(16) != Some(&2) {
        return None;
    }
    let fields = BatchHeader::from_prefix_unchecked(header)?;
    let base_offset = fields.base_offset();
    if base_offset < expected || base.saturating_add(Offset::from(i32::MAX)) < base_offset {
        return None;
    }
    let (last_offset_delta, record_count) = (fields.last_offset_delta(), fields.record_count());
    if last_offset_delta < 0 || record_count < 0 || i64::from(last_offset_delta) + 1 < i64::from(record_count) {
        return None;
    }
    let size = declared_batch_size(header).filter(|size| *size >= HEADER_LEN)?;
    FilePos::try_from(size).ok()
}

fn parse_and_verify_batch(
    bytes: &[u8],
    offsets: ExpectedOffsets,
    expected: Offset,
) -> Result<Option<Batch<'_>>, Malformed> {
    let Some(batch) = Batch::parse_first(bytes)? else { return Ok(None) };
    let highest = offsets.segment_base_offset.saturating_add(Offset::from(i32::MAX));
    if !has_expected_base_offset(&batch, expected, offsets.offset_gaps_allowed_below) || batch.last_offset() > highest {
        return Err(bad_offsets_error(&batch));
    }
    batch.verify_crc()?;
    Ok(Some(batch))
}

/// Returns the total size that the batch at the start of `bytes` declares, without validating it.
pub(crate) fn declared_batch_size(bytes: &[u8]) -> Option<usize> {
    let length = i32::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    usize::try_from(length).ok()?.checked_add(12)
}

/// Returns whether a batch may have been written at `position`, which means that the header there is not all zeros.
pub(crate) fn has_nonzero_header(file: &dyn DiskFile, position: FilePos) -> io::Result<bool> {
    let mut chunk = Vec::new();
    read_chunk(file, position, HEADER_LEN as FilePos, &mut chunk)?;
    Ok(chunk.iter().any(|byte| *byte != 0))
}

/// Returns the length of `file`, or the largest file position if it is longer.
pub(crate) fn scannable_len(file: &dyn DiskFile) -> io::Result<FilePos> {
    Ok(FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX))
}

/// Returns the position after the last nonzero byte in `from..end`, or `from` if there is none. Reads backward from the
/// end.
pub(crate) fn nonzero_data_end(file: &dyn DiskFile, from: FilePos, end: FilePos) -> io::Result<FilePos> {
    let mut chunk = Vec::new();
    let mut position = end;
    while from < position {
        let start = position.saturating_sub(READ_CHUNK_BYTES.get() as FilePos).max(from);
        read_chunk(file, start, position - start, &mut chunk)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as FilePos + 1);
        }
        position = start;
    }
    Ok(from)
}

/// Returns whether the invalid batch at which a scan stopped looks like an interrupted write into preallocated space.
/// That is the case if the file holds only zeros from some sector boundary inside the batch onward, because a device
/// writes whole sectors. A fully written but corrupt batch is unlikely to look like that.
fn ends_in_preallocated_tail(file: &dyn DiskFile, result: &ScanResult) -> io::Result<bool> {
    let mut header = Vec::new();
    read_chunk(file, result.valid_end, HEADER_LEN as FilePos, &mut header)?;
    let size = declared_batch_size(&header).unwrap_or(0).max(HEADER_LEN) as u64;
    let written_end = u64::from(result.nonzero_data_end).next_multiple_of(SECTOR_BYTES);
    Ok(written_end + TORN_WRITE_ZERO_BYTES_MIN <= u64::from(result.valid_end) + size)
}

/// Minimum number of zero bytes at the end of an invalid batch that indicate a torn write. Fewer can be real data: a
/// record without headers ends in one zero byte, and an integer value can end in seven.
const TORN_WRITE_ZERO_BYTES_MIN: u64 = 8;

/// Replaces the content of `buffer` with at most `len` bytes of a segment.
fn read_chunk(file: &dyn DiskFile, from: FilePos, len: FilePos, buffer: &mut Vec<u8>) -> io::Result<()> {
    read_into(file, from.into(), len as usize, buffer)
}

/// Returns the position and header of the first valid batch in `range` that `is_wanted`, unless damage precedes it.
pub(crate) fn find_valid_batch(
    file: &dyn DiskFile,
    range: Range<FilePos>,
    offsets: ExpectedOffsets,
    is_wanted: &dyn Fn(FilePos, &BatchHeader) -> bool,
) -> io::Result<Option<(FilePos, BatchHeader)>> {
    let mut found = None;
    scan_until(file, range, offsets, &mut |file_pos, batch| {
        let header: &BatchHeader = batch;
        found = is_wanted(file_pos, header).then_some((file_pos, *header));
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{BatchBuilder, Compression};
    use crate::sys::{Disk, OpenMode, RealDisk};

    fn batch(base: Offset, value: &[u8]) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(value), std::iter::empty());
        let bytes = builder.finish(Compression::None, None).unwrap();
        crate::record::assign_offsets(bytes, base, 0);
        bytes.to_vec()
    }

    fn scan_bytes(bytes: &[u8]) -> ScanResult {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::default().open(&dir.path().join("x"), OpenMode::Create).unwrap();
        file.write_at(bytes, 0).unwrap();
        let offsets = ExpectedOffsets::new(0, 2);
        scan(&*file, 0..bytes.len() as FilePos, offsets, &mut |_, _| {}).unwrap()
    }

    #[test]
    fn valid_file_scans_to_the_end() {
        let large = vec![7; 3 * READ_CHUNK_BYTES.get()]; // larger than one chunk
        let bytes = [batch(1, b"gap before"), batch(2, &large), batch(3, b"c")].concat();
        let found = scan_bytes(&bytes);
        assert_eq!((found.valid_end, found.next_offset, found.batch_count), (bytes.len() as FilePos, 4, 3));
        assert_eq!(found.damage, None);
    }

    #[test]
    fn scan_stops_before_partly_written_last_batch() {
        let first = batch(0, b"first");
        let bytes = [first.clone(), batch(1, b"second")].concat();
        for len in first.len() + 1..bytes.len() {
            let found = scan_bytes(&bytes[..len]);
            assert_eq!(found.valid_end as usize, first.len());
            assert_eq!(found.next_offset, 1);
            assert!(found.damage.is_some());
        }
    }

    #[test]
    fn scan_reports_large_truncated_batch_as_torn() {
        let bytes = batch(0, &vec![7; 3 * READ_CHUNK_BYTES.get()]);
        assert_eq!(scan_bytes(&bytes[..2 * READ_CHUNK_BYTES.get()]).damage, Some(Damage::Torn));
    }

    #[test]
    fn trailing_zeros_are_distinguished_from_garbage() {
        let first = batch(0, b"first");
        let zeros = [first.clone(), vec![0; 2 * READ_CHUNK_BYTES.get()]].concat();
        assert_eq!(scan_bytes(&zeros).damage, Some(Damage::Zeros));
        let mut garbage = zeros;
        *garbage.last_mut().unwrap() = 1;
        assert!(matches!(scan_bytes(&garbage).damage, Some(Damage::Malformed(_))));
    }

    /// Simulates a process that is killed at various points of a mapped append.
    #[test]
    fn scan_reports_interrupted_mmap_append_as_torn() {
        let (first, second) = (batch(0, b"first"), batch(1, b"second"));
        for missing in [8..12, 0..12, 0..20, 0..second.len() - 2] {
            let mut bytes = [&first[..], &second, &[0; 10_000]].concat();
            bytes[first.len() + missing.start..first.len() + missing.end].fill(0);
            let found = scan_bytes(&bytes);
            assert_eq!((found.valid_end as usize, found.damage), (first.len(), Some(Damage::Torn)), "{missing:?}");
        }
    }

    #[test]
    fn batch_running_into_preallocated_zeros_is_reported_as_torn() {
        let (first, second) = (batch(0, b"first"), batch(1, &[7; 3000]));
        let whole = [first.clone(), second.clone()].concat();
        for written in [first.len() + 12, 512, 1024, 2048, 3000] {
            let bytes = [&whole[..written], &[0; 10_000]].concat();
            let found = scan_bytes(&bytes);
            assert_eq!((found.valid_end as usize, found.next_offset), (first.len(), 1));
            assert_eq!(found.damage, Some(Damage::Torn), "{written} bytes were written");
            assert!(found.valid_end < found.nonzero_data_end && found.nonzero_data_end as usize <= written);
        }
        let mut flipped = [whole, vec![0; 10_000]].concat();
        assert_eq!(scan_bytes(&flipped).damage, Some(Damage::Zeros));
        flipped[first.len() + 100] ^= 1;
        let found = scan_bytes(&flipped);
        assert!(
            matches!(found.damage, Some(Damage::Malformed(_))),
            "a complete batch should be reported as malformed: {:?}",
            found.damage
        );
    }

    #[test]
    fn end_of_data_is_found_after_last_nonzero_byte() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::default().open(&dir.path().join("x"), OpenMode::Create).unwrap();
        let len = 3 * READ_CHUNK_BYTES.get() as FilePos;
        file.set_len(u64::from(len)).unwrap();
        assert_eq!(nonzero_data_end(&*file, 10, len).unwrap(), 10);
        for position in [
            10,
            11,
            READ_CHUNK_BYTES.get() as FilePos - 1,
            READ_CHUNK_BYTES.get() as FilePos,
            READ_CHUNK_BYTES.get() as FilePos + 10,
            len - 1,
        ] {
            file.write_at(b"x", u64::from(position)).unwrap();
            assert_eq!(nonzero_data_end(&*file, 10, len).unwrap(), position + 1);
        }
        assert!(has_nonzero_header(&*file, 0).unwrap() && !has_nonzero_header(&*file, 12).unwrap());
    }

    #[test]
    fn valid_batch_after_damage_is_found_at_any_position() {
        let holds = |bytes: &[u8]| {
            let dir = tempfile::tempdir().unwrap();
            let file = RealDisk::default().open(&dir.path().join("x"), OpenMode::Create).unwrap();
            file.write_at(bytes, 0).unwrap();
            has_valid_batch_after_damage(&*file, 0..bytes.len() as FilePos, 0, 3).unwrap()
        };
        let good = batch(3, b"good");
        for len in [
            1,
            60,
            61,
            62,
            READ_CHUNK_BYTES.get() - 70,
            READ_CHUNK_BYTES.get() - 61,
            READ_CHUNK_BYTES.get() - 1,
            READ_CHUNK_BYTES.get(),
            READ_CHUNK_BYTES.get() + 1,
            3 * READ_CHUNK_BYTES.get(),
        ] {
            let garbage = vec![2; len]; // every byte looks like the magic byte
            assert!(holds(&[garbage.clone(), good.clone()].concat()), "{len}");
            assert!(!holds(&[&garbage[..], &good[..good.len() - 1]].concat()), "{len}");
        }
        assert!(!holds(&batch(3, b"the first byte does not count")));
        assert!(!holds(&[&[2; 100][..], &batch(2, b"an offset that was there before")].concat()));
    }

    #[test]
    fn search_for_valid_batch_stops_at_read_limit() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::default().open(&dir.path().join("x"), OpenMode::Create).unwrap();
        let mut header = [0; HEADER_LEN];
        header[7] = 5; // base offset
        header[8..12].copy_from_slice(&50_000i32.to_be_bytes());
        header[16] = 2;
        header[60] = 1; // record count
        let bytes = header.repeat(2000);
        file.write_at(&bytes, 0).unwrap();
        let found = |bytes_max| search_for_valid_batch(&*file, 0..bytes.len() as FilePos, 0, 3, bytes_max).unwrap();
        assert!(
            matches!(found(1 << 20), BatchSearchResult::GaveUp),
            "the limit should cover only a few of the candidates"
        );
        assert!(matches!(found(u64::MAX), BatchSearchResult::Nothing));
    }

    #[test]
    fn offsets_must_be_contiguous_except_where_gaps_are_allowed() {
        let end_of = |batches: &[Vec<u8>]| scan_bytes(&batches.concat()).next_offset;
        assert_eq!(end_of(&[batch(1, b"gap below 2"), batch(2, b"follows")]), 3);
        assert_eq!(end_of(&[batch(1, b"gap below 2"), batch(3, b"gap at 2")]), 2);
        assert_eq!(end_of(&[batch(0, b"first"), batch(0, b"back")]), 1);
        let found = scan_bytes(&[batch(0, b"first"), batch(0, b"back")].concat());
        let malformed = Malformed::BadOffsets { base_offset: 0, last_offset_delta: 0 };
        assert_eq!(found.damage, Some(Damage::Malformed(malformed)));
    }

    #[test]
    fn scan_detects_bit_flip_in_any_checksummed_byte() {
        let good = batch(0, b"value");
        for position in 17..good.len() {
            let mut bytes = good.clone();
            bytes[position] ^= 0x10;
            assert!(scan_bytes(&bytes).damage.is_some(), "byte {position}");
        }
    }
}
