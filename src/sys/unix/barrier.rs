//! A sync that keeps writes in order and does not wait for the drive to empty its cache.

use std::fs::File;
use std::io;

/// Has the device keep what was written before apart from what comes later.
#[cfg(target_vendor = "apple")]
pub(crate) fn barrier_sync(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    // SAFETY: the handle is open as long as `file`, and the command takes no argument.
    while unsafe { libc::fcntl(file.as_raw_fd(), libc::F_BARRIERFSYNC) } == -1 {
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => {} // as a failed sync, a signal would stop the log
            Some(libc::ENOTSUP | libc::EINVAL | libc::ENOTTY) => return file.sync_data(),
            _ => return Err(error),
        }
    }
    Ok(())
}

/// Elsewhere a sync does both.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn barrier_sync(file: &File) -> io::Result<()> {
    file.sync_data()
}
