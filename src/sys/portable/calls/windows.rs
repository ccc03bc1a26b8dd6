//! The calls of Windows.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use winapi_util::file::information;

use super::super::super::lock::{LockFailure, read_pid, write_pid};

const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_HANDLE_EOF: i32 = 38;

/// `ERROR_INVALID_FUNCTION`, `ERROR_ACCESS_DENIED`, `ERROR_NOT_SUPPORTED` and `ERROR_INVALID_PARAMETER`.
const NOT_FOR_DIRECTORIES: [i32; 4] = [1, 5, 50, 87];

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

/// What tells a file from others, and how many names it has.
pub(crate) fn identity(path: &Path, _metadata: &Metadata) -> io::Result<(u64, u64)> {
    // Without the right to read, which whoever has the file open can deny. One that is just being removed is refused for a moment.
    let open = || OpenOptions::new().access_mode(0).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    let found = information(try_again(MOMENT, open)?)?;
    Ok((found.file_index(), found.number_of_links()))
}

/// Opened for writing as well, where that is allowed: the system syncs no other handle.
pub(crate) fn open_to_read(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path).or_else(|_| File::open(path))
}

/// See [`Disk::rename`](super::super::super::Disk::rename). A directory takes the place of no other, not even of an empty one, and
/// stays where it is while a file in it is open.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return try_again(SECOND, || std::fs::rename(from, to));
    }
    if to.symlink_metadata().is_ok_and(|found| found.is_symlink()) {
        return Err(io::ErrorKind::CrossesDevices.into()); // it leads elsewhere
    }
    let _ = std::fs::remove_dir(to); // usually not there; one that is not empty stays
    match try_again(MOMENT, || std::fs::rename(from, to)) {
        Err(error) if is_in_use(&error) => Err(io::Error::new(io::ErrorKind::CrossesDevices, error)),
        renamed => renamed,
    }
}

/// Removes a file. Its name is gone at once, and its content with the last who has it open.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    try_again(SECOND, || std::fs::remove_file(path))
}

/// Removes a directory with all that is in it.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    try_again(SECOND, || std::fs::remove_dir_all(dir))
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

/// Milliseconds between two tries, for about a second.
const SECOND: &[u64] = &[1, 4, 16, 64, 256, 512];

/// The same for what has another way, and may be asked of many in a row.
const MOMENT: &[u64] = &[1, 4, 16, 64];

/// Programs that search files for viruses or words keep new ones open for a moment, in ways that forbid a change.
fn try_again<T>(pauses: &[u64], change: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for milliseconds in pauses {
        match change() {
            Err(error) if is_in_use(&error) => std::thread::sleep(Duration::from_millis(*milliseconds)),
            changed => return changed,
        }
    }
    change()
}

/// See [`DiskFile::reserve`](super::super::super::DiskFile::reserve): a new length has its room, and reads as zeros.
pub(crate) fn reserve(file: &File, len: u64) -> io::Result<bool> {
    if file.metadata()?.len() < len {
        file.set_len(len)?;
    }
    Ok(len > 0)
}

/// Has the system write the names of a directory down. The file system keeps a journal of them, in their order, which every sync of
/// a file brings up to date as well; so a system that takes no such order for a directory is no error.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = OpenOptions::new().read(true).write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir);
    match dir.and_then(|dir| dir.sync_all()) {
        Err(error) if error.raw_os_error().is_some_and(|code| NOT_FOR_DIRECTORIES.contains(&code)) => Ok(()),
        synced => synced,
    }
}

/// Opens the lock file so that nobody else can open it for writing, rename it or remove it. Apache Kafka opens it for writing.
pub(crate) fn lock(path: &Path) -> Result<File, LockFailure> {
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).share_mode(FILE_SHARE_READ).open(path);
    match file {
        Ok(mut file) => {
            let _ = write_pid(&mut file); // a courtesy to the next opener; a full disk must not keep the owner out
            Ok(file)
        }
        Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) => {
            Err(LockFailure::Held(File::open(path).ok().and_then(|mut file| read_pid(&mut file))))
        }
        Err(error) => Err(LockFailure::Io(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use super::*;
    use crate::sys::{FollowedFile, RealDisk, is_sync_refused};
    use crate::types::ReadMode;

    /// Makes a file, and keeps it open as a virus scanner does.
    fn scanned(path: &Path) -> File {
        fs::write(path, "content").unwrap();
        OpenOptions::new().read(true).share_mode(FILE_SHARE_READ).open(path).unwrap()
    }

    #[test]
    fn a_directory_is_removed_when_the_scanner_is_done() {
        let dir = tempfile::tempdir().unwrap();
        let scanner = scanned(&dir.path().join("x"));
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
    fn a_followed_file_is_synced_when_the_scanner_is_done() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (RealDisk::default(), dir.path().join("x"));
        let scanner = scanned(&path);
        let mut file = FollowedFile::open(&disk, &path, 100, ReadMode::Pread).unwrap();
        assert!(is_sync_refused(&file.sync(&disk).unwrap_err()));
        drop(scanner);
        file.sync(&disk).unwrap();
    }
}
