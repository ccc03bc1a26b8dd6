//! The operating system layer: files, directories, memory maps and file locks.
//!
//! - [`Disk`] and [`DiskFile`] are the traits through which the engine performs all file system operations.
//! - [`AppendFile`] is an append-only file, written with `pwrite` or through a writable map. [`FileBytes`] reads its
//!   published bytes through a read-only map, or with `pread` where mapping is not safe.
//! - [`SyncPoint`] names every sync of the engine and states why it is needed.
//! - [`OpenFiles`] limits a broker's open descriptors and maps, and `map_count` limits the maps of the whole process.
//! - [`IoPacer`] splits background I/O into pieces that run between commits.
//! - [`write_atomically`] replaces a small file so that a power loss leaves either the old or the new content.
//! - [`DiskSpaceReserve`] holds back disk space and inodes for use when the disk is full.
//! - `SyncMany` syncs several files concurrently, and `FileSystemSync` replaces very many syncs with one `syncfs`.
//! - [`ParallelParts`] spreads the system calls for hundreds of partitions over several threads.
//! - [`CopyOnWriteDisk`] keeps changes in memory, so that a tool can preview them.
//! - `SimulatedDisk` simulates power loss for tests, by discarding unsynced data.
//! - [`RunningMarker`] lets the next open detect whether the writes of a killed process are still in the page cache.
//! - [`PinnedDirectory`] pins the data directory, even if it is renamed, and locks out a second broker.
//! - [`Listener`], [`Stream`] and [`Poller`] are the socket through which other processes reach that broker.
//!
//! This layer has no notion of records. It contains most of the crate's `unsafe` code; the rest is in `record/crc.rs`,
//! `kafka/flush.rs` and `kafka/headers.rs`. `tests/repository/layering.rs` checks the full list of files.

mod borrow;
mod copy_on_write;
mod desktop_files;
mod disk;
mod erased_error;
#[cfg(test)]
mod faulty;
mod file;
mod io_context;
mod lock;
mod parallel;
#[cfg(any(not(unix), thalweg_portable))]
mod portable;
#[allow(unsafe_code, reason = "the prefetch instruction; see the SAFETY comments")]
mod prefetch;
mod running_mark;
#[cfg(feature = "simulation")]
mod simulated;
mod socket_access;
mod space;
mod sync;
mod system;
#[cfg(test)]
mod test_host;
#[allow(unsafe_code, reason = "the rdtsc instruction; see the SAFETY comment")]
mod ticks;
#[cfg(all(unix, not(thalweg_portable)))]
mod unix;

pub(crate) use borrow::BorrowMark;
pub(crate) use copy_on_write::CopyOnWriteDisk;
pub(crate) use disk::{Disk, DiskEntry, DiskFile, OpenMode, SECTOR_BYTES, WriteMap};
pub(crate) use erased_error::as_error;
#[cfg(test)]
pub(crate) use faulty::{Faults, FaultyDisk};
pub(crate) use file::append_file::{AppendFile, AppendFileOptions, CopySource, WriteFailure};
pub(crate) use file::block_buffer::{BLOCK_BYTES, BlockBuffer};
pub(crate) use file::file_bytes::{AccessPattern, FileBytes};
pub(crate) use file::followed_file::{FollowedFile, check_reached_device, is_sync_denied};
pub(crate) use file::huge_page::HugePage;
pub(crate) use file::open_files::{Evict, Eviction, HeldMemory, OpenFiles};
pub(crate) use file::pacer::IoPacer;
#[cfg(test)]
pub(crate) use file::positional_io::FileExt;
pub(crate) use file::removal::remove_file_paced;
pub(crate) use file::replace::{
    ReplaceFailure, copy_range, create_file, is_shared_file_error, open_in_place, open_or_create, replace_file,
    replace_with_copy, rewrite_in_place, unshare, write_atomically, write_redundant_copy, write_via_temporary,
};
pub(crate) use file::small_files::{describe_unparsable_file, if_exists, read_head, read_into, read_start, read_up_to};
pub(crate) use io_context::IoContext;
pub(crate) use lock::{LockFailure, LockFiles};
pub(crate) use parallel::{ParallelParts, join, map_in_parallel};
pub(crate) use prefetch::{prefetch, prefetch_lines};
pub(crate) use running_mark::RunningMarker;
#[cfg(feature = "simulation")]
pub use simulated::{Cut, Fault, Held, Operation, OperationKind, SimulatedClock, SimulatedDisk, Survival, Survived};
pub(crate) use socket_access::{FileId, PeerRights};
pub(crate) use space::reserve::{DiskSpaceReserve, is_disk_full_error};
pub use sync::sync_many::SyncMethod;
#[cfg(not(feature = "simulation"))]
pub(crate) use sync::sync_point::SyncPoint;
#[cfg(feature = "simulation")]
pub use sync::sync_point::SyncPoint;
pub use sync::sync_times::SyncStats;
#[cfg(any(test, feature = "simulation"))]
pub(crate) use system::error_from_errno;
pub(crate) use system::{
    FileOwner, access, file_id_at, fit_default_in_memory, fit_in_memory, free_bytes, give_to_owner_of, handles_allowed,
    is_out_of_handles, is_readable_by_owner_of, memory_allowed, owner, restrict_to_readers_of,
};
#[cfg(test)]
pub(crate) use test_host::HostFeature;
pub(crate) use ticks::ticks;

#[cfg(any(not(unix), thalweg_portable))]
use portable as file_system;
#[cfg(all(unix, not(thalweg_portable)))]
use unix as file_system;

pub(crate) use file_system::{DirectoryScope, ForkGuard, PinnedDirectory, RealDisk, SharedLock};
#[cfg(not(feature = "_scheduler"))]
pub(crate) use file_system::{Listener, Poller, Stream};
#[cfg(feature = "_scheduler")]
pub(crate) use simulated::socket::{Listener, Poller, Stream};
#[cfg(feature = "_scheduler")]
pub use simulated::{
    Attempt, Observer,
    socket::{kill_socket, lose_connections},
};
