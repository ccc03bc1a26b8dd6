//! Cancellation of scheduled, waiting, retrying and running jobs.

use std::task::{Context, Waker};
use std::time::Duration;

use thalweg::queue::{
    AcknowledgeType, AcknowledgementMode, End, JobStatus, QueueConfig, ShareConsumerConfig, StopCause,
};
use thalweg::{Durability, OffsetReset, TopicPartition};

use super::world::{DONE, HOUR, MINUTE, RESTARTS, Restart, SECOND, World};
use crate::search_size::search_size;

/// Scenario 3. Defends D28.
#[test]
fn job_far_into_the_backlog_stays_cancelled_after_a_power_cut() {
    let count = search_size(20_000, 1_000_000);
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    let target = count / 10 * 9 - 1;
    let mut id = None;
    for first in (0..count).step_by(10_000) {
        let sent = w.q.push_all((0..10_000).map(|_| "")).unwrap().wait().unwrap();
        id = id.or_else(|| sent.get(usize::try_from(target - first).ok()?).map(|sent| w.q.job_id(sent).unwrap()));
    }
    assert_eq!(w.q.cancel(id.unwrap()).unwrap(), JobStatus::Cancelled);
    assert_eq!(w.q.len().unwrap(), count as u64 - 1);

    let w = w.restart(Restart::PowerCut);
    assert_eq!(w.status(id.unwrap()), JobStatus::Cancelled);
    let end = w.broker.partition(&TopicPartition::new("q", 0)).unwrap().log_end().unwrap();
    let mut consumer =
        w.broker.share_consumer(ShareConsumerConfig::new().group_id("q").max_poll_records(1999)).unwrap();
    consumer.subscribe(&["q"]).unwrap();
    let mut delivered = Vec::new();
    while !w.q.is_empty().unwrap() {
        delivered.extend(consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()));
    }
    assert!(target < end && delivered.into_iter().eq((0..end).filter(|offset| *offset != target)));
}

/// Defends D28.
#[test]
fn scheduled_waiting_and_retrying_jobs_never_run_after_cancel() {
    for how in RESTARTS {
        for mode in [Durability::Os, Durability::Interval, Durability::Fsync] {
            let w = World::with(QueueConfig::new().durability(mode).retry_backoff(MINUTE));
            let retrying = w.push("retrying");
            w.take().fail("busy").detach();
            let arrived = w.q.job("arrived").delay(SECOND).push().wait().unwrap().id;
            let scheduled = w.q.job("scheduled").delay(MINUTE).push().wait().unwrap().id;
            w.push("kept");
            w.advance(2 * SECOND);
            let ids = [retrying, arrived, scheduled, w.push("waiting")];
            for id in ids {
                assert_eq!(w.q.cancel(id).unwrap(), JobStatus::Cancelled);
            }
            assert_eq!(w.q.len().unwrap(), 1);

            let w = w.restart_after(how, HOUR);
            assert_eq!(w.run_all(), ["kept"], "{how:?}, {mode:?}");
            assert!(w.q.is_empty().unwrap() && ids.iter().all(|id| w.status(*id) == JobStatus::Cancelled));
        }
    }
}

#[test]
fn running_job_is_signalled_and_only_a_success_overrides_the_cancellation() {
    let ends = [End::Accept, End::Fail("stopped".into()), End::Reject("stopped".into()), End::Postpone(Duration::ZERO)];
    for end in ends {
        let w = World::new();
        let id = w.push("job");
        let job = w.take();
        assert!(!job.is_cancelled());
        assert!(matches!(w.q.cancel(id).unwrap(), JobStatus::Running { is_cancel_requested: true, .. }));
        assert!(job.is_cancelled() && w.q.len().unwrap() == 1);
        let expected = if end == End::Accept { DONE } else { JobStatus::Cancelled };
        job.end(end).wait().unwrap();
        assert_eq!((w.status(id), w.q.cancel(id).unwrap()), (expected.clone(), expected.clone()));

        let w = w.restart_after(Restart::PowerCut, HOUR);
        assert_eq!((w.status(id), w.run_all().len(), w.broker.dead_letters("q").unwrap().len()), (expected, 0, 0));
    }
}

#[test]
fn job_cancelled_while_running_is_not_redelivered_after_a_crash() {
    let w = World::with(QueueConfig::new().max_attempts(1));
    let id = w.push("job");
    let job = w.take();
    w.q.cancel(id).unwrap();
    let after = w.after_cut(w.disk.operations(), thalweg::simulation::Survival::Everything, SECOND);
    assert_eq!((after.run_all().len(), after.status(id)), (0, JobStatus::Cancelled));
    assert!(after.broker.dead_letters("q").unwrap().is_empty());
    drop(job);
}

#[test]
fn cancel_changes_nothing_for_a_job_that_has_ended() {
    let w = World::new();
    let ids = ["done", "dead"].map(|job| w.push(job));
    w.take().accept().detach();
    w.take().reject("no").detach();
    for _ in 0..2 {
        assert_eq!(ids.map(|id| w.q.cancel(id).unwrap().name()), ["done", "dead"]);
        w.advance(SECOND);
    }
    assert_eq!(w.broker.dead_letters("q").unwrap().len(), 1);
}

#[test]
fn cancelled_job_unblocks_later_jobs_with_its_key() {
    let w = World::with(QueueConfig::new().one_at_a_time_by_key().retry_backoff(HOUR));
    let ids = ["retrying", "blocked", "last"].map(|job| w.q.job(job).key("k").push().wait().unwrap());
    w.take().fail("busy").detach();
    assert!(w.try_take().is_none());
    w.q.cancel(ids[1]).unwrap();
    w.q.cancel(ids[0]).unwrap();
    assert_eq!(w.run_all(), ["last"]);
}

#[test]
fn share_consumer_batch_with_a_cancelled_record_keeps_the_other_outcomes() {
    let w = World::new();
    let ids = ["a", "b", "c"].map(|job| w.push(job));
    let config = ShareConsumerConfig::new().group_id("q").share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut consumer = w.broker.share_consumer(config).unwrap();
    consumer.subscribe(&["q"]).unwrap();
    assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 3);
    w.q.cancel(ids[0]).unwrap();
    w.q.cancel(ids[1]).unwrap();
    consumer.acknowledge_offset(&TopicPartition::new("q", 0), 0, AcknowledgeType::Accept).unwrap();
    consumer.close().unwrap(); // releases the other two
    assert_eq!(ids.map(|id| w.status(id).name()), ["done", "cancelled", "retrying"]);
    assert_eq!(w.run_all(), ["c"]);
}

#[test]
fn cancel_scheduled_of_the_broker_shows_in_the_status() {
    for is_indexed in [false, true] {
        let w = World::new();
        if is_indexed {
            w.q.job("other").unique("key").push().wait().unwrap();
        }
        let scheduled = w.q.push_after(MINUTE, "job").unwrap().wait().unwrap();
        assert!(w.broker.cancel_scheduled(scheduled).unwrap());
        let id = w.q.scheduled_job_id(scheduled).unwrap();
        assert_eq!(w.status(id), JobStatus::Cancelled);
        w.advance(2 * HOUR);
        assert_eq!(w.restart(Restart::Close).status(id), JobStatus::Cancelled);
    }
}

#[test]
fn cancelled_job_stays_cancelled_when_the_group_is_reset_or_recreated() {
    for is_deleted in [false, true] {
        let w = World::new();
        w.push("kept");
        w.q.cancel(w.push("cancelled")).unwrap();
        w.q.close(Duration::ZERO).unwrap();
        if is_deleted {
            w.broker.delete_group("q").unwrap();
        } else {
            w.broker.reset_share_group_offsets("q", &[TopicPartition::new("q", 0)], OffsetReset::Earliest).unwrap();
        }
        assert_eq!(w.broker.queue("q").unwrap().run_due(|job| assert_eq!(job.value(), b"kept")).unwrap(), 1);
    }
}

/// The queue has no index, and nothing asks for a status, so only the open can withdraw the job.
#[test]
fn plain_job_stays_cancelled_after_any_restart() {
    for restart in RESTARTS {
        let w = World::new();
        let [_, cancelled, _] = ["first", "cancelled", "last"].map(|job| w.push(job));
        w.q.cancel(cancelled).unwrap();
        assert_eq!(w.restart(restart).run_all(), ["first", "last"], "{restart:?}");
    }
}

#[test]
fn cancellation_takes_effect_even_if_its_future_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let broker = thalweg::Broker::open(dir.path()).unwrap();
    let queue = broker.queue("q").unwrap();
    let id = queue.job("job").push().wait().unwrap().id;
    let job = queue.take(MINUTE).unwrap().unwrap();
    let _ = std::pin::pin!(queue.cancel_async(id)).poll(&mut Context::from_waker(Waker::noop()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(MINUTE, job.cancelled()).await }).unwrap();
}

#[test]
fn successor_starts_at_once_if_its_predecessor_is_postponed_during_the_replacement() {
    let w = World::new();
    for _ in 0..search_size(100, 2000) {
        w.q.job("old").replace("key").push().wait().unwrap();
        let (old, barrier) = (w.take(), std::sync::Barrier::new(2));
        std::thread::scope(|scope| {
            scope.spawn(|| (barrier.wait(), old.postpone(HOUR).detach()));
            barrier.wait();
            w.q.job("new").replace("key").push().wait().unwrap();
        });
        assert_eq!(w.run_all(), ["new"]);
    }
}

#[test]
fn failure_is_right_for_every_cause_of_the_stop_signal() {
    for end in [End::Fail("stopped".to_owned()), End::Reject("stopped".to_owned()), End::Postpone(SECOND)] {
        let after_close = if matches!(end, End::Reject(_)) { "dead" } else { "done" };
        for (cause, expected) in
            [(StopCause::Cancelled, "cancelled"), (StopCause::TimedOut, "dead"), (StopCause::Closing, after_close)]
        {
            let w = World::with(QueueConfig::new().max_attempts(1).job_timeout(SECOND));
            let (id, mut seen) = (w.push("job"), Vec::new());
            let handler = |job: &thalweg::queue::Delivery| {
                seen.push(job.stop_cause());
                match cause {
                    StopCause::Cancelled => drop(w.q.cancel(id)),
                    StopCause::TimedOut => w.advance(SECOND),
                    _ => drop(std::pin::pin!(w.q.close_async(MINUTE)).poll(&mut Context::from_waker(Waker::noop()))),
                }
                seen.push(job.stop_cause());
                end.clone()
            };
            w.q.run_due(handler).unwrap();
            let w = w.restart_after(Restart::Close, MINUTE);
            w.run_all();
            assert_eq!((seen, w.status(id).name()), (vec![None, Some(cause)], expected), "{end:?}");
        }
    }
}
