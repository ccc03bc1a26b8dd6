//! Recognition and exclusive locking of a data directory.

use std::io;
use std::path::Path;

use super::backup::reject_incomplete_backup;
use crate::entries::{LOCK, META_PROPERTIES, identifies_data_directory};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, IoContext, LockFailure, LockFiles, PinnedDirectory, SharedLock};

/// An open handle to a data directory, through which the directory can be locked. The handle keeps referring to the
/// same directory even if that directory is renamed or another one takes its path.
#[derive(Debug)]
pub(crate) struct DataDirectoryLock(Arc<PinnedDirectory>);

impl DataDirectoryLock {
    /// Opens the directory at `path`, and makes `disk` resolve paths inside it through this handle. Changes nothing on
    /// disk.
    pub(crate) fn open(path: &Path, disk: &dyn Disk) -> Result<Self> {
        // Lock `meta.properties` in addition to `.lock`. It is suitable because every data directory has it and it is
        // never replaced.
        let held = PinnedDirectory::open(path, LockFiles { lock: LOCK, marker: META_PROPERTIES });
        let held = Arc::new(held.context("open the data directory", path)?);
        disk.pin_directory(&held);
        Ok(DataDirectoryLock(held))
    }

    /// Locks the directory, and creates the lock file if it is missing. `map_error` converts an I/O error, given the
    /// operation and the path.
    pub(crate) fn lock(&self, map_error: impl FnOnce(&'static str, &Path, io::Error) -> Error) -> Result<()> {
        self.0.lock().map_err(|failure| self.lock_error(failure, map_error))
    }

    /// Keeps brokers out until the result is dropped. This needs no write access.
    pub(crate) fn lock_shared(&self) -> Result<SharedLock> {
        self.0.lock_shared().map_err(|failure| self.lock_error(failure, Error::io))
    }

    fn lock_error(
        &self,
        failure: LockFailure,
        map_error: impl FnOnce(&'static str, &Path, io::Error) -> Error,
    ) -> Error {
        let path = self.0.path();
        match failure {
            LockFailure::Held(pid) => Error::new(ErrorKind::DirectoryLocked { directory: path.to_owned(), pid }),
            LockFailure::Io(error) => map_error("lock the data directory", &path.join(LOCK), error),
        }
    }

    /// Also locks `meta.properties`. Call this if that file was created after the directory was locked.
    pub(crate) fn lock_meta_properties(&self) {
        self.0.lock_marker();
    }

    /// Releases the lock early. Dropping the handle also releases it.
    pub(crate) fn release(&self) {
        self.0.release();
    }
}

impl Drop for DataDirectoryLock {
    fn drop(&mut self) {
        self.release();
    }
}

/// Lists the data directory at `path`. Fails with `NotADataDirectory`, also if it is empty, or with an I/O error.
pub(crate) fn list_data_directory(disk: &dyn Disk, path: &Path) -> Result<Vec<DiskEntry>> {
    reject_incomplete_backup(disk, path)?;
    let entries = disk.list(path).context("list the data directory", path)?;
    if !entries.iter().any(|entry| identifies_data_directory(&entry.name)) {
        let found = entries.into_iter().next().map_or("nothing".to_owned(), |entry| entry.name);
        return Err(Error::new(ErrorKind::NotADataDirectory { directory: path.to_owned(), found }));
    }
    Ok(entries)
}
