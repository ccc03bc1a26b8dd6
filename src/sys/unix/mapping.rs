//! A read-only memory map of an append-only file.

use std::fs::File;
use std::io;
use std::ops::Range;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;

use memmap2::{Advice, Mmap, MmapOptions};

#[cfg(feature = "server")]
use super::directory_lock::{DeviceAndInode, device_and_inode};
use super::map_count::MmapPermit;
#[cfg(target_os = "linux")]
use super::page_cache::{CacheProbe, huge_page_bytes};
use crate::sync::native::AtomicU32 as NativeAtomicU32;
use crate::sync::{Arc, AtomicU32, Ordering};
use crate::sys::AccessPattern;
use crate::types::FilePos;

/// A read-only map of the first `capacity` bytes of a file, of which the first [`published`](Mapping::published) are
/// readable. The file grows into the map without remapping, so slices never move.
///
/// The slices are sound because bytes below the published end are never modified or truncated while the map exists:
///
/// - [`AppendFile`](crate::sys::AppendFile) is the only writer of a file that its broker has mapped. It writes only
///   after the published end and cannot shrink the file below it. The directory lock excludes other brokers.
/// - A read-only process publishes only batches that it verified as complete, through
///   [`FollowedFile`](crate::sys::FollowedFile), and maps sealed segments. The owning process never shortens either in
///   place, but replaces the file. Its recovery may rewrite a file in place, but only with the same bytes.
///
/// The guarantee breaks if a user edits or truncates files in an open data directory, or if the device loses a page. An
/// edit changes borrowed bytes. After a truncation or a lost page, the process receives SIGBUS.
#[derive(Debug)]
pub(crate) struct Mapping {
    map: Mmap,
    #[cfg(feature = "server")]
    device_and_inode: Option<DeviceAndInode>,
    #[cfg(target_os = "linux")]
    page_cache_probe: CacheProbe,
    /// Number of readable bytes, shared by all maps of an active file. The writer stores it with release ordering after
    /// its write returns, and readers load it with acquire ordering. A stale value only hides the newest bytes.
    published: Arc<AtomicU32>,
    /// The highest [`AccessPattern`] that was announced, or 0. A stale value only repeats a hint.
    access_pattern: NativeAtomicU32,
    /// Declared after `map`, so that the permit is released only after the file is unmapped.
    _permit: MmapPermit,
}

/// Starts write-back of a range of `file`, and waits for it if `waits` is set. A call that waits consumes the file's write-back
/// error. Succeeds without doing anything where the call is not available.
#[cfg(target_os = "linux")]
pub(crate) fn write_back(file: &File, range: Range<u64>, waits: bool) -> io::Result<()> {
    let (Ok(from), Ok(len)) = (i64::try_from(range.start), i64::try_from(range.end - range.start)) else {
        return Ok(());
    };
    // SAFETY: the call takes only integers and accesses no memory of this process.
    let succeeds = |flags| unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, flags) } == 0;
    if succeeds(libc::SYNC_FILE_RANGE_WRITE | if waits { libc::SYNC_FILE_RANGE_WAIT_AFTER } else { 0 }) {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // A write-back error can have any number. Without flags the call does nothing, so it fails only if it is not available.
    if succeeds(0) { Err(error) } else { Ok(()) }
}

/// Returns whether `probe` reports a missing page, or reads from a device. A non-blocking read of a missing page succeeds if the
/// device finishes while the thread is preempted.
pub(super) fn is_miss_or_reads_device(probe: impl FnOnce() -> bool) -> bool {
    let before = blocks_read_by_thread();
    probe() || before < blocks_read_by_thread()
}

#[cfg(target_os = "linux")]
fn blocks_read_by_thread() -> libc::c_long {
    // SAFETY: `rusage` has only integer fields, so zeros are a valid value, and the call writes only to that struct.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
        usage.ru_inblock
    }
}

#[cfg(not(target_os = "linux"))]
fn blocks_read_by_thread() -> libc::c_long {
    0
}

impl Mapping {
    /// Memory-maps `capacity` bytes of `file`. The first `published` bytes must already be written and must never
    /// change. The part of the map beyond the end of the file reserves address space for later appends and uses no
    /// memory. Fails if the process-wide limits in `map_count` are reached or the system rejects the map.
    pub(crate) fn new(file: &File, capacity: FilePos, published: &Arc<AtomicU32>) -> io::Result<Self> {
        debug_assert!(published.load(Ordering::Relaxed) <= capacity);
        let len = capacity.max(1) as usize; // every system rejects an empty map
        let permit = MmapPermit::try_acquire(len).ok_or(io::ErrorKind::OutOfMemory)?;
        // SAFETY: the map is private to this struct, and `slice` is the only access to its bytes. The type's
        // documentation explains why the borrowed bytes never change. Bytes beyond the end of the file are never
        // accessed, because `published` never exceeds what was written.
        let map = unsafe { MmapOptions::new().len(len).map(file) }?;
        Ok(Mapping {
            map,
            #[cfg(feature = "server")]
            device_and_inode: device_and_inode(file),
            #[cfg(target_os = "linux")]
            page_cache_probe: CacheProbe::new(file),
            published: Arc::clone(published),
            access_pattern: NativeAtomicU32::new(0),
            _permit: permit,
        })
    }

    /// Returns whether this is a map of `file`. The inode number cannot be reused while the map exists.
    #[cfg(feature = "server")]
    pub(crate) fn is_of(&self, file: &File) -> bool {
        self.device_and_inode.is_some() && self.device_and_inode == device_and_inode(file)
    }

    /// Returns the length of the map in bytes.
    pub(crate) fn capacity(&self) -> FilePos {
        FilePos::try_from(self.map.len()).unwrap_or(FilePos::MAX)
    }

    /// Returns the number of readable bytes.
    #[inline]
    pub(crate) fn published(&self) -> FilePos {
        self.published.load(Ordering::Acquire)
    }

    /// Makes the bytes up to `end` readable. They must exist and must never change again: the caller either wrote them,
    /// or verified that they are complete batches with valid CRCs written by another process.
    pub(crate) fn publish(&self, end: FilePos) {
        debug_assert!(self.published() <= end && end <= self.capacity());
        self.published.store(end, Ordering::Release);
    }

    /// Returns the bytes of `range`, or `None` if `range` extends beyond the readable length, `published`.
    #[inline]
    pub(crate) fn slice(&self, range: Range<FilePos>) -> Option<&[u8]> {
        if range.end > self.published() {
            return None;
        }
        self.map.get(range.start as usize..range.end as usize)
    }

    /// See [`FileBytes::expect_access`](crate::sys::FileBytes::expect_access).
    #[inline]
    pub(crate) fn expect_access(&self, pattern: AccessPattern) {
        if self.access_pattern.load(Ordering::Relaxed) < pattern as u32 {
            self.change_access_pattern(pattern);
        }
    }

    #[cold]
    fn change_access_pattern(&self, pattern: AccessPattern) {
        let previous = self.access_pattern.fetch_max(pattern as u32, Ordering::SeqCst);
        if previous != 0 || pattern != AccessPattern::Sequential {
            self.advise_access_pattern();
        }
    }

    /// Passes the pattern in force to the kernel. It repeats that if another thread's hint may have arrived in between.
    fn advise_access_pattern(&self) {
        let mut advised = None;
        loop {
            let pattern = self.access_pattern.load(Ordering::SeqCst);
            if advised.replace(pattern) == Some(pattern) {
                return;
            }
            let _ = self.map.advise(match pattern {
                _ if pattern == AccessPattern::Random as u32 => Advice::Random,
                _ if pattern == AccessPattern::ColdScan as u32 => Advice::Sequential,
                _ => Advice::Normal,
            });
        }
    }

    /// Returns whether all pages of `range` are known to be in memory, so that reading them does not wait for the
    /// device. Does not access the mapped bytes.
    #[cfg(target_os = "linux")]
    pub(crate) fn is_resident(&self, range: Range<FilePos>) -> bool {
        let start = u64::from(range.start);
        self.slice(range).is_some_and(|bytes| self.page_cache_probe.is_resident(bytes, start))
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn is_resident(&self, _range: Range<FilePos>) -> bool {
        false
    }

    /// Returns whether one byte in every `step` bytes of `range` is known to be in memory.
    #[cfg(all(target_os = "linux", feature = "server"))]
    pub(crate) fn are_samples_resident(&self, range: Range<FilePos>, step: usize) -> bool {
        let start = u64::from(range.start);
        self.slice(range).is_some_and(|bytes| self.page_cache_probe.are_samples_resident(bytes, start, step))
    }

    /// Returns whether the page at `position` may have been missing from memory before this call, which starts to load it.
    pub(crate) fn was_page_missing(&self, position: FilePos) -> bool {
        is_miss_or_reads_device(|| !self.is_resident(position..position + 1))
    }

    /// Loads all pages of `range`, and blocks until they are in memory. Since Linux 5.14, a device error is returned
    /// instead of raising a signal.
    pub(crate) fn populate(&self, range: Range<FilePos>) -> io::Result<()> {
        let bytes = self.slice(range.clone()).ok_or(io::ErrorKind::UnexpectedEof)?;
        self.expect_access(AccessPattern::for_read_of(range.len()));
        #[cfg(target_os = "linux")]
        match self.populate_in_kernel(range.start as usize, range.len()) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {} // Linux before 5.14
            outcome => return outcome,
        }
        let _ = self.map.advise_range(Advice::WillNeed, range.start as usize, range.len()); // only a hint
        bytes.iter().step_by(rustix::param::page_size()).for_each(|byte| _ = std::hint::black_box(*byte));
        Ok(())
    }

    /// A long range is read into large folios, which is twice as fast as the single pages of `MADV_WILLNEED`. The hints for that are
    /// withdrawn afterwards, or each later point read would load megabytes.
    #[cfg(target_os = "linux")]
    fn populate_in_kernel(&self, start: usize, len: usize) -> io::Result<()> {
        let is_long = huge_page_bytes() <= len; // the hint makes the kernel read whole huge pages
        if is_long {
            [Advice::Sequential, Advice::HugePage].into_iter().for_each(|advice| _ = self.map.advise(advice));
        }
        let outcome = self.map.advise_range(Advice::PopulateRead, start, len);
        if is_long {
            let _ = self.map.advise(Advice::NoHugePage);
            self.advise_access_pattern();
        }
        outcome
    }
}
