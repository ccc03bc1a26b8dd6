//! A lock-by-lock model of how `PartitionQueue` hands closed batches to the current writer, and of how callbacks are
//! handed to the thread that runs them. A thread that fails to get the lock leaves its work in the queue, and the
//! holder rechecks after unlocking. The controls show that work is stranded without that recheck.

use loom::thread;

use crate::explore;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering};

struct QueueModel {
    open: Mutex<Vec<usize>>,
    /// The batches that were written, in order.
    writer: Mutex<Vec<usize>>,
    switch_point: SwitchPoint,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Recheck {
    Enabled,
    Disabled,
}

/// A shared atomic that gives loom a point at which to switch threads. Loom switches only before conflicting
/// operations, and so would miss the interleavings between two unlocks that matter for `try_lock`.
struct SwitchPoint(AtomicUsize);

impl SwitchPoint {
    fn new() -> Self {
        SwitchPoint(AtomicUsize::new(0))
    }

    fn pass(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl QueueModel {
    fn new() -> Arc<Self> {
        let (open, writer) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        Arc::new(QueueModel { open, writer, switch_point: SwitchPoint::new() })
    }

    fn has_next(&self) -> bool {
        !self.open.lock().is_empty()
    }

    /// Writes the oldest queued batch while the writer lock is held. Returns whether there was one.
    fn write_next(&self, written: &mut Vec<usize>) -> bool {
        let mut open = self.open.lock();
        let next = (!open.is_empty()).then(|| open.remove(0));
        drop(open);
        self.switch_point.pass();
        written.extend(next);
        next.is_some()
    }

    /// Models a send that fills a batch.
    fn push(&self, batch: usize, recheck: Recheck) {
        self.open.lock().push(batch);
        self.switch_point.pass();
        self.write_closed_batches(recheck);
    }

    fn write_closed_batches(&self, recheck: Recheck) {
        loop {
            let Some(mut writer) = self.writer.try_lock() else { return };
            self.write_next(&mut writer);
            drop(writer);
            if recheck == Recheck::Disabled || !self.has_next() {
                return;
            }
        }
    }

    /// Models the sync leader, which blocks on the writer lock and writes all batches.
    fn write(&self, recheck: Recheck) {
        loop {
            let mut writer = self.writer.lock();
            let has_written = self.write_next(&mut writer);
            drop(writer);
            if !has_written && (recheck == Recheck::Disabled || !self.has_next()) {
                return;
            }
        }
    }

    fn check(&self, batches: usize) {
        assert!(!self.has_next(), "a batch is stranded in the queue");
        let written = self.writer.lock();
        assert_eq!(written.len(), batches);
        // Each thread's batches must be in order. A thread's second batch has the number of its first plus 10.
        let position = |batch| written.iter().position(|written| *written == batch);
        assert!(
            (1..3).all(|first| position(first + 10).is_none_or(|second| position(first) < Some(second))),
            "out of order"
        );
    }
}

fn two_senders(recheck: Recheck) {
    let queue = QueueModel::new();
    let other = Arc::clone(&queue);
    let other = thread::spawn(move || [1, 11].into_iter().for_each(|batch| other.push(batch, recheck)));
    [2, 12].into_iter().for_each(|batch| queue.push(batch, recheck));
    other.join().unwrap();
    queue.check(4);
}

#[test]
fn no_batch_is_left_unwritten_when_two_senders_race() {
    explore(|| two_senders(Recheck::Enabled));
}

#[test]
#[should_panic(expected = "a batch is stranded in the queue")]
fn negative_control_batch_stays_unwritten_unless_sender_rechecks_queue() {
    explore(|| two_senders(Recheck::Disabled));
}

fn sender_and_sync(recheck: Recheck) {
    let queue = QueueModel::new();
    let syncing = Arc::clone(&queue);
    let syncing = thread::spawn(move || syncing.write(recheck));
    [1, 11].into_iter().for_each(|batch| queue.push(batch, Recheck::Enabled));
    syncing.join().unwrap();
    queue.check(2);
}

#[test]
fn no_batch_is_left_unwritten_when_sender_races_with_fsync() {
    explore(|| sender_and_sync(Recheck::Enabled));
}

#[test]
#[should_panic(expected = "a batch is stranded in the queue")]
fn negative_control_batch_stays_unwritten_unless_syncing_thread_rechecks_queue() {
    explore(|| sender_and_sync(Recheck::Disabled));
}

struct CallbacksModel {
    ready: Mutex<Vec<usize>>,
    running: Mutex<Vec<usize>>,
    again: AtomicBool,
    switch_point: SwitchPoint,
}

impl CallbacksModel {
    /// Marks a callback as ready, and runs the ready callbacks unless another thread is doing so.
    fn complete_and_run(&self, callback: usize, recheck: Recheck) {
        self.ready.lock().push(callback);
        self.again.store(true, Ordering::SeqCst);
        self.switch_point.pass();
        while self.again.load(Ordering::SeqCst) {
            let Some(mut running) = self.running.try_lock() else { return };
            self.again.store(false, Ordering::SeqCst);
            running.append(&mut self.ready.lock());
            self.switch_point.pass();
            drop(running);
            if recheck == Recheck::Disabled {
                return;
            }
        }
    }
}

fn two_completions(recheck: Recheck) {
    let (ready, running) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let callbacks =
        Arc::new(CallbacksModel { ready, running, again: AtomicBool::new(false), switch_point: SwitchPoint::new() });
    let other = Arc::clone(&callbacks);
    let other = thread::spawn(move || other.complete_and_run(1, recheck));
    callbacks.complete_and_run(2, recheck);
    other.join().unwrap();
    assert_eq!(callbacks.running.lock().len(), 2, "a callback is not run");
}

#[test]
fn every_callback_runs_when_two_threads_complete_sends_concurrently() {
    explore(|| two_completions(Recheck::Enabled));
}

#[test]
#[should_panic(expected = "a callback is not run")]
fn negative_control_callback_never_runs_unless_queue_is_rechecked() {
    explore(|| two_completions(Recheck::Disabled));
}
