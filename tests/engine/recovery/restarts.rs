//! Tests of the syncs in an open after a kill, and of hard-linked and incremental copies of a directory.

use std::fs;
use std::path::Path;

use thalweg::simulation::{Background, SimulatedDisk, SyncPoint};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::tp;

fn send_to(broker: &Broker, partitions: std::ops::Range<i32>, count: usize) {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for _ in 0..count {
        for partition in partitions.clone() {
            producer.send(ProducerRecord::new("t", &[7; 100]).partition(partition)).unwrap().detach();
        }
        producer.flush().unwrap();
    }
}

/// Returns the descriptions of the syncs that `work` makes.
fn syncs_of<T>(disk: &SimulatedDisk, work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let before = disk.operations();
    let result = work();
    let operations = disk.history().into_iter().skip(before).map(|operation| operation.to_string());
    (result, operations.filter(|operation| operation.starts_with("sync")).collect())
}

#[test]
fn open_after_a_kill_syncs_no_idle_partition() {
    for durability in [Durability::Fsync, Durability::Interval, Durability::Os] {
        let dir = tempfile::tempdir().unwrap();
        let disk = SimulatedDisk::new();
        let open = || disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
        let broker = open();
        broker.create_topic("t", 4, TopicConfig::new().durability(durability)).unwrap();
        send_to(&broker, 0..3, 1); // the last partition stays empty
        broker.close().unwrap();
        let broker = open();
        send_to(&broker, 0..1, 1);
        disk.kill_broker(broker);

        let (broker, syncs) = syncs_of(&disk, open);
        let is_synced = [0, 1, 2, 3].map(|number| syncs.iter().any(|sync| sync.contains(&format!("t-{number}"))));
        assert_eq!(is_synced, [true, false, false, false], "{durability:?}: {syncs:?}");
        assert_eq!([0, 1, 2, 3].map(|number| broker.partition(&tp(number)).unwrap().log_end().unwrap()), [2, 1, 1, 0]);
    }
}

#[test]
fn recovered_partition_becomes_idle_again() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let open = || disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    let broker = open();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    send_to(&broker, 0..1, 1);
    disk.kill_broker(broker);
    let broker = open();
    Background::of(&broker).run().unwrap();
    disk.kill_broker(broker);
    let (_broker, syncs) = syncs_of(&disk, open);
    assert!(!syncs.iter().any(|sync| sync.contains("t-0")), "{syncs:?}");
}

#[test]
fn recovery_does_not_sync_again_what_the_replay_has_synced() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let open = || disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    let broker = open();
    broker.create_topic("t", 8, TopicConfig::new()).unwrap();
    Background::of(&broker).start_journal();
    send_to(&broker, 0..8, 3);
    disk.kill_broker(broker);

    let points = [SyncPoint::ReplayedSegment, SyncPoint::RecoveredSegment, SyncPoint::RecoveredNames];
    let before = points.map(|point| disk.count(point));
    assert!(open().recovery().is_whole());
    assert_eq!(points.map(|point| disk.count(point)), [before[0] + 8, before[1], before[2]]);
}

#[test]
fn records_that_only_the_page_cache_has_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let open = || disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    let broker = open();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    send_to(&broker, 0..1, 5);
    disk.kill_broker(broker);
    let segment = dir.path().join("data/t-0/00000000000000000000.log");
    disk.fail_writeback(&segment).unwrap();
    assert_eq!(open().partition(&tp(0)).unwrap().log_end().unwrap(), 5);
}

/// Links all files of `from` into `to`, and returns the links with their contents.
fn link_all(from: &Path, to: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    fs::create_dir(to).unwrap();
    let mut linked = Vec::new();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let link = to.join(entry.file_name());
        if entry.path().is_dir() {
            linked.extend(link_all(&entry.path(), &link));
        } else {
            fs::hard_link(entry.path(), &link).unwrap();
            linked.push((link, fs::read(entry.path()).unwrap()));
        }
    }
    linked
}

/// Defends D17.
#[test]
#[cfg(unix)]
fn hard_linked_copy_keeps_every_byte_whatever_the_original_does() {
    for capacity in [None, Some(0)] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let config = || BrokerConfig::new().store_reserve_bytes(4096);
        let abort = |broker: &Broker| {
            let producer = broker.producer(ProducerConfig::new().transactional_id("x"))?;
            producer.init_transactions()?;
            producer.begin_transaction()?;
            producer.send(ProducerRecord::new("t", "aborted"))?.wait()?;
            producer.abort_transaction()
        };
        let broker = Broker::open_with(&data, config()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        send_to(&broker, 0..1, 30);
        abort(&broker).unwrap();
        broker.close().unwrap();
        let linked = link_all(&data, &dir.path().join("copy"));

        let disk = SimulatedDisk::new();
        let broker = disk.open_broker(&data, config()).unwrap();
        disk.set_capacity(capacity);
        assert_eq!(broker.partition(&tp(0)).unwrap().delete_records(2).is_ok(), capacity.is_none());
        disk.set_capacity(None);
        abort(&broker).unwrap();
        broker.close().unwrap();
        for (link, content) in linked {
            assert!(fs::read(&link).unwrap() == content, "{} has changed", link.display());
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn mapped_appends_change_the_modification_time_of_an_idle_broker() {
    use std::time::{Duration, UNIX_EPOCH};

    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    send_to(&broker, 0..1, 20);
    let segment = fs::File::options().write(true).open(dir.path().join("t-0/00000000000000000000.log")).unwrap();
    segment.set_modified(UNIX_EPOCH).unwrap();
    send_to(&broker, 0..1, 1);
    let is_write_map = |line: &str| line.contains(" rw-s ") && line.contains(dir.path().to_str().unwrap());
    if !fs::read_to_string("/proc/self/maps").unwrap().lines().any(is_write_map) {
        return println!("skipped: segments are not mapped for appends on this file system");
    }
    let has_changed = (0..1500).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        segment.metadata().unwrap().modified().unwrap() != UNIX_EPOCH
    });
    assert!(has_changed);
}
