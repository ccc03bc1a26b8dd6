//! The checks of the queue contract. Each one runs against any store.

use std::collections::BTreeMap;
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use thalweg::queue::End;
use thalweg::{ErrorKind, Store};

use super::{Check, TIMEOUT, assert_drained, config, dead_letter, header, take, wait_until};

pub(super) const CHECKS: &[Check<dyn Store>] = &[
    ("accept", job_pushed_before_the_first_worker_arrives_intact_and_once),
    ("retry", failed_job_keeps_its_id_and_is_dead_lettered_after_its_attempts),
    ("reject", rejected_job_is_dead_lettered_at_once),
    ("hold", held_job_does_not_block_later_ones),
    ("timeout", job_that_times_out_is_retried),
    ("close", close_returns_running_jobs_without_using_an_attempt),
    ("work", workers_run_concurrently_and_retry_errors_and_panics),
    ("async", async_workers_run_each_job),
    ("typed", typed_queue_rejects_jobs_of_another_type),
    ("__share_group_state", internal_topic_cannot_be_a_queue),
];

fn job_pushed_before_the_first_worker_arrives_intact_and_once(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    let pushed = queue.job("to: ann").key("k").header("h", "v").traceparent("00-1").push().wait().unwrap();
    let job = take(&queue);
    assert_eq!((job.id(), job.delivery_count()), (pushed.id, 1));
    assert_eq!((job.key(), job.value(), job.traceparent()), (Some(&b"k"[..]), &b"to: ann"[..], Some("00-1")));
    assert_eq!(job.headers().count(), 2);
    job.accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();

    let queue = store.queue(name).unwrap();
    let sent = queue.push("second").unwrap().wait().unwrap();
    let job = take(&queue);
    assert_eq!((job.value(), job.id()), (&b"second"[..], queue.job_id(&sent).unwrap()));
    job.accept().wait().unwrap();
    assert_drained(&queue);
}

fn failed_job_keeps_its_id_and_is_dead_lettered_after_its_attempts(store: &dyn Store, name: &str) {
    // Kafka itself discards a record after five deliveries.
    let queue = store.queue_with(name, config().max_attempts(7)).unwrap();
    let id = queue.job("flaky").key("k").header("h", "v").push().wait().unwrap().id;
    take(&queue).postpone(Duration::ZERO).wait().unwrap();
    drop(take(&queue));
    for attempt in 2..=7 {
        let job = take(&queue);
        assert_eq!((job.id(), job.delivery_count(), job.headers().count()), (id, attempt, 1));
        job.fail(format!("failure {attempt}")).wait().unwrap();
    }
    let letter = dead_letter(store, name);
    assert_eq!((letter.key.as_deref(), letter.value.as_deref()), (Some(&b"k"[..]), Some(&b"flaky"[..])));
    let headers = ["h", "__dlq.errors.message", "__dlq.errors.delivery.count", "__dlq.errors.job.id"];
    assert_eq!(headers.map(|name| header(&letter, name)), ["v", "failure 7", "7", &id.to_string()]);
    assert_drained(&queue);
}

fn rejected_job_is_dead_lettered_at_once(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    queue.push("invalid").unwrap().wait().unwrap();
    take(&queue).reject("no such address").wait().unwrap();
    let letter = dead_letter(store, name);
    let headers = ["topic", "group", "offset", "message"].map(|name| header(&letter, &format!("__dlq.errors.{name}")));
    assert_eq!(headers, [name, name, "0", "no such address"]);
    assert_drained(&queue);
}

fn held_job_does_not_block_later_ones(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    queue.push_all(["slow", "1", "2", "3"]).unwrap().wait().unwrap();
    let slow = take(&queue);
    for expected in ["1", "2", "3"] {
        let job = take(&queue);
        assert_eq!(job.text(), expected);
        job.accept().wait().unwrap();
    }
    assert_eq!(slow.text(), "slow");
    slow.accept().wait().unwrap();
}

fn job_that_times_out_is_retried(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().job_timeout(Duration::from_secs(3))).unwrap();
    queue.push("stuck").unwrap().wait().unwrap();
    let (stuck, retry) = (take(&queue), take(&queue));
    assert_eq!((retry.id(), retry.delivery_count(), stuck.is_cancelled()), (stuck.id(), 2, true));
    let error = stuck.fail("late").wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidRecordState { .. }), "{error}");
    retry.accept().wait().unwrap();
}

fn close_returns_running_jobs_without_using_an_attempt(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    queue.push("running").unwrap().wait().unwrap();
    let running = take(&queue);
    assert_drained(&queue); // on a cluster, this leaves a fetch in flight
    assert_eq!(queue.close(Duration::ZERO).unwrap(), 1);
    assert!(running.is_cancelled() && queue.take(TIMEOUT).unwrap().is_none());
    let reopened = store.queue(name).unwrap();
    let job = take(&reopened);
    assert_eq!((job.id(), job.delivery_count()), (running.id(), 1));
}

fn workers_run_concurrently_and_retry_errors_and_panics(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config()).unwrap();
    queue.push_all((0..60).map(|number: u32| number.to_string())).unwrap().wait().unwrap();
    let (done, first_four) = (Mutex::new(BTreeMap::<u32, Vec<i16>>::new()), Barrier::new(4));
    let handler = |job: &thalweg::queue::Delivery| {
        let number: u32 = job.text().parse().unwrap();
        match (number, job.delivery_count()) {
            (0..4, 1) => drop(first_four.wait()),
            (10, 1) => return Err("busy"),
            (20, 1) => std::panic::resume_unwind(Box::new("a bug")),
            _ => {}
        }
        done.lock().unwrap().entry(number).or_default().push(job.delivery_count());
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers = scope.spawn(|| queue.work(4, handler));
        wait_until("all jobs", || done.lock().unwrap().len() == 60 || workers.is_finished());
        assert_eq!(queue.close(TIMEOUT).unwrap(), 0);
        workers.join().unwrap().unwrap();
    });
    let expected = (0..60).map(|number| (number, vec![if number == 10 || number == 20 { 2 } else { 1 }]));
    assert_eq!(done.into_inner().unwrap(), expected.collect());
}

fn async_workers_run_each_job(store: &dyn Store, name: &str) {
    let (queue, done) = (store.queue_with(name, config()).unwrap(), Mutex::new(Vec::new()));
    for number in 0..10 {
        pollster::block_on(queue.job(number.to_string()).push()).unwrap();
    }
    let workers = queue.work_async(3, async |job| {
        if job.text() == "4" && job.delivery_count() == 1 {
            return End::Fail("busy".to_owned());
        }
        done.lock().unwrap().push(job.text().parse::<u32>().unwrap());
        End::Accept
    });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let waited = std::panic::catch_unwind(|| wait_until("all jobs", || 10 <= done.lock().unwrap().len()));
            assert_eq!(pollster::block_on(queue.close_async(TIMEOUT)).unwrap(), 0);
            waited.unwrap();
        });
        pollster::block_on(workers).unwrap();
    });
    done.lock().unwrap().sort_unstable();
    assert_eq!(*done.lock().unwrap(), Vec::from_iter(0..10));
}

fn typed_queue_rejects_jobs_of_another_type(store: &dyn Store, name: &str) {
    let raw = store.queue(name).unwrap();
    raw.push("not JSON").unwrap().wait().unwrap();
    let queue = raw.json::<(String, u32)>();
    queue.push(&("ann".to_owned(), 7)).unwrap().wait().unwrap();
    let job = queue.take(TIMEOUT).unwrap().unwrap();
    assert_eq!(*job.value(), ("ann".to_owned(), 7));
    job.accept().wait().unwrap();
    assert!(header(&dead_letter(store, name), "__dlq.errors.message").contains("cannot be read"));
}

fn internal_topic_cannot_be_a_queue(store: &dyn Store, name: &str) {
    let error = store.queue(name).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
}
