//! The list of uncommitted transactions, whose batches a `read_committed` fetch skips.
//!
//! The records of an aborted transaction stay in the log, and only a later marker shows that they were aborted. Kafka
//! reads the aborted transactions for each fetch from `.txnindex` files. This module does not trust index files. The list
//! comes from a [scan](super::txn_scan) of the batch headers.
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

use std::ops::Range;

use crate::collections::{SharedSort, SortedSet};
use crate::log::fetch::read::Fetched;
use crate::record::{Batch, Batches, Compression, ControlType, Malformed, RecordIter};
use crate::types::Offset;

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
pub(super) struct TransactionSpan {
    pub(super) producer_id: i64,
    /// Base offset of the first batch of the transaction that the scan has seen.
    pub(super) first_offset: Offset,
    /// Offset of the transaction's abort marker. If no marker was found, it is the last offset at which the transaction
    /// was known to be open, or `Offset::MAX` if it is still open.
    pub(super) last_offset: Offset,
    pub(super) outcome: TransactionOutcome,
}

impl UncommittedTransactions {
    /// Returns `None` if all transactions are committed.
    pub(super) fn new(mut spans: Vec<TransactionSpan>, unreadable: Vec<Range<Offset>>) -> Option<Self> {
        spans.shared_sort_by_key(|span| (span.producer_id, span.first_offset));
        (!spans.is_empty() || !unreadable.is_empty()).then_some(UncommittedTransactions { spans, unreadable })
    }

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
    /// Offset of a record of the transaction, at or before its first one in the fetch. The transaction ends at the producer's next abort marker.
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
    pub(crate) fn bytes_before_undecided_transaction(&self) -> crate::error::Result<usize> {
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

/// Returns the type of a control batch, such as commit or abort, or `None` if compaction has removed its only record.
/// The checksum is verified regardless of `check.crcs`, because a corrupt marker would change the outcome of a whole
/// transaction.
pub(in crate::log) fn read_marker(batch: &Batch<'_>) -> Result<Option<ControlType>, Malformed> {
    batch.verify_crc()?;
    if batch.compression()? != Compression::None {
        return Err(Malformed::BadControl); // control batches are never compressed
    }
    batch.check_records(batch.records_bytes())?;
    type_of_valid_marker(batch)
}

/// Like [`read_marker`], for a batch that is known to be valid.
pub(in crate::log) fn type_of_valid_marker(batch: &Batch<'_>) -> Result<Option<ControlType>, Malformed> {
    let record = RecordIter::new(*batch, batch.records_bytes()).next();
    record.map(|record| ControlType::from_key(record.key().unwrap_or_default())).transpose()
}
