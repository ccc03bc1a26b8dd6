//! Altering, growing and deleting topics while they are in use.

use std::fs;
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::Background;
use thalweg::{
    AutoOffsetReset, ConsumerConfig, Durability, Error, ErrorKind, OffsetAndMetadata, ProducerConfig, ProducerRecord,
    Result, TimestampType, TopicPartition,
};

use crate::support::{
    TestDir, all_values, consumer, eventually, is_unknown_topic, no_fsync, poll_values, producer, send_each,
    skip_without_mmap, tp, with_schedules,
};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(60);

fn assert_unknown<T: std::fmt::Debug>(outcome: Result<T>) {
    assert!(outcome.as_ref().is_err_and(is_unknown_topic), "{outcome:?}");
}

#[test]
fn altered_config_applies_immediately_and_survives_restart() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let producer = producer(&broker);
    let send = |len: usize| {
        let value = vec![7; len];
        producer.send(ProducerRecord::new("t", &value).partition(0).timestamp(1000)).unwrap().wait()
    };
    let large = |error: Error| assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    assert_eq!(send(5000).unwrap().timestamp, 1000);
    let id = broker.topic("t").unwrap().id();

    let small = no_fsync().max_message_bytes(1000).message_timestamp_type(TimestampType::LogAppendTime);
    let altered = broker.alter_topic("t", small.clone()).unwrap();
    assert_eq!((altered.config(), altered.id(), altered.partitions()), (&small, id, 2));
    large(send(5000).unwrap_err());
    assert!(send(500).unwrap().timestamp > 1000);
    broker.alter_topic("t", small.clone().max_message_bytes(10_000)).unwrap();
    send(5000).unwrap();
    broker.alter_topic("t", small.clone()).unwrap();

    broker.close().unwrap();
    let broker = store.open_after_kill();
    assert_eq!((broker.topic("t").unwrap().config(), broker.topic("t").unwrap().id()), (&small, id));
    assert_eq!(all_values(&broker).len(), 3);
}

#[test]
fn altered_retention_and_cleanup_policy_take_effect() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(500));
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    assert_eq!(broker.enforce_retention().unwrap(), 0);
    broker.alter_topic("t", no_fsync().internal_segment_bytes(500).retention_bytes(Some(1000))).unwrap();
    assert!(broker.enforce_retention().unwrap() > 1000);
    broker.alter_topic("t", no_fsync().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
    let rejection = producer(&broker).send(ProducerRecord::new("t", "no key")).unwrap().wait().unwrap_err();
    assert!(matches!(rejection.kind(), ErrorKind::InvalidRecord { .. }), "{rejection}");
}

/// Defends D5.
#[test]
fn raising_topic_durability_also_applies_to_pending_sends() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = producer(&broker);
    let send = || producer.send(ProducerRecord::new("t", "v")).unwrap();
    let before = send();
    broker.alter_topic("t", no_fsync().durability(Durability::Fsync)).unwrap();
    assert_eq!(before.wait().unwrap().durability, Durability::Fsync);
    assert_eq!(send().wait().unwrap().durability, Durability::Fsync);
    broker.alter_topic("t", no_fsync()).unwrap();
    send().wait().unwrap();
    assert_eq!(all_values(&broker).len(), 3);
}

#[test]
fn rejected_topic_changes_change_nothing() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 0.into())]).unwrap(); // creates the internal topic
    let invalid = |outcome: Result<thalweg::TopicDescription>| {
        let error = outcome.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
    };
    invalid(broker.alter_topic(OFFSETS_TOPIC, no_fsync()));
    invalid(broker.create_partitions(OFFSETS_TOPIC, 60));
    assert!(matches!(broker.delete_topic(OFFSETS_TOPIC).unwrap_err().kind(), ErrorKind::InvalidTopic { .. }));
    assert_unknown(broker.alter_topic("x", no_fsync()));
    assert_unknown(broker.create_partitions("x", 3));
    assert_unknown(broker.delete_topic("x"));
    let error = broker.alter_topic("t", no_fsync().segment_bytes(1)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidConfig { .. }), "{error}");
    for requested in [i32::MIN, 0, 1, 2, thalweg::MAX_PARTITIONS + 1] {
        let error = broker.create_partitions("t", requested).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InvalidPartitions { requested });
    }
    let topic = broker.topic("t").unwrap();
    assert_eq!((topic.partitions(), topic.config()), (2, &no_fsync()));
    assert_eq!(store.topic_entries(), ["t-0", "t-1", "t.topic"]);
}

#[test]
fn added_partitions_are_used_by_running_producers_and_consumers() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(ProducerConfig::new().linger(LONG).max_block(Duration::ZERO)).unwrap();
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    let open = producer.send(ProducerRecord::new("t", "open")).unwrap();
    assert_unknown(producer.send(ProducerRecord::new("t", "v").partition(2)).unwrap().wait());

    let topic = broker.create_partitions("t", 3).unwrap();
    assert_eq!((topic.partitions(), topic.id()), (3, broker.topic("t").unwrap().id()));
    for number in 0..3 {
        let sent = producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().wait().unwrap();
        // The batch that was open before the change is still written first.
        assert_eq!((sent.partition.partition(), sent.offset), (number, i64::from(number == 0)));
    }
    assert_eq!(open.wait().unwrap().offset, 0);
    assert_eq!(poll_values(&mut consumer, 4).len(), 4);
    assert_eq!(consumer.assignment(), [tp(0), tp(1), tp(2)]);
    consumer.commit_sync().unwrap();
    drop((producer, consumer));
    broker.close().unwrap();
    assert_eq!(store.open_after_kill().topic("t").unwrap().partitions(), 3);
}

#[test]
fn directories_of_interrupted_create_partitions_are_removed() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    broker.close().unwrap();
    let before = fs::read(store.dir.path().join("t.topic")).unwrap();
    let broker = store.open();
    broker.create_partitions("t", 3).unwrap();
    broker.close().unwrap();
    fs::write(store.dir.path().join("t.topic"), before).unwrap(); // the topic file is written last, and commits the change
    fs::create_dir(store.dir.path().join("t-7")).unwrap();
    fs::write(store.dir.path().join("t-7/mine.txt"), "mine").unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().removed, ["t-1", "t-2"]);
    assert_eq!(broker.recovery().ignored, ["t-7"]);
    assert_eq!(broker.topic("t").unwrap().partitions(), 1);
    broker.create_partitions("t", 7).unwrap();
    assert!(broker.create_partitions("t", 8).is_err(), "t-7 is a foreign directory");
    assert_eq!(fs::read(store.dir.path().join("t-7/mine.txt")).unwrap(), b"mine");
    assert_eq!(broker.topic("t").unwrap().partitions(), 7);
}

#[test]
fn unfinished_partition_is_removed_after_recovery_has_begun_to_copy_its_segment() {
    let store = TestDir::new();
    store.open_with_topic(1, no_fsync()).close().unwrap();
    fs::create_dir(store.dir.path().join("t-1")).unwrap();
    for name in ["00000000000000000000.log", "thalweg-segment.tmp"] {
        fs::write(store.dir.path().join("t-1").join(name), "").unwrap();
    }
    let broker = store.open();
    assert_eq!(broker.recovery().removed, ["t-1"]);
    broker.create_partitions("t", 2).unwrap();
}

#[test]
fn topic_deletion_leaves_no_state_behind() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync().internal_segment_bytes(500));
    let id = broker.topic("t").unwrap().id();
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    let mut group = consumer(&broker, "g");
    group.commit_sync_offsets(&[(tp(0), 30.into()), (tp(2), 0.into())]).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let fetched = partition.fetch(0, &Default::default()).unwrap();

    broker.delete_topic("t").unwrap();
    assert!(store.topic_entries().is_empty());
    assert_unknown(broker.topic("t"));
    assert_unknown(broker.delete_topic("t"));
    assert_unknown(broker.partition(&tp(0)));
    let assert_old_handle_fails = || {
        assert_unknown(partition.fetch(0, &Default::default()));
        assert_unknown(partition.log_end());
        assert_unknown(partition.delete_records(1));
    };
    assert_old_handle_fails();
    assert_eq!(fetched.decode(true).unwrap().len(), 50, "fetched data should stay readable");

    let topic = broker.create_topic("t", 2, no_fsync()).unwrap();
    assert_ne!(topic.id(), id);
    assert_old_handle_fails();
    assert!(group.committed(&[tp(0), tp(1), tp(2)]).unwrap().iter().all(|(_, committed)| committed.is_none()));
    assert_eq!(send_each(&broker, ["new"]), [0]);
    group.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut group, 1), [(0, 0, b"new".to_vec())]);
    drop(group);
    drop(broker);
    let broker = store.open_after_kill();
    assert_eq!((broker.topic("t").unwrap().id(), all_values(&broker)), (topic.id(), vec![b"new".to_vec()]));
    assert_eq!(consumer(&broker, "g").committed(&[tp(0)]).unwrap()[0].1, None);
}

#[test]
fn unsent_batch_for_deleted_topic_is_not_written_to_recreated_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(ProducerConfig::new().linger(LONG).max_block(Duration::ZERO)).unwrap();
    let send = || producer.send(ProducerRecord::new("t", "v")).unwrap();
    let (first, second) = (send(), send());
    broker.delete_topic("t").unwrap();
    assert_unknown(first.wait());
    assert_unknown(send().wait());
    broker.create_topic("t", 1, no_fsync()).unwrap();
    assert_unknown(second.wait());
    assert_eq!(send().wait().unwrap().offset, 0);
    producer.flush().unwrap();
    producer.close().unwrap();
    assert_eq!(all_values(&broker), [b"v"]);
}

#[test]
fn idle_producer_releases_log_of_deleted_topic() {
    if skip_without_mmap() {
        return;
    }
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["v"]); // the first record creates the map
    assert_eq!(all_values(&broker), [b"v"]);
    let producer = broker.producer(ProducerConfig::new().linger(LONG)).unwrap();
    producer.send(ProducerRecord::new("t", "v")).unwrap().detach();
    let files = || {
        let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
        maps.lines().filter(|line| line.contains(store.dir.path().to_str().unwrap())).count()
    };
    assert!(files() > 0);
    broker.delete_topic("t").unwrap();
    eventually("release of the log's maps", || files() == 0); // a background thread may still hold the log
    drop(producer);
}

#[test]
fn consumer_position_does_not_carry_over_to_recreated_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    broker.create_topic("other", 1, no_fsync()).unwrap();
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut group = broker.consumer(config).unwrap();
    group.subscribe(&["t", "other"]).unwrap();
    assert_eq!(poll_values(&mut group, 50).len(), 50);
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    assert!(matches!(group.commit_sync().unwrap_err().kind(), ErrorKind::InconsistentTopicId { .. }));
    assert_eq!(group.committed(&[tp(0)]).unwrap()[0].1, None);
    assert_eq!(send_each(&broker, ["new"]), [0]);
    assert_eq!(poll_values(&mut group, 1), [(0, 0, b"new".to_vec())]);
    group.commit_sync().unwrap();
    assert_eq!(group.committed(&[tp(0)]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset), Some(1));

    // A deleted topic leaves the assignment, whether or not others remain, and is read again once it is recreated.
    broker.delete_topic("t").unwrap();
    producer(&broker).send(ProducerRecord::new("other", "v")).unwrap().wait().unwrap();
    assert_eq!(poll_values(&mut group, 1).len(), 1);
    assert_eq!(group.assignment(), [TopicPartition::new("other", 0)]);
    broker.delete_topic("other").unwrap();
    assert!(group.poll(Duration::ZERO).unwrap().is_empty() && group.assignment().is_empty());
    broker.create_topic("t", 1, no_fsync()).unwrap();
    send_each(&broker, ["newest"]);
    assert_eq!(poll_values(&mut group, 1), [(0, 0, b"newest".to_vec())]);
}

#[test]
fn topic_deletion_fails_poll_only_for_manually_assigned_consumers() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let [mut assigned, mut subscribed] = ["g", "h"].map(|group| consumer(&broker, group));
    assigned.assign(&[tp(0)]).unwrap();
    subscribed.subscribe(&["t"]).unwrap();
    assert!(assigned.poll(Duration::ZERO).unwrap().is_empty() && subscribed.poll(Duration::ZERO).unwrap().is_empty());
    std::thread::scope(|scope| {
        let assigned = scope.spawn(move || assigned.poll(LONG).map(|records| records.len()));
        let subscribed = scope.spawn(move || subscribed.poll(LONG).map(|records| records.len()));
        broker.delete_topic("t").unwrap();
        assert_unknown(assigned.join().unwrap());
        broker.create_topic("t", 1, no_fsync()).unwrap();
        send_each(&broker, ["new"]);
        assert_eq!(subscribed.join().unwrap().unwrap(), 1, "the subscriber should wait for the topic to be recreated");
    });
}

#[test]
fn interrupted_topic_deletion_is_completed_on_open() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    send_each(&broker, ["a", "b"]);
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
    broker.close().unwrap();
    store.set_topic_state("deleting");
    let aside = "t-1.0123456789abcdef0123456789abcdef-delete";
    fs::rename(store.dir.path().join("t-1"), store.dir.path().join(aside)).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().removed, [aside, "t-0", "t-2"]);
    assert!(broker.recovery().failed.is_empty());
    assert!(store.topic_entries().is_empty());
    assert_unknown(broker.topic("t"));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    assert_eq!(consumer(&broker, "g").committed(&[tp(0)]).unwrap()[0].1, None);
}

#[test]
fn topic_with_longest_name_can_be_deleted() {
    let store = TestDir::new();
    let name = "x".repeat(249);
    let broker = store.open();
    broker.create_topic(&name, 11, no_fsync()).unwrap();
    broker.delete_topic(&name).unwrap();
    broker.create_topic(&name, 1, no_fsync()).unwrap();
}

#[test]
fn open_removes_directories_that_kafka_marked_for_deletion() {
    let store = TestDir::new();
    store.open_with_topic(1, no_fsync()).close().unwrap();
    let unique = "0123456789abcdef0123456789abcdef";
    for suffix in ["-delete", "-future", "-stray"] {
        let dir = store.dir.path().join(format!("t-0.{unique}{suffix}"));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("00000000000000000000.log"), "x").unwrap();
    }
    let broker = store.open();
    assert_eq!(broker.recovery().removed, [format!("t-0.{unique}-delete")]);
    assert_eq!(broker.recovery().ignored, [format!("t-0.{unique}-future"), format!("t-0.{unique}-stray")]);
    assert_eq!(broker.topics().len(), 1);
}

#[test]
fn empty_topic_directories_written_by_kafka_are_imported_on_open() {
    let store = TestDir::new();
    store.open().close().unwrap();
    for number in 0..2 {
        let dir = store.dir.path().join(format!("k-{number}"));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("partition.metadata"), "version: 0\ntopic_id: ABEiM0RVZneImaq7zN3u_w").unwrap();
        fs::write(dir.join("leader-epoch-checkpoint"), "0\n0\n").unwrap();
        fs::write(dir.join("00000000000000000000.log"), "").unwrap();
        fs::write(dir.join("00000000000000000000.index"), [0; 1000]).unwrap();
        fs::write(dir.join("00000000000000000000.timeindex"), [0; 1200]).unwrap();
    }
    let broker = store.open();
    assert_eq!((&broker.recovery().adopted[..], broker.recovery().removed.len()), (&["k".to_owned()][..], 0));
    let topic = broker.topic("k").unwrap();
    assert_eq!((topic.partitions(), topic.id()[1]), (2, 0x11));
    let sent = producer(&broker).send(ProducerRecord::new("k", "v")).unwrap().wait().unwrap();
    assert_eq!(sent.offset, 0);
}

#[test]
fn compressed_batch_stays_readable_after_max_message_bytes_is_lowered() {
    let codec = thalweg::Compression::Gzip;
    if !codec.is_supported() {
        return crate::search_size::skip("this build lacks gzip");
    }
    let store = TestDir::new();
    let large = 4 << 20;
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(large));
    let config = ProducerConfig::new().compression_type(codec).batch_size(large).max_request_size(large);
    let producer = broker.producer(config).unwrap();
    let value = vec![0; 3 << 20]; // a few kilobytes when compressed
    producer.send(ProducerRecord::new("t", &value)).unwrap().wait().unwrap();
    producer.close().unwrap();
    broker.alter_topic("t", no_fsync().max_message_bytes(10_000)).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    assert_eq!(partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap().len(), 1);
    drop(partition);
    broker.close().unwrap();
    let verification = thalweg::verify(store.dir.path()).unwrap();
    assert!(verification.findings.is_empty(), "{verification}");
}

/// Defends D5.
#[test]
fn ack_reports_at_least_the_old_durability_while_it_is_raised() {
    with_schedules(20, || {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().durability(Durability::Interval));
        let producer = producer(&broker);
        let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
        ack.wait_timeout(LONG).unwrap();
        thread::scope(|scope| {
            let change = scope.spawn(|| broker.alter_topic("t", no_fsync().durability(Durability::Fsync)).unwrap());
            while !change.is_finished() {
                assert_ne!(ack.try_wait().map(|result| result.unwrap().durability), Some(Durability::Os));
            }
        });
    });
}

/// Defends D2. An append can read the old interval before the change, and request its flush afterwards.
#[test]
fn shorter_flush_interval_applies_despite_concurrent_appends() {
    const SHORT: Duration = Duration::from_millis(10);
    with_schedules(30, || {
        let store = TestDir::new();
        let flushing_after = |interval| no_fsync().durability(Durability::Interval).flush_interval(interval);
        let broker = store.open_with_topic(1, flushing_after(LONG));
        let partition = broker.partition(&tp(0)).unwrap();
        let producer = producer(&broker);
        let send = || producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap().offset;
        for _ in 0..5 {
            broker.alter_topic("t", flushing_after(LONG)).unwrap();
            thread::scope(|scope| {
                let change = scope.spawn(|| broker.alter_topic("t", flushing_after(SHORT)).unwrap());
                while !change.is_finished() {
                    send();
                }
            });
            thread::sleep(2 * SHORT);
            let offset = send();
            thread::sleep(2 * SHORT);
            assert_eq!(Background::of(&broker).durable_end_offset(&partition), offset + 1);
        }
    });
}
