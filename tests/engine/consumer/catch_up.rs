//! Reading a topic up to its current end.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{
    BrokerConfig, CleanupPolicy, Consumer, ConsumerConfig, ErrorKind, IsolationLevel, Offset, ProducerConfig,
    ProducerRecord, TopicPartition,
};

use crate::support::{Random, SimulatedBroker, TestDir, block_on, in_virtual_time, no_fsync, send_each, tp};

fn offsets_until(consumer: &mut Consumer, ends: &[(TopicPartition, Offset)]) -> Vec<Offset> {
    let polls = std::iter::from_fn(|| consumer.poll_until(ends).unwrap());
    polls.flat_map(|records| records.iter().map(|record| record.offset()).collect::<Vec<_>>()).collect()
}

/// The clock stands still here, so a poll that waited would never return.
#[test]
fn state_is_rebuilt_across_gaps_markers_and_aborted_records() {
    let topic = no_fsync().cleanup_policy(CleanupPolicy::Compact);
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(3, topic);
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    let (mut random, mut model) = (Random(7), BTreeMap::new());
    for round in 0..60_u8 {
        let (key, is_tombstone) = ([random.below(8) as u8], random.below(4) == 0);
        let value = (!is_tombstone).then_some([round]);
        producer.begin_transaction().unwrap();
        let record = ProducerRecord::from_parts("t", Some(&key), value.as_ref().map(|value| &value[..]));
        producer.send(record).unwrap().wait().unwrap();
        match random.below(3) {
            0 => producer.abort_transaction().unwrap(),
            _ => producer.commit_transaction().map(|()| _ = model.insert(key[0], value.map(|it| it[0]))).unwrap(),
        }
        if round % 7 == 6 {
            broker.compact_now().unwrap();
        }

        let config = ConsumerConfig::new().isolation_level(IsolationLevel::ReadCommitted).max_poll_records(2);
        let (mut consumer, mut state) = (broker.consumer(config).unwrap(), BTreeMap::new());
        let ends = consumer.assign_from_beginning("t").unwrap();
        let mut poll =
            || if round % 2 == 0 { consumer.poll_until(&ends) } else { block_on(consumer.poll_until_async(&ends)) };
        while let Some(records) = poll().unwrap() {
            state.extend(records.iter().map(|record| (record.key().unwrap()[0], record.value().map(|it| it[0]))));
        }
        assert_eq!(state, model, "round {round}");
    }
}

#[test]
fn reading_ends_although_records_keep_arriving_and_a_poll_continues_there() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    let mut consumer = broker.consumer(ConsumerConfig::new().max_poll_records(1)).unwrap();
    let ends = consumer.assign_from_beginning("t").unwrap();
    assert!(offsets_until(&mut consumer, &ends).is_empty());
    send_each(&broker, ["a", "b"]);
    let ends = consumer.assign_from_beginning("t").unwrap();
    send_each(&broker, ["later"]);
    assert_eq!(offsets_until(&mut consumer, &ends), [0, 1]);
    assert_eq!(consumer.poll(Duration::ZERO).unwrap().iter().next().unwrap().text(), "later");
    let missing = consumer.assign_from_beginning("missing").unwrap_err();
    assert!(matches!(missing.kind(), ErrorKind::UnknownTopicOrPartition { .. }));
}

#[test]
fn deletion_during_the_read_skips_only_the_deleted_records() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c", "d"]);
    let mut consumer = broker.consumer(ConsumerConfig::new()).unwrap();
    let ends = consumer.assign_from_beginning("t").unwrap();
    assert_eq!(consumer.position(&tp(0)).unwrap(), 0);
    broker.partition(&tp(0)).unwrap().delete_records(2).unwrap();
    assert_eq!(offsets_until(&mut consumer, &ends), [2, 3]);
}

#[test]
fn end_that_is_never_reached_is_a_timeout() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        let mut consumer = broker.consumer(ConsumerConfig::new()).unwrap();
        consumer.assign_from_beginning("t").unwrap();
        let error = consumer.poll_until(&[(tp(0), 1)]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Timeout { .. }), "{error}");
    });
}

#[test]
fn records_of_another_partition_do_not_hide_a_timeout() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 2, no_fsync()).unwrap();
        let producer = broker.producer(ProducerConfig::new().linger(Duration::from_millis(50))).unwrap();
        let mut consumer = broker.consumer(ConsumerConfig::new().default_api_timeout(Duration::from_secs(1))).unwrap();
        consumer.assign_from_beginning("t").unwrap();
        let error = (0..100).find_map(|_| {
            producer.send(ProducerRecord::new("t", "value").partition(1)).unwrap().detach();
            consumer.poll_until(&[(tp(0), 1), (tp(1), 0)]).err()
        });
        assert!(matches!(error.unwrap().kind(), ErrorKind::Timeout { .. }));
    });
}

#[test]
fn compaction_during_the_read_hides_no_key() {
    let topic = no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1024);
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, topic);
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send = |key: &str| producer.send(ProducerRecord::new("t", &[0; 600]).key(key)).unwrap().wait().unwrap().offset;
    let _ = ["ann", "bob"].map(send);
    let mut consumer = broker.consumer(ConsumerConfig::new().max_poll_records(1)).unwrap();
    let ends = consumer.assign_from_beginning("t").unwrap();
    let [_, moved, _] = ["cat", "ann", "dan"].map(send);
    broker.compact_now().unwrap();
    let offsets = offsets_until(&mut consumer, &ends);
    assert!(!offsets.contains(&0) && offsets.contains(&moved), "{offsets:?}");
}
