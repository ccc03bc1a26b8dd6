//! The version prefix that all record values share.

use super::error::RecordDecodeError;
use crate::primitive::{Encoding, Malformed, Reader};

/// The supported versions of a record value.
#[derive(Clone, Copy, Debug)]
pub(super) struct ValueVersions {
    /// The newest version that can be decoded.
    pub(super) newest: i16,
    /// The first version with the flexible encoding.
    pub(super) flexible_since: i16,
}

/// Decodes a value: reads the version, selects the encoding, calls `body` for the fields, and rejects trailing bytes.
/// Returns `None` for a tombstone.
pub(super) fn decode_value<T>(
    record_type: i16,
    versions: ValueVersions,
    value: Option<&[u8]>,
    body: impl FnOnce(&mut Reader<'_>, i16) -> Result<T, Malformed>,
) -> Result<Option<T>, RecordDecodeError> {
    let Some(value) = value else { return Ok(None) };
    let mut reader = Reader::new(value);
    let version = reader.i16().map_err(RecordDecodeError::Value)?;
    if !(0..=versions.newest).contains(&version) {
        return Err(RecordDecodeError::UnknownVersion { record_type, version });
    }
    if versions.flexible_since <= version {
        reader.set_encoding(Encoding::Flexible);
    }
    let decoded = body(&mut reader, version).map_err(RecordDecodeError::Value)?;
    reader.expect_end().map_err(RecordDecodeError::Value)?;
    Ok(Some(decoded))
}
