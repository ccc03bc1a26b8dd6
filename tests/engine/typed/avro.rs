//! Avro schema evolution: how records identify their schemas, and which readers can read them.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg::serialization::{
    AddedHeaders, AvroDeserializer, AvroSerializer, Deserializer, ListDeserializer, ListSerializer,
    SchemaCompatibility, Serializer, StringDeserializer, StringSerializer,
};
use thalweg::simulation::{Cut, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, ErrorKind, FetchOptions, Partition, ProducerRecord, RecordPart, TopicPartition, typed,
};

use crate::support::{TestDir, all_values, consumer, no_fsync, open, open_read_only, producer, tp};

/// The fields are in a different order than in some of the schemas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Location {
    lat: f64,
    lon: f64,
}

/// The type's name differs from the name of its Avro record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct NamedLocation {
    name: Option<String>,
    lat: f64,
    lon: f64,
}

const LOCATION: Location = Location { lat: 37.5, lon: 127.0 };

fn location_schema(fields: &[&str]) -> String {
    let field = |name: &&str| match *name {
        "name" => r#"{"name": "name", "type": ["null", "string"], "default": null}"#.to_owned(),
        name => format!(r#"{{"name": "{name}", "type": "double"}}"#),
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    format!(r#"{{"type": "record", "name": "Location", "fields": [{}]}}"#, fields.join(", "))
}

fn avro(schema: &str) -> AvroSerializer {
    AvroSerializer::new(schema).unwrap()
}

fn send<T: Serialize + ?Sized>(broker: &Broker, serializer: impl Serializer<T> + 'static, value: &T) {
    let typed = typed::Producer::<str, T>::new(producer(broker), StringSerializer, serializer);
    typed.send(typed::Record::new("t", value).partition(0)).unwrap().wait().unwrap();
}

/// Returns all values of `t-0`, or the deserializer's error if the first record cannot be read.
fn read_by<T>(broker: &Broker, deserializer: impl Deserializer<T, Kept = T> + 'static) -> Result<Vec<T>, String>
where
    T: Clone + Send + Sync + 'static,
{
    let mut typed: typed::Consumer<str, T> =
        typed::Consumer::new(consumer(broker, "g"), StringDeserializer, deserializer);
    typed.assign(&[tp(0)]).unwrap();
    match typed.poll(Duration::ZERO) {
        Ok(records) => Ok(records.iter().map(|record| record.value().unwrap().clone()).collect()),
        Err(error) => {
            assert!(matches!(error.kind(), ErrorKind::RecordDeserialization { .. }), "{error}");
            Err(std::error::Error::source(&error).unwrap().to_string())
        }
    }
}

fn read<T: DeserializeOwned + Clone + Send + Sync + 'static>(broker: &Broker, schema: &str) -> Result<Vec<T>, String> {
    read_by(broker, AvroDeserializer::new(schema).unwrap())
}

#[test]
fn reader_resolves_writer_schema_of_each_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send(&broker, avro(&location_schema(&["lat", "lon"])), &LOCATION);
    send(&broker, avro(&location_schema(&["lon", "lat"])), &LOCATION);
    assert_eq!(read::<Location>(&broker, &location_schema(&["lat", "lon"])), Ok(vec![LOCATION; 2]));
    assert_eq!(read::<Location>(&broker, &location_schema(&["lon", "lat"])), Ok(vec![LOCATION; 2]));
    let named = NamedLocation { name: None, lat: LOCATION.lat, lon: LOCATION.lon };
    assert_eq!(read::<NamedLocation>(&broker, &location_schema(&["lon", "name", "lat"])), Ok(vec![named; 2]));
    let error = read::<i64>(&broker, "\"long\"").unwrap_err();
    assert!(error.contains("Record was written, and Long is expected"), "{error}");

    broker.close().unwrap();
    let broker = store.open();
    assert_eq!(
        read::<Location>(&broker, &location_schema(&["lon", "lat"])),
        Ok(vec![LOCATION; 2]),
        "schemas should survive a restart"
    );
}

#[test]
fn record_is_plain_avro_with_schema_id_header() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let typed = typed::Producer::<i32, str>::new(producer(&broker), avro("\"int\""), avro(" \"string\" "));
    typed.send(typed::Record::new("t", "figs").key(&1)).unwrap().wait().unwrap();
    typed.send(typed::Record::tombstone("t", &1)).unwrap().wait().unwrap();

    let partition = broker.partition(&tp(0)).unwrap();
    let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let headers: Vec<Vec<_>> =
        records.iter().map(|record| record.headers().map(|header| header.key().into_owned()).collect()).collect();
    assert_eq!(headers, [vec!["__key_schema_id", "__value_schema_id"], vec!["__key_schema_id"]]);
    let record = records.iter().next().unwrap();
    assert_eq!((record.key(), record.value()), (Some(&[2][..]), Some(&b"\x08figs"[..])));
    // The id is a version byte followed by the MD5 of `"string"`, including the quotes. A schema registry derives the
    // same id.
    let id = record.headers().get("__value_schema_id").unwrap().value().unwrap();
    assert_eq!((id.len(), id[0]), (17, 1));

    let schemas = broker.topic("__thalweg_schemas").unwrap();
    assert!(schemas.is_internal());
    assert_eq!(schemas.partitions(), 1);
    let kept = broker.partition(&TopicPartition::new("__thalweg_schemas", 0)).unwrap();
    let kept = kept.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    assert!(kept.iter().any(|kept| kept.key() == Some(id) && kept.value() == Some(b"\"string\"")));
    let error = producer(&broker).send(ProducerRecord::new("__thalweg_schemas", "x")).unwrap().wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
}

/// Earlier releases wrote no schema id.
#[test]
fn record_without_schema_id_is_read_with_reader_schema() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut bytes = Vec::new();
    avro(&location_schema(&["lat", "lon"])).serialize("t", &mut AddedHeaders::new(), &LOCATION, &mut bytes).unwrap();
    producer(&broker).send(ProducerRecord::new("t", &bytes)).unwrap().wait().unwrap();
    assert_eq!(read::<Location>(&broker, &location_schema(&["lat", "lon"])), Ok(vec![LOCATION]));
    let changed = AvroDeserializer::new(&location_schema(&["lon", "lat"]))
        .unwrap()
        .with_unnamed(&location_schema(&["lat", "lon"]));
    assert_eq!(
        read_by::<Location>(&broker, changed.unwrap()),
        Ok(vec![LOCATION]),
        "with_unnamed should supply the writer schema"
    );
    assert_eq!(read::<f64>(&broker, "\"double\"").unwrap_err(), "8 trailing bytes after the value");
    assert!(broker.topic("__thalweg_schemas").is_err(), "reading must not create the schema topic");
}

#[test]
fn incompatible_schema_is_rejected_before_first_record() {
    use SchemaCompatibility::{Backward, BackwardTransitive, Forward, Full};
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let checked_producer = |fields: &[&str], allowed| {
        let serializer = avro(&location_schema(fields)).compatibility(allowed);
        typed::Producer::<str, Location>::checked(producer(&broker), StringSerializer, serializer)
    };
    checked_producer(&["lat", "lon"], Full).unwrap();
    checked_producer(&["lat", "lon"], Full).unwrap(); // unchanged
    checked_producer(&["lon", "lat", "name"], Full).unwrap(); // the new field has a default
    let error = checked_producer(&["lat", "lon", "height"], Backward).unwrap_err();
    let reason = std::error::Error::source(&error).unwrap().to_string();
    assert!(reason.contains("BACKWARD") && reason.contains("no field height"), "{reason}");
    assert!(matches!(error.kind(), ErrorKind::Serialization { .. }), "{error}");
    checked_producer(&["lat", "lon", "height"], Forward).unwrap();
    checked_producer(&["lat"], Forward).unwrap_err();
    checked_producer(&["lat", "lon", "height", "name"], Backward).unwrap(); // the previous schema had a height
    checked_producer(&["height"], BackwardTransitive).unwrap_err(); // the first schema had no height
    checked_producer(&["depth"], SchemaCompatibility::default()).unwrap_err(); // the previous schema had no depth
    checked_producer(&["height"], SchemaCompatibility::None).unwrap();

    let incompatible = avro(&location_schema(&["lat", "depth"])).compatibility(Backward);
    let typed = typed::Producer::<str, Location>::new(producer(&broker), StringSerializer, incompatible);
    for _ in 0..2 {
        let error = typed.send(typed::Record::new("t", &LOCATION)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Serialization { .. }), "{error}");
    }
    assert!(all_values(&broker).is_empty());
}

#[test]
fn schema_registry_wire_prefix_is_used_only_when_configured() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send(&broker, avro("\"int\"").with_prefix(258), &3);
    assert_eq!(all_values(&broker), [[0, 0, 0, 1, 2, 6]]);
    let prefixed = |schema, known: &[(i32, &str)]| AvroDeserializer::new(schema).unwrap().with_prefix(known);
    assert_eq!(read_by::<i32>(&broker, prefixed("\"int\"", &[]).unwrap()), Ok(vec![3]));
    assert_eq!(read_by::<f64>(&broker, prefixed("\"double\"", &[]).unwrap()), Ok(vec![3.0]));
    assert!(read::<i32>(&broker, "\"int\"").is_err(), "the prefix must not be auto-detected");

    producer(&broker).send(ProducerRecord::new("t", &[0, 0, 0, 0, 7, 8])).unwrap().wait().unwrap();
    assert_eq!(
        read_by::<i32>(&broker, prefixed("\"int\"", &[]).unwrap()),
        Ok(vec![3]),
        "reading should stop at the unknown schema id"
    );
    assert_eq!(read_by::<i64>(&broker, prefixed("\"long\"", &[(7, "\"int\"")]).unwrap()), Ok(vec![3, 4]));
    prefixed("\"int\"", &[(7, "\"string\"")]).unwrap_err();
    let taken =
        typed::Producer::<str, str>::checked(producer(&broker), StringSerializer, avro("\"string\"").with_prefix(258));
    assert!(std::error::Error::source(&taken.unwrap_err()).unwrap().to_string().contains("already used"));
}

#[test]
fn list_elements_are_resolved_with_writer_schema() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send(&broker, ListSerializer::new(avro("\"int\"")), &vec![1, 2]);
    let partition = broker.partition(&tp(0)).unwrap();
    let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().next().unwrap().headers().count(), 1);
    let doubles = ListDeserializer::new(AvroDeserializer::new("\"double\"").unwrap());
    assert_eq!(read_by::<Vec<f64>>(&broker, doubles), Ok(vec![vec![1.0, 2.0]]));
}

fn read_first<T: DeserializeOwned + Debug + Send + Sync + 'static>(
    reader: &AvroDeserializer,
    partition: &Partition,
) -> T {
    let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let record = records.iter().next().unwrap();
    reader.deserialize("t", record.headers(), record.value().unwrap()).unwrap()
}

#[test]
fn schemas_are_available_to_read_only_brokers_and_backups() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let reader = open_read_only(store.dir.path()).unwrap();
    let schemas = reader.schemas();
    assert_eq!(schemas.find(b"none").unwrap(), None);
    send(&broker, avro(&location_schema(&["lat", "lon"])), &LOCATION);

    let by_name = AvroDeserializer::new(&location_schema(&["lon", "lat"])).unwrap();
    let by_name = by_name.with_schemas(RecordPart::Value, &schemas);
    assert_eq!(read_first::<Location>(&by_name, &reader.partition(&tp(0)).unwrap()), LOCATION);
    assert!(schemas.add(b"id", "\"int\"", &|_| Ok(())).is_err(), "a read-only broker cannot add schemas");

    let backup = TestDir::new();
    broker.checkpoint(backup.dir.path().join("copy")).unwrap();
    let copy = open(backup.dir.path().join("copy")).unwrap();
    assert_eq!(read::<Location>(&copy, &location_schema(&["lon", "lat"])), Ok(vec![LOCATION]));

    // Forward a record to a directory that lacks its schema.
    let other = TestDir::new();
    let elsewhere = other.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let record = records.iter().next().unwrap();
    let id = record.headers().next().unwrap();
    let forwarded = ProducerRecord::new("t", record.value().unwrap()).header("__value_schema_id", id.value());
    producer(&elsewhere).send(forwarded).unwrap().wait().unwrap();
    assert_eq!(
        read::<Location>(&elsewhere, &location_schema(&["lat", "lon"])),
        Ok(vec![LOCATION]),
        "the reader's own schema has this id"
    );
    let error = read::<Location>(&elsewhere, &location_schema(&["lon", "lat"])).unwrap_err();
    assert!(error.contains("not stored in this data directory"), "{error}");
    let by_name = AvroDeserializer::new(&location_schema(&["lon", "lat"])).unwrap();
    let by_name = by_name.with_schemas(RecordPart::Value, &broker.schemas());
    assert_eq!(
        read_by::<Location>(&elsewhere, by_name),
        Ok(vec![LOCATION]),
        "the source directory's schemas should resolve it"
    );
}

/// A record must never outlive the schema that it references.
#[test]
fn schema_is_durable_before_its_records() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let (data, after) = (store.dir.path().join("data"), store.dir.path().join("after"));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    typed::Producer::<str, i32>::checked(producer(&broker), StringSerializer, avro("\"int\"")).unwrap();
    disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();

    let broker = open(&after).unwrap();
    let list_earlier = |earlier: &[Arc<str>]| Err(earlier.join(" ").into());
    assert_eq!(broker.schemas().add(b"other", "\"long\"", &list_earlier).unwrap_err().to_string(), "\"int\"");
}
