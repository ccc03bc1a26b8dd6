//! Tests of appends, syncs, rolls and recovery, against a naive model and on a disk that fails.

use std::io;
use std::path::Path;
use std::thread;

use proptest::collection::vec;
use proptest::prelude::*;

use super::log_context;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::{FetchBudget, Log, LogContext};
use crate::record::{BatchBuilder, Compression};
use crate::search_size::search_size;
use crate::sync::{Arc, Ordering};
use crate::sys::{Faults, FaultyDisk, RealDisk, SyncPoint};
use crate::types::{Durability, Offset, TopicPartition};

fn open(dir: &Path, config: TopicConfig) -> (Log, Arc<Faults>) {
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    let context = LogContext { disk: Arc::new(disk), ..log_context(dir, config) };
    (Log::open(context, crate::log::LastShutdown::Crash).unwrap().0, faults)
}

fn append(log: &Log, values: &[&[u8]]) -> Result<crate::log::AppendInfo> {
    let mut builder = BatchBuilder::new();
    values.iter().for_each(|value| {
        builder.push(1000, None, Some(value), std::iter::empty());
    });
    log.append(builder.finish(Compression::None, None).unwrap(), 1000)
}

fn values(log: &Log) -> Vec<Vec<u8>> {
    let (mut offset, end) = (log.log_start(), log.high_watermark());
    let mut values = Vec::new();
    while offset < end {
        let records = log.fetch(offset, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
        values.extend(records.iter().map(|record| record.value().unwrap().to_vec()));
        offset = records.next_offset();
    }
    values
}

fn fsync() -> TopicConfig {
    TopicConfig::new().durability(Durability::Fsync)
}

#[test]
fn creating_log_on_full_disk_returns_storage_full() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::default();
    disk.faults().is_disk_full.store(true, Ordering::SeqCst);
    let log_context = LogContext { disk: Arc::new(disk), ..log_context(dir.path(), fsync()) };
    let error = Log::open(log_context, crate::log::LastShutdown::Close).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::StorageFull, "{error}");
}

/// Defends D4.
#[test]
fn fsync_mode_exposes_record_only_after_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    for offset in 0..20 {
        append(&log, &[&[7; 50]]).unwrap();
        assert_eq!((log.high_watermark(), log.log_end()), (offset, offset + 1));
        assert!(
            log.fetch(offset, FetchBudget::new(1000)).unwrap().is_empty(),
            "a fetch between the high watermark and the log end should be empty"
        );
        log.sync_to(offset + 1).unwrap();
        assert_eq!(log.high_watermark(), offset + 1);
    }
    let (log, _) = open(dir.path(), fsync());
    assert_eq!(values(&log).len(), 20);
}

#[test]
fn high_watermark_catches_up_across_rolled_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    append(&log, &[&[7; 50]]).unwrap();
    log.sync_to(1).unwrap();
    for _ in 0..20 {
        append(&log, &[&[7; 50]]).unwrap();
        assert_eq!(log.high_watermark(), 1);
    }
    log.sync_to(21).unwrap();
    assert_eq!(values(&log).len(), 21);
}

#[test]
fn sync_after_segment_roll_writes_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    for offset in 0..20 {
        append(&log, &[&[7; 50]]).unwrap();
        log.sync_to(offset + 1).unwrap();
        assert_eq!(recovery_point(dir.path()), log.view.load().active().base());
    }
    // If the checkpoint cannot be written, the synced records are still acknowledged, and the checkpoint follows later.
    while !append(&log, &[&[7; 50]]).unwrap().has_rolled_segment {}
    *faults.next_rename_error.lock() = Some(io::ErrorKind::StorageFull);
    *faults.next_file_len_error.lock() = Some(io::ErrorKind::StorageFull); // fails the in-place write too
    log.sync_to(log.log_end()).unwrap();
    assert!(recovery_point(dir.path()) < log.view.load().active().base());
    log.seal_rolled_segments().unwrap();
    assert_eq!(recovery_point(dir.path()), log.view.load().active().base());
}

fn recovery_point(dir: &Path) -> Offset {
    Checkpoint::load(&RealDisk::default(), dir).unwrap().0.unwrap().recovery_point
}

#[test]
fn fetch_beyond_high_watermark_returns_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    for end in 1..=40 {
        append(&log, &[&[7; 50]]).unwrap();
        if end == 20 {
            log.sync_to(end).unwrap();
        }
    }
    for offset in 20..=40 {
        let fetched = log.fetch(offset, FetchBudget::new(1000)).unwrap();
        assert_eq!((fetched.len(), fetched.next_offset()), (0, offset));
    }
}

/// Simulates a power cut: copies the log's directory, and lets `change` remove the unsynced data from the copy.
fn after_power_cut(dir: &Path, change: impl Fn(&Path)) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
        std::fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    change(copy.path());
    copy
}

fn truncate_file(path: &Path, len: u64) {
    std::fs::OpenOptions::new().write(true).open(path).unwrap().set_len(len).unwrap();
}

#[test]
fn log_whose_first_segment_lost_its_content_recovers_empty() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    while !append(&log, &[&[7; 50]]).unwrap().has_rolled_segment {}
    let crash = after_power_cut(dir.path(), |dir| truncate_file(&dir.join("00000000000000000000.log"), 0));
    for _ in 0..2 {
        let (log, _) = open(crash.path(), fsync());
        assert_eq!((log.log_start(), log.log_end()), (0, 0));
    }
}

#[test]
fn deleted_segment_that_returns_is_ignored_although_its_successor_has_lost_its_content() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().durability(Durability::Os).internal_segment_bytes(300));
    append(&log, &[&[7; 50]]).unwrap();
    log.delete_records(1, 0).unwrap();
    while !append(&log, &[&[7; 50]]).unwrap().has_rolled_segment {}
    let crash = after_power_cut(dir.path(), |dir| {
        std::fs::write(dir.join("00000000000000000000.log"), [0; 200]).unwrap(); // it was never synced
        truncate_file(&dir.join("00000000000000000001.log"), 0);
    });
    for _ in 0..2 {
        let (log, _) = open(crash.path(), fsync());
        assert_eq!((log.log_start(), log.log_end(), log.view.damaged_ranges().len()), (1, 1, 0));
    }
}

/// Offset gaps are allowed only in the imported part of a log, and not in records that were appended later.
#[test]
fn recovery_truncates_imported_log_at_new_offset_gap() {
    let dir = tempfile::tempdir().unwrap();
    let os = || TopicConfig::new().durability(Durability::Os).internal_segment_bytes(300);
    let (log, _) = open(dir.path(), os());
    append(&log, &[&[7; 50]]).unwrap();
    log.close().unwrap();
    std::fs::remove_file(dir.path().join("thalweg-checkpoint")).unwrap(); // as if the log were imported
    let (log, _) = open(dir.path(), os());
    while !append(&log, &[&[7; 50]]).unwrap().has_rolled_segment {}
    append(&log, &[&[7; 50]]).unwrap();
    log.seal_rolled_segments().unwrap();
    let active = Arc::clone(log.view.load().active());
    let half = u64::from(active.written_end().file_pos) / 2;
    while !append(&log, &[&[7; 50]]).unwrap().has_rolled_segment {}
    let crash = after_power_cut(dir.path(), |dir| {
        truncate_file(&dir.join(active.path().file_name().unwrap()), half); // at a batch boundary
    });
    let (log, recovery) =
        Log::open(LogContext { dir: crash.path().into(), ..log.context.clone() }, crate::log::LastShutdown::Crash)
            .unwrap();
    assert!(recovery.cut.is_some());
    assert_eq!(values(&log).len() as Offset, log.log_end());
}

/// Defends D9.
#[test]
fn records_can_be_deleted_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    for _ in 0..10 {
        append(&log, &[&[7; 200]]).unwrap();
    }
    log.sync_to(10).unwrap();
    *faults.next_create_error.lock() = Some(io::ErrorKind::StorageFull);
    assert_eq!(log.delete_records(5, 0).unwrap(), 5);
    assert_eq!(faults.next_create_error.lock().take(), None, "the injected failure should have been triggered");
    assert_eq!(log.view.load().segments().len(), 5);
    drop(log);
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    assert_eq!((log.log_start(), values(&log).len()), (5, 5));
}

#[test]
fn retention_deletes_old_segments_even_if_roll_fails() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300)); // timestamps are from 1970
    for _ in 0..10 {
        append(&log, &[&[7; 200]]).unwrap();
    }
    log.sync_to(10).unwrap();
    *faults.next_create_error.lock() = Some(io::ErrorKind::StorageFull);
    assert_eq!(log.enforce_retention(i64::MAX, true).unwrap().segments, 9);
    assert_eq!(log.enforce_retention(i64::MAX, true).unwrap().segments, 1);
    assert_eq!((log.log_start(), log.size(), log.context.disk_usage.bytes()), (10, 0, 0));
}

/// Defends D9.
#[test]
fn log_start_does_not_advance_if_checkpoint_write_fails() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    for _ in 0..10 {
        append(&log, &[&[7; 200]]).unwrap();
    }
    log.sync_to(10).unwrap();
    *faults.next_rename_error.lock() = Some(io::ErrorKind::Other);
    log.delete_records(5, 0).unwrap_err();
    assert_eq!((log.log_start(), values(&log).len()), (0, 10));
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    log.delete_records(5, 0).unwrap_err();
    assert_eq!((log.log_start(), values(&log).len()), (0, 10));
}

/// Windows cannot rename a directory that contains an open file.
#[test]
fn log_marked_for_deletion_closes_all_files() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    append(&log, &[b"a"]).unwrap();
    log.abandon_before_deletion(Error::new(ErrorKind::Closed), 0);
    assert_eq!(Arc::strong_count(&faults), 2, "only the disk and this test should hold a reference, and no open file");
}

/// After the log is closed or marked for deletion, its directory may belong to another log.
#[test]
fn background_segment_sealing_writes_no_checkpoint_after_close() {
    let ends: [fn(&Log); 2] =
        [|log| log.close().unwrap(), |log| log.abandon_before_deletion(Error::new(ErrorKind::Closed), 0)];
    for end in ends.into_iter().cycle().take(search_size(2, 20)) {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), fsync().durability(Durability::Os).internal_segment_bytes(300));
        (0..100).for_each(|_| _ = append(&log, &[&[7; 200]]).unwrap());
        let (first, checkpoint) = (Arc::clone(&log.view.load().segments()[0]), dir.path().join("thalweg-checkpoint"));
        thread::scope(|scope| {
            scope.spawn(|| _ = log.seal_rolled_segments());
            while !first.is_sealed() {
                thread::yield_now();
            }
            end(&log);
            std::fs::remove_file(&checkpoint).unwrap();
        });
        assert!(!checkpoint.exists());
    }
}

#[test]
fn open_deletes_segment_files_left_below_log_start() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    for _ in 0..10 {
        append(&log, &[&[7; 200]]).unwrap();
    }
    log.sync_to(10).unwrap();
    *faults.next_remove_error.lock() = Some(io::ErrorKind::Other);
    log.delete_records(5, 0).unwrap_err();
    assert_eq!(log.log_start(), 5, "the log start offset should be written before files are deleted");
    drop(log);
    let is_log = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().ends_with(".log");
    let files = || std::fs::read_dir(dir.path()).unwrap().filter(|entry| is_log(entry.as_ref().unwrap())).count();
    assert_eq!(files(), 10);
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    assert_eq!((log.view.load().segments().len(), files()), (5, 5));
    assert_eq!((log.log_start(), values(&log).len()), (5, 5));
}

/// Defends D10.
#[test]
fn sealing_does_not_retry_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    append(&log, &[&[7; 200]]).unwrap();
    append(&log, &[&[7; 200]]).unwrap(); // rolls
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    log.sync_to(2).unwrap_err();
    for _ in 0..2 {
        log.seal_rolled_segments().unwrap_err();
    }
    assert_eq!(recovery_point(dir.path()), 0);
}

#[test]
fn sync_error_fails_all_later_syncs_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    append(&log, &[&[7; 200]]).unwrap();
    let segment = Arc::clone(log.view.load().active());
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    segment.sync(SyncPoint::Commit).unwrap_err();
    segment.sync(SyncPoint::Commit).unwrap_err();
    assert!(log.sync_to(1).is_err());
    assert_eq!(log.high_watermark(), 0);
}

#[test]
fn late_segment_sealing_does_not_move_checkpoint_backwards() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().internal_segment_bytes(300));
    for _ in 0..5 {
        append(&log, &[&[7; 200]]).unwrap();
    }
    log.close().unwrap();
    log.seal_rolled_segments().unwrap(); // requested by the last roll, but runs after the close
    assert_eq!(recovery_point(dir.path()), 5);
    assert_eq!(Log::open(log.context.clone(), crate::log::LastShutdown::Close).unwrap().1.scanned_bytes, 0);
}

/// A disk-full error is the exception, and does not cause a roll.
#[test]
fn write_error_makes_next_append_roll_the_segment() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    append(&log, &[b"first"]).unwrap();
    *faults.next_write_error.lock() = Some(io::ErrorKind::Other);
    append(&log, &[b"lost"]).unwrap_err();
    let appended = append(&log, &[b"second"]).unwrap();
    assert!(appended.has_rolled_segment && appended.base_offset == 1);
    *faults.next_write_error.lock() = Some(io::ErrorKind::StorageFull);
    append(&log, &[b"lost"]).unwrap_err();
    assert!(!append(&log, &[b"third"]).unwrap().has_rolled_segment);
    log.sync_to(3).unwrap();
    assert_eq!(values(&log), [&b"first"[..], b"second", b"third"]);
}

/// An empty segment file would hide the records that are later appended to the previous segment.
#[test]
fn failed_roll_leaves_no_empty_segment_file() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    append(&log, &[&[7; 100]]).unwrap();
    *faults.next_file_len_error.lock() = Some(io::ErrorKind::OutOfMemory); // fails before the file is mapped
    append(&log, &[&[7; 200]]).unwrap_err();
    assert!(!dir.path().join("00000000000000000001.log").exists());
    assert!(!append(&log, &[b"fits"]).unwrap().has_rolled_segment);
    assert!(append(&log, &[&[7; 200]]).unwrap().has_rolled_segment);
    log.close().unwrap();
    // Even if the empty file remained, it must not be mistaken for the segment that contains the record.
    for left_by in [crate::log::LastShutdown::Close, crate::log::LastShutdown::Crash] {
        std::fs::write(dir.path().join("00000000000000000001.log"), b"").unwrap();
        let log = Log::open(log.context.clone(), left_by).unwrap().0;
        assert_eq!(values(&log).len(), 3);
        assert_eq!(log.fetch(1, FetchBudget::new(1)).unwrap().decode(true).unwrap().iter().next().unwrap().offset(), 1);
    }
}

/// Defends D10.
#[test]
fn log_is_read_only_after_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    append(&log, &[b"good"]).unwrap();
    log.sync_to(1).unwrap();
    append(&log, &[b"doubtful"]).unwrap();
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    for _ in 0..2 {
        let error = log.sync_to(2).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Storage { .. }), "{error}");
        assert_eq!(error.partition(), Some(&TopicPartition::new("t", 0)));
    }
    assert!(matches!(append(&log, &[b"late"]).unwrap_err().kind(), ErrorKind::Storage { .. }));
    log.sync_to(1).unwrap(); // earlier acknowledgements remain valid
    assert_eq!(values(&log), [b"good"]);
    assert!(log.close().is_err());
    let (log, _) = open(dir.path(), fsync());
    assert_eq!(values(&log)[0], b"good");
    append(&log, &[b"again"]).unwrap();
}

/// Defends D11 and D12.
#[test]
fn failed_write_is_undone_and_its_offset_reused() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    append(&log, &[b"first"]).unwrap();
    for kind in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
        *faults.next_write_error.lock() = Some(kind);
        assert!(append(&log, &[&[9; 5000]]).unwrap_err().is_retriable());
    }
    assert_eq!(append(&log, &[b"second"]).unwrap().base_offset, 1);
    log.close().unwrap();
    let (log, _) = open(dir.path(), fsync());
    assert_eq!(values(&log), [&b"first"[..], b"second"]);
}

#[test]
fn log_rejects_appends_if_failed_write_cannot_be_undone() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    append(&log, &[b"first"]).unwrap();
    *faults.next_write_error.lock() = Some(io::ErrorKind::StorageFull);
    *faults.next_set_len_error.lock() = Some(io::ErrorKind::Other);
    let error = append(&log, &[&[9; 5000]]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Storage { .. }), "{error}");
    assert!(append(&log, &[b"second"]).is_err());
    drop(log);
    let (log, _) = open(dir.path(), fsync());
    assert_eq!(values(&log), [b"first"], "the torn tail should be truncated");
}

#[test]
fn failed_roll_is_retried_by_next_append() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync().internal_segment_bytes(300));
    append(&log, &[&[7; 200]]).unwrap();
    *faults.next_create_error.lock() = Some(io::ErrorKind::StorageFull);
    assert!(append(&log, &[&[7; 200]]).unwrap_err().is_retriable());
    let appended = append(&log, &[&[7; 200]]).unwrap();
    assert!(appended.has_rolled_segment && appended.base_offset == 1);
    log.sync_to(2).unwrap();
    assert_eq!(values(&log).len(), 2);
}

#[test]
fn concurrent_waiters_share_one_fsync() {
    const WAITERS: i64 = 16;
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    let before = faults.sync_count.load(Ordering::SeqCst);
    faults.block_syncs();
    thread::scope(|scope| {
        append(&log, &[b"first"]).unwrap();
        scope.spawn(|| log.sync_to(1).unwrap());
        while faults.sync_count.load(Ordering::SeqCst) == before {
            thread::yield_now(); // until the first sync has started
        }
        for offset in 1..=WAITERS {
            append(&log, &[b"more"]).unwrap();
            let log = &log;
            scope.spawn(move || log.sync_to(offset + 1).unwrap());
        }
        faults.unblock_all();
    });
    assert_eq!(log.durable_offset(), WAITERS + 1);
    assert_eq!(
        faults.sync_count.load(Ordering::SeqCst) - before,
        2,
        "expected one fsync for the first record and one for all others"
    );
}

/// Defends D10.
#[test]
fn failed_sync_fails_all_waiters() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open(dir.path(), fsync());
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    faults.block_syncs();
    thread::scope(|scope| {
        for _ in 0..8 {
            append(&log, &[b"doubtful"]).unwrap();
        }
        let threads: Vec<_> = (1..=8)
            .map(|end| {
                scope.spawn({
                    let log = &log;
                    move || log.sync_to(end)
                })
            })
            .collect();
        faults.unblock_all();
        assert!(threads.into_iter().all(|thread| thread.join().unwrap().is_err()));
    });
}

#[test]
fn segment_rolls_by_record_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync().segment_age(std::time::Duration::from_millis(100)));
    let append_at = |timestamp| {
        let mut builder = BatchBuilder::new();
        builder.push(timestamp, None, Some(b"v"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 0).unwrap().has_rolled_segment
    };
    let rolls: Vec<_> = [1000, 1100, 1101, 1050, 1201, 1202].map(append_at).into();
    assert_eq!(
        rolls,
        [false, false, true, false, false, true],
        "should roll only when more than segment.ms after the first batch"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(8, 64)))]

    /// The model returns consecutive batches from the one that contains the offset, for as long as they fit the budget.
    #[test]
    fn fetch_matches_naive_scan_of_all_batches(
        batches in vec((1..5usize, 1..300usize), 1..60),
        segment_bytes in 600..5000u64,
        interval in prop_oneof![Just(0), 1..2000u64],
        budgets in vec(0..6000usize, 1..8),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let config = TopicConfig::new().durability(Durability::Os);
        let (log, _) = open(dir.path(), config.internal_segment_bytes(segment_bytes).index_interval_bytes(interval));
        let mut model: Vec<(Offset, Offset, usize)> = Vec::new();
        for (count, len) in &batches {
            let value = vec![3; *len / count];
            let appended = append(&log, &vec![value.as_slice(); *count]);
            let size = log.size() as usize - model.iter().map(|(_, _, size)| size).sum::<usize>();
            if let Ok(appended) = appended {
                model.push((appended.base_offset, appended.end_offset, size));
            }
        }
        let log_end = model.last().map_or(0, |(_, end, _)| *end);
        for offset in 0..log_end {
            for budget in &budgets {
                for at_least_one in [true, false] {
                    let fetched = log.fetch(offset, FetchBudget { at_least_one_batch: at_least_one, ..FetchBudget::new(*budget) }).unwrap();
                    let (mut len, mut next_offset) = (0, offset);
                    for (index, (_, end, size)) in model.iter().filter(|(_, end, _)| offset < *end).enumerate() {
                        if len + size > *budget && !(at_least_one && index == 0) {
                            break;
                        }
                        (len, next_offset) = (len + size, *end);
                    }
                    prop_assert_eq!((fetched.len(), fetched.next_offset()), (len, next_offset), "{} {}", offset, budget);
                    let records = fetched.decode(true).unwrap();
                    prop_assert!(records.iter().map(|record| record.offset()).eq(offset..next_offset.max(offset)));
                }
            }
        }
    }
}

#[test]
fn periodic_checkpoint_bounds_recovery_scan() {
    let dir = tempfile::tempdir().unwrap();
    let os = || TopicConfig::new().durability(Durability::Os).segment_bytes(64 << 20);
    let (log, _) = open(dir.path(), os());
    for _ in 0..6 {
        append(&log, &[&[7; 1_000_000]]).unwrap();
    }
    log.checkpoint_if_due().unwrap();
    assert_eq!(recovery_point(dir.path()), 6);
    append(&log, &[&[8; 100]]).unwrap();
    log.checkpoint_if_due().unwrap();
    assert_eq!(recovery_point(dir.path()), 6, "too few new bytes to justify a checkpoint");
    drop(log); // without a close, like a kill
    let log_context = log_context(dir.path(), os());
    let (log, recovery) = Log::open(log_context, crate::log::LastShutdown::Crash).unwrap();
    assert!((1..1000).contains(&recovery.scanned_bytes), "{}", recovery.scanned_bytes);
    assert_eq!((log.log_end(), values(&log).len()), (7, 7));
    assert_eq!(values(&log)[6], [8; 100]);
}

#[test]
fn idle_segment_rolls_only_if_roll_timer_is_enabled() {
    for (on, rolls) in [(false, false), (true, true)] {
        let dir = tempfile::tempdir().unwrap();
        let config = fsync().segment_age(std::time::Duration::from_millis(50)).segment_roll_timer(on);
        let (log, _) = open(dir.path(), config);
        assert!(!log.roll_if_due_by_wall_clock(1_000_000).unwrap(), "an empty segment should not roll");
        append(&log, &[b"a"]).unwrap(); // at time 1000
        assert!(!log.roll_if_due_by_wall_clock(1050).unwrap());
        assert_eq!(log.roll_if_due_by_wall_clock(1051).unwrap(), rolls);
        assert!(!log.roll_if_due_by_wall_clock(9999).unwrap());
        assert_eq!(log.view.load().segments().len(), if rolls { 2 } else { 1 });
        log.sync_to(1).unwrap();
        log.seal_rolled_segments().unwrap();
        assert_eq!(values(&log), [b"a"]);
    }
}

/// A reader has the segment mapped when the owner stops and the disk is full. Reopening must not need any free space.
#[test]
#[cfg_attr(any(not(unix), thalweg_portable), ignore = "segments are not memory-mapped on this platform")]
fn memory_mapped_log_can_be_reopened_on_full_disk() {
    use crate::sys::{Disk, FileBytes, OpenMode};
    use crate::types::ReadMode;

    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path(), fsync());
    append(&log, &[&[7; 20_000]]).unwrap();
    log.sync_to(1).unwrap();
    drop(log);
    let file = RealDisk::default().open(&dir.path().join("00000000000000000000.log"), OpenMode::Read).unwrap();
    let reader = FileBytes::with_fixed_len(ReadMode::Mmap, Arc::clone(&file), 20_000).unwrap();
    assert!(reader.mapped(0..20_000).unwrap().iter().map(|byte| u64::from(*byte)).sum::<u64>() > 0);
    if file.drop_cache().unwrap() {
        return crate::sys::HostFeature::EvictablePages.skip_test(dir.path());
    }
    let disk = FaultyDisk::default();
    *disk.faults().next_create_error.lock() = Some(io::ErrorKind::StorageFull); // fails the copy
    let opened = Log::open(
        LogContext { disk: Arc::new(disk), ..log_context(dir.path(), fsync()) },
        crate::log::LastShutdown::Crash,
    );
    let is_left = dir.path().join("thalweg.tmp").exists();
    assert!(!is_left, "a partial copy would use up the remaining space");
    assert_eq!(opened.unwrap().0.high_watermark(), 1);
}
