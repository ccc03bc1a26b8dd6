//! `verify` and `repair` on directories with interrupted operations or removed files.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{Offset, RepairOptions, Severity, TopicConfig, Verification, repair, verify};

use crate::support::{TestDir, no_fsync, send_each, tp};

const COUNT: i64 = 30;

fn small() -> TopicConfig {
    no_fsync().internal_segment_bytes(500)
}

/// Creates a cleanly closed directory whose topic `t` has several segments.
fn store(partitions: i32) -> TestDir {
    let store = TestDir::new();
    let broker = store.open_with_topic(partitions, small());
    send_each(&broker, (0..COUNT).map(|_| "v"));
    broker.close().unwrap();
    store
}

fn check(store: &TestDir) -> Verification {
    verify(store.dir.path()).unwrap()
}

fn log(base: Offset) -> String {
    format!("{base:020}.log")
}

/// Returns the sorted base offsets of the segments in `dir`.
fn bases(dir: &Path) -> Vec<Offset> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut bases: Vec<_> = names.filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect();
    bases.sort_unstable();
    bases
}

fn copy_dir(from: PathBuf, to: PathBuf) {
    fs::create_dir(&to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn repair_defers_interrupted_segment_swap_to_next_open() {
    for ending in [".swap", ".cleaned", ".deleted"] {
        let store = store(1);
        let second = log(bases(&store.file(""))[1]);
        let unfinished = store.file(&format!("{second}{ending}"));
        if ending == ".swap" {
            fs::rename(store.file(&second), &unfinished).unwrap();
        } else {
            fs::copy(store.file(&second), &unfinished).unwrap();
        }
        let found = check(&store);
        assert_eq!((found.worst(), found.count(Severity::Warning)), (Some(Severity::Warning), 1), "{found}");
        let options = RepairOptions::new().cut_damage(true).accept_loss(true).truncate_to(tp(0), 3);
        let report = repair(store.dir.path(), &options).unwrap();
        assert_eq!((report.steps.len(), report.left.len()), (0, 1), "{report}");
        assert!(
            report.left[0].file == unfinished && report.left[0].what.contains("open the data directory with a broker")
        );
        let broker = store.open();
        assert_eq!(broker.partition(&tp(0)).unwrap().log_end().unwrap(), COUNT, "{}", broker.recovery());
        broker.close().unwrap();
        assert!(check(&store).worst() < Some(Severity::Warning), "only notes, such as a missing index, should remain");
    }
}

#[test]
fn verify_reports_corrupt_swap_file_as_error() {
    let store = store(1);
    let second = log(bases(&store.file(""))[1]);
    let unfinished = store.file(&format!("{second}.swap"));
    fs::rename(store.file(&second), &unfinished).unwrap();
    let mut content = fs::read(&unfinished).unwrap();
    content[69 + 40] ^= 1;
    fs::write(&unfinished, &content).unwrap();
    let found = check(&store);
    let errors: Vec<_> = found.findings.iter().filter(|finding| finding.severity == Severity::Error).collect();
    assert_eq!((errors.len(), &errors[0].file, errors[0].file_pos), (1, &unfinished, Some(69)), "{found}");
    let broker = store.open();
    assert_eq!(broker.recovery().failed.len(), 1, "recovery should agree with verify");
    broker.close().unwrap();
    fs::write(store.file("00000000000000000000.index.cleaned"), "").unwrap();
    let found = check(&store);
    assert_eq!(found.worst(), Some(Severity::Error), "the replaced segment no longer exists: {found}");
}

#[test]
fn interrupted_compaction_does_not_hide_corruption_from_verify() {
    let store = store(1);
    let bases = bases(&store.file(""));
    fs::rename(store.file(&log(bases[1])), store.file(&format!("{}.swap", log(bases[1])))).unwrap();
    let first = store.file(&log(bases[0]));
    let mut content = fs::read(&first).unwrap();
    content[69 + 40] ^= 1;
    fs::write(first, content).unwrap();
    assert_eq!(check(&store).worst(), Some(Severity::Error));
}

#[test]
fn verify_reports_half_created_or_half_deleted_topic_with_note_severity() {
    for state in ["creating", "deleting"] {
        let store = store(2);
        store.set_topic_state(state);
        let unique = "00112233445566778899aabbccddeeff";
        if state == "deleting" {
            fs::rename(store.dir.path().join("t-1"), store.dir.path().join(format!("t-1.{unique}-delete"))).unwrap();
            fs::remove_file(store.file(&log(0))).unwrap();
        } else {
            fs::remove_dir_all(store.dir.path().join("t-1")).unwrap();
        }
        let found = check(&store);
        assert_eq!(found.worst(), Some(Severity::Note), "{state}: {found}");
        let of_topic = found.findings.iter().filter(|finding| finding.file.ends_with("t.topic")).count();
        assert_eq!((of_topic, found.segments), (1, 0), "{state}: {found}");
    }
}

#[test]
fn verify_warns_of_extra_partition_directory_only_if_it_has_records() {
    let store = store(1);
    let (old, added) = (store.dir.path().join("t-0"), store.dir.path().join("t-1"));
    fs::create_dir(&added).unwrap();
    fs::copy(old.join("partition.metadata"), added.join("partition.metadata")).unwrap();
    fs::write(added.join(log(0)), "").unwrap();
    let found = check(&store);
    assert_eq!((found.worst(), found.findings.len()), (Some(Severity::Note), 1), "{found}");
    copy_dir(old, store.dir.path().join("t-2"));
    let found = check(&store);
    assert_eq!((found.worst(), found.findings.len()), (Some(Severity::Warning), 2), "{found}");
}

#[test]
fn emptied_partition_directory_is_an_error_until_repaired_with_accept_loss() {
    let store = store(2);
    fs::remove_dir_all(store.dir.path().join("t-0")).unwrap();
    fs::create_dir(store.dir.path().join("t-0")).unwrap();
    let found = check(&store);
    assert_eq!((found.worst(), found.count(Severity::Error)), (Some(Severity::Error), 1), "{found}");

    let broker = store.open();
    let failed = &broker.recovery().failed;
    assert_eq!((failed.len(), failed[0].partition()), (1, Some(&tp(0))));
    assert!(failed[0].to_string().contains("all segments of the partition are missing"), "{}", failed[0]);
    assert_eq!(fs::read_dir(store.file("")).unwrap().count(), 0, "open must not create files there");
    assert_eq!(broker.partition(&tp(1)).unwrap().log_end().unwrap(), 0);
    broker.close().unwrap();

    let report = repair(store.dir.path(), &RepairOptions::new()).unwrap();
    assert_eq!((report.steps.len(), report.left.len()), (0, 1), "{report}");
    let report = repair(store.dir.path(), &RepairOptions::new().accept_loss(true)).unwrap();
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    assert_eq!(send_each(&store.open(), ["v"]), [0]);
}

#[test]
fn delete_topic_fails_if_topic_has_an_unexpected_partition_directory() {
    let store = store(1);
    copy_dir(store.dir.path().join("t-0"), store.dir.path().join("t-3"));
    let broker = store.open();
    let error = broker.delete_topic("t").unwrap_err();
    assert!(matches!(error.kind(), thalweg::ErrorKind::IllegalState { .. }), "{error}");
    assert!(error.to_string().contains("t-3"), "{error}");
    assert_eq!(broker.partition(&tp(0)).unwrap().log_end().unwrap(), COUNT, "the topic should be unchanged");
    fs::rename(store.dir.path().join("t-3"), store.dir.path().join("aside")).unwrap();
    fs::create_dir(store.dir.path().join("t-4")).unwrap();
    fs::write(store.dir.path().join("t-4/letter.txt"), "no log, and nothing that is adopted").unwrap();
    broker.delete_topic("t").unwrap();
    broker.close().unwrap();
    let broker = store.open();
    assert!(broker.recovery().adopted.is_empty() && broker.topic("t").is_err());
}
