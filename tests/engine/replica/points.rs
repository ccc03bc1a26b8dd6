//! What points contain, and what they cost.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use thalweg::queue::{End, QueueConfig};
use thalweg::{CleanupPolicy, FetchOptions, IsolationLevel, ProducerConfig, ProducerRecord, TopicPartition};

use super::*;
use crate::support::{block_on, consumer, no_fsync, producer, tp};

/// Calls `step` on another thread again and again, and flushes meanwhile. Returns each point with the steps before its flush.
fn points_during(broker: &Broker, step: impl Fn(usize) + Sync) -> Vec<(Timestamp, usize)> {
    let (is_done, steps) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let stepping = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                step(steps.load(Ordering::SeqCst));
                steps.fetch_add(1, Ordering::SeqCst);
            }
        });
        let mut points = Vec::<(_, usize)>::new();
        while points.len() < 12 && !stepping.is_finished() {
            let before = steps.load(Ordering::SeqCst);
            if points.last().is_none_or(|(_, last)| *last < before) {
                points.push((flush(broker), before));
            }
            thread::yield_now();
        }
        is_done.store(true, Ordering::Relaxed);
        points
    })
}

/// Scenario 1. `cut_tests` has the same for checkpoints.
#[test]
fn first_topic_is_level_with_the_second_or_one_record_ahead() {
    let rig = Rig::new();
    let broker = Broker::open_with(rig.path("data"), rig.config()).unwrap();
    // The names sort against the order of the writes, with other topics in between.
    ["z", "m", "n", "a"].iter().for_each(|name| _ = broker.create_topic(name, 20, no_fsync()).unwrap());
    let producer = producer(&broker);
    let send = |topic| producer.send(ProducerRecord::new(topic, "v").partition(0)).unwrap().wait().unwrap();
    for (time, steps) in points_during(&broker, |_| _ = ["z", "a"].map(send)) {
        let copy = rig.restore(&RestoreOptions::new().at(time)).unwrap();
        let [first, second] =
            ["z", "a"].map(|it| copy.partition(&TopicPartition::new(it, 0)).unwrap().log_end().unwrap());
        assert!(steps as i64 <= second && (0..=1).contains(&(first - second)), "{steps}, {first}, {second}");
    }
}

/// Scenario 2.
#[test]
fn no_point_has_half_a_transaction_or_loses_a_job() {
    let rig = Rig::new();
    let broker = Broker::open_with(rig.path("data"), rig.config()).unwrap();
    broker.create_topic("t", 2, no_fsync()).unwrap();
    let (queue, producer) =
        (broker.queue("q").unwrap(), broker.producer(ProducerConfig::new().transactional_id("id")).unwrap());
    producer.init_transactions().unwrap();
    let reject_all = |queue: &thalweg::queue::Queue| {
        while let Some(job) = queue.take(Duration::ZERO).unwrap() {
            job.end(End::Reject("no".to_owned())).wait().unwrap();
        }
    };
    let points = points_during(&broker, |step| {
        producer.begin_transaction().unwrap();
        (0..2).for_each(|number| {
            _ = producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().wait().unwrap()
        });
        if step % 3 == 2 { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
        queue.job(step.to_string()).delay(Duration::from_millis(step as u64 % 3)).push().wait().unwrap();
        reject_all(&queue);
    });
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    rig.disk.clock().set_wall_clock(now - rig.disk.clock().timestamp());
    for (time, steps) in points {
        let copy = rig.restore(&RestoreOptions::new().at(time)).unwrap();
        let committed = [0, 1].map(|number| {
            let (partition, options) = (
                copy.partition(&tp(number)).unwrap(),
                FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted),
            );
            assert_eq!(partition.last_stable_offset().unwrap(), partition.log_end().unwrap());
            partition.fetch(0, &options).unwrap().decode(true).unwrap().iter().count()
        });
        assert!(committed[0] == committed[1] && steps - steps / 3 <= committed[0], "{committed:?} after {steps}");
        let queue = copy.queue("q").unwrap();
        for _ in 0..2 {
            rig.disk.clock().advance(MINUTE);
            Background::of(&copy).run_due();
            reject_all(&queue);
        }
        Background::of(&copy).run_due();
        let dead: Vec<_> = copy
            .dead_letters("q")
            .unwrap()
            .into_iter()
            .filter_map(|letter| letter.letter.value.map(|value| value.to_vec()))
            .collect();
        assert!((0..steps).all(|step| dead.contains(&step.to_string().into_bytes())), "{steps}");
    }
}

/// Scenario 8.
#[test]
fn each_point_has_its_own_state_of_a_compacted_deleted_and_recreated_topic() {
    let rig = Rig::new();
    let mut broker = rig.open("data");
    let mut states = Vec::new();
    for round in 0..3 {
        broker.delete_topic("t").unwrap();
        states.push((flush(&broker), None));
        let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(300);
        broker.create_topic("t", 1, config).unwrap();
        for number in 0..20 {
            let (key, value) = ((number % 3).to_string(), format!("{round}.{number:02}"));
            producer(&broker).send(ProducerRecord::new("t", &value).key(&key)).unwrap().wait().unwrap();
            if number % 7 == 6 {
                states.push((flush(&broker), Some(values(&broker))));
                Background::of(&broker).flush();
                assert!(0 < broker.compact_now().unwrap().records_removed);
                if round == 1 {
                    rig.disk.kill_broker(broker); // so that the next writer finds rewritten segments under the same names
                    broker = rig.open("data");
                }
                states.push((flush(&broker), Some(values(&broker))));
            }
        }
    }
    for (time, state) in states {
        let copy = rig.restore(&RestoreOptions::new().at(time)).unwrap();
        assert_eq!(copy.topic("t").is_ok().then(|| values(&copy)), state);
    }
    rig.assert_intact();
}

/// Scenario 9. A consumer with automatic commits is not idle: it renews its offsets eight times in `offsets.retention.minutes`.
#[test]
fn idle_day_with_a_worker_and_a_consumer_makes_no_put() {
    let rig = Rig::new();
    let broker = rig.open("data");
    let queue = broker.queue_with("q", QueueConfig::new().outcome_retention(MINUTE)).unwrap();
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    send_each(&broker, ["v"]);
    queue.push("job").unwrap().wait().unwrap();
    let mut idle = |time: Duration, step: Duration| {
        let before = broker.stats().replica.unwrap();
        for _ in 0..time.as_secs() / step.as_secs() {
            rig.disk.clock().advance(step);
            queue.run_due(|_| ()).unwrap();
            consumer.poll(Duration::ZERO).unwrap();
            Background::of(&broker).run().unwrap();
            Background::of(&broker).replicate();
        }
        let after = broker.stats().replica.unwrap();
        (after.puts - before.puts, after.requests - before.requests)
    };
    idle(10 * DAY, 4 * MINUTE);
    assert_eq!(idle(DAY, 4 * MINUTE), (0, 2 * 24), "{:?}", rig.replica().points());
    assert_eq!(broker.stats().replica.unwrap().lag, Duration::ZERO);
}

#[test]
fn requests_do_not_grow_with_the_partitions() {
    let requests = [1, 100].map(|partitions| {
        let rig = Rig::new();
        let broker = rig.open("data");
        broker.create_topic("wide", partitions, no_fsync()).unwrap();
        let producer = producer(&broker);
        for _ in 0..5 {
            (0..partitions).for_each(|it| {
                _ = producer.send(ProducerRecord::new("wide", "v").partition(it)).unwrap().wait().unwrap()
            });
            rig.pass(&broker, SECOND, 1);
        }
        assert_eq!(rig.replica().points().unwrap().len(), 5);
        broker.stats().replica.unwrap().requests
    });
    assert_eq!(requests[0], requests[1]);
}

#[test]
fn manifests_bound_the_increments_and_merge_small_packs() {
    let rig = Rig::new();
    let broker = rig.open_with("data", rig.config().replica_interval(2 * MINUTE));
    let sent: Vec<_> = (0..200).map(|number| number.to_string()).collect();
    for value in &sent {
        send_each(&broker, [value]);
        rig.pass(&broker, 2 * MINUTE, 1);
    }
    let count = |kind| rig.objects().keys().filter(|name| name.contains(kind)).count();
    assert_eq!((count("manifests"), count("increments")), (34, 166));
    // Only a few of the packs are still needed, so the newest point restores without the others.
    let packs: Vec<_> = rig.objects().into_iter().filter(|(name, _)| name.contains("packs")).collect();
    let needed = packs.iter().filter(|(name, content)| {
        fs::remove_file(rig.path("replica").join(name)).unwrap();
        let is_needed = rig.values_at(i64::MAX).is_err();
        fs::write(rig.path("replica").join(name), content).unwrap();
        is_needed
    });
    assert!((1..=6).contains(&needed.count()));
    assert_eq!(rig.newest_values(), sent);
}

#[test]
fn large_changes_go_into_packs_that_a_restart_and_a_takeover_reuse() {
    let rig = Rig::new();
    let open = |name| Broker::open_with(rig.path(name), rig.config()).unwrap();
    let broker = open("data");
    broker.create_topic("t", 1, no_fsync().max_message_bytes(20 << 20)).unwrap();
    flush(&broker);
    let sent = ["a".repeat(17 << 20), "b".repeat(5 << 20)];
    let producer = broker.producer(ProducerConfig::new().max_request_size(20 << 20)).unwrap();
    sent.iter().for_each(|value| _ = producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap());
    broker.close().unwrap();
    assert!(rig.objects().values().all(|object| object.len() < (16 << 20) + 100));
    Replica::open(rig.path("replica")).unwrap().restore(rig.path("copy"), &RestoreOptions::new()).unwrap();
    for name in ["data", "copy"] {
        let broker = open(name);
        broker.replica().unwrap().take_over(MINUTE).unwrap();
        assert!(broker.stats().replica.unwrap().uploaded_bytes < 10_000, "{name}");
        assert!(values(&broker) == sent);
    }
}

/// Defends D37.
#[test]
fn close_and_async_flush_include_what_was_acknowledged() {
    let rig = Rig::new();
    let broker = Broker::open_with(rig.path("data"), rig.config().replica_interval(DAY)).unwrap();
    broker.create_topic("t", 1, no_fsync().retention(None)).unwrap();
    send_each(&broker, ["flushed"]);
    block_on(broker.replica().unwrap().flush_async(MINUTE)).unwrap();
    assert_eq!(rig.newest_values(), ["flushed"]);
    let mut reader = consumer(&broker, "g");
    reader.commit_sync_offsets(&[(tp(0), thalweg::OffsetAndMetadata::new(1))]).unwrap();
    let lingering = broker.producer(ProducerConfig::new().linger(MINUTE)).unwrap();
    let (_ack, replica) =
        (lingering.send(ProducerRecord::new("t", "at the close")).unwrap(), broker.replica().unwrap());
    broker.close().unwrap();
    let copy = rig.restore(&RestoreOptions::new()).unwrap();
    assert_eq!(values(&copy), ["flushed", "at the close"]);
    assert_eq!(copy.group("g").unwrap().offsets.len(), 1);
    assert_eq!(
        [replica.flush(MINUTE).unwrap_err(), block_on(replica.fenced())].map(|it| it.kind().clone()),
        [const { ErrorKind::Closed }; 2]
    );
}

#[test]
fn corrupt_segment_stops_new_points_and_is_reported() {
    let rig = Rig::new();
    let broker = rig.open("data");
    publish(&broker, "good");
    send_each(&broker, ["will be damaged"]);
    let segment = rig.path("data/t-0/00000000000000000000.log");
    let at = fs::read(&segment).unwrap().windows(7).position(|bytes| bytes == b"damaged").unwrap();
    crate::support::overwrite(&segment, at, b"x");
    assert!(fails_as(try_flush(&broker), ReplicaFailure::Source).contains("t-0"));
    assert!(broker.stats().replica.unwrap().last_error.unwrap().1.contains("corrupt"));
    assert_eq!(rig.newest_values(), ["good"]);
}
