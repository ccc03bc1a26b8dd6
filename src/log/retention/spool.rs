//! The mark of a log whose records the application deletes itself.
//!
//! The mark is an empty file, so that it outlasts the process.

use crate::entries::SPOOL_MARKER_FILE;
use crate::log::log::Log;
use crate::sync::Ordering;
use crate::sys::{SyncPoint, create_file, if_exists};

impl Log {
    /// Creates the mark. A failure is only logged, because the deletion may be what frees the disk. The next call tries again.
    pub(crate) fn mark_as_spool(&self) {
        if self.retention.is_marked_as_spool.load(Ordering::Relaxed) {
            return;
        }
        let disk = &*self.context.disk;
        // Once the log is closed, another log may use the directory.
        let Ok(_removing) = self.retention.lock_for_deletion(self) else { return };
        let path = self.context.dir.join(SPOOL_MARKER_FILE);
        let create = || if disk.entry(&path).is_ok() { Ok(()) } else { create_file(disk, &path).map(drop) };
        // The disk space reserve is not used, because the mark would keep an inode that deletions need.
        let created = create().and_then(|()| disk.sync_dir(&self.context.dir, SyncPoint::RemovedSegment));
        match created {
            Ok(()) => self.retention.is_marked_as_spool.store(true, Ordering::Relaxed),
            Err(_) if self.retention.has_failed_to_mark.swap(true, Ordering::Relaxed) => {}
            Err(error) => tracing::warn!(
                "cannot create {}, so retention may delete the remaining records without a warning; each call of \
                 delete_records tries again: {error}",
                path.display()
            ),
        }
    }

    /// Returns whether the log has the mark. If that cannot be determined, a needless warning is better than a silent loss.
    pub(crate) fn is_spool(&self) -> bool {
        let entry = self.context.disk.entry(&self.context.dir.join(SPOOL_MARKER_FILE));
        !matches!(if_exists(entry), Ok(None))
    }
}
