//! The operations that a repair performs on a log's files. Each is durable when it returns.

use std::io;
use std::path::Path;

use crate::log::{Checkpoint, LeaderEpochs, keep_end, set_aside};
use crate::segment::{End, SegmentFile, segment_path};
use crate::sys::{Disk, OpenMode, SyncPoint, replace_with_copy};
use crate::types::Offset;

/// A log's directory, and the disk that it is on.
#[derive(Clone, Copy)]
pub(super) struct LogDir<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: &'a Path,
}

impl LogDir<'_> {
    /// Truncates the log at `end`, which lies in the segment with base offset `base` and `len` bytes. Quarantines
    /// `later_segments`, each given as its base offset and file length.
    ///
    /// The steps are, in order: save the removed bytes, increment the leader epoch, quarantine the later segments from
    /// last to first, replace the segment, and write the checkpoint.
    ///
    /// Running the same repair again completes an interrupted one. Until the segment is replaced, it finds the same
    /// truncation point. After that, the log already ends there, and the new leader epoch shows that a repair truncated
    /// it, even below the recovery point. An open in between sees either the old log or a shorter one, and rejects
    /// appends if the log ends below its recovery point.
    pub(super) fn cut(
        self,
        base: Offset,
        len: u64,
        end: End,
        behind: &[(Offset, u64)],
        checkpoint: Checkpoint,
    ) -> io::Result<()> {
        let path = segment_path(self.dir, base, SegmentFile::Log);
        if u64::from(end.file_pos) < len {
            let file = self.disk.open(&path, OpenMode::Read)?;
            keep_end(self.disk, &*file, &path, u64::from(end.file_pos)..len)?;
        }
        self.raise_epoch(end.offset)?;
        for &(segment_base, segment_len) in behind.iter().rev() {
            self.set_aside(segment_base, segment_len)?;
        }
        if u64::from(end.file_pos) < len {
            replace_with_copy(self.disk, &path, u64::from(end.file_pos), SyncPoint::Repair)?;
            self.disk.sync_dir(self.dir, SyncPoint::RepairName)?;
        }
        self.remove_indexes(base)?;
        checkpoint.store(self.disk, self.dir)
    }

    /// Replaces the log with an empty one that starts at `offset`.
    ///
    /// The leader epoch and the checkpoint are written first, so that [`is_restarting`](LogDir::is_restarting) can
    /// distinguish an interrupted reset from a loss of segments. If a crash leaves some old segments, the same repair
    /// finds the same problem again. An open then either fails or sees the old records from `offset` onward.
    pub(super) fn restart(self, offset: Offset, segments: &[(Offset, u64)]) -> io::Result<()> {
        self.raise_epoch(offset)?;
        restarted(offset).store(self.disk, self.dir)?;
        for &(segment_base, segment_len) in segments.iter().rev() {
            self.set_aside(segment_base, segment_len)?;
        }
        let path = segment_path(self.dir, offset, SegmentFile::Log);
        self.disk.open(&path, OpenMode::Create)?.sync(SyncPoint::Repair)?;
        self.disk.sync_dir(self.dir, SyncPoint::RepairName)
    }

    /// Returns whether a log without segments was left by an interrupted [`restart`](LogDir::restart).
    pub(super) fn is_restarting(self, checkpoint: Checkpoint) -> io::Result<bool> {
        Ok(checkpoint == restarted(checkpoint.log_start) && self.has_cut_at(checkpoint.log_start)?)
    }

    /// Returns whether the leader epoch file shows that the most recent truncation was at `offset`.
    pub(super) fn has_cut_at(self, offset: Offset) -> io::Result<bool> {
        Ok(LeaderEpochs::load(self.disk, self.dir)?.0.has_cut_at(offset))
    }

    /// Starts a new leader epoch at `log_end`. An unreadable epoch file is recreated.
    pub(super) fn raise_epoch(self, log_end: Offset) -> io::Result<()> {
        LeaderEpochs::load(self.disk, self.dir)?.0.raised_at(log_end).store(self.disk, self.dir)
    }

    /// Removes the index files of a segment. They are rebuilt from the log when needed.
    pub(super) fn remove_indexes(self, base: Offset) -> io::Result<()> {
        for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
            match self.disk.remove_file(&segment_path(self.dir, base, index)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.disk.sync_dir(self.dir, SyncPoint::RepairName)
    }

    fn set_aside(self, base: Offset, len: u64) -> io::Result<()> {
        set_aside(self.disk, &segment_path(self.dir, base, SegmentFile::Log), len)?;
        self.remove_indexes(base)
    }
}

/// Returns the checkpoint of an empty log that starts at `offset`.
fn restarted(offset: Offset) -> Checkpoint {
    Checkpoint {
        recovery_point: offset,
        log_start: offset,
        cleaner_offset: offset,
        gaps_below: offset,
        log_end: offset,
        active_base: offset,
        active_size: 0,
    }
}
