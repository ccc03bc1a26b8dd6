//! The rules of the manual for retries and for the status of a job. Each check runs on all three back ends.

use std::sync::{Barrier, Mutex};
use std::time::{Duration, Instant, SystemTime};

use thalweg::queue::{DeadLetter, Delivery, End, JobId, JobStatus, Queue, QueueConfig, Redriven};
use thalweg::{
    Connection, Consumer, ConsumerConfig, Producer, ProducerConfig, Result, Store, TopicConfig, TopicDescription,
};

use super::{Check, TIMEOUT, assert_drained, config, take, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

pub(super) const CHECKS: &[Check<dyn Store>] = &[
    ("ends", each_end_of_a_handler_has_its_effect),
    ("retry-after", retry_after_waits_and_uses_an_attempt),
    ("closing", failure_during_a_close_uses_no_attempt),
    ("closing-reject", rejection_during_a_close_counts),
    ("last-attempt", handler_knows_its_last_attempt_under_changed_settings),
    ("overdue", timeout_uses_an_attempt_even_if_the_job_is_postponed),
    ("overdue-close", close_uses_an_attempt_of_a_job_that_has_timed_out),
    ("lowered", lowered_limit_applies_to_a_waiting_job),
    ("status", status_follows_a_job_to_its_end),
    ("status-dead", status_of_a_dead_job_follows_its_letter),
    ("status-unknown", job_that_never_existed_is_not_done),
    ("awaited", many_callers_wait_for_their_jobs),
];

/// A connection to the local socket, with the calls that these checks use.
pub(super) struct Connected(pub(super) Connection);

impl Store for Connected {
    fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        self.0.create_topic(name, partitions, config)
    }

    fn topic(&self, name: &str) -> Result<TopicDescription> {
        self.0.topic(name)
    }

    fn delete_topic(&self, name: &str) -> Result<()> {
        self.0.delete_topic(name)
    }

    fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        self.0.producer(config)
    }

    fn consumer(&self, _: ConsumerConfig) -> Result<Consumer> {
        panic!("a connection has no consumers")
    }

    fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
        self.0.queue_with(name, config)
    }

    fn dead_letters(&self, queue: &str) -> Result<Vec<DeadLetter>> {
        self.0.dead_letters(queue)
    }

    fn redrive(&self, queue: &str, filter: &dyn Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        self.0.redrive(queue, filter, to)
    }

    fn discard(&self, queue: &str, filter: &dyn Fn(&DeadLetter) -> bool) -> Result<usize> {
        self.0.discard(queue, filter)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.0.close()
    }
}

fn push(queue: &Queue, job: &str) -> JobId {
    queue.job(job).push().wait().unwrap().id
}

/// Waits for the end of a job, and describes it.
pub(super) fn end_of(queue: &Queue, id: JobId) -> String {
    match queue.finished(id).wait_timeout(TIMEOUT).unwrap() {
        JobStatus::Dead { attempts, last_failure, .. } => format!("dead {attempts}: {last_failure}"),
        status => status.to_string(),
    }
}

fn each_end_of_a_handler_has_its_effect(store: &dyn Store, name: &str) {
    let (queue, runs) = (store.queue_with(name, config().max_attempts(2)).unwrap(), Mutex::new(Vec::new()));
    let ids = ["ok", "error", "panic", "retry", "postpone", "reject"].map(|job| push(&queue, job));
    let handler = |job: &Delivery| {
        let run = format!("{} {}", job.text(), job.delivery_count());
        let repeats = runs.lock().unwrap().iter().filter(|earlier| **earlier == run).count();
        runs.lock().unwrap().push(run);
        match &*job.text() {
            "error" => Err("refused"),
            "panic" => std::panic::resume_unwind(Box::new("a bug")),
            "retry" => Ok(End::RetryAfter(Duration::ZERO, "later".into())),
            "postpone" if repeats < 2 => Ok(End::Postpone(Duration::ZERO)),
            "reject" => Ok(End::Reject("never".into())),
            _ => Ok(End::Accept),
        }
    };
    queue.work_until_empty(1, handler).unwrap();
    let ends =
        ["done", "dead 2: refused", "dead 2: the handler panicked: a bug", "dead 2: later", "done", "dead 1: never"];
    assert_eq!(ids.map(|id| end_of(&queue, id)), ends);
    runs.lock().unwrap().sort();
    let expected =
        "error 1, error 2, ok 1, panic 1, panic 2, postpone 1, postpone 1, postpone 1, reject 1, retry 1, retry 2";
    assert_eq!(runs.lock().unwrap().join(", "), expected);
}

fn retry_after_waits_and_uses_an_attempt(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().retry_backoff(HOUR)).unwrap();
    push(&queue, "job");
    let (job, began) = (take(&queue), Instant::now());
    job.end(End::RetryAfter(2 * SECOND, "busy".into())).wait().unwrap();
    assert_eq!(take(&queue).delivery_count(), 2);
    assert!(Duration::from_millis(1990) <= began.elapsed());
}

/// Runs one job with `handler`, and closes the queue once `may_close` is true for it. The handler continues after the close has begun.
fn close_during_job(queue: &Queue, grace: Duration, may_close: fn(&Delivery) -> bool, handler: fn(&Delivery) -> End) {
    let barrier = Barrier::new(2);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            queue.work(1, |job| {
                wait_until("the time to close", || may_close(job));
                barrier.wait();
                if grace.is_zero() {
                    barrier.wait();
                }
                wait_until("the signal", || job.is_cancelled());
                handler(job)
            })
        });
        barrier.wait();
        let closed = queue.close(grace);
        if grace.is_zero() {
            barrier.wait();
        }
        closed.unwrap();
    });
}

fn failure_during_a_close_uses_no_attempt(store: &dyn Store, name: &str) {
    let open = || store.queue_with(name, config().max_attempts(1)).unwrap();
    push(&open(), "job");
    close_during_job(&open(), TIMEOUT, |_| true, |_| End::Fail("the database is closed".into()));
    assert_eq!(take(&open()).delivery_count(), 1);
}

fn timeout_uses_an_attempt_even_if_the_job_is_postponed(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().max_attempts(1).job_timeout(SECOND)).unwrap();
    let id = push(&queue, "job");
    let handler = |job: &Delivery| {
        wait_until("the timeout", || job.is_cancelled());
        End::Postpone(Duration::ZERO)
    };
    queue.work_until_empty(1, handler).unwrap();
    assert_eq!(end_of(&queue, id), "dead 1: the worker did not finish in time");
}

fn close_uses_an_attempt_of_a_job_that_has_timed_out(store: &dyn Store, name: &str) {
    let open = || store.queue_with(name, config().max_attempts(1).job_timeout(SECOND)).unwrap();
    let id = push(&open(), "job");
    let is_overdue = |job: &Delivery| {
        // The owner of a directory starts the time limit a little later than its connected worker.
        job.is_cancelled().then(|| std::thread::sleep(SECOND)).is_some()
    };
    close_during_job(&open(), Duration::ZERO, is_overdue, |_| End::Postpone(Duration::ZERO));
    assert_eq!(end_of(&open(), id), "dead 1: the worker did not finish in time");
}

fn lowered_limit_applies_to_a_waiting_job(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config()).unwrap();
    let id = push(&queue, "job");
    take(&queue).fail("busy").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    let queue = store.queue_with(name, config().max_attempts(1)).unwrap();
    queue.work_until_empty(1, |_| End::Accept).unwrap();
    assert!(end_of(&queue, id).starts_with("dead 1"));
}

fn status_follows_a_job_to_its_end(store: &dyn Store, name: &str) {
    let [queue, observer] = [(); 2].map(|()| store.queue_with(name, config()).unwrap());
    let status = |id| observer.status(id).unwrap();
    let (id, far) = (push(&queue, "job"), 4_000_000_000_000);
    assert_eq!(status(id), JobStatus::Waiting);
    assert_eq!(status(queue.job("far").at(far).push().wait().unwrap().id), JobStatus::Scheduled { due_at: far });
    for attempt in 1..=2 {
        let job = take(&queue);
        assert!(matches!(status(id), JobStatus::Running { attempt: found, .. } if found == attempt));
        if attempt == 1 { job.fail("busy") } else { job.end(End::RetryAfter(HOUR, "busy".into())) }.wait().unwrap();
    }
    assert!(matches!(status(id), JobStatus::Retrying { attempts: 2, .. }), "{:?}", status(id));

    let ids =
        [queue.job("plain"), queue.job("delayed").due_at(SystemTime::now())].map(|job| job.push().wait().unwrap().id);
    for _ in ids {
        take(&queue).accept().wait().unwrap();
    }
    let late = store.queue_with(name, config()).unwrap();
    assert_eq!(ids.map(|id| late.status(id).unwrap()), [(); 2].map(|()| JobStatus::Done { result: None }));
}

fn status_of_a_dead_job_follows_its_letter(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config()).unwrap();
    let ids = ["redriven", "discarded", "twice"].map(|job| push(&queue, job));
    queue.work_until_empty(1, |job| End::Reject(job.text().into_owned())).unwrap();
    assert_eq!(ids.map(|id| end_of(&queue, id)), ["dead 1: redriven", "dead 1: discarded", "dead 1: twice"]);
    assert_eq!(store.discard(name, &|dead| dead.message == "discarded").unwrap(), 1);
    assert_eq!(store.redrive(name, &|_| true, None).unwrap().sent, 2);
    assert_eq!(ids.map(|id| queue.status(id).unwrap().name()), ["waiting", "dead", "waiting"]);
    queue
        .work_until_empty(1, |job| if job.text() == "twice" { End::Reject("again".into()) } else { End::Accept })
        .unwrap();
    assert_eq!(ids.map(|id| end_of(&queue, id)), ["done", "dead 1: discarded", "dead 1: again"]);
}

fn job_that_never_existed_is_not_done(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config()).unwrap();
    let id = push(&queue, "job").to_string();
    take(&queue).accept().wait().unwrap();
    assert_drained(&queue);
    let [tag, time, ..] = Vec::from_iter(id.split('-'))[..] else { panic!("{id}") };
    // Another time, an offset beyond the end, a missing partition, a delayed job in the future, and another queue.
    for other in [
        format!("{tag}-zzzzzzzz-0-0"),
        format!("{tag}-{time}-0-9"),
        format!("{tag}-{time}-7-0"),
        format!("{tag}-zzzzzzzz-n5c-9"),
        format!("1-{time}-0-0"),
    ] {
        let status = queue.status(other.parse::<JobId>().unwrap());
        assert!(
            status.as_ref().map_or(other.starts_with("1-"), |status| *status == JobStatus::Unknown),
            "{other}: {status:?}"
        );
    }
}

fn many_callers_wait_for_their_jobs(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().max_attempts(2)).unwrap();
    let pushes = Vec::from_iter((0..600).map(|number| match queue.job(number.to_string()) {
        job if number % 5 == 0 => job.delay(SECOND).push(),
        job => job.push(),
    }));
    let ends = Vec::from_iter(pushes.into_iter().map(|push| queue.finished(push.wait().unwrap())));
    assert!(ends.iter().all(|end| end.try_wait().is_none()));
    let fails = |job: &Delivery| job.delivery_count() <= job.text().parse::<i16>().unwrap() % 3;
    std::thread::scope(|scope| {
        scope.spawn(|| queue.work(16, |job| if fails(job) { Err("busy") } else { Ok(()) }).unwrap());
        let ends = Vec::from_iter(ends.iter().map_while(|end| Some(end.wait_timeout(TIMEOUT).ok()?.name())));
        queue.close(TIMEOUT).unwrap();
        assert_eq!(ends, ["done", "done", "dead"].repeat(200));
    });
}

fn rejection_during_a_close_counts(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config()).unwrap();
    let (id, job) = (push(&queue, "job"), take(&queue));
    std::thread::scope(|scope| {
        scope.spawn(|| queue.close(HOUR).unwrap());
        wait_until("the close begins", || job.is_cancelled());
        job.reject("invalid").wait().unwrap();
    });
    assert_eq!(end_of(&store.queue_with(name, config()).unwrap(), id), "dead 1: invalid");
}

fn handler_knows_its_last_attempt_under_changed_settings(store: &dyn Store, name: &str) {
    let first = store.queue_with(name, config()).unwrap();
    let queue = store.queue_with(name, first.config().unwrap().max_attempts(2)).unwrap();
    assert_eq!(queue.config().unwrap().to_properties(), config().max_attempts(2).to_properties());
    let id = push(&queue, "job");
    for is_last in [false, true] {
        let job = take(&queue);
        assert_eq!(job.is_last_attempt(), is_last);
        job.fail("503").wait().unwrap();
    }
    assert_eq!(end_of(&queue, id), "dead 2: 503");
}
