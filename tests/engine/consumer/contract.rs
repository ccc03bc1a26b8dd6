//! The consumer contract. The same scenarios run against the real engine, with its threads and the system clock, and
//! against the [`MockConsumer`] that applications use in their tests.

use std::time::Duration;

use thalweg::simulation::MockConsumer;
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, ErrorKind, GroupProtocol, Offset,
    OffsetAndMetadata, ProducerRecord, TopicPartition,
};

use crate::groups::rebalance::{ListenerLog, config};
use crate::support::{HOUR, TestDir, no_fsync, producer, tp};

/// The environment of the consumer under test: topic `t` with two partitions.
trait Backend {
    fn broker(&self) -> &Broker;

    fn add(&self, record: ProducerRecord<'_>) -> Offset;

    /// Deletes the records of `partition` below `offset`.
    fn set_log_start(&self, partition: TopicPartition, offset: Offset);

    /// Removes the consumer from its group.
    fn evict(&self);
}

impl Backend for Broker {
    fn broker(&self) -> &Broker {
        self
    }

    fn add(&self, record: ProducerRecord<'_>) -> Offset {
        producer(self).send(record).unwrap().wait().unwrap().offset
    }

    fn set_log_start(&self, partition: TopicPartition, offset: Offset) {
        self.partition(&partition).unwrap().delete_records(offset).unwrap();
    }

    fn evict(&self) {
        self.remove_group_members("g", None).unwrap();
    }
}

impl Backend for MockConsumer {
    fn broker(&self) -> &Broker {
        self.broker()
    }

    fn add(&self, record: ProducerRecord<'_>) -> Offset {
        self.add_record(record).unwrap()
    }

    fn set_log_start(&self, partition: TopicPartition, offset: Offset) {
        self.update_beginning_offsets(&[(partition, offset)]).unwrap();
    }

    fn evict(&self) {
        self.lose_partitions().unwrap();
    }
}

type Scenario = fn(&dyn Backend, Consumer);

fn with_engine(config: ConsumerConfig, scenario: Scenario) {
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new().offsets_topic_num_partitions(1));
    broker.create_topic("t", 2, no_fsync()).unwrap();
    let consumer = broker.consumer(config).unwrap();
    scenario(&broker, consumer);
}

fn with_mock(config: ConsumerConfig, scenario: Scenario) {
    let (consumer, mock) = MockConsumer::new(config).unwrap();
    mock.broker().create_topic("t", 2, no_fsync()).unwrap();
    scenario(&mock, consumer);
}

macro_rules! scenarios {
    ($($scenario:ident: $config:expr;)*) => {
        mod engine {
            use super::*;
            $(#[test] fn $scenario() { with_engine($config, super::$scenario) })*
        }

        mod mock {
            use super::*;
            $(#[test] fn $scenario() { with_mock($config, super::$scenario) })*
        }
    };
}

scenarios! {
    subscribe_and_assign_are_mutually_exclusive: config();
    sole_member_gets_all_partitions_including_new_ones: config();
    sole_member_gets_all_partitions_with_consumer_protocol: consumer_protocol_config();
    manual_assignment_needs_no_group: ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    records_carry_key_value_headers_and_timestamp: config();
    poll_respects_max_poll_records: config().max_poll_records(2);
    seek_moves_position: config();
    paused_partition_loses_no_records: config();
    group_resumes_at_committed_offset: config();
    auto_commit_happens_in_next_poll: config().enable_auto_commit(true).auto_commit_interval(Duration::ZERO);
    close_commits_and_leaves_group: config().enable_auto_commit(true);
    latest_reset_starts_at_log_end: config().auto_offset_reset(AutoOffsetReset::Latest);
    poll_fails_without_valid_offset_or_reset_policy: config().auto_offset_reset(AutoOffsetReset::None);
    lookups_do_not_move_position: config();
    listener_sees_assignments_and_revocations: config();
    evicted_member_cannot_commit_and_rejoins: config();
    evicted_member_rejoins_with_consumer_protocol: consumer_protocol_config();
    wakeup_interrupts_one_call: config();
}

fn consumer_protocol_config() -> ConsumerConfig {
    config().group_protocol(GroupProtocol::Consumer)
}

/// Polls once, and returns the partition, offset and value of each record. Records must be available.
#[track_caller]
fn poll(consumer: &mut Consumer) -> Vec<(i32, Offset, String)> {
    let records = consumer.poll(HOUR).unwrap();
    let text = |value: Option<&[u8]>| String::from_utf8(value.unwrap().to_vec()).unwrap();
    records.iter().map(|record| (record.partition(), record.offset(), text(record.value()))).collect()
}

#[track_caller]
fn assert_poll_is_empty(consumer: &mut Consumer) {
    assert!(consumer.poll(Duration::from_millis(1)).unwrap().is_empty());
}

fn add(backend: &dyn Backend, partition: i32, values: &[&str]) {
    for value in values.iter() {
        _ = backend.add(ProducerRecord::new("t", value).partition(partition));
    }
}

fn committed(consumer: &Consumer) -> [Option<Offset>; 2] {
    let committed = consumer.committed(&[tp(0), tp(1)]).unwrap();
    [0, 1].map(|at| committed[at].1.as_ref().map(OffsetAndMetadata::offset))
}

fn subscribe_and_assign_are_mutually_exclusive(_: &dyn Backend, mut consumer: Consumer) {
    let is_illegal = |outcome: thalweg::Result<()>| {
        assert!(matches!(outcome.unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    };
    is_illegal(consumer.poll(Duration::ZERO).map(drop));
    consumer.subscribe(&["t"]).unwrap();
    is_illegal(consumer.assign(&[tp(0)]));
    is_illegal(consumer.seek(&tp(0), 0));
    consumer.unsubscribe().unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    is_illegal(consumer.subscribe(&["t"]));
    assert_eq!(consumer.assignment(), [tp(0)]);
    assert_poll_is_empty(&mut consumer);
}

fn sole_member_gets_all_partitions_including_new_ones(backend: &dyn Backend, mut consumer: Consumer) {
    consumer.subscribe(&["t", "later"]).unwrap();
    assert_eq!(consumer.assignment(), []);
    assert_poll_is_empty(&mut consumer);
    assert_eq!(consumer.assignment(), [tp(0), tp(1)]);
    backend.broker().create_partitions("t", 3).unwrap();
    backend.broker().create_topic("later", 1, no_fsync()).unwrap();
    add(backend, 2, &["a"]);
    assert_eq!(poll(&mut consumer), [(2, 0, "a".to_owned())]);
    assert_eq!(consumer.assignment(), [TopicPartition::new("later", 0), tp(0), tp(1), tp(2)]);
}

fn sole_member_gets_all_partitions_with_consumer_protocol(backend: &dyn Backend, consumer: Consumer) {
    sole_member_gets_all_partitions_including_new_ones(backend, consumer);
}

fn manual_assignment_needs_no_group(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a"]);
    add(backend, 1, &["b", "c"]);
    assert_eq!(consumer.subscribe(&["t"]).unwrap_err().kind(), &ErrorKind::InvalidGroupId);
    consumer.assign(&[tp(1)]).unwrap();
    assert_eq!(poll(&mut consumer).len() + consumer.poll(Duration::ZERO).unwrap().len(), 2);
    assert_eq!(consumer.commit_sync().unwrap_err().kind(), &ErrorKind::InvalidGroupId);
    assert_poll_is_empty(&mut consumer);
}

fn records_carry_key_value_headers_and_timestamp(backend: &dyn Backend, mut consumer: Consumer) {
    let record = ProducerRecord::new("t", "v").key("k").header("h", Some("1")).header("h", None::<&str>);
    assert_eq!(backend.add(record.partition(1).timestamp(1000)), 0);
    assert_eq!(backend.add(ProducerRecord::tombstone("t", "k").partition(1).timestamp(2000)), 1);
    consumer.subscribe(&["t"]).unwrap();
    let records = consumer.poll(HOUR).unwrap();
    let [record, tombstone] = &records.iter().collect::<Vec<_>>()[..] else { panic!("{records:?}") };
    assert_eq!((record.key(), record.value(), record.timestamp()), (Some(&b"k"[..]), Some(&b"v"[..]), 1000));
    let headers: Vec<_> = record.headers().map(|header| (header.key().into_owned(), header.value())).collect();
    assert_eq!(headers, [("h".to_owned(), Some(&b"1"[..])), ("h".to_owned(), None)]);
    assert_eq!((tombstone.key(), tombstone.value(), tombstone.timestamp()), (Some(&b"k"[..]), None, 2000));
}

fn poll_respects_max_poll_records(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a", "b", "c"]);
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!([poll(&mut consumer).len(), poll(&mut consumer).len()], [2, 1]);
}

fn seek_moves_position(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a", "b", "c"]);
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!((poll(&mut consumer).len(), consumer.position(&tp(0)).unwrap()), (3, 3));
    consumer.seek(&tp(0), 2).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 2, "c".to_owned())]);
    backend.set_log_start(tp(0), 1);
    consumer.seek_to_beginning(&[tp(0)]).unwrap();
    assert_eq!(consumer.position(&tp(0)).unwrap(), 1);
    consumer.seek_to_end(&[tp(0)]).unwrap();
    assert_poll_is_empty(&mut consumer);
    consumer.seek(&tp(0), 0).unwrap(); // out of range, so `auto.offset.reset` applies
    assert_eq!(poll(&mut consumer)[0], (0, 1, "b".to_owned()));
}

fn paused_partition_loses_no_records(backend: &dyn Backend, mut consumer: Consumer) {
    consumer.subscribe(&["t"]).unwrap();
    assert_poll_is_empty(&mut consumer);
    consumer.pause(&[tp(0)]).unwrap();
    add(backend, 0, &["a"]);
    add(backend, 1, &["b"]);
    assert_eq!(poll(&mut consumer), [(1, 0, "b".to_owned())]);
    assert_poll_is_empty(&mut consumer);
    consumer.resume(&[tp(0)]).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 0, "a".to_owned())]);
}

fn group_resumes_at_committed_offset(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a", "b", "c"]);
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll(&mut consumer).len(), 3);
    assert_eq!(committed(&consumer), [None, None]);
    consumer.commit_sync().unwrap();
    assert_eq!(committed(&consumer), [Some(3), Some(0)]);
    consumer.commit_async_offsets(&[(tp(0), OffsetAndMetadata::new(1).with_metadata("half"))]).wait().unwrap();
    let found = consumer.committed(&[tp(0)]).unwrap();
    assert_eq!(found[0].1, Some(OffsetAndMetadata::new(1).with_metadata("half")));
    consumer.unsubscribe().unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 1, "b".to_owned()), (0, 2, "c".to_owned())]);
}

fn auto_commit_happens_in_next_poll(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a"]);
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll(&mut consumer).len(), 1);
    assert_ne!(committed(&consumer)[0], Some(1));
    assert_poll_is_empty(&mut consumer);
    assert_eq!(committed(&consumer)[0], Some(1));
}

fn close_commits_and_leaves_group(backend: &dyn Backend, mut consumer: Consumer) {
    let events = ListenerLog::default();
    add(backend, 0, &["a"]);
    consumer.subscribe_with(&["t"], events.listener("it")).unwrap();
    assert_eq!(poll(&mut consumer).len(), 1);
    assert_eq!(backend.broker().group("g").unwrap().members.len(), 1);
    consumer.close().unwrap();
    let group = backend.broker().group("g").unwrap();
    assert!(group.members.is_empty());
    let offset = group.offsets.iter().find(|offset| offset.partition == tp(0)).unwrap();
    assert_eq!(offset.committed.as_ref().map(OffsetAndMetadata::offset), Some(1));
    assert_eq!(events.take(), ["it assigned 01", "it revoked 01"]);
}

fn latest_reset_starts_at_log_end(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a"]);
    consumer.subscribe(&["t"]).unwrap();
    assert_poll_is_empty(&mut consumer);
    add(backend, 0, &["b"]);
    assert_eq!(poll(&mut consumer), [(0, 1, "b".to_owned())]);
}

fn poll_fails_without_valid_offset_or_reset_policy(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a", "b"]);
    consumer.assign(&[tp(0)]).unwrap();
    let partitions = vec![tp(0)];
    assert_eq!(consumer.poll(HOUR).unwrap_err().kind(), &ErrorKind::NoOffsetForPartition { partitions });
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(poll(&mut consumer).len(), 2);
    backend.set_log_start(tp(0), 1);
    consumer.seek(&tp(0), 0).unwrap();
    let error = consumer.poll(HOUR).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { requested: 0, log_start: 1, .. }), "{error}");
}

fn lookups_do_not_move_position(backend: &dyn Backend, mut consumer: Consumer) {
    for timestamp in [1000, 2000, 3000] {
        backend.add(ProducerRecord::new("t", "v").partition(1).timestamp(timestamp));
    }
    backend.set_log_start(tp(1), 1);
    consumer.assign(&[tp(1)]).unwrap();
    assert_eq!(consumer.beginning_offsets(&[tp(1), tp(0)]).unwrap(), [(tp(1), 1), (tp(0), 0)]);
    assert_eq!(consumer.end_offsets(&[tp(1), tp(0)]).unwrap(), [(tp(1), 3), (tp(0), 0)]);
    let found = consumer.offsets_for_times(&[(tp(1), 2001), (tp(1), 3001)]).unwrap();
    assert_eq!((found[0].1.map(|found| (found.offset(), found.timestamp())), found[1].1), (Some((2, 3000)), None));
    assert_eq!(consumer.partitions_for("t").unwrap(), [tp(0), tp(1)]);
    assert_eq!(consumer.partitions_for("none").unwrap(), []);
    assert_eq!(consumer.position(&tp(1)).unwrap(), 1);
}

fn listener_sees_assignments_and_revocations(backend: &dyn Backend, mut consumer: Consumer) {
    let events = ListenerLog::default();
    consumer.subscribe_with(&["t"], events.listener("it")).unwrap();
    assert_poll_is_empty(&mut consumer);
    assert_eq!(events.take(), ["it assigned 01"]);
    backend.broker().create_partitions("t", 3).unwrap();
    assert_poll_is_empty(&mut consumer);
    assert_eq!(events.take(), ["it revoked 01", "it assigned 012"]);
    consumer.unsubscribe().unwrap();
    assert_eq!(events.take(), ["it revoked 012"]);
}

fn evicted_member_cannot_commit_and_rejoins(backend: &dyn Backend, mut consumer: Consumer) {
    let events = ListenerLog::default();
    add(backend, 0, &["a"]);
    consumer.subscribe_with(&["t"], events.listener("it")).unwrap();
    assert_eq!(poll(&mut consumer).len(), 1);
    backend.evict();
    let error = consumer.commit_sync().unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::CommitFailed { group: "g".to_owned() });
    assert_eq!(poll(&mut consumer), [(0, 0, "a".to_owned())], "the uncommitted record should be redelivered");
    assert_eq!(events.take(), ["it assigned 01", "it lost 01", "it assigned 01"]);
    consumer.commit_sync().unwrap();
}

fn evicted_member_rejoins_with_consumer_protocol(backend: &dyn Backend, consumer: Consumer) {
    evicted_member_cannot_commit_and_rejoins(backend, consumer);
}

fn wakeup_interrupts_one_call(backend: &dyn Backend, mut consumer: Consumer) {
    add(backend, 0, &["a"]);
    consumer.subscribe(&["t"]).unwrap();
    consumer.waker().wake();
    assert_eq!(consumer.poll(HOUR).unwrap_err().kind(), &ErrorKind::Wakeup);
    assert_eq!(poll(&mut consumer).len(), 1);
}
