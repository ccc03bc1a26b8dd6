//! Fault injection for the simulated disk.

use std::io;

/// The kinds of disk operation that a fault can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum OperationKind {
    /// A write. A failed write may be partial.
    Write,
    /// A file sync. After a failure, the cache holds clean pages that are not on the device.
    Sync,
    /// A directory sync.
    SyncDir,
    /// Creating a file.
    Create,
    /// Opening an existing file.
    Open,
    /// Renaming a file or directory.
    Rename,
    /// Removing a file or directory.
    Remove,
    /// Creating a hard link.
    HardLink,
    /// Setting the length of a file.
    SetLen,
    /// Preallocating space for a file. On failure, half of the space is allocated.
    Reserve,
    /// Creating a directory.
    CreateDir,
    /// Listing a directory, or reading the metadata of one entry.
    List,
    /// Reading a file's content or length.
    Read,
    /// Evicting a file from the page cache.
    DropCache,
}

impl OperationKind {
    fn is_modifying(self) -> bool {
        !matches!(self, OperationKind::Open | OperationKind::List | OperationKind::Read | OperationKind::DropCache)
    }
}

/// An injected failure: which operation fails, with which error, and how often.
///
/// ```
/// use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
///
/// const EIO: i32 = 5;
/// let disk = SimulatedDisk::new();
/// disk.fail(Fault::of(OperationKind::Sync).after(3).errno(EIO)); // the fourth from now on
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    kind: Option<OperationKind>,
    after: usize,
    errno: i32,
    for_ever: bool,
    written: Option<usize>,
}

pub(super) const EIO: i32 = 5;

impl Fault {
    /// Creates a fault that fails the next modifying or syncing operation once, with `EIO`.
    pub fn any() -> Self {
        Fault { kind: None, after: 0, errno: EIO, for_ever: false, written: None }
    }

    /// Creates a fault that fails the next operation of this kind once, with `EIO`.
    pub fn of(kind: OperationKind) -> Self {
        Fault { kind: Some(kind), ..Fault::any() }
    }

    /// Lets `count` matching operations succeed before the failure.
    pub fn after(mut self, count: usize) -> Self {
        self.after = count;
        self
    }

    /// Sets the error by its Linux errno. On macOS and Windows, common disk errors are translated to the native code.
    pub fn errno(mut self, errno: i32) -> Self {
        self.errno = errno;
        self
    }

    /// Fails all later matching operations too, until [`heal`](super::SimulatedDisk::heal) is called.
    pub fn for_ever(mut self) -> Self {
        self.for_ever = true;
        self
    }

    /// Sets how many bytes a failing write still writes. The default is half of them. A write of whole, aligned blocks
    /// stops at the boundary of a sector, as on a real system.
    pub fn written(mut self, bytes: usize) -> Self {
        self.written = Some(bytes);
        self
    }

    fn failure(self) -> InjectedFailure {
        InjectedFailure { error: crate::sys::error_from_errno(self.errno), partial_write_len: self.written }
    }
}

/// The failure that was injected into an operation.
#[derive(Debug)]
pub(super) struct InjectedFailure {
    pub(super) error: io::Error,
    partial_write_len: Option<usize>,
}

impl From<InjectedFailure> for io::Error {
    fn from(failure: InjectedFailure) -> Self {
        failure.error
    }
}

impl InjectedFailure {
    /// Returns the failure of a killed process's operation, which has no effect at all.
    pub(super) fn killed() -> Self {
        Fault::any().written(0).failure()
    }

    /// Returns how many of `len` bytes the failed write still wrote.
    pub(super) fn partial_write_len(&self, len: usize) -> usize {
        self.partial_write_len.unwrap_or(len / 2).min(len)
    }
}

/// The faults that have not fired yet.
#[derive(Debug, Default)]
pub(super) struct PendingFaults(Vec<Fault>);

impl PendingFaults {
    pub(super) fn add(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Counts an operation against the pending faults, and returns the failure if one of them fires.
    pub(super) fn check_operation(&mut self, kind: OperationKind) -> Result<(), InjectedFailure> {
        let mut fired = None;
        self.0.retain_mut(|fault| {
            if fault.kind.map_or(!kind.is_modifying(), |of| of != kind) {
                return true;
            }
            if fault.after > 0 {
                fault.after -= 1;
                return true;
            }
            fired = Some(*fault);
            fault.for_ever
        });
        fired.map_or(Ok(()), |fault| Err(fault.failure()))
    }
}
