//! Delayed fetches of one partition, polled manually on a simulated disk and clock.

use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{BrokerConfig, Error, ErrorKind, FetchOptions, Fetched, Partition, TopicConfig};

use crate::support::{SimulatedBroker, TestDir, WakeCounter, block_on, no_fsync, pending_fetch, ready, send_batch, tp};

const FOREVER: Duration = Duration::MAX;

/// Creates a topic whose records are visible immediately. If `many` is set, each 1000-byte batch gets its own segment.
fn with_segments(many: bool) -> (SimulatedBroker, Arc<Partition>) {
    with_topic(no_fsync().internal_segment_bytes(if many { 1500 } else { 1 << 20 }))
}

fn with_topic(topic: TopicConfig) -> (SimulatedBroker, Arc<Partition>) {
    let simulated = SimulatedBroker::with_topic(1, topic);
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    (simulated, partition)
}

fn at_least(bytes: usize) -> FetchOptions {
    FetchOptions::new().min_bytes(bytes)
}

/// Asserts that the fetch has completed with `bytes` bytes.
#[track_caller]
fn assert_bytes(poll: Poll<thalweg::Result<Fetched>>, bytes: usize) {
    assert_eq!(ready(poll).unwrap().len(), bytes);
}

fn unknown() -> ErrorKind {
    ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: Some(0) }
}

/// The reasons are a zero `max_wait`, a zero `min_bytes`, enough data, and an error.
#[test]
fn async_fetch_is_ready_immediately_when_it_need_not_wait() {
    let (simulated, partition) = with_segments(false);
    let poll = |offset, options: FetchOptions| WakeCounter::new().poll(&mut partition.fetch_async(offset, &options));
    let waiting = || FetchOptions::new().max_wait(FOREVER);
    assert_bytes(poll(0, FetchOptions::new()), 0);
    assert_bytes(poll(0, at_least(usize::MAX)), 0);
    assert_bytes(poll(0, waiting().min_bytes(0)), 0);
    assert_bytes(poll(0, waiting().max_bytes(0)), 0); // min_bytes is capped at max_bytes
    assert!(poll(0, waiting()).is_pending());
    for offset in [1, -1, i64::MAX] {
        let kind = ErrorKind::OffsetOutOfRange { requested: offset, log_start: 0, high_watermark: 0, log_end: 0 };
        assert_eq!(ready(poll(offset, waiting())).unwrap_err().kind(), &kind);
    }
    send_batch(&simulated.broker, 0, 1000);
    assert_bytes(poll(0, waiting()), 1000);
    assert_bytes(poll(0, waiting().min_bytes(1000)), 1000);
    assert!(poll(0, waiting().min_bytes(1001)).is_pending());
    // The blocking call does the same.
    assert_eq!(partition.fetch(0, &waiting().min_bytes(1000)).unwrap().len(), 1000);
    assert_eq!(partition.fetch(10, &waiting().min_bytes(0)).unwrap().len(), 0);
    assert_eq!(partition.fetch(10, &at_least(1)).unwrap().len(), 0);
}

#[test]
fn waiting_fetch_fails_when_topic_is_deleted() {
    for found in [0, 1] {
        let (simulated, partition) = with_segments(false);
        for _ in 0..found {
            send_batch(&simulated.broker, 0, 1000);
        }
        let (mut future, wakes) = pending_fetch(&partition, 0, at_least(5000));
        simulated.broker.delete_topic("t").unwrap();
        assert_eq!(wakes.count(), 1);
        assert_eq!(ready(wakes.poll(&mut future)).unwrap_err().kind(), &unknown(), "with {found} batches");
    }
}

/// The fetch returns the available data, or `Closed` if there is none.
#[test]
fn waiting_fetch_completes_when_broker_closes() {
    for found in [0, 1] {
        let (simulated, partition) = with_segments(false);
        for _ in 0..found {
            send_batch(&simulated.broker, 0, 1000);
        }
        let (mut future, wakes) = pending_fetch(&partition, 0, at_least(5000));
        simulated.broker.close().unwrap();
        assert_eq!(wakes.count(), 1);
        let outcome = ready(wakes.poll(&mut future));
        match found {
            0 => assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::Closed),
            _ => assert_eq!(outcome.unwrap().len(), 1000),
        }
        // A new fetch fails instead of waiting.
        let outcome = partition.fetch(10 * found, &at_least(1).max_wait(FOREVER));
        assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::Closed);
        // A fetch without a wait still returns data.
        assert_eq!(partition.fetch(0, &at_least(5000)).unwrap().len() as i64, 1000 * found);
    }
}

#[test]
fn waiting_fetch_completes_when_log_fails() {
    for found in [0, 1] {
        let (simulated, partition) = with_topic(TopicConfig::new());
        for _ in 0..found {
            send_batch(&simulated.broker, 0, 1000);
        }
        simulated.sync_all();
        let (mut future, wakes) = pending_fetch(&partition, 0, at_least(5000));
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!(wakes.count(), 0);
        simulated.disk.fail(Fault::of(OperationKind::Sync).for_ever());
        simulated.sync_all();
        assert_eq!(wakes.count(), 1);
        let outcome = ready(wakes.poll(&mut future));
        let is_failure = |error: &Error| matches!(error.kind(), ErrorKind::Storage { .. });
        match found {
            0 => assert!(is_failure(outcome.as_ref().unwrap_err()), "{outcome:?}"),
            _ => assert_eq!(outcome.unwrap().len(), 1000),
        }
        let error = partition.fetch(10 * found, &at_least(1).max_wait(FOREVER)).unwrap_err();
        assert!(is_failure(&error), "{error}");
        assert_eq!(partition.fetch(0, &at_least(5000)).unwrap().len() as i64, 1000 * found);
    }
}

#[test]
fn fetch_above_high_watermark_waits_until_its_offset_is_visible() {
    for segment_bytes in [1 << 20, 1500] {
        let (simulated, partition) = with_topic(TopicConfig::new().internal_segment_bytes(segment_bytes));
        send_batch(&simulated.broker, 0, 1000);
        simulated.sync_all();
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!((partition.high_watermark().unwrap(), partition.log_end().unwrap()), (10, 20));
        let mut readers: Vec<_> = (10..=20).map(|offset| pending_fetch(&partition, offset, at_least(1))).collect();
        simulated.sync_all();
        let (mut at_the_end, wakes_at_the_end) = readers.pop().unwrap();
        for ((mut future, wakes), offset) in readers.into_iter().zip(10..) {
            assert_eq!(wakes.count(), 1, "{offset}");
            let records = ready(wakes.poll(&mut future)).unwrap().decode(true).unwrap();
            assert!(records.iter().map(|record| record.offset()).eq(offset..20));
        }
        assert_eq!(wakes_at_the_end.count(), 0, "the high watermark has only reached this reader's offset");
        assert!(wakes_at_the_end.poll(&mut at_the_end).is_pending());
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!(wakes_at_the_end.count(), 0, "the batch is not durable yet");
        simulated.sync_all();
        assert_eq!(wakes_at_the_end.count(), 1);
        assert_bytes(wakes_at_the_end.poll(&mut at_the_end), 1000);
    }
}

/// Bytes count the same whether they arrive in the current segment or in later ones.
#[test]
fn waiting_fetch_is_woken_once_when_min_bytes_is_reached() {
    for (many_segments, offset, min_bytes) in [false, true]
        .into_iter()
        .flat_map(|many| [0, 5, 10, 13].map(|offset| (many, offset)))
        .flat_map(|(many, offset)| [1, 999, 1000, 1001, 2000, 2500, 3000, 4001].map(|bytes| (many, offset, bytes)))
    {
        let (simulated, partition) = with_segments(many_segments);
        send_batch(&simulated.broker, 0, 1000);
        send_batch(&simulated.broker, 0, 1000);
        let first = offset / 10 * 1000; // the whole first batch counts, even if the offset is inside it
        let from_offset = |count: usize| count * 1000 - first;
        let options = at_least(min_bytes).max_wait(FOREVER);
        let (mut future, wakes) = (partition.fetch_async(offset as i64, &options), WakeCounter::new());
        let mut count = 2;
        let is_satisfied = min_bytes <= from_offset(2);
        if !is_satisfied {
            assert!(wakes.poll(&mut future).is_pending());
            while from_offset(count) < min_bytes {
                assert_eq!(wakes.count(), 0, "{min_bytes} from {offset}, {count} batches");
                send_batch(&simulated.broker, 0, 1000);
                count += 1;
            }
            assert_eq!(wakes.count(), 1, "{min_bytes} from {offset}, {count} batches");
            send_batch(&simulated.broker, 0, 1000);
            count += 1;
            assert_eq!(wakes.count(), 1);
        }
        assert_bytes(wakes.poll(&mut future), from_offset(count));
    }
}

#[test]
fn spurious_polls_of_fetch_future_do_not_lose_wakeup() {
    let (simulated, partition) = with_segments(true);
    let (mut future, wakes) = pending_fetch(&partition, 0, at_least(3000));
    for _ in 0..2 {
        send_batch(&simulated.broker, 0, 1000);
        assert!(wakes.poll(&mut future).is_pending());
        assert_eq!(wakes.count(), 0);
    }
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(wakes.count(), 1);
    assert_bytes(wakes.poll(&mut future), 3000);
}

#[test]
fn bytes_beyond_partition_limit_do_not_count_toward_min_bytes() {
    let (simulated, partition) = with_segments(false);
    let options = at_least(3000).max_partition_bytes(1500).max_wait(Duration::from_millis(500));
    let (mut future, wakes) = (partition.fetch_async(0, &options), WakeCounter::new());
    for _ in 0..5 {
        assert!(wakes.poll(&mut future).is_pending());
        send_batch(&simulated.broker, 0, 1000);
    }
    let before = wakes.count();
    for _ in 0..20 {
        send_batch(&simulated.broker, 0, 1000);
    }
    assert_eq!(wakes.count(), before, "appends beyond the limit must not wake the task");
    simulated.advance(Duration::from_secs(1));
    assert_eq!(wakes.count(), before + 1);
    assert_bytes(wakes.poll(&mut future), 1000);
}

/// Waiting longer could not make the result larger.
#[test]
fn batch_exceeding_max_bytes_completes_waiting_fetch() {
    let (simulated, partition) = with_segments(false);
    let (mut future, wakes) = pending_fetch(&partition, 0, at_least(1400).max_bytes(1500));
    send_batch(&simulated.broker, 0, 1000);
    assert!(wakes.poll(&mut future).is_pending());
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(wakes.count(), 1);
    assert_bytes(wakes.poll(&mut future), 1000);
}

/// After a roll, the high watermark still lies in the old segment (KAFKA-3159).
#[test]
fn segment_roll_without_new_records_does_not_wake_waiting_fetch() {
    let age = Duration::from_secs(60);
    let (simulated, partition) = with_topic(no_fsync().segment_roll_timer(true).segment_age(age));
    send_batch(&simulated.broker, 0, 1000);
    let (mut future, wakes) = pending_fetch(&partition, 10, at_least(1));
    simulated.disk.clock().advance(10 * age);
    let before = simulated.broker.stats().segments;
    Background::of(&simulated.broker).tick();
    simulated.sync_all();
    assert_eq!(simulated.broker.stats().segments, before + 1, "the segment should have rolled");
    assert_eq!(wakes.count(), 0);
    assert!(wakes.poll(&mut future).is_pending());
    let (mut after_roll, wakes_after_roll) = pending_fetch(&partition, 10, at_least(1500));
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!((wakes.count(), wakes_after_roll.count()), (1, 0));
    assert_bytes(wakes.poll(&mut future), 1000);
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(wakes_after_roll.count(), 1);
    assert_bytes(wakes_after_roll.poll(&mut after_roll), 2000);
}

#[test]
fn waiting_fetch_fails_when_log_start_passes_its_offset() {
    for many_segments in [false, true] {
        let (simulated, partition) = with_segments(many_segments);
        for _ in 0..3 {
            send_batch(&simulated.broker, 0, 1000);
        }
        let (mut below, wakes_below) = pending_fetch(&partition, 19, at_least(5000));
        let (mut inside, wakes_inside) = pending_fetch(&partition, 25, at_least(2000));
        let (mut at_the_end, wakes_at_the_end) = pending_fetch(&partition, 30, at_least(2000));
        partition.delete_records(25).unwrap();
        assert_eq!(wakes_below.count(), 1);
        let kind = ErrorKind::OffsetOutOfRange { requested: 19, log_start: 25, high_watermark: 30, log_end: 30 };
        assert_eq!(ready(wakes_below.poll(&mut below)).unwrap_err().kind(), &kind);
        // The other fetches check again, and keep waiting for the same number of bytes.
        assert!(wakes_inside.poll(&mut inside).is_pending());
        assert!(wakes_at_the_end.poll(&mut at_the_end).is_pending());
        partition.delete_records(30).unwrap(); // the log is empty now
        let kind = ErrorKind::OffsetOutOfRange { requested: 25, log_start: 30, high_watermark: 30, log_end: 30 };
        assert_eq!(ready(wakes_inside.poll(&mut inside)).unwrap_err().kind(), &kind);
        assert!(wakes_at_the_end.poll(&mut at_the_end).is_pending());
        let before = wakes_at_the_end.count();
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!(wakes_at_the_end.count(), before);
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!(wakes_at_the_end.count(), before + 1);
        assert_bytes(wakes_at_the_end.poll(&mut at_the_end), 2000);
    }
}

#[test]
fn waiting_fetch_fails_when_retention_deletes_its_offset() {
    let (simulated, partition) = with_segments(true);
    for _ in 0..5 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let (mut future, wakes) = pending_fetch(&partition, 0, at_least(50_000));
    let topic = no_fsync().internal_segment_bytes(1500).retention(None).retention_bytes(Some(2000));
    simulated.broker.alter_topic("t", topic).unwrap();
    assert!(wakes.poll(&mut future).is_pending());
    assert!(simulated.broker.enforce_retention().unwrap() > 0);
    let error = ready(wakes.poll(&mut future)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { requested: 0, .. }), "{error}");
}

#[test]
fn fetch_returns_available_data_exactly_at_max_wait() {
    for (batches, bytes) in [(0, 0), (2, 2000)] {
        let (simulated, partition) = with_segments(true);
        let options = at_least(5000).max_wait(Duration::from_millis(500));
        let (mut future, wakes) = (partition.fetch_async(0, &options), WakeCounter::new());
        simulated.advance(Duration::from_secs(60)); // max_wait starts at the first poll
        assert!(wakes.poll(&mut future).is_pending());
        for _ in 0..batches {
            send_batch(&simulated.broker, 0, 1000);
        }
        simulated.advance(Duration::from_millis(480));
        assert_eq!(wakes.count(), 0);
        assert!(wakes.poll(&mut future).is_pending());
        simulated.advance(Duration::from_millis(20));
        assert_eq!(wakes.count(), 1);
        assert_bytes(wakes.poll(&mut future), bytes);
    }
}

#[test]
fn retrying_fetch_does_not_restart_max_wait() {
    let (simulated, partition) = with_segments(true);
    let options = at_least(5000).max_wait(Duration::from_millis(500));
    let (mut future, wakes) = (partition.fetch_async(0, &options), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    for round in 1..=4 {
        send_batch(&simulated.broker, 0, 1000);
        simulated.advance(Duration::from_millis(110));
        partition.delete_records(0).unwrap(); // wakes all waiting fetches
        assert_eq!(wakes.count(), round);
        assert!(wakes.poll(&mut future).is_pending());
    }
    simulated.advance(Duration::from_millis(70)); // 500 ms in total
    assert_eq!(wakes.count(), 5);
    assert_bytes(wakes.poll(&mut future), 4000);
}

#[test]
fn dropped_fetch_unregisters_and_releases_its_references() {
    let (simulated, partition) = with_segments(true);
    let handles = Arc::strong_count(&partition);
    for _ in 0..100 {
        let (future, wakes) = pending_fetch(&partition, 0, at_least(1));
        assert!(Arc::strong_count(&wakes) > 1 && Arc::strong_count(&partition) > handles);
        drop(future);
        assert_eq!((Arc::strong_count(&wakes), Arc::strong_count(&partition)), (1, handles));
    }
    let (dropped, wakes_dropped) = pending_fetch(&partition, 0, at_least(1));
    let (mut kept, wakes_kept) = pending_fetch(&partition, 0, at_least(1));
    drop(dropped);
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!((wakes_dropped.count(), wakes_kept.count()), (0, 1));
    assert_bytes(wakes_kept.poll(&mut kept), 1000);
    // A future that was never polled registers nothing.
    drop(partition.fetch_async(20, &at_least(1).max_wait(FOREVER)));
    drop(kept);
    assert_eq!(Arc::strong_count(&partition), handles);
}

#[test]
fn fetch_future_wakes_the_waker_of_its_most_recent_poll() {
    let (simulated, partition) = with_segments(false);
    let (mut future, first) = pending_fetch(&partition, 0, at_least(1));
    let second = WakeCounter::new();
    assert!(second.poll(&mut future).is_pending());
    assert_eq!(Arc::strong_count(&first), 1, "the first waker should have been released");
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!((first.count(), second.count()), (0, 1));
    // Any task can then collect the result.
    assert_bytes(first.poll(&mut future), 1000);
}

#[test]
fn async_fetch_sees_records_appended_before_its_first_poll() {
    let (simulated, partition) = with_segments(false);
    let mut future = partition.fetch_async(0, &at_least(1).max_wait(FOREVER));
    send_batch(&simulated.broker, 0, 1000);
    let wakes = WakeCounter::new();
    assert_bytes(wakes.poll(&mut future), 1000);
    assert_eq!(wakes.count(), 0);
}

/// Blocking and async readers race with several writers. Each reader must get every byte, at least `min_bytes` at a
/// time.
#[test]
fn no_fetch_wakeup_is_lost_under_load() {
    const WRITERS: usize = 3;
    const BATCHES: usize = 400;
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new());
    broker.create_topic("t", 1, no_fsync().internal_segment_bytes(20_000).retention(None)).unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let total = WRITERS * BATCHES * 200;
    let read_all = |min_bytes: usize, fetch: &dyn Fn(i64, &FetchOptions) -> thalweg::Result<Fetched>| {
        let (mut offset, mut sum) = (0, 0);
        while sum < total {
            let options = at_least(min_bytes.min(total - sum)).max_wait(Duration::from_secs(60));
            let fetched = fetch(offset, &options).unwrap();
            assert!(fetched.len() >= min_bytes.min(total - sum), "the fetch returned early or timed out");
            sum += fetched.len();
            offset = fetched.next_offset();
        }
        assert_eq!(sum, total);
    };
    thread::scope(|scope| {
        for min_bytes in [1, 200, 1000, 7000] {
            let (partition, read_all) = (&partition, &read_all);
            scope.spawn(move || read_all(min_bytes, &|offset, options| partition.fetch(offset, options)));
            scope.spawn(move || {
                read_all(min_bytes, &|offset, options| block_on(partition.fetch_async(offset, options)))
            });
        }
        for _ in 0..WRITERS {
            scope.spawn(|| {
                for _ in 0..BATCHES {
                    send_small(&broker);
                }
            });
        }
    });
}

/// Appends one batch of 200 bytes.
fn send_small(broker: &thalweg::Broker) {
    let record = thalweg::ProducerRecord::new("t", &[7; 130]).partition(0).timestamp(1000);
    crate::support::producer(broker).send(record).unwrap().wait().unwrap();
}

#[test]
fn blocking_fetch_is_woken_by_partition_state_changes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    let in_thread = |offset, min_bytes| {
        let partition = Arc::clone(&partition);
        thread::spawn(move || partition.fetch(offset, &at_least(min_bytes).max_wait(FOREVER)))
    };
    // The results are the same whether or not the thread is already waiting.
    let records = in_thread(0, 400);
    send_small(&broker);
    send_small(&broker);
    assert_eq!(records.join().unwrap().unwrap().len(), 400);
    let below_start = in_thread(1, 400);
    partition.delete_records(2).unwrap();
    assert!(matches!(below_start.join().unwrap().unwrap_err().kind(), ErrorKind::OffsetOutOfRange { .. }));
    broker.create_topic("other", 1, no_fsync()).unwrap();
    let other = broker.partition(&thalweg::TopicPartition::new("other", 0)).unwrap();
    let closed = thread::spawn(move || other.fetch(0, &at_least(1).max_wait(FOREVER)));
    let deleted = in_thread(2, 1);
    broker.delete_topic("t").unwrap();
    assert_eq!(deleted.join().unwrap().unwrap_err().kind(), &unknown());
    broker.close().unwrap();
    assert_eq!(closed.join().unwrap().unwrap_err().kind(), &ErrorKind::Closed);
}

/// A thousand fetches wait, each with a different `min_bytes`.
#[test]
fn append_wakes_only_fetches_whose_min_bytes_is_reached() {
    const BATCHES: usize = 20;
    let (simulated, partition) = with_segments(true);
    let mut waiting: Vec<_> = (1..=50 * BATCHES)
        .map(|number| {
            let min_bytes = 20 * number; // each batch satisfies 50 fetches
            let (future, wakes) = pending_fetch(&partition, 0, at_least(min_bytes));
            (min_bytes, future, wakes)
        })
        .collect();
    for batches in 1..=BATCHES {
        send_batch(&simulated.broker, 0, 1000);
        for (min_bytes, _, wakes) in &waiting {
            assert_eq!(wakes.count(), usize::from(*min_bytes <= 1000 * batches), "{min_bytes} of {batches} batches");
        }
    }
    for (_, future, wakes) in &mut waiting {
        assert_bytes(wakes.poll(future), 1000 * BATCHES);
    }
}

/// Lowering the durability makes unsynced records visible.
#[test]
fn lowering_topic_durability_wakes_fetches_waiting_for_unsynced_records() {
    let (simulated, partition) = with_topic(TopicConfig::new());
    let (mut future, wakes) = pending_fetch(&partition, 0, at_least(1000));
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!((wakes.count(), partition.high_watermark().unwrap()), (0, 0));
    simulated.broker.alter_topic("t", no_fsync()).unwrap();
    assert_eq!(partition.high_watermark().unwrap(), 10);
    assert_eq!(wakes.count(), 1);
    assert_bytes(wakes.poll(&mut future), 1000);
}

#[test]
fn fetch_returns_at_end_of_sealed_segment_when_cross_segment_fetch_is_disabled() {
    let simulated = SimulatedBroker::new(BrokerConfig::new().fetch_cross_segments(false));
    simulated.broker.create_topic("t", 1, no_fsync().internal_segment_bytes(2500)).unwrap();
    let partition = simulated.broker.partition(&tp(0)).unwrap();
    for _ in 0..3 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let options = at_least(3000).max_wait(FOREVER);
    assert_bytes(WakeCounter::new().poll(&mut partition.fetch_async(0, &options)), 2000);
    // In the active segment the fetch waits, whether the next batch goes into that segment or a new one.
    let (mut future, wakes) = pending_fetch(&partition, 20, at_least(2000));
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(wakes.count(), 1);
    assert_bytes(wakes.poll(&mut future), 2000);
    let (mut future, wakes) = pending_fetch(&partition, 40, at_least(1000));
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(wakes.count(), 1);
    assert_bytes(wakes.poll(&mut future), 1000);
}
