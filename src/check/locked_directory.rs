//! Exclusive access to a closed data directory for an offline tool.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, OpenMode};
use crate::topic::{CLEAN_SHUTDOWN, DataDirectoryLock, identifies_data_directory};

/// A data directory that is locked for the lifetime of this value, so that no broker can open it.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    pub(super) path: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// The directory's entries, sorted by name.
    pub(super) entries: Vec<DiskEntry>,
    _lock: DataDirectoryLock,
}

impl LockedDirectory {
    /// Locks the directory. This creates the lock file if it is missing, and changes nothing else.
    ///
    /// # Errors
    ///
    /// `DirectoryLocked`, `NotADataDirectory`, or an I/O error.
    pub(super) fn lock(path: &Path, disk: Arc<dyn Disk>) -> Result<Self> {
        if path.as_os_str().is_empty() {
            return Err(Error::illegal_argument("the path of the data directory is empty"));
        }
        let directory_lock = DataDirectoryLock::open(path, &*disk)?;
        let list = || disk.list(path).map_err(|error| Error::io("list the data directory", path, error));
        let before = list()?;
        if !before.iter().any(|entry| identifies_data_directory(&entry.name)) {
            let found = before.into_iter().next().map_or("nothing".to_owned(), |entry| entry.name);
            return Err(Error::new(ErrorKind::NotADataDirectory { directory: path.to_owned(), found }));
        }
        directory_lock.lock(Error::io)?;
        let entries = list()?;
        Ok(LockedDirectory { path: path.to_owned(), disk, entries, _lock: directory_lock })
    }

    /// Returns whether the directory has the clean-shutdown marker.
    pub(super) fn is_clean(&self) -> bool {
        self.contains(CLEAN_SHUTDOWN) && !self.has_journal_guard()
    }

    /// Returns whether a directory takes the place of the clean-shutdown marker, which shows that a journal is needed.
    pub(super) fn has_journal_guard(&self) -> bool {
        self.entries.iter().any(|entry| entry.name == CLEAN_SHUTDOWN && entry.is_dir)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }
}

/// Reads a file into memory, up to a limit of 2 GiB.
pub(super) fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = usize::try_from(file.len()?.min(i32::MAX as u64)).unwrap_or(usize::MAX);
    let mut content = vec![0; len];
    let read = file.read_at(&mut content, 0)?;
    content.truncate(read);
    Ok(content)
}
