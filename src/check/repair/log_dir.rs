//! The operations that a repair performs on a log's files. Each is durable when it returns.

use std::io;
use std::path::Path;

use crate::log::{Checkpoint, LeaderEpochs, quarantine_file, quarantine_range};
use crate::segment::{SegmentEnd, SegmentFile, segment_path};
use crate::sys::{Disk, OpenMode, SyncPoint, create_file, if_exists, replace_with_copy};
use crate::types::Offset;

/// A log's directory, and the disk that it is on.
#[derive(Clone, Copy)]
pub(super) struct LogDir<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: &'a Path,
}

impl LogDir<'_> {
    /// Truncates the log at `end`, which lies in the segment with base offset `base` and `len` bytes. `later_segments`
    /// holds the base offset and file length of each following segment. All removed data is kept in `.corrupt` files.
    ///
    /// The steps are, in order: save the bytes after `end`, increment the leader epoch, move the later segments to
    /// `.corrupt` files from last to first, replace the segment with a shortened copy, and write the checkpoint.
    ///
    /// If this is interrupted, running the same repair again completes it. Before the segment is replaced, the second
    /// run finds the same truncation point. Afterwards, the new leader epoch tells the second run that the log was
    /// truncated on purpose, even if it ends below its recovery point.
    ///
    /// A broker that opens the directory between the two runs sees either the old log or a shorter one. It rejects
    /// appends if the log ends below its recovery point.
    pub(super) fn truncate(
        self,
        base: Offset,
        len: u64,
        end: SegmentEnd,
        later_segments: &[(Offset, u64)],
        checkpoint: Checkpoint,
    ) -> io::Result<()> {
        let path = segment_path(self.dir, base, SegmentFile::Log);
        if u64::from(end.file_pos) < len {
            let file = self.disk.open(&path, OpenMode::Read)?;
            quarantine_range(self.disk, &*file, &path, u64::from(end.file_pos)..len)?;
        }
        self.increment_leader_epoch(end.offset)?;
        for &(segment_base, segment_len) in later_segments.iter().rev() {
            self.quarantine_segment(segment_base, segment_len)?;
        }
        if u64::from(end.file_pos) < len {
            replace_with_copy(self.disk, &path, u64::from(end.file_pos), [SyncPoint::Repair, SyncPoint::RepairName])?;
        }
        self.remove_indexes(base)?;
        checkpoint.store(self.disk, self.dir)
    }

    /// Replaces the log with an empty one that starts at `offset`.
    ///
    /// The leader epoch and the checkpoint are written before the old segments are removed. This lets
    /// `is_interrupted_reset` tell an interrupted call from an accidental loss of segments. If a crash leaves some old
    /// segments, running the repair again finds the same problem. A broker that opens the log before then either fails,
    /// or sees the old records from `offset` onward.
    pub(super) fn replace_with_empty_log(self, offset: Offset, segments: &[(Offset, u64)]) -> io::Result<()> {
        self.increment_leader_epoch(offset)?;
        Checkpoint::of_empty_log(offset).store(self.disk, self.dir)?;
        for &(segment_base, segment_len) in segments.iter().rev() {
            self.quarantine_segment(segment_base, segment_len)?;
        }
        let path = segment_path(self.dir, offset, SegmentFile::Log);
        create_file(self.disk, &path)?.sync(SyncPoint::Repair)?;
        self.disk.sync_dir(self.dir, SyncPoint::RepairName)
    }

    /// Returns whether a log without segments was left by an interrupted [`replace_with_empty_log`](LogDir::replace_with_empty_log).
    pub(super) fn is_interrupted_reset(self, checkpoint: Checkpoint) -> io::Result<bool> {
        Ok(checkpoint == Checkpoint::of_empty_log(checkpoint.log_start)
            && self.was_truncated_at(checkpoint.log_start)?)
    }

    /// Returns whether the leader epoch file shows that the most recent truncation was at `offset`.
    pub(super) fn was_truncated_at(self, offset: Offset) -> io::Result<bool> {
        Ok(LeaderEpochs::load(self.disk, self.dir)?.0.was_truncated_at(offset))
    }

    /// Starts a new leader epoch at `log_end`. An unreadable epoch file is recreated.
    pub(super) fn increment_leader_epoch(self, log_end: Offset) -> io::Result<()> {
        LeaderEpochs::load(self.disk, self.dir)?.0.after_truncation(log_end).store(self.disk, self.dir)
    }

    /// Removes the index files of a segment. They are rebuilt from the log when needed.
    pub(super) fn remove_indexes(self, base: Offset) -> io::Result<()> {
        for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
            if_exists(self.disk.remove_file(&segment_path(self.dir, base, index)))?;
        }
        self.disk.sync_dir(self.dir, SyncPoint::RepairName)
    }

    fn quarantine_segment(self, base: Offset, len: u64) -> io::Result<()> {
        quarantine_file(self.disk, &segment_path(self.dir, base, SegmentFile::Log), len)?;
        self.remove_indexes(base)
    }
}
