//! The thread that has the directory open for a command while the application does not.
//!
//! A command that writes is always a client of the directory's socket. It therefore continues, without storing a record twice, when
//! the directory passes between the application, this thread and those of other commands.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use thalweg::admin::OwnerKind;
use thalweg::{Broker, Connection, ReadOnlyBroker};

use super::{connect, write_for_application};
use crate::failure::{CommandError, Result};

/// How often the thread checks whether the directory is wanted, or has no owner.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long the directory must have no owner before the thread opens it. An application that waits for it comes first.
const VACANCY_MIN: Duration = Duration::from_millis(250);

/// Dropping it closes the directory, if this process has it open.
pub(super) struct StandIn(Arc<Shared>);

struct Shared {
    path: PathBuf,
    /// Cleared before the socket closes.
    is_open: AtomicBool,
    is_done: Mutex<bool>,
    done: Condvar,
    /// The first error of a close. It is locked while the thread has the directory open.
    close_error: Mutex<Option<thalweg::Error>>,
}

impl StandIn {
    pub(super) fn new(path: &Path) -> Self {
        let (is_open, is_done, done, close_error) = Default::default();
        StandIn(Arc::new(Shared { path: path.to_owned(), is_open, is_done, done, close_error }))
    }

    /// Opens the directory, and keeps it until it is wanted. The inner error is that of the open.
    pub(super) fn open(&self) -> Result<thalweg::Result<()>> {
        let (shared, (sender, opened)) = (Arc::clone(&self.0), mpsc::channel());
        spawn(move || {
            let held = write_for_application(&shared.path).map(|()| shared.hold(|| drop(sender.send(Ok(Ok(()))))));
            let _ = sender.send(held);
        })?;
        opened
            .recv()
            .map_err(|_| CommandError::Failed("internal error: opening the directory has panicked".to_owned()))?
    }

    /// Returns whether the thread has the directory open and is not giving it away.
    pub(super) fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Acquire)
    }

    /// Opens the directory whenever `connection` has lost its owner.
    pub(super) fn watch(&self, connection: Arc<Connection>) -> Result<()> {
        let shared = Arc::clone(&self.0);
        spawn(move || {
            let (mut owner, mut seen_at, mut may_open) = (None, Instant::now(), true);
            while !shared.sleep_until_done() {
                let current = connection.owner_process_id();
                if current.is_some() {
                    seen_at = Instant::now();
                } else if may_open && VACANCY_MIN < seen_at.elapsed() {
                    shared.replace_owner();
                    seen_at = Instant::now();
                }
                // The command's own connection would wait for an owner that ends just now.
                if std::mem::replace(&mut owner, current) != current && current.is_some() {
                    let kind = connect(&shared.path, Duration::ZERO).and_then(|probe| probe.owner_kind());
                    may_open = !matches!(kind, Ok(OwnerKind::OlderApplication));
                }
            }
        })
    }

    /// Closes the directory, and returns the first error of this close or an earlier one.
    pub(super) fn finish(&self) -> thalweg::Result<()> {
        *self.0.is_done.lock() = true;
        self.0.done.notify_all();
        self.0.close_error.lock().take().map_or(Ok(()), Err)
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        let _ = self.finish(); // the command has failed already
    }
}

fn spawn(run: impl FnOnce() + Send + 'static) -> Result<()> {
    Ok(thread::Builder::new().name("stand-in".to_owned()).spawn(run).map(drop)?)
}

impl Shared {
    /// Waits for one interval, and returns whether the command is done.
    fn sleep_until_done(&self) -> bool {
        let mut is_done = self.is_done.lock();
        self.done.wait_while_for(&mut is_done, |is_done| !*is_done, CHECK_INTERVAL);
        *is_done
    }

    /// Has the directory open until it is wanted or the command is done. Returns the error of the open.
    fn hold(&self, on_open: impl FnOnce()) -> thalweg::Result<()> {
        let (mut close_error, mut has_opened) = (self.close_error.lock(), false);
        if *self.is_done.lock() {
            return Ok(());
        }
        let closed = Broker::borrow(&self.path, |connection| {
            has_opened = true;
            self.is_open.store(true, Ordering::Release);
            on_open();
            while !self.sleep_until_done() && !connection.broker().is_some_and(Broker::is_wanted) {}
            self.is_open.store(false, Ordering::Release);
        });
        closed.or_else(|error| if has_opened { Ok(_ = close_error.get_or_insert(error)) } else { Err(error) })
    }

    /// If this fails, the command's calls wait for another owner, and then report that there is none.
    fn replace_owner(&self) {
        // A volume that was unmounted must not become a data directory. Other systems cannot change their user now.
        let may_write = || (cfg!(target_os = "linux") || !is_root()) && write_for_application(&self.path).is_ok();
        if ReadOnlyBroker::open(&self.path).is_ok() && may_write() {
            let _ = self.hold(|| {});
        }
    }
}

fn is_root() -> bool {
    #[cfg(unix)]
    return rustix::process::geteuid().is_root();
    #[cfg(not(unix))]
    false
}
