//! CPU cache prefetch hints.

/// Asks the CPU to load `bytes` into its cache in the background. Does nothing except on x86-64.
#[inline(always)]
pub(crate) fn prefetch(bytes: &[u8]) {
    for line in bytes.chunks(CACHE_LINE_LEN) {
        prefetch_lines::<1>(line.as_ptr());
    }
}

/// Like [`prefetch`], for `LINES` cache lines of 64 bytes from `address` on. The address need not be valid, so the
/// caller needs no bounds check.
#[inline(always)]
pub(crate) fn prefetch_lines<const LINES: usize>(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    for line in 0..LINES {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch has no effect that the program can observe and is valid for any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.wrapping_add(line * CACHE_LINE_LEN).cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Size of a CPU cache line in bytes.
const CACHE_LINE_LEN: usize = 64;
