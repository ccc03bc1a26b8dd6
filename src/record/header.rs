//! The 61-byte batch header and its attribute bits.

use zerocopy::big_endian::{I16, I32, I64, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::crc::crc32c;
use super::malformed::Malformed;
pub(crate) use crate::types::Compression;
use crate::types::{Offset, Timestamp, TimestampType};

/// Length of a batch's header, in bytes.
pub(crate) const HEADER_LEN: usize = 61;

/// Bytes of a batch that its size field does not count: the base offset and the size field itself.
pub(crate) const LOG_OVERHEAD: usize = 12;

/// The smallest valid size field, that of a batch with no records.
pub(crate) const SIZE_FIELD_MIN: i32 = (HEADER_LEN - LOG_OVERHEAD) as i32;

/// Position of the magic byte (the format version). It is the same in the older formats.
pub(crate) const MAGIC_OFFSET: usize = 16;

/// Position of the attributes: the first byte that the checksum covers.
pub(crate) const ATTRIBUTES_OFFSET: usize = 21;

/// The format version of every batch.
pub(crate) const MAGIC: i8 = 2;

/// The leader epoch of a batch that has not been appended to a log yet.
pub(crate) const NO_LEADER_EPOCH: i32 = -1;

/// A batch header in its on-disk layout.
#[derive(Clone, Copy, FromBytes, Immutable, IntoBytes, KnownLayout, PartialEq, Unaligned)]
#[repr(C)]
pub(crate) struct BatchHeader {
    /// The offset that corresponds to offset delta 0. It is 0 until a log assigns it. Not covered by the CRC.
    pub(crate) base_offset: I64,
    /// Number of bytes after this field. Not covered by the CRC.
    pub(crate) size: I32,
    /// The partition leader epoch, -1 until a log sets it. Not covered by the CRC.
    pub(crate) leader_epoch: I32,
    /// Always 2. Not covered by the checksum.
    pub(crate) magic: i8,
    /// CRC-32C of everything after this field.
    pub(crate) crc: U32,
    /// Codec, timestamp type and flags: see [`Attributes`].
    pub(crate) attributes: I16,
    /// Last offset minus base offset, kept when the last record is compacted away.
    pub(crate) last_offset_delta: I32,
    /// The timestamp that corresponds to timestamp delta 0. It is also the delete horizon if that attribute is set.
    pub(crate) base_timestamp: I64,
    /// The largest record timestamp, or the log append time.
    pub(crate) max_timestamp: I64,
    /// The id of the idempotent producer, -1 for none.
    pub(crate) producer_id: I64,
    /// The producer's epoch, -1 for none.
    pub(crate) producer_epoch: I16,
    /// The sequence number that corresponds to offset delta 0, -1 for none.
    pub(crate) base_sequence: I32,
    /// Number of records actually in the batch.
    pub(crate) record_count: I32,
}

const _: () = assert!(size_of::<BatchHeader>() == HEADER_LEN);

impl BatchHeader {
    /// Parses the batch header at the start of `bytes`, which is a prefix of `available` bytes of input. Returns `None`
    /// if the input ends before the batch does. `bytes` must contain a full header, or all of the input.
    ///
    /// An invalid size or magic byte is reported as soon as that field is present.
    #[inline(always)]
    pub(crate) fn parse_first(bytes: &[u8], available: usize) -> Result<Option<&Self>, Malformed> {
        let Some(size_field) = bytes.get(8..).and_then(|rest| rest.first_chunk()) else { return Ok(None) };
        let size_field = i32::from_be_bytes(*size_field);
        if size_field < SIZE_FIELD_MIN {
            return Err(Malformed::BadSize(size_field));
        }
        let Some(&magic) = bytes.get(MAGIC_OFFSET) else { return Ok(None) };
        let magic = magic as i8;
        if magic != MAGIC {
            return Err(Malformed::BadMagic(magic));
        }
        // The size was just checked to be positive, so the sum is below 2^31 + 12 and fits even a 32-bit `usize`.
        if available < size_field as usize + LOG_OVERHEAD {
            return Ok(None);
        }
        let Ok((header, _)) = BatchHeader::ref_from_prefix(bytes) else { return Ok(None) };
        header.check()?;
        Ok(Some(header))
    }

    /// Returns the size and the next offset of the batch at the start of `bytes`.
    /// Returns `None`, without a reason, if its base offset is not `expected` or [`parse_first`](BatchHeader::parse_first) would
    /// reject the header.
    #[inline(always)]
    pub(crate) fn size_and_next_offset(bytes: &[u8], expected: Offset) -> Option<(usize, Offset)> {
        let header = BatchHeader::from_prefix_unchecked(bytes)?;
        let size = header.size.get();
        let next_offset = expected.wrapping_add(i64::from(header.last_offset_delta()) + 1);
        let is_valid = header.magic == MAGIC
            && SIZE_FIELD_MIN <= size
            && header.base_offset() == expected
            && 0 <= expected
            && expected < next_offset // false for a negative delta, and after an overflow
            && 0 <= header.record_count();
        // Add `LOG_OVERHEAD` to the size only if the header is valid, because a corrupt size can be negative.
        is_valid.then(|| (size as usize + LOG_OVERHEAD, next_offset))
    }

    /// Like [`size_and_next_offset`](BatchHeader::size_and_next_offset), but also returns `None` unless the batch ends
    /// before offset `limit`. That must be less than 2^31 above `expected`, so that the same comparison rejects a negative
    /// last offset delta. Both offsets must be below 2^63.
    #[inline(always)]
    pub(crate) fn size_and_next_offset_before(bytes: &[u8], expected: u64, limit: u64) -> Option<(usize, u64)> {
        let header = BatchHeader::from_prefix_unchecked(bytes)?;
        let last_offset = expected + u64::from(header.last_offset_delta().cast_unsigned());
        if limit <= last_offset || header.base_offset().cast_unsigned() != expected {
            return None;
        }
        let size = header.size.get();
        let is_valid = SIZE_FIELD_MIN <= size && header.magic == MAGIC && 0 <= header.record_count();
        is_valid.then(|| (size as usize + LOG_OVERHEAD, last_offset + 1))
    }

    /// Reinterprets the start of `bytes` as a header without validating it. [`parse_first`](BatchHeader::parse_first) validates.
    #[inline]
    pub(crate) fn from_prefix_unchecked(bytes: &[u8]) -> Option<&Self> {
        BatchHeader::ref_from_prefix(bytes).ok().map(|(header, _)| header)
    }

    /// Serializes the header. The part that the CRC covers is written in the same 8-byte words that the CRC computation
    /// later reads, because the CPU stalls on a load that spans several recent stores.
    #[inline(always)]
    pub(crate) fn write(&self, destination: &mut [u8; HEADER_LEN]) {
        let attributes = u64::from(self.attributes.get() as u16);
        let last_offset_delta = u64::from(self.last_offset_delta.get() as u32);
        let [base_timestamp, max_timestamp, producer_id] =
            [self.base_timestamp, self.max_timestamp, self.producer_id].map(|field| field.get() as u64);
        let producer_epoch = u64::from(self.producer_epoch.get() as u16);
        let base_sequence = u64::from(self.base_sequence.get() as u32);
        let words = [
            attributes << 48 | last_offset_delta << 16 | base_timestamp >> 48,
            base_timestamp << 16 | max_timestamp >> 48,
            max_timestamp << 16 | producer_id >> 48,
            producer_id << 16 | producer_epoch,
            base_sequence << 32 | u64::from(self.record_count.get() as u32),
        ];
        let (head, covered) = destination.split_at_mut(ATTRIBUTES_OFFSET);
        head.copy_from_slice(self.as_bytes().split_at(ATTRIBUTES_OFFSET).0);
        for (destination, word) in covered.as_chunks_mut().0.iter_mut().zip(words) {
            *destination = word.to_be_bytes();
        }
    }

    /// Checks the CRC in the header against `bytes`, which must be the whole batch.
    pub(crate) fn verify_crc(&self, bytes: &[u8]) -> Result<(), Malformed> {
        let stored = self.crc();
        let computed = crc32c(bytes.get(ATTRIBUTES_OFFSET..).unwrap_or_default());
        if stored == computed { Ok(()) } else { Err(Malformed::BadCrc { stored, computed }) }
    }

    /// Returns the CRC of the header fields that the batch's CRC covers. Appending the records gives the batch's CRC.
    pub(crate) fn crc_of_header(&self) -> u32 {
        crc32c(self.as_bytes().split_at(ATTRIBUTES_OFFSET).1)
    }

    #[inline]
    fn check(&self) -> Result<(), Malformed> {
        let base_offset = self.base_offset();
        let last_offset_delta = self.last_offset_delta();
        // Also check that the offset after the batch's last offset does not overflow, because the next batch starts
        // there.
        let next_offset = base_offset.checked_add(i64::from(last_offset_delta)).and_then(|last| last.checked_add(1));
        if base_offset < 0 || last_offset_delta < 0 || next_offset.is_none() {
            return Err(Malformed::BadOffsets { base_offset, last_offset_delta });
        }
        match self.record_count() {
            count if count < 0 => Err(Malformed::BadRecordCount(count)),
            _ => Ok(()),
        }
    }

    /// Returns the base offset, which is not negative. After compaction, no record may have this offset.
    #[inline]
    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset.get()
    }

    /// Returns the last offset that the batch had when it was appended. Compaction does not change it.
    #[inline]
    pub(crate) fn last_offset(&self) -> Offset {
        self.base_offset() + i64::from(self.last_offset_delta())
    }

    /// Returns the offset after the batch.
    #[inline]
    pub(crate) fn next_offset(&self) -> Offset {
        self.last_offset() + 1
    }

    /// Returns the last offset minus the base offset, which is not negative.
    #[inline]
    pub(crate) fn last_offset_delta(&self) -> i32 {
        self.last_offset_delta.get()
    }

    /// Returns the size of the batch in bytes, including the header.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        LOG_OVERHEAD + self.size.get().max(0) as usize
    }

    /// Returns the leader epoch, or -1 if it is unknown.
    #[inline]
    pub(crate) fn leader_epoch(&self) -> i32 {
        self.leader_epoch.get()
    }

    /// Returns the attribute bits, including undefined ones.
    #[inline]
    pub(crate) fn attributes(&self) -> Attributes {
        Attributes::from_bits(self.attributes.get())
    }

    /// Returns the compression codec.
    #[inline]
    pub(crate) fn compression(&self) -> Result<Compression, Malformed> {
        self.attributes().compression()
    }

    /// Returns whether timestamps are create times or the log append time.
    #[inline]
    pub(crate) fn timestamp_type(&self) -> TimestampType {
        self.attributes().timestamp_type()
    }

    /// Returns whether the records are control records, which only the broker writes and applications never see.
    #[inline]
    pub(crate) fn is_control(&self) -> bool {
        self.attributes().is_control()
    }

    /// Returns whether the records belong to a transaction.
    #[inline]
    pub(crate) fn is_transactional(&self) -> bool {
        self.attributes().is_transactional()
    }

    /// Returns the time after which compaction may remove the batch's tombstones and markers, if it has been set.
    #[inline]
    pub(crate) fn delete_horizon(&self) -> Option<Timestamp> {
        self.attributes().has_delete_horizon().then(|| self.base_timestamp())
    }

    /// Returns the timestamp that corresponds to timestamp delta 0.
    #[inline]
    pub(crate) fn base_timestamp(&self) -> Timestamp {
        self.base_timestamp.get()
    }

    /// Returns the largest record timestamp or the log append time, or -1 if there is none.
    #[inline]
    pub(crate) fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp.get()
    }

    /// Returns the id of the idempotent producer, if there is one.
    #[inline]
    pub(crate) fn producer_id(&self) -> Option<i64> {
        Some(self.producer_id.get()).filter(|id| 0 <= *id)
    }

    /// Returns the producer's epoch, or -1 if there is none.
    #[inline]
    pub(crate) fn producer_epoch(&self) -> i16 {
        self.producer_epoch.get()
    }

    /// Returns the sequence number that corresponds to offset delta 0, or -1 if there is none.
    #[inline]
    pub(crate) fn base_sequence(&self) -> i32 {
        self.base_sequence.get()
    }

    /// Returns the sequence number of the batch's original last record, or -1 if there is none.
    #[inline]
    pub(crate) fn last_sequence(&self) -> i32 {
        match self.base_sequence() {
            -1 => -1,
            base => add_to_sequence(base, self.last_offset_delta()),
        }
    }

    /// Returns the number of records. After compaction it can be less than the number of offsets.
    #[inline]
    pub(crate) fn record_count(&self) -> i32 {
        self.record_count.get()
    }

    /// Returns the stored CRC without verifying it.
    #[inline]
    pub(crate) fn crc(&self) -> u32 {
        self.crc.get()
    }
}

/// Adds `increment` to `sequence`, wrapping from 2^31 - 1 to 0 like Kafka's `DefaultRecordBatch.incrementSequence`.
/// Both must be non-negative.
#[inline]
pub(crate) fn add_to_sequence(sequence: i32, increment: i32) -> i32 {
    sequence.wrapping_add(increment) & i32::MAX
}

/// The attribute bits of a batch. Undefined bits are preserved and ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct Attributes(i16);

impl Attributes {
    const CODEC: i16 = 0x07;
    const LOG_APPEND_TIME: i16 = 0x08;
    const TRANSACTIONAL: i16 = 0x10;
    const CONTROL: i16 = 0x20;
    const DELETE_HORIZON: i16 = 0x40;

    /// The bits that a client may set.
    pub(crate) const CLIENT_BITS: i16 = Self::CODEC | Self::LOG_APPEND_TIME | Self::TRANSACTIONAL;

    #[inline]
    pub(crate) fn from_bits(bits: i16) -> Self {
        Attributes(bits)
    }

    pub(crate) fn bits(self) -> i16 {
        self.0
    }

    pub(crate) fn compression(self) -> Result<Compression, Malformed> {
        let id = (self.0 & Self::CODEC) as u8;
        Compression::from_id(id).ok_or(Malformed::BadCodec(id))
    }

    #[inline]
    pub(crate) fn timestamp_type(self) -> TimestampType {
        if self.has(Self::LOG_APPEND_TIME) { TimestampType::LogAppendTime } else { TimestampType::CreateTime }
    }

    /// Returns whether the batch is uncompressed, not transactional, and not a control batch.
    #[inline]
    pub(crate) fn is_plain(self) -> bool {
        !self.has(Self::CODEC | Self::TRANSACTIONAL | Self::CONTROL)
    }

    pub(crate) fn is_transactional(self) -> bool {
        self.has(Self::TRANSACTIONAL)
    }

    pub(crate) fn is_control(self) -> bool {
        self.has(Self::CONTROL)
    }

    /// Returns whether the base timestamp field holds the delete horizon.
    pub(crate) fn has_delete_horizon(self) -> bool {
        self.has(Self::DELETE_HORIZON)
    }

    pub(crate) fn with_compression(self, compression: Compression) -> Self {
        Attributes(self.0 & !Self::CODEC | i16::from(compression.id()))
    }

    pub(crate) fn with_timestamp_type(self, timestamp_type: TimestampType) -> Self {
        self.with(Self::LOG_APPEND_TIME, timestamp_type == TimestampType::LogAppendTime)
    }

    pub(crate) fn with_transactional(self, transactional: bool) -> Self {
        self.with(Self::TRANSACTIONAL, transactional)
    }

    pub(crate) fn with_control(self, control: bool) -> Self {
        self.with(Self::CONTROL, control)
    }

    pub(crate) fn with_delete_horizon(self, delete_horizon: bool) -> Self {
        self.with(Self::DELETE_HORIZON, delete_horizon)
    }

    #[inline]
    fn has(self, bit: i16) -> bool {
        self.0 & bit != 0
    }

    fn with(self, bit: i16, set: bool) -> Self {
        Attributes(if set { self.0 | bit } else { self.0 & !bit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codec_ids_match_kafka() {
        for (id, compression) in Compression::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(compression.id()), id);
            assert_eq!(Compression::from_id(compression.id()), Some(compression));
            assert_eq!(Compression::from_name(compression.name()), Some(compression));
        }
        for id in 5..8 {
            assert_eq!(Attributes::from_bits(id).compression(), Err(Malformed::BadCodec(id as u8)));
        }
    }

    /// The inputs have distinct values in all bytes, or all bits set in one or all bytes.
    #[test]
    fn batch_header_round_trips() {
        let counted: [u8; HEADER_LEN] = std::array::from_fn(|index| index as u8 + 1);
        let one_set = (0..HEADER_LEN).map(|set| std::array::from_fn(|index| if index == set { 0xff } else { 0 }));
        for bytes in one_set.chain([counted, [0xff; HEADER_LEN]]) {
            let mut destination = [0x55; HEADER_LEN];
            BatchHeader::from_prefix_unchecked(&bytes).unwrap().write(&mut destination);
            assert_eq!(destination, bytes);
        }
    }

    #[test]
    fn attribute_bits_are_independent() {
        let none = Attributes::default();
        let all = none
            .with_compression(Compression::Zstd)
            .with_timestamp_type(TimestampType::LogAppendTime)
            .with_transactional(true)
            .with_control(true)
            .with_delete_horizon(true);
        assert_eq!(all.bits(), 0x7c);
        assert_eq!(all.with_control(false).bits(), 0x5c);
        assert_eq!(all.with_compression(Compression::None).bits(), 0x78);
        assert!(!none.is_control() && !none.is_transactional() && !none.has_delete_horizon());
    }

    #[test]
    fn unknown_attribute_bits_are_ignored() {
        let attributes = Attributes::from_bits(0xff80_u16 as i16);
        assert_eq!(attributes.compression(), Ok(Compression::None));
        assert_eq!(attributes.timestamp_type(), TimestampType::CreateTime);
        assert!(!attributes.is_control());
    }

    #[test]
    fn codec_names_match_kafka() {
        assert_eq!(Compression::from_name("zstd"), Some(Compression::Zstd));
        assert_eq!(Compression::from_name("uncompressed"), None);
    }
}
