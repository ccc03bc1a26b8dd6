//! A stand-in for the crate's `record` module, with only what the included files need.

/// A builder that only tracks its capacity.
#[derive(Debug)]
pub(crate) struct BatchBuilder(usize);

impl BatchBuilder {
    pub(crate) fn new() -> Self {
        BatchBuilder(0)
    }

    pub(crate) fn allocation_size_for(bytes: usize) -> usize {
        bytes
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.0 = self.0.max(bytes);
    }

    pub(crate) fn capacity(&self) -> usize {
        self.0
    }

    pub(crate) fn clear(&mut self) {}
}
