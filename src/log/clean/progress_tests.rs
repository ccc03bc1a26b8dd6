//! Tests that compaction finishes beside deletions and restarts, and that what it keeps still expires.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::CleanerOptions;
use super::tests::{DAY, MEMORY, append, append_hundred_values, clean, config, open, put, read};
use crate::config::CleanupPolicy;
use crate::entries::COMPACTION_PROGRESS_FILE;
use crate::log::Log;
use crate::record::{BatchBuilder, Compression};
use crate::types::Timestamp;

fn table(log: &Log) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
    read(log).into_iter().map(|(_, row)| row).collect()
}

/// Runs a compaction that scans one segment, and is cancelled after `bytes` of I/O. Returns whether it has finished.
fn clean_briefly(log: &Log, bytes: usize) -> bool {
    let used = Cell::new(0);
    let throttle = &|more| used.replace(used.get() + more) < bytes;
    let options = CleanerOptions {
        memory: MEMORY,
        includes_dirty_segments: true,
        is_scan_time_over: &|| true,
        is_time_over: &|| false,
        throttle,
    };
    log.clean_with(options, DAY).unwrap().is_complete
}

#[test]
fn compaction_finishes_although_no_process_lives_for_a_whole_run() {
    for keeps_progress in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), config());
        (0..90).for_each(|number| put(&log, &format!("key {}", number % 60), &format!("value {number}")));
        (0..10).for_each(|_| put(&log, "last", "value"));
        let expected = table(&log);
        log.close().unwrap();
        let finishes = (0..120).any(|_| {
            if !keeps_progress {
                let _ = std::fs::remove_file(dir.path().join(COMPACTION_PROGRESS_FILE));
            }
            let log = super::tests::open_faulty(dir.path(), config()).0;
            clean_briefly(&log, 2500);
            assert_eq!(table(&log), expected);
            let is_clean = log.cleanable_range(DAY).unwrap().unwrap().dirty_bytes == 0;
            assert!(!is_clean || read(&log).iter().all(|(offset, _)| 30 <= *offset));
            log.close().unwrap();
            is_clean
        });
        assert_eq!(finishes, keeps_progress);
    }
}

#[test]
fn run_whose_time_is_over_still_makes_progress() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    append_hundred_values(&log);
    log.seal_rolled_segments().unwrap();
    let (always, throttle) = (&|| true, &|_| true);
    let options = CleanerOptions {
        memory: MEMORY,
        includes_dirty_segments: true,
        is_scan_time_over: always,
        is_time_over: always,
        throttle,
    };
    let is_clean = || log.cleanable_range(DAY).unwrap().unwrap().dirty_bytes == 0;
    let runs = (0..1000).take_while(|_| !is_clean()).map(|_| log.clean_with(options, DAY).unwrap().is_complete);
    assert!(0 < runs.filter(|is_complete| !is_complete).count());
    assert!(is_clean() && read(&log).len() < 20 && table(&log).len() == 10);
}

#[test]
fn compaction_finishes_while_its_first_segments_are_deleted() {
    for batches_between_deletions in [7, 45, 105] {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), config().cleanup_policy(CleanupPolicy::CompactAndDelete).retention(None));
        append_hundred_values(&log);
        let calls = Cell::new(0);
        let throttle = &|_| {
            if calls.replace(calls.get() + 1) % batches_between_deletions == batches_between_deletions - 1 {
                log.delete_records((log.log_start() + 8).min(48), DAY).unwrap();
            }
            true
        };
        let never = &|| false;
        let options = CleanerOptions {
            memory: MEMORY,
            includes_dirty_segments: true,
            is_scan_time_over: never,
            is_time_over: never,
            throttle,
        };
        assert!(log.clean_with(options, DAY).unwrap().is_complete);
        assert!(0 < log.log_start() && read(&log).len() < 20, "{batches_between_deletions}: {:?}", read(&log));
        assert_eq!(table(&log).len(), 10);
    }
}

#[test]
fn merging_does_not_keep_a_key_beyond_its_retention() {
    let dir = tempfile::tempdir().unwrap();
    let policy = config().cleanup_policy(CleanupPolicy::CompactAndDelete);
    let log = open(dir.path(), policy.retention(Some(Duration::from_secs(80))).segment_age(Duration::from_secs(1)));
    let expired_at = (0..200).map(|second| second * 1000).find(|now: &Timestamp| {
        let mut builder = BatchBuilder::new();
        builder.push(*now, Some(if *now == 0 { b"old" } else { b"new" }), Some(b"v"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), *now).unwrap();
        clean(&log, *now);
        log.enforce_retention(*now, true).unwrap();
        0 < log.log_start()
    });
    assert!(expired_at.is_some_and(|at| (80_000..=92_000).contains(&at)), "{expired_at:?}");
}

#[test]
fn expired_tombstone_makes_a_clean_log_due_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path(), config());
    put(&log, "a", "value");
    append(&log, &[(b"a".to_vec(), None)]);
    log.roll_now().unwrap();
    clean(&log, 0);
    let is_due = |log: &Log, now| log.cleanable_range(now).unwrap().unwrap().has_work_in_clean_part;
    for _ in 0..2 {
        assert!(!is_due(&log, DAY - 1) && is_due(&log, DAY));
        log.close().unwrap();
        log = open(dir.path(), config());
    }
    std::fs::remove_file(dir.path().join(COMPACTION_PROGRESS_FILE)).unwrap();
    assert!(is_due(&log, 0), "without the file, only a run can tell");
    clean(&log, DAY);
    assert!(read(&log).is_empty() && !is_due(&log, 100 * DAY));
}
