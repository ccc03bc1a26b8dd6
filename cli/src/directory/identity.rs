//! Writing to the directory of an application that runs as another user.
//!
//! A file that the application cannot write keeps it from starting, and a command can be killed at any time. So each file must be
//! right from the moment of its creation: root acts as the application's user, and other users must share a group with it.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::Mode;
use rustix::process::{getegid, geteuid, umask};

use crate::failure::{Result, failed};

const SETGID: u32 = 0o2000;

/// The user of a directory's application, if that is neither root nor the user of this thread.
struct OtherUser {
    /// A file that the application has created, or else the directory.
    file: Metadata,
    directory: Metadata,
}

impl OtherUser {
    fn of(path: &Path) -> Option<Self> {
        let directory = path.metadata().ok()?;
        let file = path.join("meta.properties").symlink_metadata().unwrap_or_else(|_| directory.clone());
        (![0, geteuid().as_raw()].contains(&file.uid())).then_some(OtherUser { file, directory })
    }

    /// Returns the mask that gives new files the permissions of the existing ones.
    fn mask(&self) -> u32 {
        let allowed = self.file.mode() & 0o066;
        !(allowed | (allowed & 0o044) >> 2) & 0o077
    }

    /// Returns whether the application can write to the files that this user creates with [`mask`](Self::mask).
    fn can_use_files_of_this_user(&self, path: &Path) -> bool {
        let group = if self.directory.mode() & SETGID == 0 { getegid().as_raw() } else { self.directory.gid() };
        let writes_through_group = self.directory.uid() != self.file.uid() && self.directory.mode() & 0o002 == 0;
        let is_member = || writes_through_group && group == self.directory.gid() || is_in_group(self.file.uid(), group);
        self.mask() == 0
            || self.mask() & 0o070 == 0 && (has_default_acl(path) || group == self.file.gid() && is_member())
    }
}

/// A user without an account, as in a container, is taken to have only the group with its own number.
fn is_in_group(user: u32, group: u32) -> bool {
    match Command::new("id").args(["-G", &user.to_string()]).stdin(Stdio::null()).output() {
        Ok(found) if found.status.success() => {
            String::from_utf8_lossy(&found.stdout).split_whitespace().any(|number| number.parse() == Ok(group))
        }
        _ => user == group,
    }
}

#[cfg(target_os = "linux")]
fn has_default_acl(path: &Path) -> bool {
    rustix::fs::getxattr(path, "system.posix_acl_default", &mut [0_u8; 0][..]).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn has_default_acl(_: &Path) -> bool {
    false
}

fn set_umask(mask: u32) -> u32 {
    #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on some systems")]
    umask(Mode::from_bits_truncate(mask as _)).bits().into()
}

/// If this is root, makes the thread and those that it starts act as the user of the application in `path`.
pub(crate) fn leave_root(path: &Path) -> Result<()> {
    let Some(user) = OtherUser::of(path).filter(|_| geteuid().is_root()) else { return Ok(()) };
    set_umask(user.mask() | set_umask(0o077) & 0o007); // a backup stays as private as root's other files
    become_user(&user).or_else(|error| {
        failed(format!(
            "cannot act as user {}, whose application uses {}: {error}; run the command as that user",
            user.file.uid(),
            path.display()
        ))
    })
}

/// Like [`leave_root`], and fails for another user whose files the application could not write.
pub(crate) fn write_for_application(path: &Path) -> Result<()> {
    // A new directory is for the user who owns the place where it is created.
    let absolute = std::path::absolute(path)?;
    leave_root(absolute.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(path))?;
    let Some(user) = OtherUser::of(path) else {
        share_with_group(path);
        return Ok(());
    };
    if !user.can_use_files_of_this_user(path) {
        let (owner, path) = (user.file.uid(), path.display());
        return failed(format!(
            "the application of {path} is not running, and its user {owner} could not write to the files that this user would create; \
             start the application, or run the command as root or with `sudo -u '#{owner}'`"
        ));
    }
    set_umask(user.mask());
    Ok(())
}

/// A volume that belongs to root and to the application's group, as with `fsGroup` in Kubernetes, gets files that this group can write.
fn share_with_group(path: &Path) {
    let is_of_group = |found: &Metadata| found.uid() == 0 && found.gid() != 0 && found.mode() & 0o020 != 0;
    if let Some(directory) = path.metadata().ok().filter(is_of_group)
        && path.join("meta.properties").metadata().ok().is_none_or(|file| is_of_group(&file))
    {
        set_umask(set_umask(0o077) & 0o007);
        #[cfg(target_os = "linux")]
        if directory.mode() & SETGID == 0 {
            let group = rustix::process::Gid::from_raw(directory.gid());
            let _ = rustix::thread::set_thread_res_gid(group, group, group); // only root may
        }
        #[cfg(not(target_os = "linux"))]
        let _ = directory; // new files get the group of their directory anyway
    }
}

/// Linux has credentials per thread, so the others still read the command's input and write its backup as root.
#[cfg(target_os = "linux")]
fn become_user(user: &OtherUser) -> io::Result<()> {
    use rustix::process::{Gid, Uid};
    use rustix::thread::{self, CapabilitySet, CapabilitySets};

    let (uid, gid) = (Uid::from_raw(user.file.uid()), Gid::from_raw(user.file.gid()));
    // The path of a container's volume is closed to its user, and `serve` may need a private key and a low port.
    let kept =
        thread::capabilities(None)?.permitted & (CapabilitySet::DAC_READ_SEARCH | CapabilitySet::NET_BIND_SERVICE);
    let _ = thread::set_thread_groups(&[Gid::from_raw(user.directory.gid())]); // a user namespace can forbid it
    thread::set_keep_capabilities(true)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(thread::set_capabilities(
        None,
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
    )?)
}

/// Starts the whole command again. The callers have done nothing yet that must not be repeated.
#[cfg(not(target_os = "linux"))]
fn become_user(user: &OtherUser) -> io::Result<()> {
    use std::os::unix::process::CommandExt;

    Err(Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .uid(user.file.uid())
        .gid(user.file.gid())
        .exec())
}
