//! Tests that the built-in serializers and deserializers are byte-compatible with Kafka's.

use uuid::Uuid;

use super::*;
use crate::record::Headers;

/// Deserializes `bytes` and returns an owned value, or the error's text.
pub(super) fn read<T: ToOwned + ?Sized>(deserializer: &impl Deserializer<T>, bytes: &[u8]) -> Result<T::Owned, String> {
    fn lend<'a, T: ?Sized, D: Deserializer<T>>(_: &D, kept: &'a D::Kept, bytes: &'a [u8]) -> &'a T {
        D::lend(kept, bytes)
    }
    let kept = deserializer.deserialize("t", Headers::default(), bytes).map_err(|error| error.to_string())?;
    Ok(lend(deserializer, &kept, bytes).to_owned())
}

pub(super) fn bytes_of(hex: &str) -> Vec<u8> {
    (0..hex.len() / 2).map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap()).collect()
}

/// Serializes `value` and returns the bytes in hexadecimal.
fn hex<T: ?Sized>(serializer: impl Serializer<T>, value: &T) -> String {
    let mut out = b"before".to_vec();
    let mut headers = AddedHeaders::new();
    if serializer.is_null(value) {
        return "null".to_owned();
    }
    serializer.serialize("t", &mut headers, value, &mut out).unwrap();
    assert_eq!(headers.iter().len(), 0);
    let bytes = out.strip_prefix(b"before").unwrap();
    assert!(serializer.fixed_len().is_none_or(|len| len == bytes.len()));
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Asserts that `value` serializes to `expected` and back. For a fixed-length type, also asserts that other lengths are
/// rejected.
#[track_caller]
fn assert_round_trip<T, D>(serializer: impl Serializer<T>, deserializer: D, value: &T, expected: &str)
where
    T: ToOwned + PartialEq + std::fmt::Debug + ?Sized,
    D: Deserializer<T>,
{
    use std::borrow::Borrow;
    let fixed_len = serializer.fixed_len();
    assert_eq!(hex(serializer, value), expected);
    let bytes = bytes_of(expected);
    assert_eq!(read(&deserializer, &bytes).unwrap().borrow(), value);
    assert_eq!(deserializer.fixed_len(), fixed_len);
    if fixed_len.is_some() {
        assert!(
            read(&deserializer, &bytes[1..]).is_err() && read(&deserializer, &[&bytes[..], &[0]].concat()).is_err()
        );
    }
}

/// The expected bytes were produced by the serializers of Kafka 4.2.1.
#[test]
fn encodings_match_kafka_serializers() {
    assert_round_trip(ShortSerializer, ShortDeserializer, &-2, "fffe");
    assert_round_trip(ShortSerializer, ShortDeserializer, &0x1234, "1234");
    assert_round_trip(IntegerSerializer, IntegerDeserializer, &0x1234_5678, "12345678");
    assert_round_trip(IntegerSerializer, IntegerDeserializer, &-1, "ffffffff");
    assert_round_trip(LongSerializer, LongDeserializer, &0x1234_5678_9abc_def0, "123456789abcdef0");
    assert_round_trip(LongSerializer, LongDeserializer, &i64::MIN, "8000000000000000");
    assert_round_trip(FloatSerializer, FloatDeserializer, &1.5, "3fc00000");
    assert_round_trip(FloatSerializer, FloatDeserializer, &-0.0, "80000000");
    assert_round_trip(DoubleSerializer, DoubleDeserializer, &std::f64::consts::PI, "400921fb54442d18");
    assert_round_trip(DoubleSerializer, DoubleDeserializer, &f64::NEG_INFINITY, "fff0000000000000");
    assert_round_trip(BooleanSerializer, BooleanDeserializer, &true, "01");
    assert_round_trip(BooleanSerializer, BooleanDeserializer, &false, "00");
    assert_round_trip(StringSerializer, StringDeserializer, "카f", "ecb9b466");
    assert_round_trip(StringSerializer, StringDeserializer, "", "");
    assert_round_trip(StringSerializer, StringDeserializer, &"ab".to_owned(), "6162");
    let uuid = Uuid::from_u128(0x123e_4567_e89b_12d3_a456_4266_1417_4000);
    let text = "31323365343536372d653839622d313264332d613435362d343236363134313734303030";
    assert_round_trip(UuidSerializer, UuidDeserializer, &uuid, text);
    assert_round_trip(BytesSerializer, BytesDeserializer, &[0_u8, 255][..], "00ff");
    assert_round_trip(BytesSerializer, BytesDeserializer, &vec![1_u8], "01");
    assert_eq!(hex(VoidSerializer, &()), "null");
}

#[test]
fn nan_is_encoded_as_in_java() {
    let (float, double) = (f32::from_bits(0xffc0_0001), f64::from_bits(0xfff8_0000_0000_0001));
    assert_eq!(
        (hex(FloatSerializer, &float), hex(DoubleSerializer, &double)),
        ("ffc00001".into(), "7ff8000000000000".into())
    );
    assert_eq!(read(&FloatDeserializer, &float.to_be_bytes()).unwrap().to_bits(), float.to_bits());
    assert_eq!(read(&DoubleDeserializer, &double.to_be_bytes()).unwrap().to_bits(), double.to_bits());
}

#[test]
fn malformed_input_is_rejected() {
    assert_eq!(read(&LongDeserializer, &[0; 4]).unwrap_err(), "4 bytes instead of 8");
    assert_eq!(read(&BooleanDeserializer, &[2]).unwrap_err(), "byte 2 is neither 0 nor 1");
    assert_eq!(read(&BooleanDeserializer, &[]).unwrap_err(), "0 bytes instead of 1");
    assert_eq!(read(&VoidDeserializer, &[]).unwrap_err(), "0 bytes instead of null");
    assert!(read::<str>(&StringDeserializer, b"a\xff").unwrap_err().contains("utf-8"));
    assert!(read::<String>(&StringDeserializer, b"a\xff").unwrap_err().contains("utf-8"));
    assert!(read(&UuidDeserializer, b"123e4567e89b12d3a456426614174000").unwrap_err().contains("32 bytes"));
    assert!(read(&UuidDeserializer, b"123e4567-e89b-12d3-a456-42661417400x").is_err());
    assert!(read(&UuidDeserializer, b"123E4567-E89B-12D3-A456-426614174000").is_ok());
}

#[test]
fn string_and_bytes_deserializers_do_not_copy_their_input() {
    let bytes = b"as it lies";
    let text: &str = <StringDeserializer as Deserializer<str>>::lend(&(), bytes);
    let shown: &[u8] = <BytesDeserializer as Deserializer<[u8]>>::lend(&(), bytes);
    assert!(std::ptr::eq(text.as_bytes(), bytes) && std::ptr::eq(shown, bytes));
}

#[test]
fn none_serializes_as_null() {
    let nullable = NullableSerializer::new(IntegerSerializer);
    assert_eq!(hex(nullable, &None), "null");
    assert_round_trip(nullable, NullableDeserializer::new(IntegerDeserializer), &Some(1), "00000001");
    assert_eq!(hex(NullableSerializer::new(VoidSerializer), &Some(())), "null");
}

#[test]
fn closures_work_as_serializers_and_deserializers() {
    let write = |_: &str, headers: &mut AddedHeaders, value: &i32, out: &mut Vec<u8>| {
        headers.add("sign", None);
        out.extend_from_slice(value.to_string().as_bytes());
        Ok(())
    };
    let read_back = |topic: &str, headers: Headers<'_>, bytes: &[u8]| {
        assert_eq!((topic, headers.count()), ("t", 0));
        Ok(str::from_utf8(bytes)?.parse::<i32>()?)
    };
    let (mut headers, mut out) = (AddedHeaders::new(), Vec::new());
    write.serialize("t", &mut headers, &-7, &mut out).unwrap();
    assert_eq!((headers.iter().len(), read(&read_back, &out)), (1, Ok(-7)));
    assert!(read(&read_back, b"seven").unwrap_err().contains("invalid digit"));
}
