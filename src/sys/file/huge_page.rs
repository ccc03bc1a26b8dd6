//! Physically contiguous memory for direct writes.
//!
//! A direct write hands the device one segment for each run of adjacent pages, and pages of the heap are seldom adjacent.
//! A virtual disk spends far more time on each segment than it takes to copy a page.

use super::block_buffer::BLOCK_BYTES;

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A shorter write gains too little to pay for the memory.
const COPIED_BYTES_MIN: usize = 4 * BLOCK_BYTES;

/// A transparent huge page, which is allocated when it is first needed.
#[derive(Debug, Default)]
pub(crate) struct HugePage {
    #[cfg(target_os = "linux")]
    map: Option<memmap2::MmapMut>,
}

impl HugePage {
    /// Returns a copy of `blocks` in the huge page, or `blocks` itself if a copy is useless or impossible.
    pub(crate) fn contiguous<'a>(&'a mut self, blocks: &'a [u8]) -> &'a [u8] {
        if !(COPIED_BYTES_MIN..=HUGE_PAGE_BYTES).contains(&blocks.len()) {
            return blocks;
        }
        let Some(copy) = self.bytes().and_then(|page| page.get_mut(..blocks.len())) else { return blocks };
        copy.copy_from_slice(blocks);
        copy
    }

    #[cfg(target_os = "linux")]
    fn bytes(&mut self) -> Option<&mut [u8]> {
        if self.map.is_none() {
            // Kernels before 6.7 do not align the map. The part that is never touched takes no memory.
            let map = memmap2::MmapMut::map_anon(2 * HUGE_PAGE_BYTES).ok()?;
            let _ = map.advise(memmap2::Advice::HugePage); // ordinary pages are only slower
            self.map = Some(map);
        }
        let map = self.map.as_mut()?;
        let padding = map.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
        map.get_mut(padding..)
    }

    /// Only Linux has direct writes.
    #[cfg(not(target_os = "linux"))]
    fn bytes(&mut self) -> Option<&mut [u8]> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_bytes_and_large_ones_move_to_an_aligned_page() {
        let mut page = HugePage::default();
        for (count, is_copied) in [(0, false), (3, false), (512, true), (4, true), (513, false)] {
            let blocks = Vec::from_iter((0..count * BLOCK_BYTES).map(|at| (at % 251 + count) as u8));
            let written = page.contiguous(&blocks);
            assert!(written == blocks, "{count} blocks");
            if is_copied && cfg!(target_os = "linux") {
                assert_eq!(written.as_ptr().addr() % HUGE_PAGE_BYTES, 0);
            } else {
                assert_eq!(written.as_ptr(), blocks.as_ptr());
            }
        }
    }
}
