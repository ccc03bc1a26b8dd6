//! The fast path for encoding a record whose varints are short, as they are in any record below 8 KiB.

use super::varint::zigzag_64;

/// The varint fields of a record, zig-zag encoded and measured before the record is written to a batch.
///
/// The builder needs the record's size to decide whether the record fits into the batch. The deltas are relative to the
/// batch's current state, so they become invalid when the batch changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreEncodedRecord<'a> {
    /// The record's length, attributes, timestamp delta and offset delta.
    head: PackedBytes,
    key: Field<'a>,
    value: Field<'a>,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
    size: usize,
}

/// The smallest numbers whose varints have two, three and four bytes.
const TWO_BYTES: usize = 1 << 7;
const THREE_BYTES: usize = 1 << 14;
const FOUR_BYTES: usize = 1 << 21;

impl<'a> PreEncodedRecord<'a> {
    /// Bytes that the output must have beyond the end of the record, because varints are stored as whole words.
    pub(super) const SPARE_CAPACITY_BYTES: usize = size_of::<u64>();

    /// Measures a record. Returns `None` if its offset delta needs more than three bytes, its header count more than
    /// one, or another field more than two.
    #[inline(always)]
    pub(super) fn new(
        timestamp_delta: i64,
        offset_delta: u32,
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        headers: &'a [(&'a str, Option<&'a [u8]>)],
    ) -> Option<Self> {
        let headers_len = if headers.is_empty() { 0 } else { headers_len(headers)? };
        let timestamp_delta = usize::try_from(zigzag_64(timestamp_delta)).ok().filter(|delta| *delta < THREE_BYTES)?;
        let offset_delta = PackedBytes::varint_of_up_to_three_bytes((offset_delta as usize).checked_mul(2)?)?;
        let deltas = PackedBytes::byte(0).then(PackedBytes::varint(timestamp_delta).then(offset_delta)); // 0: attributes
        let (key, value) = (Field::new(key), Field::new(value));
        let body_len = deltas.len + key.len() + value.len() + 1 + headers_len; // 1: header count
        if THREE_BYTES / 2 <= body_len {
            return None; // a short body implies short lengths of the key, the value and the headers
        }
        let prefix = PackedBytes::varint(2 * body_len);
        Some(PreEncodedRecord { head: prefix.then(deltas), key, value, headers, size: prefix.len + body_len })
    }

    /// Returns the number of bytes that the record adds to the batch.
    #[inline(always)]
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Writes the record to the start of `out`. Returns `None` if `out` lacks the record's size and the spare capacity.
    #[inline(always)]
    pub(super) fn write(&self, out: &mut [u8]) -> Option<()> {
        let out = self.key.write(self.head.write(out)?)?;
        let (value, rest) = self.value.length.write(out)?.split_at_mut_checked(self.value.bytes.len())?;
        let (count, headers) = rest.split_first_mut()?;
        *count = 2 * self.headers.len() as u8;
        if !self.headers.is_empty() {
            write_headers(headers, self.headers)?;
        }
        value.copy_from_slice(self.value.bytes); // last, so that no state has to outlive the call
        Some(())
    }
}

/// Up to eight encoded bytes in a word, the first in its lowest bits. They are written with one store.
#[derive(Clone, Copy, Debug)]
struct PackedBytes {
    word: u64,
    len: usize,
}

impl PackedBytes {
    #[inline(always)]
    fn byte(byte: u8) -> Self {
        PackedBytes { word: byte.into(), len: 1 }
    }

    /// Encodes a number below `THREE_BYTES`. The result for a larger number is invalid.
    #[inline(always)]
    fn varint(number: usize) -> Self {
        let word = number as u64;
        if number < TWO_BYTES {
            return PackedBytes { word, len: 1 };
        }
        PackedBytes { word: word.wrapping_add(word & !0x7f) | 0x80, len: 2 } // the sum moves the high bits up by one
    }

    #[inline(always)]
    fn varint_of_up_to_three_bytes(number: usize) -> Option<Self> {
        if number < THREE_BYTES {
            return Some(PackedBytes::varint(number));
        }
        (number < FOUR_BYTES).then(|| PackedBytes::byte(number as u8 | 0x80).then(PackedBytes::varint(number >> 7)))
    }

    /// Concatenates the bytes, which must be at most eight together.
    #[inline(always)]
    fn then(self, next: PackedBytes) -> Self {
        PackedBytes { word: self.word | next.word << (8 * self.len), len: self.len + next.len }
    }

    /// Stores the whole word at the start of `out`, and returns the space after the encoded bytes.
    #[inline(always)]
    fn write(self, out: &mut [u8]) -> Option<&mut [u8]> {
        *out.first_chunk_mut()? = self.word.to_le_bytes();
        out.get_mut(self.len..)
    }
}

/// A key, a value or a part of a header. Its encoding is valid only if it is shorter than 8 KiB.
#[derive(Clone, Copy, Debug)]
struct Field<'a> {
    length: PackedBytes,
    bytes: &'a [u8],
}

impl<'a> Field<'a> {
    #[inline(always)]
    fn new(bytes: Option<&'a [u8]>) -> Self {
        /// The zig-zag encoding of -1.
        const NULL_LENGTH: u8 = 1;
        match bytes {
            None => Field { length: PackedBytes::byte(NULL_LENGTH), bytes: &[] },
            Some(bytes) => Field { length: PackedBytes::varint(2 * bytes.len()), bytes },
        }
    }

    #[inline(always)]
    fn len(&self) -> usize {
        self.length.len + self.bytes.len()
    }

    /// Writes the field to the start of `out`, and returns the space after it.
    #[inline(always)]
    fn write<'o>(&self, out: &'o mut [u8]) -> Option<&'o mut [u8]> {
        let out = self.length.write(out)?;
        if self.bytes.is_empty() {
            return Some(out);
        }
        let (bytes, rest) = out.split_at_mut_checked(self.bytes.len())?;
        bytes.copy_from_slice(self.bytes);
        Some(rest)
    }
}

/// Returns the encoded size of `headers` without their count, or `None` if the count needs more than one byte.
#[inline(never)]
fn headers_len(headers: &[(&str, Option<&[u8]>)]) -> Option<usize> {
    let header_len = |(name, value): &(&str, Option<&[u8]>)| {
        // The length is bounded, so that the sum cannot overflow.
        (Field::new(Some(name.as_bytes())).len() + Field::new(*value).len()).min(THREE_BYTES)
    };
    (headers.len() < TWO_BYTES / 2).then(|| headers.iter().map(header_len).sum())
}

#[inline(never)]
fn write_headers(mut out: &mut [u8], headers: &[(&str, Option<&[u8]>)]) -> Option<()> {
    for (name, value) in headers {
        out = Field::new(*value).write(Field::new(Some(name.as_bytes())).write(out)?)?;
    }
    Some(())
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
        let before = one.len();
        let Some(size) = one.push_short_record(usize::MAX, timestamp, key, value, &[]) else { return false };
        assert_eq!(size, other.record_size(timestamp, key, value, std::iter::empty()));
        assert_eq!(one.len() - before, size);
        assert_eq!(one.last_offset_delta(), other.push(timestamp, key, value, std::iter::empty()));
        let [one, other] = [&mut one, &mut other].map(|builder| builder.finish(Default::default(), None).unwrap());
        assert!(one == other, "{count} {timestamp} {:?} {:?}", key.map(<[u8]>::len), value.map(<[u8]>::len));
        true
    }

    #[test]
    fn fast_path_encodes_same_bytes_as_slow_path() {
        let bytes = vec![7; 1 << 20];
        let of = |len: Option<usize>| len.map(|len| &bytes[..len]);
        let keys = [None, Some(0), Some(1), Some(63), Some(64), Some(100), Some(4000)];
        let values = [None, Some(0), Some(1), Some(50), Some(56), Some(57), Some(58), Some(63), Some(64), Some(4100)];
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
    fn headers_are_encoded_alike_on_both_sides_of_each_length_limit() {
        let text = "x".repeat(8192);
        let lens = [0, 1, 63, 64, 4000, 8191, 8192];
        for (name_len, value_len) in
            lens.iter().flat_map(|name| lens.map(Some).into_iter().chain([None]).map(move |value| (*name, value)))
        {
            for count in [1, 2, 63, 64] {
                let headers = vec![(&text[..name_len], value_len.map(|len| &text.as_bytes()[..len])); count];
                let (mut one, mut other) = (BatchBuilder::new(), BatchBuilder::new());
                let size = one.push_if_fits(usize::MAX, 5, Some(b"k"), Some(b"v"), &headers).unwrap();
                other.push(5, Some(b"k"), Some(b"v"), headers.iter().copied());
                assert_eq!(size + crate::record::HEADER_LEN, other.len());
                let size_max = BatchBuilder::single_record_batch_size_max(Some(b"k"), Some(b"v"), headers.into_iter());
                assert!(other.len() <= size_max);
                assert!(one.finish_uncompressed() == other.finish_uncompressed(), "{name_len} {value_len:?} {count}");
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
        assert!(paths_agree(1, 1000, Some(&bytes[..8184]), None) && !paths_agree(1, 1000, Some(&bytes[..8185]), None));
        assert!(paths_agree(1, 1000, None, Some(&bytes[..8184])) && !paths_agree(1, 1000, None, Some(&bytes[..8185])));
        assert!(!paths_agree(1, 1000, None, Some(&bytes)));
    }
}
