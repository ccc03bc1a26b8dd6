//! A group that has been reading a partition gets every later record, also across a restart.

use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ProducerRecord, TopicConfig};

use crate::jobs::world::{DAY, HOUR, RESTARTS, Restart, World};
use crate::log_capture::capture_warnings;
use crate::support::tp;

const POLICIES: [AutoOffsetReset; 2] = [AutoOffsetReset::Latest, AutoOffsetReset::ByDuration(Duration::from_secs(60))];

fn world() -> World {
    let w = World::new();
    w.broker.create_topic("t", 2, TopicConfig::new().retention(None)).unwrap();
    w
}

fn append(broker: &Broker, partition: i32, count: usize) {
    let records = std::iter::repeat_n(ProducerRecord::new("t", "v"), count);
    broker.partition_writer(&tp(partition)).unwrap().append_batch(records).unwrap();
}

fn open_consumer(broker: &Broker, policy: AutoOffsetReset, subscribes: bool) -> Consumer {
    let config = ConsumerConfig::new().group_id("g").enable_auto_commit(false).auto_offset_reset(policy);
    let mut consumer = broker.consumer(config).unwrap();
    if subscribes { consumer.subscribe(&["t"]) } else { consumer.assign(&[tp(0), tp(1)]) }.unwrap();
    consumer
}

fn count_polled(consumer: &mut Consumer) -> usize {
    (0..5).map(|_| consumer.poll(Duration::ZERO).unwrap().len()).sum()
}

/// Defends D44.
#[test]
fn partition_without_a_commit_resumes_where_the_group_had_started() {
    for (restart, policy) in RESTARTS.into_iter().flat_map(|restart| POLICIES.map(|policy| (restart, policy))) {
        for (subscribes, commits) in [(true, true), (true, false), (false, true), (false, false)] {
            let w = world();
            append(&w.broker, 1, 50);
            w.advance(HOUR);
            let mut consumer = open_consumer(&w.broker, policy, subscribes);
            assert_eq!(count_polled(&mut consumer), 0);
            if commits {
                append(&w.broker, 0, 1);
                let offsets = consumer.poll(Duration::ZERO).unwrap().next_offsets();
                consumer.commit_sync_offsets(&offsets).unwrap();
            }
            let committed = consumer.committed(&[tp(0), tp(1)]).unwrap();
            assert_eq!([committed[0].1.is_some(), committed[1].1.is_some()], [commits, false]);
            drop(consumer);

            let w = w.restart(restart);
            append(&w.broker, 0, 3);
            append(&w.broker, 1, 4);
            w.advance(HOUR);
            let count = count_polled(&mut open_consumer(&w.broker, policy, subscribes));
            assert_eq!(count, 7, "{restart:?}, {policy:?}, subscribes: {subscribes}, commits: {commits}");
        }
    }
}

#[test]
fn start_position_only_ever_moves_a_start_back() {
    let w = world();
    append(&w.broker, 0, 5);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Latest, false)), 0);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Earliest, false)), 5);
    assert!(open_consumer(&w.broker, AutoOffsetReset::None, false).poll(Duration::ZERO).is_err());
    assert_eq!(w.broker.group("g").unwrap().offsets, []);
}

#[test]
fn group_that_never_commits_misses_nothing_that_it_has_read() {
    let w = world();
    append(&w.broker, 0, 5);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Earliest, false)), 5);
    w.broker.partition(&tp(0)).unwrap().delete_records(5).unwrap();
    assert_eq!(w.broker.stats().missed_records, []);
    let w = w.restart(Restart::Close);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Earliest, false)), 0);
    assert_eq!(w.broker.stats().missed_records, []);
}

/// Defends D44.
#[test]
fn offset_of_an_assigned_partition_expires_only_after_its_consumer_has_stopped() {
    for is_short_lived in [false, true] {
        let w = world();
        w.broker.alter_group_offsets("g", &[(tp(0), 0.into()), (tp(1), 0.into())]).unwrap();
        let mut running = (!is_short_lived).then(|| open_consumer(&w.broker, AutoOffsetReset::Latest, false));
        for _ in 0..20 {
            count_polled(running.as_mut().unwrap_or(&mut open_consumer(&w.broker, AutoOffsetReset::Latest, false)));
            w.advance(DAY);
            Background::of(&w.broker).run().unwrap();
        }
        drop(running);
        let w = w.restart_after(Restart::Kill, 5 * DAY);
        append(&w.broker, 0, 3);
        Background::of(&w.broker).run().unwrap();
        let mut consumer = open_consumer(&w.broker, AutoOffsetReset::Latest, false);
        assert_eq!(count_polled(&mut consumer), 3, "short-lived: {is_short_lived}");
        consumer.commit_sync().unwrap();
        drop(consumer);

        w.advance(8 * DAY);
        let warnings = capture_warnings(|| Background::of(&w.broker).run().unwrap());
        assert!(warnings.len() == 1 && warnings[0].contains("[\"g\"] were unused"), "{warnings:#?}");
        assert!(w.broker.group("g").is_err());
    }
}

/// Defends D44.
#[test]
fn overtaken_group_gets_the_records_that_still_exist() {
    for policy in POLICIES {
        let w = world();
        append(&w.broker, 0, 100);
        w.broker.alter_group_offsets("g", &[(tp(0), 10.into())]).unwrap();
        w.broker.partition(&tp(0)).unwrap().delete_records(70).unwrap();
        let w = w.restart_after(Restart::Close, HOUR);
        let mut consumer = open_consumer(&w.broker, policy, false);
        assert_eq!(count_polled(&mut consumer), 30, "{policy:?}");
        assert_eq!(w.broker.stats().missed_record_count, 60);

        consumer.seek(&tp(0), 0).unwrap();
        assert_eq!(count_polled(&mut consumer), 0, "a seek out of range applies the policy, as in Kafka");
    }
}

#[test]
fn start_position_is_stored_again_in_a_recreated_topic() {
    let w = world();
    let mut consumer = open_consumer(&w.broker, AutoOffsetReset::Latest, false);
    assert_eq!(count_polled(&mut consumer), 0);
    w.broker.delete_topic("t").unwrap();
    w.broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    (0..5).for_each(|_| _ = consumer.poll(Duration::ZERO));
    drop(consumer);
    let w = w.restart(Restart::Kill);
    append(&w.broker, 1, 4);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Latest, false)), 4);
}

#[test]
fn topic_in_which_a_group_never_commits_gives_no_report() {
    let w = world();
    w.broker.create_topic("other", 1, TopicConfig::new()).unwrap();
    w.broker.alter_group_offsets("g", &[(thalweg::TopicPartition::new("other", 0), 0.into())]).unwrap();
    append(&w.broker, 0, 5);
    assert_eq!(count_polled(&mut open_consumer(&w.broker, AutoOffsetReset::Earliest, false)), 5);
    w.broker.partition(&tp(0)).unwrap().delete_records(5).unwrap();
    assert_eq!(w.restart(Restart::Close).broker.stats().missed_records, []);
}

#[test]
fn positions_in_many_partitions_are_stored_with_one_sync() {
    let w = world();
    w.broker.create_partitions("t", 20).unwrap();
    let mut consumer = open_consumer(&w.broker, AutoOffsetReset::Latest, false);
    consumer.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
    consumer.assign(&Vec::from_iter((0..20).map(tp))).unwrap();
    let before = w.broker.stats().syncs.count;
    (0..20).for_each(|number| _ = consumer.position(&tp(number)).unwrap());
    assert_eq!(w.broker.stats().syncs.count - before, 1);
}
