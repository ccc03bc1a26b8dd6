//! The producer's buffer pool: no sender waits forever, no bytes leak, and requests are served in FIFO order.

use loom::thread;

use crate::explore;
use crate::memory::{BufferPool, BufferReservation};
use crate::sync::Arc;

/// Reserves memory as `send` does, blocking if there is too little.
fn take(memory: &BufferPool, bytes: usize) -> BufferReservation {
    memory.try_reserve(bytes).unwrap_or_else(|| memory.enqueue(bytes).block(None, || false).unwrap())
}

fn assert_pool_is_idle(memory: &BufferPool) {
    assert_eq!(memory.available(), memory.limit(), "bytes were leaked");
    assert!(!memory.has_waiters(), "the pool still counts a waiter");
}

#[test]
fn released_buffer_memory_is_granted_to_waiting_senders() {
    explore(|| {
        let memory = Arc::new(BufferPool::new(2));
        let others = [1, 2].map(|bytes| {
            let memory = Arc::clone(&memory);
            thread::spawn(move || memory.release(take(&memory, bytes)))
        });
        memory.release(take(&memory, 2));
        others.into_iter().for_each(|other| other.join().unwrap());
        assert_pool_is_idle(&memory);
    });
}

/// A reservation that is dropped instead of released is leaked for good, and the scenarios must detect that.
#[test]
#[should_panic(expected = "bytes were leaked")]
fn negative_control_dropped_memory_reservation_is_detected_as_leak() {
    explore(|| {
        let memory = Arc::new(BufferPool::new(2));
        let other = Arc::clone(&memory);
        let other = thread::spawn(move || _ = take(&other, 1));
        memory.release(take(&memory, 1));
        other.join().unwrap();
        assert_pool_is_idle(&memory);
    });
}

/// Cancels a request, which must pass its bytes and its position on to the next one, even if it was granted
/// concurrently. The next request is polled instead of awaited, because a deadlock does not become a clean panic when
/// destructors take locks.
fn cancel_first_request(forget: bool) {
    let memory = Arc::new(BufferPool::new(2));
    let held = memory.try_reserve(1).unwrap();
    let (first, second) = (memory.enqueue(2), memory.enqueue(1));
    let releaser = Arc::clone(&memory);
    let releaser = thread::spawn(move || releaser.release(held));
    if forget {
        std::mem::forget(first)
    } else {
        drop(first)
    }
    releaser.join().unwrap();
    let served = second.take_reservation_if_granted();
    drop(second);
    assert!(served.is_some(), "the next request was not granted");
    memory.release(served.unwrap());
    assert_pool_is_idle(&memory);
}

#[test]
fn cancelled_memory_request_unblocks_the_next_request_and_leaks_nothing() {
    explore(|| cancel_first_request(false));
}

#[test]
#[should_panic(expected = "the next request was not granted")]
fn negative_control_leaked_memory_request_blocks_the_next_request() {
    explore(|| cancel_first_request(true));
}

/// A later, small request must not overtake a large one.
#[test]
fn memory_requests_are_granted_in_fifo_order() {
    explore(|| {
        let memory = Arc::new(BufferPool::new(2));
        let held = [memory.try_reserve(1).unwrap(), memory.try_reserve(1).unwrap()];
        let (large, small) = (memory.enqueue(2), memory.enqueue(1));
        let releasers = held.map(|held| {
            let memory = Arc::clone(&memory);
            thread::spawn(move || memory.release(held))
        });
        assert!(memory.try_reserve(1).is_none(), "a new request overtook the waiting ones");
        releasers.into_iter().for_each(|releaser| releaser.join().unwrap());
        assert!(small.take_reservation_if_granted().is_none(), "the small one is served before the large one");
        memory.release(large.take_reservation_if_granted().unwrap());
        memory.release(small.take_reservation_if_granted().unwrap());
        assert_pool_is_idle(&memory);
    });
}
