//! Online backups with `Broker::checkpoint`.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, CheckpointReport, Durability, ErrorKind, FetchOptions, Offset, OnCorruption, Severity,
    TopicConfig, verify,
};

use crate::support::{TestDir, all_values, consumer, no_fsync, open, overwrite, producer, send_each, tp};

fn value(offset: Offset) -> Vec<u8> {
    offset.to_be_bytes().repeat(4)
}

/// Verifies and opens the backup, and compares its records with those sent. Returns the start and end offsets of `t-0`.
fn check_copy(copy: &Path) -> (Offset, Offset) {
    let found = verify(copy).unwrap();
    assert!(found.clean && found.worst() < Some(Severity::Warning), "{found}");
    let broker = open(copy).unwrap();
    assert!(broker.recovery().clean && broker.recovery().failed.is_empty(), "{}", broker.recovery());
    assert_eq!((broker.recovery().scanned_bytes(), broker.recovery().cut_bytes()), (0, 0));
    let partition = broker.partition(&tp(0)).unwrap();
    let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
    let mut offset = start;
    while offset < end {
        for record in partition.fetch(offset, &FetchOptions::new()).unwrap().decode(true).unwrap().iter() {
            assert_eq!((record.offset(), record.value().unwrap()), (offset, &value(offset)[..]));
            offset += 1;
        }
    }
    broker.close().unwrap();
    (start, end)
}

fn copy_of(broker: &Broker) -> (tempfile::TempDir, std::path::PathBuf, CheckpointReport) {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backup");
    let report = broker.checkpoint(&target).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary directory should remain");
    (dir, target, report)
}

/// Defends D17.
#[test]
fn backup_is_complete_and_independent_of_source() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync().internal_segment_bytes(700));
    send_each(&broker, (0..50).map(value));
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 33.into())]).unwrap();
    let (_dir, copy, report) = copy_of(&broker);
    assert_eq!((report.topics, report.partitions), (2, 3));
    assert!(report.linked_segments > 3 && report.linked_bytes > 2000, "{report}");
    assert_eq!(report.copied_segments, 3, "only the last segment of each partition should be copied: {report}");
    send_each(&broker, (50..60).map(value));
    assert_eq!(check_copy(&copy), (0, 50));

    let other = open(&copy).unwrap();
    assert_eq!(other.topic("t").unwrap().id(), broker.topic("t").unwrap().id());
    assert_eq!(consumer(&other, "g").committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset(), 33);
    assert_eq!(send_each(&other, ["elsewhere"]), [50]);
    other.partition(&tp(0)).unwrap().delete_records(40).unwrap();
    other.close().unwrap();
    assert_eq!(all_values(&broker), (0..60).map(value).collect::<Vec<_>>());
    broker.close().unwrap();
    assert!(verify(store.dir.path()).unwrap().findings.is_empty());
}

#[test]
fn backup_survives_deletion_of_source_segments() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700));
    send_each(&broker, (0..50).map(value));
    let (_dir, copy, _) = copy_of(&broker);
    broker.partition(&tp(0)).unwrap().delete_records(50).unwrap();
    broker.close().unwrap();
    fs::remove_dir_all(store.dir.path().join("t-0")).unwrap();
    assert_eq!(check_copy(&copy), (0, 50));
}

#[test]
fn backup_preserves_log_start_and_end_offsets_even_of_empty_log() {
    for deleted in [0, 23, 50] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700));
        if deleted > 0 {
            send_each(&broker, (0..50).map(value));
            broker.partition(&tp(0)).unwrap().delete_records(deleted).unwrap();
        }
        let (_dir, copy, _) = copy_of(&broker);
        assert_eq!(check_copy(&copy), (deleted, if deleted > 0 { 50 } else { 0 }));
    }
}

#[test]
fn backup_rejects_non_empty_target_and_target_inside_source() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let dir = tempfile::tempdir().unwrap();
    broker.checkpoint(dir.path()).unwrap(); // an empty target is accepted
    let error = broker.checkpoint(dir.path()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Io { .. }), "{error}");
    let inside = broker.checkpoint(store.dir.path().join("backup")).unwrap_err();
    assert!(matches!(inside.kind(), ErrorKind::IllegalArgument { .. }), "{inside}");
    check_copy(dir.path());
}

#[test]
fn backup_fails_if_a_partition_failed_to_load() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    broker.close().unwrap();
    fs::remove_dir_all(store.dir.path().join("t-1")).unwrap();
    let broker = store.open();
    let dir = tempfile::tempdir().unwrap();
    broker.checkpoint(dir.path().join("backup")).unwrap_err();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a failed backup must leave nothing");
}

/// Sets the stop flag on drop, so that the other threads also stop if this one panics.
pub(super) struct StopOnDrop<'a>(pub(super) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Defends D17.
#[test]
fn backup_taken_during_appends_is_consistent() {
    for durability in [Durability::Os, Durability::Fsync] {
        let store = TestDir::new();
        let config = TopicConfig::new().durability(durability).internal_segment_bytes(10_000).index_interval_bytes(200);
        let broker = store.open_with_topic(1, config.retention_bytes(Some(50_000)));
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let appending = scope.spawn(|| {
                let producer = producer(&broker);
                let mut sent = 0;
                let partition = broker.partition(&tp(0)).unwrap();
                while !stop.load(Ordering::Relaxed) {
                    if partition.size().unwrap() > 150_000 {
                        std::thread::yield_now(); // let retention catch up
                        continue;
                    }
                    let value = value(sent);
                    let record = thalweg::ProducerRecord::new("t", &value).partition(0);
                    assert_eq!(producer.send(record).unwrap().wait().unwrap().offset, sent);
                    sent += 1;
                }
                sent
            });
            scope.spawn(|| {
                let mut consumer = consumer(&broker, "g");
                let mut created = 0;
                while !stop.load(Ordering::Relaxed) {
                    let end = broker.partition(&tp(0)).unwrap().high_watermark().unwrap();
                    consumer.commit_sync_offsets(&[(tp(0), end.into())]).unwrap();
                    broker.enforce_retention().unwrap();
                    created += 1;
                    if [5, 50].contains(&created) {
                        broker.create_topic(&format!("new{created}"), 1, no_fsync()).unwrap();
                    }
                }
                consumer.close().unwrap();
            });
            let _stop = StopOnDrop(&stop);
            let (mut before, mut copies) = (0, 0);
            while copies < 3 {
                let acknowledged = broker.partition(&tp(0)).unwrap().high_watermark().unwrap();
                if acknowledged < before + 60 {
                    std::thread::yield_now();
                    continue;
                }
                let (_dir, copy, _) = copy_of(&broker);
                let (_, end) = check_copy(&copy);
                assert!(acknowledged <= end, "the backup must contain every record acknowledged before the call");
                let other = open(&copy).unwrap();
                let committed = consumer(&other, "g").committed(&[tp(0)]).unwrap()[0].1.clone();
                assert!(committed.is_none_or(|committed| committed.offset() <= end));
                (before, copies) = (end, copies + 1);
            }
            stop.store(true, Ordering::Relaxed);
            assert!(appending.join().unwrap() >= before);
        });
        broker.close().unwrap();
        let found = verify(store.dir.path()).unwrap();
        assert!(found.worst() < Some(Severity::Warning), "{found}");
    }
}

#[test]
fn backup_preserves_log_end_offset_when_log_ends_in_offset_gap() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    send_each(&broker, (0..3).map(value));
    broker.close().unwrap();
    // Simulate an imported compacted log: offsets 3 to 9 are gone, and nothing was appended since.
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    fs::write(store.file("00000000000000000010.log"), "").unwrap();
    let broker = store.open();
    assert_eq!(broker.partition(&tp(0)).unwrap().log_end().unwrap(), 10);
    let (_dir, copy, _) = copy_of(&broker);
    let copy = open(&copy).unwrap();
    assert!(copy.recovery().is_whole(), "{}", copy.recovery());
    assert_eq!(copy.partition(&tp(0)).unwrap().log_end().unwrap(), 10);
    assert_eq!(send_each(&copy, ["x"]), [10]);
}

#[test]
#[cfg(unix)]
fn backup_rejects_indirect_paths_into_the_source_directory() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let elsewhere = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(store.dir.path(), elsewhere.path().join("link")).unwrap();
    let name = store.dir.path().file_name().unwrap();
    let before = store.topic_entries();
    for target in [
        store.dir.path().join("backup"),
        elsewhere.path().join("link/backup"),
        elsewhere.path().join("link/t-0/a/b"),
        store.dir.path().join("..").join(name).join("backup"),
        elsewhere.path().join("none/../link/backup"),
    ] {
        let error = broker.checkpoint(&target).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{}: {error}", target.display());
    }
    assert_eq!(store.topic_entries(), before);
    assert!(
        !fs::read_dir(store.dir.path()).unwrap().any(|entry| entry
            .unwrap()
            .path()
            .extension()
            .is_some_and(|e| e == "tmp"))
    );
    broker.checkpoint(elsewhere.path().join("backup")).unwrap();
}

/// Modifies a directory so that its log ends inside a segment that the source and the backup share by a hard link.
type TruncateLog = fn(&Path, &[Offset]);

fn remove_segments(directory: &Path, bases: &[Offset], lost: std::ops::Range<usize>) {
    for base in &bases[lost] {
        fs::remove_file(directory.join(format!("t-0/{base:020}.log"))).unwrap();
    }
}

/// Defends D17.
#[test]
fn truncating_source_or_backup_leaves_the_other_intact() {
    let changes: [TruncateLog; 4] = [
        |directory, bases| {
            remove_segments(directory, bases, 2..3);
            thalweg::repair(directory, &thalweg::RepairOptions::new().cut_damage(true)).unwrap();
        },
        |directory, bases| {
            remove_segments(directory, bases, 2..bases.len());
            thalweg::repair(directory, &thalweg::RepairOptions::new().accept_loss(true)).unwrap();
        },
        |directory, bases| remove_segments(directory, bases, 2..bases.len()), // on.corruption=truncate
        |directory, bases| {
            // Corrupt a log that has no checkpoint.
            fs::remove_file(directory.join("t-0/thalweg-checkpoint")).unwrap();
            let path = directory.join(format!("t-0/{:020}.log", bases[1]));
            let mut content = fs::read(&path).unwrap();
            let last = content.len() - 1;
            content[last] ^= 1;
            fs::remove_file(&path).unwrap(); // breaks the hard link, so the other directory keeps its bytes
            fs::write(&path, &content[..]).unwrap();
        },
    ];
    for change in changes {
        for swapped in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
            let broker = open(&data).unwrap();
            let config = no_fsync().internal_segment_bytes(500).on_corruption(OnCorruption::Truncate);
            broker.create_topic("t", 1, config.clone()).unwrap();
            send_each(&broker, (0..30).map(|_| "v"));
            broker.checkpoint(&backup).unwrap();
            broker.close().unwrap();
            let (changed, other) = if swapped { (&backup, &data) } else { (&data, &backup) };
            let mut bases: Vec<Offset> = fs::read_dir(changed.join("t-0"))
                .unwrap()
                .filter_map(|entry| entry.unwrap().file_name().to_str()?.strip_suffix(".log")?.parse().ok())
                .collect();
            bases.sort();
            change(changed, &bases);
            let broker = open(changed).unwrap();
            broker.alter_topic("t", config.internal_segment_bytes(100_000)).unwrap(); // the append then goes into the last segment
            assert!(send_each(&broker, ["X"])[0] < 30);
            broker.close().unwrap();
            let found = verify(other).unwrap();
            assert!(found.worst() < Some(Severity::Warning), "{found}");
            let broker = open(other).unwrap();
            assert!(all_values(&broker).iter().all(|value| value == b"v") && all_values(&broker).len() == 30);
        }
    }
}

/// Recovery truncates a segment by copying its prefix. If the disk has no space for the copy, it must not truncate a file that
/// a backup shares.
#[test]
fn truncation_on_full_disk_leaves_hard_linked_backup_intact() {
    const ENOSPC: i32 = 28;
    for writes_before_fault in 0..8 {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
        let broker = open(&data).unwrap();
        let config = no_fsync().internal_segment_bytes(500).on_corruption(OnCorruption::Truncate);
        broker.create_topic("t", 1, config).unwrap();
        send_each(&broker, (0..30).map(|_| "v"));
        broker.checkpoint(&backup).unwrap();
        broker.close().unwrap();

        let segment = "t-0/00000000000000000000.log";
        fs::remove_file(data.join("t-0/thalweg-checkpoint")).unwrap();
        overwrite(&data.join(segment), 200, &[0xff; 4]);
        let shared = fs::read(backup.join(segment)).unwrap();
        disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(0).after(writes_before_fault));
        drop(disk.open_broker(&data, BrokerConfig::new().store_reserve_bytes(0)));
        assert!(fs::read(backup.join(segment)).unwrap() == shared, "fault after {writes_before_fault} writes");
        assert!(!all_values(&open(&data).unwrap()).is_empty(), "the log must recover once there is space");
    }
}
