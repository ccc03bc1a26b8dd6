//! Online backup of a log: the records that are visible at one moment become a log in another directory.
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
//!
//! Concurrent retention does not break the backup. The backup holds the segment list, so a deleted segment is copied
//! from its memory map or open file. If it has neither, the backup restarts from the current segment list. The log
//! start offset is read after the segment list, and is clamped to the copied range.

use std::io;
use std::path::Path;

use super::flush::checkpoint::Checkpoint;
use super::log::Log;
use super::producer::snapshot::{encode_snapshot, snapshot_name};
use super::producer::state::ProducerStates;
use super::producer::txn_index::copy_txn_index;
use super::recovery::decision::DamageClassifier;
use super::recovery::quarantine::copy_file;
use super::view::SegmentList;
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{ExpectedOffsets, Segment, SegmentEnd, SegmentFile, scan_valid_prefix, segment_path};
use crate::sync::Arc;
use crate::sys::{Disk, OpenMode, SyncPoint};
use crate::types::{FilePos, Offset};

/// Bytes per write when a segment is copied.
const COPY_CHUNK_BYTES: FilePos = 1 << 20;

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
    /// Writes the currently visible records to the empty directory `target`, as a cleanly closed log. On return the
    /// backup is durable, except for the directory entry of `target` itself.
    ///
    /// # Errors
    ///
    /// The error that made this log fail, because the content of its files is then unknown, or an I/O error.
    pub(crate) fn back_up_to(&self, target: &Path) -> Result<BackupStats> {
        self.check_not_failed()?;
        let _copying = self.backup_lock.lock();
        self.seal_rolled_segments()?;
        let recovery_point = self.checkpointer.recovery_point();
        self.back_up_with_retry(self.view.load_full(), recovery_point, target)
    }

    /// Verifies every batch of the backed-up log in `dir`. `source` is the directory of the original log, and is used
    /// only to name the corrupt segment in an error.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` at the first batch that is corrupt or missing, or an error of the operating system.
    pub(crate) fn verify_backup(disk: &dyn Disk, dir: &Path, source: &Path) -> Result<()> {
        let io_error = |error| Error::io("verify the backup in", dir, error);
        let checkpoint = Checkpoint::load(disk, dir).map_err(io_error)?.0;
        let classifier = DamageClassifier(checkpoint);
        let mut bases: Vec<_> = disk
            .names(dir)
            .map_err(io_error)?
            .iter()
            .filter_map(|name| SegmentFile::Log.parse_base_offset(name))
            .collect();
        bases.sort_unstable();
        for (index, base) in
            bases.iter().copied().enumerate().skip(classifier.count_segments_below_log_start(bases.iter().copied()))
        {
            let file = disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read).map_err(io_error)?;
            let len = FilePos::try_from(file.len().map_err(io_error)?).unwrap_or(FilePos::MAX);
            let offsets = ExpectedOffsets {
                segment_base_offset: base,
                first_batch_offset: base,
                offset_gaps_allowed_below: classifier.offset_gaps_allowed_below(),
            };
            let scan = scan_valid_prefix(&*file, 0..len, offsets, |_, _| {}).map_err(io_error)?;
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

    /// Backs up the segments of `view`. If retention deletes some of them meanwhile, starts over with the log's current
    /// segment list. Each retry starts at a later offset, so the loop terminates.
    fn back_up_with_retry(
        &self,
        mut view: Arc<SegmentList>,
        recovery_point: Offset,
        target: &Path,
    ) -> Result<BackupStats> {
        loop {
            let copied = self.back_up_segment_list(&view, recovery_point, target);
            let latest = self.view.load_full();
            let first_base = |view: &SegmentList| view.segments().first().map(|segment| segment.base());
            match copied {
                Err(error) if error.is_not_found() && first_base(&view) < first_base(&latest) => {
                    remove_segments(&*self.context.disk, target).map_err(|error| {
                        Error::io("restart the backup in", target, error).in_partition(self.partition())
                    })?;
                    view = latest;
                }
                copied => return copied,
            }
        }
    }

    fn back_up_segment_list(&self, view: &SegmentList, recovery_point: Offset, target: &Path) -> Result<BackupStats> {
        let (end_base, end) = last_backup_segment_and_end(view);
        let first_base = view.segments().first().map_or(end_base, |segment| segment.base());
        let log_start = self.log_start().min(end.offset).max(first_base);
        let count = view.segments().partition_point(|segment| segment.base() <= end_base);
        let segments = view.segments().get(..count).unwrap_or_default();

        let mut copied = BackupStats::default();
        for (index, segment) in segments.iter().enumerate() {
            let may_link = segments.get(index + 1).is_some_and(|next| next.base() <= recovery_point);
            let len = if segment.base() == end_base { end.file_pos } else { segment.visible_end().file_pos };
            self.copy_segment(segment, len, target, may_link, &mut copied)
                .and_then(|()| copy_txn_index(&self.context, segment.base(), end.offset, target))
                .map_err(|error| {
                    // The error names the copy, because it is usually the target's file system that is full.
                    let copy = segment_path(target, segment.base(), SegmentFile::Log);
                    Error::io("copy the segment to", &copy, error).in_partition(self.partition())
                })?;
        }
        self.copy_producer_snapshot(target, first_base, end.offset).map_err(|error| {
            Error::io("copy the producer snapshot to", target, error).in_partition(self.partition())
        })?;
        self.write_backup_checkpoint(target, log_start, end_base, end)
            .map_err(|error| Error::io("write the checkpoint", target, error).in_partition(self.partition()))?;
        Ok(copied)
    }

    fn copy_segment(
        &self,
        segment: &Arc<Segment>,
        len: FilePos,
        target: &Path,
        may_link: bool,
        stats: &mut BackupStats,
    ) -> io::Result<()> {
        let disk = &*self.context.disk;
        let to = segment_path(target, segment.base(), SegmentFile::Log);
        if may_link && try_hard_link_segment(disk, &segment.path(), &to, len)? {
            stats.linked_segments += 1;
            stats.linked_bytes += u64::from(len);
        } else {
            copy_segment_bytes(disk, segment, len, &to)?;
            stats.copied_segments += 1;
            stats.copied_bytes += u64::from(len);
        }
        if may_link {
            for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
                let [from, to] = [&*self.context.dir, target].map(|dir| segment_path(dir, segment.base(), index));
                if copy_file(disk, &from, &to).is_err() {
                    let _ = disk.remove_file(&to); // a missing index is rebuilt
                }
            }
        }
        Ok(())
    }

    /// Copies the newest producer state snapshot whose offset is in `first_base..=end` into the backup directory
    /// `target`. Opening the backup later rebuilds the rest of the producer state by replaying the batches after the
    /// snapshot.
    ///
    /// If the log has producers but no such snapshot, this writes an empty snapshot at `first_base`. That forces a
    /// replay of the whole log.
    ///
    /// The snapshot file is not synced. Its directory entry becomes durable when the backup's checkpoint is written,
    /// and its checksum detects torn content.
    fn copy_producer_snapshot(&self, target: &Path, first_base: Offset, end: Offset) -> io::Result<()> {
        let disk = &*self.context.disk;
        let (newest, is_needed) = self.writer.lock().producers().backup_snapshot_offset_and_is_needed(first_base, end);
        if let Some(offset) = newest {
            let [from, to] = [&*self.context.dir, target].map(|dir| dir.join(snapshot_name(offset)));
            if copy_file(disk, &from, &to)? {
                return Ok(());
            }
        }
        if !is_needed {
            return Ok(());
        }
        let empty_snapshot = encode_snapshot(&ProducerStates::default());
        disk.open(&target.join(snapshot_name(first_base)), OpenMode::Create)?.write_at(&empty_snapshot, 0)
    }

    /// Writes the checkpoint of the backup. It must be the last file written, because it declares the segments durable.
    fn write_backup_checkpoint(&self, dir: &Path, log_start: Offset, base: Offset, end: SegmentEnd) -> io::Result<()> {
        let checkpoint = Checkpoint {
            recovery_point: end.offset,
            log_start,
            cleaner_offset: self.cleaner_state.first_dirty_offset().min(end.offset),
            offset_gaps_allowed_below: self.offset_gaps_allowed_below().min(end.offset),
            log_end: end.offset,
            active_segment_base_offset: base,
            active_segment_size: end.file_pos,
        };
        checkpoint.store(&*self.context.disk, dir)
    }
}

/// Returns the base offset of the backup's last segment, and the end of the visible data in that segment.
///
/// If an empty segment starts at the high watermark, the backup ends with that empty segment. It is needed if an offset
/// gap precedes it, because only its file name then records the log end offset.
fn last_backup_segment_and_end(view: &SegmentList) -> (Offset, SegmentEnd) {
    let (base, end) = view.high_watermark_segment_and_end();
    let has_next = view.segments().iter().any(|segment| base < segment.base() && segment.base() == end.offset);
    if has_next { (end.offset, SegmentEnd { offset: end.offset, file_pos: 0 }) } else { (base, end) }
}

/// Deletes all segment and index files in `dir`.
fn remove_segments(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let files = [SegmentFile::Log, SegmentFile::OffsetIndex, SegmentFile::TimeIndex];
    for name in disk.names(dir)? {
        if files.iter().any(|file| file.parse_base_offset(&name).is_some()) {
            disk.remove_file(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Hard-links a segment file; the link is durable once the directory is synced. Returns `false` if linking fails, or if
/// `from` no longer names a file of `len` bytes.
fn try_hard_link_segment(disk: &dyn Disk, from: &Path, to: &Path, len: FilePos) -> io::Result<bool> {
    if disk.hard_link(from, to).is_err() {
        return Ok(false); // another file system, or deleted: the caller falls back to copying
    }
    let file = disk.open(to, OpenMode::Read)?;
    if file.len()? == u64::from(len) {
        file.sync(SyncPoint::Backup)?;
        return Ok(true);
    }
    disk.remove_file(to)?;
    Ok(false)
}

/// Copies the first `len` bytes of a segment, even if its file has been unlinked. The copy is durable once the
/// directory is synced.
fn copy_segment_bytes(disk: &dyn Disk, segment: &Arc<Segment>, len: FilePos, to: &Path) -> io::Result<()> {
    if len == 0 {
        return disk.open(to, OpenMode::Create)?.sync(SyncPoint::Backup); // there is nothing to map
    }
    let reader = segment.reader()?;
    let file = disk.open(to, OpenMode::Create)?;
    let mut position = 0;
    while position < len {
        let end = len.min(position.saturating_add(COPY_CHUNK_BYTES));
        file.write_at(&reader.bytes(position..end)?, u64::from(position))?;
        position = end;
    }
    file.sync(SyncPoint::Backup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TopicConfig;
    use crate::log::{LastShutdown, LogContext};
    use crate::record::{BatchBuilder, Compression};
    use crate::sys::{OpenFiles, RealDisk};
    use crate::types::TopicPartition;

    fn open(dir: &Path) -> Log {
        let context = LogContext {
            partition: TopicPartition::new("t", 0),
            dir: dir.into(),
            disk: Arc::new(RealDisk::default()),
            disk_usage: Arc::default(),
            disk_space_reserve: Arc::default(),
            may_use_disk_space_reserve: false,
            open_files: OpenFiles::new(4, 4),
            config: TopicConfig::new().internal_segment_bytes(300),
            offset_gaps_allowed_below: Offset::MAX,
        };
        Log::open(context, LastShutdown::Close).unwrap().0
    }

    #[test]
    fn backup_restarts_when_retention_deletes_its_segments() {
        let (dir, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let log = open(dir.path());
        for _ in 0..30 {
            let mut builder = BatchBuilder::new();
            builder.push(1000, None, Some(&[7; 50]), std::iter::empty());
            log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
        }
        log.close().unwrap();
        let log = open(dir.path()); // reopened, so that no segment is mapped
        let (view, recovery_point) = (log.view.load_full(), log.checkpointer.recovery_point());
        std::fs::write(segment_path(target.path(), 0, SegmentFile::Log), "left by the first attempt").unwrap();
        log.delete_records(20, 0).unwrap();
        assert!(log.back_up_segment_list(&view, recovery_point, target.path()).unwrap_err().is_not_found());
        let copied = log.back_up_with_retry(view, recovery_point, target.path()).unwrap();
        assert!(copied.linked_segments > 0, "{copied:?}");
        let copy = open(target.path());
        assert_eq!((copy.log_start(), copy.log_end()), (20, 30));
        assert!(!segment_path(target.path(), 0, SegmentFile::Log).exists());
        let error =
            log.back_up_segment_list(&log.view.load_full(), recovery_point, Path::new("/nowhere/at/all")).unwrap_err();
        assert!(error.is_not_found(), "{error}");
        log.back_up_to(Path::new("/nowhere/at/all")).unwrap_err(); // must not retry forever
    }
}
