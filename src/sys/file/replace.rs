//! Atomic replacement of files.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::entries::{SEGMENT_COPY_TEMP_FILE_NAME, TEMP_FILE_NAME};
use crate::sync::Arc;
use crate::sys::disk::{Disk, DiskFile, OpenMode};
use crate::sys::sync::sync_point::SyncPoint;
use crate::sys::{if_exists, open_or_create};
use crate::types::resize_with_zeros;

/// Creates an empty file under a temporary name.
///
/// After a power cut, an earlier temporary name can reappear as a second hard link to the file that it was renamed to.
/// Truncating through that name would destroy the renamed file, so the name is unlinked first.
pub(crate) fn create_temporary(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    match if_exists(disk.entry(path))? {
        Some(entry) if entry.is_dir => {
            // The caller's error names only the file that it replaces.
            let reason = format!("the temporary file {} is a directory: remove it", path.display());
            return Err(io::Error::new(io::ErrorKind::IsADirectory, reason));
        }
        Some(entry) if entry.names > 1 => disk.remove_file(path)?,
        _ => {}
    }
    disk.open(path, OpenMode::Create)
}

/// Atomically replaces the content of `path`, so that a power loss leaves either the old or the new file. Writes and
/// syncs a temporary file, renames it over `path`, and syncs the directory. The change is durable on return.
///
/// `points` are the sync points for the file's content and for the directory.
pub(crate) fn write_atomically(disk: &dyn Disk, path: &Path, content: &[u8], points: [SyncPoint; 2]) -> io::Result<()> {
    // Use one fixed temporary name per directory. Adding a suffix to the target's name could exceed the limit of 255
    // bytes for a topic with a long name. A fixed name is safe, because each directory has one writer at a time.
    write_via_temporary(disk, TEMP_FILE_NAME, path, content, points)
}

/// Like [`write_atomically`], but with a temporary file name that no other writer uses.
pub(crate) fn write_via_temporary(
    disk: &dyn Disk,
    temporary: &str,
    path: &Path,
    content: &[u8],
    points: [SyncPoint; 2],
) -> io::Result<()> {
    let [content_point, name_point] = points;
    let dir = path.parent().unwrap_or(Path::new("."));
    let temporary = dir.join(temporary);
    let file = create_temporary(disk, &temporary)?;
    file.write_at(content, 0)?;
    file.sync(content_point)?;
    drop(file);
    disk.rename(&temporary, path)?;
    disk.sync_dir(dir, name_point)
}

/// Writes `content` in place to `path`, which is the backup copy of a small metadata file. The original file must
/// already be durable. The backup is read if the original is later found corrupt.
///
/// The backup is not synced, which keeps this cheap: if a power loss damages the backup, the original is intact.
/// Returns the open backup file, so that the caller can sync it if needed.
pub(crate) fn write_redundant_copy(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    let file = open_or_create(disk, path)?;
    file.write_at(content, 0)?;
    if file.len()? != content.len() as u64 {
        file.set_len(content.len() as u64)?;
    }
    Ok(file)
}

/// Replaces the file at `path` with a copy of its first `len` bytes. Hard links to the old file and maps of it keep all
/// its bytes. The replacement is durable once the directory is synced.
pub(crate) fn replace_with_copy(disk: &dyn Disk, path: &Path, len: u64, point: SyncPoint) -> io::Result<()> {
    replace_via_temporary(disk, SEGMENT_COPY_TEMP_FILE_NAME, path, len, point)
}

/// Like [`replace_with_copy`], but with a temporary file name that no other writer uses.
pub(crate) fn replace_via_temporary(
    disk: &dyn Disk,
    temporary: &str,
    path: &Path,
    len: u64,
    point: SyncPoint,
) -> io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let temporary = dir.join(temporary);
    let (file, copied) = (disk.open(path, OpenMode::Read)?, create_temporary(disk, &temporary)?);
    let written = copy_range(&*file, 0..len, &*copied, 0).and_then(|_| copied.sync(point));
    drop((file, copied)); // not every platform can replace an open file
    written.and_then(|()| disk.rename(&temporary, path)).inspect_err(|_| {
        let _ = disk.remove_file(&temporary); // free the disk space
    })
}

/// Rewrites the first `len` bytes of a file in place.
pub(crate) fn rewrite_in_place(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    copy_range(file, 0..len, file, 0).map(drop)
}

/// Copies a range of `from` to position `at` of `to`, which may be the same place. Returns the position after it.
pub(crate) fn copy_range(from: &dyn DiskFile, range: Range<u64>, to: &dyn DiskFile, mut at: u64) -> io::Result<u64> {
    const CHUNK_LEN: usize = 256 * 1024;
    let mut chunk = Vec::new();
    for start in range.clone().step_by(CHUNK_LEN) {
        resize_with_zeros(&mut chunk, CHUNK_LEN.min((range.end - start) as usize));
        if from.read_at(&mut chunk, start)? < chunk.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        to.write_at(&chunk, at)?;
        at += chunk.len() as u64;
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::RealDisk;

    #[test]
    fn atomic_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        for content in [&b"one"[..], b"two and more", b""] {
            write_atomically(&RealDisk::default(), &path, content, [SyncPoint::Checkpoint, SyncPoint::CheckpointName])
                .unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), content);
        }
        assert_eq!(RealDisk::default().list(dir.path()).unwrap().len(), 1);
    }
}
