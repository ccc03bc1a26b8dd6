//! The fast path for appending a record without headers: its varint fields are encoded up front.

use super::varint::{zigzag_32, zigzag_64};
use crate::types::Timestamp;

/// The varint fields of a record, encoded before the record is appended to a batch.
///
/// The builder needs the record's size to decide whether the record fits into the batch, and that size depends on the
/// lengths of the varints. Encoding them first avoids computing those lengths twice. The encoded deltas are relative to
/// the batch's current state, so they become invalid when the batch changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreEncodedRecord {
    pub(super) timestamp: Timestamp,
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    /// Encoded size of the record in bytes.
    size: usize,
    /// The encoded record length, attributes and timestamp delta, which take at most 3, 1 and 2 bytes.
    length_attributes_timestamp: PackedBytes,
    /// The encoded offset delta and key length, which take at most 3 and 2 bytes.
    offset_delta_and_key_len: PackedBytes,
    /// The encoded length of the record's value, which takes at most 3 bytes.
    value_len: PackedBytes,
}

impl PreEncodedRecord {
    /// Spare capacity in bytes that the output buffer must have beyond the end of the record, because varints are
    /// written as whole 8-byte words.
    pub(super) const SPARE_CAPACITY_BYTES: usize = PackedBytes::SPARE_CAPACITY_BYTES;

    /// Encodes the fields, or returns `None` if one needs more bytes than the fast path allows, as with a key of 8 KiB
    /// or more or a value of nearly 1 MiB.
    #[inline(always)]
    pub(super) fn new(
        timestamp: Timestamp,
        timestamp_delta: i64,
        offset_delta: i32,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Option<Self> {
        let timestamp_bytes = PackedBytes::varint_up_to_2_bytes(u32::try_from(zigzag_64(timestamp_delta)).ok()?)?;
        let offset = PackedBytes::varint_up_to_3_bytes(zigzag_32(offset_delta))?;
        let key_len = key.map_or(Some(PackedBytes::NULL), |key| PackedBytes::varint_up_to_2_bytes(zigzag_len(key)?))?;
        let value_len =
            value.map_or(Some(PackedBytes::NULL), |value| PackedBytes::varint_up_to_3_bytes(zigzag_len(value)?))?;
        let numbers = timestamp_bytes.len() + offset.len() + key_len.len() + value_len.len();
        let body = 2 + numbers + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len); // 2: attributes, header count
        let len = PackedBytes::varint_up_to_3_bytes(2 * u32::try_from(body).ok()?)?;
        let head = len.concat(PackedBytes::ZERO).concat(timestamp_bytes);
        let middle = offset.concat(key_len);
        Some(PreEncodedRecord {
            timestamp,
            timestamp_delta,
            offset_delta,
            size: body + len.len(),
            length_attributes_timestamp: head,
            offset_delta_and_key_len: middle,
            value_len,
        })
    }

    /// Returns the number of bytes that the record adds to the batch.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Appends the record, with the given key and value, to `out`.
    #[inline(always)]
    pub(super) fn write(&self, key: Option<&[u8]>, value: Option<&[u8]>, out: &mut Vec<u8>) {
        out.reserve(self.size + PackedBytes::SPARE_CAPACITY_BYTES);
        self.length_attributes_timestamp.write(out);
        match key {
            None => self.offset_delta_and_key_len.concat(self.value_len).write(out),
            Some(key) => {
                self.offset_delta_and_key_len.write(out);
                out.extend_from_slice(key);
                self.value_len.write(out);
            }
        }
        out.extend_from_slice(value.unwrap_or_default());
        out.push(0); // no headers
    }
}

/// Returns the zig-zag encoding of the slice's length, which is twice the length.
#[inline(always)]
fn zigzag_len(bytes: &[u8]) -> Option<u32> {
    u32::try_from(bytes.len()).ok()?.checked_mul(2)
}

/// Up to eight encoded bytes, packed into a word so that one store appends them regardless of their count.
#[derive(Clone, Copy, Debug)]
struct PackedBytes {
    /// The bytes, with the first one in the least significant position.
    word: u64,
    bit_count: u32,
}

impl PackedBytes {
    const ZERO: PackedBytes = PackedBytes { word: 0, bit_count: 8 };
    /// The varint -1, which is the length of a null key or value.
    const NULL: PackedBytes = PackedBytes { word: 1, bit_count: 8 };
    /// Bytes of spare capacity that the output buffer needs, because all eight bytes of the word are always written.
    const SPARE_CAPACITY_BYTES: usize = 8;

    /// Encodes a varint of one or two bytes.
    #[inline(always)]
    fn varint_up_to_2_bytes(number: u32) -> Option<Self> {
        match number {
            0..0x80 => Some(PackedBytes { word: u64::from(number), bit_count: 8 }),
            0x80..0x4000 => {
                Some(PackedBytes { word: u64::from(number & 0x7f | 0x80 | number << 1 & 0x7f00), bit_count: 16 })
            }
            _ => None,
        }
    }

    /// Encodes a varint of one to three bytes.
    #[inline(always)]
    fn varint_up_to_3_bytes(number: u32) -> Option<Self> {
        match number {
            0x4000..0x20_0000 => {
                let groups = number & 0x7f | number << 1 & 0x7f00 | number << 2 & 0x7f_0000;
                Some(PackedBytes { word: u64::from(groups | 0x8080), bit_count: 24 })
            }
            _ => PackedBytes::varint_up_to_2_bytes(number),
        }
    }

    /// Concatenates `self` and `next`, which together must have at most eight bytes.
    #[inline(always)]
    fn concat(self, next: PackedBytes) -> Self {
        debug_assert!(self.bit_count + next.bit_count <= u64::BITS && self.bit_count < u64::BITS);
        PackedBytes { word: self.word | next.word << self.bit_count, bit_count: self.bit_count + next.bit_count }
    }

    #[inline(always)]
    fn len(self) -> usize {
        self.bit_count as usize / 8
    }

    #[inline(always)]
    fn write(self, out: &mut Vec<u8>) {
        let end = out.len() + self.len();
        out.extend_from_slice(&self.word.to_le_bytes());
        out.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::BatchBuilder;
    use crate::search_size::search_size;

    /// Pushes the record at offset delta `count` through both the fast and the slow path, and compares the batches.
    /// Returns whether the fast path applied.
    fn paths_agree(count: i32, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        let (mut one, mut other) = (BatchBuilder::new(), BatchBuilder::new());
        for builder in [&mut one, &mut other] {
            if count > 0 {
                builder.push_at(count - 1, 1000, None, None, std::iter::empty());
            }
        }
        let Some(encoded) = one.pre_encode(timestamp, key, value) else { return false };
        let before = one.len();
        assert_eq!(encoded.size(), other.record_size(timestamp, key, value, std::iter::empty()));
        let delta = one.push_pre_encoded(&encoded, key, value);
        assert_eq!(one.len() - before, encoded.size());
        assert_eq!(delta, other.push(timestamp, key, value, std::iter::empty()));
        let [one, other] = [&mut one, &mut other].map(|builder| builder.finish(Default::default(), None).unwrap());
        assert!(one == other, "{count} {timestamp} {:?} {:?}", key.map(<[u8]>::len), value.map(<[u8]>::len));
        true
    }

    #[test]
    fn fast_path_encodes_same_bytes_as_slow_path() {
        let bytes = vec![7; 1 << 20];
        let of = |len: Option<usize>| len.map(|len| &bytes[..len]);
        let keys = [None, Some(0), Some(1), Some(63), Some(64), Some(100), Some(8191)];
        let values =
            [None, Some(0), Some(1), Some(50), Some(63), Some(64), Some(8100), Some(8191), Some(8192), Some(1 << 19)];
        for count in [0, 1, 63, 64, 65, 8191, 8192, 8193, 1_048_575] {
            for timestamp in [1000, 1001, 999, 1063, 1064, 936, 935, 9191, -7192].into_iter().step_by(search_size(4, 1))
            {
                for (key, value) in keys.iter().flat_map(|key| values.iter().map(move |value| (*key, *value))) {
                    assert!(paths_agree(count, timestamp, of(key), of(value)), "{count} {timestamp} {key:?} {value:?}");
                }
            }
        }
    }

    #[test]
    fn fast_path_is_not_used_for_records_with_long_varints() {
        let bytes = vec![7; 1 << 20];
        assert!(
            paths_agree(1, 9191, None, None)
                && !paths_agree(1, 9192, None, None)
                && !paths_agree(1, i64::MAX, None, None)
        );
        assert!(
            paths_agree(1, -7192, None, None)
                && !paths_agree(1, -7193, None, None)
                && !paths_agree(1, i64::MIN, None, None)
        );
        assert!(paths_agree(1_048_575, 1000, None, None) && !paths_agree(1_048_576, 1000, None, None));
        assert!(paths_agree(1, 1000, Some(&bytes[..8191]), None) && !paths_agree(1, 1000, Some(&bytes[..8192]), None));
        assert!(
            paths_agree(1, 1000, None, Some(&bytes[..1_048_567]))
                && !paths_agree(1, 1000, None, Some(&bytes[..1_048_568]))
        );
        assert!(!paths_agree(1, 1000, None, Some(&bytes)));
    }
}
