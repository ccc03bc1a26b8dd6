//! Commit latency while segments are sealed and flushed in the background.

use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::{Background, SimulatedDisk, SyncPoint};
use thalweg::{Ack, Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::{block_on, with_schedules};

/// Three records fill a segment, and overwrite the zeros that the first one adds.
fn start(broker: &Broker) -> impl Fn(i32) -> Ack + use<> {
    broker.create_topic("t", 2, TopicConfig::new().internal_segment_bytes(10_000)).unwrap();
    Background::of(broker).start_journal();
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    move |partition| producer.send(ProducerRecord::new("t", &[7; 3200]).partition(partition)).unwrap()
}

#[test]
fn commit_does_not_wait_for_the_sealing_of_rolled_segments() {
    const SYNC_TIME: Duration = Duration::from_millis(10);
    with_schedules(4, || {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        let send = start(&broker);
        (0..2).for_each(|partition| _ = send(partition).wait().unwrap());
        disk.set_sync_time(SYNC_TIME);
        for number in 0..16 {
            let (start, ack) = (elapsed(), send(number % 2));
            if number % 4 < 2 { ack.wait() } else { block_on(ack) }.unwrap();
            assert!(elapsed() - start < 2 * SYNC_TIME, "record {number} took {:?}", elapsed() - start);
        }
        thread::sleep(100 * SYNC_TIME);
        assert_eq!([SyncPoint::Commit, SyncPoint::SealedSegment].map(|point| disk.count(point)), [0, 4]);
    });
}

#[test]
fn flush_uses_the_journal_if_only_one_of_its_partitions_is_unsynced() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let send = start(&broker);
    let synced = send(0);
    Background::of(&broker).run_timers(); // the write requests a flush
    synced.wait().unwrap();
    let unsynced = send(1);
    Background::of(&broker).run_timers();
    assert!(unsynced.try_wait().is_none());
    Background::of(&broker).flush();
    unsynced.try_wait().unwrap().unwrap();
    assert_eq!(disk.count(SyncPoint::Commit), 0);
}
