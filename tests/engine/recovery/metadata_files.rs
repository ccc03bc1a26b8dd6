//! Damaged small files: never taken for missing ones, and what they decided stays as it was.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{ErrorKind, TopicConfig, verify};

use crate::recovery::open::segments;
use crate::support::*;

/// What can become of a small file, and its name.
type Spoil = (&'static str, fn(&Path));

const SPOIL: [Spoil; 4] = [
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
fn deleted_records_stay_deleted_when_the_checkpoint_is_damaged() {
    for is_clean in [true, false] {
        for (what, spoil) in SPOIL {
            let store = Store::new();
            let broker = store.open_with_topic(1, fast());
            send_each(&broker, (0..20_u8).map(|value| [value]));
            broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
            broker.close().unwrap();
            spoil(&store.file("thalweg-checkpoint"));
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
            assert!(broker.recovery().partitions[0].damaged_files.is_empty(), "{what}: it is whole again");
            assert_eq!(broker.partition(&tp(0)).unwrap().log_start().unwrap(), 7);
            assert!(broker.recovery().clean && broker.recovery().is_whole(), "{what}: {}", broker.recovery());
        }
    }
}

/// Directories of versions that wrote no second copy.
#[test]
fn without_a_second_copy_the_damage_is_told() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, (0..20_u8).map(|value| [value]));
    broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
    broker.close().unwrap();
    let (file, copy) = (store.file("thalweg-checkpoint"), store.file("thalweg-checkpoint.copy"));
    fs::remove_file(&copy).unwrap();
    let broker = store.open();
    assert_eq!(broker.partition(&tp(0)).unwrap().log_start().unwrap(), 7);
    assert_eq!(fs::read(&copy).unwrap(), fs::read(&file).unwrap(), "each open brings it up to date");
    broker.close().unwrap();
    fs::remove_file(&copy).unwrap();
    SPOIL[0].1(&file);
    let broker = store.open();
    assert!(broker.recovery().to_string().contains("deleted records may be back"), "{}", broker.recovery());
    assert_eq!(all_values(&broker).len(), 20);
}

/// Defends D8.
#[test]
fn a_topic_stays_what_it_is_when_its_file_is_damaged() {
    for (what, spoil) in &SPOIL[..3] {
        let store = Store::new();
        let broker = store.open_with_topic(2, fast());
        send_each(&broker, ["x"]);
        let topic = broker.alter_topic("t", fast().max_message_bytes(54_321)).unwrap();
        broker.close().unwrap();
        let file = store.dir.path().join("t.topic");
        let whole = fs::read(&file).unwrap();
        spoil(&file);
        assert_eq!(verify(store.dir.path()).unwrap().findings.len(), 1, "{what}");
        let broker = store.open();
        assert!(broker.recovery().to_string().contains("t.topic: "), "{what}: {}", broker.recovery());
        let found = broker.topic("t").unwrap();
        assert_eq!((found.id(), found.partitions(), found.config()), (topic.id(), 2, topic.config()), "{what}");
        assert_eq!(fs::read(&file).unwrap(), whole, "{what}: it is whole again");
        broker.delete_topic("t").unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.close().unwrap();
        assert!(store.open().recovery().damaged_files.is_empty());
    }
}

#[test]
fn a_topic_that_was_being_deleted_does_not_come_back() {
    let store = Store::new();
    store.open_with_topic(1, fast()).close().unwrap();
    store.set_state("deleting");
    let file = store.dir.path().join("t.topic");
    fs::copy(&file, store.file("thalweg-topic.copy")).unwrap();
    SPOIL[0].1(&file);
    let broker = store.open();
    let error = broker.topic("t").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    assert!(store.names_of_topic().is_empty(), "{:?}", store.names_of_topic());
}

/// What files have behind their name that only hold an inode.
const SPARE: [char; 11] = ['.', '0', '1', '2', '3', '4', '5', '6', '7', '8', '9'];

/// All but the logs, which are not small, their indexes, which are compared with them, and files whose names alone count.
fn small_files(dir: &Path) -> Vec<PathBuf> {
    let others = [".log", "index", ".lock", ".kafka_cleanshutdown", ".reserve"];
    let mut files = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(small_files(&path));
        } else if !others.iter().any(|ending| path.to_string_lossy().trim_end_matches(SPARE).ends_with(ending)) {
            files.push(path);
        }
    }
    files
}

#[test]
fn every_small_file_that_is_damaged_is_reported_and_nothing_is_lost() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, (0..20_u8).map(|value| [value]));
    broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
    broker.close().unwrap();
    let files = small_files(store.dir.path());
    assert_eq!(files.len(), 10, "{files:?}");
    for file in files {
        let whole = fs::read(&file).unwrap();
        for spoil in [|len| vec![0; len], |_| Vec::new(), |len| b"0\n1\n\xff\n".repeat(len)] {
            fs::write(&file, spoil(whole.len())).unwrap();
            let broker = store.open();
            let text = broker.recovery().to_string();
            assert!(text.contains(&format!("\n  {}: ", file.display())), "{file:?}: {text}");
            assert!(all_values(&broker).into_iter().eq((7..20_u8).map(|value| vec![value])), "{file:?}");
            broker.close().unwrap();
            if ["meta.properties", "producer-ids"].iter().any(|name| file.ends_with(name)) {
                continue; // until somebody needs them
            }
            let broker = store.open();
            let text = broker.recovery().to_string();
            assert!(!text.contains(&*file.to_string_lossy()), "it is whole again: {text}");
            broker.close().unwrap();
        }
    }
}

#[test]
fn a_segment_of_zeros_is_reported_as_that() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast().internal_segment_bytes(1000));
    send_each(&broker, (0..50_u8).map(|value| [value; 40]));
    broker.close().unwrap();
    let last = segments(&store).pop().unwrap();
    let len = fs::metadata(&last).unwrap().len();
    fs::write(&last, vec![0; len as usize]).unwrap();
    let broker = store.open();
    let text = broker.recovery().to_string();
    assert!(text.contains(&format!("{}: all of its {len} bytes are zeros", last.display())), "{text}");
    assert!(broker.recovery().partitions[0].damage.is_some(), "it was durable");
    broker.close().unwrap();
    let path = store.dir.path().join("t.topic");
    let text = fs::read_to_string(&path).unwrap().replace("on.corruption=fail", "on.corruption=truncate");
    let (body, _) = text.rsplit_once("crc32=").unwrap();
    fs::write(path, format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().cut_bytes(), len, "{}", broker.recovery());
}

/// Versions that do not know the copy leave it as it was.
#[test]
fn a_copy_that_is_older_than_the_topic_hides_no_partition() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
    broker.close().unwrap();
    let copy = store.file("thalweg-topic.copy");
    let old = fs::read(&copy).unwrap();
    let broker = store.open();
    broker.create_partitions("t", 4).unwrap();
    producer(&broker).send(thalweg::ProducerRecord::new("t", "there").partition(3)).unwrap().wait().unwrap();
    broker.close().unwrap();
    fs::write(copy, old).unwrap();
    SPOIL[0].1(&store.dir.path().join("t.topic"));
    let broker = store.open();
    assert_eq!(broker.topic("t").unwrap().partitions(), 4);
    assert_eq!(broker.partition(&tp(3)).unwrap().log_end().unwrap(), 1);
}

/// A file that is whole, and of another topic, whose settings would have records removed.
#[test]
fn the_file_of_another_topic_is_not_believed() {
    let store = Store::new();
    let broker = store.open_with_topic(2, fast());
    send_each(&broker, ["a"]);
    broker.create_topic("other", 1, fast().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
    broker.close().unwrap();
    fs::copy(store.dir.path().join("other.topic"), store.dir.path().join("t.topic")).unwrap();
    let broker = store.open();
    assert_eq!(broker.topic("t").unwrap().partitions(), 2);
    assert!(broker.recovery().to_string().contains("another topic's"), "{}", broker.recovery());
    broker.close().unwrap();
    assert!(!store.open().recovery().to_string().contains("another topic's"), "it is written anew");
}
