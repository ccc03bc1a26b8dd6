//! Removal of stale data beyond the end of a log, before anything is appended after a crash.
//!
//! A power cut can leave bytes in the last block of a file without the length that covers them. No read shows them. If a later
//! append grows the file and a second power cut loses the rewritten block, they become part of the file again, and they are valid
//! batches with the expected offsets. The same applies to the entries of a transaction index.

use std::io;
use std::path::Path;

use crate::log::log::LogContext;
use crate::log::producer::txn_index::{truncate_txn_index, txn_index_base_offset};
use crate::segment::SegmentFile;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint, is_disk_full_error};
use crate::types::Offset;

/// Makes the next sync of `file`, which is at `path`, erase whatever the device holds beyond the file's length.
///
/// Truncating frees the blocks after the last one. Rewriting the last byte marks the last block dirty, and the kernel writes it
/// with zeros after the end of the file.
pub(in crate::log) fn erase_stale_bytes_past_eof(disk: &dyn Disk, file: &dyn DiskFile, path: &Path) -> io::Result<()> {
    if disk.entry(path)?.names > 1 {
        return Ok(()); // shared with a backup: the first append goes to a copy
    }
    let (len, modified) = (file.len()?, file.modified()?);
    let erase = || {
        file.set_len(len)?;
        let mut last = [0];
        match len.checked_sub(1) {
            Some(position) if file.read_at(&mut last, position)? == 1 => file.write_at(&last, position),
            _ => Ok(()),
        }
    };
    match erase() {
        // Ignore a full disk. Overwriting needs space only on a copy-on-write file system, which never reuses the block
        // with the stale bytes anyway.
        Err(error) if is_disk_full_error(&error) => {}
        erased => erased?,
    }
    // Restore the modification time, which retention uses for records without a timestamp. Ignore a failure, because
    // only the file's owner may set the time.
    let _ = file.set_modified(modified);
    Ok(())
}

/// Erases stale bytes on the device beyond the end of a log's last segment. This is needed for a log that an earlier
/// release closed, because that release did not erase such bytes when it recovered from a crash.
///
/// A failure is only logged, because the log must stay readable.
pub(in crate::log) fn erase_stale_bytes_left_by_old_release(context: &LogContext, base: Offset) {
    let (disk, path) = (&*context.disk, context.segment_context(base).path(SegmentFile::Log));
    let erased = disk.open(&path, OpenMode::Write).and_then(|file| {
        erase_stale_bytes_past_eof(disk, &*file, &path)?;
        file.sync(SyncPoint::RecoveredSegment)
    });
    if let Err(error) = erased {
        tracing::warn!("cannot erase stale bytes after the end of {}: {error}", path.display());
    }
}

/// Removes the transaction index entries whose markers were lost in a crash, because other records will reuse those
/// offsets.
///
/// `names` lists the partition's directory. A failure is logged, because only a Kafka broker reads these files.
pub(in crate::log) fn truncate_txn_indexes(
    context: &LogContext,
    names: &[String],
    active_base: Offset,
    log_end: Offset,
) {
    for name in names.iter().filter(|name| txn_index_base_offset(name).is_some_and(|base| active_base <= base)) {
        let path = context.dir.join(name);
        match truncate_txn_index(&*context.disk, &path, log_end) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
                "the transaction index {} could not be truncated and may list aborted transactions beyond the \
                 log end; remove the file before a Kafka broker takes over the log: {error}",
                path.display()
            ),
            _ => {}
        }
    }
}
