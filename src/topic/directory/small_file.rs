//! Reading small text files.

use std::io;
use std::path::Path;

use crate::sys::{Disk, read_up_to};

/// Maximum number of bytes read from a metadata file. This exceeds the size of any that the broker writes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a small text file. Invalid UTF-8 becomes replacement characters, so that the caller's validation rejects it.
pub(crate) fn read_text(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_up_to(disk, path, MAX_FILE_BYTES)?).into_owned())
}
