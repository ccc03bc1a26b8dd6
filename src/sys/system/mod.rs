//! What each system says of files and limits, in its own way.

#[cfg(any(test, feature = "simulation"))]
mod errno;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(any(test, feature = "simulation"))]
pub(crate) use errno::error_of;
#[cfg(unix)]
pub(crate) use unix::{access, free_bytes, handles_allowed, inode, is_out_of_handles, owner};
#[cfg(windows)]
pub(crate) use windows::{access, free_bytes, handles_allowed, inode, is_out_of_handles, owner};

/// Whose a file is, for the message to a user who may not write it.
#[derive(Debug)]
#[cfg_attr(windows, allow(dead_code, reason = "nobody is told there"))]
pub(crate) enum Owner {
    /// This user's, who has taken the permission away.
    Ours { mode: u32 },
    /// Another user's: the names of both.
    Other { owner: String, user: String },
}
