//! Objects that are missing, damaged or of a newer format.

use super::*;
use crate::support::HOUR;

/// Writes three epochs with increments, and returns the values of each point by time.
fn fill(rig: &Rig) -> BTreeMap<Timestamp, Vec<String>> {
    let mut states = BTreeMap::new();
    for epoch in 0..3 {
        let broker = rig.open("data");
        for number in 0..3 {
            states.insert(publish(&broker, &format!("{epoch}.{number}")), values(&broker));
            rig.disk.clock().advance(SECOND);
        }
        rig.disk.kill_broker(broker);
    }
    states
}

/// Scenario 10.
///
/// Defends D39.
#[test]
fn each_missing_or_damaged_object_is_reported_and_never_restored() {
    let rig = Rig::new();
    let states = fill(&rig);
    let (objects, newest) = (rig.objects(), states.values().last().unwrap());
    // Nothing names the very last object, so its loss looks like a point that was never written.
    let last = "0000000003/increments/00000000000000000002";
    assert!(objects.contains_key(last));
    for (name, content) in &objects {
        let flip = |at: usize| Some([&content[..at], &[!content[at]], &content[at + 1..]].concat());
        let damages = [
            None,
            flip(9),
            flip(content.len() - 1),
            Some(content[..content.len() - 1].to_vec()),
            flip(50),
            Some(Vec::new()),
        ];
        for damaged in
            damages.iter().take(crate::search_size::search_size(3, 6)).filter(|it| it.is_some() || name != last)
        {
            let path = rig.path("replica").join(name);
            damaged.as_ref().map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let deep = rig.replica().verify_deep(rig.dir.path()).unwrap();
            assert!(deep.problems.iter().any(|problem| problem.contains(name)), "{name}: {deep:?}");
            assert!(damaged.is_some() || !rig.replica().verify().unwrap().problems.is_empty(), "{name}");
            match rig.restore(&RestoreOptions::new()) {
                Ok(copy) => assert_eq!(values(&copy), *newest, "{name}"),
                Err(error) => {
                    let message = fails_as(Err::<(), _>(error), ReplicaFailure::Damaged);
                    // Every point has the first record.
                    let time = deep.newest_intact.map(|point| point.time);
                    assert_eq!(time.is_none(), name.starts_with("0000000001/packs"));
                    let advice = time.map_or("no point is intact".to_owned(), |time| format!("({time})"));
                    assert!(message.contains(name) && message.ends_with(&advice), "{message}");
                    time.inspect(|time| assert_eq!(rig.values_at(*time).unwrap(), states[time]));
                }
            }
            for (time, state) in &states {
                assert!(rig.values_at(*time).iter().all(|restored| restored == state), "{name}, {time}");
            }
            fs::write(path, content).unwrap();
        }
    }
}

#[test]
fn writer_uploads_again_what_a_restart_or_the_daily_check_finds_missing() {
    for (is_restarted, kind) in
        [false, true].into_iter().flat_map(|it| ["packs", "manifests", "increments"].map(|kind| (it, kind)))
    {
        let rig = Rig::new();
        let first_state = fill(&rig).pop_first().unwrap();
        let mut broker = rig.open("data");
        ["x", "y", "z"].iter().for_each(|value| _ = publish(&broker, value));
        let lost = rig.objects().into_keys().find(|name| name.starts_with(&format!("0000000004/{kind}"))).unwrap();
        fs::remove_file(rig.path("replica").join(lost)).unwrap();
        fails_as(rig.restore(&RestoreOptions::new()), ReplicaFailure::Damaged);
        if is_restarted {
            rig.disk.kill_broker(broker);
            broker = rig.open("data");
            flush(&broker);
        } else {
            rig.pass(&broker, DAY + 2 * HOUR, 26);
            assert_eq!(broker.stats().replica.unwrap().damaged_objects, 1);
        }
        assert_eq!(rig.newest_values(), values(&broker), "{kind}, {is_restarted}");
        assert_eq!(rig.values_at(first_state.0).unwrap(), first_state.1);
        rig.pass(&broker, 11 * DAY, 44);
        rig.assert_intact();
    }
}

#[test]
fn newer_format_is_neither_restored_nor_written_to() {
    let rig = Rig::new();
    fill(&rig);
    let mut objects = rig.objects();
    for (_, object) in objects.iter_mut().filter(|(name, _)| name.contains("0000000003")) {
        object[9] = 3;
        let crc = crc32fast::hash(&object[..43]);
        object[43..47].copy_from_slice(&crc.to_be_bytes());
    }
    write_files(&rig.path("replica"), &objects);
    assert!(fails_as(rig.restore(&RestoreOptions::new()), ReplicaFailure::NewerFormat).contains("version 3"));
    fails_as(rig.replica().verify(), ReplicaFailure::NewerFormat);
    fails_as(rig.open("data").replica().unwrap().take_over(MINUTE), ReplicaFailure::NewerFormat);
    assert_eq!(rig.objects(), objects);
}

#[test]
fn objects_of_another_replica_are_damage() {
    let (rig, other) = (Rig::new(), Rig::new());
    other.disk.clock().advance(MINUTE);
    let _ = (fill(&rig), fill(&other));
    let (own, foreign) = (rig.objects(), other.objects());
    for name in own.keys().filter(|name| name.starts_with("0000000003")) {
        fs::write(rig.path("replica").join(name), &foreign[name]).unwrap();
        fails_as(rig.restore(&RestoreOptions::new()), ReplicaFailure::Damaged);
        write_files(&rig.path("replica"), &own);
    }
}

#[test]
fn restart_of_the_writer_does_not_hide_a_lost_increment() {
    let rig = Rig::new();
    let broker = rig.open("data");
    let times = ["a", "b", "c", "d"].map(|value| {
        rig.disk.clock().advance(SECOND);
        publish(&broker, value)
    });
    rig.disk.kill_broker(broker);
    fs::remove_file(rig.path("replica/0000000001/increments/00000000000000000002")).unwrap();
    rig.disk.clock().advance(SECOND);
    flush(&rig.open("data"));
    assert_eq!(rig.values_at(times[1]).unwrap(), ["a", "b"]);
    fails_as(rig.values_at(times[3]), ReplicaFailure::Damaged);
    assert_eq!(rig.replica().verify().unwrap().problems.len(), 1);
    assert_eq!(rig.newest_values(), ["a", "b", "c", "d"]);
}

/// Deletes every object, but leaves the directories, as a bucket seems to.
fn empty_the_store(rig: &Rig) {
    rig.objects().keys().for_each(|name| fs::remove_file(rig.path("replica").join(name)).unwrap());
}

#[test]
fn flush_fails_until_an_emptied_replica_has_a_point_again() {
    let rig = Rig::new();
    fill(&rig);
    let broker = rig.open("data");
    flush(&broker);
    empty_the_store(&rig);
    send_each(&broker, ["after"]);
    assert!(fails_as(try_flush(&broker), ReplicaFailure::Unavailable).contains("emptied"));
    assert_ne!(broker.stats().replica.unwrap().lag_bytes, 0);

    // The increment that the writer has left shows that the next machine must not start empty.
    let next_machine = rig.disk.open_broker(rig.path("new"), rig.config().replica_restore_if_missing(true));
    assert!(fails_as(next_machine, ReplicaFailure::Damaged).contains("emptied"));
    publish(&broker, "last");
    assert_eq!(rig.newest_values(), values(&broker));
    rig.assert_intact();
}

#[test]
fn idle_or_restarted_writer_fills_an_emptied_replica() {
    for is_restarted in [false, true] {
        let rig = Rig::new();
        let mut broker = rig.open("data");
        publish(&broker, "a");
        empty_the_store(&rig);
        if is_restarted {
            rig.disk.kill_broker(broker);
            broker = rig.open("data");
        }
        rig.pass(&broker, HOUR + 2 * MINUTE, 62);
        assert_eq!(rig.newest_values(), ["a"]);
    }
}

#[test]
fn loss_that_one_process_has_found_is_repaired_by_the_next() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    let pack = rig.path("replica/0000000001/packs/00000000000000000000");
    let len = fs::read(&pack).unwrap().len();
    fs::remove_file(&pack).unwrap();
    rig.pass(&broker, DAY + MINUTE, 1);
    rig.store.fail(Fault::any().for_ever());
    try_flush(&broker).unwrap_err();
    rig.disk.kill_broker(broker);
    rig.store.heal();
    fs::write(pack, vec![0; len]).unwrap(); // no listing shows the loss any more
    flush(&rig.open("data"));
    assert_eq!(rig.newest_values(), ["a"]);
}

#[test]
fn busy_writer_replaces_a_deleted_part_of_the_replica_within_a_minute() {
    for part in ["packs", "0000000001/", "0000000004/manifests", "increments"] {
        let rig = Rig::new();
        fill(&rig);
        let broker = rig.open("data");
        ["x", "y"].iter().for_each(|value| _ = publish(&broker, value));
        let names = rig.objects().into_keys().filter(|name| name.contains(part));
        names.for_each(|name| fs::remove_file(rig.path("replica").join(name)).unwrap());
        rig.disk.clock().advance(MINUTE);
        publish(&broker, "z");
        assert_eq!(rig.newest_values(), values(&broker), "{part}");
    }
}

#[test]
fn flush_fails_while_the_objects_cannot_be_checked() {
    for count in 0..200 {
        let rig = Rig::new();
        publish(&rig.open("data"), "a");
        fs::remove_file(rig.path("replica/0000000001/packs/00000000000000000000")).unwrap();
        let broker = rig.open("data");
        rig.store.fail(Fault::of(OperationKind::List).after(count).for_ever());
        let flushed = try_flush(&broker);
        rig.disk.kill_broker(broker);
        rig.store.heal();
        if flushed.is_ok() {
            return assert_eq!(rig.newest_values(), ["a"]);
        }
    }
    panic!("no flush has succeeded");
}
