//! Behaviour that only queues on a cluster have.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg::kafka::Cluster;
use thalweg::queue::{End, Priority, QueueConfig, ShareConsumerConfig};
use thalweg::{CleanupPolicy, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig};

use super::attempts::end_of;
use super::{Check, TIMEOUT, assert_drained, config, take, wait_until};

pub(super) const CHECKS: &[Check<Cluster>] = &[
    ("unsupported", features_that_kafka_lacks_are_refused),
    ("unclaimed", job_that_no_worker_claims_uses_no_attempt),
    ("batch", batch_of_another_producer_is_shared_with_other_handles),
    ("moves", running_job_stays_with_its_worker_when_its_partition_moves),
    ("pages", dead_letters_are_listed_in_pages),
    ("rare", rare_take_without_a_timeout_gets_every_job),
    ("partitions", every_job_of_a_topic_with_several_partitions_runs),
    ("position-only", redrive_reads_the_original_of_a_letter_without_a_copy),
    ("own-headers", pushed_headers_cannot_set_the_id_or_the_attempts),
    ("oversized", job_that_fits_neither_the_retry_topic_nor_the_dead_letters_stops_no_worker),
    ("lanes", delayed_jobs_and_retries_are_shared_like_new_ones),
    ("refused", refusal_of_a_topic_has_the_reason_of_the_broker),
];

fn features_that_kafka_lacks_are_refused(cluster: &Cluster, name: &str) {
    let second = Duration::from_secs(1);
    for (config, key) in [
        (QueueConfig::new().one_at_a_time_by_key(), "share.order"),
        (QueueConfig::new().rate_limit(5, second), "share.rate.limit.records"),
    ] {
        let error = cluster.queue_with(name, config).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidConfig { key: found, .. } if found == key), "{error}");
    }
    assert!(cluster.topic(name).is_err(), "a refused queue must not be created");
    cluster.create_topic("compacted", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    cluster.create_topic("dlq.other", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    for name in ["compacted", "other"] {
        assert!(cluster.queue(name).unwrap_err().to_string().contains("would lose jobs"));
    }

    let queue = cluster.queue(name).unwrap();
    assert!(cluster.topic(name).unwrap().config().to_properties().contains(&("retention.ms", "-1".to_owned())));
    let id = queue.job("only").push().wait().unwrap().id;
    let job = take(&queue);
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("");
    let without_letters = cluster.queue_with(name, QueueConfig::new().group(group)).unwrap();
    let errors = [
        queue.job("x").priority(Priority::High).push().wait().unwrap_err(),
        queue.job("x").unique("k").push().wait().unwrap_err(),
        queue.cron("c", "* * * * *", "UTC", "x").unwrap_err(),
        without_letters.status(id).unwrap_err(),
        without_letters.finished(id).wait().unwrap_err(),
        queue.cancel(id).unwrap_err(),
        queue.pause().unwrap_err(),
        queue.unfinished_jobs(1).unwrap_err(),
        queue.run_due(|_| ()).unwrap_err(),
        job.set_progress(1).unwrap_err(),
        job.set_result("x").unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("Kafka cluster does not support"), "{error}");
    }
    job.accept().wait().unwrap();
    assert_drained(&queue);
}

fn job_that_no_worker_claims_uses_no_attempt(cluster: &Cluster, name: &str) {
    let [idle, active] = [(); 2].map(|()| cluster.queue_with(name, config().max_attempts(1)).unwrap());
    idle.push("first").unwrap().wait().unwrap();
    take(&idle).accept().wait().unwrap();
    assert_drained(&idle); // it keeps the partition for now
    let pushed = idle.job("second").push().wait().unwrap();
    std::thread::sleep(Duration::from_secs(1));
    let job = take(&active);
    assert_eq!((job.id(), job.delivery_count()), (pushed.id, 1));
}

fn batch_of_another_producer_is_shared_with_other_handles(cluster: &Cluster, name: &str) {
    let [slow, other] = [(); 2].map(|()| cluster.queue(name).unwrap());
    let values: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    let producer = cluster.producer(ProducerConfig::new().linger(Duration::from_millis(500))).unwrap();
    producer.send_all(values.iter().map(|value| ProducerRecord::new(name, value))).unwrap().wait().unwrap();
    let held = take(&slow);
    let mut seen = BTreeSet::from([held.text().into_owned()]);
    for _ in 1..values.len() {
        let job = take(&other);
        assert!(job.delivery_count() == 1 && seen.insert(job.text().into_owned()));
        job.accept().wait().unwrap();
    }
    held.accept().wait().unwrap();
}

fn running_job_stays_with_its_worker_when_its_partition_moves(cluster: &Cluster, name: &str) {
    let [old, new] = [(); 2].map(|()| cluster.queue_with(name, config()).unwrap());
    old.push_all(["succeeds", "fails", "returns", "next"]).unwrap().wait().unwrap();
    let [succeeds, fails, returns] = [(); 3].map(|()| take(&old));
    let next = take(&new);
    assert_eq!(next.text(), "next");
    next.accept().wait().unwrap();
    assert!(new.take(Duration::from_secs(12)).unwrap().is_none(), "this is longer than a report lasts");
    succeeds.accept().wait().unwrap();
    fails.fail("busy").wait().unwrap();
    assert_eq!((old.close(Duration::ZERO).unwrap(), returns.is_cancelled(), new.len().unwrap()), (1, true, 2));
    let ran = Mutex::new(BTreeSet::new());
    new.work_until_empty(1, |job| {
        assert!(ran.lock().unwrap().insert(format!("{} {}", job.text(), job.delivery_count())))
    })
    .unwrap();
    assert_eq!(Vec::from_iter(ran.into_inner().unwrap()), ["fails 2", "returns 1"]);
}

fn dead_letters_are_listed_in_pages(cluster: &Cluster, name: &str) {
    cluster.create_topic(&format!("dlq.{name}"), 2, TopicConfig::new()).unwrap();
    let queue = cluster.queue(name).unwrap();
    queue.push_all(["job"; 7]).unwrap().wait().unwrap();
    queue.work_until_empty(7, |_| End::Reject(String::new())).unwrap();
    assert!(cluster.redrive(name, |_| true, Some(&format!("{name}.thalweg-state"))).is_err());
    let first = cluster.dead_letters_page(name, None, 5).unwrap();
    let second = cluster.dead_letters_page(name, first.last(), 5).unwrap();
    assert_eq!((second.len(), [first, second].concat()), (2, cluster.dead_letters(name).unwrap()));
}

fn rare_take_without_a_timeout_gets_every_job(cluster: &Cluster, name: &str) {
    let queue = cluster.queue(name).unwrap();
    queue.push_all(["1", "2", "3"]).unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    let (mut left, began) = (2, Instant::now());
    while 0 < left {
        assert!(began.elapsed() < TIMEOUT, "{left} jobs have not arrived");
        match queue.take(Duration::ZERO).unwrap() {
            Some(job) => {
                assert_eq!(job.delivery_count(), 1);
                job.accept().wait().unwrap();
                left -= 1;
            }
            None => std::thread::sleep(Duration::from_secs(3)), // longer than a claimed job is kept
        }
    }
}

fn every_job_of_a_topic_with_several_partitions_runs(cluster: &Cluster, name: &str) {
    cluster.create_topic(name, 4, TopicConfig::new()).unwrap();
    let queue = cluster.queue(name).unwrap();
    let push = || {
        for partition in 0..4 {
            queue.producer().send(ProducerRecord::new(name, "job").partition(partition)).unwrap().wait().unwrap();
        }
    };
    let run_job = || {
        let job = take(&queue);
        let partition = job.topic_partition().partition();
        job.accept().wait().unwrap();
        partition
    };
    push();
    let burst = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(run_job)).map(|worker| worker.join().unwrap()));
    assert_eq!(BTreeSet::from(burst), BTreeSet::from([0, 1, 2, 3]));
    push();
    assert_eq!(BTreeSet::from([(); 4].map(|()| run_job())), BTreeSet::from([0, 1, 2, 3]));
}

fn redrive_reads_the_original_of_a_letter_without_a_copy(cluster: &Cluster, name: &str) {
    let (queue, topic) = (cluster.queue(name).unwrap(), format!("dlq.{name}"));
    let id = queue.job("original").push().wait().unwrap().id;
    take(&queue).accept().wait().unwrap();
    // The second record does not exist, and the third one was in an earlier topic with this name.
    for (offset, timestamp) in [("0", "-1"), ("9", "-1"), ("0", "5")] {
        let origin =
            [("topic", name), ("group", name), ("partition", "0"), ("offset", offset), ("timestamp", timestamp)];
        let mut letter = thalweg::ConsumedRecord::new(thalweg::TopicPartition::new(name, 0), 0);
        letter.headers = origin.map(|(key, value)| (format!("__dlq.errors.{key}"), Some(value.into()))).into();
        queue.producer().send(ProducerRecord::forward(&topic, &letter)).unwrap().wait().unwrap();
    }
    let redriven = cluster.redrive(name, |_| true, None).unwrap();
    assert_eq!((redriven.sent, redriven.missing), (1, 2));
    let job = take(&queue);
    assert_eq!((&*job.text(), job.id()), ("original", id));
}

fn pushed_headers_cannot_set_the_id_or_the_attempts(cluster: &Cluster, name: &str) {
    let queue = cluster.queue(name).unwrap();
    for (key, value) in [("__retry.id", "1x3k9ab-lp0ql8w0-0-2"), ("__retry.attempts", "4"), ("__retry.probe", "")] {
        let (pushed, job) = (queue.job("").header(key, value).push().wait().unwrap(), take(&queue));
        assert_eq!((job.id(), job.delivery_count()), (pushed.id, 1));
        job.accept().wait().unwrap();
    }
}

/// Returns bytes that cannot be compressed.
pub(super) fn noise(len: usize) -> Vec<u8> {
    let states =
        std::iter::successors(Some(1_u64), |state| Some(state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1)));
    states.map(|state| (state >> 56) as u8).take(len).collect()
}

fn job_that_fits_neither_the_retry_topic_nor_the_dead_letters_stops_no_worker(cluster: &Cluster, name: &str) {
    let limited = |bytes| TopicConfig::new().retention(None).max_message_bytes(bytes);
    cluster.create_topic(&format!("{name}.thalweg-retry"), 10, limited(20_000)).unwrap();
    cluster.create_topic(&format!("dlq.{name}"), 1, limited(5000)).unwrap();
    let queue = cluster.queue_with(name, config().max_attempts(2)).unwrap();
    let jobs = [noise(30_000), noise(10_000), noise(10)];
    let ids = jobs.each_ref().map(|job| queue.job(job).push().wait().unwrap().id);
    queue.work_until_empty(1, |_| Err::<(), _>("not an image")).unwrap();
    let [unretried, retried, small] = ids.map(|id| end_of(&queue, id));
    assert!(
        unretried.starts_with("dead 1: the job cannot run again") && unretried.ends_with("not an image"),
        "{unretried}"
    );
    assert_eq!([retried, small], ["dead 2: not an image"; 2]);

    // Two letters have only a position, one in each topic.
    assert_eq!(cluster.redrive(name, |_| true, None).unwrap().sent, 3);
    let redriven =
        BTreeSet::from([(); 3].map(|()| take(&queue)).each_ref().map(|job| (job.id(), job.value().to_vec())));
    assert_eq!(redriven, ids.into_iter().zip(jobs).collect());
}

fn delayed_jobs_and_retries_are_shared_like_new_ones(cluster: &Cluster, name: &str) {
    cluster.create_topic(name, 3, TopicConfig::new().retention(None)).unwrap();
    let (queues, runs) = ([(); 3].map(|()| cluster.queue_with(name, config()).unwrap()), Mutex::new(Vec::new()));
    let shares = |run: &str| {
        [0, 1, 2].map(|handle| runs.lock().unwrap().iter().filter(|it| **it == (handle, run.to_owned())).count())
    };
    std::thread::scope(|scope| {
        for (handle, queue) in queues.iter().enumerate() {
            let runs = &runs;
            scope.spawn(move || {
                queue.work(2, |job| {
                    runs.lock().unwrap().push((handle, format!("{} {}", job.text(), job.delivery_count())));
                    if job.text() == "flaky" && job.delivery_count() == 1 { Err("busy") } else { Ok(()) }
                })
            });
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("all handles to join", || {
                queues[0].push("probe").unwrap().wait().is_ok() && !shares("probe 1").contains(&0)
            });
            for _ in 0..90 {
                queues[0].job("delayed").delay(Duration::from_secs(2)).push().wait().unwrap();
                queues[0].producer().send(ProducerRecord::new(name, "flaky").partition(0)).unwrap().wait().unwrap();
            }
            wait_until("all jobs", || {
                180 <= [shares("delayed 1"), shares("flaky 2")].concat().into_iter().sum::<usize>()
            });
        }));
        queues.iter().for_each(|queue| _ = queue.close(TIMEOUT));
        result.unwrap();
    });
    assert!(
        [shares("delayed 1"), shares("flaky 2")].concat().into_iter().all(|count| count <= 45),
        "{:?}",
        shares("delayed 1")
    );
}

fn refusal_of_a_topic_has_the_reason_of_the_broker(cluster: &Cluster, name: &str) {
    // Both kinds of cluster refuse this name, and only their own texts say with which topic it collides.
    cluster.create_topic(&format!("{name}.a"), 1, TopicConfig::new()).unwrap();
    let error = cluster.queue(&format!("{name}_a")).unwrap_err();
    assert!(!error.is_retriable() && error.to_string().contains("collides"), "{error}");
}
