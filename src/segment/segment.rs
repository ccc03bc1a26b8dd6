//! A segment in memory.

use std::io;
use std::path::{Path, PathBuf};

use super::end::{AtomicEnd, End};
use super::index_files::IndexFiles;
use super::indexes::{Indexer, Indexes};
use super::names::{SWAP, SegmentFile, segment_path, with_suffix};
use super::reader::{Readers, SegmentReader};
use crate::record::{self, Batch, BatchHeader};
use crate::sync::{Arc, ArcSwapOption, AtomicBool, CachePadded, Mutex, Ordering, Weak};
use crate::sys::{
    AppendFile, Disk, Evict, Eviction, FileBytes, OpenFiles, OpenMode, SyncPoint, Window, WriteFailure,
    replace_with_copy,
};
use crate::types::{FilePos, Offset, ReadMode, Timestamp};

/// A `.log` file with its indexes. One writer appends to the active one; readers use all of them without a lock.
///
/// The files are opened and mapped when they are needed. A segment that is written to stays open until it is
/// [sealed](Segment::seal); any other one is closed again when too many are open, and opened at its next use.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(super) place: SegmentPlace,
    /// End of what has been written. Raised by the writer, after the bytes and their index entries.
    pub(super) written: CachePadded<AtomicEnd>,
    /// End of what readers may see: `written`, or behind it while a sync is due. Raised by whoever moves the high
    /// watermark. Each end has its own cache line: readers poll this one while the writer moves the other.
    visible: CachePadded<AtomicEnd>,
    /// The mapped bytes and the indexes, while the segment is open. Changed under `files`; a stale value is one of the same
    /// bytes.
    pub(super) reader: ArcSwapOption<SegmentReader>,
    /// Whether it was read since somebody wanted to close it.
    used: AtomicBool,
    pub(super) files: Mutex<Files>,
    /// Whether the `.log` file still has the name with which it [took the place](super::Replacement) of others. Changed
    /// under `files`, together with the name.
    pub(super) is_swap: AtomicBool,
    /// Whether the directory entry of the `.log` file is known to be durable. Set by [`sync`](Segment::sync); a stale
    /// `false` costs one sync more.
    entry_synced: AtomicBool,
}

/// How the files of a segment stand.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// What a segment has that is written to. `None`: the content is durable and the index files say the same as the
    /// indexes.
    written: Option<Arc<Written>>,
    /// Whether another process may be appending: the map has room to grow and stays.
    pub(super) followed: bool,
    /// The largest timestamp, once it was asked for, of a segment that is not written to.
    largest_timestamp: Option<Option<(Timestamp, u32)>>,
    /// The file that it is, where another process may give its name to another one.
    inode: Option<u64>,
    /// Whether the names are gone. Another segment may have them by now.
    removed: bool,
    /// The same, for those who open the `.log` file again.
    retired: Arc<AtomicBool>,
    /// Those who can read the segment.
    readers: Weak<Readers>,
}

impl Files {
    /// What a new reader shares with those that are there.
    pub(super) fn readers(&mut self) -> Arc<Readers> {
        self.readers.upgrade().unwrap_or_else(|| {
            let readers = Arc::new(Readers);
            self.readers = Arc::downgrade(&readers);
            readers
        })
    }
}

/// What a segment has that is written to, whether or not somebody reads it.
#[derive(Debug)]
struct Written {
    file: AppendFile,
    indexes: Arc<Indexes>,
    segment: Weak<Segment>,
}

/// What appends to a segment. There is one at a time.
#[derive(Debug)]
pub(crate) struct SegmentWriter {
    written: Arc<Written>,
    indexer: Indexer,
    /// The largest timestamp of the first batch, if there is one.
    first_timestamp: Option<Timestamp>,
    /// Whether the file is to get its room before the next append.
    wants_room: bool,
    /// Where small batches are stored, if that is safe and none has to be synced for itself.
    window: Option<Window>,
    /// What the index files have by now.
    index_files: IndexFiles,
}

/// Where a segment lives and how it is indexed.
#[derive(Clone, Debug)]
pub(crate) struct SegmentPlace {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) open_files: Arc<OpenFiles>,
    /// The partition's directory.
    pub(crate) dir: Arc<Path>,
    /// The offset that the segment is named after; no record in it has a smaller one.
    pub(crate) base: Offset,
    /// `index.interval.bytes`.
    pub(crate) index_interval: u32,
    /// Below it compaction may have left gaps in the offsets; from it on every batch follows the one before.
    pub(crate) gaps_below: Offset,
}

/// How far a segment may grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Bytes that its `.log` file may have.
    pub(crate) capacity: FilePos,
    /// `preallocate`: whether the file has all of them from the beginning.
    pub(crate) preallocate: bool,
    /// Whether the topic promises more than that records survive the process.
    pub(crate) promises: bool,
}

impl Segment {
    /// Creates an empty segment with `room`, and what appends to it. A `.log` file of its name is
    /// emptied: one that is in a view never has it, since the base of a new segment is the log end. After an error there
    /// is no such file, or [`io::ErrorKind::Other`] says that it could not be removed.
    pub(crate) fn create(place: SegmentPlace, room: Room) -> io::Result<(Arc<Self>, SegmentWriter)> {
        let path = place.path(SegmentFile::Log);
        let disk = Arc::clone(&place.disk);
        let file = disk.open(&path, OpenMode::Create)?;
        let (end, retired) = (End { offset: place.base, file_pos: 0 }, Arc::default());
        let created = AppendFile::new(
            (&disk, path.clone()),
            Some(file),
            (0, room.capacity),
            room.promises,
            &place.open_files,
            Arc::clone(&retired),
        );
        let created = created.and_then(|file| if room.preallocate { file.reserve().map(|()| file) } else { Ok(file) });
        let opened = created.and_then(|file| file.bytes().map(|bytes| (file, bytes)));
        let (file, bytes) = opened.map_err(|error| match disk.remove_file(&path) {
            Ok(()) => error,
            Err(_) => io::Error::other(error), // a stray file would hide what goes to its offsets elsewhere
        })?;
        let indexer = Indexer::new(place.index_interval);
        let mut segment = Segment::open(place, end);
        segment.files.get_mut().retired = retired;
        segment.entry_synced.store(false, Ordering::Relaxed);
        let segment = Arc::new(segment);
        let written = segment.begin_writing(&mut segment.files.lock(), file, bytes, Arc::default());
        segment.note_written(&written);
        let (index_files, window) = (IndexFiles::default(), None);
        let writer = SegmentWriter { written, indexer, first_timestamp: None, wants_room: false, index_files, window };
        Ok((segment, writer))
    }

    /// A segment whose `.log` file holds whole batches up to `end`, all of it durable. Opens nothing.
    pub(crate) fn open(place: SegmentPlace, end: End) -> Self {
        Segment {
            written: AtomicEnd::new(place.base, end).into(),
            visible: AtomicEnd::new(place.base, end).into(),
            reader: ArcSwapOption::empty(),
            used: AtomicBool::new(false),
            files: Mutex::default(),
            is_swap: AtomicBool::new(false),
            entry_synced: AtomicBool::new(true),
            place,
        }
    }

    /// As [`open`](Segment::open), of a file that another process may put another one in the place of: then it cannot be
    /// opened any more. With `is_swap` it has the name with which it took the place of others.
    pub(crate) fn open_file(place: SegmentPlace, end: End, inode: u64, is_swap: bool) -> Self {
        let mut segment = Segment::open(place, end);
        segment.files.get_mut().inode = Some(inode);
        segment.is_swap = AtomicBool::new(is_swap);
        segment
    }

    /// The offset that the segment is named after.
    pub(crate) fn base(&self) -> Offset {
        self.place.base
    }

    /// Path of the `.log` file.
    pub(crate) fn path(&self) -> PathBuf {
        let path = self.place.path(SegmentFile::Log);
        if self.is_swap() { with_suffix(&path, SWAP) } else { path }
    }

    /// Whether what it replaced may still be there: [`take_name`](Segment::take_name) comes when it is gone.
    pub(crate) fn is_swap(&self) -> bool {
        self.is_swap.load(Ordering::Acquire)
    }

    /// Gives the `.log` file of a segment that replaced others its own name, which none of them has any more. Who opens
    /// the segment meanwhile waits. Durable when the names of the directory are synced.
    pub(crate) fn take_name(self: &Arc<Self>) -> io::Result<()> {
        let files = self.files.lock();
        if self.is_swap() && !files.removed {
            self.place.disk.rename(&self.path(), &self.place.path(SegmentFile::Log))?;
            self.is_swap.store(false, Ordering::Release);
        }
        drop(files);
        self.note_open();
        Ok(())
    }

    /// Writes the index files, if the indexes are in memory: see [`SegmentPlace::write_indexes`].
    pub(crate) fn write_indexes(&self) {
        if let Some(indexes) = self.reader.load_full().as_ref().and_then(|reader| reader.indexes_made()) {
            self.place.write_indexes(indexes);
        }
    }

    /// Writes the index files anew if nothing is appended: those that a killed process has left say less than the log.
    pub(crate) fn renew_indexes(self: &Arc<Self>) {
        if self.is_sealed() && self.reader().is_ok_and(|reader| reader.indexes().is_ok()) {
            self.write_indexes();
        }
    }

    /// End of what has been written.
    pub(crate) fn written(&self) -> End {
        self.written.load(self.base())
    }

    /// End of what readers may see.
    pub(crate) fn visible(&self) -> End {
        self.visible.load(self.base())
    }

    /// Lets readers see everything up to `end`, which has been written. Never moves back.
    pub(crate) fn show(&self, end: End) {
        self.visible.raise(self.base(), end);
    }

    /// The bytes and indexes, opened if they are not.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if the segment was removed, and what the system refuses.
    #[inline]
    pub(crate) fn reader(self: &Arc<Self>) -> io::Result<Arc<SegmentReader>> {
        match self.reader.load_full() {
            Some(reader) => {
                if !self.used.load(Ordering::Relaxed) {
                    self.used.store(true, Ordering::Relaxed);
                }
                Ok(reader)
            }
            None => self.open_reader(),
        }
    }

    /// The bytes and indexes, if the segment is open.
    pub(crate) fn reader_if_open(&self) -> Option<Arc<SegmentReader>> {
        self.reader.load_full()
    }

    #[cold]
    fn open_reader(self: &Arc<Self>) -> io::Result<Arc<SegmentReader>> {
        let mut files = self.files.lock();
        if let Some(reader) = self.reader.load_full() {
            return Ok(reader);
        }
        if files.removed {
            return Err(io::ErrorKind::NotFound.into());
        }
        if let Some(written) = files.written.clone() {
            let reader = self.read_written(&mut files, &written, written.file.bytes()?);
            drop(files);
            self.note_written(&written);
            return Ok(reader);
        }
        let end = self.written();
        let file = self.place.disk.open(&self.path(), OpenMode::Read)?;
        let is_another = match files.inode {
            Some(inode) => file.inode()? != inode,
            None => self.place.open_files.is_closed(), // what was opened may be another broker's
        };
        if is_another {
            return Err(io::ErrorKind::NotFound.into());
        }
        let bytes = Arc::new(FileBytes::of_whole(self.place.open_files.read_mode, file, end.file_pos)?);
        let reader = Arc::new(SegmentReader::new(self.place.clone(), files.readers(), bytes, end, None));
        self.reader.store(Some(Arc::clone(&reader)));
        drop(files);
        self.note_open();
        Ok(reader)
    }

    fn note_open(self: &Arc<Self>) {
        let weak: Weak<Segment> = Arc::downgrade(self);
        let open_files = &self.place.open_files;
        let is_mapped = self.reader.load().as_ref().is_none_or(|reader| reader.is_mapped());
        // What could not be mapped has a handle instead.
        let bounded =
            if is_mapped || open_files.read_mode == ReadMode::Pread { &open_files.maps } else { &open_files.handles };
        bounded.note(weak);
    }

    /// Notes what was opened for [`read_written`](Segment::read_written), when `files` is free.
    fn note_written(&self, written: &Arc<Written>) {
        let weak: Weak<Written> = Arc::downgrade(written);
        self.place.open_files.written_maps.note(weak);
    }

    /// From here on the segment is written to.
    fn begin_writing(
        self: &Arc<Self>,
        files: &mut Files,
        file: AppendFile,
        bytes: Arc<FileBytes>,
        indexes: Arc<Indexes>,
    ) -> Arc<Written> {
        let written = Arc::new(Written { file, indexes, segment: Arc::downgrade(self) });
        files.written = Some(Arc::clone(&written));
        self.read_written(files, &written, bytes);
        written
    }

    /// Opens a segment for reading that is written to.
    fn read_written(&self, files: &mut Files, written: &Written, bytes: Arc<FileBytes>) -> Arc<SegmentReader> {
        let indexes = Some(Arc::clone(&written.indexes));
        let reader = SegmentReader::new(self.place.clone(), files.readers(), bytes, self.written(), indexes);
        let reader = Arc::new(reader);
        self.reader.store(Some(Arc::clone(&reader)));
        reader
    }

    /// What appends behind the present end, with `room` in all. There is none yet. The file gets its room with
    /// [`make_room`](SegmentWriter::make_room), when it is known that something goes there.
    pub(crate) fn writer(self: &Arc<Self>, room: Room) -> io::Result<SegmentWriter> {
        let mut files = self.files.lock();
        let end = self.written();
        let SegmentPlace { disk, open_files, .. } = &self.place;
        if disk.entry(&self.path())?.names > 1 {
            // A backup has it, too, which must not see what is appended here.
            replace_with_copy(&**disk, &self.path(), u64::from(end.file_pos), SyncPoint::UnsharedSegment)?;
            disk.sync_dir(&self.place.dir, SyncPoint::UnsharedSegmentName)?;
        }
        let (capacity, retired) = ((end.file_pos, room.capacity), Arc::clone(&files.retired));
        let opened = AppendFile::new((disk, self.path()), None, capacity, room.promises, open_files, retired)?;
        let bytes = opened.bytes()?;
        let reader = SegmentReader::new(self.place.clone(), files.readers(), Arc::clone(&bytes), end, None);
        let (indexes, first_timestamp) = (Arc::clone(reader.indexes()?), reader.first_timestamp(end));
        let indexer = Indexer::resume(self.place.index_interval, &indexes, end.file_pos);
        let written = self.begin_writing(&mut files, opened, bytes, indexes);
        files.largest_timestamp = None;
        drop(files);
        self.note_written(&written);
        let (wants_room, index_files, window) = (room.preallocate, IndexFiles::default(), None);
        Ok(SegmentWriter { written, indexer, first_timestamp, wants_room, index_files, window })
    }

    /// Appends one finished batch.
    pub(crate) fn append(&self, writer: &mut SegmentWriter, batch: &Batch<'_>) -> Result<(), WriteFailure> {
        let appended = writer.written.file.append(batch.bytes());
        let file_pos = appended.inspect_err(|_| writer.window = None)?; // what lies behind the end may be cut off
        writer.indexer.note(self.base(), file_pos, batch, &writer.written.indexes);
        if file_pos == 0 {
            writer.first_timestamp = Some(batch.max_timestamp()).filter(|timestamp| 0 <= *timestamp);
        }
        let end = End { offset: batch.next_offset(), file_pos: file_pos + batch.size() as FilePos };
        self.written.raise(self.base(), end);
        self.note_indexes(writer, end);
        Ok(())
    }

    /// Appends one finished batch by a store into the window. Readers see it at once. Returns whether it had room there.
    #[inline]
    pub(crate) fn store(&self, writer: &mut SegmentWriter, batch: &[u8], header: &BatchHeader) -> bool {
        let SegmentWriter { written, indexer, window, .. } = writer;
        let file_pos = written.file.published();
        let Some(place) = window.as_mut().and_then(|window| window.at(file_pos, batch.len())) else { return false };
        record::store(place, batch);
        indexer.note(self.base(), file_pos, header, &written.indexes);
        let end = End { offset: header.next_offset(), file_pos: file_pos + batch.len() as FilePos };
        written.file.publish(end.file_pos);
        self.written.set(self.base(), end);
        // Whoever syncs at the same time shows less.
        self.visible.set(self.base(), end);
        true
    }

    /// Opens a window for the next [stores](Segment::store).
    pub(crate) fn open_window(&self, writer: &mut SegmentWriter) -> io::Result<()> {
        writer.window = None; // before the next one: they count
        self.note_indexes(writer, self.written());
        writer.window = Some(writer.written.file.open_window()?);
        Ok(())
    }

    /// Brings the index files up to date, if they are behind.
    fn note_indexes(&self, writer: &mut SegmentWriter, end: End) {
        if writer.index_files.are_due(end.file_pos) {
            writer.index_files.write(&self.place, &writer.written.indexes, end.file_pos);
        }
    }

    /// Makes what is written now durable, the directory entry included, and returns its end.
    pub(crate) fn sync(&self, point: SyncPoint) -> io::Result<End> {
        let end = self.written();
        let written = self.files.lock().written.clone();
        let synced = written.as_ref().map_or(Ok(()), |written| written.file.sync(point));
        self.after_sync(synced, written.is_some())?;
        Ok(end)
    }

    /// As [`sync`](Segment::sync), for segments of many logs at once. `None` for one that somebody else is syncing.
    pub(crate) fn sync_together(
        disk: &dyn Disk,
        segments: &[Arc<Segment>],
        point: SyncPoint,
    ) -> Vec<Option<io::Result<End>>> {
        let begun: Vec<_> =
            segments.iter().map(|segment| (segment.written(), segment.files.lock().written.clone())).collect();
        let files: Vec<_> = begun.iter().filter_map(|(_, written)| Some(&written.as_ref()?.file)).collect();
        let mut synced = AppendFile::sync_together(disk, &files, point).into_iter();
        let ends = segments.iter().zip(begun);
        ends.map(|(segment, (end, file))| {
            let synced = if file.is_some() { synced.next()?? } else { Ok(()) };
            Some(segment.after_sync(synced, file.is_some()).map(|()| end))
        })
        .collect()
    }

    /// What follows the sync of the file: the name becomes durable, too.
    fn after_sync(&self, synced: io::Result<()>, has_file: bool) -> io::Result<()> {
        match synced {
            Err(_) if self.is_removed() => return Ok(()), // nobody needs it any more
            synced => synced?,
        }
        if has_file && !self.entry_synced.load(Ordering::Relaxed) {
            self.place.disk.sync_dir(&self.place.dir, SyncPoint::SegmentName)?;
            self.entry_synced.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// A sync is promised of what is written, and of what will be: see [`AppendFile::promise`].
    pub(crate) fn promise(&self) {
        if let Some(written) = &self.files.lock().written {
            written.file.promise();
        }
    }

    /// Gives back the room behind the end of a finished segment. Comes before [`seal`](Segment::seal), whose sync makes it
    /// durable together with the batches: a crash in between leaves zeros behind them, or leaves them as they are.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let written = self.files.lock().written.clone();
        written.map_or(Ok(()), |written| written.file.trim())
    }

    /// Makes a finished segment durable and writes its index files, unless that has been done. Nothing is appended
    /// meanwhile, and afterwards only by a new [`writer`](Segment::writer).
    pub(crate) fn seal(self: &Arc<Self>) -> io::Result<()> {
        let Some(written) = self.files.lock().written.clone() else { return Ok(()) };
        self.sync(SyncPoint::SealedSegment)?;
        if !self.is_removed() {
            self.place.write_indexes(&written.indexes);
        }
        self.files.lock().written = None;
        if self.is_mapped() {
            self.note_open(); // among those that nothing is appended to
        }
        Ok(())
    }

    /// The largest timestamp of the segment, if any of its records has one, and the last offset of the first batch that
    /// carries it.
    pub(crate) fn largest_timestamp(self: &Arc<Self>) -> io::Result<Option<(Timestamp, Offset)>> {
        if self.written().file_pos == 0 {
            return Ok(None); // its files need not even be there
        }
        let known = self.files.lock().largest_timestamp;
        let largest = match known {
            Some(largest) => largest,
            None => {
                let end = self.written();
                let largest = self.reader()?.largest_timestamp(end)?;
                let mut files = self.files.lock();
                if files.written.is_none() && !files.followed && end == self.written() {
                    files.largest_timestamp = Some(largest);
                }
                largest
            }
        };
        Ok(largest.map(|(timestamp, relative)| (timestamp, self.base() + Offset::from(relative))))
    }

    /// The time of the last change of the `.log` file.
    pub(crate) fn modified(&self) -> io::Result<Timestamp> {
        self.place.disk.open(&self.path(), OpenMode::Read)?.modified()
    }

    /// Has `replace` put another file with the same content in the place of the `.log` file, to which nothing is appended.
    /// Those who read go on in the old one, and who comes later waits. Without effect if the segment was removed.
    pub(crate) fn replace_file(&self, replace: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let files = self.files.lock();
        if !files.removed {
            replace()?;
            self.reader.store(None);
        }
        Ok(())
    }

    /// Where it lives.
    pub(crate) fn place(&self) -> &SegmentPlace {
        &self.place
    }

    /// Whether its names are given up: another segment may have them by now.
    pub(crate) fn is_removed(&self) -> bool {
        self.files.lock().removed
    }

    /// Whether the content is durable and the index files say the same as the indexes.
    pub(crate) fn is_sealed(&self) -> bool {
        self.files.lock().written.is_none()
    }

    /// Has the next sync make the name durable, too.
    pub(crate) fn forget_entry(&self) {
        self.entry_synced.store(false, Ordering::Relaxed);
    }

    /// Whether the bytes are mapped, or open, for the next reader.
    pub(crate) fn is_mapped(&self) -> bool {
        self.reader.load().is_some()
    }

    /// Gives the names of the files up, so that somebody else can have them: they are never opened again. Returns those
    /// who still hold its bytes.
    pub(crate) fn retire(&self) -> Weak<Readers> {
        let mut files = self.files.lock();
        files.removed = true;
        files.retired.store(true, Ordering::Release);
        files.written = None;
        let readers = files.readers.clone();
        drop(files);
        self.reader.store(None);
        readers
    }

    /// Removes the files; the caller syncs the directory. Who holds a reader can go on reading.
    pub(crate) fn remove_files(&self) -> io::Result<()> {
        let [offsets, times] = [SegmentFile::OffsetIndex, SegmentFile::TimeIndex].map(|file| self.place.path(file));
        for path in [offsets, times, self.path()] {
            match self.place.disk.remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Evict for Segment {
    fn try_evict(&self) -> Eviction {
        if self.used.swap(false, Ordering::Relaxed) {
            return Eviction::Keep;
        }
        match self.files.try_lock() {
            Some(files) if files.written.is_none() && !files.followed => {
                self.reader.store(None); // unmapped when the last slice of it is dropped
                Eviction::Forget
            }
            Some(_) => Eviction::Forget, // noted again when it is sealed
            None => Eviction::Keep,
        }
    }
}

impl Evict for Written {
    fn try_evict(&self) -> Eviction {
        let Some(segment) = self.segment.upgrade() else { return Eviction::Forget };
        if segment.used.swap(false, Ordering::Relaxed) {
            return Eviction::Keep;
        }
        let Some(files) = segment.files.try_lock() else { return Eviction::Keep };
        if files.written.is_none() {
            return Eviction::Forget; // sealed, and noted as such
        }
        if !self.file.prepare_for_unmapping() {
            return Eviction::Keep;
        }
        segment.reader.store(None); // unmapped when the last slice of it is dropped
        Eviction::Forget
    }
}

impl SegmentWriter {
    /// The largest timestamp of the first batch, if there is one and it has a time.
    pub(crate) fn first_timestamp(&self) -> Option<Timestamp> {
        self.first_timestamp
    }

    /// Bytes that the file may grow to.
    pub(crate) fn capacity(&self) -> FilePos {
        self.written.file.capacity()
    }

    /// Gives the file its room, if it is to have that and nothing was appended since it was opened again.
    pub(crate) fn make_room(&mut self) -> io::Result<()> {
        if self.wants_room {
            self.written.file.reserve()?;
            self.wants_room = false;
        }
        Ok(())
    }

    /// Whether small batches may be stored instead of written.
    pub(crate) fn has_windows(&self) -> bool {
        self.written.file.has_windows()
    }

    /// Lets nothing be stored until the next window is opened.
    pub(crate) fn close_window(&mut self) {
        self.window = None;
    }

    /// Time has passed: the next window has to earn its size anew, and without one now, its room goes back.
    pub(crate) fn slow_down(&mut self) {
        self.written.file.slow_down();
        if self.window.is_none() {
            self.written.file.give_back_zeros();
        }
    }

    /// Makes the final time index entry, when the segment is left.
    pub(crate) fn finish(&self) {
        self.indexer.note_end(&self.written.indexes);
    }
}

impl SegmentPlace {
    /// Path of one of the segment's files.
    pub(crate) fn path(&self, file: SegmentFile) -> PathBuf {
        segment_path(&self.dir, self.base, file)
    }

    /// Removes the index files, which are built again when they are needed. One that stays is looked at before it is used.
    pub(crate) fn remove_indexes(&self) {
        for file in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
            let _ = self.disk.remove_file(&self.path(file));
        }
    }

    /// Writes the index files. They are a cache: not synced, looked at before they are used, and built again where they are
    /// missing, so a full disk does no harm.
    pub(crate) fn write_indexes(&self, indexes: &Indexes) {
        let create = |file| self.disk.open(&self.path(file), OpenMode::Create);
        // The offset index is emptied first and filled last, so a kill never leaves it ahead of the time index.
        let _ = create(SegmentFile::OffsetIndex).and_then(|offsets| {
            create(SegmentFile::TimeIndex)?.write_at(&indexes.times.to_bytes(), 0)?;
            offsets.write_at(&indexes.offsets.to_bytes(), 0)
        });
    }
}
