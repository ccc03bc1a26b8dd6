//! The initial position of a consumer, seeking, and log truncation.

use std::fs;
use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset, OffsetAndMetadata, OnCorruption,
    ProducerRecord, TopicPartition,
};

use crate::support::{SimulatedBroker, TestDir, consumer, no_fsync, poll_values, producer, send_each, tp};

const POLICIES: [AutoOffsetReset; 2] = [AutoOffsetReset::Earliest, AutoOffsetReset::None];

fn assigned(broker: &Broker, policy: AutoOffsetReset) -> Consumer {
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(policy)).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer
}

fn offsets(consumer: &mut Consumer) -> Vec<Offset> {
    consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect()
}

#[test]
fn seek_to_beginning_rereads_records_and_keeps_committed_offset() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let producer = producer(&broker);
    for number in 0..10 {
        producer.send(ProducerRecord::new("t", "v").partition(number % 2)).unwrap().wait().unwrap();
    }
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    let mut first = poll_values(&mut consumer, 10);
    consumer.commit_sync().unwrap();
    consumer.seek_to_beginning(&[]).unwrap();
    let mut again = poll_values(&mut consumer, 10);
    first.sort();
    again.sort();
    assert_eq!(first, again);
    let committed = |consumer: &Consumer| consumer.committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset();
    consumer.seek_to_beginning(&[tp(0)]).unwrap();
    assert_eq!(consumer.position(&tp(0)).unwrap(), 0);
    assert_eq!(committed(&consumer), 5, "a seek must not change the committed offset");
    consumer.commit_sync().unwrap();
    assert_eq!(committed(&consumer), 0);
}

#[test]
fn seek_to_end_is_evaluated_lazily() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a"]);
    let mut consumer = assigned(&broker, AutoOffsetReset::Earliest);
    consumer.seek_to_end(&[tp(0)]).unwrap();
    send_each(&broker, ["b"]);
    assert_eq!(consumer.position(&tp(0)).unwrap(), 2);
    send_each(&broker, ["c"]);
    assert_eq!(offsets(&mut consumer), [2]);

    consumer.seek_to_end(&[]).unwrap();
    send_each(&broker, ["d"]);
    assert!(offsets(&mut consumer).is_empty());
    assert_eq!(consumer.position(&tp(0)).unwrap(), 4);
}

#[test]
fn seek_changes_no_position_if_any_given_partition_is_unassigned() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["a", "b"]);
    let mut consumer = assigned(&broker, AutoOffsetReset::Earliest);
    consumer.seek(&tp(0), 1).unwrap();
    for moved in [consumer.seek_to_beginning(&[tp(0), tp(1)]), consumer.seek_to_end(&[tp(0), tp(1)])] {
        assert!(matches!(moved.unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    }
    assert_eq!(offsets(&mut consumer), [1]);
}

#[test]
fn seek_takes_precedence_over_committed_offset() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let producer = producer(&broker);
    for partition in [0, 1, 2, 0, 1, 2, 0, 1, 2] {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }
    let mut consumer = consumer(&broker, "g");
    consumer.assign(&[tp(0), tp(1), tp(2)]).unwrap();
    consumer.commit_sync_offsets(&[(tp(0), 1.into()), (tp(1), 1.into())]).unwrap();
    consumer.seek(&tp(0), 2).unwrap();
    let mut seen: Vec<_> =
        poll_values(&mut consumer, 6).into_iter().map(|(number, offset, _)| (number, offset)).collect();
    seen.sort_unstable();
    assert_eq!(seen, [(0, 2), (1, 1), (1, 2), (2, 0), (2, 1), (2, 2)]);
}

#[test]
fn seek_clears_pending_no_offset_for_partition_error() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let producer = producer(&broker);
    for partition in 0..2 {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::None)).unwrap();
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(offsets(&mut consumer), [0], "records are returned before the error");
    consumer.seek(&tp(1), 0).unwrap();
    assert_eq!(offsets(&mut consumer), [0]);
}

#[test]
fn by_duration_reset_is_relative_to_time_of_lookup() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let send = || send_each(&simulated.broker, ["v"])[0];
    let position = |seconds| {
        let policy = AutoOffsetReset::ByDuration(Duration::from_secs(seconds));
        assigned(&simulated.broker, policy).position(&tp(0)).unwrap()
    };
    assert_eq!(position(60), 0, "the log is empty");
    for _ in 0..5 {
        send();
        simulated.advance(Duration::from_secs(100));
    }
    assert_eq!([50, 150, 350, 10_000].map(position), [5, 4, 2, 0]);
    // The age is measured when the position is first needed.
    let mut consumer = assigned(&simulated.broker, AutoOffsetReset::ByDuration(Duration::from_secs(150)));
    simulated.advance(Duration::from_secs(100));
    assert_eq!(consumer.position(&tp(0)).unwrap(), 5);
    // The same policy applies to a position that is out of range.
    consumer.seek(&tp(0), 0).unwrap();
    simulated.broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
    send();
    assert_eq!(poll_values(&mut consumer, 1)[0].1, 5);
}

/// Reads five records and saves the next offset. Then a crash loses the last record, and three new records are sent.
fn with_lost_record() -> (TestDir, Broker, (TopicPartition, OffsetAndMetadata)) {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().on_corruption(OnCorruption::Truncate));
    let checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
    send_each(&broker, ["a", "b", "c", "d", "e"]);
    let mut consumer = assigned(&broker, AutoOffsetReset::Earliest);
    let next = consumer.poll(Duration::ZERO).unwrap().next_offsets().remove(0);
    assert_eq!((next.1.offset(), next.1.leader_epoch()), (5, Some(0)));
    drop(consumer);
    broker.close().unwrap();
    fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap();
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
    let log = fs::read(store.file("00000000000000000000.log")).unwrap();
    fs::write(store.file("00000000000000000000.log"), &log[..log.len() - 1]).unwrap();
    let broker = store.open();
    assert_eq!(send_each(&broker, ["f", "g", "h"]), [4, 5, 6]);
    (store, broker, next)
}

/// KIP-320: without the leader epoch, the saved offset would skip a record.
#[test]
fn consumer_resumes_at_divergence_point_after_log_truncation() {
    let (_store, broker, (partition, next)) = with_lost_record();
    let mut consumer = assigned(&broker, AutoOffsetReset::Latest);
    consumer.seek(&partition, next.offset()).unwrap();
    assert_eq!(poll_values(&mut consumer, 2)[0].2, b"g");
    consumer.seek(&partition, next.clone()).unwrap();
    assert_eq!(poll_values(&mut consumer, 3)[0], (0, 4, b"f".to_vec()));
    // An offset from the current epoch is valid.
    consumer.seek(&partition, OffsetAndMetadata::new(5).with_leader_epoch(1)).unwrap();
    assert_eq!(offsets(&mut consumer), [5, 6]);
    // The same applies to a committed offset.
    let mut member = crate::support::consumer(&broker, "g");
    member.commit_sync_offsets(&[(partition.clone(), next)]).unwrap();
    member.subscribe(&["t"]).unwrap();
    assert_eq!(member.position(&partition).unwrap_err().to_string(), "partition t-0 is not assigned to this consumer");
    assert_eq!(poll_values(&mut member, 3)[0].2, b"f");
}

#[test]
fn poll_reports_log_truncation_when_auto_offset_reset_is_none() {
    let (_store, broker, (partition, next)) = with_lost_record();
    let mut consumer = assigned(&broker, AutoOffsetReset::None);
    consumer.seek(&partition, next).unwrap();
    let truncation = ErrorKind::LogTruncation { requested: 5, leader_epoch: 0, diverges_at: Some(4) };
    for _ in 0..2 {
        assert_eq!(consumer.poll(Duration::ZERO).unwrap_err().kind(), &truncation);
    }
    assert_eq!(consumer.position(&partition).unwrap_err().kind(), &truncation);
    consumer.seek(&partition, 4).unwrap();
    assert_eq!(offsets(&mut consumer), [4, 5, 6]);
}

#[test]
fn seek_with_unknown_leader_epoch_applies_auto_offset_reset_policy() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let foreign = OffsetAndMetadata::new(1).with_leader_epoch(17);
    let [mut earliest, mut none] = POLICIES.map(|policy| assigned(&broker, policy));
    earliest.seek(&tp(0), foreign.clone()).unwrap();
    assert_eq!(offsets(&mut earliest), [0, 1]);
    none.seek(&tp(0), foreign).unwrap();
    let error = none.poll(Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::LogTruncation { requested: 1, leader_epoch: 17, diverges_at: None });
    assert_eq!(error.partition(), Some(&tp(0)));
}
