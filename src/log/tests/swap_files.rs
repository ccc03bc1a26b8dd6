//! Tests of recovery from a Kafka-style segment replacement that was interrupted at any step, including crashes during
//! that recovery.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::config::TopicConfig;
use crate::error::Result;
use crate::log::{FetchBudget, LastShutdown, Log, LogContext};
use crate::record::{BatchBuilder, Compression, assign_offsets};
use crate::search_size::search_size;
use crate::sync::{Arc, Ordering};
use crate::sys::{FaultyDisk, OpenFiles, RealDisk};
use crate::types::{Durability, Offset, TopicPartition};

/// Names and contents of the files of a partition.
type Files = BTreeMap<String, Vec<u8>>;

/// Base offsets of the segments that are replaced, each with ten records.
const OLD: [Offset; 3] = [0, 10, 20];
/// Base offsets of the replacements, for one case with a single segment and one with two.
const NEW: [&[Offset]; 2] = [&[0], &[0, 20]];
/// Base offset of the active segment, which follows the replaced ones.
const ACTIVE: Offset = 30;

fn file_name(base: Offset, kind: &str) -> String {
    format!("{base:020}.{kind}")
}

/// Returns the content of a segment with one record per batch. `value` distinguishes old from new segments.
fn segment(offsets: impl Iterator<Item = Offset>, value: &str) -> Vec<u8> {
    let mut content = Vec::new();
    for offset in offsets {
        let mut builder = BatchBuilder::new();
        builder.push(1000, Some(b"k"), Some(value.as_bytes()), std::iter::empty());
        let batch = builder.finish(Compression::None, None).unwrap();
        assign_offsets(batch, offset, 0);
        content.extend_from_slice(batch);
    }
    content
}

fn old_files() -> Files {
    let mut files = Files::new();
    for base in OLD.into_iter().chain([ACTIVE]) {
        files.insert(file_name(base, "log"), segment(base..base + 10, "old"));
        files.insert(file_name(base, "index"), Vec::new());
        files.insert(file_name(base, "timeindex"), Vec::new());
    }
    files
}

/// Returns the replacement segments, which keep every second record and the last one of each segment.
fn replacement_files(bases: &[Offset]) -> Files {
    let mut files = Files::new();
    for (at, base) in bases.iter().enumerate() {
        let end = bases.get(at + 1).copied().unwrap_or(ACTIVE);
        let offsets = (*base..end).filter(|offset| offset % 2 == 0 || offset + 1 == end);
        files.insert(file_name(*base, "log"), segment(offsets, "new"));
        files.insert(file_name(*base, "index"), Vec::new());
        files.insert(file_name(*base, "timeindex"), Vec::new());
    }
    files
}

/// Returns the files after each step of a replacement, and whether it is committed at that step.
fn states(bases: &[Offset]) -> Vec<(Files, bool)> {
    let mut files = old_files();
    let mut states = vec![(files.clone(), false)];
    let by_base: Vec<Vec<String>> =
        bases.iter().map(|base| ["log", "index", "timeindex"].map(|kind| file_name(*base, kind)).to_vec()).collect();
    for (name, content) in replacement_files(bases) {
        files.insert(format!("{name}.cleaned"), content);
        states.push((files.clone(), false));
    }
    let rename = |files: &mut Files, from: String, to: String| {
        let content = files.remove(&from).unwrap();
        files.insert(to, content);
    };
    let smallest = by_base.first().unwrap();
    for names in by_base.iter().rev() {
        for name in names {
            rename(&mut files, format!("{name}.cleaned"), format!("{name}.swap"));
            let is_last = smallest.last() == Some(name);
            states.push((files.clone(), is_last));
        }
    }
    for base in OLD {
        for kind in ["log", "index", "timeindex"] {
            let name = file_name(base, kind);
            rename(&mut files, name.clone(), format!("{name}.deleted"));
            states.push((files.clone(), true));
        }
    }
    for name in by_base.iter().flatten() {
        rename(&mut files, format!("{name}.swap"), name.clone());
        states.push((files.clone(), true));
    }
    states
}

fn write_files(dir: &Path, files: &Files) {
    for entry in fs::read_dir(dir).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    files.iter().for_each(|(name, content)| fs::write(dir.join(name), content).unwrap());
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn open(dir: &Path, disk: FaultyDisk) -> Result<Log> {
    let context = LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(disk),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        open_files: OpenFiles::new(4, 4),
        config: TopicConfig::new().durability(Durability::Os),
        offset_gaps_allowed_below: Offset::MAX,
    };
    Ok(Log::open(context, LastShutdown::Crash)?.0)
}

/// Returns the offset and value of every record.
fn records(log: &Log) -> Vec<(Offset, Vec<u8>)> {
    let (mut offset, end) = (log.log_start(), log.high_watermark());
    let mut found = Vec::new();
    while offset < end {
        let records = log.fetch(offset, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| (record.offset(), record.value().unwrap().to_vec())));
        offset = records.next_offset();
    }
    found
}

/// Returns the records expected after recovery, depending on whether the replacement by `bases` was committed.
fn expected(bases: &[Offset], committed: bool) -> Vec<(Offset, Vec<u8>)> {
    let is_kept = |offset: &Offset| {
        let is_end = bases.iter().skip(1).chain([&ACTIVE]).any(|end| offset + 1 == *end);
        !committed || ACTIVE <= *offset || offset % 2 == 0 || is_end
    };
    let value = |offset: Offset| if committed && offset < ACTIVE { b"new".to_vec() } else { b"old".to_vec() };
    (0..ACTIVE + 10).filter(is_kept).map(|offset| (offset, value(offset))).collect()
}

#[test]
fn interrupted_segment_replacement_leaves_old_or_new_segments() {
    for bases in NEW {
        for (step, (files, committed)) in states(bases).into_iter().enumerate().step_by(search_size(2, 1)) {
            let dir = tempfile::tempdir().unwrap();
            write_files(dir.path(), &files);
            let log = open(dir.path(), FaultyDisk::default()).unwrap();
            assert_eq!(records(&log), expected(bases, committed), "{bases:?}, step {step}");
            let left = names(dir.path());
            let is_left = |name: &String| ["swap", "cleaned", "deleted"].iter().any(|end| name.ends_with(end));
            assert!(!left.iter().any(is_left), "{bases:?}, step {step}: {left:?}");
        }
    }
}

#[test]
fn recovery_of_segment_replacement_survives_second_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (mut interrupted, stride) = (0, search_size(17, 1));
    for bases in NEW {
        for (step, (files, committed)) in states(bases).into_iter().enumerate().step_by(search_size(2, 1)) {
            for changes in (step % stride..).step_by(stride) {
                write_files(dir.path(), &files);
                let disk = FaultyDisk::default();
                let faults = disk.faults();
                faults.keeps_failing.store(true, Ordering::SeqCst);
                faults.skips_syncs.store(true, Ordering::SeqCst);
                *faults.mutations_until_failure.lock() = Some(changes);
                let opened = open(dir.path(), disk);
                let done = faults.has_mutations_left_before_failure();
                assert!(!done || opened.is_ok());
                drop(opened);
                let log = open(dir.path(), FaultyDisk::default()).unwrap();
                let found = records(&log);
                assert_eq!(found, expected(bases, committed), "{bases:?}, step {step}, {changes} changes");
                if done {
                    break;
                }
                interrupted += 1;
            }
        }
    }
    assert!(interrupted > search_size(5, 100), "{interrupted}");
}

#[test]
fn corrupt_swap_file_prevents_log_from_opening() {
    let log_name = format!("{}.swap", file_name(0, "log"));
    let all = states(NEW[0]);
    for (files, _) in all.into_iter().filter(|(files, committed)| *committed && files.contains_key(&log_name)) {
        let len = files[&log_name].len();
        for at in (0..len).step_by(search_size(7 * 13, 13)) {
            let dir = tempfile::tempdir().unwrap();
            let mut files = files.clone();
            files.get_mut(&log_name).unwrap()[at] ^= 0x10;
            if (12..16).contains(&(at % (len / 16))) {
                continue; // the leader epoch, which no checksum covers
            }
            write_files(dir.path(), &files);
            if let Err(error) = open(dir.path(), FaultyDisk::default()) {
                assert_eq!(error.file(), Some(dir.path().join(&log_name).as_path()), "{error}");
                assert!(error.file_pos().is_some(), "{error}");
                let left: Vec<_> = files.keys().cloned().collect();
                assert_eq!(names(dir.path()), left, "byte {at}");
                continue;
            }
            panic!("the replacement was accepted although byte {at} is corrupt");
        }
    }
}

#[test]
fn damaged_swap_file_is_deleted_if_a_newer_one_covers_it() {
    let (dir, mut files) = (tempfile::tempdir().unwrap(), old_files());
    let newer = replacement_files(NEW[0]).remove(&file_name(0, "log")).unwrap();
    files.insert(file_name(0, "log.swap"), newer);
    files.insert(file_name(20, "log.swap"), segment(20..30, "older")[..100].to_vec());
    write_files(dir.path(), &files);
    let log = open(dir.path(), FaultyDisk::default()).unwrap();
    assert_eq!(records(&log).iter().filter(|(_, value)| value == b"new").count(), 16);
    assert!(names(dir.path()).iter().all(|name| !name.contains(".swap")));
}

#[test]
fn recovery_ignores_unrelated_files_named_like_swap_files() {
    let dir = tempfile::tempdir().unwrap();
    let unrelated =
        ["notes.deleted", "0.log.swap", "00000000000000000000.txt.swap", "00000000000000000000.log.swapped"];
    let mut files = old_files();
    unrelated.iter().for_each(|name| drop(files.insert((*name).to_owned(), b"x".to_vec())));
    // An index `.swap` without its `.log.swap` must not remain, and neither must a `.deleted` file.
    files.insert(format!("{}.swap", file_name(10, "index")), Vec::new());
    files.insert(format!("{}.deleted", file_name(40, "snapshot")), b"x".to_vec());
    write_files(dir.path(), &files);
    let log = open(dir.path(), FaultyDisk::default()).unwrap();
    assert_eq!(records(&log), expected(NEW[0], false));
    let left = names(dir.path());
    assert!(unrelated.iter().all(|name| left.contains(&(*name).to_owned())), "{left:?}");
    assert!(!left.iter().any(|name| name.ends_with("index.swap") || name.ends_with("snapshot.deleted")), "{left:?}");
    assert!(crate::log::Checkpoint::load(&RealDisk::default(), dir.path()).unwrap().0.is_some());
}
