//! Commit latency while segments are sealed and flushed in the background.

use std::time::Duration;

use tempfile::TempDir;
use thalweg::scheduler::{Simulation, elapsed, thread};
use thalweg::simulation::{Background, SimulatedDisk, SyncPoint};
use thalweg::{Ack, Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::{block_on, in_virtual_time, no_fsync, tp, with_schedules};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Three records fill a segment, and overwrite the zeros that the first one adds.
fn start(broker: &Broker) -> impl Fn(i32) -> Ack + use<> {
    broker.create_topic("t", 2, TopicConfig::new().internal_segment_bytes(10_000)).unwrap();
    Background::of(broker).start_journal();
    let producer = broker.producer(ProducerConfig::new().batch_size(0).linger(5 * MILLISECOND)).unwrap();
    move |partition| producer.send(ProducerRecord::new("t", &[7; 3200]).partition(partition)).unwrap()
}

#[test]
fn commit_does_not_wait_for_the_sealing_of_rolled_segments() {
    const SYNC_TIME: Duration = Duration::from_millis(10);
    with_schedules(4, || {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        let send = start(&broker);
        (0..2).for_each(|partition| _ = send(partition).wait().unwrap());
        disk.set_sync_time(SYNC_TIME);
        for number in 0..16 {
            let (start, ack) = (elapsed(), send(number % 2));
            if number % 4 < 2 { ack.wait() } else { block_on(ack) }.unwrap();
            assert!(elapsed() - start < 2 * SYNC_TIME, "record {number} took {:?}", elapsed() - start);
        }
        thread::sleep(100 * SYNC_TIME);
        assert_eq!([SyncPoint::Commit, SyncPoint::SealedSegment].map(|point| disk.count(point)), [0, 4]);
    });
}

#[test]
fn flush_uses_the_journal_if_only_one_of_its_partitions_is_unsynced() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let send = start(&broker);
    let synced = send(0);
    Background::of(&broker).run_timers(); // the write requests a flush
    synced.wait().unwrap();
    let unsynced = send(1);
    Background::of(&broker).run_timers();
    assert!(unsynced.try_wait().is_none());
    Background::of(&broker).flush();
    unsynced.try_wait().unwrap().unwrap();
    assert_eq!(disk.count(SyncPoint::Commit), 0);
}

#[test]
fn records_without_a_waiter_share_a_background_sync_and_are_not_late() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        let send = start(&broker);
        let (before, first) = (disk.count(SyncPoint::Journal), send(0));
        thread::sleep(2 * MILLISECOND);
        let second = send(1);
        thread::sleep(4 * MILLISECOND);
        assert!([first, second].iter().all(|ack| matches!(ack.try_wait(), Some(Ok(_)))));
        assert_eq!([disk.count(SyncPoint::Journal) - before, disk.count(SyncPoint::Commit)], [1, 0]);
    });
}

#[test]
fn roll_in_mode_interval_is_sealed_between_commits_and_keeps_its_interval() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        let config = TopicConfig::new().durability(Durability::Interval).internal_segment_bytes(10_000);
        broker.create_topic("stream", 1, config).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let send = |topic| producer.send(ProducerRecord::new(topic, &[7; 6000])).unwrap().wait().unwrap();
        ["t", "stream", "stream"].into_iter().for_each(|topic| _ = send(topic));
        thread::sleep(100 * MILLISECOND);
        assert_eq!([SyncPoint::Commit, SyncPoint::SealedSegment].map(|point| disk.count(point)), [1, 1]);
        thread::sleep(910 * MILLISECOND);
        assert_eq!(send("stream").durable_offset, 2);
    });
}

/// Opens a broker that writes a checkpoint after 2 KiB, or in mode `Fsync` unasked after 16 KiB. Each sync takes a millisecond.
fn open_with_small_sizes(dir: &TempDir) -> (SimulatedDisk, Broker) {
    let disk = SimulatedDisk::new();
    disk.shrink_background_sizes();
    let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    disk.set_sync_time(MILLISECOND);
    (disk, broker)
}

#[test]
fn small_commits_do_not_wait_for_the_creation_of_the_journal() {
    in_virtual_time(|| {
        let dir = tempfile::tempdir().unwrap();
        let (disk, broker) = open_with_small_sizes(&dir);
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for number in 0..120 {
            let start = elapsed();
            let acks =
                [0, 1].map(|partition| producer.send(ProducerRecord::new("t", "x").partition(partition)).unwrap());
            acks.into_iter().for_each(|ack| _ = ack.wait().unwrap());
            assert!(elapsed() - start < 3 * MILLISECOND, "commit {number} took {:?}", elapsed() - start);
        }
        assert!(disk.count(SyncPoint::Journal) > 5);
    });
}

#[test]
fn unsynced_topic_is_written_back_only_while_there_are_commits() {
    for has_commits in [false, true] {
        in_virtual_time(move || {
            let dir = tempfile::tempdir().unwrap();
            let (disk, broker) = open_with_small_sizes(&dir);
            broker.create_topic("stream", 1, no_fsync()).unwrap();
            let producer = broker.producer(ProducerConfig::new()).unwrap();
            producer.send(ProducerRecord::new("stream", &[7; 10_000])).unwrap().wait().unwrap();
            if has_commits {
                producer.send(ProducerRecord::new("t", "x")).unwrap().wait().unwrap();
            }
            thread::sleep(Duration::from_secs(5));
            assert_eq!(disk.count(SyncPoint::CheckpointedSegment), usize::from(has_commits));
        });
    }
}

/// Returns how often `work` on the compacted topic `old` reaches the rare `path`.
fn count_during(path: &'static str, has_commits: bool, work: fn(&Broker, &TempDir)) -> u64 {
    let run = |has_work: bool| {
        let outcome = Simulation::new(1).run(move || {
            let ([dir, other], disk) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), SimulatedDisk::new());
            disk.shrink_background_sizes();
            let config = BrokerConfig::new().read_mode(thalweg::ReadMode::Pread); // the simulated disk never sees an unmapping
            let broker = disk.open_broker(dir.path(), config.clone()).unwrap();
            let settings = [("cleanup.policy", "compact,delete"), ("internal.segment.bytes", "10000")];
            broker.create_topic("old", 1, no_fsync_with(settings)).unwrap();
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
            for key in 0..40 {
                producer.send(ProducerRecord::new("old", &[7; 1000]).key(&[key / 2])).unwrap().detach();
            }
            drop(producer);
            broker.close().unwrap();
            let broker = disk.open_broker(dir.path(), config).unwrap();
            if has_commits {
                let producer = broker.producer(ProducerConfig::new()).unwrap();
                producer.send(ProducerRecord::new("t", "x")).unwrap().wait().unwrap();
            }
            if has_work {
                work(&broker, &other);
            }
            disk.kill();
        });
        assert_eq!(outcome.failure, None);
        outcome.reached.get(path).copied().unwrap_or(0)
    };
    run(true) - run(false)
}

fn no_fsync_with(settings: [(&str, &str); 2]) -> TopicConfig {
    TopicConfig::from_properties(settings).unwrap().durability(Durability::Os)
}

#[test]
fn each_kind_of_background_work_is_split_only_while_there_are_commits() {
    let (writes, deletions) = ("a sync is split into pieces", "a deleted file is shortened");
    type Work = fn(&Broker, &TempDir);
    let cases: [(&str, _, Work); 6] = [
        ("compaction", writes, |broker, _| _ = broker.compact_now().unwrap()),
        ("compaction", deletions, |broker, _| _ = broker.compact_now().unwrap()),
        ("backup", writes, |broker, dir| _ = broker.checkpoint(dir.path().join("backup")).unwrap()),
        ("journal", writes, |broker, _| Background::of(broker).start_journal()),
        ("topic deletion", deletions, |broker, _| broker.delete_topic("old").unwrap()),
        ("record deletion", deletions, |broker, _| {
            broker.partition(&thalweg::TopicPartition::new("old", 0)).unwrap().delete_records(30).unwrap();
        }),
    ];
    let counts = cases.map(|(name, path, work)| (name, path, [false, true].map(|busy| count_during(path, busy, work))));
    assert!(counts.iter().all(|(.., [idle, busy])| *idle == 0 && *busy > 0), "{counts:#?}");
}

#[test]
fn open_after_a_kill_reads_only_the_end_of_a_busy_segment() {
    in_virtual_time(|| {
        let dir = tempfile::tempdir().unwrap();
        let (disk, broker) = open_with_small_sizes(&dir);
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..100 {
            let start = elapsed();
            producer.send(ProducerRecord::new("t", &[7; 1000]).partition(0)).unwrap().wait().unwrap();
            assert!(elapsed() - start < 3 * MILLISECOND, "a commit should wait for one other sync at most");
            thread::sleep(MILLISECOND / 10); // simulated locks are not fair
        }
        disk.kill();
        drop((producer, broker));
        disk.restart();
        let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
        assert_eq!(broker.partition(&tp(0)).unwrap().log_end().unwrap(), 100);
        assert!(broker.recovery().scanned_bytes() < 20_000, "{}", broker.recovery().scanned_bytes());
    });
}
