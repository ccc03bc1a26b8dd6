//! What a killed process had written, for as long as it may stand in the system's cache only.
//!
//! A write-back can have failed before, and somebody else may have been told of it: then a sync succeeds, and the device does
//! not have the bytes. So they count as durable only when they were synced and then read from the device, with every checksum
//! compared. Until then:
//!
//! - [`Log::durable`] and the recovery point stay where they were. Whatever moves them waits for that, once.
//! - Nothing is appended behind them in the same file: some file systems lose what is written again where a write has failed.
//!   The first append begins a new segment, unless there is so little that it can wait.
//! - What the device does not have and the cache does is written to a new file, which takes the segment's place.
//!
//! What neither has is damage, which harms no other record: reading it is an error, and the recovery point moves past it
//! before anything behind it is durable, so that the next recovery does not cut off what follows.

use std::io;
use std::path::Path;

use crate::error::{Error, Result};
use crate::log::log::{Log, LogPlace, sync_failed};
use crate::segment::{End, ScanOffsets, Segment, scan_whole};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::sys::{DiskFile, INHERITED_BESIDE, OpenMode, SyncPoint, is_full, is_out_of_handles, replace_by_way_of};
use crate::types::FilePos;

/// What is left to be looked at.
#[derive(Debug, Default)]
pub(in crate::log) struct Inherited {
    /// Whether anything is. Stored by who holds `parts`; a stale `true` costs a look at them.
    is_left: AtomicBool,
    /// Whether something was damaged: then nothing is appended to its segment.
    is_damaged: AtomicBool,
    /// Held by who looks at them. The last one is that of the active segment, if that has one.
    parts: Mutex<Vec<Part>>,
}

/// A part of a segment to which nothing is appended meanwhile.
#[derive(Clone, Debug)]
pub(in crate::log) struct Part {
    pub(in crate::log) segment: Arc<Segment>,
    pub(in crate::log) from: End,
    pub(in crate::log) end: End,
}

/// Bytes that an append waits for: a new segment is not worth it for fewer.
const WAITED_FOR_MAX: FilePos = 4 << 20;

impl Inherited {
    pub(in crate::log) fn new(parts: Vec<Part>) -> Self {
        Inherited {
            is_left: AtomicBool::new(!parts.is_empty()),
            is_damaged: AtomicBool::new(false),
            parts: Mutex::new(parts),
        }
    }

    /// Whether there is something that the device may not have.
    pub(in crate::log) fn is_left(&self) -> bool {
        self.is_left.load(Ordering::Acquire)
    }

    /// Whether something was found that neither the device nor the cache has.
    pub(in crate::log) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Whether somebody is at it, which can take seconds: who has other logs to see to comes back later.
    pub(in crate::log) fn is_settling(&self) -> bool {
        self.is_left() && self.parts.try_lock().is_none()
    }

    /// Makes sure that the device has what a killed process had written. Everything that vouches for a part of the log calls it
    /// first.
    ///
    /// # Errors
    ///
    /// `StorageFull` and `Io` for want of room or of file handles: it can be tried again. `Storage` if the log takes no more.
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
        log.check_failure()?; // the directory may be gone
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
                "{}: there is damage behind offset {} in {}, which a killed process had written and the device has lost: reading \
                 the damaged records returns an error, and what follows is not affected",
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

    /// Whether the first append of this process may go to the active segment.
    #[inline]
    pub(in crate::log) fn may_append_to_inherited(&self, log: &Log, active: &Arc<Segment>) -> bool {
        if active.written().file_pos == 0 {
            return true; // there is nothing in it
        }
        if self.is_left() {
            // Who holds them may take long.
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

    /// Whether `file` has its batches, with the right checksums.
    fn is_in(&self, file: &dyn DiskFile) -> io::Result<bool> {
        let place = self.segment.place();
        let offsets = ScanOffsets { base: place.base, from: self.from.offset, gaps_below: place.gaps_below };
        let found = scan_whole(file, self.from.file_pos..self.end.file_pos, offsets, |_, _| {})?;
        Ok(found.damage.is_none())
    }
}

/// Has the device get a part, and reads it back. False if it is damaged.
fn settle_part(log: &Log, part: &Part) -> io::Result<bool> {
    let (disk, path) = (&*log.place.disk, part.segment.path());
    let file = disk.open(&path, OpenMode::Write);
    if part.segment.is_removed() {
        return Ok(true); // what was opened may be another file
    }
    // What is read past the cache is written back first, piece by piece: a sync of all of it at once would keep others from
    // the device for as long as that takes.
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
        return Error::io("make durable what a killed process left in", path, error).in_partition(log.partition());
    }
    log.fail(sync_failed(path, error))
}
