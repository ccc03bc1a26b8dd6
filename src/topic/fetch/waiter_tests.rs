//! Tests that a fetch is registered as a waiter only while it waits, and misses no wake-up.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::delayed_fetch::{DelayedFetch, FetchAttempt};
use super::fetcher::Fetcher;
use super::options::FetchOptions;
use crate::broker::Broker;
use crate::config::TopicConfig;
use crate::record::BatchBuilder;
use crate::search_size::search_size;
use crate::topic::partition::Partition;
use crate::types::{Compression, Durability, TopicPartition};
use crate::wait::Waiter;

fn with_partitions(count: i32) -> (tempfile::TempDir, Broker, Vec<Arc<Partition>>) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    broker.create_topic("t", count, TopicConfig::new().durability(Durability::Os)).unwrap();
    let partition = |number| broker.partition(&TopicPartition::new("t", number)).unwrap();
    let partitions = (0..count).map(partition).collect();
    (dir, broker, partitions)
}

fn append(partition: &Arc<Partition>) {
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, Some(b"v"), std::iter::empty());
    partition.append(builder.finish(Compression::None, None).unwrap(), Durability::Os, false).unwrap();
    partition.wake_waiters();
}

fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn wait_forever() -> FetchOptions {
    FetchOptions::new().max_wait(Duration::MAX)
}

fn waiter_counts(partitions: &[Arc<Partition>]) -> Vec<usize> {
    partitions.iter().map(|partition| partition.fetch_waiters().count()).collect()
}

/// Covers cancellation, timeout, new data and shutdown.
#[test]
fn finished_fetch_is_removed_from_the_waiter_list() {
    let (_dir, broker, partitions) = with_partitions(1);
    let partition = &partitions[0];
    let mut dropped = partition.fetch_async(0, &wait_forever());
    assert_eq!(waiter_counts(&partitions), [0], "not polled yet");
    assert!(poll(&mut dropped).is_pending());
    assert!(poll(&mut dropped).is_pending());
    assert_eq!(waiter_counts(&partitions), [1]);
    drop(dropped);
    assert_eq!(waiter_counts(&partitions), [0]);
    assert!(partition.fetch(0, &wait_forever().max_wait(Duration::from_millis(1))).unwrap().is_empty());
    assert_eq!(waiter_counts(&partitions), [0], "after the deadline");
    let mut woken = partition.fetch_async(0, &wait_forever());
    assert!(poll(&mut woken).is_pending());
    append(partition);
    assert!(poll(&mut woken).is_ready());
    assert_eq!(waiter_counts(&partitions), [0]);
    let mut ended = partition.fetch_async(1, &wait_forever());
    assert!(poll(&mut ended).is_pending());
    broker.close().unwrap();
    assert!(poll(&mut ended).is_ready());
    assert_eq!(waiter_counts(&partitions), [0]);
}

/// Registering would take the waiter list's lock, which a fetch with enough data must not need.
#[test]
fn fetch_with_enough_data_never_registers_a_waiter() {
    let (_dir, _broker, partitions) = with_partitions(2);
    partitions.iter().for_each(append);
    let options = wait_forever().min_bytes(1);
    assert!(!partitions[0].fetch(0, &options).unwrap().is_empty());
    let mut future = partitions[0].fetch_async(0, &options);
    assert!(poll(&mut future).is_ready());
    let mut fetcher = Fetcher::new(options);
    for partition in &partitions {
        fetcher.add(Arc::clone(partition), 0).unwrap();
    }
    assert_eq!(fetcher.fetch().len(), 2);
    let mut all = fetcher.fetch_async();
    assert!(poll(&mut all).is_ready());
    assert_eq!(waiter_counts(&partitions), [0, 0], "no fetch should be registered, although the futures still exist");
}

#[test]
fn waiting_fetch_registers_with_each_of_its_partitions() {
    let (_dir, _broker, partitions) = with_partitions(3);
    let mut fetcher = Fetcher::new(wait_forever());
    for partition in &partitions {
        fetcher.add(Arc::clone(partition), 0).unwrap();
    }
    for is_woken in [false, true] {
        let mut future = fetcher.fetch_async();
        assert!(poll(&mut future).is_pending());
        assert_eq!(waiter_counts(&partitions), [1, 1, 1]);
        if is_woken {
            append(&partitions[1]);
            assert!(poll(&mut future).is_ready());
            assert_eq!(waiter_counts(&partitions), [0, 0, 0]);
        }
        drop(future);
        assert_eq!(waiter_counts(&partitions), [0, 0, 0]);
    }
    fetcher.waker().wake();
    fetcher.fetch();
    assert_eq!(waiter_counts(&partitions), [0, 0, 0]);
}

/// An event that happens to a partition between a fetch's read and its registration.
type PartitionEvent = fn(&Arc<Partition>);

/// The check after registration must detect an event that happened after the read.
#[test]
fn partition_change_just_before_fetch_waits_is_not_missed() {
    let (_dir, _broker, partitions) = with_partitions(2);
    let limits = partitions[0].fetch_limits();
    let now = Some(partitions[0].clock().instant());
    let read = |partition: &Arc<Partition>, offset| {
        FetchAttempt::new(&wait_forever(), limits).read(partition, offset, &wait_forever()).unwrap()
    };
    let events: [(PartitionEvent, bool); 3] =
        [(|_| {}, false), (append, true), (|partition| Partition::close_together(&[partition]).unwrap(), true)];
    for (event, is_woken) in events {
        let found: Vec<_> = partitions.iter().map(|partition| read(partition, partition.log_end().unwrap())).collect();
        let waiter = Arc::new(Waiter::default());
        event(&partitions[1]);
        let parked =
            DelayedFetch::new(&waiter, partitions.iter().zip(found.iter().map(Some)).map(|(p, f)| (&**p, f)), 1);
        assert_eq!(waiter.wait_until(now), is_woken);
        drop(parked);
    }
}

/// If one read fails while a fetch starts to wait, the fetch must either fail or wait only for the missing bytes.
#[test]
fn read_error_does_not_make_a_fetch_wait_longer() {
    use crate::broker::BackgroundMode;
    use crate::clock::SystemClock;
    use crate::config::BrokerConfig;
    use crate::sys::FaultyDisk;
    use crate::types::ReadMode;
    let mut wrong = Vec::new();
    for reads in (0..40).step_by(search_size(3, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(300);
        {
            let broker = Broker::open(&path).unwrap();
            broker.create_topic("t", 1, config).unwrap();
            let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
            for _ in 0..12 {
                append(&partition);
            }
            broker.close().unwrap();
        }
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let config = BrokerConfig::new().read_mode(ReadMode::Pread);
        let broker =
            Broker::open_configured(&path, Arc::new(disk), Arc::new(SystemClock), config, BackgroundMode::Threads)
                .unwrap();
        let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
        let total_len = 12 * 69;
        let len = partition.fetch(0, &FetchOptions::new()).unwrap().len();
        let mut future = partition.fetch_async(0, &wait_forever().min_bytes(len + 1));
        *faults.reads_until_failure.lock() = Some(reads);
        let first = poll(&mut future);
        let was_hit = faults.reads_until_failure.lock().take().is_none();
        if first.is_ready() {
            continue;
        }
        append(&partition); // supplies the one missing byte
        let still_waiting = waiter_counts(std::slice::from_ref(&partition))[0];
        if still_waiting != 0 {
            wrong.push(format!("read {reads} (hit: {was_hit}, {len} of {total_len} bytes): the fetch was not woken"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
