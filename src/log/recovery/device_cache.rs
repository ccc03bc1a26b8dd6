//! The check that the page cache shows what the device holds, before recovery trusts a segment.
//!
//! After a failed write, the page cache can hold data that the device lacks, and a later sync still succeeds. Each file is therefore
//! synced, and its cached pages are compared with the device.

use std::io;
use std::path::PathBuf;

use super::stale_tail::erase_stale_bytes_of_segment;
use crate::sync::Arc;
use crate::sys::{
    Disk, DiskFile, OpenMode, ParallelParts, SyncPoint, is_disk_full_error, open_in_place, replace_with_copy,
    rewrite_in_place,
};

/// A segment file whose bytes from `start` on may be only in the page cache.
#[derive(Clone, Debug)]
pub(in crate::log) struct UnverifiedFile {
    pub(in crate::log) path: PathBuf,
    pub(in crate::log) start: u64,
}

/// The settings for making the page cache and the device agree on the segments of a data directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeviceCheck<'a> {
    pub(crate) disk: &'a dyn Disk,
    /// How many files may be open at once.
    pub(crate) files_per_sync: usize,
    /// Whether the page cache has all writes of a killed process. They may have been acknowledged, so they are never evicted.
    pub(crate) is_cache_intact: bool,
}

impl DeviceCheck<'_> {
    /// Ensures that whatever a read of `files` returns is durable, and syncs them together for that. Returns one result per file.
    /// `points` are the sync points for a file, for a copy of it, and for the name of that copy.
    pub(in crate::log) fn run(self, files: &[UnverifiedFile], points: [SyncPoint; 3]) -> Vec<io::Result<()>> {
        self.groups(files).flat_map(|files| self.run_for_group(files, points)).collect()
    }

    /// Divides `items` into groups of about equal size, so that none is needlessly too small for `syncfs`.
    pub(super) fn groups<T>(self, items: &[T]) -> std::slice::Chunks<'_, T> {
        let count = items.len().div_ceil(self.files_per_sync.max(1));
        items.chunks(items.len().div_ceil(count.max(1)).max(1))
    }

    fn run_for_group(self, files: &[UnverifiedFile], points: [SyncPoint; 3]) -> Vec<io::Result<()>> {
        let [file_point, copy_points @ ..] = points;
        let mut opened = Vec::from_iter(files.iter().map(|file| self.open(file)));
        let handles = Vec::from_iter(opened.iter().flatten().map(|opened| &*opened.handle));
        let synced = self.disk.sync_together(&handles, file_point);
        // A failed sync is not fatal here. The unwritten pages may still be in the page cache, and a copy then saves them.
        for (opened, synced) in opened.iter_mut().flatten().zip(synced) {
            opened.is_synced &= synced.is_ok();
        }
        let compare = |part: &[io::Result<OpenedFile<'_>>]| {
            Vec::from_iter(part.iter().map(|opened| opened.as_ref().map_or(Ok(false), |it| self.matches_device(it))))
        };
        let matches = ParallelParts::new(&opened, self.disk.parallelism()).map(compare);
        let finish = |(opened, matches): (io::Result<_>, io::Result<bool>)| {
            let opened = opened?;
            if matches? { Ok(()) } else { self.write_again(opened, copy_points) }
        };
        opened.into_iter().zip(matches.into_iter().flatten()).map(finish).collect()
    }

    fn open<'f>(self, file: &'f UnverifiedFile) -> io::Result<OpenedFile<'f>> {
        let handle = self.disk.open(&file.path, OpenMode::Write)?; // Windows syncs only such a handle
        let len = handle.len()?;
        let is_erased = erase_stale_bytes_of_segment(self.disk, &file.path, file.start).is_ok();
        Ok(OpenedFile { file, handle, len, is_synced: is_erased })
    }

    /// Returns whether the cached pages are those on the device, if need be because they were evicted.
    fn matches_device(self, opened: &OpenedFile<'_>) -> io::Result<bool> {
        if !opened.is_synced {
            return Ok(false);
        }
        let compare = || opened.handle.page_cache_matches_disk(opened.file.start..opened.len);
        // The first comparison saves reading a cached file from the device twice.
        match compare() {
            Ok(true) => Ok(true),
            Ok(false) if self.is_cache_intact => Ok(false),
            Ok(false) | Err(_) => Ok(opened.handle.drop_cache()? || compare().unwrap_or(false)),
        }
    }

    /// Replaces the file with a copy. Rewrites it in place only if it cannot be replaced, because some file systems report success for
    /// such a rewrite and then read back zeros.
    fn write_again(self, opened: OpenedFile<'_>, points: [SyncPoint; 2]) -> io::Result<()> {
        let OpenedFile { file, handle, len, .. } = opened;
        // Keep the file open during the copy, so that the kernel does not drop its unwritten pages. On Windows, close
        // it instead, because an open file may be impossible to replace.
        let _handle = (!cfg!(windows)).then_some(handle);
        match replace_with_copy(self.disk, &file.path, len, points) {
            Err(error)
                if is_disk_full_error(&error) || (cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied) =>
            {
                // This needs no free space, and works while other processes have the file open.
                let handle = open_in_place(self.disk, &file.path)?;
                rewrite_in_place(&*handle, len)?;
                handle.sync(points[0])
            }
            copied => copied,
        }
    }
}

struct OpenedFile<'a> {
    file: &'a UnverifiedFile,
    handle: Arc<dyn DiskFile>,
    len: u64,
    /// Whether all steps up to the sync have succeeded so far.
    is_synced: bool,
}
