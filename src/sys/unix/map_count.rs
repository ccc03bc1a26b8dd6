//! Process-wide limits on the number and the total size of memory maps of log files.
//!
//! A process that runs out of maps or address space cannot allocate memory or start a thread, and the allocator aborts
//! it. Log files may therefore use only part of each. A file that would exceed a limit is read with `pread` and written
//! with `pwrite`.

use rustix::process::{Resource, getrlimit};

use crate::sync::Ordering;
use crate::sync::native::{AtomicUsize, OnceLock};

/// The number and total size of the memory maps of log files, for all brokers in this process.
static PROCESS_MMAP_TOTALS: MmapTotals = MmapTotals::new();

/// The number and total size of memory maps. Any thread updates them when it maps or unmaps a file. The atomics
/// synchronize no other memory; a stale value at worst rejects a map that would fit within the limits.
#[derive(Debug)]
struct MmapTotals {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

impl MmapTotals {
    const fn new() -> Self {
        MmapTotals { count: AtomicUsize::new(0), bytes: AtomicUsize::new(0) }
    }
}

/// Permission to create one memory map. It counts against the process-wide limits on maps until it is dropped.
#[derive(Debug)]
pub(super) struct MmapPermit {
    maps: &'static MmapTotals,
    len: usize,
}

impl MmapPermit {
    /// Acquires a permit for a map of `len` bytes. Returns `None` if that would exceed three quarters of the system's
    /// map limit, or the [address space budget](mmap_bytes_limit).
    pub(super) fn try_acquire(len: usize) -> Option<Self> {
        MmapPermit::try_acquire_from(
            &PROCESS_MMAP_TOTALS,
            len,
            max_map_count(),
            mmap_bytes_limit(PROCESS_MMAP_TOTALS.bytes.load(Ordering::Relaxed)),
        )
    }

    fn try_acquire_from(maps: &'static MmapTotals, len: usize, allowed: usize, bytes_allowed: usize) -> Option<Self> {
        if !try_increment(&maps.count, allowed) {
            return None;
        }
        let counted = MmapPermit { maps, len }; // dropping it undoes both additions
        (maps.bytes.fetch_add(len, Ordering::Relaxed) + len <= bytes_allowed).then_some(counted)
    }
}

/// Returns the bytes of address space that all maps of log files may use, given that they currently use `mapped` bytes.
/// With an `RLIMIT_AS` limit, this is a quarter of what the rest of the process leaves unused. Without a limit, it is
/// half of the address space. The limit is read on each call, because a process can lower it.
fn mmap_bytes_limit(mapped: usize) -> usize {
    let unlimited = user_address_space_bytes() / 2;
    let Some(limit) = getrlimit(LIMIT).current else { return unlimited };
    let others = address_space_used().unwrap_or(0).saturating_sub(mapped);
    (usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(others) / 4).min(unlimited)
}

#[cfg(not(target_os = "openbsd"))]
const LIMIT: Resource = Resource::As;
#[cfg(target_os = "openbsd")]
const LIMIT: Resource = Resource::Data;

/// Returns the bytes of address space that the process uses, if the system reports it.
fn address_space_used() -> Option<usize> {
    let pages: usize = std::fs::read_to_string("/proc/self/statm").ok()?.split(' ').next()?.parse().ok()?;
    pages.checked_mul(rustix::param::page_size())
}

/// Returns the size of the user address space. Some Linux kernels for ARM and RISC-V have only 39 bits.
fn user_address_space_bytes() -> usize {
    // Stacks are normally near the top of the address space.
    #[cfg(target_os = "linux")]
    let top = {
        let on_stack = 0_u8;
        (&raw const on_stack).addr()
    };
    #[cfg(not(target_os = "linux"))]
    let top = 1_usize << 47;
    top.next_power_of_two().max(1 << 38)
}

fn try_increment(count: &AtomicUsize, allowed: usize) -> bool {
    let is_within_limit = count.fetch_add(1, Ordering::Relaxed) < allowed / 4 * 3;
    if !is_within_limit {
        count.fetch_sub(1, Ordering::Relaxed);
    }
    is_within_limit
}

impl Drop for MmapPermit {
    fn drop(&mut self) {
        self.maps.count.fetch_sub(1, Ordering::Relaxed);
        self.maps.bytes.fetch_sub(self.len, Ordering::Relaxed);
    }
}

/// Returns the per-process map limit: `vm.max_map_count`, or Linux's default if that cannot be read.
pub(crate) fn max_map_count() -> usize {
    static MAX_MAP_COUNT: OnceLock<usize> = OnceLock::new();
    *MAX_MAP_COUNT.get_or_init(|| {
        let text = std::fs::read_to_string("/proc/sys/vm/max_map_count").ok();
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(65_530)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_mmap_does_not_count_against_the_limits() {
        static PROCESS_MMAP_TOTALS: MmapTotals = MmapTotals::new();
        let totals =
            || (PROCESS_MMAP_TOTALS.count.load(Ordering::Relaxed), PROCESS_MMAP_TOTALS.bytes.load(Ordering::Relaxed));
        for (bytes_allowed, granted) in [(1000, 30), (125, 12)] {
            let taken: Vec<_> = (0..100)
                .filter_map(|_| MmapPermit::try_acquire_from(&PROCESS_MMAP_TOTALS, 10, 40, bytes_allowed))
                .collect();
            assert_eq!((taken.len(), totals()), (granted, (granted, granted * 10)));
            drop(taken);
            assert_eq!(totals(), (0, 0));
        }
    }

    #[test]
    fn log_files_use_at_most_three_quarters_of_mmap_limit() {
        let count = AtomicUsize::new(0);
        assert_eq!((0..100).filter(|_| try_increment(&count, 40)).count(), 30);
        count.fetch_sub(1, Ordering::Relaxed);
        assert_eq!((0..100).filter(|_| try_increment(&count, 40)).count(), 1);
    }
}
