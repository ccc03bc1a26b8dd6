//! Tests that waiting fetches are woken even if the operation that changed their partition fails.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::future::FetchFuture;
use super::options::FetchOptions;
use crate::broker::Broker;
use crate::clock::SystemClock;
use crate::config::TopicConfig;
use crate::error::ErrorKind;
use crate::record::BatchBuilder;
use crate::sync::Arc;
use crate::sys::{Faults, FaultyDisk};
use crate::topic::partition::Partition;
use crate::types::{Compression, Durability, TopicPartition};

/// Creates a partition with three batches, each in its own segment if `segment_bytes` is small, and a pending fetch
/// that waits for more data.
fn pending_fetch(segment_bytes: u64) -> (tempfile::TempDir, Broker, Arc<Faults>, Arc<Partition>, FetchFuture) {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let faults = disk.faults();
    let broker =
        Broker::open_with_disk_and_clock(&dir.path().join("data"), Arc::new(disk), Arc::new(SystemClock)).unwrap();
    let retention_bytes = (segment_bytes < 1 << 20).then_some(0); // it would roll a large segment early
    let config = TopicConfig::new().durability(Durability::Os).retention_bytes(retention_bytes);
    let config = config.internal_segment_bytes(segment_bytes);
    broker.create_topic("t", 1, config).unwrap();
    let partition = broker.engine().topics.partition(&TopicPartition::new("t", 0)).unwrap();
    for _ in 0..3 {
        append(&partition, 100);
    }
    partition.sync_to(3).unwrap();
    while partition.log().unwrap().has_unsealed_rolled_segments() {
        std::thread::yield_now(); // the background thread is still sealing
    }
    let options = FetchOptions::new().min_bytes(usize::MAX).max_partition_bytes(usize::MAX).max_wait(Duration::MAX);
    let mut future = partition.fetch_async(0, &options);
    assert!(poll(&mut future).is_pending());
    (dir, broker, faults, partition, future)
}

fn append(partition: &Arc<Partition>, len: usize) {
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, Some(&vec![7; len]), std::iter::empty());
    partition.append(builder.finish(Compression::None, None).unwrap(), Durability::Os, true).unwrap();
}

fn poll(future: &mut FetchFuture) -> Poll<crate::error::Result<crate::log::Fetched>> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// The removal of the files fails after the log start has durably moved and the segments have left the log.
#[test]
fn retention_wakes_waiting_fetch_even_if_file_removal_fails() {
    let (_dir, _broker, faults, partition, mut future) = pending_fetch(256);
    *faults.next_remove_error.lock() = Some(io::ErrorKind::Other);
    partition.enforce_retention().unwrap_err();
    assert_eq!(partition.log_start().unwrap(), 3);
    let Poll::Ready(outcome) = poll(&mut future) else { panic!("the fetch at offset 0 was not woken") };
    assert!(matches!(outcome.unwrap_err().kind(), ErrorKind::OffsetOutOfRange { .. }));
}

/// A failed checkpoint write fails the log, so no more records can arrive.
#[test]
fn log_failure_during_retention_wakes_a_waiting_fetch() {
    let (_dir, _broker, faults, partition, mut future) = pending_fetch(256);
    *faults.next_rename_error.lock() = Some(io::ErrorKind::Other);
    partition.enforce_retention().unwrap_err();
    partition.log().unwrap().check_not_failed().unwrap_err();
    assert!(poll(&mut future).is_ready(), "the fetch was not woken by the log's failure");
}

#[test]
fn log_failure_during_checkpoint_wakes_a_waiting_fetch() {
    let (_dir, broker, faults, partition, mut future) = pending_fetch(1 << 30);
    // This makes a checkpoint due, but is too little for an append to request one from the background thread.
    for _ in 0..8 {
        append(&partition, 1_000_000);
    }
    *faults.next_rename_error.lock() = Some(io::ErrorKind::Other);
    broker.engine().topics.run_maintenance();
    partition.log().unwrap().check_not_failed().unwrap_err();
    assert!(poll(&mut future).is_ready(), "the fetch was not woken by the log's failure");
}
