//! The preallocated tail of a segment in recovery: trailing zeros that are neither data nor damage.

use std::io;

use super::recover::Recovering;
use crate::segment::{End, Scan, Segment, SegmentFile, SegmentPlace, data_end};
use crate::sync::Arc;
use crate::sys::OpenMode;
use crate::types::{FilePos, Offset};

impl Recovering<'_> {
    /// Returns the length of a scanned file without its preallocated tail.
    pub(in crate::log) fn without_room(&self, found: &Scan, len: FilePos) -> FilePos {
        without_room(found.valid_end, found.data_end, len)
    }

    /// Returns the length of the segment at `base` without its preallocated tail, which is 0 if it has only zeros.
    /// Returns `len` if the file cannot be read.
    pub(in crate::log) fn len_without_room(&self, base: Offset, len: FilePos) -> FilePos {
        let file = self.place.disk.open(&self.place.segment(base).path(SegmentFile::Log), OpenMode::Read);
        let data_end = file.and_then(|file| data_end(&*file, 0, len));
        data_end.map_or(len, |data_end| without_room(0, data_end, len))
    }
}

/// Returns the length of a file without its trailing zeros. Invalid data may itself end in zeros, so its end is rounded
/// up to a page, and quarantine keeps those zeros with it.
fn without_room(valid_end: FilePos, data_end: FilePos, len: FilePos) -> FilePos {
    const PAGE: FilePos = 4096;
    if data_end == valid_end { data_end } else { data_end.next_multiple_of(PAGE).min(len) }
}

/// Returns whether a valid batch ends at `end`. Confirms a position from the checkpoint when no batch follows it.
pub(in crate::log) fn ends_with_a_batch(place: &SegmentPlace, end: End) -> io::Result<bool> {
    Arc::new(Segment::open(place.clone(), end)).reader()?.ends_with_its_last_batch(end)
}
