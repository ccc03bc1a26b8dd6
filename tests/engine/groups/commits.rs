//! Subscribing to topics, committing offsets, and resuming after a restart.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, ErrorKind, GroupProtocol, Offset,
    OffsetAndMetadata, ProducerRecord,
};

use crate::support::{
    SimulatedBroker, TestDir, all_values, consumer, eventually, no_fsync, poll_values, producer, send_each, tp,
};

fn committed(broker: &Broker, group: &str) -> Option<Offset> {
    let committed = consumer(broker, group).committed(&[tp(0)]).unwrap();
    committed[0].1.as_ref().map(OffsetAndMetadata::offset)
}

#[test]
fn group_resumes_at_committed_offsets_after_restart() {
    let store = TestDir::new();
    let broker = store.open_with_topic(4, no_fsync());
    let send = |broker: &Broker, from: u32, to: u32| {
        let producer = producer(broker);
        for number in from..to {
            let number = number.to_string();
            producer.send(ProducerRecord::new("t", &number).key(&number)).unwrap().detach();
        }
        producer.close().unwrap();
    };
    let consume = |broker: &Broker, from: u32, to: u32| {
        let mut consumer = consumer(broker, "g");
        consumer.subscribe(&["t"]).unwrap();
        let mut values: Vec<u32> = poll_values(&mut consumer, (to - from) as usize)
            .into_iter()
            .map(|(_, _, value)| String::from_utf8(value).unwrap().parse().unwrap())
            .collect();
        values.sort_unstable();
        assert!(values.into_iter().eq(from..to));
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
        consumer.commit_sync().unwrap();
        consumer.close().unwrap();
    };
    send(&broker, 0, 500);
    consume(&broker, 0, 500);
    send(&broker, 500, 700);
    broker.close().unwrap();
    let broker = store.open();
    consume(&broker, 500, 700);
    send(&broker, 700, 710);
    broker.close().unwrap();
    consume(&store.open_after_kill(), 700, 710);
}

#[test]
fn commit_stores_positions_or_explicit_offsets_with_metadata() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(consumer.committed(&[tp(0), tp(1)]).unwrap(), [(tp(0), None), (tp(1), None)]);
    poll_values(&mut consumer, 3);
    consumer.commit_sync().unwrap();
    let offset_of = |consumer: &Consumer, partition| consumer.committed(&[tp(partition)]).unwrap()[0].1.clone();
    assert_eq!(offset_of(&consumer, 0).unwrap().offset(), 3);
    assert_eq!(offset_of(&consumer, 1).unwrap().offset(), 0);
    let offset = OffsetAndMetadata::new(1).with_metadata("file 7").with_leader_epoch(0);
    consumer.commit_sync_offsets(&[(tp(0), offset.clone())]).unwrap();
    assert_eq!(offset_of(&consumer, 0), Some(offset.clone()), "a commit may move the offset backwards");
    drop(consumer);
    broker.close().unwrap();
    let broker = store.open_after_kill();
    assert_eq!(offset_of(&self::consumer(&broker, "g"), 0), Some(offset));
}

#[test]
fn offset_commit_uses_kafka_partition_and_record_format() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "my-group"); // partition 12 of 50
    consumer.commit_sync_offsets(&[(tp(0), 42.into())]).unwrap();
    let partition = broker.partition(&thalweg::TopicPartition::new("__consumer_offsets", 12)).unwrap();
    let records = partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    let record = records.iter().next().unwrap();
    assert_eq!(record.key().unwrap(), b"\0\x01\0\x08my-group\0\x01t\0\0\0\0");
    assert_eq!(record.value().unwrap()[..10], [0, 4, 0, 0, 0, 0, 0, 0, 0, 42]);
    assert!(broker.topic("__consumer_offsets").unwrap().is_internal());
}

#[test]
fn consumer_dropped_during_panic_leaves_without_committing() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a"]);
    std::thread::scope(|scope| {
        let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = broker.consumer(config).unwrap();
        let thread = scope.spawn(move || {
            consumer.subscribe(&["t"]).unwrap();
            poll_values(&mut consumer, 1);
            std::panic::resume_unwind(Box::new("processing failed"));
        });
        thread.join().unwrap_err();
    });
    assert_eq!(committed(&broker, "g"), None);
    let mut next = consumer(&broker, "g");
    next.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut next, 1).len(), 1);
}

#[test]
fn non_member_commit_is_rejected_while_group_has_members() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap();
    let mut outsider = consumer(&broker, "g");
    outsider.assign(&[tp(0)]).unwrap();
    let error = outsider.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
    member.close().unwrap();
    outsider.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
}

#[test]
fn invalid_commit_is_rejected_and_changes_nothing() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "g");
    consumer.commit_sync_offsets(&[(tp(0), 7.into())]).unwrap();
    let long = OffsetAndMetadata::new(1).with_metadata("x".repeat(5000));
    consumer.commit_sync_offsets(&[(tp(0), 8.into()), (tp(0), (-1).into())]).unwrap_err();
    consumer.commit_sync_offsets(&[(tp(0), 8.into()), (tp(0), long)]).unwrap_err();
    consumer.commit_sync_offsets(&[(tp(0), 8.into()), (tp(9), 1.into())]).unwrap_err();
    consumer.commit_sync_offsets(&[]).unwrap();
    assert_eq!(committed(&broker, "g"), Some(7));
    let mut without = broker.consumer(ConsumerConfig::new()).unwrap();
    for error in [without.commit_sync().unwrap_err(), without.subscribe(&["t"]).unwrap_err()] {
        assert_eq!(error.kind(), &ErrorKind::InvalidGroupId);
    }
}

#[test]
fn auto_commit_covers_only_records_returned_by_earlier_polls() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut eager = broker.consumer(config.clone().auto_commit_interval(Duration::ZERO).max_poll_records(1)).unwrap();
    eager.subscribe(&["t"]).unwrap();
    eager.poll(Duration::ZERO).unwrap();
    assert_eq!(committed(&broker, "g"), None, "no earlier poll has returned records");
    eager.poll(Duration::ZERO).unwrap();
    eventually("the commit of the first poll's record", || committed(&broker, "g") == Some(1));
    eager.close().unwrap();
    assert_eq!(committed(&broker, "g"), Some(2), "close commits everything");

    let mut slow = broker.consumer(config).unwrap();
    slow.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut slow, 1)[0].1, 2);
    slow.unsubscribe().unwrap();
    drop(slow);
    assert_eq!(committed(&broker, "g"), Some(2), "unsubscribe commits nothing");
}

/// Defends D7.
#[test]
fn committed_offset_is_clamped_to_log_end_after_crash_loses_log_tail() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let mut consumer = consumer(&broker, "g");
    consumer.commit_sync_offsets(&[(tp(0), 3.into())]).unwrap();
    drop(consumer);
    broker.close().unwrap();
    // Simulate a power cut in mode `os`: neither the tail nor the checkpoint reached the disk.
    let log = store.file("00000000000000000000.log");
    let content = fs::read(&log).unwrap();
    fs::write(&log, &content[..content.len() / 3]).unwrap();
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    let broker = store.open_after_kill();
    assert_eq!(broker.recovery().clamped_offsets, 1);
    assert_eq!(committed(&broker, "g"), Some(1));
    send_each(&broker, ["x", "y", "z"]);
    broker.close().unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().clamped_offsets, 0);
    let mut consumer = self::consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    let values: Vec<_> = poll_values(&mut consumer, 3).into_iter().map(|(_, _, value)| value).collect();
    assert_eq!(values, [b"x", b"y", b"z"], "no new record may be skipped");
}

#[test]
fn subscription_can_name_several_topics_or_a_missing_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    broker.create_topic("u", 1, no_fsync()).unwrap();
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t", "u", "t"]).unwrap();
    assert!(consumer.assignment().is_empty(), "a subscription takes effect at the next poll");
    consumer.poll(Duration::ZERO).unwrap();
    assert_eq!(consumer.assignment().iter().map(ToString::to_string).collect::<Vec<_>>(), ["t-0", "t-1", "u-0"]);
    consumer.subscribe(&["u"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    assert_eq!(consumer.assignment().len(), 1, "a subscription replaces the former one");
    consumer.subscribe(&["none"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    assert!(consumer.assignment().is_empty(), "a missing topic is not an error");
}

#[test]
fn auto_commit_precedes_assignment_change() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    broker.create_topic("u", 1, no_fsync()).unwrap();
    send_each(&broker, ["a", "b"]);
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    poll_values(&mut consumer, 2);
    consumer.subscribe(&["u"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    assert_eq!(committed(&broker, "g"), Some(2));
}

#[test]
fn corrupt_offsets_topic_file_fails_only_group_operations() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["x"]);
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 1.into())]).unwrap();
    broker.close().unwrap();
    let path = store.dir.path().join("__consumer_offsets.topic");
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() / 2]).unwrap();
    let copies = fs::read_dir(store.dir.path()).unwrap().map(|entry| entry.unwrap().path().join("thalweg-topic.copy"));
    copies.filter(|copy| copy.to_string_lossy().contains("__consumer_offsets-")).for_each(|copy| {
        let _ = fs::remove_file(copy);
    });
    let broker = store.open();
    assert_eq!(all_values(&broker), [b"x"]);
    let mut member = consumer(&broker, "g");
    member.committed(&[tp(0)]).unwrap_err();
    member.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap_err();
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap_err();
    drop(member);
    broker.close().unwrap();
    fs::write(&path, whole).unwrap();
    let broker = store.open();
    assert_eq!(committed(&broker, "g"), Some(1));
}

#[test]
fn io_error_loading_offsets_topic_fails_its_groups_until_the_next_open() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    Background::of(&simulated.broker).create_offsets_topic(1).unwrap();
    consumer(&simulated.broker, "g").commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
    let SimulatedBroker { broker, disk, store } = simulated;
    broker.close().unwrap();
    let (mut failed, mut loaded) = (0, 0);
    for count in 0..30 {
        disk.fail(Fault::of(OperationKind::Open).errno(5).after(count));
        let opened = disk.open_broker(store.dir.path(), BrokerConfig::new());
        disk.heal();
        match opened.map(|broker| (broker.group("g"), broker.recovery().is_whole())) {
            Ok((Ok(group), _)) => {
                assert_eq!(group.offsets.len(), 1);
                loaded += 1;
            }
            Ok((Err(error), is_whole)) => {
                assert!(error.is_storage() && !is_whole, "{error}");
                failed += 1;
            }
            Err(error) => assert!(!error.to_string().contains("__consumer_offsets"), "{error}"),
        }
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        assert_eq!(broker.group("g").unwrap().offsets.len(), 1);
    }
    assert!(0 < failed && 0 < loaded, "{failed} {loaded}");
}

/// Kafka's consumers would start at the end of such partitions, and miss the records sent before the assignment.
#[test]
fn partitions_created_after_subscription_are_read_from_start() {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
        send_each(broker, ["old"]);
        let config = ConsumerConfig::new().group_protocol(protocol).enable_auto_commit(false);
        let member = |group: &str| {
            let mut consumer = broker.consumer(config.clone().group_id(group)).unwrap();
            consumer.subscribe_pattern("t.*", ()).unwrap();
            consumer
        };
        let read = |consumers: &mut [&mut Consumer]| {
            let mut read = BTreeSet::new();
            for _ in 0..10 {
                for consumer in &mut *consumers {
                    let records = consumer.poll(Duration::ZERO).unwrap();
                    read.extend(records.iter().map(|record| format!("{}-{}", record.topic(), record.partition())));
                }
            }
            read.into_iter().collect::<Vec<_>>()
        };
        let mut first = member("g");
        assert_eq!(read(&mut [&mut first]), [""; 0]);
        broker.create_partitions("t", 2).unwrap();
        broker.create_topic("t2", 1, no_fsync()).unwrap();
        for (topic, partition) in [("t", 1), ("t2", 0)] {
            producer(broker).send(ProducerRecord::new(topic, "new").partition(partition)).unwrap().wait().unwrap();
        }
        let (mut later, mut other_group) = (member("g"), member("h"));
        assert_eq!(read(&mut [&mut first, &mut later]), ["t-1", "t2-0"], "{protocol:?}");
        first.close().unwrap();
        let again = read(&mut [&mut later]); // nothing was committed, but the group remembers that they were new
        assert!(!again.is_empty() && !again.contains(&"t-0".to_owned()), "{again:?}");
        assert_eq!(read(&mut [&mut other_group]), [""; 0], "this group subscribed after the partitions were created");
    }
}

#[test]
fn longest_allowed_group_id_and_metadata_can_be_stored() {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().offset_metadata_max_bytes(i32::MAX as usize));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    for (protocol, letter) in [(GroupProtocol::Classic, "a"), (GroupProtocol::Consumer, "b")] {
        let config = ConsumerConfig::new().group_id(letter.repeat(32_767));
        let mut member = broker.consumer(config.group_protocol(protocol)).unwrap();
        member.subscribe(&["t"]).unwrap();
        while member.assignment().is_empty() {
            member.poll(Duration::from_millis(1)).unwrap();
        }
        member.commit_sync().unwrap();
    }
    let mut other = consumer(&broker, "g");
    let mut commit = |len| {
        let offset = OffsetAndMetadata::new(0).with_metadata("m".repeat(len));
        other.commit_sync_offsets(&[(tp(0), offset)])
    };
    commit(32_767).unwrap();
    let too_large = ErrorKind::OffsetMetadataTooLarge { len: 32_768, limit: 32_767 };
    assert_eq!(commit(32_768).unwrap_err().kind(), &too_large);
}
