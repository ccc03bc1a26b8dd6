//! Lazy creation of the partitions of `__consumer_offsets`: each is created when a group first needs it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, ErrorKind, FetchOptions, OffsetSpec, RepairOptions, TopicPartition};

use crate::search_size::search_size;
use crate::support::{
    SimulatedBroker, TestDir, consumer, eventually, no_fsync, open_read_only, poll_values, send_each, tp,
};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The partition of group "g": its Java hash code, 103, modulo 50.
const PARTITION_OF_G: i32 = 3;

fn commit(broker: &Broker, group: &str) {
    consumer(broker, group).commit_sync_offsets(&[(tp(0), 1.into())]).unwrap();
}

fn committed(broker: &Broker, group: &str) -> thalweg::Result<Option<i64>> {
    let found = consumer(broker, group).committed(&[tp(0)])?;
    Ok(found[0].1.as_ref().map(thalweg::OffsetAndMetadata::offset))
}

/// Returns the sorted numbers of the partitions whose directories exist.
fn created_partitions(dir: &Path) -> Vec<i32> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let numbers = names.filter_map(|name| name.strip_prefix(OFFSETS_TOPIC)?.strip_prefix('-')?.parse().ok());
    let mut numbers: Vec<_> = numbers.collect();
    numbers.sort_unstable();
    numbers
}

fn count_files(dir: &Path) -> usize {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
}

/// Asserts that every partition can be read, whether or not it has been created.
fn assert_readable(broker: &Broker, dir: &Path) {
    let reader = open_read_only(dir).unwrap();
    for topic in [broker.topic(OFFSETS_TOPIC).unwrap(), reader.topic(OFFSETS_TOPIC).unwrap()] {
        assert_eq!(topic.partitions(), 50);
    }
    for number in 0..50 {
        let name = TopicPartition::new(OFFSETS_TOPIC, number);
        for partition in [broker.partition(&name).unwrap(), reader.partition(&name).unwrap()] {
            eventually("the high watermark to reach the log end", || {
                partition.high_watermark().unwrap() == partition.log_end().unwrap()
            });
            let has_records = partition.high_watermark().unwrap() > 0;
            assert_eq!(has_records, created_partitions(dir).contains(&number), "{name}");
            assert_eq!(partition.fetch(0, &FetchOptions::new()).unwrap().is_empty(), !has_records);
            for spec in [OffsetSpec::Earliest, OffsetSpec::MaxTimestamp, OffsetSpec::Timestamp(0)] {
                let found = partition.list_offset(spec).unwrap();
                assert_eq!(found.is_some(), has_records || spec == OffsetSpec::Earliest, "{name} {spec:?}");
            }
        }
    }
}

#[test]
fn offsets_topic_partition_is_created_lazily_when_a_group_first_uses_it() {
    let store = TestDir::new();
    let dir = store.dir.path();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    assert_eq!(committed(&broker, "g").unwrap(), None);
    assert!(broker.topic(OFFSETS_TOPIC).is_err(), "reading offsets must not create the topic");
    let mut first = consumer(&broker, "g");
    first.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut first, 2).len(), 2);
    first.commit_sync().unwrap();
    first.close().unwrap();
    assert_eq!(created_partitions(dir), [PARTITION_OF_G]);
    assert!(count_files(dir) < 30, "{} files", count_files(dir));
    assert_readable(&broker, dir);

    broker.enforce_retention().unwrap();
    broker.compact_now().unwrap();
    assert!(broker.stats().compaction.failed.is_empty() && broker.stats().read_only_partitions == 0);
    let unknown = broker.delete_group("h").unwrap_err();
    assert!(matches!(unknown.kind(), ErrorKind::GroupIdNotFound { .. }), "{unknown}");
    let copy = dir.with_extension("copy");
    assert_eq!(broker.checkpoint(&copy).unwrap().partitions, 2);
    broker.close().unwrap();
    for dir in [dir, &copy] {
        let found = thalweg::verify(dir).unwrap();
        assert!(found.clean && found.worst() <= Some(thalweg::Severity::Note), "{found}");
        let report = thalweg::repair(dir, &RepairOptions::new().dry_run(true)).unwrap();
        assert!(report.steps.is_empty() && report.left.is_empty(), "{report}");
        let broker = crate::support::open(dir).unwrap();
        assert!(broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
        assert_eq!((committed(&broker, "g").unwrap(), created_partitions(dir)), (Some(2), vec![PARTITION_OF_G]));
        commit(&broker, "h");
        assert_eq!(created_partitions(dir), [PARTITION_OF_G, PARTITION_OF_G + 1]);
        broker.delete_group("g").unwrap();
        assert_eq!(broker.groups().len(), 1);
        assert_readable(&broker, dir);
    }
    fs::remove_dir_all(copy).unwrap();
}

#[test]
fn missing_offsets_partition_directory_is_reported_as_data_loss() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    commit(&broker, "g");
    broker.close().unwrap();
    fs::remove_dir_all(store.dir.path().join(format!("{OFFSETS_TOPIC}-{PARTITION_OF_G}"))).unwrap();
    assert_eq!(thalweg::verify(store.dir.path()).unwrap().worst(), Some(thalweg::Severity::Error));
    let broker = store.open();
    assert_eq!(broker.recovery().failed.len(), 1);
    let lost = committed(&broker, "g").unwrap_err();
    assert!(lost.to_string().contains("the directory of the partition is missing"), "{lost}");
    commit(&broker, "h");
    assert_eq!(created_partitions(store.dir.path()), [PARTITION_OF_G + 1]);
}

#[test]
fn offsets_partition_creation_never_overwrites_existing_directory() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    commit(&broker, "h");
    let dir = store.dir.path().join(format!("{OFFSETS_TOPIC}-{PARTITION_OF_G}"));
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("mine.txt"), "mine").unwrap();
    let mut blocked = consumer(&broker, "g");
    let error = blocked.commit_sync_offsets(&[(tp(0), 1.into())]).unwrap_err();
    assert!(error.to_string().contains(&format!("{OFFSETS_TOPIC}-{PARTITION_OF_G}")), "{error}");
    broker.close().unwrap();
    let broker = store.open();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    assert_eq!(broker.recovery().ignored, [format!("{OFFSETS_TOPIC}-{PARTITION_OF_G}")]);
    assert!(consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 1.into())]).is_err());
    assert_eq!(committed(&broker, "h").unwrap(), Some(1));
    assert_eq!(fs::read(dir.join("mine.txt")).unwrap(), b"mine");
    fs::remove_dir_all(&dir).unwrap();
    commit(&broker, "g");
    assert_eq!(committed(&broker, "g").unwrap(), Some(1));
}

/// This happens after a downgrade to the first release, which has no lazy partitions and treats them as missing.
#[test]
fn open_loads_offsets_partition_created_by_older_release() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    commit(&broker, "g");
    let path = |number: i32| store.dir.path().join(format!("{OFFSETS_TOPIC}-{number}"));
    let other = TestDir::new(); // a copy with the same topic id
    broker.checkpoint(other.dir.path()).unwrap();
    broker.close().unwrap();
    let broker = other.open();
    commit(&broker, "h");
    broker.close().unwrap();
    fs::rename(other.dir.path().join(format!("{OFFSETS_TOPIC}-{}", PARTITION_OF_G + 1)), path(PARTITION_OF_G + 1))
        .unwrap();
    fs::create_dir(path(7)).unwrap(); // as an interrupted creation leaves it
    let broker = store.open();
    assert_eq!(broker.recovery().removed, [format!("{OFFSETS_TOPIC}-7")]);
    assert_eq!((committed(&broker, "g").unwrap(), committed(&broker, "h").unwrap()), (Some(1), Some(1)));
    broker.close().unwrap();
    fs::remove_dir_all(path(PARTITION_OF_G + 1)).unwrap();
    assert_eq!(store.open().recovery().failed.len(), 1, "the adopted partition should now count as missing");
}

/// A group's partition depends on the partition count, which cannot be derived from the directories.
#[test]
fn groups_keep_their_partition_when_offsets_topic_file_is_lost() {
    for keeps_copy in [true, false] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        send_each(&broker, ["a"]);
        let groups = ["g", "orders", "billing"];
        for group in groups.iter() {
            commit(&broker, group);
        }
        broker.close().unwrap();
        fs::remove_file(store.dir.path().join("__consumer_offsets.topic")).unwrap();
        if !keeps_copy {
            let first = created_partitions(store.dir.path())[0];
            fs::remove_file(store.dir.path().join(format!("{OFFSETS_TOPIC}-{first}/thalweg-topic.copy"))).unwrap();
        }
        let broker = store.open();
        assert_eq!(broker.topic(OFFSETS_TOPIC).unwrap().partitions(), 50);
        for group in groups {
            assert_eq!(committed(&broker, group).unwrap(), Some(1), "{group}");
        }
        commit(&broker, "another");
        assert_eq!(committed(&broker, "another").unwrap(), Some(1));
    }
}

#[test]
fn first_group_join_is_safe_against_power_cuts() {
    let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, no_fsync());
    let syncs = |disk: &SimulatedDisk| SyncPoint::ALL.iter().map(|point| disk.count(*point)).sum::<usize>();
    let (before, first) = (syncs(&disk), disk.operations());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    assert_eq!(consumer.assignment(), [tp(0)]);
    // The syncs: two files of the partition together, its checkpoint, their directory entries, the partition's own
    // entry, the topic file and its entry, the group's record, and its start position.
    assert_eq!(syncs(&disk) - before, 9);
    consumer.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();

    let last = disk.operations();
    for at in (first..=last).filter(|at| (last - at).is_multiple_of(search_size(7, 1))) {
        for (survival, seed) in [(Survival::Nothing, 0), (Survival::Some, 1), (Survival::Some, 2), (Survival::Some, 3)]
        {
            let after = TestDir::new();
            disk.cut(&Cut { at, survival, seed }).write(store.dir.path(), after.dir.path()).unwrap();
            let broker = after.open();
            assert!(broker.recovery().is_whole(), "{at} {survival:?} {seed}: {}", broker.recovery());
            commit(&broker, "h");
            assert_eq!(broker.topic(OFFSETS_TOPIC).unwrap().partitions(), 50, "{at} {survival:?} {seed}");
            let is_acknowledged = at == disk.operations();
            assert!(committed(&broker, "g").unwrap().is_some() || !is_acknowledged);
        }
    }
}
