//! Serializers and deserializers for bytes, strings and UUIDs.

use uuid::Uuid;

use super::{AddedHeaders, Deserializer, DeserializerError, Serializer, SerializerError};
use crate::record::Headers;

/// Writes bytes unchanged, like Kafka's `ByteArraySerializer`, `BytesSerializer` and `ByteBufferSerializer`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BytesSerializer;

impl<T: AsRef<[u8]> + ?Sized> Serializer<T> for BytesSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &T, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        out.extend_from_slice(value.as_ref());
        Ok(())
    }
}

/// Returns bytes unchanged. As `[u8]`, they are borrowed from the record without a copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct BytesDeserializer;

impl Deserializer<[u8]> for BytesDeserializer {
    type Kept = ();

    fn deserialize(&self, _: &str, _: Headers<'_>, _: &[u8]) -> Result<(), DeserializerError> {
        Ok(())
    }

    fn lend<'a>((): &'a (), bytes: &'a [u8]) -> &'a [u8] {
        bytes
    }
}

impl Deserializer<Vec<u8>> for BytesDeserializer {
    type Kept = Vec<u8>;

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<Vec<u8>, DeserializerError> {
        Ok(bytes.to_vec())
    }

    fn lend<'a>(kept: &'a Vec<u8>, _: &'a [u8]) -> &'a Vec<u8> {
        kept
    }
}

/// Serializes a string as UTF-8, like Kafka's `StringSerializer`.
#[derive(Clone, Copy, Debug, Default)]
pub struct StringSerializer;

impl<T: AsRef<str> + ?Sized> Serializer<T> for StringSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &T, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        out.extend_from_slice(value.as_ref().as_bytes());
        Ok(())
    }
}

/// Deserializes a UTF-8 string. As `str`, it is borrowed from the record without a copy.
///
/// Invalid UTF-8 is rejected. Kafka's `StringDeserializer` replaces it with U+FFFD instead. For that behaviour, use a
/// closure that calls [`String::from_utf8_lossy`].
#[derive(Clone, Copy, Debug, Default)]
pub struct StringDeserializer;

impl Deserializer<str> for StringDeserializer {
    type Kept = ();

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError> {
        str::from_utf8(bytes)?;
        Ok(())
    }

    fn lend<'a>((): &'a (), bytes: &'a [u8]) -> &'a str {
        str::from_utf8(bytes).unwrap_or_default() // validated by `deserialize`
    }
}

impl Deserializer<String> for StringDeserializer {
    type Kept = String;

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<String, DeserializerError> {
        Ok(str::from_utf8(bytes)?.to_owned())
    }

    fn lend<'a>(kept: &'a String, _: &'a [u8]) -> &'a String {
        kept
    }
}

/// Serializes a UUID as 36 lower-case characters, like Kafka's `UUIDSerializer` with its default encoding, UTF-8.
#[derive(Clone, Copy, Debug, Default)]
pub struct UuidSerializer;

impl Serializer<Uuid> for UuidSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &Uuid, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        let mut text = Uuid::encode_buffer();
        out.extend_from_slice(value.hyphenated().encode_lower(&mut text).as_bytes());
        Ok(())
    }

    fn fixed_len(&self) -> Option<usize> {
        Some(UUID_LEN)
    }
}

/// Reads what [`UuidSerializer`] writes. Upper case is accepted too.
#[derive(Clone, Copy, Debug, Default)]
pub struct UuidDeserializer;

impl Deserializer<Uuid> for UuidDeserializer {
    type Kept = Uuid;

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<Uuid, DeserializerError> {
        if bytes.len() != UUID_LEN {
            return Err(format!("{} bytes instead of the {UUID_LEN} of a UUID", bytes.len()).into());
        }
        Ok(Uuid::try_parse_ascii(bytes)?)
    }

    fn lend<'a>(kept: &'a Uuid, _: &'a [u8]) -> &'a Uuid {
        kept
    }

    fn fixed_len(&self) -> Option<usize> {
        Some(UUID_LEN)
    }
}

/// The length of a hyphenated UUID.
const UUID_LEN: usize = 36;
