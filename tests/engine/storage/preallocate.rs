//! Preallocation of the active segment, as seen by the offline tools, backups and retention.

use std::fs;
use std::path::Path;

use thalweg::{Broker, BrokerConfig, DumpOptions, RepairOptions, Severity, TopicConfig, dump, repair, verify};

use crate::support::{TestDir, all_values, no_fsync, open, send_each, tp};

const CAPACITY: u64 = 4000;

fn preallocated() -> TopicConfig {
    no_fsync().internal_segment_bytes(CAPACITY).preallocate(true)
}

fn values(count: u8) -> Vec<Vec<u8>> {
    (0..count).map(|at| vec![at + 1; 100]).collect()
}

/// Copies an open directory, which gives the state that a kill would leave.
fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&to).unwrap();
            copy(&entry.path(), &to);
        } else if entry.path().is_file() {
            fs::copy(entry.path(), &to).unwrap();
        }
    }
}

#[test]
fn verify_dump_and_repair_recognize_preallocated_tail() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, preallocated());
    send_each(&broker, values(10));
    let killed = TestDir::new();
    copy(store.dir.path(), killed.dir.path());
    let log = killed.file("00000000000000000000.log");
    if cfg!(any(not(target_os = "linux"), thalweg_portable)) {
        return; // this platform does not preallocate
    }
    assert_eq!(fs::metadata(&log).unwrap().len(), CAPACITY);

    let found = verify(killed.dir.path()).unwrap();
    assert_eq!((found.worst(), found.records, found.clean), (Some(Severity::Note), 10, false), "{found}");
    let size = broker.partition(&tp(0)).unwrap().size().unwrap();
    assert!(found.to_string().contains(&format!("{} bytes are preallocated", CAPACITY - size)), "{found}");

    let mut out = Vec::new();
    dump(&log, &DumpOptions::new(), &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    let last = format!("damage at position: {size} zeros up to the end of the file, {} bytes", CAPACITY - size);
    assert_eq!(text.lines().last().unwrap(), last, "{text}");
    assert_eq!(text.lines().filter(|line| line.contains("baseOffset")).count(), 10);

    repair(killed.dir.path(), &RepairOptions::new()).unwrap();
    let opened = killed.open();
    assert_eq!(opened.recovery().cut_bytes(), 0, "{}", opened.recovery());
    assert_eq!(all_values(&opened), values(10));
    assert_eq!(fs::metadata(&log).unwrap().len(), size);
}

#[test]
fn close_truncates_preallocated_tail() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, preallocated());
    send_each(&broker, values(80));
    let size = broker.partition(&tp(0)).unwrap().size().unwrap();
    broker.close().unwrap();
    let found = verify(store.dir.path()).unwrap();
    assert!(found.findings.is_empty() && found.segments > 2, "{found}");
    assert_eq!(found.bytes, size);
    assert!(store.open().topic("t").unwrap().config().to_properties().contains(&("preallocate", "true".to_owned())));
}

#[test]
fn backup_omits_preallocated_tail() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, preallocated());
    send_each(&broker, values(80));
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("backup");
    let report = broker.checkpoint(&target).unwrap();
    assert!(report.linked_segments > 1, "{report}");
    send_each(&broker, values(40));
    let found = verify(&target).unwrap();
    assert!(found.worst() < Some(Severity::Warning) && !found.to_string().contains("preallocated"), "{found}");
    let other = open(&target).unwrap();
    assert!(other.recovery().clean && other.recovery().scanned_bytes() == 0);
    assert_eq!(all_values(&other), values(80));
    assert_eq!(all_values(&broker).len(), 120);
}

#[test]
fn preallocated_tail_does_not_count_toward_retention_bytes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, preallocated().retention_bytes(Some(CAPACITY)));
    send_each(&broker, values(30)); // slightly more than one segment
    broker.enforce_retention().unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    assert!(CAPACITY < partition.size().unwrap() && partition.size().unwrap() < 2 * CAPACITY);
    assert_eq!(partition.log_start().unwrap(), 0);
    assert_eq!(all_values(&broker), values(30));
}

#[test]
fn size_limit_disables_preallocation() {
    let store = TestDir::new();
    let open_with_limit = || Broker::open_with(store.dir.path(), BrokerConfig::new().store_max_bytes(Some(16 << 20)));
    let config = TopicConfig::new().segment_bytes(128 << 20).preallocate(true);
    open_with_limit().unwrap().create_topic(tp(0).topic(), 1, config).unwrap();
    for _ in 0..2 {
        let broker = open_with_limit().unwrap();
        send_each(&broker, values(1));
        assert!(fs::metadata(store.file("00000000000000000000.log")).unwrap().len() < 16 << 20);
    }
}
