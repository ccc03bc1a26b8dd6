//! Tests of recovery after a process kill, and of when the recovered data counts as durable.

use std::fs;
use std::path::Path;

use crate::config::TopicConfig;
use crate::log::{FetchBudget, LastShutdown, Log, LogContext, PartitionRecovery};
use crate::record::{BatchBuilder, Compression};
use crate::segment::{SegmentFile, segment_path};
use crate::sync::Arc;
use crate::sys::RealDisk;
use crate::types::{Durability, Offset, TopicPartition};

/// Size of each record's value in bytes.
const VALUE_LEN: usize = 100_000;

fn config() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os).segment_bytes(64 << 20)
}

fn open_with(dir: &Path, config: TopicConfig, left_by: LastShutdown) -> (Log, PartitionRecovery) {
    let context = LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(RealDisk::default()),
        open_files: crate::sys::OpenFiles::new(4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config,
        offset_gaps_allowed_below: Offset::MAX,
    };
    Log::open(context, left_by).unwrap()
}

fn open(dir: &Path, left_by: LastShutdown) -> (Log, PartitionRecovery) {
    open_with(dir, config(), left_by)
}

fn fill(log: &Log, count: usize) {
    for _ in 0..count {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(&vec![log.log_end() as u8 + 1; VALUE_LEN]), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
    }
}

/// Returns whether the record at `offset` is readable and has the value that was appended.
fn is_readable(log: &Log, offset: Offset) -> bool {
    let records = log.fetch(offset, FetchBudget::new(1)).and_then(|fetched| fetched.decode(true));
    records.is_ok_and(|records| {
        let first = records.iter().next();
        first.is_some_and(|record| {
            record.offset() == offset && record.value() == Some(&vec![offset as u8 + 1; VALUE_LEN][..])
        })
    })
}

fn bases(log: &Log) -> Vec<Offset> {
    log.view.load().segments().iter().map(|segment| segment.base()).collect()
}

/// Flips a bit in the middle of the record at `offset`, both in the page cache and on the device.
fn damage(dir: &Path, offset: u64) {
    let path = segment_path(dir, 0, SegmentFile::Log);
    let mut content = fs::read(&path).unwrap();
    content[offset as usize * (VALUE_LEN + 75) + VALUE_LEN / 2] ^= 1;
    fs::write(path, content).unwrap();
}

/// The recovered records do not count as durable until they have been synced.
#[test]
fn recovery_after_process_kill_scans_only_batch_headers() {
    for count in [1, 20, 200] {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path(), LastShutdown::Crash).0, count);
        let (log, recovery) = open(dir.path(), LastShutdown::Kill);
        assert!(recovery.scanned_bytes < 2 * VALUE_LEN as u64, "{recovery:?}");
        let end = count as Offset;
        assert_eq!((log.log_end(), log.high_watermark(), log.durable_offset()), (end, end, 0));
        assert!((0..end).all(|offset| is_readable(&log, offset)));
        log.sync_to(1).unwrap();
        assert_eq!((log.durable_offset(), log.has_unverified_tail()), (end, false));
    }
}

/// The partition is on another disk, which may have been unmounted and mounted again.
#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn partition_on_another_mount_is_fully_scanned_after_process_kill() {
    let dirs = ["/dev/shm", "/var/tmp"].map(tempfile::tempdir_in);
    let [Ok(other), Ok(dir)] = dirs else { return println!("skipped: the test needs two file systems") };
    let link = dir.path().join("t-0");
    std::os::unix::fs::symlink(other.path(), &link).unwrap();
    fill(&open(&link, LastShutdown::Crash).0, 20);
    assert!(!open(&link, LastShutdown::Kill).0.has_unverified_tail());
    assert!(
        open(other.path(), LastShutdown::Kill).0.has_unverified_tail(),
        "by its real path it is on the same mount as its parent"
    );
}

/// With durability `fsync`, readers may see only durable records.
///
/// Defends D4.
#[test]
fn log_in_fsync_mode_is_fully_scanned_after_process_kill() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), LastShutdown::Crash).0, 20);
    let (log, recovery) = open_with(dir.path(), config().durability(Durability::Fsync), LastShutdown::Kill);
    assert!(20 * VALUE_LEN as u64 <= recovery.scanned_bytes, "{recovery:?}");
    assert_eq!((log.high_watermark(), log.durable_offset(), log.has_unverified_tail()), (20, 20, false));
}

/// Nothing is appended after unverified data in the same file, but a small amount is verified by the append itself.
#[test]
fn append_after_process_kill_rolls_large_unsynced_segment() {
    for (count, expected) in [(20, &[0][..]), (60, &[0, 60])] {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path(), LastShutdown::Crash).0, count);
        let (log, _) = open(dir.path(), LastShutdown::Kill);
        fill(&log, 1);
        assert_eq!(bases(&log), expected);
        assert!(log.has_unverified_tail(), "at least the directory entries should still be unverified");
        drop(log);
        // Kill the process again before verification has finished.
        let (log, _) = open(dir.path(), LastShutdown::Kill);
        fill(&log, 1);
        assert_eq!(bases(&log), expected);
        log.close().unwrap();
        let (log, recovery) = open(dir.path(), LastShutdown::Close);
        assert_eq!((recovery.scanned_bytes, log.log_end()), (0, count as Offset + 2));
        assert!((0..log.log_end()).all(|offset| is_readable(&log, offset)));
    }
}

/// Damage loses only the records that contain it, both immediately and after the next recovery.
#[test]
fn corruption_before_process_kill_does_not_lose_later_records() {
    for (count, is_synced) in [(20, true), (60, true), (60, false)] {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path(), LastShutdown::Crash).0, count);
        damage(dir.path(), 5);
        let (log, _) = open(dir.path(), LastShutdown::Kill);
        fill(&log, 1);
        if is_synced {
            log.sync_to(log.log_end()).unwrap();
        }
        fill(&log, 1);
        let end = count as Offset + 2;
        assert!((0..end).all(|offset| is_readable(&log, offset) == (offset != 5)));
        drop(log);
        let (log, recovery) = open(dir.path(), LastShutdown::Crash);
        assert_eq!(recovery.cut.is_none(), is_synced, "only without a sync should the log be truncated at the damage");
        assert_eq!(log.log_end(), if is_synced { end } else { 5 });
        assert!((6..log.log_end()).all(|offset| is_readable(&log, offset)));
    }
}

#[test]
fn journal_takes_no_record_behind_damage_until_the_checkpoint_has_passed_that() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), LastShutdown::Crash).0, 20);
    damage(dir.path(), 5);
    let (log, _) = open(dir.path(), LastShutdown::Kill);
    log.sync_to(log.log_end()).unwrap();
    fill(&log, 1);
    let journaled = || log.group_commit.segments_for_journal(&log, &log.view.load()).len();
    assert_eq!((log.has_unverified_tail(), log.has_unsealed_rolled_segments(), journaled()), (false, true, 0));
    log.seal_rolled_segments().unwrap();
    assert_eq!(journaled(), 1);
}

/// A kill can interrupt the last write, which no reader has seen.
#[test]
fn torn_last_batch_is_truncated_after_kill() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), LastShutdown::Crash).0, 3);
    let path = segment_path(dir.path(), 0, SegmentFile::Log);
    let whole = fs::read(&path).unwrap();
    let size = whole.len() / 3;
    for (left, zeros) in [(12, 0), (50, 0), (70, 0), (size / 2, 0), (size / 2, 5000), (size - 1, 0), (0, 5000)] {
        fs::write(&path, [&whole[..2 * size + left], &vec![0; zeros]].concat()).unwrap();
        let (log, recovery) = open(dir.path(), LastShutdown::Kill);
        let cut = recovery.cut.map(|cut| (cut.log_end, cut.kept_in.len()));
        assert_eq!((log.log_end(), cut), (2, (left > 0).then_some((2, 0))), "{left} bytes, {zeros} zeros");
        assert_eq!(fs::metadata(&path).unwrap().len(), 2 * size as u64);
    }
}

/// If the files show anything that a process kill cannot explain, full recovery runs.
#[test]
fn corruption_found_after_process_kill_triggers_full_recovery() {
    let garbage: [fn(Vec<u8>) -> Vec<u8>; 3] = [
        |whole| [&whole[..], &[0xff; 5000]].concat(), // after the last batch
        |whole| [&whole[..whole.len() - 10], &[7; 10]].concat(), // inside the last batch
        |whole| [&whole[..whole.len() / 3], &whole[whole.len() / 3 * 2..]].concat(), // a batch is missing
    ];
    for (number, garbage) in garbage.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path(), LastShutdown::Crash).0, 3);
        let path = segment_path(dir.path(), 0, SegmentFile::Log);
        fs::write(&path, garbage(fs::read(&path).unwrap())).unwrap();
        let (log, recovery) = open(dir.path(), LastShutdown::Kill);
        assert_eq!(log.log_end(), [3, 2, 1][number]);
        assert_eq!((log.durable_offset(), log.has_unverified_tail()), (log.log_end(), false), "{number}");
        assert_eq!(recovery.cut.map(|cut| cut.kept_in.len()), Some(1), "{number}");
    }
}

/// Rolled segments are trimmed only after the fast path has accepted the whole log.
#[test]
fn fallback_to_full_recovery_preserves_earlier_segments() {
    let dir = tempfile::tempdir().unwrap();
    let config = config().internal_segment_bytes(250_000).preallocate(true);
    let (log, _) = open_with(dir.path(), config.clone(), LastShutdown::Crash);
    fill(&log, 5);
    assert_eq!(bases(&log), [0, 2, 4]);
    drop(log);
    let last = segment_path(dir.path(), 4, SegmentFile::Log);
    let mut content = fs::read(&last).unwrap();
    content.resize(200_000, 0);
    content[150_000..155_000].fill(0xff);
    fs::write(&last, content).unwrap();
    let (log, recovery) = open_with(dir.path(), config, LastShutdown::Kill);
    assert_eq!((log.log_end(), log.has_unverified_tail(), recovery.cut.is_some()), (5, false, true));
    assert!((0..5).all(|offset| is_readable(&log, offset)));
}
