//! Iteration over the records of a fetch, one batch at a time.

use std::cell::Cell;

use super::batch_check::{BatchContent, BatchCursor, BatchValidator, DecodeFailure, Prefetcher};
use super::buffer_pool::PooledDecompressor;
use super::crc_cache::{CACHED_BATCH_BYTES_MIN, RecordRun, VerifiedChunk};
use crate::error::{Error, Result};
use crate::log::fetch::read::Fetched;
use crate::log::fetch::slice::SegmentSlice;
use crate::record::{Batch, Compression, DECOMPRESS_CHUNK_LEN, Malformed, Record, RecordIter, RecordStream};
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
/// - Once a fetch has started in the middle of a large batch, later fetches of that batch may verify only the chunk
///   around their first record. The whole batch is verified when iteration leaves that chunk, and the batch ends there
///   if it is corrupt.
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
    decompressor: Option<PooledDecompressor>,
    /// The remainder of a batch that is too large to decompress at once. It is boxed, so that a point read has little to
    /// drop.
    stream: Option<Box<RecordStream<'a>>>,
    next_offset: Offset,
    /// The size in bytes of the current batch, and the offset after it. The size is 0 if there is no current batch. For
    /// a batch that is decompressed in chunks, it is also 0 until the last chunk.
    current_size_and_next_offset: (usize, Offset),
    /// The bytes that follow the current batch in the same segment slice, or none if the next batch must take the slow
    /// path.
    fast_path_bytes: &'a [u8],
    /// The part of the first batch that a cached checksum has verified. The batch after it takes the slow path,
    /// which clears this.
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
    prefetcher: Prefetcher,
    /// The owner of the batch. It holds everything that only rare cases need, so that the other fields fit into
    /// registers.
    batches: &'a RecordBatches<'a>,
}

/// The current batch, and the records to return from it.
struct CurrentBatch<'a> {
    batch: Batch<'a>,
    is_compressed: bool,
    records: RecordRun,
    prefetcher: Prefetcher,
}

impl<'a> RecordBatches<'a> {
    #[inline]
    pub(in crate::log) fn new(fetched: &'a Fetched, check_crcs: bool) -> Self {
        let next_offset = if fetched.is_empty() { fetched.next_offset() } else { fetched.offset() };
        let validator = BatchValidator::new(fetched, check_crcs);
        // If the first batch may be large, it takes the slow path, which can verify just a part of it.
        let first = fetched.segment_slices().get(0).filter(|slice| slice.len() < CACHED_BATCH_BYTES_MIN.get());
        RecordBatches {
            fast_path_bytes: validator.fast_path_bytes(first.map_or(&[], SegmentSlice::bytes), next_offset),
            validator,
            cursor: BatchCursor::default(),
            decompressor: None,
            stream: None,
            next_offset,
            current_size_and_next_offset: (0, next_offset),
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
        if let Some(batch) = self.advance_fast() {
            return Ok(Some(BatchRecords {
                records: RecordIter::new(batch, batch.records_bytes()),
                previous_offset: self.next_offset - 1,
                last_offset: self.current_size_and_next_offset.1 - 1,
                prefetcher: Prefetcher::new(&batch, self.fast_path_bytes),
                batches: self,
            }));
        }
        let Some(current) = self.advance_slow()? else { return Ok(None) };
        Ok(Some(BatchRecords {
            records: self.records_of(&current),
            previous_offset: current.records.previous_offset,
            last_offset: current.batch.last_offset(),
            prefetcher: current.prefetcher,
            batches: self,
        }))
    }

    /// Advances to the next batch in the common case that it is valid, uncompressed and directly follows the current
    /// one. Otherwise changes nothing and returns `None`, and [`advance_slow`](Self::advance_slow) must handle the
    /// batch.
    #[inline(always)]
    fn advance_fast(&mut self) -> Option<Batch<'a>> {
        if self.malformed.get().is_some() {
            return None;
        }
        let (size, next_offset) = self.current_size_and_next_offset;
        let (batch, following, after) = self.validator.validate_fast(self.fast_path_bytes, next_offset)?;
        self.validator.advance_to(next_offset);
        self.cursor.position += size;
        self.next_offset = next_offset;
        self.current_size_and_next_offset = (batch.size(), after);
        self.fast_path_bytes = following;
        Some(batch)
    }

    /// Advances to the next batch whose records are returned, skipping control batches and uncommitted batches. If the
    /// current batch is too large to decompress at once, advances to its next chunk of records instead.
    #[inline(never)]
    fn advance_slow(&mut self) -> Result<Option<CurrentBatch<'a>>> {
        if let Some(current) = self.advance_to_point_read() {
            return Ok(Some(current));
        }
        let (batch, content, following) = loop {
            self.finish_batch()?;
            match self.validate_next_batch()? {
                None => return Ok(None),
                Some((batch, BatchContent::Skipped, following)) => self.set_current_batch(&batch, following),
                Some(found) => break found,
            }
        };
        let count = usize::try_from(batch.record_count()).unwrap_or(0);
        let mut current = CurrentBatch {
            batch,
            is_compressed: content != BatchContent::Plain,
            records: RecordRun { position: 0, count, previous_offset: batch.base_offset() - 1 },
            prefetcher: Prefetcher::new(&batch, following),
        };
        if let BatchContent::Compressed(compression) = content {
            current.records.count = self.decompress(batch, compression, following)?;
            current.prefetcher = Prefetcher::NEXT_RECORD;
        } else if let Some(chunk) = &self.verified_chunk {
            current.records = chunk.records;
            self.set_current_batch(&batch, &[]);
        } else {
            self.set_current_batch(&batch, following);
        }
        let offset = self.validator.fetched.offset();
        if self.validator.is_first_batch() && current.records.previous_offset + 1 < offset {
            current.records = skip_below(self.records_of(&current), current.records.previous_offset, offset);
        }
        Ok(Some(current))
    }

    /// Advances to the first batch if it is large and a point read needs only a chunk of it. Otherwise changes nothing and
    /// returns `None`. The loop in [`advance_slow`](Self::advance_slow) has the same result, in more instructions.
    #[inline(always)]
    fn advance_to_point_read(&mut self) -> Option<CurrentBatch<'a>> {
        if 0 < self.current_size_and_next_offset.0 || self.malformed.get().is_some() {
            return None;
        }
        let (batch, chunk) = self.validator.validate_point_read()?;
        if chunk.records.previous_offset + 1 < self.validator.fetched.offset() {
            return None; // the chunk has offset gaps, so its first records must be skipped one by one
        }
        self.verified_chunk = Some(chunk);
        self.set_current_batch(&batch, &[]);
        Some(CurrentBatch { batch, is_compressed: false, records: chunk.records, prefetcher: Prefetcher::NEXT_RECORD })
    }

    #[inline(always)]
    fn records_of(&self, current: &CurrentBatch<'a>) -> RecordIter<'_> {
        let bytes = self.record_bytes(&current.batch, current.is_compressed);
        RecordIter::resume(current.batch, bytes, current.records.position, current.records.count)
    }

    /// Returns the uncompressed records of the current batch, or of its current chunk.
    #[inline(always)]
    fn record_bytes(&self, batch: &Batch<'a>, is_compressed: bool) -> &[u8] {
        match &self.decompressor {
            Some(decompressor) if is_compressed => decompressor.out.as_slice(),
            _ => batch.records_bytes(),
        }
    }

    /// Returns the current batch.
    fn current_batch(&self) -> std::result::Result<Batch<'a>, Malformed> {
        let found = self.validator.batch_and_rest_at(&mut { self.cursor })?;
        Ok(found.ok_or(Malformed::SizeBeyondEnd)?.0)
    }

    /// Called when an iterator has returned all its records, but `unread_len` bytes of the batch remain. If only a chunk
    /// of the batch was verified, this verifies the whole batch and returns the records after that chunk.
    /// Otherwise, or if the checksum is wrong, it stores the defect in `malformed`.
    #[cold]
    #[inline(never)]
    fn records_after_verified_chunk(&self, unread_len: usize) -> Option<RecordIter<'a>> {
        let chunk = self.verified_chunk.filter(|chunk| 0 < chunk.records_after);
        let Some((chunk, batch)) = chunk
            .zip(self.current_batch().ok())
            .filter(|(chunk, batch)| chunk.end_position + unread_len == batch.records_bytes().len())
        else {
            self.diagnose_malformed_batch();
            return None;
        };
        batch.verify_crc().inspect_err(|damage| self.malformed.set(Some(*damage))).ok()?;
        Some(RecordIter::resume(batch, batch.records_bytes(), chunk.end_position, chunk.records_after))
    }

    /// Determines what is wrong with the records of the current batch, and stores the error in `malformed`. Called when
    /// iteration finds an invalid record, or when the records do not end where the batch ends.
    #[cold]
    #[inline(never)]
    fn diagnose_malformed_batch(&self) {
        let checked = self.current_batch().and_then(|batch| {
            batch.check_records(self.record_bytes(&batch, batch.compression()? != Compression::None))
        });
        self.malformed.set(checked.err().or(Some(Malformed::BadRecord { index: 0 })));
    }

    /// Makes `batch` the current batch, so that the next call moves past it.
    #[inline]
    fn set_current_batch(&mut self, batch: &Batch<'a>, following: &'a [u8]) {
        self.current_size_and_next_offset = (batch.size(), batch.next_offset());
        self.fast_path_bytes = self.validator.fast_path_bytes(following, batch.next_offset());
    }

    /// Moves past the current batch, or returns the defect that was found in its records.
    #[inline]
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
        self.fast_path_bytes = &[];
        Ok(())
    }

    /// Validates the next batch, and also returns the bytes after it. Its records are validated later, during iteration.
    #[inline(always)]
    fn validate_next_batch(&mut self) -> Result<Option<(Batch<'a>, BatchContent, &'a [u8])>> {
        let found =
            self.validator.batch_and_rest_at(&mut self.cursor).map_err(|malformed| self.error(malformed.into()))?;
        let Some((batch, following)) = found else { return Ok(None) };
        self.verified_chunk = self.validator.verify_chunk(&batch, following);
        let checked =
            self.validator.validate_batch(&batch, following, self.cursor.slice + 1, self.verified_chunk.is_some());
        let content = checked.map_err(|failure| self.error(failure))?;
        Ok(Some((batch, content, following)))
    }

    /// Decompresses `batch`, or its next chunk of records if it is too large to decompress at once. Returns the number
    /// of decompressed records.
    #[inline(never)]
    fn decompress(&mut self, batch: Batch<'a>, compression: Compression, following: &'a [u8]) -> Result<usize> {
        let decompressor = self.decompressor.get_or_insert_with(PooledDecompressor::take);
        decompressor.out.clear();
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => match decompressor.decompress(compression, batch.records_bytes(), DECOMPRESS_CHUNK_LEN) {
                Ok(()) => {
                    self.set_current_batch(&batch, following);
                    return Ok(usize::try_from(batch.record_count()).unwrap_or(0));
                }
                Err(Malformed::TooLarge { .. }) => match RecordStream::new(batch) {
                    Ok(stream) => self.stream.insert(Box::new(stream)),
                    Err(malformed) => return Err(self.error(malformed.into())),
                },
                Err(malformed) => return Err(self.error(malformed.into())),
            },
        };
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
        Ok(count)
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

impl std::fmt::Debug for RecordBatches<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordBatches").field("next_offset", &self.next_offset).finish_non_exhaustive()
    }
}

/// Skips the `records` below `offset`, which are present because batches are fetched whole. `previous_offset` precedes
/// the first of them.
#[inline(never)]
fn skip_below(mut records: RecordIter<'_>, mut previous_offset: Offset, offset: Offset) -> RecordRun {
    while previous_offset + 1 < offset {
        let mut following = records.clone();
        match following.next() {
            Some(record)
                if previous_offset < record.offset() && record.offset() < offset && record.has_valid_headers() =>
            {
                (records, previous_offset) = (following, record.offset());
            }
            _ => break, // iteration returns this record or reports its defect
        }
    }
    RecordRun { position: records.position(), count: records.remaining(), previous_offset }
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
                    self.prefetcher.on_record(self.records.remaining_bytes());
                    return Some(record);
                }
                None if self.records.is_at_end() => return None,
                None if self.records.remaining() == 0 => {
                    let after = self.batches.records_after_verified_chunk(self.records.remaining_bytes().len());
                    self.records = after.unwrap_or_else(RecordIter::empty);
                }
                _ => {
                    self.batches.diagnose_malformed_batch();
                    self.records = RecordIter::empty();
                    return None;
                }
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let unverified = self.batches.verified_chunk.filter(|_| !self.records.is_at_end());
        (0, Some(self.records.remaining() + unverified.map_or(0, |chunk| chunk.records_after)))
    }
}

impl Fetched {
    /// Returns the records from [`offset`](Fetched::offset) on, batch by batch. With `check_crcs`, the checksum of each
    /// batch is verified (Kafka's `check.crcs`). Its framing is always validated.
    #[inline]
    pub fn batches(&self, check_crcs: bool) -> RecordBatches<'_> {
        RecordBatches::new(self, check_crcs)
    }
}

#[cfg(test)]
#[path = "record_batches_tests.rs"]
mod record_batches_tests;
