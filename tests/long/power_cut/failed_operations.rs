//! Single operations of the disk that fail at a moment at which the engine once went wrong.

use std::path::Path;

use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{Broker, ConsumerConfig, Durability, Offset, Producer, ProducerConfig, ProducerRecord, TopicConfig};

use super::scenario::{config_with_few_handles, name};

const EINTR: i32 = 4;
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

const GROUP: &str = "group";

fn send(producer: &Producer, count: usize) -> thalweg::Result<()> {
    (0..count).try_for_each(|_| producer.send(ProducerRecord::new("t", "value").partition(0))?.wait().map(drop))
}

/// Opens a broker with a single-partition topic that has ten records in several segments.
fn set_up(dir: &Path, durability: Durability) -> (SimulatedDisk, Broker, Producer) {
    let disk = SimulatedDisk::new();
    let broker = open(&disk, dir);
    Background::of(&broker).create_offsets_topic(1).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(durability).internal_segment_bytes(256)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    send(&producer, 10).unwrap();
    (disk, broker, producer)
}

fn open(disk: &SimulatedDisk, dir: &Path) -> Broker {
    disk.open_broker(dir, config_with_few_handles()).unwrap()
}

fn delete_records(broker: &Broker, before: Offset) -> thalweg::Result<Offset> {
    broker.partition(&name()).unwrap().delete_records(before)
}

fn log_start(broker: &Broker) -> Offset {
    broker.partition(&name()).unwrap().log_start().unwrap()
}

/// One file open fails while a committed offset must be clamped to a log that lost its tail. Either the broker fails to
/// open, or the group skips no record.
#[test]
fn io_error_while_loading_committed_offsets_does_not_make_group_skip_records() {
    let dir = crate::temp_dir();
    let data = dir.path().join("data");
    let (disk, broker, producer) = set_up(&data, Durability::Os);
    let config = ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false);
    broker.consumer(config.clone()).unwrap().commit_sync_offsets(&[(name(), 10.into())]).unwrap();
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    drop((broker, producer));
    let mut failed_opens = 0;
    for after in 0..100 {
        let after_cut = dir.path().join(after.to_string());
        disk.cut(&cut).write(&data, &after_cut).unwrap();
        let disk = SimulatedDisk::new();
        disk.fail(Fault::of(OperationKind::Open).after(after).errno(EMFILE));
        let opened = disk.open_broker(&after_cut, config_with_few_handles());
        disk.heal();
        failed_opens += usize::from(opened.is_err());
        let intact = opened.ok().filter(|broker| crate::is_usable(broker.recovery()));
        let broker = intact.unwrap_or_else(|| open(&disk, &after_cut));
        send(&broker.producer(ProducerConfig::new().retries(0)).unwrap(), 3).unwrap();
        let commits = broker.consumer(config.clone()).unwrap().committed(&[name()]).unwrap();
        let (end, committed) = (3, commits[0].1.as_ref().unwrap().offset());
        assert!(committed <= end, "the group skips records: its offset is {committed}, but the log ends at {end}");
        broker.close().unwrap();
    }
    assert!(failed_opens > 1, "the replay never failed");
}

/// The directory sync after a checkpoint's rename fails with ENOSPC. Rewriting the file in place then does not make its
/// name durable, so the deletion must not be reported as successful unless it survives.
#[test]
fn record_deletion_is_durable_or_fails_when_directory_sync_hits_enospc() {
    let dir = crate::temp_dir();
    let (data, after) = (dir.path().join("data"), dir.path().join("after"));
    let (disk, broker, producer) = set_up(&data, Durability::Fsync);
    disk.fail(Fault::of(OperationKind::SyncDir).errno(ENOSPC));
    let deleted = delete_records(&broker, 1); // removes no segment, whose removal would sync the directory
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    disk.heal();
    drop((broker, producer));
    disk.cut(&cut).write(&data, &after).unwrap();
    let start = log_start(&open(&SimulatedDisk::new(), &after));
    assert!(deleted.is_err() || start == 1, "deleted records have reappeared: the log starts at {start}");
}

/// On a full disk, a checkpoint is overwritten in place. If that also fails, its redundant copy must preserve the old
/// state.
#[test]
fn previous_checkpoint_survives_failed_overwrite_on_full_disk() {
    let dir = crate::temp_dir();
    let data = dir.path().join("data");
    let (disk, broker, producer) = set_up(&data, Durability::Fsync);
    delete_records(&broker, 5).unwrap();
    for kind in [OperationKind::Create, OperationKind::Write] {
        disk.fail(Fault::of(kind).errno(ENOSPC).for_ever());
    }
    delete_records(&broker, 6).unwrap_err();
    disk.kill();
    disk.heal();
    drop((broker, producer));
    disk.restart();
    let start = log_start(&open(&disk, &data));
    assert!((5..=6).contains(&start), "deleted records have reappeared: the log starts at {start}");
}

/// A failed write to an empty segment leaves the partition usable. A failed fsync does not, and the error must tell the user to
/// reopen the broker.
#[test]
fn error_of_permanently_failed_partition_advises_reopening_the_broker() {
    let dir = crate::temp_dir();
    let disk = SimulatedDisk::new();
    let broker = open(&disk, &dir.path().join("data"));
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    disk.fail(Fault::of(OperationKind::Write).errno(EINTR));
    send(&producer, 1).unwrap_err();
    send(&producer, 1).unwrap();
    disk.fail(Fault::of(OperationKind::Sync));
    send(&producer, 1).unwrap_err();
    let error = send(&producer, 1).unwrap_err();
    assert!(error.to_string().contains("open it again"), "the error does not advise reopening: {error}");
}

/// The same call succeeds as soon as a file handle is available.
#[test]
fn file_handle_exhaustion_is_retriable() {
    let dir = crate::temp_dir();
    let (disk, broker, _producer) = set_up(&dir.path().join("data"), Durability::Fsync);
    disk.fail(Fault::of(OperationKind::Create).errno(EMFILE));
    let create = || broker.create_topic("new", 1, TopicConfig::new());
    let error = create().unwrap_err();
    create().unwrap();
    assert!(error.is_retriable(), "the error is not retriable: {error}");
}
