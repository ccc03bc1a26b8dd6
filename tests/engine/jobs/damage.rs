//! Job state with a full store, a backup, and a corrupt `__thalweg_jobs`.

use thalweg::queue::{JobStatus, Priority, QueueConfig};
use thalweg::simulation::{Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{CleanupPolicy, Durability, ErrorKind};

use super::world::{HOUR, MINUTE, Restart, SECOND, World, broker_config};
use crate::support::overwrite;

#[test]
fn full_store_rejects_new_jobs_but_not_duplicates_cancellations_or_results() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(1 << 20)), QueueConfig::new());
    let push = |number: usize| w.q.job([7; 10_000]).unique(number.to_string()).push().wait();
    let ids: Vec<_> = (0..).map_while(|number| push(number).ok()).collect();
    assert!(matches!(push(ids.len()).unwrap_err().kind(), ErrorKind::StoreFull { .. }));
    assert!(50 < ids.len() && push(0).unwrap().is_duplicate);
    assert_eq!(w.q.cancel(ids[1]).unwrap(), JobStatus::Cancelled);
    assert_eq!(w.q.run_due(|job| job.set_result("42")).unwrap(), ids.len() - 1);
    assert!(!push(ids.len()).unwrap().is_duplicate, "the rejected push has left no key");
}

#[test]
fn backup_has_the_state_of_all_jobs() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    let ids = ["result", "cancelled"].map(|job| w.push(job));
    w.q.cancel(ids[1]).unwrap();
    w.q.run_due(|job| job.set_result("42")).unwrap();
    let unique = w.q.job("job").unique("key").priority(Priority::Low).delay(HOUR).push().wait().unwrap();
    w.q.pause().unwrap();
    let dir = tempfile::tempdir().unwrap();
    w.broker.checkpoint(dir.path().join("data")).unwrap();

    let disk = SimulatedDisk::new();
    disk.clock().advance(100 * SECOND);
    let copy = World::open(disk, dir);
    assert_eq!(ids.map(|id| copy.status(id)), [JobStatus::Done { result: Some(b"42".to_vec()) }, JobStatus::Cancelled]);
    assert!(copy.q.is_paused().unwrap());
    assert_eq!(copy.q.job("job").unique("key").push().wait().unwrap().id, unique.id);
}

#[test]
fn corrupt_job_state_stops_deliveries_until_it_is_repaired() {
    let w = World::new();
    let dead = w.push("dead");
    w.take().reject("no").detach();
    w.advance(SECOND);
    let ids = ["accepted", "rejected"].map(|job| w.push(job));
    let data = w.data();
    let (disk, dir) = w.stop(Restart::Close);
    let segment = data.join("__thalweg_jobs-0/00000000000000000000.log");
    let reason = std::fs::read(&segment).unwrap().windows(6).position(|bytes| bytes == b"\0\0\0\x02no").unwrap();
    overwrite(&segment, reason as _, b"damage");

    let broker = disk.open_broker(&data, broker_config()).unwrap();
    assert!(!broker.recovery().is_whole(), "{}", broker.recovery());
    let error = broker.queue("q").unwrap().run_due(|_| ()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
    drop(broker);

    thalweg::repair(&data, &thalweg::RepairOptions::new().drop_damaged(true)).unwrap();
    let disk = SimulatedDisk::new();
    disk.clock().advance(HOUR);
    let w = World::open(disk, dir);
    assert_eq!(w.status(dead), JobStatus::Unknown, "a lost failure is not a success");
    w.take().accept().wait().unwrap();
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    assert_eq!((w.q.len().unwrap(), w.broker.dead_letters("q").unwrap().len()), (0, 2));
    assert_eq!(w.status(ids[1]).name(), "dead");
}

#[test]
fn job_that_dies_while_the_job_store_has_failed_is_not_done() {
    let w = World::with_broker(broker_config().journal_max_bytes(0), Default::default());
    w.q.cancel(w.push("creates the store")).unwrap();
    let (id, other) = (w.push("rejected"), w.push("other"));
    w.disk.fail_writeback(w.data().join("__thalweg_jobs-0/00000000000000000000.log")).unwrap();
    w.q.cancel(other).unwrap_err();
    w.take().reject("no").detach();
    (0..3).for_each(|_| w.advance(SECOND));
    let w = w.restart(Restart::Kill);
    w.advance(SECOND);
    assert_eq!((w.status(id).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn dead_letter_is_written_after_two_failed_creations_of_its_topic_and_a_restart() {
    for creations in 0..8 {
        let w = World::new();
        w.q.pause().and(w.q.resume()).unwrap(); // creates the store
        w.push("job");
        w.take().reject("no").wait().unwrap();
        for fault in [Fault::of(OperationKind::Create).after(creations), Fault::of(OperationKind::CreateDir)] {
            w.disk.fail(fault.for_ever());
            w.advance(MINUTE);
            w.disk.heal();
        }
        let w = w.restart(Restart::Kill);
        w.advance(MINUTE);
        assert_eq!(w.broker.dead_letters("q").unwrap().len(), 1, "{creations}");
    }
}

#[test]
fn store_full_of_scheduled_jobs_with_ids_drains_in_several_batches() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(2 << 20)), QueueConfig::new());
    let pushed = (0..100).map_while(|_| w.q.job(vec![b'x'; 50_000]).delay(MINUTE).push().wait().ok()).count();
    assert!((20..100).contains(&pushed), "{pushed}");
    let other = w.broker.queue("other").unwrap();
    let run_next_batch = |_| {
        w.advance(MINUTE);
        let count = w.run_all().len();
        let _ = other.job(vec![b'x'; 500_000]).push().wait(); // frees the space of finished jobs
        count
    };
    assert_eq!((0..10).map(run_next_batch).sum::<usize>(), pushed);
    assert!(!other.is_empty().unwrap());
}

#[test]
fn retry_does_not_rely_on_a_window_whose_sync_has_failed() {
    let w = World::with_broker(broker_config().journal_max_bytes(0), Default::default());
    let id = w.q.job("job").unique_for("key", HOUR).push().wait().unwrap().id;
    w.disk.fail_writeback(w.data().join("__thalweg_jobs-0/00000000000000000000.log")).unwrap();
    for _ in 0..2 {
        w.take().accept().wait().unwrap_err();
        w.advance(MINUTE);
    }
    let w = w.restart(Restart::PowerCut);
    w.advance(MINUTE);
    assert_eq!(w.run_all(), ["job"]);
    assert_eq!(w.q.job("again").unique_for("key", HOUR).push().wait().unwrap().id, id);
}

#[test]
fn job_whose_schedule_entry_is_corrupt_is_not_done() {
    for (downtime, is_full) in [(SECOND, false), (SECOND, true), (3 * HOUR, false)] {
        let w = World::new();
        let due_at = (w.now() / 3_600_000 + 2) * 3_600_000 + 1_800_000;
        let [lost, intact] = ["lost job", "intact"].map(|job| w.q.job(job).at(due_at).push().wait().unwrap().id);
        let segment = w.data().join(format!("__schedule-{}/00000000000000000000.log", due_at / 3_600_000 % 256));
        let (disk, dir) = w.stop(Restart::Close);
        let value = std::fs::read(&segment).unwrap().windows(8).position(|bytes| bytes == b"lost job").unwrap();
        overwrite(&segment, value as _, b"damage");
        disk.clock().advance(downtime);

        let mut w = World::open(disk, dir);
        for step in 0..30 {
            assert_eq!(w.status(lost), JobStatus::Unknown, "after {downtime:?} and {step} steps");
            w.disk.set_capacity((is_full && step < 15).then(|| w.disk.used_bytes() / 2));
            w.advance(10 * MINUTE);
            w.disk.set_capacity(None);
            w.run_all();
            w = if step == 25 { w.restart(Restart::Close) } else { w };
        }
        assert_eq!(w.status(intact).name(), "done");
    }
}

#[test]
fn scheduled_job_whose_priority_topic_is_deleted_is_not_done() {
    let w = World::new();
    let push = |w: &World, priority| {
        w.q.job("job").unique(format!("{priority:?}")).priority(priority).delay(HOUR).push().wait().unwrap()
    };
    let [lost, other] = [Priority::High, Priority::Low].map(|priority| push(&w, priority).id);
    let start = w.disk.operations();
    w.broker.delete_topic("__priority-high.q").unwrap();
    let mut worlds = Vec::from_iter((start..=w.disk.operations()).map(|at| w.after_cut(at, Survival::Nothing, SECOND)));
    worlds.push(w);
    for w in worlds {
        let expected = if w.broker.topic("__priority-high.q").is_ok() { "done" } else { "unknown" };
        assert_eq!(push(&w, Priority::High).is_duplicate, expected == "done");
        w.advance(2 * HOUR);
        assert_eq!(w.run_all().len(), 2);
        assert_eq!([lost, other].map(|id| w.status(id).name()), [expected, "done"]);
    }
}

#[test]
fn failed_deletion_of_a_priority_topic_leaves_finished_jobs_done() {
    let w = World::new();
    let id = w.push("job");
    w.run_all();
    w.broker.delete_topic("__priority-high.q").unwrap_err();
    assert_eq!(w.status(id).name(), "done");
}

#[test]
fn scheduled_job_that_its_topic_rejects_frees_its_key_and_affects_no_other_job() {
    let w = World::new();
    let push = || w.q.job("job").unique("key").delay(MINUTE);
    let (finished, rejected) = (w.push("finished"), push().push().wait().unwrap().id);
    w.run_all();
    let config = w.broker.topic("q").unwrap().config().clone();
    w.broker.alter_topic("q", config.cleanup_policy(CleanupPolicy::Compact)).unwrap();
    w.advance(2 * MINUTE);
    assert!(!push().key("record key").push().wait().unwrap().is_duplicate);
    for w in [&w, &w.after_cut(w.disk.operations(), Survival::Nothing, SECOND)] {
        assert_eq!([finished, rejected].map(|id| w.status(id).name()), ["done", "unknown"]);
    }
}

#[test]
fn no_key_is_granted_while_the_next_open_might_not_look_for_keys() {
    let w = World::with_broker(broker_config().journal_max_bytes(0), Default::default());
    w.q.pause().and(w.q.resume()).unwrap(); // creates the store
    w.disk.fail(Fault::of(OperationKind::Sync));
    for _ in 0..2 {
        w.q.job("job").replace("key").push().wait().unwrap_err();
    }
    assert_eq!(w.status(w.push("plain")), JobStatus::Waiting);
}
