//! A queue with many failing jobs: what keeps running, what it costs, and what an operator can ask and do.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::queue::{End, JobId, JobState, JobStatus, QueueConfig, ShareConsumerConfig, WaitReason};
use thalweg::simulation::{Background, Fault, OperationKind, Survival};
use thalweg::{ErrorKind, TopicConfig, TopicPartition};

use super::world::{DAY, DONE, HOUR, MINUTE, RESTARTS, Restart, SECOND, World, broker_config};

const ENOSPC: i32 = 28;

fn slow_retries() -> QueueConfig {
    QueueConfig::new().retry_backoff(HOUR)
}

fn reason_of(offset: i64) -> String {
    format!("cannot deliver{} event {offset}: the connection was refused", " in another layer".repeat(20))
}

impl World {
    fn fail_all(&self) -> usize {
        self.q.run_due(|job| End::Fail(reason_of(job.offset()))).unwrap()
    }

    fn push_failing(&self, count: usize) {
        self.q.push_all(vec!["down"; count]).unwrap().wait().unwrap();
        assert_eq!(self.fail_all(), count);
    }

    fn push_later(&self, job: &str, delay: Duration) -> JobId {
        self.q.job(job).delay(delay).push().wait().unwrap().id
    }

    fn why(&self) -> Option<WaitReason> {
        self.q.why_waiting().unwrap().map(|wait| wait.reason)
    }

    fn why_job(&self, id: JobId) -> Option<WaitReason> {
        self.q.why_job_is_waiting(id).unwrap().map(|wait| wait.reason)
    }
}

#[test]
fn healthy_job_runs_beside_more_than_100_000_waiting_ones() {
    let w = World::new();
    w.q.push_all(vec!["down"; 100_001]).unwrap().wait().unwrap();
    w.q.run_due(|_| End::Postpone(HOUR)).unwrap();
    w.push("healthy");
    assert_eq!(w.run_all(), ["healthy"]);
}

#[test]
fn healthy_jobs_take_turns_with_a_backlog_of_due_retries() {
    let w = World::with(slow_retries());
    w.push_failing(1000);
    w.advance(2 * HOUR);
    w.push("healthy");
    let order = w.run_all();
    assert_eq!((order.len(), order.iter().position(|job| job == "healthy")), (1001, Some(1)));
}

#[test]
fn thousands_of_retries_keep_their_times_attempts_and_whole_reasons() {
    for restart in RESTARTS {
        let w = World::with(slow_retries().max_attempts(3));
        w.push_failing(3000);
        w.advance(2 * HOUR);
        w.fail_all(); // the state now has snapshots of several parts
        w.advance(2 * SECOND);
        let w = w.restart(restart);
        assert_eq!(w.run_all().len(), 0);
        let jobs = w.q.unfinished_jobs(3000).unwrap();
        let is_whole = |(offset, status): (i64, &JobStatus)| matches!(status, JobStatus::Retrying { attempts: 2, last_failure: Some(it), .. } if *it == reason_of(offset));
        assert_eq!((0..).zip(jobs.iter().map(|job| &job.status)).filter(|job| is_whole(*job)).count(), 3000);
        w.advance(DAY);
        w.fail_all();
        w.advance(SECOND);
        assert_eq!(w.broker.redrive("q", |dead| dead.message == reason_of(dead.offset), None).unwrap().sent, 3000);
    }
}

#[test]
fn power_cut_between_the_parts_of_a_snapshot_keeps_every_unfinished_job() {
    let w = World::with(slow_retries());
    w.push_failing(2000);
    w.advance(2 * HOUR);
    let (start, mut done_at) = (w.disk.operations(), Vec::new());
    while let Some(job) = w.try_take() {
        if job.offset() % 3 == 0 {
            done_at.push((job.offset(), w.disk.operations()));
            job.accept().wait().unwrap();
        } else {
            job.fail(reason_of(0)).detach();
        }
    }
    for at in (start..w.disk.operations()).step_by((w.disk.operations() - start) / 12) {
        let cut = w.after_cut(at, Survival::Nothing, 2 * DAY);
        let mut left = BTreeSet::new();
        cut.q.run_due(|job| assert!(left.insert(job.offset()))).unwrap();
        let finished = BTreeSet::from_iter((0..2000).filter(|offset| !left.contains(offset)));
        let accepted = BTreeSet::from_iter(done_at.iter().filter(|(_, began)| *began < at).map(|(offset, _)| *offset));
        assert!(finished.is_subset(&accepted) && accepted.len() <= finished.len() + 1, "at {at}");
    }
}

#[test]
fn retry_wakes_a_worker_after_a_backlog_of_retries_was_purged() {
    let w = World::with(slow_retries());
    w.push_failing(200);
    w.advance(2 * HOUR);
    w.q.purge().unwrap();
    w.push_failing(1);
    let (waker, mut next) = (crate::support::WakeCounter::new(), Box::pin(w.q.take_async()));
    w.advance(10 * MINUTE);
    assert!(waker.poll(&mut next).is_pending());
    let wakes = waker.count();
    w.advance(HOUR);
    assert!(wakes < waker.count());
}

#[test]
fn job_that_was_run_now_is_done_only_if_it_has_succeeded() {
    let w = World::new();
    let lost = w.q.job("lost").priority(thalweg::queue::Priority::High).delay(HOUR).push().wait().unwrap().id;
    let late = w.push_later("late", HOUR);
    assert_eq!(w.q.run_all_now(JobState::Scheduled).unwrap(), 2);
    w.broker.delete_topic("__priority-high.q").unwrap();
    w.broker.enforce_retention().unwrap();
    w.advance(HOUR + SECOND);
    assert_eq!(w.run_all(), ["late"]);
    for _ in 0..2 {
        assert_eq!((w.status(lost), w.status(late)), (JobStatus::Unknown, DONE));
        w.advance(2 * HOUR);
    }
}

#[test]
fn lowered_limit_of_attempts_applies_to_waiting_jobs() {
    let w = World::with(slow_retries());
    w.push_failing(3);
    w.broker.queue_with("q", slow_retries().max_attempts(1)).unwrap();
    w.advance(2 * HOUR);
    assert_eq!(w.run_all().len(), 0);
    w.advance(SECOND);
    assert_eq!(w.broker.dead_letters("q").unwrap().len(), 3);
}

#[test]
fn search_for_a_crashing_job_ends_after_its_total_time() {
    let mut w = World::new();
    w.q.push_all(["video"; 16]).unwrap().wait().unwrap();
    w.broker.queue("mails").unwrap().push("mail").unwrap().wait().unwrap();
    for _ in 0..2 {
        let running = [
            Vec::from_iter((0..16).map(|_| w.take())),
            Vec::from_iter(w.broker.queue("mails").unwrap().take(Duration::ZERO).unwrap()),
        ];
        w = w.restart(Restart::Kill);
        drop(running);
    }
    let (mails, _first) = (w.broker.queue("mails").unwrap(), w.take());
    assert!(w.try_take().is_none() && mails.take(Duration::ZERO).unwrap().is_none());
    assert_eq!(w.why(), Some(WaitReason::CrashSearch));
    w.advance(11 * SECOND);
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| w.try_take())).len(), 15);
    assert!(mails.take(Duration::ZERO).unwrap().is_some());
}

#[test]
fn retry_after_waits_for_its_own_time_and_uses_an_attempt() {
    let w = World::with(QueueConfig::new().max_attempts(2));
    let id = w.push("job");
    let fail = |w: &World| w.q.run_due(|_| End::RetryAfter(3 * DAY, "429".to_owned())).unwrap();
    fail(&w);
    let w = w.restart_after(Restart::Close, 3 * DAY - MINUTE);
    assert_eq!(fail(&w), 0);
    w.advance(2 * MINUTE);
    assert_eq!(fail(&w), 1);
    assert!(matches!(w.status(id), JobStatus::Dead { attempts: 2, last_failure, .. } if last_failure == "429"));
}

#[test]
fn job_keeps_its_own_attempts_through_a_schedule_restarts_and_a_redrive() {
    let mut w = World::with(QueueConfig::new().max_attempts(2));
    w.q.job("once").max_attempts(1).push().wait().unwrap();
    w.q.job("four times").max_attempts(4).delay(MINUTE).push().wait().unwrap();
    w.push("twice");
    for _ in 0..2 {
        let mut runs = Vec::new();
        for restart in [Restart::Close, Restart::Kill].repeat(3) {
            w = w.restart(restart);
            w.advance(DAY);
            w.q.run_due(|job| End::Fail(format!("{:?}", runs.push(job.text().into_owned())))).unwrap();
        }
        let count = |name: &str| runs.iter().filter(|job| *job == name).count();
        assert_eq!(["once", "twice", "four times"].map(count), [1, 2, 4]);
        assert_eq!(w.broker.redrive("q", |_| true, None).unwrap().sent, 3);
    }
    for count in [0, -1, 32_768] {
        let error = w.q.job("job").max_attempts(count).push().wait().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    }
}

#[test]
fn crashes_count_against_the_own_attempts_of_a_job() {
    let mut w = World::with(QueueConfig::new().max_attempts(1));
    let id = w.q.job("job").max_attempts(2).push().wait().unwrap().id;
    for _ in 0..2 {
        let running = w.take();
        w = w.restart(Restart::Kill);
        drop(running);
    }
    assert!(w.try_take().is_none());
    assert!(matches!(w.status(id), JobStatus::Dead { attempts: 2, .. }));
}

#[test]
fn job_keeps_its_own_attempts_while_its_partition_is_unreadable() {
    let w = World::with(QueueConfig::new().max_attempts(1));
    w.q.job("job").max_attempts(2).priority(thalweg::queue::Priority::Low).push().wait().unwrap();
    let (running, data) = (w.take(), w.data());
    let (disk, dir) = w.stop(Restart::Kill);
    drop(running);
    disk.make_unreadable(data.join("__priority-low.q-0")).unwrap();
    let broker = disk.open_broker(data, broker_config()).unwrap();
    broker.queue_with("q", QueueConfig::new().max_attempts(1)).unwrap();
    broker.close().unwrap();
    assert_eq!(World::open(thalweg::simulation::SimulatedDisk::new(), dir).take().delivery_count(), 2);
}

#[test]
fn jobs_that_are_run_now_stay_due_and_run_once() {
    for restart in RESTARTS {
        let w = World::with(slow_retries());
        let retried = w.push("retried");
        w.push("down");
        w.fail_all();
        let [early, late, cancelled] = ["early", "late", "cancelled"].map(|job| w.push_later(job, DAY));
        w.q.cancel(cancelled).unwrap();
        assert!(matches!(w.q.run_now(retried).unwrap(), JobStatus::Retrying { attempts: 1, .. }));
        assert_eq!(w.q.run_now(early).unwrap(), JobStatus::Waiting);
        assert_eq!(w.q.run_now(cancelled).unwrap(), JobStatus::Cancelled);
        let w = w.restart(restart);
        assert_eq!(BTreeSet::from_iter(w.run_all()), ["early", "retried"].map(str::to_owned).into());
        assert_eq!([JobState::Retrying, JobState::Scheduled].map(|state| w.q.run_all_now(state).unwrap()), [1, 1]);
        w.advance(2 * SECOND);
        let w = w.restart(restart);
        assert_eq!(BTreeSet::from_iter(w.run_all()), ["down", "late"].map(str::to_owned).into());
        w.advance(2 * SECOND);
        let w = w.restart(restart);
        assert_eq!([retried, early, late].map(|id| w.status(id)), [DONE; 3]);
        w.advance(DAY);
        assert_eq!((w.run_all().len(), w.q.len().unwrap()), (0, 0));
    }
}

#[test]
fn power_cut_while_a_scheduled_job_is_run_now_neither_loses_nor_repeats_it() {
    let w = World::new();
    let id = w.push_later("job", HOUR);
    let start = w.disk.operations();
    w.q.run_now(id).unwrap();
    for at in start..=w.disk.operations() {
        let cut = w.after_cut(at, Survival::Nothing, Duration::ZERO);
        let early = cut.run_all().len();
        cut.advance(MINUTE);
        cut.broker.enforce_retention().unwrap();
        let cut = cut.restart(Restart::Close);
        cut.advance(2 * HOUR);
        assert_eq!((early + cut.run_all().len(), cut.status(id)), (1, DONE), "at {at}");
    }
}

#[test]
fn interrupted_run_now_keeps_no_finished_job_until_the_old_due_time() {
    let check = |w: World, id, case: &str| {
        w.q.run_now(id).unwrap();
        assert_eq!(w.run_all().len(), 1, "{case}");
        (0..3).for_each(|_| w.advance(DAY));
        w.broker.enforce_retention().unwrap();
        let log = w.broker.partition(&TopicPartition::new("q", 0)).unwrap();
        assert_eq!(log.log_start().unwrap(), 1, "{case}");
        let w = w.restart(Restart::PowerCut);
        w.advance(7 * DAY);
        assert_eq!(w.run_all().len(), 0, "{case}");
    };
    let config = || QueueConfig::new().topic(TopicConfig::new().retention(Some(Duration::ZERO)));
    let w = World::with(config());
    let (id, start) = (w.push_later("job", 7 * DAY), w.disk.operations());
    w.q.run_now(id).unwrap();
    for at in start..=w.disk.operations() {
        check(w.after_cut(at, Survival::Nothing, Duration::ZERO), id, &format!("a power cut at {at}"));
    }
    for writes in 0.. {
        let w = World::with(config());
        let id = w.push_later("job", 7 * DAY);
        w.disk.fail(Fault::of(OperationKind::Write).after(writes).errno(ENOSPC).for_ever());
        if w.q.run_now(id).is_ok() {
            return assert!(2 < writes);
        }
        w.advance(MINUTE);
        w.disk.heal();
        check(w, id, &format!("a full disk after {writes} writes"));
    }
}

#[test]
fn repeated_run_now_succeeds_only_if_the_job_stays_due() {
    for is_for_all in [false, true] {
        for syncs in 0.. {
            let w = World::new();
            let id = w.push_later("job", DAY);
            w.disk.fail(Fault::of(OperationKind::Sync).after(syncs));
            if w.q.run_now(id).is_ok() {
                assert!(1 < syncs);
                break;
            }
            let is_confirmed =
                if is_for_all { w.q.run_all_now(JobState::Scheduled).is_ok() } else { w.q.run_now(id).is_ok() };
            let w = w.restart(Restart::PowerCut);
            assert!(!is_confirmed || w.status(id) == JobStatus::Waiting, "sync {syncs} has failed");
        }
    }
}

#[test]
fn each_wait_has_its_reason() {
    let w = World::with(slow_retries().one_at_a_time_by_key());
    assert_eq!(w.why(), None);
    let later = w.push_later("later", DAY);
    assert_eq!((w.why(), w.why_job(later)), (None, Some(WaitReason::Scheduled { until: w.now() + 86_400_000 })));
    let push = || (w.now(), w.q.job("job").key("key").push().wait().unwrap().id, w.now());
    let [(before_first, first, after_first), (before_second, second, after_second)] = [push(), push()];
    w.advance(MINUTE);
    let wait = w.q.why_waiting().unwrap().unwrap();
    assert_eq!(wait.reason, WaitReason::NoWorker);
    assert!((before_first..=after_first).contains(&wait.runnable_since.unwrap()));
    w.q.pause().unwrap();
    assert_eq!([w.why(), w.why_job(first)], [Some(WaitReason::Paused), Some(WaitReason::Paused)]);
    w.q.resume().unwrap();

    let running = w.take();
    assert_eq!((w.why(), w.why_job(first)), (Some(WaitReason::WorkersBusy), None));
    assert!(w.try_take().is_none());
    assert_eq!([w.why(), w.why_job(second)], [Some(WaitReason::KeyBusy), Some(WaitReason::KeyBusy)]);
    let failed_at = w.now();
    running.end(End::RetryAfter(MINUTE, "busy".to_owned())).wait().unwrap();
    let wait = w.q.why_waiting().unwrap().unwrap();
    assert_eq!(wait.reason, WaitReason::KeyBusy);
    assert!((before_second..=after_second).contains(&wait.runnable_since.unwrap()));
    w.q.cancel(second).unwrap();
    for reason in [w.why(), w.why_job(first)] {
        assert!(
            matches!(reason, Some(WaitReason::Retry { until }) if (failed_at - 1..=w.now()).contains(&(until - 60_000))),
            "{reason:?}"
        );
    }
    assert_eq!(w.q.why_waiting().unwrap().unwrap().runnable_since, None);
}

#[test]
fn limits_and_storage_are_reasons_for_a_wait() {
    let w = World::with(QueueConfig::new().rate_limit(1, MINUTE));
    w.q.push_all(["job"; 2]).unwrap().wait().unwrap();
    assert_eq!(w.run_all().len(), 1);
    assert!(matches!(w.why(), Some(WaitReason::RateLimit { until }) if w.now() < until));

    let w = World::with(QueueConfig::new().group(ShareConsumerConfig::new().share_partition_max_waiting_records(100)));
    w.push_failing(100);
    w.push("held up");
    assert_eq!(w.why(), Some(WaitReason::Limit { setting: "share.partition.max.waiting.records".to_owned() }));

    let w = World::new();
    w.q.push_all(["job"; 2]).unwrap().wait().unwrap();
    w.disk.fail(Fault::any().for_ever());
    assert!(w.q.take(Duration::ZERO).is_err());
    assert!(matches!(w.why(), Some(WaitReason::Storage { .. })), "{:?}", w.why());
}

#[test]
fn delayed_jobs_that_will_never_run_free_a_full_store() {
    let removals: [fn(&World, &[JobId]); 4] = [
        |w, _| _ = w.q.purge().unwrap(),
        |w, _| w.broker.delete_queue("q").unwrap(),
        |w, ids| ids.iter().for_each(|id| _ = w.q.cancel(*id).unwrap()),
        |w, _| w.broker.delete_topic("q").unwrap(),
    ];
    for (number, remove) in removals.into_iter().enumerate() {
        let w = World::with_broker(broker_config().store_max_bytes(Some(4 << 20)), QueueConfig::new());
        let (other, payload) = (w.broker.queue("other").unwrap(), vec![b'j'; 20_000]);
        let kept = other.job("kept").delay(7 * DAY).push().wait().unwrap().id;
        let ids = Vec::from_iter(std::iter::from_fn(|| Some(w.q.job(&payload).delay(7 * DAY).push().wait().ok()?.id)));
        assert!(other.job(&payload).push().wait().is_err());
        remove(&w, &ids);
        assert!((0..100).all(|_| other.job(&payload).push().wait().is_ok()), "removal {number}");
        w.advance(7 * DAY);
        assert_eq!((other.run_due(|_| ()).unwrap(), other.status(kept).unwrap()), (101, DONE));
    }
}

#[test]
fn scheduled_jobs_that_fill_most_of_a_store_can_be_run_now() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(4 << 20)), QueueConfig::new());
    (0..30).for_each(|_| _ = w.push_later(&"j".repeat(100_000), DAY));
    let _ = w.q.run_all_now(JobState::Scheduled);
    assert!(!w.run_all().is_empty());
}

#[test]
fn large_purge_stores_no_outcomes_and_stays_purged() {
    for restart in RESTARTS {
        let w = World::new();
        let acks = Vec::from_iter((0..3000).map(|_| w.q.job("purged").delay(DAY).push()));
        Background::of(&w.broker).flush();
        let ids = Vec::from_iter(acks.into_iter().map(|ack| ack.wait().unwrap().id));
        let before = w.broker.stats().bytes;
        assert_eq!(w.q.purge().unwrap(), 3000);
        let kept = w.push_later("kept", DAY);
        let w = w.restart(restart);
        w.broker.enforce_retention().unwrap();
        assert!(w.broker.stats().bytes < before / 10, "{} of {before}", w.broker.stats().bytes);
        w.advance(DAY);
        assert_eq!((w.run_all(), w.status(kept)), (vec!["kept".to_owned()], DONE));
        assert!(ids.iter().all(|id| w.status(*id) == JobStatus::Unknown));
    }
}

#[test]
fn large_purge_that_drops_the_only_durable_copy_of_a_job_does_not_make_it_done() {
    let w = World::new();
    let acks = Vec::from_iter((0..1001).map(|_| w.q.job("purged").delay(DAY).push()));
    Background::of(&w.broker).flush();
    acks.into_iter().for_each(|ack| _ = ack.wait().unwrap());
    let id = w.push_later("sent", MINUTE);
    (0..3).for_each(|_| w.advance(10 * SECOND));
    w.disk.fail(Fault::of(OperationKind::Sync));
    w.advance(30 * SECOND);
    assert_eq!(w.status(id), JobStatus::Waiting);
    assert!(w.q.purge().is_err(), "the sync of the job's record has failed");
    let w = w.restart(Restart::PowerCut);
    w.advance(2 * HOUR);
    assert_eq!((w.run_all().len(), w.status(id)), (0, JobStatus::Unknown));
}

#[test]
fn queue_that_is_deleted_as_a_topic_leaves_nothing() {
    let w = World::new();
    let queue = w.broker.queue_with("tenant", QueueConfig::new().max_attempts(1)).unwrap();
    queue.job("job").push().wait().unwrap();
    queue.run_due(|_| End::Reject("no".to_owned())).unwrap();
    w.advance(SECOND);
    drop(queue);
    w.broker.delete_topic("tenant").unwrap();
    let has_remains = || {
        for _ in 0..3 {
            w.advance(5 * MINUTE);
            Background::of(&w.broker).run().unwrap();
        }
        (w.broker.groups().iter().any(|it| it.group.contains("tenant")), w.broker.topic("dlq.tenant").is_ok())
    };
    assert_eq!(has_remains(), (true, true), "a dead letter can still be redriven to another queue");
    w.broker.discard("tenant", |_| true).unwrap();
    assert_eq!(has_remains(), (false, false));
}

#[test]
fn redrive_does_not_run_a_version_that_is_older_than_a_finished_one() {
    for restart in RESTARTS {
        let w = World::with(QueueConfig::new().max_attempts(1));
        w.q.job("price 10").replace("article").push().wait().unwrap();
        w.fail_all();
        w.q.job("price 12").replace("article").push().wait().unwrap();
        w.run_all();
        for _ in 0..5 {
            w.advance(DAY);
        }
        let w = w.restart(restart);
        let redriven = w.broker.redrive("q", |_| true, None).unwrap();
        assert_eq!((redriven.sent, redriven.conflicts, w.run_all().len()), (0, 1, 0));
    }
}

#[test]
fn id_from_the_future_is_unknown_after_its_record_is_deleted() {
    let w = World::new();
    let id = w.push("job");
    w.run_all();
    w.advance(10 * MINUTE);
    w.broker.enforce_retention().unwrap();
    let invented: JobId = id.to_string().replacen("-l", "-z", 1).parse().unwrap();
    assert_eq!((w.status(id), w.status(invented)), (DONE, JobStatus::Unknown));
}

#[test]
fn close_through_an_unused_handle_counts_the_jobs_of_the_others() {
    let w = World::new();
    w.q.push_all(["job"; 2]).unwrap().wait().unwrap();
    let running = w.take();
    assert_eq!(w.broker.queue("q").unwrap().close(Duration::ZERO).unwrap(), 1);
    assert!(running.is_cancelled() && w.try_take().is_none());
    assert_eq!(w.broker.queue("q").unwrap().run_due(|_| ()).unwrap(), 2);
}

#[test]
fn async_take_yields_while_it_passes_over_a_busy_key() {
    let w = World::with(QueueConfig::new().concurrency_per_key(2));
    (0..5000).for_each(|_| w.q.push_with_key("busy", "job").unwrap().detach());
    w.q.push_with_key("free", "free").unwrap().wait().unwrap();
    let (_running, waker) = ([w.take(), w.take()], crate::support::WakeCounter::new());
    let (mut next, mut yields) = (Box::pin(w.q.take_async()), 0);
    let job = loop {
        match waker.poll(&mut next) {
            std::task::Poll::Ready(job) => break job.unwrap().unwrap(),
            std::task::Poll::Pending => yields += 1,
        }
        assert!(yields <= waker.count());
    };
    assert!(job.text() == "free" && 10 <= yields, "{yields}");
}

#[test]
fn run_now_wakes_a_worker_for_a_retry_whose_timer_is_about_to_run() {
    let (w, wakes) = (World::with(slow_retries()), crate::support::WakeCounter::new());
    w.push_failing(1);
    let mut taking = Box::pin(w.q.take_async());
    (0..2).for_each(|_| assert!(wakes.poll(&mut taking).is_pending())); // one poll may only yield
    let before = wakes.count();
    w.disk.clock().advance(2 * HOUR);
    w.q.run_all_now(JobState::Retrying).unwrap();
    assert!(before < wakes.count());
}

#[test]
fn delayed_jobs_that_have_run_free_a_full_store_within_their_hour() {
    for restart in RESTARTS {
        let w = World::with_broker(broker_config().store_max_bytes(Some(4 << 20)), QueueConfig::new());
        w.advance(HOUR - Duration::from_millis(w.now() as u64 % 3_600_000));
        let (kept, payload) = (w.push_later("kept", 50 * MINUTE), vec![b'j'; 100_000]);
        let ids = Vec::from_iter(std::iter::from_fn(|| Some(w.q.job(&payload).delay(MINUTE).push().wait().ok()?.id)));
        let run_next_batch = |_| {
            w.advance(MINUTE);
            let count = w.run_all().len();
            Background::of(&w.broker).run().unwrap();
            count
        };
        assert_eq!((0..12).map(run_next_batch).sum::<usize>(), ids.len());
        (0..30).for_each(|_| _ = w.q.job(&payload).push().wait().unwrap());
        assert!(ids.iter().all(|id| w.status(*id) == DONE));
        let w = w.restart(restart);
        assert!(ids.iter().all(|id| w.status(*id) == DONE));
        w.advance(40 * MINUTE);
        assert_eq!((w.run_all().len(), w.status(kept)), (31, DONE));
    }
}
