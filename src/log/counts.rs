//! Statistics of a log, for metrics.

use crate::types::Offset;

/// A snapshot of the statistics of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogCounts {
    pub(crate) segments: usize,
    /// Number of segments that are open for reading, through a memory map or a descriptor. Includes the active one.
    pub(crate) open_segments: usize,
    /// Bytes of record batches.
    pub(crate) bytes: u64,
    /// The log end offset.
    pub(crate) log_end_offset: Offset,
    /// Whether the log rejects all appends.
    pub(crate) is_read_only: bool,
}
