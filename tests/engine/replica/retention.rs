//! Which points are kept, and what a sweep deletes.

use super::*;
use crate::support::HOUR;

#[test]
fn points_are_kept_for_a_day_and_manifests_for_a_week() {
    let rig = Rig::new();
    let config = || rig.config().replica_interval(5 * MINUTE);
    let (mut broker, mut published) = (rig.open_with("data", config()), Vec::new());
    for number in 0..60 {
        published.push(publish(&broker, &number.to_string()));
        rig.pass(&broker, 4 * HOUR, 2);
        if number % 13 == 12 {
            rig.disk.kill_broker(broker);
            broker = rig.open_with("data", config());
        }
    }
    let (now, kept) = (rig.disk.clock().timestamp(), rig.replica().points().unwrap());
    let age = |time: Timestamp| Duration::from_millis((now - time) as u64);
    let is_kept = |time: &&Timestamp| kept.iter().any(|point| point.time == **time);
    assert!(published.iter().filter(|time| age(**time) <= DAY).all(|time| is_kept(&time)));
    assert!(published.iter().any(|time| age(*time) < 4 * DAY && !is_kept(&time)));
    assert!((7 * DAY - 12 * HOUR..=8 * DAY + 4 * HOUR).contains(&age(kept[0].time)), "{:?}", age(kept[0].time));
    for point in &kept {
        assert_eq!(
            rig.values_at(point.time).unwrap().len(),
            published.iter().filter(|time| **time <= point.time).count()
        );
    }
    let stored = rig.objects().into_keys().filter(|name| !name.starts_with("claims")).count();
    assert_eq!(stored, rig.replica().verify().unwrap().objects);
    assert!(fails_as(rig.values_at(published[0]), ReplicaFailure::NoPoint).contains("its points range from 2023-"));
}

/// Scenario 14.
#[test]
fn newest_point_restores_after_a_month_in_which_deleted_records_expire() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a secret");
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
    publish(&broker, "kept");
    let has_secret = || rig.objects().values().any(|object| object.windows(6).any(|bytes| bytes == b"secret"));
    rig.pass(&broker, 6 * DAY, 24);
    assert!(has_secret());
    rig.pass(&broker, 25 * DAY, 100);
    assert!(!has_secret());
    assert_eq!(rig.newest_values(), ["kept"]);
    rig.assert_intact();
}

#[test]
fn jumps_of_the_clock_expire_nothing_and_mislead_no_restore() {
    for jump in [-400, 400].map(|days: i64| days * 86_400_000) {
        let rig = Rig::new();
        let broker = rig.open("data");
        let first = publish(&broker, "a");
        rig.pass(&broker, MINUTE, 1);
        rig.disk.clock().set_wall_clock(jump);
        publish(&broker, "b");
        broker.close().unwrap();
        let broker = rig.open("data");
        rig.pass(&broker, HOUR, 4);
        rig.disk.clock().set_wall_clock(-jump);
        publish(&broker, "c");
        rig.pass(&broker, 2 * DAY, 8);
        assert_eq!(rig.values_at(first + 1000).unwrap(), ["a"]);
        assert_eq!(rig.newest_values(), ["a", "b", "c"]);
    }
}

#[test]
fn sweep_removes_orphans_and_no_stray_affects_a_restore() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    broker.close().unwrap();
    let orphans = ["0000000001/packs/00000000000000000077", "0000000001/increments/00000000000000000001.abc.tmp"];
    let strays =
        ["README", "claims/x", "0000000001/manifests/5", "0000000009/manifests/00000000000000000000", "0000000007"];
    write_files(
        &rig.path("replica"),
        &orphans.iter().chain(&strays).map(|name| (name.to_string(), b"junk".to_vec())).collect(),
    );
    assert_eq!(rig.newest_values(), ["a"]);
    let broker = rig.open("data");
    publish(&broker, "b");
    rig.pass(&broker, DAY + HOUR, 25);
    let objects = rig.objects();
    assert!(
        orphans.iter().all(|name| !objects.contains_key(*name))
            && strays.iter().all(|name| objects.contains_key(*name))
    );
    rig.assert_intact();
}

#[test]
fn strays_with_the_names_of_later_points_affect_no_restore() {
    let rig = Rig::new();
    let strays = ["0000000001/increments/00000000000000000077", "0000000002/increments/00000000000000000077"];
    let broker = rig.open("data");
    publish(&broker, "a");
    write_files(&rig.path("replica"), &strays.map(|name| (name.to_owned(), b"junk".to_vec())).into());
    assert_eq!(rig.newest_values(), ["a"]);
    broker.close().unwrap();
    publish(&rig.open("data"), "b");
    assert_eq!(rig.newest_values(), ["a", "b"]);
    assert_eq!(rig.replica().points().unwrap().last().unwrap().epoch, 3);
}

#[test]
fn sweep_that_the_store_interrupts_does_not_wait_for_a_day() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    let orphan = rig.path("replica/0000000001/increments/00000000000000000001.abc.tmp");
    write_files(
        orphan.parent().unwrap(),
        &[(orphan.file_name().unwrap().to_str().unwrap().to_owned(), vec![1])].into(),
    );
    rig.store.fail(Fault::of(OperationKind::List));
    rig.pass(&broker, DAY + MINUTE, 1);
    assert!(orphan.exists());
    rig.pass(&broker, 15 * MINUTE, 15);
    assert!(!orphan.exists() && !rig.path("data/thalweg.replica.sweep").exists());
}

#[test]
fn deleted_records_leave_a_pack_that_is_mostly_live_within_nine_days() {
    let rig = Rig::new();
    let broker = rig.open("data");
    broker.create_topic("personal", 1, TopicConfig::new()).unwrap();
    let producer = crate::support::producer(&broker);
    producer.send(thalweg::ProducerRecord::new("personal", "a secret")).unwrap().wait().unwrap();
    send_each(&broker, ["x".repeat(900_000), "y".repeat(900_000)]);
    flush(&broker);
    rig.pass(&broker, DAY + HOUR, 25);
    broker.delete_topic("personal").unwrap();
    let has_secret = || rig.objects().values().any(|object| object.windows(6).any(|bytes| bytes == b"secret"));
    assert!(has_secret());
    rig.pass(&broker, 9 * DAY, 9 * 24 * 6);
    assert!(!has_secret());
    assert_eq!(rig.newest_values().len(), 2);
    rig.assert_intact();
}

#[test]
fn full_store_is_swept_without_a_new_point() {
    for restarts in [false, true] {
        let rig = Rig::new();
        let mut broker = rig.open("data");
        let replace_value = |broker: &Broker, value: String| {
            let log = broker.partition(&crate::support::tp(0)).unwrap();
            log.delete_records(log.high_watermark().unwrap()).unwrap();
            send_each(broker, [value]);
        };
        for number in 0..4 {
            replace_value(&broker, number.to_string().repeat(300_000));
            flush(&broker);
            rig.pass(&broker, DAY / 2, 2);
        }
        rig.store.set_capacity(Some(rig.store.used_bytes()));
        replace_value(&broker, "n".repeat(300_000));
        for day in 1..=9 {
            if restarts {
                rig.disk.kill_broker(broker);
                broker = rig.open("data");
            }
            rig.pass(&broker, DAY, 24);
            let expected = if broker.stats().replica.unwrap().lag < HOUR { 'n' } else { '3' };
            assert!(rig.newest_values().last().unwrap().starts_with(expected), "day {day}");
        }
        assert_eq!(rig.newest_values(), values(&broker));
        flush(&broker);
        rig.assert_intact();
    }
}

#[test]
fn packs_of_a_burst_that_did_not_fit_are_deleted_once_its_records_are() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    rig.store.set_capacity(Some(rig.store.used_bytes() + (1 << 20)));
    send_each(&broker, ["x"; 3].map(|it| it.repeat(900_000)));
    rig.pass(&broker, HOUR / 2, 30);
    assert_eq!(rig.newest_values(), ["a"]);
    broker.partition(&crate::support::tp(0)).unwrap().delete_records(4).unwrap();
    send_each(&broker, ["y".repeat(500_000)]);
    rig.pass(&broker, HOUR, 60);
    assert_eq!(rig.newest_values(), values(&broker));
    rig.assert_intact();
}
