//! Detection of NaN and infinite floats, which JSON cannot represent.

use std::fmt::{self, Display, Formatter};

use serde::ser::{self, Serialize, Serializer};

use super::SerializerError;

/// Fails if `value` contains NaN or an infinity, and reports its path. It traverses the value through serde without
/// writing anything.
pub(super) fn check_finite<T: Serialize + ?Sized>(value: &T) -> Result<(), SerializerError> {
    match value.serialize(FiniteChecker) {
        Err(FiniteCheckError::NonFinite { number, path }) => {
            let place = path.iter().rev().map(String::as_str).collect::<String>();
            let place = place.trim_start_matches('.');
            let place = if place.is_empty() { String::new() } else { format!(": found one at {place}") };
            let number = if number.is_nan() { "NaN" } else { "infinity" };
            Err(format!("JSON has no {number}{place}").into())
        }
        // Other errors are ignored, because the value has already been serialized successfully.
        Ok(()) | Err(FiniteCheckError::Other) => Ok(()),
    }
}

/// The reason why the traversal stopped early.
#[derive(Debug)]
enum FiniteCheckError {
    /// A non-finite number, with its path from the innermost element outwards.
    NonFinite {
        number: f64,
        path: Vec<String>,
    },
    Other,
}

impl FiniteCheckError {
    fn with_path_segment(mut self, segment: impl FnOnce() -> String) -> Self {
        if let FiniteCheckError::NonFinite { path, .. } = &mut self {
            path.push(segment());
        }
        self
    }
}

impl Display for FiniteCheckError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("the value could not be fully checked for NaN and infinite floats")
    }
}

impl std::error::Error for FiniteCheckError {}

impl ser::Error for FiniteCheckError {
    fn custom<T: Display>(_: T) -> Self {
        FiniteCheckError::Other
    }
}

type CheckResult = Result<(), FiniteCheckError>;
type CompoundResult = Result<CompoundChecker, FiniteCheckError>;

struct FiniteChecker;

/// The traversal state of a sequence, struct or map. `variant` is the name of the enclosing enum variant, or empty.
struct CompoundChecker {
    variant: &'static str,
    next_element_index: usize,
}

impl CompoundChecker {
    fn new(variant: &'static str) -> Result<Self, FiniteCheckError> {
        Ok(CompoundChecker { variant, next_element_index: 0 })
    }

    fn check_next<T: Serialize + ?Sized>(&mut self, value: &T) -> CheckResult {
        let index = self.next_element_index;
        self.next_element_index += 1;
        self.check_element(value, || format!("[{index}]"))
    }

    fn check_element<T: Serialize + ?Sized>(&self, value: &T, segment: impl FnOnce() -> String) -> CheckResult {
        let outcome = value.serialize(FiniteChecker).map_err(|error| error.with_path_segment(segment));
        if self.variant.is_empty() {
            outcome
        } else {
            outcome.map_err(|error| error.with_path_segment(|| field(self.variant)))
        }
    }
}

fn field(name: &str) -> String {
    format!(".{name}")
}

/// Implements the serializer methods for types that cannot contain a float.
macro_rules! fine {
    ($($method:ident($($type:ty),*),)*) => {
        $(fn $method(self $(, _: $type)*) -> CheckResult {
            Ok(())
        })*
    };
}

impl Serializer for FiniteChecker {
    type Ok = ();
    type Error = FiniteCheckError;
    type SerializeSeq = CompoundChecker;
    type SerializeTuple = CompoundChecker;
    type SerializeTupleStruct = CompoundChecker;
    type SerializeTupleVariant = CompoundChecker;
    type SerializeMap = CompoundChecker;
    type SerializeStruct = CompoundChecker;
    type SerializeStructVariant = CompoundChecker;

    fine! {
        serialize_bool(bool), serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64),
        serialize_i128(i128), serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64),
        serialize_u128(u128), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str),
        serialize_unit_variant(&'static str, u32, &'static str),
    }

    fn serialize_f32(self, number: f32) -> CheckResult {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> CheckResult {
        if number.is_finite() { Ok(()) } else { Err(FiniteCheckError::NonFinite { number, path: Vec::new() }) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> CheckResult {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> CheckResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> CheckResult {
        value.serialize(self).map_err(|error| error.with_path_segment(|| field(variant)))
    }

    fn serialize_seq(self, _: Option<usize>) -> CompoundResult {
        CompoundChecker::new("")
    }

    fn serialize_tuple(self, _: usize) -> CompoundResult {
        CompoundChecker::new("")
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> CompoundResult {
        CompoundChecker::new("")
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> CompoundResult {
        CompoundChecker::new(variant)
    }

    fn serialize_map(self, _: Option<usize>) -> CompoundResult {
        CompoundChecker::new("")
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> CompoundResult {
        CompoundChecker::new("")
    }

    fn serialize_struct_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> CompoundResult {
        CompoundChecker::new(variant)
    }
}

/// Implements the serializer traits for compound types with unnamed elements.
macro_rules! unnamed {
    ($($trait:ident::$method:ident,)*) => {
        $(impl ser::$trait for CompoundChecker {
            type Ok = ();
            type Error = FiniteCheckError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> CheckResult {
                self.check_next(value)
            }

            fn end(self) -> CheckResult {
                Ok(())
            }
        })*
    };
}

unnamed! {
    SerializeSeq::serialize_element, SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field,
}

macro_rules! named {
    ($($trait:ident,)*) => {
        $(impl ser::$trait for CompoundChecker {
            type Ok = ();
            type Error = FiniteCheckError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> CheckResult {
                self.check_element(value, || field(name))
            }

            fn end(self) -> CheckResult {
                Ok(())
            }
        })*
    };
}

named! { SerializeStruct, SerializeStructVariant, }

impl ser::SerializeMap for CompoundChecker {
    type Ok = ();
    type Error = FiniteCheckError;

    /// Ignores the key, because JSON keys are strings and have already been written successfully.
    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> CheckResult {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> CheckResult {
        self.check_next(value)
    }

    fn serialize_entry<K: Serialize + ?Sized, T: Serialize + ?Sized>(&mut self, key: &K, value: &T) -> CheckResult {
        self.check_element(value, || field(serde_json::to_string(key).unwrap_or_default().trim_matches('"')))
    }

    fn end(self) -> CheckResult {
        Ok(())
    }
}
