//! Delivery in share groups: each record is accepted once, retried after a failure, or dead-lettered.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::queue::{
    AcknowledgeType, AcknowledgementMode, Deliveries, Delivery, End, ShareConsumer, ShareConsumerConfig,
    SharePartitionDescription, ShareRecordState, ShareTopicOrder,
};
use thalweg::scheduler::thread;
use thalweg::simulation::{Background, SimulatedClock, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, Durability, ErrorKind, FetchOptions, Offset, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{TestDir, eventually, in_virtual_time};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn config() -> ShareConsumerConfig {
    ShareConsumerConfig::new().group_id("g")
}

/// Appends `count` records whose values are their offsets to topic `t`, and creates the topic if necessary.
pub(crate) fn fill(broker: &Broker, count: usize) {
    if broker.topic("t").is_err() {
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    }
    let from = broker.partition(&partition()).unwrap().log_end().unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let values: Vec<_> = (0..count).map(|number| (from + number as Offset).to_string()).collect();
    producer.send_all(values.iter().map(|value| ProducerRecord::new("t", value))).unwrap().wait().unwrap();
}

pub(crate) fn partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

pub(crate) fn consumer(broker: &Broker, config: ShareConsumerConfig) -> ShareConsumer {
    let mut consumer = broker.share_consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

pub(crate) fn jobs(broker: &Broker, config: ShareConsumerConfig) -> Deliveries {
    consumer(broker, config).into_deliveries()
}

pub(crate) fn state(broker: &Broker) -> SharePartitionDescription {
    broker.share_group("g").unwrap().partitions[0].clone()
}

pub(crate) fn take(jobs: &Deliveries) -> Delivery {
    jobs.take(SECOND).unwrap().expect("a record should be available")
}

/// A data directory on a simulated disk and clock, which brokers can open repeatedly.
pub(crate) struct SimulatedDir {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) disk: SimulatedDisk,
}

impl SimulatedDir {
    pub(crate) fn new() -> Self {
        SimulatedDir { dir: tempfile::tempdir().unwrap(), disk: SimulatedDisk::new() }
    }

    pub(crate) fn open(&self) -> Broker {
        self.disk.open_broker(self.dir.path(), BrokerConfig::new().offsets_topic_num_partitions(1)).unwrap()
    }

    pub(crate) fn clock(&self) -> &SimulatedClock {
        self.disk.clock()
    }

    /// Advances the clock in steps of 100 ms, so that timers fire on time.
    pub(crate) fn advance(&self, broker: &Broker, time: Duration) {
        // Each reading advances the clock slightly, so the steps must not depend on what it shows.
        let mut left = time;
        while !left.is_zero() {
            let step = left.min(Duration::from_millis(100));
            left -= step;
            self.clock().advance(step);
            Background::of(broker).run_timers();
        }
    }
}

pub(crate) fn dead_letters(broker: &Broker) -> Vec<(BTreeMap<String, String>, Vec<u8>)> {
    let Ok(letters) = broker.partition(&TopicPartition::new("dlq.g", 0)) else { return Vec::new() };
    let records = letters.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
    let read = records.iter().map(|record| {
        let headers = record.headers().map(|header| (header.key().into_owned(), text(header.value()))).collect();
        (headers, record.value().unwrap().to_vec())
    });
    read.collect()
}

/// Defends D22.
#[test]
fn eight_workers_process_each_record_once() {
    let store = TestDir::new();
    let broker = store.open();
    let count: i64 = search_size(2000, 10_000);
    fill(&broker, count as usize);
    let jobs = jobs(&broker, config());
    let done = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                jobs.work(|job| {
                    let mut done = done.lock().unwrap();
                    done.push(job.offset());
                    if done.len() == count as usize {
                        let jobs = jobs.clone();
                        scope.spawn(move || jobs.close(60 * SECOND).unwrap());
                    }
                })
                .unwrap()
            });
        }
    });
    let mut done = done.into_inner().unwrap();
    done.sort_unstable();
    assert!(done.into_iter().eq(0..count));
    let state = state(&broker);
    assert_eq!((state.start, state.end, state.backlog, state.in_hand), (count, count, Some(0), 0));
}

#[test]
fn backlog_excludes_records_accepted_out_of_order() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 10);
    let pool = jobs(&broker, config());
    let mut taken: Vec<_> = (0..10).map(|_| take(&pool)).collect();
    let first = taken.remove(0);
    for job in taken {
        job.accept().wait().unwrap();
    }
    let held = state(&broker);
    assert_eq!((held.start, held.end, held.backlog, held.in_hand), (0, 10, Some(1), 1));
    first.accept().wait().unwrap();
    assert_eq!((state(&broker).start, state(&broker).backlog), (10, Some(0)));
}

#[test]
fn retry_backoff_grows_and_survives_restart() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config());
    drop(take(&pool));
    world.advance(&broker, Duration::from_millis(890));
    assert!(pool.try_take().unwrap().is_none(), "the backoff has not elapsed");
    world.advance(&broker, Duration::from_millis(220));
    assert_eq!(take(&pool).delivery_count(), 2); // dropping the delivery fails it again
    let mut wait = 17 * SECOND;
    for count in 3..=4 {
        world.advance(&broker, wait);
        assert_eq!(take(&pool).delivery_count(), count);
        wait = 5 * wait + 10 * SECOND;
    }
    drop(pool);
    broker.close().unwrap();
    // The next backoff is 256 seconds, plus or minus 10 %.
    world.clock().advance(100 * SECOND);
    let broker = world.open();
    let pool = jobs(&broker, config());
    world.advance(&broker, 130 * SECOND);
    assert!(pool.try_take().unwrap().is_none());
    world.advance(&broker, 52 * SECOND);
    assert_eq!(take(&pool).delivery_count(), 5);
}

#[test]
fn postponed_record_stays_delayed_across_restart_and_wall_clock_change() {
    let world = SimulatedDir::new();
    let day = 24 * 3600 * SECOND;
    for (clock_jump, waits) in [(0, 2 * day), (-400 * 24 * 3600 * 1000, 3 * day)] {
        let broker = world.open();
        fill(&broker, 1);
        take(&jobs(&broker, config())).postpone(3 * day).wait().unwrap();
        broker.close().unwrap();
        world.clock().advance(day);
        world.clock().set_wall_clock(clock_jump);
        let broker = world.open();
        let pool = jobs(&broker, config());
        world.clock().advance(waits - SECOND);
        Background::of(&broker).run_timers();
        assert!(pool.try_take().unwrap().is_none(), "the record is not due yet");
        world.clock().advance(SECOND);
        Background::of(&broker).run_timers();
        take(&pool).accept().wait().unwrap();
        broker.close().unwrap();
    }
}

#[test]
fn handler_panic_fails_record_and_worker_continues() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 3);
    let jobs = jobs(&broker, config().share_retry_backoff(Duration::from_millis(1)));
    let mut seen = Vec::new();
    jobs.work(|job| {
        seen.push((job.offset(), job.delivery_count()));
        assert!(job.offset() != 0 || job.delivery_count() == 2, "intentional panic in a test handler");
        if seen.len() == 4 {
            let jobs = jobs.clone();
            thread::spawn(move || jobs.close(60 * SECOND).unwrap());
        }
    })
    .unwrap();
    seen.sort_unstable();
    assert_eq!(seen, [(0, 1), (0, 2), (1, 1), (2, 1)]);
}

#[test]
fn record_is_dead_lettered_at_delivery_count_limit() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 2);
    let pool = jobs(&broker, config());
    for count in 1..=5 {
        let job = take(&pool);
        assert_eq!((job.offset(), job.delivery_count()), (0, count));
        job.fail("x").wait().unwrap();
        if count == 1 {
            take(&pool).accept();
        }
        world.advance(&broker, SECOND * 11 * (count as u32).pow(4) / 10);
    }
    let letters = dead_letters(&broker);
    let [(headers, value)] = &letters[..] else { panic!("{letters:?}") };
    assert_eq!(value, b"0");
    let header = |name: &str| headers[&format!("__dlq.errors.{name}")].as_str();
    let found = ["topic", "partition", "offset", "group", "delivery.count", "message"].map(header);
    assert_eq!(found, ["t", "0", "0", "g", "5", "x"]);
    assert!(header("timestamp").parse::<i64>().unwrap() > 0);
    assert_eq!((state(&broker).start, state(&broker).dead_letters), (2, 1));
}

#[test]
fn rejected_record_is_dead_lettered_and_not_redelivered() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config());
    take(&pool).reject("no such address").wait().unwrap();
    while state(&broker).start == 0 {
        thread::yield_now();
    }
    let letters = dead_letters(&broker);
    assert_eq!(letters.len(), 1);
    assert_eq!(letters[0].0["__dlq.errors.delivery.count"], "1");
    assert_eq!(letters[0].0["__dlq.errors.message"], "no such address");
    assert!(pool.try_take().unwrap().is_none());
}

#[test]
fn postpone_does_not_increase_delivery_count() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config());
    for _ in 0..100 {
        let job = take(&pool);
        assert_eq!(job.delivery_count(), 1);
        job.postpone(Duration::ZERO);
    }
    take(&pool).accept();
    assert_eq!(state(&broker).start, 1);
}

/// Defends D22.
#[test]
fn accept_after_lock_expiry_is_rejected() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config().max_poll_interval(SECOND).share_retry_backoff(Duration::ZERO));
    let late = take(&pool);
    world.advance(&broker, SECOND + Duration::from_millis(1));
    let second = take(&pool);
    assert_eq!(second.delivery_count(), 2);
    let error = late.accept().wait().unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::InvalidRecordState { offset: 0 });
    assert_eq!((error.kafka_code(), state(&broker).start), (121, 0));
    second.accept().wait().unwrap();
    assert_eq!((state(&broker).start, state(&broker).expired), (1, 1));
}

#[test]
fn renew_extends_acquisition_lock() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config().max_poll_interval(SECOND));
    let job = take(&pool);
    for _ in 0..10 {
        world.advance(&broker, SECOND / 2);
        job.renew().unwrap();
    }
    assert_eq!(state(&broker).in_hand, 1);
    job.accept().wait().unwrap();
    assert_eq!((state(&broker).start, state(&broker).acquired), (1, 1));
}

#[test]
fn slow_record_does_not_block_later_records() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 3000);
    let pool = jobs(&broker, config());
    let slow = take(&pool);
    let mut accepted = 0;
    while let Some(job) = pool.try_take().unwrap() {
        job.accept();
        accepted += 1;
    }
    assert_eq!((accepted, slow.offset(), state(&broker).start), (2999, 0, 0));
    // The limit of 2000 record locks counts only acquired records.
    fill(&broker, 3000);
    let held: Vec<_> = std::iter::from_fn(|| pool.try_take().unwrap()).collect();
    assert_eq!(held.len(), 1999);
}

/// Defends D21.
#[test]
fn records_acquired_by_killed_process_are_redelivered_immediately() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 8);
    let pool = jobs(&broker, config());
    let held: Vec<_> = (0..8).map(|_| take(&pool)).collect();
    world.disk.kill();
    drop((held, pool));
    drop(broker);
    world.disk.restart();
    let broker = world.open();
    let pool = jobs(&broker, config());
    let again: Vec<_> = (0..8).map(|_| pool.try_take().unwrap().unwrap()).collect();
    assert!(again.iter().map(|job| (job.offset(), job.delivery_count())).eq((0..8).map(|offset| (offset, 2))));
}

/// The kill is simulated here. The `process_kill` tests use a real one.
#[test]
fn poison_record_that_kills_process_is_isolated_and_dead_lettered() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 20);
    drop(jobs(&broker, config()));
    broker.close().unwrap();
    let (mut ends, mut done) = (0, Vec::new());
    loop {
        let broker = world.open();
        let pool = jobs(&broker, config());
        Background::of(&broker).run_timers();
        // Simulate eight workers whose jobs take equally long.
        let mut held = Vec::new();
        let has_ended = loop {
            while held.len() < 8
                && let Some(job) = pool.try_take().unwrap()
            {
                held.push(job);
            }
            if held.is_empty() {
                break false;
            }
            let job = held.remove(0);
            if job.offset() == 3 {
                held.push(job);
                break true;
            }
            done.push(job.offset());
            job.accept();
        };
        if !has_ended {
            assert_eq!(dead_letters(&broker).len(), 1);
            assert_eq!(dead_letters(&broker)[0].0["__dlq.errors.message"], "the process ended during delivery 5");
            break;
        }
        ends += 1;
        world.disk.kill();
        drop((held, pool));
        drop(broker);
        world.disk.restart();
    }
    done.sort_unstable();
    assert!(done.into_iter().eq((0..20).filter(|offset| *offset != 3)));
    assert_eq!(ends, 5);
}

#[test]
fn poison_record_is_isolated_from_its_batch_and_dead_lettered() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 500);
    let explicit = config().share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut consumer = consumer(&broker, explicit);
    let (mut lens, mut accepted) = (Vec::new(), 0);
    loop {
        let records = consumer.poll(Duration::from_millis(20)).unwrap();
        if records.is_empty() {
            break;
        }
        lens.push(records.len());
        let fails = records.iter().any(|record| record.offset() == 7);
        for record in &records {
            let end = if fails { AcknowledgeType::Release } else { AcknowledgeType::Accept };
            accepted += usize::from(!fails);
            consumer.acknowledge(&record, end).unwrap();
        }
    }
    assert_eq!((&lens[..3], lens.len(), accepted), (&[500, 500, 500][..], 3 + 501, 499));
    assert!(lens[3..].iter().all(|len| *len == 1));
    while state(&broker).start < 500 {
        thread::yield_now();
    }
    assert_eq!(dead_letters(&broker)[0].0["__dlq.errors.offset"], "7");
}

#[test]
fn broker_close_releases_acquired_records_without_counting_delivery() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 3);
    let pool = jobs(&broker, config());
    let held: Vec<_> = (0..3).map(|_| take(&pool)).collect();
    broker.close().unwrap();
    for job in held {
        assert_eq!(*job.accept().wait().unwrap_err().kind(), ErrorKind::Closed);
    }
    assert_eq!(*pool.take(SECOND).unwrap_err().kind(), ErrorKind::Closed);
    drop(pool);
    let broker = store.open();
    let pool = jobs(&broker, config());
    assert_eq!([take(&pool), take(&pool), take(&pool)].map(|job| job.delivery_count()), [1; 3]);
}

#[test]
fn graceful_close_waits_for_running_jobs() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 100);
    let pool = jobs(&broker, config());
    let started = AtomicUsize::new(0);
    let (go, wait) = std::sync::mpsc::channel::<()>();
    let wait = Mutex::new(wait);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                pool.work(|_| {
                    started.fetch_add(1, Ordering::SeqCst);
                    let _ = wait.lock().unwrap().recv();
                })
                .unwrap()
            });
        }
        while started.load(Ordering::SeqCst) < 4 {
            thread::yield_now();
        }
        let probe = take(&pool);
        let closing = scope.spawn(|| pool.close(60 * SECOND).unwrap());
        eventually("the start of the close", || probe.is_cancelled());
        probe.accept().detach();
        (0..4).for_each(|_| go.send(()).unwrap());
        assert_eq!(closing.join().unwrap(), 0);
    });
    assert!(pool.try_take().unwrap().is_none());
    let state = state(&broker);
    assert_eq!((started.load(Ordering::SeqCst), state.in_hand), (4, 0));
}

#[test]
fn close_releases_jobs_that_outlast_grace_period() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 2);
    let pool = jobs(&broker, config());
    let stuck = take(&pool);
    assert_eq!(pool.close(Duration::from_millis(1)).unwrap(), 1);
    assert!(matches!(stuck.accept().wait().unwrap_err().kind(), ErrorKind::InvalidRecordState { .. }));
    drop(pool);
    let pool = jobs(&broker, config());
    assert_eq!(take(&pool).delivery_count(), 1);
}

#[test]
fn implicit_acknowledgement_mode_accepts_records_of_previous_poll() {
    let world = SimulatedDir::new();
    for (polls, expected) in [(1, 0), (2, 2)] {
        let broker = world.open();
        if polls == 1 {
            fill(&broker, 6);
        }
        let mut member = consumer(&broker, config().max_poll_records(2));
        let polled = (0..polls).map(|_| member.poll(SECOND).unwrap().iter().next().unwrap().offset());
        assert_eq!(polled.collect::<Vec<_>>(), (0..polls).map(|poll| 2 * poll as Offset).collect::<Vec<_>>());
        world.disk.kill();
        drop(member);
        drop(broker);
        world.disk.restart();
        let broker = world.open();
        let mut member = consumer(&broker, config().max_poll_records(2));
        let records = member.poll(SECOND).unwrap();
        let first = records.iter().next().unwrap();
        assert_eq!((first.offset(), first.delivery_count()), (expected, Some(polls as i16 + 1 - expected as i16 / 2)));
        world.disk.kill();
        drop((records, member));
        drop(broker);
        world.disk.restart();
        let broker = world.open(); // resets the group for the next round
        Background::of(&broker).run_timers();
        broker.delete_group("g").unwrap();
        broker.close().unwrap();
    }
}

#[test]
fn explicit_acknowledgement_mode_requires_acknowledging_every_polled_record() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 10);
    let explicit = config().share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut member = consumer(&broker, explicit.clone());
    let records = member.poll(SECOND).unwrap();
    assert_eq!(records.len(), 10);
    for record in records.iter().skip(1) {
        member.acknowledge(&record, AcknowledgeType::Accept).unwrap();
    }
    assert!(matches!(member.poll(SECOND).unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    member.acknowledge_offset(&partition(), 0, AcknowledgeType::Accept).unwrap();
    let unknown = member.acknowledge_offset(&partition(), 10, AcknowledgeType::Accept).unwrap_err();
    assert!(unknown.to_string().contains("did not return the record at offset 10 of t-0"), "{unknown}");
    // All locks have expired, so no acknowledgement takes effect.
    world.advance(&broker, 31 * SECOND);
    let outcome = member.commit_sync().unwrap();
    assert!(matches!(outcome[0].1.as_ref().unwrap_err().kind(), ErrorKind::InvalidRecordState { .. }));
    assert_eq!(state(&broker).backlog, Some(10));
    world.advance(&broker, 2 * SECOND);
    let records = member.poll(SECOND).unwrap();
    assert!(records.iter().all(|record| record.delivery_count() == Some(2)) && records.len() == 10);
    for record in records.iter() {
        member.acknowledge(&record, AcknowledgeType::Accept).unwrap();
    }
    assert!(member.poll(Duration::ZERO).unwrap().is_empty());
    assert_eq!(state(&broker).start, 10);
}

#[test]
fn renewed_record_is_returned_by_next_poll() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 3);
    let explicit = config().share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut member = consumer(&broker, explicit);
    let records = member.poll(SECOND).unwrap();
    for record in &records {
        let end = if record.offset() == 1 { AcknowledgeType::Renew } else { AcknowledgeType::Accept };
        member.acknowledge(&record, end).unwrap();
    }
    let renewed = member.poll(SECOND).unwrap();
    let found: Vec<_> = renewed.iter().map(|record| (record.offset(), record.delivery_count())).collect();
    assert_eq!((found, state(&broker).backlog), (vec![(1, Some(1))], Some(1)));
    member.acknowledge_offset(&partition(), 1, AcknowledgeType::Accept).unwrap();
    member.close().unwrap();
    assert_eq!(state(&broker).start, 3);
}

/// Defends D21.
#[test]
fn records_deleted_before_being_acknowledged_count_as_lost() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 10);
    let pool = jobs(&broker, config());
    let held = take(&pool);
    broker.partition(&partition()).unwrap().delete_records(5).unwrap();
    let state = state(&broker);
    assert_eq!((state.lost, state.start, state.in_hand), (5, 5, 0));
    held.accept().wait().unwrap();
    assert_eq!(take(&pool).offset(), 5);
}

#[test]
fn retention_keeps_records_until_they_are_accepted() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open();
        let topic = TopicConfig::new().retention(Some(Duration::ZERO)).retention_share_hold(true);
        broker.create_topic("t", 1, topic.internal_segment_bytes(1000)).unwrap();
        for _ in 0..10 {
            fill(&broker, 20);
        }
        thread::sleep(Duration::from_millis(2)); // older than retention.ms
        let log_start = || broker.partition(&partition()).unwrap().log_start().unwrap();
        broker.enforce_retention().unwrap();
        assert_eq!(log_start(), 0, "no record has been accepted yet");
        let pool = jobs(&broker, config());
        for offset in 0..200 {
            let job = take(&pool);
            if offset == 100 {
                broker.enforce_retention().unwrap();
                assert!((50..=100).contains(&log_start()), "{}", log_start());
            }
            job.accept();
        }
        broker.enforce_retention().unwrap();
        assert_eq!((log_start(), state(&broker).lost), (200, 0));
    });
}

#[test]
fn too_many_pending_retries_pause_delivery_of_new_records() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 200);
    let pool = jobs(&broker, config().share_partition_max_waiting_records(100));
    let mut failed = 0;
    while let Some(job) = pool.try_take().unwrap() {
        job.fail("busy");
        failed += 1;
    }
    let state = state(&broker);
    assert_eq!((failed, state.waiting, state.is_held_up), (100, 100, true));
    let records = broker.share_records("g", &partition()).unwrap();
    assert!(records.iter().all(|record| record.state == ShareRecordState::Waiting && record.reason.is_some()));
    world.advance(&broker, 2 * SECOND);
    assert_eq!(take(&pool).delivery_count(), 2, "due retries should still be delivered");
}

#[test]
fn member_with_different_group_settings_is_rejected() {
    let store = TestDir::new();
    let broker = store.open();
    let first = broker.share_consumer(config()).unwrap();
    let error = broker.share_consumer(config().share_delivery_count_limit(7)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }));
    assert!(error.to_string().contains("share.delivery.count.limit"), "{error}");
    drop(first);
    broker.share_consumer(config().share_delivery_count_limit(7)).unwrap();
}

#[test]
fn handler_return_value_determines_how_record_is_acknowledged() {
    let store = TestDir::new();
    let broker = store.open();
    fill(&broker, 4);
    let pool = jobs(&broker, config().errors_deadletterqueue_topic_name(""));
    let mut seen = Vec::new();
    let mut handle = |job: &Delivery| {
        seen.push((job.offset(), job.delivery_count()));
        if seen.len() == 5 {
            let pool = pool.clone();
            thread::spawn(move || pool.close(60 * SECOND).unwrap());
        }
        match job.offset() {
            1 if job.delivery_count() == 1 && seen.len() < 3 => Ok(End::Postpone(Duration::ZERO)),
            2 => Ok(End::Reject("never".to_owned())),
            _ => Ok::<_, std::io::Error>(End::Accept),
        }
    };
    pool.work(&mut handle).unwrap();
    seen.sort_unstable();
    assert_eq!(seen, [(0, 1), (1, 1), (1, 1), (2, 1), (3, 1)]);
    assert_eq!(state(&broker).start, 4);
}

#[test]
fn system_suspend_does_not_expire_acquisition_lock() {
    let world = SimulatedDir::new();
    let broker = world.open();
    fill(&broker, 1);
    let pool = jobs(&broker, config().max_poll_interval(SECOND));
    let job = take(&pool);
    world.clock().advance(3600 * SECOND); // simulates a system suspend
    Background::of(&broker).run_timers();
    assert_eq!(state(&broker).in_hand, 1);
    world.advance(&broker, 2 * SECOND);
    assert!(job.accept().wait().is_err(), "the lock should still expire after the resume");
}

#[test]
fn share_consumer_reads_topics_in_configured_order() {
    for (order, expected) in [(ShareTopicOrder::Rotate, "abab"), (ShareTopicOrder::Subscription, "aabb")] {
        let store = TestDir::new();
        let broker = store.open();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for topic in ["b", "a"] {
            broker.create_topic(topic, 1, TopicConfig::new().durability(Durability::Os)).unwrap();
            for _ in 0..2 {
                producer.send(ProducerRecord::new(topic, "v")).unwrap().wait().unwrap();
            }
        }
        let mut consumer = broker.share_consumer(config().share_topic_order(order)).unwrap();
        consumer.subscribe(&["a", "b"]).unwrap();
        let pool = consumer.into_deliveries();
        let topics: String = (0..4).map(|_| take(&pool).topic().to_owned()).collect();
        assert_eq!(topics, expected);
    }
}
