//! The wake-up latency of a waiting fetch, compared with a bare wait for the same bytes in the same run.
//!
//! The benchmark needs two idle cores.
//!
//! - `lone`: one thread waits for the next record. Another appends it, and sleeps until the first has received it. The
//!   time runs from before the append until the fetch returns.
//! - `busy`: the same, but the appending thread keeps computing.
//! - `idle`: like `lone`, with a pause before each append, so that both cores enter a sleep state.
//! - `append`: the cost of an append without waiting fetches, and with fetches that wait for more data.
//!
//! `bare` does the same `pwrite`, stores the new end under a lock, and wakes the waiter through a condition variable,
//! or by unparking it in the `_future` variants. The condition variable is used with a deadline, like every fetch,
//! because setting and cancelling a timer is part of the cost of a wake-up.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use parking_lot::{Condvar, Mutex};
use thalweg::{FetchFuture, FetchOptions, Offset};

use support::bare::batch_of;
use support::log::{Log, no_linger, os};
use support::wake_ups::{Appender, block_on, wake_ups};
use support::{Group, directory, size, time};

fn main() {
    support::run(&[woken, append]);
}

/// A timeout that no fetch in this benchmark reaches.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The number of additional fetches that wait for more data than is ever appended.
const EXTRA_WAITERS: usize = 1000;
const VALUE: [u8; 1024] = [7; 1024];

fn woken(criterion: &mut Criterion) {
    for (name, appender, count) in
        [("lone", Appender::Sleeps, 200), ("busy", Appender::Works, 200), ("idle", Appender::Idles, 50)]
    {
        let (directory, count) = (directory(), size(count, 10));
        let columns = ["p50 us", "p99 us", "append us"];
        let bare = LazyCell::new(|| Bare::new(&directory.path().join("bare")));
        let mut group = Group::new(criterion, name, Throughput::Elements(count as u64), columns);
        group.bare("bare", || wake_ups(count, appender, &mut || bare.append(), &bare.waits()));
        let options = &FetchOptions::new().max_wait(MAX_WAIT);
        for (name, waiters) in [("fetch", 0), ("fetch, 1000 wait for more", EXTRA_WAITERS)] {
            let waited_for = LazyCell::new(|| log_with_waiters(waiters));
            group.function(name, || {
                let log = &waited_for.0;
                let begin = log.end();
                let fetch = |round| drop(log.partition.fetch(begin + round as Offset, options).unwrap());
                wake_ups(count, appender, &mut || log.send(1, &VALUE), &fetch)
            });
        }
        group.finish();

        let bare = LazyCell::new(|| BareFuture::new(&directory.path().join("bare future")));
        let mut group = Group::new(criterion, format!("{name}_future"), Throughput::Elements(count as u64), columns);
        group.bare("bare", || wake_ups(count, appender, &mut || bare.append(), &bare.waits()));
        let waited_for = LazyCell::new(|| log_with_waiters(0));
        group.function("fetch_async", || {
            let log = &waited_for.0;
            let begin = log.end();
            let fetch = |round| drop(block_on(log.partition.fetch_async(begin + round as Offset, options)).unwrap());
            wake_ups(count, appender, &mut || log.send(1, &VALUE), &fetch)
        });
        group.finish();
    }
}

fn append(criterion: &mut Criterion) {
    let (directory, count) = (directory(), size(2000, 20));
    let no_waiters = LazyCell::new(|| log_with_waiters(0));
    let mut group = Group::new(criterion, "append", Throughput::Elements(count as u64), []);
    group.bare("nobody waits", || {
        let log = &no_waiters.0;
        (time(|| log.send(count, &VALUE)), [])
    });
    let bare = LazyCell::new(|| Bare::new(&directory.path().join("bare")));
    group.function("bare pwrite", || (time(|| (0..count).for_each(|_| bare.append())), []));
    for (name, waiters) in [("one waits for more", 1), ("1000 wait for more", EXTRA_WAITERS)] {
        let waited_for = LazyCell::new(|| log_with_waiters(waiters));
        group.function(name, || {
            let log = &waited_for.0;
            (time(|| log.send(count, &VALUE)), [])
        });
    }
    group.finish();
}

/// Creates a log with one record, and `count` pending fetches that wait for more data than is ever appended.
fn log_with_waiters(count: usize) -> (Log, Vec<Pin<Box<FetchFuture>>>) {
    let log = Log::new(os(), no_linger());
    log.send(1, &VALUE);
    let far = i32::MAX as usize;
    let options = FetchOptions::new().min_bytes(far).max_bytes(far).max_partition_bytes(far);
    let options = options.max_wait(Duration::from_secs(3600));
    let park = |_| {
        let mut future = Box::pin(log.partition.fetch_async(log.end(), &options));
        assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        future
    };
    let waiters = (0..count).map(park).collect();
    (log, waiters)
}

/// The baseline for a blocking fetch: a file of batches, whose end one thread waits for on a condition variable.
struct Bare {
    file: File,
    batch: Vec<u8>,
    pos: AtomicU64,
    end: Mutex<u64>,
    moved: Condvar,
}

impl Bare {
    fn new(path: &Path) -> Self {
        let (pos, end, moved) = (AtomicU64::new(0), Mutex::new(0), Condvar::new());
        Bare { file: File::create(path).unwrap(), batch: batch_of(&VALUE), pos, end, moved }
    }

    fn append(&self) {
        let pos = self.pos.load(Ordering::Relaxed);
        self.file.write_all_at(&self.batch, pos).unwrap();
        self.pos.store(pos + self.batch.len() as u64, Ordering::Relaxed);
        *self.end.lock() = pos + self.batch.len() as u64;
        self.moved.notify_all();
    }

    fn waits(&self) -> impl Fn(usize) + Sync {
        let begin = *self.end.lock();
        move |round| {
            let deadline = Instant::now() + MAX_WAIT;
            let reached = begin + (round * self.batch.len()) as u64;
            let mut end = self.end.lock();
            while *end <= reached {
                assert!(!self.moved.wait_until(&mut end, deadline).timed_out());
            }
        }
    }
}

/// The baseline for an asynchronous fetch: like [`Bare`], but the waiting thread is parked and unparked.
struct BareFuture {
    file: File,
    batch: Vec<u8>,
    /// The end of the file, and the waiting thread.
    end: Mutex<(u64, Option<Thread>)>,
}

impl BareFuture {
    fn new(path: &Path) -> Self {
        BareFuture { file: File::create(path).unwrap(), batch: batch_of(&VALUE), end: Mutex::default() }
    }

    fn append(&self) {
        let pos = self.end.lock().0;
        self.file.write_all_at(&self.batch, pos).unwrap();
        let waits = {
            let mut end = self.end.lock();
            end.0 = pos + self.batch.len() as u64;
            end.1.take()
        };
        if let Some(waits) = waits {
            waits.unpark();
        }
    }

    fn waits(&self) -> impl Fn(usize) + Sync {
        let begin = self.end.lock().0;
        move |round| {
            let reached = begin + (round * self.batch.len()) as u64;
            loop {
                {
                    let mut end = self.end.lock();
                    if reached < end.0 {
                        return;
                    }
                    end.1 = Some(std::thread::current());
                }
                std::thread::park();
            }
        }
    }
}
