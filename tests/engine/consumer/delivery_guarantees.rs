//! What comes twice, what is lost and what is not.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, ListenerResult, Offset, ProducerRecord, Rebalance,
    RebalanceListener, TopicPartition,
};

use crate::support::{Simulated, fast, producer, send_each, tp};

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

/// Topic `t` with this many records.
fn with_records(count: usize) -> Simulated {
    let simulated = Simulated::with_topic(1, fast());
    send_each(&simulated.broker, (0..count).map(|number| number.to_string()));
    simulated
}

/// Lets a consumer be put out of its group, as if its machine had stopped.
fn evict(simulated: &Simulated, consumer: &Consumer) {
    Background::of(&simulated.broker).stop_heartbeats(consumer);
    simulated.pass(46 * SECOND);
}

#[test]
fn s1_what_was_processed_after_the_last_commit_comes_twice() {
    let simulated = with_records(12);
    let mut first = subscribed(&simulated.broker, manual());
    first.poll(Duration::ZERO).unwrap();
    first.commit_sync_offsets(&[(tp(0), 3.into())]).unwrap();
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut second), (3..12).collect::<Vec<_>>());
}

#[test]
fn s2_what_was_handed_to_a_worker_and_not_processed_is_lost_with_automatic_commits() {
    let simulated = with_records(12);
    let mut first = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut first).len(), 12); // handed to somebody else, who stops in the middle
    simulated.pass(5 * SECOND);
    assert!(poll(&mut first).is_empty());
    simulated.show();
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, automatic());
    assert!(poll(&mut second).is_empty());
    assert_eq!(committed(&simulated.broker), Some(12));
}

#[test]
fn s3_what_came_before_a_kill_and_the_next_automatic_commit_comes_twice() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut first).len(), 3);
    simulated.pass(4 * SECOND);
    evict(&simulated, &first);
    let mut second = subscribed(&simulated.broker, automatic());
    assert_eq!(poll(&mut second), [0, 1, 2]);
}

#[test]
fn s4_an_orderly_rebalance_repeats_nothing() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, automatic().client_id("b"));
    assert_eq!(poll(&mut first).len(), 3);
    let mut second = subscribed(&simulated.broker, automatic().client_id("a")); // comes first when partitions are shared out
    let mut repeated = Vec::new();
    for _ in 0..5 {
        repeated.extend([poll(&mut first), poll(&mut second)].concat());
    }
    assert_eq!((first.assignment().len(), second.assignment().len()), (0, 1));
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn s5_closing_after_a_failure_commits_what_was_not_processed_unless_one_seeks_back() {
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
fn s6_results_that_are_stored_by_offset_absorb_what_comes_twice() {
    let simulated = with_records(6);
    let mut stored = BTreeMap::new();
    let store = |consumer: &mut Consumer, stored: &mut BTreeMap<_, _>, count: usize| {
        for record in consumer.poll(Duration::ZERO).unwrap().iter().take(count) {
            let key = (record.topic_partition().clone(), record.offset());
            stored.insert(key, record.value().unwrap().to_vec());
        }
    };
    let mut first = subscribed(&simulated.broker, manual());
    store(&mut first, &mut stored, 4); // and fails before the commit
    drop(first);
    let mut second = subscribed(&simulated.broker, manual());
    store(&mut second, &mut stored, 6);
    second.commit_sync().unwrap();
    let values: Vec<_> = stored.into_values().map(|value| String::from_utf8(value).unwrap()).collect();
    assert_eq!(values, ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn s7_what_is_committed_before_it_is_stored_can_be_lost() {
    let simulated = with_records(3);
    let mut first = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut first).len(), 3);
    first.commit_sync().unwrap();
    evict(&simulated, &first); // before anything was stored
    assert!(poll(&mut subscribed(&simulated.broker, manual())).is_empty());
}

#[test]
fn s8_two_consumers_with_assigned_partitions_and_one_group_overwrite_each_other() {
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
    assert_eq!(assigned("g").position(&tp(0)).unwrap(), 2, "the later one wins");
    assert_eq!(assigned("h").position(&tp(0)).unwrap(), 5);
}

#[test]
fn s9_a_commit_that_is_tried_again_naively_goes_back() {
    let simulated = with_records(1);
    let mut consumer = simulated.broker.consumer(manual()).unwrap(); // one that reads the topic knows the old from the new
    let old = vec![(tp(0), 2000.into())];
    // Something that passes keeps the first from being written; its callback tries again when the second has come.
    simulated.broker.delete_topic("t").unwrap();
    let again = old.clone();
    consumer.commit_async_offsets(&old).on_complete(move |consumer, _, outcome| {
        assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::RetriableCommitFailed);
        drop(consumer.commit_async_offsets(&again));
    });
    simulated.broker.create_topic("t", 1, fast()).unwrap();
    consumer.commit_sync_offsets(&[(tp(0), 3000.into())]).unwrap();
    simulated.show();
    assert_eq!(committed(&simulated.broker), Some(2000));
}

#[test]
fn s10_a_consumer_that_is_stuck_loses_its_partitions_and_comes_back() {
    #[derive(Clone, Default)]
    struct Lost(std::sync::Arc<std::sync::Mutex<usize>>);
    impl RebalanceListener for Lost {
        fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
            *self.0.lock().unwrap() += partitions.len();
            Ok(())
        }
    }
    let simulated = with_records(3);
    let (config, lost) = (manual().max_poll_interval(20 * SECOND), Lost::default());
    let mut stuck = simulated.broker.consumer(config).unwrap();
    stuck.subscribe_with(&["t"], lost.clone()).unwrap();
    assert_eq!(poll(&mut stuck).len(), 3);
    simulated.pass(21 * SECOND);
    let mut next = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut next), [0, 1, 2]);
    assert!(matches!(stuck.commit_sync().unwrap_err().kind(), ErrorKind::CommitFailed { .. }));
    assert_eq!(*lost.0.lock().unwrap(), 0);
    stuck.poll(Duration::ZERO).unwrap();
    assert_eq!(*lost.0.lock().unwrap(), 1);
}

#[test]
fn s11_a_commit_of_somebody_who_was_put_out_changes_nothing() {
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
fn s12_records_can_be_read_again_and_the_commit_stays() {
    let simulated = with_records(3);
    let mut consumer = subscribed(&simulated.broker, manual());
    assert_eq!(poll(&mut consumer), [0, 1, 2]);
    consumer.commit_sync().unwrap();
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(poll(&mut consumer), [0, 1, 2]);
    assert_eq!(committed(&simulated.broker), Some(3));
}

#[test]
fn s13_the_order_holds_within_a_partition() {
    for partitions in [1, 3] {
        let simulated = Simulated::with_topic(partitions, fast());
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
