//! The CPU's timestamp counter (TSC).

use crate::sync::native::OnceLock;

/// Reads the CPU's timestamp counter, which takes a few nanoseconds. It increases at a constant rate and is
/// synchronized across cores. Returns `None` if there is no such counter or the kernel does not trust it.
#[inline(always)]
pub(crate) fn ticks() -> Option<u64> {
    static IS_RELIABLE: OnceLock<bool> = OnceLock::new();
    if *IS_RELIABLE.get_or_init(is_tsc_reliable) { read() } else { None }
}

/// Returns whether the kernel uses the TSC as its clock source, which it does only after checking that the cores agree.
#[cold]
fn is_tsc_reliable() -> bool {
    let source = std::fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    source.is_ok_and(|source| source.trim() == "tsc")
}

#[cfg(all(target_arch = "x86_64", not(miri)))]
fn read() -> Option<u64> {
    // SAFETY: every x86-64 CPU has `rdtsc`, and it accesses no memory. The kernel can disable it for user programs, but
    // does not while its vDSO clock uses it, which `is_tsc_reliable` has checked.
    Some(unsafe { core::arch::x86_64::_rdtsc() })
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
fn read() -> Option<u64> {
    None
}
