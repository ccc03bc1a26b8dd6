//! The transaction index `<base>.txnindex`, which lists the transactions whose abort markers are in a segment. It is
//! written for a Kafka broker that takes over the log.
//!
//! ```text
//! i16 version 0  i64 producer id  i64 first offset  i64 offset of the marker  i64 last stable offset after the marker
//! ```
//!
//! thalweg's own readers [do not use it](super::aborted_txns). An index entry is synced before its abort marker is
//! written to the log, but the marker is written even if that sync fails. If a crash loses the marker, the next open
//! removes the entry. If any records of the transaction have survived, the transaction is then aborted again, which
//! writes a new entry and marker.

use std::io;
use std::path::{Path, PathBuf};

use crate::entries::SEGMENT_COPY_TEMP_FILE_NAME;
use crate::log::log::LogContext;
use crate::log::recovery::stale_tail::erase_stale_bytes_past_eof;
use crate::segment::Segment;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint, if_exists, open_or_create, read_up_to};
use crate::types::Offset;

/// Size of an entry in bytes (Kafka's `AbortedTxn.json`).
const ENTRY_LEN: u64 = 34;

/// Byte position, within a transaction index entry, of the field that holds the offset of the abort marker.
const MARKER_OFFSET_FIELD_POSITION: u64 = 18;

/// One aborted transaction in a `.txnindex` file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TxnIndexEntry {
    pub(crate) producer_id: i64,
    pub(crate) first_offset: Offset,
    /// The offset of the transaction's abort marker.
    pub(crate) last_offset: Offset,
    pub(crate) last_stable_offset: Offset,
}

impl TxnIndexEntry {
    /// Encodes the entry in version 0, the only one.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let fields = [self.producer_id, self.first_offset, self.last_offset, self.last_stable_offset];
        [&[0, 0], fields.map(i64::to_be_bytes).as_flattened()].concat()
    }
}

/// Appends `entry`, if any, to the transaction index of the segment with base offset `base`. `marker` is the offset of
/// the abort marker that is about to be written.
///
/// A failure is only logged. It must not prevent the abort, because `read_committed` readers are blocked until the
/// transaction ends.
pub(in crate::log) fn append_txn_index_entry(
    context: &LogContext,
    base: Offset,
    marker: Offset,
    entry: Option<TxnIndexEntry>,
) {
    let (disk, path) = (&*context.disk, txn_index_path(&context.dir, base));
    let write = || {
        if entry.is_none() && if_exists(disk.entry(&path))?.is_none() {
            return Ok(());
        }
        let file = open_or_create(disk, SEGMENT_COPY_TEMP_FILE_NAME, &path)?; // the caller holds the writer lock
        let len = truncate_entries(&*file, marker)?;
        if let Some(entry) = entry {
            file.write_at(&entry.to_bytes(), len)?;
        }
        file.sync(SyncPoint::AbortedIndex)?;
        if len == 0 { disk.sync_dir(&context.dir, SyncPoint::AbortedIndex) } else { Ok(()) }
    };
    if let Err(error) = write() {
        let path = path.display();
        tracing::warn!(
            "cannot add the transaction that was aborted at offset {marker} to the transaction index {path}; a \
             Kafka broker that takes over this log would have to rebuild the index: {error}"
        );
    }
}

/// Returns the content of a segment's transaction index, if it has one.
pub(in crate::log) fn read_txn_index(segment: &Segment) -> io::Result<Option<Vec<u8>>> {
    if segment.has_swap_suffix() {
        return Ok(None); // the file belongs to the segment that this one replaces
    }
    let context = segment.context();
    // An entry is smaller than its marker, and at most one precedes its marker.
    let len_max = u64::from(segment.written_end().file_pos) + ENTRY_LEN;
    if_exists(read_up_to(&*context.disk, &txn_index_path(&context.dir, context.base), len_max))
}

/// Returns the entries of a transaction index whose abort marker is before offset `end`.
pub(in crate::log) fn txn_index_entries_before(content: &[u8], end: Offset) -> &[u8] {
    let marker = |entry: &[u8]| {
        entry.get(MARKER_OFFSET_FIELD_POSITION as usize..)?.first_chunk().copied().map(Offset::from_be_bytes)
    };
    let (entries, _) = content.as_chunks::<{ ENTRY_LEN as usize }>();
    let last = entries.iter().rposition(|entry| marker(entry).is_some_and(|marker| (1..end).contains(&marker)));
    content.get(..last.map_or(0, |last| (last + 1) * ENTRY_LEN as usize)).unwrap_or_default()
}

/// Writes the transaction index of the segment at `base` into the backup in `dir`, which ends at offset `end`.
pub(in crate::log) fn write_txn_index_copy(
    disk: &dyn Disk,
    dir: &Path,
    base: Offset,
    content: &[u8],
    end: Offset,
) -> io::Result<()> {
    let file = disk.open(&txn_index_path(dir, base), OpenMode::Create)?;
    file.write_at(content, 0)?;
    truncate_entries(&*file, end)?;
    file.sync(SyncPoint::Backup)
}

/// Deletes the transaction index of a deleted segment, if there is one.
pub(in crate::log) fn remove_txn_index(context: &LogContext, base: Offset) {
    let path = txn_index_path(&context.dir, base);
    if context.disk.entry(&path).is_ok() {
        let _ = context.disk.remove_file(&path); // an index without its segment is harmless
    }
}

/// Removes the entries whose abort marker is at or after offset `end` from the transaction index at `path`. The caller must sync the
/// file if this returns true, which it always does if the device `may_have_stale_bytes` after the file's end.
pub(in crate::log) fn truncate_txn_index(
    disk: &dyn Disk,
    path: &Path,
    end: Offset,
    may_have_stale_bytes: bool,
) -> io::Result<bool> {
    let file = open_or_create(disk, SEGMENT_COPY_TEMP_FILE_NAME, path)?;
    let former_len = file.len()?;
    let needs_sync = truncate_entries(&*file, end)? < former_len || may_have_stale_bytes;
    if needs_sync {
        erase_stale_bytes_past_eof(&*file)?;
    }
    Ok(needs_sync)
}

/// Truncates a transaction index file to remove an incomplete last entry, and the entries whose abort marker is at or
/// after offset `end`. Returns the new file length.
fn truncate_entries(file: &dyn DiskFile, end: Offset) -> io::Result<u64> {
    let file_len = file.len()?;
    let mut len = file_len - file_len % ENTRY_LEN;
    while len > 0 {
        let mut marker = [0; 8];
        file.read_at(&mut marker, len - ENTRY_LEN + MARKER_OFFSET_FIELD_POSITION)?;
        if (1..end).contains(&Offset::from_be_bytes(marker)) {
            break;
        }
        len -= ENTRY_LEN;
    }
    if len < file_len {
        file.set_len(len)?;
    }
    Ok(len)
}

pub(crate) fn txn_index_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{base:020}.txnindex"))
}
