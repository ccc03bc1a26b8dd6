//! Files that macOS and Windows put into directories on their own. Listings leave them out.

use std::path::Path;

use super::disk::{Disk, OpenMode};

/// The settings and thumbnails of Finder and Explorer.
const NAMES: [&str; 3] = [".DS_Store", "desktop.ini", "Thumbs.db"];

/// The first bytes of an AppleDouble file. macOS keeps the attributes of `x` in such a file, `._x`, in archives and on FAT.
const APPLE_DOUBLE: [u8; 4] = [0, 5, 0x16, 7];

/// Whether `name` in `dir` is such a file. The content decides for `._orders.topic`, because Kafka allows a topic `._orders`.
pub(super) fn is_desktop_file(disk: &dyn Disk, dir: &Path, name: &str) -> bool {
    let is_apple_double = || {
        let (path, mut start) = (dir.join(name), [0; 4]);
        // Opening a pipe would block, and a pipe has no length.
        disk.entry(&path).is_ok_and(|entry| !entry.is_dir && entry.len > 0)
            && disk.open(&path, OpenMode::Read).and_then(|file| file.read_at(&mut start, 0)).is_ok()
            && start == APPLE_DOUBLE
    };
    NAMES.contains(&name) || name.starts_with("._") && is_apple_double()
}
