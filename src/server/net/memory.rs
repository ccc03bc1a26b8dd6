//! The memory pool that all connections share, limited by `queued.max.request.bytes`.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes that each connection may use without reserving them from the pool.
pub(super) const PER_CONNECTION_BYTES_OUTSIDE_POOL: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct RequestMemoryPool {
    request_bytes: Semaphore,
    /// A single permit that lets one connection exceed the memory limit. Without it, partially received requests could
    /// hold all the memory, and each would wait forever for more.
    over_limit_permit: Semaphore,
    /// The memory budget for responses, one permit per byte, as large as the budget for requests. The budgets are
    /// separate because a response cannot wait for memory, so large `Produce` requests must not be able to starve
    /// responses.
    response_bytes: Semaphore,
    /// Limits how many connections build the error response to an oversized request with many items.
    pub(super) large_rejections: Semaphore,
}

/// Memory reserved by one connection, which is released on drop.
#[derive(Debug, Default)]
pub(super) struct MemoryReservation<'m> {
    byte_permits: Vec<SemaphorePermit<'m>>,
    over_limit_permit: Option<SemaphorePermit<'m>>,
}

impl RequestMemoryPool {
    pub(super) fn new(bytes: usize) -> Self {
        let all = || Semaphore::new(bytes.min(Semaphore::MAX_PERMITS));
        RequestMemoryPool {
            request_bytes: all(),
            over_limit_permit: Semaphore::new(1),
            response_bytes: all(),
            large_rejections: Semaphore::new(1),
        }
    }

    /// Returns whether the pool is exhausted, so that the next large request must wait.
    pub(super) fn is_exhausted(&self) -> bool {
        self.over_limit_permit.available_permits() == 0
    }

    /// Waits until `reservation` covers `len` bytes.
    pub(super) async fn reserve<'m>(&'m self, reservation: &mut MemoryReservation<'m>, len: usize) {
        let covered: usize = reservation.byte_permits.iter().map(SemaphorePermit::num_permits).sum();
        let missing = bytes_charged_to_pool(len.saturating_sub(covered));
        if missing == 0 || reservation.over_limit_permit.is_some() {
            return;
        }
        tokio::select! {
            biased;
            bytes = self.request_bytes.acquire_many(missing) => reservation.byte_permits.extend(bytes),
            over_limit_permit = self.over_limit_permit.acquire() => reservation.over_limit_permit = over_limit_permit.ok(),
        }
    }

    /// Reserves memory for a response of `len` bytes, or returns `None` if the budget is exhausted.
    pub(super) fn try_reserve_response(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        self.response_bytes.try_acquire_many(bytes_charged_to_pool(len)).ok()
    }
}

fn bytes_charged_to_pool(len: usize) -> u32 {
    u32::try_from(len.saturating_sub(PER_CONNECTION_BYTES_OUTSIDE_POOL)).unwrap_or(u32::MAX)
}
