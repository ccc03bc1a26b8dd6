//! Partitions that are created after a group subscribed are read from their start, even after a restart.

use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, GroupProtocol, ProducerConfig, ProducerRecord};

use crate::search_size::search_size;
use crate::support::{SimulatedBroker, consumer, no_fsync, tp};

type Subscribe = fn(&mut Consumer);

fn send(broker: &Broker, topic: &str, partition: i32) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new(topic, "v").partition(partition)).unwrap().wait().unwrap();
}

/// Creates a member with the default `auto.offset.reset`, which is `latest`.
fn member(broker: &Broker, protocol: GroupProtocol, subscribe: Subscribe) -> Consumer {
    let config = ConsumerConfig::new().group_id("g").group_protocol(protocol);
    let mut consumer = broker.consumer(config).unwrap();
    subscribe(&mut consumer);
    consumer
}

/// Polls five times, and returns the partition of each record received, sorted.
fn polled(consumer: &mut Consumer) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..5 {
        let records = consumer.poll(Duration::from_millis(100)).unwrap();
        names.extend(records.iter().map(|record| format!("{}-{}", record.topic(), record.partition())));
    }
    names.sort();
    names
}

const PROTOCOLS: &[GroupProtocol] = &[GroupProtocol::Classic, GroupProtocol::Consumer];

#[test]
fn partitions_created_between_polls_are_read_from_start_after_restart() {
    let ways: [(&[GroupProtocol], Subscribe); 3] = [
        (PROTOCOLS, |consumer| consumer.subscribe(&["t", "later"]).unwrap()),
        (PROTOCOLS, |consumer| consumer.subscribe_pattern("t|lat.*", ()).unwrap()),
        (&PROTOCOLS[1..], |consumer| consumer.subscribe_group_pattern("t|lat.*", ()).unwrap()),
    ];
    let ways = ways
        .into_iter()
        .flat_map(|(protocols, subscribe)| protocols.iter().map(move |protocol| (*protocol, subscribe)));
    let cases = ways.flat_map(|way| [(way, false), (way, true)]);
    for ((protocol, subscribe), is_killed) in cases.step_by(search_size(3, 1)) {
        let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, no_fsync());
        send(&broker, "t", 0);
        let mut consumer = member(&broker, protocol, subscribe);
        assert!(polled(&mut consumer).is_empty(), "the record predates the subscription");
        broker.create_partitions("t", 2).unwrap();
        for topic in ["later", "other"] {
            broker.create_topic(topic, 1, no_fsync()).unwrap();
            send(&broker, topic, 0);
        }
        send(&broker, "t", 1);
        if is_killed {
            disk.kill_broker(broker);
        } else {
            consumer.close().unwrap();
            broker.close().unwrap();
        }
        let broker = disk.open_broker(store.dir.path(), Default::default()).unwrap();
        let mut consumer = member(&broker, protocol, subscribe);
        assert_eq!(polled(&mut consumer), ["later-0", "t-1"], "{protocol:?}, killed: {is_killed}");
    }
}

#[test]
fn new_partition_reports_no_committed_offset() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    for policy in [AutoOffsetReset::Latest, AutoOffsetReset::None] {
        let count = broker.topic("t").unwrap().partitions();
        let offsets: Vec<_> = (0..count).map(|number| (tp(number), 0.into())).collect();
        consumer(&broker, "g").commit_sync_offsets(&offsets).unwrap();
        let config = ConsumerConfig::new().group_id("g").auto_offset_reset(policy).enable_auto_commit(false);
        let mut member = broker.consumer(config).unwrap();
        member.subscribe(&["t"]).unwrap();
        member.poll(Duration::ZERO).unwrap();
        broker.create_partitions("t", count + 1).unwrap();
        assert_eq!(member.committed(&[tp(count)]).unwrap()[0].1, None);
        let outcome = (0..5).try_for_each(|_| member.poll(Duration::ZERO).map(drop));
        assert_eq!(outcome.is_err(), policy == AutoOffsetReset::None, "only auto.offset.reset=none should fail");
        member.close().unwrap();
        broker.delete_group("g").unwrap();
    }
}

/// Subscribing to a missing topic changes no assignment, but the group must still record the subscription.
#[test]
fn already_subscribed_group_reads_new_topic_from_the_beginning() {
    for protocol in PROTOCOLS {
        let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, no_fsync());
        let mut consumer = member(&broker, *protocol, |consumer| consumer.subscribe(&["t", "given-up"]).unwrap());
        assert!(polled(&mut consumer).is_empty());
        consumer.subscribe(&["t", "added"]).unwrap();
        assert!(polled(&mut consumer).is_empty());
        for topic in ["given-up", "added"] {
            broker.create_topic(topic, 1, no_fsync()).unwrap();
            send(&broker, topic, 0);
        }
        let group = broker.group("g").unwrap();
        assert!(group.offsets.iter().all(|offset| offset.partition.topic() != "given-up"), "{group}");
        consumer.close().unwrap();
        broker.close().unwrap();
        let broker = disk.open_broker(store.dir.path(), Default::default()).unwrap();
        let all: Subscribe = |consumer| consumer.subscribe(&["t", "added", "given-up"]).unwrap();
        assert_eq!(polled(&mut member(&broker, *protocol, all)), ["added-0"], "{protocol:?}");
    }
}

#[test]
fn rebalance_does_not_redeliver_records_of_new_partition() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    let config = ConsumerConfig::new().group_id("g").enable_auto_commit(false);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&["t", "later"]).unwrap();
    assert!(polled(&mut consumer).is_empty());
    broker.create_topic("later", 1, no_fsync()).unwrap();
    send(&broker, "later", 0);
    assert_eq!(polled(&mut consumer), ["later-0"]);
    for _ in 0..2 {
        consumer.enforce_rebalance("a test").unwrap();
        assert!(polled(&mut consumer).is_empty());
    }
    send(&broker, "later", 0);
    assert_eq!(polled(&mut consumer), ["later-0"]);
}
