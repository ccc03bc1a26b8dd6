//! Record batches as borrowed views of their bytes.

use std::fmt;
use std::ops::Deref;

use super::compress::Decompressor;
use super::crc::crc32c_prefetching;
use super::header::{ATTRIBUTES_OFFSET, BatchHeader, Compression, HEADER_LEN};
use super::malformed::Malformed;
use super::record::RawRecord;
use crate::types::Offset;

/// A record batch with valid framing: all its bytes are present, and its offsets form a valid range.
///
/// The CRC and the records are unchecked until [`verify_crc`](Batch::verify_crc) and
/// [`check_records`](Batch::check_records) are called.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a> {
    header: &'a BatchHeader,
    bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Parses the batch at the start of `bytes`. Returns `None` if `bytes` ends before the batch does.
    ///
    /// An invalid size or magic byte is reported as soon as that field is present, so a zero-filled tail is an error
    /// and not a torn batch. A size that is merely too large is indistinguishable from a torn batch.
    #[inline]
    pub(crate) fn parse_first(bytes: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let Some(header) = BatchHeader::parse_first(bytes, bytes.len())? else { return Ok(None) };
        Ok(bytes.get(..header.size()).map(|bytes| Batch { header, bytes }))
    }

    /// Parses the batch at the start of `bytes` if it is complete, valid and starts at offset `expected`, and also
    /// returns the bytes after it. Takes fewer instructions than [`parse_first`](Batch::parse_first), which explains a
    /// failure.
    #[inline(always)]
    pub(crate) fn parse_expected(bytes: &'a [u8], expected: Offset) -> Option<(Self, &'a [u8])> {
        let (size, _) = BatchHeader::size_and_next_offset(bytes, expected)?;
        let header = BatchHeader::from_prefix_unchecked(bytes)?;
        let (bytes, rest) = bytes.split_at_checked(size)?;
        Some((Batch { header, bytes }, rest))
    }

    /// Like [`parse_expected`](Batch::parse_expected), for a batch that must end at or below the offset `end`, which must be
    /// less than 2^31 above the non-negative `expected`. Also returns the offset after the batch.
    #[inline(always)]
    pub(crate) fn parse_expected_before(
        bytes: &'a [u8],
        expected: Offset,
        end: u64,
    ) -> Option<(Self, &'a [u8], Offset)> {
        let (size, next_offset) = BatchHeader::size_and_next_offset_before(bytes, expected.cast_unsigned(), end)?;
        let header = BatchHeader::from_prefix_unchecked(bytes)?;
        let (bytes, rest) = bytes.split_at_checked(size)?;
        Some((Batch { header, bytes }, rest, next_offset.cast_signed()))
    }

    /// Returns the size of the batch in bytes, including the header.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the bytes of the whole batch.
    #[inline]
    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the records as stored, which may be compressed.
    #[inline]
    pub(crate) fn records_bytes(&self) -> &'a [u8] {
        self.bytes.get(HEADER_LEN..).unwrap_or_default()
    }

    /// Returns the uncompressed records, for [`check_records`](Batch::check_records) and `RecordIter`. An uncompressed
    /// batch is borrowed in place. Otherwise up to `limit` bytes are decompressed, replacing the decompressor's
    /// previous output.
    pub(crate) fn uncompressed_records_bytes<'b>(
        &self,
        decompressor: &'b mut Decompressor,
        limit: usize,
    ) -> Result<&'b [u8], Malformed>
    where
        'a: 'b,
    {
        match self.compression()? {
            Compression::None => Ok(self.records_bytes()),
            compression => {
                decompressor.out.clear();
                decompressor.decompress(compression, self.records_bytes(), limit)?;
                Ok(decompressor.out.as_slice())
            }
        }
    }

    /// Checks the CRC in the header against the batch's bytes.
    pub(crate) fn verify_crc(&self) -> Result<(), Malformed> {
        self.header.verify_crc(self.bytes)
    }

    /// Like [`verify_crc`](Batch::verify_crc), for a reader that continues with the `following` bytes.
    #[inline(always)]
    pub(crate) fn verify_crc_prefetching(&self, following: &[u8]) -> Result<(), Malformed> {
        let computed = crc32c_prefetching(self.bytes.get(ATTRIBUTES_OFFSET..).unwrap_or_default(), following);
        let stored = self.crc();
        if stored == computed { Ok(()) } else { Err(Malformed::BadCrc { stored, computed }) }
    }

    /// Checks that `record_bytes`, the uncompressed records, holds exactly as many well-formed records as the header declares,
    /// and that their offsets increase and stay within the batch.
    pub(crate) fn check_records(&self, record_bytes: &[u8]) -> Result<(), Malformed> {
        self.check_records_with(record_bytes, |_| {})
    }

    /// Like [`check_records`](Batch::check_records), but also calls `on_record` for each record, with the bytes after
    /// it.
    #[inline]
    pub(crate) fn check_records_with(
        &self,
        record_bytes: &[u8],
        mut on_record: impl FnMut(&[u8]),
    ) -> Result<(), Malformed> {
        let count = self.record_count();
        let last_offset_delta = self.last_offset_delta();
        let (mut rest, mut previous) = (record_bytes, -1);
        for index in 0..count {
            let (record, after) = match RawRecord::read_fast(rest) {
                Some(short) => short,
                None if rest.is_empty() => return Err(Malformed::MissingRecords { found: index, count }),
                None => RawRecord::read(rest, index)?,
            };
            record.check_headers(index)?;
            let delta = record.offset_delta;
            if delta <= previous || last_offset_delta < delta {
                return Err(Malformed::BadOffsetDelta { index, delta });
            }
            on_record(after);
            (rest, previous) = (after, delta);
        }
        match rest.len() {
            0 => Ok(()),
            left => Err(Malformed::TrailingBytes(left)),
        }
    }
}

/// Gives access to the header fields.
impl Deref for Batch<'_> {
    type Target = BatchHeader;

    #[inline]
    fn deref(&self) -> &BatchHeader {
        self.header
    }
}

impl fmt::Debug for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("offsets", &(self.base_offset()..=self.last_offset()))
            .field("record_count", &self.record_count())
            .field("attributes", &self.attributes())
            .field("size", &self.size())
            .finish()
    }
}

/// An iterator over the batches in a byte slice, with their positions.
///
/// It stops at the end of the slice, at a torn batch, or after an error, which carries the position of
/// the invalid batch.
#[derive(Clone)]
pub(crate) struct Batches<'a> {
    bytes: &'a [u8],
    position: usize,
    failed: bool,
}

impl<'a> Batches<'a> {
    /// Creates an iterator over `bytes`, which must start with a batch.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Batches { bytes, position: 0, failed: false }
    }

    /// Returns the position after the last complete batch that was yielded.
    #[cfg(test)]
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// Returns whether the remaining bytes are an incomplete batch.
    #[cfg(test)]
    pub(crate) fn ends_in_partial_batch(&self) -> bool {
        self.position < self.bytes.len() && matches!(Batch::parse_first(self.rest()), Ok(None))
    }

    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.position..).unwrap_or_default()
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<(usize, Batch<'a>), (usize, Malformed)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let position = self.position;
        match Batch::parse_first(self.rest()) {
            Ok(Some(batch)) => {
                self.position += batch.size();
                Some(Ok((position, batch)))
            }
            Ok(None) => None,
            Err(malformed) => {
                self.failed = true;
                Some(Err((position, malformed)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::{BatchBuilder, BatchFields};
    use super::super::golden;
    use super::super::header::add_to_sequence;
    use super::*;

    /// Golden example A with `value` written at `position`.
    fn patched<const N: usize>(position: usize, value: [u8; N]) -> Vec<u8> {
        let mut bytes = golden::plain_batch_bytes();
        bytes[position..position + N].copy_from_slice(&value);
        bytes
    }

    fn parse_error(bytes: &[u8]) -> Option<Malformed> {
        Batch::parse_first(bytes).err()
    }

    #[test]
    fn size_field_smaller_than_batch_header_is_rejected() {
        for size in [i32::MIN, -1, 0, 14, 48] {
            let bytes = patched(8, size.to_be_bytes());
            assert_eq!(parse_error(&bytes), Some(Malformed::BadSize(size)));
            assert_eq!(parse_error(&bytes[..12]), Some(Malformed::BadSize(size)));
            assert_eq!(parse_error(&bytes[..11]), None);
        }
    }

    #[test]
    fn zero_bytes_are_rejected_as_an_invalid_batch() {
        for len in 0..100 {
            let expected = (12 <= len).then_some(Malformed::BadSize(0));
            assert_eq!(parse_error(&vec![0; len]), expected);
        }
    }

    #[test]
    fn batch_whose_size_exceeds_the_input_is_treated_as_incomplete() {
        for size in [74, i32::MAX] {
            assert!(matches!(Batch::parse_first(&patched(8, size.to_be_bytes())), Ok(None)));
        }
    }

    #[test]
    fn wrong_magic_byte_is_rejected_even_in_incomplete_batch() {
        for magic in [0, 1, 3, -1] {
            let bytes = patched(16, i8::to_be_bytes(magic));
            assert_eq!(parse_error(&bytes), Some(Malformed::BadMagic(magic)));
            assert_eq!(parse_error(&bytes[..17]), Some(Malformed::BadMagic(magic)));
            assert_eq!(parse_error(&bytes[..16]), None);
        }
    }

    #[test]
    fn negative_or_overflowing_offsets_are_rejected() {
        for base_offset in [-1, i64::MIN, i64::MAX, i64::MAX - 1] {
            let expected = Malformed::BadOffsets { base_offset, last_offset_delta: 1 };
            assert_eq!(parse_error(&patched(0, base_offset.to_be_bytes())), Some(expected));
        }
        let bytes = patched(0, (i64::MAX - 2).to_be_bytes());
        assert_eq!(Batch::parse_first(&bytes).unwrap().unwrap().next_offset(), i64::MAX);
        let expected = Malformed::BadOffsets { base_offset: 42, last_offset_delta: -1 };
        assert_eq!(parse_error(&patched(23, (-1_i32).to_be_bytes())), Some(expected));
    }

    #[test]
    fn a_negative_record_count_is_an_error() {
        assert_eq!(parse_error(&patched(57, (-2_i32).to_be_bytes())), Some(Malformed::BadRecordCount(-2)));
    }

    fn check(bytes: &[u8]) -> Result<(), Malformed> {
        let batch = Batch::parse_first(bytes).unwrap().unwrap();
        batch.check_records(batch.records_bytes())
    }

    #[test]
    fn record_count_must_match_header() {
        assert_eq!(check(&golden::plain_batch_bytes()), Ok(()));
        let more = patched(57, 3_i32.to_be_bytes());
        assert_eq!(check(&more), Err(Malformed::MissingRecords { found: 2, count: 3 }));
        assert_eq!(
            check(&patched(57, i32::MAX.to_be_bytes())),
            Err(Malformed::MissingRecords { found: 2, count: i32::MAX })
        );
        assert_eq!(check(&patched(57, 1_i32.to_be_bytes())), Err(Malformed::TrailingBytes(9)));
        assert_eq!(check(&patched(57, 0_i32.to_be_bytes())), Err(Malformed::TrailingBytes(24)));
    }

    #[test]
    fn offset_deltas_must_increase_and_stay_within_batch() {
        // The second record's delta is byte 79.
        assert_eq!(check(&patched(79, [0x00])), Err(Malformed::BadOffsetDelta { index: 1, delta: 0 }));
        assert_eq!(check(&patched(79, [0x04])), Err(Malformed::BadOffsetDelta { index: 1, delta: 2 }));
        assert_eq!(check(&patched(64, [0x01])), Err(Malformed::BadOffsetDelta { index: 0, delta: -1 }));
    }

    #[test]
    fn record_length_must_match_its_fields() {
        // In the second record, byte 76 is the length, byte 83 the value length, and byte 84 the header count.
        assert_eq!(check(&patched(76, [0x12])), Err(Malformed::BadRecord { index: 1 }));
        assert_eq!(check(&patched(76, [0x0f])), Err(Malformed::BadRecord { index: 1 }));
        assert_eq!(check(&patched(76, [0x00])), Err(Malformed::BadRecord { index: 1 }));
        assert_eq!(check(&patched(83, [0x04])), Err(Malformed::BadRecord { index: 1 }));
        assert_eq!(check(&patched(84, [0x02])), Err(Malformed::BadHeader { index: 1 }));
        assert_eq!(check(&patched(84, [0x01])), Err(Malformed::BadHeader { index: 1 }));
        // In the first record, byte 71 is the header count, and byte 72 the header's key length.
        assert_eq!(check(&patched(71, [0x00])), Err(Malformed::BadRecord { index: 0 }));
        assert_eq!(check(&patched(72, [0x01])), Err(Malformed::BadHeader { index: 0 }), "a header key is never null");
    }

    #[test]
    fn any_negative_length_decodes_as_null() {
        // -2 instead of -1 as the second record's value length.
        let bytes = patched(83, [0x03]);
        assert_eq!(check(&bytes), Ok(()));
        let batch = Batch::parse_first(&bytes).unwrap().unwrap();
        assert_eq!(super::super::RecordIter::new(batch, batch.records_bytes()).last().unwrap().value(), None);
    }

    #[test]
    fn sequence_numbers_wrap_to_zero() {
        assert_eq!(add_to_sequence(5, 3), 8);
        assert_eq!(add_to_sequence(i32::MAX, 0), i32::MAX);
        assert_eq!(add_to_sequence(i32::MAX, 1), 0);
        assert_eq!(add_to_sequence(i32::MAX, i32::MAX), i32::MAX - 1);
        let mut builder = BatchBuilder::new();
        builder.begin(BatchFields { base_sequence: i32::MAX - 1, last_offset_delta: Some(4), ..Default::default() });
        let bytes = builder.finish(Compression::None, None).unwrap();
        assert_eq!(Batch::parse_first(bytes).unwrap().unwrap().last_sequence(), 2);
    }

    #[test]
    fn unknown_codec_is_reported_by_id() {
        let bytes = patched(22, [0x06]);
        let batch = Batch::parse_first(&bytes).unwrap().unwrap();
        assert_eq!(batch.uncompressed_records_bytes(&mut Decompressor::default(), 100), Err(Malformed::BadCodec(6)));
    }
}
