//! Unix queries about file permissions, free space and resource limits.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::process::geteuid;

use super::FileOwner;
use crate::sys::FileId;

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

/// Returns the identity of the file or directory that `path` leads to.
pub(crate) fn file_id_at(path: &Path) -> Option<FileId> {
    fs::metadata(path).ok().map(|found| FileId { device: found.dev(), inode: found.ino() })
}

/// Removes all permissions on `dir` from its group and from others, unless they are sure to be able to read `file`. That depends
/// on every directory above `file` too. Nobody keeps a permission that the directory of `file` does not give.
pub(crate) fn restrict_to_readers_of(dir: &Path, file: &Path) -> io::Result<()> {
    let own = fs::metadata(dir)?;
    let allowed = || -> io::Result<u32> {
        let (mut group, mut others, mut of_parent) = (true, true, 0);
        for (distance, path) in file.canonicalize()?.ancestors().enumerate() {
            let (found, needed) = (fs::metadata(path)?, if distance == 0 { 0o4 } else { 0o1 });
            let admits_group = found.mode() & (needed << 3) != 0 && !has_acl(path);
            let admits_all = admits_group && found.mode() & needed != 0;
            group &= admits_all || admits_group && found.gid() == own.gid() && !has_acl(dir);
            others &= admits_all;
            of_parent = if distance == 1 { found.mode() } else { of_parent };
        }
        Ok(of_parent & (if group { 0o070 } else { 0 } | if others { 0o007 } else { 0 }))
    };
    let mode = own.mode() & (0o7700 | allowed().unwrap_or(0));
    if mode == own.mode() & 0o7777 { Ok(()) } else { fs::set_permissions(dir, fs::Permissions::from_mode(mode)) }
}

/// Returns whether a file has a POSIX ACL, in which case its mode does not say who may read it.
fn has_acl(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    return rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
    #[cfg(not(target_os = "linux"))]
    {
        let _ = path;
        false
    }
}

/// Makes the owner of `other` the owner of `path`.
pub(crate) fn give_to_owner_of(path: &Path, other: &Path) -> io::Result<()> {
    let user = fs::symlink_metadata(other)?.uid();
    if user == geteuid().as_raw() { Ok(()) } else { lchown(path, Some(user), None) }
}

/// Returns whether `file` is a regular file that the owner of `dir` may read. A link in `dir` could otherwise make root copy any
/// file for that user.
pub(crate) fn is_readable_by_owner_of(file: &File, dir: &Path) -> io::Result<bool> {
    let (file, dir) = (file.metadata()?, fs::symlink_metadata(dir)?);
    let read_bits = if file.gid() == dir.gid() { 0o044 } else { 0o004 };
    Ok(file.is_file() && ([file.uid(), 0].contains(&dir.uid()) || file.mode() & read_bits != 0))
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
