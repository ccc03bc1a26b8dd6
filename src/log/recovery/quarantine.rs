//! Quarantine files, which preserve bytes that were removed from a log for manual inspection.
//!
//! A range from the middle or end of a segment is copied to `<base>.log.<position>.corrupt`. A whole segment is renamed
//! to `<base>.log.corrupt`. If the name is taken, a number is appended.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::cap::Cap;
use crate::segment::with_suffix;
use crate::sys::{Disk, DiskFile, SyncPoint, create_file, if_exists, read_into};

/// Suffix of a quarantine file's name, before any number that makes the name unique.
pub(crate) const QUARANTINE_SUFFIX: &str = ".corrupt";

/// The largest number appended to a quarantine file's name. Beyond it, quarantining fails until an operator removes
/// some files.
const QUARANTINE_FILE_NUMBER_MAX: u32 = 1000;

/// Bytes per copy step: large enough for streaming, and small enough to stay in the CPU cache.
const COPY_CHUNK_BYTES: Cap<u64> = Cap::new(256 * 1024, 100);

/// Copies `range` of `file`, which is at `path`, into a new quarantine file, and returns its path. The copy is durable
/// on return.
pub(crate) fn quarantine_range(
    disk: &dyn Disk,
    file: &dyn DiskFile,
    path: &Path,
    range: Range<u64>,
) -> io::Result<PathBuf> {
    let quarantine_path = unused_path(disk, path, &format!(".{}{QUARANTINE_SUFFIX}", range.start))?;
    let copy = create_file(disk, &quarantine_path)?;
    let copied = copy_range(file, &*copy, range).and_then(|()| copy.sync(SyncPoint::SideFile));
    copied.inspect_err(|_| {
        let _ = disk.remove_file(&quarantine_path); // frees the space; a retry creates a new file
    })?;
    sync_parent(disk, path)?;
    Ok(quarantine_path)
}

/// Durably renames the segment file at `path` to a quarantine file, and returns the new path. An empty file is deleted
/// instead.
pub(crate) fn quarantine_file(disk: &dyn Disk, path: &Path, len: u64) -> io::Result<Option<PathBuf>> {
    let quarantine_path = if len > 0 { Some(unused_path(disk, path, QUARANTINE_SUFFIX)?) } else { None };
    match &quarantine_path {
        Some(quarantine_path) => disk.rename(path, quarantine_path)?,
        None => disk.remove_file(path)?,
    }
    sync_parent(disk, path)?;
    Ok(quarantine_path)
}

/// Copies `range` of `file` to the start of `copy`. Stops early at the end of `file`.
pub(in crate::log) fn copy_range(file: &dyn DiskFile, copy: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut chunk = Vec::new();
    let mut position = range.start;
    while position < range.end {
        let len = (range.end - position).min(COPY_CHUNK_BYTES.get());
        read_into(file, position, len as usize, &mut chunk)?;
        if chunk.is_empty() {
            break;
        }
        copy.write_at(&chunk, position - range.start)?;
        position += chunk.len() as u64;
    }
    Ok(())
}

/// Returns an unused path for a quarantine file.
fn unused_path(disk: &dyn Disk, path: &Path, suffix: &str) -> io::Result<PathBuf> {
    for number in 0..=QUARANTINE_FILE_NUMBER_MAX {
        let path = with_suffix(path, &if number == 0 { suffix.to_owned() } else { format!("{suffix}.{number}") });
        if if_exists(disk.entry(&path))?.is_none() {
            return Ok(path);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn sync_parent(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")), SyncPoint::SideFileName)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::RealDisk;

    #[test]
    fn quarantine_never_overwrites_existing_quarantine_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        let mut names = Vec::new();
        for content in ["one", "two"] {
            std::fs::write(&path, content).unwrap();
            let file = RealDisk::default().open(&path, crate::sys::OpenMode::Read).unwrap();
            let chunk = quarantine_range(&RealDisk::default(), &*file, &path, 1..3).unwrap();
            assert_eq!(std::fs::read(&chunk).unwrap(), content.as_bytes()[1..]);
            let whole = quarantine_file(&RealDisk::default(), &path, 3).unwrap().unwrap();
            assert_eq!(std::fs::read(&whole).unwrap(), content.as_bytes());
            names.extend([chunk, whole].map(|path| path.file_name().unwrap().to_string_lossy().into_owned()));
        }
        assert_eq!(names, ["x.log.1.corrupt", "x.log.corrupt", "x.log.1.corrupt.1", "x.log.corrupt.1"]);
    }

    #[test]
    fn quarantine_fails_when_no_unused_file_name_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        for number in 0..=1000 {
            let suffix = if number == 0 { String::new() } else { format!(".{number}") };
            std::fs::write(dir.path().join(format!("x.log.corrupt{suffix}")), "kept").unwrap();
        }
        std::fs::write(&path, "one").unwrap();
        let error = quarantine_file(&RealDisk::default(), &path, 3).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert!(path.exists());
        std::fs::remove_file(dir.path().join("x.log.corrupt.1000")).unwrap();
        assert!(quarantine_file(&RealDisk::default(), &path, 3).unwrap().unwrap().ends_with("x.log.corrupt.1000"));
    }
}
