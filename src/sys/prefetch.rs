//! CPU cache prefetch hints.

/// Asks the CPU to load `bytes` into its cache in the background. Does nothing except on x86-64.
#[inline(always)]
pub(crate) fn prefetch(bytes: &[u8]) {
    #[cfg(target_arch = "x86_64")]
    for line in bytes.chunks(CACHE_LINE_LEN) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch has no effect that the program can observe and is valid for any address. This address is
        // also inside a live slice.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = bytes;
}

/// Size of a CPU cache line in bytes.
#[cfg(target_arch = "x86_64")]
const CACHE_LINE_LEN: usize = 64;
