//! Construction of OS errors for tests, with the same meaning on every platform.

use std::io;

/// Equivalent error codes on Linux, macOS and Windows.
const LINUX_MACOS_WINDOWS_ERROR_CODES: [[i32; 3]; 9] = [
    [5, 5, 1117],    // EIO
    [11, 35, 10035], // EAGAIN
    [12, 12, 8],     // ENOMEM
    [13, 13, 5],     // EACCES
    [23, 23, 1450],  // ENFILE
    [24, 24, 4],     // EMFILE
    [28, 28, 112],   // ENOSPC
    [30, 30, 19],    // EROFS
    [122, 69, 1295], // EDQUOT
];

const EINTR: i32 = 4;

/// Returns this platform's error for a Linux errno. Only common disk errors are translated; other codes are used
/// unchanged.
pub(crate) fn error_from_errno(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(
        match LINUX_MACOS_WINDOWS_ERROR_CODES.into_iter().find(|[linux, ..]| *linux == errno) {
            Some([_, apple, _]) if cfg!(target_vendor = "apple") => apple,
            Some([.., windows]) if cfg!(windows) => windows,
            None if cfg!(windows) && errno == EINTR => return io::ErrorKind::Interrupted.into(),
            _ => errno,
        },
    )
}
