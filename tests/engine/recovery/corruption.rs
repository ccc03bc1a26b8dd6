//! Recovery's decision table, tested cell by cell with real files.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{Broker, ErrorKind, Offset, OnCorruption, ProducerRecord, TopicConfig};

use crate::recovery::open::segments;
use crate::search_size::search_size;
use crate::support::{TestDir, all_values, no_fsync, producer, send_each, tp};

const COUNT: Offset = 50;
const FAIL: OnCorruption = OnCorruption::Fail;
const TRUNCATE: OnCorruption = OnCorruption::Truncate;
const QUARANTINE: OnCorruption = OnCorruption::Quarantine;

/// The kind of damage to the segment files.
#[derive(Clone, Copy, Debug)]
enum DamageKind {
    /// The last batch of a segment is incomplete.
    Torn,
    /// A bit of a batch in the middle of a segment is flipped.
    Damaged,
    /// A segment is missing.
    Gap,
    /// The last segment lacks its last batch.
    Short,
    /// The first segment is missing.
    StartMissing,
}

/// The position of the damage, and the checkpoint that covers it.
#[derive(Clone, Copy, Debug)]
enum DamageLocation {
    /// Past the recovery point, as after a crash: the last segment (any segment, for a gap), with the log's initial
    /// checkpoint.
    PastRecoveryPoint,
    /// Below the recovery point: the last segment, after a clean shutdown.
    BelowRecoveryPoint,
    /// The last segment, without a checkpoint.
    ImportedEnd,
    /// The second segment, without a checkpoint.
    ImportedMiddle,
    /// The last segment, which lies entirely below the log start.
    BelowStart,
}

/// The action that recovery takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecoveryAction {
    /// The log is truncated and accepts appends. The value is the number of quarantine files.
    Truncated(usize),
    /// The log start moves forward, and the log accepts appends.
    MovedStart,
    /// The log is readable except for the damage, and rejects appends.
    ReadOnly,
}

fn value(offset: Offset) -> Vec<u8> {
    vec![offset as u8; 40]
}

/// Creates a damaged log of several segments. Returns it with the first offset that is lost.
fn damaged(kind: DamageKind, location: DamageLocation, on_corruption: OnCorruption) -> (TestDir, Offset) {
    let store = TestDir::new();
    let config = no_fsync().internal_segment_bytes(1000).on_corruption(on_corruption);
    let broker = store.open_with_topic(1, config);
    let checkpoint = store.file("thalweg-checkpoint");
    let first_checkpoint = fs::read(&checkpoint).unwrap();
    send_each(&broker, (0..COUNT).map(value));
    let active = segments(&store).pop().unwrap();
    let records = fs::read(&active).unwrap();
    if matches!(location, DamageLocation::BelowStart) {
        broker.partition(&tp(0)).unwrap().delete_records(COUNT).unwrap();
    }
    broker.close().unwrap();
    match location {
        DamageLocation::PastRecoveryPoint => {
            fs::write(&checkpoint, first_checkpoint).unwrap();
            fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
        }
        DamageLocation::ImportedEnd | DamageLocation::ImportedMiddle => fs::remove_file(&checkpoint).unwrap(),
        DamageLocation::BelowStart => {
            // Earlier releases kept the active segment after all its records were deleted.
            fs::remove_file(segments(&store).pop().unwrap()).unwrap();
            fs::write(&active, records).unwrap();
        }
        DamageLocation::BelowRecoveryPoint => {}
    }
    let logs = segments(&store);
    let log = match (kind, location) {
        (DamageKind::StartMissing, _) => &logs[0],
        (DamageKind::Gap, _) | (_, DamageLocation::ImportedMiddle) => &logs[1],
        _ => logs.last().unwrap(),
    };
    let content = fs::read(log).unwrap();
    let batch = content.len() / batches(log);
    let from = match kind {
        DamageKind::Torn => {
            fs::write(log, &content[..content.len() - 7]).unwrap();
            base(log) + batches_in(&content) - 1
        }
        DamageKind::Short => {
            fs::write(log, &content[..content.len() - batch]).unwrap();
            base(log) + batches_in(&content) - 1
        }
        DamageKind::Damaged => {
            let mut content = content.clone();
            // After a clean shutdown, recovery checks only the last batch.
            let at = if matches!(location, DamageLocation::BelowRecoveryPoint) { batches(log) - 1 } else { 1 };
            content[at * batch + 80] ^= 1;
            fs::write(log, content).unwrap();
            base(log) + at as Offset
        }
        DamageKind::Gap | DamageKind::StartMissing => {
            fs::remove_file(log).unwrap();
            base(log)
        }
    };
    (store, from)
}

fn base(log: &Path) -> Offset {
    log.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}

fn batches(log: &Path) -> usize {
    batches_in(&fs::read(log).unwrap()) as usize
}

fn batches_in(mut content: &[u8]) -> Offset {
    let mut count = 0;
    while let Some(len) = content.get(8..12) {
        content = &content[12 + u32::from_be_bytes(len.try_into().unwrap()) as usize..];
        count += 1;
    }
    count
}

fn quarantine_files(store: &TestDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(store.dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.to_string_lossy().contains(".corrupt")).collect()
}

fn epoch_of(store: &TestDir) -> String {
    let text = fs::read_to_string(store.file("leader-epoch-checkpoint")).unwrap();
    text.lines().last().unwrap().to_owned()
}

fn check_cell(kind: DamageKind, location: DamageLocation, on_corruption: OnCorruption, expected: RecoveryAction) {
    let cell = format!("{kind:?} {location:?} {on_corruption:?}");
    let (store, from) = damaged(kind, location, on_corruption);
    let before: Vec<_> = segments(&store).iter().map(|log| (log.clone(), fs::read(log).unwrap())).collect();
    let broker = store.open();
    let recovery = &broker.recovery().partitions[0];
    let partition = broker.partition(&tp(0)).unwrap();
    let sent = producer(&broker).send(ProducerRecord::new("t", "new").partition(0)).unwrap().wait();
    match expected {
        RecoveryAction::Truncated(kept) => {
            assert!(recovery.damage.is_none() && recovery.cut.is_some(), "{cell}: {}", broker.recovery());
            assert_eq!(quarantine_files(&store).len(), kept, "{cell}");
            assert_eq!(sent.unwrap().offset, from, "{cell}");
            let kept = (0..from).map(value).chain([b"new".to_vec()]);
            assert!(all_values(&broker).into_iter().eq(kept), "{cell}");
            assert!(
                epoch_of(&store).starts_with("1 "),
                "{cell}: the epoch must advance, because mode os may have acknowledged the lost records: {}",
                epoch_of(&store)
            );
            broker.close().unwrap();
            let again = store.open();
            let report = again.recovery();
            assert!(report.partitions.iter().all(|it| it.damage.is_none()) && report.cut_bytes() == 0, "{cell}");
            assert_eq!(report.is_whole(), report.possible_losses.is_empty(), "{cell}");
        }
        RecoveryAction::MovedStart => {
            let start = base(&before[0].0);
            assert_eq!(recovery.moved_start, Some((0, start)), "{cell}");
            assert_eq!(partition.log_start().unwrap(), start);
            assert_eq!(sent.unwrap().offset, COUNT, "{cell}");
            assert_eq!(all_values(&broker).len() as Offset, COUNT - start + 1);
        }
        RecoveryAction::ReadOnly => {
            let damage = recovery.damage.as_ref().unwrap_or_else(|| panic!("{cell}: {}", broker.recovery()));
            assert!(recovery.cut.is_none() && damage.file().is_some() && damage.file_pos().is_some(), "{cell}");
            assert!(
                damage.to_string().contains("on.corruption"),
                "the error should name the setting that resolves it: {damage}"
            );
            let append_error = sent.unwrap_err();
            assert!(matches!(append_error.kind(), ErrorKind::CorruptRecord { .. }), "{cell}: {append_error}");
            if !matches!(location, DamageLocation::BelowStart) {
                read_around(&broker, from, kind, &before, &cell);
            }
            broker.close().unwrap();
            let after: Vec<_> = segments(&store).iter().map(|log| (log.clone(), fs::read(log).unwrap())).collect();
            assert!(after == before && quarantine_files(&store).is_empty(), "{cell}: no file may change");
            assert!(!store.open().recovery().clean, "a damaged log must not be marked as cleanly closed");
        }
    }
}

/// Asserts that the offsets from `from` to the end of the damage fail with `CorruptRecord`, and that all others are readable.
fn read_around(broker: &Broker, from: Offset, kind: DamageKind, logs: &[(PathBuf, Vec<u8>)], cell: &str) {
    let partition = broker.partition(&tp(0)).unwrap();
    let to = match kind {
        DamageKind::Damaged => from + 1,
        _ => logs.iter().map(|(log, _)| base(log)).find(|base| *base > from).unwrap_or(COUNT),
    };
    for offset in partition.log_start().unwrap()..COUNT {
        let fetched = partition.fetch(offset, &Default::default()).and_then(|fetched| fetched.decode(true));
        if (from..to).contains(&offset) {
            let error = fetched.unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{cell} at {offset}: {error}");
        } else {
            let records = fetched.unwrap_or_else(|error| panic!("{cell} at {offset}: {error}"));
            assert_eq!(records.iter().next().unwrap().value().unwrap(), value(offset), "{cell} at {offset}");
        }
    }
}

#[test]
fn recovery_applies_corruption_policy_to_damage_at_log_end() {
    use RecoveryAction::{MovedStart, ReadOnly, Truncated};
    let rows = [
        (DamageKind::Torn, DamageLocation::PastRecoveryPoint, [Truncated(0), Truncated(0), Truncated(0)]),
        (DamageKind::Torn, DamageLocation::BelowRecoveryPoint, [ReadOnly, Truncated(0), Truncated(1)]),
        (DamageKind::Torn, DamageLocation::ImportedEnd, [Truncated(0), Truncated(0), Truncated(0)]),
        (DamageKind::Damaged, DamageLocation::PastRecoveryPoint, [ReadOnly, Truncated(1), Truncated(1)]),
        (DamageKind::Damaged, DamageLocation::BelowRecoveryPoint, [ReadOnly, Truncated(0), Truncated(1)]),
        (DamageKind::Damaged, DamageLocation::ImportedEnd, [ReadOnly, Truncated(1), Truncated(1)]),
        (DamageKind::Short, DamageLocation::BelowRecoveryPoint, [ReadOnly, Truncated(0), Truncated(0)]),
        (DamageKind::Short, DamageLocation::BelowStart, [ReadOnly, ReadOnly, ReadOnly]),
        (DamageKind::Torn, DamageLocation::BelowStart, [ReadOnly, ReadOnly, ReadOnly]),
        (DamageKind::StartMissing, DamageLocation::BelowRecoveryPoint, [ReadOnly, MovedStart, MovedStart]),
    ];
    // The sample has one policy for each row, in turn.
    for (row, (kind, location, cells)) in rows.into_iter().enumerate() {
        let cells = [FAIL, TRUNCATE, QUARANTINE].into_iter().zip(cells);
        for (on_corruption, expected) in cells.skip(search_size((row + 1) % 3, 0)).take(search_size(1, 3)) {
            check_cell(kind, location, on_corruption, expected);
        }
    }
}

#[test]
fn recovery_applies_corruption_policy_to_damage_in_middle_segments() {
    // There is one quarantine file per later segment, and one for the damaged segment's tail if that is kept.
    let (store, _) = damaged(DamageKind::Damaged, DamageLocation::ImportedMiddle, FAIL);
    let count = segments(&store).len();
    for (kind, location, cells) in [
        (DamageKind::Gap, DamageLocation::PastRecoveryPoint, [RecoveryAction::Truncated(count - 2); 3]),
        (
            DamageKind::Damaged,
            DamageLocation::ImportedMiddle,
            [RecoveryAction::ReadOnly, RecoveryAction::Truncated(0), RecoveryAction::Truncated(count - 1)],
        ),
        (
            DamageKind::Torn,
            DamageLocation::ImportedMiddle,
            [RecoveryAction::ReadOnly, RecoveryAction::Truncated(0), RecoveryAction::Truncated(count - 1)],
        ),
    ] {
        for (on_corruption, expected) in [FAIL, TRUNCATE, QUARANTINE].into_iter().zip(cells) {
            check_cell(kind, location, on_corruption, expected);
        }
    }
}

#[test]
fn truncating_unacknowledged_batch_does_not_bump_leader_epoch() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    send_each(&broker, ["a"]);
    broker.close().unwrap();
    fs::remove_file(store.dir.path().join(".kafka_cleanshutdown")).unwrap();
    let log = store.file("00000000000000000000.log");
    let mut content = fs::read(&log).unwrap();
    content.extend_from_within(..30);
    fs::write(&log, content).unwrap();
    let broker = store.open();
    assert_eq!(broker.recovery().cut_bytes(), 30);
    assert_eq!(epoch_of(&store), "0 0", "mode fsync acknowledges only synced records, so the epoch stays");
}
