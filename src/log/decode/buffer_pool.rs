//! A process-wide pool of decompression buffers.
//!
//! Touching fresh memory costs more than decompressing into it, so buffers are reused. When the last records in a
//! buffer are dropped, it returns to this pool for the next decode of any log. The pool is bounded in number and size,
//! and frees the excess.

use bytes::Bytes;

use crate::record::{DecompressBuffer, Decompressor};
use crate::sync::Arc;
use crate::sync::native::Mutex;

/// Maximum number of bytes that are decompressed into one `Records` value, unless its first batch alone is larger. This
/// bounds the memory used by a fetch of compressed batches, and is about the size of a CPU core's cache.
pub(in crate::log) const DECOMPRESSED_BYTES_MAX: usize = 4 << 20;

/// Maximum number of pooled buffers, and of pooled decompressors.
const POOL_LEN_MAX: usize = 4;

/// Buffers with a larger capacity in bytes are freed instead of pooled. It is twice `DECOMPRESSED_BYTES_MAX`, because a
/// buffer grows by doubling.
const POOLED_CAPACITY_MAX: usize = 2 * DECOMPRESSED_BYTES_MAX;

static POOL: Mutex<BufferPool> = Mutex::new(BufferPool { decompressors: Vec::new(), buffers: Vec::new() });

struct BufferPool {
    decompressors: Vec<Decompressor>,
    buffers: Vec<DecompressBuffer>,
}

/// Takes a decompressor and a buffer from the pool, or creates them.
pub(in crate::log) fn take_decompressor() -> Decompressor {
    let mut pool = POOL.lock();
    let mut decompressor = pool.decompressors.pop().unwrap_or_default();
    decompressor.out = pool.buffers.pop().unwrap_or_default();
    decompressor
}

/// Puts the decompressor back into the pool, and returns the buffer with its decompressed output, or `None` if that is
/// empty.
pub(in crate::log) fn release_decompressor(mut decompressor: Decompressor) -> Option<Arc<DecompressedBuffer>> {
    let buffer = std::mem::take(&mut decompressor.out);
    let mut pool = POOL.lock();
    if pool.decompressors.len() < POOL_LEN_MAX {
        pool.decompressors.push(decompressor);
    }
    drop(pool);
    let decompressed = DecompressedBuffer(buffer); // returns to the pool on drop if it is empty
    (decompressed.0.len() > 0).then(|| Arc::new(decompressed))
}

/// A decompressor borrowed from the pool, for callers that do not keep the decompressed records. On drop, the
/// decompressor and its buffer go back to the pool.
pub(crate) struct PooledDecompressor(Decompressor);

impl PooledDecompressor {
    /// Takes a decompressor and a buffer from the pool, or creates them.
    pub(crate) fn take() -> Self {
        PooledDecompressor(take_decompressor())
    }
}

impl std::ops::Deref for PooledDecompressor {
    type Target = Decompressor;

    fn deref(&self) -> &Decompressor {
        &self.0
    }
}

impl std::ops::DerefMut for PooledDecompressor {
    fn deref_mut(&mut self) -> &mut Decompressor {
        &mut self.0
    }
}

impl Drop for PooledDecompressor {
    fn drop(&mut self) {
        drop(release_decompressor(std::mem::take(&mut self.0)));
    }
}

/// A buffer of decompressed records, which returns to the pool when it is dropped.
pub(in crate::log) struct DecompressedBuffer(DecompressBuffer);

impl DecompressedBuffer {
    pub(in crate::log) fn bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    #[cfg(feature = "server")]
    pub(in crate::log) fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Returns the content as `Bytes` that keep the buffer alive.
    pub(in crate::log) fn to_shared_bytes(self: &Arc<Self>) -> Bytes {
        Bytes::from_owner(DecompressedBytesOwner(Arc::clone(self)))
    }
}

impl std::fmt::Debug for DecompressedBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Inflated").field(&self.0.len()).finish()
    }
}

impl Drop for DecompressedBuffer {
    fn drop(&mut self) {
        let mut buffer = std::mem::take(&mut self.0);
        if (1..=POOLED_CAPACITY_MAX).contains(&buffer.capacity()) {
            buffer.clear();
            let mut pool = POOL.lock();
            if pool.buffers.len() < POOL_LEN_MAX {
                pool.buffers.push(buffer);
            }
        }
    }
}

struct DecompressedBytesOwner(Arc<DecompressedBuffer>);

impl AsRef<[u8]> for DecompressedBytesOwner {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompression_buffer_pool_size_is_bounded() {
        let held: Vec<_> = (0..3 * POOL_LEN_MAX).map(|_| take_decompressor()).collect();
        held.into_iter()
            .for_each(|decompressor| assert!(release_decompressor(decompressor).is_none(), "nothing was decompressed"));
        let pool = POOL.lock();
        assert!(pool.decompressors.len() <= POOL_LEN_MAX && pool.buffers.len() <= POOL_LEN_MAX);
        assert!(pool.buffers.iter().all(|buffer| buffer.capacity() <= POOLED_CAPACITY_MAX));
    }
}
