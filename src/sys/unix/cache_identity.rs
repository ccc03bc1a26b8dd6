//! Which file it is, and in which life of the system's cache.

use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{AtFlags, statat};
#[cfg(target_os = "linux")]
use rustix::fs::{StatxFlags, statx};

/// The number of a mount that no other one gets, since Linux 6.8.
#[cfg(target_os = "linux")]
const UNIQUE_MOUNT: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// The mount that something lies on, or its device where the system does not tell mounts apart.
#[allow(clippy::unnecessary_cast, reason = "its type depends on the system")]
pub(super) fn mount(dir: BorrowedFd<'_>, name: &Path) -> Option<u64> {
    unique_mount(dir, name).or_else(|| Some(statat(dir, name, AtFlags::empty()).ok()?.st_dev as u64))
}

#[cfg(target_os = "linux")]
fn unique_mount(dir: BorrowedFd<'_>, name: &Path) -> Option<u64> {
    let found = statx(dir, name, AtFlags::empty(), UNIQUE_MOUNT).ok()?;
    StatxFlags::from_bits_retain(found.stx_mask).contains(UNIQUE_MOUNT).then_some(found.stx_mnt_id)
}

#[cfg(not(target_os = "linux"))]
fn unique_mount(_dir: BorrowedFd<'_>, _name: &Path) -> Option<u64> {
    None
}

/// See [`Disk::whereabouts`](super::Disk::whereabouts).
///
/// - The boot id is another one after each start of the system, the id of a mount is never given twice.
/// - A file that is copied, or unpacked where the first one was, can have its number, and its times but for that of its making.
/// - Only file systems are asked that read past the cache when they are told to, and that make no snapshots with the numbers and
///   times of the original.
#[cfg(target_os = "linux")]
pub(super) fn whereabouts(dir: BorrowedFd<'_>, name: &Path) -> Option<String> {
    use rustix::fs::{Mode, OFlags, fstatfs, openat};

    const EXT4: u32 = 0xef53;
    const TMPFS: u32 = 0x0102_1994; // there is no device behind it
    const XFS: u32 = 0x5846_5342;

    let file = openat(dir, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    #[allow(clippy::unnecessary_cast, reason = "its type depends on the system")]
    let kind = fstatfs(&file).ok()?.f_type as u32;
    let needed = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME | UNIQUE_MOUNT;
    let found = statx(&file, "", AtFlags::EMPTY_PATH, needed | StatxFlags::DIOALIGN).ok()?;
    let is_told = StatxFlags::from_bits_retain(found.stx_mask).contains(needed);
    let is_dir = rustix::fs::FileType::from_raw_mode(found.stx_mode.into()) == rustix::fs::FileType::Directory;
    let reads_device = is_dir || (1..=4096).contains(&found.stx_dio_mem_align) && found.stx_dio_offset_align <= 4096;
    if !is_told || !(kind == TMPFS || [EXT4, XFS].contains(&kind) && reads_device) {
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
pub(super) fn whereabouts(_dir: BorrowedFd<'_>, _name: &Path) -> Option<String> {
    None
}
