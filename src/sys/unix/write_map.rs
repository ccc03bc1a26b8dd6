//! A place in a file where bytes are stored instead of written.

use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::{MmapMut, MmapOptions};

use super::held_directory::HeldDirectory;
use super::map_count::MapCount;
use crate::sync::Arc;
use crate::types::FilePos;

/// A writable map of a part of a file that nobody reads yet: zeros, which were written there so that a full disk is an error of
/// that write and no signal of a store.
///
/// What is stored survives the process as what is written does, and takes no system call. A sync writes back whole pieces of the
/// cache then, so that it is no place for what is synced record by record.
#[derive(Debug)]
pub(crate) struct Window {
    map: MmapMut,
    from: FilePos,
    /// The data directory, whose loss ends all changes in it.
    held: Option<Arc<HeldDirectory>>,
    _count: MapCount,
}

impl Window {
    /// Maps `range` of a file that [`keeps_blocks`], with all its pages there.
    pub(super) fn open(file: &File, range: Range<FilePos>, held: Option<&Arc<HeldDirectory>>) -> io::Result<Self> {
        let count = MapCount::take(range.len()).ok_or(io::ErrorKind::OutOfMemory)?;
        let mut options = MmapOptions::new();
        options.offset(u64::from(range.start)).len(range.len());
        // SAFETY: `at` is the only way into the map, for the one who appends to the file. The bytes lie behind the end that
        // readers go by, so no reference to them exists in this process, and nobody cuts them off: whoever cuts or leaves the file
        // has dropped the window before. Other processes that look at them compare checksums.
        let map = unsafe { options.map_mut(file) }?;
        #[cfg(target_os = "linux")]
        match map.advise(memmap2::Advice::PopulateWrite) {
            Err(error) if error.kind() != io::ErrorKind::InvalidInput => return Err(error), // not known before Linux 5.14
            _ => {}
        }
        Ok(Window { map, from: range.start, held: held.cloned(), _count: count })
    }

    /// The `len` bytes of the file at `pos`, for whoever appends there; `None` if the window has not all of them, or nothing is
    /// to be changed any more.
    #[inline]
    pub(crate) fn at(&mut self, pos: FilePos, len: usize) -> Option<&mut [u8]> {
        if self.held.as_ref().is_some_and(|held| held.check().is_err()) {
            return None;
        }
        let from = pos.checked_sub(self.from)? as usize;
        self.map.get_mut(from..from.checked_add(len)?)
    }
}

/// Whether bytes that have their blocks keep them, so that there is always room for a store. One that copies on write needs new
/// ones, also where somebody has shared the file with a copy since it was opened.
pub(super) fn keeps_blocks(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    {
        const EXT: i64 = 0xef53;
        const TMPFS: i64 = 0x0102_1994;
        #[allow(clippy::unnecessary_cast, reason = "its type depends on the system")]
        let found = rustix::fs::fstatfs(file).map(|found| found.f_type as i64);
        matches!(found, Ok(EXT | TMPFS))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = file;
        false
    }
}
