//! Job ids, statuses, progress and results.

use std::task::Poll;
use std::time::Duration;

use thalweg::queue::{End, JobId, JobStatus, Priority, QueueConfig, ShareConsumerConfig};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Durability, ErrorKind, OffsetReset, ProducerRecord, TimestampType, TopicConfig, TopicPartition};

use super::world::{DAY, DONE, HOUR, MINUTE, RESTARTS, Restart, SECOND, World, broker_config};
use crate::support::{WakeCounter, ready};

/// Scenario 1. Defends D27.
#[test]
fn id_of_delayed_job_passes_through_every_status_across_restarts() {
    for how in RESTARTS {
        let w = World::with(QueueConfig::new().retry_backoff(HOUR));
        let scheduled = w.q.push_after(MINUTE, "job").unwrap().wait().unwrap();
        let id: JobId = w.q.scheduled_job_id(scheduled).unwrap().to_string().parse().unwrap();
        assert_eq!(w.status(id), JobStatus::Scheduled { due_at: scheduled.at() });
        let w = w.restart(how);
        assert_eq!(w.status(id), JobStatus::Scheduled { due_at: scheduled.at() });

        w.advance(MINUTE);
        assert_eq!(w.status(id), JobStatus::Waiting);
        let w = w.restart(how);
        w.advance(SECOND);
        assert_eq!((w.status(id), w.q.len().unwrap()), (JobStatus::Waiting, 1), "{how:?}: it is not sent twice");

        let job = w.take();
        assert_eq!((job.id(), job.headers().count()), (id, 0));
        assert!(
            matches!(w.status(id), JobStatus::Running { attempt: 1, started_at, .. } if w.now() - started_at < 100)
        );
        job.fail("busy").wait().unwrap();
        let w = w.restart(how);
        let JobStatus::Retrying { attempts: 1, next_attempt_at, last_failure, .. } = w.status(id) else { panic!() };
        assert_eq!(last_failure.as_deref(), Some("busy"));
        assert!((50..70).contains(&((next_attempt_at - w.now()) / 60_000)));

        w.advance(2 * HOUR);
        let job = w.take();
        assert_eq!((job.id(), job.delivery_count()), (id, 2));
        job.accept().wait().unwrap();
        assert_eq!(w.status(id), DONE);
        w.broker.enforce_retention().unwrap();
        assert_eq!(w.restart(how).status(id), DONE, "{how:?}");
    }
}

/// Scenario 2. Defends D27.
#[test]
fn redriven_job_finishes_under_its_id_and_priority() {
    for how in RESTARTS {
        for delay in [None, Some(SECOND)] {
            let w = World::new();
            let job = w.q.job("job").priority(Priority::High).header("user", "ann");
            let id = delay.into_iter().fold(job, |job, delay| job.delay(delay)).push().wait().unwrap().id;
            w.advance(2 * SECOND);
            w.take().reject("no such address").wait().unwrap();
            w.advance(SECOND);
            let w = w.restart(how);
            assert!(
                matches!(w.status(id), JobStatus::Dead { attempts: 1, last_failure, .. } if last_failure == "no such address")
            );

            assert_eq!(w.broker.redrive("q", |letter| letter.job_id() == Some(id), None).unwrap().sent, 1);
            let w = w.restart(how);
            w.advance(SECOND);
            assert_eq!(w.status(id), JobStatus::Waiting);
            let job = w.take();
            assert_eq!((job.id(), job.priority()), (id, Priority::High));
            assert_eq!(job.to_consumed().headers, [("user".to_owned(), Some(b"ann".to_vec()))]);
            job.accept().wait().unwrap();
            assert_eq!(w.restart(how).status(id), DONE, "{how:?}, {delay:?}");
        }
    }
}

/// Scenario 20.
#[test]
fn caller_awaits_result_through_a_retry() {
    let w = World::new();
    let (id, waker) = (w.push("job"), WakeCounter::new());
    let mut finished = w.q.finished(id);
    assert!(waker.poll(&mut finished).is_pending());
    let first = w.take();
    first.set_result("from the failed attempt").unwrap();
    first.fail("busy").wait().unwrap();
    w.advance(2 * SECOND);
    assert!(waker.poll(&mut finished).is_pending());

    let (second, wakes) = (w.take(), waker.count());
    second.set_result("42").unwrap();
    second.accept().detach();
    assert!(wakes < waker.count());
    let done = JobStatus::Done { result: Some(b"42".to_vec()) };
    assert_eq!(ready(waker.poll(&mut finished)).unwrap(), done);
    assert_eq!(w.q.finished(id).wait().unwrap(), done, "a job that has ended is ready at once");
}

#[test]
fn waiter_is_woken_by_every_kind_of_end() {
    type Ending = fn(&World, JobId);
    let ends: [(Ending, Option<&str>); 7] = [
        (|w, _| w.take().accept().detach(), Some("done")),
        (|w, _| w.take().reject("no").detach(), Some("dead")),
        (|w, id| drop(w.q.cancel(id).unwrap()), Some("cancelled")),
        (|w, _| w.q.job("new").replace("key").push().detach(), Some("cancelled")),
        (
            |w, _| drop(w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).and(w.q.len())),
            Some("unknown"),
        ),
        (|w, _| w.broker.delete_topic("q").unwrap(), None),
        (|w, _| w.broker.shutdown().unwrap(), None),
    ];
    for (number, (end, expected)) in ends.into_iter().enumerate() {
        for delay in [None, Some(SECOND)] {
            let (w, waker) = (World::new(), WakeCounter::new());
            let job = w.q.job("job").unique("key");
            let id = delay.into_iter().fold(job, |job, delay| job.delay(delay)).push().wait().unwrap().id;
            let mut finished = w.q.finished(id);
            assert!(waker.poll(&mut finished).is_pending());
            w.advance(2 * SECOND);
            assert_eq!(waker.count(), 0);
            end(&w, id);
            if expected.is_some() {
                w.advance(SECOND);
            }
            assert_eq!(waker.count(), 1, "end {number}");
            let Poll::Ready(status) = waker.poll(&mut finished) else { panic!("end {number}") };
            assert_eq!(status.ok().map(|status| status.name()), expected, "end {number}, {delay:?}");
        }
    }
}

/// Defends D29.
#[test]
fn result_survives_power_cut_even_if_the_acknowledgement_is_lost() {
    let w = World::new();
    let id = w.push("job");
    assert_eq!(w.q.run_due(|job| job.set_result("42")).unwrap(), 1);
    let accepted = w.disk.operations();
    let mut has_result_without_ack = false;
    for at in accepted - 12..=accepted {
        let after = w.after_cut(at, Survival::Nothing, SECOND);
        let is_done = after.status(id) == JobStatus::Done { result: Some(b"42".to_vec()) };
        assert_eq!(after.run_all().len(), usize::from(!is_done), "at {at}");
        has_result_without_ack |= is_done && at < accepted;
    }
    assert!(has_result_without_ack);
}

#[test]
fn progress_belongs_to_one_attempt_and_an_older_attempt_cannot_end_the_job() {
    let w = World::with(QueueConfig::new().job_timeout(SECOND).retry_backoff(Duration::ZERO));
    let id = w.push("job");
    let progress = || match w.status(id) {
        JobStatus::Running { progress, .. } => progress,
        other => panic!("{other:?}"),
    };
    let old = w.take();
    old.set_progress(40).unwrap();
    assert_eq!((progress().as_deref(), old.is_cancelled()), (Some("40"), false));
    for _ in 0..3 {
        w.advance(SECOND / 2);
    }
    assert!(old.is_cancelled(), "the time limit has passed");

    let new = w.take();
    assert_eq!(progress(), None);
    new.set_progress("1 of 3").unwrap();
    old.set_progress(99).unwrap();
    old.set_result("old").unwrap();
    assert!(matches!(old.accept().wait().unwrap_err().kind(), ErrorKind::InvalidRecordState { .. }));
    assert_eq!(progress().as_deref(), Some("1 of 3"));
    new.end(End::Reject("new".to_owned())).wait().unwrap();
    assert_eq!(w.status(id).name(), "dead");
}

#[test]
fn oversized_progress_and_result_are_rejected_and_change_nothing() {
    let w = World::with(QueueConfig::new().max_result_bytes(4));
    let id = w.push("job");
    let job = w.take();
    job.set_result("1234").unwrap();
    assert!(job.set_result("12345").unwrap_err().to_string().contains("queue.result.max.bytes is 4"));
    assert!(job.set_progress("x".repeat(257)).unwrap_err().to_string().contains("the limit is 256"));
    job.accept().wait().unwrap();
    assert_eq!(w.status(id), JobStatus::Done { result: Some(b"1234".to_vec()) });
}

#[test]
fn outcomes_are_remembered_for_the_retention_period_and_then_deleted() {
    let w = World::with(QueueConfig::new().outcome_retention(DAY));
    let ids = ["done", "result", "dead", "cancelled"].map(|job| w.push(job));
    w.q.cancel(ids[3]).unwrap();
    let run = |job: &thalweg::queue::Delivery| match &*job.text() {
        "result" => job.set_result("42").map(|()| End::Accept),
        "dead" => Ok(End::Reject("no".to_owned())),
        _ => Ok(End::Accept),
    };
    assert_eq!(w.q.run_due(run).unwrap(), 3);
    let names = |w: &World| ids.map(|id| w.status(id).name());
    let mut w = w;
    for hour in 0..50 {
        if hour < 24 {
            assert_eq!(names(&w), ["done", "done", "dead", "cancelled"], "hour {hour}");
        }
        assert!(![&names(&w)[2], &names(&w)[3]].contains(&&"done"), "a forgotten failure is not a success");
        w.advance(HOUR);
        w = if hour % 10 == 0 { w.restart(Restart::Kill) } else { w };
    }
    assert_eq!(names(&w), ["unknown"; 4]);
    assert_eq!(names(&w.restart(Restart::Close)), ["unknown"; 4]);
}

#[test]
fn job_that_waits_longer_than_the_retention_period_is_done_when_it_finishes() {
    let w = World::with(QueueConfig::new().outcome_retention(HOUR));
    let (old, cancelled) = (w.push("old"), w.push("cancelled"));
    w.q.cancel(cancelled).unwrap();
    for _ in 0..10 {
        w.advance(HOUR);
    }
    let w = w.restart(Restart::Close);
    assert_eq!(w.run_all(), ["old"]);
    assert_eq!((w.status(old), w.status(cancelled)), (DONE, JobStatus::Cancelled));
}

#[test]
fn dead_job_is_remembered_without_a_dead_letter_topic() {
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("");
    let w = World::with(QueueConfig::new().group(group));
    let id = w.push("job");
    w.take().reject("no").wait().unwrap();
    assert!(w.q.is_empty().unwrap());
    for w in [w.after_cut(w.disk.operations(), Survival::Nothing, SECOND), w] {
        w.advance(SECOND);
        w.broker.enforce_retention().unwrap();
        assert_eq!(w.restart(Restart::PowerCut).status(id).name(), "dead");
    }
}

#[test]
fn id_of_another_queue_or_of_a_deleted_queue_is_rejected() {
    let w = World::new();
    let (id, other) = (w.push("job"), w.broker.queue("other").unwrap());
    let scheduled = w.q.push_after(HOUR, "later").unwrap().wait().unwrap();
    let sent = w.q.push("plain").unwrap().wait().unwrap();
    let errors = [
        other.status(id).unwrap_err(),
        other.cancel(id).unwrap_err(),
        other.finished(id).wait().unwrap_err(),
        other.scheduled_job_id(scheduled).unwrap_err(),
        other.job_id(&sent).unwrap_err(),
    ];
    for error in errors {
        assert!(
            matches!(error.kind(), ErrorKind::IllegalArgument { .. }) && error.to_string().contains("queue other"),
            "{error}"
        );
    }
    assert_eq!(w.status(id), JobStatus::Waiting);

    w.broker.delete_topic("q").unwrap();
    assert!(matches!(w.q.status(id).unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    drop(w.broker.queue("q").unwrap());
    assert_ne!(w.push("job"), id);
    assert!(w.q.status(id).unwrap_err().to_string().contains("deleted one"));
}

#[test]
fn id_from_a_producer_matches_the_delivery_in_any_partition() {
    for timestamps in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
        let w = World::with(QueueConfig::new().topic(TopicConfig::new().message_timestamp_type(timestamps)));
        w.broker.create_partitions("q", 3).unwrap();
        let sent = w.q.producer().send(ProducerRecord::new("q", "job").partition(2).timestamp(w.now() - 5)).unwrap();
        let mut ids = vec![w.q.job_id(&sent.wait().unwrap()).unwrap()];
        ids.extend(["a", "b", "c"].map(|job| w.push(job)));
        assert!(ids.iter().all(|id| w.status(*id) == JobStatus::Waiting));
        let mut delivered = Vec::new();
        w.q.run_due(|job| delivered.push(job.id())).unwrap();
        delivered.sort();
        ids.sort();
        assert_eq!(delivered, ids);
    }
}

/// Defends D27.
#[test]
fn job_lost_in_a_power_cut_is_unknown_and_its_outcome_does_not_hit_the_next_job() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    w.q.pause().and(w.q.resume()).unwrap(); // creates the store
    let pushed_at = w.now();
    let lost = w.push("lost");
    let job = w.take();
    job.set_result("42").unwrap();
    job.accept().detach();

    let w = w.after_cut_at_time(w.disk.operations(), Survival::Nothing, pushed_at - 1000);
    assert_eq!(w.status(lost), JobStatus::Unknown);
    let next = w.push("next");
    assert_eq!((w.status(lost), w.q.cancel(lost).unwrap()), (JobStatus::Unknown, JobStatus::Unknown));
    let w = w.restart(Restart::Kill);
    assert_eq!((w.status(next), w.run_all()), (JobStatus::Waiting, vec!["next".to_owned()]));
}

#[test]
fn jobs_skipped_by_a_reset_are_unknown_instead_of_done() {
    for restart in [None, Some(Restart::Close), Some(Restart::Kill), Some(Restart::PowerCut)] {
        let w = World::new();
        let id = w.push("job");
        w.q.close(Duration::ZERO).unwrap();
        w.broker.reset_share_group_offsets("q", &[TopicPartition::new("q", 0)], OffsetReset::Latest).unwrap();
        let w = restart.into_iter().fold(w, World::restart);
        assert_eq!(w.status(id), JobStatus::Unknown, "{restart:?}");
    }
}

#[test]
fn dead_job_that_a_reset_revives_is_done_when_it_succeeds() {
    let w = World::new();
    let id = w.push("job");
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    assert_eq!(w.status(id).name(), "dead");
    w.q.close(Duration::ZERO).unwrap();
    w.broker.reset_share_group_offsets("q", &[TopicPartition::new("q", 0)], OffsetReset::Earliest).unwrap();
    assert_eq!(w.broker.queue("q").unwrap().run_due(|_| ()).unwrap(), 1);
    assert_eq!(w.status(id), DONE);
}

#[test]
fn scheduled_and_unfinished_jobs_are_listed_in_order() {
    let w = World::new();
    w.q.push_after(300 * HOUR, "next round").unwrap().wait().unwrap(); // the schedule moves this one
    w.q.job("later").delay(100 * HOUR).priority(Priority::Low).key("k").header("h", "v").push().wait().unwrap();
    let cancelled = w.q.job("cancelled").delay(99 * HOUR).push().wait().unwrap();
    w.q.cancel(cancelled).unwrap();
    w.broker.queue("other").unwrap().push_after(98 * HOUR, "other").unwrap().wait().unwrap();
    w.advance(50 * HOUR);
    let listed = w.q.scheduled_jobs(10).unwrap();
    assert_eq!(listed.iter().map(|job| &job.value[..]).collect::<Vec<_>>(), [&b"later"[..], b"next round"]);
    assert_eq!((listed[0].priority, listed[0].key.as_deref()), (Priority::Low, Some(&b"k"[..])));
    assert_eq!(listed[0].headers, [("h".to_owned(), Some(b"v".to_vec()))]);
    assert_eq!((w.status(listed[1].id), w.q.scheduled_jobs(1).unwrap().len()), (listed[1].status.clone(), 1));

    let ids = ["done", "running", "cancelled", "waiting"].map(|job| w.push(job));
    w.take().accept().detach();
    let _running = w.take();
    w.q.cancel(ids[2]).unwrap();
    w.q.job("urgent").priority(Priority::High).push().wait().unwrap();
    let listed = w.q.unfinished_jobs(10).unwrap();
    let listed: Vec<_> = listed.iter().map(|job| (str::from_utf8(&job.value).unwrap(), job.status.name())).collect();
    assert_eq!(listed, [("urgent", "waiting"), ("running", "running"), ("waiting", "waiting")]);
    assert_eq!(w.q.unfinished_jobs(2).unwrap().len(), 2);
}

#[test]
fn queue_that_uses_no_job_feature_stores_no_job_state() {
    let w = World::new();
    w.q.push("now").unwrap().wait().unwrap();
    w.q.push_after(SECOND, "later").unwrap().wait().unwrap();
    w.push("with an id");
    w.advance(2 * DAY);
    assert_eq!(w.run_all().len(), 3);
    Background::of(&w.broker).run().unwrap();
    assert!(w.restart(Restart::Close).broker.topic("__thalweg_jobs").is_err());
}

#[test]
fn unsynced_job_stays_unknown_after_the_job_at_its_offset_is_deleted() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    let kept = w.push("kept");
    let w = w.restart(Restart::Close);
    let lost = w.push("lost");
    let mut w = w.restart_after(Restart::PowerCut, SECOND);
    let next = w.push("next");
    assert_eq!(w.run_all(), ["kept", "next"]);
    w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(2).unwrap();
    for restart in RESTARTS {
        w = w.restart_after(restart, SECOND);
        assert_eq!([kept, lost, next].map(|id| w.status(id)), [DONE, JobStatus::Unknown, DONE]);
    }
}

#[test]
fn job_that_is_deleted_while_it_runs_and_then_fails_is_unknown() {
    let w = World::new();
    let id = w.push("job");
    let job = w.take();
    w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap();
    job.reject("no").wait().unwrap();
    w.advance(SECOND);
    assert_eq!(w.status(id), JobStatus::Unknown);
}

/// Defends D27.
#[test]
fn lost_job_stays_unknown_if_the_open_cannot_record_the_crash() {
    for can_read in [true, false] {
        let topic = TopicConfig::new().retention(Some(Duration::ZERO));
        // The first power cut creates the file.
        let w = World::with(QueueConfig::new().topic(topic).durability(Durability::Os)).restart(Restart::PowerCut);
        w.push("kept");
        let w = w.restart(Restart::Close).restart_after(Restart::PowerCut, SECOND);
        let lost = w.push("lost");
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let cut = Cut { at: w.disk.operations(), survival: Survival::Nothing, seed: 0 };
        w.disk.cut(&cut).write(w.data(), &data).unwrap();

        let [failing, disk] = [SimulatedDisk::new(), SimulatedDisk::new()];
        // A directory in the place of the temporary file makes the write fail.
        let obstacle = data.join("thalweg.restores.tmp");
        std::fs::create_dir(&obstacle).unwrap();
        if !can_read {
            failing.make_unreadable(data.join("thalweg.restores")).unwrap();
        }
        let error = failing.open_broker(&data, broker_config()).unwrap_err().to_string();
        assert!(
            error.contains("thalweg.restores") && error.contains(if can_read { "write" } else { "read" }),
            "{error}"
        );
        std::fs::remove_dir(obstacle).unwrap();

        disk.clock().advance(MINUTE);
        let w = World::open(disk, dir);
        w.push("next");
        assert_eq!(w.run_all(), ["kept", "next"]);
        w.advance(SECOND);
        w.broker.enforce_retention().unwrap();
        assert_eq!(w.broker.partition(&TopicPartition::new("q", 0)).unwrap().log_start().unwrap(), 2);
        assert_eq!(w.restart(Restart::Kill).status(lost), JobStatus::Unknown);
    }
}

/// Defends D27. An open records a power cut only for the queues whose topic files say that they do not sync each job.
#[test]
fn jobs_are_durable_before_their_queue_changes_to_fsync() {
    for keeps_other_settings in [true, false] {
        let w = World::with(QueueConfig::new().durability(Durability::Os));
        let (id, start) = (w.push("job"), w.disk.operations());
        // New settings lack `retention.share.hold`, until the queue is opened again.
        let config =
            if keeps_other_settings { w.broker.topic("q").unwrap().config().clone() } else { TopicConfig::new() };
        w.broker.alter_topic("q", config.durability(Durability::Fsync)).unwrap();
        let mut changed = 0;
        for at in start..=w.disk.operations() {
            let w = w.after_cut(at, Survival::Nothing, SECOND);
            if w.broker.topic("q").unwrap().config().get_durability() == Durability::Fsync {
                assert_eq!(w.status(id), JobStatus::Waiting, "after {at} operations; {keeps_other_settings}");
                changed += 1;
            }
        }
        assert_ne!(changed, 0);
    }
}

/// Defends D27. `alter_topic` leaves the topics of the other priorities as they are.
#[test]
fn lost_job_stays_unknown_if_only_the_topic_of_its_priority_is_unsynced() {
    let topic = TopicConfig::new().retention(Some(Duration::ZERO));
    let w = World::with(QueueConfig::new().topic(topic).durability(Durability::Os));
    let push = |w: &World| w.q.job("job").priority(Priority::High).push().wait().unwrap().id;
    let lost = push(&w);
    w.broker.alter_topic("q", w.broker.topic("q").unwrap().config().clone().durability(Durability::Fsync)).unwrap();
    let w = w.restart_after(Restart::PowerCut, SECOND);
    let next = push(&w);
    assert_eq!(w.run_all(), ["job"]);
    w.advance(SECOND);
    w.broker.enforce_retention().unwrap();
    assert_eq!(w.broker.partition(&TopicPartition::new("__priority-high.q", 0)).unwrap().log_start().unwrap(), 1);
    assert_eq!([w.status(lost), w.status(next)], [JobStatus::Unknown, DONE]);
}

/// The open that loads the partition must still record where a power cut has ended it.
#[test]
fn queue_with_an_unavailable_partition_cannot_change_to_fsync() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    w.push("job");
    let (data, (disk, _dir)) = (w.data(), w.stop(Restart::Kill));
    disk.make_unreadable(data.join("q-0")).unwrap();
    let broker = disk.open_broker(&data, broker_config()).unwrap();
    let config = || broker.topic("q").unwrap().config().clone();
    let error = broker.alter_topic("q", config().durability(Durability::Fsync)).unwrap_err();
    assert!(error.to_string().contains("q-0"), "{error}");
    assert_eq!(config().get_durability(), Durability::Os);
}

#[test]
fn open_records_a_crash_with_the_reserve_of_a_full_disk() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    w.push("job");
    let (disk, dir) = w.stop(Restart::Kill);
    disk.switch_off_cache_identity(); // so that the open cannot rule out a power cut
    // Other programs take the first three quarters of the space that the reserve releases.
    let reserve = std::fs::metadata(dir.path().join("data/thalweg.reserve")).unwrap().len();
    disk.set_capacity(Some(disk.used_bytes() - reserve / 4 * 3));
    let w = World::open(disk, dir);
    assert!(w.data().join("thalweg.restores").exists());
    assert_eq!(w.run_all(), ["job"]);
}

#[test]
fn compaction_removes_only_finished_jobs() {
    let topic = TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(1000);
    let w = World::with(QueueConfig::new().topic(topic));
    let compact = || {
        w.advance(MINUTE);
        w.broker.compact_now().unwrap().records_removed
    };
    (0..10).for_each(|_| _ = w.q.job([0; 600]).key("same").push().wait().unwrap());
    assert_eq!(compact(), 0);
    (0..4).for_each(|_| w.take().accept().wait().unwrap());
    assert_eq!((compact(), w.run_all().len()), (3, 6));
}

#[test]
fn results_free_their_space_when_they_expire_or_their_queue_is_deleted() {
    for is_deleted in [false, true] {
        let w = World::with(QueueConfig::new().outcome_retention(MINUTE));
        w.q.push_all(["job"; 5]).unwrap().wait().unwrap();
        w.q.run_due(|job| job.set_result([0; 60_000])).unwrap();
        let size = || {
            Background::of(&w.broker).run().unwrap();
            w.broker.partition(&TopicPartition::new("__thalweg_jobs", 0)).unwrap().size().unwrap()
        };
        assert!(300_000 < size());
        if is_deleted {
            w.broker.delete_topic("q").unwrap()
        } else {
            w.advance(2 * MINUTE)
        }
        assert!(size() < 1000, "{}", size());
    }
}
