//! Decoding of a fetch into [`Records`].

use super::batch_check::{BatchContent, BatchCursor, BatchValidator, DecodeFailure, Prefetcher};
use super::buffer_pool::{DECOMPRESSED_BYTES_MAX, release_decompressor, take_decompressor};
use super::records::Records;
use crate::error::Result;
use crate::log::fetch::read::Fetched;
use crate::record::{Batch, Compression, DECOMPRESS_CHUNK_LEN, Decompressor, Malformed, RecordIter, RecordStream};
use crate::types::Offset;

/// Validates the batches of a fetch in order, and appends their records to a [`Records`].
pub(in crate::log) struct FetchDecoder<'a> {
    check: BatchValidator<'a>,
    /// Position of the next batch.
    cursor: BatchCursor,
    /// The decompressor, which is taken from a shared pool when the first compressed batch is reached.
    decompressor: Option<Decompressor>,
    /// The first offset to return. Batches are fetched whole, so the first batch may contain earlier records.
    from: Offset,
    /// Number of records in the first batch that precede `from`.
    skip_count: usize,
}

impl<'a> FetchDecoder<'a> {
    /// Creates a decoder that resumes at `cursor`. `next_offset` is the offset after the records that were already
    /// decoded.
    pub(in crate::log) fn new(
        fetched: &'a Fetched,
        check_crcs: bool,
        cursor: BatchCursor,
        next_offset: Offset,
    ) -> Self {
        let mut check = BatchValidator::new(fetched, check_crcs);
        let is_first = cursor == BatchCursor::default();
        if !is_first && !cursor.is_partly_read {
            check.advance_to(next_offset);
        }
        let from = if is_first { fetched.offset() } else { next_offset };
        FetchDecoder { check, cursor, decompressor: None, from, skip_count: 0 }
    }

    /// Decodes batches into `records` until it holds at least `count` records or no batch is left, and returns the
    /// position at which to resume. `records` must end where this decoder starts.
    ///
    /// After the first compressed batch, decoding ignores `count` and continues until the decompression buffer is full.
    /// This is because the buffer cannot be extended once it is attached to `records`.
    ///
    /// # Errors
    ///
    /// Fails if the first batch to decode is invalid and `records` is empty. Otherwise decoding stops before the
    /// invalid batch without an error, and the error is returned once the earlier records have been taken.
    pub(in crate::log) fn decode_into(mut self, records: &mut Records, count: usize) -> Result<BatchCursor> {
        let mut is_first = records.is_empty();
        if is_first {
            records.start_at(self.check.fetched, self.cursor);
        }
        while records.len() < count.saturating_add(self.skip_count) || self.decompressor.is_some() {
            match self.decode_next_batch(records) {
                Ok(true) => is_first = false,
                Ok(false) => break,
                Err(failure) if is_first => return Err(self.check.error(self.cursor, failure)),
                Err(_) => break,
            }
        }
        if let Some(decompressed) = self.decompressor.take().and_then(release_decompressor) {
            records.set_decompressed(decompressed);
        }
        records.skip(self.skip_count);
        Ok(self.cursor)
    }

    /// Validates the next batch and appends its records. Returns whether decoding can continue.
    fn decode_next_batch(&mut self, records: &mut Records) -> std::result::Result<bool, DecodeFailure> {
        let Some((batch, following)) = self.check.batch_and_rest_at(&mut self.cursor)? else { return Ok(false) };
        let content = self.check.validate_batch(&batch, following, self.cursor.slice + 1, false)?;
        let record_bytes = match content {
            BatchContent::Skipped => None,
            BatchContent::Plain => Some(batch.records_bytes()),
            BatchContent::Compressed(_) if records.has_decompressed() => return Err(DecodeFailure::DecompressionLimit),
            BatchContent::Compressed(_) if self.cursor.is_partly_read => return self.decode_next_chunk(records, batch),
            BatchContent::Compressed(compression) => match decompress(&mut self.decompressor, &batch, compression) {
                Err(DecodeFailure::Malformed(Malformed::TooLarge { .. })) => {
                    return self.decode_next_chunk(records, batch);
                }
                record_bytes => Some(record_bytes?),
            },
        };
        let mut count = 0;
        if let Some(record_bytes) = record_bytes {
            let is_in_place = content == BatchContent::Plain;
            let prefetcher = if is_in_place { Prefetcher::new(&batch, following) } else { Prefetcher::NEXT_RECORD };
            check_records(&batch, record_bytes, prefetcher)?;
            count = usize::try_from(batch.record_count()).unwrap_or(0);
            if self.check.is_first_batch() {
                self.skip_count =
                    RecordIter::new(batch, record_bytes).take_while(|record| record.offset() < self.from).count();
            }
        }
        self.cursor.position += batch.size();
        self.check.advance_to(batch.next_offset());
        records.extend(count, batch.next_offset());
        Ok(true)
    }

    /// Handles a batch that is too large to decompress at once: appends its next chunk of records to `records`, and
    /// returns `false` to stop decoding. The next call decompresses the batch from its start again, and discards the
    /// chunks that were already returned.
    fn decode_next_chunk(
        &mut self,
        records: &mut Records,
        batch: Batch<'_>,
    ) -> std::result::Result<bool, DecodeFailure> {
        let decompressor = self.decompressor.get_or_insert_with(take_decompressor);
        let mut stream = RecordStream::new(batch)?;
        let mut count = stream.next_chunk(&mut decompressor.out)?;
        while stream.next_offset() <= self.from && !stream.is_at_end() {
            count = stream.next_chunk(&mut decompressor.out)?;
        }
        if self.check.is_first_batch() {
            let chunk = RecordIter::resume(batch, decompressor.out.as_slice(), 0, count);
            self.skip_count = chunk.take_while(|record| record.offset() < self.from).count();
            records.mark_first_batch_partly_decompressed(count);
        }
        self.cursor.is_partly_read = !stream.is_at_end();
        self.cursor.position += if self.cursor.is_partly_read { 0 } else { batch.size() };
        records.extend(count, stream.next_offset());
        Ok(false)
    }
}

/// Validates the records of a batch while prefetching the bytes that follow it. Not inlined, so that the loop has all
/// registers available.
#[inline(never)]
fn check_records(batch: &Batch<'_>, record_bytes: &[u8], prefetcher: Prefetcher) -> std::result::Result<(), Malformed> {
    batch.check_records_with(record_bytes, |rest| prefetcher.on_record(rest))
}

/// Decompresses a batch onto the end of the decompression buffer, and returns its record bytes.
fn decompress<'a>(
    decompressor: &'a mut Option<Decompressor>,
    batch: &Batch<'_>,
    compression: Compression,
) -> std::result::Result<&'a [u8], DecodeFailure> {
    let decompressor = decompressor.get_or_insert_with(take_decompressor);
    let before = decompressor.out.len();
    // Do not apply `DECOMPRESSED_BYTES_MAX` to the first batch. Otherwise a reader could never get past a batch that is
    // larger than that limit.
    let left = if before == 0 { DECOMPRESS_CHUNK_LEN } else { DECOMPRESSED_BYTES_MAX.saturating_sub(before) };
    match decompressor.decompress(compression, batch.records_bytes(), left) {
        Err(Malformed::TooLarge { .. }) if before != 0 => return Err(DecodeFailure::DecompressionLimit),
        result => result?,
    }
    Ok(decompressor.out.as_slice().get(before..).unwrap_or_default())
}
