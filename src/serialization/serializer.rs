//! The [`Serializer`] trait.

use std::error::Error as StdError;

use super::{AddedHeaders, Schemas};
use crate::sync::Arc;
use crate::types::RecordPart;

/// The error of a serializer. Any error type converts to it with `?`, and a string with `into()`.
pub type SerializerError = Box<dyn StdError + Send + Sync>;

/// Writes keys or values of type `T` as bytes.
///
/// ```
/// use thalweg::serialization::{AddedHeaders, Serializer, SerializerError};
///
/// struct Celsius;
///
/// impl Serializer<f32> for Celsius {
///     fn serialize(
///         &self,
///         _topic: &str,
///         headers: &mut AddedHeaders,
///         value: &f32,
///         out: &mut Vec<u8>,
///     ) -> Result<(), SerializerError> {
///         if *value < -273.15 {
///             return Err("it cannot be that cold".into());
///         }
///         headers.add("unit", Some(b"celsius"));
///         out.extend_from_slice(value.to_string().as_bytes());
///         Ok(())
///     }
/// }
/// ```
pub trait Serializer<T: ?Sized>: Send + Sync {
    /// Serializes `value` for a record in `topic`, and appends the bytes to `out`. The buffer may already hold other
    /// bytes, and is reused for the next record. Added headers follow the record's own headers.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be serialized. `send` returns the error as the source of a
    /// [`Serialization`](crate::ErrorKind::Serialization) error, and the record is not sent.
    fn serialize(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        value: &T,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError>;

    /// Returns whether `value` represents null. If so, the record's key or value is null, and
    /// [`serialize`](Serializer::serialize) is not called. The default returns false.
    fn is_null(&self, value: &T) -> bool {
        let _ = value;
        false
    }

    /// Receives the schema store before the first record. [`typed::Producer`](crate::typed::Producer) calls this when
    /// it is created. The default does nothing. A serializer that wraps another one must forward the call.
    ///
    /// # Errors
    ///
    /// Fails if the serializer cannot be used, for example because its schema is incompatible with earlier ones. Every
    /// record then fails for the same reason.
    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        let _ = (part, schemas);
        Ok(())
    }

    /// Returns the length in bytes of every value, for the types that Kafka's lists treat as fixed-length: numbers and
    /// UUIDs. The default is `None`, for which [`ListSerializer`](super::ListSerializer) writes a length before each
    /// element.
    fn fixed_len(&self) -> Option<usize> {
        None
    }
}

/// Any function with a matching signature is a serializer.
impl<T, F> Serializer<T> for F
where
    T: ?Sized,
    F: Fn(&str, &mut AddedHeaders, &T, &mut Vec<u8>) -> Result<(), SerializerError> + Send + Sync,
{
    fn serialize(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        value: &T,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError> {
        self(topic, headers, value, out)
    }
}
