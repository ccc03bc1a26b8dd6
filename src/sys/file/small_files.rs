//! Reading whole files.

use std::io;
use std::path::Path;

use crate::sys::disk::{Disk, DiskFile, OpenMode};
use crate::types::resize_with_zeros;

/// Turns the error for a missing file into `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a file, or its first `len_max` bytes.
pub(crate) fn read_up_to(disk: &dyn Disk, path: &Path, len_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    read_prefix(&*file, file.len()?.min(len_max) as usize)
}

/// Like [`read_up_to`], but saves the system call for the file's length, so `len_max` must be small.
pub(crate) fn read_head(disk: &dyn Disk, path: &Path, len_max: usize) -> io::Result<Vec<u8>> {
    read_prefix(&*disk.open(path, OpenMode::Read)?, len_max)
}

fn read_prefix(file: &dyn DiskFile, len_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len_max];
    read_into(file, 0, len_max, &mut bytes).map(|()| bytes)
}

/// Returns the likely reason why the small file at `path` cannot be parsed, for an error message: it is empty or
/// damaged. Files that only duplicate the content of other files are written without a sync, so a power loss can leave
/// them empty.
pub(crate) fn describe_unparsable_file(disk: &dyn Disk, path: &Path) -> &'static str {
    let is_blank = read_head(disk, path, 4096).unwrap_or_default().iter().all(|byte| *byte == 0);
    if is_blank { "empty, probably after a power loss" } else { "damaged" }
}

/// Like [`read_up_to`], but does not open an empty file.
pub(crate) fn read_start(disk: &dyn Disk, path: &Path, len_max: u64) -> io::Result<Vec<u8>> {
    // A FIFO has the length 0, and opening it would block.
    if disk.entry(path)?.len == 0 { Ok(Vec::new()) } else { read_up_to(disk, path, len_max) }
}

/// Replaces the content of `buffer` with `len` bytes from `pos`, or with fewer at the end of the file.
pub(crate) fn read_into(file: &dyn DiskFile, pos: u64, len: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
    resize_with_zeros(buffer, len);
    let read = file.read_at(buffer, pos)?;
    buffer.truncate(read);
    Ok(())
}
