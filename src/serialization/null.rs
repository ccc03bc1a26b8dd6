//! Serializers and deserializers for null keys, values and list elements.

use super::{AddedHeaders, Deserializer, DeserializerError, Schemas, Serializer, SerializerError};
use crate::record::Headers;
use crate::sync::Arc;
use crate::types::RecordPart;

/// Serializes `()` as null, like Kafka's `VoidSerializer`. Use it for records without a key or without a value.
#[derive(Clone, Copy, Debug, Default)]
pub struct VoidSerializer;

impl Serializer<()> for VoidSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, (): &(), _: &mut Vec<u8>) -> Result<(), SerializerError> {
        Ok(())
    }

    fn is_null(&self, (): &()) -> bool {
        true
    }
}

/// Accepts only null, like Kafka's `VoidDeserializer`. A deserializer is never called for null, so every call fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct VoidDeserializer;

impl Deserializer<()> for VoidDeserializer {
    type Kept = ();

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError> {
        Err(format!("{} bytes instead of null", bytes.len()).into())
    }

    fn lend<'a>(kept: &'a (), _: &'a [u8]) -> &'a () {
        kept
    }

    fn null(&self) -> Option<()> {
        Some(())
    }
}

/// Serializes `None` as null, and the content of a `Some` with an inner serializer. It is mainly for the elements of a
/// [`ListSerializer`]. For a record without a value, use [`tombstone`](crate::typed::Record::tombstone).
///
/// [`ListSerializer`]: super::ListSerializer
#[derive(Clone, Copy, Debug, Default)]
pub struct NullableSerializer<S>(S);

impl<S> NullableSerializer<S> {
    /// Creates a serializer that writes non-null values with `inner`.
    pub fn new(inner: S) -> Self {
        NullableSerializer(inner)
    }
}

impl<T, S: Serializer<T>> Serializer<Option<T>> for NullableSerializer<S> {
    fn serialize(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        value: &Option<T>,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError> {
        value.as_ref().map_or(Ok(()), |value| self.0.serialize(topic, headers, value, out))
    }

    fn is_null(&self, value: &Option<T>) -> bool {
        value.as_ref().is_none_or(|value| self.0.is_null(value))
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        self.0.use_schemas(part, schemas)
    }

    fn fixed_len(&self) -> Option<usize> {
        self.0.fixed_len()
    }
}

/// Deserializes the output of a [`NullableSerializer`], with an inner deserializer for non-null values. It is only
/// needed for the elements of a [`ListDeserializer`], because a record already returns a null key or value as `None`.
///
/// [`ListDeserializer`]: super::ListDeserializer
#[derive(Clone, Copy, Debug, Default)]
pub struct NullableDeserializer<D>(D);

impl<D> NullableDeserializer<D> {
    /// Creates a deserializer that reads non-null values with `inner`.
    pub fn new(inner: D) -> Self {
        NullableDeserializer(inner)
    }
}

impl<T, D> Deserializer<Option<T>> for NullableDeserializer<D>
where
    T: Send + Sync + 'static,
    D: Deserializer<T, Kept = T>,
{
    type Kept = Option<T>;

    fn deserialize(&self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<Option<T>, DeserializerError> {
        self.0.deserialize(topic, headers, bytes).map(Some)
    }

    fn lend<'a>(kept: &'a Option<T>, _: &'a [u8]) -> &'a Option<T> {
        kept
    }

    fn null(&self) -> Option<Option<T>> {
        Some(None)
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) {
        self.0.use_schemas(part, schemas);
    }

    fn fixed_len(&self) -> Option<usize> {
        self.0.fixed_len()
    }
}
