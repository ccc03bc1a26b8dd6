//! The end of a log that a killed process wrote, and the verification that this data is on disk and not only in the
//! page cache.
//!
//! A write-back may have failed earlier, and the kernel may have reported that error to another process. A later fsync
//! then succeeds although the device lacks the data. The data therefore counts as durable only after it has been synced
//! and read back from the device with all checksums verified. Until then:
//!
//! - [`Log::durable_offset`] and the recovery point do not advance. The first operation that would advance them waits for the
//!   verification.
//! - Nothing is appended after the data in the same file, because some file systems lose writes to a location where a
//!   write has failed. The first append starts a new segment, unless there is so little data that it can wait for the
//!   verification.
//! - Data that is in the page cache but not on the device is written to a new file, which replaces the segment.
//!
//! Data that is neither on the device nor in the page cache is damaged. Reading it returns an error, but other records
//! are not affected. The recovery point moves past the damage before any later record is declared durable, so that the
//! next recovery does not truncate those records.

use std::io;
use std::path::Path;

use crate::cap::Cap;
use crate::entries::UNVERIFIED_SEGMENT_TEMP_FILE_NAME;
use crate::error::{Error, Result};
use crate::log::log::{Log, LogContext, sync_failure_error};
use crate::segment::{Segment, SegmentEnd, scan_valid_prefix};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::sys::{DiskFile, OpenMode, SyncPoint, is_disk_full_error, is_out_of_handles, replace_via_temporary};
use crate::types::FilePos;

/// The ranges of a log that a killed process wrote, and that have not yet been verified to be on disk.
#[derive(Debug, Default)]
pub(in crate::log) struct UnverifiedLogTail {
    /// Whether some data of the killed process has not yet been verified to be on disk. It is changed only while
    /// `ranges` is locked. Reading a stale `true` is harmless, and only makes the caller take that lock.
    is_verification_pending: AtomicBool,
    /// Whether verifying the data of a killed process found damage. If so, nothing more is appended to the segment that
    /// was active at the time of the kill.
    is_damaged: AtomicBool,
    /// The ranges that a killed process wrote and that are not yet verified to be on disk, in log order. A range in the
    /// active segment thus comes last. The mutex is held for the whole verification.
    ranges: Mutex<Vec<UnverifiedRange>>,
}

/// A range of one segment that a killed process wrote, and that may be only in the page cache. Nothing is appended to
/// the segment until the range is verified to be on disk, unless the segment is empty.
#[derive(Clone, Debug)]
pub(in crate::log) struct UnverifiedRange {
    pub(in crate::log) segment: Arc<Segment>,
    pub(in crate::log) from: SegmentEnd,
    pub(in crate::log) end: SegmentEnd,
}

/// The most unverified data, in bytes, for which the first append after a process kill waits. Up to this size, the
/// append first verifies that the killed process's data in the active segment is on disk. Above it, the append rolls to
/// a new segment instead.
const VERIFY_ON_APPEND_BYTES_MAX: Cap<FilePos> = Cap::new(4 << 20, 512);

impl UnverifiedLogTail {
    pub(in crate::log) fn new(ranges: Vec<UnverifiedRange>) -> Self {
        UnverifiedLogTail {
            is_verification_pending: AtomicBool::new(!ranges.is_empty()),
            is_damaged: AtomicBool::new(false),
            ranges: Mutex::new(ranges),
        }
    }

    /// Returns whether some data that a killed process wrote has not yet been verified to be on disk.
    pub(in crate::log) fn is_verification_pending(&self) -> bool {
        self.is_verification_pending.load(Ordering::Acquire)
    }

    /// Returns whether some data that a killed process wrote turned out to be lost: neither on the device nor in the
    /// page cache.
    pub(in crate::log) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Returns whether another thread is verifying that the data of a killed process is on disk. That can take seconds,
    /// so a caller that also serves other logs should retry later.
    pub(in crate::log) fn is_verifying(&self) -> bool {
        self.is_verification_pending() && self.ranges.try_lock().is_none()
    }

    /// Ensures that everything the killed process wrote is on the device. Every operation that declares data durable
    /// calls this first.
    ///
    /// # Errors
    ///
    /// `StorageFull` or `Io` for a lack of disk space or file descriptors, which can be retried. `Storage` if the log
    /// has failed.
    pub(in crate::log) fn verify_on_disk(&self, log: &Log) -> Result<()> {
        if self.is_verification_pending() { self.verify_all_ranges(log) } else { Ok(()) }
    }

    #[cold]
    fn verify_all_ranges(&self, log: &Log) -> Result<()> {
        let mut ranges = self.ranges.lock();
        while !ranges.is_empty() {
            self.verify_last_range(log, &mut ranges)?;
        }
        log.check_not_failed()?; // the directory may have been deleted
        let LogContext { disk, dir, .. } = &log.context;
        disk.sync_dir(dir, SyncPoint::RecoveredNames).map_err(|error| verification_error(log, dir, error))?;
        self.is_verification_pending.store(false, Ordering::Release);
        Ok(())
    }

    fn verify_last_range(&self, log: &Log, ranges: &mut Vec<UnverifiedRange>) -> Result<()> {
        let Some(range) = ranges.last() else { return Ok(()) };
        let is_intact =
            verify_range(log, range).map_err(|error| verification_error(log, &range.segment.path(), error))?;
        if !is_intact {
            self.is_damaged.store(true, Ordering::Release);
            tracing::error!(
                "{}: there is damage after offset {} in {}, because the device lost data that a killed process \
                 had written; reading the damaged records returns an error, but later records are not affected",
                log.partition(),
                range.from.offset,
                range.segment.path().display(),
            );
        }
        if is_intact {
            range.segment.rewrite_indexes();
        }
        ranges.pop();
        Ok(())
    }

    /// Returns whether this process may append to the segment `active`. Returns `false` if the segment holds data of a
    /// killed process that is damaged, or that cannot be quickly verified to be on disk. The caller must then roll to a
    /// new segment.
    pub(in crate::log) fn can_append_to(&self, log: &Log, active: &Arc<Segment>) -> bool {
        if active.written_end().file_pos == 0 {
            return true; // the segment is empty
        }
        if self.is_verification_pending() {
            // If another thread is verifying the killed process's data, return `false` instead of waiting, because that
            // can take seconds.
            let Some(mut ranges) = self.ranges.try_lock() else { return false };
            match ranges.last().filter(|range| Arc::ptr_eq(&range.segment, active)).map(UnverifiedRange::len) {
                Some(len)
                    if VERIFY_ON_APPEND_BYTES_MAX.get() < len || self.verify_last_range(log, &mut ranges).is_err() =>
                {
                    return false;
                }
                _ => {}
            }
        }
        !self.is_damaged()
    }
}

impl UnverifiedRange {
    fn len(&self) -> FilePos {
        self.end.file_pos - self.from.file_pos
    }

    /// Returns whether `file` contains the batches of this range with valid checksums.
    fn is_intact_in(&self, file: &dyn DiskFile) -> io::Result<bool> {
        let segment_context = self.segment.context();
        let offsets = segment_context.expected_offsets(self.from.offset);
        let found = scan_valid_prefix(file, self.from.file_pos..self.end.file_pos, offsets, &mut |_, _| {})?;
        Ok(found.damage.is_none())
    }
}

/// Makes a range that a killed process wrote durable, and verifies its checksums by reading it from the device. If the
/// device lacks the data, replaces the segment file with a copy made from the page cache. Returns `false` if the range
/// is damaged even then.
fn verify_range(log: &Log, range: &UnverifiedRange) -> io::Result<bool> {
    let (disk, path) = (&*log.context.disk, range.segment.path());
    let file = disk.open(&path, OpenMode::Write);
    if range.segment.is_removed() {
        return Ok(true); // the path may now name another file
    }
    let file = file?;
    if range.end.file_pos == 0 {
        // This process may already have appended to the file, so no copy may replace it, and no failed sync may be retried.
        return file.sync(SyncPoint::RecoveredSegment).map(|()| true).map_err(io::Error::other);
    }
    // Read the range with direct I/O before calling fsync. Each direct read makes the kernel write back the dirty pages
    // that it covers, a little at a time. One large fsync would instead block other users of the device for its whole
    // duration.
    let is_on_device = disk.open(&path, OpenMode::Direct).and_then(|device| range.is_intact_in(&*device));
    match is_on_device {
        Ok(true) if file.sync(SyncPoint::RecoveredSegment).is_ok() => return Ok(true),
        Err(error) if is_out_of_handles(&error) => return Err(error),
        _ => {}
    }
    if range.len() == 0 {
        // After another kill, only full recovery would sync the copy's name, because the segment matches its checkpoint.
        log.context.open_files.running_marker.remove();
    }
    let len = u64::from(range.end.file_pos);
    let copy = || replace_via_temporary(disk, UNVERIFIED_SEGMENT_TEMP_FILE_NAME, &path, len, SyncPoint::RecoveredCopy);
    range.segment.replace_file(copy)?;
    range.is_intact_in(&*disk.open(&path, OpenMode::Read)?)
}

fn verification_error(log: &Log, path: &Path, error: io::Error) -> Error {
    if is_disk_full_error(&error) || is_out_of_handles(&error) {
        return log.context.io_error("sync the data that a killed process wrote", path, error);
    }
    log.mark_failed(sync_failure_error(path, error))
}
