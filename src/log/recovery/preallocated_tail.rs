//! The preallocated tail of a segment in recovery: trailing zeros that are neither data nor damage.

use std::io;

use super::recover::LogRecovery;
use crate::segment::{ScanResult, Segment, SegmentContext, SegmentEnd, nonzero_data_end};
use crate::sync::Arc;
use crate::sys::OpenMode;
use crate::types::{FilePos, Offset};

impl LogRecovery<'_> {
    /// Returns the length of a scanned file without its preallocated tail.
    pub(in crate::log) fn len_without_preallocated_tail(&self, scan: &ScanResult, len: FilePos) -> FilePos {
        len_without_preallocated_tail(scan.valid_end, scan.nonzero_data_end, len)
    }

    /// Returns the length of the segment at `base` without its preallocated tail, which is 0 if it has only zeros.
    /// Returns `len` if the file cannot be read.
    pub(in crate::log) fn segment_len_without_preallocated_tail(&self, base: Offset, len: FilePos) -> FilePos {
        let file = self.context.disk.open(&self.context.segment_path(base), OpenMode::Read);
        let data_end = file.and_then(|file| nonzero_data_end(&*file, 0, len));
        data_end.map_or(len, |data_end| len_without_preallocated_tail(0, data_end, len))
    }
}

/// Returns the length of a segment file of `len` bytes without its trailing preallocated zeros. `valid_end` is the end
/// of the valid batches, and `data_end` is the position after the last nonzero byte.
///
/// If invalid data follows the valid batches, its own last bytes may be zeros. The result is then rounded up to a page
/// boundary, so that a quarantine file keeps those bytes too.
fn len_without_preallocated_tail(valid_end: FilePos, data_end: FilePos, len: FilePos) -> FilePos {
    const PAGE_BYTES: FilePos = 4096;
    if data_end == valid_end { data_end } else { data_end.next_multiple_of(PAGE_BYTES).min(len) }
}

/// Returns whether a valid batch of the segment ends exactly at `end`. Recovery uses this to validate a file position
/// from the checkpoint if no batch starts there.
pub(in crate::log) fn is_batch_boundary(segment_context: &SegmentContext, end: SegmentEnd) -> io::Result<bool> {
    Arc::new(Segment::open(segment_context.clone(), end)).reader()?.has_valid_last_batch(end)
}
