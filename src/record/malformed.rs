//! The ways in which bytes can violate the record batch format.

use std::error::Error;
use std::fmt;

use super::header::Compression;

/// The first format violation found in a batch, with the offending values.
///
/// It names no file or log offset. The layer that knows those converts it into the crate's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// The size field is too small for a header. A zero-filled tail shows up as size 0.
    BadSize(i32),
    /// The batch's size field reaches past a position where the batch is known to end. The batch is therefore corrupt,
    /// and not merely incomplete.
    SizeBeyondEnd,
    /// The format version is not 2.
    BadMagic(i8),
    /// The stored CRC does not match the bytes.
    BadCrc {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// The header's offsets are negative or overflow.
    BadOffsets {
        /// The base offset of the header.
        base_offset: i64,
        /// The last offset delta of the header.
        last_offset_delta: i32,
    },
    /// The number of records in the header is negative.
    BadRecordCount(i32),
    /// A varint is longer than its type allows, or is truncated.
    BadVarint,
    /// A record's fields do not match its declared length, or that length exceeds the batch.
    BadRecord {
        /// The index of the record within its batch.
        index: i32,
    },
    /// A record's headers have a count or length that is negative or exceeds the record.
    BadHeader {
        /// The index of the record within its batch.
        index: i32,
    },
    /// A record's offset delta does not increase, or lies outside its batch.
    BadOffsetDelta {
        /// The index of the record within its batch.
        index: i32,
        /// The record's offset delta.
        delta: i32,
    },
    /// The batch has fewer records than its header declares.
    MissingRecords {
        /// The number of records found.
        found: i32,
        /// The number of records that the header declares.
        count: i32,
    },
    /// Extra bytes follow the last record.
    TrailingBytes(usize),
    /// The key or the value of a control record is too short or has a negative version.
    BadControl,
    /// The codec id is not one that Kafka defines.
    BadCodec(u8),
    /// The compressed bytes are invalid for their codec.
    BadCompression(Compression),
    /// The codec is not part of this build.
    #[cfg_attr(feature = "zstd", allow(dead_code, reason = "a build with all codecs never returns it"))]
    UnsupportedCompression(u8),
    /// A size limit was exceeded, such as the reader's limit on the decompressed records of a batch.
    TooLarge {
        /// The largest size allowed, in bytes.
        limit: usize,
    },
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Malformed::SizeBeyondEnd => {
                f.write_str("the batch size field extends beyond the end of the written batches")
            }
            Malformed::BadSize(size) => write!(f, "the batch size field {size} is less than the minimum of 49 bytes"),
            Malformed::BadMagic(magic) => write!(f, "the format version is {magic} instead of 2"),
            Malformed::BadCrc { stored, computed } => {
                write!(f, "the checksum is {computed:08x} but the batch says {stored:08x}")
            }
            Malformed::BadOffsets { base_offset, last_offset_delta } => {
                write!(
                    f,
                    "base offset {base_offset} with last offset delta {last_offset_delta} is not a valid offset range"
                )
            }
            Malformed::BadRecordCount(count) => write!(f, "the batch declares a negative record count, {count}"),
            Malformed::BadVarint => f.write_str("a variable-length integer is truncated or too long"),
            Malformed::BadRecord { index } => {
                write!(f, "record {index} of the batch does not match its declared length")
            }
            Malformed::BadHeader { index } => write!(f, "record {index} of the batch has malformed headers"),
            Malformed::BadOffsetDelta { index, delta } => {
                write!(f, "record {index} of the batch has offset delta {delta}, which is out of order or range")
            }
            Malformed::MissingRecords { found, count } => {
                write!(f, "the batch has {found} records but declares {count}")
            }
            Malformed::TrailingBytes(bytes) => write!(f, "{bytes} extra bytes follow the last record of the batch"),
            Malformed::BadControl => f.write_str("a control record is too short or has a negative version"),
            Malformed::BadCodec(codec) => write!(f, "unknown compression codec {codec}"),
            Malformed::BadCompression(codec) => write!(f, "the compressed records are not valid {codec}"),
            Malformed::UnsupportedCompression(codec) => {
                write!(f, "compression codec {codec} is not part of this build")
            }
            Malformed::TooLarge { limit } => {
                write!(f, "the records of the batch exceed the size limit of {limit} bytes")
            }
        }
    }
}

impl Error for Malformed {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_includes_the_offending_values() {
        let crc = Malformed::BadCrc { stored: 1, computed: 0xd2c4_b243 };
        assert_eq!(crc.to_string(), "the checksum is d2c4b243 but the batch says 00000001");
        assert_eq!(Malformed::BadCompression(Compression::Lz4).to_string(), "the compressed records are not valid lz4");
    }

    #[test]
    fn error_type_fits_in_16_bytes() {
        assert!(size_of::<Malformed>() <= 16);
    }
}
