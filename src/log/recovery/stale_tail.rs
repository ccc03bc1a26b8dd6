//! Removal of stale data beyond the end of a log, before anything is appended after a crash.
//!
//! After a power cut, the last disk block of a file can contain data beyond the file's recorded length. Reads do not
//! show that data. Suppose that a later append grows the file, and a second power cut keeps the new length but loses
//! the new content of the block. The old data is then part of the file again, and looks like valid batches with the
//! expected offsets. The same can happen to the entries of a transaction index.

use std::io;
use std::path::{Path, PathBuf};

use crate::entries::{TXN_INDEX_FILE, offset_in_name};
use crate::log::log::LogContext;
use crate::log::producer::txn_index::truncate_txn_index;
use crate::segment::Segment;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint, is_disk_full_error, is_shared_file_error, open_in_place};
use crate::types::Offset;

/// Ensures that the next sync of `file` erases any old data that the device holds beyond the end of the file. It updates the
/// modification time.
///
/// It takes two steps. Setting the file to its current length frees all disk blocks after the last one in use.
/// Rewriting the last byte marks that last block dirty, so that the kernel writes it again with zeros after the end of
/// the file.
pub(in crate::log) fn erase_stale_bytes_past_eof(file: &dyn DiskFile) -> io::Result<()> {
    let len = file.len()?;
    let erase = || {
        file.set_len(len)?;
        let mut last = [0];
        match len.checked_sub(1) {
            Some(position) if file.read_at(&mut last, position)? == 1 => file.write_at(&last, position),
            _ => Ok(()),
        }
    };
    match erase() {
        // Ignore a disk-full error. Overwriting a byte needs free space only on a copy-on-write file system, and such a
        // file system never exposes the old content of a block anyway.
        Err(error) if is_disk_full_error(&error) => Ok(()),
        erased => erased,
    }
}

/// Like [`erase_stale_bytes_past_eof`], for a segment whose bytes from `unverified_start` on are after the checkpoint.
///
/// Only a segment with such bytes gets a new modification time, because mapped appends may have left the old one. Any other keeps
/// it, because retention uses it for records without a timestamp.
pub(super) fn erase_stale_bytes_of_segment(disk: &dyn Disk, path: &Path, unverified_start: u64) -> io::Result<()> {
    let file = match open_in_place(disk, path) {
        Err(error) if is_shared_file_error(&error) => return Ok(()), // the first append goes to a copy
        opened => opened?,
    };
    let modified = file.modified()?;
    erase_stale_bytes_past_eof(&*file)?;
    if file.len()? <= unverified_start {
        let _ = file.set_modified(modified); // only the file's owner may do that
    }
    Ok(())
}

/// Erases stale bytes on the device beyond the end of a log's last segment. This is needed for a log that an earlier
/// release closed, because that release did not erase such bytes when it recovered from a crash.
///
/// A failure is only logged, because the log must stay readable.
pub(in crate::log) fn erase_stale_bytes_left_by_old_release(context: &LogContext, base: Offset) {
    let (disk, path) = (&*context.disk, context.segment_path(base));
    let erased = disk.open(&path, OpenMode::Write).and_then(|file| {
        erase_stale_bytes_of_segment(disk, &path, u64::MAX)?;
        file.sync(SyncPoint::RecoveredSegment)
    });
    if let Err(error) = erased {
        tracing::warn!("cannot erase stale bytes after the end of {}: {error}", path.display());
    }
}

/// Removes the transaction index entries whose abort markers are at or after `log_end`. A crash has lost those markers,
/// and other records will reuse their offsets.
///
/// `names` lists the partition's directory. Returns the files that the caller must sync. A failure is logged, because only a Kafka
/// broker reads these files.
pub(in crate::log) fn truncate_txn_indexes(
    context: &LogContext,
    names: &[String],
    active: &Segment,
    may_have_stale_bytes: bool,
) -> Vec<PathBuf> {
    let mut changed = Vec::new();
    for name in
        names.iter().filter(|name| offset_in_name(TXN_INDEX_FILE, name).is_some_and(|base| active.base() <= base))
    {
        let path = context.dir.join(name);
        match truncate_txn_index(&*context.disk, &path, active.written_end().offset, may_have_stale_bytes) {
            Ok(true) => changed.push(path),
            Ok(false) => {}
            Err(error) => tracing::warn!(
                "the transaction index {} could not be truncated and may list aborted transactions beyond the \
                 log end; remove the file before a Kafka broker takes over the log: {error}",
                path.display()
            ),
        }
    }
    changed
}
