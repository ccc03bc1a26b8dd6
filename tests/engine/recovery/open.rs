//! Opening data directories: new, cleanly closed, torn, corrupt and foreign ones.

use std::fs;
use std::sync::Arc;
use std::thread;

use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, Error, ErrorKind, ProducerRecord, TopicConfig, TopicPartition};

use crate::search_size::search_size;
use crate::support::{TestDir, all_values, no_fsync, open, overwrite, producer, send_each, tp};

const LOG: &str = "00000000000000000000.log";

impl TestDir {
    /// Opens the directory without its clean-shutdown marker, as after a killed process.
    pub(crate) fn open_after_kill(&self) -> Broker {
        let _ = fs::remove_file(self.dir.path().join(".kafka_cleanshutdown"));
        self.open()
    }
}

#[test]
fn open_creates_directory_and_its_parents() {
    let store = TestDir::new();
    let path = store.dir.path().join("a/b/c");
    let broker = open(&path).unwrap();
    assert!(broker.recovery().created && broker.recovery().clean);
    broker.close().unwrap();
    let broker = open(&path).unwrap();
    assert!(!broker.recovery().created && broker.recovery().clean);
}

/// The threads share the broker through an `Arc`, like the handlers of a web service, so none of them can call `close`.
#[test]
fn shutdown_closes_shared_broker_for_all_threads() {
    let store = TestDir::new();
    let broker = Arc::new(store.open_with_topic(1, no_fsync()));
    let users: Vec<_> = (0..3)
        .map(|user| {
            let (broker, producer) = (Arc::clone(&broker), producer(&broker));
            thread::spawn(move || {
                let (mut sent, mut number) = (0, 0);
                loop {
                    number += 1;
                    let change = match (user, number % 4) {
                        (0, 0) => broker.create_topic(&format!("more-{number}"), 1, no_fsync()).map(drop),
                        (1, 0) => broker.compact_now().map(drop),
                        (2, 0) => broker.enforce_retention().map(drop),
                        _ => Ok(()),
                    };
                    let is_closed = |error: &Error| *error.kind() == ErrorKind::Closed;
                    match producer.send(ProducerRecord::new("t", "v")).and_then(|ack| ack.wait()) {
                        Ok(_) => sent += 1,
                        Err(error) => {
                            assert!(is_closed(&error), "{error}");
                            assert!(change.is_ok() || change.is_err_and(|error| is_closed(&error)));
                            return sent;
                        }
                    }
                }
            })
        })
        .collect();
    while broker.partition(&tp(0)).unwrap().log_end().unwrap() < 100 {
        thread::yield_now();
    }
    broker.shutdown().unwrap();
    let again = store.open(); // the other threads still hold the old broker
    let sent: usize = users.into_iter().map(|user| user.join().unwrap()).sum();
    broker.shutdown().unwrap();
    println!("{}", broker.stats());
    assert_eq!(broker.checkpoint(store.dir.path().join("copy")).unwrap_err().kind(), &ErrorKind::Closed);
    drop(broker);
    assert!(again.recovery().clean && sent <= all_values(&again).len(), "{}", again.recovery());
    again.close().unwrap();
}

#[test]
fn open_rejects_empty_invalid_and_non_directory_paths() {
    let store = TestDir::new();
    let error = open("").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    let file = store.dir.path().join("file");
    fs::write(&file, "x").unwrap();
    let error = open(&file).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Io { .. }), "{error}");
    assert_eq!(error.file(), Some(file.as_path()));
    assert!(open(store.dir.path().join("nul\0")).is_err());
    if cfg!(target_os = "linux") {
        let error = open("/proc/thalweg").unwrap_err(); // even root cannot create this
        assert!(matches!(error.kind(), ErrorKind::Io { .. }), "{error}");
    }
}

#[test]
#[cfg(unix)]
fn open_rejects_unwritable_directory() {
    use std::os::unix::fs::PermissionsExt;

    let store = TestDir::new();
    let path = store.dir.path().join("read-only");
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o555)).unwrap();
    if fs::write(path.join("probe"), "x").is_ok() {
        println!("skipped: this user ignores file permissions");
        return;
    }
    let error = open(&path).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Io { .. }), "{error}");
}

/// Defends D18.
#[test]
fn second_open_fails_with_pid_of_lock_holder() {
    let store = TestDir::new();
    let broker = store.open();
    let error = open(store.dir.path()).unwrap_err();
    let expected = ErrorKind::DirectoryLocked { directory: store.dir.path().into(), pid: Some(std::process::id()) };
    assert_eq!(error.kind(), &expected);
    assert!(error.to_string().contains(&std::process::id().to_string()));
    drop(broker);
    store.open();
}

#[test]
fn open_rejects_foreign_directory_without_modifying_it() {
    let store = TestDir::new();
    fs::write(store.dir.path().join("holiday.jpg"), "x").unwrap();
    let error = open(store.dir.path()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::NotADataDirectory { found, .. } if found == "holiday.jpg"), "{error}");
    assert_eq!(fs::read_dir(store.dir.path()).unwrap().count(), 1);
}

/// Defends D14.
#[test]
fn interrupted_first_open_is_treated_as_new_directory() {
    let store = TestDir::new();
    fs::write(store.dir.path().join(".lock"), "4711\n").unwrap();
    fs::write(store.dir.path().join("thalweg.tmp"), "versi").unwrap();
    assert!(store.open().recovery().created);
}

/// Defends D13.
#[test]
fn open_after_clean_close_scans_nothing() {
    let store = TestDir::new();
    for round in 0..3 {
        let broker = if round == 0 { store.open_with_topic(2, no_fsync()) } else { store.open() };
        assert_eq!(broker.recovery().scanned_bytes(), 0, "round {round}");
        assert!(broker.recovery().clean);
        assert_eq!(send_each(&broker, ["a", "b"]), [2 * round, 2 * round + 1]);
        broker.close().unwrap();
    }
    assert_eq!(all_values(&store.open()).len(), 6);
}

#[test]
fn dropping_broker_closes_it_cleanly() {
    let store = TestDir::new();
    send_each(&store.open_with_topic(1, no_fsync()), ["a"]);
    let broker = store.open();
    assert!(broker.recovery().clean);
    assert_eq!(all_values(&broker), [b"a"]);
}

#[test]
fn unclean_shutdown_scans_log_and_resumes_appends() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(500));
    let checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    broker.close().unwrap();
    fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap();
    let broker = store.open_after_kill();
    assert!(!broker.recovery().clean);
    assert!(broker.recovery().scanned_bytes() > 0);
    assert_eq!(broker.recovery().cut_bytes(), 0);
    assert_eq!(send_each(&broker, ["after"]), [50]);
    assert_eq!(all_values(&broker).len(), 51);
}

/// Defends D6 and D15.
#[test]
fn torn_tail_of_any_length_is_truncated_and_reported() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["first", "second"]);
    let whole = broker.partition(&tp(0)).unwrap().size().unwrap();
    broker.close().unwrap();
    let content = fs::read(store.file(LOG)).unwrap();
    let first = content.len() / 2; // approximate: the batch of "first" is one byte shorter than the other
    let first = (first - 2..first + 2).find(|at| content[at + 16] == 2 && content[at + 7] == 1).unwrap();
    for len in (first + 1..whole as usize).filter(|len| (whole as usize - 1 - len).is_multiple_of(search_size(5, 1))) {
        fs::write(store.file(LOG), &content[..len]).unwrap();
        fs::remove_file(store.file("thalweg-checkpoint")).unwrap(); // after a kill, no checkpoint would cover these bytes
        let broker = store.open_after_kill();
        match &broker.recovery().partitions[0].cut {
            Some(cut) => assert_eq!((cut.file_pos, cut.bytes, cut.log_end), (first as u64, (len - first) as u64, 1)),
            None => assert!(
                content[first..len].iter().all(|byte| *byte == 0),
                "{len}: only a tail of zeros may go unreported"
            ),
        }
        assert_eq!(all_values(&broker), [b"first"]);
        assert_eq!(fs::metadata(store.file(LOG)).unwrap().len(), first as u64);
        assert_eq!(send_each(&broker, ["again"]), [1]);
        broker.close().unwrap();
    }
}

#[test]
fn recovery_quarantines_trailing_garbage_but_not_trailing_zeros() {
    for (tail, is_preallocated) in [(vec![0; 10_000], true), (vec![0xab; 10_000], false)] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        send_each(&broker, ["first"]);
        broker.close().unwrap();
        let mut content = fs::read(store.file(LOG)).unwrap();
        let len = content.len();
        content.extend(&tail);
        fs::write(store.file(LOG), &content).unwrap();
        let broker = store.open_after_kill();
        let cut = broker.recovery().partitions[0].cut.clone();
        assert_eq!(cut.is_none(), is_preallocated);
        if let Some(cut) = cut {
            assert_eq!((cut.file_pos, cut.bytes), (len as u64, tail.len() as u64));
            assert_eq!(cut.kept_in.iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>(), [tail]);
        }
        assert_eq!(fs::metadata(store.file(LOG)).unwrap().len(), len as u64);
        assert_eq!(all_values(&broker), [b"first"]);
    }
}

/// Returns the segment paths of partition `t-0`, oldest first.
pub(crate) fn segments(store: &TestDir) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    logs.sort();
    logs
}

/// Creates a log of 50 records in several segments, with its initial checkpoint, as a power cut could leave it.
pub(crate) fn with_first_checkpoint() -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
    let checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    broker.close().unwrap();
    fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap();
    assert!(segments(&store).len() > 4);
    store
}

/// Opens a torn log and asserts that it accepts appends after the truncation, and that these survive another kill.
/// `kept` is the expected number of quarantine files.
fn assert_recovers_by_truncation(store: &TestDir, kept: usize) -> thalweg::Cut {
    let broker = store.open_after_kill();
    let cut = broker.recovery().partitions[0].cut.clone().unwrap();
    let end = cut.log_end;
    assert!(
        all_values(&broker).into_iter().eq((0..end as u8).map(|value| vec![value; 40])),
        "the remaining records should be contiguous"
    );
    assert_eq!(cut.kept_in.len(), kept, "{cut}");
    assert!(cut.kept_in.iter().all(|path| path.exists()));
    assert_eq!(send_each(&broker, (0..40).map(|_| [99; 40]))[0], end);
    broker.close().unwrap();
    let broker = store.open_after_kill();
    assert_eq!(broker.recovery().cut_bytes(), 0);
    assert_eq!(all_values(&broker).len() as i64, end + 40);
    cut
}

#[test]
fn torn_write_in_sealed_segment_makes_recovery_drop_all_later_segments() {
    let store = with_first_checkpoint();
    let logs = segments(&store);
    let content = fs::read(&logs[1]).unwrap();
    fs::write(&logs[1], &content[..content.len() - 1]).unwrap();
    fs::write(logs.last().unwrap(), []).unwrap(); // the roll created the file, but no data reached the disk
    let later_bytes: u64 = logs[2..].iter().map(|path| fs::metadata(path).unwrap().len()).sum();
    let cut = assert_recovers_by_truncation(&store, logs.len() - 3);
    assert_eq!(cut.file, logs[1]);
    assert!(cut.bytes > later_bytes);
}

/// Defends D6.
#[test]
fn recovery_truncates_log_at_incomplete_middle_segment() {
    let store = with_first_checkpoint();
    let logs = segments(&store);
    let content = fs::read(&logs[1]).unwrap();
    let batch = 12 + u32::from_be_bytes(content[8..12].try_into().unwrap()) as usize;
    fs::write(&logs[1], &content[..2 * batch]).unwrap(); // two whole batches of several
    let cut = assert_recovers_by_truncation(&store, logs.len() - 2);
    assert!(cut.reason.contains("next segment"), "{cut}");
}

#[test]
fn recovery_keeps_the_batches_after_one_with_a_corrupt_length() {
    let store = with_first_checkpoint();
    let logs = segments(&store);
    for path in logs[1..].iter() {
        fs::remove_file(path).unwrap();
    }
    let mut content = fs::read(&logs[0]).unwrap();
    content[8] ^= 0x40; // the first batch now seems to extend past the end of the file
    fs::write(&logs[0], &content).unwrap();
    let broker = store.open_after_kill();
    let damage = broker.recovery().partitions[0].damage.clone().unwrap();
    assert_eq!((damage.file_pos(), damage.next_readable_offset()), (Some(0), Some(1)));
    assert_eq!(fs::read(&logs[0]).unwrap(), content);
}

#[test]
fn second_recovery_does_not_overwrite_quarantine_file() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["first"]);
    broker.close().unwrap();
    let len = fs::metadata(store.file(LOG)).unwrap().len();
    for (round, garbage) in [[0xaau8; 100], [0xbb; 100]].into_iter().enumerate() {
        let mut content = fs::read(store.file(LOG)).unwrap();
        content.extend(garbage);
        fs::write(store.file(LOG), content).unwrap();
        let broker = store.open_after_kill();
        assert_eq!(broker.recovery().partitions[0].cut.clone().unwrap().kept_in.len(), 1);
        broker.close().unwrap();
        let kept = |suffix: &str| fs::read(store.file(&format!("{LOG}.{len}.corrupt{suffix}")));
        assert_eq!(kept("").unwrap(), [0xaa; 100]);
        assert_eq!(kept(".1").ok(), (round == 1).then(|| vec![0xbb; 100]));
    }
}

/// Defends D14.
#[test]
fn interrupted_recovery_resumes_on_next_open() {
    let store = with_first_checkpoint();
    let logs = segments(&store);
    let content = fs::read(&logs[1]).unwrap();
    fs::write(&logs[1], &content[..content.len() - 1]).unwrap();
    // The power failed after recovery had quarantined the last segment.
    let last = logs.last().unwrap();
    fs::rename(last, last.with_extension("log.corrupt")).unwrap();
    assert_recovers_by_truncation(&store, logs.len() - 3);
}

#[test]
fn log_without_checkpoint_keeps_records_after_offset_gap() {
    for damage_checkpoint in [false, true] {
        let store = with_first_checkpoint();
        let logs = segments(&store);
        fs::remove_file(&logs[1]).unwrap(); // leaves a gap, as compaction does
        if damage_checkpoint {
            let mut checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
            checkpoint[20] ^= 1;
            fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap();
        } else {
            fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
        }
        for open in [TestDir::open, TestDir::open_after_kill, TestDir::open_after_kill] {
            let broker = open(&store);
            assert_eq!((broker.recovery().failed.len(), broker.recovery().cut_bytes()), (0, 0));
            assert!(segments(&store).len() >= logs.len() - 1);
            let values = all_values(&broker);
            assert!((30..50).contains(&values.len()));
            assert_eq!(values.last().unwrap(), &[49; 40]);
            broker.close().unwrap();
        }
    }
}

#[test]
fn corrupt_log_without_checkpoint_is_left_unchanged() {
    let store = with_first_checkpoint();
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    let logs = segments(&store);
    let mut content = fs::read(&logs[1]).unwrap();
    content[70] ^= 1;
    fs::write(&logs[1], &content).unwrap();
    let broker = store.open_after_kill();
    assert!(broker.recovery().partitions[0].damage.is_some());
    let partition = broker.partition(&tp(0)).unwrap();
    assert!(partition.fetch(0, &Default::default()).is_ok(), "intact batches should be readable");
    assert_eq!(segments(&store), logs);
    assert_eq!(fs::read(&logs[1]).unwrap(), content);
}

#[test]
fn short_or_missing_sealed_segment_fails_on_read() {
    for missing in [false, true] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
        send_each(&broker, (0..50u8).map(|value| [value; 40]));
        broker.close().unwrap();
        let logs = segments(&store);
        if missing {
            fs::remove_file(&logs[1]).unwrap();
        } else {
            let content = fs::read(&logs[1]).unwrap();
            let batch = 12 + u32::from_be_bytes(content[8..12].try_into().unwrap()) as usize;
            fs::write(&logs[1], &content[..2 * batch]).unwrap();
        }
        let broker = store.open();
        let partition = broker.partition(&tp(0)).unwrap();
        let mut offset = 0;
        let error = loop {
            match partition.fetch(offset, &Default::default()).and_then(|fetched| fetched.decode(true)) {
                Ok(records) => {
                    assert!(records.iter().map(|record| record.offset()).eq(offset..records.next_offset()));
                    offset = records.next_offset();
                }
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), &ErrorKind::CorruptRecord { offset, reason: error_reason(&error) });
        assert!(error.to_string().contains("missing"), "{error}");
        // All records after the hole are readable.
        let base = logs[2].file_stem().unwrap().to_str().unwrap().parse().unwrap();
        let records = partition.fetch(base, &Default::default()).unwrap().decode(true).unwrap();
        assert_eq!(records.next_offset(), 50);
    }
}

fn error_reason(error: &Error) -> String {
    match error.kind() {
        ErrorKind::CorruptRecord { reason, .. } => reason.clone(),
        other => panic!("{other}"),
    }
}

#[test]
fn corrupt_offset_index_entry_is_not_trusted() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().index_interval_bytes(0).internal_segment_bytes(4000));
    send_each(&broker, (0..100u8).map(|value| [value; 40]));
    broker.close().unwrap();
    let path = store.file("00000000000000000000.index");
    let index = fs::read(&path).unwrap();
    for byte in (0..index.len()).step_by(search_size(3 * 7, 7)) {
        for bit in [0, 5] {
            let mut wrong = index.clone();
            wrong[byte] ^= 1 << bit;
            fs::write(&path, wrong).unwrap();
            let broker = store.open();
            let partition = broker.partition(&tp(0)).unwrap();
            for offset in (0..40).step_by(3) {
                let records = partition.fetch(offset, &thalweg::FetchOptions::new().max_bytes(1)).unwrap();
                let first = records.decode(true).unwrap().iter().next().map(|record| record.offset());
                assert_eq!(first, Some(offset), "byte {byte}, bit {bit}");
            }
            fs::write(store.dir.path().join(".kafka_cleanshutdown"), "").unwrap(); // makes the next open a clean one
            drop(broker);
        }
    }
}

#[test]
fn log_shorter_than_its_checkpoint_rejects_appends() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    broker.close().unwrap();
    let logs = segments(&store);
    for remove in [1, logs.len()] {
        logs.iter().rev().take(remove).for_each(|path| {
            let _ = fs::remove_file(path);
        });
        for open in [TestDir::open, TestDir::open_after_kill] {
            let broker = open(&store);
            assert!(!broker.recovery().is_whole(), "{}", broker.recovery());
            let partition = broker.partition(&tp(0)).unwrap();
            let lost = partition.fetch(49, &Default::default()).unwrap_err();
            assert!(matches!(lost.kind(), ErrorKind::CorruptRecord { .. }), "{lost}");
            let sent = producer(&broker).send(ProducerRecord::new("t", "v")).unwrap().wait();
            assert!(matches!(sent.unwrap_err().kind(), ErrorKind::CorruptRecord { .. }));
            broker.close().unwrap();
        }
    }
}

#[test]
fn short_log_after_clean_close_is_reported_as_corrupt() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["first", "second"]);
    broker.close().unwrap();
    let content = fs::read(store.file(LOG)).unwrap();
    fs::write(store.file(LOG), &content[..content.len() - 1]).unwrap();
    let broker = store.open();
    assert!(!broker.recovery().is_whole(), "a short log below the recovery point is corruption, not a torn tail");
    let error = broker.partition(&tp(0)).unwrap().fetch(1, &Default::default()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 1, .. }), "{error}");
    assert_eq!(error.file(), Some(store.file(LOG).as_path()));
    assert_eq!(
        fs::metadata(store.file(LOG)).unwrap().len(),
        content.len() as u64 - 1,
        "the segment must not be truncated"
    );
}

/// Defends D16.
#[test]
fn corrupt_partition_leaves_other_partitions_writable() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, ["first", "second"]);
    let producer = producer(&broker);
    let other = ProducerRecord::new("t", "other").partition(1);
    producer.send(other.clone()).unwrap().wait().unwrap();
    drop(producer);
    broker.close().unwrap();
    let mut content = fs::read(store.file(LOG)).unwrap();
    *content.last_mut().unwrap() ^= 1;
    fs::write(store.file(LOG), &content).unwrap();
    let broker = store.open();
    assert!(broker.recovery().partitions[0].damage.is_some());
    let sent = crate::support::producer(&broker).send(other).unwrap().wait().unwrap();
    assert_eq!((sent.partition, sent.offset), (tp(1), 1));
    broker.close().unwrap();
    fs::write(store.dir.path().join(".kafka_cleanshutdown"), "").unwrap();
    assert!(!store.open().recovery().is_whole(), "the corruption must still be reported after a close");
}

#[test]
fn missing_partition_directory_fails_only_that_partition() {
    let store = TestDir::new();
    store.open_with_topic(2, no_fsync()).close().unwrap();
    fs::remove_dir_all(store.dir.path().join("t-0")).unwrap();
    let broker = store.open();
    assert!(broker.partition(&tp(0)).unwrap().log_end().is_err());
    assert_eq!(broker.partition(&tp(1)).unwrap().log_end().unwrap(), 0);
    assert!(!store.dir.path().join("t-0").exists(), "recreating the directory would hide the data loss");
}

#[test]
fn missing_or_corrupt_index_files_lose_no_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().index_interval_bytes(0).internal_segment_bytes(2000));
    send_each(&broker, (0..100u8).map(|value| [value; 40]));
    let expected = all_values(&broker);
    broker.close().unwrap();
    let indexes = || fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let indexes = || indexes().filter(|path| path.extension().is_some_and(|ext| ext == "index" || ext == "timeindex"));
    assert!(indexes().count() > 6);
    for content in [None, Some(vec![]), Some(vec![0; 16]), Some(vec![0xff; 24]), Some(vec![1; 7])] {
        for path in indexes().collect::<Vec<_>>() {
            match &content {
                None => fs::remove_file(path).unwrap(),
                Some(content) => fs::write(path, content).unwrap(),
            }
        }
        for open in [TestDir::open, TestDir::open_after_kill] {
            let broker = open(&store);
            assert_eq!(all_values(&broker), expected);
            let partition = broker.partition(&tp(0)).unwrap();
            for offset in 0..100 {
                let records = partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
                assert_eq!(records.iter().next().unwrap().value().unwrap(), [offset as u8; 40]);
            }
            broker.close().unwrap();
        }
    }
}

#[test]
fn partition_directories_without_topic_file_are_imported_on_open() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, TopicConfig::new());
    send_each(&broker, ["a"]);
    let id = broker.topic("t").unwrap().id();
    broker.close().unwrap();
    fs::remove_file(store.dir.path().join("t.topic")).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().adopted, ["t"]);
    let topic = broker.topic("t").unwrap();
    assert_eq!((topic.partitions(), topic.id()), (2, id));
    assert_eq!(all_values(&broker), [b"a"]);
    broker.close().unwrap();
    assert!(store.open().recovery().adopted.is_empty());
}

#[test]
fn last_partition_that_is_lost_with_the_topic_file_is_reported() {
    for lost in [0, 1] {
        let store = TestDir::new();
        store.open_with_topic(2, TopicConfig::new()).close().unwrap();
        fs::remove_file(store.dir.path().join("t.topic")).unwrap();
        if lost == 1 {
            fs::remove_dir_all(store.dir.path().join("t-1")).unwrap();
        }
        let report = thalweg::admin::repair(store.dir.path(), &thalweg::admin::RepairOptions::new()).unwrap();
        assert_eq!(report.left.len(), 1 + lost, "{report}");
        for _ in 0..2 {
            let losses = store.open().recovery().possible_losses.clone();
            assert!(losses.len() == lost && losses.iter().all(|loss| loss.file.ends_with("t-1")), "{losses:?}");
        }
    }
}

#[test]
fn first_partition_that_is_lost_with_the_topic_file_fails_verification() {
    let store = TestDir::new();
    store.open_with_topic(2, TopicConfig::new()).close().unwrap();
    fs::remove_file(store.dir.path().join("t.topic")).unwrap();
    fs::remove_dir_all(store.dir.path().join("t-0")).unwrap();
    assert_eq!(thalweg::admin::verify(store.dir.path()).unwrap().worst(), Some(thalweg::admin::Severity::Error));
}

#[test]
fn slot_of_the_schedule_that_is_lost_with_the_topic_file_is_reported() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    for slot in [3, 7] {
        let due_at = (256 * 4000 + slot) * 3_600_000;
        producer(&broker).schedule(ProducerRecord::new("t", "later"), due_at).unwrap().wait().unwrap();
    }
    broker.close().unwrap();
    fs::remove_file(store.dir.path().join("__schedule.topic")).unwrap();
    fs::remove_dir_all(store.dir.path().join("__schedule-7")).unwrap();
    let losses = store.open().recovery().possible_losses.clone();
    assert!(losses.len() == 1 && losses[0].file.ends_with("__schedule-7"), "{losses:?}");
}

#[test]
fn outdated_topic_file_hides_no_partition_that_has_records() {
    let store = TestDir::new();
    let (broker, path) = (store.open_with_topic(1, TopicConfig::new()), store.dir.path().join("t.topic"));
    let outdated = fs::read(&path).unwrap();
    broker.create_partitions("t", 2).unwrap();
    producer(&broker).send(ProducerRecord::new("t", "v").partition(1)).unwrap().wait().unwrap();
    broker.close().unwrap();
    // No failed read may make an open take the outdated file for the current one.
    for count in 0..40 {
        fs::write(&path, &outdated).unwrap();
        let disk = SimulatedDisk::new();
        disk.fail(Fault::of(OperationKind::Read).after(count));
        drop(disk.open_broker(store.dir.path(), BrokerConfig::new()));
        assert_eq!(store.open().topic("t").unwrap().partitions(), 2, "read {count}");
    }
    fs::write(&path, outdated).unwrap();
    for reported in [1, 0] {
        let broker = store.open();
        assert_eq!(broker.partition(&tp(1)).unwrap().log_end().unwrap(), 1);
        assert_eq!(broker.recovery().damaged_files.len(), reported);
    }
}

#[test]
fn directory_in_the_place_of_the_temporary_file_is_named() {
    let store = TestDir::new();
    let broker = store.open();
    fs::create_dir(store.dir.path().join("thalweg.tmp")).unwrap();
    let error = broker.create_topic("t", 1, TopicConfig::new()).unwrap_err().to_string();
    assert!(error.contains("thalweg.tmp is a directory"), "{error}");
}

#[test]
fn unknown_files_and_directories_are_left_alone() {
    let store = TestDir::new();
    store.open_with_topic(1, TopicConfig::new()).close().unwrap();
    fs::write(store.dir.path().join("notes.txt"), "mine").unwrap();
    fs::create_dir(store.dir.path().join("photos-2")).unwrap();
    fs::write(store.dir.path().join("photos-2/one.jpg"), "mine").unwrap();
    fs::create_dir(store.dir.path().join("t-0.0123456789abcdef0123456789abcdef-delete")).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().ignored, ["photos-2"]);
    assert!(matches!(broker.topic("photos").unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    assert!(broker.partition(&TopicPartition::new("photos", 2)).is_err());
    assert_eq!(fs::read(store.dir.path().join("photos-2/one.jpg")).unwrap(), b"mine");
}

#[test]
fn corrupt_batch_in_sealed_segment_leaves_later_batches_readable() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
    send_each(&broker, (0..50u8).map(|value| [value; 40]));
    broker.close().unwrap();
    overwrite(&store.file(LOG), 80, &[0xff]);
    let broker = store.open();
    let partition = broker.partition(&tp(0)).unwrap();
    let error = partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 0, .. }), "{error}");
    assert_eq!((error.file(), error.file_pos()), (Some(store.file(LOG).as_path()), Some(0)));
    let records = partition.fetch(1, &Default::default()).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().next().unwrap().value().unwrap(), [1; 40]);
}
