//! Serializers and deserializers for numbers and `bool`.

use super::{AddedHeaders, Deserializer, DeserializerError, Serializer, SerializerError};
use crate::record::Headers;

/// Defines a serializer and a deserializer for each fixed-length numeric type.
macro_rules! numbers {
    ($($(#[$doc:meta])+ $serializer:ident, $deserializer:ident, $type:ty, $bytes:expr;)+) => {$(
        $(#[$doc])+
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $serializer;

        impl Serializer<$type> for $serializer {
            fn serialize(
                &self,
                _: &str,
                _: &mut AddedHeaders,
                value: &$type,
                out: &mut Vec<u8>,
            ) -> Result<(), SerializerError> {
                out.extend_from_slice(&$bytes(*value));
                Ok(())
            }

            fn fixed_len(&self) -> Option<usize> {
                Some(size_of::<$type>())
            }
        }

        #[doc = concat!("Reads what [`", stringify!($serializer), "`] writes, and rejects input of any other length.")]
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $deserializer;

        impl Deserializer<$type> for $deserializer {
            type Kept = $type;

            fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<$type, DeserializerError> {
                to_array(bytes).map(<$type>::from_be_bytes)
            }

            fn lend<'a>(kept: &'a $type, _: &'a [u8]) -> &'a $type {
                kept
            }

            fn fixed_len(&self) -> Option<usize> {
                Some(size_of::<$type>())
            }
        }
    )+};
}

numbers! {
    /// Serializes an `i16` as 2 big-endian bytes, like Kafka's `ShortSerializer`.
    ShortSerializer, ShortDeserializer, i16, i16::to_be_bytes;
    /// Serializes an `i32` as 4 big-endian bytes, like Kafka's `IntegerSerializer`.
    IntegerSerializer, IntegerDeserializer, i32, i32::to_be_bytes;
    /// Serializes an `i64` as 8 big-endian bytes, like Kafka's `LongSerializer`.
    LongSerializer, LongDeserializer, i64, i64::to_be_bytes;
    /// Serializes an `f32` as 4 big-endian IEEE 754 bytes, like Kafka's `FloatSerializer`.
    FloatSerializer, FloatDeserializer, f32, f32::to_be_bytes;
    /// Serializes an `f64` as 8 big-endian IEEE 754 bytes, like Kafka's `DoubleSerializer`. As in Kafka, every NaN is
    /// written as the canonical NaN.
    DoubleSerializer, DoubleDeserializer, f64, |value: f64| if value.is_nan() { NAN } else { value.to_be_bytes() };
}

/// The canonical NaN that Java's `Double.doubleToLongBits` returns for every NaN.
const NAN: [u8; 8] = 0x7ff8_0000_0000_0000_u64.to_be_bytes();

/// Serializes a `bool` as one byte, 1 or 0, like Kafka's `BooleanSerializer`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BooleanSerializer;

impl Serializer<bool> for BooleanSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &bool, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        out.push(u8::from(*value));
        Ok(())
    }
}

/// Reads what [`BooleanSerializer`] writes, and rejects any other input.
#[derive(Clone, Copy, Debug, Default)]
pub struct BooleanDeserializer;

impl Deserializer<bool> for BooleanDeserializer {
    type Kept = bool;

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<bool, DeserializerError> {
        match to_array(bytes)? {
            [0] => Ok(false),
            [1] => Ok(true),
            [byte] => Err(format!("byte {byte} is neither 0 nor 1").into()),
        }
    }

    fn lend<'a>(kept: &'a bool, _: &'a [u8]) -> &'a bool {
        kept
    }
}

/// Converts `bytes` to an array, and fails unless there are exactly `LEN` bytes.
fn to_array<const LEN: usize>(bytes: &[u8]) -> Result<[u8; LEN], DeserializerError> {
    bytes.try_into().map_err(|_| format!("{} bytes instead of {LEN}", bytes.len()).into())
}
