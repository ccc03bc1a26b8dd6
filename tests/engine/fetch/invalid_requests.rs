//! Fetches with extreme arguments or stale handles. Each has a defined result, and none panics.

use std::sync::Arc;
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{BrokerConfig, ErrorKind, FetchOptions, Fetcher, IsolationLevel, Offset};

use crate::support::{SimulatedBroker, TestDir, WakeCounter, no_fsync, ready, send_batch, tp};

const SIZES: [usize; 6] = [0, 1, 1000, i32::MAX as usize, i64::MAX as usize, usize::MAX];

/// Combines extreme sizes and waits with offsets inside the log, at its ends and far outside it.
#[test]
fn fetch_handles_every_combination_of_extreme_options() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    for _ in 0..3 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    partition.delete_records(5).unwrap();
    let broker_max = 57_671_680;
    for (min_bytes, max_bytes, of_partition) in SIZES
        .into_iter()
        .flat_map(|min| SIZES.map(|max| (min, max)))
        .flat_map(|(min, max)| SIZES.map(|of_partition| (min, max, of_partition)))
    {
        for wait in [Duration::ZERO, Duration::from_nanos(1), Duration::from_secs(u64::MAX), Duration::MAX] {
            for offset in [Offset::MIN, -1, 0, 4, 5, 9, 10, 29, 30, 31, Offset::MAX] {
                let options = FetchOptions::new().min_bytes(min_bytes).max_bytes(max_bytes).max_wait(wait);
                let options = options.max_partition_bytes(of_partition);
                let poll = WakeCounter::new().poll(&mut partition.fetch_async(offset, &options));
                let what = format!("{options:?} at {offset}");
                if !(5..=30).contains(&offset) {
                    let (log_start, high_watermark, log_end) = (5, 30, 30);
                    let kind = ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark, log_end };
                    assert_eq!(ready(poll).unwrap_err().kind(), &kind, "{what}");
                    continue;
                }
                let available = 3000 - 1000 * (offset as usize / 10);
                let limit = max_bytes.min(of_partition).min(broker_max);
                let found = if available == 0 { 0 } else { (limit / 1000 * 1000).clamp(1000, available) };
                let counts = if found < available { found.max(limit) } else { found };
                let is_enough = min_bytes.min(max_bytes).min(broker_max) <= counts;
                if poll.is_pending() {
                    assert!(!is_enough && !wait.is_zero(), "{what} should not wait");
                } else {
                    assert!(is_enough || wait <= Duration::from_nanos(1), "{what} should wait");
                    assert_eq!(ready(poll).unwrap().len(), found, "{what}");
                }
            }
        }
    }
}

#[test]
fn one_nanosecond_max_wait_expires() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    let options = FetchOptions::new().max_wait(Duration::from_nanos(1));
    assert!(partition.fetch(0, &options).unwrap().is_empty());
    assert!(crate::support::block_on(partition.fetch_async(0, &options)).unwrap().is_empty());
    let mut fetcher = Fetcher::new(options);
    fetcher.add(partition, 0).unwrap();
    assert!(fetcher.fetch()[0].as_ref().unwrap().is_empty());
}

#[test]
fn partition_handle_stays_invalid_after_topic_is_recreated() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    send_batch(&simulated.broker, 0, 1000);
    let old = simulated.broker.partition(&tp(0)).unwrap();
    let waiting = FetchOptions::new().max_wait(Duration::MAX);
    let unknown = ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: Some(0) };
    simulated.broker.delete_topic("t").unwrap();
    for _ in 0..2 {
        for offset in [-1, 0, 5, 10, 11] {
            assert_eq!(old.fetch(offset, &waiting).unwrap_err().kind(), &unknown);
            let poll = WakeCounter::new().poll(&mut old.fetch_async(offset, &waiting));
            assert_eq!(ready(poll).unwrap_err().kind(), &unknown);
        }
        let _ = simulated.broker.create_topic("t", 1, no_fsync());
    }
    assert!(simulated.broker.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new()).unwrap().is_empty());
}

#[test]
fn fetcher_position_below_new_log_start_is_out_of_range() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    for _ in 0..2 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    let mut fetcher = Fetcher::new(FetchOptions::new().max_wait(Duration::MAX));
    fetcher.add(Arc::clone(&partition), 3).unwrap();
    partition.delete_records(20).unwrap();
    for _ in 0..2 {
        let error = fetcher.fetch().remove(0).unwrap_err();
        let ErrorKind::OffsetOutOfRange { requested: 3, log_start, log_end: 20, .. } = *error.kind() else {
            panic!("{error}")
        };
        assert_eq!(log_start, 20, "the error should report where to resume");
    }
    fetcher.seek(&tp(0), 20).unwrap();
    assert!(WakeCounter::new().poll(&mut fetcher.fetch_async()).is_pending());
    fetcher.seek(&tp(0), -5).unwrap(); // an invalid offset fails only when it is fetched
    assert!(fetcher.fetch()[0].is_err());
}

#[test]
fn dropping_broker_fails_waiting_fetches() {
    let disk = SimulatedDisk::new();
    let store = TestDir::new();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new().read_mode(crate::read_mode())).unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let (mut future, wakes) = crate::support::pending_fetch(&partition, 0, FetchOptions::new());
    drop(broker);
    assert_eq!(wakes.count(), 1);
    assert_eq!(ready(wakes.poll(&mut future)).unwrap_err().kind(), &ErrorKind::Closed);
}

/// No notification arrives when another process appends, so an async fetch that would have to wait fails instead.
#[test]
fn only_blocking_fetch_can_wait_on_a_read_only_partition() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_batch(&broker, 0, 1000);
    let read_only = crate::support::open_read_only(store.dir.path()).unwrap();
    let partition = read_only.partition(&tp(0)).unwrap();
    let waiting = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted).max_wait(Duration::MAX);
    assert_eq!(ready(WakeCounter::new().poll(&mut partition.fetch_async(0, &waiting))).unwrap().len(), 1000);
    let error = ready(WakeCounter::new().poll(&mut partition.fetch_async(10, &waiting))).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    assert_eq!(error.partition(), Some(&tp(0)));
    let mut fetcher = Fetcher::new(waiting.clone());
    fetcher.add(Arc::clone(&partition), 10).unwrap();
    let error = ready(WakeCounter::new().poll(&mut fetcher.fetch_async())).remove(0).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    // A blocking fetch sees the owner's appends.
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| partition.fetch(10, &waiting).unwrap().len());
        let many = scope.spawn(|| fetcher.fetch().remove(0).unwrap().len());
        send_batch(&broker, 0, 1000);
        assert_eq!((reader.join().unwrap(), many.join().unwrap()), (1000, 1000));
    });
}

/// The read-only partition comes after a local one in the fetcher. Nothing would wake the task for it.
#[test]
fn async_fetcher_returns_error_for_read_only_partition_instead_of_waiting() {
    let (here, elsewhere) = (SimulatedBroker::with_topic(1, no_fsync()), TestDir::new());
    let broker = elsewhere.open();
    broker.create_topic("other", 1, no_fsync()).unwrap();
    let read_only = crate::support::open_read_only(elsewhere.dir.path()).unwrap();
    let mut fetcher = Fetcher::new(FetchOptions::new().max_wait(Duration::MAX));
    fetcher.add(here.broker.partition(&tp(0)).unwrap(), 0).unwrap();
    let other = thalweg::TopicPartition::new("other", 0);
    fetcher.add(read_only.partition(&other).unwrap(), 0).unwrap();
    let results = ready(WakeCounter::new().poll(&mut fetcher.fetch_async()));
    assert!(results[0].as_ref().unwrap().is_empty());
    let error = results[1].as_ref().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    assert_eq!(error.partition(), Some(&other));
}
