//! The Avro deserializer.

use std::borrow::Cow;
use std::collections::HashMap;
use std::panic::{RefUnwindSafe, UnwindSafe};

use serde::de::DeserializeOwned;

use super::form::SerdeRepresentationHint;
use super::reader::ValueReader;
use super::resolution::Resolution;
use super::schema::{AvroSchema, SchemaId, registry_id_prefix, schema_id_header_name, split_registry_id_prefix};
use crate::record::Headers;
use crate::serialization::{Deserializer, DeserializerError, Schemas};
use crate::sync::{Arc, RwLock};
use crate::types::RecordPart;

/// Deserializes the output of an [`AvroSerializer`](super::AvroSerializer) into any [`serde::de::DeserializeOwned`]
/// type. Requires the feature `avro`.
///
/// In a [`typed::Consumer`](crate::typed::Consumer), it looks up each record's writer schema and applies Avro's schema
/// resolution. Differences that cannot be resolved are errors.
///
/// A record without a schema id is assumed to use this deserializer's schema, or the one passed to
/// [`with_unnamed`](AvroDeserializer::with_unnamed). That applies to all records if the deserializer is used on its
/// own, without [`with_schemas`](AvroDeserializer::with_schemas).
///
/// # What a new schema can read
///
/// | change | result |
/// |---|---|
/// | reordered fields | matched by name |
/// | a field that the reader does not have | ignored |
/// | a field that the writer did not have | its `default`, otherwise an error |
/// | a renamed field, record, enum or fixed | works if the old name is in the `aliases` of the new one |
/// | `int` to `long`, `float` or `double`; `long` to `float` or `double`; `float` to `double` | the same number |
/// | `string` to `bytes`, and back | the same bytes |
/// | a type to a union that contains it, and back | the value, or an error if it belongs to another branch |
/// | an enum symbol that the reader does not have | the enum's `default`, otherwise an error |
///
/// These are Avro's rules. In addition, changing a logical type or the scale of a decimal is an error, because the value would change. An unreadable
/// record fails with [`RecordDeserialization`](crate::ErrorKind::RecordDeserialization), which includes both schemas.
#[derive(Clone, Debug)]
pub struct AvroDeserializer {
    schema: AvroSchema,
    /// The decoding plan (Avro schema resolution) for records that were written with the reader's own schema.
    own_schema_resolution: Arc<Resolution>,
    /// The decoding plan (Avro schema resolution) for records that carry no schema id.
    resolution_without_schema_id: Arc<Resolution>,
    has_prefix: bool,
    /// The resolutions for the schemas that the application passed to `with_prefix`.
    by_registry_id: ResolutionsBySchemaId,
    lookup: Option<SchemaLookup>,
    representation_hint: SerdeRepresentationHint,
}

/// Resolutions to the reader's schema, by the id of the writer's schema.
type ResolutionsBySchemaId = HashMap<SchemaId, Arc<Resolution>>;

/// The schema store in which writer schemas are looked up, with the header that holds their ids.
#[derive(Clone, Debug)]
struct SchemaLookup {
    schemas: Arc<dyn Schemas>,
    schema_id_header: &'static str,
    /// The cached resolutions for schemas that were already looked up.
    cache: Arc<RwLock<ResolutionsBySchemaId>>,
}

/// A panic cannot leave inconsistent state, because a resolution is either cached completely or not at all.
impl UnwindSafe for SchemaLookup {}
impl RefUnwindSafe for SchemaLookup {}

impl AvroDeserializer {
    /// Creates a deserializer with the reader schema `schema`, given as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid. Recursive schemas are rejected, because a few thousand bytes of input could nest
    /// records deeply enough to overflow the stack.
    pub fn new(schema: &str) -> Result<Self, DeserializerError> {
        let schema = AvroSchema::parse(schema)?;
        if schema.is_recursive() {
            return Err("recursive schemas cannot be read: a record of the schema can contain itself".into());
        }
        let identity = Arc::new(Resolution::new(&schema, &schema)?);
        let (by_registry_id, representation_hint) = (HashMap::new(), SerdeRepresentationHint::default());
        Ok(AvroDeserializer {
            schema,
            resolution_without_schema_id: Arc::clone(&identity),
            own_schema_resolution: identity,
            has_prefix: false,
            by_registry_id,
            lookup: None,
            representation_hint,
        })
    }

    /// Expects the prefix that schema registry serializers write before each value: a zero byte and a four-byte schema
    /// id.
    ///
    /// `schemas` lists the registry's schemas by id. The schemas of an
    /// [`AvroSerializer::with_prefix`](super::AvroSerializer::with_prefix) are found without being listed.
    ///
    /// ```
    /// use thalweg::Headers;
    /// use thalweg::serialization::{AvroDeserializer, Deserializer};
    ///
    /// let reader = AvroDeserializer::new("\"double\"")?.with_prefix(&[(7, "\"int\"")])?;
    /// let value: f64 = reader.deserialize("t", Headers::default(), &[0, 0, 0, 0, 7, 4])?;
    /// assert_eq!(value, 2.0);
    /// # Ok::<(), thalweg::serialization::DeserializerError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if one of the schemas is invalid, or if this deserializer's schema cannot read any value written with it.
    pub fn with_prefix(mut self, schemas: &[(i32, &str)]) -> Result<Self, DeserializerError> {
        self.has_prefix = true;
        for (number, text) in schemas {
            self.by_registry_id.insert(registry_id_prefix(*number), self.resolution(text)?);
        }
        Ok(self)
    }

    /// Sets the writer schema for records without a schema id. Use it for records from the first release if the schema
    /// has changed since. The default is this deserializer's own schema.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid, or if this deserializer's schema cannot read any value written with it.
    pub fn with_unnamed(mut self, schema: &str) -> Result<Self, DeserializerError> {
        self.resolution_without_schema_id = self.resolution(schema)?;
        Ok(self)
    }

    /// Sets the store in which writer schemas are looked up.
    ///
    /// Use it to read without a [`typed::Consumer`](crate::typed::Consumer), for example with a
    /// [`ReadOnlyBroker`](crate::ReadOnlyBroker). In a consumer, it replaces the store of the consumer's directory, for
    /// records that come from another directory.
    pub fn with_schemas(mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Self {
        self.lookup = Some(SchemaLookup {
            schemas: Arc::clone(schemas),
            schema_id_header: schema_id_header_name(part),
            cache: Arc::default(),
        });
        self
    }

    /// Resolves the writer schema `writer` against this deserializer's schema.
    fn resolution(&self, writer: &str) -> Result<Arc<Resolution>, DeserializerError> {
        let writer = AvroSchema::parse(writer)?;
        let resolution = Resolution::new(&writer, &self.schema);
        Ok(Arc::new(resolution.map_err(|reason| {
            let (from, to) = (writer.truncated_text(), self.schema.truncated_text());
            format!("{reason}: the record was written with the schema {from}, and cannot be read with {to}")
        })?))
    }

    fn resolution_for_id(&self, id: &[u8]) -> Result<Arc<Resolution>, DeserializerError> {
        if *id == **self.schema.id() {
            return Ok(Arc::clone(&self.own_schema_resolution));
        }
        if let Some(by_registry_id) = self.by_registry_id.get(id) {
            return Ok(Arc::clone(by_registry_id));
        }
        let unknown = || {
            let name: String = id.iter().skip(1).map(|byte| format!("{byte:02x}")).collect();
            format!("the record was written with schema {name}, which is not stored in this data directory")
        };
        let lookup = self.lookup.as_ref().ok_or_else(unknown)?;
        if let Some(found) = lookup.cache.read().get(id) {
            return Ok(Arc::clone(found));
        }
        let found = self.resolution(&lookup.schemas.find(id)?.ok_or_else(unknown)?)?;
        lookup.cache.write().insert(id.into(), Arc::clone(&found));
        Ok(found)
    }

    /// Translates a value from its writer schema to the encoding of this deserializer's schema.
    fn translate_to_reader_schema<'a>(
        &self,
        headers: Headers<'_>,
        bytes: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, DeserializerError> {
        if self.has_prefix {
            let id_and_value = split_registry_id_prefix(bytes)
                .ok_or("the value does not begin with a zero byte and a four-byte schema id")?;
            return self.resolution_for_id(id_and_value.0)?.translate(id_and_value.1);
        }
        // If there are several schema id headers, use the last. A forwarded record may still carry the header of its
        // original schema before the new one.
        let header = self.lookup.as_ref().and_then(|lookup| {
            headers.filter(|header| header.key_bytes() == lookup.schema_id_header.as_bytes()).last()
        });
        match header.and_then(|header| header.value()) {
            Some(id) => self.resolution_for_id(id)?.translate(bytes),
            None => self.resolution_without_schema_id.translate(bytes),
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Deserializer<T> for AvroDeserializer {
    type Kept = T;

    fn deserialize(&self, _: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<T, DeserializerError> {
        let bytes = self.translate_to_reader_schema(headers, bytes)?;
        let names = self.schema.named_types_if_referenced()?;
        let value = self.representation_hint.try_both_representations(|is_text| {
            T::deserialize(ValueReader::new(&mut &bytes[..], self.schema.schema(), names.get_names(), is_text)?)
        });
        Ok(value?)
    }

    fn lend<'a>(kept: &'a T, _: &'a [u8]) -> &'a T {
        kept
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) {
        if self.lookup.is_none() {
            *self = self.clone().with_schemas(part, schemas);
        }
    }
}
