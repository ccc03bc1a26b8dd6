//! The high watermark as a byte position, for fetches that wait until enough bytes are available.

use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::types::Offset;

/// The end of the records that readers can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HighWatermarkPosition {
    /// The high watermark.
    pub(crate) offset: Offset,
    /// The high watermark as a byte position. See [`SegmentList::log_byte_position`].
    pub(crate) byte_position: i64,
}

impl Log {
    /// Returns the current high watermark, as an offset and as a byte position.
    pub(crate) fn high_watermark_position(&self) -> HighWatermarkPosition {
        let view = self.view.load();
        let (base, end) = view.high_watermark_segment_and_end();
        HighWatermarkPosition {
            offset: self.skip_past_damaged_ranges(end.offset),
            byte_position: view.log_byte_position(base, end.file_pos),
        }
    }

    /// Returns the byte position in the log of the batch that contains `offset`. `offset` must lie between the high
    /// watermark and the log end offset. A waiting fetch subtracts the result from the [byte position of the high
    /// watermark](Log::high_watermark_position) to learn how many bytes it can read.
    ///
    /// Returns the position of the log end if there is no such batch yet. Returns `None` if a segment cannot be read,
    /// which only makes a waiting reader wake early.
    pub(in crate::log) fn byte_position_of(&self, view: &SegmentList, offset: Offset) -> Option<i64> {
        for segment in view.segments_from(offset) {
            let (reader, end) = segment.reader_to_end().ok()?;
            if let Some((file_pos, _)) = reader.find_batch(offset, end).ok()? {
                return Some(view.log_byte_position(segment.base(), file_pos));
            }
        }
        let active = view.active();
        Some(view.log_byte_position(active.base(), active.written_end().file_pos))
    }

    /// Returns whether another process writes this log, so that appends cannot wake readers here.
    pub(crate) fn is_written_by_other_process(&self) -> bool {
        self.read_only_state.is_some()
    }
}
