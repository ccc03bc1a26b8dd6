//! The identity of a file within the current boot and mount, which determine the lifetime of its cached pages.

use std::os::fd::BorrowedFd;
use std::path::Path;

#[cfg(target_os = "linux")]
use rustix::fs::{AtFlags, StatxFlags, statx};

/// `STATX_MNT_ID_UNIQUE`: requests a mount id that is never reused. Available since Linux 6.8.
#[cfg(target_os = "linux")]
const STATX_MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// Implements [`Disk::page_cache_identity`](crate::sys::Disk::page_cache_identity).
///
/// - The boot id changes with every boot, and a mount id is never reused.
/// - The file's birth time is included, because a file that is copied or unpacked over the original can get the same
///   inode number and the same other timestamps.
/// - Only ext4, XFS and tmpfs get an identity. ext4 and XFS honor direct reads, and have no snapshots that keep the
///   original's inode numbers and timestamps. tmpfs has no device that could differ from the page cache.
#[cfg(target_os = "linux")]
pub(super) fn read_cache_identity(dir: BorrowedFd<'_>, name: &Path) -> Option<String> {
    use rustix::fs::{Mode, OFlags, openat};

    use super::file_system_type::{EXT4, TMPFS, XFS, file_system_type};

    let file = std::fs::File::from(openat(dir, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?);
    let kind = file_system_type(&file)?;
    let needed = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME | STATX_MNT_ID_UNIQUE;
    let found = statx(&file, "", AtFlags::EMPTY_PATH, needed | StatxFlags::DIOALIGN).ok()?;
    let has_all_fields = StatxFlags::from_bits_retain(found.stx_mask).contains(needed);
    let is_dir = rustix::fs::FileType::from_raw_mode(found.stx_mode.into()) == rustix::fs::FileType::Directory;
    let reads_device = is_dir || (1..=4096).contains(&found.stx_dio_mem_align) && found.stx_dio_offset_align <= 4096;
    if !has_all_fields || !(kind == TMPFS || [EXT4, XFS].contains(&kind) && reads_device) {
        return None;
    }
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!(
        "boot {} mount {} device {}:{} file {} made {}.{:09}",
        boot.trim(),
        found.stx_mnt_id,
        found.stx_dev_major,
        found.stx_dev_minor,
        found.stx_ino,
        found.stx_btime.tv_sec,
        found.stx_btime.tv_nsec,
    ))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn read_cache_identity(_dir: BorrowedFd<'_>, _name: &Path) -> Option<String> {
    None
}
