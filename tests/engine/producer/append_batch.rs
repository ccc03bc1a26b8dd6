//! `Partition::append_batch`: appending batches that are already encoded.

use std::collections::BTreeSet;
use std::fs;
use std::thread;
use std::time::Duration;

use thalweg::{
    Acks, BrokerConfig, CleanupPolicy, Compression, Error, ErrorKind, ProducerConfig, ProducerRecord, TimestampType,
    TopicConfig, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{
    SimulatedBroker, TestDir, all_values, no_fsync, open_read_only, pending_fetch, producer, ready, send_each, tp,
};

const SEGMENT: &str = "00000000000000000000.log";
const TIME: i64 = 1_700_000_000_000;

/// Returns an encoded batch with one 50-byte record per key, as a producer would send it.
fn encoded_batch(codec: Compression, keys: &[Option<&str>]) -> Vec<u8> {
    encoded_batch_at(codec, keys, TIME)
}

fn encoded_batch_at(codec: Compression, keys: &[Option<&str>], time: i64) -> Vec<u8> {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().message_timestamp_after_max(Duration::MAX));
    let config = ProducerConfig::new().compression_type(codec).linger(Duration::from_secs(3600)).batch_size(1 << 20);
    let config = config.enable_idempotence(false); // the same batch is appended repeatedly
    let producer = broker.producer(config).unwrap();
    for key in keys {
        let mut record = ProducerRecord::new("t", &[b'v'; 50]).partition(0).timestamp(time);
        if let Some(key) = key {
            record = record.key(key);
        }
        producer.send(record).unwrap().detach();
    }
    producer.close().unwrap();
    broker.close().unwrap();
    fs::read(store.file(SEGMENT)).unwrap() // its base offset is 0
}

fn codecs() -> impl Iterator<Item = Compression> {
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    codecs.into_iter().filter(|codec| codec.is_supported())
}

/// Appends `batch` to a topic with `config` and returns the error.
fn append_error(config: TopicConfig, batch: &[u8]) -> Error {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, config);
    let partition = broker.partition(&tp(0)).unwrap();
    let error = partition.append_batch(batch, Acks::All).unwrap_err();
    assert_eq!(
        (partition.log_end().unwrap(), partition.size().unwrap()),
        (0, 0),
        "a rejected batch must leave the log empty"
    );
    assert_eq!(error.partition(), Some(&tp(0)));
    partition.append_batch(&encoded_batch(Compression::None, &[Some("k")]), Acks::All).unwrap();
    error
}

#[test]
fn append_batch_assigns_offsets_between_producer_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let partition = broker.partition(&tp(0)).unwrap();
    send_each(&broker, ["first"]);
    let mut end = 1;
    for codec in codecs() {
        let appended = partition.append_batch(&encoded_batch(codec, &[None, Some("k"), None]), Acks::All).unwrap();
        assert_eq!((appended.base_offset, appended.last_offset), (end, end + 2), "{codec}");
        assert_eq!((appended.log_append_time, appended.is_duplicate), (None, false));
        end += 3;
        assert_eq!(partition.high_watermark().unwrap(), end);
    }
    assert_eq!(send_each(&broker, ["last"]), [end]);
    broker.close().unwrap();
    let values = all_values(&store.open());
    assert_eq!(values.len(), end as usize + 1);
    assert!(values[1..values.len() - 1].iter().all(|value| *value == [b'v'; 50]));
}

#[test]
fn append_batch_recompresses_only_if_topic_sets_a_different_codec() {
    let codec_of_log = |source: Compression, config: TopicConfig| {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, config);
        let batch = encoded_batch(source, &[None; 20]);
        broker.partition(&tp(0)).unwrap().append_batch(&batch, Acks::Leader).unwrap();
        assert_eq!(all_values(&broker), [[b'v'; 50]; 20]);
        broker.close().unwrap();
        let stored = fs::read(store.file(SEGMENT)).unwrap();
        (stored[22] & 7, stored[16..] == batch[16..])
    };
    for (id, source) in codecs().map(|codec| (codec_id(codec), codec)) {
        assert_eq!(codec_of_log(source, no_fsync()), (id, true), "{source}");
        for target in codecs().step_by(search_size(2, 1)) {
            let expected = (codec_id(target), target == source);
            assert_eq!(codec_of_log(source, no_fsync().compression_type(target)), expected, "{source} to {target}");
        }
    }
}

fn codec_id(codec: Compression) -> u8 {
    match codec {
        Compression::Gzip => 1,
        Compression::Snappy => 2,
        Compression::Lz4 => 3,
        Compression::Zstd => 4,
        _ => 0,
    }
}

#[test]
fn invalid_batch_fails_with_kafka_error_code() {
    let one = encoded_batch(Compression::None, &[Some("k")]);
    let mut damaged = one.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let error = append_error(no_fsync(), &damaged);
    assert!(matches!(error.kind(), ErrorKind::CorruptMessage { .. }) && !error.is_storage(), "{error}");
    assert_eq!(error.kafka_code(), 2);

    let error = append_error(no_fsync(), &[&one[..], &one].concat());
    assert!(matches!(error.kind(), ErrorKind::InvalidRecord { .. }), "{error}");
    assert_eq!((error.kafka_code(), error.record_errors()), (87, &[][..]));

    let compacted = no_fsync().cleanup_policy(CleanupPolicy::Compact);
    let error = append_error(compacted, &encoded_batch(Compression::None, &[None, Some("k"), None]));
    assert!(matches!(error.kind(), ErrorKind::InvalidRecord { .. }), "{error}");
    assert_eq!(error.record_errors().iter().map(|error| error.index).collect::<Vec<_>>(), [0, 2]);

    let late = encoded_batch_at(Compression::None, &[Some("k"); 2], i64::MAX / 2);
    let error = append_error(no_fsync(), &late);
    assert!(matches!(error.kind(), ErrorKind::InvalidTimestamp { timestamp, .. } if *timestamp == i64::MAX / 2));
    assert_eq!((error.kafka_code(), error.record_errors().len()), (32, 2));

    let error = append_error(no_fsync().max_message_bytes(200), &encoded_batch(Compression::None, &[None; 9]));
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { limit: 200, .. }), "{error}");
    let error = append_error(no_fsync().internal_segment_bytes(300), &encoded_batch(Compression::None, &[None; 9]));
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { limit: 300, .. }), "{error}");

    let mut old = one;
    old[16] = 1;
    assert!(matches!(append_error(no_fsync(), &old).kind(), ErrorKind::UnsupportedVersion { .. }));
}

#[test]
fn append_batch_rejects_internal_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = crate::support::consumer(&broker, "group");
    consumer.commit_sync_offsets(&[(tp(0), thalweg::OffsetAndMetadata::new(0))]).unwrap();
    let partition = broker.partition(&TopicPartition::new("__consumer_offsets", 0)).unwrap();
    let error = partition.append_batch(&encoded_batch(Compression::None, &[Some("k")]), Acks::All).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
}

#[test]
fn append_batch_fails_at_store_limit() {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().store_max_bytes(Some(1000)));
    broker.create_topic("t", 1, no_fsync().compression_type(Compression::None).retention(None)).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let batch = encoded_batch(Compression::None, &[None; 10]);
    partition.append_batch(&batch, Acks::All).unwrap();
    let error = partition.append_batch(&batch, Acks::All).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::StoreFull { limit: 1000, .. }) && error.is_retriable(), "{error}");
    for codec in codecs().filter(|codec| *codec != Compression::None) {
        // The limit applies to the stored size, and this topic stores batches uncompressed.
        let small = encoded_batch(codec, &[None; 6]);
        assert!(small.len() < 300);
        let error = partition.append_batch(&small, Acks::All).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{codec}: {error}");
    }
}

#[test]
fn append_batch_fails_when_partition_is_not_writable() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let batch = encoded_batch(Compression::None, &[None]);
    broker.create_topic("gone", 1, no_fsync()).unwrap();
    let gone = broker.partition(&TopicPartition::new("gone", 0)).unwrap();
    broker.delete_topic("gone").unwrap();
    let error = gone.append_batch(&batch, Acks::All).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");

    let partition = broker.partition(&tp(0)).unwrap();
    let reader = open_read_only(store.dir.path()).unwrap();
    let error = reader.partition(&tp(0)).unwrap().append_batch(&batch, Acks::All).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");

    broker.close().unwrap();
    let error = partition.append_batch(&batch, Acks::All).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Closed), "{error}");
}

/// Defends D5.
#[test]
fn append_batch_waits_for_sync_only_with_acks_all() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    let batch = encoded_batch(Compression::None, &[None; 2]);
    for (acks, ends) in [(Acks::Leader, (2, 0)), (Acks::All, (4, 4)), (Acks::None, (6, 4))] {
        partition.append_batch(&batch, acks).unwrap();
        assert_eq!((partition.log_end().unwrap(), partition.high_watermark().unwrap()), ends, "{acks:?}");
    }
    simulated.sync_all();
    assert_eq!(partition.high_watermark().unwrap(), 6, "the append should have scheduled a sync");
}

#[test]
fn append_batch_wakes_waiting_fetches() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    let (mut future, wakes) = pending_fetch(&partition, 0, Default::default());
    partition.append_batch(&encoded_batch(Compression::None, &[None; 3]), Acks::Leader).unwrap();
    assert_eq!(wakes.count(), 1);
    let fetched = ready(wakes.poll(&mut future)).unwrap();
    assert_eq!(fetched.decode(true).unwrap().iter().count(), 3);
}

#[test]
fn append_batch_returns_log_append_time() {
    let store = TestDir::new();
    let config = TopicConfig::new().message_timestamp_type(TimestampType::LogAppendTime);
    let broker = store.open_with_topic(1, config);
    let partition = broker.partition(&tp(0)).unwrap();
    let appended = partition.append_batch(&encoded_batch(Compression::None, &[None; 2]), Acks::All).unwrap();
    let time = appended.log_append_time.unwrap();
    assert!(TIME < time);
    let records = partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    assert!(records.iter().all(|record| record.timestamp() == time));
}

#[test]
fn concurrent_append_batch_calls_get_disjoint_offsets() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let partition = broker.partition(&tp(0)).unwrap();
    let batch = encoded_batch(Compression::None, &[None; 3]);
    let append = || {
        let appends = (0..20).map(|_| partition.append_batch(&batch, Acks::All).unwrap());
        appends.map(|appended| (appended.base_offset, appended.last_offset)).collect::<Vec<_>>()
    };
    let offset_ranges: BTreeSet<_> = thread::scope(|scope| {
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(append)).collect();
        producer(&broker).close().unwrap();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(offset_ranges.iter().copied().eq((0..80).map(|number| (3 * number, 3 * number + 2))));
    assert_eq!(partition.high_watermark().unwrap(), 240);
}
