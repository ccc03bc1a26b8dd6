//! Typed consumers, and records that fail to deserialize.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::serialization::{
    BytesDeserializer, Deserializer, DeserializerError, IntegerDeserializer, IntegerSerializer, ListDeserializer,
    ListSerializer, StringDeserializer, StringSerializer, VoidDeserializer,
};
use thalweg::{
    AutoOffsetReset, Broker, ConsumerConfig, Error, ErrorKind, Headers, Offset, ProducerRecord, RecordPart, typed,
};

use crate::support::{HOUR, TestDir, all_values, consumer, no_fsync, producer, send_each, tp};

/// A string deserializer that fails on `bad`, panics on `panic`, and counts its calls.
#[derive(Clone, Default)]
struct FailingDeserializer(Arc<AtomicUsize>);

impl Deserializer<str> for FailingDeserializer {
    type Kept = ();

    fn deserialize(&self, topic: &str, _: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        assert_eq!(topic, "t");
        match bytes {
            b"bad" => Err("it is refused".into()),
            b"panic" => panic!("on purpose, at byte {}", 0),
            _ => Ok(()),
        }
    }

    fn lend<'a>((): &'a (), bytes: &'a [u8]) -> &'a str {
        StringDeserializer::lend(&(), bytes)
    }
}

/// Creates a consumer of `t` in group `g` that auto-commits only on close.
fn typed_consumer(broker: &Broker) -> typed::Consumer<str, str> {
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let raw = broker.consumer(config.auto_commit_interval(HOUR)).unwrap();
    let mut consumer = typed::Consumer::new(raw, StringDeserializer, FailingDeserializer::default());
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

/// Polls once without waiting, and returns the values.
fn poll(consumer: &mut typed::Consumer<str, str>) -> Result<Vec<String>, Error> {
    let records = consumer.poll(Duration::ZERO)?;
    Ok(records.iter().map(|record| record.value().unwrap().to_owned()).collect())
}

/// Asserts that a poll fails to deserialize a record. Returns the failed part, and the record's offset and value.
#[track_caller]
fn failed_record(consumer: &mut typed::Consumer<str, str>) -> (RecordPart, Offset, Vec<u8>) {
    let error = poll(consumer).unwrap_err();
    let ErrorKind::RecordDeserialization { origin, record } = error.kind() else { panic!("{error}") };
    assert_eq!(error.partition(), Some(&record.partition));
    (*origin, record.offset, record.value.clone().unwrap())
}

#[test]
fn typed_records_round_trip() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let lists: typed::Producer<str, Vec<i32>> =
        typed::Producer::new(producer(&broker), StringSerializer, ListSerializer::new(IntegerSerializer));
    let list = vec![1, -2];
    let send = |record| lists.send(record).unwrap().wait().unwrap();
    send(typed::Record::new("t", &list).key("k").partition(0).timestamp(7).header("h", Some("1")));
    send(typed::Record::new("t", &list).partition(0));
    send(typed::Record::tombstone("t", "gone").partition(0));
    send(typed::Record::new("t", &list).key("other").partition(1));

    let mut consumer: typed::Consumer<str, Vec<i32>> =
        typed::Consumer::new(consumer(&broker, "g"), StringDeserializer, ListDeserializer::new(IntegerDeserializer));
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    let records = consumer.poll(Duration::ZERO).unwrap();
    assert_eq!((records.len(), records.is_empty()), (4, false));
    for (partition, in_partition) in records.partitions() {
        let found: Vec<_> = in_partition.map(|record| (record.offset(), record.key(), record.value())).collect();
        let in_first = [(0, Some("k"), Some(&list)), (1, None, Some(&list)), (2, Some("gone"), None)];
        let in_second = [(0, Some("other"), Some(&list))];
        assert_eq!(found, if *partition == tp(0) { &in_first[..] } else { &in_second });
    }
    let first = records.iter().find(|record| record.key() == Some("k")).unwrap();
    assert_eq!((first.topic(), first.partition(), first.timestamp(), first.headers().count()), ("t", 0, 7, 1));
    assert_eq!(first.raw().key(), Some(&b"k"[..]));
    assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());

    // The records borrow nothing from the consumer or the broker.
    consumer.close().unwrap();
    broker.close().unwrap();
    let sum = std::thread::spawn(move || records.iter().filter_map(|record| record.value()).flatten().sum::<i32>());
    assert_eq!(sum.join().unwrap(), -3);
}

#[test]
fn null_is_not_passed_to_deserializer() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = producer(&broker);
    producer.send(ProducerRecord::tombstone("t", "k")).unwrap().wait().unwrap();
    producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
    let (keys, values) = (FailingDeserializer::default(), FailingDeserializer::default());
    let mut typed: typed::Consumer<str, str> =
        typed::Consumer::new(consumer(&broker, "g"), keys.clone(), values.clone());
    typed.subscribe(&["t"]).unwrap();
    let records = typed.poll(Duration::ZERO).unwrap();
    let found: Vec<_> = records.iter().map(|record| (record.key(), record.value())).collect();
    assert_eq!(found, [(Some("k"), None), (None, Some("v"))]);
    assert_eq!((keys.0.load(Ordering::SeqCst), values.0.load(Ordering::SeqCst)), (1, 1));

    let mut void: typed::Consumer<(), [u8]> =
        typed::Consumer::new(consumer(&broker, "void"), VoidDeserializer, BytesDeserializer);
    void.assign(&[tp(0)]).unwrap();
    void.seek(&tp(0), 1).unwrap();
    let records = void.poll(Duration::ZERO).unwrap();
    assert_eq!(records.iter().map(|record| (record.key(), record.value())).next(), Some((None, Some(&b"v"[..]))));
}

#[test]
fn deserialization_error_repeats_until_consumer_seeks_past_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "bad", "c", "panic", "d"]);
    let mut consumer = typed_consumer(&broker);
    assert_eq!(poll(&mut consumer).unwrap(), ["a", "b"]);
    for _ in 0..4 {
        assert_eq!(consumer.position(&tp(0)).unwrap(), 2);
        assert_eq!(failed_record(&mut consumer), (RecordPart::Value, 2, b"bad".to_vec()));
    }
    consumer.seek(&tp(0), 3).unwrap();
    assert_eq!(poll(&mut consumer).unwrap(), ["c"]);
    for _ in 0..4 {
        assert_eq!(failed_record(&mut consumer), (RecordPart::Value, 4, b"panic".to_vec()));
    }
    let panicked = poll(&mut consumer).unwrap_err();
    let expected = "the value of the record at offset 4 cannot be deserialized (to skip it, seek to 5), partition t-0: \
                    the deserializer panicked: on purpose, at byte 0";
    assert_eq!(panicked.to_string(), expected);
    assert!(!panicked.is_retriable() && !format!("{panicked:?}").contains("[112, "), "{panicked:?}");
    consumer.seek(&tp(0), 5).unwrap();
    assert_eq!(poll(&mut consumer).unwrap(), ["d"]);
    assert_eq!(poll(&mut consumer).unwrap(), [""; 0]);
}

#[test]
fn seek_clears_deferred_deserialization_error() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "bad", "c"]);
    let mut consumer = typed_consumer(&broker);
    assert_eq!(poll(&mut consumer).unwrap(), ["a"]);
    consumer.seek(&tp(0), 2).unwrap();
    assert_eq!(poll(&mut consumer).unwrap(), ["c"]);
}

#[test]
fn undeserializable_record_is_not_auto_committed() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "bad", "c"]);
    let mut consumer = typed_consumer(&broker);
    assert_eq!(poll(&mut consumer).unwrap(), ["a"]);
    consumer.close().unwrap();
    let mut consumer = typed_consumer(&broker);
    assert_eq!(failed_record(&mut consumer).1, 1);
    consumer.commit_sync().unwrap();
    assert_eq!(consumer.committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset(), 1);
}

#[test]
fn deserialization_error_carries_record_for_dead_lettering() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    broker.create_topic("dead", 1, no_fsync()).unwrap();
    let producer = producer(&broker);
    let record = ProducerRecord::new("t", "v").key("bad").timestamp(7).header("h", Some("1")).header("h", None::<&str>);
    producer.send(record).unwrap().wait().unwrap();
    producer.send(ProducerRecord::new("t", "next").key("k")).unwrap().wait().unwrap();
    let mut typed: typed::Consumer<str, str> =
        typed::Consumer::new(consumer(&broker, "g"), FailingDeserializer::default(), StringDeserializer);
    typed.subscribe(&["t"]).unwrap();

    let error = typed.poll(Duration::ZERO).unwrap_err();
    let ErrorKind::RecordDeserialization { origin: RecordPart::Key, record } = error.kind() else { panic!("{error}") };
    assert_eq!((&record.partition, record.offset, record.timestamp), (&tp(0), 0, 7));
    producer.send(ProducerRecord::forward("dead", record)).unwrap().wait().unwrap();
    typed.seek(&record.partition, record.offset + 1).unwrap();
    assert_eq!(typed.poll(Duration::ZERO).unwrap().iter().next().unwrap().value(), Some("next"));

    let mut dead = consumer(&broker, "d");
    dead.subscribe(&["dead"]).unwrap();
    let records = dead.poll(Duration::ZERO).unwrap();
    let letter = records.iter().next().unwrap();
    assert_eq!((letter.key(), letter.value(), letter.timestamp()), (Some(&b"bad"[..]), Some(&b"v"[..]), 7));
    assert_eq!(letter.headers().map(|header| header.value()).collect::<Vec<_>>(), [Some(&b"1"[..]), None]);
}

#[test]
fn undeserializable_record_blocks_only_its_partition() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let producer = producer(&broker);
    for (partition, value) in [(0, "a"), (0, "bad"), (0, "z"), (1, "b"), (2, "panic"), (1, "c"), (2, "z")] {
        producer.send(ProducerRecord::new("t", value).partition(partition)).unwrap().wait().unwrap();
    }
    let mut consumer = typed_consumer(&broker);
    let mut values = poll(&mut consumer).unwrap();
    values.sort();
    assert_eq!(values, ["a", "b", "c"]);
    assert_eq!([0, 1, 2].map(|partition| consumer.position(&tp(partition)).unwrap()), [1, 2, 0]);
    failed_record(&mut consumer);
    producer.send(ProducerRecord::new("t", "d").partition(1)).unwrap().wait().unwrap();
    assert_eq!(poll(&mut consumer).unwrap(), ["d"]);
    failed_record(&mut consumer);
    consumer.seek(&tp(0), 2).unwrap();
    consumer.seek(&tp(2), 1).unwrap();
    assert_eq!(poll(&mut consumer).unwrap(), ["z", "z"]);
}

#[test]
fn record_that_failed_to_deserialize_is_retried_on_next_poll() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["1", "2"]);
    let is_up = Arc::new(AtomicUsize::new(0));
    let schema = Arc::clone(&is_up);
    let read = move |_: &str, _: Headers<'_>, bytes: &[u8]| match schema.load(Ordering::SeqCst) {
        0 => Err("nobody knows the schema".into()),
        _ => Ok(str::from_utf8(bytes)?.parse::<i32>()?),
    };
    let mut typed: typed::Consumer<[u8], i32> = typed::Consumer::new(consumer(&broker, "g"), BytesDeserializer, read);
    typed.subscribe(&["t"]).unwrap();
    typed.poll(Duration::ZERO).unwrap_err();
    is_up.store(1, Ordering::SeqCst);
    let records = typed.poll(Duration::ZERO).unwrap();
    assert_eq!(records.iter().filter_map(|record| record.value().copied()).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn into_raw_loses_no_records_after_deserialization_error() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "bad", "c"]);
    let mut consumer = typed_consumer(&broker);
    assert_eq!(poll(&mut consumer).unwrap(), ["a"]);
    let mut raw = consumer.into_raw();
    raw.poll(Duration::ZERO).unwrap_err();
    let values: Vec<_> =
        raw.poll(Duration::ZERO).unwrap().iter().map(|record| record.value().unwrap().to_vec()).collect();
    assert_eq!(values, all_values(&broker)[1..]);
}
