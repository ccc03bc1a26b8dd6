//! The two checks that admit only the writers of a data directory to its socket: the file's mode, and the peer's credentials.
//!
//! Writers are root, the user of this process, the directory's owner, its group if that has write permission, and
//! the application's user while a command stands in for it. A directory that everyone may write does not admit everyone, because the files in it may still be private.
//!
//! Inside a user namespace, all users without an id there look alike, including the host's root. Only the mode tells them apart.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use rustix::fs::{AtFlags, Gid, Mode, Stat, Uid, chmodat, chownat, statat};

use crate::collections::SortedSet;
use crate::sys::socket_access::PeerRights;

const GROUP_WRITE_AND_SEARCH: u32 = 0o030;
const SETGID: u32 = 0o2000;

/// Whom the file of a socket admits.
#[derive(Debug)]
pub(super) struct SocketAccess {
    /// The file as it was after the restriction.
    file: Stat,
    /// Whether its mode admits only writers, and if so, whether the directory's group is among them.
    admits_group: Option<bool>,
    /// The id that stands for all users outside this process's user namespace, if it has its own.
    overflow_user: Option<u32>,
}

impl SocketAccess {
    /// Admits the writers of `directory` to its socket `name`: by its owner and group if these can be changed, or else by an ACL.
    pub(super) fn restrict_to_writers(directory: &File, name: &str) -> io::Result<Self> {
        let (metadata, socket) = (directory.metadata()?, statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?);
        let change =
            |user, group| may_call_chown() && chownat(directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW).is_ok();
        let overflow_user = overflow_user();
        let admits_owner = [0, socket.st_uid].contains(&metadata.uid())
            || overflow_user == Some(metadata.uid()) // it cannot be named
            || socket.st_uid == 0 && change(Some(Uid::from_raw(metadata.uid())), None);
        // Inside a user namespace, all groups without an id there look alike. Only an inherited one is known to be the directory's.
        let is_group_known = overflow_user.is_none() || metadata.gid() != overflow_id("gid");
        let has_inherited_group = metadata.mode() & SETGID != 0 && socket.st_gid == metadata.gid();
        let is_group_writer = is_group_writable(directory, metadata.mode()) && (is_group_known || has_inherited_group);
        let has_group =
            is_group_writer && (socket.st_gid == metadata.gid() || change(None, Some(Gid::from_raw(metadata.gid()))));
        // After a failure, the mode stays that of the umask, and the check of the credentials still applies.
        let set = |mode| set_mode(directory, name, Mode::from_raw_mode(mode)).is_ok();
        let mut admits_group = set(if has_group { 0o660 } else { 0o600 }).then_some(has_group);
        let application =
            application_user(directory, metadata.mode()).filter(|user| ![0, socket.st_uid].contains(user));
        let users = (!admits_owner)
            .then(|| metadata.uid())
            .into_iter()
            .chain(application.filter(|user| overflow_user != Some(*user)));
        let (users, group) = (SortedSet::from_iter(users), (is_group_writer && !has_group).then(|| metadata.gid()));
        if !users.is_empty() || group.is_some() {
            if set_access_control_list(directory, name, has_group, &users, group).is_ok() {
                admits_group = Some(is_group_writer);
            } else if overflow_user.is_none() && set(0o666) {
                admits_group = None;
            }
        }
        Ok(SocketAccess { file: statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?, admits_group, overflow_user })
    }

    fn current_file(&self, directory: &File, name: &str) -> Option<Stat> {
        let found = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        found.filter(|found| (found.st_dev, found.st_ino) == (self.file.st_dev, self.file.st_ino))
    }

    pub(super) fn is_file_in_place(&self, directory: &File, name: &str) -> bool {
        self.current_file(directory, name).is_some()
    }

    /// Decides what the user at the other end of `socket` may do, from the directory's current owner and mode.
    pub(super) fn peer_rights(&self, socket: &UnixStream, directory: &File, name: &str) -> io::Result<PeerRights> {
        let ((user, groups), metadata) = (peer_user_and_groups(socket)?, directory.metadata()?);
        let is_group_writer = is_group_writable(directory, metadata.mode());
        // Any group from outside the user namespace would match one that has no id in it.
        let is_group_known = self.overflow_user.is_none() || metadata.gid() != overflow_id("gid");
        let is_member = groups.contains(&metadata.gid()) && (is_group_known || self.admits_group == Some(true));
        Ok(if self.overflow_user == Some(user) {
            let is_unchanged = |found: Stat| (found.st_mode, found.st_gid) == (self.file.st_mode, self.file.st_gid);
            match self.admits_group.filter(|_| self.current_file(directory, name).is_some_and(is_unchanged)) {
                Some(false) => PeerRights::SameUser, // only a privileged user has passed the mode
                Some(true) if is_group_writer => PeerRights::DirectoryWriter,
                _ => PeerRights::None { user },
            }
        } else if user == 0 || user == rustix::process::geteuid().as_raw() {
            PeerRights::SameUser
        } else if user == metadata.uid()
            || Some(user) == application_user(directory, metadata.mode())
            || is_group_writer && is_member
        {
            PeerRights::DirectoryWriter
        } else {
            PeerRights::None { user }
        })
    }
}

/// Returns the user who has created the data directory, if the directory lets others than its owner write.
fn application_user(directory: &File, mode: u32) -> Option<u32> {
    statat(directory, "meta.properties", AtFlags::SYMLINK_NOFOLLOW)
        .ok()
        .filter(|_| mode & 0o022 != 0)
        .map(|file| file.st_uid)
}

fn overflow_user() -> Option<u32> {
    let map = std::fs::read_to_string("/proc/self/uid_map").ok()?;
    map.split_whitespace().ne(["0", "0", "4294967295"]).then(|| overflow_id("uid"))
}

fn overflow_id(kind: &str) -> u32 {
    const DEFAULT: u32 = 65534;
    let configured = std::fs::read_to_string(format!("/proc/sys/kernel/overflow{kind}"));
    configured.ok().and_then(|id| id.trim().parse().ok()).unwrap_or(DEFAULT)
}

/// A seccomp filter, such as systemd's `~@privileged`, can kill the process that calls `chown`.
fn may_call_chown() -> bool {
    let is_unfiltered =
        |status: String| !status.lines().any(|line| line.starts_with("Seccomp:") && !line.ends_with('0'));
    !cfg!(target_os = "linux") || std::fs::read_to_string("/proc/thread-self/status").is_ok_and(is_unfiltered)
}

/// Passes a path of the socket that follows no link to `change`, because another writer of the directory could have replaced it.
#[cfg(target_os = "linux")]
fn change_socket(
    directory: &File,
    name: &str,
    change: impl FnOnce(String) -> rustix::io::Result<()>,
) -> io::Result<()> {
    use std::os::unix::fs::FileTypeExt;

    use rustix::fs::{OFlags, openat};

    let socket = File::from(openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok(change(format!("/proc/self/fd/{}", socket.as_raw_fd()))?)
}

#[cfg(target_os = "linux")]
fn set_mode(directory: &File, name: &str, mode: Mode) -> io::Result<()> {
    change_socket(directory, name, |path| chmodat(directory, path, mode, AtFlags::empty()))
}

/// Lets the socket's owner connect, its group if `has_group` is set, and further `users` and a `group`.
#[cfg(target_os = "linux")]
fn set_access_control_list(
    directory: &File,
    name: &str,
    has_group: bool,
    users: &SortedSet<u32>,
    group: Option<u32>,
) -> io::Result<()> {
    const VERSION: u32 = 2;
    const READ_WRITE: u16 = 6;
    // The owner, the named users, the group, a named group, the mask, and the others.
    let named = users.iter().map(|user| (2, true, Some(*user)));
    let rest = [(4, has_group, Some(0)), (8, true, group), (16, true, Some(0)), (32, false, Some(0))];
    let entries = [(1_u16, true, Some(0))].into_iter().chain(named).chain(rest);
    let mut list = VERSION.to_le_bytes().to_vec();
    for (tag, is_admitted, id) in entries {
        let Some(id) = id else { continue };
        list.extend([tag, if is_admitted { READ_WRITE } else { 0 }].map(u16::to_le_bytes).as_flattened());
        list.extend(id.to_le_bytes());
    }
    let flags = rustix::fs::XattrFlags::empty();
    change_socket(directory, name, |path| rustix::fs::setxattr(path, "system.posix_acl_access", &list, flags))
}

#[cfg(not(target_os = "linux"))]
fn set_access_control_list(_: &File, _: &str, _: bool, _: &SortedSet<u32>, _: Option<u32>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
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

#[cfg(any(target_os = "linux", target_os = "android"))]
fn peer_user_and_groups(socket: &UnixStream) -> io::Result<(u32, Vec<u32>)> {
    /// The number of supplementary groups that are read. For a user with more, only the primary group counts.
    const GROUPS_MAX: usize = 4096;

    // The process id is 0 for a peer outside this PID namespace, which rustix's type cannot hold.
    let mut peer = libc::ucred { pid: 0, uid: u32::MAX, gid: u32::MAX };
    let (descriptor, mut len) = (socket.as_raw_fd(), size_of_val(&peer) as libc::socklen_t);
    // SAFETY: `peer` has room for `len` bytes, and the kernel writes no more than that.
    if unsafe { libc::getsockopt(descriptor, libc::SOL_SOCKET, libc::SO_PEERCRED, (&raw mut peer).cast(), &mut len) }
        != 0
    {
        return Err(io::Error::last_os_error());
    }
    let mut groups: Vec<libc::gid_t> = vec![0; GROUPS_MAX];
    let mut len = size_of_val(&*groups) as libc::socklen_t;
    // SAFETY: `groups` has room for `len` bytes, and the kernel writes no more than that.
    let status = unsafe {
        libc::getsockopt(descriptor, libc::SOL_SOCKET, libc::SO_PEERGROUPS, groups.as_mut_ptr().cast(), &mut len)
    };
    groups.truncate(if status == 0 { len as usize / size_of::<libc::gid_t>() } else { 0 });
    groups.push(peer.gid);
    Ok((peer.uid, groups))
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
