//! Fetching whole batches, as slices of the memory-mapped segments or as copies from unmapped ones.

mod single_batch;

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::slice::{InlineList, SegmentSlice, SliceSource};
use crate::cap::Cap;
use crate::config::IsolationLevel;
use crate::error::{Error, ErrorKind, Result};
use crate::log::decode::batch_check::{BatchCursor, decode_error};
use crate::log::decode::decoder::FetchDecoder;
use crate::log::decode::records::Records;
use crate::log::log::Log;
use crate::log::producer::aborted_txns::UncommittedTransactions;
use crate::log::view::SegmentList;
use crate::record::{Batch, Batches, HEADER_LEN, Malformed};
use crate::segment::{ReadFailure, Segment, SegmentEnd};
use crate::sync::Arc;
use crate::sys::AccessPattern;
use crate::types::{FilePos, Offset, TopicPartition};

/// The result of a fetch: slices of the log, each a sequence of whole batches. Nothing has been decoded yet, and
/// nothing has been copied unless the broker's [`read_mode`](crate::BrokerConfig::read_mode) copies.
///
/// It keeps its segments alive, even after the records are deleted or the broker is closed. Their disk space is not
/// freed while it is held.
#[derive(Clone, Debug)]
pub struct Fetched {
    partition: TopicPartition,
    slices: InlineList<SegmentSlice>,
    fetch_offset: Offset,
    next_offset: Offset,
    high_watermark: Offset,
    pub(in crate::log) last_stable_offset: Offset,
    log_start_offset: Offset,
    offset_gaps_allowed_below: Offset,
    /// The reason why the fetch returned no more batches.
    stop_reason: FetchStopReason,
    /// Base offset of the first batch or segment after the fetched batches, if the fetch has read that far.
    following_batch_base_offset: Option<Offset>,
    /// The byte position of the high watermark, or of the fetch offset if that is later. See [`SegmentList::log_byte_position`].
    high_watermark_byte_position: i64,
    /// The uncommitted transactions to skip at `read_committed`, if there may be any.
    pub(in crate::log) transactions: Option<Arc<UncommittedTransactions>>,
}

/// The size limits of a fetch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchBudget {
    /// Maximum number of bytes to return.
    pub(crate) bytes_max: usize,
    /// Whether the first batch is returned even if it exceeds `bytes_max`.
    pub(crate) at_least_one_batch: bool,
    /// Whether the fetch may continue into the next segment, which Kafka's does not.
    pub(crate) may_cross_segments: bool,
}

impl FetchBudget {
    /// Creates a budget of `bytes_max` bytes that spans segments and allows at least one batch.
    pub(crate) fn new(bytes_max: usize) -> Self {
        FetchBudget { bytes_max, at_least_one_batch: true, may_cross_segments: true }
    }

    /// A fetch that is limited to this many bytes returns at most one batch, because no batch is smaller.
    pub(crate) const SINGLE_BATCH_BYTES_MAX: usize = HEADER_LEN;
}

/// The reason why a fetch returned no more batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchStopReason {
    /// The fetch reached the high watermark.
    End,
    /// The fetch reached the last stable offset, which an open transaction holds back.
    Transaction,
    /// The next batch would exceed the budget.
    Budget,
    /// The next batch is corrupt or cannot be read.
    Damage,
}

impl Fetched {
    /// Returns the partition that was fetched from.
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Returns the slices as reference-counted bytes that a server can send unchanged. They contain contiguous batches
    /// in offset order. The first batch may start below the requested offset. Control batches and aborted batches are
    /// included at every isolation level.
    pub fn slices(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.slices.iter().map(SegmentSlice::to_shared_bytes)
    }

    /// Returns the total size of the slices in bytes.
    pub fn len(&self) -> usize {
        self.slices.iter().map(SegmentSlice::len).sum()
    }

    /// Returns whether the fetch found no batch.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// Returns the reason why the fetch returned no more batches.
    pub(crate) fn stop_reason(&self) -> FetchStopReason {
        self.stop_reason
    }

    /// Returns the high watermark at the time of the fetch, as a byte position in the log. A fetch that waits for a
    /// minimum number of bytes counts the new bytes from this position.
    pub(crate) fn high_watermark_byte_position(&self) -> i64 {
        self.high_watermark_byte_position
    }

    /// Returns the offset that was requested.
    #[inline]
    pub fn offset(&self) -> Offset {
        self.fetch_offset
    }

    /// Returns the offset to fetch next, which follows all batches in the slices.
    #[inline]
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Returns the high watermark at the time of the fetch: the end (exclusive) of the visible records.
    #[inline]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the last stable offset at the time of the fetch: the first offset of the oldest open transaction, or
    /// else the [high watermark](Fetched::high_watermark). A [`ReadOnlyBroker`](crate::ReadOnlyBroker) detects open
    /// transactions only at [`ReadCommitted`](crate::IsolationLevel::ReadCommitted), once a fetch has encountered one.
    pub fn last_stable_offset(&self) -> Offset {
        self.last_stable_offset
    }

    /// Returns the log start offset at the time of the fetch.
    pub fn log_start(&self) -> Offset {
        self.log_start_offset
    }

    /// Validates the batches, decompresses the compressed ones, and returns the records from
    /// [`offset`](Fetched::offset) on. After a fetch at [`ReadCommitted`](crate::IsolationLevel::ReadCommitted), it
    /// returns only committed records. With `check_crcs`, the checksum of every batch is verified (Kafka's
    /// `check.crcs`). The framing is always validated.
    ///
    /// Decompression uses at most 4 MiB, unless the first batch alone needs more. Batches beyond that limit are left
    /// for a fetch at [`Records::next_offset`]. Uncompressed batches need no memory.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` with file and position, or `UnsupportedCompression`, if the first batch cannot be read. If a
    /// later batch cannot be read, the records before it are returned, and a fetch at their [`Records::next_offset`]
    /// gives the error.
    pub fn decode(&self, check_crcs: bool) -> Result<Records> {
        let next_offset = if self.is_empty() { self.next_offset } else { self.fetch_offset };
        let mut records = Records::empty(self.partition.clone(), next_offset);
        FetchDecoder::new(self, check_crcs, BatchCursor::default(), next_offset)
            .decode_into(&mut records, usize::MAX)?;
        Ok(records)
    }

    /// Returns the base offset of the first batch, or `None` if there is no batch. It can be below the requested
    /// offset, or above it if compaction has removed the records in between.
    pub fn base_offset(&self) -> Option<Offset> {
        let first = Batch::parse_first(self.slices.iter().next()?.bytes()).ok()??;
        Some(first.base_offset())
    }

    /// Returns whether a sample of the `distance` bytes after the last slice may be missing from the page cache.
    /// Returns false if the segment is not mapped, because the kernel reads ahead of `pread` by itself.
    pub(crate) fn is_page_missing_ahead(&self, distance: FilePos) -> bool {
        match self.slices.last() {
            Some(SegmentSlice { segment: SliceSource::Mapped(segment), range }) => {
                segment.was_page_missing_within(range.end..range.end.saturating_add(distance))
            }
            _ => false,
        }
    }

    /// Announces that the fetched segments are being read once, from the device.
    pub(crate) fn expect_cold_scan(&self) {
        for slice in self.slices.iter() {
            if let SliceSource::Mapped(segment) = &slice.segment {
                segment.expect_access(AccessPattern::ColdScan);
            }
        }
    }

    /// Sets the stop reason to `Transaction` if the fetch has reached a last stable offset below the high watermark.
    pub(in crate::log) fn mark_if_stopped_at_lso(self) -> Self {
        let is_held = self.last_stable_offset <= self.next_offset && self.last_stable_offset < self.high_watermark;
        if is_held { self.with_stop_reason(FetchStopReason::Transaction) } else { self }
    }

    /// Shortens this fetch result so that it ends at the last stable offset. `prefix` is the result of a second fetch
    /// that contains only the batches below that offset.
    pub(in crate::log) fn truncate_to(self, prefix: Fetched) -> Self {
        let Fetched { slices, next_offset, following_batch_base_offset, .. } = prefix;
        Fetched { slices, next_offset, following_batch_base_offset, stop_reason: FetchStopReason::Transaction, ..self }
    }

    fn with_stop_reason(mut self, stop: FetchStopReason) -> Self {
        self.stop_reason = stop;
        self
    }

    #[inline]
    pub(in crate::log) fn segment_slices(&self) -> &InlineList<SegmentSlice> {
        &self.slices
    }

    /// Copies the batches of removed segments to the heap.
    pub(in crate::log) fn unpin_removed_segments(&mut self) {
        self.slices = self.slices.iter().map(SegmentSlice::to_unpinned).collect();
    }

    /// Returns the base offset of the first batch or segment after the fetched batches, if the fetch has read that far.
    pub(in crate::log) fn following_batch_base_offset(&self) -> Option<Offset> {
        self.following_batch_base_offset
    }

    /// Returns the offset below which the log may have offset gaps.
    #[inline]
    pub(in crate::log) fn offset_gaps_allowed_below(&self) -> Offset {
        self.offset_gaps_allowed_below
    }
}

/// Bytes per fetch in [`Log::for_each_batch`].
const SCAN_FETCH_BYTES: Cap<usize> = Cap::new(1 << 20, 256);

/// After this many attempts, a fetch stays within one segment, because compaction can replace segments faster than it reads many.
const CROSSING_ATTEMPTS_MAX: u64 = 2;

impl Log {
    /// Reads whole batches from `offset` on, within `budget`. An offset between the high watermark and the log end
    /// offset returns no batches.
    ///
    /// Takes a lock only to open a segment, to load its indexes, or while a transaction is open; in the last case it
    /// can wait for the write of a transactional batch. Makes system calls only to open a segment or to read an
    /// unmapped one. If another process writes the log, every fetch also locks the follower state and lists the
    /// directory.
    ///
    /// Continues across segments until the budget is used up. The log start offset and the high watermark are each
    /// loaded once.
    ///
    /// # Errors
    ///
    /// `OffsetOutOfRange` outside `log_start..=log_end`, and `CorruptRecord` for an invalid batch header.
    pub(crate) fn fetch(&self, offset: Offset, budget: FetchBudget) -> Result<Fetched> {
        self.fetch_with_retry(|view| self.fetch_from_segment_list(view, offset, budget).map(Some))
    }

    /// Calls `fetch` with the current segment list, and retries if that list turns out to be outdated.
    pub(super) fn fetch_with_retry<T>(&self, mut fetch: impl FnMut(&SegmentList) -> Result<Option<T>>) -> Result<T> {
        self.refresh_from_disk()?;
        loop {
            let view = self.view.load();
            match fetch(&view) {
                // This log is read-only. The process that writes it may have deleted a segment after this process
                // listed the directory, so list the directory again.
                Err(error) if error.is_storage() && self.read_only_state.is_some() => {
                    self.refresh_from_disk()?;
                    if self.is_segment_list_current(&view) {
                        return Err(self.unless_partition_deleted(error));
                    }
                }
                Err(error) if error.is_storage() && !self.is_segment_list_current(&view) => {}
                Err(error) => return Err(self.unless_partition_deleted(error)),
                Ok(Some(fetched)) => return self.check_partition_not_recreated().map(|()| fetched),
                Ok(None) => {}
            }
        }
    }

    /// Returns whether no segment has been added, removed or replaced since `view` was loaded.
    pub(super) fn is_segment_list_current(&self, view: &SegmentList) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.view.load()), view)
    }

    fn fetch_from_segment_list(&self, view: &SegmentList, offset: Offset, budget: FetchBudget) -> Result<Fetched> {
        let (end_base, end) = view.high_watermark_segment_and_end();
        let end_offset = end.offset;
        let log_start = self.log_start();
        // `view` was loaded before `log_start`. In between, new segments may have been created and already deleted, so
        // the end offset of `view` can be below `log_start`.
        let log_end = self.skip_past_damaged_ranges(view.log_end()).max(log_start);
        if offset < log_start || log_end < offset {
            if log_end < offset {
                self.check_not_damaged()?; // the real end may be higher, so a consumer must not reset its position
            }
            let high_watermark = self.skip_past_damaged_ranges(end_offset).max(log_start);
            let kind = ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark, log_end };
            return Err(Error::new(kind).in_partition(self.partition()));
        }
        if let Some(damaged) =
            self.view.damaged_ranges().iter().find(|damaged| (damaged.from..damaged.to).contains(&offset))
        {
            return Err(damaged.error.clone());
        }
        let high_watermark = self.skip_past_damaged_ranges(end.offset).max(log_start);
        let mut fetched = Fetched {
            partition: self.partition().clone(),
            slices: InlineList::new(),
            fetch_offset: offset,
            next_offset: offset,
            high_watermark,
            last_stable_offset: high_watermark,
            log_start_offset: log_start,
            offset_gaps_allowed_below: self.offset_gaps_allowed_below(),
            stop_reason: FetchStopReason::End,
            following_batch_base_offset: None,
            high_watermark_byte_position: view.log_byte_position(end_base, end.file_pos),
            transactions: None,
        };
        if self.open_transactions.has_any() {
            fetched.last_stable_offset = self.open_transactions.last_stable_offset(high_watermark).max(log_start);
        }
        if end_offset < offset {
            fetched.high_watermark_byte_position =
                self.byte_position_of(view, offset).unwrap_or(fetched.high_watermark_byte_position);
        }
        if end_offset <= offset {
            return Ok(fetched); // nothing is visible at this offset yet
        }
        let mut left = budget.bytes_max;
        let mut segments = view.segments_from(offset).iter().peekable();
        while let Some(segment) = segments.next().filter(|segment| segment.base() <= end_base) {
            let end = if segment.base() == end_base { end } else { segment.visible_end() };
            let at_least_one_batch = budget.at_least_one_batch && fetched.slices.is_empty();
            let taken = self.read_from_segment(segment, &mut fetched, &mut left, at_least_one_batch, end);
            if matches!(taken, Ok(FetchStopReason::End)) {
                fetched.following_batch_base_offset = segments.peek().map(|next| next.base());
            }
            let whole = match taken {
                Ok(FetchStopReason::End) if fetched.next_offset < end_offset => {
                    match segments.peek().map(|next| next.base()) {
                        Some(next) => match self.corruption_between(fetched.next_offset, next) {
                            Some(error) if fetched.slices.is_empty() => return Err(error.clone()),
                            Some(_) => return Ok(fetched.with_stop_reason(FetchStopReason::Damage)),
                            None if !budget.may_cross_segments && !fetched.slices.is_empty() => {
                                return Ok(fetched.with_stop_reason(FetchStopReason::Budget));
                            }
                            None => self.check_gap_to_next_segment(segment, next),
                        },
                        None => Ok(()),
                    }
                }
                Ok(stop) => return Ok(fetched.with_stop_reason(stop)),
                Err(failure) => Err(failure),
            };
            if let Err(failure) = whole {
                // Return the batches that were read before the error. The next fetch starts at the unreadable batch,
                // and reports the error. If the segment may have been deleted or replaced instead, the caller retries.
                let is_outdated = matches!(failure, SegmentReadError::Io(_)) && !self.is_segment_list_current(view);
                if fetched.slices.is_empty() || is_outdated {
                    return Err(self.read_error(segment, fetched.fetch_offset, failure));
                }
                if let SegmentReadError::Corrupt(from, ..) = failure {
                    fetched.next_offset = fetched.next_offset.min(from);
                }
                return Ok(fetched.with_stop_reason(FetchStopReason::Damage));
            }
        }
        if fetched.slices.is_empty() {
            // No batch was found. Either compaction has removed all records from the fetch offset to the high
            // watermark, or the fetch offset is beyond the high watermark.
            fetched.next_offset = offset.max(end.offset);
        }
        Ok(fetched)
    }

    /// Returns the error for a damaged offset range that starts in `from..to`, if recovery found one when the log was
    /// opened. A fetch cannot detect this itself in a compacted log, where lost records look like a normal offset gap.
    fn corruption_between(&self, from: Offset, to: Offset) -> Option<&Error> {
        self.view
            .damaged_ranges()
            .iter()
            .find(|damaged| from <= damaged.from && damaged.from < to)
            .map(|damaged| &damaged.error)
    }

    /// Checks that the batches of `segment` reach the base offset of the next segment, unless compaction may have left
    /// a gap there.
    pub(in crate::log) fn check_gap_to_next_segment(
        &self,
        segment: &Arc<Segment>,
        next_base: Offset,
    ) -> std::result::Result<(), SegmentReadError> {
        if next_base <= self.offset_gaps_allowed_below() {
            return Ok(());
        }
        let corrupt = |from, file_pos, reason| Err(SegmentReadError::Corrupt(from, file_pos, reason));
        match segment.reader().map_err(SegmentReadError::Io)?.last_batch(segment.visible_end()) {
            Ok(Some((_, batch))) if batch.next_offset() == next_base => Ok(()),
            Ok(Some((file_pos, batch))) => {
                let from = batch.next_offset();
                corrupt(
                    from,
                    file_pos,
                    format!("the records from {from} to the next segment at {next_base} are missing"),
                )
            }
            Ok(None) => corrupt(segment.base(), 0, "the segment is empty, but it is not the last one".to_owned()),
            Err(failure) => Err(SegmentReadError::from_failure(failure, next_base)),
        }
    }

    /// Adds batches from `segment` to `fetched`, up to `bytes_left` bytes, and returns why it stopped.
    /// `FetchStopReason::End` means that it reached the end of the segment, so the fetch may continue in the next
    /// segment.
    fn read_from_segment(
        &self,
        segment: &Arc<Segment>,
        fetched: &mut Fetched,
        bytes_left: &mut usize,
        at_least_one_batch: bool,
        end: SegmentEnd,
    ) -> std::result::Result<FetchStopReason, SegmentReadError> {
        let reader = segment.reader().map_err(SegmentReadError::Io)?;
        let is_point_read = *bytes_left <= FetchBudget::SINGLE_BATCH_BYTES_MAX;
        reader.expect_access(if is_point_read { AccessPattern::Random } else { AccessPattern::Sequential });
        let offset = fetched.next_offset;
        let found = reader
            .find_batch_with_index_check(offset, end)
            .map_err(|failure| SegmentReadError::from_failure(failure, offset))?;
        let Some((from, first, is_confirmed_by_index)) = found else {
            return Ok(FetchStopReason::End); // compaction has removed the rest of this segment
        };
        if first.size() > *bytes_left && !at_least_one_batch {
            return Ok(FetchStopReason::Budget);
        }
        reader.expect_access(AccessPattern::for_read_of(first.size()));
        let limit = (*bytes_left).max(first.size());
        let to = reader.last_batch_boundary_within(from, &first, limit, end).map_err(SegmentReadError::Io)?;
        fetched.following_batch_base_offset = None;
        let taken = (to.file_pos - from) as usize;
        let stop = if to.file_pos < end.file_pos
            && is_confirmed_by_index
            && taken == first.size()
            && limit - taken < HEADER_LEN
        {
            FetchStopReason::Budget // no further batch can fit, so the next header is not read
        } else {
            match reader.headers(end).header_at(to.file_pos) {
                Ok(None) => FetchStopReason::End,
                Ok(Some(next)) => {
                    fetched.following_batch_base_offset = Some(next.base_offset());
                    FetchStopReason::Budget
                }
                Err(_) => FetchStopReason::Damage,
            }
        };
        let slice = SegmentSlice::new(reader, from..to.file_pos).map_err(SegmentReadError::Io)?;
        *bytes_left = bytes_left.saturating_sub(taken);
        fetched.slices.push(slice);
        fetched.next_offset = to.offset;
        Ok(stop)
    }

    #[cold]
    pub(in crate::log) fn read_error(&self, segment: &Segment, requested: Offset, failure: SegmentReadError) -> Error {
        let error = match failure {
            SegmentReadError::Io(_) if self.context.open_files.is_closed() => Error::closed(),
            SegmentReadError::Io(error) => Error::io("read the segment", &segment.path(), error),
            SegmentReadError::Corrupt(offset, file_pos, reason) => {
                let offset = offset.max(requested);
                let error = Error::new(ErrorKind::CorruptRecord { offset, reason });
                let reader = segment.reader_if_open();
                let next = reader.and_then(|reader| reader.next_readable_offset(offset, segment.visible_end()).ok());
                error.at_file(&segment.path()).at_file_pos(u64::from(file_pos)).readable_from(next.unwrap_or(offset))
            }
        };
        error.in_partition(self.partition())
    }

    /// Returns the error for the batch of `segment` at `offset` and `file_pos`, which cannot be decoded.
    #[cold]
    pub(in crate::log) fn malformed_batch_error(
        &self,
        segment: &Segment,
        offset: Offset,
        file_pos: FilePos,
        malformed: Malformed,
    ) -> Error {
        decode_error(offset, malformed)
            .in_partition(self.partition())
            .at_file(&segment.path())
            .at_file_pos(file_pos.into())
    }

    /// Calls `visit` with each visible batch that overlaps `offsets`. Checksums are not verified.
    pub(crate) fn for_each_batch(&self, offsets: Range<Offset>, mut visit: impl FnMut(&Batch<'_>)) -> Result<()> {
        let budget = FetchBudget::new(SCAN_FETCH_BYTES.get());
        let mut offset = offsets.start;
        while offset < offsets.end {
            let fetched = self.fetch(offset, budget)?;
            if fetched.next_offset() <= offset {
                break;
            }
            for batch in fetched.segment_slices().iter().flat_map(|slice| Batches::new(slice.bytes())) {
                let (_, batch) = batch.map_err(|(_, malformed)| {
                    Error::new(ErrorKind::CorruptRecord { offset, reason: malformed.to_string() })
                        .in_partition(self.partition())
                })?;
                if batch.base_offset() < offsets.end {
                    visit(&batch);
                }
            }
            offset = fetched.next_offset();
        }
        Ok(())
    }

    /// Like [`fetch`](Log::fetch), but with `ReadCommitted` it stops at the last stable offset, and the result decodes
    /// to committed records only. The first fetch that encounters a transactional batch scans the whole log, and other
    /// such fetches wait for that scan.
    ///
    /// # Errors
    ///
    /// The errors of [`fetch`](Log::fetch), and I/O errors from opening the other segments.
    pub(crate) fn fetch_with_isolation_level(
        &self,
        level: IsolationLevel,
        offset: Offset,
        budget: FetchBudget,
    ) -> Result<Fetched> {
        let mut attempts = 0;
        self.fetch_with_retry(|view| {
            attempts += 1;
            let may_cross_segments = budget.may_cross_segments && attempts <= CROSSING_ATTEMPTS_MAX;
            let budget = FetchBudget { may_cross_segments, ..budget };
            match level {
                IsolationLevel::ReadUncommitted => self.fetch_from_segment_list(view, offset, budget).map(Some),
                IsolationLevel::ReadCommitted => self.fetch_up_to_lso(view, offset, budget),
            }
        })
    }

    /// Fetches committed records without stopping at the last stable offset, so it also returns those that follow a
    /// still open transaction. Intended for replaying an internal topic once to rebuild its state.
    pub(crate) fn fetch_committed_ignoring_lso(&self, offset: Offset, bytes_max: usize) -> Result<Fetched> {
        let budget = FetchBudget::new(bytes_max);
        self.fetch_with_retry(|view| {
            self.apply_read_committed(self.fetch_from_segment_list(view, offset, budget)?, view)
        })
    }

    /// Like [`last_stable_offset`](Log::last_stable_offset), but follows another process, which may replace segments during the scan.
    pub(crate) fn refreshed_last_stable_offset(&self) -> Result<Offset> {
        if self.is_written_by_other_process() {
            self.fetch_with_retry(|_| self.last_stable_offset().map(Some))
        } else {
            self.last_stable_offset()
        }
    }

    /// Returns the last stable offset. If another process writes the log, this scans it for open transactions.
    pub(crate) fn last_stable_offset(&self) -> Result<Offset> {
        let mut stable = self.open_transactions.last_stable_offset(self.high_watermark());
        if self.is_written_by_other_process() {
            stable = stable.min(self.aborted_transactions.oldest_open_transaction_offset(self)?.unwrap_or(stable));
        }
        Ok(stable.max(self.log_start()))
    }

    #[inline(never)]
    fn fetch_up_to_lso(&self, view: &SegmentList, offset: Offset, budget: FetchBudget) -> Result<Option<Fetched>> {
        let fetch_bytes = |bytes_max| {
            self.fetch_from_segment_list(view, offset, FetchBudget { bytes_max, at_least_one_batch: false, ..budget })
        };
        if self.open_transactions.has_any() {
            // First check, with a zero-byte fetch, whether `offset` has already reached the last stable offset. That
            // case must be cheap, because a reader that is blocked by an open transaction fetches again after every
            // append.
            let empty = fetch_bytes(0)?;
            if empty.last_stable_offset <= offset {
                return Ok(Some(empty.mark_if_stopped_at_lso()));
            }
        }
        let Some(fetched) = self.apply_read_committed(self.fetch_from_segment_list(view, offset, budget)?, view)?
        else {
            return Ok(None);
        };
        if fetched.is_empty() || fetched.next_offset() <= fetched.last_stable_offset {
            return Ok(Some(fetched.mark_if_stopped_at_lso()));
        }
        let batches = fetched.segment_slices().iter().flat_map(|slice| Batches::new(slice.bytes()));
        let stable =
            batches.map_while(|batch| batch.ok().filter(|(_, batch)| batch.last_offset() < fetched.last_stable_offset));
        let front = fetch_bytes(stable.map(|(_, batch)| batch.size()).sum())?;
        Ok(Some(fetched.truncate_to(front)))
    }

    /// Attaches the list of uncommitted transactions to `fetched`, so that decoding skips their batches. Does nothing
    /// if the fetch is known to contain no transactional batch.
    ///
    /// Returns `None` if a fetched segment of `view` has been deleted or replaced, and the caller must then fetch again.
    pub(in crate::log) fn apply_read_committed(
        &self,
        mut fetched: Fetched,
        view: &SegmentList,
    ) -> Result<Option<Fetched>> {
        // The transactions of another process may have begun before this fetch.
        if self.is_written_by_other_process()
            && (self.aborted_transactions.has_searched_for_open_transactions() || fetched.has_transaction())
        {
            fetched.last_stable_offset = fetched.last_stable_offset.min(self.last_stable_offset()?);
        }
        let is_plain = !self.is_written_by_other_process()
            && self.open_transactions.has_no_transactional_batch_from(fetched.offset());
        if is_plain || !fetched.has_transaction() {
            return Ok(Some(fetched));
        }
        self.aborted_transactions.attach_uncommitted_transactions(self, fetched, view)
    }
}

/// The reason why a segment cannot be read.
pub(in crate::log) enum SegmentReadError {
    /// The file cannot be opened or read.
    Io(io::Error),
    /// The first unreadable offset, its file position, and a description of the defect.
    Corrupt(Offset, FilePos, String),
}

impl SegmentReadError {
    /// Converts a `ReadFailure` that occurred while reading the records from `offset` on.
    #[cold]
    pub(in crate::log) fn from_failure(failure: ReadFailure, offset: Offset) -> Self {
        match failure {
            ReadFailure::Io(error) => SegmentReadError::Io(error),
            ReadFailure::Damage(damage) => {
                SegmentReadError::Corrupt(offset, damage.file_pos, damage.malformed.to_string())
            }
        }
    }
}
