//! The Unix file system implementation: descriptor-relative directory access, memory maps and locks. Some features need
//! Linux, as each file notes.

#[cfg_attr(target_vendor = "apple", allow(unsafe_code, reason = "one fcntl call; see the SAFETY comment"))]
mod barrier;
mod cache_identity;
#[cfg(target_os = "linux")]
mod direct_io;
mod directory_lock;
mod directory_scope;
mod file_system_sync;
mod file_system_type;
mod held_directory;
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "one fcntl call; see the SAFETY comment")]
mod lease;
mod map_count;
#[allow(unsafe_code, reason = "mmap and sync_file_range; see the SAFETY comments")]
mod mapping;
mod overlay;
#[cfg(target_os = "linux")]
mod page_cache;
#[allow(unsafe_code, reason = "registers a fork handler; see the SAFETY comment")]
mod process;
mod real_disk;
#[cfg_attr(target_os = "linux", allow(unsafe_code, reason = "one fcntl call; see the SAFETY comments"))]
mod record_lock;
mod socket;
#[allow(unsafe_code, reason = "a writable memory map; see the SAFETY comment")]
mod write_map;

pub(crate) use directory_lock::SharedLock;
pub(crate) use directory_scope::DirectoryScope;
pub(crate) use held_directory::PinnedDirectory;
pub(super) use map_count::max_map_count as maps_allowed;
pub(super) use mapping::Mapping;
pub(super) use overlay::map_follows_writes;
pub(crate) use process::ForkGuard;
pub(crate) use real_disk::RealDisk;
pub(crate) use socket::{Listener, Poller, Stream};
