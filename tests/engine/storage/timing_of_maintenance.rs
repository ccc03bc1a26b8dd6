//! Checkpoints, retention and changes of settings that fall between two steps of other work.

use std::time::Duration;

use thalweg::queue::QueueConfig;
use thalweg::scheduler::thread;
use thalweg::simulation::Background;
use thalweg::{Broker, BrokerConfig, CleanupPolicy, Durability, ErrorKind, ProducerRecord, TopicConfig};

use crate::support::{
    SimulatedBroker, TestDir, all_values, in_virtual_time, no_fsync, producer, send_each, tp, with_schedules,
};

/// The checkpoint covers the unsynced record, so the journal's entry begins below the recovery point and ends above it.
#[test]
fn journal_entry_that_spans_the_recovery_point_is_replayed() {
    let world = SimulatedBroker::with_topic(1, no_fsync());
    let send_durably = |value| {
        let record = ProducerRecord::new("t", value).durability(Durability::Fsync);
        producer(&world.broker).send(record).unwrap().wait().unwrap();
    };
    send_each(&world.broker, vec![vec![1; 900_000]; 5]); // enough to be worth a checkpoint
    send_durably("first");
    send_each(&world.broker, ["second"]);
    Background::of(&world.broker).tick();
    Background::of(&world.broker).start_journal();
    send_durably("third");
    assert_eq!(all_values(&world.after_power_cut().broker)[5..], [&b"first"[..], b"second", b"third"]);
}

#[test]
fn retention_of_a_whole_log_keeps_the_records_that_arrive_meanwhile() {
    with_schedules(100, || {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().segment_age(Duration::from_secs(100 * 365 * 86_400)));
        let sender = producer(&broker);
        let send = |record| sender.send(record).unwrap().wait().unwrap();
        send(ProducerRecord::new("t", "old").timestamp(1000));
        thread::scope(|scope| {
            scope.spawn(|| (0..10).for_each(|_| _ = send(ProducerRecord::new("t", "new"))));
            broker.enforce_retention().unwrap();
        });
        assert!(all_values(&broker).ends_with(&vec![b"new".to_vec(); 10]));
    });
}

/// The first new record joins the expired one, and the second starts another segment.
#[test]
fn retention_keeps_a_record_that_arrives_meanwhile_although_its_segment_rolls() {
    with_schedules(300, || {
        let store = TestDir::new();
        let config = no_fsync().segment_age(Duration::from_secs(100 * 365 * 86_400)).internal_segment_bytes(1024);
        let broker = store.open_with_topic(1, config);
        let (sender, new) = (producer(&broker), vec![7; 600]);
        let send = |record| sender.send(record).unwrap().wait().unwrap();
        send(ProducerRecord::new("t", "old").timestamp(1000));
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| _ = send(ProducerRecord::new("t", &new))));
            broker.enforce_retention().unwrap();
        });
        assert_eq!(all_values(&broker).iter().filter(|value| **value == new).count(), 2);
    });
}

/// Runs `maintain` repeatedly while the settings change. Neither set of settings allows the removal of a record.
fn assert_change_of_settings_removes_nothing(
    old: fn() -> TopicConfig,
    new: fn() -> TopicConfig,
    maintain: fn(&Broker),
) {
    with_schedules(200, move || {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, old().internal_segment_bytes(1024));
        let sender = producer(&broker);
        (0..4).for_each(|_| _ = sender.send(ProducerRecord::new("t", &[7; 600]).key("k")).unwrap().wait().unwrap());
        thread::scope(|scope| {
            let change = scope.spawn(|| broker.alter_topic("t", new()).unwrap());
            while !change.is_finished() {
                maintain(&broker);
            }
        });
        assert_eq!(all_values(&broker).len(), 4);
    });
}

#[test]
fn retention_does_not_combine_old_and_new_settings() {
    assert_change_of_settings_removes_nothing(
        || no_fsync().retention(None),
        || no_fsync().retention(Some(Duration::ZERO)).retention_share_hold(true),
        |broker| _ = broker.enforce_retention().unwrap(),
    );
}

#[test]
fn compaction_does_not_combine_old_and_new_settings() {
    assert_change_of_settings_removes_nothing(
        || no_fsync().cleanup_policy(CleanupPolicy::Compact).min_compaction_lag(Duration::from_secs(86_400)),
        no_fsync,
        |broker| _ = broker.compact_now().unwrap(),
    );
}

#[test]
fn removal_of_finished_jobs_does_not_combine_old_and_new_settings() {
    with_schedules(100, || {
        let store = TestDir::new();
        let broker = store.open();
        let old = no_fsync().retention(None).retention_share_hold(true).internal_segment_bytes(1 << 20);
        let queue = broker.queue_with("t", QueueConfig::new().topic(old.clone())).unwrap();
        queue.push_all([[7; 40_000]; 3]).unwrap().wait().unwrap();
        queue.work_until_empty(1, |_| ()).unwrap();
        let new = old.retention(Some(Duration::ZERO)).retention_share_hold(false).retention_groups(&["reader"]);
        thread::scope(|scope| {
            let change = scope.spawn(|| broker.alter_topic("t", new).unwrap());
            while !change.is_finished() {
                broker.enforce_retention().unwrap();
            }
        });
        assert_eq!(all_values(&broker).len(), 3);
    });
}

#[test]
fn shorter_flush_interval_replaces_a_sync_that_is_already_scheduled() {
    in_virtual_time(|| {
        let config = |interval| TopicConfig::new().durability(Durability::Interval).flush_interval(interval);
        let (store, short) = (TestDir::new(), Duration::from_millis(100));
        let broker = store.open_with_topic(1, config(Duration::from_secs(3600)));
        let durable_end = || Background::of(&broker).durable_end_offset(&broker.partition(&tp(0)).unwrap());
        send_each(&broker, ["first"]);
        broker.alter_topic("t", config(short)).unwrap();
        thread::sleep(2 * short);
        assert_eq!(durable_end(), 1);
        send_each(&broker, ["second"]);
        thread::sleep(2 * short);
        assert_eq!(durable_end(), 2);
    });
}

/// No time passes, so only the deletion tells the second send to search for space again.
#[test]
fn deletion_makes_room_although_a_search_for_space_has_just_failed() {
    let store = TestDir::new();
    send_each(&store.open_with_topic(1, no_fsync()), vec![vec![1; 20_000]; 40]);
    let config = BrokerConfig::new().store_max_bytes(Some(400_000));
    let broker = thalweg::simulation::SimulatedDisk::new().open_broker(store.dir.path(), config).unwrap();
    let sender = producer(&broker);
    let send = || sender.send(ProducerRecord::new("t", "value"))?.wait();
    assert!(matches!(send().unwrap_err().kind(), ErrorKind::StoreFull { .. }));
    broker.partition(&tp(0)).unwrap().delete_records(38).unwrap();
    assert_eq!(send().unwrap().offset, 40);
}
