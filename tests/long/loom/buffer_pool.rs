//! The producer's buffer pool: no sender waits forever, no bytes leak, and requests are served in FIFO order.

use loom::thread;

use crate::explore;
use crate::memory::{Memory, Share};
use crate::sync::Arc;

/// Reserves memory as `send` does, blocking if there is too little.
fn take(memory: &Memory, bytes: usize) -> Share {
    memory.try_take(bytes).unwrap_or_else(|| memory.wait(bytes).block(None, || false).unwrap())
}

fn is_whole(memory: &Memory) {
    assert_eq!(memory.available(), memory.limit(), "bytes were leaked");
    assert!(!memory.is_short(), "the pool still counts a waiter");
}

#[test]
fn released_memory_is_granted_to_waiters() {
    explore(|| {
        let memory = Arc::new(Memory::new(2));
        let others = [1, 2].map(|bytes| {
            let memory = Arc::clone(&memory);
            thread::spawn(move || memory.give_back(take(&memory, bytes)))
        });
        memory.give_back(take(&memory, 2));
        others.into_iter().for_each(|other| other.join().unwrap());
        is_whole(&memory);
    });
}

/// A reservation that is dropped instead of released is leaked for good, and the scenarios must detect that.
#[test]
#[should_panic(expected = "bytes were leaked")]
fn control_dropped_reservation_is_detected_as_leak() {
    explore(|| {
        let memory = Arc::new(Memory::new(2));
        let other = Arc::clone(&memory);
        let other = thread::spawn(move || _ = take(&other, 1));
        memory.give_back(take(&memory, 1));
        other.join().unwrap();
        is_whole(&memory);
    });
}

/// Cancels a request, which must pass its bytes and its position on to the next one, even if it was granted
/// concurrently. The next request is polled instead of awaited, because a deadlock does not become a clean panic when
/// destructors take locks.
fn one_gives_up(forget: bool) {
    let memory = Arc::new(Memory::new(2));
    let held = memory.try_take(1).unwrap();
    let (first, behind) = (memory.wait(2), memory.wait(1));
    let giver = Arc::clone(&memory);
    let giver = thread::spawn(move || giver.give_back(held));
    if forget {
        std::mem::forget(first)
    } else {
        drop(first)
    }
    giver.join().unwrap();
    let served = behind.take();
    drop(behind);
    assert!(served.is_some(), "the next request was not granted");
    memory.give_back(served.unwrap());
    is_whole(&memory);
}

#[test]
fn cancelled_request_unblocks_the_next_and_leaks_nothing() {
    explore(|| one_gives_up(false));
}

#[test]
#[should_panic(expected = "the next request was not granted")]
fn control_leaked_request_blocks_the_next() {
    explore(|| one_gives_up(true));
}

/// A later, small request must not overtake a large one.
#[test]
fn memory_requests_are_granted_in_fifo_order() {
    explore(|| {
        let memory = Arc::new(Memory::new(2));
        let held = [memory.try_take(1).unwrap(), memory.try_take(1).unwrap()];
        let (large, small) = (memory.wait(2), memory.wait(1));
        let givers = held.map(|held| {
            let memory = Arc::clone(&memory);
            thread::spawn(move || memory.give_back(held))
        });
        assert!(memory.try_take(1).is_none(), "a new request overtook the waiting ones");
        givers.into_iter().for_each(|giver| giver.join().unwrap());
        assert!(small.take().is_none(), "the small one is served before the large one");
        memory.give_back(large.take().unwrap());
        memory.give_back(small.take().unwrap());
        is_whole(&memory);
    });
}
