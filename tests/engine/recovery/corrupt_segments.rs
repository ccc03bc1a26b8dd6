//! Minimal cases of corruption in segments and indexes. None may hide records without an error.

use std::fs;
use std::time::Duration;

use thalweg::{ErrorKind, OffsetSpec, OnCorruption, ProducerConfig, ProducerRecord};

use crate::recovery::open::segments;
use crate::support::{TestDir, consumer, no_fsync, send_each, tp};

const LOG: &str = "00000000000000000000.log";

/// Creates a cleanly closed log of 30 single-record batches in several segments.
pub(super) fn store(on_corruption: OnCorruption) -> TestDir {
    let store = TestDir::new();
    let config = no_fsync().retention(None).internal_segment_bytes(1000).index_interval_bytes(100);
    let broker = store.open_with_topic(1, config.on_corruption(on_corruption));
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..30 {
        let record = ProducerRecord::new("t", "twenty bytes of text").partition(0).timestamp(1000 + number * 10);
        producer.send(record).unwrap().wait().unwrap();
    }
    drop(producer);
    broker.close().unwrap();
    store
}

fn change(path: &std::path::Path, at: usize, change: impl FnOnce(&mut u8)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content[at]);
    fs::write(path, content).unwrap();
}

#[test]
fn failed_recovery_leaves_index_files_unchanged() {
    let store = store(OnCorruption::Fail);
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    fs::remove_file(store.file("00000000000000000000.timeindex")).unwrap();
    let damaged = &segments(&store)[1];
    change(damaged, 80, |byte| *byte ^= 1);
    let files = || -> Vec<_> {
        let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = entries.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
        files.sort();
        files
    };
    let before = files();
    let broker = store.open();
    assert!(!broker.recovery().is_whole());
    broker.close().unwrap();
    assert!(before == files(), "on.corruption=fail must not modify any file");
}

#[test]
fn fetch_does_not_mistake_corruption_for_offset_gap() {
    let store = store(OnCorruption::Fail);
    fs::remove_file(store.file("thalweg-checkpoint")).unwrap();
    let logs = segments(&store);
    change(&logs[1], 80, |byte| *byte ^= 1); // corrupts the segment's first batch
    let broker = store.open();
    let partition = broker.partition(&tp(0)).unwrap();
    let first = partition.fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    let damaged = first.next_offset();
    assert!(0 < damaged && damaged < 30, "{damaged}");
    assert_eq!(first.len() as i64, damaged);
    let error = partition.fetch(damaged, &Default::default()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }) && error.file_pos() == Some(0), "{error}");
}

#[test]
fn corrupt_time_index_timestamp_does_not_make_lookup_skip_records() {
    for from_end in [12, 24] {
        let store = store(OnCorruption::Fail);
        let index = store.file("00000000000000000000.timeindex");
        let at = fs::read(&index).unwrap().len() - from_end + 7;
        change(&index, at, |byte| *byte = byte.wrapping_sub(15)); // now below the previous batch's timestamp, still above the previous entry's
        let broker = store.open();
        let partition = broker.partition(&tp(0)).unwrap();
        for time in 1000..1290 {
            let listed = partition.list_offset(OffsetSpec::Timestamp(time)).unwrap().unwrap();
            assert_eq!(listed.offset, (time - 1000 + 9) / 10, "time {time}, entry {from_end} bytes before the end");
        }
    }
}

#[test]
fn timestamp_lookup_never_returns_corrupt_base_offset() {
    let store = store(OnCorruption::Fail);
    let content = fs::read(store.file(LOG)).unwrap();
    let size = 12 + u32::from_be_bytes(content[8..12].try_into().unwrap()) as usize;
    for batch in 0..content.len() / size {
        change(&store.file(LOG), batch * size + 6, |byte| *byte ^= 1);
        let broker = store.open();
        let partition = broker.partition(&tp(0)).unwrap();
        for time in [1000, 1010, 1020, 1030, 1040] {
            if let Ok(listed) = partition.list_offset(OffsetSpec::Timestamp(time)) {
                assert_eq!(listed.unwrap().offset, (time - 1000) / 10, "batch {batch}");
            }
        }
        drop(broker);
        fs::write(store.file(LOG), &content).unwrap();
    }
}

#[test]
fn corrupt_smaller_last_offset_delta_does_not_make_fetch_skip_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(400));
    let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600))).unwrap();
    for number in 0..40 {
        let _ack = producer.send(ProducerRecord::new("t", "twenty bytes of text").partition(0)).unwrap();
        if number % 2 == 1 {
            producer.flush().unwrap(); // a batch of two
        }
    }
    drop(producer);
    broker.close().unwrap();
    let log = fs::read(store.file(LOG)).unwrap();
    let size = 12 + u32::from_be_bytes(log[8..12].try_into().unwrap()) as usize;
    let last = (log.len() / size * 2) as i64 - 1;
    assert!(2 < last, "the segment needs at least two batches");
    change(&store.file(LOG), 26, |byte| *byte ^= 1); // the last offset delta of the first batch
    let broker = store.open();
    let partition = broker.partition(&tp(0)).unwrap();
    for offset in 0..=last {
        match partition.fetch(offset, &Default::default()).and_then(|fetched| fetched.decode(true)) {
            Ok(records) => assert_eq!(records.iter().next().unwrap().offset(), offset),
            Err(error) => assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}"),
        }
    }
}

/// Defends D7.
#[test]
fn committed_offset_is_clamped_after_durable_tail_is_truncated() {
    let store = store(OnCorruption::Truncate);
    let broker = store.open();
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), 30.into())]).unwrap();
    broker.close().unwrap();
    let last = segments(&store).pop().unwrap();
    let content = fs::read(&last).unwrap();
    fs::write(&last, &content[..content.len() - 7]).unwrap();
    let broker = store.open();
    assert!(broker.recovery().clean && broker.recovery().cut_bytes() > 0);
    assert_eq!(broker.recovery().clamped_offsets, 1);
    send_each(&broker, ["new", "newer"]);
    let committed = consumer(&broker, "g").committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset();
    assert_eq!(committed, 29, "the group must not skip the newly appended records");
}

#[test]
fn corruption_is_reported_again_on_next_open() {
    let store = store(OnCorruption::Fail);
    let last = segments(&store).pop().unwrap();
    let len = fs::read(&last).unwrap().len();
    change(&last, len - 3, |byte| *byte ^= 1);
    for open in ["after the clean shutdown", "after the shutdown with a corrupt partition"] {
        let broker = store.open();
        assert!(!broker.recovery().is_whole(), "{open}");
        broker.close().unwrap();
    }
}
