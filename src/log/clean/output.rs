//! What is written of a group: nothing, as long as it stays what it is.

use std::io;

use super::cleaner::{Cleaner, Halt, Pace};
use crate::log::log::Log;
use crate::record::Batch;
use crate::segment::{Replacement, Segment, SegmentFile};
use crate::sync::Arc;
use crate::types::{FilePos, Offset};

/// The segments that take the place of a group: one, unless it would become too large.
pub(super) struct Output<'a> {
    cleaner: &'a Cleaner<'a>,
    pace: &'a Pace<'a>,
    /// The first segment of the group.
    first: &'a Arc<Segment>,
    /// As long as there is no other one: up to here it has stayed what it is.
    unchanged: Option<FilePos>,
    /// Whether to keep it out of the system's cache, like all that it replaces.
    pub(super) is_cold: bool,
    replacements: Vec<Replacement>,
    /// The offset after the last batch written, or the base of the group.
    end: Offset,
}

impl<'a> Output<'a> {
    /// For a group that begins with `first`.
    pub(super) fn new(cleaner: &'a Cleaner<'a>, first: &'a Arc<Segment>, pace: &'a Pace<'a>) -> Self {
        Output { cleaner, pace, first, unchanged: Some(0), is_cold: true, replacements: Vec::new(), end: first.base() }
    }

    /// Bytes that stay so far.
    pub(super) fn len(&self) -> u64 {
        let written: u64 = self.replacements.iter().map(|replacement| u64::from(replacement.len())).sum();
        written + u64::from(self.unchanged.unwrap_or(0))
    }

    /// A batch stays as it is; it lies at `file_pos`.
    pub(super) fn keep(&mut self, file_pos: FilePos, batch: &Batch<'_>) -> Result<(), Halt> {
        if self.unchanged == Some(file_pos) {
            self.unchanged = Some(file_pos + batch.size() as FilePos);
            return Ok(());
        }
        self.write(batch)
    }

    /// A batch goes.
    pub(super) fn skip(&mut self) -> Result<(), Halt> {
        match self.unchanged.take() {
            Some(end) => self.write_unchanged(end),
            None => Ok(()),
        }
    }

    /// Another batch takes the place of one.
    pub(super) fn write(&mut self, batch: &Batch<'_>) -> Result<(), Halt> {
        self.skip()?;
        let has_room = |replacement: &Replacement| replacement.has_room(batch.size(), batch.last_offset());
        if !self.replacements.last().is_some_and(has_room) {
            // Each one begins where the previous one ends: recovery takes a replacement that leaves a gap for a stale one.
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

    /// Copies the beginning of the one segment, which has been checked.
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

    /// The finished replacements of a group that ends with `last`, durable but for their names; none if it stays what it is.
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
    /// What was not finished goes: the disk may be full.
    fn drop(&mut self) {
        self.replacements.drain(..).for_each(Replacement::discard);
    }
}

fn not_written(log: &Log, base: Offset, error: io::Error) -> Halt {
    let path = log.place.segment(base).path(SegmentFile::Log);
    Halt::Failed(crate::error::Error::io("write what is left of", &path, error).in_partition(log.partition()))
}
