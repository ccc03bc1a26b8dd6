//! What all connections may take of the memory together: `queued.max.request.bytes`.

use tokio::sync::{Semaphore, SemaphorePermit};

/// What each connection may have without asking, in bytes.
pub(super) const FREE: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct Memory {
    bytes: Semaphore,
    /// Lets one connection go beyond. Else all could be held by half requests, which wait for each other.
    overdraft: Semaphore,
    /// Answers have as much again: they cannot wait for it, and busy producers must not cost them their connection.
    answers: Semaphore,
}

/// A connection's part, until it is dropped.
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

    /// Whether the next large request has to wait.
    pub(super) fn is_short(&self) -> bool {
        self.overdraft.available_permits() == 0
    }

    /// Waits until `portion` is good for `len` bytes.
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

    /// Counts an answer of `len` bytes, if there is room for it.
    pub(super) fn try_cover_answer(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        self.answers.try_acquire_many(beyond_free(len)).ok()
    }
}

fn beyond_free(len: usize) -> u32 {
    u32::try_from(len.saturating_sub(FREE)).unwrap_or(u32::MAX)
}
