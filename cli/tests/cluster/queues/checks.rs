//! The checks of the queue contract. Each one runs against any store.

use std::collections::BTreeMap;
use std::sync::{Barrier, Mutex};
use std::time::{Duration, Instant};

use thalweg::queue::{End, QueueConfig, ShareConsumerConfig};
use thalweg::{ErrorKind, ProducerConfig, ProducerRecord, Store, TopicConfig};

use super::{Check, TIMEOUT, assert_drained, config, dead_letter, header, take, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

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
    ("backoff", retries_wait_for_the_default_backoff),
    ("delays", delayed_and_postponed_jobs_run_in_the_order_of_their_due_times),
    ("hidden", job_is_not_delayed_by_many_later_ones),
    ("slow", handler_that_exceeds_its_timeout_and_succeeds_runs_once),
    ("renew", timeout_of_an_hour_is_accepted_and_renewals_outlast_a_short_one),
    ("behind", jobs_that_finish_behind_a_slow_one_stay_finished),
    ("committed", aborted_jobs_do_not_run_with_read_committed),
    ("backlog", backlog_counts_retries_but_not_scheduled_jobs),
    ("redrive", dead_letters_are_listed_until_redriven_or_discarded),
    ("nested", letter_keeps_its_job_and_reason_when_it_is_redriven_to_its_worker),
    ("large", job_at_the_size_limit_is_retried_and_redriven),
    ("recreated", queue_that_is_created_again_starts_empty),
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
    assert_drained(&queue);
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

fn retries_wait_for_the_default_backoff(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    let sent = queue.push("flaky").unwrap().wait().unwrap();
    let mut job = take(&queue);
    for backoff in [SECOND, 16 * SECOND] {
        let failed_at = Instant::now();
        job.fail("busy").wait().unwrap();
        job = take(&queue);
        assert!(backoff.mul_f32(0.89) <= failed_at.elapsed());
    }
    assert_eq!((job.topic(), job.offset(), job.timestamp(), job.delivery_count()), (name, 0, sent.timestamp, 3));
}

fn delayed_and_postponed_jobs_run_in_the_order_of_their_due_times(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    let postponed = queue.job("postponed").push().wait().unwrap().id;
    let (job, began) = (take(&queue), Instant::now());
    job.postpone(2 * SECOND).wait().unwrap();
    queue.job("never").delay(Duration::MAX).push().wait().unwrap();
    let typed = queue.clone().json::<u32>().push_after(5 * SECOND, &7).unwrap().wait().unwrap();
    let last = queue.job("last").at(typed.at() + 4000).push().wait().unwrap().id;
    let earlier = queue.job("earlier").at(typed.at() + 2000).push().wait().unwrap().id;
    for (id, seconds) in
        [(postponed, 1.99), (queue.scheduled_job_id(typed).unwrap(), 4.99), (earlier, 6.99), (last, 8.99)]
    {
        let job = take(&queue);
        assert_eq!((job.id(), job.delivery_count(), job.headers().count()), (id, 1, 0));
        assert!(seconds <= began.elapsed().as_secs_f32());
        job.accept().wait().unwrap();
    }
    assert_drained(&queue);
}

fn job_is_not_delayed_by_many_later_ones(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    assert_drained(&queue);
    let later: Vec<_> = (0..500).map(|_| queue.push_after(63 * SECOND, "later").unwrap()).collect();
    queue.push_after(17 * SECOND, "sooner").unwrap().wait().unwrap();
    assert!(later.into_iter().all(|ack| ack.wait().is_ok()));
    assert_eq!(take(&queue).text(), "sooner");
}

fn handler_that_exceeds_its_timeout_and_succeeds_runs_once(store: &dyn Store, name: &str) {
    let (queue, attempts) = (store.queue_with(name, config().job_timeout(SECOND)).unwrap(), Mutex::new(Vec::new()));
    queue.push("slow").unwrap().wait().unwrap();
    let handler = |job: &thalweg::queue::Delivery| {
        std::thread::sleep(3 * SECOND);
        attempts.lock().unwrap().push((job.delivery_count(), job.is_cancelled()));
    };
    queue.work_until_empty(2, handler).unwrap();
    assert_eq!(attempts.into_inner().unwrap(), [(1, true)]);
}

fn timeout_of_an_hour_is_accepted_and_renewals_outlast_a_short_one(store: &dyn Store, name: &str) {
    store.queue_with(name, config().job_timeout(HOUR)).unwrap().push("long").unwrap().wait().unwrap();
    let queue = store.queue_with(name, config().job_timeout(10 * SECOND)).unwrap();
    let job = take(&queue);
    for _ in 0..12 {
        assert_drained(&queue);
        job.renew().unwrap();
    }
    assert!(!job.is_cancelled());
    job.accept().wait().unwrap();
}

fn jobs_that_finish_behind_a_slow_one_stay_finished(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    queue.push_all(["slow"].into_iter().chain(["quick"; 11_000])).unwrap().wait().unwrap();
    let (slow, runs) = (take(&queue), Mutex::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| pollster::block_on(queue.work_async(300, async |_| *runs.lock().unwrap() += 1)).unwrap());
        let waited = std::panic::catch_unwind(|| wait_until("the quick jobs", || 11_000 <= *runs.lock().unwrap()));
        assert_eq!(queue.close(5 * SECOND).unwrap(), 1);
        waited.unwrap();
    });
    let queue = store.queue(name).unwrap();
    let last = queue.job("last").push().wait().unwrap().id;
    assert_eq!((queue.len().unwrap(), runs.into_inner().unwrap()), (2, 11_000));
    assert_eq!([take(&queue), take(&queue)].map(|job| job.id()), [slow.id(), last]);
}

fn aborted_jobs_do_not_run_with_read_committed(store: &dyn Store, name: &str) {
    let group = ShareConsumerConfig::from_properties([("share.isolation.level", "read_committed")]).unwrap();
    let (queue, ran) = (store.queue_with(name, QueueConfig::new().group(group)).unwrap(), Mutex::new(Vec::new()));
    let producer = store.producer(ProducerConfig::new().transactional_id(name)).unwrap();
    producer.init_transactions().unwrap();
    for job in ["aborted", "committed", "aborted"] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new(name, job)).unwrap().wait().unwrap();
        assert!(!queue.is_empty().unwrap(), "an open transaction may hide jobs");
        if job == "aborted" { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
    }
    queue.work_until_empty(2, |job| ran.lock().unwrap().push(job.text().into_owned())).unwrap();
    assert_eq!(ran.into_inner().unwrap(), ["committed"]);
}

fn backlog_counts_retries_but_not_scheduled_jobs(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().retry_backoff(HOUR)).unwrap();
    queue.push_after(HOUR, "scheduled").unwrap().wait().unwrap();
    assert!(queue.is_empty().unwrap());
    queue.push_all(["job"; 3000]).unwrap().wait().unwrap();
    assert_eq!(queue.len().unwrap(), 3000);
    let _running = take(&queue);
    take(&queue).accept().wait().unwrap();
    take(&queue).fail("busy").wait().unwrap();
    take(&queue).postpone(HOUR).wait().unwrap();
    assert_eq!([&queue, &store.queue(name).unwrap()].map(|queue| queue.len().unwrap()), [2999; 2]);
}

fn dead_letters_are_listed_until_redriven_or_discarded(store: &dyn Store, name: &str) {
    assert_eq!(store.dead_letters(name).unwrap(), []);
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("graveyard");
    let queue = store.queue_with(name, QueueConfig::new().group(group)).unwrap();
    let ids = ["a", "b", "c", "d"].map(|job| queue.job(job).header("h", "v").push().wait().unwrap().id);
    queue.work_until_empty(1, |job| End::Reject(job.text().into_owned())).unwrap();
    let listed = || String::from_iter(store.dead_letters(name).unwrap().into_iter().map(|letter| letter.message));
    assert_eq!(listed(), "abcd");
    assert_eq!(store.discard(name, &|letter| letter.message == "d").unwrap(), 1);
    assert_eq!([(); 2].map(|()| store.redrive(name, &|letter| letter.message == "b", None).unwrap().sent), [1, 0]);
    let job = take(&queue);
    assert_eq!((job.id(), job.value(), job.delivery_count(), job.headers().count()), (ids[1], &b"b"[..], 1, 1));
    let error = store.redrive(name, &|_| true, Some("absent")).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    assert_eq!(listed(), "ac");
}

fn letter_keeps_its_job_and_reason_when_it_is_redriven_to_its_worker(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    let id = queue.job("order").push().wait().unwrap().id;
    queue.work_until_empty(1, |_| End::Reject("sold out".to_owned())).unwrap();
    let letters = store.queue(&format!("dlq.{name}")).unwrap();
    for _ in 0..3 {
        let job = take(&letters);
        let letter = job.dead_letter().unwrap();
        assert_eq!((letter.job_id(), &*letter.message, job.value()), (Some(id), "sold out", &b"order"[..]));
        job.reject("the bank is down").wait().unwrap();
        wait_until("the letter of the letter", || store.redrive(letters.name(), &|_| true, None).unwrap().sent == 1);
    }
    assert_eq!(store.dead_letters(name).unwrap().len(), 1);
}

fn job_at_the_size_limit_is_retried_and_redriven(store: &dyn Store, name: &str) {
    let queue = store.queue_with(name, config().topic(TopicConfig::new().max_message_bytes(2000))).unwrap();
    for error in
        [queue.job([0; 3000]).push().wait().unwrap_err(), queue.job([0; 3000]).delay(SECOND).push().wait().unwrap_err()]
    {
        assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    }
    queue.push([b'x'; 1900]).unwrap().wait().unwrap();
    take(&queue).postpone(Duration::ZERO).wait().unwrap();
    queue.work_until_empty(1, |_| Err::<(), _>("busy")).unwrap();
    assert_eq!(store.redrive(name, &|letter| letter.delivery_count == 5, None).unwrap().sent, 1);
    assert_eq!(take(&queue).value(), [b'x'; 1900]);
}

fn queue_that_is_created_again_starts_empty(store: &dyn Store, name: &str) {
    let queue = store.queue(name).unwrap();
    queue.push_all(["done", "retrying"]).unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    take(&queue).fail("busy").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    store.delete_topic(name).unwrap();
    wait_until("the deletion", || {
        [name, &format!("{name}.thalweg-retry")].iter().all(|topic| store.topic(topic).is_err())
    });
    let (queue, ran) = (store.queue(name).unwrap(), Mutex::new(String::new()));
    queue.push_all(["a", "b", "c"]).unwrap().wait().unwrap();
    queue.work_until_empty(1, |job| ran.lock().unwrap().push_str(&job.text())).unwrap();
    assert_eq!(ran.into_inner().unwrap(), "abc");
}
