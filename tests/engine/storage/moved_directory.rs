//! A data directory that is renamed, replaced or emptied while a broker has it open.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use thalweg::{
    Broker, BrokerConfig, ErrorKind, ProducerConfig, ProducerRecord, Result, Severity, TopicConfig, TopicPartition,
    verify,
};

use crate::support::{open, send_each};

/// Opens a broker with records in topic `t`, and backs it up before the last record is sent.
fn with_backup(data: &Path, backup: &Path) -> Broker {
    let broker = open(data).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().segment_bytes(1 << 20)).unwrap();
    send_each(&broker, ["a", "b"]);
    broker.checkpoint(backup).unwrap();
    send_each(&broker, ["c"]);
    broker
}

fn send(broker: &Broker) -> Result<()> {
    let sent = broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("t", "lost"))?;
    sent.wait().map(drop)
}

/// Asserts that `data` holds exactly the backup's records, and accepts new ones.
#[track_caller]
fn assert_untouched(data: &Path) {
    let found = verify(data).unwrap();
    assert!(found.findings.iter().all(|finding| finding.severity == Severity::Note), "{found}");
    let broker = open(data).unwrap();
    assert!(broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
    assert_eq!(broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap(), 2);
    assert!(broker.topic("new").is_err());
    send_each(&broker, ["d"]);
}

/// Defends D18.
#[test]
fn running_broker_does_not_modify_backup_renamed_to_its_directory_path() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backup, old] = ["data", "backup", "old"].map(|name| dir.path().join(name));
    let broker = with_backup(&data, &backup);
    fs::rename(&data, &old).unwrap();
    send(&broker).unwrap(); // a rename alone is harmless
    fs::rename(&backup, &data).unwrap();
    let error = send(&broker).unwrap_err();
    let text = format!("{error} {:?}", std::error::Error::source(&error).map(ToString::to_string));
    assert!(text.contains("was put in the place") && text.contains("/old"), "{text}");
    broker.create_topic("new", 1, TopicConfig::new()).unwrap_err();
    assert!(broker.close().is_err());
    assert_untouched(&data);
    // The acknowledged records are in the renamed directory.
    let broker = open(&old).unwrap();
    assert!(broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap() >= 4);
}

/// Defends D18.
#[test]
fn open_broker_does_not_follow_retargeted_symlink() {
    let dir = tempfile::tempdir().unwrap();
    let [data, one, two] = ["data", "one", "two"].map(|name| dir.path().join(name));
    fs::create_dir(&one).unwrap();
    symlink(&one, &data).unwrap();
    let broker = with_backup(&data, &two);
    fs::remove_file(&data).unwrap();
    symlink(&two, &data).unwrap();
    broker.create_topic("new", 1, TopicConfig::new()).unwrap_err();
    assert!(broker.close().is_err());
    assert_untouched(&data);
}

/// Defends D18.
#[test]
fn running_broker_does_not_modify_backup_files_moved_into_its_directory() {
    // A shell's `*` does not match the lock file.
    for kept in ["", ".lock"] {
        let dir = tempfile::tempdir().unwrap();
        let [data, backup] = ["data", "backup"].map(|name| dir.path().join(name));
        let broker = with_backup(&data, &backup);
        let entries =
            |dir| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()).filter(|entry| entry.file_name() != kept);
        for path in entries(&data).map(|entry| entry.path()) {
            if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
        }
        for entry in entries(&backup) {
            fs::rename(entry.path(), data.join(entry.file_name())).unwrap();
        }
        assert!(send(&broker).is_err(), "kept: {kept}");
        broker.create_topic("new", 1, TopicConfig::new()).unwrap_err();
        assert!(broker.close().is_err());
        assert_untouched(&data);
    }
}

/// Defends D18.
#[test]
fn directory_stays_locked_after_lock_file_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    fs::remove_file(dir.path().join(".lock")).unwrap();
    let is_locked = |error: thalweg::Error| matches!(error.kind(), ErrorKind::DirectoryLocked { .. });
    assert!(is_locked(open(dir.path()).unwrap_err()));
    assert!(is_locked(verify(dir.path()).unwrap_err()));
    send_each(&broker, ["a"]);
    assert!(dir.path().join(".lock").exists(), "the lock file should be recreated for other processes");
    broker.close().unwrap();
    open(dir.path()).unwrap();
}

#[test]
fn open_waits_for_the_lock_up_to_its_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let open_within = |timeout| Broker::open_with(dir.path(), BrokerConfig::new().lock_timeout(timeout));
    let old = Broker::open(dir.path()).unwrap();
    let error = open_within(Duration::from_millis(50)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::DirectoryLocked { .. }), "{error}");
    std::thread::scope(|scope| {
        let new = scope.spawn(|| open_within(Duration::from_secs(600)));
        old.create_topic("t", 1, TopicConfig::new()).unwrap();
        old.close().unwrap();
        let new = new.join().unwrap().unwrap();
        assert!(new.recovery().clean && new.topic("t").is_ok());
    });
}
