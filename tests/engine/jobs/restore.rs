//! The ids of jobs in a restored backup.

use std::time::Duration;

use thalweg::queue::{JobId, JobStatus, Priority, QueueConfig};
use thalweg::simulation::{Cut, Survival};
use thalweg::{Durability, FetchOptions, ReadOnlyBroker, TopicConfig, TopicPartition};

use super::world::{DONE, HOUR, MINUTE, Restart, SECOND, World, broker_config};

pub(super) fn back_up(w: &World) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    w.broker.checkpoint(dir.path().join("data")).unwrap();
    dir
}

pub(super) fn restore(w: World, backup: tempfile::TempDir) -> World {
    let (disk, _) = w.stop(Restart::Kill);
    disk.clock().advance(SECOND);
    World::open(disk, backup)
}

fn push_each_kind(w: &World, due_at: i64) -> Vec<JobId> {
    let jobs = [w.q.job("job"), w.q.job("job").priority(Priority::High), w.q.job("job").at(due_at)];
    jobs.map(|job| job.push().wait().unwrap().id).into()
}

#[track_caller]
fn assert_status(w: &World, ids: &[JobId], expected: &JobStatus) {
    let stored = ReadOnlyBroker::open(w.data()).unwrap().browse_jobs().unwrap();
    for id in ids {
        assert_eq!(w.status(*id), *expected, "{id}");
        assert_eq!(stored.job("q", *id).unwrap().status, *expected, "{id}");
    }
}

/// The new jobs get the offsets and the due time of the lost ones. The second backup is one of a restored directory.
///
/// Defends D27.
#[test]
fn job_pushed_after_the_backup_stays_unknown_and_its_id_is_not_reused() {
    let (mut w, mut kept, mut lost) = (World::new(), Vec::new(), Vec::new());
    let due_at = w.now() + 3_600_000;
    for _ in 0..2 {
        let backup = back_up(&w);
        lost.extend(push_each_kind(&w, due_at));
        w = restore(w, backup);
        kept.extend(push_each_kind(&w, due_at));
    }
    assert!(lost.iter().all(|id| !kept.contains(id) && id.to_string().len() <= 40));
    assert_status(&w, &lost, &JobStatus::Unknown);
    assert!(lost.iter().all(|id| w.q.cancel(*id).unwrap() == JobStatus::Unknown));
    let cancelled = w.q.job("job").at(due_at).push().wait().unwrap().id;
    assert_eq!(w.q.cancel(cancelled).unwrap(), JobStatus::Cancelled);

    let w = w.restart(Restart::Kill);
    w.advance(HOUR);
    assert_eq!(w.run_all().len(), kept.len());
    w.advance(2 * HOUR);
    for topic in w.broker.topics().iter().filter(|topic| topic.name().starts_with('q')) {
        let partition = w.broker.partition(&TopicPartition::new(topic.name(), 0)).unwrap();
        partition.delete_records(partition.high_watermark().unwrap()).unwrap();
    }
    let w = w.restart(Restart::Close);
    assert_status(&w, &lost, &JobStatus::Unknown);
    assert_status(&w, &kept, &DONE);
}

/// A plain copy is not recorded as a restore, so only the entry in the schedule tells the two jobs apart.
#[test]
fn scheduled_job_whose_offset_holds_another_entry_is_unknown() {
    let (w, copy) = (World::new(), tempfile::tempdir().unwrap());
    let (now, data) = (w.now(), w.data());
    let push = |w: &World, delay_ms: i64| w.q.job("job").at(now + delay_ms).push().wait().unwrap().id;
    let before = push(&w, 5000);
    let (disk, dir) = w.stop(Restart::Close);
    let mut closed = disk.cut(&Cut { at: disk.operations(), survival: Survival::Everything, seed: 0 });
    closed.write(data, copy.path().join("data")).unwrap();
    let w = World::open(disk, dir);
    let lost = push(&w, 5001);
    let w = restore(w, copy);
    let after = push(&w, 5002);
    w.advance(MINUTE);
    assert_eq!(w.run_all().len(), 2);

    let w = w.restart(Restart::Close);
    assert_status(&w, &[before, after], &DONE);
    assert_status(&w, &[lost], &JobStatus::Unknown);
}

#[test]
fn job_finished_after_the_backup_runs_again_with_its_id() {
    let w = World::new();
    let [before, after] = ["before", "after"].map(|job| w.push(job));
    w.take().accept().wait().unwrap();
    let backup = back_up(&w);
    w.run_all();
    let w = restore(w, backup);
    assert_eq!([w.status(before), w.status(after)], [DONE, JobStatus::Waiting]);
    assert_eq!(w.take().id(), after);
}

#[test]
fn corrupt_list_of_restores_is_reported_and_stops_no_job() {
    let w = World::new();
    let (id, backup) = (w.push("job"), back_up(&w));
    std::fs::write(backup.path().join("data/thalweg.restores"), "").unwrap();
    assert_eq!(thalweg::verify(backup.path().join("data")).unwrap().worst(), Some(thalweg::Severity::Error));
    let w = restore(w, backup);
    assert!(!w.broker.recovery().is_whole());
    assert_eq!(w.run_all(), ["job"]);
    assert!(w.q.status(id).unwrap_err().to_string().contains("thalweg.restores"));
}

#[cfg(feature = "cron")]
#[test]
fn occurrence_that_was_due_before_the_restore_is_done_when_it_succeeds() {
    let w = World::new();
    w.q.recurring("tick", thalweg::queue::Recurrence::every(HOUR), "job").unwrap();
    let backup = back_up(&w);
    w.disk.clock().advance(HOUR);
    let w = restore(w, backup);
    assert!(crate::support::WakeCounter::new().poll(&mut Box::pin(w.q.take_async())).is_pending());
    w.advance(SECOND);
    assert_eq!(w.q.len().unwrap(), 1);
    let w = w.restart(Restart::Kill);
    let job = w.take();
    let id = job.id();
    job.accept().wait().unwrap();
    assert_status(&w.restart(Restart::PowerCut), &[id], &DONE);
}

#[test]
fn lost_job_is_not_mistaken_for_an_unsynced_one_at_its_offset() {
    for clock_error in [0, 60_000] {
        let w = World::new();
        let backup = back_up(&w);
        w.disk.clock().set_wall_clock(clock_error);
        let lost = w.push("lost");
        w.disk.clock().set_wall_clock(-clock_error);
        let w = restore(w, backup);
        w.disk.clock().advance(2 * MINUTE);
        w.q.job("next").push().detach();
        assert_eq!(w.status(lost), JobStatus::Unknown);
    }
}

fn delete_finished_jobs(w: &World, by_retention: bool) {
    let partition = w.broker.partition(&TopicPartition::new("q", 0)).unwrap();
    let end = partition.high_watermark().unwrap();
    if by_retention {
        w.advance(SECOND);
        w.broker.enforce_retention().unwrap();
    } else {
        partition.delete_records(end).unwrap();
    }
    assert_eq!(partition.log_start().unwrap(), end);
}

/// Defends D27.
#[test]
fn job_that_was_lost_while_the_clock_was_ahead_stays_unknown() {
    for (is_restore, by_retention) in [(true, true), (true, false), (false, true), (false, false)] {
        let topic = TopicConfig::new().retention(Some(Duration::ZERO));
        let w = World::with(QueueConfig::new().topic(topic).durability(Durability::Os).outcome_retention(HOUR));
        let backup = back_up(&w);
        w.disk.clock().set_wall_clock(60_000);
        let lost = [w.push("lost"), w.push("lost")];
        w.disk.clock().set_wall_clock(-60_000);
        let w = if is_restore { restore(w, backup) } else { w.restart_after(Restart::PowerCut, SECOND) };
        let kept = [w.push("kept"), w.push("kept")];
        assert_eq!(w.run_all(), ["kept"; 2]);
        w.advance(2 * MINUTE);
        delete_finished_jobs(&w, by_retention);

        let w = w.restart(Restart::Kill);
        assert_eq!(lost.map(|id| w.status(id)), [JobStatus::Unknown, JobStatus::Unknown]);
        assert_eq!(kept.map(|id| w.status(id)), [DONE, DONE]);
        let tombstones = || {
            let store = w.broker.partition(&TopicPartition::new("__thalweg_jobs", 0)).unwrap();
            let records = store.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
            records.iter().filter(|record| record.value().is_none()).count()
        };
        assert_eq!(tombstones(), 0);
        let stored = ReadOnlyBroker::open(w.data()).unwrap().browse_jobs().unwrap();
        assert_eq!([lost[0], kept[0]].map(|id| stored.job("q", id).unwrap().status), [JobStatus::Unknown, DONE]);
        (0..3).for_each(|_| w.advance(HOUR));
        assert_eq!((tombstones(), w.status(kept[0])), (1, JobStatus::Unknown), "the push times expire");
    }
}

#[test]
fn failed_job_store_does_not_keep_a_restored_queue_from_freeing_a_full_store() {
    let w = World::new();
    w.q.pause().and(w.q.resume()).unwrap(); // creates the job store
    let backup = back_up(&w);
    let (disk, data) = (w.stop(Restart::Kill).0, backup.path().join("data"));
    let broker = disk.open_broker(&data, broker_config().journal_max_bytes(0).store_max_bytes(Some(1 << 20))).unwrap();
    let queue = broker.queue("q").unwrap();
    disk.fail_writeback(data.join("__thalweg_jobs-0/00000000000000000000.log")).unwrap();
    queue.cancel(queue.job("job").push().wait().unwrap()).unwrap_err();
    queue.run_due(|_| ()).unwrap();
    for _ in 0..30 {
        queue.push([7; 100_000]).unwrap().wait().unwrap();
        assert_eq!(queue.run_due(|_| ()).unwrap(), 1);
    }
}
