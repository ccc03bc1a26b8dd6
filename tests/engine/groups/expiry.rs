//! Expiry of committed offsets, deletion of groups, and the size of the offsets topic.

use std::fs;
use std::time::Duration;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, ErrorKind, GroupProtocol, Offset, OffsetAndMetadata, TopicConfig,
    TopicPartition,
};

use crate::read_mode;
use crate::support::{SimulatedBroker, TestDir, consumer, eventually, no_fsync, send_each, tp};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns a configuration that retains offsets for ten days.
fn config() -> BrokerConfig {
    BrokerConfig::new().offsets_retention(10 * DAY).read_mode(read_mode())
}

/// Returns a broker with topic `t` and a single-partition offsets topic.
fn simulated() -> SimulatedBroker {
    let simulated = SimulatedBroker::new(config());
    Background::of(&simulated.broker).create_offsets_topic(1).unwrap();
    simulated.broker.create_topic("t", 2, no_fsync()).unwrap();
    simulated
}

fn commit(broker: &Broker, group: &str, offsets: &[(i32, Offset)]) {
    let offsets: Vec<_> = offsets.iter().map(|(number, offset)| (tp(*number), (*offset).into())).collect();
    consumer(broker, group).commit_sync_offsets(&offsets).unwrap();
}

fn committed(broker: &Broker, group: &str) -> [Option<Offset>; 2] {
    let committed = consumer(broker, group).committed(&[tp(0), tp(1)]).unwrap();
    [0, 1].map(|number| committed[number].1.as_ref().map(OffsetAndMetadata::offset))
}

/// Advances the clock and runs offset expiry.
fn advance_and_expire(disk: &SimulatedDisk, broker: &Broker, time: Duration) {
    disk.clock().advance(time);
    Background::of(broker).expire_offsets().unwrap();
}

#[test]
fn unused_offset_expires_and_stays_deleted_after_restart() {
    let SimulatedBroker { broker, disk, store } = simulated();
    commit(&broker, "g", &[(0, 0)]);
    commit(&broker, "old", &[(0, 0), (1, 0)]);
    advance_and_expire(&disk, &broker, 9 * DAY);
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
    commit(&broker, "g", &[(1, 0)]);
    broker.close().unwrap();

    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    advance_and_expire(&disk, &broker, DAY - Duration::from_secs(60));
    assert_eq!(committed(&broker, "g"), [Some(0), Some(0)]);
    advance_and_expire(&disk, &broker, Duration::from_secs(60));
    assert_eq!(committed(&broker, "g"), [None, Some(0)]);
    assert_eq!(committed(&broker, "old"), [None, None]);
    disk.kill_broker(broker);

    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    assert_eq!(committed(&broker, "g"), [None, Some(0)]);
    assert_eq!(committed(&broker, "old"), [None, None]);
    let error = broker.delete_group("old").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }), "{error}");
}

/// Defends D7.
#[test]
fn offset_retention_starts_when_last_member_leaves_group() {
    [GroupProtocol::Classic, GroupProtocol::Consumer].into_iter().for_each(check_retention_counts_from_last_member);
}

fn check_retention_counts_from_last_member(protocol: GroupProtocol) {
    let SimulatedBroker { broker, disk, store } = simulated();
    commit(&broker, "g", &[(0, 0)]);
    let member = ConsumerConfig::new().group_id("g").group_protocol(protocol).enable_auto_commit(false);
    let mut member = broker.consumer(member).unwrap();
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap();
    assert_eq!(broker.group("g").unwrap().members.len(), 1);
    for _ in 0..30 {
        advance_and_expire(&disk, &broker, DAY);
    }
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
    member.close().unwrap();
    advance_and_expire(&disk, &broker, 9 * DAY);
    assert_eq!(committed(&broker, "g"), [Some(0), None], "retention counts from when the last member left");
    disk.kill_broker(broker);

    // After the restart there are no members, but the broker knows when the offsets were last in use.
    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    Background::of(&broker).expire_offsets().unwrap();
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
    advance_and_expire(&disk, &broker, DAY);
    assert_eq!(committed(&broker, "g"), [None, None]);
}

/// Defends D7.
#[test]
fn wall_clock_jump_postpones_expiry_of_records_and_offsets() {
    let SimulatedBroker { broker, disk, store } = simulated();
    send_each(&broker, ["v"; 3]);
    commit(&broker, "g", &[(0, 1)]);
    commit(&broker, "other", &[(1, 0)]);
    let years = 50 * 365 * DAY;
    disk.clock().set_wall_clock(i64::try_from(years.as_millis()).unwrap());
    for time in [Duration::ZERO, DAY - Duration::from_secs(60)] {
        advance_and_expire(&disk, &broker, time);
        assert_eq!(broker.enforce_retention().unwrap(), 0);
        assert_eq!((committed(&broker, "g"), committed(&broker, "other")), ([Some(1), None], [None, Some(0)]));
    }
    advance_and_expire(&disk, &broker, Duration::from_secs(2 * 60));
    assert!(broker.enforce_retention().unwrap() > 0, "the new time is now trusted, so the records expire");
    disk.kill_broker(broker);

    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    advance_and_expire(&disk, &broker, 8 * DAY);
    assert_eq!((committed(&broker, "g"), committed(&broker, "other")), ([Some(1), None], [None, Some(0)]));
    advance_and_expire(&disk, &broker, DAY);
    assert_eq!((committed(&broker, "g"), committed(&broker, "other")), ([None, None], [None, None]));
}

/// Defends D7.
#[test]
fn records_do_not_expire_when_restart_follows_wall_clock_jump() {
    let years = i64::try_from((50 * 365 * DAY).as_millis()).unwrap();
    for (is_noticed, is_killed) in [(false, false), (false, true), (true, false), (true, true)] {
        let SimulatedBroker { broker, disk, store } = simulated();
        send_each(&broker, ["v"; 3]);
        commit(&broker, "g", &[(0, 1)]);
        disk.clock().set_wall_clock(years);
        if is_noticed {
            assert_eq!(broker.enforce_retention().unwrap(), 0);
        }
        let end = |broker: Broker| if is_killed { disk.kill_broker(broker) } else { broker.close().unwrap() };
        end(broker);
        for time in [Duration::ZERO, DAY - Duration::from_secs(60)] {
            let broker = disk.open_broker(store.dir.path(), config()).unwrap();
            let copy = store.dir.path().with_extension("copy");
            broker.checkpoint(&copy).unwrap();
            let copied = disk.open_broker(&copy, config()).unwrap();
            for broker in [&broker, &copied] {
                advance_and_expire(&disk, broker, time / 2);
                assert_eq!(broker.enforce_retention().unwrap(), 0, "{is_noticed} {is_killed}");
                assert_eq!(committed(broker, "g"), [Some(1), None]);
            }
            drop(copied);
            fs::remove_dir_all(copy).unwrap();
            end(broker);
        }
        let broker = disk.open_broker(store.dir.path(), config()).unwrap();
        advance_and_expire(&disk, &broker, Duration::from_secs(2 * 60));
        assert!(broker.enforce_retention().unwrap() > 0, "the new time has held for a day");
    }
}

/// Defends D7.
#[test]
fn offset_committed_concurrently_with_offset_expiry_is_not_deleted() {
    for expires_first in [false, true] {
        let SimulatedBroker { broker, disk, store } = simulated();
        commit(&broker, "g", &[(0, 0)]);
        disk.clock().advance(11 * DAY);
        let background = Background::of(&broker);
        let log = broker.partition(&TopicPartition::new("__consumer_offsets", 0)).unwrap();
        std::thread::scope(|scope| {
            let held = disk.hold_syncs();
            let expire = || scope.spawn(|| background.expire_offsets().unwrap());
            let commit = || scope.spawn(|| commit(&broker, "g", &[(0, 0), (1, 0)]));
            let _first = if expires_first { expire() } else { commit() };
            held.wait_for(1);
            let end = log.log_end().unwrap();
            let second = if expires_first { commit() } else { expire() };
            let has_decided = || second.is_finished() || end < log.log_end().unwrap();
            eventually("the second operation's write or completion", has_decided);
            drop(held);
        });
        assert_eq!(committed(&broker, "g"), [Some(0), Some(0)], "{expires_first}");
        disk.kill_broker(broker);
        let broker = disk.open_broker(store.dir.path(), config()).unwrap();
        assert_eq!(committed(&broker, "g"), [Some(0), Some(0)], "{expires_first}");
    }
}

#[test]
fn delete_group_is_durable_and_spares_other_groups() {
    let SimulatedBroker { broker, disk, store } = simulated();
    let not_found = |broker: &Broker| {
        let error = broker.delete_group("g").unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::GroupIdNotFound { group: "g".to_owned() });
        assert_eq!(error.kafka_code(), 69);
    };
    not_found(&broker);
    commit(&broker, "g", &[(0, 0), (1, 0)]);
    commit(&broker, "other", &[(0, 0)]);
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap();
    let error = broker.delete_group("g").unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::NonEmptyGroup { group: "g".to_owned() });
    assert_eq!(error.kafka_code(), 68);
    member.close().unwrap();
    assert_eq!(committed(&broker, "g"), [Some(0), Some(0)]);

    broker.delete_group("g").unwrap();
    assert_eq!(committed(&broker, "g"), [None, None]);
    not_found(&broker);
    disk.kill_broker(broker);
    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    not_found(&broker);
    assert_eq!(committed(&broker, "other"), [Some(0), None]);
    commit(&broker, "g", &[(0, 0)]);
    assert_eq!(committed(&broker, "g"), [Some(0), None], "the group id should be reusable");
    broker.close().unwrap();
}

#[test]
fn offset_of_idle_manually_assigned_consumer_does_not_expire() {
    let SimulatedBroker { broker, disk, store: _store } = simulated();
    let mut waiting = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
    waiting.assign(&[tp(0)]).unwrap();
    for _ in 0..25 {
        waiting.poll(Duration::ZERO).unwrap();
        advance_and_expire(&disk, &broker, DAY);
    }
    waiting.commit_sync_offsets(&[]).unwrap(); // waits for earlier commits
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
}

#[test]
fn deleted_group_can_be_joined_again() {
    let SimulatedBroker { broker, store: _store, .. } = simulated();
    for _ in 0..2 {
        let mut consumer = consumer(&broker, "g");
        consumer.subscribe(&["t"]).unwrap();
        consumer.poll(Duration::ZERO).unwrap();
        consumer.commit_sync().unwrap();
        assert_eq!(broker.group("g").unwrap().members.len(), 1);
        consumer.close().unwrap();
        broker.delete_group("g").unwrap();
    }
}

#[test]
fn group_with_longest_id_and_many_offsets_can_be_deleted() {
    const PARTITIONS: i32 = 100;
    let SimulatedBroker { broker, store: _store, .. } = simulated();
    broker.create_topic("many", PARTITIONS, no_fsync()).unwrap();
    let group = "g".repeat(i16::MAX as usize);
    let mut consumer = consumer(&broker, &group);
    for number in 0..PARTITIONS {
        consumer.commit_sync_offsets(&[(TopicPartition::new("many", number), 0.into())]).unwrap();
    }
    broker.delete_group(&group).unwrap(); // three megabytes of tombstones
    let all: Vec<_> = (0..PARTITIONS).map(|number| TopicPartition::new("many", number)).collect();
    assert!(consumer.committed(&all).unwrap().iter().all(|(_, committed)| committed.is_none()));
}

#[test]
fn compaction_keeps_offsets_topic_size_bounded() {
    const SEGMENT: u64 = 1 << 20;
    const GROUPS: i64 = 100;
    const METADATA: u64 = 4000;
    let SimulatedBroker { broker, disk, store } = simulated();
    let name = |number: i64| format!("group {}", number % GROUPS);
    let largest = 2 * GROUPS as u64 * (METADATA + 200) + SEGMENT;
    for number in 0..1500 {
        let offset = OffsetAndMetadata::new(0).with_metadata(format!("{number:>0$}", METADATA as usize));
        consumer(&broker, &name(number)).commit_sync_offsets(&[(tp(0), offset)]).unwrap();
        if number % 50 == 0 {
            Background::of(&broker).run().unwrap();
            let used = bytes_of_logs(&store);
            assert!(used <= largest, "{used} bytes after {number} commits");
        }
    }
    disk.kill_broker(broker);
    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    for number in 1400..1500 {
        let committed = consumer(&broker, &name(number)).committed(&[tp(0)]).unwrap();
        assert_eq!(committed[0].1.as_ref().unwrap().metadata().trim(), number.to_string());
    }
}

/// Returns the total size of the segments in `__consumer_offsets-0`.
fn bytes_of_logs(store: &TestDir) -> u64 {
    let files = fs::read_dir(store.dir.path().join("__consumer_offsets-0")).unwrap().map(|entry| entry.unwrap());
    let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
    logs.map(|log| log.metadata().unwrap().len()).sum()
}

/// Returns the configuration of `__consumer_offsets`.
fn offsets_topic(broker: &Broker) -> TopicConfig {
    broker.topic("__consumer_offsets").unwrap().config().clone()
}

#[test]
fn open_reduces_segment_size_of_offsets_topic_from_older_release() {
    let SimulatedBroker { broker, disk, store } = simulated();
    commit(&broker, "g", &[(0, 0)]);
    let settings = offsets_topic(&broker);
    assert!(settings.to_properties().contains(&("segment.bytes", "1048576".to_owned())));
    assert!(settings.to_properties().contains(&("cleanup.policy", "compact".to_owned())));
    broker.close().unwrap();
    use_legacy_segment_size(&store);
    let older = settings.clone().segment_bytes(100 << 20);

    disk.set_capacity(Some(0));
    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    assert_eq!(offsets_topic(&broker), older, "a full disk must not prevent opening");
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
    drop(broker);
    disk.set_capacity(None);
    let broker = disk.open_broker(store.dir.path(), config()).unwrap();
    assert_eq!(offsets_topic(&broker), settings);
    assert_eq!(committed(&broker, "g"), [Some(0), None]);
    broker.close().unwrap();
    let file = store.dir.path().join("__consumer_offsets.topic");
    let before = fs::metadata(&file).unwrap().modified().unwrap();
    disk.open_broker(store.dir.path(), config()).unwrap().close().unwrap();
    assert_eq!(fs::metadata(&file).unwrap().modified().unwrap(), before, "once");
}

/// Rewrites the topic file of `__consumer_offsets` with the segment size of earlier releases.
fn use_legacy_segment_size(store: &TestDir) {
    let path = store.dir.path().join("__consumer_offsets.topic");
    let text = fs::read_to_string(&path).unwrap();
    let (body, _) = text.rsplit_once("crc32=").unwrap();
    assert!(body.contains("segment.bytes=1048576\n"));
    let body = body.replace("segment.bytes=1048576\n", "segment.bytes=104857600\n");
    fs::write(path, format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))).unwrap();
}
