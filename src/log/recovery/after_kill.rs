//! Fast recovery after a process kill, when everything that the process wrote is still in the page cache.
//!
//! After the recovery point, only the batch headers are scanned. The last batch of each segment is verified in full,
//! because its write may have been interrupted. If the files show anything that a process kill cannot explain, full
//! recovery runs instead.
//!
//! None of this data is known to be on disk; see [`unverified_tail`](super::unverified_tail). With durability `fsync`,
//! readers may see only durable data, so full recovery always runs.

use super::recover::{LastShutdown, LogRecovery};
use super::report::Cut;
use super::unverified_tail::UnverifiedRange;
use crate::error::Result;
use crate::segment::{
    Damage, HeaderScan, Segment, SegmentContext, SegmentEnd, has_valid_batch_after_damage, scan, scan_headers,
};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::{Durability, FilePos, Offset};

/// The result of recovering a log after a process kill: its sealed segments and its active segment, followed by the
/// ranges of those segments that may be only in the page cache.
pub(in crate::log) type RecoveredSegments = ((Vec<Arc<Segment>>, Arc<Segment>), Vec<UnverifiedRange>);

/// A segment whose batch headers have been scanned.
struct HeaderScannedSegment {
    /// The start of the batches that are not known to be on disk.
    unverified_start: SegmentEnd,
    end: SegmentEnd,
    header_scan: HeaderScan,
    file: Arc<dyn DiskFile>,
}

impl LogRecovery<'_> {
    /// Recovers the log from the page cache after a process kill. Returns `None` if full recovery is needed.
    pub(in crate::log) fn recover_from_page_cache(
        &mut self,
        segments: &[(Offset, FilePos)],
    ) -> Result<Option<RecoveredSegments>> {
        let shows_durable_only = self.context.config.get_durability() == Durability::Fsync;
        let is_whole = !self.is_checkpoint_stale && self.recovery.leftovers == 0;
        let checkpoint =
            self.checkpoint.filter(|_| self.last_shutdown == LastShutdown::Kill && is_whole && !shows_durable_only);
        let Some(checkpoint) = checkpoint else { return Ok(None) };
        if !self.context.disk.is_on_mount_of_parent(&self.context.dir) {
            return Ok(None); // only the data directory's mount is known to be unchanged
        }
        let (sealed, rest) = segments.split_at(self.classifier().first_segment_index_to_scan(segments));
        let mut segments = self.open_segments_without_scan(sealed, rest.first().map_or(0, |(base, _)| *base));
        let (mut unverified, mut header_scans, scanned_before) = (Vec::new(), Vec::new(), self.recovery.scanned_bytes);
        for (index, (base, len)) in rest.iter().enumerate() {
            let (segment_context, next_base) =
                (self.context.segment_context(*base), rest.get(index + 1).map(|(base, _)| *base));
            let Some(found) = self.scan_segment_in_page_cache(&segment_context, *len, next_base)? else {
                self.recovery.scanned_bytes = scanned_before;
                return Ok(None);
            };
            let HeaderScannedSegment { unverified_start: from, mut end, header_scan: skim, file } = found;
            let needs_truncation = end.file_pos < *len;
            header_scans.push((segment_context.clone(), end.file_pos, skim, needs_truncation.then_some(file)));
            end.offset = next_base.unwrap_or(end.offset); // after compaction, the next segment may start later
            let segment = Arc::new(Segment::open(segment_context, end));
            // A segment that was created after the last checkpoint may have an unsynced directory entry. The entries of
            // older segments were synced together with that checkpoint.
            let is_new = checkpoint.active_segment_base_offset < *base;
            if is_new {
                segment.mark_dir_entry_unsynced();
            }
            // The killed process may have trimmed a rolled segment without the sync, so that a power cut would restore its zeros.
            if is_new || needs_truncation || next_base.is_some() || from.file_pos < end.file_pos {
                unverified.push(UnverifiedRange { segment: Arc::clone(&segment), from, end });
            }
            segments.push(segment);
        }
        let Some(active) = segments.pop() else { return Ok(None) };
        // Modify the files only now that all segments have passed the scan. If one had failed, full recovery would have
        // needed the files unchanged.
        for (segment_context, len, skim, file) in header_scans {
            // Truncate the preallocated zeros at the end of the segment, or a torn batch that no reader has seen. The
            // truncation is not synced, so a power cut can undo it. That is safe, because recovery after a power cut
            // scans this part of the log again.
            let truncated =
                file.map_or(Ok(()), |file| self.context.disk_space_reserve.truncate(&*file, u64::from(len)));
            truncated
                .map_err(|error| self.context.io_error("truncate the segment", &segment_context.log_path(), error))?;
            skim.write_indexes(&segment_context, len);
        }
        self.was_closed_cleanly = false;
        Ok(Some(((segments, active), unverified)))
    }

    fn scan_segment_in_page_cache(
        &mut self,
        segment_context: &SegmentContext,
        len: FilePos,
        next_base: Option<Offset>,
    ) -> Result<Option<HeaderScannedSegment>> {
        let path = segment_context.log_path();
        let io_error = |error| self.context.io_error("read the segment", &path, error);
        let from =
            self.recovery_point_position(segment_context.base).unwrap_or(SegmentEnd::start_of(segment_context.base));
        if len < from.file_pos {
            return Ok(None);
        }
        let file = segment_context.disk.open(&path, OpenMode::Write).map_err(io_error)?;
        let mut skim = scan_headers(segment_context, &file, from, len).map_err(io_error)?;
        let last = skim.last_batch_start;
        let offsets = segment_context.expected_offsets(last.offset);
        let found = scan(&*file, last.file_pos..len, offsets, &mut |file_pos, batch| {
            skim.index_batch(segment_context, file_pos, batch)
        })
        .map_err(io_error)?;
        let end = found.end();
        let is_torn = found.damage == Some(Damage::Torn);
        let is_explained_by_kill = match (found.damage, next_base) {
            (None | Some(Damage::Zeros), Some(next)) => self.classifier().is_valid_next_segment_base(end.offset, next),
            (None | Some(Damage::Zeros), None) => self.classifier().checkpointed_end_offset() <= end.offset,
            (Some(Damage::Torn), None) => {
                let range = end.file_pos..len;
                let holds_more =
                    has_valid_batch_after_damage(&*file, range, segment_context.base, end.offset).map_err(io_error)?;
                self.classifier().checkpointed_end_offset() <= end.offset && !holds_more
            }
            _ => false,
        };
        if !is_explained_by_kill {
            return Ok(None);
        }
        let data_end = self.len_without_preallocated_tail(&found, len);
        if is_torn {
            self.recovery.cut = Some(Cut {
                file_pos: u64::from(end.file_pos),
                bytes: u64::from(data_end - end.file_pos),
                log_end: end.offset,
                file: path,
                reason: Damage::Torn.to_string(),
                kept_in: Vec::new(),
            });
        }
        self.recovery.scanned_bytes += u64::from(data_end - last.file_pos);
        Ok(Some(HeaderScannedSegment { unverified_start: from, end, header_scan: skim, file }))
    }
}
