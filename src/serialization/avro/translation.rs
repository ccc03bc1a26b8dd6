//! Conversion of an encoded value from its writer schema to a reader schema.

use std::borrow::Cow;

use super::resolution::{FieldSource, RecordResolution, Resolution, ResolutionStep};
use crate::record::{read_varlong, write_varlong};
use crate::serialization::DeserializerError;

/// The maximum number of zero-length elements, such as nulls, in one value. The input length does not bound their
/// number, so ten bytes could otherwise cause an almost endless loop.
const ZERO_LENGTH_ELEMENTS_MAX: u64 = 1 << 20;

/// The maximum nesting depth of records. A recursive schema allows any depth, and each level uses stack space.
const NESTING_DEPTH_MAX: usize = 128;

/// Extra capacity in bytes for the output buffer, so that a slightly longer result needs no reallocation.
const EXTRA_OUTPUT_CAPACITY_BYTES: usize = 64;

impl Resolution {
    /// Returns the value in `bytes` in the reader schema's encoding. The input is borrowed if it needs no change.
    ///
    /// Every length and count is validated against the input, so the deserializer can trust those in the result.
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, or if the reader schema cannot represent the value.
    pub(super) fn translate<'a>(&self, bytes: &'a [u8]) -> Result<Cow<'a, [u8]>, DeserializerError> {
        let mut translation = Translation {
            records: &self.records,
            rest: bytes,
            input_not_yet_copied: bytes,
            out: Vec::new(),
            zero_length_elements_left: ZERO_LENGTH_ELEMENTS_MAX,
            depth: 0,
        };
        translation.apply_resolution_step(&self.root)?;
        match translation.rest.len() {
            0 if translation.out.is_empty() && translation.input_not_yet_copied.len() == bytes.len() => {
                Ok(bytes.into())
            }
            0 => {
                translation.copy_unchanged_input_before(&[]);
                Ok(translation.out.into())
            }
            len => Err(format!("{len} trailing bytes after the value").into()),
        }
    }
}

struct Translation<'a> {
    records: &'a [RecordResolution],
    /// The unread input.
    rest: &'a [u8],
    /// The input from the first byte that has not been copied to `out` yet. It consists of bytes that were already read
    /// and need no conversion, followed by the unread bytes in `rest`.
    input_not_yet_copied: &'a [u8],
    /// The output that precedes `input_not_yet_copied`.
    out: Vec<u8>,
    /// How many more zero-length elements, such as nulls, the value may contain before it is rejected.
    zero_length_elements_left: u64,
    depth: usize,
}

type TranslationResult = Result<(), DeserializerError>;

impl<'a> Translation<'a> {
    fn apply_resolution_step(&mut self, step: &ResolutionStep) -> TranslationResult {
        let start = self.rest;
        match step {
            ResolutionStep::CopyBytes(len) => {
                self.take(*len)?;
            }
            ResolutionStep::Boolean => {
                let byte = self.take(1)?;
                if !matches!(byte, [0 | 1]) {
                    return Err(format!("byte {byte:?} is not a valid boolean").into());
                }
            }
            ResolutionStep::Integer => {
                self.read_long()?;
            }
            ResolutionStep::IntegerToFloat => {
                let value = self.read_long()?;
                self.copy_unchanged_input_before(start);
                self.out.extend((value as f32).to_le_bytes());
            }
            ResolutionStep::IntegerToDouble => {
                let value = self.read_long()?;
                self.copy_unchanged_input_before(start);
                self.out.extend((value as f64).to_le_bytes());
            }
            ResolutionStep::FloatToDouble => {
                let value = f32::from_le_bytes(self.take(size_of::<f32>())?.try_into()?);
                self.copy_unchanged_input_before(start);
                self.out.extend(f64::from(value).to_le_bytes());
            }
            ResolutionStep::LengthPrefixed => {
                let len = self.read_long()?;
                self.take(usize::try_from(len)?)?;
            }
            ResolutionStep::Enum(numbers) => {
                let number = self.read_long()?;
                let symbol = usize::try_from(number).ok().and_then(|number| numbers.get(number));
                let symbol = symbol
                    .ok_or_else(|| format!("the enum has no symbol {number}"))?
                    .as_ref()
                    .map_err(String::as_str)?;
                if *symbol != number {
                    self.copy_unchanged_input_before(start);
                    write_varlong(*symbol, &mut self.out);
                }
            }
            ResolutionStep::Array(element) => self.translate_blocks(|this| this.apply_resolution_step(element))?,
            ResolutionStep::Map(value) => self.translate_blocks(|this| {
                this.apply_resolution_step(&ResolutionStep::LengthPrefixed)?;
                this.apply_resolution_step(value)
            })?,
            ResolutionStep::Union(branches) => {
                let number = self.read_long()?;
                let branch = usize::try_from(number).ok().and_then(|number| branches.get(number));
                match branch.ok_or_else(|| format!("the union has no branch {number}"))? {
                    ResolutionStep::Branch(same, value) if *same == number => self.apply_resolution_step(value)?,
                    other => {
                        self.copy_unchanged_input_before(start);
                        self.apply_resolution_step(other)?;
                    }
                }
            }
            ResolutionStep::Branch(number, value) => {
                self.copy_unchanged_input_before(start);
                write_varlong(*number, &mut self.out);
                self.apply_resolution_step(value)?;
            }
            ResolutionStep::Record(index) => {
                if self.depth == NESTING_DEPTH_MAX {
                    return Err(format!("the value has more than {NESTING_DEPTH_MAX} nested records").into());
                }
                self.depth += 1;
                self.translate_record_fields(
                    self.records.get(*index).ok_or("the schema resolution refers to an unknown record")?,
                )?;
                self.depth -= 1;
            }
            ResolutionStep::Incompatible(reason) => return Err(reason.clone().into()),
        }
        Ok(())
    }

    fn translate_record_fields(&mut self, fields: &RecordResolution) -> TranslationResult {
        let Some(places) = &fields.field_sources else {
            return fields.steps.iter().try_for_each(|step| self.apply_resolution_step(step));
        };
        self.copy_unchanged_input_before(self.rest);
        let start = self.out.len();
        let mut ends = Vec::with_capacity(fields.steps.len() + 1);
        ends.push(0);
        for step in &fields.steps {
            self.apply_resolution_step(step)?;
            self.copy_unchanged_input_before(self.rest);
            ends.push(self.out.len() - start);
        }
        let written = self.out.split_off(start);
        for place in places {
            self.out.extend(match place {
                FieldSource::Written(number) => match ends.get(*number..*number + 2) {
                    Some([from, to]) => written.get(*from..*to).unwrap_or_default(),
                    _ => &[],
                },
                FieldSource::Default(bytes) => bytes,
            });
        }
        Ok(())
    }

    /// Converts the elements of an array or a map, block by block.
    fn translate_blocks(&mut self, mut element: impl FnMut(&mut Self) -> TranslationResult) -> TranslationResult {
        loop {
            let count = self.read_long()?;
            if count < 0 {
                self.read_long()?; // the block's size in bytes, only needed for skipping
            }
            let count = count.unsigned_abs();
            if self.rest.len() as u64 + self.zero_length_elements_left < count {
                return Err(
                    format!("a block claims {count} elements, but only {} bytes remain", self.rest.len()).into()
                );
            }
            if count == 0 {
                return Ok(());
            }
            for _ in 0..count {
                let len = self.rest.len();
                element(self)?;
                if self.rest.len() == len {
                    self.zero_length_elements_left = self
                        .zero_length_elements_left
                        .checked_sub(1)
                        .ok_or("the Avro value has too many array elements that take no bytes (such as nulls)")?;
                }
            }
        }
    }

    /// Copies the unchanged input before `start` to the output, and discards the input that was read since `start`.
    fn copy_unchanged_input_before(&mut self, start: &'a [u8]) {
        let len = self.input_not_yet_copied.len() - start.len();
        if self.out.capacity() == 0 {
            self.out.reserve(self.input_not_yet_copied.len() + EXTRA_OUTPUT_CAPACITY_BYTES); // most values need only this allocation
        }
        self.out.extend(self.input_not_yet_copied.get(..len).unwrap_or_default());
        self.input_not_yet_copied = self.rest;
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], DeserializerError> {
        take(&mut self.rest, len)
    }

    fn read_long(&mut self) -> Result<i64, DeserializerError> {
        take_varint(&mut self.rest)
    }
}

/// Consumes and returns the first `len` bytes of `rest`.
pub(super) fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], DeserializerError> {
    rest.split_off(..len).ok_or_else(|| truncated_error(len, rest.len()))
}

/// Reads an `int` or a `long`, which is a zigzag varint.
pub(super) fn take_varint(rest: &mut &[u8]) -> Result<i64, DeserializerError> {
    read_varlong(rest).map_err(|_| "a varint is truncated or longer than ten bytes".into())
}

#[cold]
fn truncated_error(expected: usize, available: usize) -> DeserializerError {
    format!("the value is truncated: expected {expected} more bytes, but only {available} remain").into()
}

#[cfg(test)]
mod tests {
    use super::super::schema::AvroSchema;
    use super::*;
    use apache_avro::reader::datum::GenericDatumReader;
    use proptest::prelude::*;

    fn same(schema: &str) -> Resolution {
        let schema = AvroSchema::parse(schema).unwrap();
        Resolution::new(&schema, &schema).unwrap()
    }

    /// Generates mostly small bytes, which are likely to form a valid value.
    fn mostly_small_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![4 => 0..8_u8, 1 => any::<u8>()], 0..40)
    }

    proptest! {
        /// Records without a schema id go through the identity resolution, which must not change how they are read.
        #[test]
        fn translating_to_the_same_schema_preserves_every_value(bytes in mostly_small_bytes()) {
            let text = r#"{"type": "record", "name": "R", "fields": [
                {"name": "a", "type": {"type": "array", "items": ["null", "int", "string"]}},
                {"name": "b", "type": {"type": "map", "values": "boolean"}},
                {"name": "c", "type": {"type": "enum", "name": "E", "symbols": ["x", "y"]}},
                {"name": "d", "type": {"type": "fixed", "name": "F", "size": 2}}
            ]}"#;
            let schema = AvroSchema::parse(text).unwrap();
            let read = |mut bytes: &[u8]| {
                let reader = GenericDatumReader::builder(schema.schema()).build().unwrap();
                reader.read_value(&mut bytes).ok().filter(|_| bytes.is_empty())
            };
            let translated = same(text).translate(&bytes);
            prop_assert_eq!(translated.ok().and_then(|bytes| read(&bytes)), read(&bytes));
        }

        #[test]
        fn varints_round_trip(value in any::<i64>()) {
            let mut out = Vec::new();
            write_varlong(value, &mut out);
            prop_assert_eq!(&*same("\"long\"").translate(&out).unwrap(), &out[..]);
        }
    }

    #[test]
    fn oversized_counts_and_lengths_are_rejected() {
        let claims = [0x80, 0x80, 0x80, 0x80, 0x80, 0x40];
        let mut ended = claims.to_vec();
        ended.push(0);
        let array = |items: &str| format!(r#"{{"type": "array", "items": {items}}}"#);
        let nothing = r#"{"type": "record", "name": "N", "fields": []}"#;
        let map = r#"{"type": "map", "values": "null"}"#.to_owned();
        for schema in
            [array("\"null\""), array(nothing), array("\"int\""), map, "\"string\"".into(), "\"bytes\"".into()]
        {
            let error = same(&schema).translate(&ended).unwrap_err().to_string();
            assert!(error.contains("1099511627776") || error.contains("17179869184"), "{schema}: {error}");
        }
        // Nested arrays share one budget of zero-length elements.
        let mut nested = vec![20];
        let million = [0x80, 0x80, 0x80, 0x01, 0];
        for _ in 0..10 {
            nested.extend(million);
        }
        nested.push(0);
        assert!(same(&array(&array("\"null\""))).translate(&nested).is_err());
        assert_eq!(*same(&array("\"null\"")).translate(&[6, 0]).unwrap(), [6, 0]);
        // A count of `i64::MIN`, which cannot be negated.
        let least = [[0xff; 9].as_slice(), &[1, 2]].concat();
        same(&array("\"int\"")).translate(&least).unwrap_err();
    }
}
