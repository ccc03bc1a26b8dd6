//! Online backup of a log: its state in a [cut](super::cut) becomes a log in another directory.
//!
//! Sealed segments are hard-linked, which takes neither time nor space. This is safe for the following reasons:
//!
//! - A log writes only to the file of its active segment. The last segment of a backup would be its active one, so it
//!   is always copied and never linked.
//! - Recovery normally truncates a segment file in place only at or after the recovery point. Linked segments lie below
//!   the recovery point of a durable checkpoint, where damage is reported and not truncated. If `on.corruption` allows
//!   truncating there, recovery truncates a copy, and fails if there is no space to copy a linked file.
//! - An explicit repair truncates a copy and renames it over the segment, which leaves the linked file unchanged.
//! - Retention and recovery only unlink and rename these files, so the other link keeps the data.
//!
//! Index files are rewritten in place when a segment is sealed again, so they are copied and never linked.

use std::io;
use std::path::Path;

use super::cut::{LogCut, SegmentContent};
use super::flush::checkpoint::Checkpoint;
use super::log::Log;
use super::producer::txn_index::write_txn_index_copy;
use super::recovery::decision::DamageClassifier;
use super::recovery::deleted_damage::end_of_deleted_damage;
use super::recovery::quarantine::copy_range;
use crate::cap::Cap;
use crate::collections::SharedSort;
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{
    ExpectedOffsets, Segment, SegmentEnd, SegmentFile, open_segment_file, scan_valid_prefix, scannable_len,
    segment_bases, segment_path,
};
use crate::sys::{Disk, FileBytes, IoPacer, OpenMode, SyncPoint, if_exists};
use crate::types::FilePos;

/// Bytes per write when a segment is copied.
const COPY_CHUNK_BYTES: Cap<FilePos> = Cap::new(1 << 20, 512);

/// The number and size of the segments that a backup linked or copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupStats {
    /// Number of segments that were hard-linked.
    pub(crate) linked_segments: usize,
    /// Number of segments that were copied.
    pub(crate) copied_segments: usize,
    /// Bytes of record batches in the hard-linked segments.
    pub(crate) linked_bytes: u64,
    /// Bytes of record batches in the copied segments.
    pub(crate) copied_bytes: u64,
}

impl Log {
    /// Writes `cut`, which is of this log, to the directory `target` as a cleanly closed log. On return the backup is durable,
    /// except for the directory entry of `target` itself.
    pub(crate) fn write_backup(&self, cut: &LogCut, target: &Path) -> Result<BackupStats> {
        let _ = self.seal_rolled_segments(); // unsealed segments are copied instead of linked
        let (disk, checkpoint, mut stats) = (&*self.context.disk, cut.checkpoint(), BackupStats::default());
        let io_error = |operation, path: &Path, error| self.context.io_error(operation, path, error);
        for (segment, content) in cut.open_segments() {
            let content = content.map_err(|error| io_error("read the segment", &segment.path(), error))?;
            let to = segment_path(target, segment.base(), SegmentFile::Log);
            let may_link = segment.base() < checkpoint.active_segment_base_offset
                && segment.written_end().offset <= self.checkpointer.recovery_point();
            let mut copy = || {
                let Some(SegmentContent { batches, txn_index }) = &content else {
                    stats.copied_segments += 1;
                    return write_backup_file(disk, &to, &[]);
                };
                let len = batches.published_len();
                if may_link && try_hard_link_segment(disk, segment, &to, len)? {
                    stats.linked_segments += 1;
                    stats.linked_bytes += u64::from(len);
                } else {
                    copy_batches(disk, &self.context.open_files.pacer, batches, &to)?;
                    stats.copied_segments += 1;
                    stats.copied_bytes += u64::from(len);
                }
                if may_link {
                    copy_indexes(disk, segment, target)?;
                }
                txn_index
                    .iter()
                    .try_for_each(|index| write_txn_index_copy(disk, target, segment.base(), index, cut.end()))
            };
            copy().map_err(|error| io_error("copy the segment", &to, error))?;
        }
        let written = self.metadata_of(cut).write_to(disk, target);
        written.map_err(|error| io_error("write the metadata of the log", target, error))?;
        Ok(stats)
    }

    /// Verifies every batch of the backed-up log in `dir`. `source` is the directory of the original log, and is used
    /// only to name the corrupt segment in an error.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` at the first batch that is corrupt or missing, or an error of the operating system.
    pub(crate) fn verify_backup(disk: &dyn Disk, dir: &Path, source: &Path) -> Result<()> {
        let io_error = |error| Error::io("verify the backup", dir, error);
        let checkpoint = Checkpoint::load(disk, dir).map_err(io_error)?.0;
        let classifier = DamageClassifier(checkpoint);
        let mut bases = segment_bases(&disk.names(dir).map_err(io_error)?);
        bases.shared_sort();
        for (index, base) in
            bases.iter().copied().enumerate().skip(classifier.count_segments_below_log_start(bases.iter().copied()))
        {
            let file = open_segment_file(disk, dir, base).map_err(io_error)?;
            let len = scannable_len(&*file).map_err(io_error)?;
            let offsets = ExpectedOffsets::new(base, classifier.offset_gaps_allowed_below());
            let scan_from = |start: SegmentEnd| {
                scan_valid_prefix(&*file, start.file_pos..len, offsets.starting_at(start.offset), &mut |_, _| {})
            };
            let mut scan = scan_from(SegmentEnd::start_of(base)).map_err(io_error)?;
            while scan.damage.is_some()
                && let Some(next) = end_of_deleted_damage(
                    &*file,
                    scan.valid_end..len,
                    offsets.starting_at(scan.next_offset),
                    checkpoint,
                )
                .map_err(io_error)?
            {
                scan = scan_from(next).map_err(io_error)?;
            }
            let (offset, next) =
                (scan.next_offset, bases.get(index + 1).copied().unwrap_or(classifier.checkpointed_end_offset()));
            let damage = match scan.damage {
                Some(damage) => damage.to_string(),
                None if classifier.is_valid_next_segment_base(offset, next) => continue,
                None => format!("the segment ends at offset {offset}, but it should end at offset {next}"),
            };
            let reason = format!(
                "{damage}; no backup was made: repair the data directory first, or close the broker and copy \
                 the directory's files"
            );
            let error = Error::new(ErrorKind::CorruptRecord { offset, reason });
            return Err(error
                .at_file(&segment_path(source, base, SegmentFile::Log))
                .at_file_pos(u64::from(scan.valid_end)));
        }
        Ok(())
    }
}

/// Writes and syncs a new file of a backup. The caller must sync its directory.
pub(crate) fn write_backup_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Create)?;
    if !content.is_empty() {
        file.write_at(content, 0)?;
    }
    file.sync(SyncPoint::Backup)
}

/// Copies a file into a backup and syncs it. Does nothing if it does not exist. The caller must sync the directory.
fn copy_backup_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let Some(file) = if_exists(disk.open(from, OpenMode::Read))? else { return Ok(()) };
    copy_range(&*file, &*disk.open(to, OpenMode::Create)?, 0..file.len()?)?;
    drop(file);
    disk.open(to, OpenMode::Write)?.sync(SyncPoint::Backup)
}

/// Hard-links a segment file; the link is durable once the directory is synced. Returns `false` if linking fails, or if
/// the segment's name may have led to another file than its `len` bytes.
fn try_hard_link_segment(disk: &dyn Disk, segment: &Segment, to: &Path, len: FilePos) -> io::Result<bool> {
    if segment.has_swap_suffix() || disk.hard_link(&segment.path(), to).is_err() {
        return Ok(false); // another file system, or deleted: the caller falls back to copying
    }
    let file = disk.open(to, OpenMode::Read)?;
    if !segment.is_removed() && file.len()? == u64::from(len) {
        file.sync(SyncPoint::Backup)?;
        return Ok(true);
    }
    drop(file);
    disk.remove_file(to)?;
    Ok(false)
}

/// Copies the index files of a sealed segment, unless they may belong to another segment. A missing index is rebuilt.
fn copy_indexes(disk: &dyn Disk, segment: &Segment, target: &Path) -> io::Result<()> {
    for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
        let (from, to) = (segment.context().path(index), segment_path(target, segment.base(), index));
        if !segment.has_swap_suffix() && (copy_backup_file(disk, &from, &to).is_err() || segment.is_removed()) {
            if_exists(disk.remove_file(&to))?;
        }
    }
    Ok(())
}

/// Writes `batches` to a new file, which is durable once the directory is synced.
fn copy_batches(disk: &dyn Disk, pacer: &IoPacer, batches: &FileBytes, to: &Path) -> io::Result<()> {
    let (file, len) = (disk.open(to, OpenMode::Create)?, batches.published_len());
    let mut position = 0;
    while position < len {
        let end = len.min(position.saturating_add(COPY_CHUNK_BYTES.get()));
        file.write_at(&batches.get(position..end)?, u64::from(position))?;
        pacer.write_back(&*file, position.into()..end.into(), len.into())?;
        position = end;
    }
    file.sync(SyncPoint::Backup)
}
