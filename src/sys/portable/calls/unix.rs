//! The Unix implementation of the portable file operations.

use std::fs::{File, Metadata, OpenOptions, TryLockError};
pub(crate) use std::fs::{remove_dir_all as remove_dir, remove_file, rename};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use super::super::super::lock::{LockFailure, read_pid, write_pid};

pub(crate) fn read_at(file: &File, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
    file.read_at(buffer, pos)
}

pub(crate) fn write_at(file: &File, bytes: &[u8], pos: u64) -> io::Result<usize> {
    file.write_at(bytes, pos)
}

/// Returns the file's inode number and its number of hard links.
pub(crate) fn identity(_path: &Path, metadata: &Metadata) -> io::Result<(u64, u64)> {
    Ok((metadata.ino(), metadata.nlink()))
}

pub(crate) fn open_to_read(path: &Path) -> io::Result<File> {
    File::open(path)
}

pub(crate) fn sync(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// See [`DiskFile::reserve`](super::super::super::DiskFile::reserve).
pub(crate) fn reserve(_file: &File, _len: u64) -> io::Result<bool> {
    Ok(false)
}

/// Syncs a directory, which makes changes to its entries durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Opens and locks the lock file. The lock is held while the returned file is open.
pub(crate) fn lock(path: &Path) -> Result<File, LockFailure> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
    let mut file = file.map_err(LockFailure::Io)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(LockFailure::Held(read_pid(&mut file))),
        Err(TryLockError::Error(error)) => return Err(LockFailure::Io(error)),
    }
    let _ = write_pid(&mut file); // best effort: a full disk must not prevent locking
    Ok(file)
}

/// Like [`lock`], but only reads an existing lock file, and admits other readers.
pub(crate) fn lock_shared(path: &Path) -> Result<File, LockFailure> {
    let mut file = File::open(path).map_err(LockFailure::Io)?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(LockFailure::Held(read_pid(&mut file))),
        Err(TryLockError::Error(error)) => Err(LockFailure::Io(error)),
    }
}
