//! A file that another process appends to.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::file_bytes::{FileBytes, PreadFile};
use crate::sync::Arc;
use crate::sys::disk::{Disk, DiskFile, OpenMode};
use crate::sys::file_system::map_follows_writes;
use crate::sys::sync::sync_point::SyncPoint;
use crate::types::{FilePos, ReadMode};

/// A read-only view of a file that another process appends to.
///
/// Bytes become readable only after this process has verified that they are completely written. The writing process
/// never changes such bytes: to shorten the file, it replaces the file with a new one. The file is memory-mapped only
/// on file systems where an existing map shows later appends.
#[derive(Debug)]
pub(crate) struct FollowedFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    bytes: Arc<FileBytes>,
    /// Whether a sync has failed, after which no further data can be assumed durable.
    sync_failed: bool,
}

impl FollowedFile {
    /// Opens the file at `path`, which may grow to `capacity` bytes. No bytes are readable until `publish_up_to` is
    /// called.
    pub(crate) fn open(disk: &dyn Disk, path: &Path, capacity: FilePos, mode: ReadMode) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let mode = if map_follows_writes(file.as_file()) { mode } else { ReadMode::Pread };
        let read = || PreadFile::Open(Arc::clone(&file));
        let bytes = Arc::new(FileBytes::new(mode, &*file, read, capacity, &Arc::default()));
        Ok(FollowedFile { path: path.to_owned(), file, bytes, sync_failed: false })
    }

    /// Returns the underlying file, for reading bytes that `publish_up_to` has not made readable yet.
    pub(crate) fn file(&self) -> &dyn DiskFile {
        &*self.file
    }

    /// Returns a reader for the bytes that `publish_up_to` has made readable.
    pub(crate) fn bytes(&self) -> &Arc<FileBytes> {
        &self.bytes
    }

    /// Makes the content durable. After a failure every later call fails too, unless the sync was only
    /// [denied](is_sync_denied).
    pub(crate) fn sync(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.sync_failed {
            return Err(io::Error::other("an earlier sync of the file failed"));
        }
        let mut synced = self.file.sync(SyncPoint::FollowedSegment);
        // Windows denies a sync on a handle without write access. Another program may have prevented that access when
        // the file was opened, so reopen the file and try again.
        if synced.as_ref().is_err_and(is_sync_denied)
            && let Ok(reopened) = disk.open(&self.path, OpenMode::Read)
            && reopened.inode()? == self.file.inode()?
        {
            self.file = reopened;
            synced = self.file.sync(SyncPoint::FollowedSegment);
        }
        synced.inspect_err(|error| self.sync_failed = !is_sync_denied(error))
    }

    /// Makes the bytes up to `end` readable. Fails if `end` exceeds the file's length or the capacity.
    pub(crate) fn publish_up_to(&self, end: FilePos) -> io::Result<()> {
        if self.file.len()? < u64::from(end) || self.bytes.capacity() < end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.bytes.publish_up_to(end);
        Ok(())
    }
}

/// Checks that the bytes of a synced file in `range` are on the device. A sync does not show that: if it has failed in the
/// writing process, the pages stay cached, and a sync through a handle that was opened later succeeds without writing them.
pub(crate) fn check_reached_device(file: &dyn DiskFile, range: Range<FilePos>) -> io::Result<()> {
    let reason = "the newest records have not reached the device; restart the process that writes them";
    if range.is_empty() {
        return Ok(());
    }
    match file.page_cache_matches_disk(range.start.into()..range.end.into()) {
        Ok(false) => Err(io::Error::other(reason)),
        Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether a sync was denied before it started, so that no data was lost. Windows denies syncs on a handle
/// without write access.
pub(crate) fn is_sync_denied(error: &io::Error) -> bool {
    cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied
}
