//! Inodes that are kept back for the time when a file system has no more.

use std::path::Path;

use crate::sys::disk::{Disk, OpenMode};
use super::reserve::RESERVE_FILE;
use crate::sync::Arc;

/// How many there are. Who removes a topic or records needs one at a time, or two where a segment is rolled over; several may
/// be at it, and an index file that could wait may be faster than they are.
const COUNT: usize = 6;

/// Empty files in the data directory. Each has an inode, which another file can get when this one is removed.
#[derive(Debug)]
pub(in crate::sys) struct SpareFiles {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    /// The first so many of them are there.
    left: usize,
}

impl SpareFiles {
    /// Those that are there.
    pub(in crate::sys) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Self {
        let is_there = |number: &usize| disk.entry(&dir.join(name(*number))).is_ok();
        let left = (0..COUNT).take_while(is_there).count();
        SpareFiles { disk: Arc::clone(disk), dir: dir.into(), left }
    }

    /// Removes those that an earlier broker made.
    pub(in crate::sys) fn remove(disk: &dyn Disk, dir: &Path) {
        let _ = (0..COUNT).try_for_each(|number| disk.remove_file(&dir.join(name(number)))); // usually not there
    }

    /// Gives up one. False if there is none left, or only half of them where that is to stay.
    pub(in crate::sys) fn release(&mut self, keeps_half: bool) -> bool {
        let kept = if keeps_half { COUNT / 2 } else { 0 };
        while kept < self.left {
            self.left -= 1;
            if self.disk.remove_file(&self.dir.join(name(self.left))).is_ok() {
                return true;
            }
        }
        false
    }

    /// Makes those that are missing, as far as there are inodes for them.
    pub(in crate::sys) fn take_back(&mut self) {
        while self.left < COUNT && self.disk.open(&self.dir.join(name(self.left)), OpenMode::Create).is_ok() {
            self.left += 1;
        }
    }
}

/// Whether a file of this name only keeps something back. Its content means nothing.
pub(crate) fn is_reserve(name: &str) -> bool {
    name == RESERVE_FILE || (0..COUNT).any(|number| name == self::name(number))
}

fn name(number: usize) -> String {
    format!("{RESERVE_FILE}.{number}")
}
