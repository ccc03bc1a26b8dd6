//! Delivery guarantees: when records are redelivered, when they are lost, and when neither happens.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, ListenerResult, Offset, ProducerRecord, Rebalance,
    RebalanceListener, TopicPartition,
};

use crate::support::{SimulatedBroker, no_fsync, producer, send_each, tp};

const SECOND: Duration = Duration::from_secs(1);

fn manual() -> ConsumerConfig {
    ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest).enable_auto_commit(false)
}

fn automatic() -> ConsumerConfig {
    manual().enable_auto_commit(true).auto_commit_interval(5 * SECOND)
}

fn subscribed(broker: &Broker, config: ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

fn poll(consumer: &mut Consumer) -> Vec<Offset> {
    consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect()
}

fn committed(broker: &Broker) -> Option<Offset> {
    let observer = broker.consumer(manual()).unwrap();
    observer.committed(&[tp(0)]).unwrap()[0].1.as_ref().map(|committed| committed.offset())
}

/// Returns a broker whose topic `t` has `count` records.
fn with_records(count: usize) -> SimulatedBroker {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    send_each(&simulated.broker, (0..count).map(|number| number.to_string()));
    simulated
}

/// Stops the consumer's heartbeats and lets its session expire, as if its machine had crashed.
fn evict(simulated: &SimulatedBroker, consumer: &Consumer) {
    Background::of(&simulated.broker).stop_heartbeats(consumer);
    simulated.advance(46 * SECOND);
}

#[test]
fn records_after_last_commit_are_redelivered() {
    let simulated = with_records(12);
    let mut first = subscribed(&simulated.broker, manual());
    first.poll(Duration::ZERO).unwrap();
    first.commit_sync_offsets(&[(tp(0), 3.into())]).unwrap();
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut second), (3..12).collect::<Vec<_>>());
}

#[test]
fn auto_commit_can_lose_records_handed_to_a_worker_thread() {
    let simulated = with_records(12);
    let mut first = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut first).len(), 12); // passed to a worker that never finishes
    simulated.advance(5 * SECOND);
    assert!(poll(&mut first).is_empty());
    simulated.sync_all();
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, automatic());
    assert!(poll(&mut second).is_empty());
    assert_eq!(committed(&simulated.broker), Some(12));
}

#[test]
fn records_since_last_auto_commit_are_redelivered_after_crash() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut first).len(), 3);
    simulated.advance(4 * SECOND);
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut second), [0, 1, 2]);
}

#[test]
fn clean_rebalance_redelivers_nothing() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, automatic().client_id("b"));
    assert_eq!(poll(&mut first).len(), 3);
    let mut second = subscribed(&simulated.broker, automatic().client_id("a")); // sorts first, so it gets the partition
    let mut repeated = Vec::new();
    for _ in 0..5 {
        repeated.extend([poll(&mut first), poll(&mut second)].concat());
    }
    assert_eq!((first.assignment().len(), second.assignment().len()), (0, 1));
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn close_commits_unprocessed_records_unless_consumer_seeks_back() {
    for seeks in [false, true] {
        let simulated = with_records(12);
        let mut consumer = subscribed(&simulated.broker, automatic());
        assert_eq!(poll(&mut consumer).len(), 12);
        let failed = 5;
        if seeks {
            consumer.seek(&tp(0), failed).unwrap();
        }
        consumer.close().unwrap();
        let mut next = subscribed(&simulated.broker, automatic());
        assert_eq!(poll(&mut next), if seeks { (5..12).collect() } else { Vec::new() });
    }
}

#[test]
fn storing_results_by_offset_deduplicates_redelivered_records() {
    let simulated = with_records(6);
    let mut stored = BTreeMap::new();
    let store = |consumer: &mut Consumer, stored: &mut BTreeMap<_, _>, count: usize| {
        for record in consumer.poll(Duration::ZERO).unwrap().iter().take(count) {
            let key = (record.topic_partition().clone(), record.offset());
            stored.insert(key, record.value().unwrap().to_vec());
        }
    };
    let mut first = subscribed(&simulated.broker, manual());
    store(&mut first, &mut stored, 4); // then fails before committing
    drop(first);
    let mut second = subscribed(&simulated.broker, manual());
    store(&mut second, &mut stored, 6);
    second.commit_sync().unwrap();
    let values: Vec<_> = stored.into_values().map(|value| String::from_utf8(value).unwrap()).collect();
    assert_eq!(values, ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn commit_before_processing_can_lose_records() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut first).len(), 3);
    first.commit_sync().unwrap();
    evict(&simulated, &first); // before any record was processed
    assert!(poll(&mut subscribed(&simulated.broker, manual())).is_empty());
}

#[test]
fn manually_assigned_consumers_overwrite_each_others_commits() {
    let simulated = with_records(9);
    let assigned = |group: &str| {
        let mut consumer = simulated.broker.consumer(manual().group_id(group)).unwrap();
        consumer.assign(&[tp(0)]).unwrap();
        consumer
    };
    let (mut one, mut two, mut other) = (assigned("g"), assigned("g"), assigned("h"));
    one.commit_sync_offsets(&[(tp(0), 7.into())]).unwrap();
    two.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
    other.commit_sync_offsets(&[(tp(0), 5.into())]).unwrap();
    assert_eq!(assigned("g").position(&tp(0)).unwrap(), 2, "the later commit wins");
    assert_eq!(assigned("h").position(&tp(0)).unwrap(), 5);
}

#[test]
fn retrying_old_async_commit_can_rewind_committed_offset() {
    let simulated = with_records(1);
    let mut consumer = simulated.broker.consumer(manual()).unwrap(); // unassigned, or it would notice that the topic was recreated
    let old = vec![(tp(0), 2000.into())];
    // A transient error fails the first commit. Its callback retries after the second commit has succeeded.
    simulated.broker.delete_topic("t").unwrap();
    let again = old.clone();
    consumer.commit_async_offsets(&old).on_complete(move |consumer, _, outcome| {
        assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::RetriableCommitFailed);
        drop(consumer.commit_async_offsets(&again));
    });
    simulated.broker.create_topic("t", 1, no_fsync()).unwrap();
    consumer.commit_sync_offsets(&[(tp(0), 3000.into())]).unwrap();
    simulated.sync_all();
    assert_eq!(committed(&simulated.broker), Some(2000));
}

#[test]
fn stalled_consumer_loses_partitions_after_max_poll_interval() {
    #[derive(Clone, Default)]
    struct LostCounter(std::sync::Arc<std::sync::Mutex<usize>>);
    impl RebalanceListener for LostCounter {
        fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
            *self.0.lock().unwrap() += partitions.len();
            Ok(())
        }
    }
    let simulated = with_records(3);
    let (config, lost) = (manual().max_poll_interval(20 * SECOND), LostCounter::default());
    let mut stuck = simulated.broker.consumer(config).unwrap();
    stuck.subscribe_with(&["t"], lost.clone()).unwrap();
    assert_eq!(poll(&mut stuck).len(), 3);
    simulated.advance(21 * SECOND);
    let mut next = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut next), [0, 1, 2]);
    assert!(matches!(stuck.commit_sync().unwrap_err().kind(), ErrorKind::CommitFailed { .. }));
    assert_eq!(*lost.0.lock().unwrap(), 0);
    stuck.poll(Duration::ZERO).unwrap();
    assert_eq!(*lost.0.lock().unwrap(), 1);
}

#[test]
fn commit_of_evicted_member_is_rejected() {
    let simulated = with_records(3);
    let mut zombie = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut zombie).len(), 3);
    evict(&simulated, &zombie);
    let mut next = subscribed(&simulated.broker, manual());
    poll(&mut next);
    next.commit_sync_offsets(&[(tp(0), 1.into())]).unwrap();
    assert!(matches!(zombie.commit_sync().unwrap_err().kind(), ErrorKind::CommitFailed { .. }));
    assert_eq!(committed(&simulated.broker), Some(1));
}

#[test]
fn seeking_back_rereads_records_and_keeps_committed_offset() {
    let simulated = with_records(3);
    let mut consumer = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut consumer), [0, 1, 2]);
    consumer.commit_sync().unwrap();
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(poll(&mut consumer), [0, 1, 2]);
    assert_eq!(committed(&simulated.broker), Some(3));
}

#[test]
fn records_are_ordered_within_each_partition() {
    for partitions in [1, 3] {
        let simulated = SimulatedBroker::with_topic(partitions, no_fsync());
        let producer = producer(&simulated.broker);
        for (number, value) in ["a", "b", "c", "d", "e"].into_iter().enumerate() {
            let record = ProducerRecord::new("t", value).partition(number as i32 % partitions);
            producer.send(record).unwrap().wait().unwrap();
        }
        let mut consumer = subscribed(&simulated.broker, manual());
        let mut by_partition: BTreeMap<i32, String> = BTreeMap::new();
        for _ in 0..5 {
            for record in consumer.poll(Duration::ZERO).unwrap().iter() {
                by_partition
                    .entry(record.partition())
                    .or_default()
                    .push_str(str::from_utf8(record.value().unwrap()).unwrap());
            }
        }
        let expected: &[&str] = if partitions == 1 { &["abcde"] } else { &["ad", "be", "c"] };
        assert!(by_partition.values().eq(expected), "{by_partition:?}");
    }
}
