//! What a log has, in numbers.

use crate::types::Offset;

/// The numbers of one log at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogCounts {
    pub(crate) segments: usize,
    /// Segments of these whose bytes are mapped, those that are appended to included.
    pub(crate) mapped: usize,
    /// Bytes of record batches.
    pub(crate) bytes: u64,
    /// End (exclusive) of what was appended.
    pub(crate) end: Offset,
    /// Whether nothing is appended any more.
    pub(crate) is_read_only: bool,
}
