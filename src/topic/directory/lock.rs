//! Taking a data directory, and keeping others out of it.

use std::io;
use std::path::Path;

use super::file_names::{LOCK, META_PROPERTIES};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::sys::{Disk, HeldDirectory, LockFailure, LockFiles};

/// A data directory that is held, whatever its path leads to later, until this is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryHold(Arc<HeldDirectory>);

impl DirectoryHold {
    /// Has `disk` find in the directory at `path` what lies in it. Changes nothing there.
    pub(crate) fn open(path: &Path, disk: &dyn Disk) -> Result<Self> {
        // `meta.properties` is written once, and every data directory has it.
        let held = HeldDirectory::open(path, LockFiles { lock: LOCK, mark: META_PROPERTIES });
        let held = Arc::new(held.map_err(|error| Error::io("open the data directory", path, error))?);
        disk.hold(&held);
        Ok(DirectoryHold(held))
    }

    /// Takes the lock, which leaves the lock file behind in a directory that has none. `refused` is told what the system does
    /// not allow, and where.
    pub(crate) fn lock(&self, refused: impl FnOnce(&'static str, &Path, io::Error) -> Error) -> Result<()> {
        let path = self.0.path();
        self.0.lock().map_err(|failure| match failure {
            LockFailure::Held(pid) => Error::new(ErrorKind::DirectoryLocked { directory: path.to_owned(), pid }),
            LockFailure::Io(error) => refused("lock the data directory", &path.join(LOCK), error),
        })
    }

    /// To be called when `meta.properties` was written after the lock was taken.
    pub(crate) fn lock_mark(&self) {
        self.0.lock_mark();
    }

    /// Lets others have it, as dropping does.
    pub(crate) fn release(&self) {
        self.0.release();
    }
}

impl Drop for DirectoryHold {
    fn drop(&mut self) {
        self.release();
    }
}
