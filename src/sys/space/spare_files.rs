//! Inodes that are held back for use when the file system runs out of them.

use std::path::Path;

use crate::entries::{RESERVE_FILE, SPARE_INODE_FILE_COUNT};
use crate::sync::Arc;
use crate::sys::disk::{Disk, OpenMode};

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

    /// Recreates the missing spare files, as far as inodes are available. Returns whether it has created any.
    pub(in crate::sys) fn reacquire(&mut self) -> bool {
        let before = self.left;
        while self.left < SPARE_INODE_FILE_COUNT
            && self.disk.open(&self.dir.join(spare_file_name(self.left)), OpenMode::Create).is_ok()
        {
            self.left += 1;
        }
        before < self.left
    }
}

fn spare_file_name(number: usize) -> String {
    format!("{RESERVE_FILE}.{number}")
}
