//! Truncation of a log after its last valid batch.

use std::path::{Path, PathBuf};

use super::quarantine::{quarantine_file, quarantine_range};
use super::recover::LogRecovery;
use super::report::Cut;
use super::segment_scan::ScannedSegment;
use crate::error::Result;
use crate::log::log::{LogContext, sync_failure_error};
use crate::segment::{Damage, SegmentEnd};
use crate::sys::{OpenMode, SyncPoint, is_disk_full_error, is_shared_file_error, open_in_place, replace_with_copy};
use crate::types::{FilePos, Offset};

/// Which of the bytes that a truncation removes from a log are saved in quarantine files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum QuarantineScope {
    /// Saves the removed end of the damaged segment, and all later segments.
    Everything,
    /// Saves the segments after the damaged one, but not the removed end of the damaged segment.
    Segments,
    /// No bytes are preserved.
    Nothing,
}

impl LogRecovery<'_> {
    /// Truncates the log after the last valid batch of the segment `scanned`, and removes the `following` segments.
    ///
    /// The following segments are removed first. If a crash interrupts the work, the damage in `scanned` is then still
    /// there, and the next recovery truncates at the same place. No reader has seen an interrupted write, so that needs no copy.
    pub(in crate::log) fn truncate_log(
        &mut self,
        scanned: &ScannedSegment,
        following: &[(Offset, FilePos)],
        reason: String,
        quarantine: QuarantineScope,
        is_interrupted_write: bool,
    ) -> Result<Cut> {
        let ScannedSegment { segment_context, file_len, len, .. } = scanned;
        let (path, end) = (segment_context.log_path(), scanned.scan.end());
        let mut kept_in = Vec::new();
        let mut following_bytes = 0;
        for (base, len) in following.iter().rev() {
            let len = self.segment_len_without_preallocated_tail(*base, *len);
            following_bytes += u64::from(len);
            kept_in.extend(self.remove_segment(*base, len, quarantine)?);
        }
        if quarantine == QuarantineScope::Everything && end.file_pos < *len {
            let range = u64::from(end.file_pos)..u64::from(*len);
            let disk = &*self.context.disk;
            let kept = self.context.disk_space_reserve.retry_io_releasing_space(|| {
                quarantine_range(disk, &*disk.open(&path, OpenMode::Read)?, &path, range.clone())
            });
            kept_in
                .push(kept.map_err(|error| self.context.io_error("quarantine the end of the segment", &path, error))?);
        }
        // The truncation is synced before any append, so that the truncated bytes cannot reappear after new batches.
        if is_interrupted_write {
            self.trim(&path, end)?;
        } else if end.file_pos < *file_len {
            self.truncate_by_copy(&path, end)?;
        }
        // If the scan stopped at zeros, records were expected in their place. Report all those zeros as removed bytes,
        // instead of ignoring them as preallocated space.
        let len = if scanned.scan.damage == Some(Damage::Zeros) { file_len } else { len };
        Ok(Cut {
            file_pos: u64::from(end.file_pos),
            bytes: u64::from(len - end.file_pos) + following_bytes,
            log_end: end.offset,
            file: path,
            reason,
            kept_in,
            has_intact_batches: false,
        })
    }

    /// Truncates a segment file at `end` by replacing it with a shorter copy. The original must not shrink, because a
    /// reader may still have it memory-mapped, or a backup may be hard-linked to it. If the disk has no space for a
    /// copy, truncates in place after all, unless the file has another hard link.
    ///
    /// Recovery must not have the file open, because some Windows file systems cannot replace an open file.
    fn truncate_by_copy(&mut self, path: &Path, end: SegmentEnd) -> Result<()> {
        let disk = &*self.context.disk;
        match replace_with_copy(disk, path, u64::from(end.file_pos), [SyncPoint::CutCopy, SyncPoint::RecoveredNames]) {
            Err(error) if is_disk_full_error(&error) => self.trim(path, end).and_then(|()| self.sync_trimmed_files()),
            replaced => replaced.map_err(|error| self.context.io_error("truncate the segment", path, error)),
        }
    }

    /// Truncates a file in place at `end`, and leaves the sync for later. No reader may have accessed the bytes after `end`.
    pub(super) fn trim(&mut self, path: &Path, end: SegmentEnd) -> Result<()> {
        let LogContext { disk, disk_space_reserve, .. } = self.context;
        let len = u64::from(end.file_pos);
        let trimmed = match open_in_place(&**disk, path) {
            Err(error) if is_shared_file_error(&error) => {
                let points = [SyncPoint::CutCopy, SyncPoint::RecoveredNames];
                disk_space_reserve.retry_io_releasing_up_to_half(|| replace_with_copy(&**disk, path, len, points))
            }
            opened => opened.and_then(|file| disk_space_reserve.truncate(&*file, len)),
        };
        trimmed.map_err(|error| self.context.io_error("truncate the segment", path, error))?;
        self.trimmed.push(path.to_owned());
        Ok(())
    }

    pub(super) fn sync_trimmed_files(&mut self) -> Result<()> {
        for path in std::mem::take(&mut self.trimmed) {
            let file = self.context.disk.open(&path, OpenMode::Write);
            let file = file.map_err(|error| self.context.io_error("sync the truncated file", &path, error))?;
            file.sync(SyncPoint::CutSegment)
                .map_err(|error| sync_failure_error(&path, error).in_partition(&self.context.partition))?;
        }
        Ok(())
    }

    /// Removes a whole segment from the log. Renames it to a quarantine file unless `quarantine` is `Nothing`.
    fn remove_segment(&self, base: Offset, len: FilePos, quarantine: QuarantineScope) -> Result<Option<PathBuf>> {
        let (disk, segment_context) = (&*self.context.disk, self.context.segment_context(base));
        let path = segment_context.log_path();
        let kept_in = match quarantine {
            QuarantineScope::Nothing => disk.remove_file(&path).map(|()| None),
            _ => quarantine_file(disk, &path, u64::from(len)),
        };
        let kept_in =
            kept_in.map_err(|error| self.context.io_error("delete or quarantine the segment", &path, error))?;
        segment_context.remove_indexes();
        Ok(kept_in)
    }
}
