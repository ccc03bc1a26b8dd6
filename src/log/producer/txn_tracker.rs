//! The owner of a log's [scans](super::txn_scan) for transactions. Readers at different offsets have different ones.

use std::ops::Range;

use super::aborted_txns::BatchCompactionDisposition;
use super::txn_scan::TransactionScan;
use crate::cap::Cap;
use crate::error::Result;
use crate::log::fetch::read::{Fetched, SegmentReadError};
use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::record::Batch;
use crate::sync::{Arc, Mutex};
use crate::types::Offset;

/// The number of scans that a log keeps. A reader without one reads the rest of its current transactions again.
const SCANS_MAX: Cap<usize> = Cap::new(16, 2);

#[derive(Debug, Default)]
pub(in crate::log) struct TransactionTracker {
    /// The most recently used one is the last.
    scans: Mutex<Vec<TransactionScan>>,
    /// The scan that has seen all open transactions of a log that another process writes, and the first offset that it needs.
    complete_scan: Mutex<Option<(Offset, TransactionScan)>>,
}

impl TransactionTracker {
    #[cfg(test)]
    pub(in crate::log) fn is_scan_started(&self) -> bool {
        !self.scans.lock().is_empty()
    }

    pub(in crate::log) fn has_searched_for_open_transactions(&self) -> bool {
        self.complete_scan.lock().is_some()
    }

    /// Returns the first offset of the oldest open transaction. Ignores transactions that were imported from another writer such as Kafka.
    pub(in crate::log) fn oldest_open_transaction_offset(&self, log: &Log) -> Result<Option<Offset>> {
        let mut complete_scan = self.complete_scan.lock();
        let (start, scan) = complete_scan.get_or_insert_with(|| {
            let start = log.offset_below_open_transactions();
            (start, TransactionScan::starting_at(start))
        });
        advance(scan, log, *start..Offset::MAX)?;
        *start = scan.first_undecided_offset();
        Ok(scan.open_offsets_below(Offset::MAX).find(|first| log.is_transaction_not_imported(*first)))
    }

    /// Attaches the list of uncommitted transactions to `fetched`, and lowers its last stable offset to the first of its batches whose
    /// transaction is open.
    ///
    /// Returns `None` if a fetched segment of `view` has been deleted or replaced, because the transaction list may not cover it. The
    /// caller must then fetch again. Changes to other segments do not count, or a slow fetch would be repeated as long as the log rolls.
    pub(in crate::log) fn attach_uncommitted_transactions(
        &self,
        log: &Log,
        mut fetched: Fetched,
        view: &SegmentList,
    ) -> Result<Option<Fetched>> {
        let first_base = fetched.raw_batches().next().map_or(Offset::MAX, |batch| batch.base_offset());
        let offsets = fetched.offset().min(first_base)..fetched.next_offset();
        self.with_scan_of(log, offsets.clone(), |scan, scanned_view| {
            fetched.transactions = scan.uncommitted_within(offsets.clone()).map(Arc::new);
            if let Some(first) = scan.open_offsets_below(offsets.end).find(|it| log.is_transaction_not_imported(*it)) {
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
        let offsets = batch.base_offset()..batch.next_offset();
        let list = self.with_scan_of(log, offsets.clone(), |scan, _| scan.uncommitted_within(offsets))?;
        Ok(list.map_or(BatchCompactionDisposition::Committed, |list| list.compaction_disposition(batch)))
    }

    /// Calls `inspect` with a scan that knows the outcomes in `offsets`, and with the segment list that was scanned.
    fn with_scan_of<T>(
        &self,
        log: &Log,
        offsets: Range<Offset>,
        inspect: impl FnOnce(&TransactionScan, &SegmentList) -> T,
    ) -> Result<T> {
        let mut scans = self.scans.lock();
        let mut scan = match scans.iter().rposition(|scan| scan.reaches(offsets.start)) {
            Some(index) => scans.remove(index),
            None => TransactionScan::starting_at(offsets.start),
        };
        let view = advance(&mut scan, log, offsets)?;
        let result = inspect(&scan, &view);
        if SCANS_MAX.get() <= scans.len() {
            scans.remove(0);
        }
        scans.push(scan);
        Ok(result)
    }
}

/// Advances `scan` for a reader of `needed`, and returns the segment list that it has scanned.
fn advance(scan: &mut TransactionScan, log: &Log, needed: Range<Offset>) -> Result<Arc<SegmentList>> {
    let published = log.open_transactions.published_commits(); // before the scan, which finds the markers of the others
    let view = loop {
        let view = log.view.load_full();
        match scan.advance(log, &view, needed.clone()) {
            Ok(true) => break view,
            Ok(false) => {}
            Err((segment, _)) if segment.is_removed() && !Arc::ptr_eq(&view, &log.view.load_full()) => {}
            Err((segment, error)) => return Err(log.read_error(&segment, 0, SegmentReadError::Io(error))),
        }
    };
    for (producer_id, offsets) in published {
        scan.end_published_commit(producer_id, offsets);
    }
    Ok(view)
}
