//! Detection of byte sequences that look like a valid batch but lie inside a record, for example in a value that holds
//! raw bytes of another log.

use std::io;
use std::ops::Range;

use crate::record::read_varlong;
use crate::sys::DiskFile;
use crate::types::FilePos;

/// Number of bytes searched per read.
const CHUNK_LEN: FilePos = 64 * 1024;

/// Maximum size in bytes of a record's length prefix and attributes.
const MAX_RECORD_PREFIX_BYTES: usize = 6;

/// Maximum size of a varint in bytes.
const MAX_VARINT_BYTES: usize = 10;

/// Returns the end position of a well-formed record that starts at or after `from` and contains all of `batch` in one
/// of its fields.
///
/// The file has `len` bytes. A record is well-formed if the lengths of its fields add up to exactly its own length.
pub(super) fn end_of_record_containing_batch(
    file: &dyn DiskFile,
    from: FilePos,
    batch: Range<FilePos>,
    len: FilePos,
) -> io::Result<Option<FilePos>> {
    let (position, batch) = (batch.start, u64::from(batch.start)..u64::from(batch.end));
    let mut chunk = Vec::new();
    for chunk_start in (from..position).step_by(CHUNK_LEN as usize) {
        let count = (position - chunk_start).min(CHUNK_LEN);
        chunk.resize(count as usize + MAX_RECORD_PREFIX_BYTES, 0);
        let read = file.read_at(&mut chunk, u64::from(chunk_start))?;
        for at in 0..count {
            let mut rest = chunk.get(at as usize..read).unwrap_or_default();
            let Some(length) = read_varlong(&mut rest).ok().and_then(|length| u64::try_from(length).ok()) else {
                continue;
            };
            let attributes = u64::from(chunk_start) + (read - rest.len()) as u64;
            let end = attributes + length;
            if rest.first() == Some(&0) && batch.end <= end && end <= u64::from(len) {
                let mut fields = RecordFieldCursor {
                    file,
                    position: attributes + 1,
                    end,
                    embedded_batch_range: &batch,
                    field_contains_embedded_batch: false,
                };
                if fields.fields_match_length()? && fields.field_contains_embedded_batch {
                    return Ok(Some(end as FilePos));
                }
            }
        }
    }
    Ok(None)
}

/// A cursor over bytes of a file that may be the fields of a record. It skips keys and values without reading them,
/// because bytes that are not a record can decode to a very large length.
struct RecordFieldCursor<'a> {
    file: &'a dyn DiskFile,
    position: u64,
    end: u64,
    embedded_batch_range: &'a Range<u64>,
    /// Whether a key, value or header of this record contains all of `embedded_batch_range`. If so, those bytes only
    /// look like a batch, and are really record content.
    field_contains_embedded_batch: bool,
}

impl RecordFieldCursor<'_> {
    /// Skips the record's fields, starting after its attributes byte. Returns whether they end exactly where the
    /// record's length says that the record ends.
    fn fields_match_length(&mut self) -> io::Result<bool> {
        let has_deltas =
            self.read_varint()?.is_some() && self.read_varint()?.is_some_and(|offset_delta| 0 <= offset_delta);
        if !has_deltas || !self.skip_length_prefixed_field(-1)? || !self.skip_length_prefixed_field(-1)? {
            return Ok(false);
        }
        let Some(headers @ 0..) = self.read_varint()? else { return Ok(false) };
        for _ in 0..headers {
            if !self.skip_length_prefixed_field(0)? || !self.skip_length_prefixed_field(-1)? {
                return Ok(false);
            }
        }
        Ok(self.position == self.end)
    }

    /// Skips a length-prefixed field. Returns whether its length is at least `min` and it lies within the record.
    fn skip_length_prefixed_field(&mut self, min: i64) -> io::Result<bool> {
        let Some(length) = self.read_varint()?.filter(|length| min <= *length) else { return Ok(false) };
        let start = self.position;
        self.position = start.saturating_add(u64::try_from(length).unwrap_or(0));
        self.field_contains_embedded_batch |=
            start <= self.embedded_batch_range.start && self.embedded_batch_range.end <= self.position;
        Ok(self.position <= self.end)
    }

    fn read_varint(&mut self) -> io::Result<Option<i64>> {
        let mut bytes = [0; MAX_VARINT_BYTES];
        let read = self.file.read_at(&mut bytes, self.position)?;
        let mut rest = bytes.get(..read).unwrap_or_default();
        let value = read_varlong(&mut rest).ok();
        self.position += (read - rest.len()) as u64;
        Ok(value.filter(|_| self.position <= self.end))
    }
}
