//! A writable memory map for appending without system calls.

use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::{MmapMut, MmapOptions};

use super::held_directory::PinnedDirectory;
use super::map_count::MmapPermit;
use crate::sync::Arc;
use crate::types::FilePos;

/// A writable memory map of the part of a file that the next appends will fill. The range is filled with zeros by an
/// ordinary write before it is mapped. A full disk thus fails that write, instead of raising a signal during a write to
/// the map.
///
/// Bytes copied into the map are in the page cache, as after `pwrite`. They survive a process crash and need no system
/// call. A sync then writes back whole page cache folios, so the map is unsuitable for files that are synced after
/// every record.
#[derive(Debug)]
pub(crate) struct WriteMap {
    map: MmapMut,
    start: FilePos,
    /// The data directory that contains the file. Writes are rejected once that directory is known to have been
    /// replaced or its lock to have been lost.
    data_dir: Option<Arc<PinnedDirectory>>,
    _permit: MmapPermit,
}

impl WriteMap {
    /// Maps `range` of `file` and prefaults its pages. [`overwrites_in_place`] must be true for the file.
    pub(super) fn open(
        file: &File,
        range: Range<FilePos>,
        data_dir: Option<&Arc<PinnedDirectory>>,
    ) -> io::Result<Self> {
        let permit = MmapPermit::try_acquire(range.len()).ok_or(io::ErrorKind::OutOfMemory)?;
        let mut options = MmapOptions::new();
        options.offset(u64::from(range.start)).len(range.len());
        // SAFETY: `slice_mut` is the only access to the map, and only the file's single appender uses it. It writes
        // only after the published end, so no other reference to those bytes exists in this process. The map is never
        // accessed after a truncation: the writer drops it before it trims or stops using the file, and immediately
        // after a failed append, which truncates. Other processes that read these bytes verify their CRCs.
        let map = unsafe { options.map_mut(file) }?;
        #[cfg(target_os = "linux")]
        match map.advise(memmap2::Advice::PopulateWrite) {
            Err(error) if error.kind() != io::ErrorKind::InvalidInput => return Err(error), // InvalidInput: before Linux 5.14
            _ => {}
        }
        Ok(WriteMap { map, start: range.start, data_dir: data_dir.cloned(), _permit: permit })
    }

    /// Returns the `len` bytes at file position `pos` for the writer to fill. `pos` must not lie within the bytes that
    /// readers can already see. Returns `None` if the bytes are not all mapped, or if the data directory may no longer
    /// be modified.
    #[inline]
    pub(crate) fn slice_mut(&mut self, pos: FilePos, len: usize) -> Option<&mut [u8]> {
        if self.data_dir.as_ref().is_some_and(|data_dir| data_dir.check_not_lost_or_forked().is_err()) {
            return None;
        }
        let start = pos.checked_sub(self.start)? as usize;
        self.map.get_mut(start..start.checked_add(len)?)
    }
}

/// Returns whether the file system overwrites blocks in place, so that a mapped write never needs new disk space. A
/// copy-on-write file system can need new blocks, for example if the file was reflinked after it was opened.
pub(super) fn overwrites_in_place(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    {
        const EXT_SUPER_MAGIC: i64 = 0xef53;
        const TMPFS: i64 = 0x0102_1994;
        #[allow(clippy::unnecessary_cast, reason = "the field type varies by platform")]
        let found = rustix::fs::fstatfs(file).map(|found| found.f_type as i64);
        matches!(found, Ok(EXT_SUPER_MAGIC | TMPFS))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = file;
        false
    }
}
