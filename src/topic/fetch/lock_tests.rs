//! Tests that a fetch with enough available data takes no lock.

use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use super::options::FetchOptions;
use crate::broker::Broker;
use crate::clock::SystemClock;
use crate::config::TopicConfig;
use crate::record::BatchBuilder;
use crate::sync::{Arc, Ordering};
use crate::sys::{Faults, FaultyDisk};
use crate::topic::partition::Partition;
use crate::types::{Compression, Durability, TopicPartition};

/// A partition with one visible record, on a disk whose operations can be blocked.
struct Fixture {
    _dir: tempfile::TempDir,
    _broker: Broker,
    partition: Arc<Partition>,
    faults: Arc<Faults>,
}

impl Fixture {
    fn new(durability: Durability) -> Self {
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
        let faults = disk.faults();
        let broker =
            Broker::open_with_disk_and_clock(&dir.path().join("data"), Arc::new(disk), Arc::new(SystemClock)).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(durability)).unwrap();
        let partition = broker.engine().topics.partition(&TopicPartition::new("t", 0)).unwrap();
        append(&partition);
        partition.sync_to(1).unwrap();
        Fixture { _dir: dir, _broker: broker, partition, faults }
    }

    /// Asserts that blocking and async fetches of the existing record complete.
    fn assert_fetches(&self) {
        let (ended, has_ended) = mpsc::channel();
        let partition = Arc::clone(&self.partition);
        thread::spawn(move || {
            let options = FetchOptions::new().max_wait(Duration::from_secs(3600));
            for _ in 0..100 {
                assert_eq!(partition.fetch(0, &options).unwrap().next_offset(), 1);
                let future = &mut partition.fetch_async(0, &options);
                let polled = std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop()));
                assert!(matches!(polled, Poll::Ready(Ok(fetched)) if fetched.next_offset() == 1));
            }
            ended.send(()).unwrap();
        });
        has_ended.recv_timeout(Duration::from_secs(20)).expect("a fetch of available data should not block");
    }
}

fn append(partition: &Arc<Partition>) {
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, Some(b"v"), std::iter::empty());
    partition.append(builder.finish(Compression::None, None).unwrap(), Durability::Os, true).unwrap();
}

fn spin_until(condition: impl Fn() -> bool) {
    while !condition() {
        thread::yield_now();
    }
}

#[test]
fn fetch_is_not_blocked_by_a_stalled_write() {
    let fixture = Fixture::new(Durability::Os);
    let count_before = fixture.faults.write_count.load(Ordering::SeqCst);
    fixture.faults.block_writes();
    let partition = Arc::clone(&fixture.partition);
    let appends = thread::spawn(move || append(&partition)); // holds the writer lock during the stalled write
    spin_until(|| fixture.faults.write_count.load(Ordering::SeqCst) > count_before);
    fixture.assert_fetches();
    assert!(!appends.is_finished());
    fixture.faults.unblock_all();
    appends.join().unwrap();
}

#[test]
fn fetch_is_not_blocked_by_a_stalled_sync() {
    let fixture = Fixture::new(Durability::Fsync);
    let count_before = fixture.faults.sync_count.load(Ordering::SeqCst);
    fixture.faults.block_syncs();
    append(&fixture.partition);
    let partition = Arc::clone(&fixture.partition);
    let syncs = thread::spawn(move || partition.sync_to(2).unwrap());
    spin_until(|| fixture.faults.sync_count.load(Ordering::SeqCst) > count_before);
    fixture.assert_fetches();
    assert!(!syncs.is_finished());
    fixture.faults.unblock_all();
    syncs.join().unwrap();
}

#[test]
fn fetch_does_not_lock_the_waiter_lists() {
    let fixture = Fixture::new(Durability::Os);
    let _held = (fixture.partition.waiters().lock_for_test(), fixture.partition.fetch_waiters().lock_for_test());
    fixture.assert_fetches();
}
