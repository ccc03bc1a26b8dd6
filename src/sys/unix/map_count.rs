//! The budget for maps of log files: their number, and their address space.
//!
//! A process that runs out of either cannot allocate memory or start a thread, and the allocator aborts it. Logs therefore leave
//! room for those. A file whose map is refused is read with `pread` and written with `pwrite`.

use rustix::process::{Resource, getrlimit};

use crate::sync::{AtomicUsize, OnceLock, Ordering};

/// The maps of log files in this process, over all its brokers.
static MAPS: Maps = Maps::new();

/// Totals that any thread changes when it maps or unmaps. They publish nothing; a stale value refuses a map that would fit.
#[derive(Debug)]
struct Maps {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

impl Maps {
    const fn new() -> Self {
        Maps { count: AtomicUsize::new(0), bytes: AtomicUsize::new(0) }
    }
}

/// A map that is counted until this is dropped.
#[derive(Debug)]
pub(super) struct MapCount {
    maps: &'static Maps,
    len: usize,
}

impl MapCount {
    /// Counts a map of `len` bytes. Returns `None` beyond three quarters of the number that the system allows, or beyond the
    /// [budget of address space](bytes_allowed).
    pub(super) fn take(len: usize) -> Option<Self> {
        MapCount::take_from(&MAPS, len, allowed(), bytes_allowed(MAPS.bytes.load(Ordering::Relaxed)))
    }

    fn take_from(maps: &'static Maps, len: usize, allowed: usize, bytes_allowed: usize) -> Option<Self> {
        if !take_of(&maps.count, allowed) {
            return None;
        }
        let counted = MapCount { maps, len }; // dropping it undoes both additions
        (maps.bytes.fetch_add(len, Ordering::Relaxed) + len <= bytes_allowed).then_some(counted)
    }
}

/// Address space for all maps, of which `mapped` bytes exist: a quarter of what the rest of the process leaves of `RLIMIT_AS`, or
/// half of the address space without a limit. The limit is read each time, because a process can lower it.
fn bytes_allowed(mapped: usize) -> usize {
    let unlimited = address_space() / 2;
    let Some(limit) = getrlimit(LIMIT).current else { return unlimited };
    let others = address_space_used().unwrap_or(0).saturating_sub(mapped);
    (usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(others) / 4).min(unlimited)
}

#[cfg(not(target_os = "openbsd"))]
const LIMIT: Resource = Resource::As;
#[cfg(target_os = "openbsd")]
const LIMIT: Resource = Resource::Data;

/// Bytes of address space that the process uses, where the system tells.
fn address_space_used() -> Option<usize> {
    let pages: usize = std::fs::read_to_string("/proc/self/statm").ok()?.split(' ').next()?.parse().ok()?;
    pages.checked_mul(rustix::param::page_size())
}

/// The size of the user address space. Some Linux kernels for ARM and RISC-V have only 39 bits.
fn address_space() -> usize {
    // The kernel puts the program's name at the top of the initial stack, which is at the top of the address space.
    #[cfg(target_os = "linux")]
    let top = rustix::param::linux_execfn().as_ptr().addr();
    #[cfg(not(target_os = "linux"))]
    let top = 1_usize << 47;
    top.next_power_of_two().max(1 << 38)
}

fn take_of(count: &AtomicUsize, allowed: usize) -> bool {
    let has_room = count.fetch_add(1, Ordering::Relaxed) < allowed / 4 * 3;
    if !has_room {
        count.fetch_sub(1, Ordering::Relaxed);
    }
    has_room
}

impl Drop for MapCount {
    fn drop(&mut self) {
        self.maps.count.fetch_sub(1, Ordering::Relaxed);
        self.maps.bytes.fetch_sub(self.len, Ordering::Relaxed);
    }
}

/// Maps that the system allows a process: `vm.max_map_count`, or Linux' default where that is not told.
pub(crate) fn allowed() -> usize {
    static ALLOWED: OnceLock<usize> = OnceLock::new();
    *ALLOWED.get_or_init(|| {
        let told = std::fs::read_to_string("/proc/sys/vm/max_map_count").ok();
        told.and_then(|told| told.trim().parse().ok()).unwrap_or(65_530)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_map_is_not_counted() {
        static MAPS: Maps = Maps::new();
        let totals = || (MAPS.count.load(Ordering::Relaxed), MAPS.bytes.load(Ordering::Relaxed));
        for (bytes_allowed, granted) in [(1000, 30), (125, 12)] {
            let taken: Vec<_> = (0..100).filter_map(|_| MapCount::take_from(&MAPS, 10, 40, bytes_allowed)).collect();
            assert_eq!((taken.len(), totals()), (granted, (granted, granted * 10)));
            drop(taken);
            assert_eq!(totals(), (0, 0));
        }
    }

    #[test]
    fn a_quarter_of_the_maps_is_left_to_others() {
        let count = AtomicUsize::new(0);
        assert_eq!((0..100).filter(|_| take_of(&count, 40)).count(), 30);
        count.fetch_sub(1, Ordering::Relaxed);
        assert_eq!((0..100).filter(|_| take_of(&count, 40)).count(), 1);
    }
}
