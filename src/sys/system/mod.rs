//! Platform-specific queries about file permissions, free space and resource limits.

#[cfg(any(test, feature = "simulation"))]
mod errno;
mod memory;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(any(test, feature = "simulation"))]
pub(crate) use errno::error_from_errno;
pub(crate) use memory::{fit_default_in_memory, fit_in_memory, memory_allowed};
#[cfg(unix)]
pub(crate) use unix::{
    access, file_id_at, free_bytes, give_to_owner_of, handles_allowed, inode, is_out_of_handles,
    is_readable_by_owner_of, owner, restrict_to_readers_of,
};
#[cfg(windows)]
pub(crate) use windows::{
    access, file_id_at, free_bytes, give_to_owner_of, handles_allowed, inode, is_out_of_handles,
    is_readable_by_owner_of, owner, restrict_to_readers_of,
};

/// The owner of a file, for the error message shown to a user who cannot write to it.
#[derive(Debug)]
#[cfg_attr(windows, allow(dead_code, reason = "Windows does not report the owner"))]
pub(crate) enum FileOwner {
    /// The current user owns the file, but `mode` denies the access.
    CurrentUser { mode: u32 },
    /// Another user owns the file. Holds the names of the owner and of the current user.
    Other { owner: String, user: String },
}
