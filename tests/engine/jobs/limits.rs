//! Priorities, pausing, the rate limit and the concurrency per key.

use std::time::Duration;

use thalweg::queue::{Priority, QueueConfig, ShareConsumerConfig};
use thalweg::simulation::Survival;
use thalweg::{ErrorKind, TopicConfig};

use super::world::{HOUR, MINUTE, RESTARTS, Restart, SECOND, World};
use crate::search_size::search_size;
use crate::support::WakeCounter;

fn push(w: &World, job: &str, priority: Priority) {
    w.q.job(job).priority(priority).push().wait().unwrap();
}

#[test]
fn highest_priority_runs_first_after_any_restart() {
    for how in RESTARTS {
        let w = World::new();
        push(&w, "low", Priority::Low);
        push(&w, "normal", Priority::Normal);
        w.q.job("high").priority(Priority::High).delay(SECOND).push().wait().unwrap();
        w.disk.clock().advance(2 * SECOND);
        assert_eq!(w.q.len().unwrap(), 3);
        let w = w.restart(how);
        w.advance(SECOND);
        assert_eq!(w.run_all(), ["high", "normal", "low"]);
    }
}

/// Scenario 16.
#[test]
fn lower_priorities_keep_their_share_under_a_flood_of_urgent_jobs() {
    let w = World::new();
    for _ in 0..40 {
        push(&w, "low", Priority::Low);
        push(&w, "normal", Priority::Normal);
    }
    let mut counts = [0; 3];
    for _ in 0..200 {
        push(&w, "high", Priority::High);
        push(&w, "high", Priority::High);
        let job = w.take();
        counts[job.priority() as usize] += 1;
        job.accept().detach();
    }
    assert_eq!(counts, [10, 30, 160]);
}

#[test]
fn idle_worker_is_woken_by_the_first_job_of_a_new_priority() {
    let (w, waker) = (World::new(), WakeCounter::new());
    let mut take = Box::pin(w.q.take_async());
    assert!((0..2).all(|_| waker.poll(&mut take).is_pending()));
    let wakes = waker.count();
    w.broker.queue("q").unwrap().job("high").priority(Priority::High).push().wait().unwrap();
    assert!(wakes < waker.count() && waker.poll(&mut take).is_ready());
}

#[test]
fn priority_topics_follow_the_settings_and_the_deletion_of_their_queue() {
    let w = World::new();
    push(&w, "high", Priority::High);
    w.broker.alter_topic("q", w.broker.topic("q").unwrap().config().clone().max_message_bytes(4 << 20)).unwrap();
    push(&w, &"x".repeat(2 << 20), Priority::High);
    w.take().reject("no").detach();
    w.advance(SECOND);

    let before = w.disk.operations();
    w.broker.delete_topic("q").unwrap();
    assert!(w.broker.topics().iter().all(|topic| !topic.name().contains("priority")));
    // A crash can leave the topics of the priorities. A new queue must not get their jobs.
    for at in (before..=w.disk.operations()).step_by(search_size(9, 2)) {
        let after = w.after_cut(at, Survival::Everything, SECOND);
        let left = (after.q.len().unwrap(), after.broker.dead_letters("q").unwrap().len());
        assert!([(1, 1), (0, 0)].contains(&left), "at {at}: {left:?}");
        assert!(at < w.disk.operations() - 10 || left == (0, 0));
    }
}

/// Scenario 17. The server's tests have the workers of other processes. Defends D32.
#[test]
fn paused_queue_stays_paused_through_any_restart() {
    for how in RESTARTS {
        let w = World::new();
        let (running, other) = (w.push("running"), w.broker.queue("other").unwrap());
        let job = w.take();
        w.q.pause().unwrap();
        job.accept().wait().unwrap();
        push(&w, "waiting", Priority::High);
        w.push("waiting");
        other.push("job").unwrap().wait().unwrap();
        assert_eq!((w.status(running).name(), other.run_due(|_| ()).unwrap()), ("done", 1));
        drop(other);

        let w = w.restart(how);
        let mut consumer = w.broker.share_consumer(ShareConsumerConfig::new().group_id("q")).unwrap();
        consumer.subscribe(&["q"]).unwrap();
        assert!(
            w.q.is_paused().unwrap() && w.run_all().is_empty() && consumer.poll(Duration::ZERO).unwrap().is_empty()
        );
        drop(consumer);

        let waker = WakeCounter::new();
        let mut take = Box::pin(w.q.take_async());
        assert!((0..2).all(|_| waker.poll(&mut take).is_pending()));
        let wakes = waker.count();
        w.q.resume().unwrap();
        assert!(wakes < waker.count());
        drop(take);
        assert_eq!(w.restart(how).run_all().len(), 2);
    }
}

#[test]
fn recreated_queue_is_not_paused() {
    let w = World::new();
    w.q.pause().unwrap();
    w.broker.delete_topic("q").unwrap();
    drop(w.broker.queue("q").unwrap());
    w.push("job");
    assert_eq!(w.run_all().len(), 1);
    assert!(!w.restart(Restart::Kill).q.is_paused().unwrap());
}

/// Scenario 18. A worker that is not woken uses no processor time.
#[test]
fn rate_limit_starts_ten_jobs_a_second_and_wakes_a_worker_only_for_a_start() {
    let w = World::with(QueueConfig::new().rate_limit(10, SECOND));
    w.q.push_all(vec![""; search_size(1000, 100_000)]).unwrap().wait().unwrap();
    let w = w.restart(Restart::Close); // the limit is a stored setting
    let (waker, start) = (WakeCounter::new(), w.now());
    let mut starts = Vec::new();
    while w.now() < start + 5000 {
        let job = w.take();
        starts.push(w.now());
        assert_eq!(job.delivery_count(), 1);
        job.accept().detach();

        let mut take = Box::pin(w.q.take_async());
        assert!((0..2).all(|_| waker.poll(&mut take).is_pending()));
        w.advance(Duration::ZERO);
        let (wakes, operations) = (waker.count(), w.disk.operations());
        while waker.count() == wakes {
            assert!(w.now() < starts[starts.len() - 1] + 110, "the worker was not woken");
            w.advance(Duration::from_millis(1));
        }
        assert_eq!((waker.count(), w.disk.operations()), (wakes + 1, operations));
    }
    assert!(starts.windows(2).all(|pair| (99..105).contains(&(pair[1] - pair[0]))), "{starts:?}");
}

#[test]
fn burst_is_shared_by_all_members_and_priorities() {
    let config = ShareConsumerConfig::new().share_rate_limit_records(1).share_rate_limit_period(MINUTE);
    let config = config.share_rate_limit_burst(5);
    let w = World::with(QueueConfig::new().group(config.clone()));
    push(&w, "high", Priority::High);
    w.q.push_all([""; 20]).unwrap().wait().unwrap();
    w.take().accept().detach();
    let mut consumer = w.broker.share_consumer(config.group_id("q")).unwrap();
    consumer.subscribe(&["q"]).unwrap();
    assert_eq!((consumer.poll(Duration::ZERO).unwrap().len(), w.run_all().len()), (4, 0));
    consumer.commit_sync().unwrap();
    for (time, count) in [(2 * MINUTE, 2), (HOUR, 5)] {
        w.advance(time);
        assert_eq!(w.run_all().len(), count);
    }
}

#[test]
fn at_most_n_jobs_with_one_key_run_at_a_time() {
    let w = World::with(QueueConfig::new().concurrency_per_key(2));
    for (key, job) in [("a", "a1"), ("a", "a2"), ("a", "a3"), ("a", "a4"), ("b", "b1")] {
        w.q.job(job).key(key).push().wait().unwrap();
    }
    let w = w.restart(Restart::Kill);
    let mut running: Vec<_> = std::iter::from_fn(|| w.try_take()).collect();
    assert_eq!(running.iter().map(|job| job.text()).collect::<Vec<_>>(), ["a1", "a2", "b1"]);
    running.remove(1).accept().detach();
    running.push(w.take());
    assert!(running[2].text() == "a3" && w.try_take().is_none());
    drop(w.broker.queue_with("q", QueueConfig::new().concurrency_per_key(3)).unwrap());
    assert_eq!(w.take().text(), "a4");
}

#[test]
fn concurrency_per_key_holds_across_priorities() {
    let w = World::with(QueueConfig::new().one_at_a_time_by_key());
    w.q.job("normal").key("k").push().wait().unwrap();
    let running = w.take();
    let high = w.q.job("high").key("k").priority(Priority::High).push().wait().unwrap();
    for _ in 0..3 {
        assert!(w.try_take().is_none() && w.status(high).name() == "waiting");
        w.advance(SECOND);
    }
    running.accept().detach();
    assert_eq!((w.take().id(), w.q.len().unwrap()), (high.id, 1));
}

#[test]
fn job_from_the_builder_does_not_overtake_an_earlier_push_with_its_key() {
    let w = World::with(QueueConfig::new().one_at_a_time_by_key());
    for number in 0..20 {
        w.q.push_with_key("k", number.to_string()).unwrap().detach();
    }
    w.q.job("last").key("k").push().wait().unwrap();
    assert_eq!(w.run_all().last().unwrap(), "last");
}

#[test]
fn invalid_limits_are_rejected() {
    let w = World::new();
    for config in [
        QueueConfig::new().concurrency_per_key(0),
        QueueConfig::new().rate_limit(1, Duration::ZERO),
        QueueConfig::new().rate_limit_burst(0),
        QueueConfig::new().outcome_retention(Duration::ZERO),
        QueueConfig::new().max_result_bytes(2 << 20),
        QueueConfig::new().max_unique_keys(0),
    ] {
        assert!(matches!(w.broker.queue_with("new", config).unwrap_err().kind(), ErrorKind::InvalidConfig { .. }));
    }
    assert!(w.broker.topic("new").is_err());
}

#[test]
fn scheduled_job_as_large_as_a_segment_is_delivered_despite_its_id_header() {
    let w = World::with(QueueConfig::new().topic(TopicConfig::new().segment_bytes(1 << 20)));
    w.q.push_after(SECOND, vec![7; (1 << 20) - 90]).unwrap().wait().unwrap();
    w.advance(2 * SECOND);
    assert_eq!(w.take().value().len(), (1 << 20) - 90);
}

#[test]
fn scheduled_job_is_delivered_after_internal_segment_bytes_was_lowered_below_its_size() {
    let w = World::new();
    w.q.push_after(SECOND, vec![7; 10_000]).unwrap().wait().unwrap();
    w.broker.queue_with("q", QueueConfig::new().topic(TopicConfig::new().internal_segment_bytes(4096))).unwrap();
    w.advance(2 * SECOND);
    assert_eq!(w.take().value().len(), 10_000);
}

#[test]
fn topic_of_a_priority_cannot_be_opened_as_a_queue() {
    let w = World::new();
    let error = w.broker.queue("__priority-high.q").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
    assert!(w.broker.topic("__priority-high.q").is_err());
    let error = w.broker.queue(&"q".repeat(246)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidConfig { .. }), "{error}");
    assert!(error.to_string().contains("at most 245 characters"), "{error}");
}

#[test]
fn refused_queue_with_the_name_of_an_internal_topic_leaves_no_group() {
    let w = World::new();
    assert!(matches!(w.broker.queue("__consumer_offsets").unwrap_err().kind(), ErrorKind::InvalidTopic { .. }));
    assert!(matches!(w.broker.group("__consumer_offsets").unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
}

#[test]
fn impossible_number_of_threads_is_rejected() {
    let error = World::new().q.work_until_empty(usize::MAX, |_| ()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
}

#[test]
fn new_job_timeout_applies_to_an_open_handle() {
    let w = World::with(QueueConfig::new().job_timeout(SECOND));
    w.broker.queue_with("q", QueueConfig::new().job_timeout(HOUR)).unwrap();
    let (id, job) = (w.push("job"), w.take());
    w.advance(SECOND);
    assert_eq!((job.stop_cause(), w.status(id).name()), (None, "running"));
}

#[test]
fn freed_key_goes_to_the_high_job_that_has_waited_for_it_unless_that_is_cancelled() {
    for (is_cancelled, expected) in [(false, &["high", "low"][..]), (true, &["low"])] {
        let w = World::with(QueueConfig::new().one_at_a_time_by_key());
        let push = |text, priority| w.q.job(text).key("key").priority(priority).push().wait().unwrap();
        (0..2).for_each(|_| _ = push("low", Priority::Low));
        let (running, high) = (w.take(), push("high", Priority::High));
        assert!(w.try_take().is_none());
        if is_cancelled {
            w.q.cancel(high).unwrap();
        }
        running.accept().wait().unwrap();
        let at_once = w.run_all();
        w.advance(SECOND);
        assert_eq!([at_once, w.run_all()].concat(), expected);
    }
}

#[test]
fn dropped_handle_leaves_no_producer_state() {
    let has_snapshot_after = |push: fn(&World) -> thalweg::Result<thalweg::Ack>| {
        let w = World::new();
        push(&w).unwrap().wait().unwrap();
        w.restart(Restart::Close).data().join("q-0/00000000000000000001.snapshot").exists()
    };
    assert!(has_snapshot_after(|w| crate::support::producer(&w.broker).send(thalweg::ProducerRecord::new("q", "job"))));
    assert!(!has_snapshot_after(|w| w.broker.queue("q")?.push("job")));
}

#[test]
fn overrunning_handler_holds_its_key_across_priorities() {
    let w = World::with(QueueConfig::new().one_at_a_time_by_key().job_timeout(2 * SECOND));
    w.q.job("slow").key("k").push().wait().unwrap();
    let (mut during, mut later) = (None, Vec::new());
    let handler = |job: &thalweg::queue::Delivery| {
        if during.is_some() {
            return later.push(job.text().into_owned());
        }
        w.q.job("high").key("k").priority(Priority::High).push().wait().unwrap();
        (0..3).for_each(|_| w.advance(SECOND)); // one long step would count as a suspension
        during = Some((job.is_cancelled(), w.run_all()));
    };
    w.q.run_due(handler).unwrap();
    assert_eq!(during, Some((true, Vec::new())));
    w.advance(SECOND);
    assert_eq!([later, w.run_all()].concat(), ["high"]);
}
