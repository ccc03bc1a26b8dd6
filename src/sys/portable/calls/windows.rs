//! The Windows implementation of the portable file operations.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use winapi_util::file::information;

use super::super::super::lock::{LockFailure, read_pid, write_pid};

const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_HANDLE_EOF: i32 = 38;

/// The errors that mean that a directory cannot be synced: `ERROR_INVALID_FUNCTION`, `ERROR_ACCESS_DENIED`,
/// `ERROR_NOT_SUPPORTED` and `ERROR_INVALID_PARAMETER`.
const DIR_SYNC_UNSUPPORTED: [i32; 4] = [1, 5, 50, 87];

const FILE_SHARE_READ: u32 = 1;
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

pub(crate) fn read_at(file: &File, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
    match file.seek_read(buffer, pos) {
        Err(error) if error.raw_os_error() == Some(ERROR_HANDLE_EOF) => Ok(0),
        read => read,
    }
}

pub(crate) fn write_at(file: &File, bytes: &[u8], pos: u64) -> io::Result<usize> {
    file.seek_write(bytes, pos)
}

/// Returns the file's index, which corresponds to an inode number, and its number of hard links.
pub(crate) fn identity(path: &Path, _metadata: &Metadata) -> io::Result<(u64, u64)> {
    // Request no read access, because another process that has the file open can deny it. Retry, because opening a file
    // that is being deleted fails briefly.
    let open = || OpenOptions::new().access_mode(0).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    let found = information(retry_while_in_use(SHORT_RETRY_DELAYS, open)?)?;
    Ok((found.file_index(), found.number_of_links()))
}

/// Opens a file for reading, and also for writing if permitted, because Windows only syncs handles with write access.
pub(crate) fn open_to_read(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path).or_else(|_| File::open(path))
}

/// See [`Disk::rename`](crate::sys::Disk::rename). Windows cannot rename a directory over another one, even an empty
/// one, or while a file in it is open.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return retry_while_in_use(LONG_RETRY_DELAYS, || std::fs::rename(from, to));
    }
    if to.symlink_metadata().is_ok_and(|found| found.is_symlink()) {
        return Err(io::ErrorKind::CrossesDevices.into()); // the link points to another location
    }
    let _ = std::fs::remove_dir(to); // usually absent; a non-empty directory is not removed
    match retry_while_in_use(SHORT_RETRY_DELAYS, || std::fs::rename(from, to)) {
        Err(error) if is_in_use(&error) => Err(io::Error::new(io::ErrorKind::CrossesDevices, error)),
        renamed => renamed,
    }
}

/// Removes a file. The name disappears immediately, and the content when the last handle is closed.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    retry_while_in_use(LONG_RETRY_DELAYS, || std::fs::remove_file(path))
}

/// Removes a directory recursively.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    retry_while_in_use(LONG_RETRY_DELAYS, || std::fs::remove_dir_all(dir))
}

/// Makes the content of a file durable.
pub(crate) fn sync(file: &File) -> io::Result<()> {
    const NEEDS_WRITE_ACCESS: &str = "Windows syncs a file only with write access: grant it to this user, or try again when no \
                                      other program blocks the file";
    file.sync_data().map_err(|error| match error.kind() {
        kind @ io::ErrorKind::PermissionDenied => io::Error::new(kind, NEEDS_WRITE_ACCESS),
        _ => error,
    })
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied || error.raw_os_error() == Some(ERROR_SHARING_VIOLATION)
}

/// Delays between retries in milliseconds, about one second in total.
const LONG_RETRY_DELAYS: &[u64] = &[1, 4, 16, 64, 256, 512];

/// Shorter retry delays in milliseconds, for operations that have a fallback or may run on many files in a row.
const SHORT_RETRY_DELAYS: &[u64] = &[1, 4, 16, 64];

/// Retries `change` while the file is in use. Virus scanners and search indexers briefly open new files in a mode that
/// forbids changes.
fn retry_while_in_use<T>(delays_ms: &[u64], change: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for milliseconds in delays_ms {
        match change() {
            Err(error) if is_in_use(&error) => std::thread::sleep(Duration::from_millis(*milliseconds)),
            changed => return changed,
        }
    }
    change()
}

/// See [`DiskFile::reserve`](crate::sys::DiskFile::reserve). On Windows, extending a file allocates the space, which
/// reads as zeros.
pub(crate) fn reserve(file: &File, len: u64) -> io::Result<bool> {
    if file.metadata()?.len() < len {
        file.set_len(len)?;
    }
    Ok(len > 0)
}

/// Syncs a directory's entries. Succeeds even if the system cannot sync directories, because the file system journals
/// directory changes in order and every file sync also flushes that journal.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = OpenOptions::new().read(true).write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir);
    match dir.and_then(|dir| dir.sync_all()) {
        Err(error) if error.raw_os_error().is_some_and(|code| DIR_SYNC_UNSUPPORTED.contains(&code)) => Ok(()),
        synced => synced,
    }
}

/// Opens the lock file so that no other process can open it for writing, rename it or remove it. This also excludes
/// Apache Kafka, which opens it for writing.
pub(crate) fn lock(path: &Path) -> Result<File, LockFailure> {
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).share_mode(FILE_SHARE_READ).open(path);
    let mut file = file.map_err(|error| lock_failure(path, error))?;
    let _ = write_pid(&mut file); // best effort: a full disk must not prevent locking
    Ok(file)
}

/// Like [`lock`], but only reads an existing lock file, and admits other readers.
pub(crate) fn lock_shared(path: &Path) -> Result<File, LockFailure> {
    OpenOptions::new().read(true).share_mode(FILE_SHARE_READ).open(path).map_err(|error| lock_failure(path, error))
}

fn lock_failure(path: &Path, error: io::Error) -> LockFailure {
    if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) {
        LockFailure::Held(File::open(path).ok().and_then(|mut file| read_pid(&mut file)))
    } else {
        LockFailure::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use super::*;
    use crate::sys::{FollowedFile, RealDisk, is_sync_denied};
    use crate::types::ReadMode;

    /// Creates a file and holds it open the way a virus scanner does.
    fn open_like_virus_scanner(path: &Path) -> File {
        fs::write(path, "content").unwrap();
        OpenOptions::new().read(true).share_mode(FILE_SHARE_READ).open(path).unwrap()
    }

    #[test]
    fn remove_dir_retries_until_virus_scanner_closes_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let scanner = open_like_virus_scanner(&dir.path().join("x"));
        fs::remove_dir_all(dir.path()).unwrap_err();
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(10));
                drop(scanner);
            });
            remove_dir(dir.path()).unwrap();
        });
    }

    #[test]
    fn reader_can_sync_file_after_virus_scanner_closes_it() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (RealDisk::default(), dir.path().join("x"));
        let scanner = open_like_virus_scanner(&path);
        let mut file = FollowedFile::open(&disk, &path, 100, ReadMode::Pread).unwrap();
        assert!(is_sync_denied(&file.sync(&disk).unwrap_err()));
        drop(scanner);
        file.sync(&disk).unwrap();
    }
}
