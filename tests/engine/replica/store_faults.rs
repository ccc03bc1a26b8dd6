//! A store that fails, fills up or hangs.

use thalweg::replica::ReplicaState;
use thalweg::{Durability, ProducerConfig, ProducerRecord};

use super::*;
use crate::support::no_fsync;

/// Scenario 4. The failed sync follows the link that gives the object its name.
#[test]
fn writer_continues_after_a_put_whose_response_was_lost() {
    let rig = Rig::new();
    let broker = rig.open("data");
    flush(&broker);
    publish(&broker, "a");
    send_each(&broker, ["b"]);
    rig.store.fail(Fault::of(OperationKind::SyncDir));
    fails_as(try_flush(&broker), ReplicaFailure::Unavailable);
    assert_eq!(rig.newest_values(), ["a", "b"]);
    publish(&broker, "c");
    let points = rig.replica().points().unwrap();
    assert_eq!(
        points.iter().map(|point| (point.epoch, point.number)).collect::<Vec<_>>(),
        [(1, 0), (1, 1), (1, 2), (1, 3)]
    );
    assert_eq!(rig.newest_values(), ["a", "b", "c"]);
}

#[test]
fn writer_recovers_from_a_failure_of_each_operation_of_either_disk() {
    for (is_local, fault) in [false, true].into_iter().flat_map(|is_local| faults().map(|fault| (is_local, fault))) {
        for count in 0.. {
            let rig = Rig::new();
            let first = rig.open("data");
            publish(&first, "a");
            publish(&first, "b");
            rig.disk.kill_broker(first);
            let (broker, disk) = (rig.open("data"), if is_local { &rig.disk } else { &rig.store });
            broker.create_topic("u", 1, TopicConfig::new()).unwrap();
            send_each(&broker, ["c"]);
            Background::of(&broker).flush();
            disk.fail(fault.after(count).errno(28).for_ever());
            let has_failed = try_flush(&broker).is_err();
            disk.heal();
            publish(&broker, "d");
            assert_eq!(rig.newest_values(), ["a", "b", "c", "d"], "{count}");
            rig.assert_intact();
            if !has_failed {
                assert!(is_local || 2 < count);
                break;
            }
        }
    }
}

#[test]
fn points_continue_while_the_oldest_object_is_unreadable() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    let oldest = rig.objects().into_keys().find(|name| name.contains("packs")).unwrap();
    rig.store.make_unreadable(rig.path("replica").join(oldest)).unwrap();
    let warnings = crate::log_capture::capture_warnings(|| {
        for value in ["b", "c", "d"] {
            rig.disk.clock().advance(2 * MINUTE);
            publish(&broker, value);
        }
    });
    assert!(warnings.iter().any(|it| it.contains("cannot look for the oldest objects")), "{warnings:?}");
}

/// Scenario 5, with a store that fails. The next test has one that hangs.
#[test]
fn day_without_the_store_keeps_disk_use_bounded_and_reports_the_gap() {
    let rig = Rig::new();
    let broker = rig.open("data");
    broker.alter_topic("t", TopicConfig::new().internal_segment_bytes(1000).retention_bytes(Some(2000))).unwrap();
    publish(&broker, "before");
    rig.store.fail(Fault::any().for_ever());
    for _ in 0..144 {
        send_each(&broker, ["x".repeat(300)]);
        rig.pass(&broker, 10 * MINUTE, 20);
        Background::of(&broker).run().unwrap();
        let stats = broker.stats();
        assert!(stats.bytes < 4000 && stats.pinned_bytes == 0, "{stats}");
    }
    let stats = broker.stats().replica.unwrap();
    // Each reading of the simulated clock advances it a little.
    assert!(stats.state == ReplicaState::Failing && (DAY..DAY + 2 * SECOND).contains(&stats.lag), "{stats:?}");
    // Each step has one attempt, which makes one request.
    assert!(144 * 300 < stats.lag_bytes && stats.requests < 144 * 20 + 36, "{stats:?}");
    rig.store.heal();
    rig.pass(&broker, 5 * SECOND, 1);
    let (stats, start) =
        (broker.stats().replica.unwrap(), broker.partition(&crate::support::tp(0)).unwrap().log_start().unwrap());
    // One record was in the point that waited for the store.
    assert_eq!((stats.state, stats.lag, stats.gap_records), (ReplicaState::Running, Duration::ZERO, start as u64 - 2));
    assert_eq!(rig.replica().points().unwrap().last().unwrap().gap_records, stats.gap_records);
    assert_eq!(rig.newest_values(), values(&broker));
}

/// Scenario 5.
#[test]
fn hanging_store_delays_neither_appends_nor_the_next_open() {
    let rig = Rig::new();
    let config = rig.config().replica_close_timeout(Duration::from_millis(10));
    let broker = rig.disk.open_broker_with_threads(&rig.path("data"), config.clone()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
    publish(&broker, "a");
    let held = rig.store.hold_writes();
    send_each(&broker, ["b"]);
    fails_as(broker.replica().unwrap().flush(Duration::from_millis(10)), ReplicaFailure::Unavailable);
    held.wait_for(1);
    send_each(&broker, ["c"]);
    let lag = broker.stats().replica.unwrap().lag;
    assert!(Duration::from_millis(10) <= lag && lag <= broker.stats().replica.unwrap().lag);
    assert!(fails_as(broker.close(), ReplicaFailure::Unavailable).starts_with("the directory is closed and durable"));
    let broker = rig.disk.open_broker_with_threads(&rig.path("data"), config).unwrap();
    assert!(broker.recovery().clean);
    send_each(&broker, ["d"]);
    drop(held);
    flush(&broker);
    assert_eq!(rig.newest_values(), ["a", "b", "c", "d"]);
}

#[test]
fn failed_upload_keeps_its_finished_packs() {
    let rig = Rig::new();
    let broker = rig.open("data");
    broker.alter_topic("t", no_fsync().retention(None).max_message_bytes(22 << 20)).unwrap();
    flush(&broker);
    let (sent, producer) =
        (["a".repeat(9 << 20), "b".repeat(21 << 20)], ProducerConfig::new().max_request_size(22 << 20));
    let producer = broker.producer(producer).unwrap();
    sent.iter().for_each(|value| _ = producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap());
    // The failure falls into a record, whose first pieces stay too.
    rig.store.fail(Fault::of(OperationKind::Write).after(2));
    fails_as(try_flush(&broker), ReplicaFailure::Unavailable);
    flush(&broker);
    assert_eq!(broker.stats().replica.unwrap().uploaded_bytes >> 20, 9 + 21);
    assert!(rig.newest_values() == sent);
}

#[test]
fn missing_root_is_reported_and_never_created() {
    let rig = Rig::new();
    fs::remove_dir(rig.path("replica")).unwrap();
    let broker = rig.open("data");
    assert!(fails_as(try_flush(&broker), ReplicaFailure::Rejected).contains("mount its volume"));
    fs::create_dir(rig.path("replica")).unwrap();
    publish(&broker, "a");
    fs::rename(rig.path("replica"), rig.path("unmounted")).unwrap();
    fs::create_dir(rig.path("replica")).unwrap();
    send_each(&broker, ["b"]);
    fails_as(try_flush(&broker), ReplicaFailure::Rejected);
    fs::remove_dir(rig.path("replica")).unwrap(); // fails unless it is empty
    fs::rename(rig.path("unmounted"), rig.path("replica")).unwrap();
    flush(&broker);
    assert_eq!(rig.newest_values(), ["a", "b"]);
    let inside = rig.disk.open_broker(rig.path("other"), plain_config().replica_url(rig.path("other/replica")));
    assert!(inside.unwrap_err().to_string().contains("outside the data directory"));
}

#[test]
fn full_data_disk_does_not_stop_points_in_any_mode() {
    for durability in [Durability::Fsync, Durability::Interval, Durability::Os] {
        let rig = Rig::new();
        let broker = rig.open("data");
        flush(&broker);
        broker.alter_topic("t", TopicConfig::new().retention(None).durability(durability)).unwrap();
        send_each(&broker, ["a"]);
        rig.disk.set_capacity(Some(rig.disk.used_bytes()));
        flush(&broker);
        rig.disk.set_capacity(None);
        assert_eq!(rig.newest_values(), ["a"]);
    }
}

#[test]
fn hanging_upload_keeps_no_deleted_segment_open() {
    let rig = Rig::new();
    let broker = rig.disk.open_broker_with_threads(&rig.path("data"), rig.config().replica_interval(DAY)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().segment_bytes(1 << 20).retention(None)).unwrap();
    flush(&broker);
    send_each(&broker, vec!["x".repeat(900_000); 24]);
    let (held, replica) = (rig.store.hold_writes(), broker.replica().unwrap());
    let flushing = std::thread::spawn(move || replica.flush(MINUTE));
    held.wait_for(1);
    broker.partition(&crate::support::tp(0)).unwrap().delete_records(23).unwrap();
    drop(held);
    flushing.join().unwrap().unwrap();
    // A cut that had kept the segments would have published all 24 records.
    assert_eq!(rig.newest_values().len(), 1);
}

#[test]
fn close_rejects_appends_that_its_last_point_would_lack() {
    let rig = Rig::new();
    let broker = rig.disk.open_broker_with_threads(&rig.path("data"), rig.config().replica_interval(DAY)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
    flush(&broker);
    let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    producer.send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
    let partition = broker.partition(&crate::support::tp(0)).unwrap();
    let batch = partition.fetch(0, &thalweg::FetchOptions::new()).unwrap().slices().next().unwrap();
    let held = rig.store.hold_writes();
    let closing = std::thread::spawn(move || broker.close());
    held.wait_for(1);
    let appended = partition.append_batch(&batch, thalweg::Acks::All);
    drop(held);
    closing.join().unwrap().unwrap();
    assert_eq!(*appended.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(rig.newest_values(), ["a"]);
}

#[test]
fn point_that_is_too_large_for_the_store_is_sent_again_in_pieces() {
    let rig = Rig::new();
    let (broker, value) = (rig.open("data"), "x".repeat(900_000));
    (0..2).for_each(|_| _ = publish(&broker, &value));
    let before = rig.objects();
    send_each(&broker, [&value]);
    rig.store.fail(Fault::of(OperationKind::Write).for_ever());
    (0..3).for_each(|_| _ = try_flush(&broker).unwrap_err());
    rig.store.heal();
    flush(&broker);
    let new = rig.objects().into_iter().filter(|(name, _)| !before.contains_key(name));
    assert!(new.map(|(_, object)| object.len()).max().unwrap() < 300_000);
    assert_eq!(rig.newest_values().len(), 3);
}
