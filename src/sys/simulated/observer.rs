//! A hook with which the project's simulation aims faults at single operations, and learns which operations they have hit.

#![cfg_attr(not(feature = "_scheduler"), allow(dead_code, unreachable_pub, reason = "only the simulation observes"))]

use std::io;
use std::path::Path;

use super::fault::OperationKind;
use crate::sync::Arc;
use crate::sync::native::Mutex;
use crate::sys::SyncPoint;

/// An operation that a simulated disk is about to perform.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The kind of operation.
    pub kind: OperationKind,
    /// The file or directory. For an open file, this is the name that it had when it was opened.
    pub path: &'a Path,
    /// The number of bytes to read or write.
    pub len: usize,
    /// The reason for a sync.
    pub point: Option<SyncPoint>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(kind: OperationKind, path: &'a Path) -> Self {
        Attempt { kind, path, len: 0, point: None }
    }
}

/// Watches the operations of a simulated disk.
pub trait Observer: Send + Sync {
    /// Runs before each operation while the disk is not locked, so it may sleep, schedule a fault or kill the process.
    fn before(&self, attempt: Attempt<'_>);

    /// Runs at the last moment at which a sync has stored nothing. The disk is not locked.
    fn before_storing(&self, _attempt: Attempt<'_>) {}

    /// Runs as soon as a sync has stored its data, or would have if it were not switched off. The disk is not locked.
    fn after_storing(&self, _attempt: Attempt<'_>) {}

    /// Runs when an operation fails because of a fault, the capacity or an unreadable file. The disk is locked meanwhile.
    fn on_failure(&self, attempt: Attempt<'_>, error: &io::Error);
}

/// The observer of a disk and its open files, if there is one. Its lock is invisible to the scheduler.
#[derive(Clone, Default)]
pub(super) struct ObserverSlot(Arc<Mutex<Option<Arc<dyn Observer>>>>);

impl std::fmt::Debug for ObserverSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObserverSlot").finish_non_exhaustive()
    }
}

impl ObserverSlot {
    pub(super) fn set(&self, observer: Option<Arc<dyn Observer>>) {
        *self.0.lock() = observer;
    }

    fn get(&self) -> Option<Arc<dyn Observer>> {
        self.0.lock().clone()
    }

    /// Tells the observer about `attempt`, and returns it.
    pub(super) fn announce<'a>(&self, attempt: Attempt<'a>) -> Attempt<'a> {
        self.get().inspect(|observer| observer.before(attempt));
        attempt
    }

    /// Tells the observer before and after `store`, which is the step of a sync that makes its data durable.
    pub(super) fn around_storing(&self, attempt: Attempt<'_>, store: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        self.get().inspect(|observer| observer.before_storing(attempt));
        store()?;
        self.get().inspect(|observer| observer.after_storing(attempt));
        Ok(())
    }

    pub(super) fn report_failure(&self, attempt: Attempt<'_>, error: &io::Error) {
        self.get().inspect(|observer| observer.on_failure(attempt, error));
    }
}
