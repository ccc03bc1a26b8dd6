//! The end offset and file position of a segment, in a form that readers can load without a lock.
//!
//! `tests/long/loom` checks this file under all thread interleavings.

use crate::sync::{AtomicU64, Ordering};
use crate::types::{FilePos, Offset};

/// A batch boundary in a segment: the next offset, and the file position at which it will be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    /// The offset after the last batch before this boundary.
    pub(crate) offset: Offset,
    /// The file position of the boundary.
    pub(crate) file_pos: FilePos,
}

/// A [`SegmentEnd`] packed into one atomic word, so that offset and position are always read together. The high half
/// holds the offset relative to the segment's base, and the low half the position. Both only increase, so the word does
/// too.
#[derive(Debug)]
pub(super) struct AtomicSegmentEnd(AtomicU64);

impl AtomicSegmentEnd {
    pub(super) fn new(base: Offset, end: SegmentEnd) -> Self {
        AtomicSegmentEnd(AtomicU64::new(pack(base, end)))
    }

    /// Advances the end, unless it is already further. Release ordering ensures that a reader that loads the new end
    /// also sees the bytes and index entries before it.
    pub(super) fn advance_to(&self, base: Offset, end: SegmentEnd) {
        self.0.fetch_max(pack(base, end), Ordering::Release);
    }

    /// Like [`advance_to`](AtomicSegmentEnd::advance_to), but with a plain store. The caller must be the only writer, or know that the
    /// end is not already further.
    #[inline]
    pub(super) fn set(&self, base: Offset, end: SegmentEnd) {
        self.0.store(pack(base, end), Ordering::Release);
    }

    pub(super) fn load(&self, base: Offset) -> SegmentEnd {
        let word = self.0.load(Ordering::Acquire);
        SegmentEnd { offset: base + (word >> 32) as Offset, file_pos: word as FilePos }
    }
}

/// Packs `end` into one word: the offset relative to `base` in the high half, and the file position in the low half.
///
/// The relative offset is clamped to 32 bits. It can be larger in an imported log, where a segment ends at the base
/// offset of a distant next segment. No record is lost by clamping, because the offsets in between are unused.
fn pack(base: Offset, end: SegmentEnd) -> u64 {
    let relative = (end.offset - base).clamp(0, Offset::from(u32::MAX)) as u64;
    (relative << 32) | u64::from(end.file_pos)
}
