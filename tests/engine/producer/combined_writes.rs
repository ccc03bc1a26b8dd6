//! Under sustained load, full batches wait for each other and are written together.
//!
//! The simulated clock stands still, so every batch fills quickly unless a test advances it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Ack, Broker, BrokerConfig, CleanupPolicy, Durability, ErrorKind, Offset, Producer, ProducerConfig, ProducerRecord,
    StoreFullPolicy, TimestampType, TopicConfig,
};

use crate::support::{block_on, tp};

/// The number of records after which the load counts as sustained. Each record fills a batch.
const WARM_UP: Offset = 20;
const RECORD_BYTES: usize = 16 << 10;
const ENOSPC: i32 = 28;
const LIMIT: u64 = 8 << 20;

struct Fixture {
    producer: Producer,
    broker: Broker,
    disk: SimulatedDisk,
    data: PathBuf,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn under_load(topic: TopicConfig, config: ProducerConfig) -> Self {
        Self::with_broker(BrokerConfig::new(), topic, config)
    }

    fn with_broker(broker: BrokerConfig, topic: TopicConfig, config: ProducerConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, broker).unwrap();
        broker.create_topic("t", 1, topic).unwrap();
        let producer = broker.producer(config.linger(Duration::from_secs(60))).unwrap();
        let fixture = Fixture { producer, broker, disk, data, _dir: dir };
        fixture.send(0..10);
        assert_eq!(fixture.log_end(), 10, "the first full batches must be written at once");
        fixture.send(10..WARM_UP);
        fixture.producer.flush().unwrap();
        fixture
    }

    /// Returns a store with a limit in which five batches are deferred, and a second producer for the topic `other`.
    fn with_limit(policy: StoreFullPolicy, other: TopicConfig) -> (Self, Producer) {
        let config = BrokerConfig::new().store_max_bytes(Some(LIMIT)).store_full_policy(policy);
        let fixture = Fixture::with_broker(config, os(), ProducerConfig::new());
        fixture.send(WARM_UP..WARM_UP + 5);
        assert_eq!(fixture.log_end(), WARM_UP);
        fixture.broker.create_topic("other", 1, other).unwrap();
        let other = fixture.broker.producer(ProducerConfig::new().linger(Duration::from_secs(60))).unwrap();
        (fixture, other)
    }

    /// Sends `record` until the store refuses it. Returns the size of the store after all deferred batches are written.
    fn fill(&self, producer: &Producer, record: ProducerRecord<'_>) -> u64 {
        let send = || producer.send(record.clone()).and_then(Ack::wait);
        let error = std::iter::repeat_with(send).find_map(Result::err).unwrap();
        assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
        self.producer.flush().unwrap();
        self.broker.stats().bytes
    }

    fn send(&self, numbers: std::ops::Range<Offset>) -> Vec<Ack> {
        numbers
            .map(|number| self.producer.send(ProducerRecord::new("t", &[number as u8; RECORD_BYTES])).unwrap())
            .collect()
    }

    fn log_end(&self) -> Offset {
        self.broker.partition(&tp(0)).unwrap().log_end().unwrap()
    }

    fn stored_after_power_cut(&self, survival: Survival) -> Vec<Offset> {
        let dir = tempfile::tempdir().unwrap();
        let after = dir.path().join("after");
        let cut = Cut { at: self.disk.operations(), survival, seed: 0 };
        assert!(self.disk.cut(&cut).write(&self.data, &after).unwrap());
        stored_in(&after)
    }
}

/// Returns the numbers of the records in a directory.
fn stored_in(data: &Path) -> Vec<Offset> {
    let broker = Broker::open(data).unwrap();
    let (partition, mut numbers) = (broker.partition(&tp(0)).unwrap(), Vec::new());
    while (numbers.len() as Offset) < partition.log_end().unwrap() {
        let records = partition.fetch(numbers.len() as Offset, &Default::default()).unwrap().decode(true).unwrap();
        numbers.extend(records.iter().map(|record| Offset::from(record.value().unwrap()[RECORD_BYTES - 1])));
    }
    numbers
}

fn os() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}

#[test]
fn deferred_batches_are_written_when_enough_have_filled_or_after_five_milliseconds() {
    let fixture = Fixture::under_load(os(), ProducerConfig::new());
    fixture.send(WARM_UP..WARM_UP + 3);
    assert_eq!(fixture.log_end(), WARM_UP);
    fixture.disk.clock().advance(Duration::from_millis(5));
    Background::of(&fixture.broker).run_timers();
    assert_eq!(fixture.log_end(), WARM_UP + 3);
    for number in WARM_UP + 3..100 {
        fixture.send(number..number + 1);
        assert!(number - fixture.log_end() < 16, "the deferred bytes must be bounded");
    }
}

#[test]
fn one_slow_batch_does_not_end_a_sustained_load_but_two_do() {
    for (slow_batches, deferred) in [(1, 3), (2, 0)] {
        let fixture = Fixture::under_load(os(), ProducerConfig::new());
        fixture.send(0..WARM_UP);
        for _ in 0..slow_batches {
            let send_half =
                || fixture.producer.send(ProducerRecord::new("t", &[0; RECORD_BYTES / 2 - 100])).unwrap().detach();
            send_half();
            fixture.disk.clock().advance(Duration::from_millis(3));
            send_half();
            fixture.send(0..1);
            fixture.producer.flush().unwrap();
        }
        let before = fixture.log_end();
        fixture.send(0..3);
        assert_eq!(before + 3 - fixture.log_end(), deferred);
    }
}

#[test]
fn deferred_batches_count_toward_the_store_limit() {
    let (fixture, other) = Fixture::with_limit(StoreFullPolicy::Refuse, os());
    let bytes = fixture.fill(&other, ProducerRecord::new("other", &[0; RECORD_BYTES]));
    assert_eq!(fixture.log_end(), WARM_UP + 5);
    assert!((LIMIT - 2 * RECORD_BYTES as u64..=LIMIT).contains(&bytes), "{bytes}");
}

#[test]
fn deferred_batches_count_toward_the_reserve_for_tombstones() {
    let table = os().cleanup_policy(CleanupPolicy::Compact).min_compaction_lag(Duration::from_secs(3600));
    let (fixture, other) = Fixture::with_limit(StoreFullPolicy::Refuse, table);
    let bytes = fixture.fill(&other, ProducerRecord::tombstone("other", &[0; RECORD_BYTES]));
    assert!((LIMIT..=LIMIT + LIMIT / 16).contains(&bytes), "{bytes}");
}

#[test]
fn deferred_batches_of_another_producer_do_not_hide_a_backlog() {
    let (fixture, other) = Fixture::with_limit(StoreFullPolicy::Refuse, os());
    let record = ProducerRecord::new("other", &[0; RECORD_BYTES]);
    while fixture.broker.stats().bytes < LIMIT - 20 * RECORD_BYTES as u64 {
        other.send(record.clone()).unwrap().wait().unwrap();
    }
    // The batches queue up behind one that waits for its retry.
    fixture.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).for_ever());
    let accepted =
        (0..30).take_while(|_| other.try_send(record.clone()).is_ok_and(|ack| ack.try_wait().is_none())).count();
    assert!((10..=15).contains(&accepted), "{accepted}");
}

#[test]
fn eviction_makes_room_for_a_large_record_beside_deferred_batches() {
    let (fixture, other) = Fixture::with_limit(StoreFullPolicy::DropOldest, os().internal_segment_bytes(20_000));
    let send = |len| other.send(ProducerRecord::new("other", &vec![0; len])).and_then(Ack::wait);
    // Small segments let an eviction stop close to its target.
    fixture.broker.create_topic("large", 1, os()).unwrap();
    while fixture.broker.stats().bytes < LIMIT - LIMIT / 32 {
        send(RECORD_BYTES).unwrap();
    }
    other.send(ProducerRecord::new("large", &vec![0; LIMIT as usize / 10])).unwrap().wait().unwrap();
    assert!(0 < fixture.broker.partition(&thalweg::TopicPartition::new("other", 0)).unwrap().log_start().unwrap());
}

#[test]
fn deferred_batches_are_evicted_if_nothing_else_can_be() {
    let sends: [fn(&Producer, ProducerRecord<'_>) -> thalweg::Result<Ack>; 3] = [
        |producer, record| producer.send(record),
        |producer, record| producer.try_send(record).map_err(|refused| refused.error),
        |producer, record| block_on(producer.send_async(record)),
    ];
    for send in sends {
        let table = os().cleanup_policy(CleanupPolicy::Compact).min_compaction_lag(Duration::from_secs(3600));
        let (fixture, other) = Fixture::with_limit(StoreFullPolicy::DropOldest, table);
        let send_row = || other.send(ProducerRecord::new("other", &[0; RECORD_BYTES]).key("k")).and_then(Ack::wait);
        while send_row().is_ok() {}
        assert_eq!(fixture.log_end(), WARM_UP);
        send(&fixture.producer, ProducerRecord::new("t", &[0; RECORD_BYTES])).unwrap().wait().unwrap();
    }
}

#[test]
fn deferred_batches_do_not_exhaust_a_small_buffer() {
    let fixture = Fixture::under_load(os(), ProducerConfig::new().buffer_memory(40_000));
    for _ in 0..50 {
        fixture.producer.try_send(ProducerRecord::new("t", &[0; RECORD_BYTES])).unwrap().detach();
    }
}

#[test]
fn combined_writes_keep_order_across_segments_and_survive_a_power_cut() {
    for timestamps in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
        for is_idempotent in [false, true] {
            let topic = TopicConfig::new().internal_segment_bytes(200_000).message_timestamp_type(timestamps);
            let fixture = Fixture::under_load(topic, ProducerConfig::new().enable_idempotence(is_idempotent));
            let acks = fixture.send(WARM_UP..70);
            assert!(fixture.stored_after_power_cut(Survival::Nothing).len() < 70);
            assert!(acks.into_iter().map(|ack| ack.wait().unwrap().offset).eq(WARM_UP..70));
            assert!(fixture.stored_after_power_cut(Survival::Nothing).into_iter().eq(0..70));
            let stats = fixture.producer.stats();
            assert_eq!((stats.record_send_total, stats.records_per_request_avg), (70, 1.0));
            assert_eq!(stats.buffer_available_bytes, stats.buffer_total_bytes);
        }
    }
}

#[test]
fn disk_that_fills_during_a_combined_write_fails_only_the_unwritten_batches() {
    for complete in 0..4 {
        let fixture = Fixture::under_load(os(), ProducerConfig::new().enable_idempotence(false).retries(0));
        let acks = fixture.send(WARM_UP..WARM_UP + 4);
        fixture.disk.fail(Fault::of(OperationKind::Write).after(complete).errno(ENOSPC).written(1000).for_ever());
        fixture.producer.flush().unwrap();
        for (index, ack) in acks.into_iter().enumerate() {
            match ack.wait() {
                Ok(sent) => assert!(index < complete && sent.offset == WARM_UP + index as Offset),
                Err(error) => assert!(complete <= index && *error.kind() == ErrorKind::StorageFull, "{error}"),
            }
        }
        assert!(fixture.stored_after_power_cut(Survival::Everything).into_iter().eq(0..WARM_UP + complete as Offset));
    }
}

#[test]
fn batches_after_a_failure_in_a_combined_write_are_appended_once_and_in_order() {
    for complete in 1..4 {
        let fixture = Fixture::under_load(TopicConfig::new(), ProducerConfig::new());
        let acks = fixture.send(WARM_UP..WARM_UP + 4);
        fixture.disk.fail(Fault::of(OperationKind::Write).after(complete).errno(ENOSPC).written(1000));
        assert!(acks[3].wait_timeout(Duration::ZERO).is_err());
        assert_eq!((fixture.log_end(), fixture.producer.stats().record_retry_total), (WARM_UP + complete as Offset, 1));
        fixture.disk.clock().advance(Duration::from_secs(2));
        assert!(acks.into_iter().map(|ack| ack.wait().unwrap().offset).eq(WARM_UP..WARM_UP + 4));
        assert!(fixture.stored_after_power_cut(Survival::Nothing).into_iter().eq(0..WARM_UP + 4));
    }
}

#[test]
fn deferred_batches_fail_with_their_deleted_topic() {
    let fixture = Fixture::under_load(os(), ProducerConfig::new());
    let acks = fixture.send(WARM_UP..WARM_UP + 4);
    fixture.broker.delete_topic("t").unwrap();
    for ack in acks {
        assert!(matches!(ack.wait().unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    }
}

#[test]
fn dropping_the_producer_writes_deferred_batches() {
    let fixture = Fixture::under_load(os(), ProducerConfig::new());
    fixture.send(WARM_UP..WARM_UP + 4);
    drop(fixture.producer);
    assert_eq!(fixture.broker.partition(&tp(0)).unwrap().log_end().unwrap(), WARM_UP + 4);
}

/// `Closed` and `UnknownTopicOrPartition` would promise that the batch has not reached the log.
#[test]
fn batch_of_a_failed_combined_write_keeps_its_error_if_its_queue_closes() {
    let ends: [fn(&Fixture); 2] =
        [|fixture| fixture.producer.close().unwrap(), |fixture| fixture.broker.delete_topic("t").unwrap()];
    for end in ends {
        let fixture = Arc::new(Fixture::under_load(os(), ProducerConfig::new().enable_idempotence(false).retries(0)));
        let [written, failed]: [Ack; 2] = fixture.send(WARM_UP..WARM_UP + 2).try_into().unwrap();
        fixture.disk.fail(Fault::of(OperationKind::Write).after(1).errno(ENOSPC).written(1000));
        // The callback runs after the write, and before the writer turns to the failed batch.
        let shared = Arc::clone(&fixture);
        written.on_complete(move |_| end(&shared));
        _ = fixture.producer.flush();
        assert_eq!(failed.wait().unwrap_err().kind(), &ErrorKind::StorageFull);
    }
}
