//! Binary encoding of the default values of fields.

use apache_avro::Schema;
use apache_avro::schema::NamesRef;
use serde_json::Value;

use super::resolution::{BaseType, base_type};
use crate::record::write_varlong;

/// The maximum nesting depth of a default value. Without a limit, a record whose default contains itself would recurse
/// forever.
const NESTING_DEPTH_MAX: usize = 64;

/// Encodes the default value of a field with the field's schema.
///
/// This follows "field default values" in the Avro 1.12 specification. The default of a union may match any of its
/// branches.
pub(super) fn default_bytes(schema: &Schema, names: &NamesRef<'_>, default: &Value) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    encode_default(schema, names, default, &mut out, 0)?;
    Ok(out)
}

fn encode_default(
    schema: &Schema,
    names: &NamesRef<'_>,
    default: &Value,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), String> {
    let mismatch = || format!("{default} is not a valid default value for {schema}");
    if NESTING_DEPTH_MAX < depth {
        return Err("the default value contains itself".to_owned());
    }
    if let Schema::Ref { name } = schema {
        let named = names.get(name).ok_or_else(|| format!("{name} is not defined"))?;
        return encode_default(named, names, default, out, depth + 1);
    }
    match base_type(schema) {
        BaseType::Null => default.as_null().ok_or_else(mismatch)?,
        BaseType::Boolean => out.push(default.as_bool().ok_or_else(mismatch)?.into()),
        BaseType::Int | BaseType::Long => write_varlong(default.as_i64().ok_or_else(mismatch)?, out),
        BaseType::Float => out.extend((default.as_f64().ok_or_else(mismatch)? as f32).to_le_bytes()),
        BaseType::Double => out.extend(default.as_f64().ok_or_else(mismatch)?.to_le_bytes()),
        BaseType::String => put_length_prefixed(default.as_str().ok_or_else(mismatch)?.as_bytes(), out),
        BaseType::Bytes => put_length_prefixed(&json_to_bytes(default).ok_or_else(mismatch)?, out),
        BaseType::Fixed(fixed) => {
            let fits = |bytes: &Vec<u8>| bytes.len() == fixed.size || matches!(schema, Schema::Decimal(_));
            out.extend(json_to_bytes(default).filter(fits).ok_or_else(mismatch)?);
        }
        BaseType::Enum(symbols) => {
            let number = symbols.symbols.iter().position(|symbol| Some(symbol.as_str()) == default.as_str());
            put_count(number.ok_or_else(mismatch)?, out);
        }
        BaseType::Array(items) => {
            let elements = default.as_array().ok_or_else(mismatch)?;
            put_count(elements.len(), out);
            elements.iter().try_for_each(|element| encode_default(items, names, element, out, depth + 1))?;
            put_array_or_map_terminator(elements.len(), out);
        }
        BaseType::Map(values) => {
            let entries = default.as_object().ok_or_else(mismatch)?;
            put_count(entries.len(), out);
            for (key, value) in entries {
                put_length_prefixed(key.as_bytes(), out);
                encode_default(values, names, value, out, depth + 1)?;
            }
            put_array_or_map_terminator(entries.len(), out);
        }
        BaseType::Union(union) => {
            let start = out.len();
            let mut fits = |(number, variant): (usize, &Schema)| {
                out.truncate(start);
                put_count(number, out);
                encode_default(variant, names, default, out, depth + 1).is_ok()
            };
            union.variants().iter().enumerate().find(|branch| fits(*branch)).ok_or_else(mismatch)?;
        }
        BaseType::Record(record) => {
            let values = default.as_object().ok_or_else(mismatch)?;
            for field in &record.fields {
                let value = values.get(&field.name).or(field.default.as_ref()).ok_or_else(mismatch)?;
                encode_default(&field.schema, names, value, out, depth + 1)?;
            }
        }
    }
    Ok(())
}

/// Decodes a JSON string in which each character's code point is one byte.
fn json_to_bytes(default: &Value) -> Option<Vec<u8>> {
    default.as_str()?.chars().map(|char| u8::try_from(char).ok()).collect()
}

fn put_length_prefixed(bytes: &[u8], out: &mut Vec<u8>) {
    put_count(bytes.len(), out);
    out.extend(bytes);
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    write_varlong(i64::try_from(count).unwrap_or(i64::MAX), out);
}

/// Terminates an array or a map. An empty one is already terminated by its count of zero.
fn put_array_or_map_terminator(count: usize, out: &mut Vec<u8>) {
    if 0 < count {
        put_count(0, out);
    }
}
