//! The parts of keys and values that several record types share.

use super::error::{RecordDecodeError, RecordEncodeError};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};

/// The value of a record before it is decoded. A tombstone has no `bytes`.
pub(super) struct EncodedValue<'a> {
    pub(super) record_type: i16,
    /// The version with the flexible encoding. Older versions use the classic encoding, and newer ones are unknown.
    pub(super) flexible_version: i16,
    pub(super) bytes: Option<&'a [u8]>,
}

impl EncodedValue<'_> {
    /// Decodes a value: reads the version, selects the encoding, calls `body` for the fields, and rejects trailing
    /// bytes. Returns `None` for a tombstone.
    pub(super) fn decode<T>(
        self,
        body: impl FnOnce(&mut Reader<'_>, i16) -> Result<T, Malformed>,
    ) -> Result<Option<T>, RecordDecodeError> {
        let EncodedValue { record_type, flexible_version, bytes: Some(value) } = self else { return Ok(None) };
        let mut reader = Reader::new(value);
        let version = reader.i16().map_err(RecordDecodeError::Value)?;
        if !(0..=flexible_version).contains(&version) {
            return Err(RecordDecodeError::UnknownVersion { record_type, version });
        }
        if version == flexible_version {
            reader.set_encoding(Encoding::Flexible);
        }
        let decoded = body(&mut reader, version).map_err(RecordDecodeError::Value)?;
        reader.expect_end().map_err(RecordDecodeError::Value)?;
        Ok(Some(decoded))
    }
}

/// Appends a value in version 0 of a flexible schema. Returns false, and appends nothing, for a tombstone.
pub(super) fn encode_flexible<T>(
    content: &Option<T>,
    encode: fn(&T, &mut Writer<'_>) -> Result<(), TooLong>,
    value: &mut Vec<u8>,
) -> Result<bool, RecordEncodeError> {
    let Some(content) = content else { return Ok(false) };
    let mut writer = Writer::new(value, Encoding::Flexible);
    writer.i16(GROUP_RECORD_VERSION);
    encode(content, &mut writer)?;
    Ok(true)
}

/// Decodes the key of a consumer group's or share group's record: the group, and a second name if it `has_name`.
pub(super) fn decode_group_key(mut key: Reader<'_>, has_name: bool) -> Result<(String, Option<String>), Malformed> {
    let group = key.string()?.to_owned();
    let name = if has_name { Some(key.string()?.to_owned()) } else { None };
    key.expect_end()?;
    Ok((group, name))
}

/// The only version of all records of consumer groups and share groups.
pub(super) const GROUP_RECORD_VERSION: i16 = 0;
