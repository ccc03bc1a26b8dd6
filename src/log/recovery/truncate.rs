//! Truncation of a log after its last valid batch.

use std::path::{Path, PathBuf};

use super::quarantine::{keep_end, set_aside};
use super::recover::{Recovering, Scanned};
use super::report::Cut;
use crate::error::Result;
use crate::log::log::sync_failed;
use crate::segment::{Damage, End, SegmentFile};
use crate::sys::{OpenMode, SyncPoint, is_full, replace_with_copy};
use crate::types::{FilePos, Offset};

/// The truncated bytes that are preserved in quarantine files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Keep {
    /// Both the rest of the damaged segment and all later segments.
    Everything,
    /// Only the later segments.
    Segments,
    /// No bytes are preserved.
    Nothing,
}

impl Recovering<'_> {
    /// Truncates the log after the valid batches of `scanned`. The `following` segments are removed first, so that the
    /// next recovery finds the same damage after a crash in between.
    pub(in crate::log) fn cut(
        &mut self,
        scanned: &Scanned,
        behind: &[(Offset, FilePos)],
        reason: String,
        keep: Keep,
    ) -> Result<()> {
        let Scanned { place, file_len, len, .. } = scanned;
        let (path, end) = (place.path(SegmentFile::Log), scanned.end());
        let mut kept_in = Vec::new();
        let mut bytes_behind = 0;
        for (base, len) in behind.iter().rev() {
            let len = self.len_without_room(*base, *len);
            bytes_behind += u64::from(len);
            kept_in.extend(self.set_aside(*base, len, keep)?);
        }
        if keep == Keep::Everything && end.file_pos < *len {
            let range = u64::from(end.file_pos)..u64::from(*len);
            let disk = &*self.place.disk;
            let kept = self
                .place
                .reserve
                .with_io(|| keep_end(disk, &*disk.open(&path, OpenMode::Read)?, &path, range.clone()));
            kept_in.push(kept.map_err(|error| self.refused("quarantine the end of the segment", &path, error))?);
        }
        if end.file_pos < *file_len {
            // This is synced before any append, so that the truncated bytes cannot reappear after new batches.
            self.cut_file(&path, end)?;
        }
        // Where records are missing, trailing zeros count as lost bytes and not as a preallocated tail.
        let len = if scanned.found.damage == Some(Damage::Zeros) { file_len } else { len };
        self.recovery.cut = Some(Cut {
            file_pos: u64::from(end.file_pos),
            bytes: u64::from(len - end.file_pos) + bytes_behind,
            log_end: end.offset,
            file: path,
            reason,
            kept_in,
        });
        Ok(())
    }

    /// Truncates a file by replacing it with a copy of its prefix, because a reader may still have the removed bytes
    /// mapped, or a backup may share the file. If there is no space for a copy, truncates in place.
    ///
    /// Recovery must not have the file open, because some Windows file systems cannot replace an open file.
    fn cut_file(&self, path: &Path, end: End) -> Result<()> {
        match replace_with_copy(&*self.place.disk, path, u64::from(end.file_pos), SyncPoint::CutCopy) {
            Err(error) if is_full(&error) => self.shorten(path, end),
            replaced => replaced.map_err(|error| self.refused("truncate the segment", path, error)),
        }
    }

    /// Truncates a file in place at `end` and syncs it. No reader may have accessed the bytes after `end`.
    pub(in crate::log) fn shorten(&self, path: &Path, end: End) -> Result<()> {
        let refused = |error| self.refused("truncate the segment", path, error);
        let file = self.place.disk.open(path, OpenMode::Write).map_err(refused)?;
        file.set_len(u64::from(end.file_pos)).map_err(refused)?;
        file.sync(SyncPoint::CutSegment).map_err(|error| sync_failed(path, error).in_partition(&self.place.partition))
    }

    /// Removes a whole segment from the log. Renames it to a quarantine file unless `keep` is `Nothing`.
    fn set_aside(&self, base: Offset, len: FilePos, keep: Keep) -> Result<Option<PathBuf>> {
        let (disk, place) = (&*self.place.disk, self.place.segment(base));
        let path = place.path(SegmentFile::Log);
        let kept_in = match keep {
            Keep::Nothing => disk.remove_file(&path).map(|()| None),
            _ => set_aside(disk, &path, u64::from(len)),
        };
        let kept_in = kept_in.map_err(|error| self.refused("remove from the log the segment", &path, error))?;
        for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
            let _ = disk.remove_file(&place.path(index)); // usually absent, and validated before use
        }
        Ok(kept_in)
    }
}
