//! The thread that owns an io_uring instance.
//!
//! When a ring is closed, Linux interrupts each thread that has used it, as a signal would. An application's thread would get `EINTR`
//! from whatever it calls some milliseconds after closing a broker.

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::ring::Ring;
use crate::sync::thread::{Builder, JoinHandle};
use crate::sync::{Arc, Condvar, Mutex};
use crate::sys::ForkGuard;

type SyncResults = Vec<Option<io::Result<()>>>;

#[derive(Debug)]
pub(super) struct RingThread {
    channels: Arc<Channels>,
    thread: Option<JoinHandle<()>>,
    fork_guard: ForkGuard,
}

#[derive(Debug)]
struct Channels {
    opened: Slot<io::Result<()>>,
    /// `None` ends the thread.
    files: Slot<Option<Vec<File>>>,
    results: Slot<SyncResults>,
}

impl RingThread {
    /// Starts the thread. Fails if that or [`Ring::open`] does.
    pub(super) fn start() -> io::Result<Self> {
        RingThread::start_with(Ring::open, Ring::sync)
    }

    fn start_with<R: 'static>(
        open: fn() -> io::Result<R>,
        sync: fn(&mut R, &[&File]) -> SyncResults,
    ) -> io::Result<Self> {
        let channels = Arc::new(Channels { opened: Slot::new(), files: Slot::new(), results: Slot::new() });
        let own = Arc::clone(&channels);
        let thread = Builder::new().name("thalweg-ring".to_owned()).spawn(move || own.serve(open, sync))?;
        let started = RingThread { channels, thread: Some(thread), fork_guard: ForkGuard::current() };
        started.channels.opened.take().map(|()| started)
    }

    /// Runs [`Ring::sync`]. Returns `None` without syncing if the process has no descriptors to pass the files with.
    pub(super) fn sync(&mut self, files: &[&File]) -> Option<SyncResults> {
        let copies = files.iter().map(|file| file.try_clone().ok()).collect::<Option<_>>()?;
        self.channels.files.put(Some(copies));
        Some(self.channels.results.take())
    }
}

impl Drop for RingThread {
    fn drop(&mut self) {
        if !self.fork_guard.is_current() {
            return std::mem::forget(self.thread.take()); // a forked child does not have the thread
        }
        self.channels.files.put(None);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Channels {
    fn serve<R>(&self, open: fn() -> io::Result<R>, sync: fn(&mut R, &[&File]) -> SyncResults) {
        let panicked = || io::Error::other("the io_uring thread panicked");
        let mut ring = match catch_unwind(open).unwrap_or_else(|_| Err(panicked())) {
            Ok(ring) => ring,
            Err(error) => return self.opened.put(Err(error)),
        };
        self.opened.put(Ok(()));
        while let Some(files) = self.files.take() {
            // A panic may have discarded the only report of a failed sync, so the caller must not repeat it.
            let results = catch_unwind(AssertUnwindSafe(|| sync(&mut ring, &files.iter().collect::<Vec<_>>())))
                .unwrap_or_else(|_| files.iter().map(|_| Some(Err(panicked()))).collect());
            drop(files);
            self.results.put(results);
        }
    }
}

/// Passes one value at a time to another thread.
#[derive(Debug)]
struct Slot<T>(Mutex<Option<T>>, Condvar);

impl<T> Slot<T> {
    fn new() -> Self {
        Slot(Mutex::new(None), Condvar::new())
    }

    fn put(&self, value: T) {
        *self.0.lock() = Some(value);
        self.1.notify_one();
    }

    fn take(&self) -> T {
        let mut slot = self.0.lock();
        loop {
            if let Some(value) = slot.take() {
                return value;
            }
            self.1.wait(&mut slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_of_the_ring_is_returned_as_an_error() {
        RingThread::start_with::<()>(|| panic!("injected panic"), |_, _| Vec::new()).unwrap_err();
        let mut thread = RingThread::start_with(|| Ok(()), |_, _| panic!("injected panic")).unwrap();
        for _ in 0..2 {
            assert!(matches!(thread.sync(&[&tempfile::tempfile().unwrap()]).as_deref(), Some([Some(Err(_))])));
        }
    }
}
