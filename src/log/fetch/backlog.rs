//! The size of the records that a reader still has ahead of it.

use super::read::SegmentReadError;
use crate::error::{Error, ErrorKind, Result};
use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::types::Offset;

impl Log {
    /// Returns the bytes of the visible batches from the one that contains `offset`, or from the log start if that is higher.
    pub(crate) fn bytes_from(&self, offset: Offset) -> Result<u64> {
        loop {
            let view = self.view.load_full();
            match self.bytes_in_list_from(&view, offset) {
                Err(error) if error.is_storage() && !self.is_segment_list_current(&view) => {} // it was deleted or replaced
                bytes => return bytes,
            }
        }
    }

    fn bytes_in_list_from(&self, view: &SegmentList, requested: Offset) -> Result<u64> {
        let (log_start, log_end) = (self.log_start(), self.log_end());
        if requested < 0 || log_end < requested {
            let kind =
                ErrorKind::OffsetOutOfRange { requested, log_start, high_watermark: self.high_watermark(), log_end };
            return Err(Error::new(kind).in_partition(self.partition()));
        }
        let offset = requested.max(log_start);
        let Some((first, later)) = view.segments_from(offset).split_first() else { return Ok(0) };
        let later_bytes: u64 = later.iter().map(|segment| u64::from(segment.visible_end().file_pos)).sum();
        let end = first.visible_end();
        if end.offset <= offset {
            return Ok(later_bytes);
        }
        let found = first.reader().map_err(Into::into).and_then(|reader| reader.find_batch(offset, end));
        let found =
            found.map_err(|failure| self.read_error(first, offset, SegmentReadError::from_failure(failure, offset)))?;
        Ok(later_bytes + found.map_or(0, |(file_pos, _)| u64::from(end.file_pos - file_pos)))
    }
}
