//! The fetch of exactly one batch, which is how applications read a record by its offset.

use super::{FetchStopReason, Fetched};
use crate::log::fetch::slice::{InlineList, SegmentSlice, SliceSource};
use crate::log::log::Log;
use crate::sys::AccessPattern;
use crate::types::{FilePos, Offset};

impl Log {
    /// Returns the batch that contains `offset`, as [`fetch`](Log::fetch) does with a budget of 0 bytes, in half as many
    /// instructions. It does not read the next batch header, and so does not notice if that is corrupt.
    ///
    /// Returns `None` if the caller must use `fetch`, which also reports all errors: if the batch is not visible, not
    /// mapped or not intact, if it ends a sealed segment, if compaction may have left offset gaps around it, or if the
    /// log is damaged or read-only. It also returns `None` unless `is_still_valid`, which it calls after the last access to
    /// a file.
    #[inline(always)] // so that the result is built in place
    pub(crate) fn fetch_single_batch(&self, offset: Offset, is_still_valid: impl FnOnce() -> bool) -> Option<Fetched> {
        if self.read_only_state.is_some() || !self.view.damaged_ranges().is_empty() {
            return None;
        }
        let view = self.view.load();
        let (end_base, visible_end) = view.high_watermark_segment_and_end();
        let (high_watermark, log_start) = (visible_end.offset, self.log_start());
        let offset_gaps_allowed_below = self.offset_gaps_allowed_below();
        if offset < log_start.max(offset_gaps_allowed_below) || high_watermark <= offset {
            return None;
        }
        let segment = view.segments_from(offset).first()?;
        let end = if segment.base() == end_base { visible_end } else { segment.visible_end() };
        let reader = segment.reader().ok()?;
        reader.expect_access(AccessPattern::Random);
        let (file_pos, batch) = reader.find_intact_batch(offset, end)?;
        reader.expect_access(AccessPattern::for_read_of(batch.size()));
        let (range, next_offset) = (file_pos..file_pos + batch.size() as FilePos, batch.next_offset());
        let is_last = range.end == end.file_pos;
        if batch.base_offset() < offset_gaps_allowed_below
            || is_last && next_offset != high_watermark
            || !is_still_valid()
        {
            return None;
        }
        let last_stable_offset = match self.open_transactions.has_any() {
            true => self.open_transactions.last_stable_offset(high_watermark).max(log_start),
            false => high_watermark,
        };
        Some(Fetched {
            high_watermark_byte_position: view.log_byte_position(end_base, visible_end.file_pos),
            partition: self.partition().clone(),
            slices: InlineList::of(SegmentSlice { segment: SliceSource::Mapped(reader), range }),
            fetch_offset: offset,
            next_offset,
            high_watermark,
            last_stable_offset,
            log_start_offset: log_start,
            offset_gaps_allowed_below,
            stop_reason: if is_last { FetchStopReason::End } else { FetchStopReason::Budget },
            following_batch_base_offset: None,
            transactions: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::TopicConfig;
    use crate::log::{FetchBudget, LastShutdown, LogContext};
    use crate::record::{BatchBuilder, Compression, HEADER_LEN};
    use crate::sync::Arc;
    use crate::sys::{FileExt, OpenFiles, RealDisk};
    use crate::types::{Durability, TopicPartition};

    /// Creates a log with one batch for each record count, whose records have 100 bytes.
    fn log_of(dir: &Path, counts: impl IntoIterator<Item = usize>) -> Log {
        let context = LogContext {
            partition: TopicPartition::new("t", 0),
            dir: dir.into(),
            disk: Arc::new(RealDisk::default()),
            open_files: OpenFiles::new(8, 8),
            disk_usage: Arc::default(),
            disk_space_reserve: Arc::default(),
            may_use_disk_space_reserve: false,
            config: TopicConfig::new().durability(Durability::Os).segment_bytes(1 << 20),
            offset_gaps_allowed_below: 0,
        };
        let log = Log::open(context, LastShutdown::Crash).unwrap().0;
        for count in counts {
            let mut builder = BatchBuilder::new();
            (0..count).for_each(|_| _ = builder.push(1000, None, Some(&[7; 100]), std::iter::empty()));
            log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
        }
        log
    }

    /// Asserts that the fetch of a single batch declines or agrees with the general fetch. Returns whether it agrees.
    #[track_caller]
    fn agrees_with_general_fetch(log: &Log, offset: Offset) -> bool {
        let Some(single) = log.fetch_single_batch(offset, || true) else { return false };
        let general = log.fetch(offset, FetchBudget::new(0)).unwrap();
        let describe = |fetched: &Fetched| {
            let ranges: Vec<_> =
                fetched.slices.iter().map(|slice| (slice.segment.path(), slice.range.clone())).collect();
            let limits = [fetched.log_start(), fetched.last_stable_offset(), fetched.high_watermark()];
            let is_at_end = fetched.stop_reason() == FetchStopReason::End;
            (ranges, fetched.next_offset(), limits, fetched.high_watermark_byte_position(), is_at_end)
        };
        assert_eq!(describe(&single), describe(&general), "offset {offset}");
        true
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "this platform has no maps")]
    fn single_batch_fetch_equals_general_fetch_at_every_offset() {
        let dir = tempfile::tempdir().unwrap();
        let counts = [1, 3, 150, 150, 150, 2, 40, 90].into_iter().chain([1; 60]).cycle().take(68 * 16);
        let log = log_of(dir.path(), counts);
        assert_eq!(log.view.load().segments().len(), 2);
        let end = log.log_end();
        let declined: Vec<_> = (0..end).filter(|offset| !agrees_with_general_fetch(&log, *offset)).collect();
        let last_sealed = log.fetch(declined[0], FetchBudget::new(0)).unwrap();
        assert!(declined.into_iter().eq(last_sealed.base_offset().unwrap()..log.view.load().active().base()));
        for offset in [Offset::MIN, -1, end, Offset::MAX] {
            assert!(log.fetch_single_batch(offset, || true).is_none());
        }
    }

    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "this platform has no maps")]
    fn single_batch_fetch_accepts_no_corrupt_header_that_general_fetch_rejects() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of(dir.path(), [1, 2, 80, 80, 1, 2, 40, 1, 1]);
        let range_at = |offset| log.fetch_single_batch(offset, || true).unwrap().slices.get(0).unwrap().range.clone();
        let offsets = [0, 1, 2, 3, 82, 83, 100, 162, 163, 165, 166, 205, 206, 207];
        let mut starts: Vec<_> = offsets.iter().map(|offset| u64::from(range_at(*offset).start)).collect();
        starts.dedup();
        let path = dir.path().join("00000000000000000000.log");
        let whole = std::fs::read(&path).unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap(); // in place, because it is mapped
        for position in starts.into_iter().flat_map(|start| start..start + HEADER_LEN as u64) {
            let byte = whole[position as usize];
            for mask in [1, 0x80] {
                file.write_all_at(&[byte ^ mask], position).unwrap();
                for offset in offsets {
                    agrees_with_general_fetch(&log, offset);
                }
            }
            file.write_all_at(&[byte], position).unwrap();
        }
    }
}
