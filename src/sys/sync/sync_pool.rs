//! A thread pool that helps the caller sync several files.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::vec;

use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Arc, Condvar, Mutex};

/// A small pool of sync threads, started on demand and joined on drop. The caller syncs files too, so it makes progress
/// even if no thread can be started or all are busy.
#[derive(Debug, Default)]
pub(in crate::sys) struct SyncPool {
    queue: Arc<SyncQueue>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The work queue of the pool's threads.
#[derive(Debug, Default)]
struct SyncQueue {
    state: Mutex<SyncQueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SyncQueueState {
    /// The batches of files that wait for a pool thread. A batch is queued once for each thread that should work on it.
    /// Its entries are removed once every file in it has been taken by some thread.
    batches: VecDeque<Arc<SyncBatch>>,
    is_closed: bool,
}

/// A function that syncs one file.
pub(in crate::sys) type SyncFileFn = fn(&File) -> io::Result<()>;

impl SyncPool {
    /// Maximum number of threads. Syncing 8 and 64 files took 0.97 and 7.9 ms sequentially, 0.4 and 3.0 ms with 7
    /// threads plus the caller, and 0.4 and 2.4 ms with 15 threads plus the caller.
    const THREADS: usize = 8;

    /// Calls `sync` on every file, and blocks until all calls have returned. Returns one result per file, in order.
    pub(in crate::sys) fn sync(&self, files: &[&File], sync: SyncFileFn) -> Vec<io::Result<()>> {
        if files.len() < 2 {
            return files.iter().map(|file| sync(file)).collect();
        }
        // Duplicate the file descriptors, because the pool's threads cannot borrow `files`. If duplicating fails, the
        // calling thread syncs all files itself.
        let copies = files.iter().map(|file| file.try_clone()).collect::<io::Result<Vec<_>>>();
        let Ok(copies) = copies else { return files.iter().map(|file| sync(file)).collect() };
        let batch = Arc::new(SyncBatch::new(copies, sync));
        self.enqueue_for_workers(&batch, files.len() - 1);
        batch.sync_unclaimed_files();
        self.queue.state.lock().batches.retain(|other| !Arc::ptr_eq(other, &batch));
        batch.wait()
    }

    /// Asks up to `worker_count` threads to work on `batch`.
    fn enqueue_for_workers(&self, batch: &Arc<SyncBatch>, worker_count: usize) {
        let worker_count = self.spawn_threads_up_to(worker_count.min(Self::THREADS)).min(worker_count);
        self.queue.state.lock().batches.extend((0..worker_count).map(|_| Arc::clone(batch)));
        for _ in 0..worker_count {
            self.queue.changed.notify_one();
        }
    }

    /// Starts threads until there are `wanted` of them or spawning fails. Returns the number of threads.
    fn spawn_threads_up_to(&self, wanted: usize) -> usize {
        let mut threads = self.threads.lock();
        while threads.len() < wanted {
            let queue = Arc::clone(&self.queue);
            match thread::spawn_named("thalweg-sync", move || queue.run_worker_loop()) {
                Ok(thread) => threads.push(thread),
                Err(_) => break,
            }
        }
        threads.len()
    }
}

impl Drop for SyncPool {
    fn drop(&mut self) {
        self.queue.state.lock().is_closed = true;
        self.queue.changed.notify_all();
        for thread in self.threads.get_mut().drain(..) {
            let _ = thread.join(); // `SyncBatch::sync_unclaimed_files` catches panics
        }
    }
}

impl SyncQueue {
    /// Runs the main loop of a pool thread.
    fn run_worker_loop(&self) {
        let mut state = self.state.lock();
        while !state.is_closed {
            match state.batches.pop_front() {
                Some(batch) => {
                    drop(state);
                    batch.sync_unclaimed_files();
                    drop(batch);
                    state = self.state.lock();
                }
                None => self.changed.wait(&mut state),
            }
        }
    }
}

/// A set of files that the caller and any idle pool threads sync together.
#[derive(Debug)]
struct SyncBatch {
    /// The files that no thread has claimed yet. The thread that claims a file also closes it.
    files: Mutex<std::iter::Enumerate<vec::IntoIter<File>>>,
    sync: SyncFileFn,
    results: Mutex<SyncResults>,
    finished: Condvar,
}

#[derive(Debug)]
struct SyncResults {
    by_file: Vec<io::Result<()>>,
    /// Number of files that have no result yet.
    remaining: usize,
}

impl SyncBatch {
    fn new(files: Vec<File>, sync: SyncFileFn) -> Self {
        let by_file = files.iter().map(|_| Ok(())).collect();
        let results = Mutex::new(SyncResults { by_file, remaining: files.len() });
        SyncBatch { files: Mutex::new(files.into_iter().enumerate()), sync, results, finished: Condvar::new() }
    }

    /// Claims and syncs files until none is left.
    fn sync_unclaimed_files(&self) {
        while let Some((index, file)) = self.claim_next_file() {
            let result = catch_unwind(AssertUnwindSafe(|| (self.sync)(&file)));
            drop(file);
            let mut results = self.results.lock();
            if let Some(slot) = results.by_file.get_mut(index) {
                *slot = result.unwrap_or_else(|_| Err(io::Error::other("the sync panicked")));
            }
            results.remaining -= 1;
            if results.remaining == 0 {
                self.finished.notify_one();
            }
        }
    }

    fn claim_next_file(&self) -> Option<(usize, File)> {
        self.files.lock().next()
    }

    /// Blocks until every file has a result, and returns the results.
    fn wait(&self) -> Vec<io::Result<()>> {
        let mut results = self.results.lock();
        while results.remaining > 0 {
            self.finished.wait(&mut results);
        }
        mem::take(&mut results.by_file)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::sync::OnceLock;

    fn files(count: usize) -> Vec<File> {
        (0..count).map(|_| tempfile::tempfile().unwrap()).collect()
    }

    #[test]
    fn files_are_synced_concurrently() {
        static ALL: OnceLock<Barrier> = OnceLock::new();
        ALL.set(Barrier::new(SyncPool::THREADS + 1)).unwrap();
        let pool = SyncPool::default();
        let files = files(SyncPool::THREADS + 1);
        let files: Vec<_> = files.iter().collect();
        // This hangs unless each file is synced on its own thread.
        let results = pool.sync(&files, |_| {
            ALL.get().unwrap().wait();
            Ok(())
        });
        assert!(results.len() == files.len() && results.iter().all(Result::is_ok));
    }

    /// Defends D10.
    #[test]
    fn panic_while_syncing_a_file_is_returned_as_an_error() {
        let pool = SyncPool::default();
        let mut files = files(20);
        for index in [3, 17] {
            files[index].set_len(1).unwrap();
        }
        files[0] = tempfile::tempfile().unwrap();
        let files: Vec<_> = files.iter().collect();
        for _ in 0..3 {
            let results = pool.sync(&files, |file| {
                assert_eq!(file.metadata().unwrap().len(), 0, "intentional panic for this test");
                file.sync_data()
            });
            for (index, result) in results.iter().enumerate() {
                assert_eq!(result.is_err(), [3, 17].contains(&index), "{index}: {result:?}");
            }
        }
    }

    #[test]
    fn sync_threads_start_on_demand_and_stop_with_the_pool() {
        let pool = SyncPool::default();
        let count = |pool: &SyncPool| pool.threads.lock().len();
        let files = files(40);
        let files: Vec<_> = files.iter().collect();
        for (synced, threads) in [(0, 0), (1, 0), (3, 2), (2, 2), (40, SyncPool::THREADS), (40, SyncPool::THREADS)] {
            assert_eq!(pool.sync(&files[..synced], File::sync_data).len(), synced);
            assert_eq!(count(&pool), threads, "after {synced} files");
            assert!(pool.queue.state.lock().batches.is_empty(), "a finished batch should leave the queue");
        }
        let queue = Arc::downgrade(&pool.queue);
        drop(pool);
        assert!(queue.upgrade().is_none(), "all threads should have exited and released the queue");
    }

    #[test]
    #[cfg(unix)]
    fn duplicated_descriptors_are_closed_after_sync() {
        let pool = SyncPool::default();
        for _ in 0..50 {
            let (reader, writer) = io::pipe().unwrap();
            let writer = File::from(std::os::fd::OwnedFd::from(writer));
            let others = files(8);
            let files: Vec<_> = [&writer].into_iter().chain(&others).collect();
            assert!(pool.sync(&files, File::sync_data)[0].is_err());
            drop(writer);
            // This returns immediately if all copies of the write end are closed, and hangs otherwise.
            assert_eq!(io::read_to_string(reader).unwrap(), "");
        }
    }
}
