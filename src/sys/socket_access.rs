//! The facts about a connection to a data directory's socket that decide whether it is admitted.

/// The identity of a file on this machine. The copy of a directory has another one, even if it contains a hard link to the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileId {
    pub(crate) device: u64,
    pub(crate) inode: u64,
}

/// The permission of a connecting process's user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(any(not(unix), thalweg_portable), expect(dead_code, reason = "this platform has no socket"))]
pub(crate) enum PeerRights {
    /// The user is root or the user of this process, and may do everything that this process may.
    SameUser,
    /// The user may change the data directory.
    DirectoryWriter,
    None {
        user: u32,
    },
}
