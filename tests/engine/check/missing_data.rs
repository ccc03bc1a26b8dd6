//! `verify` and `verify_live` never pass missing or unreadable data, and do not take concurrent changes for it.

use std::fs;
use std::path::PathBuf;

use thalweg::admin::verify_live;
use thalweg::{CleanupPolicy, ProducerRecord, RepairOptions, Severity, Verification, repair, verify};

use crate::search_size::search_size;
use crate::support::{TestDir, no_fsync, overwrite, producer, send_each, tp};

/// Creates a closed directory whose topic `t` has several segments in the first of two partitions.
fn store(policy: CleanupPolicy) -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync().internal_segment_bytes(500).cleanup_policy(policy));
    let producer = producer(&broker);
    for number in 0..30_u8 {
        producer.send(ProducerRecord::new("t", "v").key(&[number.max(1)]).partition(0)).unwrap().wait().unwrap();
    }
    broker.compact_now().unwrap();
    broker.close().unwrap();
    store
}

fn files(store: &TestDir, ending: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(store.file("")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths.filter(|path| path.to_str().unwrap().ends_with(ending)).collect();
    files.sort();
    files
}

fn check_both_ways(store: &TestDir) -> [Verification; 2] {
    [verify(store.dir.path()).unwrap(), verify_live(store.dir.path()).unwrap()]
}

/// Defends D6.
#[test]
fn missing_or_emptied_segment_or_partition_is_an_error() {
    for policy in [CleanupPolicy::Delete, CleanupPolicy::Compact] {
        let store = store(policy);
        files(&store, "index").iter().for_each(|index| fs::remove_file(index).unwrap());
        let aside = store.dir.path().join("aside");
        let expect_error = |path: &PathBuf| {
            for found in check_both_ways(&store) {
                assert_eq!(found.worst(), Some(Severity::Error), "{policy:?} {path:?}: {found}");
            }
        };
        for path in
            files(&store, ".log").into_iter().chain(["t-0", "t-1", "t.topic"].map(|name| store.dir.path().join(name)))
        {
            fs::rename(&path, &aside).unwrap();
            expect_error(&path);
            if aside.is_dir() {
                assert_eq!(repair(store.dir.path(), &RepairOptions::new().dry_run(true)).unwrap().left.len(), 1);
                fs::create_dir(&path).unwrap();
                expect_error(&path);
                fs::remove_dir(&path).unwrap();
            } else if !path.ends_with("t.topic") && aside.metadata().unwrap().len() > 0 {
                fs::write(&path, "").unwrap();
                expect_error(&path);
            }
            fs::rename(&aside, &path).unwrap();
        }
        assert!(check_both_ways(&store).iter().all(|found| found.worst() < Some(Severity::Warning)));
    }
}

#[test]
fn deleted_segment_that_returns_beyond_the_end_of_a_closed_log_is_a_warning() {
    let longer = store(CleanupPolicy::Delete);
    let broker = longer.open();
    send_each(&broker, [[7; 30]; 30]);
    broker.close().unwrap();
    let deleted = files(&longer, ".log").pop().unwrap();
    for content in [Vec::new(), fs::read(&deleted).unwrap()] {
        let store = store(CleanupPolicy::Delete);
        fs::write(store.file("").join(deleted.file_name().unwrap()), content).unwrap();
        let found = verify(store.dir.path()).unwrap();
        assert_eq!(found.worst(), Some(Severity::Warning), "{found}");

        let broker = store.open();
        assert_eq!(broker.partition(&tp(0)).unwrap().log_end().unwrap(), 30);
        broker.close().unwrap();
        assert!(verify(store.dir.path()).unwrap().worst() < Some(Severity::Warning));
    }
}

#[test]
fn accepting_the_loss_of_a_compacted_segment_clears_the_error() {
    let store = store(CleanupPolicy::Compact);
    fs::remove_file(&files(&store, ".log")[1]).unwrap();
    let options = RepairOptions::new().drop_damaged(true);
    assert_eq!(repair(store.dir.path(), &options).unwrap().left.len(), 1);
    assert_eq!(repair(store.dir.path(), &options.accept_loss(true)).unwrap().lost.len(), 1);
    assert!(check_both_ways(&store).iter().all(|found| found.worst() < Some(Severity::Warning)));
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn unreadable_file_is_an_error_that_does_not_stop_the_check() {
    let store = store(CleanupPolicy::Delete);
    let aside = store.dir.path().join("aside");
    for path in
        files(&store, "").into_iter().chain(["t.topic", "meta.properties"].map(|name| store.dir.path().join(name)))
    {
        fs::rename(&path, &aside).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap(); // not even root can read a link to itself
        let is_snapshot = path.extension() == Some("snapshot".as_ref());
        for found in check_both_ways(&store).iter().filter(|found| !(found.live && is_snapshot)) {
            assert!(found.worst() == Some(Severity::Error) && found.records > 20, "{path:?}: {found}");
            assert!(found.to_string().contains(&format!("not checked: {}", path.display())), "{path:?}: {found}");
        }
        fs::rename(&aside, &path).unwrap();
    }
}

#[test]
fn verify_live_finds_corruption_in_records_that_no_checkpoint_covers() {
    for batch in 0..3 {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        send_each(&broker, [[7; 30]; 3]);
        assert_eq!(verify_live(store.dir.path()).unwrap().records, 3);
        overwrite(&files(&store, ".log")[0], batch * 98 + 80, &[8]);
        let found = verify_live(store.dir.path()).unwrap();
        assert!(found.has_unreadable_batches && found.findings[0].offset == Some(batch as i64), "{found}");
    }
}

#[test]
fn verify_live_reports_nothing_during_appends_deletions_and_topic_changes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(20_000));
    std::thread::scope(|scope| {
        let appends = scope.spawn(|| {
            for _ in 0..search_size(20, 300) {
                let offsets = send_each(&broker, [[7; 900]; 40]);
                broker.partition(&tp(0)).unwrap().delete_records(offsets[10]).unwrap();
            }
        });
        let changes = scope.spawn(|| {
            for _ in 0..search_size(5, 100) {
                broker.create_topic("brief", 2, no_fsync()).unwrap();
                broker.create_partitions("brief", 3).unwrap();
                broker.delete_topic("brief").unwrap();
            }
        });
        while !appends.is_finished() || !changes.is_finished() {
            let found = verify_live(store.dir.path()).unwrap();
            assert!(found.findings.is_empty(), "{found}");
        }
    });
}
