//! Open transactions of remote producers across restarts. The tests make the calls that the server makes.

use std::path::Path;
use std::time::Duration;

use super::record::TransactionState;
use crate::broker::Broker;
use crate::config::{BrokerConfig, TopicConfig};
use crate::error::{ErrorKind, Result};
use crate::group::TransactionalCommit;
use crate::record::{BatchBuilder, Compression, ProducerIdAndEpoch};
use crate::search_size::search_size;
use crate::simulation::{Background, Cut, SimulatedDisk, Survival};
use crate::types::{Durability, Offset, TopicPartition};

const TIMEOUT: Duration = Duration::from_secs(60);

fn open(disk: &SimulatedDisk, dir: &Path) -> Broker {
    let config = BrokerConfig::new().store_reserve_bytes(0).offsets_topic_num_partitions(1);
    disk.open_broker(dir, config.offsets_topic_durability(Durability::Os)).unwrap()
}

fn partition_zero(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

/// Creates the topics `t` and `input`, and begins a transaction.
fn begin(broker: &Broker, durability: Durability) -> ProducerIdAndEpoch {
    for topic in ["t", "input"] {
        broker.create_topic(topic, 1, TopicConfig::new().durability(durability)).unwrap();
    }
    let (transactions, groups) = (&broker.engine().transactions, &broker.engine().coordinator);
    let producer = transactions.init_producer_id("id", TIMEOUT, None, &|| Ok(1), None).unwrap();
    let offsets = groups.offsets_partition("g").unwrap().name().clone();
    transactions.add_partitions_durably("id", producer, &[partition_zero("t"), offsets]).unwrap();
    producer
}

fn produce(broker: &Broker, producer: ProducerIdAndEpoch, sequence: i32) {
    let (transactions, partition) = (&broker.engine().transactions, broker.partition(&partition_zero("t")).unwrap());
    let mut batch = BatchBuilder::new();
    batch.set_producer(producer.id, producer.epoch, sequence);
    batch.set_transactional(true);
    batch.push(0, None, Some(format!("record {sequence}").as_bytes()), std::iter::empty());
    let append = || partition.append(batch.finish(Compression::None, None).unwrap(), Durability::Fsync, true);
    let end = transactions.append_in_transaction("id", producer, partition.name(), append).unwrap().end_offset;
    partition.sync_to(end).unwrap();
    transactions.record_acknowledged_offsets("id", producer, &partition, end);
}

fn send_offset(broker: &Broker, producer: ProducerIdAndEpoch, offset: Offset) {
    let (groups, offsets) = (&broker.engine().coordinator, [(partition_zero("input"), offset.into())]);
    let partition = groups.offsets_partition("g").unwrap();
    let commit =
        TransactionalCommit { group: "g", member: None, allows_commit_without_member_id: true, offsets: &offsets };
    let end = groups.commit_in_transaction(producer, &partition, &commit).unwrap().unwrap();
    partition.sync_to(end).unwrap();
    broker.engine().transactions.record_acknowledged_offsets("id", producer, &partition, end);
}

fn commit(broker: &Broker, producer: ProducerIdAndEpoch) -> Result<()> {
    broker.engine().transactions.end("id", producer, true, None)
}

fn committed_offset(broker: &Broker) -> Option<Offset> {
    broker.engine().coordinator.committed("g", &[partition_zero("input")]).unwrap().remove(0).map(|at| at.offset())
}

fn state(broker: &Broker) -> TransactionState {
    broker.engine().transactions.describe("id").unwrap().state
}

#[test]
fn open_transaction_survives_a_power_cut_at_any_point() {
    for durability in [Durability::Os, Durability::Interval, Durability::Fsync] {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = open(&disk, dir.path());
        let producer = begin(&broker, durability);
        send_offset(&broker, producer, 5);
        let from = disk.operations();
        let acknowledged = [0, 1].map(|sequence| {
            produce(&broker, producer, sequence);
            disk.operations()
        });
        for at in (from..acknowledged[1]).step_by(search_size(3, 1)).chain([acknowledged[1]]) {
            for survival in [Survival::Nothing, Survival::Some] {
                let (cut, after) = (Cut { at, survival, seed: at as u64 }, tempfile::tempdir().unwrap());
                let data = after.path().join("data");
                disk.cut(&cut).write(dir.path(), &data).unwrap();
                let broker = open(&SimulatedDisk::new(), &data);
                let partition = broker.partition(&partition_zero("t")).unwrap();
                let records = partition.log_end().unwrap();
                assert!(acknowledged.iter().filter(|when| **when <= at).count() as Offset <= records, "{cut:?}");
                assert_eq!((partition.last_stable_offset().unwrap(), committed_offset(&broker)), (0, None));
                commit(&broker, producer).unwrap();
                assert_eq!(partition.last_stable_offset().unwrap(), records + 1);
                assert_eq!(
                    committed_offset(&broker),
                    Some(0),
                    "the offset must be clamped to the log end of the input"
                );
            }
        }
    }
}

#[test]
fn transaction_timeout_keeps_running_across_restarts() {
    for downtime in [TIMEOUT / 2, TIMEOUT] {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = open(&disk, dir.path());
        let producer = begin(&broker, Durability::Os);
        produce(&broker, producer, 0);
        disk.kill_broker(broker);
        disk.clock().advance(downtime);
        let broker = open(&disk, dir.path());
        Background::of(&broker).run_timers();
        assert_eq!(state(&broker) == TransactionState::Ongoing, downtime < TIMEOUT);
        disk.clock().advance(TIMEOUT - downtime);
        Background::of(&broker).run_timers();
        assert_eq!(state(&broker), TransactionState::CompleteAbort);
    }
}

#[test]
fn restart_aborts_a_transaction_whose_acknowledged_record_is_corrupt() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = open(&disk, dir.path());
    let producer = begin(&broker, Durability::Fsync);
    (0..3).for_each(|sequence| produce(&broker, producer, sequence));
    broker.close().unwrap();
    let segment = dir.path().join("t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(8).position(|value| value == b"record 1").unwrap();
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let error = commit(&open(&SimulatedDisk::new(), dir.path()), producer).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::TransactionAbortable { .. }), "{error}");
}

#[test]
fn resumed_transaction_does_not_override_a_later_offset_commit() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = open(&disk, dir.path());
    let producer = begin(&broker, Durability::Fsync);
    produce(&broker, producer, 0);
    send_offset(&broker, producer, 5);
    broker.alter_group_offsets("g", &[(partition_zero("input"), 3.into())]).unwrap();
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    let broker = open(&disk, dir.path());
    commit(&broker, producer).unwrap();
    assert_eq!(committed_offset(&broker), Some(3));
}

#[test]
fn transaction_waits_while_its_state_partition_is_unavailable() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let (data, aside) = (dir.path().join("data"), dir.path().join("aside"));
    let broker = open(&disk, &data);
    let producer = begin(&broker, Durability::Fsync);
    produce(&broker, producer, 0);
    let state = data.join(broker.engine().transactions.entry("id").unwrap().state_log_partition.name().to_string());
    broker.close().unwrap();

    std::fs::rename(&state, &aside).unwrap();
    let broker = open(&disk, &data);
    assert!(commit(&broker, producer).unwrap_err().is_storage());
    assert!(broker.engine().transactions.has_abort_missing_from_state_log(), "a backup must keep its marker");
    broker.close().unwrap();
    std::fs::rename(&aside, &state).unwrap();
    commit(&open(&disk, &data), producer).unwrap();
}

#[test]
fn open_transaction_survives_a_close_that_cannot_write_the_producer_snapshot() {
    let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
    let broker = open(&disk, dir.path());
    let producer = begin(&broker, Durability::Fsync);
    produce(&broker, producer, 0);
    let obstacle = dir.path().join("t-0/00000000000000000001.snapshot");
    std::fs::create_dir(&obstacle).unwrap();
    broker.close().unwrap();
    std::fs::remove_dir(obstacle).unwrap();

    let broker = open(&disk, dir.path());
    let partition = broker.partition(&partition_zero("t")).unwrap();
    assert_eq!(partition.last_stable_offset().unwrap(), 0);
    commit(&broker, producer).unwrap();
    assert_eq!(partition.last_stable_offset().unwrap(), 2);
}

#[test]
fn two_failed_creations_of_the_state_log_leave_no_missing_partition() {
    use crate::simulation::{Fault, OperationKind};

    for syncs in 0..6 {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = open(&disk, dir.path());
        disk.fail(Fault::of(OperationKind::SyncDir).after(syncs).for_ever());
        for _ in 0..2 {
            let _ = broker.engine().transactions.init_producer_id("id", TIMEOUT, None, &|| Ok(1), None);
        }
        disk.heal();
        disk.kill_broker(broker);
        let broker = open(&disk, dir.path());
        assert!(broker.recovery().failed.is_empty(), "after {syncs} syncs: {}", broker.recovery());
        begin(&broker, Durability::Fsync);
    }
}
