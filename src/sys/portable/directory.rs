//! The locked data directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::super::lock::{LockFailure, LockFiles};
use super::calls;
use crate::sync::Mutex;

/// A data directory that is protected from other writers by a lock file. On Windows it cannot be renamed or removed
/// while that file is open. On other platforms it is accessed by path.
#[derive(Debug)]
pub(crate) struct PinnedDirectory {
    path: PathBuf,
    files: LockFiles,
    /// The open lock file. `None` before locking and after release.
    lock: Mutex<Option<HeldLock>>,
}

impl PinnedDirectory {
    /// Opens the directory at `path` without locking it.
    pub(crate) fn open(path: &Path, files: LockFiles) -> io::Result<Self> {
        if !fs::metadata(path)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        Ok(PinnedDirectory { path: path.to_owned(), files, lock: Mutex::new(None) })
    }

    /// Returns the path at which the directory was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Locks the directory until [`release`](PinnedDirectory::release) is called. Fails immediately if it is already
    /// locked.
    pub(crate) fn lock(&self) -> Result<(), LockFailure> {
        *self.lock.lock() = Some(HeldLock(Some(calls::lock(&self.path.join(self.files.lock))?)));
        Ok(())
    }

    /// Keeps brokers out until the result is dropped, without write access. Fails immediately if one has the directory open.
    pub(crate) fn lock_shared(&self) -> Result<HeldLock, LockFailure> {
        let path = self.path.join(self.files.lock);
        let locked = match calls::lock_shared(&path) {
            Err(LockFailure::Io(error)) if error.kind() == io::ErrorKind::NotFound => calls::lock(&path),
            locked => locked,
        };
        match locked {
            Err(LockFailure::Io(_)) => Ok(HeldLock(None)), // a read-only directory without a lock file
            locked => locked.map(|file| HeldLock(Some(file))),
        }
    }

    /// Does nothing. The Unix implementation also locks `meta.properties` in case the lock file is deleted, but Windows
    /// does not allow a held lock file to be deleted.
    pub(crate) fn lock_marker(&self) {}

    /// Releases the directory lock.
    pub(crate) fn release(&self) {
        *self.lock.lock() = None;
    }
}

/// A broker's or a reader's lock on a data directory, which is released on drop.
#[derive(Debug)]
pub(crate) struct HeldLock(Option<File>);

impl Drop for HeldLock {
    fn drop(&mut self) {
        // Unlock explicitly: a child process that another thread is spawning holds a copy of the descriptor, so closing
        // it is not enough.
        let _ = self.0.as_ref().map(File::unlock);
    }
}

/// A guard around several operations in one subdirectory. This implementation has no checks that they could share.
#[derive(Debug)]
pub(crate) struct DirectoryScope;

impl DirectoryScope {
    pub(crate) fn enter() -> Self {
        DirectoryScope
    }
}
