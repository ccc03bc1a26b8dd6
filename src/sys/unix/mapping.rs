//! A read-only map of a file that only grows.

use std::fs::File;
use std::io;
use std::ops::Range;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
#[cfg(any(target_os = "linux", feature = "server"))]
use std::os::unix::fs::MetadataExt;

use memmap2::{Advice, Mmap, MmapOptions};

use super::map_count::MapCount;
#[cfg(target_os = "linux")]
use super::page_cache::CacheProbe;
use crate::sync::{Arc, AtomicU32, Ordering};
use crate::types::FilePos;

/// A read-only map over the first `capacity` bytes of a file, of which the first [`published`](Mapping::published) may
/// be read. The map is made once: a file that grows into it needs no remapping, so slices never move.
///
/// What makes the slices sound, and who upholds it: bytes below the published end are never written again and never
/// cut off while the map lives. [`AppendFile`](super::AppendFile), the only one that writes to a mapped file, writes
/// behind the published end only and has no way to shrink the file below it; the lock of the data directory keeps
/// other brokers out. A process that only reads, through [`FollowedFile`](super::FollowedFile), publishes batches that it
/// found whole, and maps finished segments; the owner shortens neither in place, but puts another file under their
/// name. What would break it: somebody who edits or truncates files of an open data directory by hand, or a
/// medium that loses a page (the process then gets SIGBUS).
#[derive(Debug)]
pub(crate) struct Mapping {
    map: Mmap,
    #[cfg(feature = "server")]
    identity: Option<(u64, u64)>,
    #[cfg(target_os = "linux")]
    probe: CacheProbe,
    /// Bytes that may be read. Stored by the writer with release after its write returned, loaded by readers with
    /// acquire; a stale value only hides the newest bytes. Shared by all maps of a file that is written to.
    published: Arc<AtomicU32>,
    /// Behind the map, so that it is counted for as long as it is there.
    _count: MapCount,
}

/// Has the device begin with what was written to a range of a file.
#[cfg(target_os = "linux")]
pub(crate) fn begin_sync(file: &File, range: Range<u64>) {
    let (Ok(from), Ok(len)) = (i64::try_from(range.start), i64::try_from(range.end - range.start)) else { return };
    // SAFETY: the call takes numbers only. What it answers says nothing: the sync that counts reports what fails.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Device and inode.
#[cfg(any(target_os = "linux", feature = "server"))]
pub(super) fn identity(file: &File) -> Option<(u64, u64)> {
    file.metadata().ok().map(|found| (found.dev(), found.ino()))
}

impl Mapping {
    /// Maps `capacity` bytes of `file`, of which `published` are there and final. A capacity beyond the end of the
    /// file reserves address space for growth; it costs no memory. An error if this process has as many maps, or as much
    /// address space in them, as logs may have, or the system refuses one.
    pub(crate) fn new(file: &File, capacity: FilePos, published: &Arc<AtomicU32>) -> io::Result<Self> {
        debug_assert!(published.load(Ordering::Relaxed) <= capacity);
        let len = capacity.max(1) as usize; // a map of no bytes is an error on every system
        let count = MapCount::take(len).ok_or(io::ErrorKind::OutOfMemory)?;
        // SAFETY: the map is private to this struct and `slice` is the only way into it; see the contract above for
        // why the bytes it lends do not change. Bytes beyond the end of the file are never touched, because
        // `published` never exceeds what was written.
        let map = unsafe { MmapOptions::new().len(len).map(file) }?;
        Ok(Mapping {
            map,
            #[cfg(feature = "server")]
            identity: identity(file),
            #[cfg(target_os = "linux")]
            probe: CacheProbe::new(file),
            published: Arc::clone(published),
            _count: count,
        })
    }

    /// Whether this is the file that is mapped. No other can get its number while the map is there.
    #[cfg(feature = "server")]
    pub(crate) fn is_of(&self, file: &File) -> bool {
        self.identity.is_some() && self.identity == identity(file)
    }

    /// Bytes reserved.
    pub(crate) fn capacity(&self) -> FilePos {
        FilePos::try_from(self.map.len()).unwrap_or(FilePos::MAX)
    }

    /// Bytes that may be read.
    pub(crate) fn published(&self) -> FilePos {
        self.published.load(Ordering::Acquire)
    }

    /// Makes bytes up to `end` readable. They are there, and whoever writes the file never changes them: the caller has
    /// written them, or found whole batches with the right checksums where another process writes.
    pub(crate) fn publish(&self, end: FilePos) {
        debug_assert!(self.published() <= end && end <= self.capacity());
        self.published.store(end, Ordering::Release);
    }

    /// The bytes of `range`, if all of them are published.
    #[inline]
    pub(crate) fn slice(&self, range: Range<FilePos>) -> Option<&[u8]> {
        if range.end > self.published() {
            return None;
        }
        self.map.get(range.start as usize..range.end as usize)
    }

    /// Whether all pages of `range` are known to be in memory: reading them waits for no device. Does not touch the map.
    #[cfg(target_os = "linux")]
    pub(crate) fn is_resident(&self, range: Range<FilePos>) -> bool {
        let start = u64::from(range.start);
        self.slice(range).is_some_and(|bytes| self.probe.is_resident(bytes, start))
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn is_resident(&self, _range: Range<FilePos>) -> bool {
        false
    }

    /// Whether one byte in every `step` bytes of `range` is known to be in memory.
    #[cfg(all(target_os = "linux", feature = "server"))]
    pub(crate) fn are_samples_resident(&self, range: Range<FilePos>, step: usize) -> bool {
        let start = u64::from(range.start);
        self.slice(range).is_some_and(|bytes| self.probe.are_samples_resident(bytes, start, step))
    }

    /// Tells the system that `range` is going to be read. Waits for nothing.
    pub(crate) fn will_need(&self, range: Range<FilePos>) {
        let _ = self.map.advise_range(Advice::WillNeed, range.start as usize, range.len()); // advice
    }

    /// Reads all pages of `range` in, and waits until they are there. An error of the device is an error here, not a
    /// signal.
    pub(crate) fn populate(&self, range: Range<FilePos>) -> io::Result<()> {
        let bytes = self.slice(range.clone()).ok_or(io::ErrorKind::UnexpectedEof)?;
        #[cfg(target_os = "linux")]
        match self.map.advise_range(Advice::PopulateRead, range.start as usize, range.len()) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {} // Linux before 5.14
            outcome => return outcome,
        }
        bytes.iter().step_by(rustix::param::page_size()).for_each(|byte| _ = std::hint::black_box(*byte));
        Ok(())
    }
}
