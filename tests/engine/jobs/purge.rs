//! Jobs that leave their queue without running, and the deletion of queues.

use std::time::Duration;

use thalweg::queue::{End, JobId, JobStatus, Priority, QueueConfig, ShareConsumerConfig, StopCause};
use thalweg::scheduler::thread;
use thalweg::simulation::{Attempt, Fault, Observer, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Durability, ErrorKind, IsolationLevel, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition,
};

use super::world::{DONE, HOUR, MINUTE, RESTARTS, Restart, SECOND, World};
use crate::support::SimulatedBroker;

/// Adds a retrying, a redriven, a waiting, an urgent, an overdue and a scheduled job, and returns them after one that is done.
fn fill(w: &World) -> (JobId, Vec<JobId>) {
    let job = |name: &str| w.q.job(name).unique(name);
    let mut ids = Vec::from(["retrying", "redriven"].map(|name| job(name).push().wait().unwrap().id));
    let done = w.push("done");
    for end in [End::Postpone(HOUR), End::Reject("no".to_owned()), End::Accept] {
        w.take().end(end).wait().unwrap();
    }
    let others =
        [job("waiting"), job("urgent").priority(Priority::High), job("overdue").at(w.now()), job("later").delay(HOUR)];
    ids.extend(others.map(|job| job.push().wait().unwrap().id));
    w.advance(SECOND);
    assert_eq!(w.broker.redrive("q", |_| true, None).unwrap().sent, 1);
    (done, ids)
}

#[test]
fn purge_removes_every_unfinished_job_and_no_other() {
    for (restart, mode) in RESTARTS.into_iter().zip([Durability::Fsync, Durability::Interval, Durability::Os]) {
        let w = World::with(QueueConfig::new().durability(mode).max_unique_keys(7));
        let (done, ids) = fill(&w);
        let cancelled = w.push("cancelled");
        w.q.cancel(cancelled).unwrap();
        assert_eq!([w.q.purge().unwrap(), w.q.purge().unwrap(), w.q.len().unwrap()], [6, 0, 0]);
        assert!(ids.iter().all(|id| w.q.finished(*id).try_wait().unwrap().unwrap() == JobStatus::Unknown));
        let keys = (0..7).map(|key| w.q.job("new").unique(key.to_string()).delay(MINUTE).push().wait().unwrap());
        let new: Vec<_> = keys.collect();

        let w = w.restart_after(restart, 2 * HOUR);
        assert_eq!(w.run_all(), ["new"; 7]);
        let stored = ReadOnlyBroker::open(w.data()).unwrap().browse_jobs().unwrap();
        for id in ids {
            assert_eq!([w.status(id), stored.job("q", id).unwrap().status], [JobStatus::Unknown, JobStatus::Unknown]);
        }
        assert_eq!([done, new[0].id, cancelled].map(|id| w.status(id)), [DONE, DONE, JobStatus::Cancelled]);
    }
}

#[test]
fn power_cut_during_a_purge_or_a_deletion_of_records_makes_no_job_done() {
    for is_purge in [true, false] {
        let w = World::new();
        let ((_, ids), start) = (fill(&w), w.disk.operations());
        let log = w.broker.partition(&TopicPartition::new("q", 0)).unwrap();
        if is_purge { w.q.purge().map(drop) } else { log.delete_records(log.log_end().unwrap()).map(drop) }.unwrap();
        w.q.run_due(|_| End::Postpone(HOUR)).unwrap();
        for at in start..=w.disk.operations() {
            let w = w.after_cut(at, if at % 2 == 0 { Survival::Nothing } else { Survival::Everything }, 2 * HOUR);
            w.advance(SECOND);
            assert!(ids.iter().all(|id| !["done", "dead"].contains(&w.status(*id).name())), "at {at}");
        }
    }
}

#[test]
fn job_that_is_deleted_while_its_queue_has_no_group_is_unknown() {
    let w = World::new();
    let id = w.push("job");
    w.q.close(Duration::ZERO).and_then(|_| w.broker.delete_group("q")).unwrap();
    w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap();
    assert_eq!(w.restart(Restart::PowerCut).status(id), JobStatus::Unknown);
}

#[test]
fn purge_frees_a_full_disk() {
    let w = World::new();
    w.disk.set_capacity(Some(w.disk.used_bytes() + (4 << 20)));
    let push = || w.q.job([7; 50_000]).push().wait();
    let ids: Vec<_> = std::iter::from_fn(|| push().ok()).collect();
    assert_eq!(w.q.purge().unwrap(), ids.len() as u64);
    push().unwrap();
    assert_eq!(w.restart_after(Restart::PowerCut, SECOND).status(ids[0]), JobStatus::Unknown);
}

#[test]
fn handler_of_a_purged_job_is_signalled_and_keeps_its_keys() {
    for is_record_key in [false, true] {
        let (w, mut events) = (World::with(QueueConfig::new().one_at_a_time_by_key()), Vec::new());
        let push =
            |job| if is_record_key { w.q.job(job).key("k") } else { w.q.job(job).unique("k") }.push().wait().unwrap();
        push("purged");
        let handler = |job: &thalweg::queue::Delivery| {
            if job.value() == b"purged" {
                w.q.purge().unwrap();
                push("next");
                events.extend(w.run_all().into_iter().map(|job| (job, None)));
            }
            events.push((job.text().into_owned(), job.stop_cause()));
        };
        w.q.run_due(handler).unwrap();
        assert_eq!(events, [("purged".to_owned(), Some(StopCause::Released)), ("next".to_owned(), None)]);
    }
}

#[test]
fn job_of_an_aborted_transaction_is_unknown() {
    let group = ShareConsumerConfig::new().share_isolation_level(IsolationLevel::ReadCommitted);
    let w = World::with(QueueConfig::new().group(group));
    let producer = w.broker.producer(ProducerConfig::new().transactional_id("t")).unwrap();
    producer.init_transactions().and_then(|()| producer.begin_transaction()).unwrap();
    let aborted = w.q.job_id(&producer.send(ProducerRecord::new("q", "aborted")).unwrap().wait().unwrap()).unwrap();
    let ids = [aborted, w.push("between")];
    producer.abort_transaction().unwrap();
    drop(producer);
    w.push("after");
    assert_eq!(w.run_all(), ["between", "after"]);
    let stored = ReadOnlyBroker::open(w.data()).unwrap().browse_jobs().unwrap();
    assert_eq!(ids.map(|id| stored.job("q", id).unwrap().status), [JobStatus::Unknown, DONE]);
    assert_eq!(ids.map(|id| w.status(id)), [JobStatus::Unknown, DONE]);

    let w = w.restart_after(Restart::Kill, MINUTE);
    w.broker.enforce_retention().unwrap();
    assert!(1 < w.broker.partition(&TopicPartition::new("q", 0)).unwrap().log_start().unwrap());
    let w = w.restart(Restart::PowerCut);
    assert_eq!(ids.map(|id| w.status(id)), [JobStatus::Unknown, DONE]);
}

#[test]
fn corrupt_batch_does_not_keep_a_read_committed_queue_from_being_purged() {
    let group = ShareConsumerConfig::new().share_isolation_level(IsolationLevel::ReadCommitted);
    let w = World::with(QueueConfig::new().group(group));
    let damaged = w.push("damaged");
    assert_eq!(w.run_all(), ["damaged"]);
    let segment = w.data().join("q-0/00000000000000000000.log");
    crate::support::overwrite(&segment, 16, &[9]); // the magic byte of the first batch
    w.push("waiting");
    assert_eq!(w.q.purge().unwrap(), 1);
    assert_eq!(w.status(damaged), JobStatus::Unknown, "its transaction may have been aborted");
}

#[test]
fn push_to_a_deleted_queue_fails_at_once_and_its_other_topics_are_no_queues() {
    let w = World::new();
    w.q.job("job").priority(Priority::High).push().wait().unwrap();
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    for topic in ["dlq.q", "__priority-high.q"] {
        assert!(w.broker.delete_queue(topic).unwrap_err().to_string().contains("is not a queue"), "{topic}");
    }
    w.broker.delete_queue("q").unwrap();
    let error = w.q.push("job").and_then(|ack| ack.wait()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
}

#[test]
fn deleted_queue_leaves_nothing_even_if_the_call_must_be_repeated() {
    let w = World::with(QueueConfig::new().max_attempts(1));
    fill(&w);
    w.take().reject("no").wait().unwrap();
    w.advance(SECOND);
    w.q.pause().unwrap();
    let start = w.disk.operations();
    w.broker.delete_queue("q").unwrap();
    let end = w.disk.operations();
    for at in (start..=end).rev().step_by(crate::search_size::search_size(16, 2)) {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let cut = thalweg::simulation::Cut { at, survival: Survival::Nothing, seed: 0 };
        w.disk.cut(&cut).write(w.data(), dir.path().join("data")).unwrap();
        let broker = disk.open_broker(dir.path().join("data"), super::world::broker_config()).unwrap();
        assert!(broker.delete_queue("q").is_err() || at < end);
        assert!(broker.topics().iter().all(|topic| !topic.name().ends_with('q')), "at {at}");
        assert!(broker.groups().iter().all(|group| !group.group.ends_with('q')), "at {at}");
        broker.close().unwrap();

        let w = World::open(disk, dir);
        w.advance(2 * HOUR);
        w.q.job("new").unique("later").push().wait().unwrap();
        w.take().fail("it has the default attempts again").detach();
        w.advance(MINUTE);
        assert_eq!(w.run_all(), ["new"], "at {at}");
    }
}

#[test]
fn handle_of_a_deleted_queue_takes_no_job_of_its_successor() {
    let w = World::new();
    w.push("old");
    let running = w.take();
    w.broker.delete_queue("q").unwrap();
    assert!(running.is_cancelled());
    let new = w.broker.queue("q").unwrap();
    new.job("new").push().wait().unwrap();
    assert!(matches!(w.q.take(Duration::ZERO).unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
    assert_eq!(new.run_due(|_| ()).unwrap(), 1);
}

#[test]
fn deletion_of_a_queue_spares_plain_topics_and_the_dead_letters_of_others() {
    let w = World::new();
    w.broker.create_topic("plain", 1, TopicConfig::new()).unwrap();
    assert!(matches!(w.broker.delete_queue("plain").unwrap_err().kind(), ErrorKind::IllegalArgument { .. }));
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("dlq.q");
    let other = w.broker.queue_with("other", QueueConfig::new().group(group)).unwrap();
    for queue in [&w.q, &other] {
        queue.job("job").push().wait().unwrap();
        queue.run_due(|_| End::Reject("no".to_owned())).unwrap();
    }
    w.broker.delete_queue("dlq.q").unwrap_err();
    w.broker.delete_queue("q").unwrap();
    assert_eq!(
        Vec::from_iter(w.broker.dead_letters("other").unwrap().into_iter().map(|letter| letter.group)),
        ["other"]
    );
}

#[cfg(all(unix, not(thalweg_portable)))]
#[test]
fn another_process_can_purge_and_delete_a_queue() {
    let dir = tempfile::tempdir().unwrap();
    let broker = thalweg::Broker::open(dir.path()).unwrap();
    let connection = thalweg::Broker::connect(dir.path()).unwrap();
    let queue = connection.queue("q").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    assert_eq!(queue.purge().unwrap(), 1);
    connection.delete_queue("q").unwrap();
    assert!(broker.topic("q").is_err() && broker.groups().is_empty());
}

#[test]
fn deletion_of_a_queue_spares_share_groups_and_what_they_read() {
    let w = World::new();
    let mut alerts = w.broker.share_consumer(ShareConsumerConfig::new().group_id("alerts")).unwrap();
    w.broker.delete_queue("alerts").unwrap_err();
    w.push("job");
    w.q.run_due(|_| End::Reject("no".to_owned())).unwrap();
    alerts.subscribe(&["dlq.q"]).unwrap();
    w.broker.delete_queue("q").unwrap();
    assert_eq!(alerts.poll(Duration::ZERO).unwrap().len(), 1);
}

#[test]
fn purge_leaves_a_job_that_waits_for_its_dead_letter() {
    let w = World::new();
    let dead = w.q.job("dead").delay(SECOND).push().wait().unwrap().id;
    w.advance(SECOND);
    w.take().reject("no").wait().unwrap();
    w.push("waiting");
    assert_eq!(w.q.purge().unwrap(), 1);
    let w = w.restart(Restart::PowerCut);
    assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn purge_keeps_a_dead_job_whose_letter_has_met_a_transient_error() {
    const EMFILE: i32 = 24;
    let w = World::new();
    let dead = w.push("dead");
    w.take().reject("no").wait().unwrap();
    w.disk.fail(Fault::of(OperationKind::CreateDir).errno(EMFILE).for_ever());
    w.advance(Duration::from_millis(10));
    assert!(w.q.purge().unwrap_err().is_retriable());
    w.disk.heal();
    assert_eq!(w.q.purge().unwrap(), 0);
    assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn purge_keeps_a_dead_job_whose_letter_has_met_a_device_error() {
    const EIO: i32 = 5;
    let w = World::new();
    let dead = w.push("dead");
    w.take().reject("no").wait().unwrap();
    w.disk.fail(Fault::of(OperationKind::CreateDir).errno(EIO).for_ever());
    w.advance(Duration::from_millis(10));
    assert!(w.q.purge().unwrap_err().is_storage());
    w.disk.heal();
    assert_eq!(w.q.purge().unwrap(), 0);
    assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn purge_keeps_every_dead_job_while_the_state_log_fails() {
    const EAGAIN: i32 = 11;
    struct FailStateWrites(SimulatedDisk);
    impl Observer for FailStateWrites {
        fn before(&self, attempt: Attempt<'_>) {
            if attempt.kind == OperationKind::Write && attempt.path.to_string_lossy().contains("__share_group_state") {
                self.0.fail(Fault::of(OperationKind::Write).errno(EAGAIN));
            }
        }

        fn on_failure(&self, _: Attempt<'_>, _: &std::io::Error) {}
    }

    // Letters are written in batches of 100, each followed by a write to the state log.
    let w = World::new();
    for _ in 0..110 {
        w.push("dead");
        w.take().reject("no").wait().unwrap();
    }
    w.disk.set_observer(Some(std::sync::Arc::new(FailStateWrites(w.disk.clone()))));
    assert!(w.q.purge().unwrap_err().is_retriable());
    w.disk.set_observer(None);
    assert_eq!(w.q.purge().unwrap(), 0);
    assert_eq!(w.broker.dead_letters("q").unwrap().len(), 110);
}

#[test]
fn purge_waits_for_a_running_retry_of_a_dead_letter() {
    const ENOSPC: i32 = 28;
    crate::support::with_schedules(crate::search_size::search_size(20, 200), || {
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        w.disk.fail(Fault::of(OperationKind::CreateDir).errno(ENOSPC).for_ever());
        w.advance(Duration::from_millis(10));
        w.disk.heal();
        w.disk.clock().advance(SECOND);
        thread::scope(|scope| {
            scope.spawn(|| thalweg::simulation::Background::of(&w.broker).run_timers());
            thread::sleep(Duration::from_micros(1));
            assert_eq!(w.q.purge().unwrap(), 0);
        });
        assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
    });
}

#[test]
fn purge_keeps_a_dead_job_whose_letter_the_settings_of_its_topic_refuse() {
    let w = World::new();
    w.broker.create_topic("dlq.q", 1, TopicConfig::from_properties([("cleanup.policy", "compact")]).unwrap()).unwrap();
    let dead = w.push("dead");
    w.take().reject("no").wait().unwrap();
    assert!(w.q.purge().unwrap_err().to_string().contains("needs a key"));
    w.broker.alter_topic("dlq.q", TopicConfig::new()).unwrap();
    assert_eq!(w.q.purge().unwrap(), 0);
    assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn purge_during_a_close_keeps_a_dead_job() {
    crate::support::with_schedules(crate::search_size::search_size(60, 600), || {
        let w = World::new();
        let dead = w.push("dead");
        w.take().reject("no").wait().unwrap();
        let queue = w.q.clone();
        let (disk, dir) = thread::scope(|scope| {
            scope.spawn(|| queue.purge().map_err(|error| assert_eq!(*error.kind(), ErrorKind::Closed)));
            thread::sleep(Duration::from_micros(1));
            w.stop(Restart::Close)
        });
        let w = World::open(disk, dir);
        w.advance(SECOND);
        assert_eq!((w.status(dead).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
    });
}

#[test]
fn purge_fails_while_a_dead_job_waits_for_the_settings_of_its_group() {
    let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, TopicConfig::new());
    let config = ShareConsumerConfig::new().group_id("t");
    crate::support::send_each(&broker, ["dead"]);
    let jobs = crate::share::delivery::consumer(&broker, config).into_deliveries();
    crate::share::delivery::take(&jobs).reject("no").wait().unwrap();
    disk.kill_broker(broker);
    drop(jobs);
    let broker = disk.open_broker(store.dir.path(), thalweg::BrokerConfig::new()).unwrap();
    let queue = broker.queue("t").unwrap();
    assert!(queue.purge().unwrap_err().to_string().contains("start a worker"));
    assert!(queue.take(Duration::ZERO).unwrap().is_none());
    assert_eq!((queue.purge().unwrap(), broker.dead_letters("t").unwrap().len()), (0, 1));
}

#[test]
fn handler_whose_record_was_deleted_is_woken_by_a_cancellation() {
    crate::support::in_virtual_time(|| {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = disk.open_broker_with_threads(dir.path(), super::world::broker_config()).unwrap();
        let queue = broker.queue("q").unwrap();
        let id = queue.job("job").push().wait().unwrap().id;
        let (job, waker) = (queue.take(SECOND).unwrap().unwrap(), crate::support::WakeCounter::new());
        let mut signal = Box::pin(job.cancelled());
        assert!(waker.poll(&mut signal).is_pending());
        broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap();
        queue.cancel(id).unwrap();
        thread::sleep(Duration::from_millis(10));
        assert!(0 < waker.count() && waker.poll(&mut signal).is_ready());
        drop(signal);
        drop(job);
        broker.close().unwrap();
    });
}

#[test]
fn handler_is_woken_by_the_deletion_of_its_topic() {
    let store = crate::support::TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    crate::support::send_each(&broker, ["job"]);
    let mut consumer = broker.share_consumer(crate::share::delivery::config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    let deliveries = consumer.into_deliveries();
    let (job, waker) = (crate::share::delivery::take(&deliveries), crate::support::WakeCounter::new());
    let mut signal = Box::pin(job.cancelled());
    assert!(waker.poll(&mut signal).is_pending());
    broker.delete_topic("t").unwrap();
    assert!(0 < waker.count() && waker.poll(&mut signal).is_ready());
}

#[test]
fn purge_does_not_wait_for_workers_to_reject_the_backlog() {
    crate::support::in_virtual_time(|| {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = disk.open_broker_with_threads(dir.path(), super::world::broker_config()).unwrap();
        let queue = broker.queue("q").unwrap();
        queue.push_all(["job"; 1000]).unwrap().wait().unwrap();
        disk.set_sync_time(Duration::from_millis(5));
        let reject = |_: &thalweg::queue::Delivery| {
            thread::sleep(Duration::from_millis(1));
            End::Reject("no".to_owned())
        };
        thread::scope(|scope| {
            scope.spawn(|| queue.work(1, reject).unwrap());
            thread::sleep(Duration::from_millis(100));
            let purged = queue.purge().unwrap();
            queue.close(SECOND).unwrap();
            assert!(800 < purged, "{purged}");
            assert_eq!(purged as usize + broker.dead_letters("q").unwrap().len(), 1000);
        });
        broker.close().unwrap();
    });
}
