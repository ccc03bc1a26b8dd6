//! Read access to an append-only file.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use super::handle::EvictableFile;
use crate::sync::{Arc, AtomicBool, AtomicU32, Ordering};
use crate::sys::disk::DiskFile;
use crate::sys::file_system::Mapping;
use crate::types::{FilePos, ReadMode, resize_with_zeros};

/// Read access to the first [`published_len`](FileBytes::published_len) bytes of an append-only file. These bytes are
/// called published: they are completely written, and never change.
///
/// With [`ReadMode::Mmap`] the file is memory-mapped. If the process already has too many maps or the system rejects
/// the map, reads fall back to `pread`, which is slower.
#[derive(Debug)]
pub(crate) struct FileBytes(ByteSource);

#[derive(Debug)]
enum ByteSource {
    Mapped(Mapping),
    Read(PreadSource),
}

/// How a map is about to be read, which decides how much a page fault loads from the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessPattern {
    /// A fault loads one page.
    Random = 1,
    /// A fault also loads the surrounding pages, which is the kernel's default.
    Sequential = 2,
    /// A fault loads the following pages, and the pages that were read are evicted first. They would otherwise displace those that
    /// were loaded ahead.
    ColdScan = 3,
}

impl AccessPattern {
    /// Returns the pattern of a read of one range with `len` bytes. A few pages load faster singly than with all their neighbours.
    #[inline]
    pub(crate) fn for_read_of(len: usize) -> Self {
        if len <= 32 << 10 { AccessPattern::Random } else { AccessPattern::Sequential }
    }
}

/// A file that is read with `pread`.
#[derive(Debug)]
struct PreadSource {
    file: PreadFile,
    capacity: FilePos,
    /// Number of readable bytes. The writer stores it with release ordering after its write returns, and readers load
    /// it with acquire ordering. A stale value only hides the newest bytes.
    published_len: Arc<AtomicU32>,
}

/// The descriptor that [`PreadSource`] reads from.
#[derive(Debug)]
pub(in crate::sys) enum PreadFile {
    /// A descriptor that stays open.
    Open(Arc<dyn DiskFile>),
    /// The writer's descriptor, which can be evicted and reopened.
    Evictable(Arc<EvictableFile>),
}

/// Whether memory-mapping a file has ever failed in this process. Any thread that opens a file may set it. If it is
/// set, the server limits the size of fetch responses, because their data may have to be copied. A stale `false` only
/// lets one more oversized response through.
static HAS_MMAP_EVER_FAILED: AtomicBool = AtomicBool::new(false);

fn on_map_failed(error: &io::Error) {
    if !HAS_MMAP_EVER_FAILED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "cannot map a log segment ({error}), so reads of it will copy the data; to avoid this, raise the \
             address space limit or vm.max_map_count, or lower segment.bytes"
        );
    }
}

impl FileBytes {
    /// Returns whether any file in this process has fallen back from a map to `pread`.
    #[cfg(feature = "server")]
    pub(in crate::sys) fn has_mmap_ever_failed() -> bool {
        HAS_MMAP_EVER_FAILED.load(Ordering::Relaxed)
    }

    /// Creates a view of `file`, which can grow to `capacity` bytes and whose first `published` bytes are final.
    pub(in crate::sys) fn new(
        mode: ReadMode,
        file: &dyn DiskFile,
        read: impl FnOnce() -> PreadFile,
        capacity: FilePos,
        published: &Arc<AtomicU32>,
    ) -> Self {
        let mapped = match mode {
            ReadMode::Mmap => Mapping::new(file.as_file(), capacity, published).inspect_err(on_map_failed).ok(),
            ReadMode::Pread => None,
        };
        FileBytes(mapped.map_or_else(
            || {
                ByteSource::Read(PreadSource {
                    file: read(),
                    capacity: capacity.max(1),
                    published_len: Arc::clone(published),
                })
            },
            ByteSource::Mapped,
        ))
    }

    /// Creates a view of the first `len` bytes of a file that is no longer appended to. Fails if the file is shorter,
    /// because accessing the missing bytes through a map would raise a signal.
    pub(crate) fn with_fixed_len(mode: ReadMode, file: Arc<dyn DiskFile>, len: FilePos) -> io::Result<Self> {
        if file.len()? < u64::from(len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(FileBytes::new(mode, &*file, || PreadFile::Open(Arc::clone(&file)), len, &Arc::new(len.into())))
    }

    /// Returns the size in bytes that the file can grow to.
    pub(crate) fn capacity(&self) -> FilePos {
        match &self.0 {
            ByteSource::Mapped(map) => map.capacity(),
            ByteSource::Read(bytes) => bytes.capacity,
        }
    }

    /// Returns the number of readable bytes.
    pub(crate) fn published_len(&self) -> FilePos {
        match &self.0 {
            ByteSource::Mapped(map) => map.published(),
            ByteSource::Read(bytes) => bytes.published_len.load(Ordering::Acquire),
        }
    }

    /// Makes the bytes up to `end` readable. They must exist and must never change again: the caller either wrote them,
    /// or verified that they are complete batches with valid CRCs written by another process.
    pub(in crate::sys) fn publish_up_to(&self, end: FilePos) {
        match &self.0 {
            ByteSource::Mapped(map) => map.publish(end),
            ByteSource::Read(bytes) => bytes.published_len.store(end, Ordering::Release),
        }
    }

    /// Returns whether the file is mapped, so that its bytes can be borrowed without copying.
    #[inline]
    pub(crate) fn is_mapped(&self) -> bool {
        matches!(self.0, ByteSource::Mapped(_))
    }

    /// Announces a read of the map. Long reads suffer far more from the wrong choice than short ones, so the highest pattern that was
    /// announced stays in force. A map therefore costs few system calls.
    #[inline]
    pub(crate) fn expect_access(&self, pattern: AccessPattern) {
        if let ByteSource::Mapped(map) = &self.0 {
            map.expect_access(pattern);
        }
    }

    /// Returns whether this view is a map of `file`.
    #[cfg(feature = "server")]
    pub(crate) fn is_map_of(&self, file: &dyn DiskFile) -> bool {
        matches!(&self.0, ByteSource::Mapped(map) if map.is_of(file.as_file()))
    }

    /// Returns the bytes of `range` from the memory map, or `None` if the file is not mapped or `range` extends beyond
    /// `published_len`.
    #[inline]
    pub(crate) fn mapped(&self, range: Range<FilePos>) -> Option<&[u8]> {
        match &self.0 {
            ByteSource::Mapped(map) => map.slice(range),
            ByteSource::Read(_) => None,
        }
    }

    /// Returns whether `range` is known to be in the page cache, so that reading it does not wait for the device.
    /// Always false if the file is not mapped.
    pub(crate) fn is_cached(&self, range: Range<FilePos>) -> bool {
        match &self.0 {
            ByteSource::Mapped(map) => map.is_resident(range),
            ByteSource::Read(_) => false,
        }
    }

    /// Returns whether one byte in every `step` bytes of `range` is known to be in the page cache. This is cheaper than
    /// [`is_cached`](FileBytes::is_cached), which may copy the range.
    #[cfg(feature = "server")]
    #[cfg_attr(
        any(not(target_os = "linux"), thalweg_portable),
        allow(unused_variables, reason = "only Linux can probe")
    )]
    pub(crate) fn are_sampled_pages_cached(&self, range: Range<FilePos>, step: usize) -> bool {
        #[cfg(all(target_os = "linux", not(thalweg_portable)))]
        if let ByteSource::Mapped(map) = &self.0 {
            return map.are_samples_resident(range, step);
        }
        false
    }

    /// Returns whether the page at `position` of a mapped file may have been missing from the page cache. The query can load it.
    pub(crate) fn was_page_missing(&self, position: FilePos) -> bool {
        matches!(&self.0, ByteSource::Mapped(map) if map.was_page_missing(position))
    }

    /// Loads `range` into the page cache, and blocks until that is done.
    pub(crate) fn load_into_page_cache(&self, range: Range<FilePos>) -> io::Result<()> {
        match &self.0 {
            ByteSource::Mapped(map) => map.populate(range),
            ByteSource::Read(bytes) => {
                let (mut buffer, mut position) = (Vec::new(), range.start);
                while position < range.end {
                    let end = range.end.min(position.saturating_add(PAGE_CACHE_LOAD_CHUNK_BYTES));
                    bytes.read(&mut buffer, position..end)?;
                    position = end;
                }
                Ok(())
            }
        }
    }

    /// Returns the bytes of `range`: borrowed if the file is mapped, otherwise copied.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::UnexpectedEof`] if the range is not fully published or the file was truncated, or the error of
    /// the read.
    pub(crate) fn get(&self, range: Range<FilePos>) -> io::Result<Cow<'_, [u8]>> {
        match &self.0 {
            ByteSource::Mapped(map) => map.slice(range).map(Cow::Borrowed).ok_or(io::ErrorKind::UnexpectedEof.into()),
            ByteSource::Read(bytes) => {
                let mut copy = Vec::new();
                bytes.read(&mut copy, range)?;
                Ok(Cow::Owned(copy))
            }
        }
    }

    /// Like [`get`](FileBytes::get), but replaces the content of `buffer` with the bytes.
    pub(crate) fn read(&self, buffer: &mut Vec<u8>, range: Range<FilePos>) -> io::Result<()> {
        match &self.0 {
            ByteSource::Mapped(map) => {
                buffer.clear();
                buffer.extend_from_slice(map.slice(range).ok_or(io::ErrorKind::UnexpectedEof)?);
                Ok(())
            }
            ByteSource::Read(bytes) => bytes.read(buffer, range),
        }
    }
}

/// Chunk size for reads whose only purpose is to fill the page cache.
const PAGE_CACHE_LOAD_CHUNK_BYTES: FilePos = 256 * 1024;

impl PreadSource {
    fn read(&self, buffer: &mut Vec<u8>, range: Range<FilePos>) -> io::Result<()> {
        if range.start > range.end || range.end > self.published_len.load(Ordering::Acquire) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (pos, len) = (u64::from(range.start), range.len());
        if buffer.capacity() < len {
            *buffer = vec![0; len]; // allocates zeroed memory instead of filling it
        } else {
            resize_with_zeros(buffer, len);
        }
        let read = match &self.file {
            PreadFile::Open(file) => file.read_at(buffer, pos)?,
            PreadFile::Evictable(handle) => handle.get()?.read_at(buffer, pos)?,
        };
        if read < len { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{Disk, OpenMode, RealDisk};

    const MODES: [ReadMode; 2] = [ReadMode::Mmap, ReadMode::Pread];

    fn open(content: &[u8]) -> (tempfile::TempDir, Arc<dyn DiskFile>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        std::fs::write(&path, content).unwrap();
        (dir, RealDisk::default().open(&path, OpenMode::Write).unwrap())
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "this platform has no maps")]
    fn bytes_beyond_published_length_are_not_readable() {
        for mode in MODES {
            let (_dir, file) = open(b"hello world");
            let read = || PreadFile::Open(Arc::clone(&file));
            let bytes = FileBytes::new(mode, &*file, read, 100, &Arc::new(5.into()));
            assert_eq!((bytes.capacity(), bytes.published_len()), (100, 5));
            assert_eq!(*bytes.get(1..5).unwrap(), *b"ello");
            assert_eq!(bytes.get(1..6).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            bytes.publish_up_to(11);
            let mut buffer = b"what was there".to_vec();
            bytes.read(&mut buffer, 6..11).unwrap();
            assert_eq!(buffer, b"world");
            assert_eq!(bytes.mapped(6..11).is_some(), mode == ReadMode::Mmap);
        }
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "this platform has no maps")]
    fn range_loaded_into_page_cache_is_reported_as_cached() {
        let content: Vec<_> = (0..3_000_000_u32).map(|number| number as u8).collect();
        for mode in MODES {
            let (_dir, file) = open(&content);
            let bytes = FileBytes::with_fixed_len(mode, Arc::clone(&file), 3_000_000).unwrap();
            bytes.load_into_page_cache(100_000..2_900_000).unwrap();
            assert_eq!(bytes.is_cached(100_000..2_900_000), mode == ReadMode::Mmap && cfg!(target_os = "linux"));
            assert!(!bytes.is_cached(0..3_000_001), "not published");
            assert!(bytes.load_into_page_cache(0..3_000_001).is_err());
            assert_eq!(*bytes.get(0..3_000_000).unwrap(), content);
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", not(thalweg_portable)))]
    fn range_evicted_from_page_cache_is_reported_as_uncached() {
        let (_dir, file) = open(&vec![7; 8 << 20]);
        file.sync(crate::sys::SyncPoint::Commit).unwrap();
        if file.drop_cache().unwrap() {
            return crate::sys::HostFeature::EvictablePages.skip_test(&std::env::temp_dir());
        }
        let bytes = FileBytes::with_fixed_len(ReadMode::Mmap, Arc::clone(&file), 8 << 20).unwrap();
        let middle = (4 << 20)..(5 << 20);
        let counters = || {
            [("io", "read_bytes:"), ("status", "voluntary_ctxt_switches:")].map(|(file, name)| {
                let text = std::fs::read_to_string(format!("/proc/thread-self/{file}")).unwrap_or_default();
                text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok()).unwrap_or(0)
            })
        };
        let [read_before, waits_before] = counters();
        if bytes.is_cached(middle.clone()) {
            // The probe starts read-ahead, so this is correct if the device has delivered the range in the meantime.
            let [read, waits] = counters();
            assert!(1 << 20 <= read - read_before, "the range is not cached");
            assert_eq!(waits, waits_before, "the probe has waited for the device");
        }
        bytes.load_into_page_cache(middle.clone()).unwrap();
        assert!(bytes.is_cached(middle));
    }

    #[test]
    fn file_shorter_than_expected_is_rejected() {
        for mode in MODES {
            let (_dir, file) = open(b"hello");
            assert!(FileBytes::with_fixed_len(mode, Arc::clone(&file), 6).is_err());
            assert_eq!(*FileBytes::with_fixed_len(mode, file, 5).unwrap().get(0..5).unwrap(), *b"hello");
        }
    }

    #[test]
    fn pread_of_truncated_file_returns_an_error() {
        let (_dir, file) = open(&[7; 20_000]);
        let bytes = FileBytes::with_fixed_len(ReadMode::Pread, Arc::clone(&file), 20_000).unwrap();
        file.set_len(100).unwrap();
        assert_eq!(bytes.get(8192..8200).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(*bytes.get(0..100).unwrap(), [7; 100]);
    }
}
