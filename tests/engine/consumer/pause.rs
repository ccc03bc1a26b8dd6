//! Pausing and resuming partitions.

use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset};

use crate::support::{TestDir, consumer, no_fsync, send_batch, send_each, tp};

fn assigned(broker: &Broker, config: ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    consumer
}

fn poll(consumer: &mut Consumer) -> Vec<(i32, Offset)> {
    let records = consumer.poll(Duration::ZERO).unwrap();
    records.iter().map(|record| (record.partition(), record.offset())).collect()
}

#[test]
fn paused_partition_keeps_buffered_records_until_resumed() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let mut consumer = assigned(&broker, ConsumerConfig::new().max_poll_records(1));
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    consumer.pause(&[tp(0)]).unwrap();
    assert_eq!(consumer.paused(), [tp(0)]);
    assert!(poll(&mut consumer).is_empty());
    // Delete the records, so that they can only come from the buffer.
    broker.partition(&tp(0)).unwrap().delete_records(3).unwrap();
    consumer.resume(&[tp(0)]).unwrap();
    assert!(consumer.paused().is_empty());
    assert_eq!([(); 2].map(|()| poll(&mut consumer)).concat(), [(0, 1), (0, 2)]);
}

#[test]
fn pause_does_not_affect_other_partitions() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    for partition in 0..2 {
        send_batch(&broker, partition, 1000);
    }
    let mut consumer = assigned(&broker, ConsumerConfig::new().max_poll_records(4));
    consumer.pause(&[tp(1)]).unwrap();
    let seen: Vec<_> = (0..5).flat_map(|_| poll(&mut consumer)).collect();
    assert!(seen.into_iter().eq((0..10).map(|offset| (0, offset))));
    assert_eq!(consumer.position(&tp(1)).unwrap(), 0);
    consumer.resume(&[tp(1)]).unwrap();
    assert_eq!(poll(&mut consumer)[0], (1, 0));
}

#[test]
fn seek_on_paused_partition_drops_buffer_and_stays_paused() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let mut consumer = assigned(&broker, ConsumerConfig::new().max_poll_records(1));
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    consumer.pause(&[tp(0)]).unwrap();
    consumer.seek(&tp(0), 2).unwrap();
    assert!(poll(&mut consumer).is_empty());
    consumer.resume(&[tp(0)]).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 2)]);
}

/// This keeps the consumer's memory bounded by one fetch.
#[test]
fn buffered_records_of_paused_partition_count_against_fetch_max_bytes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    for _ in 0..5 {
        for partition in 0..2 {
            send_batch(&broker, partition, 1000);
        }
    }
    let mut consumer = assigned(&broker, ConsumerConfig::new().fetch_max_bytes(5000).max_poll_records(1));
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    consumer.pause(&[tp(0)]).unwrap();
    assert_eq!(poll(&mut consumer), [(1, 0)]);
    let before = consumer.metrics();
    assert_eq!((before.fetch_total, before.bytes_consumed_total), (2, 6000), "a fetch returns at least one batch");
    consumer.seek(&tp(0), 1).unwrap();
    for offset in 1..10 {
        assert_eq!(poll(&mut consumer), [(1, offset)]);
    }
    assert_eq!(poll(&mut consumer), [(1, 10)]);
    assert_eq!(consumer.metrics().bytes_consumed_total, 10_000, "the seek should have freed the paused buffer");
}

#[test]
fn pause_and_resume_change_nothing_if_any_partition_is_unassigned() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let mut consumer = assigned(&broker, ConsumerConfig::new());
    let error = consumer.pause(&[tp(0), tp(2)]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }));
    assert!(consumer.paused().is_empty());
    consumer.pause(&[tp(1), tp(0)]).unwrap();
    consumer.resume(&[tp(0), tp(2)]).unwrap_err();
    assert_eq!(consumer.paused(), [tp(0), tp(1)]);
}

#[test]
fn reassigned_partition_is_no_longer_paused() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let mut consumer = assigned(&broker, ConsumerConfig::new());
    consumer.pause(&[tp(0), tp(1)]).unwrap();
    consumer.assign(&[tp(1)]).unwrap();
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    assert_eq!(consumer.paused(), [tp(1)]);
}

#[test]
fn fully_paused_member_stays_in_group() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a"]);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    consumer.pause(&consumer.assignment()).unwrap();
    assert!(consumer.poll(Duration::from_millis(1)).unwrap().is_empty());
    consumer.commit_sync().unwrap();
    assert_eq!(consumer.assignment(), [tp(0)]);
}
