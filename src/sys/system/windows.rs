//! Windows queries about file permissions, free space and resource limits.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::FileOwner;
use crate::sys::FileId;

/// Checks that a file is not marked read-only. Windows reports other permission problems only on access, and the
/// attribute has no meaning on a directory.
pub(crate) fn access(path: &Path, is_dir: bool) -> io::Result<()> {
    let is_refused = !is_dir && fs::metadata(path)?.permissions().readonly();
    if is_refused { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
}

/// Returns `None`, because the owner is not queried on Windows.
pub(crate) fn owner(_path: &Path) -> Option<FileOwner> {
    None
}

/// Returns `None`, because only the local socket needs this, and Windows has none.
pub(crate) fn file_id_at(_path: &Path) -> Option<FileId> {
    None
}

/// Does nothing: a directory inherits the ACL of its parent.
pub(crate) fn restrict_to_readers_of(_dir: &Path, _file: &Path) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because the owner is not queried on Windows.
pub(crate) fn give_to_owner_of(_path: &Path, _other: &Path) -> io::Result<()> {
    Ok(())
}

/// Returns whether `file` is a regular file, because the owner is not queried on Windows.
pub(crate) fn is_readable_by_owner_of(file: &File, _dir: &Path) -> io::Result<bool> {
    Ok(file.metadata()?.is_file())
}

/// Returns the file index, which distinguishes this file from one that later replaces it at the same path.
pub(crate) fn inode(file: &File) -> io::Result<u64> {
    Ok(winapi_util::file::information(file)?.file_index())
}

/// Returns `None`, because free space is not queried on Windows.
pub(crate) fn free_bytes(_file: &File) -> Option<u64> {
    None
}

/// Returns the process's limit on open handles. On Windows only memory limits them.
pub(crate) fn handles_allowed() -> usize {
    usize::MAX
}

/// Returns whether `error` means that the process or the system is out of file handles, which is not a disk fault.
pub(crate) fn is_out_of_handles(error: &io::Error) -> bool {
    const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
    const ERROR_NO_SYSTEM_RESOURCES: i32 = 1450;
    matches!(error.raw_os_error(), Some(ERROR_TOO_MANY_OPEN_FILES | ERROR_NO_SYSTEM_RESOURCES))
}
