//! `verify` and `dump`: intact directories have no findings, and all corruption is detected.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::admin::verify_live;
use thalweg::{
    CleanupPolicy, DumpOptions, ErrorKind, ProducerConfig, ProducerRecord, Severity, TopicConfig, Verification, dump,
    verify,
};

use crate::search_size::search_size;
use crate::support::{TestDir, eventually, no_fsync, open, producer, send_each};

const LOG: &str = "00000000000000000000.log";

/// The size of each batch that [`store`] writes.
const BATCH: usize = 98;

/// Creates a cleanly closed directory whose topic `t` has `count` records in several indexed segments.
fn store(count: u8) -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700).index_interval_bytes(100));
    let producer = producer(&broker);
    for at in 0..count {
        let value = [at; 30];
        let record = ProducerRecord::new("t", &value).partition(0).timestamp(1000 + i64::from(at) / 2);
        producer.send(record).unwrap().wait().unwrap();
    }
    broker.close().unwrap();
    store
}

/// Returns the sorted files of partition `t-0` whose names end with `ending`.
fn files(store: &TestDir, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.filter(|path| path.to_str().unwrap().ends_with(ending)).collect();
    files.sort();
    files
}

fn check(store: &TestDir) -> Verification {
    verify(store.dir.path()).unwrap()
}

/// Returns the severity and text of each finding in `file`.
fn found_in(verification: &Verification, file: &Path) -> Vec<(Severity, String)> {
    let findings = verification.findings.iter().filter(|finding| finding.file == file);
    findings.map(|finding| (finding.severity, finding.what.clone())).collect()
}

#[test]
fn intact_directory_has_no_findings() {
    let store = store(40);
    let found = check(&store);
    assert!(found.findings.is_empty(), "{found}");
    assert!(found.clean);
    assert_eq!((found.topics, found.partitions, found.batches, found.records), (1, 1, 40, 40));
    assert_eq!(found.segments, files(&store, ".log").len());
    assert!(found.segments > 3);
    let bytes: u64 = files(&store, ".log").iter().map(|path| path.metadata().unwrap().len()).sum();
    assert_eq!(found.bytes, bytes);
    drop(store.open());
    assert!(check(&store).findings.is_empty(), "reopening should cause no findings");
}

#[test]
fn verify_requires_an_unlocked_data_directory() {
    let store = store(1);
    let broker = store.open();
    let error = verify(store.dir.path()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::DirectoryLocked { .. }), "{error}");
    broker.close().unwrap();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("letter.txt"), "dear").unwrap();
    let error = verify(dir.path()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::NotADataDirectory { .. }), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "verify must not leave a lock file");
    assert!(matches!(verify(dir.path().join("none")).unwrap_err().kind(), ErrorKind::Io { .. }));
}

#[test]
fn logs_written_by_kafka_pass_verify() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1");
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("meta.properties"), "version=1\nnode.id=1\n").unwrap();
    for entry in fs::read_dir(fixture).unwrap().map(|entry| entry.unwrap()) {
        if entry.file_type().unwrap().is_dir() {
            let to = dir.path().join(entry.file_name());
            fs::create_dir(&to).unwrap();
            for file in fs::read_dir(entry.path()).unwrap().map(|file| file.unwrap()) {
                fs::copy(file.path(), to.join(file.file_name())).unwrap();
            }
        }
    }
    for number in 0..50 {
        fs::create_dir_all(dir.path().join(format!("__consumer_offsets-{number}"))).unwrap(); // the fixture omits empty partitions
    }
    for round in ["copied", "opened and closed"] {
        let found = verify(dir.path()).unwrap();
        assert!(found.worst() < Some(Severity::Warning), "{round}: {found}");
        assert!(found.records > 280 && found.segments >= 20, "{round}: {found}");
        drop(open(dir.path()).unwrap());
    }
}

#[test]
fn verify_detects_every_bit_flip_in_segment() {
    let store = store(40);
    let logs = files(&store, ".log");
    for log in [&logs[0], &logs[2], logs.last().unwrap()] {
        let good = fs::read(log).unwrap();
        for byte in (0..good.len()).filter(|byte| byte % search_size(37, 7) == 0 || *byte < 62) {
            let mut bad = good.clone();
            bad[byte] ^= 1 << (byte % 8);
            fs::write(log, &bad).unwrap();
            let found = check(&store);
            let expected = if (12..16).contains(&(byte % BATCH)) { Severity::Warning } else { Severity::Error };
            assert_eq!(found.worst(), Some(expected), "byte {byte} of {}: {found}", log.display());
            assert!(!found_in(&found, log).is_empty(), "byte {byte} of {}: {found}", log.display());
        }
        fs::write(log, &good).unwrap();
    }
    assert!(check(&store).findings.is_empty());
}

#[test]
fn verify_reports_corruption_in_each_segment() {
    let store = store(60);
    let logs = files(&store, ".log");
    for log in [&logs[1], &logs[3]] {
        let mut content = fs::read(log).unwrap();
        content[40] ^= 1;
        fs::write(log, content).unwrap();
    }
    let found = check(&store);
    assert_eq!(found.count(Severity::Error), 2, "{found}");
    for log in [&logs[1], &logs[3]] {
        let [(Severity::Error, what)] = &found_in(&found, log)[..] else { panic!("{found}") };
        assert!(what.contains("the checksum is") && what.contains("an intact batch follows at byte"), "{what}");
    }
    let first = found.findings.first().unwrap();
    assert_eq!((first.file_pos, first.offset.is_some()), (Some(0), true));
    assert!(found.records < 60 && found.records > 40, "records before and after the corruption should be counted");
}

#[test]
fn index_entry_that_a_power_cut_has_left_half_written_is_a_warning() {
    let store = store(40);
    let file = files(&store, ".timeindex").remove(0);
    let first = fs::read(&file).unwrap()[..12].to_vec();
    let half_written = [&first[..7], &[0; 5]].concat();
    let changed = [&first[..7], &[0], &first[8..]].concat();
    for (entry, severity) in [(half_written, Severity::Warning), (changed, Severity::Error)] {
        fs::write(&file, entry).unwrap();
        assert_eq!(check(&store).worst(), Some(severity));
    }
}

#[test]
fn verify_detects_every_corrupt_index_entry() {
    let store = store(40);
    for ending in [".index", ".timeindex"] {
        let file = files(&store, ending).into_iter().find(|path| path.metadata().unwrap().len() > 20).unwrap();
        let good = fs::read(&file).unwrap();
        for byte in 0..good.len() {
            let mut bad = good.clone();
            bad[byte] ^= 1;
            fs::write(&file, &bad).unwrap();
            let found = check(&store);
            assert!(
                found_in(&found, &file).iter().any(|(severity, _)| *severity > Severity::Note),
                "byte {byte}: {found}"
            );
        }
        fs::write(&file, &good[..good.len() - 1]).unwrap();
        assert_eq!(found_in(&check(&store), &file)[0].0, Severity::Warning);
        fs::remove_file(&file).unwrap();
        assert_eq!(found_in(&check(&store), &file)[0].0, Severity::Note, "a missing index can be rebuilt");
        fs::write(&file, &good).unwrap();
    }
}

#[test]
fn verify_reports_corrupt_and_missing_metadata_files() {
    let store = store(40);
    let root = store.dir.path();
    for (file, content, severity) in [
        (store.file("thalweg-checkpoint"), Some("0\n"), Severity::Warning),
        (store.file("thalweg-checkpoint"), None, Severity::Note),
        (store.file("leader-epoch-checkpoint"), Some("0\n1\n0\n"), Severity::Warning),
        (store.file("leader-epoch-checkpoint"), None, Severity::Note),
        (store.file("partition.metadata"), Some("version: 0\ntopic_id: ABEiM0RVZneImaq7zN3u_w"), Severity::Warning),
        (store.file("partition.metadata"), Some("version: 0\n"), Severity::Warning),
        (root.join("t.topic"), Some("partitions=1\n"), Severity::Warning),
        (root.join("meta.properties"), Some("cluster.id=1\n"), Severity::Warning),
        (root.join("meta.properties"), None, Severity::Warning),
    ] {
        let good = fs::read(&file).unwrap();
        match content {
            Some(content) => fs::write(&file, content).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        let found = check(&store);
        assert_eq!(found_in(&found, &file)[0].0, severity, "{}: {found}", file.display());
        assert_eq!(found.worst(), Some(severity), "{found}");
        fs::write(&file, good).unwrap();
    }
    assert!(check(&store).findings.is_empty());
}

#[test]
fn verify_reports_unexpected_and_missing_files() {
    let store = store(40);
    let root = store.dir.path();
    for (name, text) in [
        (root.join("letter.txt"), "this file or directory has a name that thalweg does not recognize"),
        (root.join("thalweg.tmp"), "a temporary file left by an interrupted write"),
        (
            store.file("00000000000000000000.log.61.corrupt"),
            "this file holds 4 bytes that recovery or repair removed from the log",
        ),
        (store.file("letter.swap"), "a temporary file left by an interrupted write or deletion"),
        (store.file("00000000000000000999.index"), "the index has no matching segment"),
        (store.file("notes"), "an unrecognized file"),
    ] {
        fs::write(&name, "text").unwrap();
        assert_eq!(found_in(&check(&store), &name), [(Severity::Note, text.to_owned())]);
        fs::remove_file(&name).unwrap();
    }
    fs::write(store.file("00000000000000000009.snapshot"), [0, 1, 0, 0, 0, 0, 0, 0, 0, 0]).unwrap();
    fs::write(store.file("00000000000000000000.txnindex"), [1; 34]).unwrap();
    assert_eq!(check(&store).count(Severity::Warning), 2);
    fs::rename(root.join("t-0"), root.join("t-7")).unwrap();
    let found = check(&store);
    assert_eq!(found_in(&found, &root.join("t-0"))[0].0, Severity::Error, "{found}");
    assert_eq!(found_in(&found, &root.join("t-7"))[0].0, Severity::Warning, "{found}");
}

#[test]
fn verify_reports_any_missing_segment() {
    let store = store(60);
    let logs = files(&store, ".log");
    for (at, log) in logs.iter().enumerate() {
        let good = fs::read(log).unwrap();
        fs::remove_file(log).unwrap();
        let found = check(&store);
        assert_eq!(found.count(Severity::Error), 1, "segment {at}: {found}");
        fs::write(log, good).unwrap();
    }
    for log in &logs {
        fs::remove_file(log).unwrap();
    }
    assert_eq!(check(&store).worst(), Some(Severity::Error));
}

#[test]
fn verify_predicts_how_many_torn_bytes_recovery_will_truncate() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let checkpoint = fs::read(store.file("thalweg-checkpoint")).unwrap();
    send_each(&broker, ["a", "b", "c"]);
    broker.close().unwrap();
    let log = store.file(LOG);
    let content = fs::read(&log).unwrap();
    fs::write(&log, &content[..content.len() - 3]).unwrap();
    let [(Severity::Error, _)] = &found_in(&check(&store), &log)[..] else {
        panic!("a torn batch below the recovery point should be an error")
    };
    fs::write(store.file("thalweg-checkpoint"), checkpoint).unwrap(); // as after a crash
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
    let found = check(&store);
    assert!(!found.clean);
    let [(Severity::Warning, what)] = &found_in(&found, &log)[..] else { panic!("{found}") };
    assert!(what.contains("the next open truncates"), "{what}");
    let broker = store.open();
    let cut = broker.recovery().cut_bytes();
    assert!(what.contains(&format!("truncates {cut} bytes")), "{what}, {cut}");
    broker.close().unwrap();
    assert!(check(&store).worst() < Some(Severity::Warning));
}

fn dumped(path: &Path, options: &DumpOptions) -> String {
    let mut out = Vec::new();
    dump(path, options, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Creates a partition with three single-record batches whose bytes are deterministic.
fn tiny() -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new().index_interval_bytes(50));
    let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    let record = |value: &'static str| ProducerRecord::new("t", value).partition(0).timestamp(1000);
    let send = |record: ProducerRecord| producer.send(record).unwrap().wait().unwrap();
    send(record("one").key("k\n\"").header("h", Some("x")).header("n", Some("y\0")));
    send(record("two"));
    send(record("three").timestamp(2000));
    drop(producer);
    broker.close().unwrap();
    store
}

#[test]
fn dump_matches_golden_output() {
    let store = tiny();
    let golden = r#"Dumping 00000000000000000000.log
baseOffset: 0 lastOffset: 0 count: 1 baseSequence: -1 lastSequence: -1 producerId: -1 producerEpoch: -1 partitionLeaderEpoch: 0 isTransactional: false isControl: false position: 0 CreateTime: 1000 size: 83 magic: 2 compresscodec: none crc: 3296312129 isvalid: true
| offset: 0 CreateTime: 1000 keySize: 3 valueSize: 3 headers: [h="x",n="y\x00"] key: "k\n\"" payload: "one"
baseOffset: 1 lastOffset: 1 count: 1 baseSequence: -1 lastSequence: -1 producerId: -1 producerEpoch: -1 partitionLeaderEpoch: 0 isTransactional: false isControl: false position: 83 CreateTime: 1000 size: 71 magic: 2 compresscodec: none crc: 2910372663 isvalid: true
| offset: 1 CreateTime: 1000 keySize: -1 valueSize: 3 key: null payload: "two"
baseOffset: 2 lastOffset: 2 count: 1 baseSequence: -1 lastSequence: -1 producerId: -1 producerEpoch: -1 partitionLeaderEpoch: 0 isTransactional: false isControl: false position: 154 CreateTime: 2000 size: 73 magic: 2 compresscodec: none crc: 1441255067 isvalid: true
| offset: 2 CreateTime: 2000 keySize: -1 valueSize: 5 key: null payload: "three"
"#;
    assert_eq!(dumped(&store.file(LOG), &DumpOptions::new().records(true)), golden);
}

#[test]
fn dump_supports_every_file_type() {
    let store = tiny();
    let all = dumped(&store.dir.path().join("t-0"), &DumpOptions::new().records(true).hex(true));
    let lines: Vec<_> = all.lines().collect();
    for expected in [
        "offset: 1 position: 83",
        "timestamp: 2000 offset: 2",
        "| offset: 0 CreateTime: 1000 keySize: 3 valueSize: 3 headers: [h=0x78,n=0x7900] key: 0x6b0a22 payload: 0x6f6e65",
        "Dumping leader-epoch-checkpoint",
        "Dumping partition.metadata",
        "recovery-point 00000000000000000003",
    ] {
        assert!(lines.contains(&expected), "{expected}: {all}");
    }
    assert!(dumped(&store.dir.path().join("t.topic"), &DumpOptions::new()).contains("\npartitions=1\n"));
    fs::write(store.dir.path().join("letter.txt"), "dear").unwrap();
    let error = dump(store.dir.path().join("letter.txt"), &DumpOptions::new(), &mut Vec::new()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
}

#[test]
fn dump_shows_kafka_transaction_markers_indexes_and_snapshots() {
    let txns = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1/txns-0");
    let all = dumped(&txns, &DumpOptions::new().records(true));
    for expected in
        ["endTxnMarker: ABORT coordinatorEpoch: 0", "endTxnMarker: COMMIT", "isTransactional: true isControl: true"]
    {
        assert!(all.contains(expected), "{expected}: {all}");
    }
    let txn_index = dumped(&txns.join("00000000000000000003.txnindex"), &DumpOptions::new());
    assert!(txn_index.lines().nth(1).unwrap().starts_with("version: 0 producerId: "), "{txn_index}");
    let snapshot = dumped(&txns.join("00000000000000000012.snapshot"), &DumpOptions::new());
    assert!(snapshot.lines().nth(1).unwrap().starts_with("producerId: "), "{snapshot}");
    assert!(!all.contains("damage"), "{all}");
}

#[test]
fn dump_continues_after_corruption() {
    let store = tiny();
    let good = fs::read(store.file(LOG)).unwrap();
    let mut bad = good.clone();
    bad[83 + 16] = 7; // the magic byte of the second batch
    bad[60 + 154] ^= 1; // the record count of the third batch
    fs::write(store.file(LOG), &bad).unwrap();
    let text = dumped(&store.file(LOG), &DumpOptions::new());
    assert!(text.contains("damage at position: 83 the format version is 7 instead of 2"), "{text}");
    assert!(
        !text.contains("position: 154 "),
        "the search for the next batch must skip one with a wrong checksum: {text}"
    );
    bad[83 + 16] = 2;
    fs::write(store.file(LOG), &bad).unwrap();
    let text = dumped(&store.file(LOG), &DumpOptions::new().records(true));
    let third = text.lines().find(|line| line.contains("position: 154 ")).unwrap();
    assert!(third.ends_with("isvalid: false"), "{text}");
    // A quarantine file is dumped with the positions that its bytes had in the segment.
    let side = store.file("00000000000000000000.log.80.corrupt");
    fs::write(&side, &good[80..200]).unwrap();
    let text = dumped(&side, &DumpOptions::new());
    let lines: Vec<_> = text.lines().skip(1).collect();
    assert!(lines[0].starts_with("damage at position: 80 "), "{text}");
    assert!(lines[1].starts_with("baseOffset: 1 ") && lines[1].contains(" position: 83 "), "{text}");
    assert_eq!(
        lines[2],
        "damage at position: 154 the file ends within a batch, 46 bytes after the start of that batch"
    );
}

#[test]
fn dump_of_corrupt_segment_succeeds_with_printable_output() {
    let store = tiny();
    let good = fs::read(store.file(LOG)).unwrap();
    for byte in 0..good.len() {
        let mut bad = good.clone();
        bad[byte] ^= 0x9b;
        fs::write(store.file(LOG), &bad[..good.len() - byte % 3]).unwrap();
        let text = dumped(&store.file(LOG), &DumpOptions::new().records(true));
        assert!(text.bytes().all(|byte| byte == b'\n' || (b' '..=b'~').contains(&byte)), "{text}");
        assert!(text.contains("baseOffset: "), "byte {byte}: at least one batch can be read: {text}");
    }
}

#[test]
fn verify_and_dump_handle_offsets_near_i64_max() {
    let store = store(1);
    let first = store.file("00000000000000000000.log");
    let mut content = fs::read(&first).unwrap();
    let base = i64::MAX - 5;
    content[..8].copy_from_slice(&base.to_be_bytes());
    fs::remove_file(first).unwrap();
    fs::write(store.file(&format!("{base:020}.log")), &content).unwrap();
    fs::write(store.file(&format!("{base:020}.index")), [0, 0, 0, 100, 0, 0, 0, 0]).unwrap();
    fs::write(store.file(&format!("{base:020}.timeindex")), [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 100]).unwrap();
    fs::write(store.file(&format!("{base:020}.log.{}.corrupt", u64::MAX)), [content, vec![1; 70]].concat()).unwrap();
    assert_eq!(check(&store).worst(), Some(Severity::Error));
    let text = dumped(&store.file(""), &DumpOptions::new().records(true));
    assert!(text.contains(&format!("baseOffset: {base}")) && text.contains(&u64::MAX.to_string()), "{text}");
}

#[test]
fn verify_live_checks_sealed_and_active_segments() {
    let store = store(40);
    let broker = store.open();
    let logs = files(&store, ".log");
    let found = verify_live(store.dir.path()).unwrap();
    assert!(found.findings.is_empty(), "{found}");
    assert_eq!((found.segments, found.partitions), (logs.len(), 1));
    let (last, finished) = logs.split_last().unwrap();
    let mut content = fs::read(last).unwrap();
    content[BATCH - 1] ^= 1;
    crate::support::overwrite(last, 0, &content[..BATCH]);
    assert_eq!(found_in(&verify_live(store.dir.path()).unwrap(), last)[0].0, Severity::Error);
    content[BATCH - 1] ^= 1;
    crate::support::overwrite(last, 0, &content[..BATCH]);
    let whole = fs::read(&finished[1]).unwrap();
    let mut content = whole.clone();
    content[2 * BATCH - 1] ^= 1;
    fs::write(&finished[1], content).unwrap();
    let found = verify_live(store.dir.path()).unwrap();
    let [finding] = &found.findings[..] else { panic!("{found}") };
    assert_eq!(
        (finding.severity, &finding.file, finding.file_pos),
        (Severity::Error, &finished[1], Some(BATCH as u64))
    );
    assert_eq!(finding.partition, Some(crate::support::tp(0)));
    // Zeros count as preallocation only after the log's last batch, and no segment may be missing.
    let content = fs::read(&finished[2]).unwrap();
    fs::write(&finished[2], [&content[..2 * BATCH], &vec![0; content.len() - 2 * BATCH]].concat()).unwrap();
    assert_eq!(verify_live(store.dir.path()).unwrap().findings.len(), 2);
    fs::write(&finished[1], whole).unwrap();
    fs::remove_file(&finished[2]).unwrap();
    let found = verify_live(store.dir.path()).unwrap();
    assert!(found.findings.iter().any(|finding| finding.what.contains("the next one starts at")), "{found}");
    drop(broker);
    assert!(matches!(
        verify_live(store.dir.path().join("t-0")).unwrap_err().kind(),
        ErrorKind::NotADataDirectory { .. }
    ));
}

#[test]
fn verify_live_reports_nothing_during_concurrent_compaction() {
    let store = TestDir::new();
    let broker =
        store.open_with_topic(1, no_fsync().internal_segment_bytes(3000).cleanup_policy(CleanupPolicy::Compact));
    let (producer, passes) = (producer(&broker), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..search_size(10, 30) {
                let before = passes.load(Ordering::Relaxed);
                for key in 0..200_u8 {
                    let (key, value) = ([key], [round; 50]);
                    producer.send(ProducerRecord::new("t", &value).key(&key)).unwrap().detach();
                }
                producer.flush().unwrap();
                broker.compact_now().unwrap();
                eventually("a verification during this round", || before < passes.load(Ordering::Relaxed));
            }
        });
        let mut segments = 0;
        while !writer.is_finished() {
            let found = verify_live(store.dir.path()).unwrap();
            assert!(found.findings.is_empty(), "{found}");
            segments += found.segments;
            passes.fetch_add(1, Ordering::Relaxed);
        }
        assert!(0 < segments);
    });
}
