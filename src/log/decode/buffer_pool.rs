//! A process-wide pool of decompression buffers.
//!
//! Touching fresh memory costs more than decompressing into it, so buffers are reused. When the last records in a
//! buffer are dropped, it returns to this pool for the next decode of any log. The pool is bounded in number and size,
//! and frees the excess.

use bytes::Bytes;

use crate::record::{InflateBuffer, Inflater};
use crate::sync::{Arc, Mutex};

/// The most bytes that one decode decompresses, unless its first batch alone is larger. This bounds the memory of a
/// fetch of compressed batches, and is about the size of a core's cache.
pub(in crate::log) const INFLATED_PER_DECODE: usize = 4 << 20;

/// Maximum number of pooled buffers, and of pooled decompressors.
const KEPT: usize = 4;

/// The largest buffer capacity that is pooled. Growth by doubling can reach twice the needed size.
const KEPT_CAPACITY: usize = 2 * INFLATED_PER_DECODE;

static SPARE: Mutex<Spare> = Mutex::new(Spare { inflaters: Vec::new(), buffers: Vec::new() });

struct Spare {
    inflaters: Vec<Inflater>,
    buffers: Vec<InflateBuffer>,
}

/// Takes a decompressor and a buffer from the pool, or creates them.
pub(in crate::log) fn take_inflater() -> Inflater {
    let mut spare = SPARE.lock();
    let mut inflater = spare.inflaters.pop().unwrap_or_default();
    inflater.out = spare.buffers.pop().unwrap_or_default();
    inflater
}

/// Returns the decompressor to the pool. Returns its output, unless that is empty.
pub(in crate::log) fn finish(mut inflater: Inflater) -> Option<Arc<Inflated>> {
    let buffer = std::mem::take(&mut inflater.out);
    let mut spare = SPARE.lock();
    if spare.inflaters.len() < KEPT {
        spare.inflaters.push(inflater);
    }
    drop(spare);
    let inflated = Inflated(buffer); // returns to the pool on drop if it is empty
    (inflated.0.len() > 0).then(|| Arc::new(inflated))
}

/// A pooled decompressor for records that are only inspected. Dropping it returns it and its buffer to the pool.
pub(crate) struct Inflating(Inflater);

impl Inflating {
    /// Takes a decompressor and a buffer from the pool, or creates them.
    pub(crate) fn begin() -> Self {
        Inflating(take_inflater())
    }
}

impl std::ops::Deref for Inflating {
    type Target = Inflater;

    fn deref(&self) -> &Inflater {
        &self.0
    }
}

impl std::ops::DerefMut for Inflating {
    fn deref_mut(&mut self) -> &mut Inflater {
        &mut self.0
    }
}

impl Drop for Inflating {
    fn drop(&mut self) {
        drop(finish(std::mem::take(&mut self.0)));
    }
}

/// A buffer of decompressed records, which returns to the pool when it is dropped.
pub(in crate::log) struct Inflated(InflateBuffer);

impl Inflated {
    pub(in crate::log) fn bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// Returns the content as `Bytes` that keep the buffer alive.
    pub(in crate::log) fn share(self: &Arc<Self>) -> Bytes {
        Bytes::from_owner(Shared(Arc::clone(self)))
    }
}

impl std::fmt::Debug for Inflated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Inflated").field(&self.0.len()).finish()
    }
}

impl Drop for Inflated {
    fn drop(&mut self) {
        let mut buffer = std::mem::take(&mut self.0);
        if (1..=KEPT_CAPACITY).contains(&buffer.capacity()) {
            buffer.clear();
            let mut spare = SPARE.lock();
            if spare.buffers.len() < KEPT {
                spare.buffers.push(buffer);
            }
        }
    }
}

struct Shared(Arc<Inflated>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_size_is_bounded() {
        let held: Vec<_> = (0..3 * KEPT).map(|_| take_inflater()).collect();
        held.into_iter().for_each(|inflater| assert!(finish(inflater).is_none(), "nothing was decompressed"));
        let spare = SPARE.lock();
        assert!(spare.inflaters.len() <= KEPT && spare.buffers.len() <= KEPT);
        assert!(spare.buffers.iter().all(|buffer| buffer.capacity() <= KEPT_CAPACITY));
    }
}
