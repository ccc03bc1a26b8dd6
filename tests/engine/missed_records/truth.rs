//! Reports count only real records, and outlast a restart.

use thalweg::admin::MissCause::{DeleteRecords, RetentionMs, Unknown};
use thalweg::{Broker, CleanupPolicy, ProducerConfig, ProducerRecord, TopicConfig};

use super::{assert_one_warning, commit, entry, missed, one_day, pass, send, world_with};
use crate::jobs::world::{DAY, RESTARTS, Restart};
use crate::log_capture::capture_warnings;
use crate::support::{open_read_only, tp};

/// Writes transactions of two records, and aborts every third. Each takes three offsets.
fn send_transactions(broker: &Broker, count: usize) {
    let producer = broker.producer(ProducerConfig::new().transactional_id("x")).unwrap();
    producer.init_transactions().unwrap();
    for number in 0..count {
        producer.begin_transaction().unwrap();
        for _ in 0..2 {
            producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        }
        if number % 3 == 1 { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
    }
}

#[test]
fn one_deletion_does_not_override_the_progress_of_groups() {
    let w = world_with(one_day());
    send(&w.broker, 10);
    commit(&w.broker, "g", 10);
    w.broker.partition(&tp(0)).unwrap().delete_records(2).unwrap();
    assert_eq!(capture_warnings(|| pass(&w, 2 * DAY)), [""; 0]);

    w.broker.delete_group("g").unwrap();
    send(&w.broker, 10);
    assert_one_warning(&capture_warnings(|| pass(&w, 2 * DAY)), &["10 records", "thalweg-spool"]);
    assert_eq!(missed(&w.broker), [entry("t/", RetentionMs, 10)]);
}

/// Defends D40.
#[test]
fn markers_and_aborted_records_are_not_counted_before_or_after_a_restart() {
    for restart in RESTARTS {
        let w = world_with(TopicConfig::new());
        send_transactions(&w.broker, 9);
        commit(&w.broker, "behind", 2);
        commit(&w.broker, "done", 26); // only the last marker is left
        for before in [12, 27] {
            w.broker.partition(&tp(0)).unwrap().delete_records(before).unwrap();
            w.broker.stats();
        }
        assert_eq!(missed(&w.broker), [entry("t/behind", DeleteRecords, 10)]);

        let w = w.restart(restart);
        assert_eq!(missed(&w.broker), [entry("t/behind", Unknown, 10)], "{restart:?}");
        let stored = open_read_only(w.data()).unwrap();
        for (group, count) in [("behind", 10), ("done", 0)] {
            assert_eq!(w.broker.group(group).unwrap().offsets[0].deleted_unread, count);
            assert_eq!(stored.group(group).unwrap().offsets[0].deleted_unread, count);
        }
    }
}

#[test]
fn gaps_of_compaction_are_not_counted() {
    let w = world_with(TopicConfig::new().cleanup_policy(CleanupPolicy::CompactAndDelete));
    let mut writer = w.broker.partition_writer(&tp(0)).unwrap();
    for number in 0..100 {
        writer.append(ProducerRecord::new("t", "v").key(&(number % 3).to_string())).unwrap();
    }
    commit(&w.broker, "g", 0);
    assert_eq!(w.broker.compact_fully().unwrap().records_removed, 97);
    w.broker.partition(&tp(0)).unwrap().delete_records(100).unwrap();
    assert_eq!(missed(&w.broker), [entry("t/g", DeleteRecords, 3)]);
}

#[test]
fn notice_ends_once_the_group_has_caught_up() {
    let w = world_with(TopicConfig::new());
    send(&w.broker, 10);
    commit(&w.broker, "g", 2);
    w.broker.partition(&tp(0)).unwrap().delete_records(7).unwrap();
    let w = w.restart(Restart::Close).restart(Restart::Close);
    assert_eq!(missed(&w.broker), [entry("t/g", Unknown, 5)]);
    commit(&w.broker, "g", 7);
    assert_eq!(missed(&w.restart(Restart::Close).broker), []);
}
