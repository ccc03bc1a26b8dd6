//! A scan of consecutive batch headers that finds the outcomes of transactions.
//!
//! A transaction's batches are followed by its marker, so a scan can begin at any batch. It continues only until it knows the outcomes that
//! a reader needs. Its cost thus follows what is read and the length of those transactions, and not the size of the log.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::aborted_txns::{TransactionOutcome, TransactionSpan, UncommittedTransactions, read_marker};
use crate::cap::Cap;
use crate::collections::{HashMap, SortedMap};
use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::record::{Batch, BatchHeader, ControlType};
use crate::segment::{
    ReadFailure, Segment, SegmentEnd, SegmentReader, has_expected_base_offset, treat_corruption_as_none,
};
use crate::sync::{Arc, Weak};
use crate::types::{FilePos, Offset};

/// The size of a marker with a delete horizon. Smaller batches are verified, because one wrong bit can make a marker look like records.
const MARKER_BYTES_MAX: usize = 87;

/// The number of ended transactions that a scan keeps behind its latest reader.
const SPANS_BEHIND_READER_MAX: Cap<usize> = Cap::new(64, 2);

/// A scan that has to read continues for this many bytes, so that it need not look up its position for each batch.
const SCAN_BYTES_MIN: Cap<FilePos> = Cap::new(16 << 10, 0);

/// An I/O error, and the segment that caused it.
pub(super) type ScanError = (Arc<Segment>, io::Error);

/// The first batch that a scan has seen of a transaction that is open at the scan's end.
#[derive(Debug)]
struct FirstBatch {
    producer_id: i64,
    segment: Weak<Segment>,
    file_pos: FilePos,
    is_verified: bool,
}

/// Why the scan of a segment has stopped.
enum Stop {
    Decided,
    End,
    Damage,
}

#[derive(Debug, Default)]
pub(super) struct TransactionScan {
    /// The offsets whose batches have been seen.
    scanned: Range<Offset>,
    open_by_first_offset: SortedMap<Offset, FirstBatch>,
    first_offset_by_producer: HashMap<i64, Offset>,
    /// The transactions that were aborted or have an unknown outcome, ordered by their last offset.
    ended_without_commit: VecDeque<TransactionSpan>,
    /// The largest number of offsets that any transaction in `ended_without_commit` spans. It limits how far a search
    /// for the transactions that overlap an offset range must look.
    longest_transaction_span: Offset,
    unreadable_ranges: Vec<Range<Offset>>,
    /// The base offsets of corrupt batches of records, whose producer is unknown.
    ignored_batches: Vec<Offset>,
}

impl TransactionScan {
    /// Creates a scan that begins with the batch at `start`.
    pub(super) fn starting_at(start: Offset) -> Self {
        TransactionScan { scanned: start..start, ..TransactionScan::default() }
    }

    /// Returns whether this scan has seen the batch at `offset`, or sees it next.
    pub(super) fn reaches(&self, offset: Offset) -> bool {
        (self.scanned.start..=self.scanned.end).contains(&offset)
    }

    /// Scans until the transactions that have batches in `needed` have ended, or up to the high watermark of `view`. That must be at
    /// least as recent as in the previous call. Returns `false` if the call must be repeated.
    pub(super) fn advance(&mut self, log: &Log, view: &SegmentList, needed: Range<Offset>) -> Result<bool, ScanError> {
        if self.scanned.end < view.first_base() || self.may_have_lost_marker(view) {
            *self = TransactionScan::starting_at(needed.start.max(view.first_base()));
        }
        self.forget_below(needed.start);
        let (last_base, last_end) = view.high_watermark_segment_and_end();
        let mut segments = view.segments_from(self.scanned.end).iter().peekable();
        while let Some(segment) = segments.next().filter(|it| it.base() <= last_base && !self.has_decided(needed.end)) {
            let is_last = segment.base() == last_base;
            let end = if is_last { last_end } else { segment.visible_end() };
            let next_base = segments.peek().map(|next| next.base()).filter(|_| !is_last);
            self.scan_segment(log, segment, end, next_base, needed.end)
                .map_err(|error| (Arc::clone(segment), error))?;
        }
        if let Some(corrupt) = self.find_corrupt_first_batch(needed.end)? {
            let mut ignored_batches = std::mem::take(&mut self.ignored_batches);
            ignored_batches.push(corrupt);
            *self = TransactionScan {
                ignored_batches,
                ..TransactionScan::starting_at(needed.start.max(view.first_base()))
            };
            return Ok(false);
        }
        Ok(true)
    }

    /// Compaction removes a marker only after it has replaced the segments with the records of its transaction.
    fn may_have_lost_marker(&self, view: &SegmentList) -> bool {
        self.open_by_first_offset.iter().any(|(offset, first)| {
            view.segments_from(*offset).first().is_none_or(|it| Arc::as_ptr(it) != first.segment.as_ptr())
        })
    }

    fn forget_below(&mut self, offset: Offset) {
        let count = self.ended_without_commit.partition_point(|span| span.last_offset < offset);
        if SPANS_BEHIND_READER_MAX.get() < count {
            self.ended_without_commit.drain(..count);
            self.scanned.start = self.scanned.start.max(offset);
        }
    }

    fn has_decided(&self, needed_end: Offset) -> bool {
        needed_end <= self.scanned.end && self.open_offsets_below(needed_end).next().is_none()
    }

    /// Returns the first offset of the oldest open transaction, or else the end of the scan.
    pub(super) fn first_undecided_offset(&self) -> Offset {
        self.open_offsets_below(Offset::MAX).next().unwrap_or(self.scanned.end)
    }

    /// Returns the first offsets of the open transactions that start below `end`, in ascending order.
    pub(super) fn open_offsets_below(&self, end: Offset) -> impl Iterator<Item = Offset> {
        self.open_by_first_offset.iter().map(|(offset, _)| *offset).take_while(move |offset| *offset < end)
    }

    /// Returns the uncommitted transactions that overlap `offsets`, up to whose end the scan must have advanced.
    pub(super) fn uncommitted_within(&self, offsets: Range<Offset>) -> Option<UncommittedTransactions> {
        let ended = self
            .ended_without_commit
            .range(self.ended_without_commit.partition_point(|span| span.last_offset < offsets.start)..)
            .copied();
        let ended =
            ended.take_while(|span| span.last_offset.saturating_sub(self.longest_transaction_span) < offsets.end);
        let open = self.open_by_first_offset.iter().take_while(|(offset, _)| **offset < offsets.end);
        let open = open.map(|(offset, first)| TransactionSpan {
            producer_id: first.producer_id,
            first_offset: *offset,
            last_offset: Offset::MAX,
            outcome: TransactionOutcome::NotCommitted,
        });
        let spans = ended.chain(open).filter(|span| span.first_offset < offsets.end).collect();
        UncommittedTransactions::new(spans, self.unreadable_ranges.clone())
    }

    /// Ends the open transaction of a producer if it has a batch in `offsets`, because its commit is published.
    pub(super) fn end_published_commit(&mut self, producer_id: i64, offsets: Range<Offset>) {
        if self.first_offset_by_producer.get(&producer_id).is_some_and(|first| offsets.contains(first)) {
            self.end_transaction(producer_id);
        }
    }

    fn scan_segment(
        &mut self,
        log: &Log,
        segment: &Arc<Segment>,
        end: SegmentEnd,
        next_base: Option<Offset>,
        needed_end: Offset,
    ) -> io::Result<()> {
        let to = next_base.unwrap_or(end.offset);
        while self.scanned.end < to {
            let reader = segment.reader()?;
            match self.scan_batches(log, segment, &reader, end, needed_end) {
                Ok(Stop::Decided) => return Ok(()),
                Ok(Stop::End) => break,
                Ok(Stop::Damage) | Err(ReadFailure::Damage(_)) => {}
                Err(ReadFailure::Io(error)) => return Err(error),
            }
            let next = reader.next_readable_offset(self.scanned.end, end)?;
            self.skip_unreadable_range(self.scanned.end..if next < end.offset { next } else { to });
        }
        // A segment that recovery could not read to its end has no batches from there on.
        let unread = self.scanned.end..next_base.unwrap_or(Offset::MAX);
        for damaged in log.view.damaged_ranges().iter().filter(|damaged| unread.contains(&damaged.from)) {
            self.skip_unreadable_range(damaged.from..damaged.to.max(damaged.from + 1));
        }
        if next_base.is_some() && self.scanned.end < to && log.offset_gaps_allowed_below() < to {
            self.skip_unreadable_range(self.scanned.end..to);
        }
        self.scanned.end = self.scanned.end.max(to);
        Ok(())
    }

    fn scan_batches(
        &mut self,
        log: &Log,
        segment: &Arc<Segment>,
        reader: &SegmentReader,
        end: SegmentEnd,
        needed_end: Offset,
    ) -> Result<Stop, ReadFailure> {
        self.scanned.end = self.scanned.end.max(segment.base());
        let (mut file_pos, mut headers, gaps_below) = (0, reader.headers(end), log.offset_gaps_allowed_below());
        if segment.base() < self.scanned.end {
            file_pos = reader.find_batch(self.scanned.end, end)?.map_or(end.file_pos, |(file_pos, _)| file_pos);
        }
        let first_stop = file_pos.saturating_add(SCAN_BYTES_MIN.get());
        while let Some(header) = headers.header_at(file_pos)? {
            if !has_expected_base_offset(header, self.scanned.end, gaps_below) {
                return Ok(Stop::Damage);
            }
            let may_be_marker =
                header.is_control() || header.size() <= MARKER_BYTES_MAX && !self.first_offset_by_producer.is_empty();
            if may_be_marker {
                let bytes = reader.batch_bytes(file_pos, header)?;
                if Batch::parse_first(&bytes).ok().flatten().and_then(|it| self.record_possible_marker(&it)).is_none() {
                    return Ok(Stop::Damage);
                }
            }
            if self.ignored_batches.contains(&header.base_offset()) {
                self.unreadable_ranges.push(header.base_offset()..header.base_offset() + 1);
            } else if header.is_transactional() && !header.is_control() {
                self.record_batch(segment, file_pos, header);
            }
            file_pos += header.size() as FilePos;
            self.scanned.end = header.next_offset();
            if first_stop <= file_pos && self.has_decided(needed_end) {
                return Ok(Stop::Decided);
            }
        }
        Ok(Stop::End)
    }

    /// Records a transactional data batch, which opens a transaction unless its producer already has one.
    fn record_batch(&mut self, segment: &Arc<Segment>, file_pos: FilePos, header: &BatchHeader) {
        if let Some(producer_id) = header.producer_id().filter(|id| !self.first_offset_by_producer.contains_key(id)) {
            let first = FirstBatch { producer_id, segment: Arc::downgrade(segment), file_pos, is_verified: false };
            self.first_offset_by_producer.insert(producer_id, header.base_offset());
            self.open_by_first_offset.insert(header.base_offset(), first);
        }
    }

    /// Ends the transaction of the batch's producer if the batch is a marker. Returns `None` if it is corrupt.
    fn record_possible_marker(&mut self, batch: &Batch<'_>) -> Option<()> {
        if !batch.is_control() || !batch.is_transactional() {
            return batch.verify_crc().ok();
        }
        // If this is `None`, compaction has removed the marker's record together with the records of its transaction.
        let marker = read_marker(batch).ok()?;
        if let Some(producer_id) = batch.producer_id().filter(|_| !matches!(marker, Some(ControlType::Other(_))))
            && let Some(first_offset) = self.end_transaction(producer_id)
            && marker == Some(ControlType::Abort)
        {
            let (last_offset, outcome) = (batch.last_offset(), TransactionOutcome::NotCommitted);
            self.record_ended_transaction(TransactionSpan { producer_id, first_offset, last_offset, outcome });
        }
        Some(())
    }

    /// Returns the first offset of the producer's open transaction, if it had one.
    fn end_transaction(&mut self, producer_id: i64) -> Option<Offset> {
        let first_offset = self.first_offset_by_producer.remove(&producer_id)?;
        self.open_by_first_offset.remove(&first_offset);
        Some(first_offset)
    }

    /// Checks the first batch of each transaction that holds back a reader. A corrupt producer id would otherwise do that for ever.
    fn find_corrupt_first_batch(&mut self, needed_end: Offset) -> Result<Option<Offset>, ScanError> {
        for offset in Vec::from_iter(self.open_offsets_below(needed_end)) {
            let Some(first) = self.open_by_first_offset.get_mut(&offset).filter(|it| !it.is_verified) else { continue };
            let Some(segment) = first.segment.upgrade() else { continue };
            first.is_verified = is_intact(&segment, first.file_pos).map_err(|error| (Arc::clone(&segment), error))?;
            if !first.is_verified {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// Passes the offsets `unreadable`. The marker of any open transaction may be among them, so its outcome becomes unknown.
    fn skip_unreadable_range(&mut self, unreadable: Range<Offset>) {
        self.first_offset_by_producer.clear();
        for (first_offset, FirstBatch { producer_id, .. }) in std::mem::take(&mut self.open_by_first_offset) {
            let (last_offset, outcome) = (unreadable.start, TransactionOutcome::Unknown);
            self.record_ended_transaction(TransactionSpan { producer_id, first_offset, last_offset, outcome });
        }
        self.scanned.end = self.scanned.end.max(unreadable.end);
        self.unreadable_ranges.push(unreadable);
    }

    fn record_ended_transaction(&mut self, span: TransactionSpan) {
        self.longest_transaction_span =
            self.longest_transaction_span.max(span.last_offset.saturating_sub(span.first_offset));
        self.ended_without_commit.push_back(span);
    }
}

/// Returns whether the batch at `file_pos` has a valid checksum.
fn is_intact(segment: &Arc<Segment>, file_pos: FilePos) -> io::Result<bool> {
    let (reader, end) = segment.reader_to_end()?;
    let mut headers = reader.headers(end);
    let Some(header) = treat_corruption_as_none(headers.header_at(file_pos))? else { return Ok(false) };
    let bytes = reader.batch_bytes(file_pos, header)?;
    Ok(matches!(Batch::parse_first(&bytes), Ok(Some(batch)) if batch.verify_crc().is_ok()))
}
