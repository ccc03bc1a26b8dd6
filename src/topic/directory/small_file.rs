//! Reading small text files.

use std::io;
use std::path::Path;

use crate::sys::{Disk, OpenMode};

/// Maximum number of bytes read from a metadata file. This exceeds the size of any that the broker writes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a small text file. Invalid UTF-8 becomes replacement characters, so that the caller's validation rejects it.
pub(crate) fn read_text(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut content = vec![0; usize::try_from(file.len()?.min(MAX_FILE_BYTES)).unwrap_or_default()];
    let read = file.read_at(&mut content, 0)?;
    content.truncate(read);
    Ok(String::from_utf8_lossy(&content).into_owned())
}
