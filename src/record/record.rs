//! Records, as views into the bytes of their batch.
//!
//! ```text
//! varint  length         bytes after this field
//! i8      attributes     0
//! varlong timestampDelta relative to the batch's base timestamp
//! varint  offsetDelta    relative to the batch's base offset
//! varint  keyLength      negative: null        then the key
//! varint  valueLength    negative: null        then the value
//! varint  headerCount    then, for each: varint length, key, varint length (negative: null), value
//! ```

use std::borrow::Cow;
use std::fmt;
use std::iter::FusedIterator;

use super::batch::Batch;
use super::malformed::Malformed;
use super::varint::{FastVarintReader, read_varint, read_varlong};
use crate::types::{Offset, Timestamp, TimestampType};

/// A record of a log, borrowed from the bytes that were read.
///
/// It is a small view: copying it does not copy the key or the value, and its accessors are free.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    offset: Offset,
    timestamp: Timestamp,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    /// The bytes after the value: the header count and the headers.
    headers: &'a [u8],
    size: usize,
}

impl<'a> Record<'a> {
    /// Returns the record's offset in its partition.
    #[inline]
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the timestamp in milliseconds since the Unix epoch. This is the creation time or, in a topic with
    /// [`LogAppendTime`](TimestampType::LogAppendTime), the append time. It is -1 if the producer set none.
    #[inline]
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// Returns the key. A null key is `None`, which is distinct from an empty key.
    #[inline]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.key
    }

    /// Returns the value. `None` is a tombstone, which deletes the key in a compacted topic. An empty value is not a
    /// tombstone.
    #[inline]
    pub fn value(&self) -> Option<&'a [u8]> {
        self.value
    }

    /// Returns the value as text. Invalid UTF-8 is replaced with U+FFFD, and a tombstone is empty.
    pub fn text(&self) -> Cow<'a, str> {
        String::from_utf8_lossy(self.value.unwrap_or_default())
    }

    /// Returns the headers in the order in which they were written. Keys may repeat.
    #[inline]
    pub fn headers(&self) -> Headers<'a> {
        Headers::parse(self.headers).unwrap_or_default()
    }

    /// Returns the record's uncompressed size in its batch in bytes, including its length prefix.
    #[inline]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns whether the record's headers are well formed.
    #[inline(always)]
    pub(crate) fn has_valid_headers(&self) -> bool {
        self.headers == [0] || are_valid_nonempty_headers(self.headers)
    }

    /// Returns the encoded header count and headers.
    pub(crate) fn headers_bytes(&self) -> &'a [u8] {
        self.headers
    }
}

/// Two records are equal if their offsets, timestamps, keys, values and headers are equal.
impl PartialEq for Record<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.offset == other.offset
            && self.timestamp == other.timestamp
            && self.key == other.key
            && self.value == other.value
            && self.headers().eq(other.headers())
    }
}

impl Eq for Record<'_> {}

impl fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("offset", &self.offset)
            .field("timestamp", &self.timestamp)
            .field("key", &self.key.map(EscapedBytes))
            .field("value", &self.value.map(EscapedBytes))
            .field("headers", &self.headers())
            .finish()
    }
}

/// A record header: a key and a value that the producer attached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Header<'a> {
    key: &'a [u8],
    value: Option<&'a [u8]>,
}

impl<'a> Header<'a> {
    /// Returns the key as text. Invalid UTF-8, which Kafka's clients never write, is replaced with U+FFFD. Only that
    /// case allocates.
    #[inline]
    pub fn key(&self) -> Cow<'a, str> {
        String::from_utf8_lossy(self.key)
    }

    /// Returns the raw bytes of the key.
    #[inline]
    pub fn key_bytes(&self) -> &'a [u8] {
        self.key
    }

    /// Returns the value. A null value is `None`, which is distinct from an empty value.
    #[inline]
    pub fn value(&self) -> Option<&'a [u8]> {
        self.value
    }
}

impl fmt::Debug for Header<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.map(EscapedBytes);
        f.debug_struct("Header").field("key", &self.key()).field("value", &value).finish()
    }
}

/// An iterator that decodes the headers of a record one at a time, without allocating. The default value is empty.
#[derive(Clone, Copy, Default)]
pub struct Headers<'a> {
    rest: &'a [u8],
    remaining_count: usize,
}

impl<'a> Headers<'a> {
    /// Returns the first header with the given key, if any.
    pub fn get(mut self, key: &str) -> Option<Header<'a>> {
        self.find(|header| header.key_bytes() == key.as_bytes())
    }

    /// Skips the leading headers whose keys start with `prefix`.
    pub(crate) fn skip_prefixed(mut self, prefix: &str) -> Self {
        let mut ahead = self;
        while ahead.next().is_some_and(|header| header.key_bytes().starts_with(prefix.as_bytes())) {
            self = ahead;
        }
        self
    }

    /// Parses the header count, or returns `None` if it is invalid.
    #[inline]
    fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let count = read_varint(&mut bytes).ok()?;
        let left = usize::try_from(count).ok()?;
        // Like Kafka, reject only a header count that exceeds the number of remaining bytes, although each header takes
        // at least two bytes.
        (left <= bytes.len()).then_some(Headers { rest: bytes, remaining_count: left })
    }

    fn read(rest: &mut &'a [u8]) -> Option<Header<'a>> {
        let key = read_bytes(rest)??;
        let value = read_bytes(rest)?;
        Some(Header { key, value })
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = Header<'a>;

    #[inline]
    fn next(&mut self) -> Option<Header<'a>> {
        let left = self.remaining_count.checked_sub(1)?;
        let header = Self::read(&mut self.rest)?;
        self.remaining_count = left;
        Some(header)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.remaining_count))
    }
}

impl fmt::Debug for Headers<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(*self).finish()
    }
}

/// Prints bytes as a string with escapes.
struct EscapedBytes<'a>(&'a [u8]);

impl fmt::Debug for EscapedBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// An iterator over the records of a batch that [`Batch::check_records`] has accepted.
///
/// It yields no `Result`, because decoding cannot fail after that check. On unchecked or modified bytes it stops early.
/// A reader can pause in the middle of a batch by saving [`position`](RecordIter::position) and
/// [`remaining`](RecordIter::remaining), and resume from them later.
#[derive(Clone, Debug)]
pub(crate) struct RecordIter<'a> {
    record_bytes: &'a [u8],
    /// The part of `record_bytes` that has not been decoded yet.
    rest: &'a [u8],
    remaining: usize,
    base_offset: Offset,
    base_timestamp: Timestamp,
    /// Mask for timestamp deltas: all ones for `CreateTime`, and 0 for `LogAppendTime`, which ignores them.
    timestamp_delta_mask: i64,
}

impl<'a> RecordIter<'a> {
    /// Iterates over all records of `batch`. `record_bytes` must start with its uncompressed records.
    #[inline]
    pub(crate) fn new(batch: Batch<'_>, record_bytes: &'a [u8]) -> Self {
        Self::resume(batch, record_bytes, 0, usize::try_from(batch.record_count()).unwrap_or(0))
    }

    /// Creates an empty iterator.
    #[inline]
    pub(crate) fn empty() -> Self {
        RecordIter {
            record_bytes: &[],
            rest: &[],
            remaining: 0,
            base_offset: 0,
            base_timestamp: 0,
            timestamp_delta_mask: 0,
        }
    }

    /// Like [`new`](Self::new), but yields the records' create times even if the batch is marked `LogAppendTime`.
    pub(crate) fn with_create_time(batch: Batch<'_>, record_bytes: &'a [u8]) -> Self {
        RecordIter {
            base_timestamp: batch.base_timestamp(),
            timestamp_delta_mask: -1,
            ..Self::new(batch, record_bytes)
        }
    }

    /// Resumes iteration at byte `position` of `record_bytes`, where `remaining` records are left.
    #[inline]
    pub(crate) fn resume(batch: Batch<'_>, record_bytes: &'a [u8], position: usize, remaining: usize) -> Self {
        let (base_timestamp, timestamp_delta_mask) = match batch.timestamp_type() {
            TimestampType::CreateTime => (batch.base_timestamp(), -1),
            TimestampType::LogAppendTime => (batch.max_timestamp(), 0),
        };
        let rest = record_bytes.get(position..).unwrap_or_default();
        RecordIter {
            record_bytes,
            rest,
            remaining,
            base_offset: batch.base_offset(),
            base_timestamp,
            timestamp_delta_mask,
        }
    }

    /// Returns the number of bytes of `record_bytes` consumed so far.
    #[inline]
    pub(crate) fn position(&self) -> usize {
        self.record_bytes.len() - self.rest.len()
    }

    /// Returns whether all records and all bytes have been consumed.
    #[inline]
    pub(crate) fn is_at_end(&self) -> bool {
        self.remaining == 0 && self.rest.is_empty()
    }

    /// Returns the number of remaining records.
    #[inline]
    pub(crate) fn remaining(&self) -> usize {
        self.remaining
    }

    /// Returns the bytes that have not been decoded yet.
    #[inline]
    pub(crate) fn remaining_bytes(&self) -> &'a [u8] {
        self.rest
    }

    /// Skips up to `count` records by their length prefix, without decoding them. Returns `None` at an invalid length.
    #[inline(always)]
    pub(crate) fn skip_by_length(&mut self, count: usize) -> Option<()> {
        for _ in 0..count.min(self.remaining) {
            self.rest = match FastVarintReader::new(self.rest, 0)
                .and_then(|mut reader| Some(reader.read_length()? + reader.position))
            {
                Some(size) => self.rest.get(size..)?,
                None => skip_long_record(self.rest)?,
            };
            self.remaining -= 1;
        }
        Some(())
    }
}

/// Returns the bytes after the first record of `bytes`, whatever the size of its length prefix.
#[inline(never)]
fn skip_long_record(mut bytes: &[u8]) -> Option<&[u8]> {
    let length = usize::try_from(read_varint(&mut bytes).ok()?).ok()?;
    bytes.get(length..)
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Record<'a>;

    // When `next` is inlined into the caller's loop, the record stays in registers and its unused fields are not
    // computed. That halves the decoding time.
    #[inline(always)]
    fn next(&mut self) -> Option<Record<'a>> {
        let remaining = self.remaining.checked_sub(1)?;
        let (raw, rest) = match RawRecord::read_fast(self.rest) {
            Some(short) => short,
            None => RawRecord::read(self.rest, 0).ok()?,
        };
        let size = self.rest.len() - rest.len();
        self.rest = rest;
        self.remaining = remaining;
        Some(Record {
            offset: self.base_offset.wrapping_add(i64::from(raw.offset_delta)),
            timestamp: self.base_timestamp.wrapping_add(raw.timestamp_delta & self.timestamp_delta_mask),
            key: raw.key,
            value: raw.value,
            headers: raw.headers,
            size,
        })
    }

    /// Skips records by their length prefix, without decoding them.
    fn nth(&mut self, count: usize) -> Option<Record<'a>> {
        self.skip_by_length(count)?;
        self.next()
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.remaining))
    }
}

impl FusedIterator for RecordIter<'_> {}

/// A record's fields as stored, with deltas instead of an absolute offset and timestamp.
pub(super) struct RawRecord<'a> {
    pub(super) offset_delta: i32,
    timestamp_delta: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// Decodes the record at the start of `record_bytes`, except for its headers. Returns it and the remaining bytes. `index`
    /// is only used in errors.
    #[inline(never)]
    pub(super) fn read(record_bytes: &'a [u8], index: i32) -> Result<(Self, &'a [u8]), Malformed> {
        let bad_length = Malformed::BadRecord { index };
        let mut rest = record_bytes;
        let length = read_varint(&mut rest)?;
        let length = usize::try_from(length).map_err(|_| bad_length)?;
        let (mut body, tail) = rest.split_at_checked(length).ok_or(bad_length)?;
        let (_attributes, fields) = body.split_first().ok_or(bad_length)?;
        body = fields;
        let timestamp_delta = read_varlong(&mut body)?;
        let offset_delta = read_varint(&mut body)?;
        let key = read_bytes(&mut body).ok_or(bad_length)?;
        let value = read_bytes(&mut body).ok_or(bad_length)?;
        Ok((RawRecord { offset_delta, timestamp_delta, key, value, headers: body }, tail))
    }

    /// The fast path of [`read`](Self::read), for the common case that all lengths and deltas take one or two bytes and
    /// the record is not within the last few bytes of `record_bytes`. `None` only means that the caller must use `read`.
    ///
    /// Each group of varints is decoded from one word, with one bounds check. No sum can overflow, because no value
    /// exceeds 8191.
    #[inline(always)]
    pub(super) fn read_fast(record_bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let head: &[u8; 16] = record_bytes.first_chunk()?;
        let mut reader = FastVarintReader::new(head, 0)?;
        let length = reader.read_length()?;
        let (record, tail) = record_bytes.split_at_checked(reader.position + length)?;
        reader.skip(1); // the attributes
        let timestamp_delta = reader.read_signed()?;
        let offset_delta = reader.read_length()?;
        // `FastVarintReader` holds only eight bytes, and up to seven are consumed by now. Create a new reader for the
        // next varints.
        let mut reader = FastVarintReader::new(head, reader.position)?;
        let mut key = None;
        if !reader.skip_null() {
            let length = reader.read_length()?;
            key = Some(record.get(reader.position..reader.position + length)?);
            reader = FastVarintReader::new(record_bytes, reader.position + length)?;
        }
        let mut value = None;
        if let Some(length) = reader.read_length() {
            value = Some(record.get(reader.position..reader.position + length)?);
            reader.position += length;
        } else if !reader.skip_null() {
            return None;
        }
        let headers = record.get(reader.position..)?;
        let (timestamp_delta, offset_delta) = (i64::from(timestamp_delta), offset_delta as i32);
        Some((RawRecord { offset_delta, timestamp_delta, key, value, headers }, tail))
    }

    /// Checks that the headers fill exactly the rest of the record. `index` is only used in errors.
    #[inline(always)]
    pub(super) fn check_headers(&self, index: i32) -> Result<(), Malformed> {
        if self.headers == [0] { Ok(()) } else { Self::check_nonempty_headers(self.headers, index) }
    }

    #[inline(never)]
    fn check_nonempty_headers(bytes: &[u8], index: i32) -> Result<(), Malformed> {
        let mut headers = Headers::parse(bytes).ok_or(Malformed::BadHeader { index })?;
        headers.by_ref().for_each(drop);
        match (headers.remaining_count, headers.rest) {
            (0, []) => Ok(()),
            (0, _) => Err(Malformed::BadRecord { index }),
            _ => Err(Malformed::BadHeader { index }),
        }
    }
}

/// Returns whether `bytes` is exactly a header count followed by that many well-formed headers.
#[inline(never)]
fn are_valid_nonempty_headers(bytes: &[u8]) -> bool {
    let Some(mut headers) = Headers::parse(bytes) else { return false };
    headers.by_ref().for_each(drop);
    headers.remaining_count == 0 && headers.rest.is_empty()
}

/// Reads a length-prefixed byte string. Returns `Some(None)` for null, and `None` if it is malformed.
#[inline(always)]
#[expect(clippy::option_option, reason = "null and malformed are different things")]
fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = read_varint(rest).ok()?;
    let Ok(length) = usize::try_from(length) else { return Some(None) };
    let (bytes, tail) = rest.split_at_checked(length)?;
    *rest = tail;
    Some(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::super::{BatchBuilder, Compression};
    use super::*;

    /// Encodes one record, decodes it, and passes it to `check`.
    fn with_record(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
        check: impl FnOnce(Record<'_>),
    ) {
        let mut builder = BatchBuilder::new();
        builder.push(7, key, value, headers.iter().copied());
        let batch = Batch::parse_first(builder.finish(Compression::None, None).unwrap()).unwrap().unwrap();
        assert_eq!(batch.check_records(batch.records_bytes()), Ok(()));
        check(RecordIter::new(batch, batch.records_bytes()).next().unwrap());
    }

    #[test]
    fn null_and_empty_fields_stay_distinct() {
        for key in [None, Some(&b""[..])] {
            for value in [None, Some(&b""[..])] {
                with_record(key, value, &[("h", key), ("", value)], |record| {
                    assert_eq!((record.key(), record.value()), (key, value));
                    let headers: Vec<_> = record.headers().map(|h| (h.key_bytes(), h.value())).collect();
                    assert_eq!(headers, [(&b"h"[..], key), (&b""[..], value)]);
                });
            }
        }
    }

    #[test]
    fn header_lookup_returns_first_header_with_the_key() {
        let headers = [("a", None), ("b", Some(&b"1"[..])), ("b", Some(&b"2"[..]))];
        with_record(None, None, &headers, |record| {
            assert_eq!(record.headers().count(), 3);
            assert_eq!(record.headers().get("b").unwrap().value(), Some(&b"1"[..]));
            assert_eq!(record.headers().get("c"), None);
        });
    }

    #[test]
    fn header_key_is_copied_only_if_not_utf8() {
        assert!(matches!(Header { key: "é".as_bytes(), value: None }.key(), Cow::Borrowed("é")));
        assert_eq!(Header { key: b"a\xff", value: None }.key(), "a\u{fffd}");
    }

    #[test]
    fn record_with_invalid_header_count_has_no_headers() {
        for bytes in [&[][..], &[0x01], &[0x02], &[0x80], &[0x06, 0x00, 0x00]] {
            let record = Record { offset: 0, timestamp: 0, key: None, value: None, headers: bytes, size: 0 };
            assert_eq!(record.headers().count(), 0);
        }
    }

    #[test]
    fn debug_output_of_record_shows_bytes_as_text() {
        with_record(Some(b"k\0"), None, &[("h", Some(b"v"))], |record| {
            assert_eq!(
                format!("{record:?}"),
                r#"Record { offset: 0, timestamp: 7, key: Some("k\x00"), value: None, headers: [Header { key: "h", value: Some("v") }] }"#
            );
        });
    }
}
