//! Unique jobs and replacement.

use std::collections::BTreeSet;
use std::sync::Barrier;
use std::time::Duration;

use thalweg::queue::{JobStatus, Priority, Pushed, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind};
use thalweg::{ErrorKind, ProducerRecord};

use super::world::{DONE, HOUR, MINUTE, RESTARTS, Restart, SECOND, World};
use crate::support::{TestDir, in_virtual_time, with_schedules};

fn unique(w: &World, key: &str) -> Pushed {
    w.q.job(key).unique(key).push().wait().unwrap()
}

fn replace(w: &World, job: &str) -> Pushed {
    w.q.job(job).replace("key").push().wait().unwrap()
}

/// Scenario 7. Defends D30.
#[test]
fn concurrent_pushes_with_one_key_store_one_job() {
    let dir = TestDir::new();
    let broker = dir.open();
    let (queue, start) = (broker.queue("q").unwrap(), Barrier::new(64));
    let push = |number: usize| {
        let job = queue.job("job").unique("key").priority([Priority::Normal, Priority::High][number % 2]);
        let job = if number.is_multiple_of(3) { job.delay(HOUR) } else { job };
        start.wait();
        job.push().wait().unwrap()
    };
    let pushed: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = (0..64).map(|number| scope.spawn(move || push(number))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(pushed.iter().map(|pushed| pushed.id).collect::<BTreeSet<_>>().len(), 1);
    assert_eq!(pushed.iter().filter(|pushed| !pushed.is_duplicate).count(), 1);
    assert_eq!(queue.len().unwrap() as usize + queue.scheduled_jobs(9).unwrap().len(), 1);
}

#[test]
fn duplicate_is_acknowledged_only_when_the_original_is_durable() {
    let w = World::new();
    unique(&w, "other");
    let (first, second) = (w.q.job("a").unique("key").push(), w.q.job("b").unique("key").push());
    assert!(first.try_wait().is_none() && second.try_wait().is_none());
    let id = second.wait().unwrap().id;
    assert_eq!(w.restart(Restart::PowerCut).status(id), JobStatus::Waiting);
}

#[test]
fn key_is_held_while_the_job_runs_and_retries() {
    for how in RESTARTS {
        let w = World::new();
        let (original, duplicate) = (unique(&w, "key"), unique(&w, "key"));
        assert!(duplicate.is_duplicate && duplicate.id == original.id);
        let job = w.take();
        assert_eq!(unique(&w, "key"), duplicate);
        job.fail("busy").wait().unwrap();
        let w = w.restart(how);
        assert_eq!(unique(&w, "key"), duplicate);
        w.advance(MINUTE);
        assert_eq!(w.run_all(), ["key"], "a retry does not conflict with itself");
        assert!(!unique(&w, "key").is_duplicate);
    }
}

/// Scenario 9. Defends D30.
#[test]
fn key_is_free_after_its_job_is_dead_cancelled_or_deleted() {
    let ends: [fn(&World, Pushed); 4] = [
        |w, _| w.take().reject("no").wait().unwrap(),
        |w, id| drop(w.q.cancel(id).unwrap()),
        |w, _| w.broker.delete_topic("q").and_then(|()| w.broker.queue("q").map(drop)).unwrap(),
        |w, _| _ = w.broker.partition(&thalweg::TopicPartition::new("q", 0)).unwrap().delete_records(1).unwrap(),
    ];
    for (number, end) in ends.into_iter().enumerate() {
        for how in [None, Some(Restart::Kill), Some(Restart::PowerCut)] {
            let w = World::with(QueueConfig::new().max_unique_keys(1));
            end(&w, w.q.job("job").unique_for("key", HOUR).push().wait().unwrap());
            let w = how.into_iter().fold(w, World::restart);
            let again = unique(&w, "key");
            assert!(!again.is_duplicate, "end {number}, {how:?}");
            w.q.cancel(again).unwrap();
            assert!(!unique(&w, "other").is_duplicate, "the key no longer counts toward the limit");
        }
    }
}

/// Scenario 10.
#[test]
fn delayed_job_holds_its_key_while_it_moves_to_the_queue() {
    let mut w = World::new();
    let id = w.q.job("job").unique("key").delay(300 * HOUR).push().wait().unwrap().id;
    for (step, time) in [HOUR, 100 * HOUR, 199 * HOUR - SECOND, SECOND, SECOND, HOUR].into_iter().enumerate() {
        w.disk.clock().advance(time);
        for _ in 0..5 {
            assert_eq!(unique(&w, "key").id, id);
            thalweg::simulation::Background::of(&w.broker).run_timers();
        }
        w = w.restart(RESTARTS[step % 3]);
    }
    assert_eq!((w.run_all(), w.status(id)), (vec!["job".to_owned()], DONE));
    assert!(!unique(&w, "key").is_duplicate);
}

#[test]
fn cancelled_job_whose_entry_has_moved_leaves_room_for_another_key() {
    let w = World::with(QueueConfig::new().max_unique_keys(1));
    let id = w.q.job("job").unique("key").delay(300 * HOUR).push().wait().unwrap().id;
    (0..100).for_each(|_| w.advance(HOUR)); // the wheel passes its slot
    assert_eq!(w.q.cancel(id).unwrap(), JobStatus::Cancelled);
    assert!(!unique(&w, "other").is_duplicate);
}

/// Scenario 19: the relay of an outbox crashes before it deletes a row, and pushes it again. Defends D30.
#[test]
fn window_holds_the_key_after_the_job_is_done_and_deleted() {
    for how in RESTARTS {
        let w = World::with(QueueConfig::new().max_unique_keys(1).outcome_retention(SECOND));
        let push = |w: &World| w.q.job("row 7").unique_for("outbox:7", HOUR).push().wait().unwrap();
        let id = push(&w).id;
        w.advance(2 * HOUR); // the window starts when the job is done, not when it is pushed
        w.take().accept().wait().unwrap();
        w.broker.enforce_retention().unwrap();

        let w = w.restart_after(how, 59 * MINUTE);
        w.advance(SECOND);
        assert_eq!((push(&w).id, w.run_all().len()), (id, 0), "{how:?}");
        assert!(w.q.job("job").unique("other").push().wait().is_err(), "the key counts toward the limit");
        w.advance(MINUTE);
        w.q.cancel(unique(&w, "other")).unwrap();
        assert!(!push(&w.restart(how)).is_duplicate);
    }
}

#[test]
fn window_starts_when_a_share_consumer_accepts_the_job() {
    let w = World::with_broker(super::world::broker_config().journal_max_bytes(0), Default::default());
    let id = w.q.job("job").unique_for("key", HOUR).push().wait().unwrap().id;
    w.q.push_all(["a", "b"]).unwrap().wait().unwrap();
    let mut consumer = w.broker.share_consumer(ShareConsumerConfig::new().group_id("q")).unwrap();
    consumer.subscribe(&["q"]).unwrap();
    assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 3);
    consumer.commit_sync().unwrap();
    assert_eq!(unique(&w.restart(Restart::PowerCut), "key").id, id);
}

/// Scenario 11.
#[test]
fn hundred_replacements_during_a_run_give_one_more_run_with_the_last_payload() {
    let w = World::new();
    let first = replace(&w, "first");
    let running = w.take();
    let mut pushed = Vec::new();
    for number in 0..100 {
        let job = w.q.job(number.to_string()).replace("key").priority([Priority::High, Priority::Low][number % 2]);
        pushed.push(job.push().wait().unwrap());
        assert!(w.try_take().is_none(), "the successor must wait for the running job");
    }
    w.advance(10 * SECOND);
    assert!(w.try_take().is_none() && !running.is_cancelled());
    assert_eq!((w.status(pushed[99]), w.q.len().unwrap()), (JobStatus::Waiting, 2));

    running.accept().detach();
    assert_eq!(w.take().text(), "99", "it starts without waiting for a timer");
    assert_eq!(w.status(first), DONE);
    assert!(pushed[..99].iter().all(|pushed| w.status(*pushed) == JobStatus::Cancelled));
}

#[test]
fn failed_job_with_a_successor_is_not_retried() {
    for fails_first in [false, true] {
        let w = World::new();
        let old = replace(&w, "old");
        let mut running = Some(w.take());
        drop(running.take_if(|_| fails_first)); // dropping a job fails it
        replace(&w, "new");
        drop(running);
        w.advance(HOUR);
        assert_eq!((w.run_all(), w.status(old)), (vec!["new".to_owned()], JobStatus::Cancelled));
    }
}

#[test]
fn debounced_job_runs_once_after_the_last_push() {
    for how in RESTARTS {
        let mut w = World::new();
        let mut ids = Vec::new();
        for number in 0..5 {
            ids.push(w.q.job(number.to_string()).replace("key").delay(MINUTE).push().wait().unwrap().id);
            w = w.restart_after(how, 30 * SECOND);
            assert!(w.run_all().is_empty());
        }
        assert_eq!(w.q.scheduled_jobs(9).unwrap().len(), 1);
        w.advance(31 * SECOND);
        assert_eq!(w.run_all(), ["4"]);
        assert!(ids[..4].iter().all(|id| w.status(*id) == JobStatus::Cancelled) && w.q.is_empty().unwrap());
    }
}

#[test]
fn replacement_that_was_not_waited_for_is_completed_after_a_kill() {
    let w = World::new();
    let old = replace(&w, "old");
    w.disk.clock().set_wall_clock(-3_600_000); // the order must not depend on the clock
    w.q.job("new").replace("key").push().detach();
    assert_eq!(w.status(old), JobStatus::Cancelled);
    let w = w.restart(Restart::Kill);
    assert_eq!((w.run_all(), w.status(old)), (vec!["new".to_owned()], JobStatus::Cancelled));
}

#[test]
fn redrive_keeps_a_dead_letter_whose_key_is_held() {
    let w = World::new();
    let dead = unique(&w, "key");
    w.take().reject("no").detach();
    w.advance(SECOND);
    unique(&w, "key");
    let redriven = w.broker.redrive("q", |_| true, None).unwrap();
    assert_eq!((redriven.sent, redriven.conflicts, w.broker.dead_letters("q").unwrap().len()), (0, 1, 1));
    assert_eq!((w.run_all().len(), w.status(dead).name()), (1, "dead"));

    assert_eq!(w.broker.redrive("q", |_| true, None).unwrap().sent, 1);
    assert_eq!(unique(&w, "key").id, dead.id, "the redriven job holds its key again");
    assert_eq!(unique(&w.restart(Restart::PowerCut), "key").id, dead.id);
}

#[test]
fn push_during_a_redrive_that_fails_is_not_a_duplicate() {
    in_virtual_time(|| {
        const EMFILE: i32 = 24;
        let w = World::new();
        unique(&w, "key");
        w.take().reject("no").detach();
        w.advance(SECOND);
        w.broker.discard("q", |_| false).unwrap(); // so that the redrive's first write is that of the job
        let pushed = thread::scope(|scope| {
            w.disk.fail(Fault::of(OperationKind::Write).errno(EMFILE).written(0));
            let held = w.disk.hold_writes();
            let redrive = scope.spawn(|| w.broker.redrive("q", |_| true, None));
            held.wait_for(1);
            let push = scope.spawn(|| unique(&w, "key"));
            thread::sleep(Duration::from_millis(50)); // lets the push look up the key
            drop(held);
            redrive.join().unwrap().unwrap_err();
            push.join().unwrap()
        });
        assert!(!pushed.is_duplicate);
        assert_eq!(w.run_all(), ["key"]);
    });
}

#[test]
fn job_redriven_to_another_queue_is_a_new_job() {
    let w = World::new();
    let dead = unique(&w, "key");
    w.take().reject("no").detach();
    w.advance(SECOND);
    let other = w.broker.queue("other").unwrap();
    w.broker.redrive("q", |_| true, Some("other")).unwrap();
    assert!(!other.job("job").unique("key").push().wait().unwrap().is_duplicate);
    assert_eq!((other.run_due(|job| assert_ne!(job.id(), dead.id)).unwrap(), w.status(dead).name()), (2, "dead"));
}

#[test]
fn key_limit_rejects_only_new_keys() {
    let w = World::with(QueueConfig::new().max_unique_keys(2));
    let held = [unique(&w, "a"), unique(&w, "key")];
    let error = w.q.job("c").unique("c").push().wait().unwrap_err();
    assert!(error.to_string().contains("queue.unique.max.keys"), "{error}");
    assert_eq!(unique(&w, "a").id, held[0].id);
    replace(&w, "b");
    w.push("plain");
    assert_eq!(w.run_all(), ["a", "b", "plain"]);
    assert!(!unique(&w, "c").is_duplicate);
}

#[test]
fn invalid_job_is_rejected_and_changes_nothing() {
    let w = World::new();
    let operations = w.disk.operations();
    let job = || w.q.job("job").priority(Priority::High).unique("key");
    for job in [job().unique([7; 1025]), job().replace(""), job().header("__job.id", "1"), job().at(-1)] {
        let error = job.push().wait().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    }
    let error = w.q.job(vec![0; 2 << 20]).unique("key").priority(Priority::Low).push().wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    assert_eq!(w.disk.operations(), operations);
    assert!(!w.q.job("job").unique([7; 1024]).push().wait().unwrap().is_duplicate);
}

#[test]
fn malformed_job_headers_from_before_the_topic_was_a_queue_are_ignored() {
    let w = World::new();
    w.broker.create_topic("later", 1, thalweg::TopicConfig::new()).unwrap();
    for (name, value) in
        [("__job.id", "x"), ("__job.id", "1-2-3-4"), ("__job.key", "replace:x"), ("__job.recurring", "::")]
    {
        w.q.producer().send(ProducerRecord::new("later", "job").header(name, Some(value))).unwrap().wait().unwrap();
    }
    w.broker.queue("later").unwrap().job("job").unique("key").push().wait().unwrap();
    assert_eq!(w.restart(Restart::Kill).broker.queue("later").unwrap().run_due(|_| ()).unwrap(), 5);
}

#[test]
fn cancelled_job_that_a_worker_acquires_keeps_its_key() {
    with_schedules(12, || {
        let w = World::new();
        for _ in 0..100 {
            let first = unique(&w, "key");
            let (running, second) = thread::scope(|scope| {
                // The cancellation becomes durable while the other two calls run.
                let held = w.disk.hold_syncs();
                scope.spawn(|| w.q.cancel(first).unwrap());
                held.wait_for(1);
                let worker = scope.spawn(|| w.try_take());
                thread::yield_now();
                drop(held);
                thread::yield_now();
                let second = unique(&w, "key");
                (worker.join().unwrap(), second)
            });
            if let Some(job) = running {
                assert!(w.try_take().is_none(), "the key was freed although its job runs");
                job.accept().wait().unwrap();
            }
            w.run_all();
            assert_eq!(w.status(second), DONE);
        }
    });
}

/// Defends D30.
#[test]
fn job_after_a_cancelled_or_replaced_one_starts_when_its_handler_has_returned() {
    for (is_replaced, seconds) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
        let w = World::with(QueueConfig::new().job_timeout(2 * SECOND));
        let (first, mut runs) = (w.q.job("first").unique("key").push().wait().unwrap(), Vec::new());
        let handler = |job: &thalweg::queue::Delivery| {
            if job.id() == first.id {
                w.advance(seconds * SECOND);
                let second = w.q.job("second").priority(Priority::High);
                let second = if is_replaced {
                    second.replace("key")
                } else {
                    w.q.cancel(first).map(|_| second.unique("key")).unwrap()
                };
                second.push().wait().unwrap();
                w.advance(SECOND);
                runs.extend(w.run_all());
            }
            runs.push(job.text().into_owned());
            if job.id() == first.id { Err("stopped") } else { Ok(()) }
        };
        w.q.run_due(handler).unwrap();
        assert_eq!(runs, ["first", "second"], "{is_replaced}, {seconds}");
    }
}

#[test]
fn redrive_of_several_versions_runs_the_newest_once() {
    for restart in RESTARTS {
        let w = World::new();
        for version in ["1", "2", "3"] {
            w.q.job(version).replace("key").push().wait().unwrap();
            w.take().reject("the service is down").wait().unwrap();
            w.advance(SECOND);
        }
        assert_eq!(w.broker.redrive("q", |_| true, None).unwrap().conflicts, 0);
        let w = w.restart(restart);
        w.broker.redrive("q", |_| true, None).unwrap();
        assert_eq!(w.run_all(), ["3"], "{restart:?}");
    }
}

#[test]
fn open_gives_each_queue_its_own_scheduled_jobs_and_keys() {
    let push = |w: &World| {
        ["q", "other"]
            .map(|name| w.broker.queue(name).unwrap().job(name).unique("key").delay(HOUR).push().wait().unwrap().id)
    };
    let w = World::new();
    let (ids, w) = (push(&w), w.restart(Restart::Kill));
    assert_eq!((push(&w), w.q.scheduled_jobs(10).unwrap().len()), (ids, 1));
}

#[test]
fn job_that_is_rejected_while_it_is_being_replaced_gets_no_dead_letter() {
    let w = World::new();
    let (old, running) = (w.q.job("old").replace("key").push().wait().unwrap(), w.take());
    w.q.job("new").replace("key").push().detach();
    running.reject("outdated").wait().unwrap();
    assert_eq!(w.status(old), JobStatus::Cancelled);
    assert_eq!(w.run_all(), ["new"]);
    assert_eq!((w.status(old), w.broker.dead_letters("q").unwrap().len()), (JobStatus::Cancelled, 0));
}

#[test]
fn dead_version_from_a_clock_that_was_ahead_does_not_replace_a_newer_push() {
    let w = World::new();
    w.disk.clock().set_wall_clock(86_400_000);
    replace(&w, "old");
    w.take().reject("no").wait().unwrap();
    w.disk.clock().set_wall_clock(-86_400_000);
    w.advance(SECOND);
    let w = w.restart(Restart::Kill);
    replace(&w, "new");
    assert_eq!(w.broker.redrive("q", |_| true, None).unwrap().conflicts, 1);
    assert_eq!(w.run_all(), ["new"]);
}

#[test]
fn job_that_was_rejected_before_a_replacing_push_stays_dead_after_a_kill() {
    let w = World::new();
    let old = replace(&w, "old");
    w.take().reject("no").wait().unwrap();
    replace(&w, "new");
    let w = w.restart(Restart::Kill);
    assert_eq!(w.run_all(), ["new"]);
    assert_eq!((w.status(old).name(), w.broker.dead_letters("q").unwrap().len()), ("dead", 1));
}

#[test]
fn job_that_has_lost_its_key_while_it_waits_for_its_dead_letter_is_not_replaced_after_a_restart() {
    for is_redriven in [false, true] {
        let w = World::new();
        unique(&w, "key");
        w.take().reject("no").wait().unwrap();
        w.advance(SECOND);
        let dying = unique(&w, "key").id;
        w.take().reject("no").wait().unwrap();
        match is_redriven {
            true => assert_eq!(w.broker.redrive("q", |letter| letter.offset == 0, None).unwrap().sent, 1),
            false => assert!(!unique(&w, "key").is_duplicate),
        }
        w.q.job("newest").replace("key").delay(HOUR).push().wait().unwrap();
        let w = w.restart(Restart::Kill);
        w.advance(SECOND);
        assert_eq!(w.status(dying).name(), "dead", "redriven: {is_redriven}");
    }
}
