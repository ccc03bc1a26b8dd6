//! What a restored directory means, and restoring at the open.

use thalweg::queue::JobStatus;
use thalweg::{FetchOptions, ProducerConfig, ProducerRecord};

use super::*;
use crate::support::tp;

/// Scenario 13.
#[test]
fn job_that_finished_after_the_point_runs_again_with_its_id() {
    let rig = Rig::new();
    let broker = rig.open("data");
    let (queue, _idle) = (broker.queue("q").unwrap(), broker.queue("idle").unwrap());
    let push = |name, delay| queue.job(name).delay(delay).push().wait().unwrap().id;
    let done = push("done", Duration::ZERO);
    queue.run_due(|_| ()).unwrap();
    let ids = [push("now", Duration::ZERO), push("later", MINUTE)];
    let end = broker.partition(&thalweg::TopicPartition::new("q", 0)).unwrap().log_end().unwrap();
    let time = flush(&broker);
    let lost = push("lost", Duration::ZERO);
    queue.run_due(|_| ()).unwrap();
    rig.disk.clock().advance(2 * MINUTE);

    let copy = rig.restore(&RestoreOptions::new().at(time)).unwrap();
    let (queue, mut ran) = (copy.queue("q").unwrap(), Vec::new());
    Background::of(&copy).run_due();
    queue.run_due(|job| ran.push(job.id())).unwrap();
    assert_eq!(ran, ids);
    assert_eq!([done, ids[1], lost].map(|id| queue.status(id).unwrap().name()), ["done", "done", "unknown"]);

    let report = rig.replica().restore(rig.path("paused"), &RestoreOptions::new().at(time).pause_queues(true)).unwrap();
    assert_eq!(report.paused_queues, ["idle", "q"]);
    let stored = thalweg::ReadOnlyBroker::open(rig.path("paused")).unwrap();
    assert_eq!(
        stored.partition(&thalweg::TopicPartition::new("q", 0)).unwrap().log_end().unwrap(),
        end,
        "nothing was sent"
    );
    let copy = rig.open_with("paused", plain_config());
    assert!(copy.queue("q").unwrap().take(Duration::ZERO).unwrap().is_none());
    assert_eq!(copy.queue("q").unwrap().status(lost).unwrap(), JobStatus::Unknown);
}

#[test]
fn open_transaction_is_aborted_and_later_offsets_get_a_new_leader_epoch() {
    let rig = Rig::new();
    let broker = rig.open("data");
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    for (value, is_open) in [("aborted", false), ("open", true)] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
        if !is_open {
            producer.abort_transaction().unwrap();
        }
        flush(&broker);
    }
    let copy = rig.restore(&RestoreOptions::new()).unwrap();
    send_each(&copy, ["after"]);
    let options = FetchOptions::new().isolation_level(thalweg::IsolationLevel::ReadCommitted);
    let records = copy.partition(&tp(0)).unwrap().fetch(0, &options).unwrap().decode(true).unwrap();
    assert_eq!(records.iter().map(|record| record.value().unwrap()).collect::<Vec<_>>(), [b"after"]);
    assert_eq!(fs::read_to_string(rig.path("copy-0/t-0/leader-epoch-checkpoint")).unwrap(), "0\n2\n0 0\n1 3\n");
    assert_eq!(fs::metadata(rig.path("copy-0/t-0/00000000000000000000.txnindex")).unwrap().len(), 2 * 34);
}

#[test]
fn restore_warns_of_records_that_retention_will_delete() {
    let rig = Rig::new();
    let broker = rig.open("data");
    broker.alter_topic("t", TopicConfig::new().retention(Some(DAY))).unwrap();
    publish(&broker, "v");
    let expiring = |name| rig.replica().restore(rig.path(name), &RestoreOptions::new()).unwrap().expiring_topics;
    assert_eq!(expiring("early"), [""; 0]);
    rig.disk.clock().advance(2 * DAY);
    assert_eq!(expiring("late"), ["t"]);
    assert_eq!(values(&rig.open_with("late", plain_config())), ["v"]);
}

/// Scenario 12 is the error 13, `EACCES`. The tests of the command have it with S3.
///
/// Defends D39.
#[test]
fn open_that_must_restore_fails_with_any_error_of_the_store() {
    for fault in faults() {
        for count in 0.. {
            let rig = Rig::new();
            publish(&rig.open("data"), "a");
            rig.store.fail(fault.after(count).errno(13).for_ever());
            let opened = rig.disk.open_broker(rig.path("volume/new"), rig.config().replica_restore_if_missing(true));
            rig.store.heal();
            if let Ok(broker) = opened {
                assert!(3 < count && values(&broker) == ["a"]);
                publish(&broker, "b");
                assert_eq!(rig.newest_values(), ["a", "b"]);
                break;
            }
            fails_as(opened, ReplicaFailure::Rejected);
            assert!(!rig.path("volume").exists() || fs::read_dir(rig.path("volume")).unwrap().count() == 0);
            assert_eq!(values(&rig.open_with("volume/new", rig.config().replica_restore_if_missing(true))), ["a"]);
        }
    }
}

#[test]
fn restore_if_missing_starts_empty_only_without_a_point_and_replaces_nothing() {
    let rig = Rig::new();
    let config = || rig.config().replica_restore_if_missing(true);
    fails_as(rig.restore(&RestoreOptions::new()), ReplicaFailure::NoPoint);
    // The first writer has claimed the replica, but has published nothing.
    rig.open_with("first", plain_config()).close().unwrap();
    rig.replica().take_over(rig.path("first")).unwrap();
    let broker = rig.open_with("data", config());
    assert!(broker.recovery().created);
    publish(&broker, "a");
    send_each(&broker, ["only here"]);
    rig.disk.kill_broker(broker);
    assert_eq!(values(&rig.open_with("data", config())), ["a", "only here"]);
    assert!(
        rig.replica().restore(rig.path("data"), &RestoreOptions::new()).unwrap_err().to_string().contains("not empty")
    );

    let objects = rig.objects();
    write_files(&rig.path("foreign"), &[("notes.txt".to_owned(), Vec::new())].into());
    rig.disk.open_broker(rig.path("foreign"), config()).unwrap_err();
    assert_eq!(rig.objects(), objects);
    write_files(&rig.path("volume"), &["lost+found/x", ".lock"].map(|name| (name.to_owned(), Vec::new())).into());
    assert_eq!(values(&rig.open_with("volume", config())), ["a", "only here"]);
}

#[test]
fn directory_that_another_program_has_created_does_not_hide_the_replica() {
    let rig = Rig::new();
    let config = || rig.config().replica_restore_if_missing(true);
    Broker::borrow(rig.path("first"), |tool| tool.create_topic("t", 1, TopicConfig::new()).unwrap()).unwrap();
    publish(&rig.open_with("first", config()), "a"); // there is no point to hide yet

    Broker::borrow(rig.path("by a command"), |tool| tool.create_topic("u", 1, TopicConfig::new()).unwrap()).unwrap();
    Broker::open(rig.path("by a script")).unwrap().create_topic("u", 1, TopicConfig::new()).unwrap();
    for name in ["by a command", "by a script"] {
        let before = (files_in(&rig.path(name)), rig.objects());
        assert!(
            fails_as(Broker::open_with(rig.path(name), config()), ReplicaFailure::Fenced).contains("move it aside")
        );
        assert!((files_in(&rig.path(name)), rig.objects()) == before);
    }
    rig.replica().take_over(rig.path("by a command")).unwrap();
    Broker::open_with(rig.path("by a command"), config()).unwrap().close().unwrap();
    rig.restore(&RestoreOptions::new()).unwrap().topic("u").unwrap();
}

#[test]
fn instance_that_starts_during_a_restore_fences_nobody() {
    for is_mount_point in [false, true] {
        let rig = Rig::new();
        publish(&rig.open("lost"), "a");
        fs::create_dir_all(rig.path(if is_mount_point { "volume/new" } else { "volume" })).unwrap();
        let (path, config) = (rig.path("volume/new"), rig.config().replica_restore_if_missing(true));
        let (disk, held) = (rig.disk.clone(), rig.store.hold_writes());
        std::thread::scope(|scope| {
            let first = scope.spawn(|| disk.open_broker(&path, config.clone().lock_timeout(MINUTE)).unwrap().close());
            held.wait_for(1);
            let impatient = Broker::open_with(&path, config.clone()).unwrap_err();
            assert!(matches!(impatient.kind(), ErrorKind::DirectoryLocked { .. }), "{impatient}");
            Broker::borrow(&path, |_| ()).unwrap_err();
            let second = scope.spawn(|| Broker::open_with(&path, config.clone().lock_timeout(MINUTE)).unwrap().close());
            drop(held);
            [first, second].into_iter().for_each(|instance| instance.join().unwrap().unwrap());
        });
        assert_eq!(rig.newest_values(), ["a"]);
    }
}

/// `THALWEG_RENEW=1` writes the fixture. Once a release has it, it must never be written again.
#[test]
fn fixture_of_format_version_1_restores_and_continues() {
    let (rig, fixture) = (Rig::new(), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/replica-1/replica"));
    if std::env::var_os("THALWEG_RENEW").is_some() && !fixture.exists() {
        let broker = rig.open("data");
        publish(&broker, "first");
        broker.queue("q").unwrap().push("job").unwrap().wait().unwrap();
        broker.close().unwrap();
        let broker = rig.open("data");
        ["second", "third"].iter().for_each(|value| _ = publish(&broker, value));
        return write_files(&fixture, &rig.objects());
    }
    write_files(&rig.path("replica"), &files_in(&fixture));
    rig.assert_intact();
    let points = rig.replica().points().unwrap();
    let restored: Vec<_> = points.iter().map(|point| rig.values_at(point.time).unwrap().len()).collect();
    assert_eq!(restored, [1, 1, 2, 3]);
    let broker = rig.open_with("data", rig.config().replica_restore_if_missing(true));
    assert_eq!(broker.queue("q").unwrap().len().unwrap(), 1);
    publish(&broker, "fourth");
    assert_eq!(rig.newest_values(), ["first", "second", "third", "fourth"]);
}
