//! Tests of power cuts and a full disk during a repair that drops unreadable batches.

use std::fs;

use super::*;
use crate::broker::Broker;
use crate::client_types::ProducerRecord;
use crate::config::{ProducerConfig, TopicConfig};
use crate::entries::CLEAN_SHUTDOWN;
use crate::search_size::search_size;
use crate::sys::{Cut, Fault, SimulatedDisk, Survival};
use crate::topic::FetchOptions;
use crate::types::Durability;

const COUNT: Offset = 12;
const BATCH: usize = 170;

/// The damaged offsets: one in a sealed segment, and two in the active one, including the last.
const DAMAGED: [Offset; 3] = [1, 9, 11];

fn write_damaged(data: &Path) {
    let broker = Broker::open(data).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(4 * BATCH as u64);
    broker.create_topic("t", 1, config.index_interval_bytes(1)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for offset in 0..COUNT {
        producer.send(ProducerRecord::new("t", &[offset as u8; 100])).unwrap().wait().unwrap();
    }
    drop(producer);
    broker.close().unwrap();
    for offset in DAMAGED {
        let path = data.join(format!("t-0/{:020}.log", offset / 4 * 4));
        let mut bytes = fs::read(&path).unwrap();
        bytes[offset as usize % 4 * BATCH + 100] ^= 1;
        fs::write(path, bytes).unwrap();
    }
}

/// Opens the directory, completes the repair, and returns a description of the result if it is wrong.
fn finish_and_check(data: &Path) -> Option<String> {
    let disk = SimulatedDisk::new();
    drop(disk.open_broker(data, crate::BrokerConfig::new()));
    let report =
        repair_with_disk(data, Arc::new(SimulatedDisk::new()), &RepairOptions::new().drop_damaged(true)).unwrap();
    let broker = SimulatedDisk::new().open_broker(data, crate::BrokerConfig::new()).unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let records = partition.fetch(0, &FetchOptions::new()).and_then(|fetched| fetched.decode(true));
    let Ok(records) = records else { return Some(format!("unreadable after {report}")) };
    let found: Vec<_> =
        records.iter().map(|record| (record.offset(), Offset::from(record.value().unwrap()[0]))).collect();
    let expected: Vec<_> =
        (0..COUNT).filter(|offset| !DAMAGED.contains(offset)).map(|offset| (offset, offset)).collect();
    let entries = fs::read_dir(data.join("t-0")).unwrap().map(|entry| entry.unwrap());
    let quarantined: Vec<_> =
        entries.filter(|entry| entry.file_name().to_str().unwrap().contains(".corrupt")).collect();
    let quarantined: Vec<_> = quarantined.iter().map(|entry| fs::read(entry.path()).unwrap()).collect();
    let is_kept =
        |offset: &Offset| quarantined.iter().any(|bytes| bytes.len() == BATCH && bytes[BATCH - 2] == *offset as u8);
    let is_right = found == expected && partition.log_end().unwrap() == COUNT && DAMAGED.iter().all(is_kept);
    (!is_right || !report.left.is_empty()).then(|| format!("{found:?} after {report}"))
}

/// Cuts the power at every `stride`-th step of a repair and at its end, and returns the first wrong outcome.
fn first_failing_power_cut(disk: &SimulatedDisk, survivals: &[Survival], stride: usize) -> Option<String> {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    write_damaged(&data);
    let report = repair_with_disk(&data, Arc::new(disk.clone()), &RepairOptions::new().drop_damaged(true)).unwrap();
    assert_eq!(report.lost.len(), DAMAGED.len(), "{report}");
    for at in (0..disk.operations()).step_by(stride).chain([disk.operations()]) {
        for (number, survival) in survivals.iter().copied().enumerate() {
            let (cut, after) = (Cut { at, survival, seed: at as u64 }, dir.path().join(format!("{at}-{number}")));
            disk.cut(&cut).write(&data, &after).unwrap();
            if let Some(wrong) = finish_and_check(&after) {
                return Some(format!("{cut}: {wrong}"));
            }
        }
    }
    None
}

#[test]
fn power_cut_during_repair_loses_no_intact_batch() {
    let is_long = crate::search_size::is_long_search();
    let survivals = if is_long { Survival::ALL } else { &[Survival::Entries, Survival::Some] };
    assert_eq!(first_failing_power_cut(&SimulatedDisk::new(), survivals, search_size(7, 1)), None);
}

#[test]
fn repeated_repair_makes_the_steps_of_an_interrupted_one_durable() {
    let options = RepairOptions::new().drop_damaged(true);
    for syncs in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let [data, after] = ["data", "after"].map(|name| dir.path().join(name));
        let disk = SimulatedDisk::new();
        write_damaged(&data);
        disk.create_dir(&data).unwrap(); // shows it all files
        disk.fail(Fault::of(crate::sys::OperationKind::SyncDir).after(syncs));
        if repair_with_disk(&data, Arc::new(disk.clone()), &options).is_ok() {
            return assert!(3 < syncs);
        }
        repair_with_disk(&data, Arc::new(disk.clone()), &options).unwrap();
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();
        let rest = repair_with_disk(&after, Arc::new(SimulatedDisk::new()), &options.clone().dry_run(true)).unwrap();
        assert!(rest.lost.is_empty(), "after {syncs} syncs: {rest}");
    }
}

#[test]
fn journaled_record_survives_after_a_repair_that_has_not_written_its_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let [data, after] = ["data", "after"].map(|name| dir.path().join(name));
    write_damaged(&data);
    let checkpoints = ["thalweg-checkpoint", "thalweg-checkpoint.copy"].map(|name| data.join("t-0").join(name));
    let outdated = checkpoints.map(|path| (fs::read(&path).unwrap(), path));
    repair_with_disk(&data, Arc::new(SimulatedDisk::new()), &RepairOptions::new().drop_damaged(true)).unwrap();
    outdated.iter().for_each(|(content, path)| fs::write(path, content).unwrap());

    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(&data, crate::BrokerConfig::new()).unwrap();
    broker.alter_topic("t", TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", &[7; 1000])).unwrap().wait().unwrap();
    crate::simulation::Background::of(&broker).start_journal();
    producer.send(ProducerRecord::new("t", &[7; 1000])).unwrap().wait().unwrap();
    disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();
    let broker = Broker::open(&after).unwrap();
    assert_eq!(broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap(), COUNT + 2);
    assert!(broker.recovery().possible_losses.is_empty(), "{}", broker.recovery());
}

/// A negative control: it shows that the power cut test detects a missing sync.
#[test]
fn repair_without_its_syncs_fails_the_power_cut_test() {
    for point in [SyncPoint::Repair, SyncPoint::SideFile] {
        let disk = SimulatedDisk::new();
        disk.switch_off(point);
        assert!(first_failing_power_cut(&disk, &[Survival::Entries], 1).is_some(), "{point}");
    }
}

#[test]
fn full_disk_during_repair_leaves_a_repairable_log() {
    const ENOSPC: i32 = 28;
    for operations in (0..).step_by(search_size(3, 1)) {
        let dir = tempfile::tempdir().unwrap();
        write_damaged(dir.path());
        let disk = SimulatedDisk::new();
        disk.fail(Fault::of(crate::sys::OperationKind::Write).after(operations).errno(ENOSPC).for_ever());
        let repaired = repair_with_disk(dir.path(), Arc::new(disk), &RepairOptions::new().drop_damaged(true));
        assert!(!dir.path().join("t-0").join(crate::entries::SEGMENT_COPY_TEMP_FILE_NAME).exists());
        assert_eq!(finish_and_check(dir.path()), None, "{operations}");
        if repaired.is_ok() {
            assert!(operations > 5);
            break;
        }
    }
}

/// A crash can leave a corrupt header below the recovery point, without the index entries that would let a read skip
/// it.
#[test]
fn new_records_are_readable_despite_an_earlier_corrupt_header() {
    let dir = tempfile::tempdir().unwrap();
    let send = |count| {
        let broker = Broker::open(dir.path()).unwrap();
        let _ = broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os));
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..count {
            producer.send(ProducerRecord::new("t", &[7; 100])).unwrap().wait().unwrap();
        }
        broker
    };
    let (checkpoint, log) = (dir.path().join("t-0/thalweg-checkpoint"), dir.path().join(format!("t-0/{:020}.log", 0)));
    send(4).close().unwrap();
    let earlier = fs::read(&checkpoint).unwrap();
    send(2).close().unwrap();
    fs::write(&checkpoint, earlier).unwrap();
    fs::remove_file(dir.path().join(CLEAN_SHUTDOWN)).unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[BATCH + 16] ^= 1;
    fs::write(&log, bytes).unwrap();
    let broker = send(1);
    let fetched = broker.partition(&TopicPartition::new("t", 0)).unwrap().fetch(6, &FetchOptions::new());
    assert_eq!(fetched.unwrap().decode(true).unwrap().len(), 1);
}
