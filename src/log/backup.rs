//! Online backup of a log: the records that are visible at one moment become a log in another directory.
//!
//! Sealed segments are hard-linked, which takes neither time nor space. This is safe for the following reasons:
//!
//! - A log writes only to the file of its active segment. The last segment of a backup would be its active one, so it
//!   is always copied and never linked.
//! - Recovery truncates a segment file in place only at or after the recovery point. Linked segments lie below the
//!   recovery point of a durable checkpoint, where damage is reported and not truncated.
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
use super::producer::txn_index::copy_aborted_index;
use super::recovery::decision::Judge;
use super::recovery::quarantine::copy_file;
use super::view::View;
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{End, ScanOffsets, Segment, SegmentFile, scan_whole, segment_path};
use crate::sync::Arc;
use crate::sys::{Disk, OpenMode, SyncPoint};
use crate::types::{FilePos, Offset};

/// Bytes per write when a segment is copied.
const PIECE: FilePos = 1 << 20;

/// The number and size of the segments that a backup linked or copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Copied {
    /// Number of segments that were hard-linked.
    pub(crate) linked: usize,
    /// Number of segments that were copied.
    pub(crate) copied: usize,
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
    pub(crate) fn copy_to(&self, target: &Path) -> Result<Copied> {
        self.check_failure()?;
        let _copying = self.copying.lock();
        self.seal_rolled()?;
        let recovery_point = self.checkpointer.recovery_point();
        self.copy_latest(self.view.load_full(), recovery_point, target)
    }

    /// Verifies every batch of the copy of a log in `dir`. `source` is the directory of the original, which the error names.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` at the first batch that is corrupt or missing, or an error of the operating system.
    pub(crate) fn verify_copy(disk: &dyn Disk, dir: &Path, source: &Path) -> Result<()> {
        let refused = |error| Error::io("verify the backup in", dir, error);
        let checkpoint = Checkpoint::load(disk, dir).map_err(refused)?.0;
        let judge = Judge(checkpoint);
        let mut bases: Vec<_> =
            disk.names(dir).map_err(refused)?.iter().filter_map(|name| SegmentFile::Log.base_of(name)).collect();
        bases.sort_unstable();
        for (at, base) in bases.iter().copied().enumerate().skip(judge.count_below_start(bases.iter().copied())) {
            let file = disk.open(&segment_path(dir, base, SegmentFile::Log), OpenMode::Read).map_err(refused)?;
            let len = FilePos::try_from(file.len().map_err(refused)?).unwrap_or(FilePos::MAX);
            let offsets = ScanOffsets { base, from: base, gaps_below: judge.gaps_below() };
            let found = scan_whole(&*file, 0..len, offsets, |_, _| {}).map_err(refused)?;
            let (offset, next) = (found.next_offset, bases.get(at + 1).copied().unwrap_or(judge.vouched_for()));
            let damage = match found.damage {
                Some(damage) => damage.to_string(),
                None if judge.leads_to(offset, next) => continue,
                None => format!("the segment ends at offset {offset} instead of {next}"),
            };
            let reason = format!(
                "{damage}; no backup was made: repair the directory first, or copy its files while it is closed"
            );
            let error = Error::new(ErrorKind::CorruptRecord { offset, reason });
            return Err(error
                .at_file(&segment_path(source, base, SegmentFile::Log))
                .at_file_pos(u64::from(found.valid_end)));
        }
        Ok(())
    }

    /// Backs up the segments of `view`, and retries with the current list if retention has deleted some of them. Each
    /// retry starts at a later offset, so the loop terminates.
    fn copy_latest(&self, mut view: Arc<View>, recovery_point: Offset, target: &Path) -> Result<Copied> {
        loop {
            let copied = self.copy_view(&view, recovery_point, target);
            let latest = self.view.load_full();
            let first_base = |view: &View| view.segments().first().map(|segment| segment.base());
            match copied {
                Err(error) if error.is_not_found() && first_base(&view) < first_base(&latest) => {
                    remove_segments(&*self.place.disk, target).map_err(|error| {
                        Error::io("restart the backup in", target, error).in_partition(self.partition())
                    })?;
                    view = latest;
                }
                copied => return copied,
            }
        }
    }

    fn copy_view(&self, view: &View, recovery_point: Offset, target: &Path) -> Result<Copied> {
        let (end_base, end) = end_of_copy(view);
        let first_base = view.segments().first().map_or(end_base, |segment| segment.base());
        let log_start = self.log_start().min(end.offset).max(first_base);
        let count = view.segments().partition_point(|segment| segment.base() <= end_base);
        let segments = view.segments().get(..count).unwrap_or_default();

        let mut copied = Copied::default();
        for (at, segment) in segments.iter().enumerate() {
            let may_link = segments.get(at + 1).is_some_and(|next| next.base() <= recovery_point);
            let len = if segment.base() == end_base { end.file_pos } else { segment.visible().file_pos };
            self.copy_segment(segment, len, target, may_link, &mut copied)
                .and_then(|()| copy_aborted_index(&self.place, segment.base(), end.offset, target))
                .map_err(|error| {
                    Error::io("copy the segment", &segment.path(), error).in_partition(self.partition())
                })?;
        }
        self.copy_snapshot(target, first_base, end.offset).map_err(|error| {
            Error::io("copy the producer snapshot to", target, error).in_partition(self.partition())
        })?;
        self.write_checkpoint_of_copy(target, log_start, end_base, end)
            .map_err(|error| Error::io("write the checkpoint", target, error).in_partition(self.partition()))?;
        Ok(copied)
    }

    fn copy_segment(
        &self,
        segment: &Arc<Segment>,
        len: FilePos,
        target: &Path,
        may_link: bool,
        copied: &mut Copied,
    ) -> io::Result<()> {
        let disk = &*self.place.disk;
        let to = segment_path(target, segment.base(), SegmentFile::Log);
        if may_link && link(disk, &segment.path(), &to, len)? {
            copied.linked += 1;
            copied.linked_bytes += u64::from(len);
        } else {
            copy_content(disk, segment, len, &to)?;
            copied.copied += 1;
            copied.copied_bytes += u64::from(len);
        }
        if may_link {
            for index in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
                let [from, to] = [&*self.place.dir, target].map(|dir| segment_path(dir, segment.base(), index));
                if copy_file(disk, &from, &to).is_err() {
                    let _ = disk.remove_file(&to); // a missing index is rebuilt
                }
            }
        }
        Ok(())
    }

    /// Copies the newest producer snapshot within the backup's offsets; later state is replayed from the batches. If
    /// the log has producers but no such snapshot, writes an empty snapshot at `first_base`, which forces a full
    /// replay. The directory entry becomes durable with the checkpoint, and the checksum detects torn content.
    fn copy_snapshot(&self, target: &Path, first_base: Offset, end: Offset) -> io::Result<()> {
        let disk = &*self.place.disk;
        let (newest, is_needed) = self.writer.lock().producers().snapshot_of_copy(first_base, end);
        if let Some(offset) = newest {
            let [from, to] = [&*self.place.dir, target].map(|dir| dir.join(snapshot_name(offset)));
            if copy_file(disk, &from, &to)? {
                return Ok(());
            }
        }
        if !is_needed {
            return Ok(());
        }
        let nothing = encode_snapshot(&ProducerStates::default());
        disk.open(&target.join(snapshot_name(first_base)), OpenMode::Create)?.write_at(&nothing, 0)
    }

    /// Writes the checkpoint of the backup. It must be the last file written, because it declares the segments durable.
    fn write_checkpoint_of_copy(&self, dir: &Path, log_start: Offset, base: Offset, end: End) -> io::Result<()> {
        let checkpoint = Checkpoint {
            recovery_point: end.offset,
            log_start,
            cleaner_offset: self.cleaning.offset().min(end.offset),
            gaps_below: self.gaps_below().min(end.offset),
            log_end: end.offset,
            active_base: base,
            active_size: end.file_pos,
        };
        checkpoint.store(&*self.place.disk, dir)
    }
}

/// Returns the base offset of the backup's last segment, and the end of the visible data in that segment.
///
/// If an empty segment starts at the high watermark, it becomes the last one: after an offset gap, only its file name
/// records the log end offset.
fn end_of_copy(view: &View) -> (Offset, End) {
    let (base, end) = view.high_watermark();
    let has_next = view.segments().iter().any(|segment| base < segment.base() && segment.base() == end.offset);
    if has_next { (end.offset, End { offset: end.offset, file_pos: 0 }) } else { (base, end) }
}

/// Deletes all segment and index files in `dir`.
fn remove_segments(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let files = [SegmentFile::Log, SegmentFile::OffsetIndex, SegmentFile::TimeIndex];
    for name in disk.names(dir)? {
        if files.iter().any(|file| file.base_of(&name).is_some()) {
            disk.remove_file(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Hard-links a segment file; the link is durable once the directory is synced. Returns `false` if linking fails, or if
/// `from` no longer names a file of `len` bytes.
fn link(disk: &dyn Disk, from: &Path, to: &Path, len: FilePos) -> io::Result<bool> {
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
fn copy_content(disk: &dyn Disk, segment: &Arc<Segment>, len: FilePos, to: &Path) -> io::Result<()> {
    if len == 0 {
        return disk.open(to, OpenMode::Create)?.sync(SyncPoint::Backup); // there is nothing to map
    }
    let reader = segment.reader()?;
    let file = disk.open(to, OpenMode::Create)?;
    let mut at = 0;
    while at < len {
        let end = len.min(at.saturating_add(PIECE));
        file.write_at(&reader.bytes(at..end)?, u64::from(at))?;
        at = end;
    }
    file.sync(SyncPoint::Backup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TopicConfig;
    use crate::log::{LeftBy, LogPlace};
    use crate::record::{BatchBuilder, Compression};
    use crate::sys::{OpenFiles, RealDisk};
    use crate::types::TopicPartition;

    fn open(dir: &Path) -> Log {
        let place = LogPlace {
            partition: TopicPartition::new("t", 0),
            dir: dir.into(),
            disk: Arc::new(RealDisk::default()),
            usage: Arc::default(),
            reserve: Arc::default(),
            uses_reserve: false,
            open_files: OpenFiles::new(4, 4),
            config: TopicConfig::new().internal_segment_bytes(300),
            gaps_below: Offset::MAX,
        };
        Log::open(place, LeftBy::Close).unwrap().0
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
        assert!(log.copy_view(&view, recovery_point, target.path()).unwrap_err().is_not_found());
        let copied = log.copy_latest(view, recovery_point, target.path()).unwrap();
        assert!(copied.linked > 0, "{copied:?}");
        let copy = open(target.path());
        assert_eq!((copy.log_start(), copy.log_end()), (20, 30));
        assert!(!segment_path(target.path(), 0, SegmentFile::Log).exists());
        let error = log.copy_view(&log.view.load_full(), recovery_point, Path::new("/nowhere/at/all")).unwrap_err();
        assert!(error.is_not_found(), "{error}");
        log.copy_to(Path::new("/nowhere/at/all")).unwrap_err(); // must not retry forever
    }
}
