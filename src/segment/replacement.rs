//! A new segment that is written to replace others, as in compaction.
//!
//! Its `.log` file has three names in turn: `.log.cleaned` while it is written, `.log.swap` once it supersedes the old
//! segments, and `.log` after they are deleted. The indexes are built in memory and written only at the end.

use std::io;

use super::end::SegmentEnd;
use super::indexes::{Indexer, Indexes};
use super::names::{CLEANED_SUFFIX, with_suffix};
use super::reader::{ReaderLivenessToken, SegmentReader};
use super::segment::{Segment, SegmentContext};
use crate::record::Batch;
use crate::sync::{Arc, Ordering};
use crate::sys::{DiskFile, DiskSpaceReserve, FileBytes, SyncPoint, create_file};
use crate::types::{FilePos, Offset, Timestamp};

/// Bytes buffered for one write.
const BUFFER_LEN: usize = 1 << 20;

/// Maximum size of a segment in bytes.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// A segment that is being written to replace others. It is unreadable until
/// [`into_segment`](ReplacementSegment::into_segment) is called.
#[derive(Debug)]
pub(crate) struct ReplacementSegment {
    context: SegmentContext,
    /// The disk space reserve, which writes to this segment may use on a full disk. That is allowed because deleting
    /// the replaced segments frees more space than the new one takes.
    disk_space_reserve: Arc<DiskSpaceReserve>,
    file: Arc<dyn DiskFile>,
    /// Batches that have not been written yet.
    buffer: Vec<u8>,
    /// Number of bytes written to the file.
    written_bytes: FilePos,
    indexes: Indexes,
    indexer: Indexer,
}

impl ReplacementSegment {
    /// Creates an empty replacement segment. Discards any file left by an earlier attempt.
    pub(crate) fn create(context: SegmentContext, reserve: &Arc<DiskSpaceReserve>) -> io::Result<Self> {
        let path = with_suffix(&context.log_path(), CLEANED_SUFFIX);
        let file = reserve.retry_io_releasing_up_to_half(|| create_file(&*context.disk, &path))?;
        let indexer = Indexer::new(context.index_interval);
        Ok(ReplacementSegment {
            context,
            disk_space_reserve: Arc::clone(reserve),
            file,
            buffer: Vec::with_capacity(BUFFER_LEN),
            written_bytes: 0,
            indexes: Indexes::default(),
            indexer,
        })
    }

    /// Returns the segment's base offset.
    pub(crate) fn base(&self) -> Offset {
        self.context.base
    }

    /// Returns the total size of the batches in bytes.
    pub(crate) fn len(&self) -> FilePos {
        self.written_bytes + self.buffer.len() as FilePos
    }

    /// Returns whether a batch of `size` bytes that ends at `last_offset` fits into the segment.
    pub(crate) fn fits(&self, size: usize, last_offset: Offset) -> bool {
        u64::from(self.len()) + size as u64 <= SEGMENT_BYTES_MAX && last_offset - self.base() <= Offset::from(i32::MAX)
    }

    /// Appends a batch, which must [fit](ReplacementSegment::fits).
    pub(crate) fn push(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        self.indexer.index_batch(self.base(), self.len(), batch, &self.indexes);
        let bytes = batch.bytes();
        if self.buffer.len() + bytes.len() > BUFFER_LEN {
            self.flush_buffer()?;
        }
        if bytes.len() >= BUFFER_LEN {
            return self.write_unbuffered(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let written = if buffer.is_empty() { Ok(()) } else { self.write_unbuffered(&buffer) };
        self.buffer = buffer;
        self.buffer.clear();
        written
    }

    fn write_unbuffered(&mut self, bytes: &[u8]) -> io::Result<()> {
        let from = u64::from(self.written_bytes);
        self.disk_space_reserve.retry_io_releasing_up_to_half(|| self.file.write_at(bytes, from))?;
        let written = from..from + bytes.len() as u64;
        self.context.open_files.pacer.write_back(&*self.file, written.clone(), written.end)?;
        self.file.start_writeback(written); // overlap write-back with buffering the next batches
        self.written_bytes += bytes.len() as FilePos;
        Ok(())
    }

    /// Flushes and syncs the file, and sets its modification time to `modified`. That should be the time of the
    /// replaced segments, because retention uses it if no record has a timestamp. If `drop_from_page_cache` is set,
    /// also evicts the file from the page cache.
    pub(crate) fn finish(&mut self, modified: Timestamp, drop_from_page_cache: bool) -> io::Result<()> {
        self.flush_buffer()?;
        self.indexer.add_time_entry(&self.indexes);
        self.file.set_modified(modified)?;
        self.file.sync(SyncPoint::CleanedSegment)?;
        if drop_from_page_cache {
            let _ = self.file.drop_cache();
        }
        Ok(())
    }

    /// Deletes the unfinished `.cleaned` file of this segment. The segments that it was meant to replace are not
    /// affected.
    pub(crate) fn discard(self) {
        let path = with_suffix(&self.context.log_path(), CLEANED_SUFFIX);
        let _ = self.context.disk.remove_file(&path); // on failure, the next open deletes it
    }

    /// Converts this into a readable segment that ends at `next_base`, the base offset of the next segment. The file
    /// must be named `.log.swap` before the segment is published, and keeps that name until
    /// [`finish_swap`](Segment::finish_swap).
    pub(crate) fn into_segment(self, next_base: Offset) -> io::Result<Segment> {
        let ReplacementSegment { context, file, written_bytes: written, indexes, .. } = self;
        let end = SegmentEnd { offset: next_base, file_pos: written };
        let bytes = Arc::new(FileBytes::with_fixed_len(context.open_files.read_mode, file, written)?);
        let mut segment = Segment::open(context.clone(), end);
        let readers: Arc<ReaderLivenessToken> = segment.files.get_mut().reader_token();
        segment.has_swap_suffix.store(true, Ordering::Relaxed);
        segment.reader.store(Some(Arc::new(SegmentReader::new(context, readers, bytes, end, Some(Arc::new(indexes))))));
        Ok(segment)
    }
}
