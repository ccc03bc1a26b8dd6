//! Avro serialization through serde.

mod compatibility;
mod defaults;
mod deserializer;
mod form;
mod parts;
mod reader;
mod resolution;
mod schema;
mod serializer;
mod translation;

pub use compatibility::SchemaCompatibility;
pub use deserializer::AvroDeserializer;
pub use serializer::AvroSerializer;

#[cfg(test)]
mod tests {
    use super::super::builtin_tests::read;
    use super::*;
    use crate::serialization::{AddedHeaders, Serializer};
    use serde::Serialize;
    use std::collections::BTreeMap;

    /// The example record from the Avro specification's section on binary encoding.
    const TEST: &str = r#"{"type": "record", "name": "test", "fields": [
        {"name": "a", "type": "long"}, {"name": "b", "type": "string"}
    ]}"#;

    #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
    #[serde(rename = "test")]
    struct Test {
        a: i64,
        b: String,
    }

    fn write<T: Serialize>(schema: &str, value: &T) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        let serializer = AvroSerializer::new(schema).unwrap();
        serializer.serialize("t", &mut AddedHeaders::new(), value, &mut out).map_err(|error| error.to_string())?;
        Ok(out)
    }

    #[test]
    fn encoding_matches_the_specification() {
        let test = Test { a: 27, b: "foo".to_owned() };
        let bytes = [0x36, 0x06, 0x66, 0x6f, 0x6f];
        assert_eq!(write(TEST, &test).unwrap(), bytes);
        let deserializer = AvroDeserializer::new(TEST).unwrap();
        assert_eq!(read::<Test>(&deserializer, &bytes), Ok(test));
        for len in 0..bytes.len() {
            read::<Test>(&deserializer, &bytes[..len]).unwrap_err();
        }
        assert_eq!(
            read::<Test>(&deserializer, &[&bytes[..], &[0]].concat()).unwrap_err(),
            "1 trailing bytes after the value"
        );
        assert_eq!(write(r#"{"type": "array", "items": "long"}"#, &vec![3_i64, 27]).unwrap(), [0x04, 0x06, 0x36, 0x00]);
    }

    /// Invalid schemas are rejected too.
    #[test]
    fn values_that_do_not_match_the_schema_are_rejected() {
        write(TEST, &"text").unwrap_err();
        write(TEST, &BTreeMap::from([("a", 1)])).unwrap_err();
        AvroSerializer::new("{}").unwrap_err();
        AvroDeserializer::new("\"text\"").unwrap_err();
    }

    #[test]
    fn named_type_references_are_resolved() {
        let twice = format!(
            r#"{{"type": "record", "name": "two", "namespace": "n", "fields": [
                {{"name": "first", "type": {TEST}}}, {{"name": "second", "type": ["null", "n.test"]}}
            ]}}"#
        );
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        #[serde(rename = "two")]
        struct Two {
            first: Test,
            second: Option<Test>,
        }
        let test = |a| Test { a, b: String::new() };
        let two = Two { first: test(1), second: Some(test(2)) };
        let bytes = write(&twice, &two).unwrap();
        assert_eq!(read::<Two>(&AvroDeserializer::new(&twice).unwrap(), &bytes), Ok(two));
    }

    #[test]
    fn recursive_schemas_can_be_written_but_not_read() {
        let list = |next: &str| {
            format!(r#"{{"type": "record", "name": "List", "fields": [{{"name": "next", "type": {next}}}]}}"#)
        };
        #[derive(serde::Serialize)]
        struct List {
            next: Option<Box<List>>,
        }
        let schema = list(r#"["null", "List"]"#);
        assert_eq!(write(&schema, &List { next: Some(Box::new(List { next: None })) }).unwrap(), [2, 0]);
        for next in
            [r#"["null", "List"]"#, r#"{"type": "array", "items": "List"}"#, r#"{"type": "map", "values": "List"}"#]
        {
            assert!(AvroDeserializer::new(&list(next)).unwrap_err().to_string().contains("contain itself"), "{next}");
        }
    }

    /// Covers records, fields, arrays, maps, unions and namespaces.
    #[test]
    fn rust_type_names_need_not_match_the_schema() {
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        struct MyOrder {
            first: MyItem,
            others: Vec<MyItem>,
            by_name: BTreeMap<String, MyItem>,
            gift: Option<MyItem>,
            state: MyState,
            event: MyEvent,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        struct MyItem {
            count: i64,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        enum MyState {
            Open,
            Sent,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        enum MyEvent {
            Nothing,
            Changed(MyItem),
            Told(String),
        }
        let schema = r#"{"type": "record", "name": "Order", "namespace": "com.example", "fields": [
            {"name": "first", "type": {"type": "record", "name": "Item", "fields": [{"name": "count", "type": "long"}]}},
            {"name": "others", "type": {"type": "array", "items": "Item"}},
            {"name": "by_name", "type": {"type": "map", "values": "com.example.Item"}},
            {"name": "gift", "type": ["null", "Item"]},
            {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["Sent", "Open"]}},
            {"name": "event", "type": ["null", "Item", "string"]}
        ]}"#;
        let item = |count| MyItem { count };
        let reader = AvroDeserializer::new(schema).unwrap();
        for event in [MyEvent::Nothing, MyEvent::Changed(item(6)), MyEvent::Told("é".to_owned())] {
            let order = MyOrder {
                first: item(1),
                others: vec![item(2), item(3)],
                by_name: BTreeMap::from([("a".to_owned(), item(4)), ("b".to_owned(), item(i64::MIN))]),
                gift: Some(item(5)),
                state: MyState::Open,
                event,
            };
            assert_eq!(read::<MyOrder>(&reader, &write(schema, &order).unwrap()), Ok(order.clone()));
            #[derive(Clone, Debug, PartialEq, serde::Deserialize)]
            struct OnlyGift {
                gift: Option<MyItem>,
            }
            let gift = OnlyGift { gift: order.gift.clone() };
            assert_eq!(
                read::<OnlyGift>(&reader, &write(schema, &order).unwrap()),
                Ok(gift),
                "unknown fields are skipped"
            );
        }
    }

    /// serde requests flattened fields through `deserialize_any`.
    #[test]
    fn flattened_fields_round_trip() {
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        struct Whole {
            count: i64,
            #[serde(flatten)]
            rest: Rest,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        struct Rest {
            state: State,
            note: Option<String>,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        enum State {
            Open,
            Sent,
        }
        let schema = r#"{"type": "record", "name": "R", "fields": [
            {"name": "count", "type": "long"},
            {"name": "state", "type": {"type": "enum", "name": "S", "symbols": ["Open", "Sent"]}},
            {"name": "note", "type": ["null", "string"]}
        ]}"#;
        for (state, note) in [(State::Open, None), (State::Sent, Some("x".to_owned()))] {
            let whole = Whole { count: 1, rest: Rest { state, note } };
            let bytes = write(schema, &whole).unwrap();
            assert_eq!(read::<Whole>(&AvroDeserializer::new(schema).unwrap(), &bytes), Ok(whole));
        }
    }

    #[test]
    fn record_in_union_requires_struct_with_the_same_name() {
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        struct Created {
            id: i32,
        }
        #[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
        enum Event {
            Created(Created),
            Deleted { id: i32 },
        }
        let record =
            |name| format!(r#"{{"type": "record", "name": "{name}", "fields": [{{"name": "id", "type": "int"}}]}}"#);
        let schema = format!("[{}, {}]", record("Created"), record("Deleted"));
        let reader = AvroDeserializer::new(&schema).unwrap();
        let created = Created { id: 1 };
        assert_eq!(write(&schema, &created).unwrap(), [0, 2]);
        assert_eq!(read::<Created>(&reader, &[0, 2]), Ok(created.clone()));
        let error = read::<Created>(&reader, &[2, 2]).unwrap_err();
        let expected = "the Avro record Deleted, but the Rust struct is named Created: read the union as an enum";
        assert!(error.contains(expected), "{error}");
        for (event, bytes) in [(Event::Created(created), [0, 2]), (Event::Deleted { id: 1 }, [2, 2])] {
            assert_eq!(write(&schema, &event).unwrap(), bytes);
            assert_eq!(read::<Event>(&reader, &bytes), Ok(event));
        }
    }

    #[test]
    fn name_mismatch_errors_suggest_the_serde_attribute() {
        #[derive(serde::Serialize)]
        struct MyId(i64);
        #[derive(serde::Serialize)]
        struct MyTest {
            a: MyId,
            b: &'static str,
        }
        #[derive(serde::Serialize)]
        enum State {
            Open,
        }
        let error = write(TEST, &MyTest { a: MyId(1), b: "" }).unwrap_err();
        assert!(error.starts_with("field a of record test: ") && error.contains("#[serde(transparent)]"), "{error}");
        let error = write(&format!(r#"["int", {TEST}]"#), &MyTest { a: MyId(1), b: "" }).unwrap_err();
        assert!(
            error.contains("#[serde(rename = \"...\")] to give the type or variant the name of its record"),
            "{error}"
        );
        let error = write(r#"{"type": "enum", "name": "S", "symbols": ["OPEN"]}"#, &State::Open).unwrap_err();
        assert!(error.contains("#[serde(rename = \"...\")] to give the variant the name of its symbol"), "{error}");
    }

    /// Covers the types in the specification's section on logical types.
    #[test]
    fn logical_types_match_the_specification() {
        use serde_bytes::ByteBuf;
        use uuid::Uuid;
        #[track_caller]
        fn assert_round_trip<T>(schema: &str, value: T, expected: &[u8])
        where
            T: Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug + Clone + Send + Sync + 'static,
        {
            assert_eq!(write(schema, &value).unwrap(), expected, "{schema}");
            assert_eq!(read::<T>(&AvroDeserializer::new(schema).unwrap(), expected), Ok(value), "{schema}");
        }
        let logical = |base: &str, name: &str| format!(r#"{{"type": {base}, "logicalType": "{name}"}}"#);
        let id = Uuid::from_u128(0x123e_4567_e89b_12d3_a456_4266_1417_4000);
        let text = [&[72][..], id.to_string().as_bytes()].concat();
        assert_round_trip(&logical("\"string\"", "uuid"), id, &text);
        assert_round_trip(&logical("\"string\"", "uuid"), id.to_string(), &text);
        assert_round_trip("\"string\"", id, &text);
        assert_round_trip(
            &format!("[\"null\", {}]", logical("\"string\"", "uuid")),
            Some(id),
            &[&[2][..], &text].concat(),
        );
        assert_round_trip(r#"{"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"}"#, id, id.as_bytes());
        assert_round_trip(
            r#"{"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"}"#,
            ByteBuf::from([1; 12]),
            &[1; 12],
        );
        let decimal = r#"{"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}"#;
        assert_round_trip(decimal, ByteBuf::from([1, 2]), &[4, 1, 2]);
        assert_round_trip(&logical("\"int\"", "date"), 19_000, &[0xf0, 0xa8, 0x02]);
        for name in ["timestamp-millis", "timestamp-micros", "local-timestamp-millis", "time-micros"] {
            assert_round_trip(&logical("\"long\"", name), -1_i64, &[1]);
        }
    }
}
