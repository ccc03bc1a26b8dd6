//! Fetching several partitions with a `Fetcher`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Fault, OperationKind};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, ConsumerConfig, ErrorKind, FetchOptions, Fetcher, Offset, TopicConfig,
};

use crate::search_size::search_size;
use crate::support::{SimulatedBroker, TestDir, WakeCounter, block_on, no_fsync, ready, send_batch, tp};

fn fetcher(broker: &Broker, options: FetchOptions, positions: &[(i32, Offset)]) -> Fetcher {
    let mut fetcher = Fetcher::new(options);
    for (partition, offset) in positions {
        fetcher.add(broker.partition(&tp(*partition)).unwrap(), *offset).unwrap();
    }
    fetcher
}

fn waiting(min_bytes: usize) -> FetchOptions {
    FetchOptions::new().min_bytes(min_bytes).max_wait(Duration::MAX)
}

type FetchResults = Vec<thalweg::Result<thalweg::Fetched>>;

/// Returns the size of each result in bytes, or `None` for an error.
fn lens(results: &FetchResults) -> Vec<Option<usize>> {
    results.iter().map(|result| result.as_ref().ok().map(|fetched| fetched.len())).collect()
}

fn fetch_order(fetcher: &Fetcher) -> Vec<i32> {
    fetcher.positions().map(|(partition, _)| partition.partition()).collect()
}

/// Moves each partition's position past the fetched data.
fn advance(fetcher: &mut Fetcher, results: &FetchResults) {
    for fetched in results.iter().flatten() {
        fetcher.seek(fetched.partition(), fetched.next_offset()).unwrap();
    }
}

/// Only the first partition with data is guaranteed a batch that exceeds the limits.
#[test]
fn first_partition_with_data_returns_one_batch_even_if_it_exceeds_byte_limits() {
    let simulated = SimulatedBroker::with_topic(4, no_fsync());
    for partition in [1, 2, 2] {
        send_batch(&simulated.broker, partition, 1000);
    }
    // Partition 0 is empty, 1 and 2 have data, and 3 is out of range. Neither 0 nor 3 uses up the guarantee.
    for (order, expected) in [
        ([(0, 0), (1, 0), (2, 0)], [Some(0), Some(1000), Some(0)]),
        ([(2, 0), (1, 0), (0, 0)], [Some(1000), Some(0), Some(0)]),
        ([(3, 99), (2, 0), (1, 0)], [None, Some(1000), Some(0)]),
        ([(1, 10), (3, 99), (2, 5)], [Some(0), None, Some(1000)]),
        ([(2, 10), (3, -1), (1, 0)], [Some(1000), None, Some(0)]),
    ] {
        for options in [
            FetchOptions::new().max_bytes(0),
            FetchOptions::new().max_bytes(999),
            FetchOptions::new().max_partition_bytes(0),
            FetchOptions::new().max_partition_bytes(999),
        ] {
            let results = fetcher(&simulated.broker, options.clone(), &order).fetch();
            assert_eq!(lens(&results), expected, "{order:?} with {options:?}");
        }
    }
}

/// A partition whose batch does not fit gets an empty result, not an error, and still reports its log start and high
/// watermark.
#[test]
fn later_partitions_of_fetch_share_what_remains_of_max_bytes() {
    let simulated = SimulatedBroker::with_topic(3, no_fsync());
    for partition in [0, 0, 0, 1, 1, 1, 2, 2] {
        send_batch(&simulated.broker, partition, 1000);
    }
    simulated.broker.partition(&tp(2)).unwrap().delete_records(3).unwrap();
    let order = [(0, 0), (1, 0), (2, 3)];
    for (max_bytes, partition_limit, expected) in [
        (8000, 8000, [3000, 3000, 2000]),
        (5999, 8000, [3000, 2000, 0]),
        (5000, 8000, [3000, 2000, 0]),
        (3000, 8000, [3000, 0, 0]),
        (2999, 8000, [2000, 0, 0]), // less than one batch is left for the other partitions
        (8000, 2000, [2000, 2000, 2000]),
        (5500, 2000, [2000, 2000, 1000]),
        (8000, 999, [1000, 0, 0]),
        (0, 0, [1000, 0, 0]),
        (usize::MAX, usize::MAX, [3000, 3000, 2000]),
    ] {
        let options = FetchOptions::new().max_bytes(max_bytes).max_partition_bytes(partition_limit);
        let results = fetcher(&simulated.broker, options, &order).fetch();
        assert_eq!(lens(&results), expected.map(Some), "max_bytes {max_bytes}, max_partition_bytes {partition_limit}");
        let ends = results.iter().map(|result| result.as_ref().unwrap());
        let ends: Vec<_> = ends.map(|fetched| (fetched.log_start(), fetched.high_watermark())).collect();
        assert_eq!(ends, [(0, 30), (0, 30), (3, 20)]);
    }
}

/// Partitions that returned records or an error move to the end, and keep their relative order.
#[test]
fn fetcher_moves_partitions_that_returned_data_to_end_of_fetch_order() {
    let simulated = SimulatedBroker::with_topic(5, no_fsync());
    for partition in [1, 3, 4] {
        send_batch(&simulated.broker, partition, 1000);
    }
    let positions = [(0, 0), (1, 0), (2, 99), (3, 0), (4, 0)];
    let mut all = fetcher(&simulated.broker, FetchOptions::new().max_bytes(2000), &positions);
    let results = all.fetch();
    assert_eq!(lens(&results), [Some(0), Some(1000), None, Some(1000), Some(0)]);
    let of = |result: &thalweg::Result<thalweg::Fetched>| match result {
        Ok(fetched) => fetched.partition().partition(),
        Err(error) => error.partition().unwrap().partition(),
    };
    assert_eq!(results.iter().map(of).collect::<Vec<_>>(), [0, 1, 2, 3, 4], "results should be in fetch order");
    assert_eq!(fetch_order(&all), [0, 4, 1, 2, 3]);
    // The positions did not move, so the same data is fetched in the new order.
    assert_eq!(lens(&all.fetch()), [Some(0), Some(1000), Some(1000), None, Some(0)]);
    assert_eq!(fetch_order(&all), [0, 3, 4, 1, 2]);
}

/// One partition fills the whole budget by itself, and the others get an occasional batch.
#[test]
fn fetcher_does_not_let_busy_partition_starve_quiet_ones() {
    const PARTITIONS: i32 = 6;
    for (hot, first) in (0..PARTITIONS).step_by(search_size(5, 1)).flat_map(|hot| [(hot, 0), (hot, 3)]) {
        let simulated = SimulatedBroker::with_topic(PARTITIONS, no_fsync());
        let trickling: Vec<_> = (0..PARTITIONS).filter(|partition| *partition != hot).collect();
        let order: Vec<_> = (0..PARTITIONS).map(|number| ((number + first) % PARTITIONS, 0)).collect();
        let mut fetcher = fetcher(&simulated.broker, FetchOptions::new().max_bytes(1000), &order);
        for _ in 0..200 {
            send_batch(&simulated.broker, hot, 1000);
        }
        let mut hot_bytes = 0;
        for round in 0..8 {
            // Alternately write to all quiet partitions and to one of them.
            let sent: Vec<_> = if round % 2 == 0 { trickling.clone() } else { vec![trickling[round / 2]] };
            for partition in sent.iter() {
                send_batch(&simulated.broker, *partition, 1000);
            }
            let mut served = Vec::new();
            for _ in 0..PARTITIONS {
                let results = fetcher.fetch();
                served.extend(results.iter().flatten().filter(|f| !f.is_empty()).map(|f| f.partition().partition()));
                advance(&mut fetcher, &results);
            }
            assert!(sent.iter().all(|partition| served.contains(partition)), "sent to {sent:?}, but served {served:?}");
            hot_bytes += served.iter().filter(|partition| **partition == hot).count();
        }
        assert!(hot_bytes >= 8, "the busy partition must be served too: {hot_bytes}");
    }
}

/// One partition fills the whole budget by itself, and the others get an occasional batch.
#[test]
fn consumer_does_not_let_busy_partition_starve_quiet_ones() {
    const PARTITIONS: i32 = 5;
    for hot in 0..PARTITIONS {
        let simulated = SimulatedBroker::with_topic(PARTITIONS, no_fsync());
        let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).fetch_max_bytes(1000);
        let mut consumer = simulated.broker.consumer(config).unwrap();
        consumer.assign(&(0..PARTITIONS).map(tp).collect::<Vec<_>>()).unwrap();
        for _ in 0..100 {
            send_batch(&simulated.broker, hot, 1000);
        }
        for round in 0..5 {
            let sent: Vec<_> =
                (0..PARTITIONS).filter(|partition| *partition != hot && (round + partition) % 2 == 0).collect();
            for partition in sent.iter() {
                send_batch(&simulated.broker, *partition, 1000);
            }
            let mut served = Vec::new();
            for _ in 0..PARTITIONS {
                served.extend(consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.partition()));
            }
            assert!(sent.iter().all(|partition| served.contains(partition)), "sent to {sent:?}, but served {served:?}");
            assert!(served.contains(&hot));
        }
    }
}

/// A fetcher without partitions also returns immediately.
#[test]
fn error_in_one_partition_completes_multi_partition_fetch_immediately() {
    let simulated = SimulatedBroker::with_topic(3, no_fsync());
    send_batch(&simulated.broker, 1, 1000);
    for (third, is_ready) in [(99, true), (-1, true), (0, false)] {
        let mut fetcher = fetcher(&simulated.broker, waiting(5000), &[(0, 0), (1, 0), (2, third)]);
        let mut future = fetcher.fetch_async();
        let poll = WakeCounter::new().poll(&mut future);
        assert_eq!(poll.is_ready(), is_ready);
        if is_ready {
            let results = ready(poll);
            assert_eq!(lens(&results), [Some(0), Some(1000), None]);
            assert_eq!(results[2].as_ref().unwrap_err().partition(), Some(&tp(2)));
        }
    }
    let mut nothing = Fetcher::new(waiting(1));
    assert!(nothing.fetch().is_empty());
    assert!(ready(WakeCounter::new().poll(&mut nothing.fetch_async())).is_empty());
}

#[test]
fn fetch_is_woken_once_when_bytes_summed_over_partitions_reach_min_bytes() {
    for (min_bytes, batches) in [(1, 1), (1000, 1), (1001, 2), (3000, 3), (3500, 4), (10_000, 10)] {
        let simulated = SimulatedBroker::with_topic(3, no_fsync().internal_segment_bytes(1500));
        send_batch(&simulated.broker, 1, 1000);
        let mut fetcher = fetcher(&simulated.broker, waiting(min_bytes), &[(0, 0), (1, 10), (2, 0)]);
        let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
        assert!(wakes.poll(&mut future).is_pending());
        for number in 0..batches {
            assert_eq!(wakes.count(), 0, "{number} batches, {min_bytes} bytes");
            send_batch(&simulated.broker, number % 3, 1000);
        }
        assert_eq!(wakes.count(), 1, "{min_bytes} bytes");
        send_batch(&simulated.broker, 0, 1000);
        assert_eq!(wakes.count(), 1);
        let results = ready(wakes.poll(&mut future));
        assert_eq!(results.iter().flatten().map(|fetched| fetched.len() as i32).sum::<i32>(), 1000 * (batches + 1));
    }
}

#[test]
fn partition_counts_toward_min_bytes_only_up_to_its_limit() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    for _ in 0..3 {
        send_batch(&simulated.broker, 0, 1000);
    }
    let mut fetcher = fetcher(&simulated.broker, waiting(3500).max_partition_bytes(2000), &[(0, 0), (1, 0)]);
    let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    for _ in 0..5 {
        send_batch(&simulated.broker, 0, 1000);
    }
    assert_eq!(wakes.count(), 0, "bytes beyond the partition's limit must not count");
    send_batch(&simulated.broker, 1, 1000);
    assert_eq!(wakes.count(), 0);
    send_batch(&simulated.broker, 1, 1000);
    assert_eq!(wakes.count(), 1);
    assert_eq!(lens(&ready(wakes.poll(&mut future))), [Some(2000), Some(2000)]);
}

/// Covers topic deletion, record deletion, a failed sync and closing the broker.
#[test]
fn partition_failure_completes_waiting_fetch_with_its_error() {
    let ways: [fn(&SimulatedBroker); 4] = [
        |simulated| simulated.broker.delete_topic("t").unwrap(),
        |simulated| assert!(simulated.broker.partition(&tp(1)).unwrap().delete_records(10).is_ok()),
        |simulated| {
            send_batch(&simulated.broker, 1, 1000);
            simulated.disk.fail(Fault::of(OperationKind::Sync).for_ever());
            simulated.sync_all();
        },
        |_| {},
    ];
    for (number, way) in ways.into_iter().enumerate() {
        let simulated = SimulatedBroker::with_topic(2, TopicConfig::new());
        simulated.broker.create_topic("other", 1, no_fsync()).unwrap();
        for partition in [0, 1] {
            send_batch(&simulated.broker, partition, 1000);
        }
        simulated.sync_all();
        let mut fetcher = fetcher(&simulated.broker, waiting(5000), &[(0, 0), (1, if number == 2 { 10 } else { 5 })]);
        let other = thalweg::TopicPartition::new("other", 0);
        fetcher.add(simulated.broker.partition(&other).unwrap(), 0).unwrap();
        let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
        assert!(wakes.poll(&mut future).is_pending());
        way(&simulated);
        if number == 3 {
            let SimulatedBroker { broker, .. } = simulated;
            broker.close().unwrap();
        }
        assert!(wakes.count() >= 1);
        let results = ready(wakes.poll(&mut future));
        let kinds = results.iter().map(|result| result.as_ref().map(|fetched| fetched.len()).map_err(|e| e.kind()));
        match (number, &kinds.collect::<Vec<_>>()[..]) {
            (
                0,
                [Err(ErrorKind::UnknownTopicOrPartition { .. }), Err(ErrorKind::UnknownTopicOrPartition { .. }), Ok(0)],
            )
            | (1, [Ok(1000), Err(ErrorKind::OffsetOutOfRange { requested: 5, log_start: 10, .. }), Ok(0)])
            | (2, [Ok(1000), Err(ErrorKind::Storage { .. }), Ok(0)])
            | (3, [Ok(1000), Ok(1000), Err(ErrorKind::Closed)]) => {}
            // In `pread` mode, nothing can be read after the broker has closed.
            (3, [Err(ErrorKind::Closed), ..]) if crate::read_mode() == thalweg::ReadMode::Pread => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn multi_partition_fetch_returns_when_max_wait_expires() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let options = FetchOptions::new().min_bytes(5000).max_wait(Duration::from_millis(500));
    let mut fetcher = fetcher(&simulated.broker, options, &[(0, 0), (1, 0)]);
    let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    send_batch(&simulated.broker, 1, 1000);
    simulated.advance(Duration::from_millis(480));
    assert!(wakes.poll(&mut future).is_pending());
    assert_eq!(wakes.count(), 0);
    simulated.advance(Duration::from_millis(20));
    assert_eq!(wakes.count(), 1);
    assert_eq!(lens(&ready(wakes.poll(&mut future))), [Some(0), Some(1000)]);
}

#[test]
fn dropping_pending_future_leaves_fetcher_unchanged() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let mut fetcher = fetcher(&simulated.broker, waiting(1), &[(0, 0), (1, 0)]);
    let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    drop(future);
    assert_eq!(Arc::strong_count(&wakes), 1, "the waker should have been released");
    send_batch(&simulated.broker, 1, 1000);
    assert_eq!(wakes.count(), 0);
    assert_eq!(fetch_order(&fetcher), [0, 1]);
    assert_eq!(lens(&fetcher.fetch()), [Some(0), Some(1000)]);
    assert_eq!(fetch_order(&fetcher), [0, 1]);
}

/// Covers both the future and the blocking call.
#[test]
fn fetcher_waker_interrupts_current_wait() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    send_batch(&simulated.broker, 0, 1000);
    let mut fetcher = fetcher(&simulated.broker, waiting(5000), &[(0, 0), (1, 0)]);
    let waker = fetcher.waker();
    let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    waker.wake();
    assert_eq!(wakes.count(), 1);
    assert_eq!(lens(&ready(wakes.poll(&mut future))), [Some(1000), Some(0)]);
    drop(future);
    // The wake-up is consumed, so the next fetch waits again.
    let mut future = fetcher.fetch_async();
    assert!(wakes.poll(&mut future).is_pending());
    drop(future);

    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut fetcher = self::fetcher(&broker, waiting(1), &[(0, 0)]);
    for _ in 0..100 {
        // The result is the same whether the wake-up comes before or during the wait.
        let waker = fetcher.waker();
        thread::scope(|scope| {
            scope.spawn(move || waker.wake());
            assert_eq!(lens(&fetcher.fetch()), [Some(0)]);
        });
        let waker = fetcher.waker();
        thread::scope(|scope| {
            scope.spawn(move || waker.wake());
            assert_eq!(lens(&block_on(fetcher.fetch_async())), [Some(0)]);
        });
    }
}

#[test]
fn early_wakeup_interrupts_only_the_next_waiting_fetch() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut fetcher = fetcher(&simulated.broker, waiting(1), &[(0, 0)]);
    send_batch(&simulated.broker, 0, 1000);
    let waker = fetcher.waker();
    waker.wake();
    waker.wake();
    assert_eq!(lens(&fetcher.fetch()), [Some(1000)]); // does not wait
    fetcher.seek(&tp(0), 10).unwrap();
    assert_eq!(lens(&fetcher.fetch()), [Some(0)]);
    assert!(WakeCounter::new().poll(&mut fetcher.fetch_async()).is_pending());
    waker.wake();
    assert_eq!(lens(&ready(WakeCounter::new().poll(&mut fetcher.fetch_async()))), [Some(0)]);
    assert!(WakeCounter::new().poll(&mut fetcher.fetch_async()).is_pending());
}

#[test]
fn wakeup_arriving_together_with_records_does_not_interrupt_next_fetch() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut fetcher = fetcher(&simulated.broker, waiting(1), &[(0, 0)]);
    let waker = fetcher.waker();
    let (mut future, wakes) = (fetcher.fetch_async(), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    waker.wake();
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(lens(&ready(wakes.poll(&mut future))), [Some(1000)]);
    drop(future);
    fetcher.seek(&tp(0), 10).unwrap();
    assert!(wakes.poll(&mut fetcher.fetch_async()).is_pending());
}

#[test]
fn fetcher_rejects_duplicate_and_unknown_partitions() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let mut fetcher = fetcher(&simulated.broker, FetchOptions::new(), &[(0, 7)]);
    let again = simulated.broker.partition(&tp(0)).unwrap();
    let error = fetcher.add(Arc::clone(&again), 0).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    assert_eq!(error.partition(), Some(&tp(0)));
    assert_eq!(fetcher.positions().collect::<Vec<_>>(), [(&tp(0), 7)], "the position should be unchanged");
    let error = fetcher.seek(&tp(1), 0).unwrap_err();
    let kind = ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: Some(1) };
    assert_eq!(error.kind(), &kind);
    assert!(!fetcher.remove(&tp(1)));
    assert!(fetcher.remove(&tp(0)));
    fetcher.add(again, 0).unwrap();
    // The partition of a recreated topic can be added only after the old one is removed.
    simulated.broker.delete_topic("t").unwrap();
    simulated.broker.create_topic("t", 1, no_fsync()).unwrap();
    send_batch(&simulated.broker, 0, 1000);
    assert_eq!(lens(&fetcher.fetch()), [None]);
    let recreated = simulated.broker.partition(&tp(0)).unwrap();
    fetcher.add(Arc::clone(&recreated), 0).unwrap_err();
    assert!(fetcher.remove(&tp(0)));
    fetcher.add(recreated, 0).unwrap();
    assert_eq!(lens(&fetcher.fetch()), [Some(1000)]);
}

#[test]
fn fetcher_reads_every_record_once_in_order_under_load() {
    const PARTITIONS: i32 = 3;
    const BATCHES: i64 = 150;
    let store = TestDir::new();
    let broker = store.open_with(BrokerConfig::new());
    broker.create_topic("t", PARTITIONS, no_fsync().internal_segment_bytes(20_000).retention(None)).unwrap();
    thread::scope(|scope| {
        for is_async in [false, true] {
            let broker = &broker;
            scope.spawn(move || {
                let positions: Vec<_> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
                let options = FetchOptions::new().min_bytes(1000).max_bytes(3000).max_wait(Duration::from_secs(60));
                let mut fetcher = fetcher(broker, options, &positions);
                let mut next = [0; PARTITIONS as usize];
                while next.iter().sum::<i64>() < 10 * BATCHES * i64::from(PARTITIONS) {
                    let results = if is_async { block_on(fetcher.fetch_async()) } else { fetcher.fetch() };
                    assert!(
                        results.iter().flatten().any(|fetched| !fetched.is_empty()),
                        "the fetch timed out after a minute"
                    );
                    for fetched in results.iter().flatten() {
                        let records = fetched.decode(true).unwrap();
                        let next = &mut next[fetched.partition().partition() as usize];
                        assert!(records.iter().map(|record| record.offset()).eq(*next..fetched.next_offset()));
                        *next = fetched.next_offset();
                    }
                    advance(&mut fetcher, &results);
                }
            });
        }
        for partition in 0..PARTITIONS {
            let broker = &broker;
            scope.spawn(move || (0..BATCHES).for_each(|_| send_batch(broker, partition, 1000)));
        }
    });
}

/// A task waker that interrupts the fetcher when it is dropped.
struct WakesWhenDropped(thalweg::fetch::Waker);

#[expect(clippy::manual_noop_waker, reason = "this waker acts when it is dropped")]
impl Wake for WakesWhenDropped {
    fn wake(self: Arc<Self>) {}
}

impl Drop for WakesWhenDropped {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// Dropping a waker runs application code, so the fetcher must not hold a lock while it does so.
#[test]
fn destructor_of_replaced_waker_can_call_fetcher_without_deadlock() {
    let (ended, has_ended) = std::sync::mpsc::channel();
    // A separate thread turns a deadlock into a test failure.
    thread::spawn(move || {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let mut fetcher = fetcher(&simulated.broker, waiting(1), &[(0, 0)]);
        let waker = fetcher.waker();
        let mut future = fetcher.fetch_async();
        let first = Waker::from(Arc::new(WakesWhenDropped(waker)));
        assert!(Pin::new(&mut future).poll(&mut Context::from_waker(&first)).is_pending());
        drop(first); // the future now holds the last reference
        let second = WakeCounter::new();
        let mut is_pending = second.poll(&mut future).is_pending();
        if is_pending {
            is_pending = second.poll(&mut future).is_pending();
        }
        assert!(!is_pending, "dropping the first waker should have interrupted the fetch");
        ended.send(()).unwrap();
    });
    has_ended.recv_timeout(Duration::from_secs(20)).expect("the poll should not deadlock");
}
