//! `<base>.txnindex`: the transactions whose abort markers lie in a segment, for a Kafka broker that is given the log.
//!
//! ```text
//! i16 version 0  i64 producer id  i64 first offset  i64 offset of the marker  i64 last stable offset behind the marker
//! ```
//!
//! Readers here do [not use it](super::transactions). An entry is durable before its marker is written. Where a crash takes the
//! marker, the next open removes the entry, and writes both again if records of the transaction have survived.

use std::io;
use std::path::{Path, PathBuf};

use crate::log::log::LogPlace;
use crate::log::recovery::quarantine::copy_file;
use crate::log::recovery::stale_tail::erase_beyond_end;
use crate::segment::SegmentFile;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint};
use crate::types::Offset;

/// Bytes of an entry (Kafka's `AbortedTxn.json`).
const ENTRY_LEN: u64 = 34;

/// Where the offset of the marker stands in it.
const MARKER_AT: u64 = 18;

/// What an entry says beside the offset of its marker.
pub(in crate::log) struct AbortedEntry {
    pub(in crate::log) producer_id: i64,
    pub(in crate::log) first: Offset,
    pub(in crate::log) last_stable: Offset,
}

/// Brings the index of the segment at `base` up to an abort marker that is about to be written. A failure does not keep the
/// transaction from ending, since readers wait for that.
pub(in crate::log) fn index_aborted(place: &LogPlace, base: Offset, marker: Offset, entry: Option<AbortedEntry>) {
    let (disk, path) = (&*place.disk, index_path(&place.dir, base));
    let write = || {
        let file = match disk.open(&path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && entry.is_none() => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.open(&path, OpenMode::Create)?,
            file => file?,
        };
        let len = keep_below(&*file, marker)?;
        if let Some(AbortedEntry { producer_id, first, last_stable }) = entry {
            let fields = [producer_id, first, marker, last_stable].map(i64::to_be_bytes);
            file.write_at(&[&[0, 0], fields.as_flattened()].concat(), len)?;
        }
        file.sync(SyncPoint::AbortedIndex)?;
        if len == 0 { disk.sync_dir(&place.dir, SyncPoint::AbortedIndex) } else { Ok(()) }
    };
    if let Err(error) = write() {
        let path = path.display();
        tracing::warn!("{path} lacks the abort at {marker}; a Kafka broker would have to recover the segment: {error}");
    }
}

/// Copies the index of the segment at `base`, if it has one, for a copy of the log that ends at `end`.
pub(in crate::log) fn copy_aborted_index(place: &LogPlace, base: Offset, end: Offset, target: &Path) -> io::Result<()> {
    let (disk, to) = (&*place.disk, index_path(target, base));
    if !copy_file(disk, &index_path(&place.dir, base), &to)? {
        return Ok(());
    }
    let file = disk.open(&to, OpenMode::Write)?;
    keep_below(&*file, end)?;
    file.sync(SyncPoint::Backup)
}

/// Removes the index of a segment that goes, if it has one.
pub(in crate::log) fn remove_aborted_index(place: &LogPlace, base: Offset) {
    let path = index_path(&place.dir, base);
    if place.disk.entry(&path).is_ok() {
        let _ = place.disk.remove_file(&path); // without its segment it means nothing
    }
}

/// Returns the base offset in the name of a transaction index.
pub(in crate::log) fn aborted_index_base(name: &str) -> Option<Offset> {
    SegmentFile::Log.base_of(&format!("{}.log", name.strip_suffix(".txnindex")?))
}

/// Durably removes the entries of markers at or after `end` from the index at `path`.
pub(in crate::log) fn truncate_aborted_index(disk: &dyn Disk, path: &Path, end: Offset) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Write)?;
    keep_below(&*file, end)?;
    erase_beyond_end(disk, &*file, path)?;
    file.sync(SyncPoint::AbortedIndex)
}

/// Cuts off what is torn, and the entries of markers from `end` on. Returns the bytes that are left.
fn keep_below(file: &dyn DiskFile, end: Offset) -> io::Result<u64> {
    let whole = file.len()?;
    let mut len = whole - whole % ENTRY_LEN;
    while len > 0 {
        let mut marker = [0; 8];
        file.read_at(&mut marker, len - ENTRY_LEN + MARKER_AT)?;
        if (1..end).contains(&Offset::from_be_bytes(marker)) {
            break;
        }
        len -= ENTRY_LEN;
    }
    if len < whole {
        file.set_len(len)?;
    }
    Ok(len)
}

fn index_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{base:020}.txnindex"))
}
