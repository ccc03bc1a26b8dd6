//! Streaming decompression for batches that are too large to decompress in one piece.
//!
//! An accepted batch can decompress to any size: ten thousand log lines may compress to a few kilobytes, and a size
//! limit can be lowered after the batch was written. Readers therefore limit only their memory use. A batch larger than
//! [`DECOMPRESS_CHUNK_LEN`] is decompressed in chunks. A chunk exceeds that size only for a single larger record, and grows only as
//! that record's bytes actually arrive.

use std::io::{ErrorKind, Read};
use std::ops::ControlFlow;

use super::batch::Batch;
use super::compress::{self, DecompressBuffer, Decompressor};
use super::header::Compression;
use super::malformed::Malformed;
use super::record::{RawRecord, Record, RecordIter};
use super::varint::read_varint;

/// Maximum decompressed size of a batch that is handled in one piece, and the chunk size for larger batches. It is
/// smaller in unit tests.
pub(crate) const DECOMPRESS_CHUNK_LEN: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };

/// Bytes decompressed per read, between two checks of the output size.
const DECOMPRESS_STEP_BYTES: usize = 256 << 10;

/// Maximum size of a record's length prefix in bytes.
const LENGTH_PREFIX_BYTES_MAX: usize = 5;

/// Decompresses the records of a batch in chunks.
pub(crate) struct RecordStream<'a> {
    batch: Batch<'a>,
    compression: Compression,
    source: Box<dyn Read + Send + 'a>,
    /// The decompressed start of a record that the last chunk did not complete.
    partial_record: Vec<u8>,
    /// The number of records returned so far, and the offset delta of the last one.
    returned_record_count: i32,
    previous_offset_delta: i32,
}

impl<'a> RecordStream<'a> {
    /// Creates a stream that starts at the batch's first record.
    ///
    /// # Errors
    ///
    /// `BadCompression`, `UnsupportedCompression`.
    pub(crate) fn new(batch: Batch<'a>) -> Result<Self, Malformed> {
        let compression = batch.compression()?;
        let source = compress::reader(compression, batch.records_bytes())?;
        Ok(RecordStream {
            batch,
            compression,
            source,
            partial_record: Vec::new(),
            returned_record_count: 0,
            previous_offset_delta: -1,
        })
    }

    /// Returns whether all records have been returned.
    pub(crate) fn is_at_end(&self) -> bool {
        self.returned_record_count == self.batch.record_count()
    }

    /// Returns the offset after the records returned so far, or after the batch once all have been returned.
    pub(crate) fn next_offset(&self) -> i64 {
        if self.is_at_end() {
            self.batch.next_offset()
        } else {
            self.batch.base_offset() + i64::from(self.previous_offset_delta) + 1
        }
    }

    /// Replaces the content of `out` with the next chunk of records, validated as by [`Batch::check_records`]. Returns
    /// their number, which is at least one unless the stream has ended.
    ///
    /// # Errors
    ///
    /// Fails if the next record is malformed, or with `TooLarge` if memory for it cannot be allocated.
    pub(crate) fn next_chunk(&mut self, out: &mut DecompressBuffer) -> Result<usize, Malformed> {
        let (before, mut wanted) = (self.returned_record_count, DECOMPRESS_CHUNK_LEN);
        out.clear();
        out.extend(&std::mem::take(&mut self.partial_record));
        loop {
            let is_input_exhausted = self.decompress_to(out, wanted)?;
            let complete_len = self.check_complete_records(out.as_slice())?;
            if self.is_at_end() {
                self.decompress_to(out, complete_len + 1)?;
                let left = out.len() - complete_len;
                return if left == 0 {
                    Ok((self.returned_record_count - before) as usize)
                } else {
                    Err(Malformed::TrailingBytes(left))
                };
            }
            if is_input_exhausted {
                let (found, count) = (self.returned_record_count, self.batch.record_count());
                let is_truncated = complete_len < out.len();
                return Err(if is_truncated {
                    Malformed::BadRecord { index: found }
                } else {
                    Malformed::MissingRecords { found, count }
                });
            }
            if before < self.returned_record_count {
                self.partial_record.extend_from_slice(out.as_slice().get(complete_len..).unwrap_or_default());
                out.truncate(complete_len);
                return Ok((self.returned_record_count - before) as usize);
            }
            wanted = out.len().saturating_mul(2); // a single record exceeds the chunk size
        }
    }

    /// Decompresses until `out` has `wanted` bytes or the input ends. Returns whether the input ended.
    fn decompress_to(&mut self, out: &mut DecompressBuffer, wanted: usize) -> Result<bool, Malformed> {
        while out.len() < wanted {
            let limit = out.len();
            let spare =
                out.try_spare_mut(DECOMPRESS_STEP_BYTES.min(wanted - limit)).ok_or(Malformed::TooLarge { limit })?;
            match self.source.read(spare) {
                Ok(0) => return Ok(true),
                Ok(read) => out.advance(read),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(Malformed::BadCompression(self.compression)),
            }
        }
        Ok(false)
    }

    /// Validates the complete records at the start of `record_bytes`, and returns their total size.
    fn check_complete_records(&mut self, record_bytes: &[u8]) -> Result<usize, Malformed> {
        let mut rest = record_bytes;
        while !self.is_at_end() && starts_with_complete_record(rest) {
            let index = self.returned_record_count;
            let (record, after) = RawRecord::read(rest, index)?;
            record.check_headers(index)?;
            let delta = record.offset_delta;
            if delta <= self.previous_offset_delta || self.batch.last_offset_delta() < delta {
                return Err(Malformed::BadOffsetDelta { index, delta });
            }
            (rest, self.previous_offset_delta, self.returned_record_count) = (after, delta, index + 1);
        }
        Ok(record_bytes.len() - rest.len())
    }
}

/// Returns whether `bytes` starts with a complete record, or with an invalid length that more input cannot fix.
fn starts_with_complete_record(bytes: &[u8]) -> bool {
    let mut after = bytes;
    match read_varint(&mut after) {
        Ok(length) => usize::try_from(length).is_ok_and(|length| length <= after.len()) || length < 0,
        Err(_) => LENGTH_PREFIX_BYTES_MAX <= bytes.len(),
    }
}

/// How the records of a batch are accessed after `Batch::decompress`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecompressMode {
    /// All records were validated. If the batch is compressed, they are in the decompressor's buffer.
    Buffered,
    /// The records are too large for one buffer and must be streamed.
    Streamed,
}

impl Batch<'_> {
    /// Calls `visit` with each record until it returns `Break`. Records are validated first, either for the whole batch
    /// or, when streaming, chunk by chunk.
    ///
    /// # Errors
    ///
    /// Fails if the records are malformed.
    pub(crate) fn for_each_record<B>(
        &self,
        decompressor: &mut Decompressor,
        visit: impl FnMut(&Record<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, Malformed> {
        let mode = self.decompress(decompressor)?;
        self.for_each_decompressed(mode, decompressor, visit)
    }

    /// Decompresses and validates the records, replacing the decompressor's previous output, unless they are so large
    /// that they must be streamed.
    pub(crate) fn decompress(&self, decompressor: &mut Decompressor) -> Result<DecompressMode, Malformed> {
        match self.uncompressed_records_bytes(decompressor, DECOMPRESS_CHUNK_LEN) {
            Err(Malformed::TooLarge { .. }) => Ok(DecompressMode::Streamed),
            record_bytes => self.check_records(record_bytes?).map(|()| DecompressMode::Buffered),
        }
    }

    /// Like [`for_each_record`](Batch::for_each_record), but reuses the result of [`decompress`](Batch::decompress). It can
    /// be called repeatedly.
    pub(crate) fn for_each_decompressed<B>(
        &self,
        mode: DecompressMode,
        decompressor: &mut Decompressor,
        mut visit: impl FnMut(&Record<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, Malformed> {
        let mut visit_all = |mut records: RecordIter<'_>| records.try_for_each(|record| visit(&record)).break_value();
        if mode == DecompressMode::Buffered {
            let is_plain = self.compression()? == Compression::None;
            let record_bytes = if is_plain { self.records_bytes() } else { decompressor.out.as_slice() };
            return Ok(visit_all(RecordIter::new(*self, record_bytes)));
        }
        let mut stream = RecordStream::new(*self)?;
        while !stream.is_at_end() {
            let count = stream.next_chunk(&mut decompressor.out)?;
            if let Some(found) = visit_all(RecordIter::resume(*self, decompressor.out.as_slice(), 0, count)) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::super::BatchBuilder;
    use super::*;

    const CODECS: [Compression; 4] = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// Builds a batch whose record values have the given lengths and repeat one letter.
    fn batch(codec: Compression, lens: &[usize]) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        for (number, len) in lens.iter().enumerate() {
            builder.push(number as i64, Some(b"k"), Some(&vec![b'a'; *len]), std::iter::empty());
        }
        builder.finish(codec, Some(1)).unwrap().to_vec()
    }

    fn lens(batch: &[u8]) -> Result<Vec<usize>, Malformed> {
        let mut lens = Vec::new();
        let batch = Batch::parse_first(batch)?.unwrap();
        batch.for_each_record(&mut Decompressor::default(), |record| {
            assert_eq!((record.offset(), record.timestamp()), (lens.len() as i64, lens.len() as i64));
            lens.push(record.value().unwrap_or_default().len());
            ControlFlow::<()>::Continue(())
        })?;
        Ok(lens)
    }

    #[test]
    fn streaming_decompression_returns_records_of_any_size() {
        for codec in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            for expected in [
                &[DECOMPRESS_CHUNK_LEN + 5][..],
                &[10, DECOMPRESS_CHUNK_LEN - 20, 3, 4 * DECOMPRESS_CHUNK_LEN, 7],
                &[DECOMPRESS_CHUNK_LEN / 3; 10],
            ] {
                assert_eq!(lens(&batch(codec, expected)).as_deref(), Ok(expected), "{codec}");
            }
        }
    }

    #[test]
    fn streaming_memory_is_bounded_by_chunk_size() {
        for codec in CODECS.into_iter().filter(|codec| codec.is_supported()) {
            let batch = batch(codec, &[10_000; 400]);
            let mut stream = RecordStream::new(Batch::parse_first(&batch).unwrap().unwrap()).unwrap();
            let (mut out, mut count) = (DecompressBuffer::default(), 0);
            while !stream.is_at_end() {
                count += stream.next_chunk(&mut out).unwrap();
                assert!(
                    out.len() <= DECOMPRESS_CHUNK_LEN && out.capacity() <= 2 * DECOMPRESS_CHUNK_LEN,
                    "{codec}: {}",
                    out.capacity()
                );
                assert_eq!(stream.next_offset(), count as i64);
            }
            assert_eq!(count, 400);
        }
    }

    #[test]
    fn streaming_decompression_rejects_malformed_batches() {
        let codec = Compression::Lz4;
        if !codec.is_supported() {
            return crate::search_size::skip("this build lacks lz4");
        }
        let whole = batch(codec, &[DECOMPRESS_CHUNK_LEN, 5]);
        let with_count = |count: i32| [&whole[..57], &count.to_be_bytes(), &whole[61..]].concat();
        assert_eq!(lens(&with_count(3)), Err(Malformed::MissingRecords { found: 2, count: 3 }));
        assert!(matches!(lens(&with_count(1)), Err(Malformed::TrailingBytes(_))));
        let mut zeros = whole[..61].to_vec();
        compress::compress(codec, None, &vec![0; 2 * DECOMPRESS_CHUNK_LEN], &mut zeros).unwrap();
        let size = i32::try_from(zeros.len() - 12).unwrap();
        zeros[8..12].copy_from_slice(&size.to_be_bytes());
        assert_eq!(lens(&zeros), Err(Malformed::BadRecord { index: 0 }));
    }
}
