//! A waiter syncs the pending records of all partitions of its producer.
//!
//! The simulated disk runs no background threads, so only the calls of a test can write or sync.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Ack, Broker, BrokerConfig, Durability, ErrorKind, Offset, Producer, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

const PARTITIONS: i32 = 4;

struct Fixture {
    producer: Producer,
    broker: Broker,
    disk: SimulatedDisk,
    data: PathBuf,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new(durability: Durability) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", PARTITIONS, TopicConfig::new().durability(durability)).unwrap();
        let producer = broker.producer(ProducerConfig::new().batch_size(1000)).unwrap();
        Fixture { producer, broker, disk, data, _dir: dir }
    }

    /// Sends `count` records to each partition. Twenty of them fill two batches and leave a third open.
    fn send(&self, count: i32, durability: Durability) -> Vec<Ack> {
        let record = |at| ProducerRecord::new("t", &[7; 100]).partition(at % PARTITIONS).durability(durability);
        (0..count * PARTITIONS).map(|at| self.producer.send(record(at)).unwrap()).collect()
    }

    fn ends_after_power_cut(&self) -> Vec<Offset> {
        let cut = Cut { at: self.disk.operations(), survival: Survival::Nothing, seed: 0 };
        let dir = tempfile::tempdir().unwrap();
        let after = dir.path().join("after");
        assert!(self.disk.cut(&cut).write(&self.data, &after).unwrap());
        let broker = Broker::open(after).unwrap();
        let end = |number| broker.partition(&TopicPartition::new("t", number)).unwrap().log_end().unwrap();
        (0..PARTITIONS).map(end).collect()
    }
}

fn are_synced(acks: &[Ack]) -> bool {
    acks.iter().all(|ack| ack.try_wait().is_some_and(|sent| sent.unwrap().durability == Durability::Fsync))
}

#[test]
fn waiting_for_one_record_syncs_all_pending_records() {
    for (topic, requested) in [(Durability::Fsync, Durability::Os), (Durability::Os, Durability::Fsync)] {
        let fixture = Fixture::new(topic);
        for round in 0..3 {
            let mut acks = fixture.send(20, requested);
            assert_eq!(fixture.ends_after_power_cut(), [round * 20; 4], "sending alone must sync nothing");
            acks.remove(0).wait().unwrap();
            assert!(are_synced(&acks));
            assert_eq!(fixture.ends_after_power_cut(), [round * 20 + 20; 4]);
            let operations = fixture.disk.operations();
            for (at, ack) in (1..).zip(acks) {
                assert_eq!(ack.wait().unwrap().offset, round * 20 + at / Offset::from(PARTITIONS));
            }
            assert_eq!(fixture.disk.operations(), operations, "the later waits must not use the disk");
        }
    }
}

#[test]
fn polling_or_waiting_with_timeout_requests_sync_of_all_pending_records() {
    let poll = |ack: &mut Ack| assert!(Pin::new(ack).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let time_out = |ack: &mut Ack| _ = ack.wait_timeout(Duration::ZERO).unwrap_err();
    for start in [poll, time_out] {
        let fixture = Fixture::new(Durability::Fsync);
        let mut acks = fixture.send(20, Durability::Os);
        start(&mut acks[0]);
        assert!(acks.iter().all(|ack| ack.try_wait().is_none()));
        Background::of(&fixture.broker).flush();
        assert!(are_synced(&acks));
        assert_eq!(fixture.ends_after_power_cut(), [20; 4]);
    }
}

#[test]
fn waiter_leaves_batches_that_need_no_sync_lingering() {
    let fixture = Fixture::new(Durability::Fsync);
    fixture.broker.create_topic("os", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let lingering = fixture.producer.send(ProducerRecord::new("os", "v")).unwrap();
    fixture.send(1, Durability::Os).remove(0).wait().unwrap();
    assert!(lingering.try_wait().is_none());
}

#[test]
fn failed_write_in_another_partition_does_not_fail_the_waiter() {
    let fixture = Fixture::new(Durability::Fsync);
    fixture.send(1, Durability::Os).remove(0).wait().unwrap();
    let mut acks = fixture.send(1, Durability::Os);
    fixture.disk.fail(Fault::of(OperationKind::Write));
    acks.remove(0).wait().unwrap();
    assert!(matches!(acks.remove(0).wait().unwrap_err().kind(), ErrorKind::Io { .. }));
    assert!(are_synced(&acks));
}

#[test]
fn deleted_topic_does_not_fail_the_waiter_of_another_topic() {
    let fixture = Fixture::new(Durability::Fsync);
    fixture.broker.create_topic("deleted", 1, TopicConfig::new()).unwrap();
    let lost = fixture.producer.send(ProducerRecord::new("deleted", "v")).unwrap();
    let mut acks = fixture.send(1, Durability::Os);
    fixture.broker.delete_topic("deleted").unwrap();
    acks.remove(0).wait().unwrap();
    assert!(are_synced(&acks));
    assert!(matches!(lost.wait().unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
}
