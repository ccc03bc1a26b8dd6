//! Reusable buffers for the small batches that the coordinators write for each commit.

use std::cell::Cell;

use super::BatchBuilder;

/// Larger buffers are freed after their use, so that an idle thread keeps little memory.
const KEPT_BYTES_MAX: usize = 8 << 10;

thread_local! {
    static SPARE: Cell<Option<Box<ScratchBatch>>> = const { Cell::new(None) };
}

/// A builder, and buffers in which the parts of a record are encoded.
#[derive(Debug, Default)]
pub(crate) struct ScratchBatch {
    pub(crate) builder: BatchBuilder,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl ScratchBatch {
    /// Calls `write` with empty buffers. They are this thread's last ones, unless an outer call is using those.
    pub(crate) fn with<T>(write: impl FnOnce(&mut ScratchBatch) -> T) -> T {
        let mut scratch = SPARE.try_with(Cell::take).ok().flatten().unwrap_or_default();
        let result = write(&mut scratch);
        scratch.keep();
        result
    }

    fn keep(mut self: Box<Self>) {
        if self.builder.capacity() + self.key.capacity() + self.value.capacity() <= KEPT_BYTES_MAX {
            self.builder.clear();
            self.key.clear();
            self.value.clear();
            let _ = SPARE.try_with(|spare| spare.set(Some(self))); // fails while the thread exits
        }
    }
}
