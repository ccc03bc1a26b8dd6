//! Corrupt metadata files. Recovery never mistakes them for missing files, and restores their contents from second
//! copies.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{BrokerConfig, ErrorKind, TopicConfig, verify};

use crate::recovery::open::segments;
use crate::support::*;

/// A way to damage a file, with its description.
type FileDamage = (&'static str, fn(&Path));

const DAMAGES: [FileDamage; 4] = [
    ("a flipped bit", |path| {
        let mut content = fs::read(path).unwrap();
        let middle = content.len() / 2;
        content[middle] ^= 1;
        fs::write(path, content).unwrap();
    }),
    ("empty", |path| fs::write(path, "").unwrap()),
    ("zeros", |path| fs::write(path, vec![0; fs::metadata(path).unwrap().len() as usize]).unwrap()),
    ("missing", |path| fs::remove_file(path).unwrap()),
];

/// Defends D9.
#[test]
fn deleted_records_stay_deleted_when_checkpoint_is_damaged() {
    for is_clean in [true, false] {
        for (what, damage) in DAMAGES {
            let store = TestDir::new();
            let broker = store.open_with_topic(1, no_fsync());
            send_each(&broker, (0..20_u8).map(|value| [value]));
            broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
            broker.close().unwrap();
            damage(&store.file("thalweg-checkpoint"));
            assert!(!verify(store.dir.path()).unwrap().findings.is_empty(), "{what}");
            let reader = open_read_only(store.dir.path()).unwrap();
            assert_eq!(reader.partition(&tp(0)).unwrap().log_start().unwrap(), 7, "{what}");
            drop(reader);
            let broker = if is_clean { store.open() } else { store.open_after_kill() };
            let damaged = &broker.recovery().partitions[0].damaged_files;
            assert_eq!(damaged.iter().map(|file| &*file.file).collect::<Vec<_>>(), [store.file("thalweg-checkpoint")]);
            assert!(broker.recovery().to_string().contains("thalweg-checkpoint: "), "{}", broker.recovery());
            assert!(all_values(&broker).into_iter().eq((7..20_u8).map(|value| vec![value])), "{what}");
            send_each(&broker, ["goes on"]);
            broker.close().unwrap();
            let broker = store.open();
            assert!(
                broker.recovery().partitions[0].damaged_files.is_empty(),
                "{what}: the checkpoint should have been restored"
            );
            assert_eq!(broker.partition(&tp(0)).unwrap().log_start().unwrap(), 7);
            assert!(broker.recovery().clean && broker.recovery().is_whole(), "{what}: {}", broker.recovery());
        }
    }
}

/// Earlier releases wrote no second copy.
#[test]
fn corrupt_checkpoint_file_without_backup_copy_is_reported_on_open() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..20_u8).map(|value| [value]));
    broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
    broker.close().unwrap();
    let (file, copy) = (store.file("thalweg-checkpoint"), store.file("thalweg-checkpoint.copy"));
    fs::remove_file(&copy).unwrap();
    let broker = store.open();
    assert_eq!(broker.partition(&tp(0)).unwrap().log_start().unwrap(), 7);
    assert_eq!(fs::read(&copy).unwrap(), fs::read(&file).unwrap(), "open should recreate the copy");
    broker.close().unwrap();
    fs::remove_file(&copy).unwrap();
    DAMAGES[0].1(&file);
    let broker = store.open();
    assert!(broker.recovery().to_string().contains("deleted records may be back"), "{}", broker.recovery());
    assert_eq!(all_values(&broker).len(), 20);
}

/// Defends D8.
#[test]
fn corrupt_topic_file_is_restored_from_its_backup_copy() {
    for (what, damage) in &DAMAGES[..3] {
        let store = TestDir::new();
        let broker = store.open_with_topic(2, no_fsync());
        send_each(&broker, ["x"]);
        let topic = broker.alter_topic("t", no_fsync().max_message_bytes(54_321)).unwrap();
        broker.close().unwrap();
        let file = store.dir.path().join("t.topic");
        let whole = fs::read(&file).unwrap();
        damage(&file);
        assert_eq!(verify(store.dir.path()).unwrap().findings.len(), 1, "{what}");
        let broker = store.open();
        assert!(broker.recovery().to_string().contains("t.topic: "), "{what}: {}", broker.recovery());
        let found = broker.topic("t").unwrap();
        assert_eq!((found.id(), found.partitions(), found.config()), (topic.id(), 2, topic.config()), "{what}");
        assert_eq!(fs::read(&file).unwrap(), whole, "{what}: the topic file should have been restored");
        broker.delete_topic("t").unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.close().unwrap();
        assert!(store.open().recovery().damaged_files.is_empty());
    }
}

#[test]
fn interrupted_deletion_completes_despite_damaged_topic_file() {
    let store = TestDir::new();
    store.open_with_topic(1, no_fsync()).close().unwrap();
    store.set_topic_state("deleting");
    let file = store.dir.path().join("t.topic");
    fs::copy(&file, store.file("thalweg-topic.copy")).unwrap();
    DAMAGES[0].1(&file);
    let broker = store.open();
    let error = broker.topic("t").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    assert!(store.topic_entries().is_empty(), "{:?}", store.topic_entries());
}

/// The characters in the suffixes of files that exist only to reserve an inode.
const SPARE: [char; 11] = ['.', '0', '1', '2', '3', '4', '5', '6', '7', '8', '9'];

/// Returns all metadata files under `dir`. Excludes segments, indexes, and files whose contents do not matter.
fn metadata_files(dir: &Path) -> Vec<PathBuf> {
    let others = ["thalweg-spool", ".log", "index", ".lock", ".kafka_cleanshutdown", ".reserve", ".settings"]; // every open replaces the last
    let mut files = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(metadata_files(&path));
        } else if !others.iter().any(|ending| path.to_string_lossy().trim_end_matches(SPARE).ends_with(ending)) {
            files.push(path);
        }
    }
    files
}

#[test]
fn every_damaged_metadata_file_is_reported_without_data_loss() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..20_u8).map(|value| [value]));
    broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
    broker.close().unwrap();
    let files = metadata_files(store.dir.path());
    assert_eq!(files.len(), 10, "{files:?}");
    for file in files {
        let whole = fs::read(&file).unwrap();
        for damage in [|len| vec![0; len], |_| Vec::new(), |len| b"0\n1\n\xff\n".repeat(len)] {
            fs::write(&file, damage(whole.len())).unwrap();
            let broker = store.open();
            let text = broker.recovery().to_string();
            assert!(text.contains(&format!("\n  {}: ", file.display())), "{file:?}: {text}");
            assert!(all_values(&broker).into_iter().eq((7..20_u8).map(|value| vec![value])), "{file:?}");
            broker.close().unwrap();
            if ["meta.properties", "producer-ids"].iter().any(|name| file.ends_with(name)) {
                continue; // these are rewritten only when they are needed
            }
            let broker = store.open();
            let text = broker.recovery().to_string();
            assert!(!text.contains(&*file.to_string_lossy()), "the file should have been restored: {text}");
            broker.close().unwrap();
        }
    }
}

#[test]
fn all_zero_segment_is_reported_as_zeros() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
    send_each(&broker, (0..50_u8).map(|value| [value; 40]));
    broker.close().unwrap();
    let last = segments(&store).pop().unwrap();
    let len = fs::metadata(&last).unwrap().len();
    fs::write(&last, vec![0; len as usize]).unwrap();
    let broker = store.open();
    let text = broker.recovery().to_string();
    assert!(text.contains(&format!("{}: all of its {len} bytes are zeros", last.display())), "{text}");
    assert!(broker.recovery().partitions[0].damage.is_some(), "the segment was durable, so this is corruption");
    broker.close().unwrap();
    let path = store.dir.path().join("t.topic");
    let text = fs::read_to_string(&path).unwrap().replace("on.corruption=fail", "on.corruption=truncate");
    let (body, _) = text.rsplit_once("crc32=").unwrap();
    fs::write(path, format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().cut_bytes(), len, "{}", broker.recovery());
}

/// Releases that predate the copy do not update it.
#[test]
fn restoring_topic_file_from_outdated_backup_copy_keeps_partitions_added_later() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    broker.close().unwrap();
    let copy = store.file("thalweg-topic.copy");
    let old = fs::read(&copy).unwrap();
    let broker = store.open();
    broker.create_partitions("t", 4).unwrap();
    producer(&broker).send(thalweg::ProducerRecord::new("t", "there").partition(3)).unwrap().wait().unwrap();
    broker.close().unwrap();
    fs::write(copy, old).unwrap();
    DAMAGES[0].1(&store.dir.path().join("t.topic"));
    let broker = store.open();
    assert_eq!(broker.topic("t").unwrap().partitions(), 4);
    assert_eq!(broker.partition(&tp(3)).unwrap().log_end().unwrap(), 1);
}

/// The file is valid, and its cleanup policy would delete records.
#[test]
fn topic_file_of_another_topic_is_not_trusted() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["a"]);
    broker.create_topic("other", 1, no_fsync().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
    broker.close().unwrap();
    let overwrite = || fs::copy(store.dir.path().join("other.topic"), store.dir.path().join("t.topic")).unwrap();
    for count in 0..60 {
        overwrite();
        let disk = SimulatedDisk::new();
        disk.fail(Fault::of(OperationKind::Read).after(count));
        drop(disk.open_broker(store.dir.path(), BrokerConfig::new()));
        assert_eq!(store.open().topic("t").unwrap().partitions(), 2, "read {count}");
    }
    overwrite();
    let broker = store.open();
    assert_eq!(broker.topic("t").unwrap().partitions(), 2);
    assert!(broker.recovery().to_string().contains("belongs to a different topic"), "{}", broker.recovery());
    broker.close().unwrap();
    assert!(
        !store.open().recovery().to_string().contains("belongs to a different topic"),
        "the topic file should have been restored"
    );
}
