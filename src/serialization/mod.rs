//! Converting keys and values to and from bytes: the traits [`Serializer`] and [`Deserializer`], and implementations that are
//! compatible with Apache Kafka's clients.
//!
//! [`typed::Producer`](crate::typed::Producer) and [`typed::Consumer`](crate::typed::Consumer) use them. Each matches the class
//! of the same name in the Java client, so Kafka's consumers can read its output, and it can read the output of Kafka's
//! producers. Each serializer has a matching deserializer. For example, [`LongDeserializer`] reads what [`LongSerializer`]
//! writes.
//!
//! | `...Serializer`, `...Deserializer` | writes | reads | bytes |
//! |---|---|---|---|
//! | [`Bytes`](BytesSerializer) | anything that is bytes | `[u8]`, `Vec<u8>` | as they are |
//! | [`String`](StringSerializer) | `str`, `String` | the same | UTF-8 |
//! | [`Short`](ShortSerializer), [`Integer`](IntegerSerializer), [`Long`](LongSerializer) | `i16`, `i32`, `i64` | the same | big-endian |
//! | [`Float`](FloatSerializer), [`Double`](DoubleSerializer) | `f32`, `f64` | the same | IEEE 754, big-endian |
//! | [`Boolean`](BooleanSerializer) | `bool` | the same | one byte, 1 or 0 |
//! | [`Uuid`](UuidSerializer) | [`uuid::Uuid`] | the same | 36 characters, such as `123e4567-e89b-12d3-a456-426614174000` |
//! | [`List`](ListSerializer) | slices and `Vec`s | `Vec`s | Kafka's list format |
//! | [`Void`](VoidSerializer) | `()` | the same | null |
//! | [`Nullable`](NullableSerializer) | `Option`s | the same | those of the value, or null |
//! | `Json`, with feature `serde` | `serde::Serialize` | `serde::de::DeserializeOwned` | JSON |
//! | `Avro`, with feature `avro` | `serde::Serialize` | `serde::de::DeserializeOwned` | Avro's binary encoding; [schemas may change](crate::manual::avro) |

#[cfg(feature = "avro")]
#[allow(clippy::disallowed_types, reason = "not simulated")]
mod avro;
mod deserializer;
#[cfg(feature = "serde")]
mod finite;
mod headers;
#[cfg(feature = "serde")]
mod json;
mod list;
mod null;
mod numbers;
mod schemas;
mod serializer;
mod text;

#[cfg(test)]
mod builtin_tests;

#[cfg(feature = "avro")]
pub use avro::{AvroDeserializer, AvroSerializer, SchemaCompatibility};
pub use deserializer::{Deserializer, DeserializerError};
pub use headers::AddedHeaders;
#[cfg(feature = "serde")]
pub use json::{JsonDeserializer, JsonSerializer};
pub use list::{ListDeserializer, ListSerializer};
pub use null::{NullableDeserializer, NullableSerializer, VoidDeserializer, VoidSerializer};
pub use numbers::{
    BooleanDeserializer, BooleanSerializer, DoubleDeserializer, DoubleSerializer, FloatDeserializer, FloatSerializer,
    IntegerDeserializer, IntegerSerializer, LongDeserializer, LongSerializer, ShortDeserializer, ShortSerializer,
};
pub use schemas::{Allow, Schemas};
pub use serializer::{Serializer, SerializerError};
pub use text::{
    BytesDeserializer, BytesSerializer, StringDeserializer, StringSerializer, UuidDeserializer, UuidSerializer,
};
