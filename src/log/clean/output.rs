//! The output of compacting one segment group. Nothing is written until the output first differs from the input.

use std::io;

use super::cleaner::{Cleaner, Halt, Pace};
use crate::log::log::Log;
use crate::record::Batch;
use crate::segment::{Replacement, Segment, SegmentFile};
use crate::sync::Arc;
use crate::types::{FilePos, Offset};

/// The new segments that replace a group. There is only one, unless it would become too large.
pub(super) struct Output<'a> {
    cleaner: &'a Cleaner<'a>,
    pace: &'a Pace<'a>,
    /// The first segment of the group.
    first: &'a Arc<Segment>,
    /// The length of the unchanged prefix of the first segment, which has not been copied yet. `None` once the output
    /// differs.
    unchanged: Option<FilePos>,
    /// Whether to drop the output from the page cache, because none of the input was cached.
    pub(super) is_cold: bool,
    replacements: Vec<Replacement>,
    /// The offset after the last batch written, or the base of the group.
    end: Offset,
}

impl<'a> Output<'a> {
    /// Creates the output for a group whose first segment is `first`.
    pub(super) fn new(cleaner: &'a Cleaner<'a>, first: &'a Arc<Segment>, pace: &'a Pace<'a>) -> Self {
        Output { cleaner, pace, first, unchanged: Some(0), is_cold: true, replacements: Vec::new(), end: first.base() }
    }

    /// Returns the bytes retained so far.
    pub(super) fn len(&self) -> u64 {
        let written: u64 = self.replacements.iter().map(|replacement| u64::from(replacement.len())).sum();
        written + u64::from(self.unchanged.unwrap_or(0))
    }

    /// Retains the batch at `file_pos` unchanged.
    pub(super) fn keep(&mut self, file_pos: FilePos, batch: &Batch<'_>) -> Result<(), Halt> {
        if self.unchanged == Some(file_pos) {
            self.unchanged = Some(file_pos + batch.size() as FilePos);
            return Ok(());
        }
        self.write(batch)
    }

    /// Drops a batch. The output differs from the input from here on, so the unchanged prefix is copied.
    pub(super) fn skip(&mut self) -> Result<(), Halt> {
        match self.unchanged.take() {
            Some(end) => self.write_unchanged(end),
            None => Ok(()),
        }
    }

    /// Appends a batch to the output, starting a new segment if necessary.
    pub(super) fn write(&mut self, batch: &Batch<'_>) -> Result<(), Halt> {
        self.skip()?;
        let has_room = |replacement: &Replacement| replacement.has_room(batch.size(), batch.last_offset());
        if !self.replacements.last().is_some_and(has_room) {
            // Each new segment starts where the previous one ends, because recovery treats a replacement that leaves a
            // gap as stale.
            let base = self.end;
            let replacement =
                Replacement::create(self.cleaner.log.new_segment_place(base), &self.cleaner.log.place.reserve);
            self.replacements.push(replacement.map_err(|error| self.not_written(base, error))?);
        }
        let Some(replacement) = self.replacements.last_mut() else { return Ok(()) };
        let base = replacement.base();
        replacement.push(batch).map_err(|error| self.not_written(base, error))?;
        self.end = batch.next_offset();
        if self.cleaner.goes_on(self.pace, batch.size()) { Ok(()) } else { Err(Halt::Over) }
    }

    /// Copies the first `end` bytes of the group's first segment, which have already been verified.
    fn write_unchanged(&mut self, end: FilePos) -> Result<(), Halt> {
        let segment = self.first;
        let reader = segment.reader().map_err(|error| self.cleaner.not_read(segment, error))?;
        let (mut headers, mut at) = (reader.headers(segment.written()), 0);
        while at < end {
            let Some(header) = headers.at(at).map_err(|failure| self.cleaner.not_found(segment, failure))? else {
                break;
            };
            let bytes = reader.batch_bytes(at, header).map_err(|error| self.cleaner.not_read(segment, error))?;
            if let Some(batch) =
                Batch::first(&bytes).map_err(|malformed| self.cleaner.at(segment, at, malformed.into()))?
            {
                self.write(&batch)?;
            }
            at += header.size() as FilePos;
        }
        Ok(())
    }

    /// Finishes and returns the new segments of a group that ends with `last`. They are durable, except for their
    /// directory entries. Returns none if the group is unchanged.
    pub(super) fn finish(mut self, last: &Segment) -> Result<Vec<Replacement>, Halt> {
        let modified = last.modified().unwrap_or(0);
        for replacement in &mut self.replacements {
            let base = replacement.base();
            let finished = replacement.finish(modified, self.is_cold);
            finished.map_err(|error| not_written(self.cleaner.log, base, error))?;
        }
        Ok(std::mem::take(&mut self.replacements))
    }

    fn not_written(&self, base: Offset, error: io::Error) -> Halt {
        not_written(self.cleaner.log, base, error)
    }
}

impl Drop for Output<'_> {
    /// Deletes unfinished output files, because the disk may be full.
    fn drop(&mut self) {
        for replacement in self.replacements.drain(..) {
            replacement.discard();
        }
    }
}

fn not_written(log: &Log, base: Offset, error: io::Error) -> Halt {
    let path = log.place.segment(base).path(SegmentFile::Log);
    Halt::Failed(crate::error::Error::io("write the compacted copy of", &path, error).in_partition(log.partition()))
}
