//! File leases, which prove that nobody else has a file open.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use super::file_system_sync::is_local_file_system;

/// The `fcntl` command that selects the signal for a broken lease. The `libc` crate does not define it for every target.
const F_SETSIG: libc::c_int = 10;

/// Returns whether `file` has no name, and is its only open file description. A memory map in any process counts as one.
///
/// The result stays true until `file` is closed. An `open` that found the name before it was removed waits for that.
pub(super) fn try_become_last_user(file: &File) -> bool {
    // SAFETY: the descriptor is open while `file` is borrowed, and both commands take only an integer.
    let succeeds = |command, argument: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0;
    // On overlayfs and network file systems, a lease does not see every user.
    is_local_file_system(file)
        && file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        && succeeds(F_SETSIG, libc::SIGURG) // a waiting `open` would otherwise send SIGIO, which ends the process
        && succeeds(libc::F_SETLEASE, libc::F_WRLCK)
}
