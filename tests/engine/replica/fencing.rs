//! Only one directory writes to a replica.

use thalweg::replica::ReplicaState;

use super::*;

/// Scenario 6.
///
/// Defends D38.
#[test]
fn restored_backed_up_and_unrelated_directories_write_nothing() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    rig.replica().restore(rig.path("restored"), &RestoreOptions::new()).unwrap();
    broker.checkpoint(rig.path("backup")).unwrap();
    for name in ["restored", "backup", "unrelated"] {
        let (objects, copy) =
            (rig.objects(), rig.open_with(name, rig.config().replica_restore_if_missing(name != "unrelated")));
        send_each(&copy, ["of the copy"]);
        rig.pass(&copy, 2 * MINUTE, 4);
        let replica = copy.replica().unwrap();
        assert_eq!(replica.stats().state, ReplicaState::Fenced);
        assert!(replica.wait_until_fenced(Duration::ZERO).unwrap().to_string().contains("another directory"));
        fails_as(copy.close(), ReplicaFailure::Fenced);
        assert_eq!(rig.objects(), objects);
    }
    publish(&broker, "b");
}

#[test]
fn stale_copy_with_the_writers_id_is_refused() {
    type Change = fn(&Broker);
    let append: Change = |broker| _ = send_each(broker, ["new"]);
    let cases: [(Change, Change, &str); 3] = [
        (append, |_| (), "newer records in t-0"),
        (|broker| _ = broker.create_topic("u", 1, TopicConfig::new()).unwrap(), |_| (), "newer topics"),
        (append, |broker| _ = send_each(broker, ["NEW", "and more"]), "other records in t-0"),
    ];
    for (change_original, change_copy, cause) in cases {
        let rig = Rig::new();
        rig.open("data").close().unwrap();
        write_files(&rig.path("stale"), &files_in(&rig.path("data")));
        change_copy(&rig.open_with("stale", plain_config()));
        let broker = rig.open("data");
        change_original(&broker);
        flush(&broker);
        let (objects, stale) = (rig.objects(), rig.open("stale"));
        send_each(&stale, ["appended", "before the store answers"]);
        assert!(fails_as(try_flush(&stale), ReplicaFailure::Fenced).contains(cause));
        assert_eq!(rig.objects(), objects);

        stale.replica().unwrap().take_over(MINUTE).unwrap();
        assert!(stale.replica().unwrap().wait_until_fenced(Duration::ZERO).is_none());
        assert_eq!(rig.newest_values(), values(&stale));
        send_each(&broker, ["far"; 9]);
        fails_as(broker.close(), ReplicaFailure::Fenced);
        fails_as(try_flush(&rig.open("data")), ReplicaFailure::Fenced);
    }
}

/// Scenario 7.
///
/// Defends D38.
#[test]
fn writer_that_wakes_after_a_takeover_and_its_cleanup_damages_nothing() {
    let rig = Rig::new();
    let frozen = rig.open("data");
    publish(&frozen, "a");
    publish(&frozen, "b");
    let successor = rig.open_with("new", rig.config().replica_restore_if_missing(true));
    for _ in 0..10 {
        send_each(&successor, ["new"]);
        rig.pass(&successor, DAY, 2);
    }
    assert!(rig.objects().keys().all(|name| !name.starts_with("0000000001/manifests")));
    let points = rig.replica().points().unwrap();

    let before = rig.objects();
    send_each(&frozen, ["of the old machine"]);
    Background::of(&frozen).replicate(); // it publishes in its own epoch, and begins the sweep that is overdue
    assert_eq!(frozen.stats().replica.unwrap().state, ReplicaState::Fenced);
    assert_ne!(frozen.stats().replica.unwrap().lag_bytes, 0);
    send_each(&frozen, ["the broker still works"]);
    rig.disk.kill_broker(frozen);
    fails_as(try_flush(&rig.open("data")), ReplicaFailure::Fenced);
    let after = rig.objects();
    assert!(before.iter().all(|(name, content)| after.get(name) == Some(content)));
    assert_eq!(rig.replica().points().unwrap(), points);
    rig.assert_intact();
    publish(&successor, "last");
    assert_eq!(rig.newest_values(), values(&successor));
}

#[test]
fn busy_writer_notices_a_takeover_within_a_minute() {
    let rig = Rig::new();
    let broker = rig.open("data");
    flush(&broker);
    rig.restore(&RestoreOptions::new()).unwrap().close().unwrap();
    rig.replica().take_over(rig.path("copy-0")).unwrap();
    for _ in 0..60 {
        assert_eq!(broker.stats().replica.unwrap().state, ReplicaState::Running);
        send_each(&broker, ["v"]);
        rig.pass(&broker, SECOND, 1);
    }
    let fenced = crate::support::block_on(broker.replica().unwrap().fenced());
    assert!(fenced.to_string().contains("taken it over"), "{fenced}");
    publish(&rig.open("copy-0"), "of the copy");
    assert_eq!(rig.newest_values(), ["of the copy"]);
}

/// The old writer flushes between the new one's first look at the replica and its claim.
///
/// Defends D37.
#[test]
fn takeover_with_a_restore_has_everything_that_was_flushed() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    let (machine, its_view_of_the_store) = (SimulatedDisk::new(), SimulatedDisk::new());
    machine.set_replica_disk(&its_view_of_the_store);
    let (held, path, config) =
        (its_view_of_the_store.hold_writes(), rig.path("new"), rig.config().replica_restore_if_missing(true));
    let successor = std::thread::spawn(move || machine.open_broker(path, config).unwrap());
    held.wait_for(1);
    publish(&broker, "b");
    drop(held);
    assert_eq!(values(&successor.join().unwrap()), ["a", "b"]);
    fails_as(try_flush(&broker), ReplicaFailure::Fenced);
}

#[test]
fn tool_neither_claims_nor_forgets_the_replica() {
    let rig = Rig::new();
    let url = rig.path("Replica");
    fs::create_dir(&url).unwrap();
    Broker::open_with(rig.path("data"), plain_config().replica_url(&url)).unwrap().close().unwrap();
    let objects = files_in(&url);
    Broker::borrow(rig.path("data"), |tool| tool.create_topic("t", 1, TopicConfig::new()).unwrap()).unwrap();
    assert_eq!(files_in(&url), objects);
    assert_eq!(
        Replica::open_with(&BrokerConfig::for_tool(rig.path("data")).unwrap()).unwrap().points().unwrap().len(),
        1
    );
}

#[test]
fn writer_that_cannot_publish_notices_a_takeover() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "good");
    send_each(&broker, ["will be damaged"]);
    let segment = rig.path("data/t-0/00000000000000000000.log");
    let at = fs::read(&segment).unwrap().windows(7).position(|bytes| bytes == b"damaged").unwrap();
    crate::support::overwrite(&segment, at, b"x");
    fails_as(try_flush(&broker), ReplicaFailure::Source);
    let _successor = rig.open_with("new", rig.config().replica_restore_if_missing(true));
    rig.pass(&broker, 2 * MINUTE, 120);
    assert_eq!(broker.stats().replica.unwrap().state, ReplicaState::Fenced);
}

#[test]
fn stale_copy_stays_fenced_after_it_has_deleted_the_difference() {
    let rig = Rig::new();
    rig.open("data").close().unwrap();
    write_files(&rig.path("stale"), &files_in(&rig.path("data")));
    let broker = rig.open("data");
    publish(&broker, "flushed");
    broker.close().unwrap();
    let stale = rig.open("stale");
    fails_as(try_flush(&stale), ReplicaFailure::Fenced);
    send_each(&stale, ["far"; 9]);
    stale.partition(&crate::support::tp(0)).unwrap().delete_records(9).unwrap();
    fails_as(stale.close(), ReplicaFailure::Fenced);
    fails_as(try_flush(&rig.open("stale")), ReplicaFailure::Fenced);
    assert_eq!(rig.newest_values(), ["flushed"]);
}

#[test]
fn writer_that_has_not_noticed_a_takeover_takes_the_replica_back_with_one_call() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    let mistake = rig.open_with("test", rig.config().replica_restore_if_missing(true));
    publish(&mistake, "of a test");
    broker.replica().unwrap().take_over(MINUTE).unwrap();
    assert!(broker.replica().unwrap().wait_until_fenced(Duration::ZERO).is_none());
    assert_eq!(rig.newest_values(), ["a"]);
    fails_as(try_flush(&mistake), ReplicaFailure::Fenced);
}

#[test]
fn lost_claim_fences_everyone_but_its_writer() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "a");
    fs::remove_file(rig.path("replica/claims/0000000001")).unwrap();
    fails_as(try_flush(&rig.open("unrelated")), ReplicaFailure::Fenced);
    rig.pass(&broker, 2 * DAY, 48);
    publish(&broker, "b");
    assert_eq!(rig.newest_values(), ["a", "b"]);
    assert_eq!(rig.replica().points().unwrap().last().unwrap().epoch, 2);
}

#[test]
fn predecessor_stays_fenced_if_the_claim_of_its_successor_is_lost() {
    let rig = Rig::new();
    rig.open("data").close().unwrap();
    publish(&rig.open_with("new", rig.config().replica_restore_if_missing(true)), "flushed");
    fs::remove_file(rig.path("replica/claims/0000000002")).unwrap();
    let objects = rig.objects();
    fails_as(try_flush(&rig.open("data")), ReplicaFailure::Fenced);
    assert_eq!(rig.objects(), objects);
}
