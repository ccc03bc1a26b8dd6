//! Access to a closed data directory for an offline tool.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::clock::{Clock, SystemClock};
use crate::entries::CLEAN_SHUTDOWN;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{DeviceCheck, LastShutdown, OnMissingFiles};
use crate::sync::Arc;
use crate::sys::{BorrowMark, CopyOnWriteDisk, Disk, DiskEntry, DiskSpaceReserve, RunningMarker, read_up_to};
use crate::topic::{DataDirectoryLock, JournalReplay, list_data_directory, replay_journals};

/// A data directory that no broker has open. A repair locks it, and an application that starts waits for that. A preview lets the
/// application start, and [fails](LockedDirectory::check_still_closed) instead.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    pub(super) path: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// The directory's entries, sorted by name.
    pub(super) entries: Vec<DiskEntry>,
    /// See [`may_have_lost_unsynced_writes`]. It describes the directory before any repair.
    pub(super) may_have_lost_unsynced_writes: bool,
    /// The same disk as `disk`, if changes are only previewed.
    preview: Option<Arc<CopyOnWriteDisk>>,
    /// When the directory's entries had last changed. Every open changes them.
    changed_at: Option<SystemTime>,
    /// `None` if an opening broker holds the lock.
    _lock: Option<DataDirectoryLock>,
    _mark: Option<BorrowMark>,
}

impl LockedDirectory {
    /// Locks the directory. With `is_preview`, this needs no write access, and all changes through `self.disk` stay in
    /// memory.
    ///
    /// # Errors
    ///
    /// `DirectoryLocked`, `NotADataDirectory`, or an I/O error.
    pub(super) fn lock(path: &Path, disk: Arc<dyn Disk>, is_preview: bool) -> Result<Self> {
        if path.as_os_str().is_empty() {
            return Err(Error::illegal_argument("the path of the data directory is empty"));
        }
        let directory_lock = DataDirectoryLock::open(path, &*disk)?;
        list_data_directory(&*disk, path)?;
        let mark = BorrowMark::set(path);
        let shared_lock = is_preview.then(|| directory_lock.lock_shared()).transpose()?;
        if !is_preview {
            directory_lock.lock(Error::io)?;
        }
        let entries = list_data_directory(&*disk, path)?;
        let changed_at = modification_time(path);
        drop(shared_lock); // before the mark, without which an application would not wait for it
        let preview = is_preview.then(|| Arc::new(CopyOnWriteDisk::new(Arc::clone(&disk))));
        Ok(LockedDirectory {
            path: path.to_owned(),
            may_have_lost_unsynced_writes: may_have_lost_unsynced_writes(&*disk, path, &entries),
            disk: preview.clone().map_or(disk, |preview| preview),
            entries,
            preview,
            changed_at,
            _lock: Some(directory_lock),
            _mark: (!is_preview).then_some(mark),
        })
    }

    /// Describes a directory that an opening broker has locked.
    pub(super) fn of_opening_broker(path: &Path, disk: Arc<dyn Disk>, exit: LastShutdown) -> Result<Self> {
        Ok(LockedDirectory {
            path: path.to_owned(),
            entries: list_data_directory(&*disk, path)?,
            disk,
            may_have_lost_unsynced_writes: !matches!(exit, LastShutdown::Close | LastShutdown::Kill),
            preview: None,
            changed_at: None,
            _lock: None,
            _mark: None,
        })
    }

    /// Fails with `DirectoryLocked` if a broker has opened the directory during a preview, whose findings then mean nothing.
    pub(super) fn check_still_closed(&self) -> Result<()> {
        if self.preview.is_none() || modification_time(&self.path) == self.changed_at {
            return Ok(());
        }
        Err(Error::new(ErrorKind::DirectoryLocked { directory: self.path.clone(), pid: None }))
    }

    /// Replays the journals as an open does. The result of a preview names the files as they are on the real disk.
    pub(super) fn replay_journals(&self, on_missing_files: OnMissingFiles) -> Result<JournalReplay> {
        let check = DeviceCheck { disk: &*self.disk, files_per_sync: 1, is_cache_intact: false };
        let mut replay = replay_journals(
            &self.disk,
            &self.path,
            check,
            &DiskSpaceReserve::default(),
            on_missing_files,
            SystemClock.now(),
        )?;
        if let Some(preview) = &self.preview {
            for damaged in &mut replay.damaged {
                damaged.file = preview.original_path(&damaged.file);
            }
        }
        Ok(replay)
    }

    /// Returns whether a directory takes the place of the clean-shutdown marker, which shows that a journal is needed.
    pub(super) fn has_journal_guard(&self) -> bool {
        self.entries.iter().any(|entry| entry.name == CLEAN_SHUTDOWN && entry.is_dir)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|metadata| metadata.modified()).ok()
}

/// Returns whether a data directory with these entries has the clean-shutdown marker.
pub(super) fn is_clean(entries: &[DiskEntry]) -> bool {
    entries.iter().any(|entry| entry.name == CLEAN_SHUTDOWN && !entry.is_dir)
}

/// Returns whether a power cut can explain missing data. It cannot after a clean close, or while the page cache still has
/// all writes of a running or killed process.
pub(super) fn may_have_lost_unsynced_writes(disk: &dyn Disk, path: &Path, entries: &[DiskEntry]) -> bool {
    !is_clean(entries) && !RunningMarker::is_page_cache_intact(disk, path)
}

/// Reads a file into memory, up to a limit of 2 GiB.
pub(super) fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(disk, path, i32::MAX as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::sys::RealDisk;

    #[test]
    fn preview_lets_an_application_start_and_notices_it() {
        let dir = tempfile::tempdir().unwrap();
        Broker::open(dir.path()).unwrap().close().unwrap();
        let _ = std::fs::File::open(dir.path()).and_then(|dir| dir.set_modified(std::time::UNIX_EPOCH)); // the clock is coarse
        let preview = LockedDirectory::lock(dir.path(), Arc::new(RealDisk::default()), true).unwrap();
        preview.check_still_closed().unwrap();
        Broker::open(dir.path()).unwrap().close().unwrap();
        assert!(matches!(preview.check_still_closed().unwrap_err().kind(), ErrorKind::DirectoryLocked { .. }));
    }
}
