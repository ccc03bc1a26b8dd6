//! A buffer for direct I/O, which transfers whole blocks between aligned memory and the device.

use std::fmt;

use zerocopy::{FromBytes, Immutable, IntoBytes};

/// Size and alignment of a block in bytes, both in memory and in a file.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// A block must never be on the stack. For such an alignment, Rust 1.95 can generate a function that returns to a wrong address.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK_BYTES]);

static ZERO_BLOCK: [Block; 1] = [Block([0; BLOCK_BYTES])];

/// A growable byte buffer that consists of whole, aligned blocks.
#[derive(Default)]
pub(crate) struct BlockBuffer(Vec<Block>);

impl BlockBuffer {
    /// Creates a buffer of at least `len` zeros.
    pub(crate) fn zeroed(len: usize) -> Self {
        let mut buffer = BlockBuffer::default();
        buffer.grow_to(len);
        buffer
    }

    /// Appends blocks of zeros until the buffer has at least `len` bytes.
    pub(crate) fn grow_to(&mut self, len: usize) {
        let missing = len.div_ceil(BLOCK_BYTES).saturating_sub(self.0.len());
        self.0.reserve(missing);
        (0..missing).for_each(|_| self.0.extend_from_slice(&ZERO_BLOCK));
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.0.as_mut_bytes()
    }
}

impl fmt::Debug for BlockBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} blocks", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_stays_aligned_and_keeps_its_bytes_when_it_grows() {
        let mut buffer = BlockBuffer::zeroed(1);
        buffer.bytes_mut().fill(7);
        for len in [0, BLOCK_BYTES + 1, 1 << 20] {
            buffer.grow_to(len);
            let (old, new) = buffer.bytes().split_at(BLOCK_BYTES);
            assert_eq!(old.as_ptr().addr() % BLOCK_BYTES, 0);
            assert_eq!(buffer.bytes().len(), len.max(1).next_multiple_of(BLOCK_BYTES));
            assert!(old.iter().all(|byte| *byte == 7) && new.iter().all(|byte| *byte == 0));
        }
    }
}
