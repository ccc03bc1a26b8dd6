//! The bytes of a file that only grows, for those who read it.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use crate::sys::disk::DiskFile;
use crate::sys::file_system::Mapping;
use super::handle::Handle;
use crate::sync::{Arc, AtomicBool, AtomicU32, Ordering};
use crate::types::{FilePos, ReadMode, resize_with_zeros};

/// The bytes of a file that only grows, up to a [`published`](FileBytes::published) end: in a map, or read by system calls
/// that copy them. Below that end they never change.
///
/// With [`ReadMode::Mmap`] they are mapped unless maps would be too many or too large, or the system refuses one: then they are read as
/// well, at another price.
#[derive(Debug)]
pub(crate) struct FileBytes(Source);

#[derive(Debug)]
enum Source {
    Mapped(Mapping),
    Read(ReadBytes),
}

/// What is read by system calls.
#[derive(Debug)]
struct ReadBytes {
    file: ReadFile,
    capacity: FilePos,
    /// Bytes that may be read. Stored by the writer with release after its write returned, loaded by readers with acquire; a
    /// stale value only hides the newest bytes.
    published: Arc<AtomicU32>,
}

/// The file of [`ReadBytes`].
#[derive(Debug)]
pub(in crate::sys) enum ReadFile {
    /// One that stays open.
    Open(Arc<dyn DiskFile>),
    /// One that is written to, whose handle can be taken away.
    Written(Arc<Handle>),
}

/// Whether a map was ever refused in this process. Set by any thread that opens a file; a stale `false` lets one more response of
/// the server be larger than it should.
static WAS_MAP_REFUSED: AtomicBool = AtomicBool::new(false);

fn on_map_refused(error: &io::Error) {
    if !WAS_MAP_REFUSED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "a log segment could not be mapped ({error}), so reads of it copy: to avoid that, raise the limit on address space \
             or vm.max_map_count, or lower segment.bytes"
        );
    }
}

impl FileBytes {
    /// Whether any file of this process has fallen back from a map to reads.
    #[cfg(feature = "server")]
    pub(in crate::sys) fn was_map_refused() -> bool {
        WAS_MAP_REFUSED.load(Ordering::Relaxed)
    }

    /// The first `capacity` bytes of `file`, of which `published` are there and final. The file can grow to the capacity.
    pub(in crate::sys) fn new(
        mode: ReadMode,
        file: &dyn DiskFile,
        read: impl FnOnce() -> ReadFile,
        (capacity, published): (FilePos, &Arc<AtomicU32>),
    ) -> Self {
        let mapped = match mode {
            ReadMode::Mmap => Mapping::new(file.as_file(), capacity, published).inspect_err(on_map_refused).ok(),
            ReadMode::Pread => None,
        };
        FileBytes(mapped.map_or_else(
            || Source::Read(ReadBytes { file: read(), capacity: capacity.max(1), published: Arc::clone(published) }),
            Source::Mapped,
        ))
    }

    /// The first `len` bytes of a file that nobody appends to. A file that is shorter is an error: the bytes that are
    /// missing must not be touched.
    pub(crate) fn of_whole(mode: ReadMode, file: Arc<dyn DiskFile>, len: FilePos) -> io::Result<Self> {
        if file.len()? < u64::from(len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(FileBytes::new(mode, &*file, || ReadFile::Open(Arc::clone(&file)), (len, &Arc::new(len.into()))))
    }

    /// Bytes that the file can grow to.
    pub(crate) fn capacity(&self) -> FilePos {
        match &self.0 {
            Source::Mapped(map) => map.capacity(),
            Source::Read(bytes) => bytes.capacity,
        }
    }

    /// Bytes that may be read.
    pub(crate) fn published(&self) -> FilePos {
        match &self.0 {
            Source::Mapped(map) => map.published(),
            Source::Read(bytes) => bytes.published.load(Ordering::Acquire),
        }
    }

    /// Makes bytes up to `end` readable. They are there, and whoever writes the file never changes them: the caller has
    /// written them, or found whole batches with the right checksums where another process writes.
    pub(in crate::sys) fn publish(&self, end: FilePos) {
        match &self.0 {
            Source::Mapped(map) => map.publish(end),
            Source::Read(bytes) => bytes.published.store(end, Ordering::Release),
        }
    }

    /// Whether they are mapped: then they can be borrowed.
    #[inline]
    pub(crate) fn is_mapped(&self) -> bool {
        matches!(self.0, Source::Mapped(_))
    }

    /// Whether they are mapped, and from this very file.
    #[cfg(feature = "server")]
    pub(crate) fn is_map_of(&self, file: &dyn DiskFile) -> bool {
        matches!(&self.0, Source::Mapped(map) if map.is_of(file.as_file()))
    }

    /// The mapped bytes of `range`; `None` if any of them is not published, or if nothing is mapped.
    #[inline]
    pub(crate) fn mapped(&self, range: Range<FilePos>) -> Option<&[u8]> {
        match &self.0 {
            Source::Mapped(map) => map.slice(range),
            Source::Read(_) => None,
        }
    }

    /// Whether `range` is known to be in memory: reading it waits for no device. Where nothing is mapped that is not known.
    pub(crate) fn is_cached(&self, range: Range<FilePos>) -> bool {
        match &self.0 {
            Source::Mapped(map) => map.is_resident(range),
            Source::Read(_) => false,
        }
    }

    /// Whether one byte in every `step` bytes of `range` is known to be in memory. That is cheaper than
    /// [`is_cached`](FileBytes::is_cached), which may copy the range.
    #[cfg(feature = "server")]
    #[cfg_attr(any(not(target_os = "linux"), thalweg_portable), allow(unused_variables, reason = "only Linux tells"))]
    pub(crate) fn are_samples_cached(&self, range: Range<FilePos>, step: usize) -> bool {
        #[cfg(all(target_os = "linux", not(thalweg_portable)))]
        if let Source::Mapped(map) = &self.0 {
            return map.are_samples_resident(range, step);
        }
        false
    }

    /// Has the system read `range` ahead, unless its end is in memory already. Where nothing is mapped the system sees by
    /// itself that a file is read from front to back.
    pub(crate) fn read_ahead(&self, range: Range<FilePos>) {
        if let Source::Mapped(map) = &self.0
            && range.start < range.end
            && (range.len() < PROBED_MIN || !map.is_resident(range.end - 1..range.end))
        {
            map.will_need(range);
        }
    }

    /// Reads `range` into memory, and waits until it is there.
    pub(crate) fn warm_up(&self, range: Range<FilePos>) -> io::Result<()> {
        match &self.0 {
            Source::Mapped(map) => map.populate(range),
            Source::Read(bytes) => {
                let (mut buffer, mut at) = (Vec::new(), range.start);
                while at < range.end {
                    let end = range.end.min(at.saturating_add(WARM_UP_LEN));
                    bytes.read(&mut buffer, at..end)?;
                    at = end;
                }
                Ok(())
            }
        }
    }

    /// The bytes of `range`: borrowed where they are mapped, else a copy.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::UnexpectedEof`] if any of them is not published, or the file has lost it; what the system answers.
    pub(crate) fn get(&self, range: Range<FilePos>) -> io::Result<Cow<'_, [u8]>> {
        match &self.0 {
            Source::Mapped(map) => map.slice(range).map(Cow::Borrowed).ok_or(io::ErrorKind::UnexpectedEof.into()),
            Source::Read(bytes) => {
                let mut copy = Vec::new();
                bytes.read(&mut copy, range)?;
                Ok(Cow::Owned(copy))
            }
        }
    }

    /// As [`get`](FileBytes::get), into `buffer`, whose content is replaced.
    pub(crate) fn read(&self, buffer: &mut Vec<u8>, range: Range<FilePos>) -> io::Result<()> {
        match &self.0 {
            Source::Mapped(map) => {
                buffer.clear();
                buffer.extend_from_slice(map.slice(range).ok_or(io::ErrorKind::UnexpectedEof)?);
                Ok(())
            }
            Source::Read(bytes) => bytes.read(buffer, range),
        }
    }
}

/// Below this length, read-ahead of cached pages costs less than the probe that would avoid it.
const PROBED_MIN: usize = 256 * 1024;

/// Bytes that are read at a time where only the system's cache is to have them.
const WARM_UP_LEN: FilePos = 256 * 1024;

impl ReadBytes {
    fn read(&self, buffer: &mut Vec<u8>, range: Range<FilePos>) -> io::Result<()> {
        if range.start > range.end || range.end > self.published.load(Ordering::Acquire) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (pos, len) = (u64::from(range.start), range.len());
        if buffer.capacity() < len {
            *buffer = vec![0; len]; // asks the system for zeros, instead of writing them
        } else {
            resize_with_zeros(buffer, len);
        }
        let read = match &self.file {
            ReadFile::Open(file) => file.read_at(buffer, pos)?,
            ReadFile::Written(handle) => handle.get()?.read_at(buffer, pos)?,
        };
        if read < len { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use crate::sys::{Disk, OpenMode, RealDisk};
    use super::*;

    const MODES: [ReadMode; 2] = [ReadMode::Mmap, ReadMode::Pread];

    fn open(content: &[u8]) -> (tempfile::TempDir, Arc<dyn DiskFile>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        std::fs::write(&path, content).unwrap();
        (dir, RealDisk::default().open(&path, OpenMode::Write).unwrap())
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "nothing is mapped")]
    fn both_modes_show_what_is_published_and_nothing_else() {
        for mode in MODES {
            let (_dir, file) = open(b"hello world");
            let read = || ReadFile::Open(Arc::clone(&file));
            let bytes = FileBytes::new(mode, &*file, read, (100, &Arc::new(5.into())));
            assert_eq!((bytes.capacity(), bytes.published()), (100, 5));
            assert_eq!(*bytes.get(1..5).unwrap(), *b"ello");
            assert_eq!(bytes.get(1..6).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            bytes.publish(11);
            let mut buffer = b"what was there".to_vec();
            bytes.read(&mut buffer, 6..11).unwrap();
            assert_eq!(buffer, b"world");
            assert_eq!(bytes.mapped(6..11).is_some(), mode == ReadMode::Mmap);
        }
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "nothing is mapped")]
    fn what_was_read_in_is_in_memory() {
        let content: Vec<_> = (0..3_000_000_u32).map(|number| number as u8).collect();
        for mode in MODES {
            let (_dir, file) = open(&content);
            let bytes = FileBytes::of_whole(mode, Arc::clone(&file), 3_000_000).unwrap();
            bytes.warm_up(100_000..2_900_000).unwrap();
            assert_eq!(bytes.is_cached(100_000..2_900_000), mode == ReadMode::Mmap && cfg!(target_os = "linux"));
            bytes.read_ahead(2_900_000..3_000_000);
            assert!(!bytes.is_cached(0..3_000_001), "not published");
            assert!(bytes.warm_up(0..3_000_001).is_err());
            assert_eq!(*bytes.get(0..3_000_000).unwrap(), content);
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", not(thalweg_portable)))]
    fn evicted_pages_are_not_cached_until_they_are_warmed_up() {
        let (_dir, file) = open(&vec![7; 8 << 20]);
        file.sync(crate::sys::SyncPoint::Commit).unwrap();
        if file.drop_cache().unwrap() {
            return println!("skipped: this file system has no device");
        }
        let bytes = FileBytes::of_whole(ReadMode::Mmap, file, 8 << 20).unwrap();
        let middle = (4 << 20)..(5 << 20);
        assert!(!bytes.is_cached(middle.clone()));
        bytes.warm_up(middle.clone()).unwrap();
        assert!(bytes.is_cached(middle));
    }

    #[test]
    fn a_file_that_is_too_short_is_an_error() {
        for mode in MODES {
            let (_dir, file) = open(b"hello");
            assert!(FileBytes::of_whole(mode, Arc::clone(&file), 6).is_err());
            assert_eq!(*FileBytes::of_whole(mode, file, 5).unwrap().get(0..5).unwrap(), *b"hello");
        }
    }

    #[test]
    fn a_file_that_is_cut_is_an_error_and_not_a_signal() {
        let (_dir, file) = open(&[7; 20_000]);
        let bytes = FileBytes::of_whole(ReadMode::Pread, Arc::clone(&file), 20_000).unwrap();
        file.set_len(100).unwrap();
        assert_eq!(bytes.get(8192..8200).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(*bytes.get(0..100).unwrap(), [7; 100]);
    }
}
