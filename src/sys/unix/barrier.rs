//! A barrier sync, which orders writes without waiting for the drive to flush its cache.

use std::fs::File;
use std::io;

/// Issues `F_BARRIERFSYNC`, so that the device persists earlier writes before later ones. Falls back to a full sync if
/// that is unsupported.
#[cfg(target_vendor = "apple")]
pub(crate) fn barrier_sync(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    // SAFETY: the descriptor is open while `file` is borrowed, and this command takes no argument.
    while unsafe { libc::fcntl(file.as_raw_fd(), libc::F_BARRIERFSYNC) } == -1 {
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => {} // retry: reporting a signal as a failed sync would stop the log
            Some(libc::ENOTSUP | libc::EINVAL | libc::ENOTTY) => return file.sync_data(),
            _ => return Err(error),
        }
    }
    Ok(())
}

/// Performs a full sync, because only Apple platforms have a separate barrier.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn barrier_sync(file: &File) -> io::Result<()> {
    file.sync_data()
}
