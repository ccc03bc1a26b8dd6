//! Detection of batches that are only the content of a record, such as a value with raw bytes of a log.

use std::io;
use std::ops::Range;

use crate::record::read_varlong;
use crate::sys::DiskFile;
use crate::types::FilePos;

/// Number of bytes searched per read.
const PIECE: FilePos = 64 * 1024;

/// Maximum size in bytes of a record's length prefix and attributes.
const PREFIX_MAX: usize = 6;

/// Maximum size of a varint in bytes.
const VARINT_MAX: usize = 10;

/// Returns the end position of a well-formed record that starts at or after `from` and contains all of `batch` in one
/// of its fields.
///
/// The file has `len` bytes. A record is well-formed if the lengths of its fields add up to exactly its own length.
pub(super) fn enclosing_record_end(
    file: &dyn DiskFile,
    from: FilePos,
    batch: Range<FilePos>,
    len: FilePos,
) -> io::Result<Option<FilePos>> {
    let (position, batch) = (batch.start, u64::from(batch.start)..u64::from(batch.end));
    let mut piece = Vec::new();
    for piece_start in (from..position).step_by(PIECE as usize) {
        let count = (position - piece_start).min(PIECE);
        piece.resize(count as usize + PREFIX_MAX, 0);
        let read = file.read_at(&mut piece, u64::from(piece_start))?;
        for at in 0..count {
            let mut rest = piece.get(at as usize..read).unwrap_or_default();
            let Some(length) = read_varlong(&mut rest).ok().and_then(|length| u64::try_from(length).ok()) else {
                continue;
            };
            let attributes = u64::from(piece_start) + (read - rest.len()) as u64;
            let end = attributes + length;
            if rest.first() == Some(&0) && batch.end <= end && end <= u64::from(len) {
                let mut fields = Fields { file, at: attributes + 1, end, batch: &batch, has_batch: false };
                if fields.fill_record()? && fields.has_batch {
                    return Ok(Some(end as FilePos));
                }
            }
        }
    }
    Ok(None)
}

/// A cursor over the fields of a candidate record. Keys and values are skipped instead of read, because a bogus length
/// can be very large.
struct Fields<'a> {
    file: &'a dyn DiskFile,
    at: u64,
    end: u64,
    batch: &'a Range<u64>,
    /// Whether one of the skipped fields contains all of `batch`.
    has_batch: bool,
}

impl Fields<'_> {
    /// Returns whether the fields after the attributes end exactly at the end of the record.
    fn fill_record(&mut self) -> io::Result<bool> {
        let has_deltas = self.varint()?.is_some() && self.varint()?.is_some_and(|offset_delta| 0 <= offset_delta);
        if !has_deltas || !self.skip_bytes(-1)? || !self.skip_bytes(-1)? {
            return Ok(false);
        }
        let Some(headers @ 0..) = self.varint()? else { return Ok(false) };
        for _ in 0..headers {
            if !self.skip_bytes(0)? || !self.skip_bytes(-1)? {
                return Ok(false);
            }
        }
        Ok(self.at == self.end)
    }

    /// Skips a length-prefixed field. Returns whether its length is at least `min` and it lies within the record.
    fn skip_bytes(&mut self, min: i64) -> io::Result<bool> {
        let Some(length) = self.varint()?.filter(|length| min <= *length) else { return Ok(false) };
        let start = self.at;
        self.at = start.saturating_add(u64::try_from(length).unwrap_or(0));
        self.has_batch |= start <= self.batch.start && self.batch.end <= self.at;
        Ok(self.at <= self.end)
    }

    fn varint(&mut self) -> io::Result<Option<i64>> {
        let mut bytes = [0; VARINT_MAX];
        let read = self.file.read_at(&mut bytes, self.at)?;
        let mut rest = bytes.get(..read).unwrap_or_default();
        let value = read_varlong(&mut rest).ok();
        self.at += (read - rest.len()) as u64;
        Ok(value.filter(|_| self.at <= self.end))
    }
}
