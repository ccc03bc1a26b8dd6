//! The type of the file system that holds a file, as the magic number that Linux reports.

use std::fs::File;

pub(super) const BCACHEFS: u32 = 0xca45_1a4e;
pub(super) const BTRFS: u32 = 0x9123_683e;
pub(super) const EXT4: u32 = 0xef53;
pub(super) const F2FS: u32 = 0xf2f5_2010;
pub(super) const OVERLAYFS: u32 = 0x794c_7630;
pub(super) const TMPFS: u32 = 0x0102_1994;
pub(super) const XFS: u32 = 0x5846_5342;
pub(super) const ZFS: u32 = 0x2fc1_2fc1;

/// Returns the magic number of the file system of `file`, or `None` after an error and on systems other than Linux.
#[cfg(target_os = "linux")]
#[allow(clippy::unnecessary_cast, reason = "the field type varies by platform")]
pub(super) fn file_system_type(file: &File) -> Option<u32> {
    Some(rustix::fs::fstatfs(file).ok()?.f_type as u32)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn file_system_type(_file: &File) -> Option<u32> {
    None
}
