//! Offsets by time: the targets of Kafka's ListOffsets.

use std::cell::Cell;
use std::ops::ControlFlow;

use super::read::Unreadable;
use crate::error::{Error, ErrorKind, Result};
use crate::log::log::Log;
use crate::record::{Batch, BatchHeader, Inflater, Malformed};
use crate::segment::{DamageAt, End, ReadFailure, Segment, SegmentReader, bad_offsets, follows};
use crate::sync::Arc;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// Which offset of a partition is asked for: the targets of Kafka's ListOffsets, by the names of its `OffsetSpec`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// The log start (-2).
    Earliest,
    /// The first offset that is on this machine (-4): the log start, since there is no tiered storage.
    EarliestLocal,
    /// The end of what can be read (-1).
    Latest,
    /// The first record with the largest timestamp (-3).
    MaxTimestamp,
    /// The last offset in tiered storage (-5): there is none.
    LatestTiered,
    /// The first offset that waits for tiered storage (-6): there is none.
    EarliestPendingUpload,
    /// The first record, in offset order, with this timestamp (milliseconds) or a later one. Timestamps may be out of
    /// order: records behind it can have earlier ones.
    Timestamp(Timestamp),
}

/// An offset, and the time that goes with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampOffset {
    /// The record's timestamp, in milliseconds; [`NO_TIMESTAMP`] for the ends of the log.
    pub timestamp: Timestamp,
    /// The offset.
    pub offset: Offset,
}

impl Log {
    /// Answers one target of ListOffsets. `None` if there is no such record or place.
    pub(crate) fn list_offset(&self, spec: OffsetSpec) -> Result<Option<TimestampOffset>> {
        let place = |offset| Ok(Some(TimestampOffset { timestamp: NO_TIMESTAMP, offset }));
        match spec {
            OffsetSpec::Earliest | OffsetSpec::EarliestLocal => place(self.log_start()),
            OffsetSpec::Latest => place(self.high_watermark()),
            OffsetSpec::MaxTimestamp => self.max_timestamp(),
            OffsetSpec::LatestTiered | OffsetSpec::EarliestPendingUpload => Ok(None),
            OffsetSpec::Timestamp(timestamp) => self.offset_for_timestamp(timestamp),
        }
    }

    /// The first record, in offset order, with `timestamp` or a later one, between log start and high watermark.
    ///
    /// Rule: Kafka's `UnifiedLog.fetchOffsetByTimestamp`; where the segment that can hold such a record has none any
    /// more, the next one is searched.
    fn offset_for_timestamp(&self, timestamp: Timestamp) -> Result<Option<TimestampOffset>> {
        let view = self.view.load();
        let (end_base, end) = view.high_watermark();
        let log_start = self.log_start();
        for segment in view.segments_from(log_start).iter().take_while(|segment| segment.base() <= end_base) {
            let largest = segment.largest_timestamp().map_err(|error| self.unread(segment, Unreadable::Io(error)))?;
            if largest.is_none_or(|(largest, _)| largest < timestamp) {
                continue;
            }
            let end = if segment.base() == end_base { end } else { segment.visible() };
            let found = self.find_in(segment, timestamp, log_start, end)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The first record that carries the largest timestamp from the log start on; `None` if no record has one, or if it
    /// cannot be read yet.
    ///
    /// Of segments with the same largest timestamp the first one counts, and a result behind the high watermark is no answer.
    fn max_timestamp(&self) -> Result<Option<TimestampOffset>> {
        let view = self.view.load();
        let log_start = self.log_start();
        let mut newest: Option<TimestampOffset> = None;
        for segment in view.segments_from(log_start) {
            let end = segment.written();
            let largest = segment.largest_timestamp().map_err(|error| self.unread(segment, Unreadable::Io(error)))?;
            let known = newest.map_or(Timestamp::MIN, |newest| newest.timestamp);
            let Some((largest, _)) = largest.filter(|(largest, _)| known < *largest) else { continue };
            // What carries it may lie below the log start, or be newer than `end`: then the others are looked at.
            let found = match self.find_in(segment, largest, log_start, end)? {
                None => self.largest_in(segment, log_start, end)?,
                found => found,
            };
            newest = newest.into_iter().chain(found).reduce(|a, b| if a.timestamp < b.timestamp { b } else { a });
        }
        // Asked for last: what was appended while the others were looked at can be read by now, mostly.
        let high_watermark = self.high_watermark();
        Ok(newest.filter(|newest| newest.offset < high_watermark))
    }

    /// The first record of a segment, from `log_start` on, with `timestamp` or a later one.
    fn find_in(
        &self,
        segment: &Arc<Segment>,
        timestamp: Timestamp,
        log_start: Offset,
        end: End,
    ) -> Result<Option<TimestampOffset>> {
        self.walk(
            segment,
            |reader| reader.before_timestamp(timestamp, log_start, end),
            end,
            |batch| timestamp <= batch.max_timestamp() && log_start <= batch.last_offset(),
            |batch, inflated| {
                batch.verify_crc()?;
                batch.for_each_record(inflated, |record| {
                    let found = TimestampOffset { timestamp: record.timestamp(), offset: record.offset() };
                    let is_it = log_start <= found.offset && timestamp <= found.timestamp;
                    if is_it { ControlFlow::Break(found) } else { ControlFlow::Continue(()) }
                })
            },
        )
    }

    /// The first record of a segment, from `log_start` on, with the largest timestamp, by a walk over all of it.
    fn largest_in(&self, segment: &Arc<Segment>, log_start: Offset, end: End) -> Result<Option<TimestampOffset>> {
        let newest: Cell<Option<TimestampOffset>> = Cell::new(None);
        let known = || newest.get().map_or(-1, |newest| newest.timestamp);
        self.walk(
            segment,
            |_| Ok(0),
            end,
            |batch| known() < batch.max_timestamp() && log_start <= batch.last_offset(),
            |batch, inflated| {
                batch.verify_crc()?;
                batch.for_each_record(inflated, |record| {
                    let found = TimestampOffset { timestamp: record.timestamp(), offset: record.offset() };
                    if log_start <= found.offset && known() < found.timestamp {
                        newest.set(Some(found));
                    }
                    ControlFlow::<TimestampOffset>::Continue(())
                })
            },
        )?;
        Ok(newest.get())
    }

    /// Shows the data batches of a segment whose headers are `wanted` to `look` until it has found something.
    fn walk<T>(
        &self,
        segment: &Arc<Segment>,
        begin: impl FnOnce(&SegmentReader) -> std::result::Result<FilePos, ReadFailure>,
        end: End,
        wanted: impl Fn(&BatchHeader) -> bool,
        mut look: impl FnMut(&Batch<'_>, &mut Inflater) -> std::result::Result<Option<T>, Malformed>,
    ) -> Result<Option<T>> {
        let failed = |offset, failure: ReadFailure| self.unread(segment, Unreadable::of(failure, offset));
        let corrupt = |offset, damage: DamageAt| failed(offset, damage.into());
        let reader = segment.reader().map_err(|error| failed(segment.base(), error.into()))?;
        let mut inflated = Inflater::default();
        let mut at = begin(&reader).map_err(|failure| failed(segment.base(), failure))?;
        let mut headers = reader.headers(end);
        // The first offset that was not looked at: unknown where it begins in the middle, whose batch has been looked at.
        let (mut next, mut is_known) = (segment.base(), at == 0);
        while let Some(header) = headers.at(at).map_err(|failure| failed(next, failure))? {
            if is_known && !follows(header, next, self.gaps_below()) {
                return Err(corrupt(next, DamageAt { file_pos: at, malformed: bad_offsets(header) }));
            }
            next = header.base_offset();
            if !header.is_control() && wanted(header) {
                let bytes = reader.batch_bytes(at, header).map_err(|error| failed(next, error.into()))?;
                let batch = Batch::first(&bytes);
                let batch = batch.map_err(|malformed| corrupt(next, DamageAt { file_pos: at, malformed }))?;
                let Some(batch) = batch else {
                    return Err(corrupt(next, DamageAt { file_pos: at, malformed: Malformed::SizeBeyondEnd }));
                };
                let found = look(&batch, &mut inflated).map_err(|malformed| match malformed {
                    Malformed::UnsupportedCompression(codec) => Error::new(ErrorKind::UnsupportedCompression { codec })
                        .in_partition(self.partition())
                        .at_file(&segment.path())
                        .at_file_pos(u64::from(at)),
                    malformed => corrupt(next, DamageAt { file_pos: at, malformed }),
                })?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            (next, is_known) = (header.next_offset(), true);
            at += header.size() as FilePos;
        }
        Ok(None)
    }

    #[cold]
    fn unread(&self, segment: &Segment, unreadable: Unreadable) -> Error {
        self.unreadable(segment, 0, unreadable)
    }
}
