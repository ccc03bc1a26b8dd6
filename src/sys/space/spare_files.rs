//! Inodes that are held back for use when the file system runs out of them.

use std::path::Path;

use super::reserve::RESERVE_FILE;
use crate::sync::Arc;
use crate::sys::disk::{Disk, OpenMode};

/// Number of empty files that are kept to reserve inodes. Deleting a topic or records needs one inode at a time, or two
/// if a segment is rolled. The number is higher because several deletions can run concurrently, and a new index file
/// may take a freed inode first.
const SPARE_INODE_FILE_COUNT: usize = 6;

/// Empty files in the data directory. Deleting one frees its inode for another file.
#[derive(Debug)]
pub(in crate::sys) struct SpareInodeFiles {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    /// Number of spare files that exist. They are numbered from 0.
    left: usize,
}

impl SpareInodeFiles {
    /// Counts the spare files that already exist in `dir`.
    pub(in crate::sys) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Self {
        let exists = |number: &usize| disk.entry(&dir.join(spare_file_name(*number))).is_ok();
        let left = (0..SPARE_INODE_FILE_COUNT).take_while(exists).count();
        SpareInodeFiles { disk: Arc::clone(disk), dir: dir.into(), left }
    }

    /// Removes the spare files that an earlier broker created.
    pub(in crate::sys) fn remove(disk: &dyn Disk, dir: &Path) {
        let _ = (0..SPARE_INODE_FILE_COUNT).try_for_each(|number| disk.remove_file(&dir.join(spare_file_name(number)))); // usually absent
    }

    /// Deletes one of the empty spare files to free its inode. Returns false and deletes nothing if none is left, or if
    /// `keeps_half` is set and only half of the files are left.
    pub(in crate::sys) fn release_one_inode(&mut self, keeps_half: bool) -> bool {
        let kept = if keeps_half { SPARE_INODE_FILE_COUNT / 2 } else { 0 };
        while kept < self.left {
            self.left -= 1;
            if self.disk.remove_file(&self.dir.join(spare_file_name(self.left))).is_ok() {
                return true;
            }
        }
        false
    }

    /// Recreates the missing spare files, as far as inodes are available.
    pub(in crate::sys) fn reacquire(&mut self) {
        while self.left < SPARE_INODE_FILE_COUNT
            && self.disk.open(&self.dir.join(spare_file_name(self.left)), OpenMode::Create).is_ok()
        {
            self.left += 1;
        }
    }
}

/// Returns whether `name` is one of the files that only reserve disk space or an inode, and hold no data.
pub(crate) fn is_disk_reserve_file(name: &str) -> bool {
    name == RESERVE_FILE || (0..SPARE_INODE_FILE_COUNT).any(|number| name == spare_file_name(number))
}

fn spare_file_name(number: usize) -> String {
    format!("{RESERVE_FILE}.{number}")
}
