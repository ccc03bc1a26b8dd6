//! Basics of job queues: jobs, dead letters, ordering by key, typed jobs, and other uses of a queue's topic and group.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::queue::{End, Queue, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::{elapsed, thread};
use thalweg::serialization::{DeserializerError, StringSerializer};
use thalweg::{
    AutoOffsetReset, ConsumerConfig, ErrorKind, GroupProtocol, Headers, OffsetReset, ProducerRecord, TopicConfig,
    TopicPartition, typed,
};

use crate::search_size::search_size;
use crate::support::{TestDir, assert_elapsed, block_on, eventually, in_virtual_time};

const SECOND: Duration = Duration::from_secs(1);

/// Runs eight workers until the queue is empty.
fn drain<E: thalweg::queue::IntoEnd>(queue: &Queue, handler: impl Fn(&thalweg::queue::Delivery) -> E + Sync) {
    thread::scope(|scope| {
        scope.spawn(|| {
            while !queue.is_empty().unwrap() {
                thread::sleep(Duration::from_millis(1));
            }
            queue.close(60 * SECOND).unwrap()
        });
        queue.work(8, handler).unwrap();
    });
}

#[test]
fn queue_runs_jobs_pushed_before_first_worker_starts() {
    let store = TestDir::new();
    let broker = store.open();
    let topic = TopicConfig::new().retention(Some(Duration::ZERO)).retention_share_hold(true);
    let config = || QueueConfig::new().topic(topic.clone().internal_segment_bytes(1000));
    let queue = broker.queue_with("mails", config()).unwrap();
    let jobs: Vec<_> = (0..300).map(|number| number.to_string()).collect();
    queue.push_all(&jobs).unwrap().wait().unwrap();
    drop(queue);
    broker.close().unwrap();
    let broker = store.open();
    broker.enforce_retention().unwrap();
    let queue = broker.queue_with("mails", config()).unwrap();
    assert_eq!(queue.len().unwrap(), 300);
    assert!(queue.oldest().unwrap().is_some());
    let done = Mutex::new(Vec::new());
    drain(&queue, |job| done.lock().unwrap().push(job.text().into_owned()));
    let mut done = done.into_inner().unwrap();
    done.sort_by_key(|job| job.parse::<u32>().unwrap());
    assert_eq!(done, jobs);
    assert_eq!(queue.oldest().unwrap(), None);
    thread::sleep(Duration::from_millis(2));
    broker.enforce_retention().unwrap();
    assert_eq!(broker.partition(&TopicPartition::new("mails", 0)).unwrap().log_start().unwrap(), 300);
}

#[test]
fn dead_letters_can_be_listed_redriven_and_discarded() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    for number in [[0], [1], [2], [3], [4], [5]] {
        let record = ProducerRecord::new("mails", "v").header("number", Some(&number)).key(&number);
        queue.producer().send(record).unwrap().wait().unwrap();
    }
    let end =
        |job: &thalweg::queue::Delivery| End::Reject(if job.offset() % 2 == 0 { "even" } else { "odd" }.to_owned());
    queue.work_until_empty(1, end).unwrap(); // one worker, so that the dead letters are in job order
    let letters = broker.dead_letters("mails").unwrap();
    let found: Vec<_> = letters.iter().map(|letter| (letter.offset, letter.message.as_str())).collect();
    assert_eq!(found, [(0, "even"), (1, "odd"), (2, "even"), (3, "odd"), (4, "even"), (5, "odd")]);
    assert_eq!(
        (&*letters[3].group, letters[3].delivery_count, letters[3].origin.to_string()),
        ("mails", 1, "mails-0".to_owned())
    );

    let redriven = broker.redrive("mails", |letter| letter.message == "odd", None).unwrap();
    assert_eq!((redriven.sent, redriven.missing), (3, 0));
    let left: Vec<_> = broker.dead_letters("mails").unwrap().iter().map(|letter| letter.offset).collect();
    assert_eq!(left, [0, 2, 4]);
    let queue = broker.queue("mails").unwrap();
    for number in [1, 3, 5] {
        let job = queue.take(SECOND).unwrap().unwrap();
        assert_eq!((job.key(), job.delivery_count()), (Some(&[number][..]), 1));
        assert_eq!(job.headers().count(), 1, "the dead-letter headers should have been removed");
        job.accept();
    }
    assert_eq!(broker.discard("mails", |letter| letter.offset != 2).unwrap(), 2);
    broker.create_topic("elsewhere", 1, TopicConfig::new()).unwrap();
    broker.close().unwrap();
    let broker = store.open();
    assert_eq!(
        broker.redrive("mails", |_| true, Some("elsewhere")).unwrap().sent,
        1,
        "redrive and discard progress should survive a restart"
    );
    assert_eq!(broker.partition(&TopicPartition::new("elsewhere", 0)).unwrap().log_end().unwrap(), 1);
    assert_eq!(broker.dead_letters("mails").unwrap(), []);
    assert_eq!(broker.dead_letters("nobody").unwrap(), []);
}

/// The queue's topic has the same name as its group. A redrive group that read that topic would block its retention
/// forever.
#[test]
fn dead_letter_operations_create_no_group_when_there_are_no_dead_letters() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    assert_eq!(broker.discard("mails", |_| true).unwrap(), 0);
    assert_eq!(broker.redrive("mails", |_| true, None).unwrap().sent, 0);
    assert_eq!(broker.dead_letters("mails").unwrap(), []);
    let groups: Vec<_> = broker.groups().into_iter().map(|group| group.group).collect();
    assert_eq!(groups, ["mails"]);
}

/// A group and its partitions reference each other, so `Debug` could recurse forever.
#[test]
fn debug_formatting_of_queue_types_does_not_recurse_forever() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let consumer = broker.share_consumer(ShareConsumerConfig::new().group_id("mails")).unwrap();
    let job = queue.take(SECOND).unwrap().unwrap();
    for text in [format!("{job:?}"), format!("{queue:?}"), format!("{consumer:?}"), format!("{:?}", job.accept())] {
        assert!(!text.is_empty());
    }
}

#[test]
fn jobs_with_same_key_run_in_order_one_at_a_time() {
    let store = TestDir::new();
    let broker = store.open();
    let config = QueueConfig::new().one_at_a_time_by_key().first_retry_after(Duration::from_millis(1)).tries(3);
    let queue = broker.queue_with("mails", config).unwrap();
    let per_key: u32 = search_size(30, 100);
    let jobs: Vec<_> = (0..10 * per_key).map(|number| (format!("key {}", number % 10), number.to_string())).collect();
    let records = jobs.iter().map(|(key, value)| ProducerRecord::new("mails", value).key(key));
    queue.producer().send_all(records).unwrap().wait().unwrap();
    let (running, most, done) = (Mutex::new(HashMap::new()), AtomicUsize::new(0), Mutex::new(HashMap::new()));
    drain(&queue, |job| {
        let (key, number) = (job.key().unwrap().to_vec(), job.text().parse::<u32>().unwrap());
        {
            let mut running = running.lock().unwrap();
            assert_eq!(running.insert(key.clone(), number), None, "only one job per key may run at a time");
            most.fetch_max(running.len(), Ordering::Relaxed);
        }
        if number == 0 {
            eventually("a job with another key", || most.load(Ordering::Relaxed) > 1);
        }
        thread::yield_now();
        // One job in a hundred fails once, and the jobs of key 4 always fail.
        let fails = number % 10 == 4 || number % 100 == 17 && job.delivery_count() == 1;
        if !fails {
            done.lock().unwrap().entry(key.clone()).or_insert_with(Vec::new).push(number);
        }
        running.lock().unwrap().remove(&key);
        if fails { Err("busy") } else { Ok(()) }
    });
    assert!(most.into_inner() > 1, "jobs with different keys should overlap");
    let done = done.into_inner().unwrap();
    for key in (0..10).filter(|key| *key != 4) {
        let expected: Vec<_> = (0..per_key).map(|number| 10 * number + key).collect();
        assert_eq!(done[format!("key {key}").as_bytes()], expected);
    }
    let dead: Vec<_> = broker.dead_letters("mails").unwrap().iter().map(|letter| letter.offset).collect();
    assert!(dead.iter().copied().eq((0..per_key).map(|number| i64::from(10 * number + 4))), "{dead:?}");
}

#[test]
fn per_key_job_order_survives_restart() {
    let store = TestDir::new();
    let config = || QueueConfig::new().one_at_a_time_by_key();
    let broker = store.open();
    let queue = broker.queue_with("mails", config()).unwrap();
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "3"), ("a", "4")] {
        queue.push_with_key(key, value).unwrap().wait().unwrap();
    }
    let first = queue.take(SECOND).unwrap().unwrap();
    queue.take(SECOND).unwrap().unwrap().accept();
    first.fail("busy").wait().unwrap(); // the retry is due in one second
    drop(queue);
    broker.close().unwrap();
    let broker = store.open();
    let queue = broker.queue_with("mails", config()).unwrap();
    let order = [(); 3].map(|()| {
        let job = queue.take(60 * SECOND).unwrap().unwrap();
        let value = job.text().into_owned();
        job.accept();
        value
    });
    assert_eq!(order, ["1", "2", "4"]);
}

#[test]
fn typed_queue_dead_letters_jobs_that_fail_to_deserialize() {
    fn number(_: &str, _: Headers<'_>, bytes: &[u8]) -> Result<String, DeserializerError> {
        let text = str::from_utf8(bytes)?;
        if text.is_empty() { Err("it is empty".into()) } else { Ok(text.to_owned()) }
    }
    let store = TestDir::new();
    let broker = store.open();
    let queue = typed::Queue::<String>::new(broker.queue("mails").unwrap(), StringSerializer, number);
    for job in ["", "ann"] {
        queue.push(&job.to_owned()).unwrap().wait().unwrap();
    }
    let job = queue.take(SECOND).unwrap().unwrap();
    assert_eq!((job.value().as_str(), job.delivery_count()), ("ann", 1));
    job.accept();
    while !queue.is_empty().unwrap() {
        thread::yield_now();
    }
    assert_eq!(broker.dead_letters("mails").unwrap()[0].message, "the job cannot be read: it is empty");

    let jobs = ["bob".to_owned(), String::new()];
    for ack in queue.push_all(&jobs).unwrap() {
        ack.wait().unwrap();
    }
    queue.push_with_key("key", &jobs[0]).unwrap().wait().unwrap();
    queue.push_after(Duration::ZERO, &jobs[0]).unwrap().wait().unwrap();
    while queue.len().unwrap() < 4 {
        thread::yield_now(); // waits for the scheduled job
    }
    let done = AtomicUsize::new(0);
    let count = |job: String, _: &thalweg::queue::Delivery| {
        assert_eq!(job, "bob");
        done.fetch_add(1, Ordering::Relaxed);
    };
    queue.work_until_empty(2, count).unwrap();
    assert_eq!((done.into_inner(), broker.dead_letters("mails").unwrap().len()), (3, 2));
}

#[test]
fn job_dropped_by_cancelled_task_is_redelivered() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open();
        let queue = broker.queue_with("mails", QueueConfig::new().first_retry_after(Duration::ZERO)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(10));
                queue.push("ann").unwrap().wait().unwrap();
            });
            let job = block_on(queue.take_async()).unwrap().unwrap();
            drop(job); // as a cancelled task would
        });
        let job = block_on(queue.take_async()).unwrap().unwrap();
        assert_eq!(job.delivery_count(), 2);
        block_on(job.accept()).unwrap();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| block_on(queue.take_async()).unwrap().is_none());
            thread::sleep(Duration::from_millis(10));
            assert_eq!(block_on(queue.close_async(60 * SECOND)).unwrap(), 0);
            assert!(waiting.join().unwrap());
        });
    });
}

#[test]
fn group_id_cannot_be_both_share_group_and_consumer_group() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let share = || broker.share_consumer(ShareConsumerConfig::new().group_id("g"));
    drop(share().unwrap());
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g").group_protocol(protocol)).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        let error = consumer.poll(SECOND).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InconsistentGroupProtocol { .. }), "{protocol:?}: {error}");
    }
    let partition = TopicPartition::new("t", 0);
    let mut outsider = broker.consumer(ConsumerConfig::new().group_id("g").enable_auto_commit(false)).unwrap();
    outsider.commit_sync_offsets(&[(partition.clone(), 0.into())]).unwrap_err();
    assert_eq!(broker.groups()[0].protocol_type, "share");
    broker.delete_group("g").unwrap();
    outsider.commit_sync_offsets(&[(partition, 0.into())]).unwrap();
    let error = share().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InconsistentGroupProtocol { .. }), "{error}");
}

#[test]
fn share_group_can_be_reset_or_deleted_only_when_empty() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.push_all(["1", "2", "3"]).unwrap().wait().unwrap();
    queue.take(SECOND).unwrap().unwrap().accept();
    let mails = [TopicPartition::new("mails", 0)];
    let error = broker.reset_share_group_offsets("mails", &mails, OffsetReset::Earliest).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::NonEmptyGroup { .. }), "{error}");
    assert!(matches!(broker.delete_group("mails").unwrap_err().kind(), ErrorKind::NonEmptyGroup { .. }));
    drop(queue);
    assert_eq!(broker.reset_share_group_offsets("mails", &mails, OffsetReset::ShiftBy(1)).unwrap()[0].1, 2);
    broker.close().unwrap();
    let broker = store.open();
    assert_eq!(broker.share_group("mails").unwrap().partitions[0].start, 2);
    broker.delete_group("mails").unwrap();
    assert!(matches!(broker.share_group("mails").unwrap_err().kind(), ErrorKind::GroupIdNotFound { .. }));
    broker.close().unwrap();
    let broker = store.open();
    assert!(broker.groups().is_empty());
    assert_eq!(
        broker.queue("mails").unwrap().take(SECOND).unwrap().unwrap().offset(),
        0,
        "the recreated group should start from the beginning"
    );
}

#[test]
fn queue_topic_can_be_consumed_deleted_and_recreated() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.push("ann").unwrap().wait().unwrap();
    let config = ConsumerConfig::new().group_id("statistics").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&["mails"]).unwrap();
    assert_eq!(consumer.poll(10 * SECOND).unwrap().len(), 1);
    consumer.close().unwrap();
    broker.delete_topic("mails").unwrap();
    assert!(queue.take(Duration::from_millis(1)).unwrap().is_none());
    assert_eq!(queue.len().unwrap(), 0);
    let again = broker.queue("mails").unwrap();
    again.push("bob").unwrap().wait().unwrap();
    assert_eq!(again.take(SECOND).unwrap().unwrap().value(), b"bob");
}

#[test]
fn worker_blocked_by_record_lock_limit_resumes_after_accept() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open();
        let config = QueueConfig::new().group(ShareConsumerConfig::new().share_partition_max_record_locks(1));
        let queue = broker.queue_with("mails", config).unwrap();
        queue.push_all(["1", "2"]).unwrap().wait().unwrap();
        let first = queue.take(SECOND).unwrap().unwrap();
        thread::scope(|scope| {
            let second = scope.spawn(|| queue.take(60 * SECOND).unwrap().unwrap().offset());
            thread::sleep(Duration::from_millis(20));
            assert!(!second.is_finished());
            let start = elapsed();
            first.accept().wait().unwrap();
            assert_eq!(second.join().unwrap(), 1);
            assert_elapsed(start, Duration::ZERO);
        });
    });
}

#[test]
fn invalid_dead_letter_topic_is_rejected() {
    let store = TestDir::new();
    let broker = store.open();
    let error = broker.share_consumer(ShareConsumerConfig::new().group_id("größe")).unwrap_err();
    assert!(error.to_string().contains("errors.deadletterqueue.topic.name cannot be dlq.größe"), "{error}");
    let named = ShareConsumerConfig::new().group_id("größe").errors_deadletterqueue_topic_name("dead");
    let mut consumer = broker.share_consumer(named).unwrap();
    let error = consumer.subscribe(&["dead"]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
}

#[test]
fn retention_never_deletes_unfinished_jobs() {
    let store = TestDir::new();
    let broker = store.open();
    broker.create_topic("there", 1, TopicConfig::new().retention(Some(SECOND))).unwrap();
    let larger = QueueConfig::new().topic(TopicConfig::new().retention(Some(SECOND)).max_message_bytes(3 << 20));
    for (name, config) in [("there", QueueConfig::new()), ("larger", larger)] {
        let queue = broker.queue_with(name, config).unwrap();
        let old = ProducerRecord::new(name, "a job").timestamp(1);
        queue.producer().send(old).unwrap().wait().unwrap();
        broker.enforce_retention().unwrap();
        assert_eq!(queue.take(SECOND).unwrap().unwrap().value(), b"a job");
    }
    broker.queue("larger").unwrap().push(vec![0; 2 << 20]).unwrap().wait().unwrap();
}

#[test]
fn partly_failed_redrive_keeps_only_unsent_dead_letters() {
    let store = TestDir::new();
    let broker = store.open();
    let config = QueueConfig::new().topic(TopicConfig::new().max_message_bytes(3 << 20));
    let queue = broker.queue_with("mails", config).unwrap();
    for job in [vec![0; 10], vec![1; 2 << 20], vec![2; 10]] {
        queue.push(job).unwrap().wait().unwrap();
    }
    queue.work_until_empty(1, |_| End::Reject("an outage".to_owned())).unwrap();
    let error = broker.redrive("mails", |_| true, Some("missing")).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    assert_eq!(broker.dead_letters("mails").unwrap().len(), 3);
    broker.create_topic("small", 1, TopicConfig::new()).unwrap();
    for _ in 0..2 {
        let error = broker.redrive("mails", |_| true, Some("small")).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
        assert_eq!(broker.partition(&TopicPartition::new("small", 0)).unwrap().log_end().unwrap(), 2);
        assert_eq!(broker.dead_letters("mails").unwrap().len(), 1);
    }
    assert_eq!(broker.redrive("mails", |_| true, None).unwrap().sent, 1);
}

#[test]
fn closed_or_unopenable_queue_holds_no_broker_resources() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.close(SECOND).unwrap();
    broker.queue_with("mails", QueueConfig::new().tries(9)).unwrap();
    queue.push("a job").unwrap().wait().unwrap();
    broker.delete_group("mails").unwrap();

    let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing")).unwrap();
    consumer.subscribe(&["mails"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    consumer.commit_sync().unwrap();
    assert!(matches!(broker.queue("billing").unwrap_err().kind(), ErrorKind::InconsistentGroupProtocol { .. }));
    assert!(broker.queue_with("none", QueueConfig::new().tries(0)).is_err());
    assert!(broker.topic("billing").is_err() && broker.topic("none").is_err());
}

#[test]
fn queue_calls_fail_after_broker_close() {
    let store = TestDir::new();
    let broker = store.open();
    let queue = broker.queue("mails").unwrap();
    queue.push("a job").unwrap().wait().unwrap();
    broker.close().unwrap();
    assert_eq!(*queue.len().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(*queue.oldest().unwrap_err().kind(), ErrorKind::Closed);
}
