//! Avro whose schemas change: what records say of them, and who can read what.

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

use crate::support::{Store, all_values, consumer, fast, open, open_read_only, producer, tp};

/// Fields are in another order than in some of the schemas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Place {
    lat: f64,
    lon: f64,
}

/// Not called as its record is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct NamedPlace {
    name: Option<String>,
    lat: f64,
    lon: f64,
}

const PLACE: Place = Place { lat: 37.5, lon: 127.0 };

fn place(fields: &[&str]) -> String {
    let field = |name: &&str| match *name {
        "name" => r#"{"name": "name", "type": ["null", "string"], "default": null}"#.to_owned(),
        name => format!(r#"{{"name": "{name}", "type": "double"}}"#),
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    format!(r#"{{"type": "record", "name": "Place", "fields": [{}]}}"#, fields.join(", "))
}

fn avro(schema: &str) -> AvroSerializer {
    AvroSerializer::new(schema).unwrap()
}

fn send<T: Serialize + ?Sized>(broker: &Broker, serializer: impl Serializer<T> + 'static, value: &T) {
    let typed = typed::Producer::<str, T>::new(producer(broker), StringSerializer, serializer);
    typed.send(typed::Record::new("t", value).partition(0)).unwrap().wait().unwrap();
}

/// Every value of `t-0`, or why the first that cannot be read cannot.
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
fn a_reader_finds_the_schema_that_wrote_a_record() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send(&broker, avro(&place(&["lat", "lon"])), &PLACE);
    send(&broker, avro(&place(&["lon", "lat"])), &PLACE);
    assert_eq!(read::<Place>(&broker, &place(&["lat", "lon"])), Ok(vec![PLACE; 2]));
    assert_eq!(read::<Place>(&broker, &place(&["lon", "lat"])), Ok(vec![PLACE; 2]));
    let named = NamedPlace { name: None, lat: PLACE.lat, lon: PLACE.lon };
    assert_eq!(read::<NamedPlace>(&broker, &place(&["lon", "name", "lat"])), Ok(vec![named; 2]));
    let error = read::<i64>(&broker, "\"long\"").unwrap_err();
    assert!(error.contains("Record was written, and Long is expected"), "{error}");

    broker.close().unwrap();
    let broker = store.open();
    assert_eq!(read::<Place>(&broker, &place(&["lon", "lat"])), Ok(vec![PLACE; 2]), "also after a restart");
}

#[test]
fn others_see_plain_avro_and_a_header() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
    // md5 of "string" with its quotes, behind a byte that says so: what a registry calls the same schema.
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

/// As the released version wrote them.
#[test]
fn records_that_name_no_schema_are_read_by_that_of_the_reader() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    let mut bytes = Vec::new();
    avro(&place(&["lat", "lon"])).serialize("t", &mut AddedHeaders::new(), &PLACE, &mut bytes).unwrap();
    producer(&broker).send(ProducerRecord::new("t", &bytes)).unwrap().wait().unwrap();
    assert_eq!(read::<Place>(&broker, &place(&["lat", "lon"])), Ok(vec![PLACE]));
    let changed = AvroDeserializer::new(&place(&["lon", "lat"])).unwrap().with_unnamed(&place(&["lat", "lon"]));
    assert_eq!(read_by::<Place>(&broker, changed.unwrap()), Ok(vec![PLACE]), "who knows better can say so");
    assert_eq!(read::<f64>(&broker, "\"double\"").unwrap_err(), "8 bytes behind the value");
    assert!(broker.topic("__thalweg_schemas").is_err(), "who only reads makes no topic");
}

#[test]
fn a_change_that_is_not_allowed_is_refused_before_the_first_record() {
    use SchemaCompatibility::{Backward, BackwardTransitive, Forward, Full};
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    let make = |fields: &[&str], allowed| {
        let serializer = avro(&place(fields)).compatibility(allowed);
        typed::Producer::<str, Place>::checked(producer(&broker), StringSerializer, serializer)
    };
    make(&["lat", "lon"], Full).unwrap();
    make(&["lat", "lon"], Full).unwrap(); // the same
    make(&["lon", "lat", "name"], Full).unwrap(); // with a default
    let error = make(&["lat", "lon", "height"], Backward).unwrap_err();
    let reason = std::error::Error::source(&error).unwrap().to_string();
    assert!(reason.contains("BACKWARD") && reason.contains("no field height"), "{reason}");
    assert!(matches!(error.kind(), ErrorKind::Serialization { .. }), "{error}");
    make(&["lat", "lon", "height"], Forward).unwrap();
    make(&["lat"], Forward).unwrap_err();
    make(&["lat", "lon", "height", "name"], Backward).unwrap(); // the last one had a height
    make(&["height"], BackwardTransitive).unwrap_err(); // the first one had not
    make(&["depth"], SchemaCompatibility::default()).unwrap_err(); // the last one had none
    make(&["height"], SchemaCompatibility::None).unwrap();

    let refused = avro(&place(&["lat", "depth"])).compatibility(Backward);
    let typed = typed::Producer::<str, Place>::new(producer(&broker), StringSerializer, refused);
    for _ in 0..2 {
        let error = typed.send(typed::Record::new("t", &PLACE)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Serialization { .. }), "{error}");
    }
    assert!(all_values(&broker).is_empty());
}

#[test]
fn the_prefix_of_registries_is_written_and_read_where_a_setting_says_so() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send(&broker, avro("\"int\"").with_prefix(258), &3);
    assert_eq!(all_values(&broker), [[0, 0, 0, 1, 2, 6]]);
    let prefixed = |schema, known: &[(i32, &str)]| AvroDeserializer::new(schema).unwrap().with_prefix(known);
    assert_eq!(read_by::<i32>(&broker, prefixed("\"int\"", &[]).unwrap()), Ok(vec![3]));
    assert_eq!(read_by::<f64>(&broker, prefixed("\"double\"", &[]).unwrap()), Ok(vec![3.0]));
    assert!(read::<i32>(&broker, "\"int\"").is_err(), "nobody guesses");

    producer(&broker).send(ProducerRecord::new("t", &[0, 0, 0, 0, 7, 8])).unwrap().wait().unwrap();
    assert_eq!(read_by::<i32>(&broker, prefixed("\"int\"", &[]).unwrap()), Ok(vec![3]), "up to the unknown one");
    assert_eq!(read_by::<i64>(&broker, prefixed("\"long\"", &[(7, "\"int\"")]).unwrap()), Ok(vec![3, 4]));
    prefixed("\"int\"", &[(7, "\"string\"")]).unwrap_err();
    let taken =
        typed::Producer::<str, str>::checked(producer(&broker), StringSerializer, avro("\"string\"").with_prefix(258));
    assert!(std::error::Error::source(&taken.unwrap_err()).unwrap().to_string().contains("taken"));
}

#[test]
fn elements_of_lists_are_resolved_too() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
fn schemas_travel_with_their_records() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    let reader = open_read_only(store.dir.path()).unwrap();
    let schemas = reader.schemas();
    assert_eq!(schemas.find(b"none").unwrap(), None);
    send(&broker, avro(&place(&["lat", "lon"])), &PLACE);

    let by_name = AvroDeserializer::new(&place(&["lon", "lat"])).unwrap();
    let by_name = by_name.with_schemas(RecordPart::Value, &schemas);
    assert_eq!(read_first::<Place>(&by_name, &reader.partition(&tp(0)).unwrap()), PLACE);
    assert!(schemas.add(b"id", "\"int\"", &|_| Ok(())).is_err(), "nothing is written");

    let backup = Store::new();
    broker.checkpoint(backup.dir.path().join("copy")).unwrap();
    let copy = open(backup.dir.path().join("copy")).unwrap();
    assert_eq!(read::<Place>(&copy, &place(&["lon", "lat"])), Ok(vec![PLACE]));

    // Into a directory that has not the schema.
    let other = Store::new();
    let elsewhere = other.open_with_topic(1, fast());
    let partition = broker.partition(&tp(0)).unwrap();
    let records = partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let record = records.iter().next().unwrap();
    let id = record.headers().next().unwrap();
    let forwarded = ProducerRecord::new("t", record.value().unwrap()).header("__value_schema_id", id.value());
    producer(&elsewhere).send(forwarded).unwrap().wait().unwrap();
    assert_eq!(read::<Place>(&elsewhere, &place(&["lat", "lon"])), Ok(vec![PLACE]), "the reader has it itself");
    let error = read::<Place>(&elsewhere, &place(&["lon", "lat"])).unwrap_err();
    assert!(error.contains("this data directory has not"), "{error}");
    let by_name = AvroDeserializer::new(&place(&["lon", "lat"])).unwrap();
    let by_name = by_name.with_schemas(RecordPart::Value, &broker.schemas());
    assert_eq!(read_by::<Place>(&elsewhere, by_name), Ok(vec![PLACE]), "with the schemas of the first one");
}

/// A record never survives the schema that it names.
#[test]
fn a_schema_is_durable_before_its_records() {
    let (disk, store) = (SimulatedDisk::new(), Store::new());
    let (data, after) = (store.dir.path().join("data"), store.dir.path().join("after"));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    typed::Producer::<str, i32>::checked(producer(&broker), StringSerializer, avro("\"int\"")).unwrap();
    disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();

    let broker = open(&after).unwrap();
    let look = |earlier: &[Arc<str>]| Err(earlier.join(" ").into());
    assert_eq!(broker.schemas().add(b"other", "\"long\"", &look).unwrap_err().to_string(), "\"int\"");
}
