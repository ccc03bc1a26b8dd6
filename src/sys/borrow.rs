//! The mark that tells an opening broker that the directory's lock is held only briefly.
//!
//! The mark is a shared lock on the directory itself, so a killed process leaves none behind. Windows cannot lock a directory,
//! and has no mark.

use std::fs::{File, TryLockError};
use std::path::Path;

/// Marks a directory as borrowed until it is dropped.
#[derive(Debug)]
pub(crate) struct BorrowMark(Option<File>);

impl BorrowMark {
    /// Sets the mark, unless the system cannot. Another process holds the exclusive lock only during its check.
    pub(crate) fn set(directory: &Path) -> Self {
        BorrowMark(
            File::open(directory).ok().filter(|directory| directory.try_lock_shared().is_ok() || retry(directory)),
        )
    }

    pub(crate) fn is_set(directory: &Path) -> bool {
        let check = |directory: File| {
            matches!(directory.try_lock().map(|()| directory.unlock()), Err(TryLockError::WouldBlock))
        };
        File::open(directory).is_ok_and(check)
    }
}

/// Does not block for good, because an unrelated program may have locked the directory.
fn retry(directory: &File) -> bool {
    (0..10).any(|_| {
        crate::sync::thread::sleep(std::time::Duration::from_millis(1));
        directory.try_lock_shared().is_ok()
    })
}

impl Drop for BorrowMark {
    fn drop(&mut self) {
        // Closing would not suffice while a child between fork and exec has a copy of the descriptor.
        let _ = self.0.as_ref().map(File::unlock);
    }
}
