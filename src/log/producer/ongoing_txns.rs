//! The open transactions of a log, which determine its last stable offset.
//!
//! A transaction blocks `read_committed` readers from its first batch until its commit or abort marker is below the
//! high watermark, or until its commit is [published](Log::publish_commit). A published marker that is not
//! visible yet has a sync pending. Waking readers when the high watermark advances is thus enough.

use std::ops::Range;

use super::aborted_txns::type_of_valid_marker;
use super::txn_index::{TxnIndexEntry, append_txn_index_entry};
use crate::error::Result;
use crate::log::log::Log;
use crate::record::{Batch, ControlType};
use crate::segment::Segment;
use crate::sync::{AtomicBool, AtomicI64, Mutex, Ordering};
use crate::types::Offset;

/// The transactions in a log that this process has started, or resumed after a restart, and that still hold back the
/// last stable offset.
#[derive(Debug)]
pub(in crate::log) struct OpenTransactions {
    /// The open transactions, oldest first. The mutex is held while a transactional batch is written, because a
    /// concurrent fsync can make the batch visible to readers before the list has been updated. No other lock of the
    /// log is taken while it is held.
    list: Mutex<Vec<OpenTransaction>>,
    /// Whether a transaction may lack a visible marker. The writer sets this flag under the list's lock, before
    /// it writes a transactional batch. Readers load it after they load the high watermark.
    has_any: AtomicBool,
    /// An offset from which on the log has no transactional batch. It starts as the log end offset, and becomes
    /// `Offset::MAX` before the first transactional batch is written. Readers load it after they load the high
    /// watermark.
    non_transactional_from: AtomicI64,
}

#[derive(Debug)]
struct OpenTransaction {
    producer_id: i64,
    first_offset: Offset,
    /// The offset after the last batch that this process has appended to the transaction.
    end_offset: Option<Offset>,
    end_marker_offset: Option<Offset>,
    /// Whether readers see the transaction as committed, even if its marker is not visible.
    is_commit_published: bool,
}

impl OpenTransaction {
    fn new(producer_id: i64, first_offset: Offset, end_offset: Option<Offset>) -> Self {
        OpenTransaction { producer_id, first_offset, end_offset, end_marker_offset: None, is_commit_published: false }
    }

    fn has_marker_below(&self, offset: Offset) -> bool {
        self.end_marker_offset.is_some_and(|marker| marker < offset)
    }

    fn holds_back_readers(&self, high_watermark: Offset) -> bool {
        !self.is_commit_published && !self.has_marker_below(high_watermark)
    }
}

impl OpenTransactions {
    /// Creates an empty list for a log that is opened with the log end offset `log_end`.
    pub(in crate::log) fn new(log_end: Offset) -> Self {
        OpenTransactions {
            list: Mutex::default(),
            has_any: AtomicBool::new(false),
            non_transactional_from: AtomicI64::new(log_end),
        }
    }

    pub(in crate::log) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    /// Returns whether it is known that no batch from `offset` on is transactional.
    pub(in crate::log) fn has_no_transactional_batch_from(&self, offset: Offset) -> bool {
        self.non_transactional_from.load(Ordering::Acquire) <= offset
    }

    /// Returns the last stable offset for the given high watermark.
    #[cold]
    pub(in crate::log) fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        if !self.has_any() {
            return high_watermark;
        }
        let list = self.list.lock();
        self.has_any.store(list.iter().any(|open| !open.has_marker_below(high_watermark)), Ordering::Release);
        let oldest = list.iter().find(|open| open.holds_back_readers(high_watermark));
        oldest.map_or(high_watermark, |oldest| oldest.first_offset.min(high_watermark))
    }

    /// Like [`last_stable_offset`](Self::last_stable_offset), but a published commit counts only once its marker is durable.
    /// Compaction stops there, because recovery may need the records to rewrite the marker.
    pub(in crate::log) fn last_compactable_offset(&self, log: &Log, high_watermark: Offset) -> Offset {
        let mut list = self.list.lock();
        remove_completed(&mut list, log);
        list.first().map_or(high_watermark, |oldest| oldest.first_offset.min(high_watermark))
    }

    /// Returns the producer id and the offsets of each published commit whose marker may not be visible.
    pub(in crate::log) fn published_commits(&self) -> Vec<(i64, Range<Offset>)> {
        if !self.has_any() {
            return Vec::new();
        }
        let list = self.list.lock();
        let published = list.iter().filter(|open| open.is_commit_published);
        published.filter_map(|open| Some((open.producer_id, open.first_offset..open.end_marker_offset?))).collect()
    }

    /// Calls `write` to append a transactional batch, or a commit or abort marker, to the segment `active`. Updates the
    /// list of open transactions accordingly. The caller holds the writer lock.
    #[cold]
    pub(in crate::log) fn write_transactional(
        &self,
        log: &Log,
        active: &Segment,
        batch: &Batch<'_>,
        write: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let Some(producer_id) = batch.producer_id() else { return write() };
        let offset = batch.base_offset();
        let marker = batch.is_control().then(|| type_of_valid_marker(batch).ok().flatten());
        if marker == Some(Some(ControlType::Abort)) {
            let entry = aborted_index_entry(&self.list.lock(), producer_id, offset);
            append_txn_index_entry(&log.context, active.base(), offset, entry);
        }
        let mut list = self.list.lock();
        remove_completed(&mut list, log);
        self.non_transactional_from.store(Offset::MAX, Ordering::Release);
        self.has_any.store(true, Ordering::Release);
        write()?;
        match (list.iter_mut().find(|open| open.producer_id == producer_id && open.end_marker_offset.is_none()), marker)
        {
            (None, None) => list.push(OpenTransaction::new(producer_id, offset, Some(batch.next_offset()))),
            (Some(open), None) => open.end_offset = Some(batch.next_offset()),
            (Some(open), Some(Some(ControlType::Abort | ControlType::Commit))) => open.end_marker_offset = Some(offset),
            _ => {}
        }
        Ok(())
    }

    /// Registers a transaction that an earlier process left open, so that it holds back readers until it is ended.
    pub(in crate::log) fn resume_transaction(&self, producer_id: i64, first: Offset) {
        let mut list = self.list.lock();
        let index = list.partition_point(|open| open.first_offset < first);
        list.insert(index, OpenTransaction::new(producer_id, first, None));
        self.has_any.store(true, Ordering::Release);
    }

    /// Returns the first offset of the producer's open transaction. Returns `None` if there is none, or if its commit
    /// or abort marker has already been appended.
    pub(in crate::log) fn open_transaction_first_offset(&self, producer_id: i64) -> Option<Offset> {
        let list = self.list.lock();
        list.iter()
            .find(|open| open.producer_id == producer_id && open.end_marker_offset.is_none())
            .map(|open| open.first_offset)
    }

    /// Returns the offset after the last batch that this process has appended to the producer's open transaction.
    pub(in crate::log) fn open_transaction_end_offset(&self, producer_id: i64) -> Option<Offset> {
        let list = self.list.lock();
        list.iter().find(|open| open.producer_id == producer_id && open.end_marker_offset.is_none())?.end_offset
    }
}

impl Log {
    /// Shows a transaction to `read_committed` readers before its commit marker, at offset `marker`, is durable. The commit
    /// itself must be durable, so that recovery rewrites a lost marker.
    ///
    /// The marker becomes visible too, unless other batches next to it are waiting for a sync.
    pub(crate) fn publish_commit(&self, marker: Offset) {
        if let Some(open) =
            self.open_transactions.list.lock().iter_mut().find(|open| open.end_marker_offset == Some(marker))
        {
            open.is_commit_published = true;
        }
        self.require_sync_before_close();
        let view = self.view.load();
        let end = view.active().written_end();
        if end.offset == marker + 1 && view.high_watermark_segment_and_end().1.offset == marker {
            view.active().advance_visible_end(end);
        }
    }

    /// Returns the producers whose transactions hold back the last stable offset.
    pub(crate) fn producers_holding_back_lso(&self) -> Vec<i64> {
        let (list, high_watermark) = (self.open_transactions.list.lock(), self.high_watermark());
        list.iter().filter(|open| open.holds_back_readers(high_watermark)).map(|open| open.producer_id).collect()
    }

    /// Returns whether none of the records of the producer's open transaction is missing or corrupt. `offsets` spans
    /// the transaction from its first record to its last. Offsets below the log start offset were deleted on purpose,
    /// and are not checked.
    ///
    /// Any missing offset in the range makes the result `false`. Compaction stops before an open transaction, so the
    /// gap means that a record was lost, and that record may have belonged to this transaction.
    pub(crate) fn is_open_transaction_intact(&self, producer_id: i64, offsets: Range<Offset>) -> Result<bool> {
        let from = offsets.start.max(self.log_start());
        if offsets.end <= from {
            return Ok(true);
        }
        let mut is_intact = self
            .open_transaction_first_offset(producer_id)
            .is_some_and(|start| (offsets.start..=from).contains(&start));
        let (mut next, mut own_end) = (from, from);
        self.for_each_batch(from..offsets.end, |batch| {
            is_intact &= batch.base_offset() <= next;
            is_intact &= i64::from(batch.record_count()) == batch.next_offset() - batch.base_offset();
            next = batch.next_offset();
            if batch.producer_id() == Some(producer_id) {
                is_intact &= batch.verify_crc().is_ok();
                own_end = next;
            }
        })?;
        Ok(is_intact && own_end == offsets.end)
    }
}

/// Removes the transactions whose marker is visible and, for a published commit, also durable.
fn remove_completed(list: &mut Vec<OpenTransaction>, log: &Log) {
    let (visible, durable) = (log.high_watermark(), log.durable_offset().max(log.checkpointer.recovery_point()));
    list.retain(|open| !open.has_marker_below(if open.is_commit_published { visible.min(durable) } else { visible }));
}

/// Returns the transaction index entry for an abort marker, or `None` if the producer has no open transaction.
fn aborted_index_entry(list: &[OpenTransaction], producer_id: i64, marker: Offset) -> Option<TxnIndexEntry> {
    let mut ongoing = list.iter().filter(|open| open.end_marker_offset.is_none());
    let first_offset = ongoing.clone().find(|open| open.producer_id == producer_id)?.first_offset;
    let last_stable_offset =
        ongoing.find(|open| open.producer_id != producer_id).map_or(marker + 1, |other| other.first_offset);
    Some(TxnIndexEntry { producer_id, first_offset, last_offset: marker, last_stable_offset })
}
