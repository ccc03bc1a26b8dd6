//! Workers of a queue's dead letters.

use std::time::Duration;

use thalweg::queue::{Delivery, End, JobId, Queue, QueueConfig};
use thalweg::simulation::TestBroker;

const SECOND: Duration = Duration::from_secs(1);

/// Lets `count` jobs die, each with its payload as the reason.
fn kill_jobs(broker: &TestBroker, count: usize) -> Vec<JobId> {
    let queue = broker.queue("q").unwrap();
    let ids = Vec::from_iter((0..count).map(|number| queue.job(number.to_string()).push().wait().unwrap().id));
    queue.run_due(|job| End::Reject(job.text().into_owned())).unwrap();
    broker.advance(SECOND);
    ids
}

/// Ends each due letter with `end`, and returns the ids and the reasons of their jobs.
fn run(broker: &TestBroker, letters: &Queue, end: impl Fn() -> End) -> Vec<(JobId, String)> {
    let mut seen = Vec::new();
    let handler = |job: &Delivery| {
        seen.push(job.dead_letter().and_then(|letter| Some((letter.job_id()?, letter.message))));
        end()
    };
    letters.run_due(handler).unwrap();
    broker.advance(SECOND);
    seen.into_iter().map(|letter| letter.expect("a letter has the id of its job")).collect()
}

fn discard(broker: &TestBroker, id: JobId) {
    assert_eq!(broker.discard("q", |letter| letter.job_id() == Some(id)).unwrap(), 1);
}

#[test]
fn worker_gets_only_the_letters_that_are_listed() {
    let broker = TestBroker::open().unwrap();
    let ids = kill_jobs(&broker, 60);
    broker.redrive("q", |letter| letter.offset % 20 < 5, None).unwrap();
    broker.discard("q", |letter| letter.offset % 20 != 7).unwrap();
    let letters = broker.queue("dlq.q").unwrap();
    assert_eq!(run(&broker, &letters, || End::Accept), [7, 27, 47].map(|number| (ids[number], number.to_string())));
    assert_eq!((letters.len().unwrap(), broker.dead_letters("q").unwrap().len()), (0, 3));
}

#[test]
fn letter_that_is_discarded_between_attempts_is_not_retried() {
    let broker = TestBroker::open().unwrap();
    let (ids, letters) = (kill_jobs(&broker, 2), broker.queue("dlq.q").unwrap());
    assert_eq!(run(&broker, &letters, || End::Postpone(SECOND)).len(), 2);
    discard(&broker, ids[0]);
    assert_eq!(run(&broker, &letters, || End::Accept), [(ids[1], "1".to_owned())]);
    assert!(letters.is_empty().unwrap());
}

#[test]
fn letter_keeps_its_job_and_its_reason_through_redrives_of_its_own() {
    let broker = TestBroker::open().unwrap();
    let ids = kill_jobs(&broker, 2);
    let letters = broker.queue_with("dlq.q", QueueConfig::new().max_attempts(1)).unwrap();
    let expected = [(ids[0], "0".to_owned()), (ids[1], "1".to_owned())];
    for _ in 0..3 {
        assert_eq!(run(&broker, &letters, || End::Fail("the bank is down".to_owned())), expected);
        assert!(broker.dead_letters("dlq.q").unwrap().iter().all(|letter| letter.message == "the bank is down"));
        assert_eq!(broker.redrive("dlq.q", |_| true, None).unwrap().sent, 2);
        assert_eq!(broker.dead_letters("q").unwrap().len(), 2, "a copy is not a further letter");
    }
    discard(&broker, ids[0]);
    assert_eq!(run(&broker, &letters, || End::Accept), expected[1..]);
}
