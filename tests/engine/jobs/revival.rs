//! Jobs that a reset, a crash or a disk error brings back after they have ended.

use std::time::Duration;

use thalweg::TopicPartition;
use thalweg::admin::OffsetReset;
use thalweg::queue::{End, JobStatus, Priority, QueueConfig};
use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};

use super::world::{DONE, HOUR, RESTARTS, Restart, SECOND, World};

/// Resets the queue to its first record.
fn rewind(mut w: World) -> World {
    w.q.close(Duration::ZERO).unwrap();
    w.broker.reset_share_group_offsets("q", &[TopicPartition::new("q", 0)], OffsetReset::Earliest).unwrap();
    w.q = w.broker.queue("q").unwrap();
    w
}

fn reject_next(w: &World) {
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
}

fn redrive(w: &World) -> usize {
    w.broker.redrive("q", |_| true, None).unwrap().sent
}

#[test]
fn reset_runs_no_job_whose_cancellation_has_expired() {
    for restart in RESTARTS {
        let w = World::with(QueueConfig::new().outcome_retention(HOUR));
        let ids = [w.push("plain"), w.q.job("moved").delay(SECOND).push().wait().unwrap().id];
        w.advance(2 * SECOND);
        assert!(ids.iter().all(|id| w.q.cancel(*id).unwrap() == JobStatus::Cancelled));
        w.push("done");
        w.run_all();
        (0..5).for_each(|_| w.advance(HOUR));
        let w = w.restart(restart);
        w.advance(HOUR);
        assert!(ids.iter().all(|id| w.status(*id) == JobStatus::Unknown));
        let stored = thalweg::ReadOnlyBroker::open(w.data()).unwrap().browse_jobs().unwrap();
        assert!(ids.iter().all(|id| stored.job("q", *id).unwrap().status == JobStatus::Unknown));
        assert_eq!(rewind(w).run_all(), ["done"], "{restart:?}");
    }
}

#[test]
fn expired_cancellation_is_deleted_after_its_record() {
    let w = World::with(QueueConfig::new().outcome_retention(HOUR));
    w.q.cancel(w.push("job")).unwrap();
    let partition = |topic| w.broker.partition(&TopicPartition::new(topic, 0)).unwrap();
    let tombstones_after_some_hours = || {
        (0..5).for_each(|_| w.advance(HOUR));
        let stored = partition("__thalweg_jobs").fetch(0, &thalweg::FetchOptions::new()).unwrap();
        stored.decode(true).unwrap().iter().filter(|record| record.value().is_none()).count()
    };
    assert_eq!(tombstones_after_some_hours(), 0);
    partition("q").delete_records(1).unwrap();
    assert_eq!(tombstones_after_some_hours(), 1);
}

#[test]
fn result_does_not_expire_before_its_acceptance_is_durable() {
    let w = World::with(QueueConfig::new().outcome_retention(HOUR));
    w.push("job");
    let job = w.take();
    job.set_result("42").unwrap();
    let accepted = job.accept();
    w.disk.fail(Fault::of(OperationKind::Sync));
    accepted.wait().unwrap_err();
    (0..5).for_each(|_| w.advance(HOUR));
    assert!(w.restart(Restart::PowerCut).run_all().is_empty());
}

#[test]
fn redriven_job_waits_for_the_handler_of_its_purged_record() {
    let w = World::new();
    w.push("job");
    reject_next(&w);
    let (w, mut runs) = (rewind(w), 0);
    let handler = |_: &thalweg::queue::Delivery| {
        runs += 1;
        if runs == 1 {
            assert_eq!((w.q.purge().unwrap(), redrive(&w)), (1, 1));
            assert_eq!(w.run_all(), [""; 0]);
        }
    };
    w.q.run_due(handler).unwrap();
    assert_eq!(runs, 2);
}

#[test]
fn reset_runs_a_redriven_job_once() {
    for restart in [None, Some(Restart::Kill)] {
        let w = World::new();
        let [_, id] = ["first", "redriven"].map(|job| w.push(job));
        w.take().accept().wait().unwrap();
        for _ in 0..2 {
            reject_next(&w);
            assert_eq!(redrive(&w), 1);
        }
        let w = restart.into_iter().fold(rewind(w), World::restart);
        assert_eq!(w.run_all(), ["first", "redriven"]);
        assert_eq!(w.status(id), DONE);
    }
}

#[test]
fn redrive_does_not_add_a_job_that_a_reset_has_revived() {
    for is_cancelled in [false, true] {
        let w = World::new();
        let id = w.push("job");
        reject_next(&w);
        let w = rewind(w);
        if is_cancelled {
            w.q.cancel(id).unwrap();
        }
        let expected = usize::from(!is_cancelled);
        assert_eq!((redrive(&w), w.run_all().len()), (expected, expected));
        assert_eq!(w.status(id), if is_cancelled { JobStatus::Cancelled } else { DONE });
        assert!(w.broker.dead_letters("q").unwrap().is_empty());
    }
}

#[test]
fn revived_job_and_its_successor_with_the_same_key_run_in_turn() {
    let revivals: [fn(World) -> World; 2] = [rewind, |w| w.restart(Restart::PowerCut)];
    for (revive, priority) in
        revivals.into_iter().flat_map(|revive| [Priority::Normal, Priority::High].map(|it| (revive, it)))
    {
        let w = World::new();
        w.q.job("creates the topic").priority(priority).push().wait().unwrap();
        w.take().accept().wait().unwrap();
        w.broker.partition(&TopicPartition::new("q", 0)).and_then(|log| log.delete_records(log.log_end()?)).unwrap();
        w.q.job("old").unique("key").push().wait().unwrap();
        w.take().accept().detach();
        w.q.job("new").unique("key").priority(priority).push().wait().unwrap();
        let w = revive(w);
        let first = w.take();
        assert!(w.try_take().is_none());
        first.accept().wait().unwrap();
        assert_eq!(w.run_all().len(), 1);
    }
}

#[test]
fn revived_jobs_that_wait_for_a_retry_do_not_use_up_the_limit_of_its_record_key() {
    let w = World::with(QueueConfig::new().concurrency_per_key(2));
    for job in ["a", "b", "c"] {
        w.q.job(job).key("customer").unique("key").push().wait().unwrap();
        assert_eq!(w.run_all(), [job]);
    }
    let w = rewind(w);
    w.take().end(End::Postpone(SECOND)).wait().unwrap();
    assert!(w.try_take().is_none());
    w.advance(2 * SECOND);
    assert_eq!(w.run_all(), ["a", "b", "c"]);
}

#[test]
fn revived_job_lets_the_retry_that_it_waits_for_pass_after_the_limit_is_lowered_to_one() {
    let w = World::with(QueueConfig::new().concurrency_per_key(2));
    for job in ["a", "b"] {
        w.q.job(job).key("customer").unique("key").push().wait().unwrap();
        assert_eq!(w.run_all(), [job]);
    }
    let w = rewind(w);
    for job in ["overtaking", "last"] {
        w.q.job(job).key("customer").push().wait().unwrap();
    }
    w.take().end(End::Postpone(10 * SECOND)).wait().unwrap();
    let overtaking = w.take();
    assert_eq!(overtaking.text(), "overtaking");
    let _lowered = w.broker.queue_with("q", QueueConfig::new().concurrency_per_key(1)).unwrap();
    overtaking.accept().wait().unwrap();
    let mut jobs = Vec::new();
    for _ in 0..12 {
        w.advance(SECOND);
        jobs.extend(w.run_all());
    }
    assert_eq!(jobs, ["a", "b", "last"]);
}

#[test]
fn due_job_whose_sync_fails_enters_its_queue_once() {
    for survival in [Survival::Nothing, Survival::Everything] {
        let w = World::new();
        w.q.job("creates the next slot").delay(HOUR + 60 * SECOND).push().wait().unwrap();
        w.q.job("job").delay(5 * SECOND).push().wait().unwrap();
        (0..4).for_each(|_| w.advance(SECOND));
        let start = w.disk.operations();
        w.disk.fail(Fault::of(OperationKind::Sync));
        (0..3).for_each(|_| w.advance(SECOND));

        for at in start..=w.disk.operations() {
            let w = w.after_cut(at, survival, SECOND);
            w.advance(SECOND);
            assert_eq!(w.q.len().unwrap(), 1, "{survival:?} at {at}");
            (0..3).for_each(|_| w.advance(HOUR));
            assert_eq!(w.run_all().iter().filter(|job| *job == "job").count(), 1, "{survival:?} at {at}");
        }
    }
}

#[test]
fn due_job_runs_after_a_restart_if_its_queue_and_the_progress_have_failed() {
    let w = World::new();
    w.q.job("job").delay(5 * SECOND).push().wait().unwrap();
    (0..4).for_each(|_| w.advance(SECOND));
    w.disk.fail(Fault::of(OperationKind::Sync).for_ever());
    w.broker
        .reset_group_offsets("fails the offsets", &[TopicPartition::new("q", 0)], OffsetReset::Earliest)
        .unwrap_err();
    w.q.job("fails the queue").push().wait().unwrap_err();
    w.disk.heal();
    (0..3).for_each(|_| w.advance(SECOND));
    let w = w.restart(Restart::Kill);
    w.advance(SECOND);
    assert_eq!(w.run_all().last().unwrap(), "job");
    assert_eq!(w.q.len().unwrap(), 0);
}

#[test]
fn turns_of_a_key_follow_the_order_of_record_keys_after_a_restart() {
    let w = World::with(QueueConfig::new().concurrency_per_key(1));
    for job in ["old", "new"] {
        w.q.job(job).key("customer").unique("key").push().wait().unwrap();
        assert_eq!(w.run_all(), [job]);
    }
    let w = rewind(w);
    w.take().fail("busy").wait().unwrap();
    let w = w.restart(Restart::Close);
    assert!(w.try_take().is_none());
    w.advance(HOUR);
    assert_eq!(w.run_all(), ["old", "new"]);
}

#[test]
fn finished_job_is_kept_until_the_schedule_has_committed_that_it_was_sent() {
    let topic = thalweg::TopicConfig::new().retention(Some(Duration::ZERO));
    let w = World::with(QueueConfig::new().topic(topic));
    for job in ["committed at once", "committed a second later"] {
        w.q.job(job).delay(SECOND / 10).push().wait().unwrap();
        w.advance(SECOND / 5);
        assert_eq!(w.run_all(), [job]);
    }
    let log_start = |w: &World| {
        w.broker.enforce_retention().unwrap();
        w.broker.partition(&TopicPartition::new("q", 0)).unwrap().log_start().unwrap()
    };
    assert!(log_start(&w) < 2);
    let w = w.restart(Restart::Kill);
    assert!(log_start(&w) < 2);
    w.advance(2 * SECOND);
    assert_eq!((w.run_all().len(), log_start(&w)), (0, 2));
}

#[test]
fn full_disk_does_not_free_a_finished_job_after_the_progress_has_failed() {
    const ENOSPC: i32 = 28;
    let w = World::with(QueueConfig::new().topic(thalweg::TopicConfig::new().retention(Some(Duration::ZERO))));
    for (job, seconds) in [("first", 2), ("second", 5)] {
        w.q.job(job).delay(seconds * SECOND).push().wait().unwrap();
    }
    w.advance(SECOND);
    w.disk.fail(Fault::of(OperationKind::Sync).for_ever());
    let partition = TopicPartition::new("q", 0);
    w.broker.reset_group_offsets("fails the offsets", &[partition], OffsetReset::Earliest).unwrap_err();
    w.disk.heal();
    (0..3).for_each(|_| w.advance(SECOND));
    assert_eq!(w.run_all(), ["first"]);
    w.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).for_ever());
    w.advance(SECOND);
    w.disk.heal();
    w.broker.enforce_retention().unwrap_err(); // for the offsets only
    let w = w.restart(Restart::Kill);
    w.advance(SECOND);
    assert_eq!(w.run_all(), ["second"]);
}

#[test]
fn finished_job_is_not_scheduled_again_while_its_partition_is_unreadable() {
    let w = World::new();
    let [_, id] = ["committed at once", "committed a second later"].map(|job| {
        let id = w.q.job(job).delay(SECOND / 10).push().wait().unwrap().id;
        w.advance(SECOND / 5);
        assert_eq!(w.run_all(), [job]);
        id
    });
    let (disk, dir) = w.stop(Restart::Kill);
    disk.make_unreadable(dir.path().join("data/q-0")).unwrap();
    let w = World::open(disk, dir);
    for answer in [w.q.status(id), w.q.cancel(id)] {
        assert!(answer.unwrap_err().to_string().contains("q-0"));
    }
}

#[test]
fn replaced_job_does_not_run_if_its_cancellation_cannot_be_stored() {
    let w = World::new();
    let old = w.q.job("old").replace("key").push().wait().unwrap().id;
    w.disk.fail(Fault::of(OperationKind::Sync).after(1));
    w.q.job("new").replace("key").push().wait().unwrap();
    w.push("other");
    assert_eq!(w.status(old), JobStatus::Cancelled);
    assert_eq!(w.run_all(), ["other"]);
    let w = w.restart(Restart::Kill);
    w.advance(SECOND);
    assert_eq!(w.run_all(), ["new"]);
}

#[test]
fn scheduled_job_whose_write_could_not_be_undone_is_deleted_with_its_queue() {
    use thalweg::simulation::{Fault, OperationKind};
    let w = World::new();
    w.q.push_after(SECOND, "acknowledged").unwrap().wait().unwrap();
    w.disk.fail(Fault::of(OperationKind::Write).written(1000));
    w.disk.fail(Fault::of(OperationKind::SetLen).for_ever());
    let error = w.q.push_after(SECOND, "failed").unwrap_err();
    assert!(error.to_string().contains("could not be undone"), "{error}");
    w.disk.heal();
    w.broker.delete_topic("q").unwrap();
    let w = w.restart(Restart::Kill);
    w.q.push_after(SECOND, "new").unwrap().wait().unwrap();
    w.advance(2 * SECOND);
    assert_eq!(w.run_all(), ["new"]);
}

#[test]
fn stale_dead_letter_does_not_run_a_job_whose_end_has_expired() {
    for is_cancelled in [false, true] {
        let w = World::with(QueueConfig::new().outcome_retention(HOUR));
        let id = w.push("job");
        reject_next(&w);
        (0..4).for_each(|_| w.advance(HOUR));
        let w = rewind(w);
        is_cancelled.then(|| w.q.cancel(id).unwrap());
        assert_eq!(w.run_all().len(), usize::from(!is_cancelled));
        w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap();
        (0..4).for_each(|_| w.advance(HOUR));
        assert_eq!((w.status(id), redrive(&w), w.broker.dead_letters("q").unwrap().len()), (JobStatus::Unknown, 0, 0));
    }
}

#[test]
fn redrive_that_a_power_cut_interrupts_runs_the_newest_version_once() {
    let w = World::new();
    for version in ["1", "2"] {
        w.q.job(version).replace("key").push().wait().unwrap();
        reject_next(&w);
    }
    w.broker.discard("q", |_| false).unwrap(); // creates the group that tracks redrives
    let start = w.disk.operations();
    redrive(&w);
    for (at, works_first) in (start..=w.disk.operations()).flat_map(|at| [(at, false), (at, true)]) {
        let w = w.after_cut(at, Survival::Everything, SECOND);
        let mut runs = if works_first { w.run_all() } else { Vec::new() };
        redrive(&w);
        runs.extend(w.run_all());
        assert!(runs == ["2"] || works_first && runs == ["1", "2"], "{runs:?} at {at}");
    }
}

#[test]
fn revived_job_gets_its_window_although_a_newer_one_has_the_key() {
    let w = World::new();
    let push = |w: &World| w.q.job("job").unique_for("key", HOUR).push().wait().unwrap().id;
    let old = push(&w);
    reject_next(&w);
    push(&w);
    let w = rewind(w);
    w.take().accept().wait().unwrap();
    reject_next(&w);
    assert_eq!(push(&w), old);
}

#[test]
fn reset_does_not_run_a_cancelled_job_that_was_redriven_to_another_partition() {
    let w = World::new();
    w.q.job("creates the topic").priority(Priority::High).push().wait().unwrap();
    w.run_all();
    let id = w.push("job");
    reject_next(&w);
    w.q.job("other").priority(Priority::High).push().wait().unwrap();
    w.broker.redrive("q", |_| true, Some("__priority-high.q")).unwrap();
    assert_eq!(w.q.cancel(id).unwrap(), JobStatus::Cancelled);
    assert_eq!(rewind(w).run_all(), ["other"]);
}

#[test]
fn handler_that_outlives_a_reset_gives_up_its_turn() {
    let w = World::with(QueueConfig::new().one_at_a_time_by_key());
    let push = |job| w.q.job(job).key("customer").unique("key").push().wait().unwrap();
    push("old");
    w.run_all();
    push("new");
    let reset = || w.broker.reset_share_group_offsets("q", &[TopicPartition::new("q", 0)], OffsetReset::Earliest);
    w.q.run_due(|_| w.q.close(Duration::ZERO).and_then(|_| reset()).map(drop)).unwrap();
    let mut w = w;
    w.q = w.broker.queue("q").unwrap();
    w.advance(SECOND);
    assert_eq!(w.run_all(), ["old", "new"]);
}

#[test]
fn reset_does_not_revive_a_dead_job_whose_record_is_removed() {
    let topic =
        thalweg::TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(1000);
    let w = World::with(QueueConfig::new().topic(topic));
    let [dead, ..] = b"abcd".map(|job| w.q.job([job; 600]).key("same").push().wait().unwrap());
    reject_next(&w);
    w.run_all();
    assert!(0 < w.broker.compact_now().unwrap().records_removed);
    let w = rewind(w);
    assert_eq!((w.status(dead).name(), redrive(&w)), ("dead", 1));
    assert!(w.run_all().last().unwrap().starts_with('a'));
}

#[test]
fn scheduled_job_whose_write_has_failed_does_not_return_after_the_deletion_of_its_queue() {
    for (seed, is_complete) in (0..16).flat_map(|seed| [(seed, false), (seed, true)]) {
        let w = World::new();
        w.q.push_after(SECOND, "acknowledged").unwrap().wait().unwrap();
        w.disk.fail(Fault::of(OperationKind::Write).errno(12).written(if is_complete { 1000 } else { 70 }));
        assert_eq!(w.q.push_after(SECOND, "failed").is_ok(), is_complete);
        w.broker.delete_topic("q").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let cut = Cut { at: w.disk.operations(), survival: Survival::Some, seed };
        w.disk.cut(&cut).write(w.data(), dir.path().join("data")).unwrap();
        let w = World::open(SimulatedDisk::new(), dir);
        (0..3).for_each(|_| w.advance(HOUR));
        assert!(w.run_all().is_empty(), "seed {seed}");
    }
}

#[test]
fn job_is_not_done_while_a_failed_write_may_have_cancelled_it() {
    let w = World::new();
    w.q.cancel(w.push("creates the store")).unwrap();
    let (id, job) = (w.push("job"), w.take());
    w.advance(SECOND);
    w.disk.fail(Fault::of(OperationKind::Write).written(10_000));
    w.disk.fail(Fault::of(OperationKind::SetLen));
    for _ in 0..2 {
        assert!(w.q.cancel(id).unwrap_err().to_string().contains("could not be undone"));
    }
    job.accept().wait().unwrap_err();
    assert_ne!(w.q.status(id).ok(), Some(DONE));
    assert_eq!(w.restart(Restart::Kill).q.status(id).unwrap(), JobStatus::Cancelled);
}

#[test]
fn purge_fails_while_a_scheduled_job_has_an_undecided_cancellation() {
    let w = World::new();
    w.q.cancel(w.push("creates the store")).unwrap();
    let id = w.q.job("job").delay(HOUR).push().wait().unwrap().id;
    w.advance(SECOND);
    w.disk.fail(Fault::of(OperationKind::Write).written(10_000));
    w.disk.fail(Fault::of(OperationKind::SetLen));
    assert!(w.q.cancel(id).unwrap_err().to_string().contains("could not be undone"));
    assert!(matches!(w.status(id), JobStatus::Scheduled { .. }));
    assert!(w.q.purge().unwrap_err().to_string().contains("could not be undone"));
}

#[test]
fn redrive_that_names_the_queue_keeps_the_priority() {
    let w = World::new();
    w.q.job("job").priority(Priority::High).push().wait().unwrap();
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    w.broker.redrive("q", |_| true, Some("q")).unwrap();
    assert_eq!(w.take().priority(), Priority::High);
}

#[test]
fn reset_revives_no_job_that_a_running_deletion_then_removes() {
    crate::support::with_schedules(20, || {
        let store = crate::support::TestDir::new();
        let broker = store.open();
        let topic = thalweg::TopicConfig::new().retention(Some(Duration::ZERO));
        let queue = broker.queue_with("q", QueueConfig::new().topic(topic)).unwrap();
        queue.push("job").unwrap().wait().unwrap();
        queue.take(SECOND).unwrap().unwrap().accept().wait().unwrap();
        queue.close(SECOND).unwrap();
        drop(queue);
        thalweg::scheduler::thread::sleep(SECOND / 100);
        let partitions = [TopicPartition::new("q", 0)];
        let reset = thalweg::scheduler::thread::scope(|scope| {
            scope.spawn(|| broker.enforce_retention().unwrap());
            broker.reset_share_group_offsets("q", &partitions, OffsetReset::Earliest).unwrap()
        });
        assert_eq!(broker.partition(&partitions[0]).unwrap().log_start().unwrap(), reset[0].1);
    });
}

/// Rewinds the queue once `rewrite` has written a new first segment. The log must not shrink after that.
fn reset_during_rewrite(w: &World, rewrite: fn(&thalweg::Broker)) {
    use thalweg::scheduler::thread;

    let (broker, partitions) = (&w.broker, [TopicPartition::new("q", 0)]);
    let stored = || broker.partition(&partitions[0]).unwrap().size().unwrap();
    let output = w.data().join("q-0/00000000000000000000.log.cleaned");
    let revived = thread::scope(|scope| {
        let rewrite = scope.spawn(|| rewrite(broker));
        while !output.metadata().is_ok_and(|file| 0 < file.len()) && !rewrite.is_finished() {
            thread::sleep(Duration::from_micros(5));
        }
        broker.reset_share_group_offsets("q", &partitions, OffsetReset::Earliest).unwrap();
        stored()
    });
    assert_eq!(stored(), revived);
}

#[test]
fn reset_revives_no_job_that_a_running_rewrite_then_removes() {
    crate::support::with_schedules(crate::search_size::search_size(30, 600), || {
        let w = World::new();
        let jobs = ["unfinished".to_owned(), "done".repeat(20_000)];
        jobs.iter().for_each(|job| _ = w.push(job));
        let unfinished = w.take();
        w.take().accept().wait().unwrap();
        drop(unfinished);
        w.q.close(SECOND).unwrap();
        w.disk.clock().advance(SECOND);
        reset_during_rewrite(&w, |broker| _ = broker.enforce_retention().unwrap());
    });
}

#[test]
fn reset_revives_no_job_that_a_running_compaction_then_removes() {
    crate::support::with_schedules(30, || {
        let topic = [("cleanup.policy", "compact"), ("internal.segment.bytes", "256")];
        let w = World::with(QueueConfig::new().topic(thalweg::TopicConfig::from_properties(topic).unwrap()));
        for _ in 0..10 {
            w.q.job("job").key("key").push().wait().unwrap();
            w.take().accept().wait().unwrap();
        }
        w.q.close(SECOND).unwrap();
        w.broker.enforce_retention().unwrap(); // records that the jobs are finished
        reset_during_rewrite(&w, |broker| _ = broker.compact_now().unwrap());
    });
}
