//! `repair`: a directory that recovery rejects opens again, with all records that the options did not discard.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{Broker, ErrorKind, FetchOptions, Offset, RepairOptions, RepairReport, Severity, repair, verify};

use crate::search_size::search_size;
use crate::support::{TestDir, consumer, no_fsync, send_each, tp};

mod drop_batches;

const COUNT: i64 = 60;

/// Returns the value of the record at `offset`.
fn value(offset: Offset) -> Vec<u8> {
    vec![offset as u8; 30]
}

/// Creates a cleanly closed directory whose topic `t` has several segments.
fn store() -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700).index_interval_bytes(100));
    send_each(&broker, (0..COUNT).map(value));
    broker.close().unwrap();
    store
}

/// Returns the sorted files of partition `t-0` whose paths contain `part`.
fn files(store: &TestDir, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.filter(|path| path.to_str().unwrap().contains(part)).collect();
    files.sort();
    files
}

fn logs(store: &TestDir) -> Vec<PathBuf> {
    files(store, ".log").into_iter().filter(|path| path.extension().is_some_and(|ending| ending == "log")).collect()
}

fn base(log: &Path) -> Offset {
    log.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}

fn flip(file: &Path, byte: usize) {
    let mut content = fs::read(file).unwrap();
    content[byte] ^= 1;
    fs::write(file, content).unwrap();
}

/// Returns the path and contents of every file in the directory and in `t-0`.
fn snapshot(store: &TestDir) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = [store.dir.path().to_owned(), store.dir.path().join("t-0")]
        .iter()
        .flat_map(|dir| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()))
        .filter(|path| path.is_file() && !path.ends_with(".lock"))
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}

/// Runs a repair, after a dry run that must report the same steps and change nothing.
fn run(store: &TestDir, options: &RepairOptions) -> RepairReport {
    let before = snapshot(store);
    let dry = repair(store.dir.path(), &options.clone().dry_run(true)).unwrap();
    assert_eq!(snapshot(store), before, "a dry run changes nothing");
    let report = repair(store.dir.path(), options).unwrap();
    assert_eq!((&dry.steps, &dry.left), (&report.steps, &report.left));
    assert!(dry.dry_run && !report.dry_run);
    report
}

/// Opens the directory, reads all records and appends one. Returns the log's start and end offsets before the append.
fn check_open(store: &TestDir) -> (Offset, Offset) {
    assert!(verify(store.dir.path()).unwrap().count(Severity::Error) == 0, "{}", verify(store.dir.path()).unwrap());
    let broker = store.open();
    assert!(broker.recovery().failed.is_empty(), "{}", broker.recovery());
    let partition = broker.partition(&tp(0)).unwrap();
    let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
    let mut offset = start;
    while offset < end {
        let records = partition.fetch(offset, &FetchOptions::new()).unwrap().decode(true).unwrap();
        for record in records.iter() {
            assert_eq!((record.offset(), record.value().unwrap()), (offset, &value(offset)[..]));
            offset += 1;
        }
    }
    assert_eq!(send_each(&broker, ["again"]), [end]);
    broker.close().unwrap();
    assert!(verify(store.dir.path()).unwrap().worst() < Some(Severity::Warning));
    (start, end)
}

fn fails_recovery(store: &TestDir) -> bool {
    !store.open().recovery().is_whole()
}

#[test]
fn repair_of_intact_directory_does_nothing() {
    let store = store();
    let options = RepairOptions::new().cut_damage(true).accept_loss(true).rebuild_topics(true);
    let report = run(&store, &options.truncate_to(tp(0), COUNT + 5));
    assert!(report.steps.is_empty() && report.left.is_empty(), "{report}");
    assert!(store.dir.path().join(".kafka_cleanshutdown").exists());
    assert_eq!(check_open(&store), (0, COUNT));
}

#[test]
fn repair_can_truncate_log_at_corrupt_batch() {
    let store = store();
    let (log, segments) = (logs(&store)[2].clone(), logs(&store).len());
    let broker = store.open();
    consumer(&broker, "g").commit_sync_offsets(&[(tp(0), COUNT.into())]).unwrap();
    broker.close().unwrap();
    let good = fs::read(&log).unwrap();
    flip(&log, 98 + 70); // in the second batch
    let damaged = fs::read(&log).unwrap();
    let backup = store.dir.path().join("other-name");
    fs::hard_link(&log, &backup).unwrap();

    let report = run(&store, &RepairOptions::new());
    assert_eq!(
        (report.steps.len(), report.left.len()),
        (0, 1),
        "repair must not truncate without the option: {report}"
    );
    assert!(report.left[0].what.contains("the option to cut at damage"), "{report}");
    let report = run(&store, &RepairOptions::new().cut_damage(true));
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    assert_eq!((report.steps[0].partition.as_ref(), &report.steps[0].file), (Some(&tp(0)), &log));

    let end = base(&log) + 1;
    assert_eq!(fs::read(&log).unwrap(), good[..98]);
    assert_eq!(fs::read(&backup).unwrap(), damaged, "the file must be replaced, not truncated in place");
    let side = files(&store, ".log.98.corrupt");
    assert_eq!(fs::read(&side[0]).unwrap(), damaged[98..]);
    assert_eq!(files(&store, ".corrupt").len(), 1 + segments - 3, "later segments should be quarantined whole");
    assert_eq!(fs::read_to_string(store.file("leader-epoch-checkpoint")).unwrap(), format!("0\n2\n0 0\n1 {end}\n"));
    let broker = store.open();
    assert_eq!(broker.recovery().clamped_offsets, 1, "the group must not skip new records at the reused offsets");
    broker.close().unwrap();
    fs::remove_file(backup).unwrap();
    assert_eq!(check_open(&store), (0, end));
}

#[test]
fn truncating_repair_keeps_all_records_before_the_corrupt_batch() {
    let options = RepairOptions::new().cut_damage(true);
    for segment in (0..8).step_by(search_size(7, 1)) {
        for byte in [7, 11, 16, 30, 98 * 3 + 8, 98 * 7 - 1].into_iter().step_by(search_size(2, 1)) {
            let store = store();
            let Some(log) = logs(&store).get(segment).cloned() else { continue };
            if byte >= fs::read(&log).unwrap().len() {
                continue;
            }
            flip(&log, byte);
            let report = run(&store, &options);
            assert!(report.left.is_empty(), "segment {segment}, byte {byte}: {report}");
            let (start, end) = check_open(&store);
            assert_eq!(start, 0);
            assert_eq!(end, base(&log) + byte as i64 / 98, "segment {segment}, byte {byte}: {report}");
        }
    }
}

#[test]
fn repair_recovers_log_with_a_missing_segment() {
    let store = store();
    let log = logs(&store)[2].clone();
    fs::remove_file(&log).unwrap();
    let report = run(&store, &RepairOptions::new().cut_damage(true));
    assert!(report.left.is_empty(), "{report}");
    assert_eq!(check_open(&store), (0, base(&log)));

    let store = self::store();
    let first = logs(&store)[0].clone();
    let second = base(&logs(&store)[1]);
    fs::remove_file(first).unwrap();
    assert!(fails_recovery(&store));
    let report = run(&store, &RepairOptions::new().cut_damage(true));
    assert_eq!((report.steps.len(), report.left.len()), (0, 1), "{report}");
    let report = run(&store, &RepairOptions::new().accept_loss(true));
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    assert_eq!(check_open(&store), (second, COUNT));
}

#[test]
fn repair_recovers_log_that_ends_before_its_recovery_point() {
    let store = store();
    let last = logs(&store).pop().unwrap();
    let content = fs::read(&last).unwrap();
    fs::write(&last, &content[..98]).unwrap();
    assert!(fails_recovery(&store));
    let report = run(&store, &RepairOptions::new());
    assert_eq!(report.left.len(), 1, "{report}"); // a step may also remove the indexes, which point past the end
    let report = run(&store, &RepairOptions::new().accept_loss(true));
    assert!(report.left.is_empty(), "{report}");
    let end = base(&last) + 1;
    assert_eq!(fs::read_to_string(store.file("leader-epoch-checkpoint")).unwrap(), format!("0\n2\n0 0\n1 {end}\n"));
    assert_eq!(check_open(&store), (0, end));
}

#[test]
fn repair_recreates_lost_log_as_an_empty_log() {
    for keep in [1, 0] {
        let store = store();
        let broker = store.open();
        broker.partition(&tp(0)).unwrap().delete_records(12).unwrap();
        broker.close().unwrap();
        for log in &logs(&store)[keep..] {
            fs::remove_file(log).unwrap();
        }
        if keep == 1 {
            let first = &logs(&store)[0];
            let content = fs::read(first).unwrap();
            fs::write(first, &content[..98 * 3]).unwrap(); // offsets 7 to 9
        }
        assert!(fails_recovery(&store));
        assert_eq!(run(&store, &RepairOptions::new().cut_damage(keep == 0)).left.len(), 1);
        let report = run(&store, &RepairOptions::new().accept_loss(true));
        assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
        assert_eq!(files(&store, ".corrupt").len(), keep);
        assert_eq!(check_open(&store), (12, 12));
    }
}

#[test]
fn repair_rebuilds_corrupt_checkpoint_from_log() {
    let store = store();
    let file = store.file("thalweg-checkpoint");
    let good = fs::read_to_string(&file).unwrap();
    flip(&file, 30);
    let report = run(&store, &RepairOptions::new());
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    // As with an imported log, the positions of offset gaps are unknown.
    let lines = |text: &str| text.lines().take(8).map(str::to_owned).collect::<Vec<_>>();
    let mut expected = lines(&good);
    expected[5] = format!("gaps-below {COUNT:020}");
    assert_eq!(lines(&fs::read_to_string(&file).unwrap()), expected);
    assert_eq!(check_open(&store), (0, COUNT));
}

#[test]
fn repair_removes_corrupt_index_files() {
    let store = store();
    for ending in [".index", ".timeindex"] {
        let index = files(&store, ending).into_iter().find(|path| path.metadata().unwrap().len() > 11).unwrap();
        flip(&index, 7);
        let report = run(&store, &RepairOptions::new());
        assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
        assert!(!index.exists());
    }
    assert_eq!(check_open(&store), (0, COUNT));
}

#[test]
fn repair_can_rebuild_corrupt_topic_metadata_file() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    send_each(&broker, (0..5).map(value));
    let id = broker.topic("t").unwrap().id();
    broker.close().unwrap();
    let file = store.dir.path().join("t.topic");
    flip(&file, 40);
    fs::remove_file(store.file("thalweg-topic.copy")).unwrap();
    let damaged = fs::read(&file).unwrap();
    assert!(fails_recovery(&store));
    assert_eq!(run(&store, &RepairOptions::new()).left.len(), 1);
    let report = run(&store, &RepairOptions::new().rebuild_topics(true));
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    let broker = store.open();
    let topic = broker.topic("t").unwrap();
    assert_eq!((topic.id(), topic.partitions()), (id, 3));
    assert!(
        topic.config().to_properties().contains(&("retention.ms", "-1".to_owned())),
        "the rebuilt topic should have unlimited retention"
    );
    broker.close().unwrap();
    assert_eq!(fs::read(store.dir.path().join("t.topic.corrupt")).unwrap(), damaged);
    assert_eq!(check_open(&store), (0, 5));
}

#[test]
fn repair_can_truncate_log_to_any_offset() {
    for offset in [0, 1, 6, 7, 8, 33, COUNT - 1, COUNT, COUNT + 1].into_iter().step_by(search_size(2, 1)) {
        let store = store();
        let report = run(&store, &RepairOptions::new().truncate_to(tp(0), offset));
        assert!(report.left.is_empty(), "{report}");
        assert_eq!(report.steps.len(), usize::from(offset < COUNT));
        let (_, end) = check_open(&store);
        assert_eq!(end, offset.min(COUNT), "each batch has one record");
    }
}

#[test]
fn repair_rounds_truncation_offset_down_to_batch_boundary() {
    use thalweg::{ProducerConfig, ProducerRecord};
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700));
    let linger = std::time::Duration::from_secs(1000);
    let producer = broker.producer(ProducerConfig::new().linger(linger)).unwrap();
    let values: Vec<_> = (0..30).map(value).collect();
    for batch in values.chunks(10) {
        for value in batch {
            drop(producer.send(ProducerRecord::new("t", value).partition(0)).unwrap());
        }
        producer.flush().unwrap();
    }
    broker.partition(&tp(0)).unwrap().delete_records(15).unwrap();
    drop(producer);
    broker.close().unwrap();
    run(&store, &RepairOptions::new().truncate_to(tp(0), 27));
    let broker = store.open();
    let ends = |broker: &Broker| {
        let partition = broker.partition(&tp(0)).unwrap();
        (partition.log_start().unwrap(), partition.log_end().unwrap())
    };
    assert_eq!(ends(&broker), (15, 20));
    broker.close().unwrap();
    run(&store, &RepairOptions::new().truncate_to(tp(0), 4));
    let broker = store.open();
    assert_eq!(ends(&broker), (4, 4));
    assert_eq!(send_each(&broker, ["x"]), [4]);
}

#[test]
fn repair_rejects_locked_directory_and_invalid_arguments() {
    let store = store();
    let broker = store.open();
    let error = repair(store.dir.path(), &RepairOptions::new()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::DirectoryLocked { .. }), "{error}");
    broker.close().unwrap();
    let error = repair(store.dir.path(), &RepairOptions::new().truncate_to(tp(1), 0)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    let error = repair(store.dir.path(), &RepairOptions::new().truncate_to(tp(0), -1)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
}

#[test]
fn repair_rejects_truncation_offset_beyond_a_corrupt_batch() {
    for (segment, back, end) in [(2, 5, None), (2, 0, None), (2, -1, Some(1))] {
        let store = store();
        let log = logs(&store)[segment].clone();
        flip(&log, 70);
        let options = RepairOptions::new().truncate_to(tp(0), base(&log) - back);
        let report = run(&store, &options);
        assert_eq!((report.steps.len(), report.left.len()), if end.is_none() { (1, 0) } else { (0, 1) }, "{report}");
        if end.is_none() {
            assert_eq!(check_open(&store), (0, base(&log) - back));
        }
    }
}

#[test]
fn unrepairable_segment_does_not_block_repair_of_other_partitions() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    send_each(&broker, (0..5).map(value));
    broker.close().unwrap();
    let long = logs(&store)[0].clone();
    fs::File::options().write(true).open(&long).unwrap().set_len(1 << 31).unwrap();
    fs::write(store.dir.path().join("t-1/thalweg-checkpoint"), "damaged").unwrap();
    let report = repair(store.dir.path(), &RepairOptions::new()).unwrap();
    assert_eq!((report.steps.len(), report.left.len()), (1, 1), "{report}");
    assert!(report.left[0].file == long && report.left[0].what.contains("maximum size of 2^31 bytes"), "{report}");
    assert_eq!(report.steps[0].partition, Some(tp(1)));
}

#[test]
fn repair_truncating_past_log_end_leaves_log_start_unchanged() {
    let store = store();
    let broker = store.open();
    broker.partition(&tp(0)).unwrap().delete_records(20).unwrap();
    broker.close().unwrap();
    for log in logs(&store) {
        fs::remove_file(log).unwrap();
    }
    let first = store.file("00000000000000000014.log");
    fs::write(first, "").unwrap(); // the remaining log ends below the log start
    let options = RepairOptions::new().accept_loss(true).truncate_to(tp(0), 40);
    let report = run(&store, &options);
    assert!(report.left.is_empty(), "{report}");
    assert_eq!(check_open(&store), (20, 20));
}

#[test]
fn repair_does_not_modify_topic_file_with_newer_format_version() {
    let store = store();
    let file = store.dir.path().join("t.topic");
    let text = fs::read_to_string(&file).unwrap();
    let body = text.rsplit_once("crc32=").unwrap().0.replacen("version=1", "version=2", 1);
    let newer = format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()));
    fs::write(&file, &newer).unwrap();
    let report = run(&store, &RepairOptions::new().rebuild_topics(true));
    assert_eq!((report.steps.len(), report.left.len()), (0, 1), "{report}");
    assert!(report.left[0].what.contains("version 2"), "{report}");
    assert_eq!(fs::read_to_string(&file).unwrap(), newer);
}
