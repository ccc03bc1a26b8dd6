//! Avro's schema resolution: how a value written with one schema is read with another.
//!
//! Two schemas are compared once, which yields a tree of steps. A [translation](super::translation) then converts the
//! writer's encoding to the reader's, and the value is deserialized from the result.

use std::collections::HashMap;
use std::mem::discriminant;
use std::ptr::from_ref;

use apache_avro::Schema;
use apache_avro::schema::{
    EnumSchema, FixedSchema, InnerDecimalSchema, NamesRef, RecordField, RecordSchema, UnionSchema, UuidSchema,
};

use super::defaults::default_bytes;
use super::schema::AvroSchema;
use crate::collections::SharedSort;

/// The steps that convert a value from a writer schema to a reader schema.
#[derive(Debug)]
pub(super) struct Resolution {
    pub(super) root: ResolutionStep,
    /// The steps for record types. They are referenced by index, because records can be recursive.
    pub(super) records: Vec<RecordResolution>,
    /// The first incompatibility found that makes some, but not all, values of the writer schema unreadable, such as an
    /// enum symbol that the reader lacks.
    pub(super) incompatibility_of_some_values: Option<String>,
}

#[derive(Debug)]
pub(super) enum ResolutionStep {
    /// Copy this many bytes.
    CopyBytes(usize),
    Boolean,
    /// Copy an `int` or a `long`.
    Integer,
    IntegerToFloat,
    IntegerToDouble,
    FloatToDouble,
    /// Copy a length prefix and that many bytes.
    LengthPrefixed,
    /// Map each of the writer's symbols to the reader's index, or to an error.
    Enum(Vec<Result<i64, String>>),
    Array(Box<ResolutionStep>),
    Map(Box<ResolutionStep>),
    /// Apply the step for the branch that the writer's union holds.
    Union(Vec<ResolutionStep>),
    /// Write the value as this branch of the reader's union.
    Branch(i64, Box<ResolutionStep>),
    /// Apply the record steps at this index of [`Resolution::records`].
    Record(usize),
    /// Fail with this reason, because the reader schema cannot represent the value.
    Incompatible(String),
}

/// The steps that convert the fields of a record.
#[derive(Debug, Default)]
pub(super) struct RecordResolution {
    /// One step for each field in the writer's order, including fields that the reader lacks.
    pub(super) steps: Vec<ResolutionStep>,
    /// The source of each field in the reader's order, or `None` if both schemas have the same fields in the same
    /// order.
    pub(super) field_sources: Option<Vec<FieldSource>>,
}

#[derive(Debug)]
pub(super) enum FieldSource {
    /// The writer's field with this index.
    Written(usize),
    /// The encoded default value from the reader schema.
    Default(Vec<u8>),
}

impl Resolution {
    /// Resolves the schema `writer` against the schema `reader`.
    ///
    /// This follows "Schema Resolution" in the Avro 1.12 specification. In addition, it rejects different logical types
    /// that the specification would read as each other, such as milliseconds and microseconds, or decimals with
    /// different scales.
    ///
    /// # Errors
    ///
    /// Returns the reason if no value of the writer schema can be read.
    pub(super) fn new(writer: &AvroSchema, reader: &AvroSchema) -> Result<Self, String> {
        let undefined = |error: apache_avro::Error| error.to_string();
        let (written, read) =
            (writer.all_named_types().map_err(undefined)?, reader.all_named_types().map_err(undefined)?);
        let mut comparison = SchemaResolver::default();
        let writer = Scoped { schema: writer.schema(), names: written.get_names() };
        let reader = Scoped { schema: reader.schema(), names: read.get_names() };
        let root = comparison.resolve_schema_pair(writer, reader)?;
        Ok(Resolution {
            root,
            records: comparison.records,
            incompatibility_of_some_values: comparison.incompatibility_of_some_values,
        })
    }
}

/// A part of the writer's or the reader's schema, with the named types of that schema. To skip a field that the reader
/// lacks, the field's schema is resolved against itself, so both sides then have the writer's names.
#[derive(Clone, Copy)]
struct Scoped<'s, T = &'s Schema> {
    schema: T,
    names: &'s NamesRef<'s>,
}

impl<'s, T> Scoped<'s, T> {
    /// Returns another part of the same schema.
    fn with<U>(self, schema: U) -> Scoped<'s, U> {
        Scoped { schema, names: self.names }
    }
}

impl<'s> Scoped<'s> {
    fn follow_named_reference(self) -> Result<&'s Schema, String> {
        match self.schema {
            Schema::Ref { name } => self.names.get(name).copied().ok_or_else(|| format!("{name} is not defined")),
            schema => Ok(schema),
        }
    }
}

#[derive(Default)]
struct SchemaResolver {
    records: Vec<RecordResolution>,
    /// The index in `records` of each pair of records that was or is being compared, keyed by their addresses.
    record_indexes: HashMap<[*const RecordSchema; 2], usize>,
    incompatibility_of_some_values: Option<String>,
}

/// The underlying type of a schema, without its logical type and with references resolved.
#[derive(Clone, Copy)]
pub(super) enum BaseType<'s> {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(&'s FixedSchema),
    Enum(&'s EnumSchema),
    Array(&'s Schema),
    Map(&'s Schema),
    Union(&'s UnionSchema),
    Record(&'s RecordSchema),
}

impl SchemaResolver {
    fn resolve_schema_pair(&mut self, writer: Scoped<'_>, reader: Scoped<'_>) -> Result<ResolutionStep, String> {
        let (written, read) = (writer.follow_named_reference()?, reader.follow_named_reference()?);
        let (from, to) = (base_type(written), base_type(read));
        if let BaseType::Union(union) = from {
            return self.resolve_writer_union(writer.with(union), reader);
        }
        if let BaseType::Union(union) = to {
            return self.choose_reader_union_branch(writer, reader.with(union));
        }
        if let Some(difference) = logical_type_conflict(written, read) {
            return Err(difference);
        }
        Ok(match (from, to) {
            (BaseType::Null, BaseType::Null) => ResolutionStep::CopyBytes(0),
            (BaseType::Boolean, BaseType::Boolean) => ResolutionStep::Boolean,
            (BaseType::Int, BaseType::Int | BaseType::Long) | (BaseType::Long, BaseType::Long) => {
                ResolutionStep::Integer
            }
            (BaseType::Int | BaseType::Long, BaseType::Float) => ResolutionStep::IntegerToFloat,
            (BaseType::Int | BaseType::Long, BaseType::Double) => ResolutionStep::IntegerToDouble,
            (BaseType::Float, BaseType::Float) => ResolutionStep::CopyBytes(size_of::<f32>()),
            (BaseType::Float, BaseType::Double) => ResolutionStep::FloatToDouble,
            (BaseType::Double, BaseType::Double) => ResolutionStep::CopyBytes(size_of::<f64>()),
            (BaseType::Bytes | BaseType::String, BaseType::Bytes | BaseType::String) => ResolutionStep::LengthPrefixed,
            (BaseType::Fixed(from), BaseType::Fixed(to)) => {
                check_names(written, read)?;
                if from.size != to.size {
                    return Err(format!("{} has {} bytes, and {} are expected", from.name, from.size, to.size));
                }
                ResolutionStep::CopyBytes(from.size)
            }
            (BaseType::Enum(from), BaseType::Enum(to)) => {
                check_names(written, read)?;
                self.resolve_enum_symbols(from, to)
            }
            (BaseType::Array(from), BaseType::Array(to)) => ResolutionStep::Array(
                self.resolve_schema_pair(writer.with(from), reader.with(to))
                    .map_err(prefix_error("an element"))?
                    .into(),
            ),
            (BaseType::Map(from), BaseType::Map(to)) => ResolutionStep::Map(
                self.resolve_schema_pair(writer.with(from), reader.with(to))
                    .map_err(prefix_error("a value of a map"))?
                    .into(),
            ),
            (BaseType::Record(from), BaseType::Record(to)) => {
                check_names(written, read)?;
                self.resolve_record(writer.with(from), reader.with(to))?
            }
            _ => return Err(format!("{written} was written, and {read} is expected")),
        })
    }

    /// Resolves each branch of the writer's union. It fails only if no branch can be read.
    fn resolve_writer_union(
        &mut self,
        union: Scoped<'_, &UnionSchema>,
        reader: Scoped<'_>,
    ) -> Result<ResolutionStep, String> {
        let (mut steps, mut first_error) = (Vec::new(), None);
        for variant in union.schema.variants() {
            steps.push(self.resolve_schema_pair(union.with(variant), reader).unwrap_or_else(|reason| {
                first_error.get_or_insert_with(|| reason.clone());
                ResolutionStep::Incompatible(reason)
            }));
        }
        match first_error {
            Some(reason) if steps.iter().all(|step| matches!(step, ResolutionStep::Incompatible(_))) => Err(reason),
            first_error => {
                self.incompatibility_of_some_values = self.incompatibility_of_some_values.take().or(first_error);
                Ok(ResolutionStep::Union(steps))
            }
        }
    }

    /// Chooses the branch of the reader's union for a value: the branch with the same type and name, or else the first
    /// that matches.
    fn choose_reader_union_branch(
        &mut self,
        writer: Scoped<'_>,
        union: Scoped<'_, &UnionSchema>,
    ) -> Result<ResolutionStep, String> {
        let written = writer.follow_named_reference()?;
        let mut order = Vec::new();
        for (index, variant) in union.schema.variants().iter().enumerate() {
            let read = union.with(variant).follow_named_reference()?;
            let same_type = discriminant(&base_type(written)) == discriminant(&base_type(read));
            let same_name = written.name() == read.name();
            order.push((!(same_type && same_name), !same_type, index, variant));
        }
        order.shared_sort_by_key(|(other_name, other_type, index, _)| (*other_name, *other_type, *index));
        let mut reasons = Vec::new();
        for (.., index, variant) in order {
            let partial_incompatibility = self.incompatibility_of_some_values.clone();
            match self.resolve_schema_pair(writer, union.with(variant)) {
                Ok(step) => return Ok(ResolutionStep::Branch(i64::try_from(index).unwrap_or_default(), step.into())),
                Err(reason) => reasons.push(reason),
            }
            self.incompatibility_of_some_values = partial_incompatibility;
        }
        Err(reasons.into_iter().next().unwrap_or_else(|| "the reader's union has no branches".to_owned()))
    }

    fn resolve_enum_symbols(&mut self, from: &EnumSchema, to: &EnumSchema) -> ResolutionStep {
        let number = |symbol: &String| to.symbols.iter().position(|other| other == symbol);
        let default = to.default.as_ref().and_then(number);
        let numbers = from.symbols.iter().map(|symbol| match number(symbol).or(default) {
            Some(number) => Ok(i64::try_from(number).unwrap_or_default()),
            None => Err(format!("{symbol} is not a symbol of {}", to.name)),
        });
        let numbers: Vec<_> = numbers.collect();
        self.incompatibility_of_some_values = self
            .incompatibility_of_some_values
            .take()
            .or_else(|| numbers.iter().find_map(|number| number.clone().err()));
        ResolutionStep::Enum(numbers)
    }

    fn resolve_record(
        &mut self,
        writer: Scoped<'_, &RecordSchema>,
        reader: Scoped<'_, &RecordSchema>,
    ) -> Result<ResolutionStep, String> {
        let (from, to) = (writer.schema, reader.schema);
        let pair = [from_ref(from), from_ref(to)];
        if let Some(&index) = self.record_indexes.get(&pair) {
            return match self.records.get(index).and_then(|record| record.steps.first()) {
                Some(ResolutionStep::Incompatible(reason)) => Err(reason.clone()),
                _ => Ok(ResolutionStep::Record(index)), // also while its fields are being compared
            };
        }
        let index = self.records.len();
        self.record_indexes.insert(pair, index);
        self.records.push(RecordResolution::default());
        let (fields, outcome) = match self.resolve_record_fields(writer, reader) {
            Ok(fields) => (fields, Ok(ResolutionStep::Record(index))),
            // Resolving this record failed, but nested records that were resolved meanwhile may already refer to
            // `index`. So store a step there that fails with the same reason.
            Err(reason) => (
                RecordResolution { steps: vec![ResolutionStep::Incompatible(reason.clone())], field_sources: None },
                Err(reason),
            ),
        };
        if let Some(place) = self.records.get_mut(index) {
            *place = fields;
        }
        outcome
    }

    fn resolve_record_fields(
        &mut self,
        writer: Scoped<'_, &RecordSchema>,
        reader: Scoped<'_, &RecordSchema>,
    ) -> Result<RecordResolution, String> {
        let (from, to) = (writer.schema, reader.schema);
        // Find the writer's field by name or alias. Names and aliases are unique within a schema.
        let named = |name: &String| from.fields.iter().position(|field| field.name == *name);
        let source = |field: &RecordField| named(&field.name).or_else(|| field.aliases.iter().find_map(named));
        let sources: Vec<_> = to.fields.iter().map(source).collect();
        let mut field_sources = Vec::new();
        for (field, source) in to.fields.iter().zip(&sources) {
            field_sources.push(match (source, &field.default) {
                (Some(source), _) => FieldSource::Written(*source),
                (None, Some(default)) => {
                    let bytes = default_bytes(&field.schema, reader.names, default);
                    FieldSource::Default(bytes.map_err(prefix_error(&field.name))?)
                }
                (None, None) => {
                    return Err(format!(
                        "the written record {} has no field {}, and the reader's field has no default",
                        from.name, field.name
                    ));
                }
            });
        }
        let mut steps = Vec::new();
        for (number, field) in from.fields.iter().enumerate() {
            let target = sources.iter().position(|source| *source == Some(number));
            let reader = target.and_then(|target| to.fields.get(target)).map(|field| reader.with(&field.schema));
            let writer = writer.with(&field.schema);
            steps.push(self.resolve_schema_pair(writer, reader.unwrap_or(writer)).map_err(prefix_error(&field.name))?);
        }
        let in_order = sources.len() == from.fields.len()
            && sources.iter().enumerate().all(|(number, source)| *source == Some(number));
        Ok(RecordResolution { steps, field_sources: (!in_order).then_some(field_sources) })
    }
}

pub(super) fn base_type(schema: &Schema) -> BaseType<'_> {
    match schema {
        Schema::Null | Schema::Ref { .. } => BaseType::Null, // references are already resolved
        Schema::Boolean => BaseType::Boolean,
        Schema::Int | Schema::Date | Schema::TimeMillis => BaseType::Int,
        Schema::Long
        | Schema::TimeMicros
        | Schema::TimestampMillis
        | Schema::TimestampMicros
        | Schema::TimestampNanos
        | Schema::LocalTimestampMillis
        | Schema::LocalTimestampMicros
        | Schema::LocalTimestampNanos => BaseType::Long,
        Schema::Float => BaseType::Float,
        Schema::Double => BaseType::Double,
        Schema::Bytes | Schema::BigDecimal | Schema::Uuid(UuidSchema::Bytes) => BaseType::Bytes,
        Schema::String | Schema::Uuid(UuidSchema::String) => BaseType::String,
        Schema::Decimal(decimal) => match &decimal.inner {
            InnerDecimalSchema::Bytes => BaseType::Bytes,
            InnerDecimalSchema::Fixed(fixed) => BaseType::Fixed(fixed),
        },
        Schema::Fixed(fixed) | Schema::Duration(fixed) | Schema::Uuid(UuidSchema::Fixed(fixed)) => {
            BaseType::Fixed(fixed)
        }
        Schema::Enum(schema) => BaseType::Enum(schema),
        Schema::Array(array) => BaseType::Array(&array.items),
        Schema::Map(map) => BaseType::Map(&map.types),
        Schema::Union(union) => BaseType::Union(union),
        Schema::Record(record) => BaseType::Record(record),
    }
}

/// Returns a reason if the logical types differ so that the same bytes would mean a different time or number.
fn logical_type_conflict(written: &Schema, read: &Schema) -> Option<String> {
    if let (Schema::Decimal(from), Schema::Decimal(to)) = (written, read) {
        let fits = from.scale == to.scale && from.precision <= to.precision;
        let numbers = |decimal: &apache_avro::schema::DecimalSchema| {
            format!("precision {} and scale {}", decimal.precision, decimal.scale)
        };
        return (!fits).then(|| {
            format!(
                "the writer's decimal type has {}, but the reader's decimal type has {}",
                numbers(from),
                numbers(to)
            )
        });
    }
    let differ = is_logical(written) && is_logical(read) && discriminant(written) != discriminant(read);
    differ.then(|| format!("{written} was written, and {read} is expected"))
}

fn is_logical(schema: &Schema) -> bool {
    let is_time =
        matches!(base_type(schema), BaseType::Int | BaseType::Long) && !matches!(schema, Schema::Int | Schema::Long);
    is_time || matches!(schema, Schema::Decimal(_) | Schema::BigDecimal | Schema::Uuid(_) | Schema::Duration(_))
}

/// Checks that two named types match. They do if their names are equal, ignoring namespaces, or if the reader has the
/// writer's name as an alias.
fn check_names(written: &Schema, read: &Schema) -> Result<(), String> {
    let (Some(from), Some(to)) = (written.name(), read.name()) else { return Ok(()) };
    let is_alias = || read.aliases().is_some_and(|aliases| aliases.iter().any(|alias| alias.name() == from.name()));
    if from.name() == to.name() || is_alias() {
        Ok(())
    } else {
        Err(format!(
            "the writer's type is named {from}, but the reader's type is named {to} and does not list that name as \
         an alias"
        ))
    }
}

fn prefix_error(context: &str) -> impl FnOnce(String) -> String {
    move |reason| format!("{context}: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(schema: &str) -> AvroSchema {
        AvroSchema::parse(schema).unwrap()
    }

    /// Encodes a JSON value with `schema`.
    fn bytes(schema: &AvroSchema, value: &str) -> Vec<u8> {
        default_bytes(schema.schema(), schema.all_named_types().unwrap().get_names(), &value.parse().unwrap()).unwrap()
    }

    /// Asserts that `value`, written with the schema `writer`, is read as `expected` with the schema `reader`.
    #[track_caller]
    fn assert_resolves(writer: &str, value: &str, reader: &str, expected: &str) {
        let (writer, reader) = (parse(writer), parse(reader));
        let resolution = Resolution::new(&writer, &reader).unwrap();
        let written = bytes(&writer, value);
        assert_eq!(resolution.translate(&written).unwrap(), bytes(&reader, expected), "{resolution:?}");
    }

    /// Returns why no value, or some values, of the schema `writer` cannot be read with the schema `reader`.
    #[track_caller]
    fn resolution_error(writer: &str, reader: &str) -> String {
        match Resolution::new(&parse(writer), &parse(reader)) {
            Ok(resolution) => resolution.incompatibility_of_some_values.unwrap(),
            Err(reason) => reason,
        }
    }

    fn record(fields: &str) -> String {
        format!(r#"{{"type": "record", "name": "R", "fields": [{fields}]}}"#)
    }

    fn field(name: &str, schema: &str) -> String {
        format!(r#"{{"name": "{name}", "type": {schema}}}"#)
    }

    #[test]
    fn writer_and_reader_fields_are_matched_by_name() {
        let (a, b) = (field("a", "\"int\""), field("b", "\"string\""));
        let written = record(&format!("{a}, {b}"));
        let value = r#"{"a": 1, "b": "x"}"#;
        assert_resolves(&written, value, &record(&format!("{b}, {a}")), value);
        assert_resolves(&written, value, &record(&a), r#"{"a": 1}"#);
        assert_resolves(&written, value, &record(&b), r#"{"b": "x"}"#);
        assert_resolves(&written, value, &record(""), "{}");
        let more = r#"{"name": "c", "type": ["null", "long"], "default": null}"#;
        assert_resolves(&written, value, &record(&format!("{b}, {more}, {a}")), r#"{"a": 1, "b": "x", "c": null}"#);
        assert!(resolution_error(&written, &record(&field("c", "\"int\""))).contains("no field c"));
        assert!(resolution_error(&written, &record(&field("b", "\"int\""))).starts_with("b: "));
    }

    #[test]
    fn aliases_match_renamed_fields_and_records() {
        let written = record(&format!("{}, {}", field("a", "\"int\""), field("b", "\"int\"")));
        let renamed = |name: &str, alias: &str| {
            format!(r#"{{"name": "{name}", "aliases": ["{alias}"], "type": "int", "default": 0}}"#)
        };
        let value = r#"{"a": 1, "b": 2}"#;
        assert_resolves(&written, value, &record(&renamed("c", "b")), r#"{"c": 2}"#);
        assert_resolves(
            &written,
            value,
            &record(&format!("{}, {}", renamed("c", "z"), renamed("b", "y"))),
            r#"{"c": 0, "b": 2}"#,
        );
        let other = |aliases: &str| record(&field("a", "\"int\"")).replace("\"R\"", &format!("\"Other\"{aliases}"));
        assert_resolves(&written, value, &other(r#", "aliases": ["R"]"#), r#"{"a": 1}"#);
        assert!(resolution_error(&written, &other("")).contains("does not list that name as an alias"));
        assert_resolves(
            &written,
            value,
            &record(&field("a", "\"int\"")).replace("\"R\"", "\"R\", \"namespace\": \"n\""),
            r#"{"a": 1}"#,
        );
    }

    /// Strings and bytes can also be read as each other.
    #[test]
    fn numbers_are_promoted_to_the_wider_reader_type() {
        for (from, wider) in [
            ("int", &["int", "long", "float", "double"][..]),
            ("long", &["long", "float", "double"]),
            ("float", &["float", "double"]),
            ("double", &["double"]),
        ] {
            for to in ["int", "long", "float", "double"] {
                let (from, to_schema) = (format!("\"{from}\""), format!("\"{to}\""));
                if wider.contains(&to) {
                    assert_resolves(&from, "-70", &to_schema, "-70");
                } else {
                    resolution_error(&from, &to_schema);
                }
            }
        }
        assert_resolves("\"string\"", "\"text\"", "\"bytes\"", "\"text\"");
        assert_resolves("\"bytes\"", "\"text\"", "\"string\"", "\"text\"");
        resolution_error("\"string\"", "\"int\"");
        assert_resolves(
            r#"{"type": "array", "items": "int"}"#,
            "[1, 2]",
            r#"{"type": "array", "items": "double"}"#,
            "[1, 2]",
        );
        assert_resolves(
            r#"{"type": "map", "values": "int"}"#,
            r#"{"a": 1}"#,
            r#"{"type": "map", "values": "long"}"#,
            r#"{"a": 1}"#,
        );
        assert_resolves(r#"{"type": "map", "values": "int"}"#, "{}", r#"{"type": "map", "values": "long"}"#, "{}");
    }

    #[test]
    fn unions_are_resolved_by_the_branch_that_was_written() {
        assert_resolves("\"int\"", "1", r#"["null", "int"]"#, "1");
        assert_resolves(r#"["null", "int"]"#, "1", r#"["int", "null"]"#, "1");
        assert_resolves(r#"["null", "int"]"#, "null", r#"["int", "null"]"#, "null");
        assert_resolves(r#"["null", "int"]"#, "1", r#"["string", "double", "null"]"#, "1");
        let text = parse(r#"["int", "string"]"#);
        let resolution = Resolution::new(&text, &parse("\"long\"")).unwrap();
        assert_eq!(resolution.translate(&bytes(&text, "1")).unwrap(), bytes(&parse("\"long\""), "1"));
        assert!(resolution.translate(&bytes(&text, "\"a\"")).unwrap_err().to_string().contains("String was written"));
        assert!(resolution.incompatibility_of_some_values.is_some());
        resolution_error(r#"["null", "string"]"#, "\"long\"");
        // The branch with the same type wins, even if a wider type comes first.
        let (int, union) = (parse("\"int\""), parse(r#"["double", "int"]"#));
        assert_eq!(*Resolution::new(&int, &union).unwrap().translate(&[2]).unwrap(), [2, 2]);
    }

    #[test]
    fn incompatible_branch_of_a_union_is_skipped_in_every_field() {
        let inner = |name: &str, field: &str| {
            format!(r#"{{"type": "record", "name": {name}, "fields": [{{"name": "{field}", "type": "int"}}]}}"#)
        };
        let outer = |a: &str, b: &str| parse(&record(&format!("{}, {}", field("a", a), field("b", b))));
        let writer = outer(&inner(r#""I""#, "x"), r#""I""#);
        let union = format!("[{}, {}]", inner(r#""I""#, "y"), inner(r#""other.I""#, "x"));
        let reader = outer(&union, r#"["I", "other.I"]"#);
        assert_eq!(*Resolution::new(&writer, &reader).unwrap().translate(&[4, 6]).unwrap(), [2, 4, 2, 6]);
    }

    /// Also checks that `fixed` types match only if their sizes are equal.
    #[test]
    fn writer_and_reader_enum_symbols_are_matched_by_name() {
        let symbols = |symbols: &str| format!(r#"{{"type": "enum", "name": "E", "symbols": [{symbols}]}}"#);
        let (ab, ca) = (symbols(r#""a", "b""#), symbols(r#""c", "a""#));
        assert_resolves(&ab, "\"a\"", &ca, "\"a\"");
        assert!(resolution_error(&ab, &ca).contains("b is not a symbol of E"));
        let with_default = ca.replace("\"symbols\"", "\"default\": \"c\", \"symbols\"");
        assert_resolves(&ab, "\"b\"", &with_default, "\"c\"");
        let fixed = |size| format!(r#"{{"type": "fixed", "name": "F", "size": {size}}}"#);
        assert_resolves(&fixed(2), "\"ab\"", &fixed(2), "\"ab\"");
        assert!(resolution_error(&fixed(2), &fixed(3)).contains("has 2 bytes, and 3"));
    }

    #[test]
    fn writer_and_reader_with_different_logical_types_are_rejected() {
        let logical = |base: &str, name: &str| format!(r#"{{"type": "{base}", "logicalType": "{name}"}}"#);
        let (millis, micros) = (logical("long", "timestamp-millis"), logical("long", "timestamp-micros"));
        assert!(resolution_error(&millis, &micros).contains("TimestampMillis was written"));
        resolution_error(&logical("int", "date"), &logical("int", "time-millis"));
        assert_resolves(&millis, "5", "\"long\"", "5");
        assert_resolves("\"int\"", "5", &millis, "5");
        assert_resolves(&logical("string", "uuid"), "\"x\"", "\"string\"", "\"x\"");
        let decimal = |precision, scale| {
            format!(r#"{{"type": "bytes", "logicalType": "decimal", "precision": {precision}, "scale": {scale}}}"#)
        };
        assert_resolves(&decimal(4, 2), "\"a\"", &decimal(6, 2), "\"a\"");
        assert!(resolution_error(&decimal(4, 2), &decimal(4, 3)).contains("precision 4 and scale 3"));
        resolution_error(&decimal(6, 2), &decimal(4, 2));
    }

    #[test]
    fn recursive_records_are_resolved_with_a_depth_limit() {
        let list = |value: &str| record(&format!("{}, {value}", field("next", r#"["null", "R"]"#)));
        let (ints, longs, texts) = (field("v", "\"int\""), field("v", "\"long\""), field("v", "\"string\""));
        assert_resolves(
            &list(&ints),
            r#"{"next": {"next": null, "v": 2}, "v": 1}"#,
            &list(&longs),
            r#"{"next": {"next": null, "v": 2}, "v": 1}"#,
        );
        assert!(resolution_error(&list(&texts), &list(&longs)).starts_with("v: "));
        // A nested reference to an unreadable record stays unreadable, even in a union with another branch.
        let (writer, reader) = (parse(&list(&texts)), parse(&format!("[{}, \"null\"]", list(&longs))));
        resolution_error(writer.text(), reader.text());
        let deep = bytes(&parse(&list(&ints)), r#"{"next": null, "v": 1}"#);
        let deep = [vec![2; 1_000_000], deep].concat();
        let same = Resolution::new(&parse(&list(&ints)), &parse(&list(&ints))).unwrap();
        assert!(same.translate(&deep).unwrap_err().to_string().contains("nested records"));
    }

    #[test]
    fn defaults_are_encoded_with_their_field_schema() {
        let with_default = |schema: &str, default: &str| {
            record(&format!(r#"{{"name": "a", "type": {schema}, "default": {default}}}"#))
        };
        let inner = r#"{"type": "record", "name": "I", "fields": [{"name": "x", "type": "int", "default": 3}]}"#;
        for (schema, default, expected) in [
            ("\"boolean\"", "true", &[1][..]),
            ("\"double\"", "1.5", &1.5_f64.to_le_bytes()),
            ("\"float\"", "1.5", &1.5_f32.to_le_bytes()),
            ("\"bytes\"", "\"\\u00ff\"", &[2, 255]),
            (r#"{"type": "array", "items": "int"}"#, "[1]", &[2, 2, 0]),
            (r#"{"type": "array", "items": "int"}"#, "[]", &[0]),
            (r#"{"type": "map", "values": "int"}"#, r#"{"k": 1}"#, &[2, 2, b'k', 2, 0]),
            (r#"["string", "null"]"#, "\"a\"", &[0, 2, b'a']),
            (inner, "{}", &[6]),
        ] {
            let resolution = Resolution::new(&parse(&record("")), &parse(&with_default(schema, default))).unwrap();
            assert_eq!(resolution.translate(&[]).unwrap(), expected, "{schema} {default}");
        }
    }
}
