//! Scheduled records: when they are delivered, and how they survive restarts, faults and clock changes.

mod clock;
mod jobs;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use thalweg::producer::ScheduledId;
use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Compression, ErrorKind, Offset, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

use crate::random::Random;
use crate::read_mode;
use crate::search_size::search_size;
use crate::support::{HOUR, TestDir, all_values, consumer, eventually, no_fsync, open, producer, tp, with_schedules};

const SCHEDULE_TOPIC: &str = "__schedule";

const HOUR_MS: i64 = 3_600_000;

/// The file position of a byte in a slot's first record, after the batch header.
const FIRST_VALUE: usize = 70;

fn config() -> BrokerConfig {
    BrokerConfig::new().read_mode(read_mode())
}

/// Runs the timers often enough to finish all work that is due.
fn run_due_timers(broker: &Broker) {
    for _ in 0..60 {
        Background::of(broker).run_timers();
    }
}

fn now(disk: &SimulatedDisk) -> i64 {
    disk.clock().timestamp()
}

fn schedule(broker: &Broker, value: &str, at: i64) -> ScheduledId {
    producer(broker).schedule(ProducerRecord::new("t", value), at).unwrap().wait().unwrap()
}

/// Returns the timestamp and value of every record in partition `t-0`, in order.
fn records(broker: &Broker) -> Vec<(i64, String)> {
    let partition = broker.partition(&tp(0)).unwrap();
    let (mut offset, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
    let mut found = Vec::new();
    while offset < end {
        let records = partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| {
            let value = String::from_utf8(record.value().unwrap_or_default().to_vec()).unwrap();
            (record.timestamp(), value)
        }));
        offset = records.next_offset();
    }
    found
}

fn values(broker: &Broker) -> Vec<String> {
    records(broker).into_iter().map(|(_, value)| value).collect()
}

/// Returns the number of entries ever written to the schedule, and the number that remain.
fn entries(broker: &Broker) -> (Offset, Offset) {
    let slots = (0..256).map(|number| broker.partition(&TopicPartition::new(SCHEDULE_TOPIC, number)).unwrap());
    let ends = slots.map(|slot| (slot.log_end().unwrap(), slot.log_end().unwrap() - slot.log_start().unwrap()));
    ends.fold((0, 0), |(all, left), (end, here)| (all + end, left + here))
}

/// A data directory on a simulated disk and clock, with the broker that currently has it open.
struct ScheduleFixture {
    /// `None` while the directory is closed.
    broker: Option<Broker>,
    disk: SimulatedDisk,
    store: TestDir,
}

impl ScheduleFixture {
    /// Opens a broker and creates topic `t`.
    fn new(partitions: i32, topic: TopicConfig) -> Self {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = disk.open_broker(store.dir.path(), config()).unwrap();
        broker.create_topic("t", partitions, topic).unwrap();
        ScheduleFixture { broker: Some(broker), disk, store }
    }

    fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    fn advance(&self, time: Duration) {
        self.disk.clock().advance(time);
        run_due_timers(self.broker());
    }

    /// Kills or closes the broker.
    fn stop(&mut self, is_killed: bool) {
        let broker = self.broker.take().unwrap();
        if is_killed { self.disk.kill_broker(broker) } else { broker.close().unwrap() }
    }

    /// Stops the broker, advances the clock by `after`, and opens the directory again.
    fn reopen(&mut self, is_killed: bool, after: Duration) {
        self.stop(is_killed);
        self.disk.clock().advance(after);
        self.open();
    }

    fn open(&mut self) {
        self.broker = Some(self.disk.open_broker(self.store.dir.path(), config()).unwrap());
        run_due_timers(self.broker());
    }
}

#[test]
fn record_that_is_due_just_after_the_turn_of_an_hour_is_not_late() {
    let world = ScheduleFixture::new(1, no_fsync());
    let until_turn = HOUR_MS - now(&world.disk) % HOUR_MS;
    schedule(world.broker(), "v", now(&world.disk) + until_turn + 100);
    world.advance(Duration::from_millis(until_turn as u64 - 300));
    world.advance(Duration::from_millis(400));
    assert_eq!(values(world.broker()), ["v"]);
}

#[test]
fn scheduled_record_is_delivered_exactly_when_due() {
    let world = ScheduleFixture::new(1, TopicConfig::new());
    let at = now(&world.disk) + 2000;
    schedule(world.broker(), "v", at);
    world.advance(Duration::from_millis(1900));
    assert_eq!(records(world.broker()), []);
    world.advance(Duration::from_millis(100));
    assert_eq!(records(world.broker()), [(at, "v".to_owned())]);
    let mut consumer = consumer(world.broker(), "g");
    consumer.subscribe(&["t"]).unwrap();
    let polled = consumer.poll(Duration::from_secs(1)).unwrap();
    let record = polled.iter().next().unwrap();
    assert_eq!((record.timestamp(), record.value(), record.headers().count()), (at, Some(&b"v"[..]), 0));
}

#[test]
fn background_thread_delivers_scheduled_record_on_system_clock() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let clock = || i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let at = clock() + 100;
    let later = schedule(&broker, "later", at + 86_400_000);
    schedule(&broker, "at once", at - 50_000); // scheduled first, because with slow syncs `at` may already have passed
    schedule(&broker, "v", at);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    let mut found = Vec::new();
    while found.len() < 2 {
        let polled = consumer.poll(Duration::from_secs(20)).unwrap();
        assert!(!polled.is_empty());
        found.extend(polled.iter().map(|record| record.timestamp()));
    }
    assert!(found == [at - 50_000, at] && at <= clock());
    assert!(broker.cancel_scheduled(later).unwrap());
    eventually("the count, which follows the append", || 2 <= broker.stats().schedule.sent);
    assert_eq!(broker.stats().schedule.sent, 2);
    consumer.close().unwrap();
    broker.close().unwrap();
}

#[test]
fn schedule_ack_can_be_awaited() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let ack = producer(&broker).schedule(ProducerRecord::new("t", "v"), 4_000_000_000_000).unwrap();
    let id = ack.id();
    assert_eq!(crate::support::block_on(ack).unwrap(), id);
}

/// Flips a bit in a slot's segment, if that exists.
fn damage(dir: &Path, slot: i64, at: usize) {
    let path = dir.join(format!("{SCHEDULE_TOPIC}-{slot}/00000000000000000000.log"));
    let Ok(mut content) = fs::read(&path) else { return };
    content[at] ^= 1;
    fs::write(path, content).unwrap();
}

/// The later slots are corrupted, so that reading one would be counted.
#[test]
fn open_reads_only_scheduled_records_due_in_the_current_hour() {
    let count: i64 = search_size(20, 2000);
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let clock = || i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let (all, start, value) = (producer(&broker), clock(), [7; 1000]);
    for number in 0..count {
        let at = start + 2 * HOUR_MS + number * 166 * HOUR_MS / count;
        all.schedule(ProducerRecord::new("t", &value), at).unwrap().detach();
    }
    drop(all);
    broker.close().unwrap();
    let now = clock() / HOUR_MS;
    for hour in now + 2..now + 256 {
        damage(store.dir.path(), hour % 256, FIRST_VALUE);
    }

    let broker = store.open();
    schedule(&broker, "v", clock());
    eventually("delivery of the due record", || values(&broker) == ["v"]);
    assert_eq!(broker.stats().schedule.unreadable, 0);
}

#[test]
fn corrupt_schedule_entry_loses_only_that_record() {
    // Corrupt the first record, or the checksum of the second.
    for (position, left) in [(FIRST_VALUE, ["second", "third"]), (111, ["first", "third"])] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let at = now(&world.disk) + 2 * HOUR_MS;
        for value in ["first", "second", "third"] {
            schedule(world.broker(), value, at);
        }
        world.stop(false);
        damage(world.store.dir.path(), at / HOUR_MS % 256, position);
        world.open();
        world.advance(2 * HOUR);
        assert_eq!(values(world.broker()), left);
        assert_eq!(world.broker().stats().schedule.unreadable, 1);
        world.advance(HOUR);
        assert_eq!(entries(world.broker()).1, 0);
    }
}

#[test]
fn far_future_record_is_rewritten_only_once_before_delivery() {
    let world = ScheduleFixture::new(1, no_fsync());
    let at = now(&world.disk) + 300 * HOUR_MS;
    schedule(world.broker(), "v", at);
    for hour in 0..300 {
        assert_eq!(records(world.broker()), [], "{hour}");
        assert_eq!(entries(world.broker()).1, 1);
        world.advance(HOUR);
    }
    assert_eq!(records(world.broker()), [(at, "v".to_owned())]);
    assert_eq!(entries(world.broker()).0, 2);
    world.advance(HOUR);
    assert_eq!(entries(world.broker()), (2, 0), "delivered entries should be deleted");
}

#[test]
fn records_due_while_closed_are_delivered_once_on_open() {
    for (hours, closed_for) in [(1, 2), (1, 200), (250, 300), (30, 1000), (700, 5000)] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let start = now(&world.disk);
        schedule(world.broker(), "second", start + hours * HOUR_MS + 5);
        schedule(world.broker(), "first", start + hours * HOUR_MS);
        schedule(world.broker(), "last", start + 10_000 * HOUR_MS);
        world.reopen(false, closed_for * HOUR);
        assert_eq!(values(world.broker()), ["first", "second"], "{hours} hours, closed for {closed_for}");
        world.reopen(false, HOUR);
        assert_eq!(values(world.broker()), ["first", "second"]);
        assert_eq!(entries(world.broker()).1, 1);
    }
}

/// Defends D20.
#[test]
fn scheduled_record_can_be_cancelled_until_due() {
    for (hours, moved_for) in [(0, 0), (0, 1), (3, 0), (3, 2), (300, 0), (300, 290), (600, 299), (600, 599)] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let at = now(&world.disk) + hours * HOUR_MS + 3_000_000;
        let id = schedule(world.broker(), "cancelled", at);
        let other = schedule(world.broker(), "v", at);
        for _ in 0..moved_for {
            world.advance(HOUR);
        }
        if at <= now(&world.disk) {
            assert!(!world.broker().cancel_scheduled(id).unwrap());
            continue;
        }
        let id: ScheduledId = id.to_string().parse().unwrap();
        assert!(world.broker().cancel_scheduled(id).unwrap());
        assert!(world.broker().cancel_scheduled(id).unwrap(), "cancelling should be idempotent");
        world.reopen(true, Duration::ZERO);
        while now(&world.disk) < at {
            world.advance(HOUR);
        }
        assert_eq!(values(world.broker()), ["v"], "{hours} hours");
        for id in [id, other] {
            assert!(!world.broker().cancel_scheduled(id).unwrap());
        }
    }
}

#[test]
fn cancel_of_unknown_id_returns_false() {
    let world = ScheduleFixture::new(1, no_fsync());
    let cancel = |text: &str| world.broker().cancel_scheduled(text.parse().unwrap()).unwrap();
    assert!(!cancel("4000000000000-3-5"), "nothing has been scheduled yet");
    let id = schedule(world.broker(), "v", 4_000_000_000_000);
    let [at, slot, offset] = id.to_string().split('-').map(str::to_owned).collect::<Vec<_>>().try_into().unwrap();
    assert_eq!(offset, "0");
    for text in [
        format!("{at}-{slot}-1"),
        format!("{at}-256-0"),
        format!("4000000000001-{slot}-0"),
        format!("{at}-999999999-0"),
    ] {
        assert!(!cancel(&text), "{text}");
    }
    assert!(cancel(&id.to_string()));
}

/// Asserts that all `count` records were delivered, none more than twice. Returns the number of duplicates.
fn assert_all_sent(values: &[String], count: usize) -> usize {
    let mut counts = HashMap::<_, usize>::new();
    for value in values.iter() {
        *counts.entry(value).or_default() += 1;
    }
    assert_eq!(counts.len(), count, "some records are missing");
    assert!(counts.values().all(|count| *count <= 2));
    values.len() - count
}

/// Kills the process after each of the steps that deliver the due records.
///
/// Defends D20.
#[test]
fn crash_during_delivery_duplicates_at_most_1000_records() {
    const COUNT: usize = 3500;
    let mut repeated = BTreeSet::new();
    for steps in 0..search_size(3, 9) {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let (producer, at) = (producer(world.broker()), now(&world.disk) + 1000);
        for number in 0..COUNT {
            let record = number.to_string();
            producer.schedule(ProducerRecord::new("t", &record), at + number as i64 % 7).unwrap().detach();
        }
        drop(producer);
        run_due_timers(world.broker());
        world.disk.clock().advance(Duration::from_secs(2));
        for _ in 0..steps {
            Background::of(world.broker()).run_timers();
        }
        let sent = values(world.broker()).len();
        world.reopen(true, Duration::ZERO);
        let twice = assert_all_sent(&values(world.broker()), COUNT);
        assert!(twice <= 1000, "{twice} of {sent}");
        repeated.insert(twice);
    }
    assert!(repeated.len() > 1 && repeated.contains(&0), "{repeated:?}");
}

/// Cuts the power at points throughout the delivery, keeping either none or all of the unsynced data.
///
/// Defends D20.
#[test]
fn power_cut_loses_no_scheduled_record() {
    const COUNT: usize = 1500;
    let world = ScheduleFixture::new(1, TopicConfig::new());
    let (producer, at) = (producer(world.broker()), now(&world.disk) + HOUR_MS);
    for number in 0..COUNT {
        let (value, due) = (number.to_string(), at + number as i64 * 11 % 40);
        producer.schedule(ProducerRecord::new("t", &value), due).unwrap().detach();
    }
    schedule(world.broker(), "later", at + 256 * HOUR_MS);
    Background::of(world.broker()).flush();
    run_due_timers(world.broker());
    let before = world.disk.operations();
    world.advance(HOUR + Duration::from_secs(1));
    world.advance(HOUR);
    assert_eq!(assert_all_sent(&values(world.broker()), COUNT), 0);
    let operations = world.disk.operations() - before;
    assert!(operations > 20, "{operations}");
    let step = operations.div_ceil(search_size(3, 12));
    for (seed, at) in (before..=before + operations).step_by(step).enumerate() {
        for survival in [Survival::Nothing, Survival::Everything] {
            let store = TestDir::new();
            let cut = Cut { at, survival, seed: seed as u64 };
            world.disk.cut(&cut).write(world.store.dir.path(), store.dir.path().join("after")).unwrap();
            let disk = SimulatedDisk::new();
            disk.clock().set_wall_clock(now(&world.disk) - now(&disk));
            let broker = disk.open_broker(store.dir.path().join("after"), config()).unwrap();
            run_due_timers(&broker);
            let twice = assert_all_sent(&values(&broker), COUNT);
            assert!(twice <= 1000, "{twice} at {at}");
            disk.clock().advance(256 * HOUR);
            run_due_timers(&broker);
            let later = values(&broker).iter().filter(|value| *value == "later").count();
            assert!((1..=2).contains(&later), "{later} at {at}");
        }
    }
}

#[test]
fn scheduled_record_keeps_key_value_headers_and_partition() {
    let world = ScheduleFixture::new(10, no_fsync());
    let at = now(&world.disk) + 300 * HOUR_MS;
    let producer = producer(world.broker());
    let full = ProducerRecord::new("t", "v").key("user-1").header("a", Some("1")).header("a", None::<&str>);
    producer.schedule(full.timestamp(5), at).unwrap().detach();
    producer.schedule(ProducerRecord::tombstone("t", "user-1").partition(3), at).unwrap().detach();
    for _ in 0..301 {
        world.advance(HOUR);
    }
    let read = |number| {
        let fetched = world.broker().partition(&tp(number)).unwrap().fetch(0, &Default::default()).unwrap();
        let records = fetched.decode(true).unwrap();
        assert_eq!(records.len(), 1);
        let record = records.iter().next().unwrap();
        let headers = record.headers().map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec)));
        (record.timestamp(), record.key().map(<[u8]>::to_vec), record.value().map(<[u8]>::to_vec), headers.collect())
    };
    let headers = vec![("a".to_owned(), Some(b"1".to_vec())), ("a".to_owned(), None)];
    assert_eq!(read(8), (at, Some(b"user-1".to_vec()), Some(b"v".to_vec()), headers), "murmur2 modulo 10");
    assert_eq!(read(3), (at, Some(b"user-1".to_vec()), None, Vec::new()));
}

#[test]
fn keyless_scheduled_records_spread_over_partitions() {
    let world = ScheduleFixture::new(4, no_fsync());
    let start = now(&world.disk);
    for minute in 0..20 {
        schedule(world.broker(), "v", start + minute * 60_000);
        world.advance(Duration::from_secs(60));
    }
    let counts = (0..4).map(|number| world.broker().partition(&tp(number)).unwrap().log_end().unwrap());
    assert_eq!(counts.collect::<Vec<_>>(), [5; 4]);
}

#[test]
fn custom_partitioner_runs_at_schedule_time() {
    #[derive(Debug)]
    struct LastPartition;
    impl thalweg::producer::Partitioner for LastPartition {
        fn partition(&self, _: &ProducerRecord<'_>, partitions: i32) -> i32 {
            partitions - 1
        }
    }
    let world = ScheduleFixture::new(4, no_fsync());
    let producer = world.broker().producer(ProducerConfig::new().partitioner(LastPartition)).unwrap();
    producer.schedule(ProducerRecord::new("t", "v").key("k"), now(&world.disk) + 1000).unwrap().detach();
    world.broker().create_partitions("t", 6).unwrap();
    world.advance(Duration::from_secs(1));
    assert_eq!(world.broker().partition(&tp(3)).unwrap().log_end().unwrap(), 1);
}

#[test]
fn undeliverable_record_is_rejected_at_schedule_time() {
    let world = ScheduleFixture::new(2, no_fsync().max_message_bytes(1000));
    let broker = world.broker();
    broker.create_topic("compacted", 1, no_fsync().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    let compressed =
        no_fsync().max_message_bytes(1000).compression_type(thalweg::config::TopicCompression::Codec(Compression::Lz4));
    broker.create_topic("packed", 1, compressed).unwrap();
    let producer = producer(broker);
    let schedule_error = |record: ProducerRecord<'_>, at| producer.schedule(record, at).unwrap_err();
    let record = || ProducerRecord::new("t", "v");
    let is_illegal = |error: thalweg::Error| matches!(error.kind(), ErrorKind::IllegalArgument { .. });
    assert!(is_illegal(schedule_error(record(), -1)));
    assert!(is_illegal(schedule_error(record().partition(-1), 5)));
    assert!(is_illegal(schedule_error(record().header("__schedule.topic", Some("u")), 5)));
    assert!(is_illegal(schedule_error(record().header("__schedule.", None::<&str>), 5)));
    assert!(matches!(
        schedule_error(record().partition(2), 5).kind(),
        ErrorKind::UnknownTopicOrPartition { partition: Some(2), .. }
    ));
    assert!(matches!(
        schedule_error(ProducerRecord::new("u", "v"), 5).kind(),
        ErrorKind::UnknownTopicOrPartition { partition: None, .. }
    ));
    for internal in [SCHEDULE_TOPIC, "__consumer_offsets"] {
        assert!(matches!(schedule_error(ProducerRecord::new(internal, "v"), 5).kind(), ErrorKind::InvalidTopic { .. }));
    }
    assert!(matches!(schedule_error(ProducerRecord::new("compacted", "v"), 5).kind(), ErrorKind::InvalidRecord { .. }));
    let (zeros, noise) =
        (vec![0; 5000], (0..5000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect::<Vec<_>>());
    assert!(matches!(
        schedule_error(ProducerRecord::new("t", &zeros), 5).kind(),
        ErrorKind::RecordTooLarge { limit: 1000, .. }
    ));
    assert!(matches!(
        schedule_error(ProducerRecord::new("packed", &noise), 5).kind(),
        ErrorKind::RecordTooLarge { limit: 1000, .. }
    ));
    assert!(broker.topic(SCHEDULE_TOPIC).is_err(), "rejected records must not create the schedule topic");
    producer.schedule(ProducerRecord::new("packed", &zeros), 5).unwrap().detach();
    producer.schedule(ProducerRecord::new("packed", &zeros), 5).unwrap().detach();
    run_due_timers(broker);
    assert_eq!(broker.stats().schedule.sent, 2);
}

#[test]
fn undeliverable_scheduled_records_are_counted_as_lost() {
    let world = ScheduleFixture::new(1, no_fsync());
    let (broker, at) = (world.broker(), now(&world.disk) + 1000);
    for topic in ["gone", "compacted", "short"] {
        broker.create_topic(topic, 1, no_fsync()).unwrap();
        let record = ProducerRecord::new(topic, "a value that is long enough to be too long");
        producer(broker).schedule(record, at).unwrap().detach();
    }
    schedule(broker, "v", at);
    producer(broker).schedule(ProducerRecord::new("short", "fits"), at).unwrap().detach();
    broker.delete_topic("gone").unwrap();
    broker.alter_topic("compacted", no_fsync().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    broker.alter_topic("short", no_fsync().max_message_bytes(90)).unwrap();
    world.advance(Duration::from_secs(1));
    assert_eq!(values(broker), ["v"]);
    assert_eq!(broker.partition(&TopicPartition::new("short", 0)).unwrap().log_end().unwrap(), 1);
    let stats = broker.stats().schedule;
    assert_eq!((stats.sent, stats.without_topic, stats.refused), (2, 1, 2));
    assert!(broker.stats().to_string().contains("3 scheduled records lost"), "{}", broker.stats());
}

#[test]
fn full_disk_delays_due_records_in_order_and_rejects_new_ones() {
    const ENOSPC: i32 = 28;
    let world = ScheduleFixture::new(1, TopicConfig::new());
    let (broker, at) = (world.broker(), now(&world.disk) + 1000);
    for number in 0..30 {
        schedule(broker, &format!("{number:02}"), at + number);
    }
    run_due_timers(broker);
    world.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).for_ever());
    let error = producer(broker).schedule(ProducerRecord::new("t", "more"), at).map(|ack| ack.wait()).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::StorageFull);
    for _ in 0..5 {
        world.advance(Duration::from_secs(1));
    }
    assert_eq!(values(broker), [""; 0]);
    world.disk.heal();
    schedule(broker, "more", at + 100);
    world.advance(Duration::from_secs(1));
    let expected: Vec<_> = (0..30).map(|number| format!("{number:02}")).chain(["more".to_owned()]).collect();
    assert_eq!(values(broker), expected);
}

/// Defends D41.
#[test]
fn scheduled_records_that_fill_the_store_arrive_when_due() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let broker = &disk.open_broker(store.dir.path(), config().store_max_bytes(Some(20_000))).unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let producer = producer(broker);
    let (value, at) = ([7; 1000], now(&disk) + 1000);
    let refuse = |count| Some((count, producer.schedule(ProducerRecord::new("t", &value), at).err()?));
    let (scheduled, error) = (0..30).find_map(refuse).unwrap();
    assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
    disk.clock().advance(Duration::from_secs(2));
    run_due_timers(broker);
    assert_eq!(all_values(broker).len(), scheduled);
}

/// A failed sync makes the partition read-only until the next open.
#[test]
fn scheduled_records_for_failed_partition_are_delivered_after_reopen() {
    let mut world = ScheduleFixture::new(2, TopicConfig::new());
    let at = now(&world.disk) + 1000;
    let producer_of_both = producer(world.broker());
    producer_of_both.schedule(ProducerRecord::new("t", "one").partition(1), at).unwrap().wait().unwrap();
    producer_of_both.schedule(ProducerRecord::new("t", "zero").partition(0), at).unwrap().wait().unwrap();
    run_due_timers(world.broker());
    producer_of_both.send(ProducerRecord::new("t", "first").partition(0)).unwrap().wait().unwrap();
    world.disk.fail(Fault::of(OperationKind::Sync));
    let error = producer_of_both.send(ProducerRecord::new("t", "lost").partition(0)).unwrap().wait().unwrap_err();
    assert!(error.is_storage(), "{error}");
    drop(producer_of_both);
    world.advance(Duration::from_secs(1));
    let end = |broker: &Broker, number| broker.partition(&tp(number)).unwrap().log_end().unwrap();
    assert_eq!(end(world.broker(), 1), 1, "the other partition should get its record");
    assert!(world.broker().stats().schedule.put_off > 0);
    world.reopen(true, HOUR);
    assert!(values(world.broker()).contains(&"zero".to_owned()));
    assert_eq!(end(world.broker(), 1), 1);
}

/// The failed slot's hour still ends, its delivered records are not repeated when the wheel wraps around, and its later
/// records are still delivered.
#[test]
fn failed_schedule_fsync_does_not_block_records_due_in_other_hours() {
    for is_reopened in [false, true] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let at = now(&world.disk) + HOUR_MS;
        for (value, at) in [("a", at), ("later", at + 256 * HOUR_MS), ("b", at + HOUR_MS), ("c", at + 257 * HOUR_MS)] {
            schedule(world.broker(), value, at);
        }
        world.disk.fail(Fault::of(OperationKind::Sync));
        producer(world.broker()).schedule(ProducerRecord::new("t", "lost"), at).unwrap().wait().unwrap_err();
        world.advance(HOUR);
        let sent = values(world.broker());
        assert!(sent == ["a"] || sent == ["a", "lost"], "{sent:?}");
        world.advance(HOUR);
        assert_eq!(values(world.broker())[sent.len()..], ["b"]);
        world.advance(Duration::from_secs(2)); // lets the progress be committed
        if is_reopened {
            world.reopen(true, Duration::ZERO);
        }
        for _ in 0..260 {
            world.advance(HOUR);
        }
        let found = values(world.broker());
        let count = |value| found.iter().filter(|found| *found == value).count();
        assert_eq!(["a", "b", "later", "c"].map(count), [1; 4], "{found:?}");
    }
}

/// A backup taken during delivery has each record, either in the schedule or in its topic.
#[test]
fn backup_contains_every_scheduled_record() {
    let (count, backups) = search_size((1200, 2), (3000, 5));
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let clock = || i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let (producer, start) = (producer(&broker), clock());
    let scheduled = (0..count).map(|number| {
        let value = number.to_string();
        producer.schedule(ProducerRecord::new("t", &value), start + number as i64 / 4).unwrap()
    });
    let scheduled: Vec<_> = scheduled.collect();
    for ack in scheduled {
        ack.wait().unwrap();
    }
    let copies = TestDir::new();
    for copy in 0..backups {
        broker.checkpoint(copies.dir.path().join(copy.to_string())).unwrap();
    }
    eventually("delivery of all records", || values(&broker).len() == count);
    for copy in 0..backups {
        let broker = open(copies.dir.path().join(copy.to_string())).unwrap();
        eventually("delivery of all records in the backup", || {
            values(&broker).into_iter().collect::<BTreeSet<_>>().len() == count
        });
    }
}

/// Threads schedule and cancel records around their due time. Each record is either delivered once or reported as
/// cancelled.
#[test]
fn successfully_cancelled_record_is_never_delivered() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let clock = || i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let work = |worker: i64| {
        let (producer, mut kept) = (producer(&broker), Vec::new());
        for number in 0..300 {
            let value = format!("{worker} {number}");
            let ahead = (number * 7 + worker) % 10 - 2;
            let ack = producer.schedule(ProducerRecord::new("t", &value), clock() + ahead).unwrap();
            if number % 3 != 0 || !broker.cancel_scheduled(ack.id()).unwrap() {
                kept.push(value);
            }
        }
        kept
    };
    let mut kept: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..4).map(|worker| scope.spawn(move || work(worker))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    eventually("delivery of all records that were not cancelled", || values(&broker).len() >= kept.len());
    let id = schedule(&broker, "last", clock());
    eventually("delivery of the last record", || values(&broker).last().unwrap() == "last");
    assert!(!broker.cancel_scheduled(id).unwrap());
    kept.push("last".to_owned());
    let mut found = values(&broker);
    kept.sort();
    found.sort();
    assert_eq!(found, kept);
}

#[test]
fn broker_without_scheduled_records_does_no_schedule_io() {
    let world = ScheduleFixture::new(1, no_fsync());
    let operations = world.disk.operations();
    world.advance(300 * HOUR);
    assert_eq!(world.disk.operations(), operations);
    assert!(world.broker().topic(SCHEDULE_TOPIC).is_err() && world.broker().groups().is_empty());
}

/// Hours end while threads schedule and cancel records for them.
#[test]
fn concurrent_scheduling_across_hour_boundaries_delivers_each_record_once() {
    let world = ScheduleFixture::new(1, no_fsync());
    let (broker, disk) = (world.broker(), &world.disk);
    let work = |worker: u64| {
        let (producer, mut random, mut kept) = (producer(broker), Random(worker), Vec::new());
        for number in 0..400 {
            let (value, at) =
                (format!("{worker} {number}"), now(disk) + random.below_u64(3 * HOUR_MS as u64) as i64 - 60_000);
            let ack = producer.schedule(ProducerRecord::new("t", &value), at).unwrap();
            if number % 4 != 0 || !broker.cancel_scheduled(ack.id()).unwrap() {
                kept.push(value);
            }
        }
        kept
    };
    let mut kept: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..3).map(|worker| scope.spawn(move || work(worker))).collect();
        while workers.iter().any(|worker| !worker.is_finished()) {
            disk.clock().advance(Duration::from_secs(200));
            for _ in 0..5 {
                Background::of(broker).run_timers();
            }
        }
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    for _ in 0..4 {
        world.advance(HOUR);
    }
    let mut found = values(broker);
    kept.sort();
    found.sort();
    assert_eq!(found, kept);
    assert_eq!(entries(broker).1, 0);
}

/// Runs random operations. Due records must be delivered, and records that are cancelled or not yet due must not.
///
/// Defends D20.
#[test]
fn random_schedule_operations_deliver_exactly_the_due_records() {
    for seed in 0..search_size(1, 8) {
        random_schedule(seed, false);
        random_schedule(seed, true);
    }
}

fn random_schedule(seed: u64, sets_clock: bool) {
    let mut random = Random(seed);
    let mut world = ScheduleFixture::new(1, no_fsync());
    let mut due = BTreeMap::new();
    let (mut kills, mut number, mut seen) = (0, 0, 0);
    for _ in 0..50 {
        match random.below_u64(11) {
            0..=4 => {
                let ahead = [10_000, HOUR_MS, 30 * HOUR_MS, 700 * HOUR_MS][random.below_u64(4) as usize];
                let at = now(&world.disk) + random.below_u64(ahead as u64) as i64 - 2000;
                due.insert(number.to_string(), (at, schedule(world.broker(), &number.to_string(), at)));
                number += 1;
            }
            5 => {
                let Some((value, (at, id))) = due.iter().nth(random.below_u64(due.len().max(1) as u64) as usize) else {
                    continue;
                };
                let (value, at, is_delivered) = (value.clone(), *at, values(world.broker()).contains(value));
                if sets_clock && is_delivered {
                    continue; // after the clock was set back, its due time may be in the future again
                }
                let is_cancelled = world.broker().cancel_scheduled(*id).unwrap();
                assert!(!(is_cancelled && is_delivered), "seed {seed}");
                assert!(
                    is_cancelled || at <= now(&world.disk),
                    "seed {seed}: {value} could not be cancelled before it was due"
                );
                if is_cancelled {
                    due.remove(&value);
                }
            }
            6 => world.advance(Duration::from_millis(random.below_u64(5000))),
            7 => world.advance(Duration::from_millis(random.below_u64(40 * HOUR_MS as u64))),
            8 => world.reopen(false, Duration::from_millis(random.below_u64(400 * HOUR_MS as u64))),
            9 if sets_clock => {
                let most = [2, 40, 800][random.below_u64(3) as usize] * HOUR_MS;
                world.disk.clock().set_wall_clock(random.below_u64(2 * most as u64) as i64 - most);
                world.advance(Duration::from_secs(2)); // lets the scheduler notice the change
            }
            _ => {
                kills += 1;
                world.reopen(true, Duration::from_millis(random.below_u64(3 * HOUR_MS as u64)));
            }
        }
        for _ in 0..10 {
            run_due_timers(world.broker());
        }
        let (found, now) = (records(world.broker()), now(&world.disk));
        let is_due = |(_, (at, _)): &(&String, &(i64, ScheduledId))| *at <= now - 1000;
        let expected: BTreeSet<_> = due.iter().filter(is_due).map(|(value, _)| value.clone()).collect();
        let delivered: BTreeSet<_> = found.iter().map(|(_, value)| value.clone()).collect();
        assert!(expected.is_subset(&delivered), "seed {seed}: missing {:?}", expected.difference(&delivered));
        let is_right = |(at, value): &(i64, String)| *at <= now && due.get(value).is_some_and(|(due, _)| due == at);
        assert!(found[seen..].iter().all(is_right), "seed {seed}: {:?}", &found[seen..]);
        assert!(kills > 0 || found.len() == delivered.len(), "seed {seed}: records were duplicated without a kill");
        seen = found.len();
    }
}

#[test]
fn cancel_does_not_fail_while_the_wheel_deletes_the_entry() {
    with_schedules(3, || {
        let world = ScheduleFixture::new(1, no_fsync());
        for _ in 0..20 {
            let id = schedule(world.broker(), "v", now(&world.disk));
            run_due_timers(world.broker());
            thread::sleep(HOUR); // in virtual time, `advance` does not move the wall clock
            thread::scope(|scope| {
                scope.spawn(|| world.advance(HOUR));
                for _ in 0..4 {
                    scope.spawn(|| (0..20).for_each(|_| assert!(!world.broker().cancel_scheduled(id).unwrap())));
                }
            });
        }
        assert_eq!(entries(world.broker()), (20, 0));
    });
}
