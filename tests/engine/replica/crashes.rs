//! Kills and power cuts at every operation of the writer and of a restore.

use thalweg::simulation::{Cut, Survival, SyncPoint};

use super::*;
use crate::search_size::search_size;
use crate::support::{before_each_operation, no_fsync};

/// `Everything` is what a kill leaves.
const SURVIVALS: [Survival; 4] = [Survival::Everything, Survival::Nothing, Survival::Entries, Survival::Some];

fn cuts(operations: std::ops::RangeInclusive<usize>) -> impl Iterator<Item = Cut> {
    let all = operations.flat_map(|at| SURVIVALS.map(|survival| Cut { at, survival, seed: at as u64 }));
    all.step_by(search_size(5, 1))
}

/// Returns a machine with what `cut` leaves of `names`.
fn after(rig: &Rig, cut: &Cut, names: &[&str]) -> Rig {
    let (next, mut survived) = (Rig::new(), rig.disk.cut(cut));
    next.disk.clock().advance(DAY);
    names.iter().for_each(|name| _ = survived.write(rig.path(name), next.path(name)).unwrap());
    next
}

/// Runs a writer with restarts and sweeps on the disk of its store, and returns what the first failing cut has done.
fn first_failure(skipped_sync: Option<SyncPoint>) -> Option<String> {
    let rig = Rig::new();
    rig.disk.set_replica_disk(&rig.disk.clone());
    skipped_sync.into_iter().for_each(|point| rig.disk.switch_off(point));
    let config =
        || rig.config().replica_retention(MINUTE).replica_manifest_retention(2 * MINUTE).replica_interval(5 * MINUTE);
    let mut broker = rig.open_with("data", config());
    broker.alter_topic("t", no_fsync().retention(None).internal_segment_bytes(256)).unwrap();
    let (start, mut flushed_at) = (rig.disk.operations(), Vec::new());
    for number in 0..9 {
        publish(&broker, &number.to_string());
        flushed_at.push(rig.disk.operations());
        rig.disk.clock().advance(MINUTE * 2 / 5);
        if number == 4 {
            rig.disk.kill_broker(broker);
            broker = rig.open_with("data", config());
        }
    }
    assert!(rig.replica().points().unwrap().len() < 9);
    let check = |cut: &Cut| -> std::result::Result<(), Box<dyn std::error::Error>> {
        let (next, flushed) =
            (after(&rig, cut, &["data", "replica"]), flushed_at.iter().filter(|at| **at <= cut.at).count());
        let (points, broker) = (next.replica().points()?, next.open("data"));
        let (local, mut restored) = (values(&broker), Vec::new());
        for point in &points {
            restored = next.values_at(point.time)?;
            local.starts_with(&restored).then_some(()).ok_or("the replica is ahead of the directory")?;
        }
        (flushed <= restored.len()).then_some(()).ok_or("a flushed record is lost")?;
        try_flush(&broker)?;
        next.replica().verify()?.problems.pop().map_or(Ok(()), |problem| Err(problem.into()))
    };
    cuts(start..=rig.disk.operations()).find_map(|cut| Some(format!("{cut}: {}", check(&cut).err()?)))
}

/// Scenario 3.
///
/// Defends D37.
#[test]
fn every_kept_point_restores_after_a_crash_at_every_operation() {
    assert_eq!(first_failure(None), None);
}

#[test]
fn negative_control_omitting_a_sync_of_the_store_is_detected() {
    for point in [SyncPoint::ReplicaObject, SyncPoint::ReplicaObjectName] {
        assert!(first_failure(Some(point)).is_some(), "{point}");
    }
}

/// Scenario 11.
///
/// Defends D39.
#[test]
fn interrupted_restore_leaves_nothing_that_opens_and_can_be_repeated() {
    for is_mount_point in [false, true] {
        let rig = Rig::new();
        let broker = rig.open("data");
        publish(&broker, "a");
        broker.queue("q").unwrap().push("job").unwrap().wait().unwrap();
        publish(&broker, "b");
        fs::create_dir_all(rig.path(if is_mount_point { "volume/new" } else { "volume" })).unwrap();
        let (start, options) = (rig.disk.operations(), RestoreOptions::new().pause_queues(true));
        rig.replica().restore(rig.path("volume/new"), &options).unwrap();
        let end = rig.disk.operations();
        for cut in cuts(start + 1..=end).chain([Cut { at: end, survival: Survival::Nothing, seed: 0 }]) {
            let next = after(&rig, &cut, &["volume"]);
            write_files(&next.path("replica"), &rig.objects());
            let target = next.path("volume/new");
            let is_complete = thalweg::ReadOnlyBroker::open(&target).is_ok();
            assert!(is_complete || cut.at < end && (is_mount_point || !target.exists()), "{cut}");
            assert_eq!(next.replica().restore_if_missing(&target, &options).unwrap().is_none(), is_complete, "{cut}");
            let copy = next.open_with("volume/new", plain_config());
            assert!(values(&copy) == ["a", "b"] && copy.queue("q").unwrap().is_paused().unwrap(), "{cut}");
            let beside = files_in(&next.path("volume")).into_keys().filter(|name| !name.starts_with("new/"));
            assert!(
                cut.survival != Survival::Everything
                    || beside.filter(|name| name.ends_with(".log")).count() == 0
                    || end - cut.at < 12
            );
        }
    }
}

/// Defends D37.
#[test]
fn claim_makes_the_point_durable_that_a_failed_writer_has_left() {
    for is_restore in [false, true] {
        let rig = Rig::new();
        let broker = rig.open("data");
        publish(&broker, "a");
        publish(&broker, "b");
        send_each(&broker, ["c"]);
        rig.store.fail(Fault::of(OperationKind::SyncDir).for_ever());
        try_flush(&broker).unwrap_err();
        rig.disk.kill_broker(broker);
        rig.store.heal();
        match is_restore {
            true => _ = rig.replica().restore_if_missing(rig.path("new"), &RestoreOptions::new()).unwrap(),
            false => rig.replica().take_over(rig.path("data")).unwrap(),
        }

        let (next, cut) = (Rig::new(), Cut { at: rig.store.operations(), survival: Survival::Nothing, seed: 0 });
        rig.store.cut(&cut).write(rig.path("replica"), next.path("replica")).unwrap();
        next.assert_intact();
        assert_eq!(next.newest_values(), ["a", "b", "c"]);
    }
}

/// The target is complete before its own name is durable, so the next open does not repeat the restore.
#[test]
fn restore_that_is_killed_at_its_last_sync_loses_no_later_record() {
    for (is_in_place, pauses_queues) in [(true, false), (false, false), (false, true)] {
        let rig = Rig::new();
        publish(&rig.open("data"), "a");
        let (disk, target) = (rig.disk.clone(), rig.path("new"));
        before_each_operation(&rig.disk, move |attempt| {
            if attempt.point == Some(SyncPoint::DataDirectory) && target.exists() {
                disk.kill();
            }
        });
        let options = RestoreOptions::new().pause_queues(pauses_queues);
        match is_in_place {
            true => _ = rig.replica().restore_if_missing(rig.path("new"), &options).unwrap_err(),
            false => _ = rig.replica().restore(rig.path("new"), &options).unwrap_err(),
        }
        rig.disk.set_observer(None);
        rig.disk.restart();
        let broker = rig.open_with("new", plain_config());
        send_each(&broker, ["b"]);
        broker.close().unwrap();

        let next = after(&rig, &Cut { at: rig.disk.operations(), survival: Survival::Nothing, seed: 0 }, &["new"]);
        assert_eq!(values(&next.open_with("new", plain_config())), ["a", "b"], "{is_in_place}, {pauses_queues}");
    }
}
