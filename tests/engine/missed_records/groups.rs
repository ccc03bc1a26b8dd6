//! Consumers and their groups.

use std::time::Duration;

use thalweg::admin::MissCause::{self, DeleteRecords, OffsetExpiry, RetentionMs, TombstoneExpiry, Unknown};
use thalweg::{AutoOffsetReset, Broker, CleanupPolicy, Consumer, ConsumerConfig, ProducerConfig, ProducerRecord};

use super::{assert_one_warning, commit, entry, missed, one_day, pass, send, world_with};
use crate::jobs::world::{DAY, Restart, World};
use crate::log_capture::capture_warnings;
use crate::support::{no_fsync, producer, tp};

fn assigned(broker: &Broker, config: ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.enable_auto_commit(false)).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer
}

/// Returns the number of records in the next two polls, of which the first may only reset the position.
fn poll_twice(consumer: &mut Consumer) -> usize {
    (0..2).map(|_| consumer.poll(Duration::ZERO).unwrap().len()).sum()
}

/// Defends D40.
#[test]
fn retention_is_reported_for_each_group_that_is_behind() {
    let w = World::new();
    w.broker.create_topic("t", 2, one_day()).unwrap();
    send(&w.broker, 10);
    producer(&w.broker).send(ProducerRecord::new("t", "v").partition(1)).unwrap().wait().unwrap();
    w.broker.alter_group_offsets("slow", &[(tp(0), 3.into()), (tp(1), 0.into())]).unwrap();
    commit(&w.broker, "fast", 10);
    let warnings = capture_warnings(|| pass(&w, 2 * DAY));
    assert_one_warning(
        &warnings,
        &["group \"slow\"", "8 records", "offsets 3 to 9 of t-0, offset 0 of t-1", "retention.ms"],
    );
    assert_eq!(missed(&w.broker), [entry("t/slow", RetentionMs, 8)]);
}

#[test]
fn overtaken_group_continues_at_the_log_start_with_any_reset_policy() {
    for policy in [AutoOffsetReset::Latest, AutoOffsetReset::Earliest] {
        let w = world_with(one_day());
        send(&w.broker, 10);
        commit(&w.broker, "g", 3);
        pass(&w, 2 * DAY);
        send(&w.broker, 5);
        let mut consumer = assigned(&w.broker, ConsumerConfig::new().group_id("g").auto_offset_reset(policy));
        assert_eq!(poll_twice(&mut consumer), 5);
        assert_eq!(missed(&w.broker), [entry("t/g", RetentionMs, 7)]);
    }
}

#[test]
fn reset_to_the_end_reports_the_records_that_it_skips() {
    let w = world_with(one_day());
    send(&w.broker, 10);
    commit(&w.broker, "g", 3);
    pass(&w, 2 * DAY);
    send(&w.broker, 5);
    let mut consumer =
        assigned(&w.broker, ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Latest));
    consumer.seek(&tp(0), 3).unwrap();
    let warnings = capture_warnings(|| assert_eq!(poll_twice(&mut consumer), 0));
    assert_one_warning(&warnings, &["offsets 10 to 14 of t-0", "auto.offset.reset=earliest"]);
    assert_eq!(missed(&w.broker), [entry("t/g", RetentionMs, 7), entry("t/g", MissCause::AutoOffsetReset, 5)]);
}

#[test]
fn consumer_without_a_group_reports_the_deleted_records_that_it_passes() {
    let w = world_with(one_day());
    send(&w.broker, 10);
    let mut consumer = assigned(&w.broker, ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest));
    consumer.seek(&tp(0), 6).unwrap();
    pass(&w, 2 * DAY);
    let warnings = capture_warnings(|| assert_eq!(poll_twice(&mut consumer), 0));
    assert_one_warning(&warnings, &["offsets 6 to 9 of t-0", "retention.ms"]);
    assert_eq!(missed(&w.broker), [entry("t/", RetentionMs, 4)]);
}

/// Defends D40.
#[test]
fn deletion_that_a_kill_has_left_unreported_is_reported_by_the_consumer() {
    let w = world_with(no_fsync());
    send(&w.broker, 10);
    commit(&w.broker, "g", 3);
    w.broker.partition(&tp(0)).unwrap().delete_records(8).unwrap();
    let w = w.restart(Restart::Kill);
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    assert_eq!(poll_twice(&mut assigned(&w.broker, config)), 2);
    assert_eq!(missed(&w.broker), [entry("t/g", Unknown, 5)]);
}

#[test]
fn commit_after_the_skip_does_not_hide_the_deleted_records() {
    let w = world_with(no_fsync());
    send(&w.broker, 10);
    commit(&w.broker, "g", 3);
    w.broker.partition(&tp(0)).unwrap().delete_records(8).unwrap();
    let mut consumer =
        assigned(&w.broker, ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest));
    assert_eq!(poll_twice(&mut consumer), 2);
    consumer.commit_sync().unwrap();
    assert_eq!(missed(&w.broker), [entry("t/g", DeleteRecords, 5)]);
}

#[test]
fn markers_and_aborted_records_are_not_missed() {
    let w = world_with(one_day());
    let config = ProducerConfig::new().transactional_id("tx");
    let producer = w.broker.producer(config).unwrap();
    producer.init_transactions().unwrap();
    for commits in [true, false] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        if commits { producer.commit_transaction() } else { producer.abort_transaction() }.unwrap();
    }
    commit(&w.broker, "done", 1);
    commit(&w.broker, "behind", 0);
    pass(&w, 2 * DAY);
    assert_eq!(w.broker.partition(&tp(0)).unwrap().log_start().unwrap(), 4);
    assert_eq!(poll_twice(&mut assigned(&w.broker, ConsumerConfig::new().group_id("done"))), 0);
    assert_eq!(missed(&w.broker), [entry("t/behind", RetentionMs, 1)]);
}

#[test]
fn expired_offset_is_reported_only_if_the_group_has_unread_records() {
    let w = world_with(no_fsync().retention(None));
    send(&w.broker, 10);
    commit(&w.broker, "behind", 4);
    commit(&w.broker, "done", 10);
    let warnings = capture_warnings(|| pass(&w, 8 * DAY));
    assert!(w.broker.group("behind").is_err() && w.broker.group("done").is_err());
    assert_one_warning(&warnings[..1], &["\"behind\", \"done\"", "have expired"]);
    assert_one_warning(&warnings[1..], &["offsets 4 to 9 of t-0", "offsets.retention.minutes"]);
    assert_eq!(missed(&w.broker), [entry("t/behind", OffsetExpiry, 6)]);
}

#[test]
fn expired_offset_of_a_running_consumer_is_not_reported() {
    let w = world_with(no_fsync().retention(None));
    send(&w.broker, 10);
    commit(&w.broker, "g", 4);
    let mut consumer = w.broker.consumer(ConsumerConfig::new().group_id("g").enable_auto_commit(false)).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 6);
    pass(&w, 8 * DAY);
    assert_eq!(missed(&w.broker), []);
}

#[test]
fn compaction_reports_unread_tombstones_but_no_superseded_records() {
    let w = world_with(no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(256));
    let producer = producer(&w.broker);
    let value = || ProducerRecord::new("t", "v").key("k");
    for record in
        [value(), value(), ProducerRecord::tombstone("t", "k"), ProducerRecord::new("t", &[7; 150]).key("other")]
    {
        producer.send(record).unwrap().wait().unwrap();
    }
    commit(&w.broker, "behind", 1);
    commit(&w.broker, "past", 3);
    assert_eq!(w.broker.compact_now().unwrap().records_removed, 2);
    assert_eq!(missed(&w.broker), []);
    w.advance(2 * DAY);
    assert_eq!(w.broker.compact_now().unwrap().records_removed, 1);
    assert_eq!(missed(&w.broker), [entry("t/behind", TombstoneExpiry, 1)]);
}
