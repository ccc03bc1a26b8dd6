//! Offset lookup by timestamp and by the special targets of Kafka's ListOffsets request.

use std::cell::Cell;
use std::ops::ControlFlow;

use super::read::SegmentReadError;
use crate::error::Result;
use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::record::{Batch, BatchHeader, Decompressor, Malformed, Record};
use crate::segment::{ReadFailure, Segment, SegmentEnd, SegmentReader, bad_offsets_error, has_expected_base_offset};
use crate::sync::Arc;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// The offset to look up in a partition. The variants are the targets of Kafka's ListOffsets request, named as in its
/// `OffsetSpec`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// The log start offset (-2).
    Earliest,
    /// The first offset in local storage (-4). It equals the log start offset, because there is no tiered storage.
    EarliestLocal,
    /// The end (exclusive) of the readable records (-1).
    Latest,
    /// The first record with the largest timestamp (-3).
    MaxTimestamp,
    /// The last offset in tiered storage (-5). There is no tiered storage, so nothing is found.
    LatestTiered,
    /// The first offset that awaits upload to tiered storage (-6). There is no tiered storage, so nothing is found.
    EarliestPendingUpload,
    /// The first record, in offset order, whose timestamp in milliseconds is at least this value. Timestamps may be out
    /// of order, so records after it can have earlier ones.
    Timestamp(Timestamp),
}

/// An offset and the timestamp of its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampOffset {
    /// The record's timestamp in milliseconds, or [`NO_TIMESTAMP`] for the start and the end of the log.
    pub timestamp: Timestamp,
    /// The offset that was found.
    pub offset: Offset,
}

impl Log {
    /// Looks up one ListOffsets target. Returns `None` if there is no such offset.
    pub(crate) fn list_offset(&self, spec: OffsetSpec) -> Result<Option<TimestampOffset>> {
        let without_timestamp = |offset| Ok(Some(TimestampOffset { timestamp: NO_TIMESTAMP, offset }));
        let look_up = |view: &SegmentList| match spec {
            OffsetSpec::Earliest | OffsetSpec::EarliestLocal => without_timestamp(self.log_start()),
            OffsetSpec::Latest => without_timestamp(self.high_watermark()),
            OffsetSpec::MaxTimestamp => self.max_timestamp(view),
            OffsetSpec::LatestTiered | OffsetSpec::EarliestPendingUpload => Ok(None),
            OffsetSpec::Timestamp(timestamp) => self.offset_for_timestamp(view, timestamp),
        };
        self.fetch_with_retry(|view| look_up(view).map(Some))
    }

    /// Returns the first record between the log start offset and the high watermark whose timestamp is at least
    /// `timestamp`.
    ///
    /// Follows Kafka's `UnifiedLog.fetchOffsetByTimestamp`. If the matching records of a segment are all below the log
    /// start offset or have been removed, the search continues in the next segment.
    fn offset_for_timestamp(&self, view: &SegmentList, timestamp: Timestamp) -> Result<Option<TimestampOffset>> {
        let (end_base, end) = view.high_watermark_segment_and_end();
        let log_start = self.log_start();
        for segment in view.segments_from(log_start).iter().take_while(|segment| segment.base() <= end_base) {
            let largest = self.largest_timestamp_of(segment)?;
            if largest.is_none_or(|(largest, _)| largest < timestamp) {
                continue;
            }
            let end = if segment.base() == end_base { end } else { segment.visible_end() };
            let found = self.find_timestamp_in_segment(segment, timestamp, log_start, end)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns the first record with the largest timestamp from the log start offset on. Returns `None` if no record
    /// has a timestamp, or if that record is not yet below the high watermark.
    ///
    /// If several segments have the same largest timestamp, the first one wins.
    fn max_timestamp(&self, view: &SegmentList) -> Result<Option<TimestampOffset>> {
        let log_start = self.log_start();
        let mut newest: Option<TimestampOffset> = None;
        for segment in view.segments_from(log_start) {
            let end = segment.written_end();
            let largest = self.largest_timestamp_of(segment)?;
            let known = newest.map_or(Timestamp::MIN, |newest| newest.timestamp);
            let Some((largest, _)) = largest.filter(|(largest, _)| known < *largest) else { continue };
            // The record with the segment's largest timestamp may be below the log start offset or beyond `end`. In
            // that case, scan the remaining records for their largest timestamp.
            let found = match self.find_timestamp_in_segment(segment, largest, log_start, end)? {
                None => self.largest_timestamp_in_segment(segment, log_start, end)?,
                found => found,
            };
            newest = newest.into_iter().chain(found).reduce(|a, b| if a.timestamp < b.timestamp { b } else { a });
        }
        // Read the high watermark only after the search. A record that was appended during the search is then more
        // likely to be below the high watermark, and can be returned.
        let high_watermark = self.high_watermark();
        Ok(newest.filter(|newest| newest.offset < high_watermark))
    }

    /// Returns a timestamp that no record exceeds, whether it is visible or not. It reads no records.
    pub(crate) fn timestamp_upper_bound(&self) -> Result<Timestamp> {
        let mut bound = Timestamp::MIN;
        for segment in self.view.load().segments_from(self.log_start()) {
            let largest = self.largest_timestamp_of(segment)?;
            bound = largest.map_or(bound, |(largest, _)| largest.max(bound));
        }
        Ok(bound)
    }

    /// Returns the segment's first record from `log_start` on whose timestamp is at least `timestamp`.
    fn find_timestamp_in_segment(
        &self,
        segment: &Arc<Segment>,
        timestamp: Timestamp,
        log_start: Offset,
        end: SegmentEnd,
    ) -> Result<Option<TimestampOffset>> {
        self.search_segment(
            segment,
            &|reader| reader.scan_start_for_timestamp(timestamp, log_start, end),
            end,
            &|batch| timestamp <= batch.max_timestamp() && log_start <= batch.last_offset(),
            &|found| {
                let is_match = log_start <= found.offset && timestamp <= found.timestamp;
                if is_match { ControlFlow::Break(found) } else { ControlFlow::Continue(()) }
            },
        )
    }

    /// Scans a whole segment for the first record with the largest timestamp from `log_start` on.
    fn largest_timestamp_in_segment(
        &self,
        segment: &Arc<Segment>,
        log_start: Offset,
        end: SegmentEnd,
    ) -> Result<Option<TimestampOffset>> {
        let newest: Cell<Option<TimestampOffset>> = Cell::new(None);
        let known = || newest.get().map_or(-1, |newest| newest.timestamp);
        self.search_segment(
            segment,
            &|_| Ok(0),
            end,
            &|batch| known() < batch.max_timestamp() && log_start <= batch.last_offset(),
            &|found| {
                if log_start <= found.offset && known() < found.timestamp {
                    newest.set(Some(found));
                }
                ControlFlow::Continue(())
            },
        )?;
        Ok(newest.get())
    }

    /// Calls `visit` with the records of each data batch of `segment` whose header passes `filter`, until it breaks
    /// with the result. `find_start` chooses the file position at which the scan starts.
    fn search_segment(
        &self,
        segment: &Arc<Segment>,
        find_start: &dyn Fn(&SegmentReader) -> std::result::Result<FilePos, ReadFailure>,
        end: SegmentEnd,
        filter: &dyn Fn(&BatchHeader) -> bool,
        visit: &dyn Fn(TimestampOffset) -> ControlFlow<TimestampOffset>,
    ) -> Result<Option<TimestampOffset>> {
        let failed =
            |offset, failure: ReadFailure| self.read_error(segment, 0, SegmentReadError::from_failure(failure, offset));
        let corrupt = |offset: Offset, file_pos, malformed| {
            self.malformed_batch_error(segment, offset.max(0), file_pos, malformed)
        };
        let reader = segment.reader().map_err(|error| failed(segment.base(), error.into()))?;
        let mut decompressor = Decompressor::default();
        let mut position = find_start(&reader).map_err(|failure| failed(segment.base(), failure))?;
        let mut headers = reader.headers(end);
        // `next` is the offset at which the next batch should start. If the scan starts in the middle of the segment,
        // that offset is not known for the first batch, but the index lookup has already validated that batch.
        let (mut next, mut is_known) = (segment.base(), position == 0);
        while let Some(header) = headers.header_at(position).map_err(|failure| failed(next, failure))? {
            if is_known && !has_expected_base_offset(header, next, self.offset_gaps_allowed_below()) {
                return Err(corrupt(next, position, bad_offsets_error(header)));
            }
            next = header.base_offset();
            if !header.is_control() && filter(header) {
                let bytes = reader.batch_bytes(position, header).map_err(|error| failed(next, error.into()))?;
                let batch = Batch::parse_first(&bytes).and_then(|batch| batch.ok_or(Malformed::SizeBeyondEnd));
                let batch = batch.map_err(|malformed| corrupt(next, position, malformed))?;
                let visit = |record: &Record<'_>| {
                    visit(TimestampOffset { timestamp: record.timestamp(), offset: record.offset() })
                };
                let found = batch.verify_crc().and_then(|()| batch.for_each_record(&mut decompressor, visit));
                let found = found.map_err(|malformed| corrupt(next, position, malformed))?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            (next, is_known) = (header.next_offset(), true);
            position += header.size() as FilePos;
        }
        Ok(None)
    }

    fn largest_timestamp_of(&self, segment: &Arc<Segment>) -> Result<Option<(Timestamp, Offset)>> {
        segment.largest_timestamp().map_err(|error| self.read_error(segment, 0, SegmentReadError::Io(error)))
    }
}
