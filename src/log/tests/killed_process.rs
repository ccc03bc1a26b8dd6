//! Tests of recovery after a process kill.

use std::fs;
use std::path::Path;

use super::log_context;
use crate::config::TopicConfig;
use crate::log::{FetchBudget, LastShutdown, Log, PartitionRecovery};
use crate::record::{BatchBuilder, Compression};
use crate::segment::{SegmentFile, segment_path};
use crate::types::{Durability, Offset};

/// Size of each record's value in bytes.
const VALUE_LEN: usize = 100_000;

fn config() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os).segment_bytes(64 << 20)
}

fn open_with(dir: &Path, config: TopicConfig, left_by: LastShutdown) -> (Log, PartitionRecovery) {
    Log::open(log_context(dir, config), left_by).unwrap()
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

/// Defends D4.
#[test]
fn records_of_a_killed_process_are_verified_and_durable_when_the_log_opens() {
    for durability in [Durability::Os, Durability::Interval, Durability::Fsync] {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path(), LastShutdown::Crash).0, 60);
        let (log, recovery) = open_with(dir.path(), config().durability(durability), LastShutdown::Kill);
        assert!(60 * VALUE_LEN as u64 <= recovery.scanned_bytes, "{recovery:?}");
        assert_eq!((log.high_watermark(), log.durable_offset()), (60, 60));
        assert!((0..60).all(|offset| is_readable(&log, offset)));
        fill(&log, 1);
        assert_eq!(bases(&log), [0]);
    }
}

#[test]
fn records_after_corruption_stay_readable_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), LastShutdown::Crash).0, 20);
    damage(dir.path(), 5);
    let (log, recovery) = open(dir.path(), LastShutdown::Kill);
    assert!(recovery.cut.is_none() && recovery.damage.is_some(), "{recovery:?}");
    assert!((0..20).filter(|offset| !is_readable(&log, *offset)).eq([5]));
}

#[test]
fn records_after_corruption_are_quarantined_after_a_kill_if_the_topic_allows_it() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), LastShutdown::Crash).0, 20);
    damage(dir.path(), 5);
    let config = config().on_corruption(crate::OnCorruption::Quarantine);
    let (log, recovery) = open_with(dir.path(), config, LastShutdown::Kill);
    assert_eq!((log.log_end(), recovery.cut.map(|cut| cut.kept_in.len())), (5, Some(1)));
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

#[test]
fn damage_that_a_kill_cannot_explain_is_quarantined() {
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
        assert_eq!(log.durable_offset(), log.log_end(), "{number}");
        assert_eq!(recovery.cut.map(|cut| cut.kept_in.len()), Some(1), "{number}");
    }
}

#[test]
fn truncation_of_the_last_segment_preserves_earlier_segments() {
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
    assert_eq!((log.log_end(), recovery.cut.is_some()), (5, true));
    assert!((0..5).all(|offset| is_readable(&log, offset)));
}
