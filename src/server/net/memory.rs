//! The memory pool that all connections share, limited by `queued.max.request.bytes`.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes that each connection may use without reserving them from the pool.
pub(super) const FREE: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct Memory {
    bytes: Semaphore,
    /// Lets one connection exceed the limit. Otherwise partial requests could hold all memory and deadlock.
    overdraft: Semaphore,
    /// A separate budget of the same size for responses. They cannot wait for memory, so busy producers must not be
    /// able to exhaust it.
    answers: Semaphore,
}

/// Memory reserved by one connection, which is released on drop.
#[derive(Debug, Default)]
pub(super) struct Portion<'m> {
    bytes: Vec<SemaphorePermit<'m>>,
    overdraft: Option<SemaphorePermit<'m>>,
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Self {
        let all = || Semaphore::new(bytes.min(Semaphore::MAX_PERMITS));
        Memory { bytes: all(), overdraft: Semaphore::new(1), answers: all() }
    }

    /// Returns whether the pool is exhausted, so that the next large request must wait.
    pub(super) fn is_short(&self) -> bool {
        self.overdraft.available_permits() == 0
    }

    /// Waits until `reservation` covers `len` bytes.
    pub(super) async fn cover<'m>(&'m self, portion: &mut Portion<'m>, len: usize) {
        let covered: usize = portion.bytes.iter().map(SemaphorePermit::num_permits).sum();
        let missing = beyond_free(len.saturating_sub(covered));
        if missing == 0 || portion.overdraft.is_some() {
            return;
        }
        tokio::select! {
            biased;
            bytes = self.bytes.acquire_many(missing) => portion.bytes.extend(bytes),
            overdraft = self.overdraft.acquire() => portion.overdraft = overdraft.ok(),
        }
    }

    /// Reserves memory for a response of `len` bytes, or returns `None` if the budget is exhausted.
    pub(super) fn try_cover_answer(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        self.answers.try_acquire_many(beyond_free(len)).ok()
    }
}

fn beyond_free(len: usize) -> u32 {
    u32::try_from(len.saturating_sub(FREE)).unwrap_or(u32::MAX)
}
