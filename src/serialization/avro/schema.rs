//! A parsed Avro schema with its text and id.

use apache_avro::Schema;
use apache_avro::schema::{Name, ResolvedSchema};
use md5::{Digest, Md5};

use crate::sync::Arc;
use crate::types::RecordPart;

/// The maximum number of characters of a schema in an error message.
const SCHEMA_CHARS_IN_ERROR_MAX: usize = 500;

/// The first byte of a schema id that holds a 16-byte digest.
const SCHEMA_ID_TAG_DIGEST: u8 = 1;

/// The first byte of a schema id that holds a four-byte registry id.
const SCHEMA_ID_TAG_REGISTRY: u8 = 0;

/// The length of the registry prefix before a value.
const REGISTRY_ID_PREFIX_LEN: usize = 5;

/// A parsed schema, which is cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct AvroSchema(Arc<ParsedSchema>);

#[derive(Debug)]
struct ParsedSchema {
    schema: Schema,
    references: NamedTypeReferences,
    text: Arc<str>,
    id: SchemaId,
}

/// The id of a schema in a record's header or value prefix. It has the same bytes as with Confluent's serializers.
pub(super) type SchemaId = Arc<[u8]>;

/// Returns the value prefix for the registry id `number`.
pub(super) fn registry_id_prefix(number: i32) -> SchemaId {
    [&[SCHEMA_ID_TAG_REGISTRY][..], &number.to_be_bytes()].concat().into()
}

/// Splits `bytes` into the registry prefix and the value.
pub(super) fn split_registry_id_prefix(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(REGISTRY_ID_PREFIX_LEN).filter(|(id, _)| id.first() == Some(&SCHEMA_ID_TAG_REGISTRY))
}

/// Returns the name of the header that holds the schema id of a key or a value.
pub(super) fn schema_id_header_name(part: RecordPart) -> &'static str {
    match part {
        RecordPart::Key => "__key_schema_id",
        RecordPart::Value => "__value_schema_id",
    }
}

impl AvroSchema {
    pub(super) fn parse(text: &str) -> Result<Self, apache_avro::Error> {
        let schema = Schema::parse_str(text)?;
        let text = without_spaces(text);
        // A registry computes the same id for the same text.
        let digest = Md5::digest(text.as_bytes());
        let id = [&[SCHEMA_ID_TAG_DIGEST][..], &digest[..]].concat().into();
        Ok(AvroSchema(Arc::new(ParsedSchema {
            references: NamedTypeReferences::classify_nested(&schema, &mut Vec::new()),
            schema,
            text: text.into(),
            id,
        })))
    }

    pub(super) fn schema(&self) -> &Schema {
        &self.0.schema
    }

    /// Returns the schema's original text without whitespace.
    pub(super) fn text(&self) -> &Arc<str> {
        &self.0.text
    }

    /// Returns the schema's text, truncated for use in error messages.
    pub(super) fn truncated_text(&self) -> String {
        let mut truncated_text: String = self.text().chars().take(SCHEMA_CHARS_IN_ERROR_MAX).collect();
        if truncated_text.len() < self.text().len() {
            truncated_text.push('…');
        }
        truncated_text
    }

    /// Returns the id that record headers carry. It depends only on the schema's text.
    pub(super) fn id(&self) -> &SchemaId {
        &self.0.id
    }

    /// Returns the schema's full name, if it is a named type.
    pub(super) fn name(&self) -> Option<&str> {
        self.schema().name().map(AsRef::as_ref)
    }

    /// Returns whether this schema is a later version of `earlier`, that is, whether it has `earlier`'s name as its
    /// name or as an alias.
    pub(super) fn is_later_version_of(&self, earlier: &AvroSchema) -> bool {
        let Some(earlier) = earlier.schema().name() else { return false };
        let mut aliases = self.schema().aliases().into_iter().flatten();
        self.schema().name() == Some(earlier) || aliases.any(|alias| alias.fullname(None) == earlier.as_ref())
    }

    /// Returns whether the schema has a recursive record.
    pub(super) fn is_recursive(&self) -> bool {
        self.0.references == NamedTypeReferences::ToItself
    }

    /// Returns all named types in the schema.
    pub(super) fn all_named_types(&self) -> Result<ResolvedSchema<'_>, apache_avro::Error> {
        ResolvedSchema::new(self.schema())
    }

    /// Returns the named types that references can refer to. For a schema without references it skips the work and
    /// returns none.
    pub(super) fn named_types_if_referenced(&self) -> Result<ResolvedSchema<'_>, apache_avro::Error> {
        let refers = self.0.references != NamedTypeReferences::No;
        ResolvedSchema::new_with_schemata(if refers { vec![&self.0.schema] } else { Vec::new() })
    }
}

/// Removes the whitespace between JSON tokens, so that formatting does not change a schema's id.
fn without_spaces(json: &str) -> String {
    let (mut in_text, mut is_escaped) = (false, false);
    json.chars()
        .filter(|char| {
            let is_kept = in_text || !char.is_ascii_whitespace();
            in_text ^= *char == '"' && !is_escaped;
            is_escaped = in_text && *char == '\\' && !is_escaped;
            is_kept
        })
        .collect()
}

/// The kinds of named-type references that a schema contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NamedTypeReferences {
    /// The schema has no references.
    No,
    /// The schema refers to types that are defined elsewhere in it.
    ToOthers,
    /// A record refers to itself, directly or through a nested type.
    ToItself,
}

impl NamedTypeReferences {
    /// Classifies the references in `schema`, which is nested in `enclosing_records`.
    fn classify_nested<'s>(schema: &'s Schema, enclosing_records: &mut Vec<&'s Name>) -> Self {
        match schema {
            Schema::Ref { name } if enclosing_records.contains(&name) => NamedTypeReferences::ToItself,
            Schema::Ref { .. } => NamedTypeReferences::ToOthers,
            Schema::Array(array) => NamedTypeReferences::classify_nested(&array.items, enclosing_records),
            Schema::Map(map) => NamedTypeReferences::classify_nested(&map.types, enclosing_records),
            Schema::Union(union) => {
                let found = union
                    .variants()
                    .iter()
                    .map(|schema| NamedTypeReferences::classify_nested(schema, enclosing_records));
                found.max().unwrap_or(NamedTypeReferences::No)
            }
            Schema::Record(record) => {
                enclosing_records.push(&record.name);
                let found = record
                    .fields
                    .iter()
                    .map(|field| NamedTypeReferences::classify_nested(&field.schema, enclosing_records))
                    .max();
                enclosing_records.pop();
                found.unwrap_or(NamedTypeReferences::No)
            }
            _ => NamedTypeReferences::No,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected digest comes from a test of Confluent's registry (`MD5.ofSchema`).
    #[test]
    fn schema_id_matches_the_confluent_registry() {
        let text = r#"{ "type": "record", "name": "myrecord",
            "fields": [{"type": "string", "default": null, "name": "f"}] }"#;
        // The schema cannot be parsed, because null is not a valid default for a string. Only its text is hashed.
        let text = without_spaces(text);
        assert_eq!(
            text,
            r#"{"type":"record","name":"myrecord","fields":[{"type":"string","default":null,"name":"f"}]}"#
        );
        let digest: String = Md5::digest(text.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(digest, "1d20cbb9e5e35e9754e7da170b6e5ddb");
        let id = AvroSchema::parse(" \"long\" ").unwrap().id().clone();
        assert_eq!((id.len(), id[0], &id[1..]), (17, 1, &Md5::digest(b"\"long\"")[..]));
    }

    /// A directory keeps the text of each schema, and its records cannot be read without it.
    #[test]
    fn lax_schemas_that_earlier_releases_accepted_still_parse() {
        for attribute in [r#""doc": null"#, r#""aliases": null"#, r#""aliases": "old""#] {
            let text = format!(r#"{{"type": "record", "name": "r", {attribute}, "fields": []}}"#);
            assert!(AvroSchema::parse(&text).is_ok(), "{text}");
        }
    }

    #[test]
    fn whitespace_inside_json_strings_is_preserved() {
        assert_eq!(without_spaces(r#"{ "a b\" c\\" : " \" " }"#), r#"{"a b\" c\\":" \" "}"#);
    }
}
