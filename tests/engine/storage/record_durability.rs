//! Durability that a record requests for itself, across handle eviction, topic changes and failed syncs.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{Ack, Broker, BrokerConfig, Durability, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig};

use crate::search_size::search_size;
use crate::support::{Watchdog, block_on, tp, values_by_offset};

/// Returns whether a record either fails or survives a power cut, if its file handle is evicted before the sync and
/// another process then consumes the writeback error.
///
/// The topic is created with durability `initial`, then changed to `altered`, if any. The record asks for `requested`.
fn survives_eviction(initial: Durability, altered: Option<Durability>, requested: Durability) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let (data, after) = (dir.path().join("data"), dir.path().join("after"));
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(&data, BrokerConfig::new().max_open_files(Some(1))).unwrap();
    broker.create_topic("t", 4, TopicConfig::new().durability(initial)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let send = |partition, durability| {
        producer.send(ProducerRecord::new("t", "v").partition(partition).durability(durability)).unwrap()
    };
    send(0, Durability::Os).wait().unwrap(); // creates the segment
    if let Some(altered) = altered {
        broker.alter_topic("t", TopicConfig::new().durability(altered)).unwrap();
    }
    Background::of(&broker).flush();
    let ack = send(0, requested);
    disk.clock().advance(Duration::from_secs(1));
    Background::of(&broker).run_timers(); // writes the record
    for partition in [1, 2, 3, 1, 2, 3] {
        send(partition, Durability::Fsync).wait().unwrap();
    }
    let file = data.join("t-0/00000000000000000000.log");
    disk.fail_writeback(&file).unwrap();
    let _ = disk.sync_elsewhere(&file);
    let Ok(sent) = ack.wait() else { return true };
    assert_eq!(sent.durability, Durability::Fsync);
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    disk.cut(&cut).write(&data, &after).unwrap();
    let broker = SimulatedDisk::new().open_broker(&after, BrokerConfig::new()).unwrap();
    broker.partition(&tp(0)).unwrap().log_end().unwrap() > sent.offset
}

#[test]
fn fsync_record_stays_durable_when_segment_file_handle_is_evicted() {
    assert!(survives_eviction(Durability::Fsync, None, Durability::Fsync), "control");
    assert!(survives_eviction(Durability::Interval, None, Durability::Fsync), "interval");
    assert!(survives_eviction(Durability::Os, None, Durability::Fsync), "os");
}

#[test]
fn segment_is_synced_before_closing_once_topic_switches_to_fsync() {
    assert!(survives_eviction(Durability::Os, Some(Durability::Fsync), Durability::Os));
}

#[test]
fn failed_sync_of_an_evicted_file_stops_appends_that_need_no_sync() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let config = BrokerConfig::new().max_open_files(Some(1)).read_mode(thalweg::ReadMode::Pread);
    let broker = disk.open_broker(dir.path(), config).unwrap();
    broker.create_topic("t", 4, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let send = |partition| producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait();
    send(0).unwrap();
    disk.fail_writeback(dir.path().join("t-0/00000000000000000000.log")).unwrap();
    for partition in [1, 2, 3, 1, 2, 3] {
        send(partition).unwrap();
    }
    assert!(send(0).unwrap_err().to_string().contains("a sync failed"));
}

#[test]
fn failed_sync_in_group_commit_fails_only_its_partition() {
    const COUNT: i32 = 6;
    for kind in [OperationKind::Sync, OperationKind::SyncDir] {
        for failing in (0..COUNT as usize + 1).step_by(search_size(3, 1)) {
            for by_flush in [true, false] {
                let dir = tempfile::tempdir().unwrap();
                let (data, after) = (dir.path().join("data"), dir.path().join("after"));
                let disk = SimulatedDisk::new();
                let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
                let rolls = if kind == OperationKind::Sync { 100_000 } else { 256 };
                broker.create_topic("t", COUNT, TopicConfig::new().internal_segment_bytes(rolls)).unwrap();
                let linger = ProducerConfig::new().retries(0).linger(Duration::ZERO);
                let producer = broker.producer(linger).unwrap();
                let send = |number: i32, value: &str| {
                    producer.send(ProducerRecord::new("t", value).partition(number)).unwrap()
                };
                let before = if kind == OperationKind::Sync { 1 } else { 3 }; // three batches fill a segment
                (0..COUNT * before).for_each(|number| _ = send(number % COUNT, "a").wait().unwrap());
                let acks: Vec<_> = (0..COUNT).map(|number| send(number, "b")).collect();
                disk.fail(Fault::of(kind).after(failing));
                if by_flush {
                    let _ = producer.flush();
                } else {
                    Background::of(&broker).flush();
                }
                let was = disk.operations();
                let results: Vec<_> = acks.into_iter().map(Ack::wait).collect();
                disk.heal();
                let failed = results.iter().filter(|result| result.is_err()).count();
                let is_one = if kind == OperationKind::Sync { failing < COUNT as usize } else { failed == 1 };
                assert_eq!(failed, usize::from(is_one), "{kind:?} {failing} {by_flush}: {results:?}");
                let cut = Cut { at: was, survival: Survival::Nothing, seed: 0 };
                disk.cut(&cut).write(&data, &after).unwrap();
                let found = SimulatedDisk::new().open_broker(&after, BrokerConfig::new()).unwrap();
                for (number, result) in results.iter().enumerate() {
                    let partition = broker.partition(&tp(number as i32)).unwrap();
                    let visible = values_by_offset(&partition).len() as i64;
                    match result {
                        Ok(sent) => {
                            assert!(visible > sent.offset);
                            let found = values_by_offset(&found.partition(&tp(number as i32)).unwrap());
                            assert_eq!(found.get(&sent.offset).map(String::as_str), Some("b"));
                            send(number as i32, "c").wait().unwrap();
                        }
                        Err(_) => {
                            assert_eq!(visible, i64::from(before));
                            assert!(send(number as i32, "c").wait().is_err());
                        }
                    }
                }
                let held = broker.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new());
                let _ = broker.close();
                let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
                let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
                for number in 0..COUNT {
                    let sent = producer.send(ProducerRecord::new("t", "d").partition(number)).unwrap();
                    sent.wait().unwrap();
                }
                drop(held);
            }
        }
    }
}

/// A record requests `Fsync` in an `Fsync` topic. The topic is changed to `Os` before the sync runs.
#[test]
fn per_record_durability_is_honored_after_topic_durability_is_lowered() {
    for by_flush in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let disk = SimulatedDisk::new();
        let broker = disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new().retries(0).linger(Duration::ZERO)).unwrap();
        let record = ProducerRecord::new("t", "v").durability(Durability::Fsync);
        let mut ack = producer.send(record).unwrap();
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut ack).poll(&mut context).is_pending());
        broker.alter_topic("t", TopicConfig::new().durability(Durability::Os)).unwrap();
        if by_flush {
            producer.flush().unwrap();
        } else {
            disk.clock().advance(Duration::from_secs(100));
            for _ in 0..3 {
                Background::of(&broker).run().unwrap();
            }
        }
        let polled = Pin::new(&mut ack).poll(&mut context);
        assert!(polled.is_ready(), "the record was not synced; by_flush: {by_flush}");
    }
}

/// Uses the broker's real background threads.
#[test]
fn awaited_fsync_record_completes_after_topic_durability_is_lowered() {
    let _watchdog = Watchdog::new("awaiting an fsync record while its topic changes from fsync to os");
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0).linger(Duration::ZERO)).unwrap();
    for _ in 0..50 {
        broker.alter_topic("t", TopicConfig::new()).unwrap();
        let large = vec![7; 500_000]; // keeps the sync thread busy while the next record is sent
        producer.send(ProducerRecord::new("t", &large).partition(0)).unwrap().detach();
        let record = ProducerRecord::new("t", "v").partition(1).durability(Durability::Fsync);
        let ack = producer.send(record).unwrap();
        broker.alter_topic("t", TopicConfig::new().durability(Durability::Os)).unwrap();
        assert_eq!(block_on(ack).unwrap().durability, Durability::Fsync);
    }
}

#[test]
fn record_with_interval_durability_is_synced_despite_weaker_topic_durability() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).flush_interval(Duration::from_secs(1));
    broker.create_topic("t", 1, config).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0).linger(Duration::ZERO)).unwrap();
    let send =
        |durability| producer.send(ProducerRecord::new("t", "v").durability(durability)).unwrap().wait().unwrap();
    let promised = send(Durability::Interval).durability;
    disk.clock().advance(Duration::from_secs(10));
    Background::of(&broker).run().unwrap();
    let later = send(Durability::Os);
    assert!(
        promised >= Durability::Interval,
        "acknowledged with {promised}, which is weaker than the requested durability"
    );
    assert!(later.durable_offset >= 1, "the record was not synced");
}
