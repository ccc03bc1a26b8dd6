//! Creating and closing several partitions, whose files are synced together.

use std::fs;

use thalweg::simulation::{Fault, OperationKind, SyncPoint};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::metadata_files;
use super::scenario::{CrashedDirectory, FIRST_SEGMENT, Scenario};

/// The last partition stays empty.
const PARTITIONS: i32 = 8;
const CHECKPOINT: &str = "thalweg-checkpoint";
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

/// Opens a broker that syncs 6 files at once, so that both creating and closing need several groups.
fn open(scenario: &Scenario) -> Broker {
    scenario.disk.open_broker(&scenario.data, BrokerConfig::new().max_open_files(Some(12))).unwrap()
}

fn open_and_fill(scenario: &Scenario, durability: Durability) -> Broker {
    let broker = open(scenario);
    broker.create_topic("t", PARTITIONS, TopicConfig::new().durability(durability)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..PARTITIONS - 1 {
        producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().wait().unwrap();
    }
    broker
}

/// Opens the directory, and fails if any file was damaged or, with `has_records`, if a record is missing.
fn check_partitions(crashed: &CrashedDirectory, has_records: bool) -> Result<Broker, String> {
    metadata_files::check(&crashed.data)?;
    let broker = crashed.open()?;
    let mut damaged = broker.recovery().partitions.iter().flat_map(|partition| &partition.damaged_files);
    if let Some(damaged) = damaged.find(|damaged| damaged.file.ends_with(CHECKPOINT)) {
        return Err(format!("{damaged:?}"));
    }
    for dir in (0..PARTITIONS).map(|number| crashed.data.join(format!("t-{number}"))) {
        if dir.join("thalweg-checkpoint.tmp").exists() {
            return Err(format!("the open has left a replaced checkpoint in {}", dir.display()));
        }
        #[cfg(unix)]
        if fs::metadata(dir.join(CHECKPOINT)).is_ok_and(|file| std::os::unix::fs::MetadataExt::nlink(&file) > 1) {
            return Err(format!("the checkpoint in {} shares its file with its copy", dir.display()));
        }
    }
    for number in (0..PARTITIONS - 1).filter(|_| has_records) {
        let end = broker.partition(&TopicPartition::new("t", number)).and_then(|partition| partition.log_end());
        if !matches!(end, Ok(1)) {
            return Err(format!("partition {number} ends at {end:?}"));
        }
    }
    Ok(broker)
}

/// Fails unless every segment and checkpoint is exactly as the close has left it, so that the open scans nothing.
fn check_closed_cleanly(scenario: &Scenario, crashed: &CrashedDirectory) -> Result<(), String> {
    for file in (0..PARTITIONS).flat_map(|number| [FIRST_SEGMENT, CHECKPOINT].map(|name| format!("t-{number}/{name}")))
    {
        if fs::read(crashed.data.join(&file)).ok() != Some(fs::read(scenario.data.join(&file)).unwrap()) {
            return Err(format!("{file} is not durable after a clean close"));
        }
    }
    let broker = check_partitions(crashed, true)?;
    let report = broker.recovery();
    if report.clean && report.scanned_bytes() == 0 { Ok(()) } else { Err(report.to_string()) }
}

/// Creates a topic and adds partitions. After a power cut, it has either all partitions of a call or none.
pub(crate) fn create_partitions(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = open(&scenario);
    let opened = scenario.now();
    broker.create_topic("t", 3, TopicConfig::new()).unwrap();
    let created = scenario.now();
    broker.create_partitions("t", 6).unwrap();
    let added = scenario.now();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(opened, |crashed| {
        let broker = check_partitions(crashed, false)?;
        let report = broker.recovery();
        let allowed: &[usize] = match crashed.at {
            at if at < created => &[0, 3],
            at if at < added => &[3, 6],
            _ => &[6],
        };
        let is_complete = allowed.contains(&report.partitions.len());
        if is_complete && report.adopted.is_empty() && report.ignored.is_empty() {
            Ok(())
        } else {
            Err(report.to_string())
        }
    })
}

fn close_partitions(durability: Durability, skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = open_and_fill(&scenario, durability);
    let filled = scenario.now();
    broker.close().unwrap();
    scenario.check_every_cut(scenario.now(), |crashed| check_closed_cleanly(&scenario, crashed))?;
    scenario.check_every_cut(filled, |crashed| check_partitions(crashed, durability == Durability::Fsync).map(drop))
}

#[test]
fn closing_partitions_together_survives_power_cuts() {
    for durability in [Durability::Fsync, Durability::Interval, Durability::Os] {
        assert_eq!(close_partitions(durability, None), Ok(()), "{durability:?}");
    }
}

#[test]
fn negative_control_omitting_a_combined_sync_is_detected() {
    assert!(create_partitions(Some(SyncPoint::PartitionFileName)).is_err(), "omitting the sync was not detected");
    for point in [SyncPoint::SealedSegment, SyncPoint::Checkpoint, SyncPoint::CheckpointName] {
        assert!(close_partitions(Durability::Fsync, Some(point)).is_err(), "omitting {point} was not detected");
    }
}

#[test]
fn close_updates_the_checkpoint_copy_but_not_a_hard_linked_checkpoint() {
    let dir = crate::temp_dir();
    let (data, link) = (dir.path().join("data"), dir.path().join("link"));
    let broker = Broker::open(&data).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    fs::hard_link(data.join("t-0").join(CHECKPOINT), &link).unwrap();
    let linked = fs::read(&link).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for number in 0..2 {
        producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().wait().unwrap();
    }
    broker.close().unwrap();
    assert_eq!(fs::read(&link).unwrap(), linked);
    for dir in ["t-0", "t-1"].map(|name| data.join(name)) {
        assert_eq!(fs::read(dir.join("thalweg-checkpoint.copy")).unwrap(), fs::read(dir.join(CHECKPOINT)).unwrap());
        assert!(!dir.join("thalweg-checkpoint.tmp").exists());
    }
}

/// A second sync could succeed although the data is lost.
#[test]
fn failed_sync_of_one_partition_fails_the_close_and_spares_the_others() {
    let scenario = Scenario::begin(None);
    let broker = open_and_fill(&scenario, Durability::Fsync);
    scenario.disk.fail_writeback(scenario.data.join("t-2").join(FIRST_SEGMENT)).unwrap();
    assert!(broker.close().unwrap_err().is_storage());
    for number in 0..PARTITIONS - 1 {
        let checkpoint = fs::read_to_string(scenario.data.join(format!("t-{number}/{CHECKPOINT}"))).unwrap();
        assert_eq!(checkpoint.contains(&format!("recovery-point {:020}", 1)), number != 2, "partition {number}");
    }
    assert!(!open(&scenario).recovery().clean);
}

/// The operation that fails once belongs to one of the partitions, which is then closed on its own.
#[test]
fn close_succeeds_despite_brief_lack_of_space_or_descriptors() {
    let faults = [(OperationKind::Create, EMFILE), (OperationKind::Write, ENOSPC), (OperationKind::Rename, ENOSPC)];
    for (kind, errno) in faults {
        let scenario = Scenario::begin(None);
        let broker = open_and_fill(&scenario, Durability::Fsync);
        scenario.disk.fail(Fault::of(kind).after(2).errno(errno));
        broker.close().unwrap();
        let closed = scenario.check_every_cut(scenario.now(), |crashed| check_closed_cleanly(&scenario, crashed));
        assert_eq!(closed, Ok(()), "{kind:?}");
    }
}

#[test]
fn creation_syncs_early_when_descriptors_run_out() {
    let scenario = Scenario::begin(None);
    let broker = open(&scenario);
    scenario.disk.fail(Fault::of(OperationKind::Create).after(7).errno(EMFILE)); // a file of the second partition
    broker.create_topic("t", PARTITIONS, TopicConfig::new()).unwrap();
    scenario.disk.kill_broker(broker);
    let count = |crashed: &CrashedDirectory| Ok(check_partitions(crashed, false)?.recovery().partitions.len());
    let created = scenario.check_every_cut(scenario.now(), |crashed| count(crashed).map(|count| assert_eq!(count, 8)));
    assert_eq!(created, Ok(()));
}
