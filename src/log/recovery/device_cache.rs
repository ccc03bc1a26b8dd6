//! The check that the page cache shows what the device holds, before recovery trusts a segment.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::stale_tail::erase_stale_bytes_past_eof;
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint, is_disk_full_error, replace_with_copy, rewrite_in_place};

/// Opens a segment file, and ensures that its content in the page cache is also on the device. `unverified` is the part
/// that may not be, up to the end of the file. `points` are the sync points for the file and for a copy of it.
///
/// After a failed write, the page cache can hold data that the device lacks. This function therefore syncs the
/// file, compares its cached pages with the device, and evicts them if they differ. If that does not help, it replaces
/// the file with a synced copy. It rewrites the file in place only if it cannot be replaced, because some file
/// systems report success for such a rewrite and then read back zeros.
pub(in crate::log) fn open_with_cache_matching_device(
    disk: &dyn Disk,
    path: &Path,
    unverified: Range<u64>,
    points: [SyncPoint; 2],
) -> io::Result<Arc<dyn DiskFile>> {
    let ([file_point, copy_point], len) = (points, unverified.end);
    let file = disk.open(path, OpenMode::Write)?;
    // A failed sync is not fatal here. The unwritten pages may still be in the page cache, and copying the file can
    // then save them.
    let is_synced = erase_stale_bytes_past_eof(disk, &*file, path).is_ok() && file.sync(file_point).is_ok();
    // The first comparison saves reading a cached file from the device twice.
    let matches_device = || file.page_cache_matches_disk(unverified.clone()).unwrap_or(false);
    if is_synced && (matches_device() || file.drop_cache()? || matches_device()) {
        return Ok(file);
    }
    // Keep the file open during the copy, so that the kernel does not drop its unwritten pages. On Windows, close
    // it instead, because an open file may be impossible to replace.
    let _file = (!cfg!(windows)).then_some(file);
    match replace_with_copy(disk, path, len, copy_point) {
        Err(error)
            if is_disk_full_error(&error) || (cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied) =>
        {
            let file = disk.open(path, OpenMode::Write)?;
            // The file cannot be replaced, so rewrite it in place. That needs no free space, and works while other
            // processes have the file open.
            rewrite_in_place(&*file, len)?;
            file.sync(copy_point)?;
            Ok(file)
        }
        copied => copied.and_then(|()| disk.open(path, OpenMode::Write)),
    }
}
