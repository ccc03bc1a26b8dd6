//! Encoding and decoding of Kafka's primitive types, in the classic and flexible encodings. It is independent of any
//! record type.
//!
//! | type | classic | flexible |
//! |---|---|---|
//! | i16, i32, i64 | fixed width, big-endian | same |
//! | uuid | 16 bytes | same |
//! | string | i16 length, UTF-8 | uvarint(length + 1), UTF-8 |
//! | bytes | i32 length | uvarint(length + 1) |
//! | array | i32 count | uvarint(count + 1) |
//! | null for the three above | length -1 | uvarint 0 |
//! | end of a struct | nothing | uvarint count, then for each tag uvarint tag, uvarint size, bytes |
//!
//! A uvarint has 7 bits per byte, least significant first, and at most 5 bytes. Tags are in ascending order. A string
//! has at most 32767 bytes in either encoding, because Kafka's readers reject longer ones.
//!
//! Decoding borrows and never allocates, so a corrupt length prefix cannot cause a large allocation.

use std::error::Error as StdError;
use std::fmt;

use uuid::Uuid;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// A value extends past the end of the input.
    UnexpectedEnd {
        /// Bytes that the value needs.
        needed: usize,
        /// Bytes that are left.
        left: usize,
    },
    /// A length or count is invalid for the type: negative, too large, or null where null is not allowed.
    BadLength {
        /// The length; -1 for null.
        len: i64,
    },
    /// A string is not UTF-8.
    NotUtf8,
    /// The bytes are no value of the type `what`.
    BadValue { what: &'static str },
    /// A uvarint is longer than 5 bytes or does not fit into 32 bits.
    BadVarint,
    /// A tag is not larger than the one before it.
    TagOrder {
        /// The number of the tagged field that is out of order.
        tag: u32,
    },
    /// A format version is invalid.
    BadVersion {
        /// The version, which is negative.
        version: i16,
    },
    /// The value is complete, and there are bytes after it.
    TrailingBytes {
        /// The number of trailing bytes.
        left: usize,
    },
}

/// Describes the error as a noun phrase, so that callers can embed it in a sentence. The output of the `dump` command
/// contains this text too.
impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Malformed::UnexpectedEnd { needed, left } => {
                write!(f, "a truncated field, which needs {needed} bytes but has only {left}")
            }
            Malformed::BadLength { len } => write!(f, "an invalid length or element count of {len}"),
            Malformed::NotUtf8 => f.write_str("a string that is not valid UTF-8"),
            Malformed::BadValue { what } => write!(f, "an invalid {what}"),
            Malformed::BadVarint => f.write_str("an invalid varint that exceeds 32 bits"),
            Malformed::TagOrder { tag } => write!(f, "tag {tag} out of order"),
            Malformed::BadVersion { version } => write!(f, "version {version}"),
            Malformed::TrailingBytes { left } => write!(f, "{left} bytes after the end"),
        }
    }
}

impl StdError for Malformed {}

/// A string or byte array is longer than its type allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLong {
    /// The length of the value, in bytes or in array elements.
    pub(crate) len: usize,
    /// The maximum length.
    pub(crate) limit: usize,
}

impl fmt::Display for TooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value of length {}, which exceeds the limit of {}", self.len, self.limit)
    }
}

impl StdError for TooLong {}

/// The encoding of strings, bytes, arrays and structs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Fixed-width lengths, no tags.
    Classic,
    /// Varint lengths, and tags at the end of each struct.
    Flexible,
}

/// Decodes values from the front of a slice. After an error, further results are meaningless.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    unread: &'a [u8],
    encoding: Encoding,
}

impl<'a> Reader<'a> {
    /// Creates a reader for `bytes` with the classic encoding.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Reader { unread: bytes, encoding: Encoding::Classic }
    }

    /// Sets the encoding of the following values. It often depends on a version field that must be read first.
    pub(crate) fn set_encoding(&mut self, encoding: Encoding) {
        self.encoding = encoding;
    }

    /// Creates a reader for the contents of a tagged field, which always use the flexible encoding.
    pub(crate) fn for_tagged_field(bytes: &'a [u8]) -> Self {
        Reader { unread: bytes, encoding: Encoding::Flexible }
    }

    pub(crate) fn i8(&mut self) -> Result<i8, Malformed> {
        self.fixed_bytes().map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, Malformed> {
        self.fixed_bytes().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, Malformed> {
        self.fixed_bytes().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, Malformed> {
        self.fixed_bytes().map(i64::from_be_bytes)
    }

    /// Reads an i32 in which -1 means `None`. Other negative values are returned unchanged.
    pub(crate) fn optional_i32(&mut self) -> Result<Option<i32>, Malformed> {
        self.i32().map(|value| (value != NULL_SENTINEL).then_some(value))
    }

    /// Like [`optional_i32`](Reader::optional_i32), for an i64.
    pub(crate) fn optional_i64(&mut self) -> Result<Option<i64>, Malformed> {
        self.i64().map(|value| (value != i64::from(NULL_SENTINEL)).then_some(value))
    }

    pub(crate) fn uuid(&mut self) -> Result<Uuid, Malformed> {
        self.fixed_bytes().map(Uuid::from_bytes)
    }

    /// Reads a non-nullable string.
    pub(crate) fn string(&mut self) -> Result<&'a str, Malformed> {
        self.nullable_string()?.ok_or(UNEXPECTED_NULL)
    }

    pub(crate) fn nullable_string(&mut self) -> Result<Option<&'a str>, Malformed> {
        let len = match self.encoding {
            Encoding::Classic => i64::from(self.i16()?),
            Encoding::Flexible => self.compact_len()?,
        };
        match nullable_len(len)? {
            None => Ok(None),
            Some(len_too_long) if STRING_LEN_MAX < len_too_long => Err(Malformed::BadLength { len }),
            Some(len) => std::str::from_utf8(self.take(len)?).map(Some).map_err(|_| Malformed::NotUtf8),
        }
    }

    /// Reads a non-nullable byte array.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        self.nullable_bytes()?.ok_or(UNEXPECTED_NULL)
    }

    pub(crate) fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        let len = self.array_len()?;
        nullable_len(len)?.map(|len| self.take(len)).transpose()
    }

    /// Reads the element count of a non-nullable array. The count is untrusted: do not preallocate for it, but read
    /// elements until all are read or one fails.
    pub(crate) fn array_count(&mut self) -> Result<usize, Malformed> {
        self.nullable_array_count()?.ok_or(UNEXPECTED_NULL)
    }

    /// Like [`array_count`](Reader::array_count), for a nullable array.
    pub(crate) fn nullable_array_count(&mut self) -> Result<Option<usize>, Malformed> {
        nullable_len(self.array_len()?)
    }

    /// Reads the tagged fields at the end of a struct, and passes each tag with its bytes to `field`, which should
    /// ignore unknown tags.
    pub(crate) fn end_of_struct(
        &mut self,
        mut field: impl FnMut(u32, &'a [u8]) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        self.tagged_fields(&mut field)
    }

    /// Skips the tagged fields at the end of a struct. Their order and sizes are still checked.
    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), Malformed> {
        self.end_of_struct(|_, _| Ok(()))
    }

    fn tagged_fields(
        &mut self,
        field: &mut dyn FnMut(u32, &'a [u8]) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        if self.encoding == Encoding::Classic {
            return Ok(());
        }
        let mut lowest = 0;
        for _ in 0..self.uvarint()? {
            let tag = self.uvarint()?;
            if u64::from(tag) < lowest {
                return Err(Malformed::TagOrder { tag });
            }
            lowest = u64::from(tag) + 1;
            let size = self.uvarint()?;
            field(tag, self.take(size as usize)?)?;
        }
        Ok(())
    }

    /// Returns the number of unread bytes.
    pub(crate) fn remaining(&self) -> usize {
        self.unread.len()
    }

    pub(crate) fn rest(self) -> &'a [u8] {
        self.unread
    }

    /// Fails if there are unread bytes.
    pub(crate) fn expect_end(self) -> Result<(), Malformed> {
        match self.unread.len() {
            0 => Ok(()),
            left => Err(Malformed::TrailingBytes { left }),
        }
    }

    /// Reads the length of a byte array or the count of an array. Returns -1 for null.
    fn array_len(&mut self) -> Result<i64, Malformed> {
        match self.encoding {
            Encoding::Classic => self.i32().map(i64::from),
            Encoding::Flexible => self.compact_len(),
        }
    }

    fn compact_len(&mut self) -> Result<i64, Malformed> {
        Ok(i64::from(self.uvarint()?) - 1)
    }

    fn uvarint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed_bytes()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| Malformed::BadVarint);
            }
        }
        Err(Malformed::BadVarint)
    }

    fn fixed_bytes<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, left) = self.unread.split_first_chunk().ok_or(self.too_short_error(N))?;
        self.unread = left;
        Ok(*array)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (taken, left) = self.unread.split_at_checked(len).ok_or(self.too_short_error(len))?;
        self.unread = left;
        Ok(taken)
    }

    fn too_short_error(&self, needed: usize) -> Malformed {
        Malformed::UnexpectedEnd { needed, left: self.unread.len() }
    }
}

/// Returns the 16 bytes of a tagged field of type uuid.
pub(crate) fn uuid_field(bytes: &[u8]) -> Result<[u8; 16], Malformed> {
    bytes.try_into().map_err(|_| Malformed::BadLength { len: bytes.len() as i64 })
}

/// Converts a decoded length: -1 becomes `None`, and any other negative length is an error.
fn nullable_len(len: i64) -> Result<Option<usize>, Malformed> {
    match len {
        -1 => Ok(None),
        _ => usize::try_from(len).map(Some).map_err(|_| Malformed::BadLength { len }),
    }
}

/// The error for a null value in a non-nullable field.
const UNEXPECTED_NULL: Malformed = Malformed::BadLength { len: -1 };

/// Kafka's sentinel for "none".
const NULL_SENTINEL: i32 = -1;

/// Maximum string length in bytes. The classic encoding stores it in an i16, and Kafka enforces the same limit in the
/// flexible one.
pub(crate) const STRING_LEN_MAX: usize = i16::MAX as usize;

/// Encodes values at the end of a buffer.
#[derive(Debug)]
pub(crate) struct Writer<'v> {
    out: &'v mut Vec<u8>,
    encoding: Encoding,
}

impl<'v> Writer<'v> {
    /// Creates a writer that appends to `out`.
    pub(crate) fn new(out: &'v mut Vec<u8>, encoding: Encoding) -> Self {
        Writer { out, encoding }
    }

    pub(crate) fn i8(&mut self, value: i8) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn i16(&mut self, value: i16) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn i32(&mut self, value: i32) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn i64(&mut self, value: i64) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn optional_i32(&mut self, value: Option<i32>) {
        self.i32(value.unwrap_or(NULL_SENTINEL));
    }

    pub(crate) fn optional_i64(&mut self, value: Option<i64>) {
        self.i64(value.unwrap_or(i64::from(NULL_SENTINEL)));
    }

    pub(crate) fn uuid(&mut self, value: Uuid) {
        self.out.extend_from_slice(value.as_bytes());
    }

    pub(crate) fn string(&mut self, value: &str) -> Result<(), TooLong> {
        let len = checked_len(value.len(), STRING_LEN_MAX)?;
        match self.encoding {
            // `checked_len` has verified that the length fits into an i16.
            Encoding::Classic => self.i16(len as i16),
            Encoding::Flexible => self.uvarint(len + 1),
        }
        self.out.extend_from_slice(value.as_bytes());
        Ok(())
    }

    pub(crate) fn nullable_string(&mut self, value: Option<&str>) -> Result<(), TooLong> {
        match (value, self.encoding) {
            (Some(value), _) => return self.string(value),
            (None, Encoding::Classic) => self.i16(-1),
            (None, Encoding::Flexible) => self.uvarint(0),
        }
        Ok(())
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) -> Result<(), TooLong> {
        self.array_count(value.len())?;
        self.out.extend_from_slice(value);
        Ok(())
    }

    pub(crate) fn nullable_bytes(&mut self, value: Option<&[u8]>) -> Result<(), TooLong> {
        match (value, self.encoding) {
            (Some(value), _) => return self.bytes(value),
            (None, Encoding::Classic) => self.i32(-1),
            (None, Encoding::Flexible) => self.uvarint(0),
        }
        Ok(())
    }

    /// Writes the element count of an array. The caller must write the elements next.
    pub(crate) fn array_count(&mut self, count: usize) -> Result<(), TooLong> {
        let count = checked_len(count, i32::MAX as usize)?;
        match self.encoding {
            Encoding::Classic => self.i32(count.cast_signed()),
            Encoding::Flexible => self.uvarint(count + 1),
        }
        Ok(())
    }

    pub(crate) fn i32_array(&mut self, numbers: &[i32]) -> Result<(), TooLong> {
        self.array_count(numbers.len())?;
        numbers.iter().for_each(|number| self.i32(*number));
        Ok(())
    }

    /// Writes the tagged fields at the end of a struct. `tags` must be in ascending order. The classic encoding has no
    /// tagged fields, so they are dropped.
    #[inline]
    pub(crate) fn end_of_struct(&mut self, tags: &[(u32, &[u8])]) -> Result<(), TooLong> {
        if self.encoding == Encoding::Classic {
            return Ok(());
        }
        let count = checked_len(tags.len(), i32::MAX as usize)?;
        self.uvarint(count);
        for (tag, bytes) in tags {
            let size = checked_len(bytes.len(), i32::MAX as usize)?;
            self.uvarint(*tag);
            self.uvarint(size);
            self.out.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn uvarint(&mut self, mut value: u32) {
        while 0x80 <= value {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }
}

/// Returns `len` as a `u32`, or an error if it exceeds `limit`, which is at most `i32::MAX`.
fn checked_len(len: usize, limit: usize) -> Result<u32, TooLong> {
    match u32::try_from(len) {
        Ok(fitting) if len <= limit => Ok(fitting),
        _ => Err(TooLong { len, limit }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode_with(encoding: Encoding, write: impl FnOnce(&mut Writer<'_>) -> Result<(), TooLong>) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut Writer::new(&mut bytes, encoding)).unwrap();
        bytes
    }

    fn flexible(bytes: &[u8]) -> Reader<'_> {
        let mut reader = Reader::new(bytes);
        reader.set_encoding(Encoding::Flexible);
        reader
    }

    #[test]
    fn uvarints_have_seven_bits_per_byte() {
        for (value, bytes) in [
            (0, &[0][..]),
            (127, &[0x7f]),
            (128, &[0x80, 0x01]),
            (300, &[0xac, 0x02]),
            (u32::MAX, &[0xff, 0xff, 0xff, 0xff, 0x0f]),
        ] {
            let mut out = Vec::new();
            Writer::new(&mut out, Encoding::Flexible).uvarint(value);
            assert_eq!(out, bytes);
            assert_eq!(flexible(bytes).uvarint(), Ok(value));
        }
        assert_eq!(flexible(&[0xff, 0xff, 0xff, 0xff, 0x1f]).uvarint(), Err(Malformed::BadVarint));
        assert_eq!(flexible(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x00]).uvarint(), Err(Malformed::BadVarint));
        assert_eq!(flexible(&[0x80]).uvarint(), Err(Malformed::UnexpectedEnd { needed: 1, left: 0 }));
    }

    #[test]
    fn null_and_empty_values_are_encoded_differently() {
        assert_eq!(encode_with(Encoding::Classic, |w| w.nullable_string(None)), [0xff, 0xff]);
        assert_eq!(encode_with(Encoding::Classic, |w| w.nullable_string(Some(""))), [0, 0]);
        assert_eq!(encode_with(Encoding::Flexible, |w| w.nullable_string(None)), [0]);
        assert_eq!(encode_with(Encoding::Flexible, |w| w.nullable_string(Some(""))), [1]);
        assert_eq!(Reader::new(&[0xff, 0xff]).string(), Err(UNEXPECTED_NULL));
        assert_eq!(flexible(&[0]).string(), Err(UNEXPECTED_NULL));
        assert_eq!(flexible(&[0]).bytes(), Err(UNEXPECTED_NULL));
        assert_eq!(encode_with(Encoding::Classic, |w| w.nullable_bytes(None)), [0xff; 4]);
        assert_eq!(encode_with(Encoding::Flexible, |w| w.nullable_bytes(None)), [0]);
        assert_eq!(encode_with(Encoding::Flexible, |w| w.nullable_bytes(Some(b""))), [1]);
        assert_eq!(Reader::new(&[0xff; 4]).array_count(), Err(UNEXPECTED_NULL));
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        assert_eq!(Reader::new(&[0x80, 0]).string(), Err(Malformed::BadLength { len: -32768 }));
        assert_eq!(Reader::new(&[0x80, 0, 0, 0]).bytes(), Err(Malformed::BadLength { len: i64::from(i32::MIN) }));
        // The input really contains 32768 bytes, which is one more than the limit for strings.
        let mut long = vec![0x81, 0x80, 0x02];
        long.resize(3 + 32768, b'x');
        assert_eq!(flexible(&long).string(), Err(Malformed::BadLength { len: 32768 }));
        assert_eq!(Reader::new(&[0, 2, b'x']).string(), Err(Malformed::UnexpectedEnd { needed: 2, left: 1 }));
        assert_eq!(Reader::new(&[0, 1, 0xff]).string(), Err(Malformed::NotUtf8));
    }

    #[test]
    fn string_length_limit_is_32767_bytes() {
        let longest = "x".repeat(32767);
        for encoding in [Encoding::Classic, Encoding::Flexible] {
            let bytes = encode_with(encoding, |w| w.string(&longest));
            let mut reader = Reader::new(&bytes);
            reader.set_encoding(encoding);
            assert_eq!(reader.string(), Ok(longest.as_str()));
            let mut out = Vec::new();
            let rejected = Writer::new(&mut out, encoding).string(&format!("{longest}x"));
            assert_eq!(rejected, Err(TooLong { len: 32768, limit: 32767 }));
        }
    }

    #[test]
    fn tagged_fields_must_be_in_ascending_order() {
        let bytes = encode_with(Encoding::Flexible, |w| w.end_of_struct(&[(0, b"ab"), (7, b""), (u32::MAX, b"c")]));
        let mut seen = Vec::new();
        let mut reader = flexible(&bytes);
        let collected = reader.end_of_struct(|tag, bytes| {
            seen.push((tag, bytes));
            Ok(())
        });
        assert_eq!(collected, Ok(()));
        reader.expect_end().unwrap();
        assert_eq!(seen, [(0, &b"ab"[..]), (7, b""), (u32::MAX, b"c")]);
        let out_of_order = |bytes| flexible(bytes).skip_tagged_fields();
        assert_eq!(out_of_order(&[2, 1, 0, 0, 0]), Err(Malformed::TagOrder { tag: 0 }));
        assert_eq!(out_of_order(&[2, 1, 0, 1, 0]), Err(Malformed::TagOrder { tag: 1 }));
        assert!(encode_with(Encoding::Classic, |w| w.end_of_struct(&[(0, b"ab")])).is_empty());
        Reader::new(&[]).end_of_struct(|_, _| Err(Malformed::NotUtf8)).unwrap();
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        assert_eq!(Reader::new(&[1, 2]).expect_end(), Err(Malformed::TrailingBytes { left: 2 }));
    }

    #[test]
    fn error_messages_include_the_offending_sizes() {
        assert_eq!(
            Malformed::UnexpectedEnd { needed: 4, left: 1 }.to_string(),
            "a truncated field, which needs 4 bytes but has only 1"
        );
        assert_eq!(TooLong { len: 9, limit: 8 }.to_string(), "a value of length 9, which exceeds the limit of 8");
    }

    proptest! {
        #[test]
        fn encoded_values_decode_to_the_original(
            text in ".{0,300}",
            nullable in proptest::option::of(".{0,9}"),
            blob in proptest::collection::vec(any::<u8>(), 0..300),
            (short, int, long) in any::<(i16, i32, i64)>(),
            count in 0..=i32::MAX as usize,
            is_flexible in any::<bool>(),
        ) {
            let encoding = if is_flexible { Encoding::Flexible } else { Encoding::Classic };
            let bytes = encode_with(encoding, |w| {
                w.string(&text)?;
                w.nullable_string(nullable.as_deref())?;
                w.bytes(&blob)?;
                w.nullable_bytes(nullable.as_ref().map(String::as_bytes))?;
                w.i16(short);
                w.i32(int);
                w.i64(long);
                w.array_count(count)?;
                w.end_of_struct(&[])
            });
            let mut reader = Reader::new(&bytes);
            reader.set_encoding(encoding);
            prop_assert_eq!(reader.string(), Ok(text.as_str()));
            prop_assert_eq!(reader.nullable_string(), Ok(nullable.as_deref()));
            prop_assert_eq!(reader.bytes(), Ok(&*blob));
            prop_assert_eq!(reader.nullable_bytes(), Ok(nullable.as_ref().map(String::as_bytes)));
            prop_assert_eq!((reader.i16(), reader.i32(), reader.i64()), (Ok(short), Ok(int), Ok(long)));
            prop_assert_eq!(reader.array_count(), Ok(count));
            prop_assert_eq!(reader.skip_tagged_fields(), Ok(()));
            prop_assert_eq!(reader.expect_end(), Ok(()));
        }
    }
}
