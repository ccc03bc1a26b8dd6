//! A data directory that is renamed, replaced or emptied while a broker has it open.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use thalweg::{
    Broker, ErrorKind, ProducerConfig, ProducerRecord, Result, Severity, TopicConfig, TopicPartition, verify,
};

use crate::support::{open, send_each};

/// A broker with a record in topic `t`, and a backup of it.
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

/// What is there is what the backup had, and it takes records.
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
fn a_backup_that_takes_the_place_of_an_open_directory_stays_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backup, old] = ["data", "backup", "old"].map(|name| dir.path().join(name));
    let broker = with_backup(&data, &backup);
    fs::rename(&data, &old).unwrap();
    send(&broker).unwrap(); // renamed is no harm
    fs::rename(&backup, &data).unwrap();
    let error = send(&broker).unwrap_err();
    let text = format!("{error} {:?}", std::error::Error::source(&error).map(ToString::to_string));
    assert!(text.contains("was put in the place") && text.contains("/old"), "{text}");
    broker.create_topic("new", 1, TopicConfig::new()).unwrap_err();
    assert!(broker.close().is_err());
    assert_untouched(&data);
    // What was acknowledged is where the old directory is.
    let broker = open(&old).unwrap();
    assert!(broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap() >= 4);
}

/// Defends D18.
#[test]
fn a_link_that_is_switched_leads_an_open_broker_nowhere_else() {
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
fn a_backup_that_is_copied_into_an_open_directory_stays_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| dir.path().join(name));
    let broker = with_backup(&data, &backup);
    for entry in fs::read_dir(&data).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
    }
    for entry in fs::read_dir(&backup).unwrap() {
        let entry = entry.unwrap();
        fs::rename(entry.path(), data.join(entry.file_name())).unwrap();
    }
    assert!(send(&broker).is_err());
    broker.create_topic("new", 1, TopicConfig::new()).unwrap_err();
    assert!(broker.close().is_err());
    assert_untouched(&data);
}

/// Defends D18.
#[test]
fn a_directory_whose_lock_file_was_removed_is_open_once() {
    let dir = tempfile::tempdir().unwrap();
    let broker = open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    fs::remove_file(dir.path().join(".lock")).unwrap();
    let is_locked = |error: thalweg::Error| matches!(error.kind(), ErrorKind::DirectoryLocked { .. });
    assert!(is_locked(open(dir.path()).unwrap_err()));
    assert!(is_locked(verify(dir.path()).unwrap_err()));
    send_each(&broker, ["a"]);
    assert!(dir.path().join(".lock").exists(), "others look there");
    broker.close().unwrap();
    open(dir.path()).unwrap();
}
