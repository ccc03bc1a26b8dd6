//! Errors in decoding and encoding the records of `__consumer_offsets`.

use std::fmt;

use crate::primitive::{Malformed, TooLong};

/// The reason why a record of `__consumer_offsets` cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordDecodeError {
    /// The key is malformed.
    Key(Malformed),
    /// The value is malformed.
    Value(Malformed),
    /// The value has an unknown version. This is an error, because skipping the record would leave an older offset
    /// commit in effect.
    UnknownVersion { record_type: i16, version: i16 },
}

impl fmt::Display for RecordDecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordDecodeError::Key(cause) => write!(f, "the key of an offsets record has {cause}"),
            RecordDecodeError::Value(cause) => write!(f, "the value of an offsets record has {cause}"),
            RecordDecodeError::UnknownVersion { record_type, version } => {
                write!(f, "an offsets record of type {record_type} has a value of unknown version {version}")
            }
        }
    }
}

/// The reason why a record of `__consumer_offsets` cannot be encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordEncodeError {
    /// A string, such as the group's id, is too long for the format.
    TooLong(TooLong),
    /// The record is a `CoordinatorRecord::Skipped`. Its content was never decoded, so it cannot be encoded again.
    Skipped { record_type: i16 },
}

impl From<TooLong> for RecordEncodeError {
    fn from(cause: TooLong) -> Self {
        RecordEncodeError::TooLong(cause)
    }
}

impl fmt::Display for RecordEncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordEncodeError::TooLong(cause) => write!(f, "an offsets record cannot hold {cause}"),
            RecordEncodeError::Skipped { record_type } => {
                write!(f, "offsets records of type {record_type} cannot be encoded")
            }
        }
    }
}
