//! The deletion of a large file without stalling commits.
//!
//! A file system that discards freed blocks occupies the device for about 0.4 ms per MiB. So a deleted file is shortened step by
//! step before it is closed, in the turns that the [pacer](super::pacer) gives.

use std::io;
use std::path::Path;

use super::open_files::OpenFiles;
use super::pacer::{PIECE_BYTES_MIN, PIECES_MAX};
use crate::sys::disk::{Disk, OpenMode};
use crate::sys::sync::sync_point::SyncPoint;

/// A step frees this many times the bytes of a piece that is written, which takes about as long.
const FREED_BYTES_PER_WRITTEN_BYTE: u64 = 4;

/// Like [`Disk::remove_file`], but paced. A file that anyone else still has open, mapped or linked keeps its content.
pub(crate) fn remove_file_paced(disk: &dyn Disk, open_files: &OpenFiles, path: &Path) -> io::Result<()> {
    let pacer = &open_files.pacer;
    let total = if pacer.is_pacing() { disk.entry(path).map_or(0, |entry| entry.len) } else { 0 };
    let next_step =
        || pacer.wait_for_turn().map(|piece| (piece * FREED_BYTES_PER_WRITTEN_BYTE).max(total / PIECES_MAX));
    let needs_steps = PIECE_BYTES_MIN < total && next_step().is_some_and(|step| 2 * step < total);
    let file = needs_steps.then(|| disk.open(path, OpenMode::Write).ok()).flatten();
    disk.remove_file(path)?;
    let (Some(file), Some(dir)) = (file, path.parent()) else { return Ok(()) };
    disk.sync_dir(dir, SyncPoint::RemovedSegment)?; // no power cut may bring back a shortened file
    open_files.drop_queue.drop_pending(); // the file's own map may be among them
    let mut len = total;
    while let Some(shorter) = next_step().and_then(|step| len.checked_sub(step))
        && file.try_shorten_deleted(shorter)
    {
        len = shorter;
    }
    Ok(())
}
