//! The mark of a log whose records the application deletes itself.
//!
//! The mark is a file, so that it outlasts the process. It is empty unless the application has released records.

use std::io;

use crate::entries::SPOOL_MARKER_FILE;
use crate::log::log::Log;
use crate::sync::Ordering;
use crate::sys::{SyncPoint, create_file, if_exists};

/// The call with which the application deletes the records of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpoolMark {
    /// An application may also call this just once, to free a full disk.
    DeleteRecords,
    Release,
}

impl Log {
    /// Creates the mark. A failure is only logged, because the deletion may be what frees the disk. The next call tries again.
    pub(crate) fn mark_as_spool(&self, mark: SpoolMark) {
        if Some(mark) <= *self.retention.spool_mark.lock() {
            return;
        }
        // Once the log is closed, another log may use the directory.
        let Ok(_removing) = self.retention.lock_for_deletion(self) else { return };
        match self.write_spool_mark(mark) {
            Ok(()) => *self.retention.spool_mark.lock() = Some(mark),
            Err(_) if self.retention.has_failed_to_mark.swap(true, Ordering::Relaxed) => {}
            Err(error) => tracing::warn!(
                "cannot create {}, so retention may delete the remaining records without a warning; each deletion \
                 tries again: {error}",
                self.context.dir.join(SPOOL_MARKER_FILE).display()
            ),
        }
    }

    /// The disk space reserve is not used, because the mark would keep an inode that deletions need.
    fn write_spool_mark(&self, mark: SpoolMark) -> io::Result<()> {
        let (disk, path) = (&*self.context.disk, self.context.dir.join(SPOOL_MARKER_FILE));
        if self.stored_spool_mark()? < Some(mark) {
            let file = create_file(disk, &path)?;
            if mark == SpoolMark::Release {
                file.write_at(b"release\n", 0)?;
                file.sync(SyncPoint::RemovedSegment)?;
            }
        }
        disk.sync_dir(&self.context.dir, SyncPoint::RemovedSegment)
    }

    /// Returns the log's mark. If that cannot be determined, a needless warning is better than a silent loss.
    pub(crate) fn spool_mark(&self) -> Option<SpoolMark> {
        if self.released_below().is_some() {
            return Some(SpoolMark::Release);
        }
        self.stored_spool_mark().unwrap_or(Some(SpoolMark::Release))
    }

    fn stored_spool_mark(&self) -> io::Result<Option<SpoolMark>> {
        let entry = if_exists(self.context.disk.entry(&self.context.dir.join(SPOOL_MARKER_FILE)))?;
        Ok(entry.map(|entry| if entry.len == 0 { SpoolMark::DeleteRecords } else { SpoolMark::Release }))
    }
}
