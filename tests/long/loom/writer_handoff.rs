//! A lock-by-lock model of how `PartitionQueue` hands closed batches to the current writer, and of how callbacks are
//! handed to the thread that runs them. A thread that fails to get the lock leaves its work in the queue, and the
//! holder rechecks after unlocking. The controls show that work is stranded without that recheck.

use loom::thread;

use crate::explore;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering};

struct Queue {
    open: Mutex<Vec<usize>>,
    /// The batches that were written, in order.
    writer: Mutex<Vec<usize>>,
    crossing: Crossing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SecondLook {
    Taken,
    LeftOut,
}

/// A shared atomic that gives loom a point at which to switch threads. Loom switches only before conflicting
/// operations, and so would miss the interleavings between two unlocks that matter for `try_lock`.
struct Crossing(AtomicUsize);

impl Crossing {
    fn new() -> Self {
        Crossing(AtomicUsize::new(0))
    }

    fn pass(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Queue {
    fn new() -> Arc<Self> {
        let (open, writer) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        Arc::new(Queue { open, writer, crossing: Crossing::new() })
    }

    fn has_next(&self) -> bool {
        !self.open.lock().is_empty()
    }

    /// Writes the oldest queued batch while the writer lock is held. Returns whether there was one.
    fn write_next(&self, written: &mut Vec<usize>) -> bool {
        let mut open = self.open.lock();
        let next = (!open.is_empty()).then(|| open.remove(0));
        drop(open);
        self.crossing.pass();
        written.extend(next);
        next.is_some()
    }

    /// Models a send that fills a batch.
    fn push(&self, batch: usize, look: SecondLook) {
        self.open.lock().push(batch);
        self.crossing.pass();
        self.write_line(look);
    }

    fn write_line(&self, look: SecondLook) {
        loop {
            let Some(mut writer) = self.writer.try_lock() else { return };
            self.write_next(&mut writer);
            drop(writer);
            if look == SecondLook::LeftOut || !self.has_next() {
                return;
            }
        }
    }

    /// Models the sync leader, which blocks on the writer lock and writes all batches.
    fn write(&self, look: SecondLook) {
        loop {
            let mut writer = self.writer.lock();
            let has_written = self.write_next(&mut writer);
            drop(writer);
            if !has_written && (look == SecondLook::LeftOut || !self.has_next()) {
                return;
            }
        }
    }

    fn check(&self, batches: usize) {
        assert!(!self.has_next(), "a batch is stranded in the queue");
        let written = self.writer.lock();
        assert_eq!(written.len(), batches);
        // Each thread's batches must be in order. A thread's second batch has the number of its first plus 10.
        let at = |batch| written.iter().position(|written| *written == batch);
        assert!((1..3).all(|first| at(first + 10).is_none_or(|second| at(first) < Some(second))), "out of order");
    }
}

fn two_push(look: SecondLook) {
    let queue = Queue::new();
    let other = Arc::clone(&queue);
    let other = thread::spawn(move || [1, 11].into_iter().for_each(|batch| other.push(batch, look)));
    [2, 12].into_iter().for_each(|batch| queue.push(batch, look));
    other.join().unwrap();
    queue.check(4);
}

#[test]
fn concurrent_senders_strand_no_batch() {
    explore(|| two_push(SecondLook::Taken));
}

#[test]
#[should_panic(expected = "a batch is stranded in the queue")]
fn control_sender_without_recheck_strands_a_batch() {
    explore(|| two_push(SecondLook::LeftOut));
}

fn one_pushes_one_syncs(look: SecondLook) {
    let queue = Queue::new();
    let syncing = Arc::clone(&queue);
    let syncing = thread::spawn(move || syncing.write(look));
    [1, 11].into_iter().for_each(|batch| queue.push(batch, SecondLook::Taken));
    syncing.join().unwrap();
    queue.check(2);
}

#[test]
fn sender_racing_with_sync_strands_no_batch() {
    explore(|| one_pushes_one_syncs(SecondLook::Taken));
}

#[test]
#[should_panic(expected = "a batch is stranded in the queue")]
fn control_sync_without_recheck_strands_a_batch() {
    explore(|| one_pushes_one_syncs(SecondLook::LeftOut));
}

struct Callbacks {
    ready: Mutex<Vec<usize>>,
    running: Mutex<Vec<usize>>,
    again: AtomicBool,
    crossing: Crossing,
}

impl Callbacks {
    /// Marks a callback as ready, and runs the ready callbacks unless another thread is doing so.
    fn settle_and_run(&self, callback: usize, look: SecondLook) {
        self.ready.lock().push(callback);
        self.again.store(true, Ordering::SeqCst);
        self.crossing.pass();
        while self.again.load(Ordering::SeqCst) {
            let Some(mut running) = self.running.try_lock() else { return };
            self.again.store(false, Ordering::SeqCst);
            running.append(&mut self.ready.lock());
            self.crossing.pass();
            drop(running);
            if look == SecondLook::LeftOut {
                return;
            }
        }
    }
}

fn two_settle(look: SecondLook) {
    let (ready, running) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let callbacks = Arc::new(Callbacks { ready, running, again: AtomicBool::new(false), crossing: Crossing::new() });
    let other = Arc::clone(&callbacks);
    let other = thread::spawn(move || other.settle_and_run(1, look));
    callbacks.settle_and_run(2, look);
    other.join().unwrap();
    assert_eq!(callbacks.running.lock().len(), 2, "a callback is not run");
}

#[test]
fn concurrent_completions_run_every_callback() {
    explore(|| two_settle(SecondLook::Taken));
}

#[test]
#[should_panic(expected = "a callback is not run")]
fn control_without_recheck_a_callback_is_not_run() {
    explore(|| two_settle(SecondLook::LeftOut));
}
