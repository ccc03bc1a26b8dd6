//! `fcntl` record locks, which Apache Kafka uses on its data directory and which do not conflict with `flock`.

use std::fs::File;

use super::super::lock::LockFailure;

/// Locks the whole file with an open file description lock. A per-process `F_SETLK` lock would be released whenever any
/// code in the process closes the file. Succeeds without locking if the system does not support such locks or has none
/// available (`ENOLCK`).
#[cfg(target_os = "linux")]
pub(super) fn lock_records(file: &File, is_shared: bool) -> Result<(), LockFailure> {
    use std::io;

    match fcntl_lock(file, libc::F_OFD_SETLK, if is_shared { libc::F_RDLCK } else { libc::F_WRLCK }) {
        Ok(_) => Ok(()),
        Err(error) => match error.raw_os_error() {
            Some(libc::EAGAIN | libc::EACCES) => {
                let holder = fcntl_lock(file, libc::F_OFD_GETLK, libc::F_WRLCK).ok();
                Err(LockFailure::Held(holder.and_then(|lock| u32::try_from(lock.l_pid).ok()).filter(|pid| *pid > 0)))
            }
            Some(libc::EINVAL | libc::ENOSYS | libc::EOPNOTSUPP | libc::ENOLCK) => Ok(()),
            _ => Err(LockFailure::Io(io::Error::from(error.kind()))),
        },
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn lock_records(_file: &File, _is_shared: bool) -> Result<(), LockFailure> {
    Ok(())
}

/// Releases the record lock explicitly, even if a child that is being spawned holds a copy of the descriptor.
pub(super) fn unlock_records(_file: &File) {
    #[cfg(target_os = "linux")]
    let _ = fcntl_lock(_file, libc::F_OFD_SETLK, libc::F_UNLCK);
}

#[cfg(target_os = "linux")]
fn fcntl_lock(file: &File, command: libc::c_int, kind: libc::c_int) -> std::io::Result<libc::flock> {
    use std::os::fd::AsRawFd;

    // SAFETY: `flock` has only integer fields, so all zeros is a valid value. A start and length of zero select the
    // whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: the descriptor is open while `file` is borrowed, and both commands access only the one `flock` that is
    // passed.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &mut lock) } {
        -1 => Err(std::io::Error::last_os_error()),
        _ => Ok(lock),
    }
}
