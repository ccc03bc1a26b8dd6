//! The file system of a Unix: directories by handle, maps, locks. Linux has more to offer than others, which the files say.

#[cfg_attr(target_vendor = "apple", allow(unsafe_code, reason = "one system call, with the proof beside it"))]
mod barrier;
mod direct_read;
mod directory_lock;
mod held_directory;
mod map_count;
#[allow(unsafe_code, reason = "the one place, with the proof beside each block")]
mod mapping;
mod overlay;
#[cfg(target_os = "linux")]
mod page_cache;
#[allow(unsafe_code, reason = "one call that notes forks, with the proof beside it")]
mod process;
mod real_disk;
#[cfg_attr(target_os = "linux", allow(unsafe_code, reason = "one system call, with the proof beside it"))]
mod record_lock;
mod cache_identity;
#[allow(unsafe_code, reason = "memory maps, with the proof beside it")]
mod write_map;

pub(crate) use held_directory::HeldDirectory;
pub(super) use map_count::allowed as maps_allowed;
pub(super) use mapping::Mapping;
pub(super) use overlay::map_follows_writes;
pub(crate) use process::Process;
pub(crate) use real_disk::RealDisk;
pub(crate) use write_map::Window;
