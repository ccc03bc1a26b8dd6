//! The memory pool that all connections share, limited by `queued.max.request.bytes`.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes that each connection may use without reserving them from the pool.
pub(super) const UNMETERED_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct RequestMemoryPool {
    bytes: Semaphore,
    /// Lets one connection exceed the limit. Otherwise partial requests could hold all memory and deadlock.
    overdraft: Semaphore,
    /// A separate memory budget for responses, of the same size as the one for requests. A response cannot wait for
    /// memory, so large produce requests must not be able to use up its budget.
    responses: Semaphore,
}

/// Memory reserved by one connection, which is released on drop.
#[derive(Debug, Default)]
pub(super) struct MemoryReservation<'m> {
    bytes: Vec<SemaphorePermit<'m>>,
    overdraft: Option<SemaphorePermit<'m>>,
}

impl RequestMemoryPool {
    pub(super) fn new(bytes: usize) -> Self {
        let all = || Semaphore::new(bytes.min(Semaphore::MAX_PERMITS));
        RequestMemoryPool { bytes: all(), overdraft: Semaphore::new(1), responses: all() }
    }

    /// Returns whether the pool is exhausted, so that the next large request must wait.
    pub(super) fn is_exhausted(&self) -> bool {
        self.overdraft.available_permits() == 0
    }

    /// Waits until `reservation` covers `len` bytes.
    pub(super) async fn reserve<'m>(&'m self, reservation: &mut MemoryReservation<'m>, len: usize) {
        let covered: usize = reservation.bytes.iter().map(SemaphorePermit::num_permits).sum();
        let missing = metered_bytes(len.saturating_sub(covered));
        if missing == 0 || reservation.overdraft.is_some() {
            return;
        }
        tokio::select! {
            biased;
            bytes = self.bytes.acquire_many(missing) => reservation.bytes.extend(bytes),
            overdraft = self.overdraft.acquire() => reservation.overdraft = overdraft.ok(),
        }
    }

    /// Reserves memory for a response of `len` bytes, or returns `None` if the budget is exhausted.
    pub(super) fn try_reserve_response(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        self.responses.try_acquire_many(metered_bytes(len)).ok()
    }
}

fn metered_bytes(len: usize) -> u32 {
    u32::try_from(len.saturating_sub(UNMETERED_BYTES)).unwrap_or(u32::MAX)
}
