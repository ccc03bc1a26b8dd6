//! The immutable list of a log's segments.

use std::ops::Range;

use crate::segment::{Segment, SegmentEnd};
use crate::sync::Arc;
use crate::types::{FilePos, Offset};

/// The segments of a log, sorted by base offset. It is never empty and never modified: a roll or a deletion creates a
/// new list.
#[derive(Debug)]
pub(super) struct SegmentList {
    segments: Vec<Arc<Segment>>,
    /// The last of `segments`, which receives appends.
    active: Arc<Segment>,
    /// The [position](SegmentList::log_byte_position) of the active segment's first byte.
    active_start_byte_position: i64,
}

impl SegmentList {
    /// Creates a list of the `sealed` segments, which are sorted by base offset, followed by `active`.
    pub(super) fn new(sealed: Vec<Arc<Segment>>, active: Arc<Segment>) -> Self {
        let active_start_byte_position = sealed.iter().map(|segment| i64::from(segment.written_end().file_pos)).sum();
        SegmentList::with_active_byte_position(active_start_byte_position, sealed, active)
    }

    fn with_active_byte_position(
        active_start_byte_position: i64,
        sealed: Vec<Arc<Segment>>,
        active: Arc<Segment>,
    ) -> Self {
        let mut segments = sealed;
        segments.push(Arc::clone(&active));
        debug_assert!(segments.is_sorted_by(|a, b| a.base() < b.base()));
        SegmentList { segments, active, active_start_byte_position }
    }

    /// Returns the list after a roll to the new segment `active`.
    pub(super) fn with_new_active_segment(&self, active: Arc<Segment>) -> Self {
        debug_assert!(self.log_end() <= active.base(), "segments must not overlap");
        let position = self.active_start_byte_position + i64::from(self.active.written_end().file_pos);
        SegmentList::with_active_byte_position(position, self.segments.clone(), active)
    }

    /// Returns a new segment list that consists of `sealed` followed by `active`, as after deletion or compaction.
    /// `active` must have the same base offset as the current active segment.
    pub(super) fn with_segments(&self, sealed: Vec<Arc<Segment>>, active: Arc<Segment>) -> Self {
        SegmentList::with_active_byte_position(self.active_start_byte_position, sealed, active)
    }

    /// Converts a position in the segment at `base` to a byte position in the whole log. The difference between two
    /// such positions is the size of the batches in between, across any number of segments. The origin is arbitrary,
    /// but positions stay stable across rolls and deletions while the log is open.
    #[inline(always)]
    pub(super) fn log_byte_position(&self, base: Offset, file_pos: FilePos) -> i64 {
        let between = if base == self.active.base() { 0 } else { self.bytes_before_active_segment(base) };
        self.active_start_byte_position - between + i64::from(file_pos)
    }

    /// Returns the size of the segments from the one at `base` up to the active one.
    #[inline(never)]
    fn bytes_before_active_segment(&self, base: Offset) -> i64 {
        let preceding = self.segments.iter().rev().skip(1).take_while(|segment| base <= segment.base());
        preceding.map(|segment| i64::from(segment.written_end().file_pos)).sum()
    }

    pub(super) fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    /// Returns all segments but the active one.
    pub(super) fn rolled(&self) -> &[Arc<Segment>] {
        self.segments.split_last().map_or(&[], |(_, rolled)| rolled)
    }

    /// Returns the base offset of the oldest segment.
    #[inline]
    pub(super) fn first_base(&self) -> Offset {
        self.segments.first().map_or(0, |first| first.base())
    }

    /// Returns whether the list has this very segment, and not just one with the same base offset.
    pub(super) fn contains(&self, segment: &Arc<Segment>) -> bool {
        self.segments.iter().any(|known| Arc::ptr_eq(known, segment))
    }

    pub(super) fn active(&self) -> &Arc<Segment> {
        &self.active
    }

    /// Returns the segments from the one that contains `offset` to the end of the log. If `offset` is below the first
    /// segment, returns all segments.
    #[inline]
    pub(super) fn segments_from(&self, offset: Offset) -> &[Arc<Segment>] {
        let index = self.segments.partition_point(|segment| segment.base() <= offset);
        self.segments.get(index.saturating_sub(1)..).unwrap_or_default()
    }

    /// Returns whether the segments that hold `offsets` are also in `later`, so that none of them was deleted or replaced in between.
    pub(super) fn has_same_segments_as(&self, later: &SegmentList, offsets: Range<Offset>) -> bool {
        let mut holders = self.segments_from(offsets.start).iter().take_while(|segment| segment.base() < offsets.end);
        let mut later_holders = later.segments_from(offsets.start).iter();
        holders.all(|segment| later_holders.next().is_some_and(|other| Arc::ptr_eq(segment, other)))
    }

    /// Returns the log end offset, which the next record will get.
    #[inline]
    pub(super) fn log_end(&self) -> Offset {
        self.active.written_end().offset
    }

    /// Returns the base offset of the segment that contains the high watermark, and the end of its visible data.
    ///
    /// That is the last segment with visible data, because a segment has visible data only if all earlier ones are
    /// fully visible.
    #[inline]
    pub(super) fn high_watermark_segment_and_end(&self) -> (Offset, SegmentEnd) {
        let visible_end = |segment: &Arc<Segment>| (segment.base(), segment.visible_end());
        self.segments
            .iter()
            .rev()
            .map(visible_end)
            .find(|(_, end)| end.file_pos > 0)
            .unwrap_or_else(|| self.segments.first().map_or_else(|| visible_end(&self.active), visible_end))
    }
}

/// Returns the size of all batches in `segments`.
#[inline]
pub(super) fn total_bytes(segments: &[Arc<Segment>]) -> u64 {
    segments.iter().map(|segment| u64::from(segment.written_end().file_pos)).sum()
}
