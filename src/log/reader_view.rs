//! The state of a log that readers access without a lock.

use super::log::DamagedRange;
use super::view::SegmentList;
use super::writer::LogWriter;
use crate::sync::{Arc, ArcSwap, AtomicI64, Guard, Ordering};
use crate::types::Offset;

/// The current segment list of a log, and the bounds on what can be read from it. Readers take no lock.
#[derive(Debug)]
pub(super) struct ReaderView {
    /// The current segment list. A fetch loads it once, and may then work with an outdated list that still contains
    /// deleted or replaced segments. If the fetch cannot open such a segment, it loads the list again and retries.
    segments: ArcSwap<SegmentList>,
    /// The first offset that clients may read. Raised after it has been written to the checkpoint. A stale value lets a
    /// reader see records that are being deleted.
    log_start: AtomicI64,
    /// Below this offset, compaction may have left offset gaps. At or above it, a gap means damage. Compaction raises
    /// the value before it creates a gap. A reader loads the value after the segment list, so that the value covers the
    /// gaps in those segments.
    offset_gaps_allowed_below: AtomicI64,
    /// The unreadable offset ranges that recovery found.
    damaged_ranges: Vec<DamagedRange>,
}

impl ReaderView {
    pub(super) fn new(view: SegmentList, log_start: Offset, gaps_below: Offset, damaged: Vec<DamagedRange>) -> Self {
        ReaderView {
            segments: ArcSwap::from_pointee(view),
            log_start: AtomicI64::new(log_start),
            offset_gaps_allowed_below: AtomicI64::new(gaps_below),
            damaged_ranges: damaged,
        }
    }

    /// Returns the current segment list behind an `ArcSwap` guard. Hold the guard only briefly, because it slows down
    /// publishing a new list.
    #[inline]
    pub(super) fn load(&self) -> Guard<Arc<SegmentList>> {
        self.segments.load()
    }

    /// Returns the current segment list as an `Arc`, which may be held for a long time.
    #[inline]
    pub(super) fn load_full(&self) -> Arc<SegmentList> {
        self.segments.load_full()
    }

    /// Publishes a new segment list. The `_writer` argument proves that the caller holds the writer lock, so no other
    /// thread has replaced the list from which the new one was derived.
    pub(super) fn replace(&self, _writer: &LogWriter, view: SegmentList) {
        self.segments.store(Arc::new(view));
    }

    /// Returns the first offset that clients may read.
    #[inline]
    pub(super) fn log_start(&self) -> Offset {
        self.log_start.load(Ordering::Acquire)
    }

    /// Raises the log start offset to `to`, unless it is already higher.
    pub(super) fn raise_log_start(&self, to: Offset) {
        self.log_start.fetch_max(to, Ordering::AcqRel);
    }

    /// Returns the offset below which compaction may have left offset gaps. Call this after loading the segment list,
    /// so that the result covers the gaps in those segments.
    #[inline]
    pub(super) fn offset_gaps_allowed_below(&self) -> Offset {
        self.offset_gaps_allowed_below.load(Ordering::Acquire)
    }

    /// Allows offset gaps below `end`, and returns the previous limit.
    pub(super) fn allow_offset_gaps_below(&self, end: Offset) -> Offset {
        self.offset_gaps_allowed_below.fetch_max(end, Ordering::AcqRel)
    }

    /// Undoes a call of [`allow_offset_gaps_below`](ReaderView::allow_offset_gaps_below), which returned
    /// `previous_limit`. Compaction must not have created an offset gap since that call.
    pub(super) fn forbid_offset_gaps_from(&self, previous_limit: Offset) {
        self.offset_gaps_allowed_below.store(previous_limit, Ordering::Release);
    }

    /// Returns the unreadable offset ranges.
    #[inline]
    pub(super) fn damaged_ranges(&self) -> &[DamagedRange] {
        &self.damaged_ranges
    }
}
