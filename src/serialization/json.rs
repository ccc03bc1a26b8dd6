//! JSON serialization through serde.

use std::cell::Cell;
use std::io::{self, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::ser::{CompactFormatter, Formatter};

use super::finite::check_finite;
use super::{AddedHeaders, Deserializer, DeserializerError, Serializer, SerializerError};
use crate::record::Headers;

/// Serializes any [`serde::Serialize`] value as compact JSON. Requires the feature `serde`.
///
/// A [`JsonDeserializer`] reads the output back as the same value, including every bit of a float. The exception is
/// `Some(None)`, which becomes `None`. JSON cannot represent NaN or infinity, so a value that contains one is rejected
/// with an error that gives its path. A [`serde_json::Value`] built from such a float already holds null, which cannot
/// be detected.
///
/// Integers of up to 128 bits also round-trip, but serde cannot read 128-bit integers in a flattened struct or an
/// untagged enum. Readers that only have doubles, such as JavaScript, round integers above 2^53. Bytes are written as
/// an array of numbers.
///
/// ```
/// use thalweg::serialization::{AddedHeaders, JsonSerializer, Serializer};
///
/// let mut bytes = Vec::new();
/// JsonSerializer.serialize("t", &mut AddedHeaders::new(), &("pears", 2), &mut bytes)?;
/// assert_eq!(bytes, br#"["pears",2]"#);
/// # Ok::<(), thalweg::serialization::SerializerError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct JsonSerializer;

impl<T: Serialize + ?Sized> Serializer<T> for JsonSerializer {
    fn serialize(&self, _: &str, _: &mut AddedHeaders, value: &T, out: &mut Vec<u8>) -> Result<(), SerializerError> {
        let has_written_null = Cell::new(false);
        value.serialize(&mut serde_json::Serializer::with_formatter(
            out,
            ExactFloatFormatter { has_written_null: &has_written_null },
        ))?;
        // serde_json writes non-finite floats as null, so only values whose output has a null need a second pass.
        if has_written_null.get() { check_finite(value) } else { Ok(()) }
    }
}

/// An upper bound for the length of a formatted `f32`.
const FORMATTED_F32_LEN_MAX: usize = 32;

/// The length of a number with at most 12 decimals, including the leading `0.`.
const F32_TEXT_LEN_WITH_12_DECIMALS: usize = 14;

/// A compact JSON formatter that records whether it wrote a null, and writes more digits for the rare `f32` that would
/// not round-trip.
struct ExactFloatFormatter<'a> {
    has_written_null: &'a Cell<bool>,
}

impl Formatter for ExactFloatFormatter<'_> {
    fn write_null<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.has_written_null.set(true);
        CompactFormatter.write_null(writer)
    }

    /// In untagged enums and flattened structs, serde first reads every number as an `f64`. The shortest digits of an
    /// `f32`, such as 7.038531e-26, may then round to an adjacent `f32`. The digits of the same number as an `f64` do
    /// not.
    fn write_f32<W: Write + ?Sized>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        let mut text = [0; FORMATTED_F32_LEN_MAX];
        let mut free = &mut text[..];
        CompactFormatter.write_f32(&mut free, value)?;
        let len = FORMATTED_F32_LEN_MAX - free.len();
        let shortest = text.get(..len).unwrap_or_default();
        let round_trips = || {
            let read = str::from_utf8(shortest).ok().and_then(|text| text.parse::<f64>().ok());
            read.is_some_and(|read| read as f32 == value)
        };
        // Short numbers are safe from double rounding. It can only go wrong if the text parses to the `f64` exactly
        // midway between two `f32`s. A number with no exponent and at most 12 decimals cannot: its distance from that
        // midpoint is at least 1 / 5^12 of the 25th bit, and an `f64` has 28 more bits.
        if (len <= F32_TEXT_LEN_WITH_12_DECIMALS && !shortest.contains(&b'e')) || round_trips() {
            return writer.write_all(shortest);
        }
        CompactFormatter.write_f64(writer, value.into())
    }
}

/// Deserializes JSON into any [`serde::de::DeserializeOwned`] type. Requires the feature `serde`.
///
/// To read a type that borrows from the JSON, use a [`BytesDeserializer`] and parse the bytes yourself. More than 127
/// nested arrays and objects are rejected, although they can be written.
///
/// [`BytesDeserializer`]: super::BytesDeserializer
#[derive(Clone, Copy, Debug, Default)]
pub struct JsonDeserializer;

impl<T: DeserializeOwned + Send + Sync + 'static> Deserializer<T> for JsonDeserializer {
    type Kept = T;

    fn deserialize(&self, _: &str, _: Headers<'_>, bytes: &[u8]) -> Result<T, DeserializerError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn lend<'a>(kept: &'a T, _: &'a [u8]) -> &'a T {
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::super::builtin_tests::read;
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    fn write<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        let outcome = JsonSerializer.serialize("t", &mut AddedHeaders::new(), value, &mut out);
        outcome.map(|()| out).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone + Send + Sync + 'static>(
        value: T,
    ) {
        let bytes = write(&value).unwrap();
        assert_eq!(read::<T>(&JsonDeserializer, &bytes), Ok(value), "{}", String::from_utf8_lossy(&bytes));
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Inner {
        single: f32,
        double: f64,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        name: String,
        #[serde(flatten)]
        inner: Inner,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Inner(Inner),
        Other(f64),
    }

    fn assert_floats_round_trip(single: f32, double: f64) {
        let inner = Inner { single, double };
        assert_round_trip(inner.clone());
        assert_round_trip(Flat { name: String::new(), inner: inner.clone() });
        assert_round_trip(Untagged::Inner(inner));
        assert_round_trip(Untagged::Other(double));
        // Compare the bits, because 0.0 equals -0.0.
        let (singles, doubles) = (write(&single).unwrap(), write(&double).unwrap());
        assert_eq!(read::<f32>(&JsonDeserializer, &singles).unwrap().to_bits(), single.to_bits());
        assert_eq!(read::<f64>(&JsonDeserializer, &doubles).unwrap().to_bits(), double.to_bits());
    }

    proptest! {
        #[test]
        fn random_floats_round_trip_bit_for_bit(single in any::<u32>(), double in any::<u64>(), price in 0..1_000_000_000_u64) {
            let (single, double) = (f32::from_bits(single), f64::from_bits(double));
            if single.is_finite() && double.is_finite() {
                assert_floats_round_trip(single, double);
            }
            assert_floats_round_trip(price as f32 / 100.0, price as f64 / 1000.0);
        }
    }

    #[test]
    fn extreme_floats_round_trip() {
        assert_floats_round_trip(f32::from_bits(0x15ae_43fd), f64::from_bits(1)); // 7.038531e-26 rounds differently via f64
        assert_floats_round_trip(-0.0, -0.0);
        assert_floats_round_trip(f32::MAX, f64::MAX);
        assert_floats_round_trip(f32::from_bits(1), f64::MIN_POSITIVE);
    }

    #[test]
    fn large_integers_and_bytes_round_trip() {
        assert_round_trip((u64::MAX, i64::MIN, (1_u64 << 53) + 1));
        assert_round_trip((u128::MAX, i128::MIN));
        assert_round_trip(BTreeMap::from([(u64::MAX, vec![0_u8, 255])]));
        assert_round_trip(serde_json::json!({ "count": u64::MAX, "price": 0.1, "none": null }));
    }

    #[test]
    fn error_for_non_finite_float_names_its_field_path() {
        #[derive(Serialize)]
        struct Newtype(f32);
        #[derive(Serialize)]
        enum Shape {
            Tuple(u8, f64),
            Fields { nothing: Option<u8>, radius: f64 },
        }
        #[derive(Serialize)]
        struct Order {
            note: Option<String>,
            prices: BTreeMap<String, Vec<f64>>,
        }
        let nan = f64::NAN;
        let prices = BTreeMap::from([("pears".to_owned(), vec![1.0, f64::NEG_INFINITY])]);
        let refused = [
            write(&nan),
            write(&Newtype(f32::INFINITY)),
            write(&Some(Some(nan))),
            write(&(1, nan)),
            write(&Shape::Tuple(1, nan)),
            write(&Shape::Fields { nothing: None, radius: nan }),
            write(&Order { note: None, prices }),
            write(&Flat { name: String::new(), inner: Inner { single: 1.0, double: nan } }),
        ];
        let paths = ["", "", "", "[1]", ".Tuple[1]", ".Fields.radius", ".prices.pears[1]", ".double"];
        for (refused, path) in refused.into_iter().zip(paths) {
            let (error, path) = (refused.unwrap_err(), format!("at {}", path.trim_start_matches('.')));
            assert!(error.contains("JSON has no ") && error.ends_with(path.trim_end_matches("at ")), "{error}: {path}");
        }
        assert_round_trip((None::<f64>, (), Some(1.5)));
    }

    #[test]
    fn non_string_map_keys_are_rejected() {
        let keys_are_lists = BTreeMap::from([(vec![1], 2)]);
        let error = write(&keys_are_lists).unwrap_err();
        assert!(error.contains("string"), "{error}");
    }

    #[test]
    fn trailing_input_and_wrong_types_are_rejected() {
        assert_eq!(read::<(String, i32)>(&JsonDeserializer, br#" ["pears",2] "#), Ok(("pears".to_owned(), 2)));
        assert!(read::<i32>(&JsonDeserializer, b"1 2").unwrap_err().contains("trailing"));
        assert!(read::<i32>(&JsonDeserializer, b"\"1\"").unwrap_err().contains("string"));
    }
}
