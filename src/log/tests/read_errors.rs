//! Tests of read errors on unmapped segments, which must fail only the operation that encounters them.

use std::fs;
use std::path::Path;

use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{FetchBudget, LastShutdown, Log, LogContext, OffsetSpec, PartitionRecovery};
use crate::record::{BatchBuilder, Compression};
use crate::search_size::search_size;
use crate::sync::Arc;
use crate::sys::{Faults, FaultyDisk, OpenFiles};
use crate::types::{Durability, Offset, ReadMode, TopicPartition};

const RECORDS: i64 = 60;

fn open(
    dir: &Path,
    left_by: LastShutdown,
    faults: &mut Option<Arc<Faults>>,
    reads: usize,
) -> Result<(Log, PartitionRecovery)> {
    let disk = FaultyDisk::default();
    *faults = Some(disk.faults());
    *disk.faults().reads_until_failure.lock() = Some(reads);
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(2000).index_interval_bytes(100);
    let context = LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(disk),
        open_files: OpenFiles::with_mode(ReadMode::Pread, 4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config,
        offset_gaps_allowed_below: Offset::MAX,
    };
    Log::open(context, left_by)
}

fn without_faults(dir: &Path, left_by: LastShutdown) -> (Log, PartitionRecovery) {
    open(dir, left_by, &mut None, usize::MAX).unwrap()
}

fn append(log: &Log, timestamp: i64) -> Result<()> {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, None, Some(&timestamp.to_be_bytes()), std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), timestamp).map(drop)
}

/// Creates and closes a log of a few segments, with or without its index files.
fn create_filled_log(dir: &Path, has_indexes: bool) {
    let (log, _) = without_faults(dir, LastShutdown::Crash);
    (0..RECORDS).for_each(|timestamp| append(&log, timestamp).unwrap());
    log.close().unwrap();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if !has_indexes && path.extension().is_some_and(|extension| extension == "index" || extension == "timeindex") {
            fs::remove_file(path).unwrap();
        }
    }
}

fn timestamps(log: &Log, bytes_max: usize) -> Result<Vec<i64>> {
    let (mut offset, mut found) = (log.log_start(), Vec::new());
    while offset < log.high_watermark() {
        let records = log.fetch(offset, FetchBudget::new(bytes_max))?.decode(true)?;
        found.extend(records.iter().map(|record| i64::from_be_bytes(record.value().unwrap().try_into().unwrap())));
        offset = records.next_offset();
    }
    Ok(found)
}

fn all() -> Vec<i64> {
    (0..RECORDS).collect()
}

#[track_caller]
fn assert_names_the_segment(error: &Error) {
    assert!(matches!(error.kind(), ErrorKind::Io { .. }), "{error}");
    assert!(error.to_string().contains(".log"), "{error}");
}

/// Fails each disk read in turn while `read` runs on a freshly opened log. Returns how many of the failures surfaced as
/// errors.
fn fail_each_read<T: PartialEq + std::fmt::Debug>(has_indexes: bool, read: impl Fn(&Log) -> Result<T>) -> usize {
    let dir = tempfile::tempdir().unwrap();
    create_filled_log(dir.path(), has_indexes);
    let expected = read(&without_faults(dir.path(), LastShutdown::Close).0).unwrap();
    let mut errors = 0;
    for reads in 0.. {
        let mut faults = None;
        let (log, _) = open(dir.path(), LastShutdown::Close, &mut faults, usize::MAX).unwrap();
        let faults = faults.unwrap();
        *faults.reads_until_failure.lock() = Some(reads);
        match read(&log) {
            Ok(found) => assert_eq!(found, expected, "read {reads}"), // a failed index read causes a rebuild
            Err(error) => {
                assert_names_the_segment(&error);
                errors += 1;
            }
        }
        let is_done = faults.reads_until_failure.lock().take().is_some();
        assert_eq!(read(&log).unwrap(), expected, "the failure of read {reads} should have no lasting effect");
        assert_eq!(timestamps(&log, 1000).unwrap(), all());
        append(&log, 0).unwrap(); // not covered by the checkpoint
        drop(log);
        let (log, _) = without_faults(dir.path(), LastShutdown::Crash);
        assert_eq!(log.log_end(), RECORDS + 1, "nothing should be truncated");
        drop(log);
        if is_done {
            return errors;
        }
        fs::remove_dir_all(dir.path()).unwrap();
        fs::create_dir(dir.path()).unwrap();
        create_filled_log(dir.path(), has_indexes);
    }
    errors
}

#[test]
fn io_error_during_fetch_names_segment_file() {
    for has_indexes in [true, false] {
        let errors = fail_each_read(has_indexes, |log| {
            let fetched = log.fetch(RECORDS / 3, FetchBudget::new(200))?;
            Ok(fetched.decode(true)?.iter().map(|record| record.offset()).collect::<Vec<_>>())
        });
        assert!(errors >= 3, "expected errors from the index check, the headers and the batch bytes: {errors}");
    }
}

#[test]
fn fetch_returns_batches_read_before_error() {
    let dir = tempfile::tempdir().unwrap();
    create_filled_log(dir.path(), true);
    let mut faults = None;
    let (log, _) = open(dir.path(), LastShutdown::Close, &mut faults, usize::MAX).unwrap();
    let faults = faults.unwrap();
    assert_eq!(log.fetch(0, FetchBudget::new(100_000)).unwrap().next_offset(), RECORDS);
    for reads in 0..4 {
        *faults.reads_until_failure.lock() = Some(reads);
        match log.fetch(0, FetchBudget::new(100_000)) {
            Ok(fetched) => assert!(fetched.next_offset() < RECORDS && !fetched.is_empty()),
            Err(error) => assert_names_the_segment(&error),
        }
        *faults.reads_until_failure.lock() = None;
    }
}

#[test]
fn io_error_during_timestamp_lookup_names_segment_file() {
    for (spec, has_indexes) in [
        (OffsetSpec::MaxTimestamp, true),
        (OffsetSpec::MaxTimestamp, false),
        (OffsetSpec::Timestamp(RECORDS / 2), true),
        (OffsetSpec::Timestamp(RECORDS / 2), false),
    ]
    .into_iter()
    .step_by(search_size(3, 1))
    {
        let errors = fail_each_read(has_indexes, |log| log.list_offset(spec));
        assert!(errors >= 3, "{spec:?}: {errors}");
    }
}

#[test]
fn read_error_does_not_make_retention_delete_segments() {
    fail_each_read(true, |log| {
        let removed = log.enforce_retention(RECORDS, true)?;
        assert_eq!(log.log_start(), 0, "{removed:?}");
        Ok(())
    });
}

/// Whichever read fails while a log is opened, the next open finds all records.
#[test]
fn read_error_during_recovery_truncates_nothing() {
    for left_by in [LastShutdown::Close, LastShutdown::Crash] {
        let (mut opened, mut failed) = (0, 0);
        for reads in (0..).step_by(search_size(3, 1)) {
            let dir = tempfile::tempdir().unwrap();
            create_filled_log(dir.path(), true);
            let mut faults = None;
            let result = open(dir.path(), left_by, &mut faults, reads);
            let is_done = faults.unwrap().reads_until_failure.lock().take().is_some();
            match result {
                Ok((log, recovery)) => {
                    opened += 1;
                    assert!(recovery.cut.is_none() && recovery.damage.is_none(), "read {reads}");
                    assert_eq!(timestamps(&log, 500).unwrap(), all());
                }
                Err(error) => {
                    failed += 1;
                    assert!(matches!(error.kind(), ErrorKind::Io { .. }), "read {reads}: {error}");
                }
            }
            let (log, recovery) = without_faults(dir.path(), LastShutdown::Crash);
            assert!(recovery.cut.is_none(), "read {reads}");
            assert_eq!(timestamps(&log, 500).unwrap(), all());
            if is_done {
                break;
            }
        }
        assert!(failed > search_size(0, 2), "{failed} of {opened}");
    }
}
