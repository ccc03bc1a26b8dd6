//! Groups, share groups and transactions while a partition or topic is unavailable, and after it is back.

use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thalweg::queue::QueueConfig;
use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, BrokerConfig, FetchOptions, OffsetReset, Result, TopicConfig, TopicPartition};

use crate::support::{HOUR, TestDir, consumer, no_fsync, open_read_only, overwrite, send_each, tp};

const OFFSETS: &str = "__consumer_offsets";
const SHARE_STATE: &str = "__share_group_state";
const FIRST_SEGMENT: &str = "00000000000000000000.log";

fn config() -> BrokerConfig {
    BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1)
}

fn open(store: &TestDir) -> (Broker, SimulatedDisk) {
    let disk = SimulatedDisk::new();
    (disk.open_broker(store.dir.path(), config()).unwrap(), disk)
}

fn cut_power(store: &TestDir, disk: &SimulatedDisk) -> TestDir {
    let (after, cut) = (TestDir::new(), Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 });
    disk.cut(&cut).write(store.dir.path(), after.dir.path()).unwrap();
    after
}

/// Files that are moved out of the data directory until this value is dropped.
struct Outage {
    aside: TestDir,
    paths: Vec<PathBuf>,
}

/// The ways in which a topic with one partition becomes unavailable.
const OUTAGES: [fn(&TestDir, &str) -> Outage; 3] = [
    |store, topic| Outage::missing(store, &[format!("{topic}-0")]),
    |store, topic| Outage::emptied(store, &[format!("{topic}.topic"), format!("{topic}-0/thalweg-topic.copy")]),
    |store, topic| Outage::emptied(store, &[format!("{topic}-0/{FIRST_SEGMENT}")]),
];

impl Outage {
    fn missing(store: &TestDir, names: &[String]) -> Self {
        let paths = names.iter().map(|name| store.dir.path().join(name)).filter(|path| path.exists()).collect();
        let outage = Outage { aside: TestDir::new(), paths };
        assert!(!outage.paths.is_empty(), "{names:?}");
        for (number, path) in outage.paths.iter().enumerate() {
            fs::rename(path, outage.aside.dir.path().join(number.to_string())).unwrap();
        }
        outage
    }

    fn emptied(store: &TestDir, names: &[String]) -> Self {
        let outage = Outage::missing(store, names);
        outage.paths.iter().for_each(|path| fs::write(path, "").unwrap());
        outage
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        for (number, path) in self.paths.iter().enumerate() {
            fs::rename(self.aside.dir.path().join(number.to_string()), path).unwrap();
        }
    }
}

/// Creates the queue `t` with five jobs. It has finished three, and the group `g` has read three.
fn fill(broker: &Broker, topic: TopicConfig) {
    let queue = broker.queue_with("t", QueueConfig::new().topic(topic)).unwrap();
    send_each(broker, [[7; 100]; 5]);
    for _ in 0..3 {
        queue.take(Duration::ZERO).unwrap().unwrap().accept().wait().unwrap();
    }
    broker.alter_group_offsets("g", &[(tp(0), 3.into())]).unwrap();
}

fn closed_store() -> TestDir {
    let store = TestDir::new();
    let (broker, _) = open(&store);
    fill(&broker, TopicConfig::new().retention(None));
    broker.close().unwrap();
    store
}

/// Returns the next offsets of the group and of the queue.
fn progress(broker: &Broker) -> (i64, i64) {
    let committed = broker.group("g").unwrap().offsets[0].committed.as_ref().unwrap().offset();
    (committed, broker.share_group("t").unwrap().partitions[0].start)
}

#[track_caller]
fn assert_unavailable<T: Debug>(answer: Result<T>) {
    let error = answer.unwrap_err();
    assert!(error.is_storage(), "{error}");
}

#[test]
fn unavailable_groups_are_errors_and_not_missing_from_lists() {
    for start in OUTAGES {
        let store = closed_store();
        let outage = start(&store, OFFSETS);
        let (broker, _) = open(&store);
        assert_unavailable(broker.try_groups());
        assert_unavailable(broker.group("g"));
        assert_unavailable(broker.share_group("t"));
        assert_unavailable(broker.delete_share_group_offsets("t", "t"));
        assert_unavailable(open_read_only(store.dir.path()).unwrap().groups());
        send_each(&broker, ["more"]);
        drop((broker, outage));
        assert_eq!(progress(&open(&store).0), (3, 3));
    }
}

/// Defends D35.
#[test]
fn unavailable_share_state_is_neither_reset_nor_deleted() {
    for start in OUTAGES {
        let store = closed_store();
        let outage = start(&store, SHARE_STATE);
        let (broker, _) = open(&store);
        assert_unavailable(broker.reset_share_group_offsets("t", &[tp(0)], OffsetReset::Latest));
        assert_unavailable(broker.delete_share_group_offsets("t", "t"));
        assert_unavailable(broker.delete_group("t"));
        assert_unavailable(broker.share_group("t"));
        assert_unavailable(open_read_only(store.dir.path()).unwrap().share_group("t"));
        Background::of(&broker).run().unwrap();
        drop((broker, outage));
        assert_eq!(progress(&open(&store).0), (3, 3));
    }
}

/// Defends D35.
#[test]
fn progress_in_an_unavailable_topic_has_no_lag_and_does_not_expire() {
    for start in OUTAGES {
        let store = closed_store();
        let outage = start(&store, "t");
        let ((broker, disk), reader) = (open(&store), open_read_only(store.dir.path()).unwrap());
        for group in [broker.group("g"), reader.group("g")] {
            assert_eq!(group.unwrap().offsets[0].lag(), None);
        }
        for group in [broker.share_group("t"), reader.share_group("t")] {
            match group {
                Ok(group) => assert_eq!(group.partitions[0].backlog, None),
                error => assert_unavailable(error),
            }
        }
        assert_eq!(broker.stats().read_only_partitions, 1);
        assert_unavailable(broker.partition(&tp(0)).and_then(|log| log.fetch(6, &FetchOptions::new())));
        assert_unavailable(broker.queue("t").and_then(|queue| queue.take(Duration::ZERO).map(drop)));
        disk.clock().advance(1000 * HOUR);
        Background::of(&broker).expire_offsets().unwrap();
        drop((broker, outage));
        assert_eq!(progress(&open(&store).0), (3, 3));
    }
}

#[test]
fn unreadable_topic_fails_lists_and_subscriptions() {
    let store = closed_store();
    let _outage = OUTAGES[1](&store, "t");
    let (broker, _) = open(&store);
    assert_unavailable(broker.try_topics());
    let mut consumer = consumer(&broker, "g");
    assert_unavailable(consumer.list_topics());
    consumer.subscribe(&["t"]).unwrap();
    assert_unavailable(consumer.poll(Duration::ZERO));
}

#[test]
fn share_state_outlives_the_absence_of_all_files_of_its_topic() {
    let store = closed_store();
    let outage = Outage::missing(&store, &["t.topic".into(), "t-0".into()]);
    drop((open(&store), outage));
    assert_eq!(progress(&open(&store).0), (3, 3));
}

#[test]
fn share_state_that_is_deleted_while_its_topic_is_unreadable_stays_deleted() {
    let store = closed_store();
    let outage = OUTAGES[1](&store, "t");
    open(&store).0.delete_share_group_offsets("t", "t").unwrap();
    drop(outage);
    assert_eq!(open(&store).0.share_group("t").unwrap().partitions, []);
}

/// Defends D35.
#[test]
fn jobs_in_a_missing_segment_are_not_given_up() {
    for start in [Outage::missing, Outage::emptied] {
        let store = TestDir::new();
        fill(&open(&store).0, TopicConfig::new().retention(None).internal_segment_bytes(256));
        let outage = start(&store, &["t-0/00000000000000000003.log".into()]);
        let (broker, _) = open(&store);
        assert_unavailable(broker.queue("t").and_then(|queue| queue.take(Duration::ZERO).map(drop)));
        Background::of(&broker).run_timers();
        drop((broker, outage));
        assert_eq!(open(&store).0.queue("t").unwrap().run_due(|_| ()).unwrap(), 2);
    }
}

#[test]
fn offsets_before_a_corrupt_batch_are_not_used() {
    let store = closed_store();
    let (broker, _) = open(&store);
    let commit = |offset: i64| broker.alter_group_offsets("g", &[(tp(0), offset.into())]).unwrap();
    (100..130).for_each(commit); // beyond the end of the log, so an open would try to lower them
    let size = broker.partition(&TopicPartition::new(OFFSETS, 0)).unwrap().size().unwrap();
    commit(4);
    broker.close().unwrap();
    overwrite(&store.dir.path().join(format!("{OFFSETS}-0/{FIRST_SEGMENT}")), size as usize - 4, b"bad!");
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
    let broker = SimulatedDisk::new().open_broker(store.dir.path(), config().fetch_max_bytes(1024)).unwrap();
    assert!(!broker.recovery().is_whole());
    assert_eq!(broker.groups(), []);
    assert_unavailable(broker.try_groups());
}

/// Returns a directory in which a power cut has lost all records of `t`, but not the progress in them.
fn store_with_lost_records() -> TestDir {
    let store = TestDir::new();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(store.dir.path(), config().journal_max_bytes(0)).unwrap();
    fill(&broker, no_fsync());
    cut_power(&store, &disk)
}

/// Defends D7.
#[test]
fn progress_that_is_unavailable_after_a_power_cut_is_lowered_when_it_is_back() {
    for topic in [OFFSETS, SHARE_STATE] {
        for outages in [[0, 1], [1, 0]] {
            let store = store_with_lost_records();
            for outage in outages {
                let _outage = OUTAGES[outage](&store, topic);
                let (broker, _) = open(&store);
                assert_unavailable(broker.share_group("t"));
                send_each(&broker, ["new"; 4]);
            }
            let (broker, disk) = open(&store);
            assert_eq!((progress(&broker), broker.recovery().clamped_offsets), ((0, 0), 1), "{topic}");
            assert_eq!(disk.count(SyncPoint::RecoveredEnds), 1);
            broker.alter_group_offsets("g", &[(tp(0), 8.into())]).unwrap();
            assert_eq!(broker.queue("t").unwrap().run_due(|_| ()).unwrap(), 8);
            broker.close().unwrap();
            assert_eq!(progress(&open(&store).0), (8, 8), "progress is lowered only once");
        }
    }
}

#[test]
fn log_accepts_appends_only_if_its_end_is_durable_for_unavailable_groups() {
    let mut rejections = 0;
    for skipped in 0.. {
        let (store, disk) = (store_with_lost_records(), SimulatedDisk::new());
        let _outage = OUTAGES[0](&store, OFFSETS);
        disk.fail(Fault::of(OperationKind::Rename).after(skipped).for_ever());
        let Ok(broker) = disk.open_broker(store.dir.path(), config()) else { continue };
        disk.heal();
        let record = thalweg::ProducerRecord::new("t", "new");
        if crate::support::producer(&broker).send(record).and_then(|ack| ack.wait()).is_ok() {
            assert!(cut_power(&store, &disk).dir.path().join("thalweg.recovered-ends").exists());
            break;
        }
        rejections += 1;
    }
    assert!(0 < rejections);
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn metrics_name_what_is_unavailable_instead_of_reporting_no_lag() {
    for start in OUTAGES {
        let store = closed_store();
        let _outage = start(&store, "t");
        let _broker = store.open_with(config());
        let metrics = Broker::connect(store.dir.path()).unwrap().metrics().unwrap();
        assert!(!metrics.contains("topic=\"t\""), "{metrics}");
        for (kind, name) in [("topic", "t"), ("group", "t"), ("group", "g")] {
            assert!(
                metrics.contains(&format!("thalweg_unavailable{{kind=\"{kind}\",name=\"{name}\"}} 1")),
                "{metrics}"
            );
        }
    }
}

#[test]
fn progress_is_lowered_even_if_one_copy_of_the_log_ends_is_missing_or_empty() {
    for name in ["thalweg.recovered-ends", "thalweg.recovered-ends.copy"] {
        for is_missing in [false, true] {
            let store = store_with_lost_records();
            let outage = OUTAGES[0](&store, OFFSETS);
            send_each(&open(&store).0, ["new"; 4]);
            drop(outage);
            let path = store.dir.path().join(name);
            if is_missing { fs::remove_file(path) } else { fs::write(path, "") }.unwrap();
            assert_eq!(progress(&open(&store).0), (0, 0), "{name}");
        }
    }
}

#[test]
fn half_created_partition_that_was_unreadable_once_is_not_reported_as_lost() {
    let store = TestDir::new();
    let commit = |broker: &Broker, group| consumer(broker, group).commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
    commit(&store.open_with_topic(1, no_fsync()), "a");
    let leftover = store.dir.path().join(format!("{OFFSETS}-0"));
    fs::create_dir(&leftover).unwrap();

    let disk = SimulatedDisk::new();
    disk.make_unreadable(&leftover).unwrap();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    assert_eq!(broker.recovery().failed.len(), 1);
    commit(&broker, "b"); // rewrites the topic file
    drop(broker);

    assert!(store.open().recovery().failed.is_empty());
    assert!(!leftover.exists());
}
