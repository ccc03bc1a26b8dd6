//! The file system implementation that uses only the standard library. It is selected on Windows, and on any platform
//! by `--cfg thalweg_portable`.
//!
//! It never maps files, because Windows can neither map a growing file nor remove a mapped one.

mod calls;
mod directory;
mod disk;
mod no_map;
mod process;
mod socket;

pub(crate) use directory::{DirectoryScope, HeldLock as SharedLock, PinnedDirectory};
pub(crate) use disk::RealDisk;
pub(super) use no_map::Mapping;
pub(crate) use process::ForkGuard;
pub(crate) use socket::{Listener, Poller, Stream};

/// Returns the number of maps that a process may have, which is 0 in this implementation.
pub(super) fn maps_allowed() -> usize {
    0
}

/// Returns whether a map of the file would show later appends. Always false, because this implementation has no maps.
pub(super) fn map_follows_writes(_file: &std::fs::File) -> bool {
    false
}
