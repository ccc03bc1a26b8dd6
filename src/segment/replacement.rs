//! A segment that is written to take the place of others.
//!
//! Its `.log` file goes through three names: `.log.cleaned` while it is written, `.log.swap` once it counts instead of those
//! it replaces, and its own when they are gone. The indexes are made in memory and have files at the end only.

use std::io;

use super::end::End;
use super::indexes::{Indexer, Indexes};
use super::names::{CLEANED, SegmentFile, with_suffix};
use super::reader::{Readers, SegmentReader};
use super::segment::{Segment, SegmentPlace};
use crate::record::Batch;
use crate::sync::{Arc, Ordering};
use crate::sys::{DiskFile, FileBytes, Reserve, SyncPoint, create_temporary};
use crate::types::{FilePos, Offset, Timestamp};

/// Bytes that are collected for one write.
const PIECE: usize = 1 << 20;

/// Most bytes that a segment may have, and most offsets behind its base.
const LEN_MAX: u64 = i32::MAX as u64;

/// A segment that is written to take the place of others. Nobody reads it before it [has](Replacement::into_segment).
#[derive(Debug)]
pub(crate) struct Replacement {
    place: SegmentPlace,
    /// On a full disk it is written to room that was kept back: there is more when it has taken the place of others.
    reserve: Arc<Reserve>,
    file: Arc<dyn DiskFile>,
    /// What is not written yet.
    buffer: Vec<u8>,
    /// Bytes in the file.
    written: FilePos,
    indexes: Indexes,
    indexer: Indexer,
}

impl Replacement {
    /// Begins an empty one. What another attempt left under its name is gone.
    pub(crate) fn create(place: SegmentPlace, reserve: &Arc<Reserve>) -> io::Result<Self> {
        let path = with_suffix(&place.path(SegmentFile::Log), CLEANED);
        let file = reserve.with_half_io(|| create_temporary(&*place.disk, &path))?;
        let indexer = Indexer::new(place.index_interval);
        let (buffer, indexes) = (Vec::with_capacity(PIECE), Indexes::default());
        let reserve = Arc::clone(reserve);
        Ok(Replacement { place, reserve, file, buffer, written: 0, indexes, indexer })
    }

    /// The offset that it is named after.
    pub(crate) fn base(&self) -> Offset {
        self.place.base
    }

    /// Bytes of its batches.
    pub(crate) fn len(&self) -> FilePos {
        self.written + self.buffer.len() as FilePos
    }

    /// Whether a batch of `size` bytes can follow that ends with `last_offset`.
    pub(crate) fn has_room(&self, size: usize, last_offset: Offset) -> bool {
        u64::from(self.len()) + size as u64 <= LEN_MAX && last_offset - self.base() <= Offset::from(i32::MAX)
    }

    /// Appends a batch, for which there is [room](Replacement::has_room).
    pub(crate) fn push(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        self.indexer.note(self.base(), self.len(), batch, &self.indexes);
        self.push_bytes(batch.bytes())
    }

    fn push_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > PIECE {
            self.write()?;
        }
        if bytes.len() >= PIECE {
            return self.write_now(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let written = if buffer.is_empty() { Ok(()) } else { self.write_now(&buffer) };
        self.buffer = buffer;
        self.buffer.clear();
        written
    }

    fn write_now(&mut self, bytes: &[u8]) -> io::Result<()> {
        let from = u64::from(self.written);
        self.reserve.with_half_io(|| self.file.write_at(bytes, from))?;
        self.file.begin_sync(from..from + bytes.len() as u64); // the device works while the next ones are collected
        self.written += bytes.len() as FilePos;
        Ok(())
    }

    /// Makes the content durable. `modified` is the time of the last change of what it replaces: retention goes by it where
    /// no record has a time. The system's cache need not keep what `is_cold`.
    pub(crate) fn finish(&mut self, modified: Timestamp, is_cold: bool) -> io::Result<()> {
        self.write()?;
        self.indexer.note_end(&self.indexes);
        self.file.set_modified(modified)?;
        self.file.sync(SyncPoint::CleanedSegment)?;
        if is_cold {
            let _ = self.file.drop_cache();
        }
        Ok(())
    }

    /// Removes the file, which does not count yet.
    pub(crate) fn discard(self) {
        let path = with_suffix(&self.place.path(SegmentFile::Log), CLEANED);
        let _ = self.place.disk.remove_file(&path); // otherwise the next open does
    }

    /// The segment, which goes up to `next_base`, where the next one begins. Its file has the name `.log.swap`, or gets it
    /// before anybody else sees the segment, until it [takes its own](Segment::take_name).
    pub(crate) fn into_segment(self, next_base: Offset) -> io::Result<Segment> {
        let Replacement { place, file, written, indexes, .. } = self;
        let end = End { offset: next_base, file_pos: written };
        let bytes = Arc::new(FileBytes::of_whole(place.open_files.read_mode, file, written)?);
        let mut segment = Segment::open(place.clone(), end);
        let readers: Arc<Readers> = segment.files.get_mut().readers();
        segment.is_swap.store(true, Ordering::Relaxed);
        segment.reader.store(Some(Arc::new(SegmentReader::new(place, readers, bytes, end, Some(Arc::new(indexes))))));
        Ok(segment)
    }
}
