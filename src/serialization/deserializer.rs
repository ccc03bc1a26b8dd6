//! The [`Deserializer`] trait.

use std::error::Error as StdError;

use super::Schemas;
use crate::record::Headers;
use crate::sync::Arc;
use crate::types::RecordPart;

/// The error of a deserializer. Any error type converts to it with `?`, and a string with `into()`.
pub type DeserializerError = Box<dyn StdError + Send + Sync>;

/// Reads keys or values of type `T` from bytes.
///
/// Any function with a matching signature is a deserializer:
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// use thalweg::serialization::{DeserializerError, StringDeserializer};
/// use thalweg::{Broker, ConsumerConfig, Headers, typed};
///
/// fn celsius(_topic: &str, _headers: Headers<'_>, bytes: &[u8]) -> Result<f32, DeserializerError> {
///     let degrees = str::from_utf8(bytes)?.parse()?;
///     if degrees < -273.15 { Err("it cannot be that cold".into()) } else { Ok(degrees) }
/// }
///
/// let broker = Broker::open(dir.path())?;
/// let consumer = broker.consumer(ConsumerConfig::new())?;
/// let consumer: typed::Consumer<str, f32> = typed::Consumer::new(consumer, StringDeserializer, celsius);
/// # drop(consumer);
/// # broker.close()
/// # }
/// ```
///
/// A zero-copy deserializer validates the bytes once, stores nothing, and borrows the `T` from the bytes on each
/// access:
///
/// ```
/// use thalweg::Headers;
/// use thalweg::serialization::{Deserializer, DeserializerError};
///
/// /// The 32 bytes of a digest.
/// struct DigestDeserializer;
///
/// impl Deserializer<[u8; 32]> for DigestDeserializer {
///     type Kept = ();
///
///     fn deserialize(&self, _topic: &str, _headers: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError> {
///         let _: &[u8; 32] = bytes.try_into()?;
///         Ok(())
///     }
///
///     fn lend<'a>(_kept: &'a (), bytes: &'a [u8]) -> &'a [u8; 32] {
///         bytes.try_into().unwrap_or(&[0; 32]) // they have been checked
///     }
/// }
/// ```
pub trait Deserializer<T: ?Sized>: Send + Sync {
    /// The data that is stored with the record: the `T` itself, or `()` if the `T` can be borrowed from the bytes.
    type Kept: Send + Sync + 'static;

    /// Deserializes `bytes`, which are the key or the value of a record in `topic` with the given headers. It is not
    /// called for a null key or value.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are invalid. `poll` returns the error as the source of a
    /// [`RecordDeserialization`](crate::ErrorKind::RecordDeserialization) error. A panic is reported in the same way.
    fn deserialize(&self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<Self::Kept, DeserializerError>;

    /// Borrows the key or value from the stored data or from the record's bytes. It is called on every access.
    fn lend<'a>(kept: &'a Self::Kept, bytes: &'a [u8]) -> &'a T;

    /// Returns the value that represents a null element of a list. The default is `None`, which makes a list with a
    /// null element an error.
    fn null(&self) -> Option<Self::Kept> {
        None
    }

    /// Receives the schema store before the first record. [`typed::Consumer`](crate::typed::Consumer) calls this when
    /// it is created. The default does nothing. A deserializer that wraps another one must forward the call.
    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) {
        let _ = (part, schemas);
    }

    /// Returns the fixed length of every value. See [`Serializer::fixed_len`](super::Serializer::fixed_len).
    fn fixed_len(&self) -> Option<usize> {
        None
    }
}

impl<T, F> Deserializer<T> for F
where
    T: Send + Sync + 'static,
    F: Fn(&str, Headers<'_>, &[u8]) -> Result<T, DeserializerError> + Send + Sync,
{
    type Kept = T;

    fn deserialize(&self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<T, DeserializerError> {
        self(topic, headers, bytes)
    }

    fn lend<'a>(kept: &'a T, _: &'a [u8]) -> &'a T {
        kept
    }
}
