//! Read-ahead for sequential readers that lag far behind the end of the log.

use super::read::{FetchStopReason, Fetched};
use crate::types::{FilePos, Offset};

/// Asks the kernel to read ahead of a sequential reader that has not reached the end of the log. Otherwise each first
/// access to an uncached page would wait for the device.
///
/// Costs one system call per [`READ_AHEAD_BYTES`] / 2 bytes to check whether they are cached, and a second one if they are not.
/// It costs nothing at the end of the log.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The offset after the previous fetch. The reader counts as sequential if its next fetch starts here.
    next_offset: Offset,
    /// Base offset of the segment being read.
    segment_base_offset: Offset,
    /// The file position up to which read-ahead has been requested.
    requested_end_position: FilePos,
}

/// Number of bytes to read ahead of a sequential reader. The fastest reader takes 0.3 ms to consume this much.
const READ_AHEAD_BYTES: FilePos = 8 << 20;

impl ReadAhead {
    /// Records a fetch, and requests read-ahead of the bytes after it if the reader is sequential.
    pub(crate) fn on_fetch(&mut self, fetched: &Fetched) {
        let Some((segment, end)) = fetched.mapped_segment_and_end_position() else { return };
        let is_sequential = fetched.offset() == self.next_offset;
        self.next_offset = fetched.next_offset();
        if !is_sequential || segment.base() != self.segment_base_offset {
            (self.segment_base_offset, self.requested_end_position) = (segment.base(), end);
        }
        if is_sequential
            && fetched.stop_reason() == FetchStopReason::Budget
            && self.requested_end_position.saturating_sub(end) < READ_AHEAD_BYTES / 2
        {
            self.requested_end_position =
                segment.read_ahead(self.requested_end_position.max(end), end.saturating_add(READ_AHEAD_BYTES));
        }
    }
}
