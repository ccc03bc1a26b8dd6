//! The thread that owns an io_uring instance.
//!
//! When a ring is closed, Linux interrupts each thread that has used it, as a signal would. An application's thread would get `EINTR`
//! from whatever it calls some milliseconds after closing a broker.

use std::fs::File;
use std::io;

use super::ring::Ring;
use crate::sync::thread::{Builder, JoinHandle};
use crate::sync::{Arc, Condvar, Mutex};

#[derive(Debug)]
pub(super) struct RingThread {
    channels: Arc<Channels>,
    thread: Option<JoinHandle<()>>,
    process_id: u32,
}

#[derive(Debug)]
struct Channels {
    opened: Slot<io::Result<()>>,
    /// `None` ends the thread.
    files: Slot<Option<Vec<File>>>,
    results: Slot<Vec<Option<io::Result<()>>>>,
}

impl RingThread {
    /// Starts the thread. Fails if that or [`Ring::open`] does.
    pub(super) fn start() -> io::Result<Self> {
        let channels = Arc::new(Channels { opened: Slot::new(), files: Slot::new(), results: Slot::new() });
        let own = Arc::clone(&channels);
        let thread = Builder::new().name("thalweg-ring".to_owned()).spawn(move || own.serve())?;
        let started = RingThread { channels, thread: Some(thread), process_id: std::process::id() };
        started.channels.opened.take().map(|()| started)
    }

    /// Runs [`Ring::sync`]. Returns `None` without syncing if the process has no descriptors to pass the files with.
    pub(super) fn sync(&mut self, files: &[&File]) -> Option<Vec<Option<io::Result<()>>>> {
        let copies = files.iter().map(|file| file.try_clone().ok()).collect::<Option<_>>()?;
        self.channels.files.put(Some(copies));
        Some(self.channels.results.take())
    }
}

impl Drop for RingThread {
    fn drop(&mut self) {
        if self.process_id != std::process::id() {
            return std::mem::forget(self.thread.take()); // a forked child does not have the thread
        }
        self.channels.files.put(None);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Channels {
    fn serve(&self) {
        let mut ring = match Ring::open() {
            Ok(ring) => ring,
            Err(error) => return self.opened.put(Err(error)),
        };
        self.opened.put(Ok(()));
        while let Some(files) = self.files.take() {
            let results = ring.sync(&files.iter().collect::<Vec<_>>());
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
