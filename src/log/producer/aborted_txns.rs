//! What is not committed: the list that reading at `read_committed` passes over.
//!
//! Records of aborted transactions are in the log like all others; only a marker behind them says that they do not count.
//! Kafka hands the list of aborted transactions to its readers with every fetch, out of `.txnindex` files. Here one walk
//! over the batch headers of the log makes the list, when a reader first meets a transactional batch: index files are no
//! evidence, and a log that has no transactions is never walked. Later readers go on where the walk has stopped, also in a log
//! that another process writes.
//!
//! # Invariants
//!
//! - A transaction without a marker stops readers in front of it, if it began at or above `gaps_below` of
//!   [`LogPlace`](super::LogPlace): it was written here, and will be ended. Compaction never moves that offset past it.
//! - One that began below came with a log from elsewhere, and can never be decided. It counts as not committed and is passed
//!   over.
//! - Where the walk meets damage, nothing is guessed: a batch whose marker may lie there has no known outcome.
//!
//! Retention may have taken the beginning of a transaction, or all of it but its marker: what is left has the same outcome.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::ops::Range;

use crate::error::Result;
use crate::log::fetch::read::{Fetched, Unreadable};
use crate::log::log::{DamagedRange, Log};
use crate::log::view::View;
use crate::record::{Batch, BatchHeader, Batches, Compression, ControlType, Malformed, RecordIter};
use crate::segment::{End, ReadFailure, Segment, SegmentReader, follows};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{FilePos, Offset};

/// What is known of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Outcome {
    /// It counts: its transaction was committed, or it is in none.
    Committed,
    /// It does not count: its transaction was aborted, or never ended.
    NotCommitted,
    /// The end of its transaction may lie in a part of the log that cannot be read.
    Unknown,
}

/// What compaction has to know of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Fate {
    /// It counts like any other.
    Counts,
    /// An abort marker says that it does not.
    Aborted,
    /// Its transaction has no end that is known: it neither counts nor goes.
    Undecided,
}

/// The transactions in a part of a log that are not committed.
#[derive(Debug)]
pub(in crate::log) struct Transactions {
    /// Sorted by producer, then by offset. Those of one producer do not overlap.
    spans: Vec<Span>,
    /// Offsets that the walk could not see.
    unseen: Vec<Range<Offset>>,
}

/// The batches of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    producer_id: i64,
    /// Base offset of the first batch that is left.
    first: Offset,
    /// The marker, or the last offset at which the transaction was known to go on.
    last: Offset,
    outcome: Outcome,
}

impl Transactions {
    /// What is known of `batch`, which is transactional and no marker.
    pub(in crate::log) fn outcome(&self, batch: &Batch<'_>) -> Outcome {
        if self.unseen.iter().any(|unseen| unseen.contains(&batch.base_offset())) {
            return Outcome::Unknown;
        }
        self.span_of(batch).map_or(Outcome::Committed, |span| span.outcome)
    }

    /// What becomes of the records of such a batch.
    pub(in crate::log) fn fate(&self, batch: &Batch<'_>) -> Fate {
        match self.outcome(batch) {
            Outcome::Committed => Fate::Counts,
            Outcome::NotCommitted if self.span_of(batch).is_some_and(|span| span.last < Offset::MAX) => Fate::Aborted,
            Outcome::NotCommitted | Outcome::Unknown => Fate::Undecided,
        }
    }

    /// The transaction of `batch`, if it is in the list.
    fn span_of(&self, batch: &Batch<'_>) -> Option<&Span> {
        let (producer_id, offset) = (batch.producer_id()?, batch.base_offset());
        let behind = self.spans.partition_point(|span| (span.producer_id, span.first) <= (producer_id, offset));
        let span = self.spans.get(behind.checked_sub(1)?)?;
        (span.producer_id == producer_id && offset <= span.last).then_some(span)
    }
}

/// A transaction that was aborted, or never ended: what a reader of raw batches at `read_committed` has to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer that wrote it.
    pub producer_id: i64,
    /// Offset of its first record that is left. It ends at the producer's next abort marker.
    pub first_offset: Offset,
}

impl Fetched {
    /// The transactions of which there may be records in the slices that do not count: the list that Kafka sends along with
    /// a fetch at `read_committed`. Their batches, from the first offset to the producer's next abort marker, are to be
    /// passed over, as [`decode`](Fetched::decode) does. There is none for a fetch at `read_uncommitted`.
    ///
    /// A transaction whose marker may lie in a damaged part of the log is not listed: only decoding refuses its batches.
    ///
    /// Rule: Kafka's `LocalLog.addAbortedTransactions`.
    pub fn aborted_transactions(&self) -> impl Iterator<Item = AbortedTransaction> + '_ {
        let mut aborted = BTreeSet::new();
        if let Some(transactions) = &self.transactions {
            // Told of one whose marker compaction has taken, a reader would pass over the producer's later transactions.
            let is_left =
                |batch: &Batch<'_>| batch.is_transactional() && (!batch.is_control() || 0 < batch.record_count());
            let spans = self.raw_batches().filter(is_left).filter_map(|batch| transactions.span_of(&batch));
            let spans = spans.filter(|span| span.outcome == Outcome::NotCommitted);
            aborted.extend(spans.map(|span| (span.producer_id, span.first)));
        }
        aborted.into_iter().map(|(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset })
    }

    /// Bytes in front of the first batch of unknown outcome, which a reader of raw batches would take for committed.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` if that is the first batch.
    #[cfg(feature = "server")]
    pub(crate) fn decided_len(&self) -> Result<usize> {
        if let Some(transactions) = self.transactions.as_deref().filter(|list| !list.unseen.is_empty()) {
            let mut len = 0;
            for batch in self.raw_batches() {
                match crate::log::decode::batch_check::outcome(Some(transactions), &batch) {
                    Outcome::Unknown if len == 0 => return self.decode(false).map(|_| 0), // which says why and where
                    Outcome::Unknown => return Ok(len),
                    Outcome::Committed | Outcome::NotCommitted => len += batch.size(),
                }
            }
        }
        Ok(self.len())
    }

    /// Returns whether any fetched data batch belongs to a transaction.
    pub(in crate::log) fn has_transaction(&self) -> bool {
        self.raw_batches().any(|batch| batch.is_transactional() && !batch.is_control())
    }

    /// The batches of each slice, as far as their framing holds.
    fn raw_batches(&self) -> impl Iterator<Item = Batch<'_>> {
        self.parts().iter().flat_map(|slice| Batches::new(slice.bytes()).map_while(|batch| Some(batch.ok()?.1)))
    }
}

/// The walk over a log, as far as it has come.
#[derive(Debug, Default)]
struct Walk {
    /// Below it there may be gaps in the offsets.
    gaps_below: Offset,
    /// Everything below was walked.
    end: Offset,
    /// The first offset of each producer's transaction that goes on.
    open: HashMap<i64, Offset>,
    /// Transactions that have ended otherwise than by a commit, in the order of their ends.
    ended: VecDeque<Span>,
    /// Most offsets between the beginning and the end of one of these.
    longest: Offset,
    /// Offsets that it could not see.
    unseen: Vec<Range<Offset>>,
}

impl Walk {
    /// Goes on to the high watermark of `view`, which is not older than that of the last call. `damaged` is what cannot be read.
    /// The error names the segment that the system does not let be read.
    fn catch_up(
        &mut self,
        view: &View,
        gaps_below: Offset,
        damaged: &[DamagedRange],
    ) -> std::result::Result<(), (Arc<Segment>, io::Error)> {
        let first_base = view.segments().first().map_or(0, |segment| segment.base());
        let (last_base, last_end) = view.high_watermark();
        let is_overtaken = self.end < gaps_below && self.gaps_below < Offset::MAX && self.end < last_end.offset;
        if self.end < first_base || (is_overtaken && !self.open.is_empty()) {
            *self = Walk { end: first_base, ..Walk::default() }; // markers may be gone that it has not seen
        }
        self.gaps_below = gaps_below;
        self.ended.drain(..self.ended.partition_point(|span| span.last < first_base));
        let mut segments = view.segments_from(self.end).iter().peekable();
        while let Some(segment) = segments.next().filter(|segment| segment.base() <= last_base) {
            let is_last = segment.base() == last_base;
            let end = if is_last { last_end } else { segment.visible() };
            let next_base = segments.peek().map(|next| next.base()).filter(|_| !is_last);
            let to = next_base.unwrap_or(end.offset);
            if to <= self.end {
                continue;
            }
            let walked = segment.reader().and_then(|reader| self.segment(&reader, segment.base(), end, next_base));
            if let Some(offset) = walked.map_err(|error| (Arc::clone(segment), error))? {
                self.skip(offset..to);
            }
            // In the view a segment ends where its damage begins.
            let to_next = segment.base()..next_base.unwrap_or(Offset::MAX);
            let unread = damaged.iter().filter(|damaged| to_next.contains(&damaged.from));
            for damaged in unread {
                self.skip(damaged.from..damaged.to);
            }
            self.end = to;
        }
        Ok(())
    }

    /// Where the oldest transaction begins that is still to be ended.
    fn first_open(&self, log: &Log) -> Option<Offset> {
        self.open.values().copied().filter(|first| log.is_written_here(*first)).min()
    }

    /// What is not committed among `offsets`; `None` if all is.
    fn within(&self, offsets: Range<Offset>) -> Option<Transactions> {
        let ended = self.ended.range(self.ended.partition_point(|span| span.last < offsets.start)..).copied();
        let ended = ended.take_while(|span| span.last.saturating_sub(self.longest) < offsets.end);
        let (last, outcome) = (Offset::MAX, Outcome::NotCommitted);
        let open = self.open.iter().map(|(&producer_id, &first)| Span { producer_id, first, last, outcome });
        let mut spans: Vec<_> = ended.chain(open).filter(|span| span.first < offsets.end).collect();
        spans.sort_unstable_by_key(|span| (span.producer_id, span.first));
        (!spans.is_empty() || !self.unseen.is_empty()).then(|| Transactions { spans, unseen: self.unseen.clone() })
    }

    /// Walks what is left of one segment. Returns the offset from which on nothing is known up to the next segment, if there is
    /// one.
    fn segment(
        &mut self,
        segment: &SegmentReader,
        base: Offset,
        end: End,
        next_base: Option<Offset>,
    ) -> io::Result<Option<Offset>> {
        let (mut file_pos, mut expected, mut headers) = (0, base.max(self.end), segment.headers(end));
        if base < expected {
            file_pos = match segment.find(expected, end) {
                Ok(found) => found.map_or(end.file_pos, |(file_pos, _)| file_pos),
                Err(ReadFailure::Damage(_)) => return Ok(Some(expected)),
                Err(ReadFailure::Io(error)) => return Err(error),
            };
        }
        loop {
            let batch = match headers.at(file_pos) {
                Ok(Some(batch)) => batch,
                Ok(None) => break,
                Err(ReadFailure::Damage(_)) => return Ok(Some(expected)),
                Err(ReadFailure::Io(error)) => return Err(error),
            };
            if !follows(batch, expected, self.gaps_below) {
                return Ok(Some(expected));
            }
            if batch.is_transactional() && batch.is_control() {
                let bytes = segment.batch_bytes(file_pos, batch)?;
                let marker = Batch::first(&bytes).ok().flatten();
                if marker.is_none_or(|marker| self.note_marker(&marker).is_err()) {
                    return Ok(Some(expected));
                }
            } else if batch.is_transactional() {
                self.note(batch);
            }
            file_pos += batch.size() as FilePos;
            expected = batch.next_offset();
            self.end = expected;
        }
        let ends_there = next_base.is_none_or(|base| expected == base || base <= self.gaps_below);
        Ok(Some(expected).filter(|_| !ends_there))
    }

    /// A producer has one transaction at a time, from its first batch to its marker.
    fn note(&mut self, batch: &BatchHeader) {
        if let Some(producer_id) = batch.producer_id() {
            self.open.entry(producer_id).or_insert(batch.base_offset());
        }
    }

    /// The end of a transaction.
    fn note_marker(&mut self, batch: &Batch<'_>) -> std::result::Result<(), Malformed> {
        let Some(producer_id) = batch.producer_id() else { return Ok(()) };
        let marker = read_marker(batch)?;
        if matches!(marker, Some(ControlType::Other(_))) {
            return Ok(());
        }
        // A marker without its record is left of a transaction that was compacted away.
        let first = self.open.remove(&producer_id);
        if let (Some(first), Some(ControlType::Abort)) = (first, marker) {
            let last = batch.last_offset();
            self.note_ended(Span { producer_id, first, last, outcome: Outcome::NotCommitted });
        }
        Ok(())
    }

    /// Goes on behind `unseen`: whatever goes on at its beginning may have ended in it.
    fn skip(&mut self, unseen: Range<Offset>) {
        for (producer_id, first) in std::mem::take(&mut self.open) {
            self.note_ended(Span { producer_id, first, last: unseen.start, outcome: Outcome::Unknown });
        }
        self.unseen.push(unseen);
    }

    fn note_ended(&mut self, span: Span) {
        self.longest = self.longest.max(span.last.saturating_sub(span.first));
        self.ended.push_back(span);
    }
}

/// The type of a control batch's one record; `None` if compaction has taken it. A marker decides about records far away
/// from it, so it is believed only with its checksum.
pub(in crate::log) fn read_marker(batch: &Batch<'_>) -> std::result::Result<Option<ControlType>, Malformed> {
    batch.verify_crc()?;
    if batch.compression()? != Compression::None {
        return Err(Malformed::BadControl); // it is never compressed
    }
    batch.check_records(batch.records_bytes())?;
    let record = RecordIter::new(*batch, batch.records_bytes()).next();
    record.map(|record| ControlType::from_key(record.key().unwrap_or_default())).transpose()
}

/// Where a log keeps its list.
#[derive(Debug, Default)]
pub(in crate::log) struct TransactionList {
    /// Whether the walk has begun. Set once; who does not see it yet looks at what it has fetched.
    is_made: AtomicBool,
    walk: Mutex<Walk>,
}

impl TransactionList {
    pub(in crate::log) fn is_made(&self) -> bool {
        self.is_made.load(Ordering::Relaxed)
    }

    /// Compaction has taken the aborted records below `end`. If there were any, the walk begins anew and finds what is left: a log
    /// whose start never moves would keep their transactions for ever.
    pub(in crate::log) fn forget_cleaned(&self, end: Offset) {
        let mut walk = self.walk.lock();
        if walk.ended.front().is_some_and(|span| span.last < end) {
            *walk = Walk::default();
        }
    }

    /// Returns the first offset of the oldest open transaction that was written here, according to a scan of the log.
    pub(in crate::log) fn first_open(&self, log: &Log) -> Result<Option<Offset>> {
        self.walked(log, |walk, _| walk.first_open(log))
    }

    /// Attaches the uncommitted transactions to `fetched`, and lowers its last stable offset to the oldest open transaction. Returns `None` if `view` is outdated, because the list does not cover deleted segments.
    #[inline]
    pub(in crate::log) fn annotate(&self, log: &Log, mut fetched: Fetched, view: &View) -> Result<Option<Fetched>> {
        self.walked(log, |walk, walked| {
            fetched.transactions = walk.within(fetched.offset()..fetched.next_offset()).map(Arc::new);
            if let Some(first) = walk.first_open(log) {
                fetched.last_stable = fetched.last_stable.min(first).max(fetched.log_start());
            }
            std::ptr::eq(view, walked).then_some(fetched)
        })
    }

    /// What becomes of a batch's records, as far as its transaction has a say in it.
    pub(in crate::log) fn fate(&self, log: &Log, batch: &Batch<'_>) -> Result<Fate> {
        if !batch.is_transactional() {
            return Ok(Fate::Counts);
        }
        let list = self.walked(log, |walk, _| walk.within(batch.base_offset()..batch.next_offset()))?;
        Ok(list.map_or(Fate::Counts, |list| list.fate(batch)))
    }

    /// Shows the walk to `look` when it has reached the high watermark, with the segments that it knows.
    fn walked<T>(&self, log: &Log, look: impl FnOnce(&Walk, &View) -> T) -> Result<T> {
        let mut walk = self.walk.lock();
        self.is_made.store(true, Ordering::Relaxed);
        let view = log.view.load_full();
        walk.catch_up(&view, log.gaps_below(), log.view.damaged())
            .map_err(|(segment, error)| log.unreadable(&segment, 0, Unreadable::Io(error)))?;
        Ok(look(&walk, &view))
    }
}
