//! Read-ahead for sequential readers that lag far behind the end of the log.

use super::read::{Fetched, Stop};
use crate::types::{FilePos, Offset};

/// Asks the kernel to read ahead of a sequential reader that has not reached the end of the log. Otherwise each first
/// access to an uncached page would wait for the device.
///
/// Costs one system call per [`DISTANCE`] / 2 bytes to check whether they are cached, and a second one if they are not.
/// It costs nothing at the end of the log.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The offset of the next fetch, if the reader is sequential.
    next_offset: Offset,
    /// Base offset of the segment being read.
    base: Offset,
    /// The file position up to which read-ahead has been requested.
    to: FilePos,
}

/// Bytes to read ahead. The fastest reader consumes them in 0.3 ms.
const DISTANCE: FilePos = 8 << 20;

impl ReadAhead {
    /// Records a fetch, and requests read-ahead of the bytes after it if the reader is sequential.
    pub(crate) fn note(&mut self, fetched: &Fetched) {
        let Some((segment, end)) = fetched.last_place() else { return };
        let goes_forward = fetched.offset() == self.next_offset;
        self.next_offset = fetched.next_offset();
        if !goes_forward || segment.base() != self.base {
            (self.base, self.to) = (segment.base(), end);
        }
        if goes_forward && fetched.stop() == Stop::Budget && self.to.saturating_sub(end) < DISTANCE / 2 {
            self.to = segment.read_ahead(self.to.max(end), end.saturating_add(DISTANCE));
        }
    }
}
