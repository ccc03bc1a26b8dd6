//! Unix queries about file permissions, free space and resource limits.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::process::geteuid;

use super::FileOwner;

/// Checks that the current user may read and write a file, or create and remove entries in a directory. Also fails if
/// the check itself is not possible.
pub(crate) fn access(path: &Path, is_dir: bool) -> io::Result<()> {
    let directory = if is_dir { Access::EXEC_OK } else { Access::empty() };
    Ok(accessat(CWD, path, Access::READ_OK | Access::WRITE_OK | directory, AtFlags::EACCESS)?)
}

/// Returns the owner of a file, or `None` if its metadata cannot be read.
pub(crate) fn owner(path: &Path) -> Option<FileOwner> {
    let (stat, user) = (fs::metadata(path).ok()?, geteuid().as_raw());
    if stat.uid() == user {
        return Some(FileOwner::CurrentUser { mode: stat.mode() & 0o7777 });
    }
    Some(FileOwner::Other { owner: user_name(stat.uid()), user: user_name(user) })
}

/// Returns the inode number, which distinguishes this file from one that later replaces it at the same path.
pub(crate) fn inode(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.ino())
}

/// Returns the bytes available to non-root users on the file's file system, or `None` if the query fails.
#[allow(clippy::unnecessary_cast, reason = "the field types vary by platform")]
pub(crate) fn free_bytes(file: &File) -> Option<u64> {
    let stat = rustix::fs::fstatvfs(file).ok()?;
    Some((stat.f_bavail as u64).saturating_mul(stat.f_frsize as u64))
}

/// Returns the process's limit on open file descriptors.
pub(crate) fn handles_allowed() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Returns whether `error` means that the process or the system is out of file descriptors, which is not a disk fault.
pub(crate) fn is_out_of_handles(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// Returns the user's name from `/etc/passwd`, or the numeric id if it is not listed.
fn user_name(id: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name_of = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == id.to_string()).then(|| name.to_owned())
    };
    users.lines().find_map(name_of).unwrap_or_else(|| id.to_string())
}
