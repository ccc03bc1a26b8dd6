//! Topics that no group reads.

use std::time::Duration;

use thalweg::admin::MissCause::{DropOldest, RetentionBytes, RetentionMs};
use thalweg::config::StoreFullPolicy;
use thalweg::queue::QueueConfig;
use thalweg::{Broker, BrokerConfig};

use super::{assert_one_warning, commit, entry, missed, one_day, pass, send, world_with};
use crate::jobs::world::{DAY, MINUTE, RESTARTS, World, broker_config};
use crate::log_capture::capture_warnings;
use crate::support::{TestDir, in_virtual_time, no_fsync, tp};

fn dropping_oldest() -> BrokerConfig {
    broker_config().store_max_bytes(Some(20_000)).store_full_policy(StoreFullPolicy::DropOldest)
}

fn full_world() -> World {
    let w = World::with_broker(dropping_oldest(), QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync().internal_segment_bytes(2000)).unwrap();
    w
}

fn log_start(broker: &Broker) -> u64 {
    broker.partition(&tp(0)).unwrap().log_start().unwrap().unsigned_abs()
}

#[test]
fn retention_of_an_untracked_topic_is_quiet() {
    let w = world_with(one_day());
    send(&w.broker, 10);
    assert_eq!(capture_warnings(|| pass(&w, 2 * DAY)), [""; 0]);
    assert_eq!((log_start(&w.broker), missed(&w.broker)), (10, vec![]));
}

/// Defends D40.
#[test]
fn retention_of_a_spool_is_reported_after_any_restart() {
    for restart in RESTARTS {
        let w = world_with(one_day().durability(thalweg::Durability::Fsync));
        send(&w.broker, 10);
        w.broker.partition(&tp(0)).unwrap().delete_records(4).unwrap();
        assert_eq!(missed(&w.broker), []);
        let w = w.restart(restart);
        let warnings = capture_warnings(|| pass(&w, 2 * DAY));
        assert_one_warning(
            &warnings,
            &["topic t:", "6 records", "offsets 4 to 9 of t-0", "retention.ms", "set it to -1"],
        );
        assert_eq!(missed(&w.broker), [entry("t/", RetentionMs, 6)], "{restart:?}");
    }
}

#[test]
fn size_and_age_of_one_check_are_reported_separately() {
    let w = world_with(one_day().internal_segment_bytes(256));
    send(&w.broker, 10);
    w.broker.partition(&tp(0)).unwrap().delete_records(0).unwrap();
    let three_batches = w.broker.partition(&tp(0)).unwrap().size().unwrap() * 3 / 10;
    w.broker.alter_topic("t", one_day().internal_segment_bytes(256).retention_bytes(Some(three_batches))).unwrap();
    pass(&w, 2 * DAY);
    assert_eq!(missed(&w.broker), [entry("t/", RetentionMs, 3), entry("t/", RetentionBytes, 7)]);
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn only_the_applications_deletion_marks_a_spool_through_a_connection() {
    for (is_once, expected) in [(true, vec![]), (false, vec![entry("t/", RetentionBytes, 6)])] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        send(&broker, 10);
        let connection = Broker::connect(store.dir.path()).unwrap();
        let deleted =
            if is_once { connection.delete_records_once(&tp(0), 4) } else { connection.delete_records(&tp(0), 4) };
        assert_eq!(deleted.unwrap(), 4);
        broker.alter_topic("t", no_fsync().retention_bytes(Some(0))).unwrap();
        broker.enforce_retention().unwrap();
        assert_eq!((log_start(&broker), missed(&broker)), (10, expected));
        assert_eq!(connection.stats().unwrap().missed_records, broker.stats().missed_records);
        let sample = "thalweg_topic_missed_records_total{topic=\"t\",group=\"\",cause=\"retention.bytes\"} 6\n";
        assert_eq!(connection.metrics().unwrap().contains(sample), !is_once);
    }
}

/// Defends D40.
#[test]
fn dropped_records_are_reported_once_a_minute_and_at_the_close() {
    let w = full_world();
    let send_and_check = || {
        send(&w.broker, 200);
        assert_eq!(missed(&w.broker), [entry("t/", DropOldest, log_start(&w.broker))]);
    };
    let first = capture_warnings(send_and_check);
    let logged = log_start(&w.broker);
    let offsets = format!("offsets 0 to {} of t-0", logged - 1);
    assert_one_warning(&first, &[&offsets, "store.full.policy is drop-oldest", "raise store.max.bytes"]);

    assert_eq!(capture_warnings(|| (0..2).for_each(|_| send_and_check())), [""; 0]);
    let offsets = format!("offsets {logged} to {} of t-0", log_start(&w.broker) - 1);
    assert_one_warning(&capture_warnings(|| pass(&w, MINUTE)), &[&offsets]);

    let logged = log_start(&w.broker);
    send(&w.broker, 200);
    let count = format!("{} records", log_start(&w.broker) - logged);
    assert_one_warning(&capture_warnings(|| w.broker.close().unwrap()), &[&count]);
}

#[test]
fn dropping_records_that_every_group_has_read_is_quiet() {
    let w = full_world();
    for end in (10..=300).step_by(10) {
        send(&w.broker, 10);
        commit(&w.broker, "g", end);
    }
    assert!(0 < log_start(&w.broker));
    assert_eq!(missed(&w.broker), []);
}

/// A Kafka client skips the dropped records and commits, after which nothing shows that it has missed them.
#[test]
fn cleaner_reports_an_eviction_without_waiting_for_its_next_period() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with(dropping_oldest());
        broker.create_topic("t", 1, no_fsync().internal_segment_bytes(2000)).unwrap();
        commit(&broker, "g", 0);
        send(&broker, 200);
        thalweg::scheduler::thread::sleep(Duration::from_millis(1));
        commit(&broker, "g", 200);
        assert_eq!(missed(&broker), [entry("t/g", DropOldest, log_start(&broker))]);
    });
}
