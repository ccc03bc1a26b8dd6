//! The rewrite of a segment without its unreadable batches.
//!
//! Each damaged range is replaced by an empty batch that spans the lost offsets, like the empty batches that Kafka's
//! compaction leaves. The offsets of the log therefore stay consecutive. Readers need no special handling, an offset
//! gap still indicates damage, and the log end offset stays the same even if the last batch is lost.
//!
//! The new segment is written to a temporary file and then renamed. Only that rename changes the log's batches. After a
//! crash before the rename, the segment is still damaged, but its `.txnindex` may already list the restored abort
//! markers. After a crash following the rename, the indexes and the checkpoint may hold file positions of the old
//! segment. The indexes are validated before they are used, and the next open replaces such a checkpoint.

use std::io;
use std::ops::Range;

use super::log_dir::LogDir;
use super::lost_markers::{AbortedTransactionIndex, RestoredMarker};
use super::salvage::SegmentSalvage;
use crate::entries::SEGMENT_COPY_TEMP_FILE_NAME;
use crate::log::{DamageClassifier, LeaderEpochs, is_explained_by_power_cut, quarantine_range};
use crate::record::{BatchBuilder, BatchFields, Compression, HEADER_LEN};
use crate::segment::{Damage, ExpectedOffsets, SegmentEnd, SegmentFile, scan, segment_path};
use crate::sys::{DiskFile, OpenMode, SyncPoint, copy_range, replace_file};
use crate::types::{FilePos, Offset};

/// An unreadable range of a segment, which the repair replaces.
#[derive(Debug)]
pub(super) struct UnreadableSegmentRange {
    /// The range in the file. It is empty if the batches are missing entirely.
    pub(super) bytes: Range<FilePos>,
    /// The lost offsets. The range is empty if the bytes are garbage between consecutive batches.
    pub(super) offsets: Range<Offset>,
    /// Whether every offset in the lost range is known to have held a record, so that the number of lost records is
    /// exact instead of an upper bound.
    pub(super) every_offset_had_record: bool,
    /// The transaction markers that the repair writes in place of this unreadable range, sorted by offset.
    pub(super) transaction_markers: Vec<RestoredMarker>,
}

/// The treatment of batches that are missing instead of corrupt.
#[derive(Clone, Copy, Debug)]
pub(super) struct RewritePolicy {
    /// Whether the rewrite may skip their offsets. Otherwise the user may still want to restore a missing file.
    pub(super) accepts_loss: bool,
    /// Whether the offsets up to the next segment are missing, even if they are in the compacted part of the log.
    pub(super) is_followed_by_gap: bool,
    /// Whether a power cut can have left an incomplete write at the end of the log.
    pub(super) may_be_power_cut: bool,
}

/// The planned rewrite of one segment.
#[derive(Debug)]
pub(super) struct SegmentRepair {
    pub(super) base: Offset,
    pub(super) len: FilePos,
    /// The unreadable ranges, sorted by file position.
    pub(super) unreadable_ranges: Vec<UnreadableSegmentRange>,
    /// The end, in the old file, of the last intact batch or unreadable range. Any bytes after it, such as a torn
    /// write, are copied unchanged and left to recovery at the next open.
    pub(super) end: SegmentEnd,
    /// The new index of aborted transactions, if it changes.
    pub(super) new_aborted_txn_index: Option<AbortedTransactionIndex>,
}

impl SegmentRepair {
    /// Plans the rewrite of the segment in `salvage`. Returns `None` if it has no unreadable range, if it would span
    /// more offsets than one segment can hold, or if `policy` forbids it.
    pub(super) fn plan(
        salvage: &SegmentSalvage<'_>,
        classifier: DamageClassifier,
        policy: RewritePolicy,
    ) -> io::Result<Option<Self>> {
        let SegmentSalvage { base, len, .. } = *salvage;
        let mut repair = SegmentRepair {
            base,
            len,
            unreadable_ranges: Vec::new(),
            end: SegmentEnd::start_of(base),
            new_aborted_txn_index: None,
        };
        for run in salvage.find_batches_to_keep()? {
            repair.add_unreadable_range(run.start, salvage.compacted_below_offset, true);
            repair.end = run.end;
        }
        if let Some(limit) = salvage.known_end_offset {
            let is_exact = salvage.compacted_below_offset <= repair.end.offset;
            let gaps_below = if policy.is_followed_by_gap { 0 } else { salvage.compacted_below_offset };
            repair.add_unreadable_range(SegmentEnd { offset: limit, file_pos: len }, gaps_below, is_exact);
        } else {
            let offsets = ExpectedOffsets::new(base, 0).starting_at(repair.end.offset);
            let tail = scan(salvage.file, repair.end.file_pos..len, offsets, &mut |_, _| {})?;
            let is_corrupt = tail.batch_count > 0
                || matches!(tail.damage, Some(Damage::Malformed(_)))
                    && !(policy.may_be_power_cut && is_explained_by_power_cut(salvage.file, repair.end)?);
            // Treat the end of the file as unreadable only if it is corrupt, or if the checkpoint expects more records.
            // Otherwise it is a torn write, which recovery truncates.
            if is_corrupt || repair.end.offset < classifier.checkpointed_end_offset() {
                let offset = salvage.estimate_end_offset(repair.end)?.max(classifier.checkpointed_end_offset());
                repair.add_unreadable_range(
                    SegmentEnd { offset, file_pos: len },
                    salvage.compacted_below_offset,
                    false,
                );
            }
        }
        let fits = repair.end.offset - base <= Offset::from(i32::MAX) + 1;
        let is_allowed = policy.accepts_loss || repair.unreadable_ranges.iter().all(|hole| !hole.bytes.is_empty());
        Ok((fits && is_allowed && !repair.unreadable_ranges.is_empty()).then_some(repair))
    }

    /// Records any bytes or offsets between `self.end` and `to` as an unreadable range, and then advances `self.end` to
    /// `to`.
    fn add_unreadable_range(&mut self, to: SegmentEnd, compacted_below_offset: Offset, is_end_known: bool) {
        let (bytes, offsets) = (self.end.file_pos..to.file_pos, self.end.offset..to.offset);
        let is_compacted = offsets.start < compacted_below_offset;
        if !bytes.is_empty() || (!offsets.is_empty() && !is_compacted) {
            self.unreadable_ranges.push(UnreadableSegmentRange {
                bytes,
                offsets,
                every_offset_had_record: is_end_known && !is_compacted,
                transaction_markers: Vec::new(),
            });
            self.end = to;
        }
    }

    /// Durably replaces the segment file with the repaired one, and returns the end of the batches in the new file.
    ///
    /// This needs free disk space for a copy of the segment. After an error, the log has either the old or the new
    /// file.
    pub(super) fn apply(&self, log: LogDir<'_>) -> io::Result<SegmentEnd> {
        let path = segment_path(log.dir, self.base, SegmentFile::Log);
        let mut end = SegmentEnd::start_of(self.base);
        let mut write = |new: &dyn DiskFile| {
            let old = log.disk.open(&path, OpenMode::Read)?;
            end = self.write(&*old, new, &LeaderEpochs::load(log.disk, log.dir)?.0)?;
            for hole in self.unreadable_ranges.iter().filter(|hole| !hole.bytes.is_empty()) {
                quarantine_range(log.disk, &*old, &path, u64::from(hole.bytes.start)..u64::from(hole.bytes.end))?;
            }
            self.new_aborted_txn_index.as_ref().map_or(Ok(()), |index| index.store(log, self.base))
        };
        replace_file(
            log.disk,
            SEGMENT_COPY_TEMP_FILE_NAME,
            &path,
            [SyncPoint::Repair, SyncPoint::RepairName],
            &mut write,
        )?;
        // The indexes go last. If a crash brought the old segment back, the next repair would need its offset index to identify
        // the intact batches.
        log.remove_indexes(self.base)?;
        Ok(end)
    }

    fn write(&self, old: &dyn DiskFile, new: &dyn DiskFile, epochs: &LeaderEpochs) -> io::Result<SegmentEnd> {
        let copy = |range: Range<FilePos>, at| copy_range(old, range.start.into()..range.end.into(), new, at);
        let (mut read, mut written) = (0, 0);
        for hole in &self.unreadable_ranges {
            written = copy(read..hole.bytes.start, written)?;
            let batches = hole.encode_replacement_batches(epochs)?;
            new.write_at(&batches, written)?;
            (read, written) = (hole.bytes.end, written + batches.len() as u64);
        }
        let end = copy(read..self.end.file_pos, written)?;
        if copy(self.end.file_pos..self.len, end)? > i32::MAX as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(SegmentEnd { offset: self.end.offset, file_pos: end as FilePos })
    }
}

impl UnreadableSegmentRange {
    /// Encodes the batches that replace this unreadable range: the restored transaction markers, and empty batches that
    /// cover all other offsets.
    fn encode_replacement_batches(&self, epochs: &LeaderEpochs) -> io::Result<Vec<u8>> {
        let (mut bytes, mut next) = (Vec::with_capacity(HEADER_LEN), self.offsets.start);
        let fields = |base_offset| BatchFields {
            base_offset,
            leader_epoch: epochs.epoch_at(base_offset).unwrap_or(0),
            ..BatchFields::default()
        };
        for marker in self.transaction_markers.iter().map(Some).chain([None]) {
            let end = marker.map_or(self.offsets.end, |marker| marker.offset);
            if next < end {
                let last_offset_delta = Some(i32::try_from(end - next - 1).map_err(io::Error::other)?);
                let mut empty = BatchBuilder::new();
                empty.begin(BatchFields { last_offset_delta, ..fields(next) });
                let empty = empty.finish(Compression::None, None);
                bytes.extend_from_slice(empty.map_err(|error| io::Error::other(error.to_string()))?);
            }
            if let Some(marker) = marker {
                bytes.extend(marker.to_batch(fields(marker.offset))?);
                next = marker.offset + 1;
            }
        }
        Ok(bytes)
    }
}
