//! Tests of the buffer pool's buffer reuse and wake-ups.

use super::memory::{BufferPool, BufferReservation};
use crate::sync::Arc;

#[test]
fn pool_does_not_reuse_large_buffer_for_small_batch() {
    let memory = BufferPool::new(1_000_000);
    let take = |bytes: usize| std::iter::from_fn(|| memory.try_reserve(bytes)).collect::<Vec<_>>();
    let held = |shares: &[BufferReservation]| shares.iter().map(|share| share.builder.capacity()).sum::<usize>();
    let large = take(100_000);
    assert_eq!(large.len(), 10);
    large.into_iter().for_each(|share| memory.release(share));
    let small = take(1000);
    assert_eq!(small.len(), 1000);
    assert!(held(&small) <= 1_000_000 + small.len() * 64, "{}", held(&small));
    small.into_iter().for_each(|share| memory.release(share));
    assert_eq!(memory.available(), 1_000_000);
    assert!(memory.reusable_builder_bytes() <= 1_000_000);
}

#[test]
fn released_buffer_is_reused() {
    let memory = BufferPool::new(10_000);
    let share = memory.try_reserve(1000).unwrap();
    let begin = |share: &mut BufferReservation| share.builder.spare_capacity(1).as_ptr();
    let mut share = share;
    let first = begin(&mut share);
    memory.release(share);
    assert_eq!(begin(&mut memory.try_reserve(1000).unwrap()), first);
}

/// A waker that runs inline and locks the pool.
struct PoolLockingWaker(Arc<BufferPool>);

impl std::task::Wake for PoolLockingWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.available();
    }
}

#[test]
fn waker_can_lock_buffer_pool_without_deadlock() {
    let (ended, has_ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let memory = Arc::new(BufferPool::new(1000));
        let share = memory.try_reserve(1000).unwrap();
        let wait = memory.enqueue(1000);
        let waker = std::task::Waker::from(Arc::new(PoolLockingWaker(Arc::clone(&memory))));
        let listen = || while wait.waiter().poll(&waker) {};
        listen();
        memory.wake_all();
        listen();
        memory.release(share);
        assert!(wait.take_reservation_if_granted().is_some());
        ended.send(()).unwrap();
    });
    has_ended.recv_timeout(std::time::Duration::from_secs(20)).expect("the pool must not hold its lock while waking");
}
