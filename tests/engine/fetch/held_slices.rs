//! Fetched data that a reader holds while its segments are deleted.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thalweg::{Broker, FetchOptions, Fetched, Partition, Records, TopicConfig};

use crate::support::{TestDir, no_fsync, send_batch, tp};

/// Returns a configuration with two 1000-byte batches per segment.
fn small() -> TopicConfig {
    no_fsync().internal_segment_bytes(2000).retention(None)
}

/// Every kind of handle to fetched data, with copies of the bytes for comparison.
struct HeldData {
    fetched: Fetched,
    records: Records,
    slices: Vec<Bytes>,
    value: Bytes,
    copies: Vec<Vec<u8>>,
}

impl HeldData {
    fn new(partition: &Arc<Partition>) -> Self {
        let fetched = partition.fetch(0, &FetchOptions::new()).unwrap();
        let records = fetched.decode(true).unwrap();
        let slices: Vec<_> = fetched.slices().collect();
        assert!(slices.len() > 2);
        let value = records.share(records.iter().nth(13).unwrap().value().unwrap()).unwrap();
        let copies = slices.iter().map(|slice| slice.to_vec()).collect();
        HeldData { fetched, records, slices, value, copies }
    }

    fn check(&self) {
        assert_eq!(self.slices, self.copies);
        assert!(self.fetched.slices().eq(self.copies.iter().map(|copy| Bytes::copy_from_slice(copy))));
        assert_eq!(self.fetched.decode(true).unwrap().len(), 100); // also verifies the checksums
        assert!(self.records.iter().map(|record| record.offset()).eq(0..100));
        assert!(self.records.iter().all(|record| record.value().unwrap().iter().all(|byte| *byte == 7)));
        assert!(self.value.iter().all(|byte| *byte == 7));
    }

    /// Drops the handles one by one, and asserts that the segments stay mapped until the last one is dropped.
    fn release(self, store: &TestDir, broker: Option<&Broker>) {
        let pinned = || broker.map_or(1, |broker| broker.stats().pinned_bytes);
        self.check();
        drop(self.fetched);
        drop(self.slices);
        assert!(!holds_segments() || maps_deleted(store) && 0 < pinned());
        assert!(self.records.iter().count() == 100);
        drop(self.records);
        assert!(
            !holds_segments() || maps_deleted(store) && 0 < pinned(),
            "the shared value should still pin its segment"
        );
        assert_eq!(self.value[0], 7);
        drop(self.value);
        assert!(!maps_deleted(store), "unmapped");
        assert!(broker.is_none_or(|broker| broker.stats().pinned_bytes == 0));
    }
}

/// Returns whether this process maps a deleted segment of `store`.
fn maps_deleted(store: &TestDir) -> bool {
    let dir = store.dir.path().to_str().unwrap();
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    maps.lines().any(|line| line.contains(dir) && line.contains(".log") && line.ends_with("(deleted)"))
}

fn logs(store: &TestDir) -> usize {
    let Ok(files) = fs::read_dir(store.dir.path().join("t-0")) else { return 0 };
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|extension| extension == "log")).count()
}

/// Writes ten batches in five segments, and fetches all of them.
fn held(store: &TestDir) -> (Broker, Arc<Partition>, HeldData) {
    let broker = store.open_with_topic(1, small());
    for _ in 0..10 {
        send_batch(&broker, 0, 1000);
    }
    let partition = broker.partition(&tp(0)).unwrap();
    assert_eq!(logs(store), 5);
    let held = HeldData::new(&partition);
    (broker, partition, held)
}

/// The control case for the other tests in this module.
#[test]
fn deleted_segments_are_unmapped_when_no_reader_uses_them() {
    let store = TestDir::new();
    let (_broker, partition, held) = held(&store);
    drop(held);
    assert!(!maps_deleted(&store));
    partition.delete_records(100).unwrap();
    assert!(!maps_deleted(&store));
}

#[test]
fn fetched_slices_stay_readable_after_segment_roll() {
    let store = TestDir::new();
    let (broker, _, held) = held(&store);
    for _ in 0..20 {
        send_batch(&broker, 0, 1000);
    }
    assert_eq!(logs(&store), 15);
    held.check();
}

#[test]
fn fetched_slices_stay_readable_after_retention_deletes_their_segments() {
    let store = TestDir::new();
    let (broker, _, held) = held(&store);
    broker.alter_topic("t", small().retention_bytes(Some(0))).unwrap();
    for _ in 0..2 {
        send_batch(&broker, 0, 1000);
    }
    broker.enforce_retention().unwrap();
    assert!(logs(&store) <= 1);
    held.release(&store, Some(&broker));
}

#[test]
fn fetched_slices_stay_readable_after_delete_records() {
    let store = TestDir::new();
    let (broker, partition, held) = held(&store);
    partition.delete_records(100).unwrap();
    assert_eq!(logs(&store), 1);
    held.release(&store, Some(&broker));
}

#[test]
fn fetched_slices_stay_readable_after_topic_is_recreated() {
    let store = TestDir::new();
    let (broker, partition, held) = held(&store);
    broker.delete_topic("t").unwrap();
    drop(partition);
    assert_eq!(logs(&store), 0);
    broker.create_topic("t", 1, small()).unwrap();
    for _ in 0..4 {
        send_batch(&broker, 0, 1200);
    }
    held.release(&store, Some(&broker));
    assert_eq!(broker.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new()).unwrap().len(), 4800);
}

#[test]
fn fetched_slices_stay_readable_after_broker_restart() {
    let store = TestDir::new();
    let (broker, partition, held) = held(&store);
    broker.close().unwrap();
    held.check();
    drop(partition);
    let broker = store.open();
    send_batch(&broker, 0, 1000);
    broker.partition(&tp(0)).unwrap().delete_records(110).unwrap();
    held.check();
    assert!(!holds_segments() || maps_deleted(&store));
    held.release(&store, None);
}

#[test]
fn waiting_fetch_does_not_keep_deleted_segments_mapped() {
    let store = TestDir::new();
    let (broker, partition, held) = held(&store);
    drop(held);
    let options = FetchOptions::new().min_bytes(1 << 20).max_bytes(1 << 30).max_partition_bytes(1 << 30);
    let (future, _) = crate::support::pending_fetch(&partition, 0, options);
    partition.delete_records(100).unwrap();
    assert!(!maps_deleted(&store));
    assert_eq!(broker.stats().pinned_bytes, 0);
    drop(future);
}

/// Returns whether fetched data points into memory maps. In `pread` mode it is a copy, which pins nothing.
fn holds_segments() -> bool {
    crate::read_mode() == thalweg::ReadMode::Mmap
}

#[test]
fn stats_report_how_long_readers_have_kept_deleted_segments_mapped() {
    let simulated = crate::support::SimulatedBroker::with_topic(1, small());
    for _ in 0..4 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    let fetched = partition.fetch(0, &FetchOptions::new()).unwrap();
    partition.delete_records(20).unwrap();
    simulated.advance(Duration::from_secs(60));
    let stats = simulated.broker.stats();
    if !holds_segments() {
        assert_eq!((stats.pinned_bytes, stats.oldest_pin), (0, None));
        return;
    }
    assert_eq!(stats.pinned_bytes, 2000);
    assert!(stats.oldest_pin.is_some_and(|age| (60..61).contains(&age.as_secs())), "{stats}");
    drop(fetched);
    assert_eq!(simulated.broker.stats().oldest_pin, None);
}
