//! Releasing records, the size of the backlog, and the limit on one append.

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::config::StoreFullPolicy;
use thalweg::queue::QueueConfig;
use thalweg::scheduler::thread;
use thalweg::simulation::Background;
use thalweg::{CleanupPolicy, ErrorKind, ProducerRecord, TopicConfig, TopicPartition};

use super::{append, fill, log, start_after_maintenance, world_with};
use crate::jobs::world::{DAY, RESTARTS, Restart, World, broker_config};
use crate::support::{TestDir, all_values, in_virtual_time, no_fsync, open_read_only, tp};

/// Defends D42.
#[test]
fn release_does_no_io_and_only_a_close_or_the_background_deletes() {
    for restart in RESTARTS {
        let w = world_with(TopicConfig::new());
        append(&w.broker, 10);
        log(&w.broker).release(3).unwrap();
        assert_eq!(start_after_maintenance(&w.broker), 3);
        let operations = w.disk.operations();
        for before in [5, 7, 6, 0] {
            log(&w.broker).release(before).unwrap();
        }
        assert_eq!((w.disk.operations(), log(&w.broker).log_start().unwrap()), (operations, 3));
        let w = w.restart(restart);
        let start = if restart == Restart::Close { 7 } else { 3 };
        assert_eq!(start_after_maintenance(&w.broker), start, "{restart:?}");
        assert_eq!(all_values(&w.broker).len() as i64, 10 - start);
    }
}

#[test]
fn cleaner_deletes_released_records_within_a_second() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        append(&broker, 10);
        for before in [4, 10] {
            log(&broker).release(before).unwrap();
            thread::sleep(Duration::from_millis(1100));
            assert_eq!(log(&broker).log_start().unwrap(), before);
        }
    });
}

#[test]
fn release_makes_room_in_a_full_store_at_once() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(1 << 20)), QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync().retention(None)).unwrap();
    for _ in 0..5 {
        assert!(matches!(fill(&w.broker).kind(), ErrorKind::StoreFull { .. }));
        let log = log(&w.broker);
        let (start, end) = (log.log_start().unwrap(), log.log_end().unwrap());
        assert!(800 < end - start);
        log.release((start + end) / 2).unwrap();
        append(&w.broker, 300);
        assert_eq!(log.log_start().unwrap(), (start + end) / 2);
    }
}

#[test]
fn refused_writes_do_not_sync_for_a_release_that_frees_nothing() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(1 << 20)), QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync().retention(None)).unwrap();
    log(&w.broker).release(0).unwrap();
    fill(&w.broker);
    for before in 1..10 {
        log(&w.broker).release(before).unwrap();
        w.disk.assert_no_syncs(|| fill(&w.broker));
    }
}

#[test]
fn release_is_refused_where_it_has_no_meaning() {
    let w = world_with(no_fsync());
    append(&w.broker, 3);
    let kind = |name: &str, before| {
        w.broker.partition(&TopicPartition::of(name, 0)).unwrap().release(before).unwrap_err().kind().clone()
    };
    for _ in 0..2 {
        assert!(matches!(kind("t", 4), ErrorKind::OffsetOutOfRange { .. }));
        assert!(matches!(kind("t", -1), ErrorKind::OffsetOutOfRange { .. }));
        log(&w.broker).release(2).unwrap();
    }
    assert!(matches!(kind("q", 0), ErrorKind::PolicyViolation { .. }));
    assert!(matches!(kind("__consumer_offsets", 0), ErrorKind::InvalidTopic { .. }));
    w.broker.alter_topic("t", no_fsync().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    assert!(matches!(kind("t", 2), ErrorKind::PolicyViolation { .. }));
    assert_eq!(start_after_maintenance(&w.broker), 0, "the change cancels the earlier release");

    w.broker.alter_topic("t", no_fsync()).unwrap();
    let (log, data) = (log(&w.broker), w.data());
    w.broker.close().unwrap();
    assert_eq!(*log.release(1).unwrap_err().kind(), ErrorKind::Closed);
    let read_only = open_read_only(data).unwrap().partition(&tp(0)).unwrap();
    assert!(matches!(read_only.release(1).unwrap_err().kind(), ErrorKind::IllegalState { .. }));
}

/// Defends D40.
#[test]
fn loss_of_unreleased_records_is_reported_even_if_a_group_has_read_them() {
    for restart in RESTARTS {
        let w = world_with(TopicConfig::new().retention(Some(DAY)));
        append(&w.broker, 10);
        w.broker.alter_group_offsets("audit", &[(tp(0), 10.into())]).unwrap();
        log(&w.broker).release(4).unwrap();
        Background::of(&w.broker).tick();
        let w = w.restart_after(restart, 2 * DAY);
        assert_eq!(start_after_maintenance(&w.broker), 10);
        let missed =
            Vec::from_iter(w.broker.stats().missed_records.into_iter().map(|it| (it.group, it.cause, it.count)));
        assert_eq!(missed, [(None, MissCause::RetentionMs, 6)], "{restart:?}");
    }
}

#[test]
fn eviction_of_released_records_is_no_loss() {
    let config = broker_config().store_max_bytes(Some(1 << 20)).store_full_policy(StoreFullPolicy::DropOldest);
    let w = World::with_broker(config, QueueConfig::new());
    w.broker.create_topic("t", 1, no_fsync()).unwrap();
    append(&w.broker, 10);
    log(&w.broker).release(5).unwrap();
    append(&w.broker, 1100);
    assert_eq!(w.broker.stats().missed_record_count as i64, log(&w.broker).log_start().unwrap() - 5);
}

#[test]
fn backlog_counts_the_batches_from_an_offset() {
    let w = world_with(no_fsync().internal_segment_bytes(10_000));
    append(&w.broker, 50);
    let log = log(&w.broker);
    let batch_bytes = log.size().unwrap() / 50;
    log.delete_records(13).unwrap();
    for offset in 0..=50 {
        assert_eq!(log.bytes_from(offset).unwrap(), (50 - offset.max(13) as u64) * batch_bytes, "{offset}");
    }
    for offset in [-1, 51] {
        assert!(matches!(log.bytes_from(offset).unwrap_err().kind(), ErrorKind::OffsetOutOfRange { .. }));
    }
    log.delete_records(50).unwrap();
    assert_eq!(log.bytes_from(0).unwrap(), 0);
}

#[test]
fn only_max_message_bytes_limits_what_a_writer_appends() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(48 << 20));
    let (mut writer, value) = (broker.partition_writer(&tp(0)).unwrap(), vec![7; 49 << 20]);
    let record = |mebibytes: usize| ProducerRecord::new("t", &value[..mebibytes << 20]);
    assert_eq!(writer.append(record(40)).unwrap(), 0);
    assert_eq!(writer.append_batch([record(2), record(3)]).unwrap(), 1..3);
    let errors = [writer.append(record(49)).unwrap_err(), writer.append_batch([record(24), record(25)]).unwrap_err()];
    for error in errors {
        assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { limit, .. } if *limit == 48 << 20), "{error}");
        assert!(error.to_string().contains("max.message.bytes"), "{error}");
    }
    assert_eq!(Vec::from_iter(all_values(&broker).iter().map(|value| value.len() >> 20)), [40, 2, 3]);
}
