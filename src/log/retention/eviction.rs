//! The eviction from one log. `drop-oldest` deletes its oldest segment, or the first part of a segment that is too large.

use super::delete_segments::{RetentionStats, is_deletable, largest_timestamp, remove_first_segments};
use crate::error::Result;
use crate::log::log::Log;
use crate::segment::{Segment, SegmentEnd};
use crate::sync::Arc;
use crate::types::{MissCause, Offset, Timestamp};

/// Unless the store is small, a segment up to this size is not worth the copy and the syncs of a trim.
const WHOLE_SEGMENT_BYTES_MAX: u64 = 256 << 10;

/// The oldest records of a log that one step of an eviction deletes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldestPart {
    base: Offset,
    /// The log end offset when this part was selected. An active segment is not deleted if records have been appended since.
    log_end: Offset,
    /// Where the part ends, unless it reaches the end of its segment.
    cut: Option<SegmentEnd>,
    is_active_segment: bool,
    /// The part's largest record timestamp, or the file's modification time if no record has one.
    largest_timestamp: Timestamp,
}

impl OldestPart {
    pub(crate) fn largest_timestamp(&self) -> Timestamp {
        self.largest_timestamp
    }

    /// Returns how many bytes a trim up to the end of this part frees, or `None` if the whole segment is to be deleted.
    pub(crate) fn trimmed_bytes(&self) -> Option<u64> {
        self.cut.map(|cut| cut.file_pos.into())
    }

    /// Returns whether deleting this part leaves the log empty.
    pub(crate) fn empties_log(&self) -> bool {
        self.is_active_segment && self.cut.is_none()
    }
}

impl Log {
    /// Returns the part that follows `previous`, which is to be trimmed, or else the first one. Its records are below the high watermark,
    /// and the topic's settings allow deleting them. Unless the caller `may_trim`, it is a whole segment of moderate size.
    pub(crate) fn oldest_evictable_part(
        &self,
        previous: Option<OldestPart>,
        may_trim: bool,
        now: Timestamp,
    ) -> Option<OldestPart> {
        let view = self.view.load_full();
        let first = view.segments().first().filter(|_| self.is_writable())?;
        let from = previous.filter(|previous| previous.base == first.base()).and_then(|previous| previous.cut);
        let part = |cut, largest_timestamp| OldestPart {
            base: first.base(),
            log_end: view.log_end(),
            cut,
            is_active_segment: view.segments().len() == 1,
            largest_timestamp,
        };
        let whole_bytes_max = self.disk_usage().limit_bytes().map_or(u64::MAX, |limit| limit / 8);
        if !may_trim && whole_bytes_max.max(WHOLE_SEGMENT_BYTES_MAX) < u64::from(first.written_end().file_pos) {
            return None; // an open transaction or a compaction prevents a trim only for a while
        }
        match self.part_bytes_if_oversized(first).filter(|_| may_trim).and_then(|bytes| next_cut(first, from, bytes)) {
            Some((cut, timestamp)) => Some(part(Some(cut), timestamp)),
            None => self.is_evictable(first).then(|| part(None, largest_timestamp(first, now))),
        }
    }

    /// Returns the size of the parts of a segment that is much of the store or of its log, as one from before the limit can be.
    fn part_bytes_if_oversized(&self, segment: &Segment) -> Option<u64> {
        let (limit, len) = (self.disk_usage().limit_bytes()?, u64::from(segment.written_end().file_pos));
        let is_oversized = (limit / 8).min(WHOLE_SEGMENT_BYTES_MAX.max(self.size() / 4)) < len;
        (is_oversized && self.are_all_records_evictable()).then_some((len / 16).min(limit / 32))
    }

    fn are_all_records_evictable(&self) -> bool {
        let config = self.config();
        config.get_cleanup_policy().deletes() && !config.get_retention_share_hold()
    }

    /// Durably deletes the records up to the end of `part`, unless they have been deleted since. Returns the bytes freed, which
    /// are 0 if the segment cannot be trimmed now.
    pub(crate) fn evict(&self, part: OldestPart, now: Timestamp) -> Result<u64> {
        self.check_not_failed()?;
        let _hurry = self.context.open_files.pacer.hurry(); // an append may be waiting for the space
        // A reset of a share group or a change of the settings can have protected it since.
        let first = || self.view.load().segments().first().filter(|it| it.base() == part.base).cloned();
        if let Some(cut) = part.cut {
            let first = first().filter(|_| self.are_all_records_evictable());
            return first.map_or(Ok(0), |first| self.trim_for_eviction(&first, cut, now));
        }
        let _removing = self.retention.lock_for_deletion(self)?;
        let count = usize::from(first().is_some_and(|first| self.is_evictable(&first)));
        remove_first_segments(self, count, part.log_end, MissCause::DropOldest, now)
            .map(|RetentionStats { bytes, .. }| bytes)
    }

    fn is_evictable(&self, segment: &Segment) -> bool {
        is_deletable(segment, self.retention.deletable_end_offset(self)) && self.config().get_cleanup_policy().deletes()
    }

    /// Returns the bytes that would remain if all records were synced, and all evictable segments were deleted.
    pub(crate) fn unevictable_bytes(&self) -> u64 {
        if self.are_all_records_evictable() {
            return 0;
        }
        let view = self.view.load_full();
        let kept = view.segments().iter().skip_while(|segment| self.is_evictable(segment));
        kept.map(|segment| u64::from(segment.written_end().file_pos)).sum()
    }
}

/// Returns the end of about `bytes` of visible batches that follow `from`, and their largest timestamp. Returns `None` if they reach the
/// end of the segment, or cannot be read.
fn next_cut(segment: &Arc<Segment>, from: Option<SegmentEnd>, bytes: u64) -> Option<(SegmentEnd, Timestamp)> {
    let (reader, start) = (segment.reader().ok()?, from.map_or(0, |from| from.file_pos));
    let (mut headers, mut file_pos, mut largest) = (reader.headers(segment.visible_end()), start, Timestamp::MIN);
    loop {
        let header = headers.header_at(file_pos).ok()??;
        let end = SegmentEnd::after(file_pos, header);
        (file_pos, largest) = (end.file_pos, largest.max(header.max_timestamp()));
        if bytes <= u64::from(file_pos - start) {
            return (file_pos < segment.written_end().file_pos).then_some((end, largest));
        }
    }
}
