//! Panics of the application's code around a handler, and failures during a close.

use std::fmt::{self, Debug, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::TopicPartition;
use thalweg::queue::{Delivery, QueueConfig};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Metadata, Subscriber};

use super::world::{HOUR, MINUTE, Restart, SECOND, World};
use crate::support::{WakeCounter, panic_on_purpose};

/// Panics at the first event or span call whose text contains the trigger.
#[derive(Default)]
struct FaultySubscriber(Mutex<Option<&'static str>>);

impl FaultySubscriber {
    fn check(&self, text: &str) {
        if self.0.lock().unwrap().take_if(|trigger| text.contains(*trigger)).is_some() {
            panic_on_purpose();
        }
    }
}

impl Subscriber for FaultySubscriber {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        self.check("new span");
        Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| write!(text, "{value:?}").unwrap());
        self.check(&text);
    }

    fn enter(&self, _: &Id) {
        self.check("enter span");
    }

    fn exit(&self, _: &Id) {
        self.check("exit span");
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

/// Runs `test` with a subscriber that panics at `trigger`, and asserts that it did.
fn with_panic_at(trigger: &'static str, test: impl FnOnce()) {
    // With one subscriber, tracing caches for each call site what the first thread to reach it has.
    let _second_subscriber = Dispatch::new(FaultySubscriber::default());
    let subscriber = Arc::new(FaultySubscriber(Mutex::new(Some(trigger))));
    tracing::subscriber::with_default(Arc::clone(&subscriber), test);
    assert_eq!(*subscriber.0.lock().unwrap(), None);
}

/// An error that panics when it is printed or dropped.
struct FaultyError(&'static str);

impl fmt::Display for FaultyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == "display" { panic_on_purpose() } else { f.write_str(self.0) }
    }
}

impl Drop for FaultyError {
    fn drop(&mut self) {
        if self.0 == "drop" {
            panic_on_purpose();
        }
    }
}

/// Asserts that the first of three jobs fails with `fault`, and that the same worker finishes the others.
fn assert_only_first_job_fails(is_async: bool, fault: fn() -> FaultyError) {
    let w = World::new();
    let ids = ["faulty", "a", "b"].map(|job| w.push(job));
    let handler = |job: &Delivery| if job.text() == "faulty" { Err(fault()) } else { Ok(()) };
    if is_async {
        let mut workers = w.q.work_async(1, async |job| handler(job));
        (0..4).for_each(|_| assert!(WakeCounter::new().poll(&mut workers).is_pending())); // a worker can yield before each job
    } else {
        w.q.run_due(handler).unwrap();
    }
    assert_eq!(ids.map(|id| w.status(id).name()), ["retrying", "done", "done"]);
}

#[test]
fn panic_of_an_error_or_a_panic_payload_fails_only_its_job() {
    for is_async in [false, true] {
        assert_only_first_job_fails(is_async, || FaultyError("display"));
        assert_only_first_job_fails(is_async, || FaultyError("drop"));
        assert_only_first_job_fails(is_async, || resume_unwind(Box::new(FaultyError("drop"))));
    }
}

#[test]
fn panic_of_a_subscriber_fails_no_other_job() {
    for trigger in ["new span", "enter span", "exit span", "a job has failed"] {
        for is_async in [false, true] {
            with_panic_at(trigger, || assert_only_first_job_fails(is_async, || FaultyError("busy")));
        }
    }
}

/// Deletes the first two jobs, which the next acquisition logs.
fn delete_two_jobs(w: &World) {
    w.broker.partition(&TopicPartition::new("q", 0)).unwrap().delete_records(2).unwrap();
}

#[test]
fn worker_continues_after_a_panic_between_two_jobs() {
    let (w, runs) = (World::new(), Mutex::new(Vec::new()));
    w.q.pause().and(w.q.resume()).unwrap(); // creates the store, because a new topic makes the worker leave the combiner
    w.q.push_all(["job"; 3]).unwrap().wait().unwrap();
    let handler = |job: &Delivery| {
        runs.lock().unwrap().push(job.offset());
        if job.offset() == 0 { delete_two_jobs(&w) } else { _ = w.q.close(Duration::ZERO) }
    };
    with_panic_at("before the group had read", || w.q.work(1, handler).unwrap());
    assert_eq!(runs.into_inner().unwrap(), [0, 2]);
}

#[test]
fn close_does_not_wait_for_an_acquisition_that_has_panicked() {
    let w = World::new();
    w.q.push_all(["job"; 3]).unwrap().wait().unwrap();
    delete_two_jobs(&w);
    with_panic_at("before the group had read", || _ = catch_unwind(AssertUnwindSafe(|| w.try_take())));
    assert!(WakeCounter::new().poll(&mut Box::pin(w.q.close_async(HOUR))).is_ready());
}

#[test]
fn panic_of_a_subscriber_neither_strands_an_expired_job_nor_repeats_a_dead_letter() {
    let w = World::with(QueueConfig::new().job_timeout(SECOND));
    w.push("job");
    let _expired = w.take();
    with_panic_at("its acquisition lock expired", || w.advance(SECOND));
    w.advance(MINUTE);
    w.take().reject("never").wait().unwrap();
    with_panic_at("has failed permanently", || w.advance(MINUTE));
    w.advance(MINUTE);
    assert_eq!(w.broker.partition(&TopicPartition::new("dlq.q", 0)).unwrap().high_watermark().unwrap(), 1);
}

#[test]
fn failure_during_a_close_is_logged() {
    let w = World::new();
    w.push("job");
    let (job, mut closing) = (w.take(), Box::pin(w.q.close_async(HOUR)));
    assert!(WakeCounter::new().poll(&mut closing).is_pending());
    with_panic_at("no such address", || job.fail("no such address").wait().unwrap());
}

#[test]
fn timeout_counts_although_a_close_follows() {
    for (attempts, runs_timers, expected) in [(1, true, "dead"), (1, false, "dead"), (2, false, "retrying")] {
        let w = World::with(QueueConfig::new().job_timeout(MINUTE).max_attempts(attempts).retry_backoff(HOUR));
        let id = w.push("hangs");
        let _ = w.q.run_due(|_| {
            w.disk.clock().advance(MINUTE + SECOND / 2);
            runs_timers.then(|| w.advance(Duration::ZERO));
            assert_eq!(w.q.close(Duration::ZERO).map(drop).map_err(|error| error.to_string()), Ok(()));
            Err::<(), _>("stopped")
        });
        let w = w.restart(Restart::Close);
        assert_eq!(w.status(id).name(), expected, "{attempts} attempts, timers: {runs_timers}");
    }
}
