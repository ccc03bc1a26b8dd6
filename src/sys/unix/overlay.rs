//! Detection of overlayfs, where a map may not show later writes to its file.

use std::fs::File;

/// Returns whether a map of `file` shows data that another process appends later.
///
/// On overlayfs, which containers use, a file from the image is copied up when it is first opened for writing. Open
/// descriptors then read the copy, but a map keeps showing the original, and must not be accessed beyond the original's
/// end. The two cannot be distinguished, because the device and inode numbers stay the same.
pub(crate) fn map_follows_writes(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    {
        const OVERLAYFS: i64 = 0x794c_7630;
        #[allow(clippy::unnecessary_cast, reason = "the field type varies by platform")]
        let is_overlay = rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type as i64 == OVERLAYFS);
        !is_overlay
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = file;
        true
    }
}
