//! The index files of an active segment.
//!
//! New entries are appended to them periodically, so that a reader in another process can start near the end of the segment. It
//! verifies an entry against the batches before it uses it.

use std::io;
use std::path::Path;

use super::end::SegmentEnd;
use super::headers::{HeaderReader, treat_corruption_as_none};
use super::indexes::Indexes;
use super::names::{SegmentFile, open_segment_file, segment_path};
use super::offset_index::{self, OffsetIndex};
use super::reader::has_expected_base_offset;
use super::segment::SegmentContext;
use super::time_index;
use crate::cap::Cap;
use crate::sys::{Disk, FileBytes, OpenMode, create_file, open_in_place};
use crate::types::{FilePos, Offset, ReadMode};

/// Tracks how much of the in-memory indexes has been written to the index files.
#[derive(Debug)]
pub(super) struct IndexFiles {
    /// The number of entries in memory that the files have.
    written: EntryCounts,
    /// The segment size in bytes at which the next write is due.
    next_write_segment_len: FilePos,
}

/// The number of entries in the offset index and in the time index.
#[derive(Clone, Copy, Debug, Default)]
struct EntryCounts {
    offset_index: usize,
    time_index: usize,
}

/// Bytes of batches between two writes of the index files.
const WRITE_INTERVAL_BYTES: Cap<FilePos> = Cap::new(16 << 20, 1024);

impl Default for IndexFiles {
    /// Returns a state in which the index files count as empty, so that the first write recreates them.
    fn default() -> Self {
        IndexFiles { written: EntryCounts::default(), next_write_segment_len: WRITE_INTERVAL_BYTES.get() }
    }
}

impl IndexFiles {
    /// Returns whether the files should be updated, given that the segment has `len` bytes.
    #[inline]
    pub(super) fn is_write_due(&self, len: FilePos) -> bool {
        self.next_write_segment_len <= len
    }

    /// Returns whether an early update would save the next open more than it costs.
    pub(super) fn is_write_worthwhile(&self, len: FilePos) -> bool {
        const UNINDEXED_BYTES_MIN: Cap<FilePos> = Cap::new(64 << 10, 256);
        self.next_write_segment_len - WRITE_INTERVAL_BYTES.get() + UNINDEXED_BYTES_MIN.get() <= len
    }

    /// Appends the entries of `indexes` that the files lack. The segment has `len` bytes. Errors are ignored because
    /// the files are only a cache: the next call then rewrites them.
    #[cold]
    pub(super) fn write(&mut self, context: &SegmentContext, indexes: &Indexes, len: FilePos) {
        let written = std::mem::take(self).written;
        let now = EntryCounts { offset_index: indexes.offsets.len(), time_index: indexes.times.len() };
        if append_missing_entries(context, indexes, written).is_ok() {
            self.written = now;
        }
        self.next_write_segment_len = len.saturating_add(WRITE_INTERVAL_BYTES.get());
    }
}

fn append_missing_entries(context: &SegmentContext, indexes: &Indexes, written: EntryCounts) -> io::Result<()> {
    // Write the time index first, so that it always covers every entry of the offset index.
    let times = (indexes.times.serialize_entries_from(written.time_index), written.time_index * time_index::ENTRY_LEN);
    let offsets =
        (indexes.offsets.serialize_entries_from(written.offset_index), written.offset_index * offset_index::ENTRY_LEN);
    for (file, (bytes, position)) in [(SegmentFile::TimeIndex, times), (SegmentFile::OffsetIndex, offsets)] {
        let path = context.path(file);
        let file =
            if position == 0 { create_file(&*context.disk, &path) } else { open_in_place(&*context.disk, &path) };
        file?.write_at(&bytes, position as u64)?;
    }
    Ok(())
}

/// Returns the offset after the last batch of the segment at `base`, or `None` if its headers are corrupt. Reads only the
/// headers after the last index entry, and verifies no checksum.
pub(crate) fn end_offset(disk: &dyn Disk, dir: &Path, base: Offset) -> io::Result<Option<Offset>> {
    let file = open_segment_file(disk, dir, base)?;
    let Ok(len) = FilePos::try_from(file.len()?) else { return Ok(None) };
    let bytes = FileBytes::with_fixed_len(ReadMode::Pread, file, len)?;
    let mut headers = HeaderReader::new(&bytes, SegmentEnd { offset: base, file_pos: len });
    let tail = read_last_entry(disk, &segment_path(dir, base, SegmentFile::OffsetIndex));
    let entry = tail.and_then(|tail| OffsetIndex::from_bytes(&tail, len)?.last());
    let mut end = headers.verify_index_entry(base, entry)?.unwrap_or(SegmentEnd::start_of(base));
    while let Some(batch) = treat_corruption_as_none(headers.header_at(end.file_pos))?
        && has_expected_base_offset(batch, end.offset, Offset::MAX)
    {
        end = SegmentEnd::after(end.file_pos, batch);
    }
    Ok((end.file_pos == len).then_some(end.offset))
}

/// Reads the last entry of an offset index file.
fn read_last_entry(disk: &dyn Disk, path: &Path) -> Option<[u8; offset_index::ENTRY_LEN]> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut entry = [0; offset_index::ENTRY_LEN];
    let before = (file.len().ok()? / entry.len() as u64).checked_sub(1)?;
    let position = before * entry.len() as u64;
    (file.read_at(&mut entry, position).ok()? == entry.len()).then_some(entry)
}
