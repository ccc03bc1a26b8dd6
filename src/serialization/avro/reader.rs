//! A serde deserializer for Avro's binary encoding, driven by the schema.
//!
//! Rust type names are ignored: a record can be read as any struct with its fields. The exception is a union with
//! several records that is not read as an enum. There the struct must have its record's name, or one record could be
//! mistaken for another. Everything else works as in `apache-avro`, which ignores struct names when writing but
//! requires them when reading.

use std::fmt::Display;

use apache_avro::Schema;
use apache_avro::schema::{EnumSchema, NamesRef, RecordSchema, SchemaKind, UnionSchema, UuidSchema};
use serde::de::value::{Error, U32Deserializer};
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor};

use super::parts::{CompoundAccess, CompoundKind};
use super::resolution::{BaseType, base_type};
use super::translation::{take, take_varint};

/// The schema attribute that marks a record as a mere wrapper. Such a record is read as the value of its only field.
const UNION_OF_RECORDS: &str = "org.apache.avro.rust.union_of_records";

/// The attribute of a record that represents a tuple.
const TUPLE: &str = "org.apache.avro.rust.tuple";

/// A serde deserializer for one Avro value.
pub(super) struct ValueReader<'r, 'b, 's> {
    /// The remaining input, starting with this value.
    rest: &'r mut &'b [u8],
    /// The value's schema, with references already resolved.
    schema: &'s Schema,
    /// The named types that references can refer to.
    names: &'s NamesRef<'s>,
    /// Whether types with two representations use the human-readable one.
    is_human_readable: bool,
    /// Whether the value is in a union with several records, so that a struct must have its record's name.
    requires_record_name: bool,
}

pub(super) type ReadResult<T> = Result<T, Error>;

impl<'r, 'b, 's> ValueReader<'r, 'b, 's> {
    pub(super) fn new(
        rest: &'r mut &'b [u8],
        schema: &'s Schema,
        names: &'s NamesRef<'s>,
        is_human_readable: bool,
    ) -> ReadResult<Self> {
        let schema = resolve(schema, names)?;
        Ok(ValueReader { rest, schema, names, is_human_readable, requires_record_name: false })
    }

    /// Returns a reader for the next value, which has the given schema.
    pub(super) fn next_value(&mut self, schema: &'s Schema) -> ReadResult<ValueReader<'_, 'b, 's>> {
        ValueReader::new(self.rest, schema, self.names, self.is_human_readable)
    }

    /// Returns a reader for this same value, to read it as the element of a one-element tuple.
    pub(super) fn reborrow(&mut self) -> ValueReader<'_, 'b, 's> {
        ValueReader { rest: self.rest, ..*self }
    }

    /// Returns a reader for a record field like [`next_value`](Self::next_value), and unwraps a wrapper record.
    pub(super) fn field_reader(&mut self, schema: &'s Schema) -> ReadResult<ValueReader<'_, 'b, 's>> {
        match resolve(schema, self.names)? {
            Schema::Record(record) if has_attribute(record, UNION_OF_RECORDS) && record.fields.len() == 1 => {
                self.next_value(&record.fields.first().ok_or_else(index_out_of_range)?.schema)
            }
            schema => self.next_value(schema),
        }
    }

    /// If the schema is a union, reads the branch index and returns a reader for that branch.
    fn select_branch(mut self) -> ReadResult<Self> {
        if let Schema::Union(union) = self.schema {
            let (_, schema) = self.read_union_branch(union)?;
            let is_record = |schema| matches!(resolve(schema, self.names), Ok(Schema::Record(_)));
            self.requires_record_name = 1 < union.variants().iter().filter(|schema| is_record(schema)).count();
            self.schema = schema;
        }
        Ok(self)
    }

    fn read_union_branch(&mut self, union: &'s UnionSchema) -> ReadResult<(u32, &'s Schema)> {
        let number = u32::try_from(self.read_long()?).map_err(Error::custom)?;
        let schema = union.variants().get(number as usize).ok_or_else(index_out_of_range)?;
        Ok((number, resolve(schema, self.names)?))
    }

    fn read_enum_symbol(&mut self, symbols: &'s EnumSchema) -> ReadResult<&'s str> {
        let number = usize::try_from(self.read_long()?).map_err(Error::custom)?;
        symbols.symbols.get(number).map(String::as_str).ok_or_else(index_out_of_range)
    }

    fn read_long(&mut self) -> ReadResult<i64> {
        take_varint(self.rest).map_err(Error::custom)
    }

    fn take(&mut self, len: usize) -> ReadResult<&'b [u8]> {
        take(self.rest, len).map_err(Error::custom)
    }

    fn read_length_prefixed(&mut self) -> ReadResult<&'b [u8]> {
        let len = usize::try_from(self.read_long()?).map_err(Error::custom)?;
        self.take(len)
    }

    fn read_byte_array<const LEN: usize>(&mut self) -> ReadResult<[u8; LEN]> {
        self.take(LEN)?.try_into().map_err(Error::custom)
    }

    /// Reads an integer that the schema must declare as a `long` if `is_long` is set, and as an `int` otherwise.
    fn number<T: TryFrom<i64, Error: Display>>(mut self, is_long: bool, expected: &str) -> ReadResult<T> {
        let fits = match base_type(self.schema) {
            BaseType::Int => !is_long,
            BaseType::Long => is_long,
            _ => false,
        };
        if fits { T::try_from(self.read_long()?).map_err(Error::custom) } else { Err(self.type_mismatch(expected)) }
    }

    /// Reads the bytes of an integer that Avro has no type for, and that is stored as the fixed type `name`.
    fn read_wide_integer<const LEN: usize>(mut self, name: &str) -> ReadResult<[u8; LEN]> {
        match self.schema {
            Schema::Fixed(fixed) if fixed.size == LEN && fixed.name.as_ref() == name => self.read_byte_array(),
            _ => Err(self.type_mismatch(&format!("a fixed {name} of {LEN} bytes"))),
        }
    }

    /// Returns the value's record schema, if it can be read as a struct called `name`.
    fn record_schema_for_struct(&self, name: &str) -> ReadResult<&'s RecordSchema> {
        match self.schema {
            Schema::Record(record) if self.requires_record_name && record.name.name() != name => {
                let there = record.name.name();
                Err(Error::custom(format!(
                    "the union holds the Avro record {there}, but the Rust struct is named {name}: read the \
                     union as an enum with a variant for each branch, or give the struct the record's name with \
                     #[serde(rename = \"{there}\")]"
                )))
            }
            Schema::Record(record) => Ok(record),
            _ => Err(self.type_mismatch(&format!("a record for {name}"))),
        }
    }

    fn record_fields_access(self, record: &'s RecordSchema) -> CompoundAccess<'r, 'b, 's> {
        CompoundAccess::new(self, CompoundKind::Record(record), 0)
    }

    fn array_or_map_access(mut self, element: &'s Schema) -> ReadResult<CompoundAccess<'r, 'b, 's>> {
        let count = self.read_block_count()?;
        Ok(CompoundAccess::new(self, CompoundKind::Blocks(element), count))
    }

    /// Reads the number of elements in the next block of an array or a map.
    pub(super) fn read_block_count(&mut self) -> ReadResult<usize> {
        let count = self.read_long()?;
        if count < 0 {
            self.read_long()?; // the block's size in bytes
        }
        usize::try_from(count.unsigned_abs()).map_err(Error::custom)
    }

    #[cold]
    fn type_mismatch(&self, expected: &str) -> Error {
        Error::custom(format!(
            "the schema has {:?} where the Rust type needs {expected}",
            SchemaKind::from(self.schema)
        ))
    }
}

fn resolve<'s>(schema: &'s Schema, names: &'s NamesRef<'s>) -> ReadResult<&'s Schema> {
    match schema {
        Schema::Ref { name } => {
            names.get(name).copied().ok_or_else(|| Error::custom(format!("the schema does not define {name}")))
        }
        schema => Ok(schema),
    }
}

fn has_attribute(record: &RecordSchema, attribute: &str) -> bool {
    record.attributes.get(attribute) == Some(&serde_json::Value::Bool(true))
}

#[cold]
pub(super) fn index_out_of_range() -> Error {
    Error::custom("the data refers to a union branch, enum symbol or field that the schema does not have")
}

macro_rules! numbers {
    ($($method:ident, $visit:ident, $is_long:literal, $expected:literal;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
            visitor.$visit(self.select_branch()?.number($is_long, $expected)?)
        })*
    };
}

macro_rules! wide_numbers {
    ($($method:ident, $visit:ident, $type:ty, $name:literal;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
            visitor.$visit(<$type>::from_le_bytes(self.select_branch()?.read_wide_integer($name)?))
        })*
    };
}

impl<'de> Deserializer<'de> for ValueReader<'_, '_, '_> {
    type Error = Error;

    numbers! {
        deserialize_i8, visit_i8, false, "an int";
        deserialize_i16, visit_i16, false, "an int";
        deserialize_i32, visit_i32, false, "an int";
        deserialize_u8, visit_u8, false, "an int";
        deserialize_u16, visit_u16, false, "an int";
        deserialize_u32, visit_u32, true, "a long";
        deserialize_i64, visit_i64, true, "a long";
    }

    wide_numbers! {
        deserialize_u64, visit_u64, u64, "org.apache.avro.rust.u64";
        deserialize_u128, visit_u128, u128, "org.apache.avro.rust.u128";
        deserialize_i128, visit_i128, i128, "org.apache.avro.rust.i128";
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match base_type(this.schema) {
            BaseType::Null => this.deserialize_unit(visitor),
            BaseType::Boolean => this.deserialize_bool(visitor),
            BaseType::Int => this.deserialize_i32(visitor),
            BaseType::Long => this.deserialize_i64(visitor),
            BaseType::Float => this.deserialize_f32(visitor),
            BaseType::Double => this.deserialize_f64(visitor),
            BaseType::String => this.deserialize_string(visitor),
            BaseType::Bytes | BaseType::Fixed(_) => this.deserialize_byte_buf(visitor),
            BaseType::Array(_) => this.deserialize_seq(visitor),
            BaseType::Record(record) if has_attribute(record, TUPLE) => {
                this.deserialize_tuple(record.fields.len(), visitor)
            }
            BaseType::Map(_) | BaseType::Record(_) => this.deserialize_map(visitor),
            // Visit the symbol as a string, as in JSON. Callers of `deserialize_any`, such as flattened structs, cannot
            // accept an enum.
            BaseType::Enum(symbols) => visitor.visit_str(this.read_enum_symbol(symbols)?),
            BaseType::Union(_) => Err(this.type_mismatch("a type")), // a union cannot contain a union
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match this.schema {
            Schema::Boolean => visitor.visit_bool(this.take(1)? == [1]),
            _ => Err(this.type_mismatch("a boolean")),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match this.schema {
            Schema::Float => visitor.visit_f32(f32::from_le_bytes(this.read_byte_array()?)),
            _ => Err(this.type_mismatch("a float")),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match this.schema {
            Schema::Double => visitor.visit_f64(f64::from_le_bytes(this.read_byte_array()?)),
            _ => Err(this.type_mismatch("a double")),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_string(visitor) // serde's char visitor accepts a one-character string
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match this.schema {
            Schema::String | Schema::Uuid(UuidSchema::String) => {
                visitor.visit_string(String::from_utf8(this.read_length_prefixed()?.to_vec()).map_err(Error::custom)?)
            }
            _ => Err(this.type_mismatch("a string")),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        let bytes = match base_type(this.schema) {
            BaseType::Bytes => this.read_length_prefixed(),
            BaseType::Fixed(fixed) => this.take(fixed.size),
            _ => Err(this.type_mismatch("bytes")),
        };
        visitor.visit_byte_buf(bytes?.to_vec())
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> ReadResult<V::Value> {
        match self.schema {
            Schema::Union(union) if union.variants().len() == 2 && union.is_nullable() => {
                match self.read_union_branch(union)? {
                    (_, Schema::Null) => visitor.visit_none(),
                    (_, schema) => {
                        self.schema = schema;
                        visitor.visit_some(self)
                    }
                }
            }
            _ => Err(self.type_mismatch("a union of null and one other type")),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        if matches!(this.schema, Schema::Null) { visitor.visit_unit() } else { Err(this.type_mismatch("null")) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        if this.record_schema_for_struct(name)?.fields.is_empty() {
            visitor.visit_unit()
        } else {
            Err(this.type_mismatch("no fields"))
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> ReadResult<V::Value> {
        let mut this = self.select_branch()?;
        match &this.record_schema_for_struct(name)?.fields[..] {
            [field] => visitor.visit_newtype_struct(this.next_value(&field.schema)?),
            _ => Err(this.type_mismatch("one field")),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        match this.schema {
            Schema::Array(array) => visitor.visit_seq(this.array_or_map_access(&array.items)?),
            _ => Err(this.type_mismatch("an array")),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        match this.schema {
            Schema::Null if len == 0 => visitor.visit_unit(),
            _ if len == 1 => visitor.visit_seq(CompoundAccess::new(this, CompoundKind::SingleValue, 1)),
            Schema::Record(record) if record.fields.len() == len => {
                visitor.visit_seq(this.record_fields_access(record))
            }
            _ => Err(this.type_mismatch(&format!("a record of {len} fields"))),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        let record = this.record_schema_for_struct(name)?;
        if record.fields.len() == len {
            visitor.visit_seq(this.record_fields_access(record))
        } else {
            Err(this.type_mismatch(&format!("a record of {len} fields")))
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        match this.schema {
            Schema::Map(map) => visitor.visit_map(this.array_or_map_access(&map.types)?),
            Schema::Record(record) => visitor.visit_map(this.record_fields_access(record)), // a struct with flattened fields
            _ => Err(this.type_mismatch("a map")),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> ReadResult<V::Value> {
        let this = self.select_branch()?;
        let record = this.record_schema_for_struct(name)?;
        visitor.visit_map(this.record_fields_access(record))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> ReadResult<V::Value> {
        match self.schema {
            Schema::Enum(symbols) => {
                visitor.visit_enum(IntoDeserializer::<Error>::into_deserializer(self.read_enum_symbol(symbols)?))
            }
            Schema::Union(union) => {
                let (number, schema) = self.read_union_branch(union)?;
                self.schema = schema;
                visitor.visit_enum(UnionBranch { branch_index: number, value: self })
            }
            _ => Err(self.type_mismatch("an enum or a union")),
        }
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_string(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.is_human_readable
    }
}

/// The branch of a union, read as the enum variant with the same index.
struct UnionBranch<'r, 'b, 's> {
    branch_index: u32,
    value: ValueReader<'r, 'b, 's>,
}

impl<'de, 'r, 'b, 's> EnumAccess<'de> for UnionBranch<'r, 'b, 's> {
    type Error = Error;
    type Variant = ValueReader<'r, 'b, 's>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> ReadResult<(V::Value, Self::Variant)> {
        Ok((seed.deserialize(U32Deserializer::new(self.branch_index))?, self.value))
    }
}

impl<'de> VariantAccess<'de> for ValueReader<'_, '_, '_> {
    type Error = Error;

    fn unit_variant(self) -> ReadResult<()> {
        match self.schema {
            Schema::Null => Ok(()),
            Schema::Record(record) if record.fields.is_empty() => Ok(()),
            _ => Err(self.type_mismatch("null, or a record without fields")),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(mut self, seed: T) -> ReadResult<T::Value> {
        seed.deserialize(self.field_reader(self.schema)?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> ReadResult<V::Value> {
        self.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use apache_avro::reader::datum::GenericDatumReader;
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde_bytes::ByteBuf;

    use super::super::resolution::Resolution;
    use super::super::schema::AvroSchema;
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct R {
        unions: Vec<U>,
        flags: BTreeMap<String, bool>,
        symbol: E,
        fixed: ByteBuf,
        option: Option<P>,
        long: i64,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum U {
        Nothing,
        Number(i32),
        Text(String),
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum E {
        #[serde(rename = "x")]
        X,
        #[serde(rename = "y")]
        Y,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct P(u8, f32);

    const SCHEMA: &str = r#"{"type": "record", "name": "R", "fields": [
        {"name": "unions", "type": {"type": "array", "items": ["null", "int", "string"]}},
        {"name": "flags", "type": {"type": "map", "values": "boolean"}},
        {"name": "symbol", "type": {"type": "enum", "name": "E", "symbols": ["x", "y"]}},
        {"name": "fixed", "type": {"type": "fixed", "name": "F", "size": 2}},
        {"name": "option", "type": ["null", {"type": "record", "name": "P", "fields": [
            {"name": "a", "type": "int"}, {"name": "b", "type": "float"}
        ]}]},
        {"name": "long", "type": "long"}
    ]}"#;

    proptest! {
        /// Rust and Avro names are equal here, because `apache-avro` requires that.
        #[test]
        fn decoded_values_match_apache_avro(bytes in prop::collection::vec(prop_oneof![4 => 0..6_u8, 1 => any::<u8>()], 0..40)) {
            let schema = AvroSchema::parse(SCHEMA).unwrap();
            let resolution = Resolution::new(&schema, &schema).unwrap();
            // Try every prefix, because most random inputs have trailing bytes.
            for len in 0..=bytes.len() {
                let bytes = &bytes[..len];
                if resolution.translate(bytes).is_err() {
                    continue;
                }
                let names = schema.named_types_if_referenced().unwrap();
                let rest = &mut &bytes[..];
                let reader = ValueReader::new(rest, schema.schema(), names.get_names(), false).unwrap();
                let theirs = GenericDatumReader::builder(schema.schema()).human_readable(false).build().unwrap();
                let theirs = theirs.read_deser::<R>(&mut &bytes[..]).map_err(drop);
                // Compare the debug output, because NaN is not equal to itself.
                prop_assert_eq!(format!("{:?}", R::deserialize(reader).map_err(drop)), format!("{theirs:?}"));
            }
        }
    }
}
