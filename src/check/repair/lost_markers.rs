//! Restoration of transaction markers that were lost with unreadable batches.
//!
//! Without its marker, a transaction would get the outcome of its producer's next transaction, or block
//! `read_committed` consumers forever. A *hole* is an unreadable range of a segment. For each transaction that is open
//! where a hole starts, the first matching row applies:
//!
//! | evidence | result |
//! |---|---|
//! | the hole is too small for a marker, or is one batch of records | nothing was lost |
//! | the hole is one marker, and its checksum or its content is intact | that marker is restored |
//! | a `.txnindex` lists the transaction as aborted | its marker is restored, if it was in the hole |
//! | the producer's sequence numbers account for all offsets of the hole | nothing was lost |
//! | the segment has a `.txnindex`, and the producer's next marker is a commit | it is committed either way |
//! | none of these | it is aborted, and the repair reports that |
//!
//! So records become visible at `read_committed` only with evidence for their commit.

use std::io;

use super::log_dir::LogDir;
use super::segment::{SegmentRepair, UnreadableSegmentRange};
use crate::check::inspect::txn_index::parse_txn_index;
use crate::check::locked_directory::read_file;
use crate::collections::SortedMap;
use crate::log::{TxnIndexEntry, txn_index_path};
use crate::record::{
    Batch, BatchBuilder, BatchFields, BatchHeader, Compression, ControlType, EndTransaction, HEADER_LEN,
    ProducerIdAndEpoch, RecordIter,
};
use crate::segment::{ExpectedOffsets, open_segment_file, scan_valid_prefix};
use crate::sys::{DiskFile, SyncPoint, if_exists, write_atomically};
use crate::types::{FilePos, Offset, Timestamp};

/// Size in bytes of a control batch with one transaction marker.
const MARKER_LEN: usize = 78;

/// Byte positions, within a batch, of the checksum and of the first byte that it covers.
const CRC_POS: usize = 17;
const CRC_COVERAGE_START: usize = 21;

/// A transaction marker that replaces unreadable bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestoredMarker {
    pub(super) offset: Offset,
    pub(super) producer: ProducerIdAndEpoch,
    kind: ControlType,
    timestamp: Timestamp,
    /// The first offset of the transaction, if the repair aborts it because its real outcome is unknown. `None` if the
    /// outcome is known.
    pub(super) unknown_outcome_first_offset: Option<Offset>,
}

impl RestoredMarker {
    /// Encodes the marker as a batch with the offset and leader epoch in `fields`.
    pub(super) fn to_batch(self, fields: BatchFields) -> io::Result<Vec<u8>> {
        let mut batch = BatchBuilder::new();
        batch.begin(BatchFields { transactional: true, control: true, ..fields });
        batch.set_producer(self.producer.id, self.producer.epoch, -1);
        let value = EndTransaction { coordinator_epoch: 0 }.to_value();
        batch.push(self.timestamp, Some(&self.kind.to_key()), Some(&value), std::iter::empty());
        Ok(batch.finish(Compression::None, None).map_err(|error| io::Error::other(error.to_string()))?.to_vec())
    }
}

/// The content of a segment's `.txnindex`.
#[derive(Clone, Debug, Default)]
pub(super) struct AbortedTransactionIndex(Vec<TxnIndexEntry>);

impl AbortedTransactionIndex {
    /// Reads the index. Returns `None` if it is missing or malformed.
    fn load(log: LogDir<'_>, base: Offset) -> io::Result<Option<Self>> {
        let Some(bytes) = if_exists(read_file(log.disk, &txn_index_path(log.dir, base)))? else { return Ok(None) };
        let (entries, damage) = parse_txn_index(&bytes, base);
        Ok((damage.is_none() && !entries.is_empty()).then_some(AbortedTransactionIndex(entries)))
    }

    /// Atomically replaces the `.txnindex` file. The new file is durable when this returns.
    pub(super) fn store(&self, log: LogDir<'_>, base: Offset) -> io::Result<()> {
        let bytes: Vec<_> = self.0.iter().flat_map(|entry| entry.to_bytes()).collect();
        let path = txn_index_path(log.dir, base);
        write_atomically(log.disk, &path, &bytes, [SyncPoint::Repair, SyncPoint::RepairName])
    }
}

/// The metadata of an intact transactional batch.
#[derive(Clone, Copy)]
struct TransactionalBatch {
    producer: ProducerIdAndEpoch,
    offset: Offset,
    timestamp: Timestamp,
    first_sequence: i32,
    last_sequence: i32,
    is_marker: bool,
    is_commit: bool,
}

impl TransactionalBatch {
    fn from_batch(batch: &Batch<'_>) -> Option<Self> {
        let id = batch.producer_id().filter(|_| batch.is_transactional())?;
        let is_plain_marker = batch.is_control() && batch.check_records(batch.records_bytes()).is_ok();
        let record = is_plain_marker.then(|| RecordIter::new(*batch, batch.records_bytes()).next()).flatten();
        let kind = record.and_then(|record| ControlType::from_key(record.key()?).ok());
        Some(TransactionalBatch {
            producer: ProducerIdAndEpoch { id, epoch: batch.producer_epoch() },
            offset: batch.base_offset(),
            timestamp: batch.max_timestamp(),
            first_sequence: batch.base_sequence(),
            last_sequence: batch.last_sequence(),
            is_marker: batch.is_control(),
            is_commit: kind == Some(ControlType::Commit),
        })
    }
}

/// A transaction that has no marker yet.
#[derive(Clone, Copy)]
struct OngoingTransaction {
    first_offset: Offset,
    latest_batch: TransactionalBatch,
}

/// The state of a log's transactions, rebuilt by replaying its batches in offset order up to each unreadable range.
#[derive(Default)]
struct TransactionReplay {
    batches: Vec<TransactionalBatch>,
    /// The number of `batches` that have been replayed.
    replayed_batch_count: usize,
    ongoing_by_producer_id: SortedMap<i64, OngoingTransaction>,
    /// The well-formed `.txnindex` files, keyed by the base offset of their segment.
    aborted_indexes_by_segment: SortedMap<Offset, AbortedTransactionIndex>,
}

/// Decides which transaction markers to restore in each unreadable segment range of `repairs`, and stores them in that
/// range's `transaction_markers`. `segments` holds the base offset and length of every segment of the log.
///
/// Returns `None` on success. Each marker needs an offset of its own. If a range has too few offsets for its markers,
/// the log cannot be repaired safely, and the function returns the first offset of that range.
pub(super) fn restore_transaction_markers(
    log: LogDir<'_>,
    segments: &[(Offset, u64)],
    repairs: &mut [SegmentRepair],
) -> io::Result<Option<Offset>> {
    let mut replay = TransactionReplay::default();
    for (base, len) in segments {
        let repair = repairs.iter().find(|repair| repair.base == *base);
        replay.read_segment(log, *base, FilePos::try_from(*len).unwrap_or(FilePos::MAX), repair)?;
    }
    for repair in repairs {
        let file = open_segment_file(log.disk, log.dir, repair.base)?;
        for hole in &mut repair.unreadable_ranges {
            replay.advance_to(hole.offsets.start);
            let Some(markers) = replay.markers_for_unreadable_range(&*file, repair.base, hole)? else {
                return Ok(Some(hole.offsets.start));
            };
            let last_stable_offset =
                replay.ongoing_by_producer_id.values().map(|open| open.first_offset).min().unwrap_or(0);
            for marker in &markers {
                let ended = replay.ongoing_by_producer_id.remove(&marker.producer.id);
                let Some(open) = ended.filter(|_| marker.kind == ControlType::Abort) else { continue };
                // Add the aborted transaction to the segment's `.txnindex`, because Kafka's consumers learn of aborts
                // only from that index.
                let known = || replay.aborted_indexes_by_segment.get(&repair.base).cloned().unwrap_or_default();
                let AbortedTransactionIndex(entries) = repair.new_aborted_txn_index.get_or_insert_with(known);
                if let Err(index) = entries.binary_search_by_key(&marker.offset, |entry| entry.last_offset) {
                    let (producer_id, first_offset, last_offset) =
                        (marker.producer.id, open.first_offset, marker.offset);
                    entries.insert(index, TxnIndexEntry { producer_id, first_offset, last_offset, last_stable_offset });
                }
            }
            hole.transaction_markers = markers;
        }
    }
    Ok(None)
}

impl TransactionReplay {
    /// Collects the intact transactional batches of a segment, and loads its `.txnindex`.
    fn read_segment(
        &mut self,
        log: LogDir<'_>,
        base: Offset,
        len: FilePos,
        repair: Option<&SegmentRepair>,
    ) -> io::Result<()> {
        let file = open_segment_file(log.disk, log.dir, base)?;
        let offsets = ExpectedOffsets::new(base, Offset::MAX);
        let holes = repair.iter().flat_map(|repair| &repair.unreadable_ranges).map(|hole| hole.bytes.clone());
        let mut from = 0;
        for skipped in holes.chain(std::iter::once(len..len)) {
            scan_valid_prefix(&*file, from..skipped.start, offsets, &mut |_, batch| {
                self.batches.extend(TransactionalBatch::from_batch(batch))
            })?;
            from = skipped.end;
        }
        self.aborted_indexes_by_segment.extend(AbortedTransactionIndex::load(log, base)?.map(|index| (base, index)));
        Ok(())
    }

    fn advance_to(&mut self, offset: Offset) {
        while let Some(batch) = self.batches.get(self.replayed_batch_count).filter(|batch| batch.offset < offset) {
            if batch.is_marker {
                self.ongoing_by_producer_id.remove(&batch.producer.id);
            } else {
                self.ongoing_by_producer_id
                    .entry(batch.producer.id)
                    .or_insert(OngoingTransaction { first_offset: batch.offset, latest_batch: *batch })
                    .latest_batch = *batch;
            }
            self.replayed_batch_count += 1;
        }
    }

    /// Returns the transaction markers to write in place of the unreadable range `hole`, sorted by offset. Returns
    /// `None` if the range has fewer offsets than there are markers.
    fn markers_for_unreadable_range(
        &self,
        file: &dyn DiskFile,
        base: Offset,
        hole: &UnreadableSegmentRange,
    ) -> io::Result<Option<Vec<RestoredMarker>>> {
        let mut bytes = [0; MARKER_LEN];
        file.read_at(&mut bytes, u64::from(hole.bytes.start))?;
        let Some(header) =
            BatchHeader::from_prefix_unchecked(&bytes).filter(|header| may_contain_transaction_marker(hole, header))
        else {
            return Ok(Some(Vec::new()));
        };
        if hole.bytes.len() == MARKER_LEN
            && let Some(marker) = self.recover_marker(hole.offsets.start, header, &bytes)?
        {
            return Ok(Some(vec![marker]));
        }
        // Restore every abort marker that a `.txnindex` places in this unreadable range, even if the transaction's
        // records are lost too. When the index lists an aborted transaction, Kafka's consumers skip that producer's
        // records until they reach the abort marker.
        let listed = self.aborted_transactions().filter(|entry| hole.offsets.contains(&entry.last_offset));
        let mut markers: SortedMap<_, _> = listed
            .map(|entry| (entry.last_offset, self.abort_marker_for_producer(entry.producer_id, entry.last_offset)))
            .collect();
        if hole.offsets.clone().all(|offset| markers.contains_key(&offset)) {
            return Ok(Some(markers.into_values().collect()));
        }
        for open in self
            .ongoing_by_producer_id
            .values()
            .filter(|open| self.may_have_ended_in_unreadable_range(open, base, hole))
        {
            let Some(offset) = hole.offsets.clone().find(|offset| !markers.contains_key(offset)) else {
                return Ok(None);
            };
            markers.insert(
                offset,
                RestoredMarker {
                    unknown_outcome_first_offset: Some(open.first_offset),
                    ..self.abort_marker_for_producer(open.latest_batch.producer.id, offset)
                },
            );
        }
        Ok(Some(markers.into_values().collect()))
    }

    fn aborted_transactions(&self) -> impl Iterator<Item = &TxnIndexEntry> {
        self.aborted_indexes_by_segment.values().flat_map(|index| &index.0)
    }

    /// Returns an abort marker at `offset` for the producer `id`. Its epoch and timestamp are those of the producer's
    /// last replayed batch.
    fn abort_marker_for_producer(&self, id: i64, offset: Offset) -> RestoredMarker {
        let latest = self.batches.iter().take(self.replayed_batch_count).rev().find(|batch| batch.producer.id == id);
        let producer = latest.map_or(ProducerIdAndEpoch { id, epoch: 0 }, |batch| batch.producer);
        let timestamp = latest.map_or(0, |batch| batch.timestamp);
        RestoredMarker { offset, producer, kind: ControlType::Abort, timestamp, unknown_outcome_first_offset: None }
    }

    /// Works out which transaction marker the corrupt `bytes` used to be. It encodes candidate commit and abort markers
    /// for every open transaction. It returns the candidate that matches `bytes` in the checksum field, or else
    /// in all the bytes that the checksum covers. Those come second, because one wrong bit turns an abort into a commit.
    fn recover_marker(
        &self,
        offset: Offset,
        header: &BatchHeader,
        bytes: &[u8; MARKER_LEN],
    ) -> io::Result<Option<RestoredMarker>> {
        let mut with_same_content = None;
        for ProducerIdAndEpoch { id, epoch } in
            self.ongoing_by_producer_id.values().map(|open| open.latest_batch.producer)
        {
            for epoch in [header.producer_epoch(), epoch, epoch.saturating_add(1)] {
                for timestamp in [header.base_timestamp(), header.max_timestamp()] {
                    for kind in [ControlType::Commit, ControlType::Abort] {
                        let marker = RestoredMarker {
                            offset,
                            producer: ProducerIdAndEpoch { id, epoch },
                            kind,
                            timestamp,
                            unknown_outcome_first_offset: None,
                        };
                        let candidate = marker.to_batch(BatchFields::default())?;
                        let matches = |part: std::ops::Range<usize>| candidate.get(part.clone()) == bytes.get(part);
                        if matches(CRC_POS..CRC_COVERAGE_START) {
                            return Ok(Some(marker));
                        }
                        with_same_content =
                            with_same_content.or(matches(CRC_COVERAGE_START..MARKER_LEN).then_some(marker));
                    }
                }
            }
        }
        Ok(with_same_content)
    }

    /// Returns whether the transaction `open` may have had its commit or abort marker in the unreadable range `hole`,
    /// with no evidence of which one it was.
    fn may_have_ended_in_unreadable_range(
        &self,
        open: &OngoingTransaction,
        base: Offset,
        hole: &UnreadableSegmentRange,
    ) -> bool {
        let producer = open.latest_batch.producer;
        let is_listed = self.aborted_transactions().any(|entry| {
            entry.producer_id == producer.id && (entry.first_offset..entry.last_offset).contains(&open.first_offset)
        });
        let mut later =
            self.batches.iter().skip(self.replayed_batch_count).filter(|batch| batch.producer.id == producer.id);
        let owns_hole = later.clone().next().is_some_and(|next| {
            let lost = Offset::from(next.first_sequence) - Offset::from(open.latest_batch.last_sequence) - 1;
            let is_adjacent = next.offset == hole.offsets.end && open.latest_batch.offset < hole.offsets.start;
            !next.is_marker && next.producer == producer && is_adjacent && lost == hole.offsets.end - hole.offsets.start
        });
        let commits = self.aborted_indexes_by_segment.contains_key(&base)
            && later.find(|batch| batch.is_marker).is_some_and(|next| next.is_commit);
        !(is_listed || owns_hole || commits)
    }
}

/// Returns whether the unreadable range `hole` could have contained a transaction marker. `header` is the start of that
/// range, read as a batch header without validation.
fn may_contain_transaction_marker(hole: &UnreadableSegmentRange, header: &BatchHeader) -> bool {
    let (len, offsets) = (hole.bytes.len(), hole.offsets.end - hole.offsets.start);
    if offsets == 0 || (1..MARKER_LEN).contains(&len) {
        return false;
    }
    let is_one_batch = offsets == 1 || header.size() == len || Offset::from(header.last_offset_delta()) + 1 == offsets;
    // Check both the control flag and the sequence number. A transaction marker differs from a data batch in both, so
    // one corrupt field cannot make a marker look like a data batch.
    let has_records = !header.is_control()
        && 0 < header.record_count()
        && (0 <= header.base_sequence() || header.producer_id().is_none())
        && header.base_offset() == hole.offsets.start;
    len < HEADER_LEN || !is_one_batch || (len == MARKER_LEN && !has_records)
}
