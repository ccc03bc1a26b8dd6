//! Detection of overlayfs, where a map may not show later writes to its file.

use std::fs::File;

use super::file_system_type::{OVERLAYFS, file_system_type};

/// Returns whether a map of `file` shows data that another process appends later.
///
/// On overlayfs, which containers use, a file from the image is copied up when it is first opened for writing. Open
/// descriptors then read the copy, but a map keeps showing the original, and must not be accessed beyond the original's
/// end. The two cannot be distinguished, because the device and inode numbers stay the same.
pub(crate) fn map_follows_writes(file: &File) -> bool {
    file_system_type(file) != Some(OVERLAYFS)
}
