//! Sequential access to the batch headers of a segment.

use std::io;

use super::end::SegmentEnd;
use super::offset_index::IndexEntry;
use crate::cap::Cap;
use crate::record::{BatchHeader, HEADER_LEN, Malformed};
use crate::sys::FileBytes;
use crate::types::{FilePos, Offset};

/// A reader of the batch headers of a segment, up to a given file position. If the file is memory-mapped, headers are
/// read in place. Otherwise it reads the file through a buffer, so that adjacent headers do not each need a system
/// call.
#[derive(Debug)]
pub(crate) struct HeaderReader<'a> {
    source: HeaderSource<'a>,
    end: FilePos,
}

#[derive(Debug)]
enum HeaderSource<'a> {
    /// The memory-mapped bytes of the segment, up to the position at which the `HeaderReader` stops.
    Mapped(&'a [u8]),
    Read(HeaderBuffer<'a>),
}

/// A buffered range of a file.
#[derive(Debug)]
struct HeaderBuffer<'a> {
    file: &'a FileBytes,
    start_position: FilePos,
    bytes: Vec<u8>,
    /// Size of the last read in bytes.
    last_read_len: FilePos,
}

/// Size in bytes of the first read when batch headers are scanned with `pread`. It equals the default
/// `index.interval.bytes`.
const READ_WINDOW_BYTES_MIN: Cap<FilePos> = Cap::new(4096, 128);

/// Maximum size of a read during a long sequential scan.
const READ_WINDOW_BYTES_MAX: Cap<FilePos> = Cap::new(64 * 1024, 512);

/// Corruption in a `.log` file, with its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocatedCorruption {
    /// The position at which the invalid batch starts.
    pub(crate) file_pos: FilePos,
    /// The format violation.
    pub(crate) malformed: Malformed,
}

/// The reason why part of a segment cannot be read. The two cases must never be confused: after an I/O error the data
/// may be intact, so nothing may be truncated or rebuilt because of it.
#[derive(Debug)]
pub(crate) enum ReadFailure {
    /// The read failed.
    Io(io::Error),
    /// The bytes differ from what was written.
    Damage(LocatedCorruption),
}

impl From<io::Error> for ReadFailure {
    fn from(error: io::Error) -> Self {
        ReadFailure::Io(error)
    }
}

impl From<LocatedCorruption> for ReadFailure {
    fn from(damage: LocatedCorruption) -> Self {
        ReadFailure::Damage(damage)
    }
}

/// Converts corruption into `Ok(None)`, for callers that treat it as the end of the data. I/O errors are passed on.
pub(crate) fn treat_corruption_as_none<T>(result: Result<Option<T>, ReadFailure>) -> io::Result<Option<T>> {
    match result {
        Ok(result) => Ok(result),
        Err(ReadFailure::Damage(_)) => Ok(None),
        Err(ReadFailure::Io(error)) => Err(error),
    }
}

impl<'a> HeaderReader<'a> {
    /// Creates a reader of the headers in `bytes` before the batch boundary `end`.
    #[inline]
    pub(super) fn new(bytes: &'a FileBytes, end: SegmentEnd) -> Self {
        let end = end.file_pos;
        let source = if bytes.is_mapped() {
            HeaderSource::Mapped(bytes.mapped(0..end).unwrap_or_default())
        } else {
            HeaderSource::Read(HeaderBuffer { file: bytes, start_position: 0, bytes: Vec::new(), last_read_len: 0 })
        };
        HeaderReader { source, end }
    }

    /// Checks an offset index entry against the batch header that it points to, because the index file may be wrong.
    /// Returns the base offset and file position of that batch if its last offset matches the entry, and `None`
    /// otherwise.
    #[inline]
    pub(super) fn verify_index_entry(
        &mut self,
        base: Offset,
        entry: Option<IndexEntry>,
    ) -> io::Result<Option<SegmentEnd>> {
        let Some(entry) = entry else { return Ok(None) };
        let batch = treat_corruption_as_none(self.header_at(entry.file_pos))?;
        let indexed_offset = base.saturating_add(Offset::from(entry.relative_offset));
        let batch = batch.filter(|batch| batch.last_offset() == indexed_offset);
        Ok(batch.map(|batch| SegmentEnd { offset: batch.base_offset(), file_pos: entry.file_pos }))
    }

    /// Quickly skips the batches from `boundary` on that end before `offset`. Stops early at an offset gap or an
    /// invalid header. Returns the start of the first batch that was not skipped, and the file position of the last one
    /// that was. Skips nothing if the file is not memory-mapped.
    pub(super) fn skip_to(&self, boundary: SegmentEnd, offset: Offset) -> (SegmentEnd, Option<FilePos>) {
        match &self.source {
            HeaderSource::Mapped(bytes) => skip_batches(bytes, boundary, offset),
            HeaderSource::Read(_) => (boundary, None),
        }
    }

    /// Returns the header of the batch at `file_pos`, or `None` at the end. Does not verify the CRC.
    #[inline]
    pub(crate) fn header_at(&mut self, file_pos: FilePos) -> Result<Option<&BatchHeader>, ReadFailure> {
        if file_pos >= self.end {
            return Ok(None);
        }
        let bytes = match &mut self.source {
            HeaderSource::Mapped(bytes) => bytes.get(file_pos as usize..).unwrap_or_default(),
            HeaderSource::Read(window) => window.bytes_at(file_pos, self.end)?,
        };
        match BatchHeader::parse_first(bytes, (self.end - file_pos) as usize) {
            Ok(Some(header)) => Ok(Some(header)),
            // `end` is a batch boundary, so a batch that extends beyond it has a corrupt size field.
            Ok(None) => Err(LocatedCorruption { file_pos, malformed: Malformed::SizeBeyondEnd }.into()),
            Err(malformed) => Err(LocatedCorruption { file_pos, malformed }.into()),
        }
    }
}

/// Implements [`HeaderReader::skip_to`] for the mapped `bytes` of a segment.
#[inline(never)] // so that the loop has all registers available
pub(super) fn skip_batches(bytes: &[u8], start: SegmentEnd, offset: Offset) -> (SegmentEnd, Option<FilePos>) {
    let Some(mut rest) = bytes.get(start.file_pos as usize..) else { return (start, None) };
    let (Ok(mut expected), Ok(offset)) = (u64::try_from(start.offset), u64::try_from(offset)) else {
        return (start, None);
    };
    let (limit, mut last_size) = (offset.min(expected + i32::MAX as u64), 0);
    while let Some((size, next_offset)) = BatchHeader::size_and_next_offset_before(rest, expected, limit)
        && let Some(after) = rest.get(size..)
    {
        (rest, expected, last_size) = (after, next_offset, size);
    }
    let file_pos = (bytes.len() - rest.len()) as FilePos;
    (SegmentEnd { offset: expected.cast_signed(), file_pos }, (0 < last_size).then(|| file_pos - last_size as FilePos))
}

impl HeaderBuffer<'_> {
    /// Returns the bytes from `file_pos` onward: at least a full header, if that many exist before `end`.
    fn bytes_at(&mut self, file_pos: FilePos, end: FilePos) -> io::Result<&[u8]> {
        let needed_end = end.min(file_pos.saturating_add(HEADER_LEN as FilePos));
        let window_end = self.start_position + self.bytes.len() as FilePos;
        if file_pos < self.start_position || window_end < needed_end {
            // If the requested header starts within or right after the buffered bytes, the caller is scanning small
            // batches sequentially. Double the read size in that case.
            let is_sequential = self.start_position <= file_pos && file_pos <= window_end && self.last_read_len > 0;
            self.last_read_len = if is_sequential {
                (self.last_read_len * 2).min(READ_WINDOW_BYTES_MAX.get())
            } else {
                READ_WINDOW_BYTES_MIN.get()
            };
            self.file
                .read(&mut self.bytes, file_pos..end.min(file_pos.saturating_add(self.last_read_len)))
                .inspect_err(|_| {
                    self.bytes.clear(); // the buffer's content is now invalid
                })?;
            self.start_position = file_pos;
        }
        Ok(self.bytes.get((file_pos - self.start_position) as usize..).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{BatchBuilder, Compression, assign_offsets};

    #[test]
    fn skip_passes_only_headers_that_the_general_parser_accepts() {
        let mut builder = BatchBuilder::new();
        (0..3).for_each(|_| _ = builder.push(1, None, Some(b"value"), std::iter::empty()));
        for base in [0, 1 << 40, Offset::MAX - 3] {
            let mut intact = builder.finish(Compression::None, None).unwrap().to_vec();
            assign_offsets(&mut intact, base, 0);
            let start = SegmentEnd { offset: base, file_pos: 0 };
            assert_eq!(skip_batches(&intact, start, base + 3).1, Some(0));
            assert_eq!(skip_batches(&intact, start, base + 2), (start, None));
            for bit in 0..8 * HEADER_LEN {
                let mut bytes = intact.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let header = BatchHeader::parse_first(&bytes, bytes.len()).ok().flatten();
                let next = header.filter(|header| header.base_offset() == base).map(BatchHeader::next_offset);
                let (end, last) = skip_batches(&bytes, start, Offset::MAX);
                assert_eq!(last.map(|_| end.offset), next, "bit {bit}");
            }
        }
    }
}
