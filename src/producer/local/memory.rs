//! The buffer pool that limits the total size of a producer's unwritten batches to `buffer.memory`.
//!
//! A batch reserves memory when it is opened, and releases it when it is written or fails. Senders that find too little
//! memory wait in a FIFO queue, as in Kafka's `BufferPool`, so that small batches cannot starve a large one. Released
//! buffers are reused.

use std::collections::VecDeque;
use std::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::record::BatchBuilder;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, MutexGuard, Ordering};
use crate::wait::Waiter;

/// The buffer pool for a producer's batches.
#[derive(Debug)]
pub(crate) struct BufferPool {
    limit: usize,
    state: Mutex<PoolState>,
    /// Number of senders that wait for buffer memory. Changed while the `state` lock is held. Reading a stale value is
    /// harmless: a lingering batch is only written a little earlier or later.
    waiting_sender_count: AtomicUsize,
}

#[derive(Debug, Default)]
struct PoolState {
    /// Bytes that are not reserved by any batch.
    available: usize,
    /// Unused builders, kept for reuse. Their capacity counts as part of `available`.
    reusable_builders: Vec<BatchBuilder>,
    /// Total capacity in bytes of `reusable_builders`.
    reusable_builder_bytes: usize,
    queue: VecDeque<Arc<MemoryRequest>>,
    /// Unused compression buffers. There are as many as were ever in use concurrently.
    compression_buffers: Vec<Vec<u8>>,
}

/// A sender's entry in the queue for memory. Dropping it leaves the queue, and releases memory that was granted but not
/// taken.
#[derive(Debug)]
pub(crate) struct MemoryWait<'a> {
    memory: &'a BufferPool,
    request: Arc<MemoryRequest>,
}

#[derive(Debug)]
struct MemoryRequest {
    bytes: usize,
    /// Set, while the pool is locked, once the pool has reserved `bytes` for this request. Cleared when the waiting
    /// sender takes the memory, or when it stops waiting and returns the memory to the pool.
    granted: AtomicBool,
    waiter: Arc<Waiter>,
}

/// The memory reserved for one batch, with the builder to fill.
#[derive(Debug)]
pub(crate) struct BufferReservation {
    pub(crate) builder: BatchBuilder,
    /// The number of bytes reserved.
    pub(crate) bytes: usize,
}

impl BufferPool {
    pub(crate) fn new(limit: usize) -> Self {
        let state = PoolState { available: limit, ..PoolState::default() };
        BufferPool { limit, state: Mutex::new(state), waiting_sender_count: AtomicUsize::new(0) }
    }

    /// Returns the size of the pool in bytes.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of bytes that are not reserved by any batch.
    pub(crate) fn available(&self) -> usize {
        self.state.lock().available
    }

    /// Returns the total capacity of the buffers kept for reuse.
    #[cfg(test)]
    pub(super) fn reusable_builder_bytes(&self) -> usize {
        self.state.lock().reusable_builder_bytes
    }

    /// Returns whether any sender is waiting for memory, in which case batches should be written without lingering.
    pub(super) fn has_waiters(&self) -> bool {
        self.waiting_sender_count.load(Ordering::Relaxed) > 0
    }

    /// Reserves `bytes` if they are available and no other sender is waiting.
    pub(super) fn try_reserve(&self, bytes: usize) -> Option<BufferReservation> {
        let mut state = self.state.lock();
        if !state.queue.is_empty() || !state.try_deduct_available_bytes(bytes) {
            return None;
        }
        let builder = state.builder(bytes);
        drop(state);
        Some(BufferReservation::new(builder, bytes))
    }

    /// Queues a request for `bytes`, which must not exceed the [limit](BufferPool::limit).
    pub(crate) fn enqueue(&self, bytes: usize) -> MemoryWait<'_> {
        let request = Arc::new(MemoryRequest { bytes, granted: AtomicBool::new(false), waiter: Arc::default() });
        let mut state = self.state.lock();
        state.queue.push_back(Arc::clone(&request));
        self.waiting_sender_count.fetch_add(1, Ordering::Relaxed);
        self.grant_and_wake(state); // memory may have been released in the meantime
        MemoryWait { memory: self, request }
    }

    /// Releases a batch's memory, and wakes the senders that it is granted to. The caller must hold no lock.
    pub(super) fn release(&self, reservation: BufferReservation) {
        self.release_without_waking(reservation).wake();
    }

    /// Like [`release`](BufferPool::release), but returns the senders to wake. For callers that hold a lock, because
    /// woken tasks may run inline.
    pub(super) fn release_without_waking(&self, reservation: BufferReservation) -> GrantedRequests {
        let BufferReservation { mut builder, bytes } = reservation;
        builder.clear();
        let mut state = self.state.lock();
        state.available += bytes;
        let granted = self.grant_waiting_requests(&mut state);
        let unused = state.available.saturating_sub(state.reusable_builder_bytes);
        if builder.capacity() <= unused {
            state.reusable_builder_bytes += builder.capacity();
            state.reusable_builders.push(builder);
        }
        granted
    }

    /// Wakes all waiting senders, so that they check whether the producer was closed.
    pub(super) fn wake_all(&self) {
        let waiting = self.state.lock().queue.iter().cloned().collect();
        wake(waiting); // a separate statement, so that the lock guard is dropped first
    }

    /// Grants the requests that fit now, and wakes their senders after releasing the lock.
    fn grant_and_wake(&self, mut state: MutexGuard<'_, PoolState>) {
        let granted = self.grant_waiting_requests(&mut state);
        drop(state);
        granted.wake();
    }

    /// Grants memory to waiting requests in FIFO order. The caller must wake the returned requests after unlocking.
    fn grant_waiting_requests(&self, state: &mut PoolState) -> GrantedRequests {
        let mut granted = Vec::new();
        while let Some(next) = state.queue.front()
            && state.try_deduct_available_bytes(next.bytes)
            && let Some(request) = state.queue.pop_front()
        {
            request.granted.store(true, Ordering::Release);
            self.waiting_sender_count.fetch_sub(1, Ordering::Relaxed);
            granted.push(request);
        }
        GrantedRequests(granted)
    }

    /// Takes a buffer for compressed output from the pool.
    pub(crate) fn take_compression_buffer(&self) -> Vec<u8> {
        self.state.lock().compression_buffers.pop().unwrap_or_default()
    }

    /// Returns a compression buffer to the pool.
    pub(super) fn return_compression_buffer(&self, buffer: Vec<u8>) {
        self.state.lock().compression_buffers.push(buffer);
    }

    /// Returns the error for a sender that could not reserve `bytes`.
    #[cold]
    pub(crate) fn buffer_exhausted_error(&self, bytes: usize) -> Error {
        Error::new(ErrorKind::BufferExhausted { requested: bytes as u64, limit: self.limit as u64 })
    }
}

impl PoolState {
    fn try_deduct_available_bytes(&mut self, bytes: usize) -> bool {
        let Some(left) = self.available.checked_sub(bytes) else { return false };
        self.available = left;
        true
    }

    /// Returns a builder for a batch of `bytes` bytes. A pooled builder is reused only if it is no larger than needed,
    /// so that a small batch does not occupy a large buffer. Also frees pooled builders until their total capacity is
    /// at most `available`.
    fn builder(&mut self, bytes: usize) -> BatchBuilder {
        let is_fit = |builder: &BatchBuilder| builder.capacity() <= BatchBuilder::allocation_size_for(bytes);
        let builder = self.reusable_builders.iter().rposition(is_fit).map(|index| self.reusable_builders.remove(index));
        self.reusable_builder_bytes -= builder.as_ref().map_or(0, BatchBuilder::capacity);
        while self.available < self.reusable_builder_bytes {
            self.reusable_builder_bytes -=
                self.reusable_builders.pop().map_or(self.reusable_builder_bytes, |builder| builder.capacity());
        }
        builder.unwrap_or_else(BatchBuilder::new)
    }
}

impl BufferReservation {
    fn new(mut builder: BatchBuilder, bytes: usize) -> Self {
        builder.reserve(bytes);
        BufferReservation { builder, bytes }
    }
}

/// Requests that were granted memory and still have to be woken.
#[derive(Debug, Default)]
#[must_use = "these senders were granted buffer memory, and stay blocked unless they are woken"]
pub(crate) struct GrantedRequests(Vec<Arc<MemoryRequest>>);

impl GrantedRequests {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn extend(&mut self, other: GrantedRequests) {
        self.0.extend(other.0);
    }

    /// Wakes the waiting senders. The caller must hold no lock.
    pub(super) fn wake(self) {
        wake(self.0);
    }
}

fn wake(granted: Vec<Arc<MemoryRequest>>) {
    for request in granted {
        request.waiter.wake_catching_panic();
    }
}

impl MemoryWait<'_> {
    /// Returns the waiter that is woken when the request is granted.
    pub(crate) fn waiter(&self) -> &Arc<Waiter> {
        &self.request.waiter
    }

    /// Takes the buffer memory that the pool has reserved for this sender. Returns `None` if none has been granted yet.
    pub(crate) fn take_reservation_if_granted(&self) -> Option<BufferReservation> {
        let granted = &self.request.granted;
        // Load `granted` first, and swap it only if it is set. With an unconditional swap, the loom model checker
        // assumes that the swap could overwrite the pool's store that sets the flag.
        if !granted.load(Ordering::Acquire) || !granted.swap(false, Ordering::AcqRel) {
            return None;
        }
        let builder = self.memory.state.lock().builder(self.request.bytes);
        Some(BufferReservation::new(builder, self.request.bytes))
    }

    /// Blocks until the request is granted, `deadline` passes, or `is_cancelled` returns true. `is_cancelled` is
    /// checked before the first wait and after each [wake-up](BufferPool::wake_all).
    pub(super) fn block(
        &self,
        deadline: Option<Instant>,
        is_cancelled: impl Fn() -> bool,
    ) -> Option<BufferReservation> {
        loop {
            if is_cancelled() {
                return None;
            }
            if let Some(reservation) = self.take_reservation_if_granted() {
                return Some(reservation);
            }
            if !self.request.waiter.wait_until(deadline) {
                return self.take_reservation_if_granted();
            }
        }
    }
}

impl Drop for MemoryWait<'_> {
    fn drop(&mut self) {
        let mut state = self.memory.state.lock();
        let before = state.queue.len();
        state.queue.retain(|request| !Arc::ptr_eq(request, &self.request));
        if state.queue.len() < before {
            self.memory.waiting_sender_count.fetch_sub(1, Ordering::Relaxed);
            self.memory.grant_and_wake(state); // smaller requests after this one may fit
        } else {
            drop(state);
        }
        if self.request.granted.swap(false, Ordering::AcqRel) {
            let mut state = self.memory.state.lock();
            state.available += self.request.bytes;
            self.memory.grant_and_wake(state);
        }
    }
}
