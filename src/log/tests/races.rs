//! Tests of races and faults: changes injected in the middle of a disk operation, and two logs on one directory.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::config::TopicConfig;
use crate::log::{FetchBudget, Log, LogContext, OffsetSpec};
use crate::record::{BatchBuilder, Compression};
use crate::sync::{Arc, Mutex, Ordering};
use crate::sys::{Disk, DiskEntry, DiskFile, Faults, FaultyDisk, OpenFiles, OpenMode, RealDisk, SyncPoint};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

type OneShotHook = Mutex<Option<Box<dyn FnOnce() + Send>>>;

#[derive(Default)]
struct DiskHooks {
    in_list: OneShotHook,
    before_segment_open: OneShotHook,
    after_modified: OneShotHook,
    fail_open_of: Mutex<Option<&'static str>>,
}

#[derive(Default, Clone)]
struct HookDisk(Arc<DiskHooks>);
impl std::fmt::Debug for HookDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HookDisk")
    }
}
fn run_hook(hook: &OneShotHook) {
    let hook = hook.lock().take();
    if let Some(hook) = hook {
        hook()
    }
}
impl Disk for HookDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk::default().create_dir(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let before = RealDisk::default().list(dir)?; // entries that `readdir` returned before the hook
        run_hook(&self.0.in_list);
        let mut after = RealDisk::default().list(dir)?; // entries that it returns afterwards
        for entry in &mut after {
            if let Some(old) = before.iter().find(|old| old.name == entry.name) {
                *entry = old.clone();
            }
        }
        Ok(after)
    }
    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk::default().names(dir)
    }
    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        RealDisk::default().entry(path)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if path.extension().is_some_and(|extension| extension == "log") {
            run_hook(&self.0.before_segment_open);
        }
        let mut fail = self.0.fail_open_of.lock();
        if fail.is_some_and(|name| path.ends_with(name)) {
            *fail = None;
            return Err(crate::sys::error_from_errno(24));
        }
        drop(fail);
        Ok(Arc::new(HookFile(RealDisk::default().open(path, mode)?, self.clone())))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk::default().rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk::default().remove_file(path)
    }
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk::default().remove_dir(dir)
    }
    fn sync_dir(&self, dir: &Path, point: SyncPoint) -> io::Result<()> {
        RealDisk::default().sync_dir(dir, point)
    }
}
#[derive(Debug)]
struct HookFile(Arc<dyn DiskFile>, HookDisk);
impl DiskFile for HookFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn modified(&self) -> io::Result<Timestamp> {
        let modified = self.0.modified();
        run_hook(&self.1.0.after_modified);
        modified
    }
    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.0.set_modified(at)
    }
    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        self.0.read_at(buffer, pos)
    }
    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        self.0.write_at(bytes, pos)
    }
    fn sync(&self, point: SyncPoint) -> io::Result<()> {
        self.0.sync(point)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn drop_cache(&self) -> io::Result<bool> {
        self.0.drop_cache()
    }
    fn reserve(&self, len: u64) -> io::Result<bool> {
        self.0.reserve(len)
    }
    fn as_file(&self) -> &File {
        self.0.as_file()
    }
}

fn log_context(disk: Arc<dyn Disk>, dir: &Path, config: TopicConfig) -> LogContext {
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
fn os() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}
fn faulty_context(dir: &Path, config: TopicConfig) -> (LogContext, Arc<Faults>) {
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    (log_context(Arc::new(disk), dir, config), faults)
}
fn append_at(log: &Log, timestamp: Timestamp, value: &[u8]) -> Offset {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, None, Some(value), std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap().base_offset
}
fn open(log_context: &LogContext) -> Log {
    Log::open(log_context.clone(), crate::log::LastShutdown::Crash).unwrap().0
}
fn read_all(log: &Log) -> Vec<Offset> {
    let (mut at, mut all) = (log.log_start(), Vec::new());
    loop {
        let fetched = log.fetch(at, FetchBudget::new(1 << 20)).unwrap();
        let records = fetched.decode(true).unwrap();
        all.extend(records.iter().map(|record| record.offset()));
        if records.next_offset() == at {
            return all;
        }
        at = records.next_offset();
    }
}

#[test]
fn retention_does_not_delete_concurrently_appended_record() {
    let dir = tempfile::tempdir().unwrap();
    let disk = HookDisk::default();
    let config = os().retention(Some(std::time::Duration::from_millis(1000)));
    let log = Arc::new(open(&log_context(Arc::new(disk.clone()), dir.path(), config)));
    append_at(&log, -1, b"old");
    let owner = Arc::clone(&log);
    *disk.0.after_modified.lock() = Some(Box::new(move || {
        assert_eq!(append_at(&owner, 1 << 50, b"fresh"), 1);
    }));
    log.enforce_retention(1 << 50, true).unwrap(); // `old` has expired, and `fresh` is current
    assert_eq!(
        (log.log_start(), read_all(&log)),
        (0, vec![0, 1]),
        "the active segment should be kept after a concurrent append"
    );
}

#[test]
fn truncated_time_index_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let log_context = log_context(Arc::new(RealDisk::default()), dir.path(), os().index_interval_bytes(0));
    let log = open(&log_context);
    for timestamp in [10, 500, 1000, 20] {
        append_at(&log, timestamp, b"x");
    }
    let lookup = |log: &Log| {
        let of = |spec| log.list_offset(spec).unwrap().map(|found| found.offset);
        (of(OffsetSpec::Timestamp(700)), of(OffsetSpec::MaxTimestamp))
    };
    assert_eq!(lookup(&log), (Some(2), Some(2)));
    log.close().unwrap();
    let path = dir.path().join("00000000000000000000.timeindex");
    let bytes = std::fs::read(&path).unwrap();
    assert_eq!(bytes.len(), 24);
    std::fs::write(&path, &bytes[..12]).unwrap();
    let (log, _) = Log::open(log_context, crate::log::LastShutdown::Close).unwrap();
    assert_eq!(lookup(&log), (Some(2), Some(2)), "a truncated index should be rebuilt");
}

#[test]
fn time_index_that_contradicts_log_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let log_context = log_context(Arc::new(RealDisk::default()), dir.path(), os().index_interval_bytes(0));
    let log = open(&log_context);
    for timestamp in 1..=10 {
        append_at(&log, timestamp * 100, b"x");
    }
    let lookup = |log: &Log| log.list_offset(OffsetSpec::Timestamp(450)).unwrap().map(|found| found.offset);
    assert_eq!(lookup(&log), Some(4));
    log.close().unwrap();
    let path = dir.path().join("00000000000000000000.timeindex");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.chunks(12).position(|e| e[..8] == 600i64.to_be_bytes()).unwrap();
    bytes[at * 12 + 11] = 5;
    let at4 = bytes.chunks(12).position(|e| e[..8] == 400i64.to_be_bytes()).unwrap();
    bytes[at4 * 12 + 11] = 5;
    let at5 = bytes.chunks(12).position(|e| e[..8] == 500i64.to_be_bytes()).unwrap();
    bytes[at5 * 12 + 11] = 5;
    std::fs::write(&path, &bytes).unwrap();
    let (log, _) = Log::open(log_context, crate::log::LastShutdown::Close).unwrap();
    assert_eq!(lookup(&log), Some(4), "an index that disagrees with the log should be rebuilt");
}

#[test]
fn timestamp_lookup_finds_records_during_concurrent_appends() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), os().index_interval_bytes(200)));
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(Ordering::SeqCst) {
                    let end = log.high_watermark();
                    if end > 0 {
                        let found = log.list_offset(OffsetSpec::Timestamp(end - 1)).unwrap();
                        if found.map(|found| found.offset) != Some(end - 1) {
                            done.store(true, Ordering::SeqCst);
                            panic!("record {} is visible but was not found: {found:?}", end - 1);
                        }
                    }
                }
            });
        }
        for timestamp in 0..60_000 {
            if done.load(Ordering::SeqCst) {
                break;
            }
            append_at(&log, timestamp, b"x");
        }
        done.store(true, Ordering::SeqCst);
    });
}

#[test]
fn interrupted_truncation_still_raises_leader_epoch() {
    for changes in 0..20 {
        let dir = tempfile::tempdir().unwrap();
        let (log_context, _) = faulty_context(dir.path(), os());
        let log = open(&log_context);
        for _ in 0..10 {
            append_at(&log, 5, &[7; 50]);
        }
        drop(log);
        let path = dir.path().join("00000000000000000000.log");
        let len = std::fs::metadata(&path).unwrap().len();
        File::options().write(true).open(&path).unwrap().set_len(len - 5).unwrap(); // a power cut with `os`
        let (log_context, faults) = faulty_context(dir.path(), os());
        *faults.mutations_until_failure.lock() = Some(changes);
        faults.keeps_failing.store(true, Ordering::SeqCst);
        let _ = Log::open(log_context, crate::log::LastShutdown::Crash);
        let (log_context, _) = faulty_context(dir.path(), os());
        let log = open(&log_context);
        assert_eq!(log.log_end(), 9);
        assert!((1..=2).contains(&log.leader_epochs.latest()), "crash after {changes} changes");
    }
}

#[test]
fn read_only_log_does_not_retry_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().durability(Durability::Fsync);
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone()));
    let (log_context, faults) = faulty_context(dir.path(), config);
    let reader = Log::open_read_only(log_context).unwrap();
    append_at(&log, 5, b"x");
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    reader.refresh_from_disk().unwrap_err();
    let _ = reader.refresh_from_disk();
    assert_eq!(reader.high_watermark(), 0, "records should stay hidden after a failed sync");
}

#[test]
fn read_only_log_does_not_silently_skip_corrupt_batch() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(2000);
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone()));
    let reader = Log::open_read_only(log_context(Arc::new(RealDisk::default()), dir.path(), config)).unwrap();
    append_at(&log, 5, &[7; 50]);
    let pos = log.size();
    for _ in 0..5 {
        append_at(&log, 5, &[7; 50]);
    }
    let file = File::options().write(true).open(dir.path().join("00000000000000000000.log")).unwrap();
    crate::sys::FileExt::write_all_at(&file, &[8], pos + 100).unwrap(); // corrupts the second batch
    reader.refresh_from_disk().unwrap();
    assert_eq!(reader.high_watermark(), 1);
    for _ in 0..20 {
        append_at(&log, 5, &[7; 50]); // rolls
    }
    reader.refresh_from_disk().unwrap();
    let (mut at, mut seen) = (0, Vec::new());
    while at < reader.high_watermark() {
        let Ok(records) = reader.fetch(at, FetchBudget::new(1 << 20)).and_then(|fetched| fetched.decode(true)) else {
            break;
        };
        seen.extend(records.iter().map(|record| record.offset()));
        at = records.next_offset();
    }
    assert!(seen.iter().copied().eq(0..seen.len() as Offset), "records were skipped without an error: {seen:?}");
}

#[test]
fn read_only_fetch_result_survives_truncation_by_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(1 << 20);
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone()));
    append_at(&log, 5, &[7; 4026]);
    let whole = log.size();
    append_at(&log, 5, &[7; 100_000]);
    let end = log.size();
    append_at(&log, 5, &[7; 999_000]); // rolls
    drop(log);
    // Simulate a power cut with durability `os`, which corrupts the end of the first segment.
    let file = File::options().write(true).open(dir.path().join("00000000000000000000.log")).unwrap();
    crate::sys::FileExt::write_all_at(&file, &[0; 1024], end - 1024).unwrap();
    let reader = Log::open_read_only(log_context(Arc::new(RealDisk::default()), dir.path(), config.clone())).unwrap();
    let held = reader.fetch(0, FetchBudget::new(1 << 20)).unwrap();
    assert!(held.len() as u64 >= whole);
    let (_log, recovery) =
        Log::open(log_context(Arc::new(RealDisk::default()), dir.path(), config), crate::log::LastShutdown::Crash)
            .unwrap();
    assert!(recovery.cut.is_some());
    assert!(!held.decode(true).unwrap().is_empty());
}

#[test]
fn sealing_a_segment_succeeds_if_it_is_deleted_concurrently() {
    let dir = tempfile::tempdir().unwrap();
    let (log_context, _) = faulty_context(dir.path(), os().internal_segment_bytes(500));
    let log_context = LogContext { open_files: OpenFiles::new(1, 1), ..log_context };
    let log = open(&log_context);
    append_at(&log, 5, &[7; 100]);
    log.delete_records(1, 0).unwrap();
    append_at(&log, 5, &[7; 400]); // rolls at offset 1
    append_at(&log, 5, &[7; 20]);
    append_at(&log, 5, &[7; 400]); // rolls again, which evicts the first file handle
    let view = log.view.load_full(); // as a sealing pass loads it
    log.delete_records(1, 0).unwrap(); // runs during that pass
    let segment = &view.segments()[0];
    let sealed = segment.seal();
    assert!(sealed.is_ok(), "this error would fail the log permanently: {sealed:?}");
}

/// Defends D4.
#[test]
fn read_only_log_syncs_rolled_segments_before_exposing_them() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().durability(Durability::Fsync).internal_segment_bytes(300);
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone()));
    for _ in 0..10 {
        append_at(&log, 5, &[7; 100]); // not synced
    }
    assert_eq!(log.high_watermark(), 0);
    let (log_context, faults) = faulty_context(dir.path(), config);
    let reader = Log::open_read_only(log_context).unwrap();
    let (syncs, segments) = (faults.sync_count.load(Ordering::SeqCst), log.view.load().segments().len());
    assert!(
        reader.high_watermark() == 0 || syncs >= segments,
        "high watermark {}, {syncs} syncs, {segments} segments",
        reader.high_watermark()
    );
}

/// The writer's handle has consumed the error, so the reader's own sync succeeds.
///
/// Defends D4.
#[test]
fn read_only_log_does_not_expose_records_whose_sync_failed_before_it_opened() {
    use crate::simulation::{Fault, OperationKind, SimulatedDisk};

    for fails in [false, true] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let context = log_context(Arc::new(disk.clone()), dir.path(), os().durability(Durability::Fsync));
        let log = open(&context);
        append_at(&log, 5, b"x");
        if fails {
            disk.fail(Fault::of(OperationKind::Sync));
        }
        assert_eq!(log.sync_to(1).is_err(), fails);
        let visible = Log::open_read_only(context).map(|reader| read_all(&reader));
        assert_eq!(visible.ok(), (!fails).then(|| vec![0]));
    }
}

#[test]
fn log_start_whose_sync_failed_is_durable_once_an_open_has_used_it() {
    use crate::log::LastShutdown;
    use crate::log::flush::checkpoint::Checkpoint;
    use crate::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};

    for last_shutdown in [LastShutdown::Close, LastShutdown::Crash] {
        let (root, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let (dir, after) = (root.path().join("t-0"), root.path().join("after"));
        std::fs::create_dir(&dir).unwrap();
        let metadata = crate::sys::create_file(&disk, &dir.join(crate::entries::PARTITION_METADATA_FILE)).unwrap();
        metadata.write_at(b"version: 0\ntopic_id: 8XvtwWhcQ4WbGEcuGqCYmA", 0).unwrap();
        metadata.sync(SyncPoint::CheckpointInPlace).unwrap();
        let context = log_context(Arc::new(disk.clone()), &dir, os().internal_segment_bytes(100));
        let log = open(&context);
        (0..3).for_each(|_| _ = append_at(&log, 5, b"x"));
        log.close().unwrap();
        drop(log);
        let raised = Checkpoint { log_start: 2, ..Checkpoint::load(&disk, &dir).unwrap().0.unwrap() };
        disk.fail(Fault::of(OperationKind::Sync).after(1)); // the first sync is that of the copy
        raised.store_in_place(&disk, &dir).unwrap_err();

        let log = Log::open(context, last_shutdown).unwrap().0;
        assert_eq!(read_all(&log), [2]);
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&dir, &after).unwrap();
        let stored = Checkpoint::load(&RealDisk::default(), &after).unwrap().0.unwrap();
        assert_eq!(stored.log_start, 2, "{last_shutdown:?}");
    }
}

#[test]
fn transient_refresh_error_leaves_read_only_log_consistent() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(500);
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone()));
    let disk = HookDisk::default();
    let reader = Log::open_read_only(log_context(Arc::new(disk.clone()), dir.path(), config)).unwrap();
    let sized = |size: usize| {
        let mut builder = BatchBuilder::new();
        let len = (0..size).find(|len| {
            builder.clear();
            builder.push(5, None, Some(&vec![7; *len]), std::iter::empty());
            builder.finish(Compression::None, None).unwrap().len() == size
        });
        append_at(&log, 5, &vec![7; len.unwrap()]);
    };
    sized(100);
    sized(300);
    reader.refresh_from_disk().unwrap();
    sized(200); // rolls
    sized(200);
    sized(90);
    *disk.0.fail_open_of.lock() = Some("partition.metadata");
    reader.refresh_from_disk().unwrap_err();
    reader.refresh_from_disk().unwrap();
    assert_eq!(read_all(&reader), [0, 1, 2, 3, 4]);
}

/// The listing reports an outdated length for the rolled segment, which the reader must not trust.
#[test]
fn read_only_log_handles_roll_during_directory_listing() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(500);
    let log = Arc::new(open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone())));
    append_at(&log, 5, &[7; 10]);
    std::fs::write(dir.path().join("partition.metadata"), "x").unwrap();
    let disk = HookDisk::default();
    let owner = Arc::clone(&log);
    *disk.0.in_list.lock() = Some(Box::new(move || {
        append_at(&owner, 5, &[7; 10]);
        append_at(&owner, 5, &[7; 400]); // rolls
    }));
    let reader = Log::open_read_only(log_context(Arc::new(disk.clone()), dir.path(), config)).unwrap();
    assert_eq!(read_all(&reader), [0, 1, 2]);
}

#[test]
fn read_only_log_lists_again_if_retention_deletes_the_last_listed_segment() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(500);
    let log = Arc::new(open(&log_context(Arc::new(RealDisk::default()), dir.path(), config.clone())));
    append_at(&log, 5, &[7; 400]);
    std::fs::write(dir.path().join("partition.metadata"), "x").unwrap();
    let (disk, owner) = (HookDisk::default(), Arc::clone(&log));
    let roll_and_delete = move || {
        append_at(&owner, 5, &[7; 400]);
        owner.delete_records(1, 5).unwrap();
    };
    let hooks = Arc::clone(&disk.0);
    *disk.0.in_list.lock() =
        Some(Box::new(move || *hooks.before_segment_open.lock() = Some(Box::new(roll_and_delete))));
    let reader = Log::open_read_only(log_context(Arc::new(disk), dir.path(), config)).unwrap();
    assert!(!dir.path().join("00000000000000000000.log").exists());
    assert_eq!(read_all(&reader), [1]);
}

#[test]
fn read_only_log_reports_deletion_of_its_topic_instead_of_corruption() {
    for is_recreated in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let create = |name: &str, records| {
            let dir = root.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            let log = open(&log_context(Arc::new(RealDisk::default()), &dir, os()));
            (0..records).for_each(|_| _ = append_at(&log, 5, b"x"));
            log.close().unwrap();
            std::fs::write(dir.join("partition.metadata"), name).unwrap();
            dir
        };
        let (dir, successor, disk) = (create("t-0", 3), create("successor", 0), HookDisk::default());
        let context = log_context(Arc::new(disk.clone()), &dir, os());
        *disk.0.before_segment_open.lock() = Some(Box::new(move || {
            std::fs::remove_dir_all(&dir).unwrap();
            if is_recreated {
                std::fs::rename(successor, dir).unwrap();
            }
        }));
        let read = Log::open_read_only(context).and_then(|log| log.fetch(0, FetchBudget::new(1000)).map(drop));
        let error = read.unwrap_err();
        assert!(matches!(error.kind(), crate::ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    }
}

#[test]
fn failed_append_still_leaves_rolled_segment_due_for_sealing() {
    let dir = tempfile::tempdir().unwrap();
    let (log_context, faults) = faulty_context(dir.path(), os().internal_segment_bytes(300));
    let log = open(&log_context);
    append_at(&log, 5, &[7; 100]);
    faults.is_disk_full.store(true, Ordering::SeqCst);
    let mut builder = BatchBuilder::new();
    builder.push(5, None, Some(&[7; 200]), std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap_err();
    faults.is_disk_full.store(false, Ordering::SeqCst);
    assert_eq!(log.view.load().segments().len(), 2, "rolled");
    assert!(log.has_unsealed_rolled_segments(), "the first segment should still need sealing");
}

#[test]
fn close_writes_index_files_even_right_after_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), os()));
    for _ in 0..50 {
        append_at(&log, 5, &[7; 100_000]);
    }
    log.checkpoint_if_due().unwrap();
    log.close().unwrap();
    let len = std::fs::metadata(dir.path().join("00000000000000000000.index")).map_or(0, |file| file.len());
    assert!(len > 0, "{len}");
}

/// Defends D16.
#[test]
fn recovery_keeps_index_of_damaged_segment_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let log_context = log_context(Arc::new(RealDisk::default()), dir.path(), os().index_interval_bytes(0));
    let log = open(&log_context);
    for _ in 0..10 {
        append_at(&log, 5, &[7; 100]);
    }
    log.close().unwrap();
    let path = dir.path().join("00000000000000000000.log");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.len() * 19 / 20;
    bytes[at] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let index = dir.path().join("00000000000000000000.index");
    let before = std::fs::read(&index).unwrap();
    let (log, recovery) = Log::open(log_context, crate::log::LastShutdown::Close).unwrap();
    assert!(recovery.damage.is_some());
    drop(log);
    assert_eq!(before.len(), std::fs::read(&index).unwrap().len());
}

#[test]
fn fetched_records_stay_readable_when_recovery_truncates_segment() {
    let dir = tempfile::tempdir().unwrap();
    let (first, faults) = faulty_context(dir.path(), os());
    let log = open(&first);
    append_at(&log, 5, &[7; 4026]);
    append_at(&log, 5, &[7; 100_000]);
    let held = log.fetch(0, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
    *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
    log.close().unwrap_err(); // the error advises reopening
    drop(log);
    let file = File::options().write(true).open(dir.path().join("00000000000000000000.log")).unwrap();
    crate::sys::FileExt::write_all_at(&file, &[0; 100_000], 4096).unwrap(); // the data was lost
    let _log = open(&first);
    let bytes = held.iter().flat_map(|record| record.value().unwrap()).map(|byte| usize::from(*byte)).sum::<usize>();
    assert!(bytes >= 7 * 4026);
}

#[test]
fn retention_frees_space_on_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let config = os().internal_segment_bytes(300).retention(Some(std::time::Duration::from_millis(1000)));
    let (log_context, faults) = faulty_context(dir.path(), config);
    let log = open(&log_context);
    for _ in 0..5 {
        append_at(&log, 5, &[7; 150]);
    }
    *faults.next_create_error.lock() = Some(io::ErrorKind::StorageFull); // no new file can be created
    let removed = log.enforce_retention(100_000, true);
    assert!(log.log_start() > 0, "{removed:?}");
}

#[test]
fn max_timestamp_lookup_returns_none_for_record_above_high_watermark() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&log_context(Arc::new(RealDisk::default()), dir.path(), os().durability(Durability::Fsync)));
    append_at(&log, 10, b"x");
    log.sync_to(1).unwrap();
    append_at(&log, 20, b"y");
    assert_eq!(
        log.list_offset(OffsetSpec::MaxTimestamp).unwrap(),
        None,
        "the result should not be clamped to visible records"
    );
}

#[test]
fn leader_epoch_is_recovered_from_last_batch_without_epoch_file() {
    let dir = tempfile::tempdir().unwrap();
    let log_context = log_context(Arc::new(RealDisk::default()), dir.path(), os());
    let log = open(&log_context);
    append_at(&log, 5, b"a");
    drop(log);
    std::fs::write(dir.path().join("leader-epoch-checkpoint"), "0\n1\n7 0\n").unwrap();
    let log = open(&log_context);
    append_at(&log, 5, b"b");
    assert_eq!(log.leader_epochs.latest(), 7);
    log.close().unwrap();
    std::fs::write(dir.path().join("leader-epoch-checkpoint"), "").unwrap(); // the epochs are lost
    let log = open(&log_context);
    assert_eq!(log.leader_epochs.latest(), 7, "the epoch should be recovered from the last batch");
}
