//! The two checks that admit only the writers of a data directory to its socket: the file's mode, and the peer's credentials.
//!
//! Writers are root, the user of this process, the directory's owner, and its group if that has write permission. A
//! directory that everyone may write does not admit everyone, because the files in it may still be private.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use rustix::fs::{AtFlags, Gid, Mode, Uid, chmodat, chownat, statat};

use crate::sys::socket_access::PeerRights;

const GROUP_WRITE_AND_SEARCH: u32 = 0o030;

/// Gives the socket `name` the owner and the group of its directory where that is possible, and a mode for the writers.
pub(super) fn restrict_to_writers(directory: &File, name: &str) -> io::Result<()> {
    let (metadata, socket) = (directory.metadata()?, statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?);
    let change =
        |user, group| may_call_chown() && chownat(directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW).is_ok();
    if socket.st_uid == 0 && metadata.uid() != 0 {
        change(Some(Uid::from_raw(metadata.uid())), None);
    }
    let admits_group = is_group_writable(directory, metadata.mode())
        && (socket.st_gid == metadata.gid() || change(None, Some(Gid::from_raw(metadata.gid()))));
    // After a failure, the mode stays that of the umask, and the check of the credentials still applies.
    let _ = set_mode(directory, name, Mode::from_raw_mode(if admits_group { 0o660 } else { 0o600 }));
    Ok(())
}

/// A seccomp filter, such as systemd's `~@privileged`, can kill the process that calls `chown`.
fn may_call_chown() -> bool {
    let is_unfiltered =
        |status: String| !status.lines().any(|line| line.starts_with("Seccomp:") && !line.ends_with('0'));
    !cfg!(target_os = "linux") || std::fs::read_to_string("/proc/thread-self/status").is_ok_and(is_unfiltered)
}

/// Sets the mode of a socket without following a link, because another writer of the directory could have replaced it.
#[cfg(target_os = "linux")]
fn set_mode(directory: &File, name: &str, mode: Mode) -> io::Result<()> {
    use std::os::unix::fs::FileTypeExt;

    use rustix::fs::{OFlags, openat};

    let socket = File::from(openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok(chmodat(directory, format!("/proc/self/fd/{}", socket.as_raw_fd()), mode, AtFlags::empty())?)
}

#[cfg(not(target_os = "linux"))]
fn set_mode(directory: &File, name: &str, mode: Mode) -> io::Result<()> {
    Ok(chmodat(directory, name, mode, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn is_group_writable(directory: &File, mode: u32) -> bool {
    mode & GROUP_WRITE_AND_SEARCH == GROUP_WRITE_AND_SEARCH && !has_access_control_list(directory)
}

/// With a POSIX ACL, the group bits of the mode are the list's mask, and say nothing about the group.
#[cfg(target_os = "linux")]
fn has_access_control_list(directory: &File) -> bool {
    rustix::fs::fgetxattr(directory, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn has_access_control_list(_directory: &File) -> bool {
    false
}

/// Decides what the user at the other end of `socket` may do, from the directory's current owner and mode.
pub(super) fn peer_rights(socket: &UnixStream, directory: &File) -> io::Result<PeerRights> {
    let ((user, groups), metadata) = (peer_user_and_groups(socket)?, directory.metadata()?);
    Ok(if user == 0 || user == rustix::process::geteuid().as_raw() {
        PeerRights::SameUser
    } else if user == metadata.uid()
        || is_group_writable(directory, metadata.mode()) && groups.contains(&metadata.gid())
    {
        PeerRights::DirectoryWriter
    } else {
        PeerRights::None { user }
    })
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn peer_user_and_groups(socket: &UnixStream) -> io::Result<(u32, Vec<u32>)> {
    /// The number of supplementary groups that are read. For a user with more, only the primary group counts.
    const GROUPS_MAX: usize = 4096;

    let peer = rustix::net::sockopt::socket_peercred(socket)?;
    let mut groups: Vec<libc::gid_t> = vec![0; GROUPS_MAX];
    let (descriptor, mut len) = (socket.as_raw_fd(), size_of_val(&*groups) as libc::socklen_t);
    // SAFETY: `groups` has room for `len` bytes, and the kernel writes no more than that.
    let status = unsafe {
        libc::getsockopt(descriptor, libc::SOL_SOCKET, libc::SO_PEERGROUPS, groups.as_mut_ptr().cast(), &mut len)
    };
    groups.truncate(if status == 0 { len as usize / size_of::<libc::gid_t>() } else { 0 });
    groups.push(peer.gid.as_raw());
    Ok((peer.uid.as_raw(), groups))
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn peer_user_and_groups(socket: &UnixStream) -> io::Result<(u32, Vec<u32>)> {
    let (mut user, mut group) = (0, 0);
    // SAFETY: the descriptor is open, and both pointers are valid for the one integer that the call writes to each.
    match unsafe { libc::getpeereid(socket.as_raw_fd(), &mut user, &mut group) } {
        0 => Ok((user, vec![group])),
        _ => Err(io::Error::last_os_error()),
    }
}
