//! A log's [cut](super::cut) as plain values and bytes, for a copy that is not a directory, and the way back to files.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::backup::write_backup_file;
use super::cut::LogCut;
use super::flush::checkpoint::Checkpoint;
use super::leader_epochs::LeaderEpochs;
use super::log::Log;
use super::producer::snapshot::snapshot_name;
use super::producer::txn_index::{txn_index_entries_before, write_txn_index_copy};
use crate::cap::Cap;
use crate::entries::LEADER_EPOCH_FILE;
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{ExpectedOffsets, Segment, SegmentFile, declared_batch_size, scan_bytes, segment_path};
use crate::sync::{Arc, Weak};
use crate::sys::{Disk, FileBytes, OpenMode};
use crate::types::{FilePos, Offset};

/// The size of a read of batches, unless one batch is larger.
const READ_BYTES: Cap<FilePos> = Cap::new(1 << 20, 512);

/// What a cleanly closed log has besides its segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogMetadata {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) leader_epochs: String,
    /// The offset and content of the producer snapshot.
    pub(crate) snapshot: Option<(Offset, Vec<u8>)>,
}

impl Log {
    /// Returns the metadata of `cut`, which is of this log.
    pub(crate) fn metadata_of(&self, cut: &LogCut) -> LogMetadata {
        let (checkpoint, snapshot) = (cut.checkpoint(), cut.snapshot.clone());
        LogMetadata { checkpoint, leader_epochs: self.leader_epochs.to_text(), snapshot }
    }
}

impl LogMetadata {
    /// Starts a leader epoch at the end of the log, which tells readers that later offsets are reused.
    pub(crate) fn start_leader_epoch(&mut self) {
        let epochs = LeaderEpochs::from_text(&self.leader_epochs).unwrap_or_default();
        self.leader_epochs = epochs.after_truncation(self.checkpoint.log_end).to_text();
    }

    /// Writes the files into `dir`, whose segments must be durable, and syncs `dir`.
    pub(crate) fn write_to(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if let Some((offset, content)) = &self.snapshot {
            write_backup_file(disk, &dir.join(snapshot_name(*offset)), content)?;
        }
        write_backup_file(disk, &dir.join(LEADER_EPOCH_FILE), self.leader_epochs.as_bytes())?;
        self.checkpoint.store(disk, dir) // last, because it declares the segments durable
    }
}

/// Creates an empty segment file and its transaction index in `dir`. The caller fills and syncs the returned file.
pub(crate) fn create_segment_copy(disk: &dyn Disk, dir: &Path, base: Offset, txn_index: &[u8]) -> io::Result<PathBuf> {
    let path = segment_path(dir, base, SegmentFile::Log);
    disk.open(&path, OpenMode::Create)?;
    if !txn_index.is_empty() {
        write_txn_index_copy(disk, dir, base, txn_index, Offset::MAX)?;
    }
    Ok(path)
}

/// Identifies a segment while the broker is open. The bytes of one segment only grow, and a rewritten segment is another.
#[derive(Debug)]
pub(crate) struct SegmentId(Weak<Segment>);

/// A segment of a cut.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutSegment<'a> {
    cut: &'a LogCut,
    segment: &'a Arc<Segment>,
    /// The number of its bytes that belong to the cut.
    pub(crate) len: FilePos,
}

impl LogCut {
    /// Returns the segments, without opening any.
    pub(crate) fn list_segments(&self) -> impl Iterator<Item = CutSegment<'_>> {
        self.segments().map(|(segment, len)| CutSegment { cut: self, segment, len })
    }
}

impl<'a> CutSegment<'a> {
    pub(crate) fn base(&self) -> Offset {
        self.segment.base()
    }

    pub(crate) fn id(&self) -> SegmentId {
        SegmentId(Arc::downgrade(self.segment))
    }

    pub(crate) fn has_id(&self, id: &SegmentId) -> bool {
        id.0.as_ptr() == Arc::as_ptr(self.segment)
    }

    /// Returns whether compaction or the removal of finished jobs may have rewritten the segment at any time.
    pub(crate) fn may_be_rewritten(&self) -> bool {
        self.base() < self.cut.checkpoint().offset_gaps_allowed_below
    }

    /// Opens the segment, which must not be empty.
    pub(crate) fn open(self) -> Result<SegmentSource<'a>> {
        let content = self.cut.open_segment(self.segment).and_then(|it| it.ok_or(io::ErrorKind::UnexpectedEof.into()));
        let content = content.map_err(|error| self.read_error(error))?;
        let txn_index = txn_index_entries_before(content.txn_index.as_deref().unwrap_or_default(), self.cut.end());
        Ok(SegmentSource { segment: self, txn_index: txn_index.to_vec(), batches: content.batches })
    }

    fn read_error(&self, error: io::Error) -> Error {
        Error::io("read the segment", &self.segment.path(), error)
    }

    pub(crate) fn corruption_error(&self, offset: Offset, file_pos: FilePos, reason: String) -> Error {
        Error::new(ErrorKind::CorruptRecord { offset, reason })
            .at_file(&self.segment.path())
            .at_file_pos(file_pos.into())
    }
}

/// An open segment of a cut.
#[derive(Debug)]
pub(crate) struct SegmentSource<'a> {
    segment: CutSegment<'a>,
    batches: Arc<FileBytes>,
    pub(crate) txn_index: Vec<u8>,
}

impl SegmentSource<'_> {
    /// Replaces the content of `buffer` with the bytes in `range`, which are not verified.
    pub(crate) fn read(&self, buffer: &mut Vec<u8>, range: Range<FilePos>) -> Result<()> {
        self.batches.read(buffer, range).map_err(|error| self.segment.read_error(error))
    }

    /// Replaces the content of `buffer` with one or more verified batches, from the one with `offset` at `file_pos`. Returns the
    /// offset after them, and the position of the last one in `buffer`.
    pub(crate) fn read_batches(
        &self,
        buffer: &mut Vec<u8>,
        file_pos: FilePos,
        offset: Offset,
    ) -> Result<(Offset, FilePos)> {
        let left = self.segment.len.saturating_sub(file_pos);
        self.read(buffer, file_pos..file_pos + left.min(READ_BYTES.get()))?;
        if let Some(size) = declared_batch_size(buffer).filter(|size| buffer.len() < *size && *size <= left as usize) {
            self.read(buffer, file_pos..file_pos + size as FilePos)?;
        }
        let offsets =
            ExpectedOffsets::new(self.segment.base(), self.segment.cut.checkpoint().offset_gaps_allowed_below)
                .starting_at(offset);
        let mut last = 0;
        let scan = scan_bytes(buffer, offsets, |position, _| last = position);
        if let Some(damage) = scan.damage {
            return Err(self.segment.corruption_error(scan.next_offset, file_pos + scan.valid_end, damage.to_string()));
        }
        buffer.truncate(scan.valid_end as usize);
        Ok((scan.next_offset, last))
    }
}
