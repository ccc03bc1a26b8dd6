//! Tests of compaction, including a comparison with a naive model that keeps the latest value of every key.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind};
use crate::log::{FetchBudget, Fetched, LastShutdown, Log, LogContext};
use crate::record::{BatchBuilder, Compression};
use crate::search_size::search_size;
use crate::sync::{Arc, Ordering};
use crate::sys::{Disk, Faults, FaultyDisk, OpenFiles, RealDisk, SyncPoint};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

pub(super) const DAY: Timestamp = 86_400_000;

pub(super) const MEMORY: CleanerMemoryLimit = CleanerMemoryLimit { dedupe_buffer_bytes: 1 << 20, load_factor: 0.9 };

pub(super) fn config() -> TopicConfig {
    TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).durability(Durability::Os).internal_segment_bytes(500)
}

pub(super) fn context(dir: &Path, disk: Arc<dyn Disk>, config: TopicConfig) -> LogContext {
    LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk,
        open_files: OpenFiles::new(4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config,
        offset_gaps_allowed_below: Offset::MAX,
    }
}

pub(super) fn open(dir: &Path, config: TopicConfig) -> Log {
    Log::open(context(dir, Arc::new(RealDisk::default()), config), LastShutdown::Crash).unwrap().0
}

/// Opens a log on a disk that skips fsyncs and fails on request.
pub(super) fn open_faulty(dir: &Path, config: TopicConfig) -> (Log, Arc<Faults>) {
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    faults.skips_syncs.store(true, Ordering::SeqCst);
    (Log::open(context(dir, Arc::new(disk), config), LastShutdown::Crash).unwrap().0, faults)
}

pub(super) type KeyValue = (Vec<u8>, Option<Vec<u8>>);

/// Appends one batch.
pub(super) fn append(log: &Log, records: &[KeyValue]) {
    let mut builder = BatchBuilder::new();
    for (key, value) in records {
        builder.push(1000, Some(key), value.as_deref(), std::iter::empty());
    }
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
}

pub(super) fn put(log: &Log, key: &str, value: &str) {
    append(log, &[(key.into(), Some(value.into()))]);
}

pub(super) fn clean(log: &Log, now: Timestamp) -> CleanerStats {
    log.clean(MEMORY, now, &|_| true).unwrap()
}

/// Reads all records from `offset` to the high watermark.
pub(super) fn read_from(log: &Log, mut offset: Offset) -> Vec<(Offset, KeyValue)> {
    let mut found = Vec::new();
    while offset < log.high_watermark() {
        let records = log.fetch(offset, FetchBudget::new(200)).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| {
            assert_eq!(record.timestamp(), 1000);
            (record.offset(), (record.key().unwrap().to_vec(), record.value().map(<[u8]>::to_vec)))
        }));
        assert!(offset < records.next_offset());
        offset = records.next_offset();
    }
    found
}

pub(super) fn read(log: &Log) -> Vec<(Offset, KeyValue)> {
    read_from(log, log.log_start())
}

/// Appends a hundred values for ten keys, and returns the records of the log.
pub(super) fn append_hundred_values(log: &Log) -> Vec<(Offset, KeyValue)> {
    for number in 0..100 {
        put(log, &format!("key {}", number % 10), &format!("value {number}"));
    }
    read(log)
}

pub(super) fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())).collect()
}

#[test]
fn compaction_keeps_latest_value_of_each_key_at_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    let all = append_hundred_values(&log);
    let active = log.view.load().active().base();
    let cleaned = clean(&log, DAY);
    let left = read(&log);
    let is_last = |offset: Offset| offset + 10 >= active; // the next value is in the active segment, if any
    let expected: Vec<_> = all.iter().filter(|(offset, _)| is_last(*offset)).cloned().collect();
    assert_eq!(left, expected);
    assert_eq!(cleaned.records_removed as usize, all.len() - expected.len());
    assert!(cleaned.bytes_removed > 0 && cleaned.bytes_written > 0, "{cleaned:?}");
    assert_eq!((log.log_start(), log.log_end()), (0, 100));
    assert_eq!(log.cleanable_range(DAY).unwrap().unwrap().dirty_bytes, 0);
    assert_eq!(log.context.disk_usage.bytes(), log.size());
    assert!(!files(dir.path()).keys().any(|name| name.contains(".swap") || name.contains(".cleaned")));
    for from in 0..100 {
        assert!(read_from(&log, from).into_iter().eq(expected.iter().filter(|row| from <= row.0).cloned()), "{from}");
    }
    for left_by in [LastShutdown::Crash, LastShutdown::Close] {
        let (log, recovery) = Log::open(context(dir.path(), Arc::new(RealDisk::default()), config()), left_by).unwrap();
        assert!(recovery.cut.is_none() && recovery.damage.is_none(), "{recovery:?}");
        assert_eq!((read(&log), log.cleaner_state.first_dirty_offset()), (expected.clone(), active));
        log.close().unwrap();
    }
}

#[test]
fn compaction_writes_nothing_if_no_record_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config().internal_segment_bytes(2000));
    (0..200).for_each(|number| put(&log, &format!("key {number}"), "value"));
    clean(&log, DAY);
    let before = files(dir.path());
    let cleaned = clean(&log, DAY);
    assert_eq!((cleaned.bytes_written, cleaned.records_removed), (0, 0));
    assert_eq!(files(dir.path()), before);
    assert_eq!(read(&log).len(), 200);
}

/// The first append after the reopen rolls the segment, which was already durable.
#[test]
fn last_segment_of_reopened_log_is_compacted_after_rolling() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    (0..3).for_each(|_| put(&log, "key", &"x".repeat(50)));
    log.close().unwrap();
    let log = Log::open(context(dir.path(), Arc::new(RealDisk::default()), config()), LastShutdown::Close).unwrap().0;
    put(&log, "key", &"x".repeat(200));
    assert_eq!(log.view.load().active().base(), 3);
    assert!(log.has_unsealed_rolled_segments());
    assert_eq!(clean(&log, DAY).records_removed, 2);
    assert!(!log.has_unsealed_rolled_segments());
}

#[test]
fn tombstone_is_removed_only_after_delete_retention() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config().delete_retention(Duration::from_millis(500)));
    put(&log, "a", "one");
    append(&log, &[(b"a".to_vec(), None)]);
    (0..20).for_each(|_| put(&log, "b", "two"));
    let keys = || read(&log).iter().filter(|(_, (key, _))| key == b"a").count();
    clean(&log, 1000);
    assert_eq!(keys(), 1, "the value should be removed and the tombstone retained");
    (0..20).for_each(|_| put(&log, "b", "two"));
    clean(&log, 1499);
    assert_eq!(keys(), 1);
    clean(&log, 1500);
    assert_eq!(keys(), 0);
}

#[test]
fn compaction_with_tiny_offset_map_finishes_over_several_runs() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    for round in 0..4 {
        let batch = |key: i32| (format!("key {key}").into_bytes(), Some(format!("{round}").into_bytes()));
        (0..8).for_each(|number| append(&log, &(number * 10..number * 10 + 10).map(batch).collect::<Vec<_>>()));
    }
    log.seal_rolled_segments().unwrap();
    let expected: BTreeMap<_, _> = read(&log).into_iter().map(|(_, sent)| sent).collect();
    let little = CleanerMemoryLimit { dedupe_buffer_bytes: 300, load_factor: 0.9 };
    let mut count = 0;
    while log.cleanable_range(DAY).unwrap().unwrap().dirty_bytes > 0 {
        let before = log.cleaner_state.first_dirty_offset();
        log.clean(little, DAY, &|_| true).unwrap();
        assert!(before < log.cleaner_state.first_dirty_offset());
        assert_eq!(read(&log).into_iter().map(|(_, sent)| sent).collect::<BTreeMap<_, _>>(), expected);
        count += 1;
    }
    assert!(count > 10, "{count}");
}

/// With spilling, the log is read three times regardless of the number of keys, and the result equals that of a run
/// with enough memory.
#[test]
fn spilling_keys_to_disk_does_not_change_compaction_result() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [enough, little] = [MEMORY, CleanerMemoryLimit { dedupe_buffer_bytes: 10_000, load_factor: 0.9 }];
    let left = [(&dirs[0], enough), (&dirs[1], little)].map(|(dir, memory)| {
        let log = open(dir.path(), config().internal_segment_bytes(20_000));
        let fill = |numbers: std::ops::Range<u32>| {
            let record =
                |number: u32| ((number * number % 997).to_be_bytes().into(), Some(number.to_be_bytes().into()));
            let records: Vec<KeyValue> = numbers.map(record).collect();
            records.chunks(7).for_each(|records| append(&log, records));
            log.seal_rolled_segments().unwrap();
        };
        fill(0..3000);
        clean(&log, DAY); // leaves the log partly clean and partly dirty
        fill(3000..6000);
        let size = log.size();
        let cleaned = log.clean(memory, DAY, &|_| true).unwrap();
        assert_eq!(log.cleanable_range(DAY).unwrap().unwrap().dirty_bytes, 0, "one run should be enough");
        assert!(cleaned.bytes_read < 4 * size, "{cleaned:?} of {size}");
        assert!(log.size() < size / 2, "{} of {size}", log.size());
        read(&log)
    });
    assert_eq!(left[0], left[1]);
}

/// Corrupts each segment in turn. A corrupt batch must never be rewritten with a valid checksum.
///
/// Defends D19.
#[test]
fn corrupt_batch_aborts_compaction_without_changing_files() {
    let dir = tempfile::tempdir().unwrap();
    append_hundred_values(&open(dir.path(), config()));
    let whole = files(dir.path());
    let logs: Vec<_> = whole.keys().filter(|name| name.ends_with(".log")).cloned().collect();
    for name in logs[..logs.len() - 1].iter().step_by(search_size(3, 1)) {
        let dir = tempfile::tempdir().unwrap();
        whole.iter().for_each(|(name, content)| std::fs::write(dir.path().join(name), content).unwrap());
        let log = open(dir.path(), config());
        log.seal_rolled_segments().unwrap();
        let mut corrupt = whole[name].clone();
        let at = corrupt.len() - 3;
        corrupt[at] ^= 1;
        std::fs::write(dir.path().join(name), &corrupt).unwrap();
        let before = files(dir.path());
        let error = log.clean(MEMORY, DAY, &|_| true).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
        assert!(error.to_string().contains(name), "{error}");
        assert_eq!(files(dir.path()), before, "nothing is rewritten");
        put(&log, "key", "appends continue");
    }
}

/// A reader that continues after its earlier fetch must also find the latest value of every key.
#[test]
#[cfg_attr(any(not(unix), thalweg_portable), ignore = "segments are not memory-mapped on this platform")]
fn fetched_data_stays_readable_after_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    let all = append_hundred_values(&log);
    let held: Vec<Fetched> = (0..100).step_by(7).map(|at| log.fetch(at, FetchBudget::new(300)).unwrap()).collect();
    let bytes = |fetched: &Fetched| fetched.slices().flat_map(|slice| slice.to_vec()).collect::<Vec<_>>();
    let before: Vec<_> = held.iter().map(bytes).collect();
    clean(&log, DAY);
    assert!(log.context.disk_usage.deleted_space_in_use(DAY).bytes > 0);
    assert!(held.iter().map(bytes).eq(before));
    let mut latest = BTreeMap::new();
    for fetched in held {
        let records = fetched.decode(true).unwrap();
        let seen = all.iter().filter(|row| row.0 < records.next_offset());
        let seen = seen.cloned().chain(read_from(&log, records.next_offset()));
        latest = seen.map(|(_, sent)| sent).collect();
        assert_eq!(latest, all.iter().map(|(_, sent)| sent.clone()).collect::<BTreeMap<_, _>>());
    }
    assert_eq!((latest.len(), log.context.disk_usage.deleted_space_in_use(DAY).bytes), (10, 0));
}

#[test]
fn compaction_retains_header_of_last_batch_of_each_producer() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    let send = |id, sequence, key: &str| {
        let mut builder = BatchBuilder::new();
        builder.set_producer(id, 0, sequence);
        builder.push(1000, Some(key.as_bytes()), Some(b"value"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000)
    };
    (0..10).for_each(|sequence| _ = send(1, sequence, "key").unwrap());
    (0..60).for_each(|sequence| _ = send(2, sequence, "key").unwrap());
    let before = log.producer_snapshot_entries();
    clean(&log, DAY);
    assert_eq!(read(&log).iter().filter(|(offset, _)| *offset < 50).count(), 0);
    drop(log);
    // Without a snapshot, the producer state must be recoverable from the batches.
    for name in files(dir.path()).keys().filter(|name| name.ends_with(".snapshot")) {
        std::fs::remove_file(dir.path().join(name)).unwrap();
    }
    let log = open(dir.path(), config());
    let last = |entry: &crate::log::ProducerEntry| (entry.producer_id, entry.state.recent_batches().last().copied());
    assert!(log.producer_snapshot_entries().iter().map(last).eq(before.iter().map(last)));
    let mut builder = BatchBuilder::new();
    builder.set_producer(1, 0, 10);
    builder.push(1000, Some(b"key"), Some(b"value"), std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
}

/// Kafka searches for a timestamp only in the first segment whose largest timestamp is not older than it.
#[test]
fn compacted_segment_takes_max_timestamp_from_retained_records() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    for number in 0..100 {
        let mut builder = BatchBuilder::new();
        builder.push(1000 + number, Some(&[number as u8 % 10]), Some(b"value"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap();
    }
    assert!(clean(&log, DAY).records_removed > 50);
    for segment in log.view.load().segments() {
        let Some((timestamp, offset)) = segment.largest_timestamp().unwrap() else { continue };
        let records = log.fetch(offset, FetchBudget::new(0)).unwrap().decode(true).unwrap();
        assert_eq!(
            records.iter().next().map(|record| (record.timestamp(), record.offset())),
            Some((timestamp, offset))
        );
    }
}

/// Fails each modifying disk operation in turn, once and permanently, and then compacts again.
///
/// Defends D19.
#[test]
fn failed_compaction_loses_nothing_and_can_be_repeated() {
    fail_each_compaction_operation(false);
    fail_each_compaction_operation(true);
}

/// If `is_permanent`, all operations after the first failure fail too, until the log is reopened.
fn fail_each_compaction_operation(is_permanent: bool) {
    for changes in (0..).step_by(search_size(7, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let (log, faults) = open_faulty(dir.path(), config());
        append_hundred_values(&log);
        log.seal_rolled_segments().unwrap();
        let all: BTreeMap<_, _> = read(&log).into_iter().map(|(_, sent)| sent).collect();
        let latest = |log: &Log| read(log).into_iter().map(|(_, sent)| sent).collect::<BTreeMap<_, _>>();
        faults.keeps_failing.store(is_permanent, Ordering::SeqCst);
        *faults.mutations_until_failure.lock() = Some(changes);
        let outcome = log.clean(MEMORY, DAY, &|_| true);
        let is_enough = faults.has_mutations_left_before_failure();
        assert!(outcome.is_ok() || !is_enough, "{outcome:?}");
        assert_eq!(latest(&log), all, "{is_permanent} {changes}: {outcome:?}");
        if !is_permanent {
            *faults.mutations_until_failure.lock() = None;
            if log.check_not_failed().is_ok() {
                clean(&log, DAY);
                assert_eq!(latest(&log), all);
                assert!(log.size() < 2500, "{}", log.size());
                let names = files(dir.path());
                assert!(!names.keys().any(|name| name.contains(".swap") || name.contains(".cleaned")), "{names:?}");
            }
        }
        drop(log);
        let (log, _) = open_faulty(dir.path(), config());
        assert_eq!(latest(&log), all, "{is_permanent} {changes}: after reopening");
        clean(&log, DAY);
        assert_eq!(latest(&log), all);
        assert!(log.size() < 2500, "{}", log.size());
        if is_enough {
            assert!(changes > 8);
            return;
        }
    }
}

/// The page cache is left to readers at the end of the log.
#[test]
fn compaction_leaves_uncached_segments_out_of_page_cache() {
    let dir = tempfile::tempdir_in(".").unwrap(); // the default temporary directory may be a tmpfs
    let config = config().internal_segment_bytes(1 << 20);
    let fill = |log: &Log, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| append(log, &[(number.to_be_bytes().into(), Some(vec![7; 50_000]))]));
    };
    let log = open(dir.path(), config.clone());
    fill(&log, 0..100);
    clean(&log, DAY);
    log.close().unwrap();
    drop(log);
    let context = context(dir.path(), Arc::new(RealDisk::default()), config);
    let log = Log::open(context, LastShutdown::Close).unwrap().0; // reopened, so that no segment is mapped
    let file =
        |number: usize| Cleaner::acquire(&log).unwrap().open_for_cleaning(&log.view.load().segments()[number]).unwrap();
    for number in [0, 2] {
        file(number).sync(SyncPoint::Commit).unwrap(); // dirty pages cannot be dropped
        file(number).drop_cache().unwrap();
        if !file(number).is_mostly_uncached() {
            return crate::sys::HostFeature::EvictablePages.skip_test(dir.path());
        }
    }
    fill(&log, 45..46); // supersedes one record
    fill(&log, 100..140);
    assert_eq!(clean(&log, DAY).records_removed, 1);
    assert_eq!(
        [0, 1, 2].map(|number| file(number).is_mostly_uncached()),
        [true, false, true],
        "expected: unchanged and cold, unchanged and cached, rewritten and cold"
    );
}

/// A few large values are retained among many small ones that are removed, which defeats the size estimate.
#[test]
fn compaction_needs_temporary_space_for_about_two_segments() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config().internal_segment_bytes(20_000));
    for number in 0..search_size(15, 100) {
        append(&log, &[(format!("large {number}").into(), Some(vec![7; 10_000]))]);
        (0..100).for_each(|_| put(&log, "small", "x"));
    }
    log.seal_rolled_segments().unwrap();
    let most = std::cell::Cell::new((0, 0));
    log.clean(MEMORY, DAY, &|_| {
        let entries = std::fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
        let cleaned = entries.filter(|entry| entry.file_name().to_str().unwrap().ends_with(".cleaned"));
        let lens: Vec<_> = cleaned.map(|entry| entry.metadata().map_or(0, |metadata| metadata.len())).collect();
        most.set(most.get().max((lens.len(), lens.iter().sum::<u64>())));
        true
    })
    .unwrap();
    assert!(most.get().0 == 1 && most.get().1 < 60_000, "{:?}", most.get());
}

/// The offset map fills up in the middle of a batch, before the key of the tombstone has been scanned.
#[test]
fn compaction_keeps_tombstone_whose_key_it_has_not_scanned() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config().delete_retention(Duration::from_millis(500)));
    put(&log, "a", "one");
    let mut records: Vec<KeyValue> = (0..12).map(|n| (format!("k{n}").into(), Some(b"v".to_vec()))).collect();
    records.push((b"a".to_vec(), None));
    append(&log, &records);
    (0..20).for_each(|_| put(&log, "b", "two"));
    let keys = || read(&log).iter().filter(|(_, (key, _))| key == b"a").map(|row| row.0).collect::<Vec<_>>();
    log.clean(CleanerMemoryLimit { dedupe_buffer_bytes: 300, load_factor: 0.9 }, 1000, &|_| true).unwrap();
    assert_eq!(keys(), [0, 13]);
    clean(&log, 1600);
    assert_eq!(keys(), [13], "a reader that has just seen the value must still see the tombstone");
}

#[test]
fn closing_or_deleting_log_cancels_compaction() {
    for abandons in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), config());
        let all = append_hundred_values(&log);
        let ended = std::thread::scope(|scope| {
            let (sender, receiver) = std::sync::mpsc::channel();
            let log = &log;
            let cleaner = scope.spawn(move || {
                log.clean(MEMORY, DAY, &|_| {
                    let _ = sender.send(());
                    while !log.cleaner_state.is_stopped() {
                        std::thread::yield_now();
                    }
                    true
                })
            });
            receiver.recv().unwrap();
            if abandons {
                log.abandon_before_deletion(Error::illegal_state("the log was abandoned"), DAY)
            } else {
                log.close().unwrap()
            }
            cleaner.join().unwrap()
        });
        assert_eq!(ended.unwrap().records_removed, 0);
        assert_eq!(clean(&log, DAY), CleanerStats::default());
        if !abandons {
            assert_eq!(read(&open(dir.path(), config())), all);
        }
    }
}

/// A waker that runs during throttling can drop the last handle of the broker.
#[test]
fn cleaner_thread_can_close_log_without_deadlock() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), config());
    let all = append_hundred_values(&log);
    let cleaned = log.clean(MEMORY, DAY, &|_| log.close().is_ok()).unwrap();
    assert_eq!((cleaned.records_removed, log.cleaner_state.is_stopped()), (0, true));
    assert_eq!(read(&open(dir.path(), config())), all);
}

/// One step of a generated test script.
#[derive(Clone, Debug)]
enum CompactionStep {
    /// Appends a batch. Each record is a key, and whether it has a value.
    Append(Vec<(u8, bool)>),
    /// Advances the clock by `after` milliseconds and compacts.
    Clean {
        after: Timestamp,
        memory: usize,
    },
    Reopen,
    /// Crashes a compaction run after `changes` modifying disk operations.
    Crash {
        changes: usize,
        memory: usize,
    },
}

fn step() -> impl Strategy<Value = CompactionStep> {
    let key = prop_oneof![3 => 0..12_u8, 1 => 0..80_u8];
    let records = proptest::collection::vec((key, proptest::bool::weighted(0.8)), 1..12);
    prop_oneof![
        8 => records.prop_map(CompactionStep::Append),
        2 => (0..2000_i64, memory()).prop_map(|(after, memory)| CompactionStep::Clean { after, memory }),
        1 => Just(CompactionStep::Reopen),
        1 => (0..40_usize, memory()).prop_map(|(changes, memory)| CompactionStep::Crash { changes, memory }),
    ]
}

/// Generates a memory limit that is ample, or so small that keys are spilled or several runs are needed.
fn memory() -> impl Strategy<Value = usize> {
    prop_oneof![Just(1_usize << 20), 0..1000_usize, 1000..3000_usize]
}

/// Every record that was ever sent, by offset.
#[derive(Default)]
struct CompactionModel {
    sent: Vec<KeyValue>,
    /// For each tombstone, the earliest time at which compaction may have seen it.
    tombstone_first_seen: BTreeMap<Offset, Timestamp>,
}

impl CompactionModel {
    /// Checks the records that a reader found from offset `from` at time `now`, and describes the first violation.
    fn check(&self, found: &[(Offset, KeyValue)], from: Offset, now: Timestamp) -> Result<(), String> {
        let mut latest: BTreeMap<&[u8], Offset> = BTreeMap::new();
        for (offset, (key, _)) in (0..).zip(&self.sent) {
            latest.insert(key, offset);
        }
        for (offset, sent) in found {
            if self.sent.get(*offset as usize) != Some(sent) {
                return Err(format!("{sent:?} at {offset} was never sent"));
            }
        }
        if !found.is_sorted_by(|a, b| a.0 < b.0) {
            return Err("offsets are not ascending".to_owned());
        }
        for (key, offset) in latest {
            let is_there = found.iter().any(|row| row.0 == offset);
            let may_be_gone = self.sent[offset as usize].1.is_none()
                && self
                    .tombstone_first_seen
                    .get(&offset)
                    .is_some_and(|tombstone_first_seen| tombstone_first_seen + RETENTION <= now);
            if from <= offset && !is_there && !may_be_gone {
                return Err(format!("the latest record of {key:?}, at {offset}, is missing"));
            }
            // Once a tombstone is removed, no older value of its key may be visible.
            if from <= offset && !is_there && found.iter().any(|(_, (other, _))| other == key) {
                return Err(format!("deleted key {key:?} has reappeared"));
            }
        }
        Ok(())
    }
}

const RETENTION: Timestamp = 1000;

fn run(steps: &[CompactionStep]) -> Result<(), TestCaseError> {
    let dir = tempfile::tempdir().unwrap();
    let config = || config().delete_retention(Duration::from_millis(RETENTION as u64)).internal_segment_bytes(300);
    let open = || open_faulty(dir.path(), config());
    let (mut log, mut faults) = open();
    let (mut model, mut now) = (CompactionModel::default(), 1000);
    for step in steps {
        let reader = log.fetch(log.log_start(), FetchBudget::new(250)).unwrap();
        let record_tombstones = |model: &mut CompactionModel, now: Timestamp| {
            let tombstones = (0..).zip(&model.sent).filter(|(_, (_, value))| value.is_none());
            let offsets: Vec<Offset> = tombstones.map(|(offset, _)| offset).collect();
            offsets.into_iter().for_each(|offset| _ = model.tombstone_first_seen.entry(offset).or_insert(now));
        };
        match step {
            CompactionStep::Append(records) => {
                let value = |at: usize| format!("value {}", model.sent.len() + at).into_bytes();
                let records: Vec<KeyValue> =
                    records.iter().enumerate().map(|(at, (key, has))| (vec![*key], has.then(|| value(at)))).collect();
                append(&log, &records);
                model.sent.extend(records);
            }
            CompactionStep::Clean { after, memory } => {
                now += after;
                record_tombstones(&mut model, now);
                log.clean(CleanerMemoryLimit { dedupe_buffer_bytes: *memory, load_factor: 0.9 }, now, &|_| true)
                    .unwrap();
            }
            CompactionStep::Reopen => {
                log.close().unwrap();
                drop(log);
                (log, faults) = open();
            }
            CompactionStep::Crash { changes, memory } => {
                record_tombstones(&mut model, now);
                faults.keeps_failing.store(true, Ordering::SeqCst);
                *faults.mutations_until_failure.lock() = Some(*changes);
                let _ =
                    log.clean(CleanerMemoryLimit { dedupe_buffer_bytes: *memory, load_factor: 0.9 }, now, &|_| true);
                drop(log);
                (log, faults) = open();
            }
        }
        let found = read(&log);
        prop_assert_eq!(model.check(&found, 0, now), Ok(()), "{:?} after {:?}", found, model.sent);
        // A reader that started before the step continues.
        let records = reader.decode(true).unwrap();
        let row = |record: crate::record::Record<'_>| {
            (record.offset(), (record.key().unwrap().to_vec(), record.value().map(<[u8]>::to_vec)))
        };
        let mut seen: Vec<_> = records.iter().map(row).collect();
        seen.extend(read_from(&log, records.next_offset()));
        prop_assert!(seen.iter().all(|(offset, sent)| model.sent.get(*offset as usize) == Some(sent)));
        prop_assert_eq!(model.check(&read_from(&log, records.next_offset()), records.next_offset(), now), Ok(()));
        prop_assert_eq!(log.log_end(), model.sent.len() as Offset);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(5, 60)))]

    /// Defends D19.
    #[test]
    fn latest_value_of_each_key_survives_random_operations(steps in proptest::collection::vec(step(), 1..60)) {
        run(&steps)?;
    }
}
