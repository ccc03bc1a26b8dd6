//! `PartitionWriter::append_batch`.

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Compression, Durability, ErrorKind, Offset, ProducerRecord, TimestampType,
    TopicCompression, TopicConfig, TopicPartition,
};

use crate::support::{TestDir, no_fsync, tp};

fn log_end(broker: &Broker) -> Offset {
    broker.partition(&tp(0)).unwrap().log_end().unwrap()
}

fn record() -> ProducerRecord<'static> {
    ProducerRecord::new("t", &[7; 100]).key("k")
}

#[test]
fn batches_are_appended_to_every_kind_of_topic() {
    let store = TestDir::new();
    let broker = store.open();
    let os = || TopicConfig::new().durability(Durability::Os);
    let topics = [
        ("os", os()),
        ("interval", TopicConfig::new().durability(Durability::Interval)),
        ("fsync", TopicConfig::new()),
        ("stamped", os().message_timestamp_type(TimestampType::LogAppendTime)),
        ("packed", os().compression_type(TopicCompression::Codec(Compression::Gzip))),
    ];
    let values: Vec<_> = (0..600).map(|number| number.to_string()).collect();
    for (name, config) in topics {
        broker.create_topic(name, 2, config).unwrap();
        let mut writer = broker.partition_writer(&TopicPartition::new(name, 1)).unwrap();
        for (first, values) in (0..).step_by(30).zip(values.chunks(30)) {
            let records = values.iter().map(|value| ProducerRecord::new(name, value).header("h", Some("v")));
            assert_eq!(writer.append_batch(records).unwrap(), first..first + 30);
        }
        assert_eq!(writer.append_batch([]).unwrap(), 600..600);
        let partition = broker.partition(writer.partition()).unwrap();
        let records = partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap();
        assert!(records.iter().map(|record| record.value().unwrap()).eq(values.iter().map(String::as_bytes)), "{name}");
        assert_eq!(writer.append(ProducerRecord::new(name, "single")).unwrap(), 600);
    }
}

#[test]
fn one_invalid_record_rejects_the_whole_batch() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync().max_message_bytes(1000).cleanup_policy(CleanupPolicy::Compact));
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    let mut reject = |last| writer.append_batch([record(), last]).unwrap_err();
    for wrong in [ProducerRecord::new("other", "v"), record().partition(1), record().timestamp(-5)] {
        assert!(matches!(reject(wrong).kind(), ErrorKind::IllegalArgument { .. }));
    }
    assert!(matches!(reject(ProducerRecord::new("t", "no key")).kind(), ErrorKind::InvalidRecord { .. }));
    assert!(matches!(reject(record().timestamp(i64::MAX)).kind(), ErrorKind::InvalidTimestamp { .. }));
    let endless = writer.append_batch(std::iter::repeat_with(record)).unwrap_err();
    assert!(matches!(endless.kind(), ErrorKind::RecordTooLarge { limit: 1000, size: 1001.. }), "{endless}");
    let cause = std::error::Error::source(&endless).unwrap().to_string();
    let fitting: i64 = cause.split_once("only ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(writer.append_batch([record(), record()]).unwrap(), 0..2);
    assert_eq!(writer.append_batch((0..fitting).map(|_| record())).unwrap(), 2..2 + fitting);
    assert!(writer.append_batch((0..=fitting).map(|_| record())).is_err());
}

#[test]
fn batch_survives_a_power_cut_if_its_topic_or_one_record_requires_fsync() {
    for topic in [Durability::Os, Durability::Interval, Durability::Fsync] {
        for requested in [Durability::Os, Durability::Fsync] {
            let dir = tempfile::tempdir().unwrap();
            let (disk, data, after) = (SimulatedDisk::new(), dir.path().join("data"), dir.path().join("after"));
            let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
            broker.create_topic("t", 1, TopicConfig::new().durability(topic)).unwrap();
            let mut writer = broker.partition_writer(&tp(0)).unwrap();
            writer.append_batch([record(), record().durability(requested), record()]).unwrap();
            let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
            assert!(disk.cut(&cut).write(&data, &after).unwrap());
            let survivors = if topic.max(requested) == Durability::Fsync { 3 } else { 0 };
            assert_eq!(log_end(&Broker::open(after).unwrap()), survivors, "{topic}, {requested}");
        }
    }
}

#[test]
fn batch_fails_on_a_full_disk_and_succeeds_once_there_is_space() {
    const ENOSPC: i32 = 28;
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    writer.append_batch([record()]).unwrap();
    disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).for_ever());
    assert_eq!(*writer.append_batch([record(), record()]).unwrap_err().kind(), ErrorKind::StorageFull);
    disk.heal();
    assert_eq!(writer.append_batch([record(), record()]).unwrap(), 1..3);
}

#[test]
fn batches_respect_the_store_limit() {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().store_max_bytes(Some(60_000)));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    let error = (0..100).find_map(|_| writer.append_batch((0..50).map(|_| record())).err()).unwrap();
    assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
    assert!(broker.partition(&tp(0)).unwrap().size().unwrap() <= 60_000);
}

#[test]
fn writer_follows_a_recreated_topic_and_fails_after_shutdown() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut writer = broker.partition_writer(&tp(0)).unwrap();
    writer.append_batch([record()]).unwrap();
    broker.delete_topic("t").unwrap();
    assert!(matches!(writer.append_batch([record()]).unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    assert_eq!(writer.append_batch([record()]).unwrap(), 0..1);
    broker.shutdown().unwrap();
    assert_eq!(*writer.append_batch([record()]).unwrap_err().kind(), ErrorKind::Closed);
}
