//! Replacing files as a whole, or not at all.

use std::io;
use std::path::Path;

use crate::sys::disk::{Disk, DiskFile, OpenMode};
use crate::sys::sync::sync_point::SyncPoint;
use crate::sync::Arc;

/// A file that is being written, beside the one that it will replace.
pub(crate) const TEMPORARY: &str = "thalweg.tmp";

/// The same for segments: who appends does not wait for who writes checkpoints.
pub(crate) const SEGMENT_BESIDE: &str = "thalweg-segment.tmp";

/// The same for segments that a killed process has left: who appends does not wait for who reads them back.
pub(crate) const INHERITED_BESIDE: &str = "thalweg-inherited.tmp";

/// What is wrong with a small file that cannot be read. Some are not synced when they are written, because others know the same.
pub(crate) fn damage_of(disk: &dyn Disk, path: &Path) -> &'static str {
    let mut content = [0; 4096];
    let read = disk.open(path, OpenMode::Read).and_then(|file| file.read_at(&mut content, 0)).unwrap_or(0);
    let is_blank = content.iter().take(read).all(|byte| *byte == 0);
    if is_blank { "empty, as a power cut leaves what was just written" } else { "damaged" }
}

/// Creates an empty file under a temporary name.
///
/// After a power cut, such a name can reappear as a second link to the file that it was renamed to. Truncating it would destroy
/// that file, so it is unlinked first.
pub(crate) fn create_temporary(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    match disk.entry(path) {
        Ok(entry) if !entry.is_dir && entry.names > 1 => disk.remove_file(path)?,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    disk.open(path, OpenMode::Create)
}

/// Replaces the content of `path` so that a power cut at any moment leaves the old file or the new one: written beside
/// it, synced, renamed over it, and the directory synced. Durable when it returns.
pub(crate) fn write_atomically(disk: &dyn Disk, path: &Path, content: &[u8], points: [SyncPoint; 2]) -> io::Result<()> {
    // One fixed name a directory, since a topic file's own name may have no room for a suffix (255 bytes). Each
    // directory has one writer at a time.
    write_by_way_of(disk, TEMPORARY, path, content, points)
}

/// As [`write_atomically`], with a name for the file beside that no other writer uses.
pub(crate) fn write_by_way_of(
    disk: &dyn Disk,
    beside: &str,
    path: &Path,
    content: &[u8],
    [content_point, name_point]: [SyncPoint; 2],
) -> io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let beside = dir.join(beside);
    let file = create_temporary(disk, &beside)?;
    file.write_at(content, 0)?;
    file.sync(content_point)?;
    drop(file);
    disk.rename(&beside, path)?;
    disk.sync_dir(dir, name_point)
}

/// Writes the second copy of a small file whose first one is durable by now, over what the copy was before. Where the first one
/// is found damaged one day, the copy says what it said.
///
/// It is not synced, so it costs little: whatever a power cut does to it, the first one is whole then. Returns the file, for
/// those who cannot wait until the system writes it.
pub(crate) fn write_copy(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    let file = match disk.open(path, OpenMode::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.open(path, OpenMode::Create)?,
        file => file?,
    };
    file.write_at(content, 0)?;
    if file.len()? != content.len() as u64 {
        file.set_len(content.len() as u64)?;
    }
    Ok(file)
}

/// Puts a copy of its first `len` bytes in the place of the file at `path`. Other names of the file, and maps of it, keep
/// all of its bytes. Durable when the names of its directory are synced.
pub(crate) fn replace_with_copy(disk: &dyn Disk, path: &Path, len: u64, point: SyncPoint) -> io::Result<()> {
    replace_by_way_of(disk, SEGMENT_BESIDE, path, len, point)
}

/// As [`replace_with_copy`], with a name for the file beside that no other writer uses.
pub(crate) fn replace_by_way_of(
    disk: &dyn Disk,
    beside: &str,
    path: &Path,
    len: u64,
    point: SyncPoint,
) -> io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let beside = dir.join(beside);
    let (file, copied) = (disk.open(path, OpenMode::Read)?, create_temporary(disk, &beside)?);
    let written = copy(&*file, &*copied, len).and_then(|()| copied.sync(point));
    drop((file, copied)); // not every system lets a file be replaced that is open
    written.and_then(|()| disk.rename(&beside, path)).inspect_err(|_| {
        let _ = disk.remove_file(&beside); // others need the room
    })
}

/// Writes the first `len` bytes of a file again, in their place.
pub(crate) fn rewrite(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    copy(file, file, len)
}

/// Copies the first `len` bytes of one file to another, or to itself.
fn copy(from: &dyn DiskFile, to: &dyn DiskFile, len: u64) -> io::Result<()> {
    const PIECE: u64 = 256 * 1024;
    let (mut piece, mut at) = (vec![0; PIECE as usize], 0);
    while at < len {
        let Some(room) = piece.get_mut(..(len - at).min(PIECE) as usize) else { break };
        let read = from.read_at(room, at)?;
        let Some(bytes) = room.get(..read).filter(|bytes| !bytes.is_empty()) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        to.write_at(bytes, at)?;
        at += read as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::sys::RealDisk;
    use super::*;

    #[test]
    fn write_atomically_replaces_and_leaves_nothing_beside() {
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
