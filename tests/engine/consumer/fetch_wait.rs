//! `fetch.min.bytes` and `fetch.max.wait.ms` of a consumer.

use std::thread;
use std::time::Duration;

use thalweg::scheduler::elapsed;
use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig};

use crate::support::{SimulatedBroker, TestDir, assert_elapsed, in_virtual_time, no_fsync, send_batch, tp};

const MAX_WAIT: Duration = Duration::from_millis(500);

fn assigned(broker: &Broker, partitions: i32, min_bytes: usize, max_wait: Duration) -> Consumer {
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config.fetch_min_bytes(min_bytes).fetch_max_wait(max_wait)).unwrap();
    consumer.assign(&(0..partitions).map(tp).collect::<Vec<_>>()).unwrap();
    consumer
}

fn poll(consumer: &mut Consumer) -> usize {
    consumer.poll(Duration::ZERO).unwrap().len()
}

/// The minimum applies to the sum over all partitions.
#[test]
fn poll_returns_nothing_until_fetch_min_bytes_are_available() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let mut consumer = assigned(&simulated.broker, 2, 3000, Duration::from_secs(3600));
    for partition in [0, 1] {
        send_batch(&simulated.broker, partition, 1000);
        assert_eq!(poll(&mut consumer), 0);
    }
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(poll(&mut consumer), 30);
    // The count restarts from the new positions.
    send_batch(&simulated.broker, 1, 1000);
    assert_eq!(poll(&mut consumer), 0);
    send_batch(&simulated.broker, 1, 5000);
    assert_eq!(poll(&mut consumer), 20);
}

/// The wait starts at the first poll that finds too few bytes, and continues across polls.
#[test]
fn fetch_max_wait_expires_across_zero_timeout_polls() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut consumer = assigned(&simulated.broker, 1, 3000, MAX_WAIT);
    send_batch(&simulated.broker, 0, 1000);
    for _ in 0..4 {
        assert_eq!(poll(&mut consumer), 0);
        simulated.advance(MAX_WAIT / 5);
    }
    simulated.advance(MAX_WAIT / 4);
    assert_eq!(poll(&mut consumer), 10);
    // The next wait starts from zero.
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(poll(&mut consumer), 0);
    simulated.advance(MAX_WAIT / 2);
    assert_eq!(poll(&mut consumer), 0);
    simulated.advance(MAX_WAIT);
    assert_eq!(poll(&mut consumer), 10);
}

#[test]
fn fetch_max_wait_accumulates_across_short_polls() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let mut consumer = assigned(&broker, 1, 3000, MAX_WAIT);
        send_batch(&broker, 0, 1000);
        let start = elapsed();
        assert_eq!([(); 4].map(|()| consumer.poll(MAX_WAIT * 3 / 10).unwrap().len()), [0, 0, 0, 10]);
        assert_elapsed(start, MAX_WAIT);
    });
}

#[test]
fn long_poll_returns_when_fetch_max_wait_expires() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let mut consumer = assigned(&broker, 1, 3000, MAX_WAIT);
        send_batch(&broker, 0, 1000);
        let start = elapsed();
        assert_eq!(consumer.poll(Duration::from_secs(3600)).unwrap().len(), 10);
        assert_elapsed(start, MAX_WAIT);
    });
}

/// The minimum applies to the fetch, not to each poll.
#[test]
fn buffered_records_are_returned_regardless_of_fetch_min_bytes() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(4);
    let config = config.fetch_min_bytes(1000).fetch_max_wait(Duration::from_secs(3600));
    let mut consumer = simulated.broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!((0..5).map(|_| poll(&mut consumer)).collect::<Vec<_>>(), [4, 4, 2, 0, 0]);
}

/// With a minimum of 0, `poll` still waits for a record.
#[test]
fn blocked_poll_returns_records_for_any_fetch_min_bytes() {
    for (min_bytes, max_wait) in [(0, MAX_WAIT), (1, MAX_WAIT), (2000, MAX_WAIT * 1000), (1000, Duration::ZERO)] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let mut consumer = assigned(&broker, 1, min_bytes, max_wait);
        thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let poll = |consumer: &mut Consumer| consumer.poll(Duration::from_secs(60)).unwrap().len();
                let mut sum = 0;
                while sum < 20 {
                    sum += poll(&mut consumer);
                }
                sum
            });
            send_batch(&broker, 0, 1000);
            send_batch(&broker, 0, 1000);
            assert_eq!(reader.join().unwrap(), 20);
        });
    }
}

/// Returns the CPU time of this thread, in hundredths of a second.
fn ticks() -> u64 {
    if cfg!(not(target_os = "linux")) {
        return 0; // not available on this platform
    }
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields: Vec<_> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// Asserts that a poll that finds too few bytes uses almost no CPU time.
fn assert_idle(min_bytes: usize, max_wait: Duration, batches: usize) {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = assigned(&broker, 1, min_bytes, max_wait);
    for _ in 0..batches {
        send_batch(&broker, 0, 1000);
    }
    let before = ticks();
    assert!(consumer.poll(Duration::from_millis(500)).unwrap().is_empty());
    let took = ticks() - before;
    assert!(took <= 5, "{min_bytes} bytes, {max_wait:?}: {took} of 50 ticks");
}

#[test]
fn idle_poll_does_not_spin_with_fetch_min_bytes() {
    assert_idle(5000, Duration::from_secs(10), 0);
    assert_idle(5000, Duration::from_secs(10), 1);
    assert_idle(5000, Duration::from_millis(100), 0);
}

#[test]
fn idle_poll_does_not_spin_with_zero_fetch_min_bytes() {
    assert_idle(0, MAX_WAIT, 0);
}

#[test]
fn idle_poll_does_not_spin_with_zero_fetch_max_wait() {
    assert_idle(5000, Duration::ZERO, 0);
}

/// `fetch.min.bytes` is capped at `fetch.max.bytes`, which is zero here.
#[test]
fn idle_poll_does_not_spin_with_zero_fetch_max_bytes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).fetch_max_bytes(0);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    let before = ticks();
    assert!(consumer.poll(Duration::from_millis(500)).unwrap().is_empty());
    assert!(ticks() - before <= 5);
}

#[test]
fn records_after_idle_period_wait_at_most_fetch_max_wait() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut consumer = assigned(&simulated.broker, 1, 3000, MAX_WAIT);
    assert!(consumer.poll(MAX_WAIT * 10).unwrap().is_empty());
    send_batch(&simulated.broker, 0, 1000);
    let polls = (1..20).find(|_| !consumer.poll(MAX_WAIT / 5).unwrap().is_empty());
    assert!(polls.is_some_and(|polls| polls <= 6), "{polls:?}");
}

#[test]
fn out_of_range_fetch_settings_are_rejected() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let invalid = [
        ConsumerConfig::new().fetch_min_bytes(1 << 31),
        ConsumerConfig::new().fetch_min_bytes(usize::MAX),
        ConsumerConfig::new().fetch_max_wait(Duration::MAX),
        ConsumerConfig::new().fetch_max_wait(Duration::from_millis(1 << 31)),
    ];
    for config in invalid {
        let error = simulated.broker.consumer(config).unwrap_err();
        assert!(matches!(error.kind(), thalweg::ErrorKind::InvalidConfig { .. }), "{error}");
    }
    let largest = Duration::from_millis((1 << 31) - 1);
    let mut consumer = assigned(&simulated.broker, 1, (1 << 31) - 1, largest);
    assert_eq!(poll(&mut consumer), 0);
}
