//! The data that a killed process wrote, until it is verified to be on disk rather than only in the page cache.
//!
//! A write-back may have failed earlier, and the kernel may have reported that error to another process. A later fsync
//! then succeeds although the device lacks the data. The data therefore counts as durable only after it has been synced
//! and read back from the device with all checksums verified. Until then:
//!
//! - [`Log::durable`] and the recovery point do not advance. The first operation that would advance them waits for the
//!   verification.
//! - Nothing is appended after the data in the same file, because some file systems lose writes to a location where a
//!   write has failed. The first append starts a new segment, unless there is so little data that it can wait for the
//!   verification.
//! - Data that is in the page cache but not on the device is written to a new file, which replaces the segment.
//!
//! Data that is in neither is damage, which affects no other record. Reading it returns an error. The recovery point
//! moves past it before any later record is declared durable, so that the next recovery does not truncate those
//! records.

use std::io;
use std::path::Path;

use crate::error::{Error, Result};
use crate::log::log::{Log, LogPlace, sync_failed};
use crate::segment::{End, ScanOffsets, Segment, scan_whole};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::sys::{DiskFile, INHERITED_BESIDE, OpenMode, SyncPoint, is_full, is_out_of_handles, replace_by_way_of};
use crate::types::FilePos;

/// The ranges of a log that a killed process wrote and that have not been verified yet.
#[derive(Debug, Default)]
pub(in crate::log) struct Inherited {
    /// Whether verification is incomplete. Stored while `ranges` is locked. A stale `true` only costs taking that lock.
    is_left: AtomicBool,
    /// Whether verification found damage. Nothing is then appended to the segment that was active.
    is_damaged: AtomicBool,
    /// The unverified ranges, locked during verification. The last one belongs to the active segment, if that has one.
    parts: Mutex<Vec<Part>>,
}

/// An unverified range of one segment. Nothing is appended to the segment until it has been verified.
#[derive(Clone, Debug)]
pub(in crate::log) struct Part {
    pub(in crate::log) segment: Arc<Segment>,
    pub(in crate::log) from: End,
    pub(in crate::log) end: End,
}

/// The largest unverified range that an append verifies itself. For a larger one, it rolls to a new segment instead.
const WAITED_FOR_MAX: FilePos = 4 << 20;

impl Inherited {
    pub(in crate::log) fn new(parts: Vec<Part>) -> Self {
        Inherited {
            is_left: AtomicBool::new(!parts.is_empty()),
            is_damaged: AtomicBool::new(false),
            parts: Mutex::new(parts),
        }
    }

    /// Returns whether some data may still be missing from the device.
    pub(in crate::log) fn is_left(&self) -> bool {
        self.is_left.load(Ordering::Acquire)
    }

    /// Returns whether verification found data that is neither on the device nor in the page cache.
    pub(in crate::log) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Returns whether another thread is verifying. That can take seconds, so a caller that serves other logs should
    /// retry later.
    pub(in crate::log) fn is_settling(&self) -> bool {
        self.is_left() && self.parts.try_lock().is_none()
    }

    /// Ensures that everything the killed process wrote is on the device. Every operation that declares data durable
    /// calls this first.
    ///
    /// # Errors
    ///
    /// `StorageFull` or `Io` for a lack of disk space or file descriptors, which can be retried. `Storage` if the log
    /// has failed.
    #[inline]
    pub(in crate::log) fn settle_inherited(&self, log: &Log) -> Result<()> {
        if self.is_left() { self.settle_parts(log) } else { Ok(()) }
    }

    #[cold]
    fn settle_parts(&self, log: &Log) -> Result<()> {
        let mut parts = self.parts.lock();
        while !parts.is_empty() {
            self.settle_last(log, &mut parts)?;
        }
        log.check_failure()?; // the directory may have been deleted
        let LogPlace { disk, dir, .. } = &log.place;
        disk.sync_dir(dir, SyncPoint::RecoveredNames).map_err(|error| not_settled(log, dir, error))?;
        self.is_left.store(false, Ordering::Release);
        Ok(())
    }

    fn settle_last(&self, log: &Log, parts: &mut Vec<Part>) -> Result<()> {
        let Some(part) = parts.last() else { return Ok(()) };
        let is_whole = settle_part(log, part).map_err(|error| not_settled(log, &part.segment.path(), error))?;
        if !is_whole {
            self.is_damaged.store(true, Ordering::Release);
            tracing::error!(
                "{}: there is damage after offset {} in {}, because the device lost data that a killed process \
                 had written; reading the damaged records returns an error, but later records are not affected",
                log.partition(),
                part.from.offset,
                part.segment.path().display(),
            );
        }
        if is_whole {
            part.segment.renew_indexes();
        }
        parts.pop();
        Ok(())
    }

    /// Returns whether the first append of this process may use the active segment, instead of rolling to a new one.
    #[inline]
    pub(in crate::log) fn may_append_to_inherited(&self, log: &Log, active: &Arc<Segment>) -> bool {
        if active.written().file_pos == 0 {
            return true; // the segment is empty
        }
        if self.is_left() {
            // Do not wait for another thread's verification, which can take long.
            let Some(mut parts) = self.parts.try_lock() else { return false };
            match parts.last().filter(|part| Arc::ptr_eq(&part.segment, active)).map(Part::len) {
                Some(len) if WAITED_FOR_MAX < len || self.settle_last(log, &mut parts).is_err() => return false,
                _ => {}
            }
        }
        !self.is_damaged()
    }
}

impl Part {
    fn len(&self) -> FilePos {
        self.end.file_pos - self.from.file_pos
    }

    /// Returns whether `file` contains the batches of this range with valid checksums.
    fn is_in(&self, file: &dyn DiskFile) -> io::Result<bool> {
        let place = self.segment.place();
        let offsets = ScanOffsets { base: place.base, from: self.from.offset, gaps_below: place.gaps_below };
        let found = scan_whole(file, self.from.file_pos..self.end.file_pos, offsets, |_, _| {})?;
        Ok(found.damage.is_none())
    }
}

/// Syncs a range and verifies it on the device, replacing the file with a copy if necessary. Returns `false` if the
/// range is damaged.
fn settle_part(log: &Log, part: &Part) -> io::Result<bool> {
    let (disk, path) = (&*log.place.disk, part.segment.path());
    let file = disk.open(&path, OpenMode::Write);
    if part.segment.is_removed() {
        return Ok(true); // the path may now name another file
    }
    // Read before syncing: direct reads write the dirty pages back piece by piece, whereas one large fsync would block
    // other users of the device for its whole duration.
    let file = file?;
    let is_stored = disk.open(&path, OpenMode::Device).and_then(|device| part.is_in(&*device));
    match is_stored {
        Ok(true) if file.sync(SyncPoint::RecoveredSegment).is_ok() => return Ok(true),
        Err(error) if is_out_of_handles(&error) => return Err(error),
        _ => {}
    }
    let len = u64::from(part.end.file_pos);
    let copy = || replace_by_way_of(disk, INHERITED_BESIDE, &path, len, SyncPoint::RecoveredCopy);
    part.segment.replace_file(copy)?;
    part.is_in(&*disk.open(&path, OpenMode::Read)?)
}

fn not_settled(log: &Log, path: &Path, error: io::Error) -> Error {
    if is_full(&error) || is_out_of_handles(&error) {
        return Error::io("sync the data that a killed process wrote to", path, error).in_partition(log.partition());
    }
    log.fail(sync_failed(path, error))
}
