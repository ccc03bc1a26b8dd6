//! Checking whether a fetch would be served from the page cache, and loading its data into the cache.

use super::read::SegmentReadError;
use crate::error::{Error, ErrorKind, Result};
use crate::log::log::Log;
use crate::segment::{Segment, SegmentEnd};
use crate::sync::Arc;
use crate::types::Offset;

impl Log {
    /// Returns whether a fetch of `bytes` from `offset` on is known to need only cached pages.
    pub(crate) fn is_in_page_cache(&self, offset: Offset, bytes: usize) -> Result<bool> {
        let mut left = bytes;
        for (segment, end) in self.visible_segments_from(offset)? {
            let cached = segment.reader_if_open().and_then(|reader| reader.bytes_past_end_if_cached(offset, left, end));
            match cached {
                None => return Ok(false),
                Some(0) => return Ok(true),
                Some(remaining) => left = remaining,
            }
        }
        Ok(true)
    }

    /// Loads the pages that a fetch of `bytes` from `offset` on will read into the page cache.
    pub(crate) fn load_into_page_cache(&self, offset: Offset, bytes: usize) -> Result<()> {
        let mut left = bytes;
        for (segment, end) in self.visible_segments_from(offset)? {
            let warmed = segment.reader().and_then(|reader| reader.load_into_page_cache(offset, left, end));
            let warmed = warmed.or_else(|error| if segment.is_removed() { Ok(left) } else { Err(error) });
            left = warmed.map_err(|error| self.read_error(&segment, offset, SegmentReadError::Io(error)))?;
            if left == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the segments from `offset` on, each with the end of its visible data.
    fn visible_segments_from(&self, offset: Offset) -> Result<Vec<(Arc<Segment>, SegmentEnd)>> {
        self.refresh_from_disk()?;
        let view = self.view.load();
        let log_start = self.log_start();
        let log_end = self.skip_past_damaged_ranges(view.log_end()).max(log_start);
        let (end_base, end) = view.high_watermark_segment_and_end();
        if offset < log_start || log_end < offset {
            let high_watermark = self.skip_past_damaged_ranges(end.offset).max(log_start);
            let kind = ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark, log_end };
            return Err(Error::new(kind).in_partition(self.partition()));
        }
        if end.offset <= offset {
            return Ok(Vec::new());
        }
        let visible = view.segments_from(offset).iter().take_while(|segment| segment.base() <= end_base);
        Ok(visible.map(|segment| (Arc::clone(segment), segment.visible_end())).collect())
    }
}
