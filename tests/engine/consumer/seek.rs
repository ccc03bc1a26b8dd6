//! Where a consumer begins, and moving it.

use std::fs;
use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset, OffsetAndMetadata, OnCorruption,
    ProducerRecord, TopicPartition,
};

use crate::support::{Simulated, Store, consumer, fast, poll_values, producer, send_each, tp};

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
fn all_records_come_again_after_a_seek_to_the_beginning_and_the_commit_stays() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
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
    assert_eq!(committed(&consumer), 5, "until the next commit");
    consumer.commit_sync().unwrap();
    assert_eq!(committed(&consumer), 0);
}

#[test]
fn the_end_is_that_of_the_time_when_the_position_is_needed() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
fn none_is_moved_if_one_is_not_assigned() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
    send_each(&broker, ["a", "b"]);
    let mut consumer = assigned(&broker, AutoOffsetReset::Earliest);
    consumer.seek(&tp(0), 1).unwrap();
    for moved in [consumer.seek_to_beginning(&[tp(0), tp(1)]), consumer.seek_to_end(&[tp(0), tp(1)])] {
        assert!(matches!(moved.unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    }
    assert_eq!(offsets(&mut consumer), [1]);
}

/// A seek wins over what was committed, and that over the policy.
#[test]
fn a_seek_comes_before_the_commit_and_the_commit_before_the_policy() {
    let store = Store::new();
    let broker = store.open_with_topic(3, fast());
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
fn an_error_that_was_held_back_is_over_after_the_seek_that_it_asks_for() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
    let producer = producer(&broker);
    for partition in 0..2 {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::None)).unwrap();
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(offsets(&mut consumer), [0], "the records come first");
    consumer.seek(&tp(1), 0).unwrap();
    assert_eq!(offsets(&mut consumer), [0]);
}

#[test]
fn by_duration_begins_with_the_first_record_that_is_young_enough() {
    let simulated = Simulated::with_topic(1, fast());
    let send = || send_each(&simulated.broker, ["v"])[0];
    let position = |seconds| {
        let policy = AutoOffsetReset::ByDuration(Duration::from_secs(seconds));
        assigned(&simulated.broker, policy).position(&tp(0)).unwrap()
    };
    assert_eq!(position(60), 0, "an empty log");
    for _ in 0..5 {
        send();
        simulated.pass(Duration::from_secs(100));
    }
    assert_eq!([50, 150, 350, 10_000].map(position), [5, 4, 2, 0]);
    // The age counts from when the position is needed.
    let mut consumer = assigned(&simulated.broker, AutoOffsetReset::ByDuration(Duration::from_secs(150)));
    simulated.pass(Duration::from_secs(100));
    assert_eq!(consumer.position(&tp(0)).unwrap(), 5);
    // The same policy holds for a position that is not there any more.
    consumer.seek(&tp(0), 0).unwrap();
    simulated.broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
    send();
    assert_eq!(poll_values(&mut consumer, 1)[0].1, 5);
}

/// A consumer has read five records and remembers where to go on. Then a crash takes the last one, and others are sent.
fn with_lost_record() -> (Store, Broker, (TopicPartition, OffsetAndMetadata)) {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast().on_corruption(OnCorruption::Truncate));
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

/// KIP-320: the offset alone would pass over a record.
#[test]
fn a_position_behind_records_that_a_crash_took_goes_back_to_the_first_of_them() {
    let (_store, broker, (partition, next)) = with_lost_record();
    let mut consumer = assigned(&broker, AutoOffsetReset::Latest);
    consumer.seek(&partition, next.offset()).unwrap();
    assert_eq!(poll_values(&mut consumer, 2)[0].2, b"g");
    consumer.seek(&partition, next.clone()).unwrap();
    assert_eq!(poll_values(&mut consumer, 3)[0], (0, 4, b"f".to_vec()));
    // What was read since holds.
    consumer.seek(&partition, OffsetAndMetadata::new(5).with_leader_epoch(1)).unwrap();
    assert_eq!(offsets(&mut consumer), [5, 6]);
    // The same with what the group has committed.
    let mut member = crate::support::consumer(&broker, "g");
    member.commit_sync_offsets(&[(partition.clone(), next)]).unwrap();
    member.subscribe(&["t"]).unwrap();
    assert_eq!(member.position(&partition).unwrap_err().to_string(), "partition t-0 is not assigned to this consumer");
    assert_eq!(poll_values(&mut member, 3)[0].2, b"f");
}

#[test]
fn without_a_policy_the_application_is_told_what_is_gone() {
    let (_store, broker, (partition, next)) = with_lost_record();
    let mut consumer = assigned(&broker, AutoOffsetReset::None);
    consumer.seek(&partition, next).unwrap();
    let gone = ErrorKind::LogTruncation { requested: 5, leader_epoch: 0, diverges_at: Some(4) };
    for _ in 0..2 {
        assert_eq!(consumer.poll(Duration::ZERO).unwrap_err().kind(), &gone);
    }
    assert_eq!(consumer.position(&partition).unwrap_err().kind(), &gone);
    consumer.seek(&partition, 4).unwrap();
    assert_eq!(offsets(&mut consumer), [4, 5, 6]);
}

#[test]
fn an_epoch_of_another_log_is_as_if_there_were_no_position() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
