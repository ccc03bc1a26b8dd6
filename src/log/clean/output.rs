//! The writer of the new segments that compaction produces from adjacent old segments. Nothing is written until
//! compaction first drops or changes a batch.

use std::io;

use super::cleaner::{Cleaner, CleanerAbort, CleanerThrottle};
use crate::log::log::Log;
use crate::record::Batch;
use crate::segment::{ReplacementSegment, Segment};
use crate::sync::Arc;
use crate::types::{FilePos, Offset};

/// The new segments that replace a group of segments during compaction. There is only one new segment, unless it would
/// become too large.
pub(super) struct CleanerOutput<'a> {
    cleaner: &'a Cleaner<'a>,
    pub(super) throttle: &'a CleanerThrottle<'a>,
    /// The first of the old segments that are being compacted.
    first_input_segment: &'a Arc<Segment>,
    /// Length in bytes of the prefix of the first input segment that compaction has left unchanged so far. That prefix
    /// is copied only when the output first differs from the input, and this field then becomes `None`.
    unchanged_prefix_len: Option<FilePos>,
    /// Whether to drop the output from the page cache, because none of the input was cached.
    pub(super) should_drop_from_page_cache: bool,
    replacements: Vec<ReplacementSegment>,
    /// The offset after the last batch written. Initially the base offset of the first input segment.
    end_offset: Offset,
}

impl<'a> CleanerOutput<'a> {
    /// Creates an empty output for compacting adjacent segments, starting with the segment `first`.
    pub(super) fn new(cleaner: &'a Cleaner<'a>, first: &'a Arc<Segment>, throttle: &'a CleanerThrottle<'a>) -> Self {
        CleanerOutput {
            cleaner,
            throttle,
            first_input_segment: first,
            unchanged_prefix_len: Some(0),
            should_drop_from_page_cache: true,
            replacements: Vec::new(),
            end_offset: first.base(),
        }
    }

    /// Returns the bytes retained so far.
    pub(super) fn len(&self) -> u64 {
        let written: u64 = self.replacements.iter().map(|replacement| u64::from(replacement.len())).sum();
        written + u64::from(self.unchanged_prefix_len.unwrap_or(0))
    }

    /// Retains the batch at `file_pos` unchanged.
    pub(super) fn retain_batch(&mut self, file_pos: FilePos, batch: &Batch<'_>) -> Result<(), CleanerAbort> {
        if self.unchanged_prefix_len == Some(file_pos) {
            self.unchanged_prefix_len = Some(file_pos + batch.size() as FilePos);
            return Ok(());
        }
        self.write(batch)
    }

    /// Omits the current input batch from the output. If this is the first change to the input, it first copies the
    /// preceding unchanged batches, whose copying was deferred until now.
    pub(super) fn drop_batch(&mut self) -> Result<(), CleanerAbort> {
        match self.unchanged_prefix_len.take() {
            Some(end) => self.copy_unchanged_prefix(end),
            None => Ok(()),
        }
    }

    /// Appends a batch to the output, starting a new segment if necessary.
    pub(super) fn write(&mut self, batch: &Batch<'_>) -> Result<(), CleanerAbort> {
        self.drop_batch()?;
        let has_room = |replacement: &ReplacementSegment| replacement.fits(batch.size(), batch.last_offset());
        if !self.replacements.last().is_some_and(has_room) {
            // Start each new segment at the offset where the previous new segment ends. If there were an offset gap
            // between them, crash recovery would consider them outdated and discard them.
            let base = self.end_offset;
            let replacement = ReplacementSegment::create(
                self.cleaner.log.new_segment_context(base),
                &self.cleaner.log.context.disk_space_reserve,
            );
            self.replacements.push(replacement.map_err(|error| write_error(self.cleaner.log, base, error))?);
        }
        let Some(replacement) = self.replacements.last_mut() else { return Ok(()) };
        let base = replacement.base();
        replacement.push(batch).map_err(|error| write_error(self.cleaner.log, base, error))?;
        self.end_offset = batch.next_offset();
        if self.cleaner.should_continue(self.throttle, batch.size()) { Ok(()) } else { Err(CleanerAbort::Cancelled) }
    }

    /// Copies the first `end` bytes of the first input segment to the output. The checksums of these batches have
    /// already been verified.
    fn copy_unchanged_prefix(&mut self, end: FilePos) -> Result<(), CleanerAbort> {
        let segment = self.first_input_segment;
        let (reader, written) =
            segment.reader_to_end().map_err(|error| self.cleaner.abort_from_read_error(segment, error))?;
        let (mut headers, mut position) = (reader.headers(written), 0);
        while position < end {
            let Some(header) = headers
                .header_at(position)
                .map_err(|failure| self.cleaner.abort_from_read_failure(segment, failure))?
            else {
                break;
            };
            let bytes = reader
                .batch_bytes(position, header)
                .map_err(|error| self.cleaner.abort_from_read_error(segment, error))?;
            if let Some(batch) = Batch::parse_first(&bytes)
                .map_err(|malformed| self.cleaner.add_error_location(segment, position, malformed.into()))?
            {
                self.write(&batch)?;
            }
            position += header.size() as FilePos;
        }
        Ok(())
    }

    /// Flushes and returns the new segments. `last` is the last of the old segments that they replace. The new files
    /// are durable, except for their directory entries. The result is empty if compaction changed nothing.
    pub(super) fn finish(mut self, last: &Segment) -> Result<Vec<ReplacementSegment>, CleanerAbort> {
        let modified = last.modification_time().unwrap_or(0);
        for replacement in &mut self.replacements {
            let base = replacement.base();
            let finished = replacement.finish(modified, self.should_drop_from_page_cache);
            finished.map_err(|error| write_error(self.cleaner.log, base, error))?;
        }
        Ok(std::mem::take(&mut self.replacements))
    }
}

impl Drop for CleanerOutput<'_> {
    /// Deletes the files of unfinished new segments right away, because the disk may be full.
    fn drop(&mut self) {
        for replacement in self.replacements.drain(..) {
            replacement.discard();
        }
    }
}

fn write_error(log: &Log, base: Offset, error: io::Error) -> CleanerAbort {
    let path = log.context.segment_path(base);
    CleanerAbort::Failed(log.context.io_error("write the compacted copy", &path, error))
}
