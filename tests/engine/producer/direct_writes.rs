//! Without writable maps, as on Btrfs, a sender that waits for each record appends it with a system call in `send`.

use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind};
use thalweg::{Ack, BrokerConfig, Durability, ErrorKind, Offset, Producer, ProducerConfig, ProducerRecord};
use thalweg::{TimestampType, TopicConfig};

use crate::support::{SimulatedBroker, in_virtual_time, tp};

const WARM_UP: Offset = 20;
const ENOSPC: i32 = 28;

fn os() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}

fn send(producer: &Producer, value: &str) -> Ack {
    producer.send(ProducerRecord::new("t", value)).unwrap()
}

fn waiting_sender(topic: TopicConfig, config: ProducerConfig) -> (SimulatedBroker, Producer) {
    let simulated = SimulatedBroker::new(BrokerConfig::new());
    simulated.broker.create_topic("t", 1, topic).unwrap();
    let producer = simulated.broker.producer(config.linger(Duration::from_secs(3600))).unwrap();
    (0..WARM_UP).for_each(|_| _ = send(&producer, "warm").wait().unwrap());
    (simulated, producer)
}

fn values_after_warm_up(simulated: &SimulatedBroker) -> Vec<String> {
    let fetched = simulated.broker.partition(&tp(0)).unwrap().fetch(WARM_UP, &Default::default()).unwrap();
    fetched.decode(true).unwrap().iter().map(|record| record.text().into_owned()).collect()
}

#[test]
fn record_is_written_by_send_only_while_its_sender_waits_for_each() {
    let (simulated, producer) = waiting_sender(os(), ProducerConfig::new());
    let acks = ["a", "b"].map(|value| send(&producer, value));
    assert_eq!(acks[0].try_wait().unwrap().unwrap().offset, WARM_UP);
    assert!(acks[1].try_wait().is_none());
    producer.flush().unwrap();
    assert_eq!(values_after_warm_up(&simulated), ["a", "b"]);
    assert_eq!(producer.stats().record_send_total, WARM_UP as u64 + 2);
}

#[test]
fn failed_write_fails_its_record_if_the_producer_may_not_retry() {
    let (simulated, producer) = waiting_sender(os(), ProducerConfig::new().retries(0));
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(30));
    assert_eq!(*send(&producer, "fails").wait().unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(send(&producer, "next").wait().unwrap().offset, WARM_UP);
    assert_eq!(values_after_warm_up(&simulated), ["next"]);
}

/// The timer thread takes the same lock as the second sender, and must never wait for the disk.
#[test]
fn stalled_write_blocks_no_other_sender_and_takes_over_its_batch() {
    let (simulated, producer) = waiting_sender(os(), ProducerConfig::new());
    let held = simulated.disk.hold_writes();
    std::thread::scope(|scope| {
        let first = scope.spawn(|| send(&producer, "first"));
        held.wait_for(1);
        let second = send(&producer, "second");
        second.wait_timeout(Duration::ZERO).unwrap_err(); // closes the batch, and finds the writer busy
        drop(held);
        first.join().unwrap().detach();
        assert_eq!(second.try_wait().unwrap().unwrap().offset, WARM_UP + 1);
    });
    assert_eq!(values_after_warm_up(&simulated), ["first", "second"]);
}

#[test]
fn failed_write_is_retried_in_a_batch() {
    let (simulated, producer) = waiting_sender(os(), ProducerConfig::new());
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(30));
    assert_eq!(send(&producer, "retried").wait().unwrap().offset, WARM_UP);
    assert_eq!(values_after_warm_up(&simulated), ["retried"]);
}

#[test]
fn failed_write_fails_no_batch_that_has_queued_behind_it() {
    let (simulated, producer) = waiting_sender(os(), ProducerConfig::new().retries(0));
    let held = simulated.disk.hold_writes();
    std::thread::scope(|scope| {
        let first = scope.spawn(|| send(&producer, "first"));
        held.wait_for(1);
        let second = send(&producer, "second");
        second.wait_timeout(Duration::ZERO).unwrap_err();
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC));
        drop(held);
        assert_eq!(*first.join().unwrap().wait().unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(second.wait().unwrap().offset, WARM_UP);
    });
    assert_eq!(values_after_warm_up(&simulated), ["second"]);
}

#[test]
fn close_waits_for_a_write_in_progress() {
    in_virtual_time(|| {
        let (simulated, producer) = waiting_sender(os(), ProducerConfig::new());
        let (held, sender) = (simulated.disk.hold_writes(), producer.clone());
        let sending = thread::spawn(move || send(&sender, "last").wait().unwrap());
        held.wait_for(1);
        let releasing = thread::spawn(move || {
            thread::sleep(Duration::from_secs(1));
            drop(held);
        });
        producer.close().unwrap();
        assert_eq!(values_after_warm_up(&simulated), ["last"]);
        assert_eq!(sending.join().unwrap().offset, WARM_UP);
        releasing.join().unwrap();
    });
}

#[test]
fn acknowledgement_has_the_log_append_time() {
    let (simulated, producer) =
        waiting_sender(os().message_timestamp_type(TimestampType::LogAppendTime), ProducerConfig::new());
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    for record in [ProducerRecord::new("t", "v"), ProducerRecord::new("t", "v").timestamp(5)] {
        let sent = producer.send(record).unwrap().wait().unwrap();
        let stored = partition.fetch(sent.offset, &Default::default()).unwrap().decode(true).unwrap();
        assert_eq!(stored.iter().next().unwrap().timestamp(), sent.timestamp);
    }
}
