//! Metadata files that macOS and Windows add to directories, such as `.DS_Store`. Directory listings skip them.

use std::path::Path;

use super::disk::{Disk, OpenMode};

/// Names of the settings and thumbnail files of Finder and Explorer.
const DESKTOP_FILE_NAMES: [&str; 3] = [".DS_Store", "desktop.ini", "Thumbs.db"];

/// Magic bytes of an AppleDouble file. In archives and on FAT, macOS stores the attributes of `x` in such a file,
/// `._x`.
const APPLE_DOUBLE_MAGIC: [u8; 4] = [0, 5, 0x16, 7];

/// Returns whether `name` in `dir` was added by macOS or Windows. A name such as `._orders.topic` is judged by its
/// content, because `._orders` is a valid Kafka topic name.
pub(super) fn is_desktop_file(disk: &dyn Disk, dir: &Path, name: &str) -> bool {
    let is_apple_double = || {
        let (path, mut start) = (dir.join(name), [0; 4]);
        // Opening a FIFO would block. The length check excludes FIFOs, whose length is 0.
        disk.entry(&path).is_ok_and(|entry| !entry.is_dir && entry.len > 0)
            && disk.open(&path, OpenMode::Read).and_then(|file| file.read_at(&mut start, 0)).is_ok()
            && start == APPLE_DOUBLE_MAGIC
    };
    DESKTOP_FILE_NAMES.contains(&name) || name.starts_with("._") && is_apple_double()
}
