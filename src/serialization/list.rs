//! Serialization of lists, in the format of Kafka's `ListSerializer`.

use super::{AddedHeaders, Deserializer, DeserializerError, Schemas, Serializer, SerializerError};
use crate::record::Headers;
use crate::sync::Arc;
use crate::types::RecordPart;

/// Serializes a list of values with an inner serializer, like Kafka's `ListSerializer`.
///
/// | elements | bytes, all numbers big-endian |
/// |---|---|
/// | numbers and UUIDs | byte 0; i32 number of nulls; the index of each, i32; i32 number of elements; the elements that are not null |
/// | others, including `bool` | byte 1; i32 number of elements; for each its length, i32, or -1 for null, and its bytes |
///
/// ```
/// use thalweg::serialization::{AddedHeaders, IntegerSerializer, ListSerializer, Serializer};
///
/// let mut bytes = Vec::new();
/// ListSerializer::new(IntegerSerializer).serialize("t", &mut AddedHeaders::new(), &[7, 8][..], &mut bytes)?;
/// assert_eq!(bytes, [0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 7, 0, 0, 0, 8]);
/// # Ok::<(), thalweg::serialization::SerializerError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct ListSerializer<S>(S);

impl<S> ListSerializer<S> {
    /// Creates a serializer that writes elements with `inner`. For lists that contain nulls, pass a
    /// [`NullableSerializer`](super::NullableSerializer).
    pub fn new(inner: S) -> Self {
        ListSerializer(inner)
    }
}

impl<T, S: Serializer<T>> Serializer<[T]> for ListSerializer<S> {
    fn serialize(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        list: &[T],
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError> {
        let count = encode_i32(list.len())?;
        if Serializer::<T>::fixed_len(&self.0).is_some() {
            out.push(CONSTANT_SIZE_STRATEGY_FLAG);
            let nulls = || list.iter().enumerate().filter(|(_, value)| self.0.is_null(value));
            out.extend_from_slice(&encode_i32(nulls().count())?);
            for (index, _) in nulls() {
                out.extend_from_slice(&encode_i32(index)?);
            }
            out.extend_from_slice(&count);
            let mut values = list.iter().filter(|value| !self.0.is_null(value));
            return values.try_for_each(|value| self.0.serialize(topic, headers, value, out));
        }
        out.push(VARIABLE_SIZE_STRATEGY_FLAG);
        out.extend_from_slice(&count);
        list.iter().try_for_each(|value| self.put_with_len(topic, headers, value, out))
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        self.0.use_schemas(part, schemas)
    }
}

impl<T, S: Serializer<T>> Serializer<Vec<T>> for ListSerializer<S> {
    fn serialize(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        list: &Vec<T>,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError> {
        self.serialize(topic, headers, list.as_slice(), out)
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) -> Result<(), SerializerError> {
        self.0.use_schemas(part, schemas)
    }
}

impl<S> ListSerializer<S> {
    /// Writes an element with a length prefix. The prefix is filled in afterwards, once the length is known.
    fn put_with_len<T>(
        &self,
        topic: &str,
        headers: &mut AddedHeaders,
        value: &T,
        out: &mut Vec<u8>,
    ) -> Result<(), SerializerError>
    where
        S: Serializer<T>,
    {
        let start = out.len();
        out.extend_from_slice(&NULL_LEN);
        if self.0.is_null(value) {
            return Ok(());
        }
        self.0.serialize(topic, headers, value, out)?;
        let len = out
            .len()
            .checked_sub(start + NULL_LEN.len())
            .ok_or("the element serializer removed bytes from the output buffer")?;
        if let Some(prefix) = out.get_mut(start..start + NULL_LEN.len()) {
            prefix.copy_from_slice(&encode_i32(len)?);
        }
        Ok(())
    }
}

/// Reads what [`ListSerializer`] writes, with another deserializer for the elements.
///
/// ```
/// use thalweg::Headers;
/// use thalweg::serialization::{Deserializer, IntegerDeserializer, ListDeserializer};
///
/// let bytes = [0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 7, 0, 0, 0, 8];
/// let list = ListDeserializer::new(IntegerDeserializer).deserialize("t", Headers::default(), &bytes)?;
/// assert_eq!(list, [7, 8]);
/// # Ok::<(), thalweg::serialization::DeserializerError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct ListDeserializer<D>(D);

impl<D> ListDeserializer<D> {
    /// Creates a deserializer that reads elements with `inner`. For lists that contain nulls, pass a
    /// [`NullableDeserializer`](super::NullableDeserializer).
    pub fn new(inner: D) -> Self {
        ListDeserializer(inner)
    }
}

impl<T, D> Deserializer<Vec<T>> for ListDeserializer<D>
where
    T: Send + Sync + 'static,
    D: Deserializer<T, Kept = T>,
{
    type Kept = Vec<T>;

    fn deserialize(&self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<Vec<T>, DeserializerError> {
        let read = |element: Option<&[u8]>| match element {
            Some(bytes) => self.0.deserialize(topic, headers, bytes),
            None => self.0.null().ok_or_else(|| "the list contains a null element; use a NullableDeserializer".into()),
        };
        elements(bytes, self.0.fixed_len())?.into_iter().map(read).collect()
    }

    fn lend<'a>(kept: &'a Vec<T>, _: &'a [u8]) -> &'a Vec<T> {
        kept
    }

    fn use_schemas(&mut self, part: RecordPart, schemas: &Arc<dyn Schemas>) {
        self.0.use_schemas(part, schemas);
    }
}

/// Splits a list into the bytes of its elements, with `None` for null. It never preallocates from a count in the input.
fn elements(mut bytes: &[u8], fixed_len: Option<usize>) -> Result<Vec<Option<&[u8]>>, DeserializerError> {
    let rest = &mut bytes;
    let mut elements = Vec::new();
    match take(rest, 1)? {
        [CONSTANT_SIZE_STRATEGY_FLAG] => {
            let len = fixed_len
                .filter(|len| 0 < *len)
                .ok_or("the list has fixed-length elements, but the element type has no fixed length")?;
            let mut nulls = Vec::new();
            for _ in 0..take_count(rest)? {
                nulls.push(take_count(rest)?);
            }
            let mut nulls = nulls.into_iter().peekable();
            for index in 0..take_count(rest)? {
                let is_null = nulls.next_if_eq(&index).is_some();
                elements.push(if is_null { None } else { Some(take(rest, len)?) });
            }
            if nulls.next().is_some() {
                return Err("the list has a null index that is out of order or out of bounds".into());
            }
        }
        [VARIABLE_SIZE_STRATEGY_FLAG] => {
            for _ in 0..take_count(rest)? {
                elements.push(if rest.starts_with(&NULL_LEN) {
                    take(rest, NULL_LEN.len())?;
                    None
                } else {
                    let len = take_count(rest)?;
                    Some(take(rest, len)?)
                });
            }
        }
        other => return Err(format!("a list must start with byte 0 or 1, not byte {other:?}").into()),
    }
    if rest.is_empty() { Ok(elements) } else { Err(format!("{} trailing bytes after the list", rest.len()).into()) }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], DeserializerError> {
    Ok(rest.split_off(..len).ok_or("the list is truncated")?)
}

/// Reads a big-endian `i32` that must not be negative.
fn take_count(rest: &mut &[u8]) -> Result<usize, DeserializerError> {
    let count = i32::from_be_bytes(take(rest, size_of::<i32>())?.try_into()?);
    usize::try_from(count)
        .map_err(|_| format!("the list has the count or length {count}, which is out of range").into())
}

/// Encodes a count, index or length as a big-endian `i32`.
fn encode_i32(number: usize) -> Result<[u8; 4], SerializerError> {
    let number = i32::try_from(number)
        .map_err(|_| "a list has more than 2147483647 elements, or an element has more than that many bytes")?;
    Ok(number.to_be_bytes())
}

/// The first byte of a list of fixed-length elements (`Serdes.ListSerde.SerializationStrategy`).
const CONSTANT_SIZE_STRATEGY_FLAG: u8 = 0;

/// The first byte of a list of variable-length elements.
const VARIABLE_SIZE_STRATEGY_FLAG: u8 = 1;

/// The length prefix of a null element (`Serdes.ListSerde.NULL_ENTRY_VALUE`).
const NULL_LEN: [u8; 4] = (-1_i32).to_be_bytes();

#[cfg(test)]
mod tests {
    use super::super::builtin_tests::{bytes_of, read};
    use super::super::*;

    fn hex<T>(inner: impl Serializer<T>, list: &[T]) -> String {
        let mut out = vec![9; 3];
        ListSerializer::new(inner).serialize("t", &mut AddedHeaders::new(), list, &mut out).unwrap();
        out[3..].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Asserts that `list` serializes to `expected` and back, and that truncated or extended input is rejected.
    #[track_caller]
    fn assert_round_trip<T, D>(serializer: impl Serializer<T>, deserializer: D, list: &[T], expected: &str)
    where
        T: Clone + PartialEq + std::fmt::Debug + Send + Sync + 'static,
        D: Deserializer<T, Kept = T>,
    {
        assert_eq!(hex(serializer, list), expected);
        let bytes = bytes_of(expected);
        let deserializer = ListDeserializer::new(deserializer);
        assert_eq!(read::<Vec<T>>(&deserializer, &bytes), Ok(list.to_vec()));
        for len in 0..bytes.len() {
            read::<Vec<T>>(&deserializer, &bytes[..len]).unwrap_err();
        }
        assert_eq!(
            read::<Vec<T>>(&deserializer, &[&bytes[..], &[0]].concat()).unwrap_err(),
            "1 trailing bytes after the list"
        );
    }

    /// The expected bytes were produced by the `ListSerializer` of Kafka 4.2.1.
    #[test]
    fn encoding_matches_kafka_list_serializer() {
        assert_round_trip(IntegerSerializer, IntegerDeserializer, &[1, -1], "00000000000000000200000001ffffffff");
        let (serializer, deserializer) =
            (NullableSerializer::new(IntegerSerializer), NullableDeserializer::new(IntegerDeserializer));
        let expected = "00000000020000000100000003000000040000000100000002";
        assert_round_trip(serializer, deserializer, &[Some(1), None, Some(2), None], expected);
        assert_round_trip(IntegerSerializer, IntegerDeserializer, &[], "000000000000000000");
        assert_round_trip(ShortSerializer, ShortDeserializer, &[7], "0000000000000000010007");
        let (serializer, deserializer) =
            (NullableSerializer::new(LongSerializer), NullableDeserializer::new(LongDeserializer));
        assert_round_trip(serializer, deserializer, &[Some(7), None], "000000000100000001000000020000000000000007");
        assert_round_trip(FloatSerializer, FloatDeserializer, &[1.5], "0000000000000000013fc00000");
        assert_round_trip(DoubleSerializer, DoubleDeserializer, &[1.5], "0000000000000000013ff8000000000000");
        let uuid = uuid::Uuid::from_u128(0x123e_4567_e89b_12d3_a456_4266_1417_4000);
        let text = "31323365343536372d653839622d313264332d613435362d343236363134313734303030";
        assert_round_trip(UuidSerializer, UuidDeserializer, &[uuid], &format!("000000000000000001{text}"));
        let strings = [Some("ab".to_owned()), Some(String::new()), None, Some("c".to_owned())];
        let (serializer, deserializer) =
            (NullableSerializer::new(StringSerializer), NullableDeserializer::new(StringDeserializer));
        assert_round_trip(serializer, deserializer, &strings, "010000000400000002616200000000ffffffff0000000163");
        let (serializer, deserializer) =
            (NullableSerializer::new(BooleanSerializer), NullableDeserializer::new(BooleanDeserializer));
        assert_round_trip(serializer, deserializer, &[Some(true), None], "01000000020000000101ffffffff");
        let (serializer, deserializer) =
            (NullableSerializer::new(BytesSerializer), NullableDeserializer::new(BytesDeserializer));
        assert_round_trip(
            serializer,
            deserializer,
            &[Some(vec![1_u8, 2, 3]), None],
            "010000000200000003010203ffffffff",
        );
        assert_round_trip(StringSerializer, StringDeserializer, &[] as &[String], "0100000000");
        assert_round_trip(VoidSerializer, VoidDeserializer, &[(), ()], "0100000002ffffffffffffffff");
    }

    #[test]
    fn malformed_lists_are_rejected() {
        let error_of =
            |hex: &str| read::<Vec<i32>>(&ListDeserializer::new(IntegerDeserializer), &bytes_of(hex)).unwrap_err();
        assert!(error_of("02").contains("byte [2]"));
        assert!(error_of("00000000010000000000000001").contains("null"), "integers are not nullable");
        assert!(error_of("00000000010000000100000001aaaaaaaa").contains("null index"));
        assert!(error_of("007fffffff").contains("is truncated"), "a huge count must not be allocated");
        assert!(error_of("00000000007fffffff").contains("is truncated"));
        assert!(error_of("017fffffff").contains("is truncated"));
        assert!(error_of("0100000001fffffffe").contains("out of range"), "a length of -2");
        assert!(
            error_of("010000000100000003aaaaaa").contains("3 bytes instead of 4"),
            "the element deserializer's error is passed on"
        );
        let strings = ListDeserializer::new(StringDeserializer);
        assert!(
            read::<Vec<String>>(&strings, &bytes_of("000000000000000000")).unwrap_err().contains("no fixed length")
        );
    }

    /// Also checks that an element serializer's error fails the whole list.
    #[test]
    fn nested_lists_round_trip() {
        let inner = ListSerializer::new(ShortSerializer);
        let expected = format!("01000000010000000b{}", "0000000000000000010007");
        assert_round_trip(inner, ListDeserializer::new(ShortDeserializer), &[vec![7_i16]], &expected);

        struct Failing;
        impl Serializer<i32> for Failing {
            fn serialize(
                &self,
                _: &str,
                _: &mut AddedHeaders,
                value: &i32,
                out: &mut Vec<u8>,
            ) -> Result<(), SerializerError> {
                out.clear();
                if *value == 0 { Ok(()) } else { Err("not that one".into()) }
            }
        }
        let list = ListSerializer::new(Failing);
        let mut out = Vec::new();
        let mut serialize = |value: i32| list.serialize("t", &mut AddedHeaders::new(), &[value][..], &mut out);
        assert_eq!(serialize(1).unwrap_err().to_string(), "not that one");
        assert!(serialize(0).unwrap_err().to_string().contains("removed bytes"));
    }
}
