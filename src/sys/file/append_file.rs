//! A file that only grows.

use std::io;
use std::path::PathBuf;

use crate::sys::Window;
use super::open_files::OpenFiles;
use crate::sys::disk::{Disk, DiskFile};
use super::file_bytes::{FileBytes, ReadFile};
use super::handle::Handle;
use crate::sys::space::reserve::is_full;
use crate::sys::sync::sync_point::SyncPoint;
use crate::sync::{Arc, AtomicBool, AtomicU32, Mutex, MutexGuard, Ordering};
use crate::types::{FilePos, ReadMode};

/// A file that only grows: appended to by `pwrite`, read through a read-only map, or by `pread`.
///
/// Why not store through the map: a full disk or a failing device is then an error value, not a signal, and a sync
/// writes back what was written instead of whole cache folios. Where no sync is promised there can be a [`Window`] for that.
///
/// Readers need no lock. A slice is final from the moment it is handed out. The file handle can be taken away between
/// two operations, since there are fewer handles than files; while there is a map, the system still knows about failed
/// writes of the file. Where there is none, the handle is synced before it goes.
#[derive(Debug)]
pub(crate) struct AppendFile {
    handle: Arc<Handle>,
    /// Bytes that it can grow to.
    capacity: FilePos,
    /// Bytes that were appended and may be read: see [`FileBytes`].
    published: Arc<AtomicU32>,
    /// Held for the length of an append, so that two of them can never write to the same place.
    writing: Mutex<Tail>,
    /// What had been appended when the last sync began. Read by appends; a stale value only moves the moment of the next
    /// zeros.
    synced_to: AtomicU32,
    /// Whether zeros are written ahead of what is appended.
    zeroes_ahead: bool,
}

/// What lies behind the appended bytes.
#[derive(Debug)]
struct Tail {
    /// The length of the file. From the appended bytes on it is room: zeros, never anything that was written before.
    file_end: u64,
    /// Up to here the room was written, not only reserved.
    zeroed_end: u64,
    /// Bytes that were appended since the file was opened.
    appended: u64,
    /// Whether the room is there because somebody wanted it, and not only for the next appends.
    is_reserved: bool,
    /// Bytes of the last window that was opened over the room.
    window_len: u64,
}

impl Tail {
    fn has_room(&self, end: u64) -> bool {
        end < self.file_end
    }

    /// The file ends at `end` now.
    fn cut(&mut self, end: u64) {
        (self.file_end, self.zeroed_end, self.is_reserved) = (end, end, false);
    }

    /// Writes zeros from `from`, the end of what was appended, to `to`. Where there is no room for all of them the file is as long
    /// as it was: others need what there is.
    fn write_zeros(&mut self, file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
        let file_end = self.file_end;
        self.zeroed_end = self.zeroed_end.max(from);
        self.file_end = file_end.max(to);
        if self.zeroed_end < to
            && let Err(error) = file.write_zeros(self.zeroed_end..to)
        {
            if file_end < to && file.set_len(file_end).is_ok() {
                self.file_end = file_end;
            }
            self.zeroed_end = from;
            return Err(error);
        }
        self.zeroed_end = self.zeroed_end.max(to);
        Ok(())
    }
}

/// Most zeros that are written ahead of what is appended.
const ZEROS_MAX: u64 = 1 << 20;

/// Fewest of them: what the system writes in one piece in any case.
const PAGE: u64 = 4096;

/// With more than this to sync at a time, the new length and the new blocks that a sync has to write as well cost less than
/// writing everything twice.
const UNSYNCED_MAX: FilePos = 256 * 1024;

/// Bytes of the first window, and of the largest. Each ends at a multiple of its size, so that the pieces of the system's cache are
/// whole, and is twice as large as the last while much is appended.
const WINDOW_BYTES: [u64; 2] = [16 << 10, 4 << 20];

/// Why bytes did not get into the file.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// They are not in it; the file is as it was before and takes the next append.
    Undone(io::Error),
    /// They may be in it in part, behind the published end, and could not be removed. No append may follow.
    Torn(io::Error),
}

impl AppendFile {
    /// Takes the file at `path`, of which the first `len` bytes are there and final, and reserves room for `capacity`.
    /// A file that is shorter than `len` is an error: its missing bytes must not be touched.
    ///
    /// `file` is its handle, if it is open; `promises` says that more is promised of all that is
    /// appended than that it survives the process; `retired` is set before the name goes to another file.
    pub(crate) fn new(
        (disk, path): (&Arc<dyn Disk>, PathBuf),
        file: Option<Arc<dyn DiskFile>>,
        (len, capacity): (FilePos, FilePos),
        promises: bool,
        open_files: &Arc<OpenFiles>,
        retired: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let mode = open_files.read_mode;
        let handle = Arc::new(Handle {
            disk: Arc::clone(disk),
            path,
            open_files: Arc::clone(open_files),
            file: Mutex::new(file),
            used: AtomicBool::new(true),
            dirty: AtomicBool::new(false),
            sync_failed: Mutex::new(false),
            syncs_before_close: AtomicBool::new(promises || mode == ReadMode::Pread),
            retired,
        });
        if handle.file.lock().is_some() {
            handle.note();
        }
        let file = handle.get()?;
        let file_len = file.len()?;
        if file_len < u64::from(len) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        let published = Arc::new(AtomicU32::new(len));
        let writing = Mutex::new(Tail {
            file_end: file_len,
            zeroed_end: u64::from(len),
            appended: 0,
            is_reserved: false,
            window_len: 0,
        });
        Ok(AppendFile {
            handle,
            capacity: capacity.max(len),
            published,
            writing,
            synced_to: AtomicU32::new(len),
            zeroes_ahead: promises,
        })
    }

    /// Gives the file the room on the disk that it can grow to: appends then find it there, and a sync has no new length
    /// to write. The room is zeros, never anything that was written before. Without effect where the file system
    /// cannot do that; after an error the file is as it was, or has zeros behind its end.
    pub(crate) fn reserve(&self) -> io::Result<()> {
        let mut tail = self.writing.lock();
        let (file, end) = (self.handle.get()?, u64::from(self.published()));
        if tail.has_room(end) {
            // What stands there is not known; new room is known to be zeros.
            file.set_len(end)?;
            tail.cut(end);
        }
        let capacity = u64::from(self.capacity());
        let reserved = file.reserve(capacity);
        if matches!(reserved, Ok(true)) || reserved.is_err() && file.set_len(end).is_err() {
            (tail.file_end, tail.is_reserved) = (capacity, true);
        }
        reserved.map(drop)
    }

    /// Gives back the room behind the end: the file is as long as what was appended, and that is durable after the next
    /// [`sync`](AppendFile::sync). The bytes that are cut off were never readable.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let mut tail = self.writing.lock();
        let end = u64::from(self.published());
        if tail.has_room(end) {
            self.handle.get()?.set_len(end)?;
            tail.cut(end);
        }
        Ok(())
    }

    /// Little is appended for now: the next window begins small again.
    pub(crate) fn slow_down(&self) {
        self.writing.lock().window_len = 0;
    }

    /// Gives back what windows have left behind the end, which nobody has use for at present. What the system refuses stays as it
    /// is, and so does what syncs count on.
    pub(crate) fn give_back_zeros(&self) {
        if self.zeroes_ahead {
            return;
        }
        let mut tail = self.writing.lock();
        let end = u64::from(self.published());
        if tail.has_room(end) && !tail.is_reserved && self.handle.get().is_ok_and(|file| file.set_len(end).is_ok()) {
            tail.cut(end);
        }
    }

    /// The bytes that have been appended, and those that will be, for reading.
    pub(crate) fn bytes(&self) -> io::Result<Arc<FileBytes>> {
        let (file, mode) = (self.handle.get()?, self.handle.open_files.read_mode);
        let read = || ReadFile::Written(Arc::clone(&self.handle));
        let bytes = FileBytes::new(mode, &*file, read, (self.capacity, &self.published));
        if !bytes.is_mapped() {
            self.promise();
        }
        Ok(Arc::new(bytes))
    }

    /// Has the system go on knowing about failed writes when there is no map any more. Returns whether that could be done
    /// without waiting for anybody.
    pub(crate) fn prepare_for_unmapping(&self) -> bool {
        self.promise(); // from here on an open handle is synced before it goes
        let Some(is_open) = self.handle.file.try_lock().map(|file| file.is_some()) else { return false };
        is_open || !self.handle.dirty.load(Ordering::Acquire) || self.handle.sync_again()
    }

    /// Bytes that it can grow to.
    pub(crate) fn capacity(&self) -> FilePos {
        self.capacity
    }

    /// End of what was appended.
    #[inline]
    pub(crate) fn published(&self) -> FilePos {
        self.published.load(Ordering::Acquire)
    }

    /// Appends `bytes` and returns where. They are readable when it returns, and durable after the next
    /// [`sync`](AppendFile::sync).
    pub(crate) fn append(&self, bytes: &[u8]) -> Result<FilePos, WriteFailure> {
        let mut tail = self.writing.lock();
        let start = self.published();
        let end = FilePos::try_from(bytes.len())
            .ok()
            .and_then(|len| start.checked_add(len))
            .filter(|end| *end <= self.capacity())
            .ok_or_else(|| WriteFailure::Undone(io::Error::from(io::ErrorKind::FileTooLarge)))?;
        let file = self.handle.get().map_err(WriteFailure::Undone)?;
        self.handle.dirty.store(true, Ordering::Release); // before the write: the handle can be taken away behind it
        if let Err(error) = file.write_at(bytes, u64::from(start)) {
            // A part of the bytes may be there. Nobody can see it, and the next append must not find it: the room goes
            // with it, and the file grows like one without from here on.
            if !is_full(&error) {
                self.handle.open_files.running.remove();
            }
            return Err(match file.set_len(u64::from(start)) {
                Ok(()) => {
                    tail.cut(u64::from(start));
                    WriteFailure::Undone(error)
                }
                Err(_) => WriteFailure::Torn(error),
            });
        }
        self.handle.dirty.store(true, Ordering::Release); // and behind it: a sync may have begun in between
        self.published.store(end, Ordering::Release);
        tail.file_end = tail.file_end.max(u64::from(end));
        tail.appended += u64::from(end - start);
        tail.window_len = 0; // the next window may be used as little as this one was
        if self.zeroes_ahead && tail.zeroed_end < u64::from(end) {
            self.write_zeros(&*file, &mut tail, end);
        }
        Ok(start)
    }

    /// Writes zeros behind the end, as many as were appended so far, within limits. A sync that only has to write bytes
    /// where others were written before takes half the time of one that has a new length and new blocks to note, too.
    ///
    /// Recycled files would have their bytes for nothing, but may be mapped by another process, which would see its
    /// records turn into others.
    fn write_zeros(&self, file: &dyn DiskFile, tail: &mut Tail, end: FilePos) {
        let from = u64::from(end);
        tail.zeroed_end = from;
        if end - self.synced_to.load(Ordering::Relaxed).min(end) > UNSYNCED_MAX {
            return;
        }
        let to = (from + tail.appended.min(ZEROS_MAX)).next_multiple_of(PAGE).min(u64::from(self.capacity()));
        if tail.write_zeros(file, from, to).is_err() {
            tail.appended = 0; // fewer the next time
        }
    }

    /// Whether bytes may be stored instead of written: it is safe, and no sync is promised, which would write back whole pieces of
    /// the system's cache.
    pub(crate) fn has_windows(&self) -> bool {
        !self.zeroes_ahead && self.handle.get().is_ok_and(|file| file.has_windows())
    }

    /// Opens a window over the next bytes, in which they can be stored; each one is larger than the last, within limits. Asked of
    /// a file that [has windows](AppendFile::has_windows).
    ///
    /// What is stored counts with [`publish`](AppendFile::publish). The window has to go before anything else is appended that
    /// fails, and before the file is [trimmed](AppendFile::trim).
    pub(crate) fn open_window(&self) -> io::Result<Window> {
        let mut tail = self.writing.lock();
        let (file, end) = (self.handle.get()?, u64::from(self.published()));
        let [least, most] = WINDOW_BYTES;
        let larger = (tail.window_len * 2).clamp(least, most);
        if larger <= (end / 8).max(least) {
            tail.window_len = larger; // what is not used yet is a small part of the log
        }
        let to = (end + least).next_multiple_of(tail.window_len).min(u64::from(self.capacity()));
        if to <= end {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        tail.write_zeros(&*file, end, to)?;
        file.window(end as FilePos..to as FilePos) // both within the capacity
    }

    /// Makes bytes up to `end` readable that were stored in a window.
    #[inline]
    pub(crate) fn publish(&self, end: FilePos) {
        self.published.store(end, Ordering::Release);
        self.handle.dirty.store(true, Ordering::Release);
    }

    /// From here on a sync is promised of what is appended, whatever was said when the file was opened.
    pub(crate) fn promise(&self) {
        self.handle.syncs_before_close.store(true, Ordering::Release);
    }

    /// Makes everything appended before the call durable. After a failure every later call fails, too, and the file
    /// must not be appended to.
    pub(crate) fn sync(&self, point: SyncPoint) -> io::Result<()> {
        let mut failed = self.handle.sync_failed.lock();
        if *failed {
            return Err(sync_failed_before());
        }
        let file = self.handle.get()?; // no handle is no failed sync
        self.note_sync();
        let synced = self.handle.open_files.sync_times.measure(|| file.sync(point));
        synced.inspect_err(|_| self.note_failure(&mut failed))
    }

    /// A sync has failed. What the device has not got may stand in the cache, or not: nobody is to rely on that.
    fn note_failure(&self, failed: &mut bool) {
        self.handle.open_files.running.remove();
        *failed = true;
    }

    /// As [`sync`](AppendFile::sync), for many files at once. `None` for a file that somebody else is syncing.
    pub(crate) fn sync_together(
        disk: &dyn Disk,
        files: &[&AppendFile],
        point: SyncPoint,
    ) -> Vec<Option<io::Result<()>>> {
        let begin = |file: &AppendFile| file.handle.get().inspect(|_| file.note_sync());
        let begun: Vec<_> = files
            .iter()
            .map(|file| {
                let failed = file.handle.sync_failed.try_lock()?;
                let handle = if *failed { Err(sync_failed_before()) } else { begin(file) };
                Some((failed, handle))
            })
            .collect();
        let handles = begun.iter().flatten().filter_map(|(_, handle)| handle.as_ref().ok());
        let handles: Vec<_> = handles.map(|handle| &**handle).collect();
        let sync = || disk.sync_together(&handles, point);
        let synced = match files.first().filter(|_| !handles.is_empty()) {
            Some(file) => file.handle.open_files.sync_times.measure(sync),
            None => sync(),
        };
        let mut synced = synced.into_iter();
        let mut end = |file: &AppendFile, (mut failed, handle): (MutexGuard<'_, bool>, io::Result<_>)| {
            handle?;
            let outcome = synced.next().unwrap_or_else(|| Err(io::Error::other("a sync without a result")));
            outcome.inspect_err(|_| file.note_failure(&mut failed))
        };
        files.iter().zip(begun).map(|(file, begun)| begun.map(|begun| end(file, begun))).collect()
    }

    fn note_sync(&self) {
        self.handle.dirty.store(false, Ordering::Release);
        self.synced_to.store(self.published(), Ordering::Relaxed);
    }
}

fn sync_failed_before() -> io::Error {
    io::Error::other("an earlier sync of the file failed")
}

#[cfg(test)]
#[path = "append_file_tests.rs"]
mod append_file_tests;

#[cfg(test)]
mod tests {
    use crate::sys::{OpenMode, RealDisk};
    use super::*;

    fn new_file(capacity: FilePos) -> (tempfile::TempDir, AppendFile) {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let path = dir.path().join("x.log");
        disk.open(&path, OpenMode::Create).unwrap();
        let file =
            AppendFile::new((&disk, path), None, (0, capacity), true, &OpenFiles::new(1, 1), Arc::default()).unwrap();
        (dir, file)
    }

    #[test]
    fn appended_bytes_are_readable_and_nothing_else_is() {
        let (_dir, file) = new_file(1 << 20);
        assert!(file.bytes().unwrap().get(0..1).is_err());
        file.append(b"hello").unwrap();
        file.append(b" world").unwrap();
        assert_eq!(*file.bytes().unwrap().get(0..11).unwrap(), *b"hello world");
        assert!(file.bytes().unwrap().get(6..12).is_err());
        let (backward_start, backward_end) = (5, 4);
        assert!(file.bytes().unwrap().get(backward_start..backward_end).is_err());
    }

    #[test]
    fn a_slice_stays_what_it_was_while_the_file_grows() {
        let (_dir, file) = new_file(1 << 20);
        file.append(b"first").unwrap();
        let bytes = file.bytes().unwrap();
        let first = bytes.get(0..5).unwrap();
        for _ in 0..1000 {
            file.append(&[7; 1000]).unwrap();
        }
        assert_eq!(*first, *b"first");
        assert_eq!(*file.bytes().unwrap().get(1_000_000..1_000_005).unwrap(), [7; 5]);
    }

    #[test]
    fn no_append_beyond_the_capacity() {
        let (_dir, file) = new_file(4096);
        file.append(&[1; 4096]).unwrap();
        assert!(matches!(file.append(b"x"), Err(WriteFailure::Undone(_))));
        assert_eq!(*file.bytes().unwrap().get(4095..4096).unwrap(), [1]);
    }

    #[test]
    fn room_comes_and_goes_and_what_was_appended_stays() {
        let (dir, file) = new_file(10_000);
        let len = || std::fs::metadata(dir.path().join("x.log")).unwrap().len();
        file.append(b"hello").unwrap();
        file.trim().unwrap();
        assert_eq!(len(), 5);
        file.reserve().unwrap();
        if len() == 5 {
            return; // a file system that cannot
        }
        assert_eq!((len(), file.published()), (10_000, 5));
        assert_eq!(file.append(b" world").unwrap(), 5);
        let bytes = file.bytes().unwrap();
        let slice = bytes.get(0..11).unwrap();
        file.trim().unwrap();
        assert_eq!((len(), &*slice), (11, &b"hello world"[..]));
        assert_eq!(file.append(b"!").unwrap(), 11);
    }

    /// Defends D15.
    #[test]
    fn room_is_never_what_stood_behind_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let path = dir.path().join("x.log");
        std::fs::write(&path, b"good and stale").unwrap();
        let file = AppendFile::new((&disk, path.clone()), None, (4, 100), true, &OpenFiles::new(1, 1), Arc::default())
            .unwrap();
        file.reserve().unwrap();
        let content = std::fs::read(&path).unwrap();
        assert!(content.starts_with(b"good") && content[4..].iter().all(|byte| *byte == 0), "{content:?}");
    }

    #[test]
    fn zeros_are_written_ahead_of_small_durable_appends_only() {
        let (dir, file) = new_file(4 << 20);
        let len = || std::fs::metadata(dir.path().join("x.log")).unwrap().len();
        let (mut lens, mut end) = (vec![], 0);
        for _ in 0..2000 {
            file.append(&[7; 1000]).unwrap();
            file.sync(SyncPoint::Commit).unwrap();
            end += 1000;
            assert!(end <= len() && len() <= 2 * end + PAGE && len() <= end + ZEROS_MAX + PAGE);
            lens.push(len());
        }
        lens.dedup();
        assert!(lens.len() < 16, "the length stays what it is most of the time: {lens:?}");
        let content = std::fs::read(dir.path().join("x.log")).unwrap();
        assert!(
            content[..end as usize].iter().all(|byte| *byte == 7) && content[end as usize..].iter().all(|b| *b == 0)
        );
        file.trim().unwrap();
        file.append(&[7; UNSYNCED_MAX as usize + 1]).unwrap();
        assert_eq!(len(), end + u64::from(UNSYNCED_MAX) + 1, "as much at once costs more when it is written twice");
    }

    #[test]
    fn few_handles_are_enough_for_many_files() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let open_files = OpenFiles::new(3, 1);
        let files: Vec<_> = (0..20)
            .map(|number| {
                let path = dir.path().join(number.to_string());
                let file = disk.open(&path, OpenMode::Create).unwrap();
                AppendFile::new((&disk, path), Some(file), (0, 1000), true, &open_files, Arc::default()).unwrap()
            })
            .collect();
        for round in 0..10u8 {
            for file in &files {
                file.append(&[round; 10]).unwrap();
                file.sync(SyncPoint::Commit).unwrap();
            }
            let open = files.iter().filter(|file| file.handle.file.lock().is_some()).count();
            assert!((1..=3).contains(&open), "{open}");
        }
        for file in &files {
            assert_eq!(*file.bytes().unwrap().get(95..100).unwrap(), [9; 5]);
        }
    }
}
