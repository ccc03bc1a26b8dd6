//! Validation of fetched batches. It also decides which batches the reader skips, such as control batches and aborted
//! batches.

use std::ops::Range;

use super::crc_cache::{self, VerifiedChunk};
use crate::error::{Error, ErrorKind};
use crate::log::fetch::read::Fetched;
use crate::log::producer::aborted_txns::{TransactionOutcome, UncommittedTransactions};
use crate::record::{Batch, BatchHeader, Compression, Malformed};
use crate::segment::{
    DamagedBatches, SegmentEnd, bad_offsets_error, has_contradictory_last_offset, has_expected_base_offset,
};
use crate::sys::prefetch_lines;
use crate::types::{FilePos, Offset};

/// Validates the batches of a fetch in order.
#[derive(Debug)]
pub(in crate::log) struct BatchValidator<'a> {
    pub(in crate::log) fetched: &'a Fetched,
    check_crcs: bool,
    /// The offset at which the next batch must start. It is `None` for the first batch, whose offsets `Log::fetch` has
    /// already checked.
    expected: Option<Offset>,
    /// Batches on the fast path end at or below this offset: the high watermark, unless that is 2^31 or more ahead.
    fast_path_end: u64,
}

/// A position at a batch boundary within a fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::log) struct BatchCursor {
    /// Index of the current slice among the segment slices of the fetch.
    pub(in crate::log) slice: usize,
    /// Byte position within the slice.
    pub(in crate::log) position: usize,
    /// Whether some records of the batch at this position have already been returned. This happens if the batch is too
    /// large to decompress at once. Decoding then resumes within the batch, at the first offset not yet returned.
    pub(in crate::log) is_partly_read: bool,
}

impl BatchCursor {
    /// Returns whether no batch of `fetched` follows this position.
    pub(in crate::log) fn is_end_of(self, fetched: &Fetched) -> bool {
        let slices = fetched.segment_slices();
        slices.get(self.slice).is_none_or(|slice| slice.len() <= self.position) && slices.get(self.slice + 1).is_none()
    }
}

/// How the records of a valid batch are to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum BatchContent {
    /// The records are uncompressed and can be read in place.
    Plain,
    /// The records must be decompressed first.
    Compressed(Compression),
    /// The batch is skipped, because it is a control batch or not committed.
    Skipped,
}

/// The reason why decoding stops before a batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) enum DecodeFailure {
    Malformed(Malformed),
    /// It is not known whether the batch's transaction was committed.
    UnknownOutcome,
    /// Decompressing the batch would exceed `DECOMPRESSED_BYTES_MAX`, or the decompression buffer can no longer be
    /// extended.
    DecompressionLimit,
}

impl From<Malformed> for DecodeFailure {
    fn from(malformed: Malformed) -> Self {
        DecodeFailure::Malformed(malformed)
    }
}

/// Returns the error for the batch at `offset`, which cannot be decoded. A missing codec is not corruption.
pub(in crate::log) fn decode_error(offset: Offset, malformed: Malformed) -> Error {
    Error::new(match malformed {
        Malformed::UnsupportedCompression(codec) => ErrorKind::UnsupportedCompression { codec },
        _ => ErrorKind::CorruptRecord { offset, reason: malformed.to_string() },
    })
}

/// Returns whether the transaction of `batch` was committed. If `transactions` is `None`, every batch counts as
/// committed.
#[inline]
pub(in crate::log) fn transaction_outcome(
    transactions: Option<&UncommittedTransactions>,
    batch: &Batch<'_>,
) -> TransactionOutcome {
    match transactions {
        Some(transactions) if batch.is_transactional() && !batch.is_control() => transactions.outcome(batch),
        _ => TransactionOutcome::Committed,
    }
}

/// Prefetches the bytes after a batch into the CPU cache while the records of that batch are processed. It prefetches
/// only 128 bytes per record, because one large prefetch would delay the memory reads for the current batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct Prefetcher {
    /// How many bytes ahead of the current record to prefetch.
    distance: usize,
}

impl Prefetcher {
    /// Prefetches only the next record. This is for records that are already in the CPU cache, because they have just
    /// been decompressed or verified.
    pub(in crate::log) const NEXT_RECORD: Prefetcher = Prefetcher { distance: 0 };

    /// Creates a prefetcher for the records of `batch`, which are read in place and followed by `following`.
    #[inline(always)]
    pub(in crate::log) fn new(batch: &Batch<'_>, following: &[u8]) -> Self {
        /// Enough to hide the latency of main memory if the batches are small.
        const LEAD_BYTES: usize = 2048;
        Prefetcher { distance: (batch.size() + LEAD_BYTES).min(following.len()) }
    }

    /// Prefetches 128 bytes. `rest` holds the bytes of the batch after the current record.
    #[inline(always)]
    pub(in crate::log) fn on_record(self, rest: &[u8]) {
        prefetch_lines::<2>(rest.as_ptr().wrapping_add(self.distance));
    }
}

impl<'a> BatchValidator<'a> {
    #[inline]
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool) -> Self {
        let fast_path_end = fetched.high_watermark().min(fetched.offset().saturating_add(i32::MAX.into()));
        BatchValidator { fetched, check_crcs, expected: None, fast_path_end: fast_path_end.max(0).cast_unsigned() }
    }

    /// Returns the fetched batch at `cursor`, and the bytes that follow it in the same segment slice. Returns `None`
    /// after the last batch. If `cursor` is at the end of a slice, first moves it to the start of the next slice.
    #[inline(always)]
    pub(in crate::log) fn batch_and_rest_at(
        &self,
        cursor: &mut BatchCursor,
    ) -> Result<Option<(Batch<'a>, &'a [u8])>, Malformed> {
        while let Some(slice) = self.fetched.segment_slices().get(cursor.slice) {
            let bytes = slice.bytes().get(cursor.position..).unwrap_or_default();
            if bytes.is_empty() {
                *cursor = BatchCursor { slice: cursor.slice + 1, ..BatchCursor::default() };
                continue;
            }
            let batch = Batch::parse_first(bytes)?.ok_or(Malformed::SizeBeyondEnd)?;
            return Ok(Some((batch, bytes.get(batch.size()..).unwrap_or_default())));
        }
        Ok(None)
    }

    /// Tries to verify only the part of `batch` that contains the fetch offset, using the checksums in `crc_cache`.
    /// Returns that part, or `None` if the whole batch must be verified. `rest` holds the bytes after the batch.
    ///
    /// This applies only to a plain first batch, and only if the fetch looks like a point read: it starts in the middle
    /// of the batch, or ends with it.
    #[inline]
    pub(in crate::log) fn verify_chunk(&self, batch: &Batch<'a>, rest: &[u8]) -> Option<VerifiedChunk> {
        let offset = self.fetched.offset();
        let is_point_read = self.is_first_batch() && (batch.base_offset() < offset || rest.is_empty());
        if is_point_read && self.check_crcs && batch.attributes().is_plain() {
            crc_cache::verify_chunk(batch, offset)
        } else {
            None
        }
    }

    /// Returns the first batch and its [verified chunk](Self::verify_chunk) if that batch fills its segment
    /// slice, as in a point read, and passes the checks of the fast path.
    #[inline(always)]
    pub(in crate::log) fn validate_point_read(&self) -> Option<(Batch<'a>, VerifiedChunk)> {
        let bytes = self.fetched.segment_slices().get(0).filter(|_| self.is_first_batch() && self.check_crcs)?.bytes();
        let base = BatchHeader::from_prefix_unchecked(bytes)?.base_offset();
        let (batch, rest) = Batch::parse_expected(self.fast_path_bytes(bytes, base), base)?;
        if !rest.is_empty() || self.fetched.high_watermark() < batch.next_offset() || !batch.attributes().is_plain() {
            return None;
        }
        Some((batch, crc_cache::verify_chunk(&batch, self.fetched.offset())?))
    }

    /// Validates the offsets, checksum and transaction outcome of `batch`, but not its individual records.
    ///
    /// `rest` holds the bytes after the batch in the same segment slice, and `next_slice_index` is the index of the
    /// next slice. If `is_chunk_verified` is set, the batch checksum is not checked, because `crc_cache` has already
    /// verified the records that will be read.
    #[inline(always)]
    pub(in crate::log) fn validate_batch(
        &self,
        batch: &Batch<'_>,
        rest: &[u8],
        next_slice_index: usize,
        is_chunk_verified: bool,
    ) -> Result<BatchContent, DecodeFailure> {
        if self.has_implausible_last_offset(batch, rest, next_slice_index) {
            return Err(bad_offsets_error(batch).into());
        }
        let follows = self
            .expected
            .is_none_or(|expected| has_expected_base_offset(batch, expected, self.fetched.offset_gaps_allowed_below()));
        if !follows || batch.last_offset() < self.fetched.offset() {
            return Err(bad_offsets_error(batch).into());
        }
        // A wrong last offset would make the reader skip the start of the next batch.
        let is_suspect = has_contradictory_last_offset(batch, self.fetched.offset_gaps_allowed_below());
        if (self.check_crcs || is_suspect) && !is_chunk_verified {
            batch.verify_crc_prefetching(rest)?;
        }
        match transaction_outcome(self.fetched.transactions.as_deref(), batch) {
            TransactionOutcome::Committed => {}
            TransactionOutcome::NotCommitted => return Ok(BatchContent::Skipped),
            TransactionOutcome::Unknown => return Err(DecodeFailure::UnknownOutcome),
        }
        match batch.compression()? {
            _ if batch.is_control() => Ok(BatchContent::Skipped),
            Compression::None => Ok(BatchContent::Plain),
            compression => Ok(BatchContent::Compressed(compression)),
        }
    }

    /// Returns `rest`, the bytes that follow offset `expected`, if their batches may take the fast path. That is not the
    /// case where compaction may have left offset gaps, and the result is then empty.
    #[inline]
    pub(in crate::log) fn fast_path_bytes(&self, rest: &'a [u8], expected: Offset) -> &'a [u8] {
        if self.fetched.offset_gaps_allowed_below() <= expected { rest } else { &[] }
    }

    /// Returns the first batch of some [`fast_path_bytes`](BatchValidator::fast_path_bytes), the bytes after it and the
    /// offset after it, if it starts at `expected`, is valid, and all its records can be read in place. Otherwise the
    /// caller uses [`validate_batch`](BatchValidator::validate_batch).
    #[inline(always)]
    pub(in crate::log) fn validate_fast(
        &self,
        bytes: &'a [u8],
        expected: Offset,
    ) -> Option<(Batch<'a>, &'a [u8], Offset)> {
        let (batch, rest, next_offset) = Batch::parse_expected_before(bytes, expected, self.fast_path_end)?;
        let is_valid = batch.attributes().is_plain()
            && if self.check_crcs {
                batch.verify_crc_prefetching(rest).is_ok()
            } else {
                !has_contradictory_last_offset(&batch, 0)
            };
        is_valid.then_some((batch, rest, next_offset))
    }

    /// Returns whether the header of `batch` claims an impossible last offset. That is the case if the batch ends after
    /// the high watermark. In a compacted part of the log, it is also the case if the batch overlaps the next one.
    ///
    /// The batch checksum does not cover the base offset. Without this test, a corrupt base offset would look like an
    /// offset gap left by compaction, and the reader would skip records. Outside the compacted part, such corruption is
    /// detected because each batch must start where the previous one ends.
    #[inline]
    fn has_implausible_last_offset(&self, batch: &Batch<'_>, rest: &[u8], next_slice_index: usize) -> bool {
        let end = batch.next_offset();
        if self.fetched.high_watermark() < end {
            return true;
        }
        // Prefer the offset at which the batch was expected to start, because the base offset in its header may be
        // corrupt.
        let begin = self.expected.unwrap_or(self.fetched.offset()).min(batch.base_offset());
        let may_leave_gap = begin < self.fetched.offset_gaps_allowed_below();
        may_leave_gap && self.next_base_offset(rest, next_slice_index).is_some_and(|begin| begin < end)
    }

    #[cold]
    fn next_base_offset(&self, rest: &[u8], next_slice_index: usize) -> Option<Offset> {
        let begin = |bytes| Batch::parse_first(bytes).ok().flatten().map(|batch: Batch<'_>| batch.base_offset());
        if !rest.is_empty() {
            return begin(rest);
        }
        match self.fetched.segment_slices().get(next_slice_index) {
            Some(slice) => begin(slice.bytes()),
            None => self.fetched.following_batch_base_offset(),
        }
    }

    /// Advances past the current batch. The next one must start at `next_offset`.
    #[inline]
    pub(in crate::log) fn advance_to(&mut self, next_offset: Offset) {
        self.expected = Some(next_offset);
    }

    /// Returns whether the current batch is the first one.
    pub(in crate::log) fn is_first_batch(&self) -> bool {
        self.expected.is_none()
    }

    /// Builds the error for the batch at `cursor`.
    #[cold]
    pub(in crate::log) fn error(&self, cursor: BatchCursor, failure: DecodeFailure) -> Error {
        let offset = self.expected.unwrap_or(0).max(self.fetched.offset());
        let corrupt = |reason: &str| Error::new(ErrorKind::CorruptRecord { offset, reason: reason.to_owned() });
        let error = match failure {
            DecodeFailure::Malformed(malformed) => decode_error(offset, malformed),
            DecodeFailure::UnknownOutcome => corrupt(
                "the outcome of this batch's transaction is unknown, because its commit or abort marker may lie \
                 in a damaged part of the log; use read_uncommitted to read the records",
            ),
            // Never happens for the first batch.
            DecodeFailure::DecompressionLimit => {
                corrupt("the decompressed records of the batch do not fit into memory")
            }
        };
        let error = error.in_partition(self.fetched.partition());
        match self.fetched.segment_slices().get(cursor.slice) {
            Some(slice) => {
                let next = self.offset_after_batch(slice.bytes().get(cursor.position..).unwrap_or_default());
                let file_pos = u64::from(slice.range.start) + cursor.position as u64;
                error.at_file(&slice.segment.path()).at_file_pos(file_pos).readable_from(next.unwrap_or(offset))
            }
            None => error,
        }
    }

    /// Returns the offset after the unreadable batch at the start of `bytes`, which reach to the end of its slice. In doubt the
    /// result is too low, which only repeats the error.
    fn offset_after_batch(&self, bytes: &[u8]) -> Option<Offset> {
        let header = BatchHeader::from_prefix_unchecked(bytes)?;
        let start = SegmentEnd::start_of(self.expected.unwrap_or(header.base_offset()));
        let read =
            |range: Range<FilePos>| Ok(bytes.get(range.start as usize..range.end as usize).unwrap_or_default().into());
        let offset_gaps_allowed_below = self.fetched.offset_gaps_allowed_below();
        let len = bytes.len() as FilePos;
        let batches = DamagedBatches { read: &read, len, known_end: None, offset_gaps_allowed_below };
        if let Ok(Some((_, next))) = batches.find_intact(start, &|file_pos, _| 0 < file_pos) {
            return Some(next.base_offset());
        }
        let (span, count) = (Offset::from(header.last_offset_delta()) + 1, Offset::from(header.record_count()));
        let following = self.fetched.following_batch_base_offset().filter(|_| header.size() == bytes.len());
        let agrees = |next: &Offset| [span, count].contains(&next.saturating_sub(start.offset));
        Some(following.filter(agrees).unwrap_or(start.offset.saturating_add(span.min(count))))
    }
}
