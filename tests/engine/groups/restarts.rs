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
