//! Flat combining: one thread serves the requests of all threads that arrive at about the same time.
//!
//! The first thread to arrive becomes the leader of a round. Later threads queue their requests and wait. The state
//! that the requests change thus stays in one core's cache, and the leader can share work between them. A request that
//! misses a round is served in the next one, which its own thread starts if no other thread does.

use std::hint;

use crate::sync::{Arc, AtomicBool, Condvar, Mutex, MutexGuard, Ordering, thread};

/// How often a waiting thread checks its request before it checks whether it must lead a round itself.
const SPINS_PER_ATTEMPT: u32 = 64;

/// The number of attempts after which a waiting thread yields its core between attempts, because the leader may need
/// it. A round takes a few microseconds, which is less than it costs to wake a thread.
const ATTEMPTS_BEFORE_YIELD: u32 = 4;

/// The number of attempts after which a waiting thread sleeps, because the leader is probably blocked on the disk.
const ATTEMPTS_BEFORE_SLEEP: u32 = 24;

/// A queue of requests of type `T`, which are served in rounds.
#[derive(Debug, Default)]
pub(super) struct Combiner<T> {
    state: Mutex<CombinerState<T>>,
    round_ended: Condvar,
}

#[derive(Debug, Default)]
struct CombinerState<T> {
    has_leader: bool,
    /// The requests that no round has taken yet.
    queued: Vec<Arc<RequestSlot<T>>>,
    /// The empty request list of the last round, kept for reuse.
    spare: Vec<Arc<RequestSlot<T>>>,
}

/// The storage for one thread's request, which the leader replaces with the response. It is reused for each request.
#[derive(Debug, Default)]
pub(in crate::queue) struct RequestSlot<T> {
    value: Mutex<T>,
    /// Set by the leader when its round has ended, and cleared by the owner before it queues the slot. The owner also
    /// reads it under the combiner's lock before it leads or sleeps, and then cannot see a stale `false`.
    is_served: AtomicBool,
}

/// The requests that a leader serves together. Dropping it releases their threads, even after a panic.
#[derive(Debug)]
pub(super) struct Round<'a, T> {
    combiner: &'a Combiner<T>,
    slots: Vec<Arc<RequestSlot<T>>>,
    /// The index of the slot that `next_request` returns next.
    next_index: usize,
}

impl<T> RequestSlot<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Acquire)
    }
}

impl<T> Combiner<T> {
    /// Submits the request in `slot`. Returns `None` once another thread has served it. Otherwise the calling thread
    /// must serve the returned round, which includes this request. It must not run application code meanwhile.
    pub(super) fn submit(&self, slot: &Arc<RequestSlot<T>>) -> Option<Round<'_, T>> {
        slot.is_served.store(false, Ordering::Relaxed);
        let (queued, mut attempts) = (Arc::clone(slot), 0);
        let mut state = self.state.lock();
        state.queued.push(queued);
        while state.has_leader {
            if attempts < ATTEMPTS_BEFORE_SLEEP {
                drop(state);
                attempts += 1;
                if ATTEMPTS_BEFORE_YIELD < attempts {
                    thread::yield_now();
                }
                for _ in 0..SPINS_PER_ATTEMPT {
                    if slot.is_served() {
                        return None;
                    }
                    hint::spin_loop();
                }
                state = self.state.lock();
            } else {
                self.round_ended.wait(&mut state);
            }
            if slot.is_served() {
                return None;
            }
        }
        state.has_leader = true;
        let spare = std::mem::take(&mut state.spare);
        Some(Round { combiner: self, slots: std::mem::replace(&mut state.queued, spare), next_index: 0 })
    }
}

impl<T> Round<'_, T> {
    /// Returns the next request, which may have arrived since the round began. The round is finite, because each thread
    /// has only one request in it.
    pub(super) fn next_request(&mut self) -> Option<MutexGuard<'_, T>> {
        if self.next_index == self.slots.len() {
            self.slots.append(&mut self.combiner.state.lock().queued);
        }
        let slot = self.slots.get(self.next_index)?;
        self.next_index += 1;
        Some(slot.lock())
    }

    /// Returns all requests that the round has taken.
    pub(super) fn requests(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.slots.iter().map(|slot| slot.lock())
    }
}

impl<T> Drop for Round<'_, T> {
    fn drop(&mut self) {
        for slot in self.slots.drain(..) {
            slot.is_served.store(true, Ordering::Release);
        }
        let mut state = self.combiner.state.lock();
        (state.has_leader, state.spare) = (false, std::mem::take(&mut self.slots));
        drop(state);
        self.combiner.round_ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    /// Submits a counter, and increments all counters of the round if this thread leads it. Returns whether it did.
    fn increment(combiner: &Combiner<u32>, slot: &Arc<RequestSlot<u32>>) -> bool {
        let Some(mut round) = combiner.submit(slot) else { return false };
        while let Some(mut counter) = round.next_request() {
            *counter += 1;
        }
        true
    }

    fn wait_until_queued(combiner: &Combiner<u32>, count: usize) {
        while combiner.state.lock().queued.len() < count {
            thread::yield_now();
        }
    }

    #[test]
    fn each_request_is_served_once_before_its_thread_continues() {
        let combiner = Combiner::default();
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let slot = Arc::default();
                    for count in 1..=5000 {
                        increment(&combiner, &slot);
                        assert_eq!(*slot.lock(), count);
                    }
                });
            }
        });
    }

    #[test]
    fn requests_that_arrive_during_a_round_join_it() {
        let combiner = Combiner::default();
        let mut round = combiner.submit(&Arc::default()).unwrap();
        thread::scope(|scope| {
            let others = [(); 3].map(|()| scope.spawn(|| increment(&combiner, &Arc::default())));
            wait_until_queued(&combiner, 3);
            while round.next_request().is_some() {}
            assert_eq!(round.requests().count(), 4);
            drop(round);
            assert_eq!(others.map(|other| other.join().unwrap()), [false; 3]);
        });
    }

    #[test]
    fn sleeping_thread_leads_the_next_round_after_the_leader_panics() {
        let combiner = Combiner::default();
        let round = combiner.submit(&Arc::default()).unwrap();
        thread::scope(|scope| {
            let other = scope.spawn(|| increment(&combiner, &Arc::default()));
            while !combiner.round_ended.notify_one() {
                thread::yield_now(); // until the other thread has gone to sleep once
            }
            catch_unwind(AssertUnwindSafe(move || {
                let _round = round;
                panic!("injected panic");
            }))
            .unwrap_err();
            assert!(other.join().unwrap());
        });
    }
}
