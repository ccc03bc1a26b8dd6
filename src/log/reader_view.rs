//! What the readers of a log go by.

use super::log::DamagedRange;
use super::view::View;
use super::writer::Writer;
use crate::sync::{Arc, ArcSwap, AtomicI64, Guard, Ordering};
use crate::types::Offset;

/// The segments of a log as its readers see them, and where there is less to see than the segments have. Readers take no lock.
#[derive(Debug)]
pub(super) struct ReaderView {
    /// Loaded once for a fetch; a stale one only hides the newest segment.
    segments: ArcSwap<View>,
    /// The first offset that clients may read. Raised after the checkpoint says so; a stale value lets a reader see what is
    /// being removed.
    log_start: AtomicI64,
    /// Below it there may be gaps in the offsets; from it on a gap is damage. Raised by compaction, before it leaves one; a
    /// reader loads it after the segments, so that it goes with what it sees.
    gaps_below: AtomicI64,
    /// What cannot be read. Found when the log was opened.
    damaged: Vec<DamagedRange>,
}

impl ReaderView {
    pub(super) fn new(view: View, log_start: Offset, gaps_below: Offset, damaged: Vec<DamagedRange>) -> Self {
        ReaderView {
            segments: ArcSwap::from_pointee(view),
            log_start: AtomicI64::new(log_start),
            gaps_below: AtomicI64::new(gaps_below),
            damaged,
        }
    }

    /// The segments, for a moment: holding on to it makes the next change slower.
    #[inline]
    pub(super) fn load(&self) -> Guard<Arc<View>> {
        self.segments.load()
    }

    /// The segments.
    #[inline]
    pub(super) fn load_full(&self) -> Arc<View> {
        self.segments.load_full()
    }

    /// Shows other segments. The caller has made them from those that are there, and nobody else does so meanwhile: it holds the
    /// writer's lock.
    pub(super) fn replace(&self, _writer: &Writer, view: View) {
        self.segments.store(Arc::new(view));
    }

    /// The first offset that clients may read.
    #[inline]
    pub(super) fn log_start(&self) -> Offset {
        self.log_start.load(Ordering::Acquire)
    }

    /// Moves the log start, unless it is behind `to` already.
    pub(super) fn raise_log_start(&self, to: Offset) {
        self.log_start.fetch_max(to, Ordering::AcqRel);
    }

    /// Below it there may be gaps in the offsets. Asked for after the segments were loaded.
    #[inline]
    pub(super) fn gaps_below(&self) -> Offset {
        self.gaps_below.load(Ordering::Acquire)
    }

    /// Allows gaps below `end`, and returns below which offset there might be some before.
    pub(super) fn allow_gaps_below(&self, end: Offset) -> Offset {
        self.gaps_below.fetch_max(end, Ordering::AcqRel)
    }

    /// Takes back what [`allow_gaps_below`](ReaderView::allow_gaps_below) allowed: no gap was left.
    pub(super) fn forbid_gaps_from(&self, before: Offset) {
        self.gaps_below.store(before, Ordering::Release);
    }

    /// What cannot be read.
    #[inline]
    pub(super) fn damaged(&self) -> &[DamagedRange] {
        &self.damaged
    }
}
