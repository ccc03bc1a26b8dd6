//! Tests of duplicate detection for idempotent producers, across restarts, crashes, retention and backups.

use std::path::Path;

use super::log_context;
use crate::config::TopicConfig;
use crate::entries::{SNAPSHOT_FILE, offset_in_name};
use crate::error::{ErrorKind, Result};
use crate::log::producer::snapshot::{ProducerEntry, snapshot_name};
use crate::log::producer::state::ProducerState;
use crate::log::{AppendInfo, LastShutdown, Log, LogContext, parse_snapshot};
use crate::record::{BatchBuilder, Compression};
use crate::sync::{Arc, Ordering};
use crate::sys::{Faults, FaultyDisk, RealDisk};
use crate::types::{Offset, TimestampType};

const NOW: i64 = 5000;

fn open(dir: &Path, left_by: LastShutdown) -> Log {
    open_with(dir, TopicConfig::new(), left_by)
}

fn open_with(dir: &Path, config: TopicConfig, left_by: LastShutdown) -> Log {
    Log::open(log_context(dir, config), left_by).unwrap().0
}

/// Returns settings under which a segment holds three or four batches.
fn small_segments() -> TopicConfig {
    TopicConfig::new().internal_segment_bytes(500)
}

fn append_from(log: &Log, id: i64, epoch: i16, sequence: i32, count: i32) -> Result<AppendInfo> {
    let mut builder = BatchBuilder::new();
    builder.set_producer(id, epoch, sequence);
    for record in 0..count {
        builder.push(1000 + i64::from(record), None, Some(&[7; 30]), std::iter::empty());
    }
    log.append(builder.finish(Compression::None, None).unwrap(), NOW)
}

fn append(log: &Log, sequence: i32) -> Result<AppendInfo> {
    append_from(log, 7, 0, sequence, 2)
}

/// Appends `count` batches of two records from sequence 0 on, and returns their offsets.
fn fill(log: &Log, count: i32) -> Vec<Offset> {
    (0..count).map(|at| append(log, at * 2).unwrap().base_offset).collect()
}

/// Asserts that retries of the last five batches at `offsets` are detected as duplicates, and then appends the next
/// batch.
fn assert_deduplicates(log: &Log, offsets: &[Offset]) {
    let end = log.log_end();
    let newest = offsets.iter().enumerate().rev().take(5);
    for (at, offset) in newest.rev() {
        let again = append(log, at as i32 * 2).unwrap_or_else(|error| panic!("batch {at}: {error}"));
        assert!(again.is_duplicate && !again.has_rolled_segment, "batch {at}: {again:?}");
        assert_eq!((again.base_offset, again.end_offset), (*offset, offset + 2), "batch {at}");
    }
    assert_eq!(log.log_end(), end, "a duplicate must not be written");
    if let Some(old) = offsets.len().checked_sub(6) {
        let error = append(log, old as i32 * 2).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::OutOfOrderSequence { .. }), "{error}");
    }
    let next = append(log, offsets.len() as i32 * 2).unwrap();
    assert_eq!((next.base_offset, next.is_duplicate), (end, false));
}

fn snapshot_files(dir: &Path) -> Vec<Offset> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut offsets: Vec<_> = names.filter_map(|name| offset_in_name(SNAPSHOT_FILE, &name)).collect();
    offsets.sort_unstable();
    offsets
}

fn remove_snapshots(dir: &Path) {
    for offset in snapshot_files(dir) {
        std::fs::remove_file(dir.join(snapshot_name(offset))).unwrap();
    }
}

#[test]
fn append_enforces_every_sequence_and_epoch_rule() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let offsets = fill(&log, 7);
    assert_deduplicates(&log, &offsets); // duplicate, older than five, next
    assert_eq!(append_from(&log, 7, 1, 4, 1).unwrap_err().kafka_code(), 45, "a higher epoch must start at sequence 0");
    append_from(&log, 7, 1, 0, 1).unwrap();
    assert_eq!(append_from(&log, 7, 0, 16, 1).unwrap_err().kafka_code(), 47, "a lower epoch must be fenced");
    assert_eq!(append_from(&log, 7, 1, 2, 1).unwrap_err().kafka_code(), 45, "a sequence gap must be rejected");
    append_from(&log, 8, 3, 1234, 1).unwrap();
    assert_eq!(
        append_from(&log, 8, 3, 1234, 1).unwrap().base_offset,
        17,
        "an unknown producer may start at any sequence"
    );
    let mut builder = BatchBuilder::new();
    builder.set_producer(9, 0, 0);
    builder.set_transactional(true);
    builder.push(1000, None, None, std::iter::empty());
    log.append(builder.finish(Compression::None, None).unwrap(), NOW).unwrap();
    assert_eq!(
        append_from(&log, 9, 0, 1, 1).unwrap_err().kafka_code(),
        48,
        "a non-transactional batch must be rejected during a transaction"
    );
    assert_eq!(
        append_from(&log, -1, -1, -1, 1).unwrap().base_offset,
        19,
        "a batch without a producer id is not checked"
    );
    assert!(log.check_not_failed().is_ok());
}

#[test]
fn retries_across_sequence_wraparound_are_deduplicated_after_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let first = append_from(&log, 7, 0, i32::MAX, 3).unwrap();
    let second = append_from(&log, 7, 0, 2, 1).unwrap();
    log.close().unwrap();
    drop(log);
    let log = open(dir.path(), LastShutdown::Close);
    assert_eq!(append_from(&log, 7, 0, i32::MAX, 3).unwrap().base_offset, first.base_offset);
    assert_eq!(append_from(&log, 7, 0, 2, 1).unwrap().base_offset, second.base_offset);
    assert_eq!(append_from(&log, 7, 0, 3, 1).unwrap().base_offset, 4);
}

#[test]
fn duplicate_returns_log_append_time_of_original() {
    let dir = tempfile::tempdir().unwrap();
    let config = TopicConfig::new().message_timestamp_type(TimestampType::LogAppendTime);
    let log = open_with(dir.path(), config, LastShutdown::Crash);
    append(&log, 0).unwrap();
    let mut builder = BatchBuilder::new();
    builder.set_producer(7, 0, 0);
    (0..2).for_each(|_| _ = builder.push(1000, None, None, std::iter::empty()));
    let again = log.append(builder.finish(Compression::None, None).unwrap(), NOW + 77).unwrap();
    assert_eq!((again.is_duplicate, again.log_append_time), (true, Some(NOW)));
}

#[test]
fn retry_of_failed_append_is_not_a_duplicate() {
    let dir = tempfile::tempdir().unwrap();
    let (log, faults) = open_faulty(dir.path());
    append(&log, 0).unwrap();
    faults.is_disk_full.store(true, Ordering::SeqCst);
    assert_eq!(*append(&log, 2).unwrap_err().kind(), ErrorKind::StorageFull);
    faults.is_disk_full.store(false, Ordering::SeqCst);
    let written = append(&log, 2).unwrap();
    assert_eq!((written.base_offset, written.is_duplicate), (2, false));
}

fn open_faulty(dir: &Path) -> (Log, Arc<Faults>) {
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    (
        Log::open(LogContext { disk: Arc::new(disk), ..log_context(dir, small_segments()) }, LastShutdown::Crash)
            .unwrap()
            .0,
        faults,
    )
}

/// A snapshot that is temporarily unreadable must not be treated as damaged or missing.
#[test]
fn transient_read_error_does_not_discard_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let first = append(&log, 0).unwrap();
    log.close().unwrap();
    drop(log);
    let disk = FaultyDisk::default();
    let faults = disk.faults();
    let (log, _) = Log::open(
        LogContext { disk: Arc::new(disk), ..log_context(dir.path(), small_segments()) },
        LastShutdown::Close,
    )
    .unwrap();
    *faults.next_file_len_error.lock() = Some(std::io::ErrorKind::OutOfMemory);
    let error = append(&log, 0).unwrap_err();
    assert!(error.is_retriable(), "{error}");
    let again = append(&log, 0).unwrap();
    assert_eq!((again.base_offset, again.is_duplicate), (first.base_offset, true));
}

/// The original batch is appended before a clean close, and its retry after it.
#[test]
fn last_five_batches_are_deduplicated_after_clean_close() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let mut offsets = fill(&log, 7);
    log.close().unwrap();
    assert_eq!(snapshot_files(dir.path()), [14]);
    drop(log);
    for _ in 0..3 {
        let log = open(dir.path(), LastShutdown::Close);
        assert_deduplicates(&log, &offsets);
        offsets.push(log.log_end() - 2);
        log.close().unwrap();
    }
    assert_eq!(snapshot_files(dir.path()), [20]);
    open(dir.path(), LastShutdown::Close).close().unwrap();
    assert_eq!(snapshot_files(dir.path()), [20], "no new snapshot is needed without appends");
    assert!(parse_snapshot(&std::fs::read(dir.path().join(snapshot_name(20))).unwrap()).is_ok());
}

/// The original batch is appended before a crash, and its retry after it.
#[test]
fn last_five_batches_are_deduplicated_after_crash() {
    for (config, seals) in [(TopicConfig::new(), false), (small_segments(), true), (small_segments(), false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut offsets = Vec::new();
        for round in 0..3 {
            let log = open_with(dir.path(), config.clone(), LastShutdown::Crash);
            if round > 0 {
                assert_deduplicates(&log, &offsets);
                offsets.push(log.log_end() - 2);
            }
            for _ in 0..7 {
                let appended = append(&log, offsets.len() as i32 * 2).unwrap();
                offsets.push(appended.base_offset);
                if appended.has_rolled_segment && seals {
                    log.seal_rolled_segments().unwrap();
                }
            }
            let bases: Vec<_> = log.view.load().segments().iter().map(|segment| segment.base()).collect();
            let files = snapshot_files(dir.path());
            if seals {
                assert_eq!(files, bases[bases.len() - 2..], "snapshots should remain at the last two base offsets");
            }
        }
    }
}

#[test]
fn producer_state_is_replayed_when_snapshots_are_unusable() {
    let corrupt: [fn(&Path); 4] = [
        remove_snapshots,
        |dir| {
            for offset in snapshot_files(dir) {
                let path = dir.join(snapshot_name(offset));
                let mut bytes = std::fs::read(&path).unwrap();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                std::fs::write(path, bytes).unwrap();
            }
        },
        |dir| {
            let newest = snapshot_files(dir).pop().unwrap();
            std::fs::write(dir.join(snapshot_name(newest)), b"").unwrap(); // as after a power cut
        },
        |dir| {
            // A snapshot above the log end offset, from a log that was once longer.
            let newest = snapshot_files(dir).pop().unwrap();
            std::fs::copy(dir.join(snapshot_name(newest)), dir.join(snapshot_name(1000))).unwrap();
        },
    ];
    for (at, corrupt) in corrupt.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
        let offsets = fill(&log, 20);
        log.seal_rolled_segments().unwrap();
        drop(log);
        corrupt(dir.path());
        let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
        assert!(!snapshot_files(dir.path()).contains(&1000), "{at}");
        assert_deduplicates(&log, &offsets);
    }
}

/// After the crash, the log is opened and cleanly closed without ever loading the producer state.
#[test]
fn producer_state_survives_crash_followed_by_clean_restart() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let offsets = fill(&log, 7);
    drop(log);
    assert!(snapshot_files(dir.path()).is_empty());
    open(dir.path(), LastShutdown::Crash).close().unwrap();
    assert_eq!(snapshot_files(dir.path()), [0]);
    assert_deduplicates(&open(dir.path(), LastShutdown::Close), &offsets);
    // Negative control: after a clean close, a log without snapshots is assumed to have no producers, as in Kafka.
    remove_snapshots(dir.path());
    let log = open(dir.path(), LastShutdown::Crash);
    log.close().unwrap();
    drop(log);
    remove_snapshots(dir.path());
    assert!(!append(&open(dir.path(), LastShutdown::Close), 0).unwrap().is_duplicate);
}

/// A damaged snapshot file in such a log is deleted when the log is opened.
#[test]
fn log_without_idempotent_producers_keeps_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
    for _ in 0..20 {
        append_from(&log, -1, -1, -1, 1).unwrap();
    }
    log.close().unwrap();
    drop(log);
    open_with(dir.path(), small_segments(), LastShutdown::Close).close().unwrap();
    assert!(snapshot_files(dir.path()).is_empty());
    let damaged = dir.path().join(snapshot_name(20));
    std::fs::write(&damaged, b"damaged").unwrap();
    open_with(dir.path(), small_segments(), LastShutdown::Close);
    assert!(!damaged.exists());
}

#[test]
fn producer_state_survives_deletion_of_its_records() {
    for crashes in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
        let offsets = fill(&log, 7);
        let end = log.log_end();
        // A large batch forces a roll, so that all of the producer's segments can be deleted.
        append_from(&log, -1, -1, -1, 8).unwrap();
        let rolled_end = log.log_end();
        log.sync_to(rolled_end).unwrap();
        assert_eq!(log.delete_records(end, NOW).unwrap(), end);
        assert!(log.view.load().segments().first().unwrap().base() > offsets[5]);
        let files = snapshot_files(dir.path());
        assert!(files.iter().all(|offset| log.view.load().segments()[0].base() <= *offset), "{files:?}");
        if !crashes {
            log.close().unwrap();
        }
        drop(log);
        let log =
            open_with(dir.path(), small_segments(), if crashes { LastShutdown::Crash } else { LastShutdown::Close });
        assert!(append(&log, 12).unwrap().is_duplicate, "crashes: {crashes}");
        let again = append(&log, 4).unwrap();
        assert_eq!((again.is_duplicate, again.base_offset), (true, offsets[2]));
    }
}

/// After a crash there may be no snapshot, so the state exists only in the batches that are about to be deleted.
#[test]
fn retry_is_deduplicated_after_crash_and_record_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let offsets = fill(&open(dir.path(), LastShutdown::Close), 3);
    let log = open(dir.path(), LastShutdown::Crash);
    log.delete_records(log.log_end(), NOW).unwrap();
    assert_eq!(log.size(), 0);
    assert_deduplicates(&log, &offsets);
}

/// Retention runs before the producer state has been loaded into memory.
#[test]
fn producer_state_survives_retention_right_after_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
    let offsets = fill(&log, 7);
    log.seal_rolled_segments().unwrap();
    drop(log);
    let log = open_with(dir.path(), small_segments().retention_bytes(Some(0)), LastShutdown::Crash);
    assert!(log.enforce_retention(NOW, true).unwrap().segments > 1);
    assert_eq!(log.log_start(), log.log_end());
    drop(log);
    assert_deduplicates(&open_with(dir.path(), small_segments(), LastShutdown::Crash), &offsets);
}

#[test]
fn truncation_deletes_snapshots_beyond_log_end() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    let offsets = fill(&log, 7);
    let five = log.size() as usize / 7 * 5;
    drop(log);
    // Combine the snapshot of a longer log with a log that lacks the last two batches.
    let state = std::fs::read(dir.path().join("00000000000000000000.log")).unwrap();
    let longer = open(dir.path(), LastShutdown::Crash);
    append_from(&longer, 7, 0, 14, 1).unwrap();
    longer.close().unwrap();
    drop(longer);
    assert_eq!(snapshot_files(dir.path()), [15]);
    std::fs::remove_file(dir.path().join("thalweg-checkpoint")).unwrap();
    std::fs::write(dir.path().join("00000000000000000000.log"), &state[..five]).unwrap();
    let log = open(dir.path(), LastShutdown::Close);
    assert_eq!(log.log_end(), 10);
    assert_deduplicates(&log, &offsets[..5]);
}

#[test]
fn snapshot_write_failure_does_not_fail_close() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
    let in_the_way = dir.path().join(snapshot_name(14));
    std::fs::create_dir(&in_the_way).unwrap();
    let offsets = fill(&log, 7);
    log.close().unwrap();
    drop(log);
    assert!(in_the_way.is_dir());
    std::fs::remove_dir(in_the_way).unwrap();
    assert_eq!(snapshot_files(dir.path()), [12], "only the snapshot of the last roll should exist");
    assert_deduplicates(&open_with(dir.path(), small_segments(), LastShutdown::Close), &offsets);
}

#[test]
fn producers_expire_by_append_time_not_record_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    append(&log, 0).unwrap(); // its timestamps are from 1970
    assert_eq!(log.expire_producers(NOW + 999, 1000), 0);
    log.close().unwrap();
    drop(log);
    let log = open(dir.path(), LastShutdown::Close);
    assert_eq!(log.expire_producers(NOW + 1000, 1000), 0, "the state is not loaded yet");
    assert!(append(&log, 0).unwrap().is_duplicate);
    assert_eq!(log.expire_producers(NOW + 1000, 1000), 1);
    assert!(!append(&log, 4711).unwrap().is_duplicate, "an expired producer should be unknown");
}

/// Returns the producer state without the time of the last append, which a replay cannot recover.
fn producer_state(log: &Log) -> Vec<ProducerEntry> {
    let mut entries = log.producer_snapshot_entries();
    entries.iter_mut().for_each(|entry| entry.state.last_append_time = 0);
    entries
}

#[test]
fn backup_preserves_producer_state() {
    for (config, closes) in
        [(small_segments(), false), (small_segments(), true), (TopicConfig::new(), false), (TopicConfig::new(), true)]
    {
        let (dir, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut log = open_with(dir.path(), config.clone(), LastShutdown::Crash);
        let offsets = fill(&log, 7);
        if closes {
            log.close().unwrap();
            drop(log);
            log = open_with(dir.path(), config.clone(), LastShutdown::Close);
        }
        let instant = Arc::<crate::log::CutInstant>::default();
        let joined = log.join_cut(&instant);
        instant.begin();
        log.write_backup(&log.collect_cut(joined).unwrap(), target.path()).unwrap();
        let copy = open_with(target.path(), config, LastShutdown::Close);
        assert_eq!(snapshot_files(target.path()).len(), 1);
        assert_deduplicates(&copy, &offsets);
        assert_deduplicates(&log, &offsets);
    }
}

/// Compares the snapshots that Kafka wrote with the state replayed from Kafka's own logs.
#[test]
fn replayed_producer_state_matches_snapshots_written_by_kafka() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1");
    let mut compared = 0;
    for fixture in std::fs::read_dir(fixtures).unwrap().map(|entry| entry.unwrap().path()) {
        let Some(newest) = fixture.is_dir().then(|| snapshot_files(&fixture).pop()).flatten() else { continue };
        let (with, without) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for entry in std::fs::read_dir(&fixture).unwrap().map(|entry| entry.unwrap()) {
            std::fs::copy(entry.path(), with.path().join(entry.file_name())).unwrap();
            std::fs::copy(entry.path(), without.path().join(entry.file_name())).unwrap();
        }
        remove_snapshots(without.path());
        let bytes = std::fs::read(fixture.join(snapshot_name(newest))).unwrap();
        let mut kafkas = parse_snapshot(&bytes).unwrap();
        kafkas.iter_mut().for_each(|entry| entry.state.last_append_time = 0);
        let log = open(with.path(), LastShutdown::Crash);
        assert_eq!(log.log_end(), newest, "{}", fixture.display());
        assert_eq!(producer_state(&log), kafkas, "{}", fixture.display());
        let replayed = producer_state(&open(without.path(), LastShutdown::Crash));
        assert_eq!(replayed.len(), kafkas.len(), "{}", fixture.display());
        for (replayed, kafkas) in replayed.iter().zip(&kafkas) {
            let (ours, theirs) = (&replayed.state, &kafkas.state);
            let of = |state: &ProducerState| {
                (state.epoch, state.coordinator_epoch, state.last_timestamp, state.open_transaction_first_offset)
            };
            assert_eq!((replayed.producer_id, of(ours)), (kafkas.producer_id, of(theirs)), "{}", fixture.display());
            assert_eq!(ours.recent_batches().last(), theirs.recent_batches().last(), "{}", fixture.display());
            compared += 1;
        }
    }
    assert!(compared >= 10, "{compared}");
}

/// Runs Kafka's dump tool, which parses snapshots with the same code as a broker.
#[test]
#[cfg_attr(not(unix), ignore = "Kafka is started by a shell script")]
fn kafka_dump_tool_reads_thalweg_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LastShutdown::Crash);
    fill(&log, 7);
    append_from(&log, 8, 3, 1234, 1).unwrap();
    log.close().unwrap();
    let path = dir.path().join(snapshot_name(15));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/run.sh");
    let tool = ["kafka.tools.DumpLogSegments", "--files", path.to_str().unwrap()];
    let output = std::process::Command::new("bash").arg(script).args(tool).output().unwrap();
    if output.status.code() == Some(77) {
        println!("skipped: {}", String::from_utf8_lossy(&output.stderr).trim());
        return;
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let newest = [
        "producerId: 7 producerEpoch: 0 coordinatorEpoch: -1 currentTxnFirstOffset: OptionalLong.empty lastTimestamp: 1001 \
         firstSequence: 12 lastSequence: 13 lastOffset: 13 offsetDelta: 1 timestamp: 1001",
        "producerId: 8 producerEpoch: 3 coordinatorEpoch: -1 currentTxnFirstOffset: OptionalLong.empty lastTimestamp: 1000 \
         firstSequence: 1234 lastSequence: 1234 lastOffset: 14 offsetDelta: 0 timestamp: 1000",
    ];
    for line in newest {
        assert!(text.contains(line), "{text}{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Cuts the power at every disk operation of two sessions with rolls and closes, and compares the state with a full
/// replay.
#[test]
#[cfg(feature = "simulation")]
fn producer_state_matches_log_after_any_power_cut() {
    use crate::search_size::search_size;
    use crate::simulation::{Cut, SimulatedDisk, Survival};

    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let disk = SimulatedDisk::new();
    let config = small_segments().durability(crate::types::Durability::Fsync);
    let log_context =
        |dir: &Path, disk: Arc<dyn crate::sys::Disk>| LogContext { disk, ..log_context(dir, config.clone()) };
    let mut closed_at = Vec::new();
    let mut sequence = 0;
    for session in 0..2_i64 {
        let left_by = if session == 0 { LastShutdown::Crash } else { LastShutdown::Close };
        let (log, _) = Log::open(log_context(&data, Arc::new(disk.clone())), left_by).unwrap();
        for at in 0..9 {
            let appended = append(&log, sequence).unwrap();
            log.sync_to(appended.end_offset).unwrap();
            append_from(&log, 8 + at % 3, 0, (at / 3 + session * 3) as i32, 1).unwrap();
            sequence += 2;
        }
        log.close().unwrap();
        closed_at.push(disk.operations());
    }
    let mut states = 0;
    for at in (1..=disk.operations()).filter(|at| at.is_multiple_of(search_size(17, 1)) || closed_at.contains(at)) {
        let special = [Survival::Nothing, Survival::Entries, Survival::Content].map(|survival| (survival, 0));
        for (survival, seed) in special.into_iter().chain((1..=4).map(|seed| (Survival::Some, seed))) {
            let (after, control) = (dir.path().join("after"), dir.path().join("control"));
            let cut = Cut { at, survival, seed };
            if !disk.cut(&cut).write(&data, &after).unwrap() {
                continue;
            }
            // The marker of a clean shutdown can be durable only once a close has finished.
            for left_by in if closed_at.contains(&at) {
                &[LastShutdown::Crash, LastShutdown::Close][..]
            } else {
                &[LastShutdown::Crash]
            } {
                copy(&after, &control);
                let log = Log::open(log_context(&control, Arc::new(RealDisk::default())), *left_by).unwrap().0;
                let found = producer_state(&log);
                drop(log);
                remove_snapshots(&control);
                let log =
                    Log::open(log_context(&control, Arc::new(RealDisk::default())), LastShutdown::Crash).unwrap().0;
                assert_eq!(found, producer_state(&log), "{cut} {left_by:?}");
                states += 1;
                std::fs::remove_dir_all(&control).unwrap();
            }
            std::fs::remove_dir_all(&after).unwrap();
        }
    }
    assert!(states > search_size(30, 500), "{states}");
}

/// Deletes the records of producer 7, lets another producer roll the log, and cuts the power at every operation. Returns
/// the first cut after which a retry of producer 7 is stored again.
#[cfg(feature = "simulation")]
fn find_cut_that_forgets_deleted_producer(
    is_sealed: bool,
    omitted_sync: Option<crate::sys::SyncPoint>,
) -> Option<String> {
    use crate::search_size::search_size;
    use crate::simulation::{Cut, SimulatedDisk, Survival};

    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let config = small_segments().durability(crate::types::Durability::Os);
    let context = LogContext { disk: Arc::new(disk.clone()), ..log_context(&data, config.clone()) };
    let (log, _) = Log::open(context, LastShutdown::Crash).unwrap();
    if let Some(point) = omitted_sync {
        disk.switch_off(point);
    }
    fill(&log, 2);
    log.sync_to(log.log_end()).unwrap();
    for sequence in 0..9 {
        append_from(&log, 8, 0, sequence * 4, 4).unwrap();
        if sequence == 2 && is_sealed {
            log.seal_rolled_segments().unwrap();
        }
    }
    let from = disk.operations();
    let second_base = log.view.load().segments()[1].base();
    log.delete_records(second_base, NOW).unwrap();
    for sequence in 9..15 {
        append_from(&log, 8, 0, sequence * 4, 4).unwrap();
        log.seal_rolled_segments().unwrap();
    }
    for at in (from..=disk.operations()).rev().step_by(search_size(5, 1)) {
        for survival in [Survival::Nothing, Survival::Entries, Survival::Content, Survival::Some] {
            let (cut, after) = (Cut { at, survival, seed: at as u64 }, tempfile::tempdir().unwrap());
            let after = after.path().join("data");
            if disk.cut(&cut).write(&data, &after).unwrap()
                && !append(&open_with(&after, config.clone(), LastShutdown::Crash), 2).unwrap().is_duplicate
            {
                return Some(cut.to_string());
            }
        }
    }
    None
}

#[test]
#[cfg(feature = "simulation")]
fn retry_is_deduplicated_after_record_deletion_and_power_cut() {
    for is_sealed in [false, true] {
        assert_eq!(find_cut_that_forgets_deleted_producer(is_sealed, None), None);
        assert!(
            find_cut_that_forgets_deleted_producer(is_sealed, Some(crate::sys::SyncPoint::ProducerSnapshot)).is_some()
        );
    }
}

/// The deletion is repeated after a failure at each of its disk operations.
#[test]
#[cfg(feature = "simulation")]
fn retry_is_deduplicated_after_a_disk_error_during_record_deletion() {
    use crate::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};

    let kinds = [OperationKind::Write, OperationKind::Sync, OperationKind::SyncDir];
    for (kind, skipped) in kinds.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let (data, after) = (dir.path().join("data"), dir.path().join("after"));
        std::fs::create_dir(&data).unwrap();
        let config = small_segments().durability(crate::types::Durability::Os);
        let context = LogContext { disk: Arc::new(disk.clone()), ..log_context(&data, config.clone()) };
        let (log, _) = Log::open(context, LastShutdown::Crash).unwrap();
        fill(&log, 2);
        for sequence in 0..9 {
            append_from(&log, 8, 0, sequence * 4, 4).unwrap();
        }
        log.sync_to(log.log_end()).unwrap();
        log.seal_rolled_segments().unwrap();
        let last_base = log.view.load().active().base();

        disk.fail(Fault::of(kind).after(skipped));
        if log.delete_records(last_base, NOW).is_err() {
            let _ = log.delete_records(last_base, NOW); // the first error may have failed the log
        }
        let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
        assert!(disk.cut(&cut).write(&data, &after).unwrap());
        let retry = append(&open_with(&after, config, LastShutdown::Crash), 2).unwrap();
        assert!(retry.is_duplicate, "{kind:?} failed after {skipped}");
    }
}

#[cfg(feature = "simulation")]
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// After a failed sync, only a rewrite brings the snapshot to the device.
#[test]
#[cfg(all(unix, feature = "simulation"))]
fn snapshot_whose_rewrite_found_no_space_is_synced_again() {
    use crate::log::producer::manager::sync_snapshot_before_deletion;
    use crate::simulation::{Fault, OperationKind, SimulatedDisk, SyncPoint};

    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let context = LogContext { disk: Arc::new(disk.clone()), ..log_context(dir.path(), small_segments()) };
    let (log, _) = Log::open(context, LastShutdown::Crash).unwrap();
    for sequence in 0..12 {
        append_from(&log, 8, 0, sequence * 4, 4).unwrap();
    }
    log.sync_to(log.log_end()).unwrap();
    log.seal_rolled_segments().unwrap();
    disk.fail(Fault::of(OperationKind::Write).errno(libc::ENOSPC));
    let syncs = [(); 3].map(|()| {
        sync_snapshot_before_deletion(&log, log.active_segment_base_offset(), NOW).unwrap();
        disk.count(SyncPoint::ProducerSnapshot)
    });
    assert_eq!(syncs, [2, 4, 4]);
}

/// The file cannot be rewritten in place, and a sync alone would prove nothing after an earlier process has failed to sync it.
#[test]
#[cfg(unix)]
fn snapshot_with_another_link_is_written_again_before_a_deletion() {
    use std::os::unix::fs::MetadataExt;

    let dir = tempfile::tempdir().unwrap();
    let log = open_with(dir.path(), small_segments(), LastShutdown::Crash);
    for sequence in 0..12 {
        append_from(&log, 8, 0, sequence * 4, 4).unwrap();
    }
    log.sync_to(log.log_end()).unwrap();
    log.seal_rolled_segments().unwrap();
    let (snapshot, link) = (dir.path().join(snapshot_name(log.active_segment_base_offset())), dir.path().join("link"));
    std::fs::hard_link(&snapshot, &link).unwrap();
    log.delete_records(log.active_segment_base_offset(), NOW).unwrap();
    assert_eq!(snapshot.metadata().unwrap().nlink(), 1);
    assert_eq!(std::fs::read(snapshot).unwrap(), std::fs::read(link).unwrap());
}
