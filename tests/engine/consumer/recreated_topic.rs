//! Consumers of deleted data. A recreated topic is a different topic despite its name, and deleted records are not lag.

use std::time::Duration;

use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, GroupProtocol, ListenerResult, Offset,
    OffsetAndMetadata, ProducerRecord, Rebalance, RebalanceListener, Result, TopicPartition,
};

use crate::support::{SimulatedBroker, TestDir, consumer, no_fsync, poll_values, producer, send_each, tp};

fn recreate_topic(broker: &Broker, records: usize) {
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    send_each(broker, vec!["new"; records]);
}

/// Returns the offsets of the first `count` records that a new member of `group` receives.
fn offsets(broker: &Broker, group: &str, count: usize) -> Vec<Offset> {
    let mut consumer = consumer(broker, group);
    consumer.subscribe(&["t"]).unwrap();
    poll_values(&mut consumer, count).into_iter().map(|(_, offset, _)| offset).collect()
}

#[test]
fn consumer_rejects_offsets_from_before_topic_was_recreated() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["old"; 10]);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    let records = consumer.poll(Duration::from_secs(10)).unwrap();
    let found = records.next_offsets();
    let plain_offsets = [(tp(0), records.len() as Offset)].map(|(partition, offset)| (partition, offset.into()));
    recreate_topic(&broker, 20);

    let assert_rejected = |outcome: Result<()>| {
        let error = outcome.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InconsistentTopicId { .. }), "{error}");
        assert!(!error.is_retriable());
    };
    assert_rejected(consumer.commit_sync_offsets(&plain_offsets));
    assert_rejected(consumer.commit_sync_offsets(&found));
    assert_rejected(consumer.commit_async_offsets(&found).wait());
    assert_eq!(poll_values(&mut consumer, 20).first().map(|record| record.1), Some(0));
    assert_rejected(consumer.commit_sync_offsets(&found)); // still rejected after reading the new topic
    assert_rejected(consumer.seek(&tp(0), found[0].1.clone()));
    consumer.close().unwrap();
    assert_eq!(offsets(&broker, "g", 20), (0..20).collect::<Vec<_>>());
}

fn other() -> TopicPartition {
    TopicPartition::new("other", 0)
}

/// Returns a member of group `g` that has read three records of `t` and one of `other`. Then `t` is recreated.
fn with_old_topic(broker: &Broker, config: ConsumerConfig, listener: impl RebalanceListener + 'static) -> Consumer {
    broker.create_topic("other", 1, no_fsync()).unwrap();
    send_each(broker, ["old"; 3]);
    producer(broker).send(ProducerRecord::new("other", "v")).unwrap().wait().unwrap();
    let config = config.group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe_with(&["t", "other"], listener).unwrap();
    assert_eq!(poll_values(&mut consumer, 4).len(), 4);
    recreate_topic(broker, 2);
    consumer
}

fn committed(broker: &Broker) -> [Option<Offset>; 2] {
    let committed = consumer(broker, "g").committed(&[tp(0), other()]).unwrap();
    [0, 1].map(|number| committed[number].1.as_ref().map(OffsetAndMetadata::offset))
}

/// A seek or a pause that was accepted here would be discarded by the next poll.
#[test]
fn operations_on_recreated_topic_fail_until_consumer_polls_again() {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
        let config = ConsumerConfig::new().enable_auto_commit(false).group_protocol(protocol);
        let consumer = &mut with_old_topic(broker, config, ());
        let outcomes = [
            consumer.commit_sync(),
            consumer.commit_async().wait(),
            consumer.seek(&tp(0), 1),
            consumer.seek_to_beginning(&[]),
            consumer.seek_to_end(&[tp(0)]),
            consumer.pause(&[other(), tp(0)]),
            consumer.resume(&[tp(0)]),
            consumer.position(&tp(0)).map(drop),
        ];
        for outcome in outcomes {
            let error = outcome.unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::InconsistentTopicId { topic } if topic == "t"), "{error}");
        }
        assert_eq!((committed(broker), consumer.paused()), ([None, Some(1)], vec![]));

        assert_eq!(poll_values(consumer, 2), [0, 1].map(|offset| (0, offset, b"new".to_vec())));
        consumer.commit_sync().unwrap();
        assert_eq!(committed(broker), [Some(2), Some(1)]);
        consumer.pause(&[tp(0)]).unwrap();
        consumer.seek(&tp(0), 1).unwrap();
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
        consumer.resume(&[tp(0)]).unwrap();
        assert_eq!(poll_values(consumer, 1), [(0, 1, b"new".to_vec())]);
    }
}

/// A listener that commits when partitions are revoked.
struct CommitOnRevoke;

impl RebalanceListener for CommitOnRevoke {
    fn on_partitions_revoked(&mut self, rebalance: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Ok(rebalance.commit_sync()?)
    }
}

#[test]
fn close_commits_other_topics_when_one_was_recreated() {
    for is_automatic in [true, false] {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
        let config = ConsumerConfig::new().enable_auto_commit(is_automatic);
        let closed = if is_automatic {
            with_old_topic(broker, config, ()).close()
        } else {
            with_old_topic(broker, config, CommitOnRevoke).close()
        };
        assert_eq!(committed(broker), [None, Some(1)]);
        assert_eq!(closed.is_ok(), is_automatic, "only the listener's commit should report an error: {closed:?}");
    }
}

#[test]
fn committed_offset_is_dropped_when_topic_files_are_removed() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["old"; 3]);
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
    assert_eq!(offsets(&broker, "g", 1), [2]);
    broker.close().unwrap();
    for name in store.topic_entries() {
        let path = store.dir.path().join(name);
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
    }
    let broker = store.open();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    send_each(&broker, ["new"; 3]);
    assert_eq!(offsets(&broker, "g", 3), [0, 1, 2]);
}

#[test]
fn manually_reassigned_partition_resumes_at_previous_position() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config.auto_commit_interval(Duration::from_secs(3600))).unwrap();
    send_each(&broker, ["v"]);
    consumer.assign(&[tp(0)]).unwrap();
    let next = poll_values(&mut consumer, 1).pop().unwrap().1 + 1;
    consumer.assign(&[tp(1)]).unwrap();
    send_each(&broker, ["v"]);
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(poll_values(&mut consumer, 1)[0].1, next);
}

#[test]
fn group_reports_deleted_unread_records_separately_from_lag() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(500));
    send_each(&broker, ["v"; 6]);
    let mut consumer = consumer(&broker, "g");
    consumer.assign(&[tp(0)]).unwrap();
    consumer.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
    let seen = |broker: &Broker| {
        let group = broker.group("g").unwrap();
        (group.offsets[0].lag(), group.offsets[0].deleted_unread)
    };
    assert_eq!(seen(&broker), (Some(4), 0));
    broker.partition(&tp(0)).unwrap().delete_records(5).unwrap();
    assert_eq!(seen(&broker), (Some(1), 3));
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(consumer.current_lag(&tp(0)).unwrap(), Some(1));

    send_each(&broker, vec!["v"; 100]);
    consumer.commit_sync_offsets(&[(tp(0), 10.into())]).unwrap();
    broker.alter_topic("t", no_fsync().internal_segment_bytes(500).retention_bytes(Some(0))).unwrap();
    assert!(broker.enforce_retention().unwrap() > 0);
    let group = broker.group("g").unwrap();
    assert_eq!((group.offsets[0].lag(), group.offsets[0].deleted_unread), (Some(0), 3 + 96));
    assert!(group.to_string().contains(", 99 deleted unread\n"), "{group}");
}

#[test]
fn group_does_not_report_consumed_records_as_deleted_unread() {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let config = ConsumerConfig::new().group_id("g").group_protocol(protocol).enable_auto_commit(false);
        let mut consumer = broker.consumer(config.auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
        consumer.subscribe(&["other"]).unwrap();
        consumer.unsubscribe().unwrap();
        consumer.subscribe(&["t"]).unwrap();
        let mut expected = 0;
        for (read, unread) in [(5, 15), (19, 1), (20, 0)] {
            send_each(&broker, vec!["v"; read]);
            assert_eq!(poll_values(&mut consumer, read).len(), read);
            send_each(&broker, vec!["v"; unread]);
            let end = broker.partition(&tp(0)).unwrap().log_end().unwrap();
            broker.partition(&tp(0)).unwrap().delete_records(end).unwrap();
            assert!(
                consumer.poll(Duration::ZERO).unwrap().is_empty(),
                "the consumer should skip the deleted records before they are counted"
            );
            broker.enforce_retention().unwrap();
            consumer.commit_sync().unwrap();
            expected += unread as u64;
            assert_eq!(broker.group("g").unwrap().offsets[0].deleted_unread, expected, "{protocol:?}");
        }
    }
}
