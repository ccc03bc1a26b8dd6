//! The Avro serializer.

use std::panic::{RefUnwindSafe, UnwindSafe};

use apache_avro::error::Details;
use apache_avro::writer::datum::GenericDatumWriter;
use serde::Serialize;

use super::compatibility::SchemaCompatibility;
use super::form::SerdeRepresentationHint;
use super::schema::{AvroSchema, SchemaId, registry_id_prefix, schema_id_header_name};
use crate::serialization::{AddedHeaders, Schemas, Serializer, SerializerError};
use crate::sync::Arc;
use crate::sync::native::OnceLock;
use crate::types::RecordPart;

/// Serializes any [`serde::Serialize`] value that matches a schema, in Avro's binary encoding. Requires the feature
/// `avro`.
///
/// The output contains only the value. In a [`typed::Producer`](crate::typed::Producer), the schema is stored in the
/// data directory, and its id is added as the header `__value_schema_id` or `__key_schema_id`. [The
/// manual](crate::manual::avro) explains schema evolution.
///
/// An Avro record maps to any struct with the same fields, regardless of the struct's name.
///
/// ```
/// use thalweg::Headers;
/// use thalweg::serialization::{AddedHeaders, AvroDeserializer, AvroSerializer, Deserializer, Serializer};
///
/// #[derive(Debug, PartialEq, serde::Deserialize, serde::Serialize)]
/// struct Order {
///     fruit: String,
///     count: i64,
/// }
///
/// let schema = r#"{"type": "record", "name": "Order", "fields": [
///     {"name": "fruit", "type": "string"},
///     {"name": "count", "type": "long"}
/// ]}"#;
/// let (order, mut bytes) = (Order { fruit: "figs".to_owned(), count: 2 }, Vec::new());
/// AvroSerializer::new(schema)?.serialize("t", &mut AddedHeaders::new(), &order, &mut bytes)?;
/// assert_eq!(bytes, b"\x08figs\x04");
/// let read: Order = AvroDeserializer::new(schema)?.deserialize("t", Headers::default(), &bytes)?;
/// assert_eq!(read, order);
/// # Ok::<(), thalweg::serialization::SerializerError>(())
/// ```
///
/// # Types
///
/// | Avro | Rust |
/// |---|---|
/// | `int`, `date` | `i32` |
/// | `long`, timestamps | `i64` |
/// | `float`, `double` | `f32`, `f64` |
/// | `decimal` | the bytes of its unscaled number, big-endian, for example with the crate `serde_bytes` |
/// | `uuid`, as `string` or as `fixed` of 16 bytes | `uuid::Uuid`; a value cannot mix the two |
/// | record, enum | a struct with the same fields, an enum with the same symbols |
///
/// The names of Rust types matter only in three cases. In these, use `#[serde(rename = "...")]` to match the name in the schema:
///
/// - A struct is the value of a union with branches other than `null` and that record. Alternatively, use an enum with one
///   single-value variant per branch, in the same order. Such an enum needs no names.
/// - A variant of such an enum has fields of its own. Name it after its record.
/// - A struct has no field names, such as `struct Id(i64)`. It maps to a record with that name. With `#[serde(transparent)]` it maps
///   to its content, here a `long`.
///
/// `send` fails if a value does not match its schema.
#[derive(Clone, Debug)]
pub struct AvroSerializer {
    schema: AvroSchema,
    compatibility: SchemaCompatibility,
    registry_id_prefix: Option<SchemaId>,
    registration: Option<SchemaRegistration>,
    representation_hint: SerdeRepresentationHint,
}

/// The schema store, the header for the schema id, and whether the schema is already stored.
#[derive(Clone, Debug)]
struct SchemaRegistration {
    schemas: Arc<dyn Schemas>,
    schema_id_header: &'static str,
    is_stored: OnceLock<()>,
}

/// A panic cannot leave inconsistent state, because the schema is either stored or not.
impl UnwindSafe for SchemaRegistration {}
impl RefUnwindSafe for SchemaRegistration {}

impl AvroSerializer {
    /// Creates a serializer with the writer schema `schema`, given as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid.
    pub fn new(schema: &str) -> Result<Self, SerializerError> {
        let schema = AvroSchema::parse(schema)?;
        Ok(AvroSerializer {
            schema,
            compatibility: SchemaCompatibility::default(),
            registry_id_prefix: None,
            registration: None,
            representation_hint: SerdeRepresentationHint::default(),
        })
    }

    /// Sets which schema changes are allowed. The check runs when the producer is created, and an incompatible schema
    /// makes every send fail. By default, the new schema must be able to read data written with the previous one.
    pub fn compatibility(mut self, allowed: SchemaCompatibility) -> Self {
        self.compatibility = allowed;
        self
    }

    /// Writes the prefix of schema registry serializers before each value, instead of a header: a zero byte and the
    /// registry's four-byte schema id.
    pub fn with_prefix(mut self, id: i32) -> Self {
        self.registry_id_prefix = Some(registry_id_prefix(id));
        self
    }

    /// Returns the id that identifies the schema in records.
    fn id(&self) -> &SchemaId {
        self.registry_id_prefix.as_ref().unwrap_or(self.schema.id())
    }

    /// Stores the schema, so that readers can find it. After a failure, the next record retries.
    fn store_schema(&self, registration: &SchemaRegistration) -> Result<(), SerializerError> {
        if registration.is_stored.get().is_none() {
            let allow = |earlier: &[Arc<str>]| self.compatibility.check(&self.schema, earlier);
            registration.schemas.add(self.id(), self.schema.text(), &allow)?;
            let _ = registration.is_stored.set(());
        }
        Ok(())
    }
}

impl<T: Serialize + ?Sized> Serializer<T> for AvroSerializer {
    fn serialize(
        &self,
        _: &str,
        headers: &mut AddedHeaders,
        value: &T,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError> {
        if let Some(registration) = &self.registration {
            self.store_schema(registration)?;
        }
        match (&self.registry_id_prefix, &self.registration) {
            (Some(prefix), _) => out.extend_from_slice(prefix),
            (None, Some(registration)) => {
                let header = (registration.schema_id_header, Some(&**self.id()));
                if !headers.iter().any(|other| other == header) {
                    headers.add(header.0, header.1); // only once for all elements of a list
                }
            }
            (None, None) => {}
        }
        let schema = self.schema.schema();
        let start = out.len();
        let written = self.representation_hint.try_both_representations(|is_text| {
            out.truncate(start);
            let writer =
                GenericDatumWriter::builder(schema).resolved_schemata(self.schema.named_types_if_referenced()?);
            writer.human_readable(is_text).build()?.write_ser(out, &value)
        });
        written.map(drop).map_err(explain_error)
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        self.registration = Some(SchemaRegistration {
            schemas: Arc::clone(schemas),
            schema_id_header: schema_id_header_name(part),
            is_stored: OnceLock::new(),
        });
        self.registration.as_ref().map_or(Ok(()), |registration| self.store_schema(registration))
    }
}

/// Rewrites an error to name the mismatch without printing the whole schema, and to suggest the serde attribute that
/// fixes a wrong name.
#[cold]
fn explain_error(error: apache_avro::Error) -> SerializerError {
    let mut reason = match error.into_details() {
        Details::SerializeValueWithSchema { value_type, value, .. } => {
            format!("a {value_type} does not match the schema: {value}")
        }
        Details::SerializeRecordFieldWithSchema { field_name, record_schema, error } => {
            format!("field {field_name} of record {}: {error}", record_schema.name)
        }
        details => return apache_avro::Error::new(details).into(),
    };
    if reason.contains("Schema::Record(name: ") {
        reason += "; names must match here: use #[serde(rename = \"...\")] to give the type or variant the name of its \
         record, or #[serde(transparent)] to write a single-field struct as its value";
    } else if reason.contains("Expected symbol ") {
        reason += "; use #[serde(rename = \"...\")] to give the variant the name of its symbol";
    }
    reason.into()
}
