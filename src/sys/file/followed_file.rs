//! A file that another process appends to.

use std::io;
use std::path::{Path, PathBuf};

use crate::sys::disk::{Disk, DiskFile, OpenMode};
use super::file_bytes::{FileBytes, ReadFile};
use crate::sys::file_system::map_follows_writes;
use crate::sys::sync::sync_point::SyncPoint;
use crate::sync::Arc;
use crate::types::{FilePos, ReadMode};

/// A file that another process appends to, for reading with room to grow.
///
/// What may be read is what this process has found whole: the owner never changes it in place, and replaces the file by
/// another one where it has to be shortened. It is mapped only where a map shows what is appended later.
#[derive(Debug)]
pub(crate) struct FollowedFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    bytes: Arc<FileBytes>,
    /// Whether a sync has failed: nothing more is known to be durable.
    sync_failed: bool,
}

impl FollowedFile {
    /// Opens the file at `path` with room for `capacity` bytes. Nothing of it can be read yet.
    pub(crate) fn open(disk: &dyn Disk, path: &Path, capacity: FilePos, mode: ReadMode) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let mode = if map_follows_writes(file.as_file()) { mode } else { ReadMode::Pread };
        let read = || ReadFile::Open(Arc::clone(&file));
        let bytes = Arc::new(FileBytes::new(mode, &*file, read, (capacity, &Arc::default())));
        Ok(FollowedFile { path: path.to_owned(), file, bytes, sync_failed: false })
    }

    /// The file, for reading what is not published yet.
    pub(crate) fn file(&self) -> &dyn DiskFile {
        &*self.file
    }

    /// What has been published.
    pub(crate) fn bytes(&self) -> &Arc<FileBytes> {
        &self.bytes
    }

    /// Makes the content durable. After a failure every later call fails, too, unless the sync was only
    /// [refused](is_sync_refused).
    pub(crate) fn sync(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.sync_failed {
            return Err(io::Error::other("an earlier sync of the file failed"));
        }
        let mut synced = self.file.sync(SyncPoint::FollowedSegment);
        // Another program may have blocked write access when the file was opened.
        if synced.as_ref().is_err_and(is_sync_refused)
            && let Ok(again) = disk.open(&self.path, OpenMode::Read)
            && again.inode()? == self.file.inode()?
        {
            self.file = again;
            synced = self.file.sync(SyncPoint::FollowedSegment);
        }
        synced.inspect_err(|error| self.sync_failed = !is_sync_refused(error))
    }

    /// Makes bytes up to `end` readable, if the file has them.
    pub(crate) fn publish(&self, end: FilePos) -> io::Result<()> {
        if self.file.len()? < u64::from(end) || self.bytes.capacity() < end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.bytes.publish(end);
        Ok(())
    }
}

/// Whether a sync did not even begin, so that nothing is lost: Windows refuses it for a handle without write access.
pub(crate) fn is_sync_refused(error: &io::Error) -> bool {
    cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied
}
