//! Limits, closes and settings at the edges of failures and deployments.

use std::time::Duration;

use thalweg::queue::{Delivery, End, JobStatus, Queue, QueueConfig, WaitReason};
use thalweg::simulation::TestBroker;
use thalweg::{BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use crate::log_capture::{capture_log, capture_warnings};
use crate::support::{HOUR, TestDir, eventually};

fn take_all(queue: &Queue) -> Vec<Delivery> {
    std::iter::from_fn(|| queue.take(Duration::ZERO).unwrap()).collect()
}

fn push_with_one_key(queue: &Queue, count: usize) {
    (0..count).for_each(|number| _ = queue.job(number.to_string()).key("customer").push().wait().unwrap());
}

fn texts(jobs: &[Delivery]) -> Vec<String> {
    jobs.iter().map(|job| job.text().into_owned()).collect()
}

#[test]
fn retry_keeps_its_turn_only_under_a_limit_of_one() {
    for (limit, expected) in [(1, &[][..]), (2, &["2", "3"])] {
        let (store, config) = (TestDir::new(), QueueConfig::new().concurrency_per_key(limit).retry_backoff(HOUR));
        let broker = store.open();
        let queue = broker.queue_with("q", config).unwrap();
        push_with_one_key(&queue, 6);
        take_all(&queue).into_iter().for_each(|job| job.fail("500").wait().unwrap());
        let running = take_all(&queue);
        assert_eq!(texts(&running), expected);
        let wait = queue.why_waiting().unwrap().unwrap();
        assert!(wait.reason == WaitReason::KeyBusy && wait.runnable_since.is_some(), "{wait:?}");
        queue.close(Duration::ZERO).unwrap();
        drop((running, queue));
        broker.close().unwrap();
        let broker = store.open();
        assert_eq!(texts(&take_all(&broker.queue("q").unwrap())), expected);
    }
}

#[test]
fn due_retry_waits_for_a_free_slot_of_its_key() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().concurrency_per_key(2)).unwrap();
    push_with_one_key(&queue, 5);
    take_all(&queue).into_iter().for_each(|job| job.fail("500").wait().unwrap());
    let mut running = take_all(&queue);
    broker.advance(Duration::from_secs(1));
    assert!(take_all(&queue).is_empty());
    running.remove(0).accept().wait().unwrap();
    let older = take_all(&queue);
    assert_eq!(texts(&older), ["4"], "this job became runnable before the retries");
    running.remove(0).accept().wait().unwrap();
    assert_eq!(texts(&take_all(&queue)), ["0"]);
}

#[test]
fn removing_the_limit_per_key_frees_the_jobs_behind_it() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    push_with_one_key(&queue, 10);
    let first = take_all(&queue);
    broker.queue_with("q", QueueConfig::new()).unwrap();
    assert_eq!([first.len(), take_all(&queue).len()], [1, 9]);
}

#[test]
fn lowered_or_restored_limit_per_key_applies_to_the_backlog() {
    for wider in [QueueConfig::new(), QueueConfig::new().concurrency_per_key(8)] {
        let broker = TestBroker::open().unwrap();
        let queue = broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key()).unwrap();
        push_with_one_key(&queue, 10);
        let mut running = take_all(&queue);
        broker.queue_with("q", wider).unwrap();
        running.extend(queue.take(Duration::ZERO).unwrap());
        broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key()).unwrap();
        for next in 2..10 {
            assert!(take_all(&queue).is_empty());
            running.drain(..).for_each(|job| job.accept().wait().unwrap());
            running = take_all(&queue);
            assert_eq!(texts(&running), [next.to_string()]);
        }
    }
}

#[test]
fn jobs_that_ran_together_obey_a_lowered_limit_when_they_are_retried() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue("q").unwrap();
    push_with_one_key(&queue, 8);
    let running = take_all(&queue);
    broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    running.into_iter().for_each(|job| job.fail("500").wait().unwrap());
    broker.advance(Duration::from_secs(1));
    for _ in 0..8 {
        let [job] = take_all(&queue).try_into().unwrap();
        job.accept().wait().unwrap();
    }
}

#[test]
fn lowered_limit_per_key_keeps_the_delay_of_an_overtaken_job() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().concurrency_per_key(2)).unwrap();
    push_with_one_key(&queue, 2);
    let mut running = take_all(&queue);
    running.remove(0).end(End::RetryAfter(HOUR, "429".into())).wait().unwrap();
    broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    running.remove(0).accept().wait().unwrap();
    assert!(take_all(&queue).is_empty());
    broker.advance(HOUR);
    assert_eq!(texts(&take_all(&queue)), ["0"]);
}

#[test]
fn new_job_does_not_hide_a_long_wait_for_a_key() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key().job_timeout(2 * HOUR)).unwrap();
    push_with_one_key(&queue, 2);
    let _running = take_all(&queue);
    let before = queue.why_waiting().unwrap().unwrap();
    broker.advance(HOUR);
    queue.job("new").push().wait().unwrap();
    let wait = queue.why_waiting().unwrap().unwrap();
    assert_eq!((wait.reason, wait.runnable_since), (WaitReason::KeyBusy, before.runnable_since));
}

#[test]
fn typed_or_purging_handle_without_a_push_closes_all_workers() {
    let broker = TestBroker::open().unwrap();
    let workers = broker.queue("q").unwrap();
    let codec = thalweg::serialization::StringSerializer;
    let typed = || {
        thalweg::typed::Queue::<String>::new(
            broker.queue("q").unwrap(),
            codec,
            thalweg::serialization::StringDeserializer,
        )
    };
    let pusher = typed();
    let closer = typed();
    closer.purge().unwrap();
    pusher.push(&"job".to_owned()).unwrap().wait().unwrap();
    let job = workers.take(Duration::ZERO).unwrap().unwrap();
    assert_eq!(pusher.close(Duration::ZERO).unwrap(), 0);
    assert_eq!(job.stop_cause(), None);
    assert_eq!(closer.close(Duration::ZERO).unwrap(), 1);
}

#[test]
fn queue_runs_more_jobs_at_once_than_a_share_group() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    queue.push_all(vec!["job"; 2100]).unwrap().wait().unwrap();
    assert_eq!(take_all(&queue).len(), 2100);
}

#[test]
fn retry_is_due_after_its_documented_wait_and_knows_its_last_attempt() {
    let (broker, backoff) = (TestBroker::open().unwrap(), Duration::from_secs(10));
    let queue = broker.queue_with("q", QueueConfig::new().max_attempts(3).retry_backoff(backoff)).unwrap();
    (0..20).for_each(|_| _ = queue.job("call").push().wait().unwrap());
    for attempt in 1..=3_u32 {
        let jobs = take_all(&queue);
        assert_eq!(Vec::from_iter(jobs.iter().map(Delivery::is_last_attempt)), [attempt == 3; 20]);
        jobs.into_iter().for_each(|job| job.fail("503").wait().unwrap());
        broker.advance(backoff * attempt.pow(4));
    }
}

#[test]
fn first_unique_push_of_a_new_queue_reads_no_earlier_scheduled_job() {
    let store = TestDir::new();
    let disk = thalweg::simulation::SimulatedDisk::new();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new().read_mode(thalweg::ReadMode::Pread)).unwrap();
    let reminders = broker.queue("reminders").unwrap();
    reminders.push_after(HOUR, "earlier").unwrap().wait().unwrap();
    let queue = broker.queue("new").unwrap();
    let later = queue.push_after(2 * HOUR, "later").unwrap().wait().unwrap();
    let slots = std::fs::read_dir(store.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let logs = slots
        .filter(|path| path.to_string_lossy().contains("__schedule-"))
        .map(|slot| slot.join(format!("{:020}.log", 0)));
    let is_earlier = |path: &std::path::PathBuf| std::fs::read(path).unwrap().windows(7).any(|it| it == b"earlier");
    disk.add_bad_block(logs.into_iter().find(is_earlier).unwrap(), 0).unwrap();
    let warnings = capture_warnings(|| _ = queue.job("welcome").unique("welcome").push().wait().unwrap());
    assert_eq!(warnings, [""; 0]);
    assert!(broker.cancel_scheduled(later).unwrap());
}

#[test]
fn handle_that_has_pushed_closes_only_itself() {
    let broker = TestBroker::open().unwrap();
    let workers = broker.queue("q").unwrap();
    assert!(take_all(&workers).is_empty());
    let pushes: [fn(&Queue); 3] = [
        |queue| _ = queue.job("a").push().wait().unwrap(),
        |queue| _ = queue.push_all(["b"]).unwrap().wait().unwrap(),
        |queue| _ = queue.push_after(Duration::ZERO, "c").unwrap().wait().unwrap(),
    ];
    for push in pushes {
        let handle = broker.queue("q").unwrap();
        push(&handle);
        handle.close(Duration::ZERO).unwrap();
        assert_eq!(workers.run_due(|_| ()).unwrap(), 1);
    }
    let log = capture_log(|| _ = broker.queue("q").unwrap().close(Duration::ZERO).unwrap());
    assert!(log.iter().any(|line| line.contains("the workers of all handles stop")), "{log:?}");
}

#[test]
fn workers_log_why_they_end() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue("q").unwrap();
    broker.delete_queue("q").unwrap();
    let warnings = capture_warnings(|| _ = queue.work(1, |_| ()).unwrap_err());
    assert!(matches!(&warnings[..], [line] if line.contains("the workers stop")), "{warnings:?}");
}

#[test]
fn reject_and_retry_after_count_during_the_grace_period() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("q").unwrap();
    let ids = ["a", "b", "c"].map(|job| queue.job(job).push().wait().unwrap().id);
    let jobs = take_all(&queue);
    std::thread::scope(|scope| {
        scope.spawn(|| queue.close(HOUR).unwrap());
        eventually("the close begins", || jobs[0].is_cancelled());
        let ends = [End::Reject("no".into()), End::RetryAfter(HOUR, "429".into()), End::Fail("stopped".into())];
        jobs.into_iter().zip(ends).for_each(|(job, end)| job.end(end).wait().unwrap());
    });
    let queue = broker.queue("q").unwrap();
    assert_eq!(texts(&take_all(&queue)), ["c"]);
    assert!(matches!(queue.status(ids[1]).unwrap(), JobStatus::Retrying { attempts: 1, .. }));
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn connected_worker_neither_renews_nor_closes_by_waiting_for_its_owner() {
    let store = TestDir::new();
    let owner = thalweg::Broker::open(store.dir.path()).unwrap();
    let config = thalweg::ConnectionConfig::new().reconnect_timeout(Duration::from_millis(50));
    let connection = thalweg::Broker::connect_with(store.dir.path(), config).unwrap();
    let queue = connection.queue_with("q", QueueConfig::new().max_attempts(1)).unwrap();
    ["a", "b"].iter().for_each(|job| _ = queue.job(job).push().wait().unwrap());
    let mut jobs = take_all(&queue);
    assert!(jobs.len() == 2 && jobs[0].is_last_attempt());
    owner.close().unwrap();
    eventually("the worker notices", || queue.len().is_err());
    jobs[0].renew().unwrap();
    jobs[0].set_progress("half").unwrap();
    std::thread::scope(|scope| {
        let closing = scope.spawn(|| queue.close(HOUR).unwrap());
        eventually("the close begins", || jobs[0].is_cancelled());
        jobs.drain(..).for_each(|job| job.fail("stopped").detach());
        assert_eq!(closing.join().unwrap(), 2);
    });
    connection.close().unwrap();
}

#[test]
fn changed_settings_are_logged_and_one_can_change_alone() {
    let broker = TestBroker::open().unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().one_at_a_time_by_key().job_timeout(HOUR)).unwrap();
    let before = queue.config().unwrap().to_properties();
    let larger = queue.config().unwrap().topic(TopicConfig::new().max_message_bytes(4 << 20));
    let log = capture_log(|| _ = broker.queue_with("q", larger).unwrap());
    assert!(matches!(&log[..], [line] if line.contains("max.message.bytes")), "{log:?}");
    assert_eq!(broker.browse_jobs().config("q").unwrap().to_properties(), before);
    let log = capture_log(|| _ = broker.queue_with("q", QueueConfig::new().job_timeout(HOUR)).unwrap());
    assert!(matches!(&log[..], [line] if line.contains("changing share.order from key to none")), "{log:?}");
}

#[test]
fn background_sync_does_not_advance_the_clock_of_a_test_broker() {
    let broker = TestBroker::open().unwrap();
    let config = TopicConfig::new().durability(Durability::Interval).flush_interval(Duration::from_secs(10));
    broker.create_topic("t", 1, config).unwrap();
    let (producer, start) = (broker.producer(ProducerConfig::new()).unwrap(), broker.now());
    producer.send(ProducerRecord::new("t", "record")).unwrap().wait().unwrap();
    std::thread::sleep(Duration::from_millis(100)); // gives the flush thread its chance
    assert!(broker.now() - start < 1000, "the clock has moved by {} ms", broker.now() - start);
}
