//! The list of uncommitted transactions, whose batches a `read_committed` fetch skips.
//!
//! The records of an aborted transaction stay in the log, and only a later marker shows that they were aborted. Kafka
//! reads the aborted transactions for each fetch from `.txnindex` files. This module does not trust index files. It
//! builds the list by scanning the batch headers when a reader first encounters a transactional batch, so a log without
//! transactions is never scanned. Later readers resume the scan where it stopped, even in a log that another process
//! writes.
//!
//! # Invariants
//!
//! - A transaction without a commit or abort marker blocks readers if it started at or above the
//!   `offset_gaps_allowed_below` of [`LogContext`](crate::log::LogContext). Such a transaction was written by thalweg,
//!   and will be ended. Compaction never raises that offset past an open transaction.
//! - A transaction without a marker that started below that offset was imported with the log, and can never end. It is
//!   treated as uncommitted and skipped.
//! - If a transaction's marker may be in a damaged part of the log, the outcome of its batches is reported as unknown.
//!
//! Retention may delete the start of a transaction, or everything except its marker. The remaining batches keep their
//! outcome.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use crate::collections::{HashMap, SharedSort, SortedSet};
use crate::error::Result;
use crate::log::fetch::read::{Fetched, SegmentReadError};
use crate::log::log::{DamagedRange, Log};
use crate::log::view::SegmentList;
use crate::record::{Batch, BatchHeader, Batches, Compression, ControlType, Malformed, RecordIter};
use crate::segment::{ReadFailure, Segment, SegmentEnd, has_expected_base_offset};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{FilePos, Offset};

/// Whether the transaction of a batch was committed. It determines whether a `read_committed` reader returns the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum TransactionOutcome {
    /// The batch belongs to a committed transaction, or to none.
    Committed,
    /// The batch's transaction was aborted or has not ended.
    NotCommitted,
    /// The transaction's commit or abort marker may be in a part of the log that cannot be read.
    Unknown,
}

/// How compaction treats a batch, depending on the outcome of the batch's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum BatchCompactionDisposition {
    /// The batch is committed or not transactional, and is compacted normally.
    Committed,
    /// The batch's transaction has an abort marker, so its records are removed.
    Aborted,
    /// No commit or abort marker is known for the batch's transaction. Its records are retained, but do not replace
    /// earlier records with the same key.
    Undecided,
}

/// The uncommitted transactions in a range of a log.
#[derive(Debug)]
pub(in crate::log) struct UncommittedTransactions {
    /// The offset ranges of the uncommitted transactions, sorted by producer id and then by offset. The ranges of one
    /// producer do not overlap.
    spans: Vec<TransactionSpan>,
    /// The offset ranges that were unreadable when the log was scanned for transactions.
    unreadable: Vec<Range<Offset>>,
}

/// The offset range of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransactionSpan {
    producer_id: i64,
    /// Base offset of the transaction's first batch that is still in the log.
    first_offset: Offset,
    /// Offset of the transaction's abort marker. If no marker was found, it is the last offset at which the transaction
    /// was known to be open, or `Offset::MAX` if it is still open.
    last_offset: Offset,
    outcome: TransactionOutcome,
}

impl UncommittedTransactions {
    /// Returns the outcome of a transactional data batch.
    pub(in crate::log) fn outcome(&self, batch: &Batch<'_>) -> TransactionOutcome {
        if self.unreadable.iter().any(|unreadable| unreadable.contains(&batch.base_offset())) {
            return TransactionOutcome::Unknown;
        }
        self.transaction_containing(batch).map_or(TransactionOutcome::Committed, |span| span.outcome)
    }

    /// Returns how compaction must treat a transactional data batch.
    pub(in crate::log) fn compaction_disposition(&self, batch: &Batch<'_>) -> BatchCompactionDisposition {
        match self.outcome(batch) {
            TransactionOutcome::Committed => BatchCompactionDisposition::Committed,
            TransactionOutcome::NotCommitted
                if self.transaction_containing(batch).is_some_and(|span| span.last_offset < Offset::MAX) =>
            {
                BatchCompactionDisposition::Aborted
            }
            TransactionOutcome::NotCommitted | TransactionOutcome::Unknown => BatchCompactionDisposition::Undecided,
        }
    }

    /// Returns the uncommitted transaction that contains `batch`, if any.
    fn transaction_containing(&self, batch: &Batch<'_>) -> Option<&TransactionSpan> {
        let (producer_id, offset) = (batch.producer_id()?, batch.base_offset());
        let index = self.spans.partition_point(|span| (span.producer_id, span.first_offset) <= (producer_id, offset));
        let span = self.spans.get(index.checked_sub(1)?)?;
        (span.producer_id == producer_id && offset <= span.last_offset).then_some(span)
    }
}

/// A transaction that was aborted or never ended. A `read_committed` reader of raw batches must skip its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The id of the producer that wrote the transaction.
    pub producer_id: i64,
    /// Offset of the transaction's first remaining record. The transaction ends at the producer's next abort marker.
    pub first_offset: Offset,
}

impl Fetched {
    /// Returns the aborted transactions that may have records in the slices, like the list in Kafka's `read_committed`
    /// fetch response. A reader must skip their batches, from the first offset to the producer's next abort marker, as
    /// [`decode`](Fetched::decode) does. The list is empty for a fetch at `read_uncommitted`.
    ///
    /// A transaction whose marker may be in a damaged part of the log is not listed. Only decoding rejects its batches.
    ///
    /// Follows Kafka's `LocalLog.addAbortedTransactions`.
    pub fn aborted_transactions(&self) -> impl Iterator<Item = AbortedTransaction> + '_ {
        let mut aborted = SortedSet::new();
        if let Some(transactions) = &self.transactions {
            // Do not report a transaction for an abort marker that compaction has emptied. A client would not recognize
            // the empty batch as the end of the aborted transaction, and would also skip that producer's later
            // transactions.
            let is_relevant =
                |batch: &Batch<'_>| batch.is_transactional() && (!batch.is_control() || 0 < batch.record_count());
            let spans =
                self.raw_batches().filter(is_relevant).filter_map(|batch| transactions.transaction_containing(&batch));
            let spans = spans.filter(|span| span.outcome == TransactionOutcome::NotCommitted);
            aborted.extend(spans.map(|span| (span.producer_id, span.first_offset)));
        }
        aborted.into_iter().map(|(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset })
    }

    /// Returns the number of fetched bytes before the first batch whose transaction outcome is unknown. The server must
    /// send only these bytes, because a Kafka client would treat such a batch as committed.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` if the very first batch has an unknown outcome.
    #[cfg(feature = "server")]
    pub(crate) fn bytes_before_undecided_transaction(&self) -> Result<usize> {
        if let Some(transactions) = self.transactions.as_deref().filter(|list| !list.unreadable.is_empty()) {
            let mut len = 0;
            for batch in self.raw_batches() {
                match crate::log::decode::batch_check::transaction_outcome(Some(transactions), &batch) {
                    TransactionOutcome::Unknown if len == 0 => return self.decode(false).map(|_| 0), // builds the error
                    TransactionOutcome::Unknown => return Ok(len),
                    TransactionOutcome::Committed | TransactionOutcome::NotCommitted => len += batch.size(),
                }
            }
        }
        Ok(self.len())
    }

    /// Returns whether any fetched data batch belongs to a transaction.
    pub(in crate::log) fn has_transaction(&self) -> bool {
        self.raw_batches().any(|batch| batch.is_transactional() && !batch.is_control())
    }

    /// Returns the fetched batches without verifying their checksums. If a batch cannot be parsed, the rest of its
    /// segment slice is skipped.
    pub(in crate::log) fn raw_batches(&self) -> impl Iterator<Item = Batch<'_>> {
        self.segment_slices()
            .iter()
            .flat_map(|slice| Batches::new(slice.bytes()).map_while(|batch| Some(batch.ok()?.1)))
    }
}

/// An incremental scan of a log's batch headers that tracks transactions.
#[derive(Debug, Default)]
struct TransactionScan {
    /// The offset below which there may be offset gaps.
    offset_gaps_allowed_below: Offset,
    /// All offsets below this one have been scanned.
    scanned_end_offset: Offset,
    /// The first offset of each producer's open transaction.
    open_first_offset_by_producer: HashMap<i64, Offset>,
    /// The transactions that were aborted or have an unknown outcome, ordered by their last offset.
    ended_without_commit: VecDeque<TransactionSpan>,
    /// The largest number of offsets that any transaction in `ended_without_commit` spans. It limits how far a search
    /// for the transactions that overlap an offset range must look.
    longest_transaction_span: Offset,
    /// The offset ranges that the scan could not read.
    unreadable_ranges: Vec<Range<Offset>>,
}

impl TransactionScan {
    /// Scans the batch headers from where the previous call stopped up to the high watermark of `view`. `view` must be
    /// at least as recent as in the previous call. `damaged` lists the offset ranges that cannot be read. On an I/O
    /// error, also returns the segment that caused it.
    fn scan_to_high_watermark(
        &mut self,
        view: &SegmentList,
        gaps_below: Offset,
        damaged: &[DamagedRange],
    ) -> std::result::Result<(), (Arc<Segment>, io::Error)> {
        let first_base = view.first_base();
        let (last_base, last_end) = view.high_watermark_segment_and_end();
        let is_overtaken = self.scanned_end_offset < gaps_below
            && self.offset_gaps_allowed_below < Offset::MAX
            && self.scanned_end_offset < last_end.offset;
        if self.scanned_end_offset < first_base || (is_overtaken && !self.open_first_offset_by_producer.is_empty()) {
            *self = TransactionScan { scanned_end_offset: first_base, ..TransactionScan::default() }; // unscanned markers may have been removed
        }
        self.offset_gaps_allowed_below = gaps_below;
        self.ended_without_commit
            .drain(..self.ended_without_commit.partition_point(|span| span.last_offset < first_base));
        let mut segments = view.segments_from(self.scanned_end_offset).iter().peekable();
        while let Some(segment) = segments.next().filter(|segment| segment.base() <= last_base) {
            let is_last = segment.base() == last_base;
            let end = if is_last { last_end } else { segment.visible_end() };
            let next_base = segments.peek().map(|next| next.base()).filter(|_| !is_last);
            let to = next_base.unwrap_or(end.offset);
            if to <= self.scanned_end_offset {
                continue;
            }
            match self.scan_segment(segment, end, next_base) {
                Ok(true) => {}
                Ok(false) | Err(ReadFailure::Damage(_)) => {
                    self.skip_unreadable_range(segment.base().max(self.scanned_end_offset)..to);
                }
                Err(ReadFailure::Io(error)) => return Err((Arc::clone(segment), error)),
            }
            // A segment in which recovery found damage is treated as ending where the damage starts, so `scan_segment`
            // does not see the damaged offsets. Mark them as unreadable here.
            let to_next = segment.base()..next_base.unwrap_or(Offset::MAX);
            let unread = damaged.iter().filter(|damaged| to_next.contains(&damaged.from));
            for damaged in unread {
                self.skip_unreadable_range(damaged.from..damaged.to);
            }
            self.scanned_end_offset = to;
        }
        Ok(())
    }

    /// Returns the first offset of the oldest open transaction. Ignores transactions that were imported from another
    /// writer such as Kafka, because they will never end.
    fn oldest_open_transaction_offset(&self, log: &Log) -> Option<Offset> {
        self.open_first_offset_by_producer
            .values()
            .copied()
            .filter(|first| log.is_transaction_not_imported(*first))
            .min()
    }

    /// Returns the uncommitted transactions that overlap `offsets`, or `None` if everything is committed.
    fn uncommitted_within(&self, offsets: Range<Offset>) -> Option<UncommittedTransactions> {
        let ended = self
            .ended_without_commit
            .range(self.ended_without_commit.partition_point(|span| span.last_offset < offsets.start)..)
            .copied();
        let ended =
            ended.take_while(|span| span.last_offset.saturating_sub(self.longest_transaction_span) < offsets.end);
        let (last, outcome) = (Offset::MAX, TransactionOutcome::NotCommitted);
        let open = self.open_first_offset_by_producer.iter().map(|(&producer_id, &first)| TransactionSpan {
            producer_id,
            first_offset: first,
            last_offset: last,
            outcome,
        });
        let mut spans: Vec<_> = ended.chain(open).filter(|span| span.first_offset < offsets.end).collect();
        spans.shared_sort_by_key(|span| (span.producer_id, span.first_offset));
        (!spans.is_empty() || !self.unreadable_ranges.is_empty())
            .then(|| UncommittedTransactions { spans, unreadable: self.unreadable_ranges.clone() })
    }

    /// Scans the batch headers of one segment that have not been scanned yet, and tracks their transactions. If batches
    /// are corrupt, or missing before `next_base`, stops at the first unreadable offset, and returns `false` or the damage.
    fn scan_segment(
        &mut self,
        segment: &Arc<Segment>,
        end: SegmentEnd,
        next_base: Option<Offset>,
    ) -> std::result::Result<bool, ReadFailure> {
        let (reader, base) = (segment.reader()?, segment.base());
        let (mut file_pos, mut expected, mut headers) = (0, base.max(self.scanned_end_offset), reader.headers(end));
        if base < expected {
            file_pos = reader.find_batch(expected, end)?.map_or(end.file_pos, |(file_pos, _)| file_pos);
        }
        while let Some(batch) = headers.header_at(file_pos)? {
            if !has_expected_base_offset(batch, expected, self.offset_gaps_allowed_below) {
                return Ok(false);
            }
            if batch.is_transactional() && batch.is_control() {
                let bytes = reader.batch_bytes(file_pos, batch)?;
                let marker = Batch::parse_first(&bytes).ok().flatten();
                if marker.is_none_or(|marker| self.record_marker(&marker).is_err()) {
                    return Ok(false);
                }
            } else if batch.is_transactional() {
                self.record_batch(batch);
            }
            file_pos += batch.size() as FilePos;
            expected = batch.next_offset();
            self.scanned_end_offset = expected;
        }
        Ok(next_base.is_none_or(|base| expected == base || base <= self.offset_gaps_allowed_below))
    }

    /// Records a transactional data batch, which opens a transaction unless its producer already has one.
    fn record_batch(&mut self, batch: &BatchHeader) {
        if let Some(producer_id) = batch.producer_id() {
            self.open_first_offset_by_producer.entry(producer_id).or_insert(batch.base_offset());
        }
    }

    /// Records a control batch, which ends its producer's transaction.
    fn record_marker(&mut self, batch: &Batch<'_>) -> std::result::Result<(), Malformed> {
        let Some(producer_id) = batch.producer_id() else { return Ok(()) };
        let marker = read_marker(batch)?;
        if matches!(marker, Some(ControlType::Other(_))) {
            return Ok(());
        }
        // If `marker` is `None`, compaction has removed the marker's record together with the records of its
        // transaction. The transaction has ended, and nothing of it needs to be skipped.
        let first = self.open_first_offset_by_producer.remove(&producer_id);
        if let (Some(first), Some(ControlType::Abort)) = (first, marker) {
            let last = batch.last_offset();
            self.record_ended_transaction(TransactionSpan {
                producer_id,
                first_offset: first,
                last_offset: last,
                outcome: TransactionOutcome::NotCommitted,
            });
        }
        Ok(())
    }

    /// Records that the offsets `unreadable` cannot be read. The commit or abort marker of any open transaction may be
    /// in that range, so the outcome of all open transactions becomes unknown.
    fn skip_unreadable_range(&mut self, unreadable: Range<Offset>) {
        for (producer_id, first) in std::mem::take(&mut self.open_first_offset_by_producer) {
            self.record_ended_transaction(TransactionSpan {
                producer_id,
                first_offset: first,
                last_offset: unreadable.start,
                outcome: TransactionOutcome::Unknown,
            });
        }
        self.unreadable_ranges.push(unreadable);
    }

    fn record_ended_transaction(&mut self, span: TransactionSpan) {
        self.longest_transaction_span =
            self.longest_transaction_span.max(span.last_offset.saturating_sub(span.first_offset));
        self.ended_without_commit.push_back(span);
    }
}

/// Returns the type of a control batch, such as commit or abort, or `None` if compaction has removed its only record.
/// The checksum is verified regardless of `check.crcs`, because a corrupt marker would change the outcome of a whole
/// transaction.
pub(in crate::log) fn read_marker(batch: &Batch<'_>) -> std::result::Result<Option<ControlType>, Malformed> {
    batch.verify_crc()?;
    if batch.compression()? != Compression::None {
        return Err(Malformed::BadControl); // control batches are never compressed
    }
    batch.check_records(batch.records_bytes())?;
    type_of_valid_marker(batch)
}

/// Like [`read_marker`], for a batch that is known to be valid.
pub(in crate::log) fn type_of_valid_marker(batch: &Batch<'_>) -> std::result::Result<Option<ControlType>, Malformed> {
    let record = RecordIter::new(*batch, batch.records_bytes()).next();
    record.map(|record| ControlType::from_key(record.key().unwrap_or_default())).transpose()
}

/// The lazily built list of a log's uncommitted transactions.
#[derive(Debug, Default)]
pub(in crate::log) struct TransactionTracker {
    /// Whether the log has ever been scanned for transactions. It is never cleared. Reading a stale `false` is
    /// harmless, because a reader that sees `false` checks its fetched batches for transactional ones itself.
    is_scan_started: AtomicBool,
    scan: Mutex<TransactionScan>,
}

impl TransactionTracker {
    pub(in crate::log) fn is_scan_started(&self) -> bool {
        self.is_scan_started.load(Ordering::Relaxed)
    }

    /// Called after compaction has cleaned the offsets below `end`. If that removed aborted transactions, discards the
    /// list of transactions, so that the next reader rebuilds it. Otherwise the list would grow forever in a log whose
    /// start offset never advances.
    pub(in crate::log) fn on_compacted(&self, end: Offset) {
        let mut scan = self.scan.lock();
        if scan.ended_without_commit.front().is_some_and(|span| span.last_offset < end) {
            *scan = TransactionScan::default();
        }
    }

    /// Scans the log, and returns the first offset of the oldest open transaction. Ignores transactions that were
    /// imported from another writer such as Kafka.
    pub(in crate::log) fn oldest_open_transaction_offset(&self, log: &Log) -> Result<Option<Offset>> {
        self.with_up_to_date_scan(log, |scan, _| scan.oldest_open_transaction_offset(log))
    }

    /// Attaches the list of uncommitted transactions to `fetched`, and lowers its last stable offset to the start of
    /// the oldest open transaction.
    ///
    /// Returns `None` if a fetched segment of `view` has been deleted or replaced, because the transaction list may not cover it. The
    /// caller must then fetch again. Changes to other segments do not count, or a slow fetch would be repeated as long as the log rolls.
    pub(in crate::log) fn attach_uncommitted_transactions(
        &self,
        log: &Log,
        mut fetched: Fetched,
        view: &SegmentList,
    ) -> Result<Option<Fetched>> {
        self.with_up_to_date_scan(log, |scan, scanned_view| {
            let offsets = fetched.offset()..fetched.next_offset();
            fetched.transactions = scan.uncommitted_within(offsets.clone()).map(Arc::new);
            if let Some(first) = scan.oldest_open_transaction_offset(log) {
                fetched.last_stable_offset = fetched.last_stable_offset.min(first).max(fetched.log_start());
            }
            (std::ptr::eq(view, scanned_view) || view.has_same_segments_as(scanned_view, offsets)).then_some(fetched)
        })
    }

    /// Returns how compaction must treat a batch, based on the outcome of its transaction.
    pub(in crate::log) fn compaction_disposition(
        &self,
        log: &Log,
        batch: &Batch<'_>,
    ) -> Result<BatchCompactionDisposition> {
        if !batch.is_transactional() {
            return Ok(BatchCompactionDisposition::Committed);
        }
        let list = self
            .with_up_to_date_scan(log, |scan, _| scan.uncommitted_within(batch.base_offset()..batch.next_offset()))?;
        Ok(list.map_or(BatchCompactionDisposition::Committed, |list| list.compaction_disposition(batch)))
    }

    /// Scans the log for transactions up to the high watermark. Then calls `inspect` with the result and with the
    /// segment list that was scanned.
    fn with_up_to_date_scan<T>(
        &self,
        log: &Log,
        inspect: impl FnOnce(&TransactionScan, &SegmentList) -> T,
    ) -> Result<T> {
        let mut scan = self.scan.lock();
        self.is_scan_started.store(true, Ordering::Relaxed);
        let published = log.open_transactions.published_commits(); // before the scan, which finds the markers of the others
        let view = loop {
            let view = log.view.load_full();
            match scan.scan_to_high_watermark(&view, log.offset_gaps_allowed_below(), log.view.damaged_ranges()) {
                Ok(()) => break view,
                Err((segment, _)) if segment.is_removed() && !Arc::ptr_eq(&view, &log.view.load_full()) => {}
                Err((segment, error)) => return Err(log.read_error(&segment, 0, SegmentReadError::Io(error))),
            }
        };
        for (producer_id, offsets) in published {
            let open = &mut scan.open_first_offset_by_producer;
            if open.get(&producer_id).is_some_and(|first| offsets.contains(first)) {
                open.remove(&producer_id);
            }
        }
        Ok(inspect(&scan, &view))
    }
}
