//! The operating system: files, directories, maps, locks. The only `unsafe` of the crate is here.
//!
//! - [`Disk`] and [`DiskFile`] are the seam: everything the engine asks of a file system goes through them.
//! - [`AppendFile`] is a file that only grows, written by `pwrite` and read as [`FileBytes`], never beyond what has been
//!   written: through a read-only map, or by `pread` where mapping is not safe.
//! - [`SyncPoint`] names every sync of the engine, and says why it is needed.
//! - [`OpenFiles`] bounds how many files and maps are open, and `map_count` the maps of the whole process.
//! - [`write_atomically`] replaces a small file so that a power cut leaves the old or the new content.
//! - [`Reserve`] is space, and inodes, that are kept back for the time when a disk is full.
//! - [`SyncMany`] makes many files durable at once.
//! - `SimulatedDisk` forgets at a power cut what was not synced, for tests.
//! - [`RunningMark`] tells who opens a directory whether what a killed process had written stands in the cache.
//! - [`HeldDirectory`] is the data directory that was opened, wherever it is by now, and keeps a second broker out.
//!
//! Nothing in here knows what a record is.

mod desktop_files;
mod disk;
mod erased_error;
#[cfg(test)]
mod faulty;
mod lock;
#[cfg(any(not(unix), thalweg_portable))]
mod portable;
#[allow(unsafe_code, reason = "one instruction, with the proof beside it")]
mod prefetch;
mod running_mark;
#[cfg(feature = "simulation")]
mod simulated;
mod system;
#[allow(unsafe_code, reason = "one instruction, with the proof beside it")]
mod ticks;
#[cfg(all(unix, not(thalweg_portable)))]
mod unix;
mod file;
mod sync;
mod space;

pub(crate) use file::append_file::{AppendFile, WriteFailure};
pub(crate) use file::open_files::{Evict, Eviction, OpenFiles};
pub(crate) use disk::{Disk, DiskEntry, DiskFile, OpenMode};
pub(crate) use erased_error::as_error;
#[cfg(test)]
pub(crate) use faulty::{Faults, FaultyDisk};
pub(crate) use file::file_bytes::FileBytes;
pub(crate) use file::followed_file::{FollowedFile, is_sync_refused};
pub(crate) use lock::{LockFailure, LockFiles};
#[cfg(test)]
pub(crate) use file::positional_io::FileExt;
pub(crate) use prefetch::{prefetch, prefetch_room};
pub(crate) use file::replace::{
    INHERITED_BESIDE, SEGMENT_BESIDE, TEMPORARY, create_temporary, damage_of, replace_by_way_of, replace_with_copy,
    rewrite, write_atomically, write_by_way_of, write_copy,
};
pub(crate) use space::reserve::{Reserve, is_full};
pub(crate) use running_mark::{RUNNING, RunningMark};
#[cfg(feature = "simulation")]
pub use simulated::{Cut, Fault, Held, Operation, OperationKind, SimulatedClock, SimulatedDisk, Survival, Survived};
pub(crate) use space::spare_files::is_reserve;
pub use sync::sync_many::SyncMethod;
#[cfg(not(feature = "simulation"))]
pub(crate) use sync::sync_point::SyncPoint;
#[cfg(feature = "simulation")]
pub use sync::sync_point::SyncPoint;
pub use sync::sync_times::SyncStats;
#[cfg(any(test, feature = "simulation"))]
pub(crate) use system::error_of;
#[cfg(feature = "server")]
pub(crate) use system::handles_allowed;
pub(crate) use system::{Owner, access, free_bytes, is_out_of_handles, owner};
pub(crate) use ticks::ticks;

#[cfg(any(not(unix), thalweg_portable))]
use portable as file_system;
#[cfg(all(unix, not(thalweg_portable)))]
use unix as file_system;

pub(crate) use file_system::{HeldDirectory, Process, RealDisk, Window};
