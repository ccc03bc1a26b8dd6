//! Offset and metadata lookups through a consumer, for assigned and unassigned partitions.

use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, ProducerRecord, TopicConfig};

use crate::support::{SimulatedBroker, TestDir, consumer, is_unknown_topic, no_fsync, producer, send_batch, tp};

/// Creates topic `t` with timestamps 1000, 3000 and 2000 in partition 0, and 1000 in partition 1.
fn with_times(store: &TestDir) -> Broker {
    let broker = store.open_with_topic(3, no_fsync());
    let producer = producer(&broker);
    for (partition, timestamp) in [(0, 1000), (0, 3000), (0, 2000), (1, 1000)] {
        producer.send(ProducerRecord::new("t", "v").partition(partition).timestamp(timestamp)).unwrap().wait().unwrap();
    }
    broker
}

fn unassigned(broker: &Broker) -> Consumer {
    broker.consumer(ConsumerConfig::new()).unwrap()
}

#[test]
fn offsets_for_times_returns_first_record_at_or_after_timestamp() {
    let store = TestDir::new();
    let broker = with_times(&store);
    let times = [(tp(1), 1001), (tp(0), 1001), (tp(0), 0), (tp(2), 0), (tp(0), 3001)];
    let found = unassigned(&broker).offsets_for_times(&times).unwrap();
    assert!(found.iter().map(|(partition, _)| partition).eq(times.iter().map(|(partition, _)| partition)));
    let found = found.into_iter().map(|(_, found)| found.map(|found| (found.offset(), found.timestamp())));
    assert_eq!(found.collect::<Vec<_>>(), [None, Some((1, 3000)), Some((0, 1000)), None, None]);
    let found = unassigned(&broker).offsets_for_times(&[(tp(0), 0)]).unwrap().remove(0).1.unwrap();
    assert_eq!(found.leader_epoch(), Some(0));
}

#[test]
fn offset_lookups_reject_invalid_arguments() {
    let store = TestDir::new();
    let broker = with_times(&store);
    let consumer = unassigned(&broker);
    let error = consumer.offsets_for_times(&[(tp(0), 0), (tp(1), -1)]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }));
    assert_eq!(error.partition(), Some(&tp(1)));
    assert!(is_unknown_topic(&consumer.offsets_for_times(&[(tp(3), 0)]).unwrap_err()));
    assert!(is_unknown_topic(&consumer.beginning_offsets(&[tp(0), tp(3)]).unwrap_err()));
    assert!(is_unknown_topic(&consumer.end_offsets(&[tp(3)]).unwrap_err()));
}

#[test]
fn beginning_and_end_offsets_report_the_readable_range() {
    let simulated = SimulatedBroker::with_topic(2, TopicConfig::new());
    send_batch(&simulated.broker, 0, 1000);
    simulated.sync_all();
    send_batch(&simulated.broker, 0, 1000);
    simulated.broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
    let mut consumer = simulated.broker.consumer(ConsumerConfig::new()).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer.seek(&tp(0), 2).unwrap();
    assert_eq!(consumer.beginning_offsets(&[tp(1), tp(0)]).unwrap(), [(tp(1), 0), (tp(0), 1)]);
    assert_eq!(consumer.end_offsets(&[tp(1), tp(0)]).unwrap(), [(tp(1), 0), (tp(0), 10)]);
    assert_eq!(consumer.position(&tp(0)).unwrap(), 2);
    assert_eq!(consumer.assignment(), [tp(0)]);
}

#[test]
fn current_lag_is_none_until_position_is_known() {
    let store = TestDir::new();
    let broker = with_times(&store);
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(1);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(consumer.current_lag(&tp(0)).unwrap(), None);
    consumer.poll(Duration::ZERO).unwrap();
    assert_eq!(consumer.current_lag(&tp(0)).unwrap(), Some(2));
    consumer.seek_to_end(&[]).unwrap();
    assert_eq!(consumer.current_lag(&tp(0)).unwrap(), None);
    assert_eq!((consumer.position(&tp(0)).unwrap(), consumer.current_lag(&tp(0)).unwrap()), (3, Some(0)));
    assert!(matches!(consumer.current_lag(&tp(1)).unwrap_err().kind(), ErrorKind::IllegalState { .. }));
}

#[test]
fn list_topics_includes_internal_topics() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    let topics = consumer.list_topics().unwrap();
    let topics: Vec<_> = topics.iter().map(|topic| (topic.name(), topic.partitions())).collect();
    assert_eq!(topics, [("__consumer_offsets", 50), ("t", 2)]);
    assert_eq!(consumer.partitions_for("t").unwrap(), [tp(0), tp(1)]);
    assert!(consumer.partitions_for("other").unwrap().is_empty());
}

#[test]
fn offset_lookups_fail_after_broker_close() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let consumer = unassigned(&broker);
    broker.close().unwrap();
    let errors = [
        consumer.offsets_for_times(&[]).unwrap_err(),
        consumer.beginning_offsets(&[tp(0)]).unwrap_err(),
        consumer.partitions_for("t").unwrap_err(),
        consumer.list_topics().unwrap_err(),
    ];
    for error in errors.iter() {
        assert_eq!(error.kind(), &ErrorKind::Closed);
    }
}
