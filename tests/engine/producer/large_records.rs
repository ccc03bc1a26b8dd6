//! Acknowledged records stay readable, however large they are when decompressed and however the topic's limits change.

use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Compression, ConsumerConfig, DumpOptions, OffsetSpec, ProducerConfig, ProducerRecord, TopicConfig,
    dump, verify,
};

use crate::support::*;

/// Writes two batches, one with a single record, that each decompress to more than 64 MiB. Returns the directory and
/// the lengths of the values.
fn write_large_batches(codec: Compression) -> (TestDir, Vec<usize>) {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let config = ProducerConfig::new().compression_type(codec).max_request_size(200 << 20).buffer_memory(400 << 20);
    let producer = broker.producer(config.batch_size(80 << 20).linger(Duration::from_secs(3600))).unwrap();
    let lens: Vec<_> = std::iter::once(66 << 20).chain((0..9).map(|number| (8 << 20) + number)).collect();
    for (number, len) in lens.iter().enumerate() {
        let value = vec![b'a'; *len];
        let ack = producer.send(ProducerRecord::new("t", &value).partition(0).timestamp(number as i64)).unwrap();
        if number == 0 || number + 1 == lens.len() {
            producer.flush().unwrap();
            ack.wait().unwrap();
        }
    }
    producer.close().unwrap();
    broker.alter_topic("t", no_fsync().max_message_bytes(1000)).unwrap();
    broker.close().unwrap();
    (store, lens)
}

#[test]
fn batches_over_64_mib_decompressed_are_readable_by_every_api() {
    let codec = Compression::Lz4;
    if !codec.is_supported() {
        return crate::search_size::skip("this build lacks lz4");
    }
    let (store, lens) = write_large_batches(codec);
    assert!(verify(store.dir.path()).unwrap().findings.is_empty(), "{}", verify(store.dir.path()).unwrap());
    let broker = store.open_after_kill();
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    let mut seen = Vec::new();
    while seen.len() < lens.len() {
        let records = consumer.poll(Duration::from_secs(10)).unwrap();
        assert!(records.iter().next().is_some());
        for record in records.iter() {
            assert_eq!(record.offset(), seen.len() as i64);
            seen.push(record.value().unwrap().len());
        }
    }
    assert_eq!(seen, lens);

    let partition = broker.partition(&tp(0)).unwrap();
    let fetched = partition.fetch(0, &Default::default()).unwrap();
    let (mut batches, mut seen) = (fetched.batches(true), Vec::new());
    while let Some(records) = batches.next_batch().unwrap() {
        seen.extend(records.map(|record| (record.offset(), record.value().unwrap().len())));
    }
    assert!(seen.into_iter().eq((0..).zip(lens.iter().copied())));
    assert_eq!(batches.next_offset(), lens.len() as i64);
    let last = lens.len() as i64 - 1;
    // The last record lies inside a batch, past the part that one step decompresses.
    let records = partition.fetch(last, &Default::default()).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().map(|record| record.offset()).collect::<Vec<_>>(), [last]);
    let found = partition.list_offset(OffsetSpec::Timestamp(last)).unwrap().unwrap();
    assert_eq!((found.offset, found.timestamp), (last, last));

    let reader = open_read_only(store.dir.path()).unwrap();
    let reader = reader.partition(&tp(0)).unwrap();
    let records = reader.fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().next().unwrap().value().unwrap().len(), lens[0]);
    broker.close().unwrap();
    let mut text = Vec::new();
    let segment = store.file("00000000000000000000.log");
    dump(&segment, &DumpOptions::new().records(true), &mut text).unwrap();
    assert_eq!(String::from_utf8_lossy(&text).matches("| offset: ").count(), lens.len());
}

#[test]
fn lowered_topic_limits_keep_existing_records_readable() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..20_u8).map(|value| vec![value; 3000]));
    let lower = TopicConfig::new().internal_segment_bytes(500).max_message_bytes(100);
    let lower = lower.message_timestamp_before_max(Duration::ZERO).message_timestamp_after_max(Duration::ZERO);
    broker.alter_topic("t", lower).unwrap();
    let expected: Vec<_> = (0..20_u8).map(|value| vec![value; 3000]).collect();
    assert_eq!(all_values(&broker), expected);
    broker.close().unwrap();
    assert!(verify(store.dir.path()).unwrap().findings.is_empty());
    let broker = store.open_after_kill();
    assert_eq!(all_values(&broker), expected);
    broker.checkpoint(store.dir.path().with_extension("backup")).unwrap();
    let copy = open(store.dir.path().with_extension("backup")).unwrap();
    assert_eq!(all_values(&copy), expected);
    copy.close().unwrap();
    std::fs::remove_dir_all(store.dir.path().with_extension("backup")).unwrap();
}
