//! The fast path for encoding a record whose varints are short, as they are in any record below 8 KiB.

use super::varint::zigzag_64;

/// The varint fields of a record, zig-zag encoded and measured before the record is written to a batch.
///
/// The builder needs the record's size to decide whether the record fits into the batch. The deltas are relative to the
/// batch's current state, so they become invalid when the batch changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreEncodedRecord<'a> {
    /// Size in bytes, excluding the length prefix.
    body_len: usize,
    timestamp_delta: usize,
    offset_delta: usize,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
}

/// The smallest numbers whose varints have two, three and four bytes.
const TWO_BYTES: usize = 1 << 7;
const THREE_BYTES: usize = 1 << 14;
const FOUR_BYTES: usize = 1 << 21;

impl<'a> PreEncodedRecord<'a> {
    /// Bytes that the output must have beyond the end of the record, so that one bounds check covers all fields before
    /// the key.
    pub(super) const SPARE_CAPACITY_BYTES: usize = 8;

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
        let timestamp_delta = usize::try_from(zigzag_64(timestamp_delta)).ok()?;
        let offset_delta = (offset_delta as usize).checked_mul(2)?;
        let deltas_len =
            varint_len(timestamp_delta) + varint_len(offset_delta) + usize::from(THREE_BYTES <= offset_delta);
        let mut body_len = 2 + deltas_len + field_len(key) + field_len(value); // 2: attributes, header count
        if !headers.is_empty() {
            body_len += headers_len(headers)?;
        }
        // A short body implies short lengths of the key, the value and the headers.
        let is_short = body_len < THREE_BYTES / 2 && timestamp_delta < THREE_BYTES && offset_delta < FOUR_BYTES;
        is_short.then_some(PreEncodedRecord { body_len, timestamp_delta, offset_delta, key, value, headers })
    }

    /// Returns the number of bytes that the record adds to the batch.
    #[inline(always)]
    pub(super) fn size(&self) -> usize {
        varint_len(2 * self.body_len) + self.body_len
    }

    /// Writes the record to the start of `out`. Returns `None` if `out` lacks the record's size and the spare capacity.
    #[inline(always)]
    pub(super) fn write(&self, out: &mut [u8]) -> Option<()> {
        let head = out.first_chunk_mut::<12>()?;
        let mut at = write_varint(head, 0, 2 * self.body_len)?;
        *head.get_mut(at)? = 0; // attributes
        at = write_varint(head, at + 1, self.timestamp_delta)?;
        let mut offset_delta = self.offset_delta;
        if THREE_BYTES <= offset_delta {
            *head.get_mut(at)? = offset_delta as u8 | 0x80;
            (at, offset_delta) = (at + 1, offset_delta >> 7);
        }
        at = write_varint(head, at, offset_delta)?;
        at = write_field(out, at, self.key)?;
        let (value, rest) = write_length(out, at, self.value)?;
        let (count, headers) = rest.split_first_mut()?;
        *count = 2 * self.headers.len() as u8;
        if !self.headers.is_empty() {
            write_headers(headers, self.headers)?;
        }
        value.copy_from_slice(self.value.unwrap_or_default()); // last, so that no state has to outlive the call
        Some(())
    }
}

/// Returns the length of a varint of one or two bytes.
#[inline(always)]
fn varint_len(number: usize) -> usize {
    1 + usize::from(TWO_BYTES <= number)
}

/// Returns the encoded size of a key or value, if that is below 8 KiB, and otherwise a size of at least 8 KiB.
#[inline(always)]
fn field_len(bytes: Option<&[u8]>) -> usize {
    match bytes {
        None => 1,
        Some(bytes) => varint_len(2 * bytes.len()) + bytes.len(),
    }
}

/// Returns the encoded size of `headers` without their count, or `None` if the count needs more than one byte.
#[inline(never)]
fn headers_len(headers: &[(&str, Option<&[u8]>)]) -> Option<usize> {
    let header_len = |(name, value): &(&str, Option<&[u8]>)| {
        (field_len(Some(name.as_bytes())) + field_len(*value)).min(THREE_BYTES) // bounded, so that the sum cannot overflow
    };
    (headers.len() < TWO_BYTES / 2).then(|| headers.iter().map(header_len).sum())
}

#[inline(never)]
fn write_headers(out: &mut [u8], headers: &[(&str, Option<&[u8]>)]) -> Option<()> {
    let mut at = 0;
    for (name, value) in headers {
        at = write_field(out, at, Some(name.as_bytes()))?;
        at = write_field(out, at, *value)?;
    }
    Some(())
}

/// Writes `bytes` with their length at position `at`, and returns the position after them.
#[inline(always)]
fn write_field(out: &mut [u8], at: usize, bytes: Option<&[u8]>) -> Option<usize> {
    let Some(bytes) = bytes else { return write_varint(out, at, NULL_LENGTH) };
    let at = write_varint(out, at, 2 * bytes.len())?;
    out.get_mut(at..at + bytes.len())?.copy_from_slice(bytes);
    Some(at + bytes.len())
}

/// Writes the length of `bytes` at position `at`. Returns the space for the bytes, and the space after it.
#[inline(always)]
fn write_length<'o>(out: &'o mut [u8], at: usize, bytes: Option<&[u8]>) -> Option<(&'o mut [u8], &'o mut [u8])> {
    let (number, len) = match bytes {
        None => (NULL_LENGTH, 0),
        Some(bytes) => (2 * bytes.len(), bytes.len()),
    };
    let at = write_varint(out, at, number)?;
    out.get_mut(at..)?.split_at_mut_checked(len)
}

/// The zig-zag encoding of -1, which is the length of a null key or value.
const NULL_LENGTH: usize = 1;

/// Writes a varint of one or two bytes at position `at`, and returns the position after it.
#[inline(always)]
fn write_varint(out: &mut [u8], at: usize, number: usize) -> Option<usize> {
    if number < TWO_BYTES {
        *out.get_mut(at)? = number as u8;
        return Some(at + 1);
    }
    out.get_mut(at..at + 2)?.copy_from_slice(&[number as u8 | 0x80, (number >> 7) as u8]);
    Some(at + 2)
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
