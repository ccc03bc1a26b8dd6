//! Iteration over the records of a fetch, one batch at a time.

use std::cell::Cell;

use super::batch_check::{BatchContent, BatchCursor, BatchValidator, DecodeFailure, Prefetcher};
use super::buffer_pool::{release_decompressor, take_decompressor};
use super::crc_cache::VerifiedChunk;
use crate::error::{Error, Result};
use crate::log::fetch::read::Fetched;
use crate::log::fetch::slice::SegmentSlice;
use crate::record::{Batch, DECOMPRESS_CHUNK_LEN, Decompressor, Malformed, Record, RecordIter, RecordStream};
use crate::types::Offset;

/// The batches of a fetch, each validated when it is [requested](RecordBatches::next_batch). This is the fastest way to
/// read records, because each batch is processed while it is in the CPU cache and the next one is being prefetched.
///
/// It returns the same records as [`Fetched::decode`], with these differences:
///
/// - The records are borrowed until the next batch is requested. Compressed records are in a buffer that the next batch
///   reuses.
/// - A batch with a wrong checksum returns an error before any of its records. A batch with a valid checksum but
///   malformed records, which only a faulty writer produces, ends before the first malformed record, and the next call
///   returns the error.
/// - If single records of a large batch are fetched repeatedly, only the chunk around each record is verified at first.
///   The whole batch is verified when iteration leaves that chunk, and the batch ends there if it is corrupt.
///
/// ```
/// # use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = Broker::open(dir.path())?;
/// # broker.create_topic("orders", 1, TopicConfig::new())?;
/// # broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
/// let orders = broker.partition(&TopicPartition::new("orders", 0))?;
/// let fetched = orders.fetch(0, &FetchOptions::new())?;
/// let (mut batches, mut bytes) = (fetched.batches(true), 0);
/// while let Some(records) = batches.next_batch()? {
///     bytes += records.map(|record| record.value().map_or(0, <[u8]>::len)).sum::<usize>();
/// }
/// assert_eq!((bytes, batches.next_offset()), (9, 1));
/// # Ok(())
/// # }
/// ```
pub struct RecordBatches<'a> {
    validator: BatchValidator<'a>,
    /// Position of the current batch, or of the next one if there is no current batch.
    cursor: BatchCursor,
    /// The decompressor, which is taken from a shared pool when the first compressed batch is reached.
    decompressor: Option<Decompressor>,
    /// The remainder of a batch that is too large to decompress at once.
    stream: Option<RecordStream<'a>>,
    next_offset: Offset,
    /// The size in bytes of the current batch, and the offset after it. The size is 0 if there is no current batch. For
    /// a batch that is decompressed in chunks, it is also 0 until the last chunk.
    current_size_and_next_offset: (usize, Offset),
    /// The bytes that follow the current batch in the same segment slice. Before the first batch, this is the whole
    /// first slice of the fetch.
    bytes_after_batch: &'a [u8],
    /// The range of records in the current batch that a cached checksum has verified. Set only if the checksum of the
    /// whole batch has not been verified.
    verified_chunk: Option<VerifiedChunk>,
    /// The defect that iteration has found in the records of the current batch, if any.
    malformed: Cell<Option<Malformed>>,
}

/// An iterator over the records of one batch.
#[derive(Clone, Debug)]
pub struct BatchRecords<'a> {
    records: RecordIter<'a>,
    /// Offset of the record returned last, or an offset before the first record.
    previous_offset: Offset,
    /// The last offset of the batch.
    last_offset: Offset,
    batch: Batch<'a>,
    /// Number of records at the end of the batch that no checksum has verified yet. It is nonzero if only an earlier
    /// part of the batch was verified, using the partial checksums in `crc_cache`.
    unverified_record_count: usize,
    prefetcher: Prefetcher<'a>,
    malformed: &'a Cell<Option<Malformed>>,
}

/// The current batch, and the position of the first record to return from it.
struct CurrentBatch<'a> {
    batch: Batch<'a>,
    is_compressed: bool,
    /// Byte position of the first record to return, within the decompressed records.
    record_byte_position: usize,
    remaining_records: usize,
    /// Number of records at the end of the batch that no checksum has verified yet. It is nonzero if only an earlier
    /// part of the batch was verified, using the partial checksums in `crc_cache`.
    unverified_record_count: usize,
    /// Offset of the preceding record, or the batch's base offset minus one.
    previous_offset: Offset,
}

impl<'a> CurrentBatch<'a> {
    #[inline(always)]
    fn new(batch: Batch<'a>, is_compressed: bool, count: i32) -> Self {
        let left = usize::try_from(count).unwrap_or(0);
        CurrentBatch {
            batch,
            is_compressed,
            record_byte_position: 0,
            remaining_records: left,
            unverified_record_count: 0,
            previous_offset: batch.base_offset() - 1,
        }
    }
}

impl<'a> RecordBatches<'a> {
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool) -> Self {
        let next_offset = if fetched.is_empty() { fetched.next_offset() } else { fetched.offset() };
        let check = BatchValidator::new(fetched, check_crcs);
        RecordBatches {
            validator: check,
            cursor: BatchCursor::default(),
            decompressor: None,
            stream: None,
            next_offset,
            current_size_and_next_offset: (0, next_offset),
            bytes_after_batch: fetched.segment_slices().get(0).map_or(&[], SegmentSlice::bytes),
            verified_chunk: None,
            malformed: Cell::new(None),
        }
    }

    /// Returns the records of the next data batch, or `None` after the last one. The iterator can be empty if
    /// compaction has removed the requested records. A batch whose records exceed 64 MiB is returned in several chunks.
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) with file and position, or
    /// [`UnsupportedCompression`](crate::ErrorKind::UnsupportedCompression), if the batch cannot be read. Calling it
    /// again returns the same error.
    #[inline(always)] // so that the returned iterator can stay in registers
    pub fn next_batch(&mut self) -> Result<Option<BatchRecords<'_>>> {
        let batch_state = match self.advance_fast() {
            Some(batch) => Some(CurrentBatch::new(batch, false, batch.record_count())),
            None => self.advance_slow()?,
        };
        Ok(batch_state.map(|batch_state| self.records_of(&batch_state)))
    }

    /// Advances to the next batch in the common case that it is valid, uncompressed and directly follows the current
    /// one. Otherwise changes nothing and returns `None`, and [`validate_next_batch`](Self::validate_next_batch) must
    /// handle the batch.
    #[inline(always)]
    fn advance_fast(&mut self) -> Option<Batch<'a>> {
        let (size, next_offset) = self.current_size_and_next_offset;
        let batch = Batch::parse_first(self.bytes_after_batch).ok()??;
        if self.stream.is_some() || self.malformed.get().is_some() || !self.validator.is_fast_path(&batch, next_offset)
        {
            return None;
        }
        self.validator.advance_to(next_offset);
        self.cursor.position += size;
        self.next_offset = next_offset;
        self.current_size_and_next_offset = (batch.size(), batch.next_offset());
        self.bytes_after_batch = self.bytes_after_batch.get(batch.size()..).unwrap_or_default();
        Some(batch)
    }

    /// Advances to the next batch whose records are returned, skipping control batches and uncommitted batches. If the
    /// current batch is too large to decompress at once, advances to its next chunk of records instead.
    #[inline(never)]
    fn advance_slow(&mut self) -> Result<Option<CurrentBatch<'a>>> {
        let (batch, is_compressed) = loop {
            self.finish_batch()?;
            match self.validate_next_batch()? {
                None => return Ok(None),
                Some((_, BatchContent::Skipped)) => {}
                Some((batch, content)) => break (batch, content != BatchContent::Plain),
            }
        };
        let count = self.decompress_next_chunk(&batch)?.unwrap_or(batch.record_count());
        let mut batch_state = CurrentBatch::new(batch, is_compressed, count);
        if self.validator.is_first_batch() {
            match self.verified_chunk {
                Some(VerifiedChunk { position, offset, count, records_after: following }) => {
                    (
                        batch_state.record_byte_position,
                        batch_state.remaining_records,
                        batch_state.unverified_record_count,
                        batch_state.previous_offset,
                    ) = (position, count, following, offset - 1);
                }
                None => self.validator.add_to_crc_cache(&batch),
            }
            let mut records = self.records_of(&batch_state);
            records.skip_below(self.validator.fetched.offset());
            let (position, left, previous) =
                (records.records.position(), records.records.remaining(), records.previous_offset);
            (batch_state.record_byte_position, batch_state.remaining_records, batch_state.previous_offset) =
                (position, left, previous);
        }
        Ok(Some(batch_state))
    }

    #[inline(always)]
    fn records_of(&self, batch_state: &CurrentBatch<'a>) -> BatchRecords<'_> {
        let batch = batch_state.batch;
        let (record_bytes, following) = match &self.decompressor {
            Some(decompressor) if batch_state.is_compressed => (decompressor.out.as_slice(), &[][..]),
            _ => (batch.records_bytes(), self.bytes_after_batch),
        };
        BatchRecords {
            records: RecordIter::resume(
                batch,
                record_bytes,
                batch_state.record_byte_position,
                batch_state.remaining_records,
            ),
            previous_offset: batch_state.previous_offset,
            last_offset: batch.last_offset(),
            batch,
            unverified_record_count: batch_state.unverified_record_count,
            prefetcher: Prefetcher::new(following),
            malformed: &self.malformed,
        }
    }

    /// Moves past the current batch, or returns the defect that was found in its records.
    fn finish_batch(&mut self) -> Result<()> {
        if let Some(malformed) = self.malformed.get() {
            return Err(self.error(malformed.into()));
        }
        let (size, next_offset) = self.current_size_and_next_offset;
        if 0 < size {
            self.validator.advance_to(next_offset);
        }
        self.cursor.position += size;
        self.next_offset = next_offset;
        self.current_size_and_next_offset.0 = 0;
        Ok(())
    }

    /// Validates the next batch and decompresses it if necessary. Its records are validated later, during iteration.
    fn validate_next_batch(&mut self) -> Result<Option<(Batch<'a>, BatchContent)>> {
        let found =
            self.validator.batch_and_rest_at(&mut self.cursor).map_err(|malformed| self.error(malformed.into()))?;
        let Some((batch, following)) = found else { return Ok(None) };
        self.verified_chunk = self.validator.verify_chunk_from_crc_cache(&batch);
        let checked =
            self.validator.validate_batch(&batch, following, self.cursor.slice + 1, self.verified_chunk.is_some());
        let content = checked.map_err(|failure| self.error(failure))?;
        if let BatchContent::Compressed(compression) = content {
            let decompressor = self.decompressor.get_or_insert_with(take_decompressor);
            decompressor.out.clear();
            if self.stream.is_none() {
                let decompressed =
                    match decompressor.decompress(compression, batch.records_bytes(), DECOMPRESS_CHUNK_LEN) {
                        Err(Malformed::TooLarge { .. }) => {
                            RecordStream::new(batch).map(|stream| self.stream = Some(stream))
                        }
                        decompressed => decompressed,
                    };
                decompressed.map_err(|malformed| self.error(malformed.into()))?;
            }
        }
        (self.current_size_and_next_offset, self.bytes_after_batch) = ((batch.size(), batch.next_offset()), following);
        Ok(Some((batch, content)))
    }

    /// If `batch` is too large to decompress at once, decompresses its next chunk and returns the number of records in
    /// that chunk. Returns `None` for any other batch.
    fn decompress_next_chunk(&mut self, batch: &Batch<'a>) -> Result<Option<i32>> {
        let (Some(stream), Some(decompressor)) = (&mut self.stream, &mut self.decompressor) else { return Ok(None) };
        let count = stream.next_chunk(&mut decompressor.out);
        let (is_last, next_offset) = (stream.is_at_end(), stream.next_offset());
        if is_last || count.is_err() {
            self.stream = None;
        }
        let count = count.map_err(|malformed| {
            self.malformed.set(Some(malformed)); // so that later calls fail too
            self.error(malformed.into())
        })?;
        self.current_size_and_next_offset = (if is_last { batch.size() } else { 0 }, next_offset);
        Ok(Some(count as i32)) // at most the batch's record count
    }

    /// Returns the offset at which to continue: after all batches that precede the current one, including skipped
    /// batches. Once [`next_batch`](RecordBatches::next_batch) has returned `None`, it is the offset after the last
    /// batch.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    #[cold]
    fn error(&self, failure: DecodeFailure) -> Error {
        self.validator.error(self.cursor, failure)
    }
}

impl Drop for RecordBatches<'_> {
    fn drop(&mut self) {
        if let Some(decompressor) = self.decompressor.take() {
            release_decompressor(decompressor);
        }
    }
}

impl std::fmt::Debug for RecordBatches<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordBatches").field("next_offset", &self.next_offset).finish_non_exhaustive()
    }
}

impl BatchRecords<'_> {
    /// Skips the records below `offset`, which are present because batches are fetched whole.
    fn skip_below(&mut self, offset: Offset) {
        let (mut records, mut previous) = (self.records.clone(), self.previous_offset);
        while previous + 1 < offset {
            let mut following = records.clone();
            match following.next() {
                Some(record)
                    if previous < record.offset() && record.offset() < offset && record.has_valid_headers() =>
                {
                    (records, previous) = (following, record.offset());
                }
                _ => break, // iteration returns this record or reports its defect
            }
        }
        (self.records, self.previous_offset) = (records, previous);
    }
}

/// Verifies the checksum of the whole batch, and returns an iterator over the `remaining_records` records from byte
/// `position` on. Called when iteration leaves the part of the batch that `crc_cache` had verified. If the checksum is
/// wrong, stores the error in `malformed` and returns no records.
#[cold]
#[inline(never)]
fn records_after_verified_chunk<'a>(
    batch: Batch<'a>,
    position: usize,
    remaining_records: usize,
    malformed: &Cell<Option<Malformed>>,
) -> RecordIter<'a> {
    match batch.verify_crc() {
        Ok(()) => RecordIter::resume(batch, batch.records_bytes(), position, remaining_records),
        Err(damage) => {
            malformed.set(Some(damage));
            RecordIter::empty()
        }
    }
}

/// Determines what is wrong with the records of `batch`, and stores the error in `malformed`. Called when iteration
/// finds an invalid record, or when the records do not end where the batch ends.
#[cold]
#[inline(never)]
fn diagnose_malformed_batch(batch: Batch<'_>, record_bytes: &[u8], malformed: &Cell<Option<Malformed>>) {
    let checked = batch.check_records(record_bytes);
    malformed.set(checked.err().or(Some(Malformed::BadRecord { index: 0 })));
}

impl<'a> Iterator for BatchRecords<'a> {
    type Item = Record<'a>;

    // This method avoids passing a reference to `self` to other functions, so that the compiler can keep the iterator's
    // fields in registers.
    #[inline(always)]
    fn next(&mut self) -> Option<Record<'a>> {
        loop {
            match self.records.next() {
                Some(record)
                    if self.previous_offset < record.offset()
                        && record.offset() <= self.last_offset
                        && record.has_valid_headers() =>
                {
                    self.previous_offset = record.offset();
                    self.prefetcher.prefetch_next();
                    return Some(record);
                }
                None if self.records.is_at_end() => return None,
                None if 0 < self.unverified_record_count && self.records.remaining() == 0 => {
                    let left = std::mem::take(&mut self.unverified_record_count);
                    self.records =
                        records_after_verified_chunk(self.batch, self.records.position(), left, self.malformed);
                }
                _ => {
                    diagnose_malformed_batch(self.batch, self.records.record_bytes(), self.malformed);
                    self.records = RecordIter::empty();
                    return None;
                }
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.records.remaining() + self.unverified_record_count))
    }
}

impl Fetched {
    /// Returns the records from [`offset`](Fetched::offset) on, batch by batch. With `check_crcs`, the checksum of each
    /// batch is verified (Kafka's `check.crcs`). Its framing is always validated.
    pub fn batches(&self, check_crcs: bool) -> RecordBatches<'_> {
        RecordBatches::new(self, check_crcs)
    }
}

#[cfg(test)]
#[path = "record_batches_tests.rs"]
mod record_batches_tests;
