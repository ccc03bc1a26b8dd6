//! The entries of the simulated disk's change log.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::sync::Arc;
use crate::sys::SyncPoint;

/// Identifies a file or directory, independent of its names.
pub(super) type Inode = usize;

/// Identifies one hard link to a file or directory. A rename keeps the id.
pub(super) type HardLinkId = usize;

/// A file name together with its parent directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryName {
    pub(super) dir: Inode,
    pub(super) name: String,
}

/// A change of a directory entry: `link` moves from `from` to `to`. A creation has no `from`, and a removal has no
/// `to`.
#[derive(Clone, Debug)]
pub(super) struct EntryChange {
    pub(super) link: HardLinkId,
    pub(super) inode: Inode,
    pub(super) from: Option<EntryName>,
    pub(super) to: Option<EntryName>,
}

/// An event that affects the state of the simulated device.
#[derive(Clone, Debug)]
pub(super) enum DiskChange {
    /// A file with durable `content` that has no name yet. `content` is `None` for a directory.
    New {
        inode: Inode,
        content: Option<Arc<[u8]>>,
    },
    /// A name that existed before the simulation, and is therefore durable.
    PreexistingEntry(EntryChange),
    /// Old bytes on the device that lie beyond the end of a pre-existing file, within the file's last block.
    Tail {
        inode: Inode,
        bytes: Arc<[u8]>,
    },
    Entry(EntryChange),
    SyncDir {
        dir: Inode,
    },
    Write {
        inode: Inode,
        pos: u64,
        bytes: Arc<[u8]>,
    },
    SetLen {
        inode: Inode,
        len: u64,
    },
    Sync {
        inode: Inode,
    },
    /// A simulated write-back from the page cache failed. As on Linux, the pages are marked clean although they were
    /// not written.
    WriteBackFailed {
        inode: Inode,
    },
    DropCache {
        inode: Inode,
    },
}

/// A modifying or syncing operation in the history of a simulated disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operation {
    /// The name of the operation, such as `write` or `rename`.
    pub kind: &'static str,
    /// The file or directory that it applied to.
    pub path: PathBuf,
    /// The destination of a rename or hard link.
    pub to: Option<PathBuf>,
    /// The position in the file, or the file's new length.
    pub pos: u64,
    /// Number of bytes.
    pub len: u64,
    /// The sync point, if the operation was a sync.
    #[doc(hidden)]
    pub point: Option<SyncPoint>,
}

impl Operation {
    pub(super) fn new(kind: &'static str, path: &Path) -> Self {
        Operation { kind, path: path.to_owned(), to: None, pos: 0, len: 0, point: None }
    }

    pub(super) fn with_target_path(self, path: &Path) -> Self {
        Operation { to: Some(path.to_owned()), ..self }
    }

    pub(super) fn with_byte_range(self, pos: u64, len: u64) -> Self {
        Operation { pos, len, ..self }
    }

    pub(super) fn with_sync_point(self, point: SyncPoint) -> Self {
        Operation { point: Some(point), ..self }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.path.display())?;
        if let Some(to) = &self.to {
            write!(f, " -> {}", to.display())?;
        }
        if self.len > 0 || self.pos > 0 {
            write!(f, " at {}, {} bytes", self.pos, self.len)?;
        }
        self.point.map_or(Ok(()), |point| write!(f, " ({point})"))
    }
}
