//! Queries about Linux's page cache that use only system calls in systemd's `@system-service` set.
//!
//! `mincore` and `cachestat` are outside that set, and a seccomp filter kills the process that calls them. Their replacements
//! are `preadv2` with `RWF_NOWAIT`, which fails instead of waiting for the device, `/proc/self/pagemap`, and `O_DIRECT`.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{Access, Advice, AtFlags, CWD, Mode, OFlags, accessat, fadvise, open, readlink};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::param::page_size;

use super::direct_io::DirectReader;
use super::directory_lock::device_and_inode;
use super::file_system_type::{TMPFS, file_system_type};

/// Checks whether the pages of a mapped file are in memory. It holds no file descriptor between queries.
#[derive(Debug)]
pub(super) enum CacheProbe {
    /// The probe never reports pages as cached, because the user may not write the file. As with `mincore`, such a user
    /// must not learn which parts of the file others have read.
    Forbidden,
    /// The file is on tmpfs, so it is always in memory.
    InMemory,
    /// Each query reopens the file by the path that it had when it was mapped, and verifies its device and inode
    /// numbers.
    OnDevice { path: CString, identity: Option<(u64, u64)> },
}

impl CacheProbe {
    pub(super) fn new(file: &File) -> Self {
        let link = descriptor_path(file);
        let metadata = file.metadata().ok();
        let is_owner = metadata.as_ref().is_some_and(|found| found.uid() == rustix::process::geteuid().as_raw());
        if !is_owner && accessat(CWD, &link, Access::WRITE_OK, AtFlags::EACCESS).is_err() {
            return CacheProbe::Forbidden;
        }
        if is_on_tmpfs(file) {
            return CacheProbe::InMemory;
        }
        let identity = metadata.map(|found| (found.dev(), found.ino()));
        CacheProbe::OnDevice { path: readlink(&link, Vec::new()).unwrap_or_default(), identity }
    }

    /// Returns whether `mapped`, which maps the file from byte `pos`, is known to be in memory. Does not wait for the
    /// device.
    pub(super) fn is_resident(&self, mapped: &[u8], pos: u64) -> bool {
        // For a long range, first look the pages up in this process's page table. That is faster than testing them with
        // non-blocking reads, which copy the bytes.
        let is_long = PROBE_BUFFER_BYTES < mapped.len() && matches!(self, CacheProbe::OnDevice { .. });
        (is_long && is_in_page_table(mapped))
            || self.probe(mapped, |file| can_read_without_blocking(file, pos, mapped.len()))
    }

    /// Like [`is_resident`](CacheProbe::is_resident), but tests one byte in every `step` bytes, and the last one.
    #[cfg(feature = "server")]
    pub(super) fn are_samples_resident(&self, mapped: &[u8], pos: u64, step: usize) -> bool {
        let samples = (0..mapped.len()).step_by(step).chain(mapped.len().checked_sub(1));
        self.probe(mapped, |file| {
            let mut found = samples.map(|at| can_read_without_blocking(file, pos + at as u64, 1));
            found.find(|found| *found != Some(true)).unwrap_or(Some(true))
        })
    }

    /// Reopens the file and calls `read`, which reports whether the bytes of `mapped` are in the page cache. If the
    /// file was renamed or the file system lacks `RWF_NOWAIT`, as overlayfs does, looks `mapped` up in this process's
    /// page table instead.
    fn probe(&self, mapped: &[u8], read: impl FnOnce(&File) -> Option<bool>) -> bool {
        let (path, expected) = match self {
            CacheProbe::Forbidden => return false,
            CacheProbe::InMemory => return true,
            CacheProbe::OnDevice { path, identity } => (path, identity),
        };
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOFOLLOW;
        let file = open(path.as_c_str(), flags, Mode::empty()).ok().map(File::from);
        let file = file.filter(|file| device_and_inode(file) == *expected);
        file.and_then(|file| read(&file)).unwrap_or_else(|| is_in_page_table(mapped))
    }
}

/// Size in bytes of each non-blocking read that tests whether data is in the page cache.
const PROBE_BUFFER_BYTES: usize = 32 << 10;

fn descriptor_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Returns whether `len` bytes at `pos` are in the page cache, or `None` if the file system cannot report that. If they
/// are not, the kernel starts reading them in the background as a side effect.
fn can_read_without_blocking(file: &File, mut pos: u64, mut len: usize) -> Option<bool> {
    let scratch: &mut [u8] = if len == 1 { &mut [0] } else { &mut [0; PROBE_BUFFER_BYTES] };
    while 0 < len {
        let buffer = scratch.get_mut(..len.min(PROBE_BUFFER_BYTES))?;
        let wanted = buffer.len();
        match preadv2(file, &mut [IoSliceMut::new(buffer)], pos, ReadWriteFlags::NOWAIT) {
            Ok(read) if read == wanted => (pos, len) = (pos + read as u64, len - read),
            Ok(_) | Err(Errno::AGAIN) => return Some(false),
            Err(_) => return None,
        }
    }
    Some(true)
}

/// Returns whether `mapped` can be accessed without a page fault.
fn is_in_page_table(mapped: &[u8]) -> bool {
    const PAGEMAP_PRESENT_BIT: u64 = 1 << 63;
    let Ok(pagemap) = File::open("/proc/self/pagemap") else { return false };
    let start = mapped.as_ptr().addr();
    let (first, end) = (start / page_size(), (start + mapped.len()).div_ceil(page_size()));
    let mut entries = [0_u64; 512];
    (first..end).step_by(entries.len()).all(|page| {
        let count = entries.len().min(end - page);
        let entries = entries.get_mut(..count).unwrap_or_default();
        pagemap.read_exact_at(zerocopy::IntoBytes::as_mut_bytes(entries), (page * size_of::<u64>()) as u64).is_ok()
            && entries.iter().all(|entry| entry & PAGEMAP_PRESENT_BIT != 0)
    })
}

/// Returns the size in bytes of a transparent huge page, which is also the limit for a folio.
pub(super) fn huge_page_bytes() -> usize {
    huge_page_bytes_for(page_size())
}

/// A huge page replaces one page table, which is a page with eight bytes per entry.
fn huge_page_bytes_for(page_bytes: usize) -> usize {
    page_bytes * (page_bytes / size_of::<u64>())
}

/// Returns whether the file is on tmpfs, where the page cache is the only copy.
pub(super) fn is_on_tmpfs(file: &File) -> bool {
    file_system_type(file) == Some(TMPFS)
}

/// Samples a few evenly spaced pages of `file`, and returns whether most of them are missing from the page cache.
/// Testing a missing page makes the kernel load it, so this function waits for each such page and evicts it again.
pub(super) fn is_mostly_uncached(file: &File) -> bool {
    const SAMPLED_PAGE_COUNT: u64 = 7;
    let page = page_size() as u64;
    let pages = file.metadata().map_or(0, |found| found.len() / page);
    let samples = pages.min(SAMPLED_PAGE_COUNT);
    let _ = fadvise(file, 0, None, Advice::Random); // a miss then loads one page only
    let positions = (0..samples).map(|sample| (2 * sample + 1) * pages / (2 * samples) * page);
    let missing: Vec<_> = positions.filter(|pos| is_page_missing(file, *pos)).collect();
    for pos in &missing {
        let _ = file.read_at(&mut [0], *pos); // a page cannot be dropped while it is being read
        let _ = fadvise(file, *pos, page.try_into().ok(), Advice::DontNeed);
    }
    let _ = fadvise(file, 0, None, Advice::Normal);
    samples < 2 * missing.len() as u64
}

/// Returns whether the page at `pos` was not cached before this call, which starts reading it.
fn is_page_missing(file: &File, pos: u64) -> bool {
    super::mapping::is_miss_or_reads_device(|| can_read_without_blocking(file, pos, 1) == Some(false))
}

/// Returns whether the page cache and the device hold the same bytes in `range`. They can differ after a failed
/// write-back.
pub(super) fn page_cache_matches_disk(file: &File, range: Range<u64>) -> io::Result<bool> {
    const COMPARE_CHUNK_BYTES: u64 = 256 << 10;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    let direct = File::from(open(descriptor_path(file), flags, Mode::empty())?);
    let (mut reader, mut cached, mut stored) = (DirectReader::default(), Vec::new(), Vec::new());
    for pos in range.clone().step_by(COMPARE_CHUNK_BYTES as usize) {
        let len = (range.end - pos).min(COMPARE_CHUNK_BYTES) as usize;
        crate::types::resize_with_zeros(&mut cached, len);
        crate::types::resize_with_zeros(&mut stored, len);
        file.read_exact_at(&mut cached, pos)?;
        if reader.read(&direct, &mut stored, pos)? != len || cached != stored {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 4 << 20;

    /// Returns a synced file, or `None` if its file system has no device or lacks `RWF_NOWAIT`.
    fn synced_file() -> Option<File> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![7; LEN], 0).unwrap();
        file.sync_all().unwrap();
        if is_on_tmpfs(&file) || can_read_without_blocking(&file, 0, LEN).is_none() {
            crate::sys::HostFeature::EvictablePages.skip_test(&std::env::temp_dir());
            return None;
        }
        Some(file)
    }

    #[test]
    fn huge_page_size_follows_the_page_size() {
        assert_eq!([4 << 10, 16 << 10, 64 << 10].map(huge_page_bytes_for), [2 << 20, 32 << 20, 512 << 20]);
    }

    #[test]
    fn page_cache_check_leaves_uncached_file_uncached() {
        let Some(file) = synced_file() else { return };
        assert!(!is_mostly_uncached(&file));
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        assert!(is_mostly_uncached(&file) && is_mostly_uncached(&file));
    }

    #[test]
    fn page_cache_matches_disk_for_synced_file() {
        let Some(file) = synced_file() else { return };
        assert!(page_cache_matches_disk(&file, 1001..LEN as u64).unwrap());
        assert!(page_cache_matches_disk(&file, 1001..LEN as u64 + 1).is_err());
    }
}
