//! The index files of an active segment.
//!
//! New entries are appended to them periodically, so that the [header scan](super::scan_headers()) after a process kill
//! can start near the end of the segment. The last entry of each file is verified against the batches before it is
//! used.

use std::io;
use std::path::Path;

use super::end::SegmentEnd;
use super::headers::{HeaderReader, treat_corruption_as_none};
use super::indexes::{Indexer, Indexes};
use super::names::{SegmentFile, open_segment_file, segment_path};
use super::offset_index::{self, OffsetIndex};
use super::reader::has_expected_base_offset;
use super::segment::SegmentContext;
use super::time_check::BatchSpan;
use super::time_index::{self, TimeIndex};
use crate::cap::Cap;
use crate::sys::{Disk, FileBytes, OpenMode};
use crate::types::{FilePos, Offset, ReadMode};

/// Tracks how much of the in-memory indexes has been written to the index files.
#[derive(Debug)]
pub(super) struct IndexFiles {
    /// The number of entries in the files that precede those in memory, because recovery loads only the end of each file.
    unloaded: EntryCounts,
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

/// Number of entries read from the end of an index file. With the default `index.interval.bytes` they cover
/// [`WRITE_INTERVAL_BYTES`].
const TAIL_ENTRIES_TO_READ: usize = 4096;

impl Default for IndexFiles {
    /// Returns a state in which the index files count as empty, so that the first write recreates them.
    fn default() -> Self {
        IndexFiles {
            unloaded: EntryCounts::default(),
            written: EntryCounts::default(),
            next_write_segment_len: WRITE_INTERVAL_BYTES.get(),
        }
    }
}

impl IndexFiles {
    /// Returns whether the files should be updated, given that the segment has `len` bytes.
    #[inline]
    pub(super) fn is_write_due(&self, len: FilePos) -> bool {
        self.next_write_segment_len <= len
    }

    /// Appends the entries of `indexes` that the files lack. The segment has `len` bytes. Errors are ignored because
    /// the files are only a cache: the next call then rewrites them.
    #[cold]
    pub(super) fn write(&mut self, context: &SegmentContext, indexes: &Indexes, len: FilePos) {
        let IndexFiles { unloaded, written, .. } = std::mem::take(self);
        let now = EntryCounts { offset_index: indexes.offsets.len(), time_index: indexes.times.len() };
        if append_missing_entries(context, indexes, unloaded, written).is_ok() {
            (self.unloaded, self.written) = (unloaded, now);
        }
        self.next_write_segment_len = len.saturating_add(WRITE_INTERVAL_BYTES.get());
    }
}

fn append_missing_entries(
    context: &SegmentContext,
    indexes: &Indexes,
    unloaded: EntryCounts,
    written: EntryCounts,
) -> io::Result<()> {
    // Write the time index first, so that it always covers every entry of the offset index.
    let times = (
        indexes.times.serialize_entries_from(written.time_index),
        (unloaded.time_index + written.time_index) * time_index::ENTRY_LEN,
    );
    let offsets = (
        indexes.offsets.serialize_entries_from(written.offset_index),
        (unloaded.offset_index + written.offset_index) * offset_index::ENTRY_LEN,
    );
    for (file, (bytes, position)) in [(SegmentFile::TimeIndex, times), (SegmentFile::OffsetIndex, offsets)] {
        let mode = if position == 0 { OpenMode::Create } else { OpenMode::Write };
        context.disk.open(&context.path(file), mode)?.write_at(&bytes, position as u64)?;
    }
    Ok(())
}

/// Loads the end of a segment's index files, so that a scan can start at the last indexed batch. `len` is the length of
/// the `.log` file. Returns the start of that batch and the state needed to continue indexing. Returns `None` if the
/// index files are missing or do not match the batches.
pub(super) fn resume_from_last_indexed_batch(
    context: &SegmentContext,
    headers: &mut HeaderReader<'_>,
    len: FilePos,
) -> io::Result<Option<(SegmentEnd, Indexer, Indexes, IndexFiles)>> {
    let tail = |file, entry_len| read_tail(&*context.disk, &context.path(file), entry_len, TAIL_ENTRIES_TO_READ);
    let tails = tail(SegmentFile::OffsetIndex, offset_index::ENTRY_LEN)
        .zip(tail(SegmentFile::TimeIndex, time_index::ENTRY_LEN));
    let Some(((offsets, offsets_before), (times, times_before))) = tails else { return Ok(None) };
    let parsed = OffsetIndex::from_bytes(&offsets, len).zip(TimeIndex::from_bytes(&times));
    let Some(indexes) = parsed.map(|(offsets, times)| Indexes { offsets, times }) else { return Ok(None) };
    let Some(last) = indexes.offsets.last() else { return Ok(None) };
    if indexes.times.last().is_some_and(|(_, offset)| last.relative_offset < offset) {
        return Ok(None); // the process was killed between writing the two files
    }
    // The time index file may lag behind the offset index file. Check that its last entry has the largest timestamp of
    // all batches up to the last offset index entry.
    let largest = indexes.times.last();
    let from = match largest.and_then(|(_, offset)| indexes.offsets.lookup(offset).0) {
        Some(entry) => entry.file_pos,
        None if offsets_before == 0 => 0,
        None => return Ok(None),
    };
    let span = BatchSpan { start_position: from, last_relative_offset: last.relative_offset };
    if !span.max_timestamp_matches_entry(largest, context.base, headers)? {
        return Ok(None);
    }
    let Some(from) = headers.verify_index_entry(context.base, Some(last))? else { return Ok(None) };
    let indexer = Indexer::resume(context.index_interval, &indexes, last.file_pos);
    let written = EntryCounts { offset_index: indexes.offsets.len(), time_index: indexes.times.len() };
    let unloaded = EntryCounts { offset_index: offsets_before, time_index: times_before };
    Ok(Some((
        from,
        indexer,
        indexes,
        IndexFiles { unloaded, written, next_write_segment_len: last.file_pos.saturating_add(1) },
    )))
}

/// Returns the offset after the last batch of the segment at `base`, or `None` if its headers are corrupt. Reads only the
/// headers after the last index entry, and verifies no checksum.
pub(crate) fn end_offset(disk: &dyn Disk, dir: &Path, base: Offset) -> io::Result<Option<Offset>> {
    let file = open_segment_file(disk, dir, base)?;
    let Ok(len) = FilePos::try_from(file.len()?) else { return Ok(None) };
    let bytes = FileBytes::with_fixed_len(ReadMode::Pread, file, len)?;
    let mut headers = HeaderReader::new(&bytes, SegmentEnd { offset: base, file_pos: len });
    let tail = read_tail(disk, &segment_path(dir, base, SegmentFile::OffsetIndex), offset_index::ENTRY_LEN, 1);
    let entry = tail.and_then(|(tail, _)| OffsetIndex::from_bytes(&tail, len)?.last());
    let mut end = headers.verify_index_entry(base, entry)?.unwrap_or(SegmentEnd::start_of(base));
    while let Some(batch) = treat_corruption_as_none(headers.header_at(end.file_pos))?
        && has_expected_base_offset(batch, end.offset, Offset::MAX)
    {
        end = SegmentEnd::after(end.file_pos, batch);
    }
    Ok((end.file_pos == len).then_some(end.offset))
}

/// Reads at most `limit` entries from the end of an index file. Also returns the number of entries before them.
fn read_tail(disk: &dyn Disk, path: &Path, entry_len: usize, limit: usize) -> Option<(Vec<u8>, usize)> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let count = usize::try_from(file.len().ok()?).ok()? / entry_len;
    let before = count.saturating_sub(limit);
    let mut bytes = vec![0; (count - before) * entry_len];
    let read = file.read_at(&mut bytes, (before * entry_len) as u64).ok()?;
    (read == bytes.len()).then_some((bytes, before))
}
