//! Stale, incomplete and misplaced files. Recovery neither trusts them nor loses records because of them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thalweg::fetch::OffsetSpec;
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{BrokerConfig, CleanupPolicy, ProducerRecord, TopicConfig};

use crate::search_size::search_size;
use crate::support::{TestDir, all_values, no_fsync, producer, send_each, tp};

const CHECKPOINTS: [&str; 2] = ["thalweg-checkpoint", "thalweg-checkpoint.copy"];

fn first_file(store: &TestDir, suffix: &str) -> PathBuf {
    store.file(&format!("{:020}.{suffix}", 0))
}

/// Appends to a compacted topic, compacts it and closes. Returns the values that are left.
fn append_and_compact(store: &TestDir, unique_key: &str) -> Vec<Vec<u8>> {
    let broker = store.open();
    let _ = broker.create_topic("t", 1, no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1000));
    let producer = producer(&broker);
    for key in [unique_key].into_iter().chain(["common"; 40]) {
        producer.send(ProducerRecord::new("t", key).key(key)).unwrap().wait().unwrap();
    }
    broker.compact_now().unwrap();
    let values = all_values(&broker);
    broker.close().unwrap();
    values
}

#[test]
fn leftover_compaction_file_does_not_replace_newer_segment() {
    for suffix in ["log.swap", "log.cleaned", "log.deleted"] {
        let store = TestDir::new();
        append_and_compact(&store, "first");
        let stale = fs::read(first_file(&store, "log")).unwrap();
        let expected = append_and_compact(&store, "second");
        fs::write(first_file(&store, suffix), stale).unwrap();
        assert_eq!(all_values(&store.open()), expected, "{suffix}");
        assert!(!first_file(&store, suffix).exists(), "{suffix}");
    }
}

#[test]
fn open_keeps_leftover_file_holding_only_copy_of_segment() {
    for suffix in ["log.cleaned", "log.deleted"] {
        let store = TestDir::new();
        let expected = append_and_compact(&store, "first");
        fs::rename(first_file(&store, "log"), first_file(&store, suffix)).unwrap();
        let findings = thalweg::verify(store.dir.path()).unwrap().to_string();
        assert!(findings.contains("no segment holds its records"), "{findings}");
        let advice = thalweg::repair(store.dir.path(), &thalweg::RepairOptions::new()).unwrap().to_string();
        assert!(advice.contains("rename it so that its name ends in `.log`"), "{advice}");
        let report = store.open().recovery().to_string();
        assert!(report.contains("no segment holds its records"), "{report}");
        fs::rename(first_file(&store, suffix), first_file(&store, "log")).unwrap();
        assert_eq!(all_values(&store.open()), expected, "{suffix}");
    }
}

#[test]
fn open_keeps_only_copy_of_partition_despite_delete_suffix() {
    let store = TestDir::new();
    append_and_compact(&store, "first");
    let renamed = store.dir.path().join(format!("t-0.{}-delete", "a".repeat(32)));
    fs::rename(store.dir.path().join("t-0"), &renamed).unwrap();
    assert!(store.open().recovery().damaged_files.iter().any(|damaged| damaged.file == renamed));
    assert!(renamed.exists());
}

#[test]
fn reusing_stale_temporary_file_does_not_corrupt_topic_file() {
    let store = TestDir::new();
    store.open_with_topic(1, no_fsync()).close().unwrap();
    let topic_file = store.dir.path().join("t.topic");
    let before = fs::read(&topic_file).unwrap();
    fs::hard_link(&topic_file, store.dir.path().join("thalweg.tmp")).unwrap();
    store.open().create_topic("other", 1, no_fsync()).unwrap();
    assert_eq!(fs::read(&topic_file).unwrap(), before);
}

#[test]
fn time_index_with_missing_entries_does_not_make_lookup_skip_records() {
    const ENTRY_LEN: usize = 12;
    for kept in [0, 1] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().retention(None));
        let producer = producer(&broker);
        for offset in 0..100 {
            let time = if offset == 30 { 9000 } else { 1000 + offset };
            producer.send(ProducerRecord::new("t", &[0; 200]).timestamp(time)).unwrap().wait().unwrap();
        }
        broker.close().unwrap();
        // Append the entry that a writer would add after it had lost track of the maximum timestamp.
        let mut index = fs::read(first_file(&store, "timeindex")).unwrap();
        index.truncate(kept * ENTRY_LEN);
        index.extend(1099_i64.to_be_bytes().into_iter().chain(99_i32.to_be_bytes()));
        fs::write(first_file(&store, "timeindex"), index).unwrap();
        let found = store.open().partition(&tp(0)).unwrap().list_offset(OffsetSpec::Timestamp(9000)).unwrap();
        assert_eq!(found.map(|found| found.offset), Some(30), "{kept} entries kept");
    }
}

/// Rewrites a checkpoint as releases without the owner entries wrote it.
fn without_owner(text: &str) -> String {
    let entries: Vec<_> = text.lines().skip(2).take(7).collect();
    let body = format!("0\n7\n{}\n", entries.join("\n"));
    format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Creates a closed log of 20 records with `value_len` bytes each, which starts at `log_start`.
fn log_from(log_start: i64, value_len: usize, has_owner: bool) -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..20).map(|value| vec![value; value_len]));
    broker.partition(&tp(0)).unwrap().delete_records(log_start).unwrap();
    broker.close().unwrap();
    for path in CHECKPOINTS.map(|name| store.file(name)).iter().filter(|_| !has_owner) {
        fs::write(path, without_owner(&fs::read_to_string(path).unwrap())).unwrap();
    }
    store
}

#[test]
fn open_resyncs_segment_only_if_older_release_closed_the_log() {
    for has_owner in [false, true] {
        let (store, disk) = (log_from(0, 10, has_owner), SimulatedDisk::new());
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        assert_eq!(disk.count(thalweg::simulation::SyncPoint::RecoveredSegment), usize::from(!has_owner));
        assert_eq!(all_values(&broker).len(), 20);
    }
}

#[test]
fn checkpoint_copied_from_another_log_causes_no_record_loss() {
    // Without owner entries, the second copy or the batch positions reveal the mismatch.
    for (has_owner, value_len, files, left) in
        [(true, 5, 1, 17), (true, 5, 2, 20), (false, 5, 1, 17), (false, 2, 2, 20)]
    {
        let (source, store) = (log_from(12, value_len, has_owner), log_from(3, 5, has_owner));
        let broker = store.open();
        assert!(broker.recovery().partitions[0].damaged_files.is_empty(), "{}", broker.recovery());
        assert_eq!(all_values(&broker).len(), 17);
        broker.close().unwrap();
        for name in &CHECKPOINTS[..files] {
            fs::copy(source.file(name), store.file(name)).unwrap();
        }
        let broker = store.open();
        assert!(broker.recovery().to_string().contains("thalweg-checkpoint: "), "{}", broker.recovery());
        assert_eq!(all_values(&broker).len(), left, "owner {has_owner}, {files} files");
    }
}

#[test]
fn checkpoint_file_stays_valid_when_partition_directory_is_moved_to_another_topic() {
    let (source, store) = (log_from(12, 5, true), log_from(0, 5, true));
    fs::remove_file(source.file("thalweg-topic.copy")).unwrap();
    fs::remove_dir_all(store.dir.path().join("t-0")).unwrap();
    fs::rename(source.dir.path().join("t-0"), store.dir.path().join("t-0")).unwrap();
    for _ in 0..2 {
        assert_eq!(all_values(&store.open()).len(), 8);
    }
}

#[test]
fn dead_letter_topic_creation_is_atomic_across_power_cuts() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let job = queue.take(Duration::ZERO).unwrap().unwrap();
    let first_operation = disk.operations();
    job.reject("invalid").wait().unwrap();
    Background::of(&broker).run_timers();
    let expected: TopicConfig = broker.topic("dlq.jobs").unwrap().config().clone();
    let last = disk.operations();
    let cuts = (first_operation..=last).filter(|at| (last - at).is_multiple_of(search_size(5, 1)));
    for (at, survival) in cuts.flat_map(|at| [(at, Survival::Nothing), (at, Survival::Entries)]) {
        let after = tempfile::tempdir().unwrap();
        disk.cut(&Cut { at, survival, seed: 0 }).write(&data, after.path()).unwrap();
        let reopened = SimulatedDisk::new().open_broker(after.path(), BrokerConfig::new()).unwrap();
        assert!(reopened.recovery().adopted.is_empty(), "{at}, {survival:?}");
        assert!(reopened.topic("dlq.jobs").ok().is_none_or(|topic| *topic.config() == expected), "{at}, {survival:?}");
    }
}

/// A power cut can bring back the `.cleaned` name of the committed file itself, or that of an earlier replacement.
///
/// Defends D19.
#[test]
fn stale_cleaned_name_does_not_undo_committed_compaction() {
    for (stale, source) in [(2, "2.log.swap"), (0, "0.log"), (1, "")] {
        let store = TestDir::new();
        let config = no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1000);
        let broker = SimulatedDisk::new().open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, config).unwrap();
        let producer = producer(&broker);
        for key in ["a", "b", "c", "c", "d"] {
            producer.send(ProducerRecord::new("t", &key.repeat(400)).key(key)).unwrap().wait().unwrap();
        }
        let file = |name: &str| store.file(&format!("{:019}{name}", 0));
        let (first, old) = (fs::read(file("0.log")).unwrap(), fs::read(file("2.log")).unwrap());
        assert_eq!(broker.compact_now().unwrap().records_removed, 1);
        broker.close().unwrap();
        fs::rename(file("2.log"), file("2.log.swap")).unwrap();
        let batch_len = fs::read(file("2.log.swap")).unwrap().len();
        fs::write(file("2.log"), &old[..2 * batch_len]).unwrap();
        // Without a source, the file is a segment that has since been merged into the first one.
        let content = fs::read(file(source)).unwrap_or_else(|_| first[batch_len..2 * batch_len].to_vec());
        fs::write(file(&format!("{stale}.log.cleaned")), content).unwrap();
        let keys: Vec<_> = all_values(&store.open()).iter().map(|value| value[0]).collect();
        assert_eq!(keys, b"abcd", "{stale}.log.cleaned");
    }
}
