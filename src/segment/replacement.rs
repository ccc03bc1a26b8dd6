//! A new segment that is written to replace others, as in compaction.
//!
//! Its `.log` file has three names in turn: `.log.cleaned` while it is written, `.log.swap` once it supersedes the old
//! segments, and `.log` after they are deleted. The indexes are built in memory and written only at the end.

use std::io;

use super::end::SegmentEnd;
use super::indexes::{Indexer, Indexes};
use super::names::{CLEANED, SegmentFile, with_suffix};
use super::reader::{ReaderToken, SegmentReader};
use super::segment::{Segment, SegmentContext};
use crate::record::Batch;
use crate::sync::{Arc, Ordering};
use crate::sys::{DiskFile, FileBytes, Reserve, SyncPoint, create_temporary};
use crate::types::{FilePos, Offset, Timestamp};

/// Bytes buffered for one write.
const BUFFER_LEN: usize = 1 << 20;

/// Maximum size of a segment in bytes.
const LEN_MAX: u64 = i32::MAX as u64;

/// A segment that is being written to replace others. It is unreadable until
/// [`into_segment`](ReplacementSegment::into_segment) is called.
#[derive(Debug)]
pub(crate) struct ReplacementSegment {
    context: SegmentContext,
    /// On a full disk the segment may use reserved space, because replacing the old segments frees more.
    reserve: Arc<Reserve>,
    file: Arc<dyn DiskFile>,
    /// Batches that have not been written yet.
    buffer: Vec<u8>,
    /// Number of bytes written to the file.
    written: FilePos,
    indexes: Indexes,
    indexer: Indexer,
}

impl ReplacementSegment {
    /// Creates an empty replacement segment. Discards any file left by an earlier attempt.
    pub(crate) fn create(context: SegmentContext, reserve: &Arc<Reserve>) -> io::Result<Self> {
        let path = with_suffix(&context.path(SegmentFile::Log), CLEANED);
        let file = reserve.with_half_io(|| create_temporary(&*context.disk, &path))?;
        let indexer = Indexer::new(context.index_interval);
        let (buffer, indexes) = (Vec::with_capacity(BUFFER_LEN), Indexes::default());
        let reserve = Arc::clone(reserve);
        Ok(ReplacementSegment { context, reserve, file, buffer, written: 0, indexes, indexer })
    }

    /// Returns the segment's base offset.
    pub(crate) fn base(&self) -> Offset {
        self.context.base
    }

    /// Returns the total size of the batches in bytes.
    pub(crate) fn len(&self) -> FilePos {
        self.written + self.buffer.len() as FilePos
    }

    /// Returns whether a batch of `size` bytes that ends at `last_offset` fits into the segment.
    pub(crate) fn fits(&self, size: usize, last_offset: Offset) -> bool {
        u64::from(self.len()) + size as u64 <= LEN_MAX && last_offset - self.base() <= Offset::from(i32::MAX)
    }

    /// Appends a batch, which must [fit](ReplacementSegment::fits).
    pub(crate) fn push(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        self.indexer.index_batch(self.base(), self.len(), batch, &self.indexes);
        self.push_bytes(batch.bytes())
    }

    fn push_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > BUFFER_LEN {
            self.flush_buffer()?;
        }
        if bytes.len() >= BUFFER_LEN {
            return self.write_now(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let written = if buffer.is_empty() { Ok(()) } else { self.write_now(&buffer) };
        self.buffer = buffer;
        self.buffer.clear();
        written
    }

    fn write_now(&mut self, bytes: &[u8]) -> io::Result<()> {
        let from = u64::from(self.written);
        self.reserve.with_half_io(|| self.file.write_at(bytes, from))?;
        self.file.start_writeback(from..from + bytes.len() as u64); // overlap write-back with buffering the next batches
        self.written += bytes.len() as FilePos;
        Ok(())
    }

    /// Flushes and syncs the file. `modified` is the modification time of the replaced segments, which retention uses
    /// if no record has a timestamp. If `is_cold` is set, also evicts the file from the page cache.
    pub(crate) fn finish(&mut self, modified: Timestamp, is_cold: bool) -> io::Result<()> {
        self.flush_buffer()?;
        self.indexer.add_time_entry(&self.indexes);
        self.file.set_modified(modified)?;
        self.file.sync(SyncPoint::CleanedSegment)?;
        if is_cold {
            let _ = self.file.drop_cache();
        }
        Ok(())
    }

    /// Deletes the `.cleaned` file, which has not superseded any segment yet.
    pub(crate) fn discard(self) {
        let path = with_suffix(&self.context.path(SegmentFile::Log), CLEANED);
        let _ = self.context.disk.remove_file(&path); // on failure, the next open deletes it
    }

    /// Converts this into a readable segment that ends at `next_base`, the base offset of the next segment. The file
    /// must be named `.log.swap` before the segment is published, and keeps that name until
    /// [`finish_swap`](Segment::finish_swap).
    pub(crate) fn into_segment(self, next_base: Offset) -> io::Result<Segment> {
        let ReplacementSegment { context, file, written, indexes, .. } = self;
        let end = SegmentEnd { offset: next_base, file_pos: written };
        let bytes = Arc::new(FileBytes::with_fixed_len(context.open_files.read_mode, file, written)?);
        let mut segment = Segment::open(context.clone(), end);
        let readers: Arc<ReaderToken> = segment.files.get_mut().readers();
        segment.is_swap.store(true, Ordering::Relaxed);
        segment.reader.store(Some(Arc::new(SegmentReader::new(context, readers, bytes, end, Some(Arc::new(indexes))))));
        Ok(segment)
    }
}
