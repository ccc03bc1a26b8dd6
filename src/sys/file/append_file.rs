//! An append-only file.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::PathBuf;

use super::file_bytes::{FileBytes, PreadFile};
use super::handle::EvictableFile;
use super::journal_tail::{JournalTail, StartedSync};
use super::open_files::OpenFiles;
use crate::cap::Cap;
use crate::error::is_transient;
use crate::sync::native::AtomicU32 as NativeAtomicU32;
use crate::sync::{Arc, AtomicBool, AtomicU32, Mutex, MutexGuard, Ordering};
use crate::sys::WriteMap;
use crate::sys::disk::{Disk, DiskFile, PartialWrite, SECTOR_BYTES};
use crate::sys::space::reserve::{DiskSpaceReserve, is_disk_full_error};
use crate::sys::sync::sync_point::SyncPoint;
use crate::types::{FilePos, ReadMode};

/// An append-only file, written with `pwrite` and read through a read-only map or with `pread`.
///
/// `pwrite` is preferred to writing through a map for two reasons. A full disk or a failing device then causes an error
/// instead of a signal, and a sync writes back only the modified bytes instead of whole page cache folios. Files
/// that are seldom synced can also be appended to through a [`WriteMap`].
///
/// Readers need no lock, and the bytes of a returned slice never change.
///
/// A broker can have more files than it may keep open, so this file's descriptor may be closed between two operations.
/// Unsynced appends are synced before the descriptor is closed, so that no write-back error is lost. That sync is
/// skipped for a memory-mapped file without a durability guarantee, because the kernel remembers write-back errors
/// while a file is mapped.
#[derive(Debug)]
pub(crate) struct AppendFile {
    handle: Arc<EvictableFile>,
    /// Maximum size in bytes.
    capacity: FilePos,
    /// Number of bytes that were appended and may be read. See [`FileBytes`].
    published_len: Arc<AtomicU32>,
    /// Held throughout an append, so that two appends never write to the same position.
    append_lock: Mutex<PreallocatedTail>,
    /// The value of `published_len` when the last sync started. An append uses it to compute how many bytes are
    /// unsynced, which decides whether to write zeros after the end of the data. A stale value affects only that
    /// optimization.
    len_at_last_sync: AtomicU32,
    /// Number of bytes that the last sync covered. It predicts the size of the next one, for the same decision.
    bytes_in_last_sync: AtomicU32,
    /// The number of consecutive commits that covered few bytes. A stale value only affects how the next append is written.
    small_commit_count: NativeAtomicU32,
    /// The value of `published_len` when the modification time was last known to be current, or [`NEVER_MAPPED`]. A stale value only
    /// repeats an update.
    len_at_last_touch: NativeAtomicU32,
    /// Whether appends also write zeros after the end of the data. Later appends then overwrite existing blocks, which
    /// makes their syncs faster.
    writes_zeros_ahead: bool,
    journal_tail: JournalTail,
}

/// State of the preallocated tail: the part of the file after the appended bytes.
#[derive(Debug)]
struct PreallocatedTail {
    /// Length of the file, including the preallocated space after the appended bytes. Space that was preallocated since
    /// the file was opened holds zeros, never old data. Space that the file already had when it was opened has unknown
    /// content.
    file_end: u64,
    /// The greatest length that the file may have had without appends. A power cut can undo a truncation.
    longest_len: u64,
    /// The file position up to which zeros were explicitly written after the appended bytes. Space beyond it is at most
    /// allocated.
    zeroed_end: u64,
    /// Number of bytes appended since the file was opened.
    appended_bytes: u64,
    /// Whether the space after the appended bytes was allocated by `AppendFile::preallocate`, as opposed to being
    /// zero-filled for the next few appends.
    is_explicitly_preallocated: bool,
    /// Size in bytes of the most recent writable memory map of the space after the appended bytes.
    write_map_len: u64,
}

impl PreallocatedTail {
    fn extends_past(&self, end: u64) -> bool {
        end < self.file_end
    }

    /// Records that the file was truncated to `end`.
    fn on_truncated(&mut self, end: u64) {
        (self.file_end, self.zeroed_end, self.is_explicitly_preallocated) = (end, end, false);
    }

    /// Writes zeros from `from`, the end of the appended bytes, up to `to`. If that fails, restores the previous file
    /// length so that other files can use the remaining disk space.
    fn write_zeros(&mut self, file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
        let file_end = self.file_end;
        self.zeroed_end = self.zeroed_end.max(from);
        (self.file_end, self.longest_len) = (file_end.max(to), self.longest_len.max(to));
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

/// Shows that all appends were writes, which update the modification time. No file is this long.
const NEVER_MAPPED: FilePos = FilePos::MAX;

/// Maximum number of zeros written ahead of the appended bytes.
const ZERO_FILL_AHEAD_BYTES_MAX: Cap<u64> = Cap::new(1 << 20, 4096);

/// Zeros are written up to a multiple of this size, because the kernel writes back whole pages anyway.
const PAGE_BYTES: u64 = 4096;

/// An append writes zeros after the end of the data only if at most this many bytes are unsynced, and the last sync
/// covered no more. With larger syncs, writing every byte twice (zeros, then data) costs more time than it saves in the sync.
const UNSYNCED_BYTES_MAX_FOR_ZERO_FILL: Cap<FilePos> = Cap::new(256 * 1024, 512);

/// Nor does the append of a larger batch write zeros. Large records would wear out a device twice as fast, for a smaller gain.
const BATCH_BYTES_MAX_FOR_ZERO_FILL: usize = 16 << 10;

/// Minimum and maximum size in bytes of a writable memory map of the file. While appends are frequent, each new map is
/// up to twice as large as the previous one. Each map ends at a multiple of its size, so that it covers whole page
/// cache folios.
const WRITE_MAP_BYTES_MIN: Cap<u64> = Cap::new(16 << 10, 1024);
const WRITE_MAP_BYTES_MAX: u64 = 4 << 20;

/// A commit of fewer bytes than this is small compared with the folios that a write through a map makes dirty.
const SMALL_COMMIT_BYTES: Cap<FilePos> = Cap::new(256 << 10, 1024);

/// The number of consecutive small commits from which appends avoid the writable map.
const SMALL_COMMITS_FOR_PWRITE: u32 = 3;

/// The ways in which an append can fail.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// The append failed and left none of its bytes in the file. Earlier appends are unchanged, and the file accepts
    /// further appends. The file may have lost its preallocated space.
    RolledBack(io::Error),
    /// Like `RolledBack`, but the write had stopped inside a sector. Until the next sync, a power cut can bring that sector back
    /// half written. Local file systems run out of space only at the boundary of a block.
    RolledBackInsideSector(io::Error),
    /// The append failed, and the bytes that it may have written could not be truncated safely. No further append is
    /// allowed.
    Torn(io::Error),
}

/// Where a copy of appended bytes has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopySource {
    /// The bytes were kept in memory, and so are exactly those that were appended.
    Memory,
    /// The bytes were read back. The page cache can return other bytes after a failed write-back.
    File,
}

/// The initial length, size limit and durability requirement of an [`AppendFile`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendFileOptions {
    /// Number of bytes that the file already has and that are final.
    pub(crate) len: FilePos,
    /// Maximum size in bytes.
    pub(crate) capacity: FilePos,
    /// Whether appends will be synced, because they must survive more than a process crash.
    pub(crate) requires_sync: bool,
}

impl AppendFile {
    /// Opens the file at `path` for appending. `file` is its descriptor if it is already open. The caller must set
    /// `retired` before the path is reused for another file.
    ///
    /// Fails if the file is shorter than `options.len`, because accessing the missing bytes through a map would raise a
    /// signal.
    pub(crate) fn new(
        disk: &Arc<dyn Disk>,
        path: PathBuf,
        file: Option<Arc<dyn DiskFile>>,
        options: AppendFileOptions,
        open_files: &Arc<OpenFiles>,
        retired: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let AppendFileOptions { len, capacity, requires_sync } = options;
        let mode = open_files.read_mode;
        let handle = Arc::new(EvictableFile {
            disk: Arc::clone(disk),
            path,
            open_files: Arc::clone(open_files),
            file: Mutex::new(file),
            used: AtomicBool::new(true),
            dirty: AtomicBool::new(false),
            sync_failed: Mutex::new(false),
            eviction_sync_failed: AtomicBool::new(false),
            syncs_before_close: AtomicBool::new(requires_sync || mode == ReadMode::Pread),
            retired,
        });
        if handle.file.lock().is_some() {
            handle.register_for_eviction();
        }
        let file = handle.get()?;
        let file_len = file.len()?;
        if file_len < u64::from(len) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        let published = Arc::new(AtomicU32::new(len));
        let writing = Mutex::new(PreallocatedTail {
            file_end: file_len,
            longest_len: file_len,
            zeroed_end: u64::from(len),
            appended_bytes: 0,
            is_explicitly_preallocated: false,
            write_map_len: 0,
        });
        Ok(AppendFile {
            handle,
            capacity: capacity.max(len),
            published_len: published,
            append_lock: writing,
            len_at_last_sync: AtomicU32::new(len),
            bytes_in_last_sync: AtomicU32::new(0),
            small_commit_count: NativeAtomicU32::new(0),
            len_at_last_touch: NativeAtomicU32::new(NEVER_MAPPED),
            writes_zeros_ahead: requires_sync,
            journal_tail: JournalTail::default(),
        })
    }

    /// Preallocates the file to its full capacity, so that appends cannot run out of space and syncs need not write a
    /// new length. The preallocated tail holds zeros, never old data.
    ///
    /// Does nothing if the file system does not support preallocation. After an error the file is either unchanged or
    /// has zeros after its end.
    pub(crate) fn preallocate(&self) -> io::Result<()> {
        let mut tail = self.append_lock.lock();
        let (file, end) = (self.handle.get()?, u64::from(self.published_len()));
        if tail.extends_past(end) {
            // The bytes after the appended data have unknown content. Truncate them first, so that all preallocated
            // space reads as zeros.
            file.set_len(end)?;
            tail.on_truncated(end);
        }
        let capacity = u64::from(self.capacity());
        tail.longest_len = tail.longest_len.max(capacity);
        let reserved = file.reserve(capacity);
        if matches!(reserved, Ok(true)) || reserved.is_err() && file.set_len(end).is_err() {
            (tail.file_end, tail.is_explicitly_preallocated) = (capacity, true);
        }
        reserved.map(drop)
    }

    /// Truncates the preallocated tail, so that the file ends with the appended bytes. The new length is durable after
    /// the next [`sync`](AppendFile::sync). The removed bytes were never readable.
    pub(crate) fn trim_preallocated_tail(&self) -> io::Result<()> {
        self.update_modification_time(); // the appends may have filled the file exactly
        let mut tail = self.append_lock.lock();
        let end = u64::from(self.published_len());
        if tail.extends_past(end) {
            self.handle.get()?.set_len(end)?;
            tail.on_truncated(end);
        }
        Ok(())
    }

    /// Continues with the size of writable maps that `previous` has reached, which is the file that this one follows.
    /// A busy log with small segments would otherwise never use large maps. The size is at most an eighth of `previous`.
    /// If the journal has copied the appends to `previous`, it is expected to copy these too.
    pub(crate) fn continue_after(&self, previous: &AppendFile) {
        self.journal_tail.continue_after(&previous.journal_tail);
        let limit = (previous.published_len() / 8).checked_ilog2().map_or(0, |bits| 1 << bits);
        let len = previous.append_lock.lock().write_map_len.min(limit);
        self.append_lock.lock().write_map_len = len;
    }

    /// Makes the next writable map start at the minimum size again. Called when appends have become infrequent.
    pub(crate) fn reset_write_map_size(&self) {
        self.append_lock.lock().write_map_len = 0;
    }

    /// Truncates the zeros that were written after the appended bytes for a writable memory map and not used. Ignores
    /// errors. Does nothing if the space was allocated by `preallocate`, or if `writes_zeros_ahead` is set.
    pub(crate) fn trim_unused_zeros(&self) {
        if self.writes_zeros_ahead {
            return;
        }
        let mut tail = self.append_lock.lock();
        // The truncation is not synced. Some zeros stay, so that an open after a kill does not take the file for unchanged.
        let end = (u64::from(self.published_len()) + 1).next_multiple_of(PAGE_BYTES);
        if tail.extends_past(end)
            && !tail.is_explicitly_preallocated
            && self.handle.get().is_ok_and(|file| file.set_len(end).is_ok())
        {
            tail.on_truncated(end);
        }
    }

    /// Returns a view for reading the appended bytes, which also shows later appends.
    pub(crate) fn bytes(&self) -> io::Result<Arc<FileBytes>> {
        let (file, mode) = (self.handle.get()?, self.handle.open_files.read_mode);
        let read = || PreadFile::Evictable(Arc::clone(&self.handle));
        let bytes = FileBytes::new(mode, &*file, read, self.capacity, &self.published_len);
        if !bytes.is_mapped() {
            self.require_sync_before_close();
        }
        Ok(Arc::new(bytes))
    }

    /// Prepares for the removal of the file's memory map, after which the kernel could forget a write-back error. If
    /// the descriptor is closed and there are unsynced appends, this reopens and syncs the file. Returns false if the
    /// file is not ready, for example because another thread holds one of its locks.
    pub(crate) fn try_prepare_for_unmapping(&self) -> bool {
        self.require_sync_before_close(); // an open descriptor is now synced before it is closed
        let Some(is_open) = self.handle.file.try_lock().map(|file| file.is_some()) else { return false };
        is_open || !self.handle.dirty.load(Ordering::Acquire) || self.handle.reopen_and_sync()
    }

    /// Returns the maximum size in bytes.
    pub(crate) fn capacity(&self) -> FilePos {
        self.capacity
    }

    /// Returns the position after the last appended byte.
    pub(crate) fn published_len(&self) -> FilePos {
        self.published_len.load(Ordering::Acquire)
    }

    /// Appends `bytes` and returns their position.
    #[cfg(test)]
    pub(crate) fn append(&self, bytes: &[u8]) -> Result<FilePos, WriteFailure> {
        let start = self.published_len();
        self.append_parts(&[IoSlice::new(bytes)], None, &DiskSpaceReserve::default()).map(|()| start)
    }

    /// Appends `parts`, with one system call if possible. They are readable on return, and durable after the next
    /// [`sync`](AppendFile::sync).
    ///
    /// A failure concerns one part and those after it. The parts before it stay appended, as
    /// [`published_len`](AppendFile::published_len) shows. Undoing them would be unsafe: the truncation is not synced,
    /// so a power cut could bring back a complete part that was reported as failed.
    ///
    /// A single part, which must then be a record batch, is copied into `map` instead, unless that refuses it.
    pub(crate) fn append_parts(
        &self,
        parts: &[IoSlice<'_>],
        map: Option<&mut Box<dyn WriteMap>>,
        reserve: &DiskSpaceReserve,
    ) -> Result<(), WriteFailure> {
        let mut tail = self.append_lock.lock();
        let start = self.published_len();
        let mut end = FilePos::try_from(parts.iter().map(|part| part.len()).sum::<usize>())
            .ok()
            .and_then(|len| start.checked_add(len))
            .filter(|end| *end <= self.capacity())
            .ok_or_else(|| WriteFailure::RolledBack(io::Error::from(io::ErrorKind::FileTooLarge)))?;
        let file = self.handle.get().map_err(WriteFailure::RolledBack)?;
        self.handle.dirty.store(true, Ordering::Release); // before the write: eviction may follow right after it
        let is_stored = match (map, parts) {
            (Some(map), [batch]) => map.try_store_batch(start, batch),
            _ => false,
        };
        let written = if is_stored { Ok(()) } else { file.write_parts_at(parts, u64::from(start)) };
        let written = written.or_else(|failed| {
            let (kept_end, outcome) = self.settle_failed_write(&*file, &mut tail, parts, failed, reserve);
            end = kept_end;
            outcome
        });
        if end == start {
            return written;
        }
        self.handle.dirty.store(true, Ordering::Release); // again: a sync may have cleared the flag meanwhile
        if written.is_ok() {
            self.journal_tail.on_appended(start, parts);
        }
        self.published_len.store(end, Ordering::Release);
        tail.file_end = tail.file_end.max(u64::from(end));
        tail.appended_bytes += u64::from(end - start);
        if !is_stored && u64::from(start) < tail.zeroed_end {
            tail.write_map_len = 0; // the last map saw little use, so start small again
        }
        let has_large_batch = || parts.iter().any(|part| BATCH_BYTES_MAX_FOR_ZERO_FILL < part.len());
        if written.is_ok() && self.writes_zeros_ahead && tail.zeroed_end < u64::from(end) && !has_large_batch() {
            self.write_zeros(&*file, &mut tail, end);
        }
        written
    }

    /// Removes the incomplete part that a failed write has left. Returns the new end of the appended bytes, and the result of the append.
    ///
    /// The write may have completed more parts than it reports, for example if it lacked only zeros that the tail already held. Those
    /// are never removed, because another process may have mapped them. They count as appended if the system has only refused the
    /// rest. After any other error, recovery must decide.
    #[cold]
    fn settle_failed_write(
        &self,
        file: &dyn DiskFile,
        tail: &mut PreallocatedTail,
        parts: &[IoSlice<'_>],
        PartialWrite { complete_len, error }: PartialWrite,
        reserve: &DiskSpaceReserve,
    ) -> (FilePos, Result<(), WriteFailure>) {
        if !is_disk_full_error(&error) {
            self.handle.open_files.running_marker.remove();
        }
        let mut end = self.published_len();
        let reported_end = end + complete_len as FilePos;
        for part in parts {
            if reported_end <= end {
                match contains_at(file, part, u64::from(end)) {
                    Ok(true) if is_disk_full_error(&error) || is_transient(&error) => {}
                    Ok(false) => {
                        let is_inside_sector = has_stopped_inside_sector(file, part, u64::from(end));
                        // Truncating also drops the preallocated space, so the file grows with each append from now on.
                        if reserve.truncate(file, u64::from(end)).is_err() {
                            return (end, Err(WriteFailure::Torn(error)));
                        }
                        self.journal_tail.on_append_undone();
                        tail.on_truncated(u64::from(end));
                        if is_inside_sector {
                            return (end, Err(WriteFailure::RolledBackInsideSector(error)));
                        }
                        return (end, Err(WriteFailure::RolledBack(error)));
                    }
                    _ => return (end, Err(WriteFailure::Torn(error))),
                }
            }
            end += part.len() as FilePos;
        }
        (end, Ok(()))
    }

    /// Writes zeros after `end`, the end of the appended data, so that later appends overwrite existing blocks. Syncing
    /// such an append takes half as long as syncing one that also grows the file. The number of zeros equals the number
    /// of bytes appended so far, up to `ZERO_FILL_AHEAD_BYTES_MAX`.
    ///
    /// Reusing old segment files would have the same effect without the extra writes. That is not safe, because another
    /// process may still have them mapped, and would see its records change.
    fn write_zeros(&self, file: &dyn DiskFile, tail: &mut PreallocatedTail, end: FilePos) {
        let from = u64::from(end);
        tail.zeroed_end = from;
        let unsynced = end.saturating_sub(self.len_at_last_sync.load(Ordering::Relaxed));
        let is_sync_large =
            unsynced.max(self.bytes_in_last_sync.load(Ordering::Relaxed)) > UNSYNCED_BYTES_MAX_FOR_ZERO_FILL.get();
        if is_sync_large || self.journal_tail.is_journaled() {
            return;
        }
        let to = (from + tail.appended_bytes.min(ZERO_FILL_AHEAD_BYTES_MAX.get()))
            .next_multiple_of(PAGE_BYTES)
            .min(u64::from(self.capacity()));
        if tail.write_zeros(file, from, to).is_err() {
            tail.appended_bytes = 0; // write fewer zeros next time
        }
    }

    /// Returns whether the file system allows appends through a memory map.
    pub(crate) fn supports_write_maps(&self) -> bool {
        self.handle.get().is_ok_and(|file| file.supports_write_maps())
    }

    /// Returns the number of unsynced bytes if the journal makes the appends durable.
    pub(crate) fn journaled_len(&self) -> Option<FilePos> {
        self.journal_tail.is_journaled().then(|| self.unsynced_len())
    }

    /// Returns the number of bytes that the last sync covered.
    pub(crate) fn last_sync_len(&self) -> FilePos {
        self.bytes_in_last_sync.load(Ordering::Relaxed)
    }

    /// Returns whether callers keep syncing the file after few bytes. Appends should then use `pwrite`, after which a sync writes
    /// only the modified blocks.
    pub(crate) fn is_synced_often(&self) -> bool {
        SMALL_COMMITS_FOR_PWRITE <= self.small_commit_count.load(Ordering::Relaxed)
            && self.unsynced_len() < SMALL_COMMIT_BYTES.get()
    }

    /// Chooses where the next writable map ends. Successive maps grow, up to a limit. Returns `None` for a file that was
    /// opened for durable appends, because [`trim_unused_zeros`](AppendFile::trim_unused_zeros) would keep the zeros of a large map.
    pub(crate) fn choose_write_map_end(&self) -> Option<u64> {
        if self.writes_zeros_ahead {
            return None;
        }
        let (mut tail, end) = (self.append_lock.lock(), u64::from(self.published_len()));
        let min_len = WRITE_MAP_BYTES_MIN.get();
        let larger = (tail.write_map_len * 2).clamp(min_len, WRITE_MAP_BYTES_MAX);
        if larger <= (end / 8).max(min_len) {
            tail.write_map_len = larger; // the unused part stays a small fraction of the file
        }
        Some((end + min_len).next_multiple_of(tail.write_map_len.max(min_len)))
    }

    /// Creates a writable memory map from the end of the appended bytes up to the position `to`, or the capacity. The
    /// file must [support](AppendFile::supports_write_maps) that.
    ///
    /// Do not access the map again after anything that can truncate the file: a failed `append_parts`, or a call to `preallocate`,
    /// `trim_unused_zeros` or [`trim_preallocated_tail`](AppendFile::trim_preallocated_tail).
    pub(crate) fn open_write_map(&self, to: u64) -> io::Result<Box<dyn WriteMap>> {
        let mut tail = self.append_lock.lock();
        let (file, end) = (self.handle.get()?, u64::from(self.published_len()));
        let to = to.min(u64::from(self.capacity()));
        if to <= end {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        tail.write_zeros(&*file, end, to).inspect_err(|_| tail.write_map_len = 0)?; // the disk is probably almost full
        self.len_at_last_touch.fetch_min(end as FilePos, Ordering::Relaxed);
        file.map_for_writing(end as FilePos..to as FilePos) // both are within the capacity
    }

    /// Updates the modification time if a map may have received appends since the last call. Those change neither the time nor the
    /// length, by which programs such as `rsync` decide whether to copy a file. The next call repeats a failed update.
    pub(crate) fn update_modification_time(&self) {
        let len = self.published_len();
        if len <= self.len_at_last_touch.load(Ordering::Relaxed) {
            return;
        }
        match self.handle.get().and_then(|file| file.touch()) {
            Ok(()) => self.len_at_last_touch.store(len, Ordering::Relaxed),
            Err(error) => tracing::warn!(
                "cannot update the modification time of {}, so programs such as rsync may miss its last records: {error}",
                self.handle.path.display()
            ),
        }
    }

    /// Makes the bytes up to `end` readable after they were copied into a writable map.
    pub(crate) fn publish_up_to(&self, end: FilePos) {
        self.published_len.store(end, Ordering::Release);
        self.handle.dirty.store(true, Ordering::Release);
    }

    /// Ensures that unsynced appends are synced before the descriptor is closed, even if the file was opened without a
    /// durability guarantee.
    pub(crate) fn require_sync_before_close(&self) {
        self.handle.syncs_before_close.store(true, Ordering::Release);
    }

    /// Returns whether a power cut could bring back an append that has failed.
    pub(crate) fn has_unsynced_truncation(&self) -> bool {
        self.journal_tail.has_unsynced_truncation()
    }

    /// Returns whether a power cut could leave anything after the appended bytes. In doubt, it does not wait but returns true.
    pub(crate) fn may_have_tail(&self) -> bool {
        let is_exact = |tail: MutexGuard<'_, PreallocatedTail>| tail.longest_len <= u64::from(self.published_len());
        self.has_unsynced_truncation() || !self.append_lock.try_lock().is_some_and(is_exact)
    }

    /// Returns whether the file is known to have lost its name or appended bytes. It does not reopen an evicted descriptor.
    pub(crate) fn is_unlinked_or_truncated(&self) -> bool {
        let file = self.handle.file.lock().clone();
        file.is_some_and(|file| file.is_unlinked_or_shorter_than(self.published_len().into()))
    }

    /// Fails if the sync that precedes the eviction of the descriptor has failed.
    pub(crate) fn check_eviction_sync(&self) -> io::Result<()> {
        if self.handle.eviction_sync_failed.load(Ordering::Acquire) { Err(earlier_sync_error()) } else { Ok(()) }
    }

    /// Copies appended bytes into `buffer`, so that a journal can make them durable. Returns `None` if they cannot be
    /// read, or if the file itself must be synced: to report an earlier sync failure, or to make the truncation of a
    /// failed append durable.
    pub(crate) fn try_copy_for_journal(&self, position: FilePos, buffer: &mut [u8]) -> Option<CopySource> {
        let has_failed = self.handle.sync_failed.try_lock().is_some_and(|failed| *failed);
        if has_failed || self.journal_tail.has_unsynced_truncation() {
            return None;
        }
        if self.journal_tail.take(position, buffer) {
            return Some(CopySource::Memory);
        }
        // Do not reopen the file. That could evict and sync another one, while the caller blocks other commits.
        let file = self.handle.file.lock().clone()?;
        (file.read_at(buffer, u64::from(position)).ok()? == buffer.len()).then_some(CopySource::File)
    }

    /// Makes all earlier appends durable. Once the sync itself has failed, every later call fails too, and the file
    /// must not be appended to. A failure to reopen the descriptor can be retried.
    pub(crate) fn sync(&self, point: SyncPoint) -> io::Result<()> {
        let (open_files, is_commit) = (&self.handle.open_files, point == SyncPoint::Commit);
        let lock = &self.handle.sync_failed;
        let mut failed =
            if is_commit { open_files.pacer.lock_hurrying(|| lock.try_lock(), || lock.lock()) } else { lock.lock() };
        if *failed {
            return Err(earlier_sync_error());
        }
        let file = self.handle.get()?; // failing to reopen does not count as a failed sync
        let unsynced = u64::from(self.len_at_last_sync.load(Ordering::Relaxed))..u64::from(self.published_len());
        let started = self.on_sync_started(point);
        let written = if is_commit { Ok(()) } else { self.write_back(&*file, unsynced) };
        let synced = written.and_then(|()| open_files.sync_times.measure(|| file.sync(point)));
        self.on_sync_finished(synced, point, started, &mut failed)
    }

    /// Writes `unsynced` back at the pacer's speed, and then what was appended meanwhile, which the sync would write at once.
    fn write_back(&self, file: &dyn DiskFile, unsynced: Range<u64>) -> io::Result<()> {
        let (pacer, total) = (&self.handle.open_files.pacer, unsynced.end.saturating_sub(unsynced.start));
        pacer.write_back(file, unsynced.clone(), total)?;
        pacer.write_back(file, unsynced.end..u64::from(self.published_len()), total)
    }

    /// Returns the number of bytes that were appended since the last sync started.
    pub(crate) fn unsynced_len(&self) -> FilePos {
        self.published_len().saturating_sub(self.len_at_last_sync.load(Ordering::Relaxed))
    }

    /// Records and returns the result of a sync. After a failure, the page cache may hold data that is not on the device,
    /// so this removes the `RunningMarker` file, which would let the next broker trust the page cache.
    fn on_sync_finished(
        &self,
        synced: io::Result<()>,
        point: SyncPoint,
        started: StartedSync,
        failed: &mut bool,
    ) -> io::Result<()> {
        if point == SyncPoint::Commit {
            let bytes = self.bytes_in_last_sync.load(Ordering::Relaxed);
            self.handle.open_files.pacer.on_commit_ended(bytes.into());
            let count = self.small_commit_count.load(Ordering::Relaxed).saturating_add(1);
            self.small_commit_count.store(if bytes < SMALL_COMMIT_BYTES.get() { count } else { 0 }, Ordering::Relaxed);
        }
        if synced.is_ok() {
            self.journal_tail.on_sync_succeeded(started);
        } else {
            self.handle.open_files.running_marker.remove();
            *failed = true;
        }
        synced
    }

    /// Like [`sync`](AppendFile::sync), but for several files concurrently. The result is `None` for a file that
    /// another thread is already syncing.
    pub(crate) fn sync_concurrently(
        disk: &dyn Disk,
        files: &[&AppendFile],
        point: SyncPoint,
    ) -> Vec<Option<io::Result<()>>> {
        let begin = |file: &AppendFile| file.handle.get().map(|handle| (handle, file.on_sync_started(point)));
        let begun: Vec<_> = files
            .iter()
            .map(|file| {
                let failed = file.handle.sync_failed.try_lock()?;
                let handle = if *failed { Err(earlier_sync_error()) } else { begin(file) };
                Some((failed, handle))
            })
            .collect();
        let handles = begun.iter().flatten().filter_map(|(_, handle)| handle.as_ref().ok());
        let handles: Vec<_> = handles.map(|(handle, _)| &**handle).collect();
        let sync = || disk.sync_together(&handles, point);
        let synced = match files.first().filter(|_| !handles.is_empty()) {
            Some(file) => file.handle.open_files.sync_times.measure(sync),
            None => sync(),
        };
        let mut synced = synced.into_iter();
        let mut end = |file: &AppendFile, (mut failed, handle): (MutexGuard<'_, bool>, io::Result<_>)| {
            let (_, started) = handle?;
            let outcome = synced
                .next()
                .unwrap_or_else(|| Err(io::Error::other("the disk returned no result for the sync of this file")));
            file.on_sync_finished(outcome, point, started, &mut failed)
        };
        files.iter().zip(begun).map(|(file, begun)| begun.map(|begun| end(file, begun))).collect()
    }

    fn on_sync_started(&self, point: SyncPoint) -> StartedSync {
        self.handle.dirty.store(false, Ordering::Release);
        let len = self.published_len();
        let synced_before = self.len_at_last_sync.swap(len, Ordering::Relaxed);
        self.bytes_in_last_sync.store(len.saturating_sub(synced_before), Ordering::Relaxed);
        self.journal_tail.on_sync_started(point == SyncPoint::Commit)
    }
}

/// Returns whether `file` has exactly `bytes` at `pos`. It does not allocate, because memory may have run out.
fn contains_at(file: &dyn DiskFile, bytes: &[u8], mut pos: u64) -> io::Result<bool> {
    if file.len().is_ok_and(|len| len < pos + bytes.len() as u64) {
        return Ok(false); // a read could fail for the same reason as the write
    }
    let mut buffer = [0; PAGE_BYTES as usize];
    for expected in bytes.chunks(buffer.len()) {
        let len = file.read_at(&mut buffer, pos)?;
        if len < expected.len() || !buffer.starts_with(expected) {
            return Ok(false);
        }
        pos += expected.len() as u64;
    }
    Ok(true)
}

/// Returns whether a failed write of `bytes` at `pos` has left a sector neither complete nor blank. In doubt it returns true.
fn has_stopped_inside_sector(file: &dyn DiskFile, bytes: &[u8], mut pos: u64) -> bool {
    let (first, rest) = bytes.split_at(bytes.len().min((SECTOR_BYTES - pos % SECTOR_BYTES) as usize));
    for expected in [first].into_iter().chain(rest.chunks(SECTOR_BYTES as usize)) {
        let found = &mut [0; SECTOR_BYTES as usize][..expected.len()];
        if file.read_at(found, pos).is_err() {
            return true;
        }
        if found != expected {
            return found.iter().any(|byte| *byte != 0);
        }
        pos += expected.len() as u64;
    }
    false
}

fn earlier_sync_error() -> io::Error {
    io::Error::other("an earlier sync of the file failed")
}

#[cfg(test)]
#[path = "append_file_tests.rs"]
mod append_file_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{OpenMode, RealDisk};

    fn synced(len: FilePos, capacity: FilePos) -> AppendFileOptions {
        AppendFileOptions { len, capacity, requires_sync: true }
    }

    fn new_file(capacity: FilePos) -> (tempfile::TempDir, AppendFile) {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let path = dir.path().join("x.log");
        disk.open(&path, OpenMode::Create).unwrap();
        let file =
            AppendFile::new(&disk, path, None, synced(0, capacity), &OpenFiles::new(1, 1), Arc::default()).unwrap();
        (dir, file)
    }

    #[test]
    fn only_appended_bytes_are_readable() {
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
    fn borrowed_bytes_are_unchanged_by_later_appends() {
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
    fn append_beyond_capacity_fails() {
        let (_dir, file) = new_file(4096);
        file.append(&[1; 4096]).unwrap();
        assert!(matches!(file.append(b"x"), Err(WriteFailure::RolledBack(_))));
        assert_eq!(*file.bytes().unwrap().get(4095..4096).unwrap(), [1]);
    }

    #[test]
    fn preallocating_and_trimming_the_file_preserve_appended_bytes() {
        let (dir, file) = new_file(10_000);
        let len = || std::fs::metadata(dir.path().join("x.log")).unwrap().len();
        file.append(b"hello").unwrap();
        file.trim_preallocated_tail().unwrap();
        assert_eq!(len(), 5);
        file.preallocate().unwrap();
        if len() == 5 {
            return; // the file system does not support preallocation
        }
        assert_eq!((len(), file.published_len()), (10_000, 5));
        assert_eq!(file.append(b" world").unwrap(), 5);
        let bytes = file.bytes().unwrap();
        let slice = bytes.get(0..11).unwrap();
        file.trim_preallocated_tail().unwrap();
        assert_eq!((len(), &*slice), (11, &b"hello world"[..]));
        assert_eq!(file.append(b"!").unwrap(), 11);
    }

    /// Defends D15.
    #[test]
    fn preallocation_replaces_stale_bytes_after_the_end_with_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let path = dir.path().join("x.log");
        std::fs::write(&path, b"good and stale").unwrap();
        let file =
            AppendFile::new(&disk, path.clone(), None, synced(4, 100), &OpenFiles::new(1, 1), Arc::default()).unwrap();
        file.preallocate().unwrap();
        let content = std::fs::read(&path).unwrap();
        assert!(content.starts_with(b"good") && content[4..].iter().all(|byte| *byte == 0), "{content:?}");
    }

    #[test]
    fn small_appends_write_zeros_after_the_end_of_data() {
        let (dir, file) = new_file(4 << 20);
        let len = || std::fs::metadata(dir.path().join("x.log")).unwrap().len();
        let (mut lens, mut end) = (vec![], 0);
        for _ in 0..2000 {
            file.append(&[7; 1000]).unwrap();
            file.sync(SyncPoint::Commit).unwrap();
            end += 1000;
            assert!(
                end <= len()
                    && len() <= 2 * end + PAGE_BYTES
                    && len() <= end + ZERO_FILL_AHEAD_BYTES_MAX.get() + PAGE_BYTES
            );
            lens.push(len());
        }
        lens.dedup();
        assert!(lens.len() < 16, "the file length should rarely change: {lens:?}");
        let content = std::fs::read(dir.path().join("x.log")).unwrap();
        assert!(
            content[..end as usize].iter().all(|byte| *byte == 7) && content[end as usize..].iter().all(|b| *b == 0)
        );
        file.trim_preallocated_tail().unwrap();
        file.append(&vec![7; UNSYNCED_BYTES_MAX_FOR_ZERO_FILL.get() as usize + 1]).unwrap();
        assert_eq!(
            len(),
            end + u64::from(UNSYNCED_BYTES_MAX_FOR_ZERO_FILL.get()) + 1,
            "a large append should not write zeros ahead"
        );
    }

    #[test]
    fn no_zeros_are_written_ahead_after_a_large_sync() {
        let (dir, file) = new_file(4 << 20);
        let tail_len = || std::fs::metadata(dir.path().join("x.log")).unwrap().len() - u64::from(file.published_len());
        file.append(&vec![7; UNSYNCED_BYTES_MAX_FOR_ZERO_FILL.get() as usize + 1]).unwrap();
        for expects_zeros in [false, true] {
            file.sync(SyncPoint::Commit).unwrap();
            file.append(&[7; 1000]).unwrap();
            assert_eq!(tail_len() > 0, expects_zeros);
        }
    }

    #[test]
    fn many_files_work_with_a_small_descriptor_limit() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        let open_files = OpenFiles::new(3, 1);
        let files: Vec<_> = (0..20)
            .map(|number| {
                let path = dir.path().join(number.to_string());
                let file = disk.open(&path, OpenMode::Create).unwrap();
                AppendFile::new(&disk, path, Some(file), synced(0, 1000), &open_files, Arc::default()).unwrap()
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
