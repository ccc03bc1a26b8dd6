//! The validated records of a fetch, and the iterator over them.

use bytes::Bytes;

use super::batch_check::{BatchCursor, transaction_outcome};
use super::buffer_pool::DecompressedBuffer;
use crate::log::fetch::read::Fetched;
use crate::log::fetch::slice::{InlineList, SegmentSlice};
use crate::log::producer::aborted_txns::{TransactionOutcome, UncommittedTransactions};
use crate::record::{Batch, Compression, Malformed, Record, RecordIter};
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};

/// Records of one partition, in offset order. Keys and values are slices of the memory-mapped log. Only the records of
/// compressed batches have been copied, by decompression.
///
/// It shares ownership of its data, so it can be sent to other threads, and stays valid after the records are deleted
/// or the broker is closed. Control records and the offset gaps left by compaction are skipped. At `read_committed`, so
/// are uncommitted records.
#[derive(Clone, Debug)]
pub struct Records {
    partition: TopicPartition,
    /// The fetched batches. The `count` records from `start` on have been validated.
    slices: InlineList<SegmentSlice>,
    /// The decompressed records of all returned compressed batches, concatenated.
    decompressed: Option<Arc<DecompressedBuffer>>,
    /// The uncommitted transactions, whose batches are skipped.
    transactions: Option<Arc<UncommittedTransactions>>,
    /// Position of the first record.
    start: RecordCursor,
    count: usize,
    next_offset: Offset,
}

/// The position of a record within [`Records`].
#[derive(Clone, Copy, Debug, Default)]
struct RecordCursor {
    slice_index: usize,
    /// Byte position of the batch within its slice.
    batch_byte_position: usize,
    /// Byte position of the batch's records within the decompression buffer.
    decompressed_byte_position: usize,
    /// Two values: the byte position of the record within the uncompressed records of its batch, and the number of
    /// records left in the batch, including this record. `None` if the cursor is at the start of a batch.
    record_position_and_remaining: Option<(usize, usize)>,
}

impl Records {
    /// Creates an empty set of records.
    pub(crate) fn empty(partition: TopicPartition, next_offset: Offset) -> Self {
        let (slices, start) = (InlineList::new(), RecordCursor::default());
        Records { partition, slices, decompressed: None, transactions: None, start, count: 0, next_offset }
    }

    /// Wraps the `count` records in `batches`, which are uncompressed and have been validated.
    pub(super) fn from_batches(
        partition: TopicPartition,
        batches: Vec<u8>,
        count: usize,
        next_offset: Offset,
    ) -> Result<Self, Malformed> {
        let slice = SegmentSlice::in_memory(batches).ok_or(Malformed::TooLarge { limit: u32::MAX as usize })?;
        Ok(Records { slices: InlineList::of(slice), count, ..Records::empty(partition, next_offset) })
    }

    /// Sets the start of this empty record set to the batch of `fetched` at `cursor`. Does not add any record yet.
    pub(in crate::log) fn start_at(&mut self, fetched: &Fetched, cursor: BatchCursor) {
        self.slices = fetched.segment_slices().iter().skip(cursor.slice).cloned().collect();
        (self.decompressed, self.transactions) = (None, fetched.transactions.clone());
        self.start = RecordCursor { batch_byte_position: cursor.position, ..RecordCursor::default() };
    }

    /// Includes the next fetched batch in these records. `count` is the number of records that it adds, and
    /// `next_offset` is the offset after it.
    pub(in crate::log) fn extend(&mut self, count: usize, next_offset: Offset) {
        self.count += count;
        self.next_offset = next_offset;
    }

    /// Records that the first batch was too large to decompress at once, and that only `count` of its records are in
    /// the decompression buffer.
    pub(in crate::log) fn mark_first_batch_partly_decompressed(&mut self, count: usize) {
        self.start.record_position_and_remaining = Some((0, count));
    }

    /// Copies the batches of removed segments to the heap.
    pub(in crate::log) fn unpin_removed_segments(&mut self) {
        self.slices = self.slices.iter().map(SegmentSlice::to_unpinned).collect();
    }

    /// Attaches the buffer that holds the decompressed records.
    pub(in crate::log) fn set_decompressed(&mut self, decompressed: Arc<DecompressedBuffer>) {
        self.decompressed = Some(decompressed);
    }

    /// Returns whether a decompression buffer is attached.
    pub(in crate::log) fn has_decompressed(&self) -> bool {
        self.decompressed.is_some()
    }

    /// Returns the size in bytes of the attached decompression buffer, or 0 if there is none.
    #[cfg(feature = "server")]
    pub(in crate::log) fn decompression_buffer_bytes(&self) -> usize {
        self.decompressed.as_ref().map_or(0, |buffer| buffer.capacity())
    }

    /// Drops the first `count` records.
    pub(in crate::log) fn skip(&mut self, count: usize) {
        if 0 < count {
            let mut iter = self.iter();
            iter.skip_records(count);
            (self.start, self.count) = (iter.cursor(), iter.len());
        }
    }

    /// Returns the partition that the records belong to.
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no records. [`next_offset`](Records::next_offset) may still have advanced.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the offset at which to continue: after the last record, and after any skipped offsets that follow it.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Returns an iterator over the records. It does not allocate and cannot fail, because decoding has validated
    /// everything.
    #[inline]
    pub fn iter(&self) -> RecordsIter<'_> {
        RecordsIter {
            records: RecordIter::empty(),
            records_in_later_batches: self.count,
            source: self,
            position: self.start,
            current_batch: None,
        }
    }

    /// Returns `part` as [`Bytes`] that stay valid independently of these records, without copying. `part` must be all
    /// or part of a key, value or header of these records; otherwise the result is `None`. Costs one allocation,
    /// whereas [`iter`](Records::iter) costs none.
    ///
    /// Bytes from a compressed batch keep the whole decompression buffer alive, which is at most a few MiB unless a
    /// single batch is larger. Other bytes keep their segment alive.
    pub fn share(&self, part: &[u8]) -> Option<Bytes> {
        let within = |whole: &[u8]| {
            let at = (part.as_ptr() as usize).checked_sub(whole.as_ptr() as usize)?;
            let end = at.checked_add(part.len()).filter(|end| *end <= whole.len())?;
            Some(at..end)
        };
        if let Some(decompressed) = &self.decompressed
            && let Some(range) = within(decompressed.bytes())
        {
            return Some(decompressed.to_shared_bytes().slice(range));
        }
        self.slices.iter().find_map(|slice| Some(slice.to_shared_bytes().slice(within(slice.bytes())?)))
    }

    /// Removes and returns the first `count` records. If records remain in `self`, the `next_offset` of the result is
    /// directly after its last record, even if control batches or offset gaps follow that record.
    pub(crate) fn split_to(&mut self, count: usize) -> Records {
        if count >= self.count {
            let rest = Records::empty(self.partition.clone(), self.next_offset);
            return std::mem::replace(self, rest);
        }
        let mut iter = self.iter();
        let last = iter.skip_records(count);
        let (next_offset, cursor) = (last.map_or(self.next_offset, |offset| offset + 1), iter.cursor());
        let first = Records {
            partition: self.partition.clone(),
            slices: self.slices.clone_prefix(cursor.slice_index + 1),
            decompressed: self.decompressed.clone(),
            transactions: self.transactions.clone(),
            start: self.start,
            count,
            next_offset,
        };
        self.start = RecordCursor { slice_index: 0, ..cursor };
        if 0 < cursor.slice_index {
            self.slices = self.slices.iter().skip(cursor.slice_index).cloned().collect();
        }
        self.count -= count;
        first
    }

    /// Returns the same records with a different `next_offset`.
    pub(crate) fn with_next_offset(self, next_offset: Offset) -> Records {
        Records { next_offset, ..self }
    }

    /// Returns whether the records of a decoded `batch` are returned rather than skipped.
    fn yields_records_of(&self, batch: &Batch<'_>) -> bool {
        !batch.is_control() && transaction_outcome(self.transactions.as_deref(), batch) == TransactionOutcome::Committed
    }
}

impl<'a> IntoIterator for &'a Records {
    type Item = Record<'a>;
    type IntoIter = RecordsIter<'a>;

    #[inline]
    fn into_iter(self) -> RecordsIter<'a> {
        self.iter()
    }
}

/// An iterator over [`Records`].
#[derive(Clone, Debug)]
pub struct RecordsIter<'a> {
    /// The remaining records of the current batch.
    records: RecordIter<'a>,
    /// Number of records in later batches.
    records_in_later_batches: usize,
    source: &'a Records,
    /// Position of the current batch, or of the next one if there is none.
    position: RecordCursor,
    /// The current batch, if any.
    current_batch: Option<CurrentBatchInfo>,
}

/// The properties of the current batch that are needed to advance past it.
#[derive(Clone, Copy, Debug)]
struct CurrentBatchInfo {
    size: usize,
    compressed: bool,
}

impl RecordsIter<'_> {
    /// Advances to the next batch whose records are returned, skipping control batches and uncommitted batches. Returns
    /// `None` after the last record.
    ///
    /// Takes and returns the iterator by value, so that the compiler can keep the caller's iterator in registers.
    #[inline(never)]
    fn advance_to_next_batch(mut self) -> Option<Self> {
        if let Some(current_batch) = self.current_batch.take() {
            self.position.batch_byte_position += current_batch.size;
            self.position.decompressed_byte_position +=
                if current_batch.compressed { self.records.position() } else { 0 };
            self.records = RecordIter::empty();
        }
        while 0 < self.records_in_later_batches {
            let bytes = self.source.slices.get(self.position.slice_index)?.bytes();
            let Some(batch) =
                bytes.get(self.position.batch_byte_position..).and_then(|rest| Batch::parse_first(rest).ok().flatten())
            else {
                self.position = RecordCursor {
                    slice_index: self.position.slice_index + 1,
                    batch_byte_position: 0,
                    ..self.position
                };
                continue;
            };
            if !self.source.yields_records_of(&batch) {
                self.position.batch_byte_position += batch.size();
                continue;
            }
            let compressed = batch.compression() != Ok(Compression::None);
            let record_bytes = match &self.source.decompressed {
                Some(decompressed) if compressed => {
                    decompressed.bytes().get(self.position.decompressed_byte_position..).unwrap_or_default()
                }
                _ => batch.records_bytes(),
            };
            let whole = (0, usize::try_from(batch.record_count()).unwrap_or(0));
            let (position, left) = self.position.record_position_and_remaining.take().unwrap_or(whole);
            let left = left.min(self.records_in_later_batches);
            self.records_in_later_batches -= left;
            self.records = RecordIter::resume(batch, record_bytes, position, left);
            self.current_batch = Some(CurrentBatchInfo { size: batch.size(), compressed });
            return Some(self);
        }
        None
    }

    /// Skips `count` records, and returns the offset of the last of them. Uncompressed batches that are skipped
    /// entirely are not parsed.
    fn skip_records(&mut self, mut count: usize) -> Option<Offset> {
        while self.records.remaining() < count {
            count -= self.records.remaining();
            if self.current_batch.is_some_and(|current_batch| current_batch.compressed) {
                self.records.nth(self.records.remaining()); // finds where the next batch's bytes start
            }
            *self = self.clone().advance_to_next_batch()?;
        }
        self.records.nth(count.checked_sub(1)?).map(|record| record.offset())
    }

    fn cursor(&self) -> RecordCursor {
        let record = self.current_batch.map(|_| (self.records.position(), self.records.remaining()));
        RecordCursor {
            record_position_and_remaining: record.or(self.position.record_position_and_remaining),
            ..self.position
        }
    }
}

impl<'a> Iterator for RecordsIter<'a> {
    type Item = Record<'a>;

    #[inline(always)] // like the iterator of a single batch
    fn next(&mut self) -> Option<Record<'a>> {
        loop {
            if let Some(record) = self.records.next() {
                return Some(record);
            }
            *self = self.clone().advance_to_next_batch()?;
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.records.remaining() + self.records_in_later_batches;
        (left, Some(left))
    }
}

impl ExactSizeIterator for RecordsIter<'_> {}
