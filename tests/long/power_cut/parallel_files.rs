//! Creating, writing and closing so many partitions that several threads share their close.
//!
//! The order of the disk operations differs between runs. The failure of a cut therefore names only its position.

use std::fs;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Cut, Fault, OperationKind, Survival, SyncPoint};
use thalweg::{Ack, Broker, BrokerConfig, Durability, ErrorKind, Offset, Producer, ProducerConfig, ProducerRecord};
use thalweg::{TopicConfig, TopicPartition};

use super::scenario::Scenario;
use crate::search_size::search_size;

/// Enough for a close on two threads.
const PARTITIONS: i32 = 160;
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

fn open(scenario: &Scenario) -> Broker {
    scenario.disk.set_parallelism(2);
    scenario.disk.open_broker(&scenario.data, BrokerConfig::new().max_open_files(Some(400))).unwrap()
}

fn open_with_topic(scenario: &Scenario, durability: Durability) -> (Broker, Producer) {
    let broker = open(scenario);
    // The allocation of a producer id is a write that all other writes would wait for, so it happens here.
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    broker.create_topic("other", 1, TopicConfig::new()).unwrap();
    producer.send(ProducerRecord::new("other", "v")).unwrap().wait().unwrap();
    broker.create_topic("t", PARTITIONS, TopicConfig::new().durability(durability)).unwrap();
    (broker, producer)
}

/// Sends one record that needs an fsync to each partition.
fn send_to_all(producer: &Producer, topic: &str) -> Vec<Ack> {
    let record = |number| ProducerRecord::new(topic, "v").partition(number).durability(Durability::Fsync);
    (0..PARTITIONS).map(|number| producer.send(record(number)).unwrap()).collect()
}

fn is_synced(ack: &Ack) -> bool {
    ack.try_wait().is_some_and(|sent| sent.is_ok_and(|sent| sent.durability == Durability::Fsync))
}

fn becomes_true(condition: impl Fn() -> bool) -> bool {
    (0..30_000).any(|_| {
        thread::sleep(Duration::from_millis(1));
        condition()
    })
}

/// Runs `work`, and fails unless two threads write at the same time.
fn on_two_threads<T: Send>(scenario: &Scenario, work: impl FnOnce() -> T + Send) -> T {
    let held = scenario.disk.hold_writes();
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        let is_parallel = becomes_true(|| held.waiting() == 2);
        drop(held);
        assert!(is_parallel, "only one thread has written");
        worker.join().unwrap()
    })
}

/// Returns the lowest log end of the topic after a power cut, or `None` if the topic does not exist.
fn lowest_end_after(scenario: &Scenario, cut: &Cut) -> Result<Option<Offset>, String> {
    let dir = crate::temp_dir();
    let data = dir.path().join("data");
    assert!(scenario.disk.cut(cut).write(&scenario.data, &data).unwrap());
    super::metadata_files::check(&data)?;
    let broker = thalweg::simulation::SimulatedDisk::new()
        .open_broker(&data, BrokerConfig::new())
        .map_err(|error| error.to_string())?;
    let report = broker.recovery();
    let count = report.partitions.iter().filter(|found| found.partition.topic() == "t").count();
    if !report.is_whole() || ![0, PARTITIONS as usize].contains(&count) {
        return Err(report.to_string());
    }
    let end = |number| broker.partition(&TopicPartition::new("t", number)).ok()?.log_end().ok();
    Ok((0..PARTITIONS).map(end).min().flatten())
}

fn create_write_and_close(durability: Durability, skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    drop(open(&scenario));
    let opened = scenario.now();
    let (broker, producer) = open_with_topic(&scenario, durability);
    let mut promises = vec![(scenario.now(), Some(0))];
    for end in 1..=2 {
        let mut acks = send_to_all(&producer, "t");
        let first = acks.remove(0);
        first.wait().unwrap();
        assert!(acks.iter().all(is_synced));
        promises.push((scenario.now(), Some(end)));
    }
    drop(producer);
    broker.close().unwrap();
    let step = (scenario.now() - opened) / search_size(2, 12);
    let between = (opened..=scenario.now()).rev().step_by(step);
    let patterns = [Survival::Some, Survival::Entries, Survival::Content].into_iter().cycle();
    let cuts = promises.iter().map(|(at, _)| (*at, Survival::Nothing)).chain(between.zip(patterns));
    for (at, survival) in cuts {
        let cut = Cut { at, survival, seed: 1 };
        let promised = promises.iter().rfind(|(since, _)| *since <= at).and_then(|(_, end)| *end);
        let found = lowest_end_after(&scenario, &cut).map_err(|failure| format!("{cut}: {failure}"))?;
        if found < promised {
            return Err(format!("{cut}: a partition ends at {found:?} instead of {promised:?}"));
        }
    }
    Ok(())
}

#[test]
fn work_on_several_threads_survives_power_cuts() {
    for durability in [Durability::Fsync, Durability::Os, Durability::Interval].into_iter().take(search_size(1, 3)) {
        assert_eq!(create_write_and_close(durability, None), Ok(()), "{durability:?}");
    }
}

#[test]
fn negative_control_omitting_a_sync_on_several_threads_is_detected() {
    for point in [SyncPoint::PartitionFile, SyncPoint::Journal] {
        assert!(create_write_and_close(Durability::Fsync, Some(point)).is_err(), "omitting {point} was not detected");
    }
}

#[test]
fn close_on_several_threads_leaves_nothing_to_recover() {
    let scenario = Scenario::begin(None);
    let (broker, producer) = open_with_topic(&scenario, Durability::Os);
    for number in 0..PARTITIONS {
        producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().detach();
    }
    producer.flush().unwrap();
    drop(producer);
    on_two_threads(&scenario, || broker.close()).unwrap();
    let cut = Cut { at: scenario.now(), survival: Survival::Nothing, seed: 0 };
    assert_eq!(lowest_end_after(&scenario, &cut), Ok(Some(1)));
    let broker = open(&scenario);
    assert!(broker.recovery().clean && broker.recovery().scanned_bytes() == 0, "{}", broker.recovery());
}

#[test]
fn callbacks_of_the_writes_of_a_commit_run_on_the_waiting_thread() {
    let scenario = Scenario::begin(None);
    let (_broker, producer) = open_with_topic(&scenario, Durability::Fsync);
    let (mut acks, (sender, receiver)) = (send_to_all(&producer, "t"), mpsc::channel());
    let first = acks.remove(0);
    for ack in acks {
        let sender = sender.clone();
        ack.on_complete(move |sent| sender.send((sent.unwrap().offset, thread::current().id())).unwrap());
    }
    let waiter = first.wait().map(|_| thread::current().id()).unwrap();
    assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [(0, waiter); PARTITIONS as usize - 1]);
}

#[test]
fn failed_write_of_a_commit_fails_only_its_own_record() {
    let scenario = Scenario::begin(None);
    let (_broker, producer) = open_with_topic(&scenario, Durability::Fsync);
    send_to_all(&producer, "t").remove(0).wait().unwrap();
    let mut acks = send_to_all(&producer, "t");
    scenario.disk.fail(Fault::of(OperationKind::Write).after(30));
    let first = acks.remove(0);
    first.wait().unwrap();
    let failed: Vec<_> = acks.into_iter().filter(|ack| !is_synced(ack)).collect();
    assert!(matches!(&failed[..], [ack] if ack.try_wait().is_some_and(|sent| sent.is_err())), "{}", failed.len());
}

#[test]
fn write_of_a_commit_that_finds_the_disk_full_stays_pending() {
    let scenario = Scenario::begin(None);
    let (broker, producer) = open_with_topic(&scenario, Durability::Fsync);
    send_to_all(&producer, "t").remove(0).wait().unwrap();
    let mut acks = send_to_all(&producer, "t");
    scenario.disk.fail(Fault::of(OperationKind::Write).after(30).errno(ENOSPC));
    let first = acks.remove(0);
    first.wait().unwrap();
    assert!(acks.iter().any(|ack| ack.try_wait().is_none()));
    assert!(acks.iter().all(|ack| ack.try_wait().is_none() || is_synced(ack)));
    broker.close().unwrap(); // retries the write
    assert!(acks.into_iter().all(|ack| ack.wait().unwrap().offset == 1));
}

#[test]
fn deleted_topic_does_not_fail_the_waiter_of_the_writes_of_a_commit() {
    let scenario = Scenario::begin(None);
    let (broker, producer) = open_with_topic(&scenario, Durability::Fsync);
    let lost = send_to_all(&producer, "t");
    let kept = producer.send(ProducerRecord::new("other", "v")).unwrap();
    broker.delete_topic("t").unwrap();
    kept.wait().unwrap();
    for ack in lost {
        assert!(matches!(ack.wait().unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    }
}

#[test]
fn queues_that_are_retired_during_the_writes_of_a_commit_complete_all_records() {
    let scenario = Scenario::begin(None);
    let (broker, producer) = open_with_topic(&scenario, Durability::Fsync);
    let mut acks = send_to_all(&producer, "t");
    let first = acks.remove(0);
    let held = scenario.disk.hold_writes();
    let (first, closed) = thread::scope(|scope| {
        let waiter = scope.spawn(|| first.wait());
        let is_writing = becomes_true(|| 0 < held.waiting());
        let closer = scope.spawn(|| broker.close());
        thread::sleep(Duration::from_millis(20)); // any order is correct, but this one is the rarest
        drop(held);
        assert!(is_writing);
        (waiter.join().unwrap(), closer.join().unwrap())
    });
    first.and(closed).unwrap();
    assert!(acks.iter().all(is_synced));
    let cut = Cut { at: scenario.now(), survival: Survival::Nothing, seed: 0 };
    assert_eq!(lowest_end_after(&scenario, &cut), Ok(Some(1)));
}

#[test]
fn creation_of_many_partitions_is_undone_on_a_full_disk() {
    let scenario = Scenario::begin(None);
    let broker = open(&scenario);
    scenario.disk.fail(Fault::of(OperationKind::Write).after(100).errno(ENOSPC));
    let error = broker.create_topic("t", PARTITIONS, TopicConfig::new()).unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::StorageFull);
    let is_partition = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with("t-");
    assert_eq!(fs::read_dir(&scenario.data).unwrap().flatten().filter(is_partition).count(), 0);
}

#[test]
fn creation_of_many_partitions_outlasts_a_brief_lack_of_descriptors() {
    let scenario = Scenario::begin(None);
    let broker = open(&scenario);
    scenario.disk.fail(Fault::of(OperationKind::CreateDir).after(1).errno(EMFILE));
    broker.create_topic("t", PARTITIONS, TopicConfig::new()).unwrap();
    let cut = Cut { at: scenario.now(), survival: Survival::Nothing, seed: 0 };
    assert_eq!(lowest_end_after(&scenario, &cut), Ok(Some(0)));
}
