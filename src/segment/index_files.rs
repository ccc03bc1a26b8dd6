//! The index files of an active segment.
//!
//! New entries are appended to them periodically, so that the [header scan](super::skim()) after a process kill can
//! start near the end of the segment. The last entry of each file is verified against the batches before it is used.

use std::io;
use std::path::Path;

use super::end::End;
use super::headers::{Headers, before_damage};
use super::indexes::{Indexer, Indexes};
use super::names::{SegmentFile, segment_path};
use super::offset_index::{self, OffsetIndex};
use super::reader::follows;
use super::segment::SegmentPlace;
use super::time_check::BatchSpan;
use super::time_index::{self, TimeIndex};
use crate::sys::{Disk, FileBytes, OpenMode};
use crate::types::{FilePos, Offset, ReadMode};

/// Tracks how much of the in-memory indexes has been written to the index files.
#[derive(Debug)]
pub(super) struct IndexFiles {
    /// Entry counts at the last write: in the files, and in the in-memory indexes, which may lack the earliest entries.
    there: Counts,
    known: Counts,
    /// The segment size in bytes at which the next write is due.
    due: FilePos,
}

/// The number of entries in the offset index and in the time index.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    offsets: usize,
    times: usize,
}

/// Bytes of batches between two writes of the index files.
const INTERVAL: FilePos = 16 << 20;

/// Number of entries read from the end of an index file. With the default `index.interval.bytes` they cover
/// [`INTERVAL`].
const TAIL: usize = 4096;

impl Default for IndexFiles {
    /// Assumes nothing about the files, so the first write recreates them.
    fn default() -> Self {
        IndexFiles { there: Counts::default(), known: Counts::default(), due: INTERVAL }
    }
}

impl IndexFiles {
    /// Returns whether the files should be updated, given that the segment has `len` bytes.
    #[inline]
    pub(super) fn are_due(&self, len: FilePos) -> bool {
        self.due <= len
    }

    /// Appends the entries of `indexes` that the files lack. The segment has `len` bytes. Errors are ignored because
    /// the files are only a cache: the next call then rewrites them.
    #[cold]
    pub(super) fn write(&mut self, place: &SegmentPlace, indexes: &Indexes, len: FilePos) {
        let IndexFiles { there, known, .. } = std::mem::take(self);
        let now = Counts { offsets: indexes.offsets.len(), times: indexes.times.len() };
        if append(place, indexes, known, there).is_ok() {
            let add = |there, known, now| there + (now - known);
            self.there = Counts {
                offsets: add(there.offsets, known.offsets, now.offsets),
                times: add(there.times, known.times, now.times),
            };
            self.known = now;
        }
        self.due = len.saturating_add(INTERVAL);
    }
}

fn append(place: &SegmentPlace, indexes: &Indexes, known: Counts, there: Counts) -> io::Result<()> {
    // Write the time index first, so that it always covers every entry of the offset index.
    let times = (indexes.times.bytes_from(known.times), there.times * time_index::ENTRY_LEN);
    let offsets = (indexes.offsets.bytes_from(known.offsets), there.offsets * offset_index::ENTRY_LEN);
    for (file, (bytes, at)) in [(SegmentFile::TimeIndex, times), (SegmentFile::OffsetIndex, offsets)] {
        let mode = if at == 0 { OpenMode::Create } else { OpenMode::Write };
        place.disk.open(&place.path(file), mode)?.write_at(&bytes, at as u64)?;
    }
    Ok(())
}

/// Finds the last batch listed in the index files of a `.log` file of `len` bytes. Returns the boundary before that
/// batch and the state needed to continue indexing, or `None` if the files are missing or do not match the log.
pub(super) fn last_indexed(
    place: &SegmentPlace,
    headers: &mut Headers<'_>,
    len: FilePos,
) -> io::Result<Option<(End, Indexer, Indexes, IndexFiles)>> {
    let tail = |file, entry_len| read_tail(&*place.disk, &place.path(file), entry_len, TAIL);
    let tails = tail(SegmentFile::OffsetIndex, offset_index::ENTRY_LEN)
        .zip(tail(SegmentFile::TimeIndex, time_index::ENTRY_LEN));
    let Some(((offsets, offsets_before), (times, times_before))) = tails else { return Ok(None) };
    let parsed = OffsetIndex::from_bytes(&offsets, len).zip(TimeIndex::from_bytes(&times));
    let Some(indexes) = parsed.map(|(offsets, times)| Indexes { offsets, times }) else { return Ok(None) };
    let Some(last) = indexes.offsets.last() else { return Ok(None) };
    if indexes.times.last().is_some_and(|(_, offset)| last.relative_offset < offset) {
        return Ok(None); // the process was killed between writing the two files
    }
    // The time index can also lag: its last entry must be the maximum of everything up to the last offset entry.
    let largest = indexes.times.last();
    let from = match largest.and_then(|(_, offset)| indexes.offsets.lookup(offset).0) {
        Some(entry) => entry.file_pos,
        None if offsets_before == 0 => 0,
        None => return Ok(None),
    };
    let span = BatchSpan { from, through: last.relative_offset };
    if !span.has_maximum(largest, place.base, headers)? {
        return Ok(None);
    }
    let found = before_damage(headers.at(last.file_pos))?;
    let named = place.base.saturating_add(Offset::from(last.relative_offset));
    let Some(batch) = found.filter(|batch| batch.last_offset() == named) else { return Ok(None) };
    let from = End { offset: batch.base_offset(), file_pos: last.file_pos };
    let indexer = Indexer::resume(place.index_interval, &indexes, last.file_pos);
    let known = Counts { offsets: indexes.offsets.len(), times: indexes.times.len() };
    let there = Counts { offsets: offsets_before + known.offsets, times: times_before + known.times };
    Ok(Some((from, indexer, indexes, IndexFiles { there, known, due: last.file_pos.saturating_add(1) })))
}

/// Returns the offset after the last batch of the segment at `base`, or `None` if its headers are corrupt. Reads only the
/// headers after the last index entry, and verifies no checksum.
pub(crate) fn end_offset(disk: &dyn Disk, dir: &Path, base: Offset) -> io::Result<Option<Offset>> {
    let file = disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read)?;
    let Ok(len) = FilePos::try_from(file.len()?) else { return Ok(None) };
    let bytes = FileBytes::of_whole(ReadMode::Pread, file, len)?;
    let mut headers = Headers::new(&bytes, End { offset: base, file_pos: len });
    let tail = read_tail(disk, &segment_path(dir, base, SegmentFile::OffsetIndex), offset_index::ENTRY_LEN, 1);
    let mut end = End { offset: base, file_pos: 0 };
    if let Some(entry) = tail.and_then(|(tail, _)| OffsetIndex::from_bytes(&tail, len)?.last())
        && let Some(batch) = before_damage(headers.at(entry.file_pos))?
        && batch.last_offset() == base.saturating_add(Offset::from(entry.relative_offset))
    {
        end = End { offset: batch.base_offset(), file_pos: entry.file_pos };
    }
    while let Some(batch) = before_damage(headers.at(end.file_pos))?
        && follows(batch, end.offset, Offset::MAX)
    {
        end = End { offset: batch.next_offset(), file_pos: end.file_pos + batch.size() as FilePos };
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
